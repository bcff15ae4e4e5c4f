"""What a replica reports about the damage in its log, and when it must check the whole log.

Each replica keeps its own entry in the partition's state up to date, by compare-and-set:

    (none) --found--> PENDING --no live replica has the batches--> UNAVAILABLE --an operator--> GIVEN_UP
                         |                                              |                          |
                         +------------------ the log is whole again: (none) -----------------------+

A process that finds an entry of an earlier one checks the whole log before it withdraws the entry. So do the replicas
that remain after a move which only removes replicas, because no new copy shows that the log is intact.
"""

from dataclasses import dataclass, replace

from brokerdemo.broker.znodes import NO_LEADER, Damage, PartitionState, Repair, ReplicaAssignment


@dataclass(slots=True)
class OwnDamage:
    """One replica's knowledge of its log.

    Attributes:
        known: The report that the state should have, or None if no damage is known.
        missing: All offsets that the log is known to lack.
        unavailable: Those of them that no live replica had at the last attempt.
        checked_under: The assignment under which the last check of the whole log began, if there was one.
    """

    broker_id: int
    known: Damage | None = None
    missing: tuple[range, ...] = ()
    unavailable: tuple[range, ...] = ()
    checked_under: ReplicaAssignment | None = None
    _has_found_damage: bool = False

    def note(self, missing: list[range]) -> bool:
        """Record the offsets that the log lacks. Return True if some were not known before."""
        is_new = not all(any(each.start in old and each[-1] in old for old in self.missing) for each in missing)
        if is_new or (self.known is not None and self.known.repair is Repair.PENDING):
            self.known, self.unavailable = Damage.of(missing, Repair.PENDING), ()
        self.missing, self._has_found_damage = tuple(missing), True
        return is_new

    def note_unavailable(self, offsets: list[range]) -> None:
        self.known, self.unavailable = Damage.of(offsets, Repair.UNAVAILABLE), tuple(offsets)

    def clear(self) -> None:
        self.known, self.missing, self.unavailable = None, (), ()

    def is_missing(self, offset: int) -> bool:
        return any(offset in offsets for offsets in self.missing)

    def is_unavailable(self, offset: int) -> bool:
        return any(offset in offsets for offsets in self.unavailable)

    def given_up(self, state: PartitionState | None) -> list[range]:
        """Return the offsets that an operator has given up."""
        stored = None if state is None else state.damaged.get(self.broker_id)
        is_given_up = self.known is not None and stored == self.known._replace(repair=Repair.GIVEN_UP)
        return list(self.unavailable) if is_given_up else []

    def is_acted_on(self, state: PartitionState | None) -> bool:
        """Return True if the state has the report, and this replica has left the ISR or no member is whole."""
        if state is None or self.broker_id not in state.damaged:
            return False
        return self.broker_id not in state.isr or not state.has_whole_member or state.leader == NO_LEADER

    def must_check(self, state: PartitionState | None, assignment: ReplicaAssignment) -> bool:
        """Return True if the state asks for a check of the whole log that has not been done."""
        if state is None:
            return False
        if self.broker_id in state.damaged and self.checked_under is None and not self._has_found_damage:
            return True
        return self._is_awaited(assignment) and self.checked_under != assignment

    def _is_awaited(self, assignment: ReplicaAssignment) -> bool:
        return assignment.only_removes and self.broker_id in assignment.target

    def report(self, state: PartitionState, assignment: ReplicaAssignment) -> PartitionState | None:
        """Return the state with this replica's report, or None if it has that already."""
        if not (self.known or state.damaged or assignment.removing) or self.must_check(state, assignment):
            return None
        stored = state.damaged.get(self.broker_id)
        if stored != self.known and not self.given_up(state):
            others = {broker: damage for broker, damage in state.damaged.items() if broker != self.broker_id}
            return replace(state, damaged=others if self.known is None else others | {self.broker_id: self.known})
        if self.known is None and self._is_awaited(assignment) and self.broker_id not in state.checked:
            return replace(state, checked=(*state.checked, self.broker_id))
        return None
