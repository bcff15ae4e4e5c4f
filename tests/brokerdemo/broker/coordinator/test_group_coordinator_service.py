"""The group coordinator as its broker gains and loses the leadership of a partition of __consumer_offsets."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from brokerdemo.broker import znodes
from brokerdemo.broker.coordinator.group_coordinator_service import GroupCoordinatorService
from brokerdemo.broker.core.coordinator.group.classic_group import ClassicGroup, ClassicState
from brokerdemo.broker.core.coordinator.group.consumer_group import ConsumerHeartbeat
from brokerdemo.broker.core.coordinator.group.group import Join, Write
from brokerdemo.broker.core.coordinator.group.group_metadata_manager import GroupMetadataManager
from brokerdemo.broker.core.coordinator.group.records import GroupKey, GroupValue, OffsetKey, OffsetValue
from brokerdemo.broker.core.coordinator.transaction import NO_PRODUCER, Producer
from brokerdemo.broker.metadata.metadata_cache import CurrentTopics, MetadataCache
from brokerdemo.broker.serving.request_handlers.group_offsets import offset_fetch
from brokerdemo.broker.settings.definitions import OFFSETS_RETENTION_CHECK_INTERVAL_MS
from brokerdemo.broker.timers import monotonic_ms, wall_ms
from brokerdemo.broker.znodes import PartitionState, ReplicaAssignment
from brokerdemo.common.internal_topics import OFFSETS_TOPIC
from brokerdemo.kafka.api.group_membership import (
    Assignment,
    ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse,
    JoinGroupRequest,
    JoinGroupRequestProtocol,
    JoinGroupResponse,
    MemberIdentity,
    TopicPartitions,
    encode_subscription,
)
from brokerdemo.kafka.api.group_offsets import (
    OFFSET_FETCH,
    OffsetFetchRequest,
    OffsetFetchRequestTopic,
    OffsetFetchResponse,
)
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from brokerdemo.kafka.record_batch import TxnMarker
from brokerdemo.kafka.server_connection import Request
from tests.brokerdemo.broker.coordinator.group_broker import ORDERS_ID, SEGMENT_BYTES, TOPIC_ID, Broker
from tests.steady_clock import steady_clock  # noqa: F401 (fixture)

PRODUCER = Producer(7, 0)
DEAD_GROUPS_INTERVAL_S = OFFSETS_RETENTION_CHECK_INTERVAL_MS.default / 1000


@pytest.fixture
async def broker(tmp_path: Path, nursery: trio.Nursery) -> Broker:
    return Broker(tmp_path, nursery)


async def test_a_new_coordinator_knows_what_the_last_one_stored(broker: Broker) -> None:
    broker.reads(1, 0)
    first = await broker.shard()
    assert isinstance(first, GroupMetadataManager)
    assert broker.commit(first, 5) == [ErrorCode.NONE]
    broker.reads(-1, 1)
    assert await broker.shard() is ErrorCode.NOT_COORDINATOR
    assert broker.commit(first, 6) == [ErrorCode.NOT_COORDINATOR]
    broker.reads(1, 2)
    second = await broker.shard()
    assert isinstance(second, GroupMetadataManager)
    assert second is not first
    assert second.offsets["g"]["orders", 0].offset == 5


async def test_a_rebalance_is_measured_across_a_failed_round(broker: Broker, monkeypatch) -> None:
    broker.reads(1, 0)
    shard, broker.replicas.channel = await broker.shard(), Mock()
    rounds = [(100, ClassicState.COMPLETING_REBALANCE, True), (300, ClassicState.PREPARING_REBALANCE, False)]
    for now_ms, state, stands_still in (*rounds, (900, ClassicState.STABLE, False)):
        monkeypatch.setattr(f"{GroupCoordinatorService.__module__}.monotonic_ms", Mock(return_value=now_ms))
        group = Mock(ClassicGroup, group_id="g", members=["a"], state=state, stands_still=stands_still)
        broker.groups._note_standstill(shard, group)
    assert [call.args[0]["ms"] for call in broker.replicas.channel.emit.call_args_list] == [800]


async def test_offset_fetch_errors_are_repeated_for_each_partition(broker: Broker) -> None:
    """aiokafka reads only partition errors, and would otherwise treat the offset as missing."""
    responses: list[OffsetFetchResponse] = []
    topics = [OffsetFetchRequestTopic(name="orders", partition_indexes=[0])]
    request = Request(OFFSET_FETCH, 3, 1, "aiokafka", OffsetFetchRequest(group_id="g", topics=topics))
    for leader, error in ((1, ErrorCode.NONE), (-1, ErrorCode.NOT_COORDINATOR)):
        broker.reads(leader, 1 - leader)
        await offset_fetch(cast("Any", broker), request, cast("Any", SimpleNamespace(answer=responses.append)))
        (partition,) = responses[-1].topics[0].partitions
        assert (responses[-1].error_code, partition.error_code, partition.committed_offset) == (error, error, -1)


async def test_the_log_stays_short_and_keeps_every_groups_offset(broker: Broker) -> None:
    broker.reads(1, 0)
    shard = await broker.shard()
    assert isinstance(shard, GroupMetadataManager)
    log = broker.replicas.replicas[OFFSETS_TOPIC, 0].log
    longest_bytes = 0
    for number in range(1000):
        assert broker.commit(shard, number, f"group-{number % 10}") == [ErrorCode.NONE]
        await trio.lowlevel.checkpoint()
        log.finish_flush(log.begin_flush())  # in a broker, the log flusher does this
        longest_bytes = max(longest_bytes, log.size_bytes)
    assert log.log_start_offset > 900
    assert longest_bytes < 6 * SEGMENT_BYTES
    broker.reads(-1, 1)
    broker.reads(1, 2)
    successor = await broker.shard()
    assert isinstance(successor, GroupMetadataManager)
    found = {group: offsets["orders", 0].offset for group, offsets in successor.offsets.items()}
    assert found == {f"group-{number % 10}": number for number in range(990, 1000)}


async def test_a_coordinator_that_has_resigned_deletes_no_segment(broker: Broker) -> None:
    """The log holds only tombstones, so no append would reveal that the broker has lost the leadership."""
    broker.reads(1, 0)
    shard = await broker.shard()
    assert isinstance(shard, GroupMetadataManager)
    log = broker.replicas.replicas[OFFSETS_TOPIC, 0].log
    while log.size_bytes < 3 * SEGMENT_BYTES:  # compaction is due, but its task has not run yet
        broker.commit(shard, 1)
    broker.groups.remove(shard, shard.keys_of_group("g"), lambda _error: None)
    broker.reads(-1, 1)
    await trio.testing.wait_all_tasks_blocked()
    assert log.log_start_offset == 0


async def test_offsets_expire_at_the_configured_interval(
    broker: Broker, autojump_clock: trio.testing.MockClock
) -> None:
    broker.reads(1, 0)
    shard = await broker.shard()
    assert isinstance(shard, GroupMetadataManager)
    broker.commit(shard, 5)  # with a timestamp in 1970
    await trio.sleep(1)
    broker.groups._live.put(znodes.CONFIG_CLUSTER, {OFFSETS_RETENTION_CHECK_INTERVAL_MS.name: 5000})
    await trio.sleep(3)
    assert list(shard.offsets) == ["g"]
    await trio.sleep(2)
    assert shard.offsets == {}


async def test_offsets_of_a_topic_deleted_earlier_are_removed(
    broker: Broker, autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The topic was deleted while the group had no coordinator."""
    broker.reads(1, 0)
    shard = await broker.shard()
    assert isinstance(shard, GroupMetadataManager)
    broker.commit(shard, 5)
    shard.group("g").changed_ms = wall_ms()
    asked: list[set[str]] = []

    async def learn(names: set[str]) -> bool:
        asked.append(names)
        return len(asked) == 2

    monkeypatch.setattr(broker.groups.topics, "learn", learn)
    await trio.sleep(DEAD_GROUPS_INTERVAL_S + 1)
    assert len(shard.offsets) == 1, "the broker may not have heard of the topic yet"
    await trio.sleep(DEAD_GROUPS_INTERVAL_S)
    assert (shard.offsets, asked) == ({}, [{"orders"}] * 2)


async def test_offsets_are_deleted_with_their_topic(broker: Broker) -> None:
    broker.reads(1, 0)
    shard = await broker.shard()
    assert isinstance(shard, GroupMetadataManager)
    broker.metadata.put_topic("orders", ORDERS_ID, {0: ReplicaAssignment((1,))})
    broker.commit(shard, 5)
    broker.metadata.remove_topic("orders")
    assert shard.offsets == {}


async def test_a_consumer_protocol_group_survives_a_coordinator_change(broker: Broker) -> None:
    broker.metadata.complete = True
    broker.metadata.put_topic("orders", ORDERS_ID, {0: ReplicaAssignment((1,))})
    broker.reads(1, 0)
    shard = await broker.shard()
    assert isinstance(shard, GroupMetadataManager)
    join = ConsumerGroupHeartbeatRequest(
        group_id="g",
        member_id="m",
        member_epoch=0,
        rebalance_timeout_ms=1000,
        subscribed_topic_names=["orders"],
        topic_partitions=[],
    )
    responses: list[ConsumerGroupHeartbeatResponse] = []
    group = shard.consumer_group("g", 0, joins=True)
    group.consumer_heartbeat(ConsumerHeartbeat(join, "client", "/127.0.0.1", responses.append), 0)
    broker.groups.process_outputs(shard, group)
    assert responses[0].assignment == Assignment(topic_partitions=[TopicPartitions(topic_id=ORDERS_ID, partitions=[0])])
    broker.reads(-1, 1)
    broker.reads(1, 2)
    successor = await broker.shard()
    assert isinstance(successor, GroupMetadataManager)
    events: list[dict[str, object]] = []
    broker.replicas.channel.listeners.append(events.append)
    for _ in range(2):
        broker.groups.member_served(successor, "g")
    assert [(e["event"], e["protocol"], e["members"]) for e in events] == [("group_resumed", "consumer", 1)]
    assert successor.groups["g"].members == group.members


async def test_a_rejected_conversion_to_the_classic_protocol_is_not_retried_at_once(broker: Broker, monkeypatch):
    broker.metadata.complete = True
    broker.reads(1, 0)
    shard = await broker.shard()
    join = ConsumerGroupHeartbeatRequest(
        group_id="g",
        member_id="m",
        member_epoch=0,
        rebalance_timeout_ms=1,
        subscribed_topic_names=[],
        topic_partitions=[],
    )
    group = shard.consumer_group("g", 0, joins=True)
    group.consumer_heartbeat(ConsumerHeartbeat(join, "client", "/127.0.0.1", lambda _: None), 0)
    broker.groups.process_outputs(shard, group)
    check_append = Mock(side_effect=KafkaError(ErrorCode.NOT_ENOUGH_REPLICAS))
    monkeypatch.setattr(broker.replicas, "check_append", check_append)
    monkeypatch.setattr(type(group), "is_classic", True)
    broker.groups.process_outputs(shard, group)
    assert check_append.call_count == 1
    assert list(shard.groups["g"].members) == ["m"]


# --- writes that wait for a follower, or fail


class Replicated(Broker):
    """Broker 1, whose partition of __consumer_offsets has broker 2 as a follower. Writes wait for `replicate`."""

    version = epoch = 0

    def set_isr(self, *isr: int, leader: int = 1, epoch: int = 0) -> None:
        state = PartitionState(leader, epoch, isr, 1, dict.fromkeys(isr, 100))
        self.version += 1
        self.metadata.put_state(OFFSETS_TOPIC, 0, state)
        self.replicas.become_leader_or_follower(
            OFFSETS_TOPIC, TOPIC_ID, 0, ReplicaAssignment((1, 2)), state, self.version
        )

    def replicate(self) -> None:
        replica = self.replicas.replicas[OFFSETS_TOPIC, 0]
        self.replicas.follower_fetched(replica, 2, 100, replica.log.log_end_offset)

    async def take_over(self) -> GroupMetadataManager:
        """Become the coordinator in a new leader epoch, and return the loaded shard."""
        self.set_isr(1, 2, leader=-1, epoch=self.version)
        self.epoch = self.version
        self.set_isr(1, 2, epoch=self.epoch)
        self.replicate()
        return await self.shard()

    def fail_after_append(self) -> None:
        """Fail the waiting writes with NOT_ENOUGH_REPLICAS_AFTER_APPEND, and then let the follower return."""
        self.set_isr(1, epoch=self.epoch)
        self.set_isr(1, 2, epoch=self.epoch)

    def end_transaction(self, shard: GroupMetadataManager) -> None:
        self.groups.end_transaction(shard, *PRODUCER, TxnMarker(True, 0), lambda _error: None)
        self.replicate()

    def heartbeat(self, shard: GroupMetadataManager, member_id: str, epoch: int) -> list:
        request = ConsumerGroupHeartbeatRequest(
            group_id="g",
            member_id=member_id,
            member_epoch=epoch,
            rebalance_timeout_ms=1000,
            subscribed_topic_names=["orders"],
            topic_partitions=[],
        )
        responses: list[ConsumerGroupHeartbeatResponse] = []
        group = shard.consumer_group("g", monotonic_ms(), joins=epoch == 0)
        group.consumer_heartbeat(ConsumerHeartbeat(request, "client", "/127.0.0.1", responses.append), monotonic_ms())
        self.groups.process_outputs(shard, group)
        return responses

    def join(self, shard: GroupMetadataManager, member_id: str) -> list:
        request = JoinGroupRequest(
            group_id="g",
            session_timeout_ms=10_000,
            member_id=member_id if member_id in shard.groups["g"].members else "",
            protocol_type="consumer",
            protocols=[JoinGroupRequestProtocol(name="range", metadata=encode_subscription(["orders"]))],
        )
        responses: list[JoinGroupResponse] = []
        group = shard.groups["g"]
        group.join(Join(request, 3, "client", "/127.0.0.1", member_id, responses.append), monotonic_ms())
        self.groups.process_outputs(shard, group)
        return responses


@pytest.fixture
async def leader(tmp_path: Path, nursery: trio.Nursery) -> Replicated:
    broker = Replicated(tmp_path, nursery)
    broker.metadata.complete = True
    broker.metadata.put_topic("orders", ORDERS_ID, {0: ReplicaAssignment((1,))})
    return broker


def offsets_of(shard: GroupMetadataManager) -> dict[str, int]:
    return {group: offsets["orders", 0].offset for group, offsets in shard.offsets.items()}


async def test_a_failed_commit_takes_effect_once_its_record_is_committed(leader: Replicated) -> None:
    """The failed commit overrides the transaction's offset, so the group would otherwise have neither."""
    shard = await leader.take_over()
    leader.commit(shard, 5, producer=PRODUCER)
    leader.replicate()
    outcomes = leader.commit(shard, 6)
    leader.fail_after_append()
    assert (outcomes, offsets_of(shard)) == ([ErrorCode.COORDINATOR_NOT_AVAILABLE], {})
    leader.end_transaction(shard)
    assert offsets_of(shard) == offsets_of(await leader.take_over()) == {"g": 6}


@pytest.mark.parametrize("fails", [False, True], ids=["being replicated", "failed after the append"])
async def test_an_unreplicated_commit_does_not_hide_the_offset_of_a_transaction(
    leader: Replicated, monkeypatch, fails: bool
) -> None:
    """The producer's commit of offset 6 has been acknowledged, so no consumer may start at 5."""
    monkeypatch.setattr(leader.groups.topics, "learn", AsyncMock(return_value=True))
    shard = await leader.take_over()
    leader.commit(shard, 5)
    leader.commit(shard, 6, producer=PRODUCER)
    leader.replicate()
    leader.commit(shard, 7)
    leader.groups.end_transaction(shard, *PRODUCER, TxnMarker(True, 0), lambda _error: None)
    if fails:
        leader.set_isr(1, epoch=leader.epoch)
    responses: list[OffsetFetchResponse] = []
    topics = [OffsetFetchRequestTopic(name="orders", partition_indexes=[0])]
    request = Request(OFFSET_FETCH, 7, 1, "", OffsetFetchRequest(group_id="g", topics=topics, require_stable=True))
    await offset_fetch(cast("Any", leader), request, cast("Any", SimpleNamespace(answer=responses.append)))
    (fetched,) = responses[0].topics[0].partitions
    expected = (ErrorCode.NONE, 7) if fails else (ErrorCode.UNSTABLE_OFFSET_COMMIT, -1)
    assert (fetched.error_code, fetched.committed_offset) == expected
    leader.set_isr(1, 2, epoch=leader.epoch)
    leader.replicate()
    assert (offsets_of(shard), shard.unstable("g")) == ({"g": 7}, set())


async def test_a_failed_deletion_takes_effect_once_its_record_is_committed(leader: Replicated) -> None:
    shard = await leader.take_over()
    leader.commit(shard, 5)
    leader.replicate()
    leader.groups.remove(shard, shard.keys_of_group("g"), lambda _error: None)
    leader.fail_after_append()
    leader.commit(shard, 1, "other")
    leader.replicate()
    assert offsets_of(shard) == offsets_of(await leader.take_over()) == {"other": 1}


async def test_a_commit_that_was_not_appended_never_takes_effect(leader: Replicated) -> None:
    shard = await leader.take_over()
    leader.set_isr(1, epoch=leader.epoch)
    assert leader.commit(shard, 5) == [ErrorCode.COORDINATOR_NOT_AVAILABLE]
    leader.set_isr(1, 2, epoch=leader.epoch)
    leader.end_transaction(shard)
    assert offsets_of(shard) == {}


@pytest.mark.parametrize("producer", [NO_PRODUCER, PRODUCER], ids=["being replicated", "in a transaction"])
@pytest.mark.parametrize("reason", ["the group has expired", "the topic was recreated"])
async def test_the_periodic_cleanup_spares_an_offset_that_is_being_committed(
    leader: Replicated, autojump_clock, monkeypatch, producer: Producer, reason: str
) -> None:
    shard = await leader.take_over()
    leader.commit(shard, 5)
    leader.replicate()
    if reason == "the topic was recreated":
        shard.group("g").changed_ms = wall_ms()
        shard.offsets["g"]["orders", 0].topic_id = b"d" * 16
        monkeypatch.setattr(leader.groups.topics, "learn", AsyncMock(return_value=True))
    leader.commit(shard, 6, producer=producer)
    await trio.sleep(DEAD_GROUPS_INTERVAL_S + 1)
    leader.end_transaction(shard)
    assert offsets_of(shard) == offsets_of(await leader.take_over()) == {"g": 6}


@pytest.mark.parametrize("producer", [NO_PRODUCER, PRODUCER], ids=["failed after the append", "in a transaction"])
async def test_a_deleted_group_does_not_return_with_a_pending_offset(leader: Replicated, producer: Producer) -> None:
    shard = await leader.take_over()
    shard.group("g")
    leader.commit(shard, 5, producer=producer)
    leader.fail_after_append()
    leader.groups.remove(shard, shard.keys_of_group("g"), lambda _error: None)
    leader.end_transaction(shard)
    assert shard.groups == (await leader.take_over()).groups == {}


async def test_an_assignment_that_the_log_rejected_is_not_served_from_memory(leader: Replicated, monkeypatch) -> None:
    """The broker is fenced for a moment. The client gets NOT_COORDINATOR, but the coordinator stays."""
    shard = await leader.take_over()
    with monkeypatch.context() as patch:
        patch.setattr(leader.replicas, "may_serve", lambda: False)
        assert leader.heartbeat(shard, "a", 0)[0].error_code == ErrorCode.NOT_COORDINATOR
    responses = leader.heartbeat(shard, "b", 0)
    leader.replicate()
    assert responses[0].error_code == ErrorCode.NONE
    assert list(shard.groups["g"].members) == list((await leader.take_over()).groups["g"].members) == ["b"]


async def test_a_reload_answers_the_joins_that_wait_in_the_replaced_group(leader: Replicated) -> None:
    shard = await leader.take_over()
    leader.heartbeat(shard, "new", 0)
    leader.join(shard, "a")
    leader.join(shard, "b")
    leader.replicate()
    leader.heartbeat(shard, "new", -1)
    responses = leader.join(shard, "a")
    assert (shard.groups["g"].type_name, responses) == ("classic", []), "the join waits for the other member"
    leader.fail_after_append()
    assert [response.error_code for response in responses] == [ErrorCode.COORDINATOR_NOT_AVAILABLE]


async def test_a_rejected_repair_of_a_group_is_not_retried_at_once(leader: Replicated, monkeypatch) -> None:
    shard = await leader.take_over()
    leader.heartbeat(shard, "a", 0)
    classic = GroupValue(protocol_type="consumer", generation=3, protocol=None, leader=None, members=[])
    shard.groups["g"].writes.append(Write([(GroupKey(group="g"), classic)], lambda error, now_ms: None))
    leader.groups.process_outputs(shard, shard.groups["g"])
    leader.replicate()
    check_append = Mock(side_effect=KafkaError(ErrorCode.NOT_ENOUGH_REPLICAS))
    monkeypatch.setattr(leader.replicas, "check_append", check_append)
    assert (await leader.take_over()).groups["g"].type_name == "classic"
    assert check_append.call_count == 1


async def test_a_group_that_was_written_after_its_deletion_stays_known(leader: Replicated) -> None:
    """Otherwise nothing would ever delete its new records."""
    shard = await leader.take_over()
    leader.commit(shard, 5)
    leader.replicate()
    leader.groups.remove(shard, shard.keys_of_group("g"), lambda _error: None)
    leader.heartbeat(shard, "a", 0)
    leader.heartbeat(shard, "a", -1)
    leader.replicate()
    assert list(shard.groups) == list((await leader.take_over()).groups) == ["g"]


@pytest.mark.parametrize("committed", [True, False])
@pytest.mark.parametrize(
    ("producer_epoch", "coordinator_epoch", "error"),
    [(0, 1, ErrorCode.INVALID_PRODUCER_EPOCH), (1, 0, ErrorCode.TRANSACTION_COORDINATOR_FENCED)],
)
async def test_a_rejected_marker_does_not_decide_the_offsets_of_a_later_transaction(
    leader: Replicated, committed: bool, producer_epoch: int, coordinator_epoch: int, error: ErrorCode
) -> None:
    shard, outcomes = await leader.take_over(), []
    leader.commit(shard, 5)
    leader.commit(shard, 6, producer=PRODUCER)
    leader.replicate()
    leader.groups.end_transaction(shard, *PRODUCER.successor, TxnMarker(committed, 1), outcomes.append)
    stale = TxnMarker(not committed, coordinator_epoch)
    leader.groups.end_transaction(shard, PRODUCER.id, producer_epoch, stale, outcomes.append)
    unstable = shard.unstable("g")
    leader.replicate()
    assert outcomes == [error, ErrorCode.NONE]
    assert offsets_of(shard) == offsets_of(await leader.take_over()) == {"g": 6 if committed else 5}
    assert (unstable, shard.unstable("g")) == ({("orders", 0)}, set())


async def test_a_write_during_an_acknowledgement_does_not_reorder_offsets(leader: Replicated) -> None:
    """The leader becomes the only in-sync replica, so the nested write is committed before the marker is applied."""
    shard = await leader.take_over()
    leader.replicas.replicas[OFFSETS_TOPIC, 0].partition.settings.min_insync_replicas = 1
    leader.commit(shard, 6, producer=PRODUCER)
    leader.replicate()
    leader.groups.remove(shard, [GroupKey(group="unused")], lambda _error: leader.commit(shard, 1, "other"))
    leader.groups.end_transaction(shard, *PRODUCER, TxnMarker(True, 0), lambda _error: None)
    outcomes = leader.commit(shard, 7)
    leader.set_isr(1, epoch=leader.epoch)
    assert outcomes == [ErrorCode.NONE]
    assert offsets_of(shard) == offsets_of(await leader.take_over()) == {"g": 7, "other": 1}


def commit_during_lookup(leader: Replicated, shard: GroupMetadataManager, monkeypatch, topic: str) -> None:
    """Let a transaction's offset of "orders", which the broker has not heard of, commit during a lookup of `topic`."""

    async def learn(names: set[str]) -> bool:
        if "orders" in names:
            leader.metadata.put_topic("orders", ORDERS_ID, {0: ReplicaAssignment((1,))})
        leader.end_transaction(shard)
        return True

    leader.metadata.remove_topic("orders")
    value = OffsetValue(offset=1, metadata="", commit_timestamp_ms=wall_ms())
    leader.groups.commit(shard, [(OffsetKey(group="g", topic=topic, partition=0), value)], lambda _error: None)
    leader.commit(shard, 5, producer=PRODUCER)
    leader.replicate()
    monkeypatch.setattr(leader.groups.topics, "learn", learn)
    monkeypatch.setattr(leader.groups.topics, "are_current", lambda _names: False)


async def test_offset_fetch_omits_no_offset_whose_topic_was_not_looked_up(leader: Replicated, monkeypatch) -> None:
    commit_during_lookup(leader, await leader.take_over(), monkeypatch, "payments")
    responses: list[OffsetFetchResponse] = []
    topics = [OffsetFetchRequestTopic(name="orders", partition_indexes=[0])]
    request = Request(OFFSET_FETCH, 7, 1, "c", OffsetFetchRequest(group_id="g", topics=topics, require_stable=True))
    for _ in range(2):
        await offset_fetch(cast("Any", leader), request, cast("Any", SimpleNamespace(answer=responses.append)))
    found = [(r.error_code, r.topics[0].partitions[0].committed_offset) for r in responses]
    assert found == [(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, -1), (ErrorCode.NONE, 5)]


async def test_the_periodic_cleanup_deletes_no_offset_whose_topic_was_not_looked_up(
    leader: Replicated, autojump_clock, monkeypatch
) -> None:
    shard = await leader.take_over()
    commit_during_lookup(leader, shard, monkeypatch, "deleted")
    await trio.sleep(DEAD_GROUPS_INTERVAL_S + 1)
    leader.replicate()
    assert list(shard.offsets.get("g", ())) == [("orders", 0)]


async def test_a_rejected_first_heartbeat_does_not_shorten_the_retention_of_offsets(
    leader: Replicated, autojump_clock
) -> None:
    """The offset is old, but the classic group has only just become empty. The heartbeat converts the group."""
    shard = await leader.take_over()
    leader.commit(shard, 5)
    leader.replicate()
    leader.join(shard, "m")
    shard.groups["g"].leave(MemberIdentity(member_id="m"), monotonic_ms())
    leader.groups.process_outputs(shard, shard.groups["g"])
    leader.replicate()
    request = ConsumerGroupHeartbeatRequest(
        group_id="g",
        member_id="n",
        member_epoch=0,
        rebalance_timeout_ms=1000,
        subscribed_topic_regex="(",
        topic_partitions=[],
    )
    responses: list[ConsumerGroupHeartbeatResponse] = []
    group = shard.consumer_group("g", monotonic_ms(), joins=True)
    group.consumer_heartbeat(ConsumerHeartbeat(request, "client", "/127.0.0.1", responses.append), monotonic_ms())
    leader.groups.process_outputs(shard, group)
    leader.replicate()
    assert responses[0].error_code is ErrorCode.INVALID_REGULAR_EXPRESSION
    successor = await leader.take_over()
    await trio.sleep(DEAD_GROUPS_INTERVAL_S + 1)
    leader.replicate()
    assert offsets_of(successor) == {"g": 5}


async def test_a_member_id_that_no_record_can_hold_fails_the_write(leader: Replicated) -> None:
    shard = await leader.take_over()
    group, errors = shard.group("g"), []
    value = GroupValue(protocol_type="consumer", generation=1, protocol="range", leader="m" * 33_000, members=[])
    group.writes.append(Write([(GroupKey(group="g"), value)], lambda error, _now_ms: errors.append(error)))
    leader.groups.process_outputs(shard, group)
    assert errors == [ErrorCode.UNKNOWN_SERVER_ERROR]


async def test_a_group_id_that_no_record_can_hold_has_no_coordinator(leader: Replicated) -> None:
    shard = await leader.take_over()
    assert [leader.groups.now("é" * length) for length in (16_383, 16_384)] == [shard, ErrorCode.NOT_COORDINATOR]


async def test_a_topic_whose_znode_is_malformed_does_not_count_as_deleted() -> None:
    """Otherwise a restarted coordinator would delete the topic's offsets, and skip its transaction markers."""
    metadata = MetadataCache()
    topics = CurrentTopics(metadata)
    topics.session = AsyncMock(get=AsyncMock(return_value=(b'{"version":1,', Mock(version=1))), session_timeout_ms=1000)
    assert not await topics.learn(["orders"])
    metadata.put_topic("orders", ORDERS_ID, {0: ReplicaAssignment((1,))})
    assert await topics.learn(["orders"])
