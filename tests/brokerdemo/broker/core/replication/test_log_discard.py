"""The decision whether a follower must discard its log, as a table for each of the two sides that make it."""

from types import SimpleNamespace

import pytest

from brokerdemo.broker.core.replication.leader_epochs import LeaderEpochs
from brokerdemo.broker.core.replication.log_discard import Discard, FollowerFetch, Wait, must_discard, restart_offset
from brokerdemo.broker.core.replication.partition import Partition, ReplicationSettings
from brokerdemo.broker.znodes import FormerMember, PartitionState, ReplicaAssignment
from brokerdemo.kafka.api.fetch import EpochEndOffset, FetchPartition, PartitionData
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.record_batch import Record, build

LEADER, FOLLOWER = 1, 2
HEALTHY = {
    # The caller's own log, which has the offsets 10 to 49 of leader epoch 3. The current leader epoch is 5.
    "first_offset": 10,
    "log_start_offset": 10,
    "log_end_offset": 50,
    "flushed_offset": 50,
    "size_bytes": 999,
    "is_compacted": False,
    "was_compacted": False,
    "clean_offset": 0,
    "is_verified": True,
    "has_gaps": False,
    "last_epoch": 3,
    # The partition. The follower has left the ISR in leader epoch 3 and broker epoch 20, and has restarted since.
    "high_watermark": 50,
    "is_in_sync": False,
    "replicas": (1, 2),
    "adding": (),
    "loss_epoch": 0,
    "has_fetched": False,
    "elr": None,
    # The follower's request.
    "fetch_offset": 30,
    "last_fetched_epoch": 3,
    "follower_start": 10,
    "is_diverging": False,
    "is_internal": False,
    "intact_since": 20,
    # The leader's response.
    "error": ErrorCode.NONE,
    "leader_start": 10,
    "batch_offset": None,
    "named": None,
}
COMPACTED = {"is_compacted": True, "was_compacted": True}
AFTER_LOSS = {"loss_epoch": 4}
UNSYNCED = {"flushed_offset": 49}
LOST_ITS_END = COMPACTED | {"intact_since": 21}
DELETED_MORE = {"is_internal": True, "follower_start": 20}
EMPTY = {"first_offset": 50, "log_start_offset": 50, "size_bytes": 0, "last_epoch": -1}


def replica(broker_id: int, case: SimpleNamespace) -> tuple[Partition, SimpleNamespace]:
    epochs = {LEADER: 10} | ({FOLLOWER: 20} if case.is_in_sync else {})
    former = {} if case.is_in_sync else {FOLLOWER: FormerMember(20, 3, 1)}
    state = PartitionState(
        LEADER, 5, tuple(epochs), 1, epochs, former_isr=former, loss_epoch=case.loss_epoch, elr=case.elr
    )
    partition = Partition(broker_id, ReplicationSettings(1, 10_000), case.high_watermark, case.log_end_offset)
    partition.apply_state(state, 0, ReplicaAssignment(case.replicas, case.adding), 10, 0)
    if case.has_fetched:
        partition.follower_fetched(FOLLOWER, 21, 10, 0, state_version=partition.version)
    leader_epochs = LeaderEpochs([(case.last_epoch, 10)] if case.last_epoch >= 0 else [])
    return partition, SimpleNamespace(
        **vars(case), leader_epochs=leader_epochs, has_every_offset=lambda *_: not case.has_gaps
    )


AT_LEADER = [
    ({}, None),
    ({"is_diverging": True, "is_verified": False}, Wait.FOR_REPAIR),
    ({"fetch_offset": 9}, Discard.BEHIND_LOG_START),
    ({"fetch_offset": 10, "log_start_offset": 15}, None),  # DeleteRecords has left the segment
    ({"fetch_offset": 51, "last_fetched_epoch": -1, "is_in_sync": True}, Discard.BEYOND_LOG_END),
    ({"last_fetched_epoch": -1}, Discard.NO_EPOCH),
    ({"last_fetched_epoch": -1, "fetch_offset": 10}, None),
    ({"last_fetched_epoch": -1, "is_in_sync": True}, None),
    ({"last_fetched_epoch": -1, "elr": (FOLLOWER,)}, None),
    ({"last_fetched_epoch": -1, "elr": (FOLLOWER,), "intact_since": None}, Wait.FOR_REGISTRATION),
    ({"last_fetched_epoch": -1, "elr": (FOLLOWER,), "intact_since": 21}, Discard.NO_EPOCH),
    ({"adding": (2,)}, None),
    (COMPACTED | {"adding": (2,)}, Discard.LEFT_OVER),
    (COMPACTED | {"adding": (2,), "has_fetched": True}, None),
    (COMPACTED | {"replicas": (1, 3)}, Wait.FOR_ASSIGNMENT),
    ({"replicas": (1, 3)}, None),
    (COMPACTED | {"clean_offset": 40}, None),
    (LOST_ITS_END, None),
    (LOST_ITS_END | {"clean_offset": 30}, None),
    (LOST_ITS_END | {"clean_offset": 31}, Discard.LOST_TOMBSTONE),
    (LOST_ITS_END | UNSYNCED | {"clean_offset": 31}, Discard.LOST_TOMBSTONE),
    (LOST_ITS_END | {"clean_offset": 31, "has_fetched": True}, None),
    (LOST_ITS_END | {"has_gaps": True}, Discard.LOST_TOMBSTONE),
    (LOST_ITS_END | UNSYNCED | {"has_gaps": True}, Wait.FOR_SYNC),
    (COMPACTED | {"intact_since": None}, None),
    (COMPACTED | {"intact_since": None, "has_gaps": True}, Wait.FOR_REGISTRATION),
    (DELETED_MORE, None),
    (DELETED_MORE | AFTER_LOSS, Discard.LOST_COPIES),
    (DELETED_MORE | AFTER_LOSS | UNSYNCED, Wait.FOR_SYNC),
    (DELETED_MORE | AFTER_LOSS | {"is_internal": False}, None),
    (DELETED_MORE | AFTER_LOSS | {"follower_start": 10}, None),
    (UNSYNCED | {"is_diverging": True}, None),
    (AFTER_LOSS | {"is_diverging": True}, None),
    (AFTER_LOSS | UNSYNCED | {"is_diverging": True}, Wait.FOR_SYNC),
]
AT_FOLLOWER = [
    ({}, None, None),
    ({"error": ErrorCode.REPLICA_NOT_AVAILABLE}, None, None),
    ({"error": ErrorCode.OFFSET_OUT_OF_RANGE, "leader_start": 70}, Discard.UNKNOWN, 70),
    ({"named": "left_over", "is_diverging": True}, Discard.LEFT_OVER, 10),
    ({"named": "of_a_later_release", "is_diverging": True}, Discard.UNKNOWN, 10),
    (COMPACTED | {"is_diverging": True}, None, None),
    (AFTER_LOSS | {"is_diverging": True}, None, None),
    (COMPACTED | AFTER_LOSS, None, None),
    (COMPACTED | AFTER_LOSS | {"is_diverging": True}, Discard.COMPACTED_BY_LOST_RECORDS, 0),
    (AFTER_LOSS | {"is_diverging": True, "leader_start": 40}, Discard.DIVERGED_BEFORE_START, 0),
    ({"is_diverging": True, "leader_start": 40}, None, None),
    ({"high_watermark": 49, "leader_start": 55}, Discard.UNVERIFIABLE, 50),
    ({"high_watermark": 49, "leader_start": 49}, None, None),
    ({"high_watermark": 49, "leader_start": 55, "last_epoch": 5}, None, None),
    ({"leader_start": 55}, None, None),
    (EMPTY | {"batch_offset": 49}, Discard.INSIDE_BATCH, 49),
    (EMPTY | {"batch_offset": 50}, None, None),
    ({"batch_offset": 49}, None, None),  # the append rejects this batch
]


@pytest.mark.parametrize(("changes", "expected"), AT_LEADER)
def test_the_decision_of_a_leader(changes, expected) -> None:
    case = SimpleNamespace(**HEALTHY | changes)
    asked = FetchPartition(
        partition=0,
        fetch_offset=case.fetch_offset,
        last_fetched_epoch=case.last_fetched_epoch,
        log_start_offset=case.follower_start,
        partition_max_bytes=1,
    )
    fetch = FollowerFetch(FOLLOWER, 21, asked, case.is_diverging, case.is_internal, case.intact_since)
    assert must_discard(*replica(LEADER, case), fetch) is expected


@pytest.mark.parametrize(("changes", "expected", "offset"), AT_FOLLOWER)
def test_the_decision_of_a_follower(changes, expected, offset) -> None:
    case = SimpleNamespace(**HEALTHY | changes)
    data = PartitionData(partition_index=0, error_code=case.error, high_watermark=99)
    data.log_start_offset, data.discard_reason = case.leader_start, case.named
    if case.is_diverging:
        data.diverging_epoch = EpochEndOffset(epoch=3, end_offset=40)
    if case.batch_offset is not None:
        data.records = memoryview(build([Record(b"v")] * 2, base_offset=case.batch_offset))
    partition, log = replica(FOLLOWER, case)
    assert must_discard(partition, log, data) is expected
    assert expected is None or restart_offset(expected, log, data) == offset


def test_the_tables_have_every_decision() -> None:
    assert {row[1] for row in (*AT_LEADER, *AT_FOLLOWER)} == {None, *Discard, *Wait}
