"""Selects the committed offsets that expire: those of a group that is no longer used, and those of a deleted topic.

The group coordinator checks once a minute, and appends a tombstone for each selected key.

Kafka counterpart: OffsetMetadataManager.cleanupExpiredOffsets and onPartitionsDeleted.
"""

from collections.abc import Callable

from brokerdemo.broker.core.coordinator.group.group_metadata_manager import GroupMetadataManager
from brokerdemo.broker.core.coordinator.group.records import Key, OffsetKey, OffsetValue


def keys_of_expired_groups(shard: GroupMetadataManager, before_ms: int) -> list[Key]:
    """Return the record keys of all groups that have been empty and without commits since `before_ms`.

    That time is `offsets.retention.minutes` ago, on the wall clock. A group with a pending offset does not expire.
    """
    keys: list[Key] = []
    pending = shard.pending_offsets()
    for group_id, group in shard.groups.items():
        commits = (committed.commit_timestamp_ms for committed in shard.offsets.get(group_id, {}).values())
        if group.is_idle and group_id not in pending and max([group.changed_ms, *commits]) < before_ms:
            keys += shard.keys_of_group(group_id, pending)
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
