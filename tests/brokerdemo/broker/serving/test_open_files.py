"""No request gives a broker more replicas than it can open files for, and no other assignment ends the broker."""

import resource
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from brokerdemo.broker.config.live_settings import LiveSettings
from brokerdemo.broker.event_channel import Channel
from brokerdemo.broker.metadata.metadata_cache import LiveBroker, MetadataCache
from brokerdemo.broker.replication.replica_manager import ReplicaManager
from brokerdemo.broker.serving.request_handlers import reassignments, topics
from brokerdemo.broker.znodes import PartitionState, ReplicaAssignment, Topic, Worker
from brokerdemo.common.internal_topics import OFFSETS_TOPIC
from brokerdemo.common.open_files import RESERVE_FILES, files_needed
from brokerdemo.kafka.api.reassignments import ReassignablePartition, ReassignableTopic
from brokerdemo.kafka.api.topics import (
    CreatableReplicaAssignment,
    CreatableTopic,
    CreatePartitionsRequest,
    CreatePartitionsTopic,
    CreateTopicsRequest,
    DeleteTopicsRequest,
    DeleteTopicState,
)
from brokerdemo.kafka.errors import ErrorCode

OK, REFUSED = ErrorCode.NONE, ErrorCode.POLICY_VIOLATION
REPLICAS_MAX = 10
TOPICS = {"a": [1, 2] * 4, "b": [1, 2] * 4}
"""For each topic, the broker that has each partition. Both brokers have room for two more replicas."""


def assignments(brokers: list[int]) -> dict[int, ReplicaAssignment]:
    return {number: ReplicaAssignment((broker,)) for number, broker in enumerate(brokers)}


@pytest.fixture
def apis(monkeypatch: pytest.MonkeyPatch) -> Any:
    async def change_topic(_apis: Any, name: str, change: Any, *, write: bool = True) -> Topic:
        return change(Topic("id", assignments(TOPICS[name])))

    for module in (topics, reassignments):
        monkeypatch.setattr(module, "change_topic", change_topic)
    monkeypatch.setattr(resource, "getrlimit", lambda _limit: (files_needed(2, REPLICAS_MAX),) * 2)
    metadata = MetadataCache()
    metadata.complete = True
    for broker in (1, 2):
        metadata.put_broker(broker, LiveBroker(1, Worker("h", 1, "", "o", "i")))
    for name, brokers in TOPICS.items():
        metadata.put_topic(name, name.encode() * 16, assignments(brokers))
    return SimpleNamespace(metadata=metadata, replica_manager=SimpleNamespace(data_dir=""), live=LiveSettings({}, 1))


async def answer(handler: Any, apis: Any, body: Any) -> Any:
    answers: list[Any] = []
    await handler(apis, SimpleNamespace(body=body), SimpleNamespace(answer=answers.append))
    assert not apis.metadata.being_created
    return answers[0]


def sized(name: str, partitions: int, factor: int = 1) -> CreatableTopic:
    return CreatableTopic(name=name, num_partitions=partitions, replication_factor=factor, assignments=[], configs=[])


def assigned(*pairs: tuple[int, int]) -> CreatableTopic:
    topic = sized("c", -1, -1)
    topic.assignments = [CreatableReplicaAssignment(partition_index=p, broker_ids=[broker]) for p, broker in pairs]
    return topic


@pytest.mark.parametrize(
    ("asked", "errors"),
    [
        ([sized("c", 4)], [OK]),
        ([sized("c", 5)], [REFUSED]),
        ([sized("c", 3, factor=2)], [REFUSED]),
        ([sized("c", 4), sized("d", 1)], [OK, REFUSED]),
        ([assigned((0, 1), (1, 1), (2, 1))], [REFUSED]),
        ([assigned((0, 1), (0, 2))], [ErrorCode.INVALID_REPLICA_ASSIGNMENT]),
        ([sized(OFFSETS_TOPIC, 50, factor=2)], [OK]),
        ([sized(OFFSETS_TOPIC, 100, factor=2)], [REFUSED]),
    ],
)
async def test_new_topics_count_together(apis: Any, asked: list[CreatableTopic], errors: list[ErrorCode]) -> None:
    response = await answer(topics.create_topics, apis, CreateTopicsRequest(topics=asked, validate_only=True))
    assert [result.error_code for result in response.topics] == errors


async def test_new_partitions_count_together(apis: Any) -> None:
    asked = [CreatePartitionsTopic(name=name, count=12, assignments=None) for name in TOPICS]
    request = CreatePartitionsRequest(topics=asked, timeout_ms=0, validate_only=True)
    response = await answer(topics.create_partitions, apis, request)
    assert sorted(result.error_code for result in response.results) == [OK, REFUSED]


async def test_moves_count_together(apis: Any, autojump_clock: trio.testing.MockClock) -> None:
    moves = [ReassignablePartition(partition_index=number, replicas=[2]) for number in (0, 2, 4)]
    response = await reassignments._alter(apis, ReassignableTopic(name="a", partitions=moves), 0)
    assert [result.error_code for result in response.partitions] == [OK, OK, REFUSED]


async def test_a_deletion_by_both_name_and_id_is_refused(apis: Any) -> None:
    request = DeleteTopicsRequest(topics=[DeleteTopicState(name="a", topic_id=b"b" * 16)], timeout_ms=0)
    (result,) = (await answer(topics.delete_topics, apis, request)).responses
    assert result.error_code == ErrorCode.INVALID_REQUEST


async def test_a_broker_opens_no_new_log_beyond_its_limit(apis: Any, nursery: trio.Nursery, tmp_path: Path) -> None:
    manager = ReplicaManager(1, str(tmp_path), Channel(1), apis.metadata, apis.live, nursery, may_serve=lambda: True)
    manager.broker_epoch = 1
    state = PartitionState(1, 0, (1,), 1, {1: 1})
    for number in range(100):
        manager.become_leader_or_follower("c", b"c" * 16, number, ReplicaAssignment((1,)), state, 0)
    assert (len(manager.replicas), manager.has_failed_disk) == (REPLICAS_MAX + RESERVE_FILES, False)
