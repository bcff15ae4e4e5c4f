"""The in-memory groups and committed offsets of one partition of __consumer_offsets.

Kafka counterpart: GroupMetadataManager, OffsetMetadataManager.
"""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import chain
from typing import Any

from brokerdemo.broker.core.coordinator.group.classic_group import ClassicGroup
from brokerdemo.broker.core.coordinator.group.consumer_state import CoordinatorContext
from brokerdemo.broker.core.coordinator.group.group import Group, Write
from brokerdemo.broker.core.coordinator.group.mixed_group import MixedGroup
from brokerdemo.broker.core.coordinator.group.records import (
    Changes,
    GroupKey,
    Key,
    OffsetKey,
    OffsetValue,
    encode_key,
    read,
)
from brokerdemo.broker.core.coordinator.records import StoredState
from brokerdemo.kafka.errors import ErrorCode, KafkaError, ProtocolError

type AnyGroup = Group[Any]
type GroupRecord = tuple[Key, Any, int]
"""A decoded group record: key, value and timestamp."""


@dataclass(slots=True)
class GroupMetadataManager(StoredState):
    """The groups and committed offsets of one partition of __consumer_offsets. Call `load` before using it."""

    context: CoordinatorContext = field(kw_only=True)
    groups: dict[str, AnyGroup] = field(default_factory=dict)
    offsets: dict[str, dict[tuple[str, int], OffsetValue]] = field(default_factory=dict)
    uncommitted: dict[int, Changes] = field(default_factory=dict)  # see `apply_committed`
    still_since_ms: dict[str, int] = field(default_factory=dict)  # since when a group has had unconsumed partitions
    unheard: set[str] = field(default_factory=set)  # groups whose members have not found this coordinator yet

    def load(self, now_ms: int) -> int:
        """Build the groups and offsets from the replayed records. Return the number of unreadable records skipped."""
        unreadable = 0
        groups: dict[str, list[GroupRecord]] = {}
        for record in self.latest.values():
            try:
                key, value = read(record)
            except ProtocolError:
                unreadable += 1
                continue
            if isinstance(key, OffsetKey):
                self.commit([(key, value)])
            else:
                groups.setdefault(key.group, []).append((key, value, record.timestamp_ms))
        for group_id, records in groups.items():
            self.groups[group_id] = self._load_group(group_id, records, now_ms)
        for key in self._transactional_keys():
            self.group(key.group)
        self.unheard = {group_id for group_id, group in self.groups.items() if group.members}
        return unreadable

    def _load_group(self, group_id: str, records: list[GroupRecord], now_ms: int) -> AnyGroup:
        """Build a group from its records. If it has records of both protocols, queue tombstones for the obsolete ones.

        Earlier releases kept a classic group's record of generation 0 when they converted the group.
        """
        classic = next((value for key, value, _ in records if isinstance(key, GroupKey)), None)
        consumer = [(key, value) for key, value, _ in records if not isinstance(key, GroupKey)]
        group: AnyGroup
        obsolete: Changes
        if classic is not None and (classic.generation > 0 or not consumer):
            group = ClassicGroup.load(group_id, classic, now_ms)
            obsolete = [(key, None) for key, _ in consumer]
        else:
            changed_ms = max(written_ms for _, _, written_ms in records)
            group = MixedGroup(group_id, context=self.context, changed_ms=changed_ms).read(consumer)
            group.load(now_ms)
            obsolete = [] if classic is None else [(GroupKey(group=group_id), None)]
        if obsolete:
            group.writes.append(Write(obsolete, lambda error, now_ms: None))
        return group

    def load_again(self, group_id: str, now_ms: int) -> None:
        """Rebuild a group from the log's records, after one of its writes has failed."""
        records: list[GroupRecord] = []
        for record in self.latest.values():
            if group_id.encode() in (record.key or b""):
                with suppress(ProtocolError):
                    key, value = read(record)
                    if key.group == group_id and not isinstance(key, OffsetKey):
                        records.append((key, value, record.timestamp_ms))
        group = self._load_group(group_id, records, now_ms) if records else ClassicGroup(group_id)
        self.groups[group_id] = group
        group.writes.clear()  # the removal of obsolete records may be the write that has failed
        if isinstance(group, MixedGroup):
            group.store_again()

    def known_group(self, group_id: str) -> AnyGroup:
        """Return the group, or a temporary empty one if it does not exist."""
        return self.groups.get(group_id) or ClassicGroup(group_id)

    def group(self, group_id: str) -> AnyGroup:
        """Return the group, creating an empty one if it does not exist."""
        return self.groups.setdefault(group_id, self.known_group(group_id))

    def consumer_group(self, group_id: str, now_ms: int, *, joins: bool) -> MixedGroup:
        """Return the group for a consumer-protocol request. If the member `joins`, create or convert it as needed.

        Otherwise raise `KafkaError` with UNKNOWN_MEMBER_ID if there is no such group of that protocol, so that the
        member rejoins. Its group may have been lost in a power cut, or converted or deleted while it was paused. Kafka
        responds with GROUP_ID_NOT_FOUND, which is fatal for librdkafka, and so does `--like-kafka`.
        """
        group = self.groups.get(group_id)
        if isinstance(group, MixedGroup):
            return group
        if not joins:
            raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID, f"there is no group {group_id} of the consumer protocol")
        assert group is None or isinstance(group, ClassicGroup)
        mixed = MixedGroup.of_classic(group or ClassicGroup(group_id), self.context, now_ms)
        self.groups[group_id] = mixed
        return mixed

    def classic_group(self, group: MixedGroup, now_ms: int) -> ClassicGroup:
        """Convert a group to the classic protocol after its last consumer-protocol member has left, and return it."""
        classic = self.groups[group.group_id] = group.to_classic(now_ms)
        return classic

    # --- changes: records to append, and what to do when they are committed

    def apply_committed(self, log_offset: int) -> None:
        """Apply the `uncommitted` changes up to the batch at `log_offset`, which has been committed.

        `uncommitted` holds each batch of offset commits or of tombstones, by the log offset at which it was appended. A
        batch stays there if its request fails after the append, because a later batch can still commit it.
        """
        while self.uncommitted and (first := next(iter(self.uncommitted))) <= log_offset:
            changes = self.uncommitted.pop(first)
            self.commit((key, value) for key, value in changes if value is not None)
            self.removed(key for key, value in changes if value is None)

    def commit(self, offsets: Iterable[tuple[Key, Any]]) -> None:
        """Apply offsets whose records have been committed to the log."""
        for key, value in offsets:
            assert isinstance(key, OffsetKey)
            self.offsets.setdefault(key.group, {})[key.topic, key.partition] = value
            self.group(key.group)

    def unstable(self, group_id: str) -> set[tuple[str, int]]:
        """Return the partitions for which the group has an offset commit pending in a transaction."""
        return {(key.topic, key.partition) for key in self._transactional_keys() if key.group == group_id}

    def _transactional_keys(self) -> list[OffsetKey]:
        written = chain(*self.undecided.values(), *self.decided.values())
        return [key for key, _ in map(read, written) if isinstance(key, OffsetKey)]

    def pending_offsets(self) -> dict[str, set[tuple[str, int]]]:
        """Return, by group, the partitions with an offset that is in the log but has not taken effect yet.

        A tombstone that is appended now overrides such an offset.
        """
        replicating = (key for key, value in chain(*self.uncommitted.values()) if value is not None)
        pending: dict[str, set[tuple[str, int]]] = {}
        for key in chain(replicating, self._transactional_keys()):
            assert isinstance(key, OffsetKey)
            pending.setdefault(key.group, set()).add((key.topic, key.partition))
        return pending

    def removed(self, keys: Iterable[Key]) -> None:
        """Remove the offsets and groups whose tombstones have been committed to the log."""
        for key in keys:
            offsets = self.offsets.get(key.group, {})
            if isinstance(key, OffsetKey):
                offsets.pop((key.topic, key.partition), None)
            if not offsets:
                self.offsets.pop(key.group, None)
            # Keep a group that has gained a member, an offset or a record since the tombstone was appended.
            if not isinstance(key, OffsetKey) and not offsets and self._is_unused(key.group):
                self.groups.pop(key.group, None)

    def keys_of_group(self, group_id: str, pending: Mapping[str, set[tuple[str, int]]] | None = None) -> list[Key]:
        """Return the keys of all of a group's records, including its committed and pending offsets.

        A caller that asks about many groups passes the result of `pending_offsets`, which is then computed only once.
        """
        pending = self.pending_offsets() if pending is None else pending
        offsets = sorted(self.offsets.get(group_id, {}).keys() | pending.get(group_id, set()))
        return [*(OffsetKey(group=group_id, topic=t, partition=p) for t, p in offsets), *self.group(group_id).keys()]

    def _is_unused(self, group_id: str) -> bool:
        group = self.known_group(group_id)
        return group.is_idle and self.latest.keys().isdisjoint(map(encode_key, group.keys()))
