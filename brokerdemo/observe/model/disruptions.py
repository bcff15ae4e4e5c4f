"""When a fault or a stop kept a producer from writing to a partition. A silence counts only from such a time on."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from functools import cached_property
from typing import Final

from brokerdemo.common.durations import NS_PER_S
from brokerdemo.common.moments import STALL_NS
from brokerdemo.observe.model.fault import Fault
from brokerdemo.observe.model.incident import Member
from brokerdemo.observe.model.injections import may_stall_writes
from brokerdemo.observe.model.outages import Outages
from brokerdemo.observe.model.state import State
from brokerdemo.observe.model.stop import Stop
lazy from brokerdemo.faults.active import are_cut
lazy from brokerdemo.faults.kinds import Cut

IN_USE_NS: Final = 10 * NS_PER_S
"""A silence is reported if the producer wrote to the partition at most this long before the disruption."""


class Disruptions:
    """The outages, the cuts of single clients and the very slow links of one incident, as of `now_ns`."""

    def __init__(self, member: Member, state: State, outages: Outages, now_ns: int) -> None:
        self.member = member
        # A move has no outage. A producer learns of it only when the former leader rejects its next write.
        is_move = isinstance(member, Stop) and not member.absences
        self.over_ns = member.shared_over_ns + (STALL_NS if is_move else 0)
        self.now_ns = now_ns
        self._faults = [other for other in member.incident if isinstance(other, Fault)]
        self._state = state
        self._outages = outages

    def silence_ns(self, client_id: str, partition: str, from_ns: int, to_ns: int) -> int:
        """Return the time between two acknowledgements, from the first disruption in it; 0 if there was none."""
        began_ns = min((period.start for period in self._between(client_id, partition, from_ns, to_ns)), default=to_ns)
        return to_ns - began_ns if began_ns - from_ns < IN_USE_NS else 0

    def was_long(self, client_id: str, partition: str, from_ns: int, to_ns: int) -> bool:
        """Return True if a disruption took up more than a second between two acknowledgements.

        Example: a producer writes every 6 s, and a failover of 100 ms falls in between. That silence is no news.
        """
        return any(len(period) > STALL_NS for period in self._between(client_id, partition, from_ns, to_ns))

    def ongoing_silences(self, client_id: str, acked_ns: Mapping[str, int]) -> Counter[str]:
        """Return `silence_ns` up to now for each partition that has one, given its last acknowledgement."""
        return +Counter({name: self.silence_ns(client_id, name, t_ns, self.now_ns) for name, t_ns in acked_ns.items()})

    def is_cut_off(self, client_id: str) -> bool:
        """Return True if this incident is not over, and a client is cut from every broker that runs."""
        state, faults, ends = self._state, self._state.faults.values(), ("clients", f"client:{client_id}")
        running = [broker for broker, known in state.brokers.items() if known.is_running]
        is_cut = bool(running) and all(any(are_cut(faults, broker, end) for end in ends) for broker in running)
        # The cut of a client also applies to the brokers that were started after it.
        of_client = state.faults.of(f"client:{client_id}")
        is_cut |= any("part_of" in fault and fault["kind"] == Cut.kind for fault in of_client)
        return is_cut and self.now_ns < self.over_ns

    def _between(self, client_id: str, partition: str, from_ns: int, to_ns: int) -> list[range]:
        of_links = (
            range(fault.t0_ns, fault.failover.seen.healed or self.now_ns)
            for fault in self._faults
            if f"client:{client_id}" in fault.injected.get("peers", ()) or may_stall_writes(fault.injected)
        )
        return [*self.outages_between(partition, from_ns, to_ns), *_parts(of_links, from_ns, to_ns)]

    def outages_between(self, partition: str, from_ns: int, to_ns: int) -> list[range]:
        """Return the parts of a partition's outages between two times, in order."""
        return sorted(_parts(self._by_partition[partition], from_ns, to_ns), key=lambda part: part.start)

    @cached_property
    def _by_partition(self) -> defaultdict[str, list[range]]:
        outages = defaultdict[str, list[range]](list)
        for outage in self._outages.shown_since(self.member.incident_ns, self.now_ns):
            if outage.began_ns <= self.over_ns:
                outages[str(outage.key)].append(range(outage.began_ns, outage.ended_ns))
        return outages


def _parts(periods: Iterable[range], from_ns: int, to_ns: int) -> list[range]:
    return [part for period in periods if (part := range(max(period.start, from_ns), min(period.stop, to_ns)))]
