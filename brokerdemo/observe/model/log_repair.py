"""The stages that follow damage to one replica's log: detected, a new leader, and repaired."""

from collections.abc import Sequence

from brokerdemo.common import event_types as ev
from brokerdemo.common.event_types import BaseEvent, is_a
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.observe.model.entities import Change, PartitionChange
from brokerdemo.observe.model.state import State


class LogRepair:
    """The repair of the log that a fault has damaged. A time is None until it has come."""

    def __init__(self, injected: ev.FaultInjected, state: State) -> None:
        self.key, self.broker = TopicPartition.parse(injected["log"]["partition"]), int(injected["target"])
        self.detected_ns: int | None = None
        self.new_leader: PartitionChange | None = None
        """The takeover by another broker after the detection, if the target led the partition."""
        self.repaired_ns: int | None = None
        """When the log was whole, and its replica in the ISR."""
        self.gone_ns: int | None = None
        """When the damage or the replica was gone without a repair."""
        self.last_report: ev.LogRepaired | None = None
        self._fault, self._state = injected["fault"], state
        self._leads = state.partition(self.key).leader == self.broker
        self._lacks_records = bool(injected["log"]["offsets"])
        self._joined_ns = 0

    @property
    def is_over(self) -> bool:
        return self.repaired_ns is not None or self.gone_ns is not None

    @property
    def seems_over(self) -> bool:
        """True if only a check of the partitions is missing. Without one, an ISR change may still be on its way."""
        is_in_isr = self.broker in self._state.partition(self.key).isr
        return self.is_over or (self.last_report is not None and is_in_isr)

    def apply(self, event: BaseEvent, changes: Sequence[Change]) -> None:
        """Note what an event after the fault shows."""
        if is_a(event, ev.LogDamaged | ev.LogRepaired):
            if (event["topic"], event["partition"], event["broker"]) == (*self.key, self.broker):
                self._note_report(event)
        elif is_a(event, ev.FaultUnnoticed) and event["fault"] == self._fault:
            self.gone_ns = event["t_ns"]
        elif is_a(event, ev.PartitionsChecked) and self.seems_over and self.last_report:
            self.repaired_ns = max(self._joined_ns, self.last_report["t_ns"])
        for change in changes:
            if isinstance(change, PartitionChange) and change.key == self.key:
                self._note_change(change)

    def _note_report(self, event: ev.LogDamaged | ev.LogRepaired) -> None:
        if event["event"] == "log_damaged":
            self.detected_ns = self.detected_ns or event["t_ns"]
            self._lacks_records |= bool(event["offsets"])
        elif self.detected_ns and not (self._lacks_records and event["rebuilt"]):  # an index brings no record back
            self.last_report = event

    def _note_change(self, change: PartitionChange) -> None:
        before, after, t_ns = change.before, change.after, change.evidence["t_ns"]
        if after is None or self.broker not in after.replicas:
            if self.last_report:  # a move that has waited for the repair can end before the next check
                self.repaired_ns = self.last_report["t_ns"]
            else:
                self.gone_ns = t_ns
            return
        if change.is_takeover:
            if self._leads and after.leader != self.broker and self.detected_ns:
                self.new_leader = change
            self._leads = after.leader == self.broker
        if before and self.broker in set(after.isr) - set(before.isr):
            self._joined_ns = t_ns
            if self.last_report:
                self.repaired_ns = max(t_ns, self.last_report["t_ns"])
