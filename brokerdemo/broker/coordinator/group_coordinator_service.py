"""The group coordinator: manages the consumer groups whose partition of __consumer_offsets this broker leads.

A new coordinator restores the groups, with their members and generations, from the records of the previous one.

Kafka counterpart: GroupCoordinatorService.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

import trio

from brokerdemo.broker.ack_table import offsets_of
from brokerdemo.broker.config.live_settings import LiveSettings
from brokerdemo.broker.coordinator.coordinator_runtime import COORDINATOR_ERRORS, CoordinatorRuntime
from brokerdemo.broker.core.coordinator.group.classic_group import ClassicGroup, ClassicState
from brokerdemo.broker.core.coordinator.group.consumer_state import GroupTiming
from brokerdemo.broker.core.coordinator.group.group import Write
from brokerdemo.broker.core.coordinator.group.group_metadata_manager import AnyGroup, GroupMetadataManager
from brokerdemo.broker.core.coordinator.group.mixed_group import MixedGroup
from brokerdemo.broker.core.coordinator.group.offset_expiry import keys_of_expired_groups, keys_of_offsets
from brokerdemo.broker.core.coordinator.group.policy import GroupPolicy
from brokerdemo.broker.core.coordinator.group.records import (
    Changes,
    GroupKey,
    GroupValue,
    Key,
    OffsetValue,
    read,
    records_of,
)
from brokerdemo.broker.core.coordinator.transaction import NO_PRODUCER, Producer
from brokerdemo.broker.core.replication.partition import Acknowledge
from brokerdemo.broker.metadata.metadata_cache import CurrentTopics, MetadataCache, TopicMetadata
from brokerdemo.broker.replication.replica_manager import ReplicaManager
from brokerdemo.broker.settings.definitions import (
    OFFSETS_COMMIT_TIMEOUT_MS,
    OFFSETS_RETENTION_CHECK_INTERVAL_MS,
    OFFSETS_RETENTION_MINUTES,
)
from brokerdemo.broker.settings.group_timing import group_policy, group_timing
from brokerdemo.broker.timers import Timers, monotonic_ms, wall_ms
from brokerdemo.common.durations import NEVER_MS
from brokerdemo.common.internal_topics import OFFSETS_TOPIC
from brokerdemo.kafka.errors import ErrorCode, ProtocolError
from brokerdemo.kafka.record_batch import Record, TxnMarker


@dataclass(frozen=True, slots=True)
class _Context:
    """Gives groups of the consumer protocol (KIP-848) access to this broker's settings and topic metadata."""

    metadata: MetadataCache
    live: LiveSettings

    @property
    def policy(self) -> GroupPolicy:
        return group_policy(self.live.present)

    def timing(self, group_id: str) -> GroupTiming:
        return group_timing(self.live.present, group_id)

    @property
    def topics(self) -> Mapping[str, TopicMetadata] | None:
        return self.metadata.topics if self.metadata.complete else None


class GroupCoordinatorService(CoordinatorRuntime[GroupMetadataManager]):
    """A broker's group coordinator: connects the sans-IO group state machines to the log and to timers."""

    def __init__(
        self,
        replicas: ReplicaManager,
        timers: Timers,
        nursery: trio.Nursery,
        live: LiveSettings,
        topics: CurrentTopics,
    ) -> None:
        new_shard = partial(GroupMetadataManager, context=_Context(replicas.metadata, live))
        super().__init__(OFFSETS_TOPIC, new_shard, replicas, timers, nursery)
        self._live = live
        self.topics = topics
        self._metadata.removal_listeners.append(self._topics_removed)
        nursery.start_soon(self._remove_dead_groups)

    def _loaded(self, state: GroupMetadataManager) -> None:
        unreadable = state.load(monotonic_ms())
        fields = {"groups": len(state.groups), "unreadable_records": unreadable}
        self._replicas.channel.log("info", "groups_loaded", partition=state.number, **fields)
        for group in list(state.groups.values()):
            self.process_outputs(state, group)

    def _stand_down(self, state: GroupMetadataManager) -> None:
        for group in list(state.groups.values()):
            group.stand_down(ErrorCode.NOT_COORDINATOR)
            self.process_outputs(state, group)

    def when_ready(
        self, name: str, serve: Callable[[GroupMetadataManager], None], reject: Callable[[ErrorCode], None]
    ) -> None:
        """Call `serve` with the shard for a member's request, or `reject` with an error code."""
        if name:
            super().when_ready(name, serve, reject)
        else:
            reject(ErrorCode.INVALID_GROUP_ID)

    # --- outputs of the state machines

    def process_outputs(self, shard: GroupMetadataManager, group: AnyGroup, *, may_convert: bool = True) -> None:
        """Send the group's pending responses, append its pending writes, and schedule its next timer.

        With `may_convert`, a group that has only classic members left is converted to the classic protocol.
        """
        while group.answers:
            answer = group.answers.pop(0)
            answer.respond(answer.response)
        while group.writes:
            write = group.writes.pop(0)
            group.changed_ms = wall_ms()
            for _, value in write.changes:
                if isinstance(value, GroupValue):
                    value.changed_ms = group.changed_ms
            try:
                records = records_of(write.changes, group.changed_ms)
            except ProtocolError:  # a member has sent a string that is too long
                self._written(shard, group, write, ErrorCode.UNKNOWN_SERVER_ERROR)
            else:
                self._write(shard, records, partial(self._written, shard, group, write))
        if shard.groups.get(group.group_id) is not group:
            return  # the group object was replaced by a protocol change or a reload
        self._note_standstill(shard, group)
        if may_convert and isinstance(group, MixedGroup) and group.is_classic:
            self.process_outputs(shard, shard.classic_group(group, monotonic_ms()))
            return
        is_blank = group.is_idle and not group.is_stored and group.group_id not in shard.offsets
        if is_blank and not shard.unstable(group.group_id):
            shard.groups.pop(group.group_id, None)  # the client that requested a member id never joined
        if (due_ms := group.next_deadline_ms()) < NEVER_MS:
            self._watch_time(shard, group.group_id, due_ms)

    def member_served(self, shard: GroupMetadataManager, group_id: str) -> None:
        """Note that a group's member was served. The first call after a coordinator change emits `group_resumed`."""
        if group_id in shard.unheard:
            shard.unheard.discard(group_id)
            group = shard.groups[group_id]
            channel = self._replicas.channel
            channel.emit(
                {
                    "event": "group_resumed",
                    "broker": channel.broker_id,
                    "group": group_id,
                    "protocol": group.type_name,
                    "members": len(group.members),
                }
            )

    def _note_standstill(self, shard: GroupMetadataManager, group: AnyGroup) -> None:
        """Track how long some of the group's partitions have no consumer, and emit `group_stood_still` afterwards."""
        now_ms = monotonic_ms()
        if not group.members:
            shard.still_since_ms.pop(group.group_id, None)  # an empty group does not count as stalled
        elif group.stands_still:
            shard.still_since_ms.setdefault(group.group_id, now_ms)
        elif isinstance(group, ClassicGroup) and group.state is not ClassicState.STABLE:
            pass  # a round has failed, and the members are about to join again
        elif (since_ms := shard.still_since_ms.pop(group.group_id, now_ms)) < now_ms:
            channel = self._replicas.channel
            channel.emit(
                {
                    "event": "group_stood_still",
                    "broker": channel.broker_id,
                    "group": group.group_id,
                    "protocol": group.type_name,
                    "ms": now_ms - since_ms,
                }
            )

    def _written(self, shard: GroupMetadataManager, group: AnyGroup, write: Write, error: ErrorCode) -> None:
        write.done(error, monotonic_ms())
        self.process_outputs(shard, group)
        # A fenced broker fails writes with NOT_COORDINATOR too, but keeps its shards.
        has_failed = error is not ErrorCode.NONE and self._log_of(shard) is not None
        if has_failed and any(not isinstance(key, GroupKey) for key, _ in write.changes):
            replaced = shard.known_group(group.group_id)
            shard.load_again(group.group_id, monotonic_ms())
            replaced.stand_down(error)
            self.process_outputs(shard, replaced)
            # The failed write may have been the conversion. The group's next request or timer tries it again.
            self.process_outputs(shard, shard.groups[group.group_id], may_convert=False)

    def _time_passed(self, state: GroupMetadataManager, name: str) -> None:
        group = state.groups.get(name)
        if group is not None:
            group.tick(monotonic_ms())
            self.process_outputs(state, group)

    # --- committed offsets

    def commit(
        self,
        shard: GroupMetadataManager,
        offsets: list[tuple[Key, OffsetValue]],
        done: Acknowledge,
        producer: Producer = NO_PRODUCER,
    ) -> None:
        """Store offsets and call `done` once they are replicated.

        With a `producer`, the offsets take effect only when its transaction commits.
        """
        end = self._log_end_offset(shard) + len(offsets)

        def note_and_acknowledge(error: ErrorCode) -> None:
            if error is ErrorCode.NONE:
                self._note_commits(shard, offsets, end)
            done(error)

        if producer == NO_PRODUCER:
            self._change_offsets(shard, [*offsets], note_and_acknowledge)
        else:
            shard.group(offsets[0][0].group)  # so that the pending offsets can be deleted
            self._write(shard, records_of(offsets, wall_ms()), done, producer)

    def _note_commits(self, shard: GroupMetadataManager, offsets: Iterable[tuple[Key, object]], end: int) -> None:
        """Tell the supervisor that the groups of these offsets lose a commit if the log is cut before `end`."""
        where, log = (OFFSETS_TOPIC, shard.number), self._log_of(shard)
        if log is not None and (of_groups := {offsets_of(where, key.group) for key, _ in offsets}):
            for key in (where, *sorted(of_groups)):
                self._replicas.channel.ack_table.set_end(key, log.leader_epoch, end)

    def end_transaction(
        self,
        shard: GroupMetadataManager,
        producer_id: int,
        producer_epoch: int,
        marker: TxnMarker,
        done: Acknowledge,
    ) -> None:
        """Append a transaction marker, and apply the transaction's offsets if it committed."""
        log_offset = self._log_end_offset(shard)

        def stored(error: ErrorCode, written: list[Record]) -> None:
            # The offsets are stable even if the marker failed after its append, so apply those that replaced them too.
            if error is ErrorCode.NONE or (marker.committed and self._log_end_offset(shard) > log_offset):
                shard.apply_committed(log_offset)
            if marker.committed:
                offsets = list(map(read, written))
                shard.commit(offsets)
                if error is ErrorCode.NONE:
                    self._note_commits(shard, offsets, log_offset + 1)
            done(error)

        log = self._log_of(shard)
        if log is None:
            done(ErrorCode.NOT_LEADER_OR_FOLLOWER)
        else:
            log.append_marker(producer_id, producer_epoch, marker, wall_ms(), stored)

    def remove(self, shard: GroupMetadataManager, keys: Sequence[Key], done: Acknowledge) -> None:
        """Write tombstones for offsets and groups, and call `done` once they are replicated."""
        self._change_offsets(shard, [(key, None) for key in keys], done)

    def _change_offsets(self, shard: GroupMetadataManager, changes: Changes, done: Acknowledge) -> None:
        """Append offset commits or tombstones. They take effect when they are committed, even after `done` failed."""
        log_offset = self._log_end_offset(shard)
        shard.uncommitted[log_offset] = changes

        def stored(error: ErrorCode) -> None:
            if self._log_end_offset(shard) == log_offset:
                shard.uncommitted.pop(log_offset, None)  # the append was rejected
            done(error)

        self._write(shard, records_of(changes, wall_ms()), stored)

    def _write(
        self, shard: GroupMetadataManager, records: list[Record], done: Acknowledge, producer: Producer = NO_PRODUCER
    ) -> None:
        """Append records. Once they are committed, apply the offset changes up to them, and call `done`.

        After `offsets.commit.timeout.ms`, `done` gets an error instead. The records still take effect later.
        """
        log_offset = self._log_end_offset(shard)
        done = self._with_timeout(done)

        def stored(error: ErrorCode) -> None:
            if error is ErrorCode.NONE:
                shard.apply_committed(log_offset)
            done(error)

        self._append(shard, records, stored, producer=producer)

    def after_writes(self, shard: GroupMetadataManager, done: Acknowledge) -> None:
        """Call `done` when a request that has written nothing may be answered, or with the error of its wait.

        That is at once, except with `--like-kafka`: Kafka first waits until the shard's earlier writes are committed.
        """
        replica = self._replicas.replicas.get((OFFSETS_TOPIC, shard.number))
        if self._metadata.takes_shortcuts:
            done(ErrorCode.NONE)
        elif replica is None or self._log_of(shard) is None:
            done(ErrorCode.NOT_COORDINATOR)
        elif replica.partition.high_watermark >= replica.log.log_end_offset:
            done(ErrorCode.NONE)
        else:
            in_time = self._with_timeout(done)
            self._replicas.when_committed(replica, lambda error: in_time(COORDINATOR_ERRORS[error]))

    def _with_timeout(self, done: Acknowledge) -> Acknowledge:
        """Return a callback that calls `done`, unless `offsets.commit.timeout.ms` has passed and `done` has failed."""
        waiting = [done]

        def finish(error: ErrorCode) -> None:
            timer.cancel()
            if waiting:
                waiting.pop()(error)

        def time_out() -> None:
            finish(ErrorCode.NOT_COORDINATOR if self._replicas.is_fenced() else ErrorCode.COORDINATOR_NOT_AVAILABLE)

        timeout_s = self._live.present.get(OFFSETS_COMMIT_TIMEOUT_MS) / 1000
        timer = self._timers.call_at(trio.current_time() + timeout_s, time_out)
        return finish

    def _log_end_offset(self, shard: GroupMetadataManager) -> int:
        """Return the log offset of the shard's next record, or -1 if this broker no longer has the partition."""
        replica = self._replicas.replicas.get((OFFSETS_TOPIC, shard.number))
        return -1 if replica is None else replica.log.log_end_offset

    async def _remove_dead_groups(self) -> None:
        while True:
            await self._live.sleep(OFFSETS_RETENTION_CHECK_INTERVAL_MS)
            before_ms = wall_ms() - self._live.present.get(OFFSETS_RETENTION_MINUTES) * 60_000
            for shard in self.shards:
                if shard.loaded:
                    self._forget(shard, keys_of_expired_groups(shard, before_ms, wall_ms()))
                    # Offsets can outlive a topic that was deleted during a transaction or without a coordinator.
                    lost = {key.topic for key in keys_of_offsets(shard, self.is_lost)}
                    if lost and await self.topics.learn(lost):
                        self._forget(shard, [key for key in keys_of_offsets(shard, self.is_lost) if key.topic in lost])

    def _topics_removed(self, topic_ids: Mapping[str, bytes]) -> None:
        for shard in [log.state for log in self._logs.values()]:
            self._forget(
                shard, keys_of_offsets(shard, lambda name, committed: committed.topic_id == topic_ids.get(name))
            )

    def _forget(self, shard: GroupMetadataManager, keys: Sequence[Key]) -> None:
        if keys:
            self.remove(shard, keys, lambda error: None)  # the next periodic sweep retries a failed removal

    def is_lost(self, topic: str, committed: OffsetValue) -> bool:
        """Return True if the topic of a committed offset is unknown to this broker, or has been recreated."""
        known = self._metadata.topics.get(topic)
        # An offset without a topic id matches any topic of that name.
        return known is None or committed.topic_id not in (b"", known.topic_id)
