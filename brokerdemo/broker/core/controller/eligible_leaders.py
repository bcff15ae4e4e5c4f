"""Kafka 4's election with eligible leader replicas (KIP-966), which `--like-kafka` uses instead of `log_recovery.py`.

Nothing is committed while the ISR is below `min.insync.replicas`. A replica that leaves such an ISR therefore keeps
every committed record, and is *eligible* to lead: it joins the ELR. It leaves the ELR when the ISR is back at its
minimum, or when it returns from an unclean stop. Kafka assumes that such a stop may have lost records.

    the partition has                             result
    an ISR member that has not restarted          as in `elections.py`
    a live eligible replica                       the first one leads
    no eligible replica, and a live last leader   the last leader leads, whatever it has lost
    a live replica, and an unclean election       the first one leads, whatever it lacks
    none of these                                 no leader; it waits for the ELR, or else for the last leader

Example: the minimum is 2, and brokers 3, 2 and 1 are killed in this order. The ELR is then 1 and 2. Broker 1 returns
and leaves the ELR, so the partition waits for broker 2. Broker 2 returns and leaves it too, so broker 1 leads again.

Invariants:

* An eligible replica has every committed record. `replication/partition.py` commits nothing while there is one.
* An election that may lose committed records stores its leader epoch as `loss_epoch`. Unlike Kafka, we may have proof
  that a killed broker has lost nothing. That proof decides `loss_epoch`, but not who leads.
* The state of an offline partition keeps its last ISR, as in `elections.py`. Clients are told that it is empty.

Kafka counterpart: PartitionChangeBuilder.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace

from brokerdemo.broker.core.controller import log_recovery
from brokerdemo.broker.znodes import NO_LEADER, PartitionState, ReplicaAssignment
from brokerdemo.kafka.min_isr import effective_min_isr, eligible_replicas


def applies_to(state: PartitionState) -> bool:
    """Return False for a partition that went offline without `--like-kafka`. Nobody has kept its ELR."""
    return state.leader != NO_LEADER or state.last_leader is not None


def awaited(state: PartitionState) -> tuple[int, ...]:
    """Return the brokers that an offline partition is waiting for. One that has stopped cleanly is enough."""
    return () if state.last_leader is None else state.elr or (state.last_leader,)


@dataclass(frozen=True, slots=True)
class Election:
    """The facts that decide one partition's next state.

    Attributes:
        live: The broker epoch of each live broker.
        clean_since: For each live broker, the broker epoch since which all its stops were clean.
        intact_since: For each live broker, the broker epoch since which it has lost no data.
        min_insync_replicas: The topic's setting.
    """

    assignment: ReplicaAssignment
    state: PartitionState
    live: Mapping[int, int]
    clean_since: Mapping[int, int]
    intact_since: Mapping[int, int]
    min_insync_replicas: int
    controller_epoch: int

    @property
    def has_surviving_member(self) -> bool:
        """True if an ISR member has neither died nor restarted, so that `elections.py` chooses the leader."""
        members = set(self.state.isr).intersection(self.assignment.replicas, self.live)
        return any(self.state.broker_epochs.get(b, self.live[b]) == self.live[b] for b in members)

    def with_survivors(self, elected: PartitionState | None) -> PartitionState | None:
        """Add the ELR to the result of `elections.next_state`. Return None if the partition needs no change."""
        new = elected or self.state
        new = replace(new, elr=self._beside_leader(self._eligible(new.isr), new.isr))
        return None if new == self.state else new

    def without_survivors(self, *, unclean: bool) -> PartitionState | None:
        """Return the next state of a partition whose whole ISR has died or restarted; None if it needs no change."""
        state, eligible = self.state, self._eligible(isr=())
        last_leader = state.leader if state.last_leader is None else state.last_leader
        live_replicas = [broker for broker in self.assignment.replicas if broker in self.live]
        for broker in live_replicas:
            if broker in eligible:
                return self._led_by(broker, eligible=self._beside_leader(eligible, (broker,)))
        if not eligible and last_leader in live_replicas:
            return self._led_by_ineligible(last_leader)
        if unclean and live_replicas:
            return self._led_by_ineligible(live_replicas[0])
        if state.leader == NO_LEADER:
            return None if eligible == state.elr else replace(state, elr=eligible)
        return replace(self._in_next_epoch(state), leader=NO_LEADER, elr=eligible, last_leader=last_leader)

    def _led_by(self, leader: int, *, eligible: tuple[int, ...]) -> PartitionState:
        new = self.state.with_isr((leader,), {leader: self.live[leader]}, self.assignment.replicas)
        return replace(self._in_next_epoch(new), leader=leader, elr=eligible, last_leader=None)

    def _led_by_ineligible(self, leader: int) -> PartitionState:
        state, new = self.state, self._led_by(leader, eligible=())
        had_every_record = leader in state.isr or leader in (state.elr or ())
        if had_every_record and log_recovery.is_intact(leader, state.last_in_sync_epoch(leader), self.intact_since):
            return new
        return replace(new, loss_epoch=new.leader_epoch)

    def _in_next_epoch(self, state: PartitionState) -> PartitionState:
        return replace(state, leader_epoch=state.leader_epoch + 1, controller_epoch=self.controller_epoch)

    @property
    def _minimum(self) -> int:
        return effective_min_isr(self.min_insync_replicas, self.assignment.original, self.assignment.target)

    def _eligible(self, isr: tuple[int, ...]) -> tuple[int, ...]:
        """Return the ELR once the ISR has shrunk to `isr`."""
        state = self.state
        leaving = [] if state.leader == NO_LEADER else [broker for broker in state.isr if broker not in isr]
        # Kafka removes one broker at a time, and only those below the minimum become eligible. If several are gone at
        # once, assume the order that loses least: the leader left last, unless another member is back and trusted.
        back = {broker for broker in leaving if broker in self.live and not self._stopped_uncleanly(broker)}
        leaving.sort(key=lambda broker: (broker not in back, broker != state.leader))
        candidates = {*(state.elr or ()), *leaving[: max(0, self._minimum - len(isr))]}
        trusted = {broker for broker in candidates if not self._stopped_uncleanly(broker)}
        return eligible_replicas(trusted, isr, self.assignment.replicas, self._minimum)

    def _beside_leader(self, eligible: tuple[int, ...], isr: tuple[int, ...]) -> tuple[int, ...]:
        """Return the ELR of a partition that has a leader, without the replicas whose logs a reassignment may delete.

        A leader can make a new replica discard its log, and an old one is deleted once the new ones are in sync.
        """
        assignment = self.assignment
        is_move_done = set(assignment.adding) <= set(isr)
        keeping_logs = [b for b in assignment.original if not (is_move_done and b in assignment.removing)]
        return eligible_replicas(eligible, isr, keeping_logs, self._minimum)

    def _stopped_uncleanly(self, broker: int) -> bool:
        """Return True if a broker is back from an unclean stop, and has not been in sync since."""
        return self.clean_since.get(broker, -1) > self.state.last_in_sync_epoch(broker)
