"""The records of __consumer_offsets: their format, which ones take effect, and how a coordinator loads them."""

from hypothesis import given
from hypothesis import strategies as st

from brokerdemo.broker.core.coordinator.group.group_metadata_manager import GroupMetadataManager
from brokerdemo.broker.core.coordinator.group.offset_expiry import keys_of_expired_groups, keys_of_offsets
from brokerdemo.broker.core.coordinator.group.records import GroupKey, OffsetKey, OffsetValue, read, records_of
from brokerdemo.broker.core.coordinator.records import StoredState
from brokerdemo.common.internal_topics import partition_of
from brokerdemo.kafka.record_batch import NO_PRODUCER_ID, Record
from tests.brokerdemo.histories import examples

from .consumer_members import Cluster

TOPIC_ID = b"t" * 16


def offset(group: str, topic: str, partition: int, value: int) -> tuple[OffsetKey, OffsetValue]:
    key = OffsetKey(group=group, topic=topic, partition=partition)
    return key, OffsetValue(offset=value, leader_epoch=3, metadata="m", commit_timestamp_ms=5, topic_id=TOPIC_ID)


def test_records_have_kafkas_encoding() -> None:
    """The expected bytes spell out OffsetCommitKey version 1 and OffsetCommitValue version 3."""
    (record,) = records_of([offset("g", "to", 7, 9)], 5)
    assert record.key == bytes.fromhex("0001 0001 67 0002 746f 00000007")
    assert record.value == bytes.fromhex("0003 0000000000000009 00000003 0001 6d 0000000000000005")
    assert read(record) == offset("g", "to", 7, 9)


def test_groups_are_where_kafkas_tools_look_for_them() -> None:
    """The expected values follow Java's `Utils.abs(group.hashCode()) % partitions`."""
    assert partition_of("hello", 50) == 99162322 % 50
    assert partition_of("polygenelubricants", 50) == 0, "its hash is the lowest integer"


def test_a_record_of_another_version_is_left_alone() -> None:
    shard = GroupMetadataManager(0, context=Cluster())
    shard.note([Record(b"\x00\x01", b"\x00\x09?"), *records_of([offset("g", "t", 0, 1)], 5)])
    assert shard.load(0) == 1
    assert shard.offsets["g"] == {("t", 0): offset("g", "t", 0, 1)[1]}
    assert len(shard.latest) == 2


def test_a_group_is_dead_long_after_its_last_commit_and_its_last_member() -> None:
    shard = GroupMetadataManager(0, context=Cluster())
    shard.commit([offset("g", "t", 0, 1), offset("g", "t", 1, 1)])
    shard.group("h").changed_ms = 70
    assert keys_of_expired_groups(shard, 5, 0) == []
    assert keys_of_expired_groups(shard, 6, 0) == shard.keys_of_group("g")
    assert keys_of_expired_groups(shard, 71, 0) == [*shard.keys_of_group("g"), *shard.keys_of_group("h")]
    shard.group("g").pending["a consumer that is about to join"] = 1
    assert keys_of_expired_groups(shard, 6, 0) == []


def test_a_stored_retention_time_replaces_that_of_the_cluster() -> None:
    shard = GroupMetadataManager(0, context=Cluster())
    short, long = offset("g", "t", 0, 1), offset("g", "t", 1, 1)
    short[1].expiry_ms, long[1].expiry_ms = 10, 1000
    shard.note(records_of([short, long], 5))
    shard.load(0)
    assert keys_of_expired_groups(shard, 6, 9) == []
    assert keys_of_expired_groups(shard, 0, 10) == [short[0]]
    assert keys_of_expired_groups(shard, 0, 1000) == shard.keys_of_group("g")


keys = st.tuples(st.sampled_from("gh"), st.sampled_from("tu"), st.integers(0, 1))
Change = tuple[tuple[str, str, int], int | None]
changes = st.lists(st.tuples(keys, st.none() | st.integers(0, 9)))


@examples(30)
@given(changes, st.integers(0, 40))
def test_a_compacted_log_gives_the_same_offsets(changes: list[Change], cut: int) -> None:
    """A coordinator that loads a compacted log has the same offsets as one that loads the full log."""
    log: list[Record] = []
    expected: dict[tuple[str, str, int], int] = {}
    leader = GroupMetadataManager(0, context=Cluster())
    for number, (where, value) in enumerate(changes):
        key, committed = offset(*where, value or 0)
        new = records_of([(key, None if value is None else committed)], 5)
        if value is None:
            expected.pop(where, None)
        else:
            expected[where] = value
        log += new
        leader.note(new)
        if number == cut:
            log = list(leader.latest.values())
    successor = GroupMetadataManager(0, context=Cluster())
    successor.note(log)
    assert successor.load(0) == 0
    found = {
        (g, t, p): committed.offset for g, offsets in successor.offsets.items() for (t, p), committed in offsets.items()
    }
    assert found == expected


def test_what_is_deleted_with_a_group_and_with_a_topic() -> None:
    shard = GroupMetadataManager(0, context=Cluster())
    shard.note(records_of([offset("g", "t", 0, 1), offset("g", "u", 0, 2), offset("h", "t", 1, 3)], 5))
    shard.load(0)
    found = keys_of_offsets(shard, lambda topic, committed: topic == "t" and committed.topic_id == TOPIC_ID)
    assert {(key.group, key.partition) for key in found} == {("g", 0), ("h", 1)}
    shard.removed(shard.keys_of_group("g"))
    assert (list(shard.groups), list(shard.offsets)) == (["h"], ["h"])
    assert GroupKey(group="g") in shard.keys_of_group("g")


PRODUCERS = (7, 8)


class Log:
    """A model of a coordinator's log.

    `written` holds every record by offset, with its producer. `files` holds the (offset, content, producer) entries
    that have survived compaction.
    """

    def __init__(self) -> None:
        self.state = StoredState(0)
        self.end = 0
        self.files: list[tuple[int, Record | bool, int]] = []
        self.written: dict[int, tuple[Record, int]] = {}
        self.outcomes: list[tuple[int, int, bool]] = []  # producer, offset of the marker, whether it committed

    def append(self, record: Record, producer: int = NO_PRODUCER_ID) -> Record:
        record = record._replace(offset=self.end)
        self.put(record, producer)
        self.state.note([record], producer)
        return record

    def put(self, what: Record | bool, producer: int) -> None:
        self.files.append((self.end, what, producer))
        self.end += 1

    def write(self, key: bytes, value: bytes | None, producer: int) -> None:
        record = self.append(Record(value, key), producer)
        self.written[record.offset] = record, producer

    def end_transaction(self, producer: int, committed: bool) -> None:
        self.outcomes.append((producer, self.end, committed))
        self.put(committed, producer)
        self.state.decide(producer, committed)

    def replace_old_records(self) -> None:
        """Compact as `StateLog` does: append the latest records again, and delete everything before them."""
        first_open = min((written[0].offset for written in self.state.undecided.values()), default=self.end)
        for record in list(self.state.latest.values()):
            self.append(self.state.copy_of(record))
        self.files = [file for file in self.files if file[0] >= first_open]

    def elect_another_leader(self) -> None:
        self.state = StoredState(0)
        for _, what, producer in self.files:
            if isinstance(what, Record):
                self.state.note([what], producer)
            else:
                self.state.decide(producer, what)

    def expected(self) -> dict[bytes, bytes]:
        latest: dict[bytes, bytes | None] = {}
        for offset, (record, producer) in self.written.items():
            ends = (done for who, at, done in self.outcomes if who == producer and at > offset)
            if producer == NO_PRODUCER_ID or next(ends, False):
                latest[record.key or b""] = record.value
        return {key: value for key, value in latest.items() if value is not None}


STEPS = st.one_of(
    st.tuples(
        st.sampled_from([b"k", b"l"]), st.none() | st.binary(max_size=1), st.sampled_from([NO_PRODUCER_ID, *PRODUCERS])
    ),
    st.tuples(st.sampled_from(PRODUCERS), st.booleans()),
    st.sampled_from(["replace", "elect"]),
)


@examples(30)
@given(st.lists(STEPS, max_size=30))
def test_the_last_record_of_each_key_counts(
    steps: list[tuple[bytes, bytes | None, int] | tuple[int, bool] | str],
) -> None:
    log = Log()
    for step in steps:
        if step == "replace":
            log.replace_old_records()
        elif step == "elect":
            log.elect_another_leader()
        elif len(step) == 2:
            log.end_transaction(*step)
        else:
            log.write(*step)
        assert {key: record.value for key, record in log.state.latest.items()} == log.expected()
