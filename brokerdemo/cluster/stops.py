"""Emits the events of stops (`observe/model/stop.py`): of restarts, removals, and pauses by other programs."""

from itertools import count
from math import inf

from brokerdemo.cluster.armed_rules import RequestFaults
from brokerdemo.cluster.background import Background
from brokerdemo.cluster.fault_injection import FaultInjector
from brokerdemo.cluster.processes.broker_processes import LocalBroker, LocalBrokers
from brokerdemo.common.event_types import Action, StopBegan
from brokerdemo.observe.model.stop import Absence, Stop


def began_event(local: LocalBrokers, name: str, action: Action, brokers: list[int], t_ns: int) -> StopBegan:
    counts_acks = local.forks.ack_tables.are_complete
    return StopBegan(event="stop_began", t_ns=t_ns, stop=name, action=action, brokers=brokers, counts_acks=counts_acks)


class Stops:
    """Records the stops of one cluster's brokers."""

    def __init__(self, brokers: LocalBrokers, faults: FaultInjector, rules: RequestFaults, nursery: Background) -> None:
        self._brokers = brokers
        self._log = brokers.log
        self._faults = faults
        self._rules = rules
        self._nursery = nursery
        self._ids = (f"s{number}" for number in count(1))
        brokers.note_outside_signal = self._note_outside_signal

    def begin(self, action: Action, brokers: list[int], t_ns: int, part_of: Stop | None = None) -> Stop | None:
        """Record that brokers are stopped, and return their stop; None if the whole cluster is stopping."""
        name = next(self._ids) if part_of is None else part_of.id
        self._log.emit(began_event(self._brokers, name, action, brokers, t_ns))
        return self._log.model.stops.get(name)

    def follow(self, stop: Stop) -> None:
        """Emit `broker_in_sync` for each broker of a stop that gets in sync later, when no command waits for that."""
        for absence in stop.absences:
            self._nursery.start_soon(self._report_in_sync, absence)

    async def _report_in_sync(self, absence: Absence) -> None:
        state, broker = self._log.model.state, absence.broker
        while absence.ended_ns == inf and not self._brokers.stopping:
            held = (partition for partition in state.partitions.values() if broker in partition.replicas)
            is_back = absence.back_ns is not None and state.broker(broker).state == "live"
            if is_back and all(
                broker in partition.isr and partition.has_started(broker) and partition.leader >= 0
                for partition in held
            ):
                self._log.emit({"event": "broker_in_sync", "broker": broker})
                return
            await self._log.wait_change()

    def _note_outside_signal(self, broker: LocalBroker, is_stopped: bool, t_ns: int) -> None:
        if broker.child is None or (is_stopped and self._rules.may_kill_broker):
            return
        broker.child.stopped = is_stopped
        if not is_stopped:
            self._faults.note_resumed(broker.broker_id, t_ns)
        elif stop := self.begin("pause", [broker.broker_id], t_ns):
            self.follow(stop)
