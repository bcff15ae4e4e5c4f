"""Runs the user's check, and gives it the inputs and the outputs."""

from collections.abc import Callable

from brokerdemo.common.signatures import signature_of
from brokerdemo.testing.certify.deployment import Deployment
from brokerdemo.testing.harness.programs.user_commands import failure_of
from brokerdemo.testing.judge.identifiers import Message


async def needs_outputs(deployment: Deployment) -> bool:
    """Return whether a check that has passed judges the outputs: it fails without them, and then passes with them."""
    if callable(check := deployment.options.service.check) and not gets_outputs(check):
        return False
    deployment.progress.say("the check runs again without the outputs, to show that it judges them")
    return bool(await failure_of_check(deployment, has_outputs=False)) and not await failure_of_check(deployment)


def gets_outputs(check: Callable[..., object]) -> bool:
    """Return whether a function needs two arguments."""
    try:
        signature_of(check).bind([])
    except ValueError:  # a built-in function may have no signature
        return False
    except TypeError:
        return True
    return False


async def failure_of_check(deployment: Deployment, *, has_outputs: bool = True) -> str:
    """Run the check on a program that has been stopped. Return why it failed, or ""."""
    check, traffic, fed = deployment.options.service.check, deployment.traffic, deployment.feeder.accepted
    if callable(check) and not gets_outputs(check):
        return await failure_of(check, list(map(deployment.options.service.line, fed)))
    inputs, outputs = traffic.all_inputs, list(traffic.outputs_ns) if has_outputs else []
    if callable(check):
        return await failure_of(check, list(map(Message._of, inputs)), list(map(Message._of, outputs)))
    decoded = deployment.identifiers.decoded
    return await deployment.runner.check(check, fed, list(map(decoded, inputs)), list(map(decoded, outputs)))
