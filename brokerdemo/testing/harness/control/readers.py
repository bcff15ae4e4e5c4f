"""Controls a scenario's readers, and waits for a user's consumer group to catch up."""

from dataclasses import dataclass
from typing import Any

from brokerdemo.cluster.control_socket import verbs
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.plurals import some
from brokerdemo.common.samples import GroupReading
from brokerdemo.kafka.client import real_time as time
from brokerdemo.observe.fault_report import MemberReport
from brokerdemo.testing.harness.observation.observer import LONGEST, ClusterObserver
from brokerdemo.testing.harness.observation.waiting import NotInTime
lazy from brokerdemo.cluster.prober.readers import ReadersReply


class Readers:
    """The consumer group that reads a scenario's load. Available as `cluster.readers`.

    Its methods raise `ClusterError` if the scenario has no readers.
    """

    def __init__(self, cluster: ClusterObserver) -> None:
        self._cluster = cluster
        self._group = ""
        self._changes_ns: list[int] = []
        """When a reader was killed, or was added without a kill before it."""
        self._added_ns: list[int] = []

    @property
    def group(self) -> str:
        """The group id, as in `cluster.kill(f"coordinator:{cluster.readers.group}")`."""
        if not self._group:
            raise ClusterError(Code.USAGE, "there are no readers", "", "@scenario(load='200/s', readers=2)")
        return self._group

    async def kill(self) -> None:
        """End the reader that has the most partitions. Like a killed process, it neither commits nor leaves."""
        self._changes_ns.append(time.monotonic_ns())
        await self._do("kill")

    async def add(self) -> None:
        """Start another reader, without waiting for the rebalance."""
        self._added_ns.append(time.monotonic_ns())
        self._changes_ns = self._changes_ns or self._added_ns[-1:]
        await self._do("add")

    async def caught_up(self, *, within: str = LONGEST) -> None:
        """Wait until the readers have read every record that is due now.

        Raises:
            NotInTime: If the timeout `within` expires, or a reader fails.
        """
        within_ms = self._cluster._timeout_ms(within)
        if problem := (await self._ask("catch_up", within_ms=within_ms)).get("problem"):
            raise NotInTime(f"the readers to catch up: {problem}", within_ms, await self._cluster.events())

    async def _do(self, action: str, **arguments: Any) -> None:
        if problem := (await self._ask(action, **arguments)).get("problem"):
            raise ClusterError(Code.SCENARIO_BROKEN, f"the readers cannot do `{action}`", problem)

    async def _ask(self, action: str, **arguments: Any) -> ReadersReply:
        assert action == "create" or self.group
        reply = await self._cluster._ask(verbs.readers(action=action, arguments=arguments))
        self._group = reply.get("group", self._group)
        return reply


@dataclass(frozen=True, slots=True)
class CaughtUp:
    """What a fault or a restart has meant for a consumer group, as the brokers have seen it."""

    caught_up_ms: float
    """Milliseconds from the fault until the lag was back to normal; 0 if it never left that."""
    stalled_ms: float
    """The longest time for which the group read nothing of a partition that had records for it."""
    peak_lag: int
    """The most records that were written and that the group had yet to fetch."""
    read_again: int | None
    """The records that the brokers have sent to the group once more; None if that is not known."""


async def reading_of(cluster: ClusterObserver, member: str, group: str) -> GroupReading:
    """Return a fresh measurement of a group after the fault or the stop with the id `member`.

    Raise ClusterError if the brokers have not measured that group.
    """
    incident = await cluster._ask(verbs.incident(fault=member))
    reports: dict[str, MemberReport] = {report["fault"]: report for report in incident["reports"]}
    reports |= {report["stop"]: report for report in incident.get("stops", ())}
    report = reports[member]
    readings = report["users"].get("readers", {}) if "users" in report else {}
    if group not in readings:
        why = f"only {', '.join(map(repr, readings))} did" if readings else "no group did"
        what = f"the group {group!r} is not measured, because it was not reading your topics when the fault began"
        raise ClusterError(Code.NOT_FOUND, what, why, "check its id, and that it runs and has read a record by then")
    return readings[group]


async def caught_up(cluster: ClusterObserver, member: str, group: str, within: str) -> CaughtUp:
    """Wait until the lag of a group is back to normal. Raise as `reading_of` does, or NotInTime.

    A group without members may have exited because of the fault. It counts only if it was seen to catch up.
    """
    results: list[CaughtUp] = []
    # A stall may have begun too late for the report, or too recently. So the group must also read what waits now.
    waiting = (await cluster._ask(verbs.sample()))["unread"].get(group, [])

    async def look() -> list[str]:
        reading = await reading_of(cluster, member, group)
        if reading.get("is_gone") and (member, group) not in cluster._caught_up:
            return [f"the group {group} to catch up; it has no members"]
        if reading["caught_up_ms"] is None or reading["is_ongoing"]:
            return [f"the group {group} to catch up; its lag has reached {reading['peak_lag']}"]
        unread = [] if reading.get("is_gone") else (await cluster._ask(verbs.sample()))["unread"].get(group, [])
        if partitions := [entry[0] for entry in unread if entry in waiting]:
            return [f"the group {group} to catch up; it has read nothing more of {some(partitions)}"]
        cluster._caught_up.add((member, group))
        results.append(
            CaughtUp(reading["caught_up_ms"], reading["stalled_ms"], reading["peak_lag"], reading["read_again"])
        )
        return []

    await cluster._wait(look, within, "")
    return results[0]
