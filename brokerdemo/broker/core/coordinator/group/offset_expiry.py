"""Selects the committed offsets that expire: those that have outlived their retention, and those of a deleted topic.

The group coordinator checks once a minute, and appends a tombstone for each selected key.

Kafka counterpart: OffsetMetadataManager.cleanupExpiredOffsets and onPartitionsDeleted.
"""

from collections.abc import Callable

from brokerdemo.broker.core.coordinator.group.group_metadata_manager import GroupMetadataManager
from brokerdemo.broker.core.coordinator.group.records import Key, OffsetKey, OffsetValue


def keys_of_expired_groups(shard: GroupMetadataManager, before_ms: int, now_ms: int) -> list[Key]:
    """Return the record keys of all groups that have been empty and without commits since `before_ms`.

    That time is `offsets.retention.minutes` ago, on the wall clock. A group with a pending offset does not expire.

    An offset that was committed with a retention time expires by that alone, unless a member may be reading its topic.
    """
    keys: list[Key] = []
    pending = shard.pending_offsets()
    for group_id, group in shard.groups.items():
        if group_id in pending or (group.members and group.protocol_type != "consumer"):
            continue
        offsets, read = shard.offsets.get(group_id, {}), set(group.subscriptions())
        commits = (committed.commit_timestamp_ms for committed in offsets.values())
        is_unused = group.is_idle and max([group.changed_ms, *commits]) < before_ms
        expired = [
            OffsetKey(group=group_id, topic=topic, partition=partition)
            for (topic, partition), committed in offsets.items()
            if topic not in read and (is_unused if committed.expiry_ms is None else committed.expiry_ms <= now_ms)
        ]
        is_over = len(expired) == len(offsets) and (is_unused or (expired and group.is_idle))
        keys += shard.keys_of_group(group_id, pending) if is_over else expired
    return keys


def keys_of_offsets(shard: GroupMetadataManager, is_expired: Callable[[str, OffsetValue], bool]) -> list[OffsetKey]:
    """Return the keys of the committed offsets for which `is_expired(topic, offset)` is true.

    An offset that a pending one is about to replace is left out.
    """
    pending = shard.pending_offsets()
    return [
        OffsetKey(group=group_id, topic=topic, partition=partition)
        for group_id, offsets in shard.offsets.items()
        for (topic, partition), committed in offsets.items()
        if is_expired(topic, committed) and (topic, partition) not in pending.get(group_id, ())
    ]
