"""Runs the user's check, and gives it the inputs and the outputs."""

import os
import time
from collections.abc import Callable

from brokerdemo.common.signatures import signature_of
from brokerdemo.testing.certify.deployment import Deployment
from brokerdemo.testing.harness.programs.program import run_check
from brokerdemo.testing.harness.programs.record_files import save_records
from brokerdemo.testing.harness.programs.user_commands import failure_of
from brokerdemo.testing.judge.identifiers import Message

_OUTPUTS_FILE = "outputs.ndjson"


def has_seen_outputs(deployment: Deployment) -> bool:
    """Return whether the check has read the outputs. One that reads only a database says nothing about them."""
    if callable(check := deployment.options.check):
        return gets_outputs(check)
    # A file system that is mounted with `noatime` does not show a read, so naming the variable counts too.
    return "BROKERDEMO_OUTPUTS" in check or (deployment.directory / _OUTPUTS_FILE).stat().st_atime > 0


def gets_outputs(check: Callable[..., object]) -> bool:
    """Return whether a function needs two arguments."""
    try:
        signature_of(check).bind([])
    except ValueError:  # a built-in function may have no signature
        return False
    except TypeError:
        return True
    return False


async def failure_of_check(deployment: Deployment) -> str:
    """Run the check on a program that has been stopped. Return why it failed, or ""."""
    check, traffic, directory = deployment.options.check, deployment.traffic, deployment.directory.absolute()
    lines = list(map(deployment.feeder.line, deployment.feeder.accepted))
    if callable(check) and not gets_outputs(check):
        return await failure_of(check, lines)
    await traffic.read_to_end()
    inputs, outputs = traffic.all_inputs, list(traffic.outputs_ns)
    if callable(check):
        return await failure_of(check, list(map(Message._of, inputs)), list(map(Message._of, outputs)))
    (directory / "fed.txt").write_bytes(b"".join(line + b"\n" for line in lines))
    decoded = deployment.identifiers.decoded
    files = {
        "BROKERDEMO_FED": str(directory / "fed.txt"),
        "BROKERDEMO_INPUTS": str(save_records(map(decoded, inputs), directory / "inputs.ndjson")),
        "BROKERDEMO_OUTPUTS": str(save_records(map(decoded, outputs), directory / _OUTPUTS_FILE)),
    }
    os.utime(directory / _OUTPUTS_FILE, (0, time.time()))  # a read then shows in the access time
    return await run_check(deployment.command(check, "check.txt", environment=files))
