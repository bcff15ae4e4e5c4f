"""Emits the events of moves (`observe/model/stop.py`): of drains, reassignments and the return of preferred leaders.

Any Kafka client can begin a move, and so can the controller. It is therefore recognised by the changes of partitions.
"""

from collections.abc import Mapping, Sequence
from itertools import count
from math import inf
from typing import Final

import trio

from brokerdemo.cluster.background import Background
from brokerdemo.cluster.processes.broker_processes import LocalBrokers
from brokerdemo.cluster.stops import began_event
from brokerdemo.common.event_types import Action, AssignmentPlanned, BaseEvent, MoveEnded, is_a
from brokerdemo.common.internal_topics import PROBER_TOPIC
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.observe.model.cluster_model import PARTITION_EVENTS, Update
from brokerdemo.observe.model.entities import BrokerChange, Change, Partition, PartitionChange, Process
from brokerdemo.observe.model.outages import LATE_NS
from brokerdemo.observe.model.state import State
from brokerdemo.observe.model.stop import Stop

QUIET_S: Final = 0.2
"""Changes of replicas and leaders that follow each other within this time belong to one move."""
REASSIGNMENT_QUIET_S: Final = 0.03
"""The same for a user's reassignment. A fault that a script injects just after it must not seem to overlap it."""


class Moves:
    """Records the moves of one cluster. `listen` must see every event."""

    def __init__(self, brokers: LocalBrokers, nursery: Background) -> None:
        self._brokers = brokers
        self._log = brokers.log
        self._model = brokers.log.model
        self._nursery = nursery
        self._ids = (f"m{number}" for number in count(1))
        self._latest: Stop | None = None
        self._changed_ns = 0
        """The time of the latest change that belongs to a move."""
        self._new_brokers: set[int] = set()
        """The brokers that were added to the running cluster, and have not received their share yet."""
        self._is_requested = False
        """True if the controller has planned moves that a user has asked for, and has yet to write them."""
        self._originals: dict[TopicPartition, tuple[int, ...]] = {}
        """The earlier replicas of the partitions that the latest move has begun to copy."""
        self._planned: set[str] = set()
        """The partitions whose moves the controller has planned, and has yet to write."""

    def listen(self, event: BaseEvent, update: Update) -> None:
        state = self._model.state
        if state.phase != "up":
            return
        if is_a(event, AssignmentPlanned) and "reason" in event:
            is_share_of_new = event["reason"] == "broker_joined" and not self._new_brokers.isdisjoint(event["brokers"])
            self._is_requested = event["reason"] == "requested" or is_share_of_new
            self._new_brokers.difference_update(event["brokers"])
            self._planned = set(event.get("moving", event["partitions"]))
        if event["event"] not in PARTITION_EVENTS:  # those change no assignment
            self._note_new_replicas(update.changes, event["t_ns"])
        for change in update.changes:
            if isinstance(change, PartitionChange):
                if action := _action_of(change, state):
                    self._note(action, event["t_ns"])
                elif event["t_ns"] > self._changed_ns and change.is_takeover:
                    self._changed_ns = event["t_ns"]
                if change.before and _adds_replicas(change):
                    self._originals.setdefault(change.key, change.before.original or change.before.replicas)
            elif isinstance(change, BrokerChange) and change.before is None:
                self._new_brokers.add(change.broker)

    def _note_new_replicas(self, changes: Sequence[Change], t_ns: int) -> None:
        begun = [change for change in changes if isinstance(change, PartitionChange) and _adds_replicas(change)]
        if unplanned := [change for change in begun if self._is_unplanned(change)]:
            self._note("reassign", self._began_ns(unplanned, t_ns), is_of_client=True)
        self._planned.difference_update(str(change.key) for change in begun)

    def _is_unplanned(self, change: PartitionChange) -> bool:
        """Return True if a client has begun this move. Its broker writes the topic's znode without the controller."""
        state = self._model.state
        # The plans of a controller on another host are not known.
        is_remote = state.controller is not None and state.broker(state.controller.broker).process is Process.REMOTE
        return not is_remote and change.key.topic != PROBER_TOPIC and str(change.key) not in self._planned

    def _began_ns(self, begun: Sequence[PartitionChange], read_ns: int) -> int:
        """Date a client's move. The controller may have elected its leaders before a read of the znodes found it."""
        preferred = {(key, after.target[0]) for key, _before, after, _evidence in begun if after}
        recent = (each for each in self._model.changes_since(read_ns - LATE_NS) if isinstance(each, PartitionChange))
        elections = (change for change in recent if (change.key, change.elected) in preferred)
        early = (change for change in elections if _is_early_handover(change, self._model.state))
        return min([read_ns, *(change.evidence["t_ns"] for change in early)])

    def _note(self, action: Action, t_ns: int, *, is_of_client: bool = False) -> None:
        """Add a change to the move in progress, or begin a move with it."""
        self._changed_ns = max(self._changed_ns, t_ns)
        drained = sorted(+self._brokers.drains) if action == "reassign" else []
        is_of_user = is_of_client or self._is_requested or bool(drained) or not self._model.incident
        is_requested = action == "reassign" and is_of_user
        self._is_requested &= not is_requested
        if (latest := self._latest) is not None and _is_in_progress(latest):
            is_larger = is_requested or (action == "reassign" and latest.began["action"] == "elect")
            if not (latest.is_sequel and is_larger):
                return
        # Without an incident, leaders return only because the brokers of the cluster have started one after the other.
        if is_requested or self._model.incident:
            began = began_event(self._brokers, next(self._ids), "drain" if drained else action, drained, t_ns)
            self._log.emit(began | {"is_sequel": not is_requested})
            self._latest, self._originals = self._model.stop(began["stop"]), {}
            self._nursery.start_soon(self._report_end, self._latest, self._originals)

    async def _report_end(self, move: Stop, originals: Mapping[TopicPartition, tuple[int, ...]]) -> None:
        state = self._model.state
        quiet_s = REASSIGNMENT_QUIET_S if move.began["action"] == "reassign" and not move.is_sequel else QUIET_S
        while _is_in_progress(move) and not self._brokers.stopping:
            changed_ns, seq = self._changed_ns, self._log.last_seq
            await trio.sleep(quiet_s)
            if any(_is_changing(partition, state) for partition in state.partitions.values()):
                await self._log.wait_change(seq)
            elif changed_ns == self._changed_ns:
                ended = MoveEnded(event="move_ended", stop=move.id, t_ns=changed_ns)
                are_undone = [set(state.partition(key).replicas) <= set(old) for key, old in originals.items()]
                if any(are_undone):
                    ended["outcome"] = "cancelled" if all(are_undone) else "partly cancelled"
                self._log.emit(ended)


def _is_in_progress(move: Stop) -> bool:
    return move.moved_ns == move.over_ns == inf


def _adds_replicas(change: PartitionChange) -> bool:
    before, after = change.before, change.after
    return bool(before and after and before.is_assigned and set(after.adding) - set(before.replicas))


def _is_early_handover(election: PartitionChange, state: State) -> bool:
    """Return True if a live leader has handed over to a replica that was not known to be the preferred one."""
    _key, before, after, _evidence = election
    return bool(before and after and state.broker(before.leader).state == "live" and after.leader != after.target[0])


def _action_of(change: PartitionChange, state: State) -> Action | None:
    """Return the kind of move to which a change belongs, or None, as for a failover or a new topic."""
    key, before, after, _ = change
    if before is None or after is None or not before.is_assigned or key.topic == PROBER_TOPIC:
        return None
    if before.replicas != after.replicas:
        return "reassign"
    if before.leader == after.leader:
        return None
    is_handover = change.elected is not None and state.broker(before.leader).state == "live"
    return "elect" if is_handover and after.leader == after.target[0] else None


def _is_changing(partition: Partition, state: State) -> bool:
    """Return True if a partition's replicas move, or its leader is about to take over."""
    is_leader_running = state.broker(partition.leader).process is Process.RUNNING
    return partition.moving or (is_leader_running and not partition.is_served)
