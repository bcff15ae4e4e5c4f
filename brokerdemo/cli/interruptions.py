"""Says what the cluster looks like after Ctrl-C has ended the wait of a command that changes it."""

from collections.abc import Iterator
from contextlib import contextmanager

from brokerdemo.cli import screen
from brokerdemo.cli import shared_options as opt
from brokerdemo.cli.app import Interrupted
from brokerdemo.cluster.control_socket import verbs
from brokerdemo.common.errors import ClusterError
lazy from brokerdemo.cluster import health
lazy from brokerdemo.cluster.repairs import next_steps
lazy from brokerdemo.cluster.replies import Status
lazy from brokerdemo.cluster.status_model import as_model
lazy from brokerdemo.observe.statements.types import ProcessesAre

READ_WITHIN_S = 3.0


@contextmanager
def reading_back() -> Iterator[None]:
    """Add the cluster's present state to an interruption. The request may not have begun, or may be complete."""
    try:
        yield
    except Interrupted:
        try:
            client = opt.client(timeout_s=READ_WITHIN_S)
            lines = ["Stopped waiting. At this moment:", *_described(client.call(verbs.status()))]
        except ClusterError as error:
            lines = [f"Stopped waiting. What the command has done is unknown: {error.what}"]
        raise Interrupted("\n".join(["", *lines])) from None


def _described(status: Status) -> list[str]:
    """Say which brokers are live, what is wrong or under way, and how to bring back the others."""
    live = tuple(broker["id"] for broker in status["brokers"] if broker["state"] == "live")
    lines = health.lines_of([ProcessesAre(live, "live")] if live else [])
    if not status.get("external"):
        lines += health.problems(status) + health.lines_of(health.planned(status, as_model(status)))
        lines += [f"next: {command}" for command in next_steps(status)]
    return [screen.typeable(f"  {line}") for line in lines]
