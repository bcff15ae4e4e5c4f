"""Znode values: they survive a round trip, keep unknown fields, and are rejected with a precise reason if invalid."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from brokerdemo.broker import znodes
from brokerdemo.broker.znode_value import ZnodeValueError
from brokerdemo.broker.znodes import (
    Config,
    DeletedTopics,
    ElectionRequest,
    Handover,
    Master,
    MasterEpoch,
    PartitionState,
    ReassignRequest,
    ReplicaAssignment,
    Topic,
    TopicRequest,
    Worker,
)

TABLE = [
    (
        Master(2, 3, "o", "i", host="127.0.0.1", port=9092),
        b'{"version":1,"broker":2,"controller_epoch":3,"host":"127.0.0.1","port":9092,"owner":"o","incarnation":"i"}',
    ),
    (MasterEpoch(3), b'{"version":1,"epoch":3}'),
    (
        Worker("h", 9092, "", "o", "i", endpoints={"A": ("::1", 2)}),
        b'{"version":1,"host":"h","port":9092,"rack":"","owner":"o","incarnation":"i","endpoints":"A://[::1]:2"}',
    ),
    (
        Worker("h", 9092, "r1", "o", "i"),
        b'{"version":1,"host":"h","port":9092,"rack":"r1","owner":"o","incarnation":"i"}',
    ),
    (
        Topic("x", {0: ReplicaAssignment((1, 4), (4,), (1,), (1,))}),
        b'{"version":1,"topic_id":"x","partitions":{"0":{"replicas":[1,4],"adding":[4],"removing":[1],"before":[1]}}}',
    ),
    (
        Topic("x", {}, TopicRequest(6, 3)),
        b'{"version":1,"topic_id":"x","partitions":{},"request":{"partitions":6,"replication_factor":3}}',
    ),
    (
        PartitionState(1, 0, (1, 2), 1, {1: 7, 2: 8}),
        b'{"version":1,"leader":1,"leader_epoch":0,"isr":[1,2],"controller_epoch":1,"broker_epochs":{"1":7,"2":8}}',
    ),
    (
        PartitionState(1, 0, (1,), 1, {1: 7}, "x"),
        b'{"version":1,"leader":1,"leader_epoch":0,"isr":[1],"controller_epoch":1,"broker_epochs":{"1":7},"topic_id":"x"}',
    ),
    (
        PartitionState(1, 0, (1, 2), 1, handover=Handover((2,), ready=2)),
        (
            b'{"version":1,"leader":1,"leader_epoch":0,"isr":[1,2],"controller_epoch":1,"broker_epochs":{},'
            b'"handover":{"successors":[2],"ready":2}}'
        ),
    ),
    (
        Topic("x", first_leader_epoch=4),
        b'{"version":1,"topic_id":"x","partitions":{},"first_leader_epoch":4}',
    ),
    (Topic("x", placed_without=(2,)), b'{"version":1,"topic_id":"x","partitions":{},"placed_without":[2]}'),
    (DeletedTopics(4), b'{"version":1,"next_leader_epoch":4}'),
    (DeletedTopics(4, names=("a",)), b'{"version":1,"next_leader_epoch":4,"names":["a"]}'),
    (Config({"log.level": "debug"}), b'{"version":1,"config":{"log.level":"debug"}}'),
    (
        ReassignRequest({("t", 0): (1, 2)}),
        b'{"version":1,"partitions":[{"topic":"t","partition":0,"replicas":[1,2]}],"rebalance":false}',
    ),
    (ElectionRequest(frozenset({("t", 0)})), b'{"version":1,"partitions":[{"topic":"t","partition":0}]}'),
]


@pytest.mark.parametrize(("record", "value"), TABLE, ids=[type(r).__name__ for r, _ in TABLE])
def test_round_trip(record: Master, value: bytes) -> None:
    assert record.encode() == value
    assert type(record).decode(value) == record


@pytest.mark.parametrize(("record", "value"), TABLE, ids=[type(r).__name__ for r, _ in TABLE])
def test_unknown_fields_are_kept(record: Master, value: bytes) -> None:
    read = type(record).decode(value[:-1] + b',"later":{"a":[1]}}')
    assert read.extra == {"later": {"a": [1]}}
    assert type(record).decode(read.encode()) == read


def test_a_handover_ends_if_an_operator_has_made_its_successor_the_leader() -> None:
    edited = PartitionState(2, 1, (1, 2), 1, handover=Handover((2,), ready=2))
    assert PartitionState.decode(edited.encode()).handover is None


REJECTED = [
    (MasterEpoch, b"", "", "not JSON"),
    (MasterEpoch, b"\xff", "", "not JSON"),
    (MasterEpoch, b"[" * 100_000, "", "not JSON"),
    (MasterEpoch, b"3", "", "expected a JSON object"),
    (MasterEpoch, b'{"epoch":-1}', "epoch", "an integer of at least 0"),
    (MasterEpoch, b'{"epoch":true}', "epoch", "an integer"),
    (MasterEpoch, b'{"version":2,"epoch":1}', "version", "only version 1"),
    (MasterEpoch, b"{}", "epoch", "missing"),
    (Worker, b'{"host":"h","port":"9092"}', "port", "an integer"),
    (Topic, b'{"partitions":{"x":{"replicas":[1]}}}', "partitions.x", "a whole number"),
    (Topic, b'{"partitions":{"0":{"replicas":[1,1]}}}', "partitions.0.replicas", "listed twice"),
    (Topic, b'{"partitions":{"0":{"replicas":[]}}}', "partitions.0.replicas", "no replica"),
    (Topic, b'{"partitions":{"0":{"replicas":[1],"adding":[2]}}}', "partitions.0.adding", "not all of them"),
    (Topic, b'{"request":{"partitions":0,"replication_factor":1}}', "request.partitions", "an integer of at least 1"),
    (PartitionState, b'{"leader":3,"leader_epoch":0,"isr":[1],"controller_epoch":0}', "leader", "not in the ISR"),
    (PartitionState, b'{"leader":-1,"leader_epoch":0,"isr":[],"controller_epoch":0}', "isr", "never empty"),
    (
        PartitionState,
        b'{"leader":1,"leader_epoch":0,"isr":[1],"controller_epoch":0,"handover":{}}',
        "handover.successors",
        "missing",
    ),
    (Config, b'{"config":{"a":null}}', "a", "a setting is text"),
    (Config, b'{"config":[]}', "config", "a JSON object"),
    (ReassignRequest, b'{"partitions":[]}', "partitions", "the request is empty"),
    (
        ReassignRequest,
        b'{"partitions":[{"topic":"t","partition":0,"replicas":[1]},{"topic":"t","partition":0,"replicas":[2]}]}',
        "partitions[1]",
        "named twice",
    ),
]


@pytest.mark.parametrize(("kind", "value", "key", "reason"), REJECTED)
def test_a_bad_value_is_rejected_with_its_reason(kind: type[Master], value: bytes, key: str, reason: str) -> None:
    with pytest.raises(ZnodeValueError, match="cannot use /somewhere") as rejected:
        kind.decode(value, "/somewhere")
    assert (rejected.value.znode, rejected.value.key) == ("/somewhere", key)
    assert reason in rejected.value.reason


@given(st.binary(max_size=60) | st.text(max_size=60).map(str.encode), st.sampled_from([type(r) for r, _ in TABLE]))
def test_any_bytes_are_read_or_rejected(value: bytes, kind: type[Master]) -> None:
    try:
        kind.decode(value)
    except ZnodeValueError:
        pass


def test_json_numbers_and_booleans_are_accepted_as_settings() -> None:
    assert Config.decode(b'{"config":{"a":1,"b":true,"c":"x","d":1.5}}').config == {
        "a": "1",
        "b": "true",
        "c": "x",
        "d": "1.5",
    }


@pytest.mark.parametrize(
    ("name", "number"), [("0", 0), ("12", 12), ("01", None), ("", None), ("-1", None), ("²", None)]
)
def test_non_numeric_children_are_skipped(name: str, number: int | None) -> None:
    assert znodes.parse_id(name) == number


def test_state_paths_are_parsed_back() -> None:
    assert znodes.partition_of_state_path(znodes.state_path("a.b", 7)) == ("a.b", 7)
    assert znodes.partition_of_state_path(znodes.topic_path("a.b")) is None


@pytest.mark.parametrize("name", ["", ".", "..", "a/b", "ä", "x" * 250])
def test_invalid_topic_names_are_rejected(name: str) -> None:
    with pytest.raises(ValueError, match="cannot be a topic"):
        znodes.check_topic_name(name)


def test_a_new_topic_differs_in_more_than_dots_and_underscores() -> None:
    with pytest.raises(ValueError, match=r"col_x collides with col\.x"):
        znodes.check_topic_name("col_x", ["col", "col.x"])
    znodes.check_topic_name("col_x", ["col_x", "col-x", "colx"])


def test_a_topic_that_an_earlier_release_deleted_is_recreated_above_its_leader_epochs() -> None:
    """Earlier releases did not record the names of deleted topics, so any name may have been used."""
    deleted = DeletedTopics.decode(b'{"version":1,"next_leader_epoch":4}')
    assert deleted.first_leader_epoch("old") == 4
    assert deleted.including({}) == deleted
    for name in ("a", "b"):
        deleted = DeletedTopics.decode(deleted.including({name: 8}).encode())
        assert (deleted.first_leader_epoch("old"), deleted.first_leader_epoch(name)) == (4, 9)
