"""Chooses what the foreground mode of `up` shows: what happens to the cluster, and one line about its clients.

`brokerdemo events` lists all events.
"""

from contextlib import suppress
from typing import TYPE_CHECKING

from brokerdemo.cli import kill, screen
from brokerdemo.cli.events import clock_of, of_same_command
from brokerdemo.cluster.control_socket import verbs
from brokerdemo.cluster.control_socket.client import ControlClient
from brokerdemo.errors import ClusterError
from brokerdemo.internal_topics import PROBER_TOPIC
from brokerdemo.observe import event_line
from brokerdemo.observe.events import is_internal, partition_of
from brokerdemo.observe.moments import REPLICATED, WRITABLE

if TYPE_CHECKING:
    from brokerdemo.observe.event_types import Event
    from brokerdemo.observe.fault_report import FaultReport

# These events occur once per partition, or a chart says the same.
_HIDDEN = {
    "leader_started", "follower_started", "isr_changed", "process_started", "config_written", "assignment_planned",
    "assignment_written", "first_ack", "writes_refused", "write_failed", "fault_unnoticed", "registration_ended",
    "znodes_read", "brokers_sampled",
}  # fmt: skip


class EventPrinter:
    """Prints a running cluster's events. The faults of one command get one chart, and one line about clients."""

    def __init__(self, client: ControlClient) -> None:
        self._client = client
        self._charted: set[str] = set()
        self._awaited: dict[str, set[str]] = {}
        """The moments of a recovery, such as "clients can write again", that had not come when a chart was printed.

        They are printed when they are reached. The key is the id of the first fault of the command.
        """
        self._outcomes: dict[str, object] = {}
        """For the first fault of each command, what the last line about clients has said, apart from its counts."""

    def show(self, event: "Event") -> None:
        with suppress(ClusterError):  # the cluster is stopping, and no longer reports on its faults
            if event["event"] == "fault_recovered":
                self._show_chart(self._reports(event["fault"]))
            elif event["event"] == "partitions_checked":
                if not event["outages"]:
                    self._show_moments(event)
            elif event["event"] == "records_checked":
                if "fault" in event:
                    self._show_clients(event, self._reports(event["fault"]))
            elif _is_notable(event):
                line = event_line.line(event, clock=clock_of(event), numbered=False)
                screen.out(screen.look().paint(line, event_line.role_of(event)))

    def _reports(self, fault: str) -> list["FaultReport"]:
        def report_of(name: str) -> "FaultReport":
            return self._client.call(verbs.timeline(fault=name))

        return of_same_command(report_of(fault), report_of)

    def _show_chart(self, reports: list["FaultReport"]) -> None:
        from brokerdemo.observe.joint_report import joint_report  # slow to import

        joint = joint_report(reports)
        if joint["recovered"] and joint["fault"] not in self._charted:
            self._charted.add(joint["fault"])
            screen.out()
            kill.show([{**joint, "acked": None, "unavailable_ms": None, "waiting_ms": None}])  # clients get a line
            screen.out()
            if awaited := _awaited(joint):
                self._awaited[joint["fault"]] = awaited

    def _show_moments(self, event: "Event") -> None:
        """Print a line for each moment of a recovery that has been reached since its fault's chart was printed."""
        from brokerdemo.observe.fault_chart import chart_of
        from brokerdemo.observe.joint_report import joint_report

        for fault, awaited in list(self._awaited.items()):
            joint = joint_report(self._reports(fault))
            for name, when in chart_of(joint).moments:
                if name in awaited - _awaited(joint):
                    awaited.remove(name)
                    screen.out(
                        screen.look().paint(f"  {clock_of(event)}  {f'fault {fault}':<12}  {name} {when}", "good")
                    )
            if not awaited:
                del self._awaited[fault]

    def _show_clients(self, event: "Event", reports: list["FaultReport"]) -> None:
        from brokerdemo.observe.fault_chart import chart_of
        from brokerdemo.observe.joint_report import joint_report

        joint = joint_report(reports)
        chart = chart_of(joint)
        outcome = joint["waiting_ms"] is None, joint["acked_lost"], joint["duplicates"]
        if chart.effects and joint["settled"] and self._outcomes.get(joint["fault"]) != outcome:
            self._outcomes[joint["fault"]] = outcome
            line = f"  {clock_of(event)}  {'clients':<12}  {'; '.join(chart.effects)}"
            screen.out(screen.look().paint(line, "bad" if chart.hurt else "good"))


def _awaited(report: "FaultReport") -> set[str]:
    """Return the names of the moments that have not come yet."""
    if (moments := report.get("moments")) is None:
        return set()
    has_come = {
        WRITABLE: moments["writable_ms"] is not None or "not_measured" in moments,
        REPLICATED: moments["replicated_ms"] is not None,
    }
    return {name for name in has_come if not has_come[name]}


def _is_notable(event: "Event") -> bool:
    if event["event"] == "partition_offline":
        return not is_internal(partition_of(event))
    about_prober = (
        event.get("topic") == PROBER_TOPIC
        or event.get("process") == "prober"
        or str(event.get("znode")).endswith(f"/{PROBER_TOPIC}")
    )
    return event["event"] not in _HIDDEN and not about_prober
