"""The captions of the reassignment that replaces the replicas of a broker which stays away."""

from collections.abc import Iterable

from brokerdemo.dashboard.captions.text import Caption
from brokerdemo.observe.event_types import Event
from brokerdemo.observe.events import in_display_order, is_internal, partition_of
from brokerdemo.observe.fault_kinds import processes_name
from brokerdemo.observe.fault_report import FaultReport
from brokerdemo.observe.model.entities import Partition
from brokerdemo.observe.model.state import State
from brokerdemo.plurals import plural
from brokerdemo.topic_partition import TopicPartition


class ReassignmentCaptions:
    """Follows one partition through the reassignment: the delay, the new replica, the ISR, and the old replica.

    `events` are all events of the replay. There are no captions unless the reassignment has begun among them.
    """

    def __init__(self, report: FaultReport, state: State, events: Iterable[Event]) -> None:
        self._state = state
        self._targets = set(report.get("targets", [report["target"]]))
        self._moving: set[str] = set()
        """The partitions whose replicas have not finished moving."""
        self._lost: set[int] = set()
        for event in events:
            if event["event"] != "assignment_planned" or event.get("reason") != "broker_lost":
                continue
            if lost := set(event.get("brokers", ())) & self._targets:
                self._moving |= set(event.get("moving", ()))
                self._lost |= lost
        self._count = sum(not is_internal(name) for name in self._moving)
        # The page highlights the partitions whose leader has changed, so prefer one of those.
        candidates = [name for name in in_display_order(self._moving) if not is_internal(name)]
        self._partition = min(candidates, key=lambda name: name not in report["led"], default="")
        self._old_replicas = self._replicas()
        self._new_replica: int | None = None
        self._is_due = False
        """True once the controller has planned to replace the replicas of the brokers that this fault hit.

        It does so `reassign.delay.ms` after their loss. A replica that moves before that replaces a broker that was
        lost in an earlier fault, and gets a different caption.
        """
        self._shown: set[str] = set()

    def caption_of(self, event: Event) -> Caption | None:
        if not self._partition:
            return None
        step, caption = self._step_of(event) or ("", None)
        if step in self._shown:
            return None
        self._shown.add(step)
        return caption

    def _replicas(self) -> set[int]:
        key = TopicPartition.parse(self._partition or "/0")
        return set(self._state.partitions.get(key, Partition()).replicas)

    def _step_of(self, event: Event) -> tuple[str, Caption] | None:
        name, new, lost = self._partition, self._new_replica, processes_name(sorted(self._lost))
        match event["event"]:
            case "replica_moves_scheduled" if event["broker"] in self._lost:
                why = f"If {lost} returned within reassign.delay.ms, nothing would be copied."
                return "delay", Caption(f"The controller waits {event['in_ms'] / 1000:.0f} s.", why)
            case "assignment_planned" if self._lost.intersection(event.get("brokers", ())):
                self._is_due = True
            case "assignment_written" if new is None and (added := self._replicas() - self._old_replicas):
                self._new_replica = min(added)
                why = f"The delay is over: the replicas of {lost} are replaced."
                if not self._is_due:
                    why = "It replaces the replica of a broker that was lost earlier."
                return "assigned", Caption(f"Broker {min(added)} gets a replica of {name}.", why)
            case "follower_started" if event["broker"] == new and partition_of(event) == name:
                why = "It fetches the whole log from the leader, and is not in the ISR yet."
                return "copying", Caption(f"Broker {new} copies {name}.", why)
            case "isr_changed" if partition_of(event) == name and new in event["isr"]:
                return "joined", Caption(f"Broker {new} joins the ISR of {name}.", "It has every committed record.")
            case "assignment_written" if new is not None and (left := self._old_replicas - self._replicas()):
                title = f"Broker {min(left)} loses its replica of {name}."
                return "left", Caption(title, "The old replica is removed only after the new one is in sync.")
            case "replica_moves_finished" if self._moving & set(event["partitions"]):
                self._moving -= set(event["partitions"])
                if not self._moving:
                    detail = f"{plural(self._count, 'partition has', 'partitions have')} new replicas in sync."
                    return "complete", Caption("The reassignment is complete.", detail)
        return None
