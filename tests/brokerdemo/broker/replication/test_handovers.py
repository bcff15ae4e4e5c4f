"""Planned changes of leader between real brokers lose no record that was acknowledged with acks=1."""

import signal
from contextlib import suppress
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
import trio

from brokerdemo.broker import znodes
from brokerdemo.broker.config.config_znodes import change_config
from brokerdemo.broker.membership.controlled_shutdown import hand_over
from brokerdemo.broker.replication import replica_fetcher
from brokerdemo.broker.znodes import Handover, PartitionState, ReassignRequest
from brokerdemo.kafka.api import Api
from brokerdemo.kafka.api.produce import ACKS_LEADER, PRODUCE, PartitionProduceData, ProduceRequest, TopicProduceData
from brokerdemo.kafka.api.reassignments import ELECT_LEADERS, PREFERRED, ElectLeadersRequest
from brokerdemo.kafka.client.connection import Connection, ConnectionEnded
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.record_batch import Record, build
from tests.brokerdemo.broker.conftest import PATIENCE_S, Child, Cluster

from .replica_broker import Broker

# No paused broker is declared dead or leaves an ISR during a test.
SESSION_TIMEOUT_MS = 40_000
SETTINGS = {"replica.lag.time.max.ms": "600000", "leader.imbalance.check.interval.seconds": "0"}


class Brokers:
    """Three broker processes. Broker 1 leads the partition t/0, and `acknowledged` counts the records written to it."""

    def __init__(self, cluster: Cluster, nursery: trio.Nursery, path: Path) -> None:
        self.cluster = cluster
        self.children: dict[int, Child] = {}
        self.acknowledged = 0
        self._nursery = nursery
        self._path = path

    async def up(self, *, controller: int = 1, **options: Any) -> None:
        await self.start(controller, **options)
        await self.cluster.events.first(event="controller_elected")
        await change_config(self.cluster.zk, znodes.CONFIG_CLUSTER, lambda _: SETTINGS)
        await self.start(*({1, 2, 3} - {controller}), **options)
        await self.cluster.topic("t", (1, 2, 3))
        assert (await self.cluster.becomes("t", 0, lambda state: len(state.isr) == 3)).leader == 1

    async def start(self, *broker_ids: int, **options: Any) -> None:
        for broker in broker_ids:
            data_dir = self._path / str(broker)
            data_dir.mkdir(exist_ok=True)
            self.children[broker] = self.cluster.child(
                broker, session_timeout_ms=SESSION_TIMEOUT_MS, data_dir=str(data_dir), **options
            )
        for broker in broker_ids:
            await self.children[broker].events.first(event="broker_registered")

    async def ask(self, api: Api[Any, Any], body: Any) -> Any:
        port = (await self.children[1].events.first(event="broker_registered"))["port"]
        connection = Connection(await trio.open_tcp_stream("127.0.0.1", port), "shop", PATIENCE_S)
        self._nursery.start_soon(connection.receive)
        try:
            return await connection.request(api, body)
        finally:
            await connection.close()

    async def try_to_write(self) -> bool:
        data = PartitionProduceData(index=0, records=build([Record(b"order")]))
        topic = TopicProduceData(name="t", partition_data=[data])
        response = await self.ask(PRODUCE, ProduceRequest(acks=ACKS_LEADER, timeout_ms=60_000, topic_data=[topic]))
        is_acknowledged = not response.responses[0].partition_responses[0].error_code
        self.acknowledged += is_acknowledged
        return is_acknowledged

    async def write(self, records: int) -> None:
        for _ in range(records):
            assert await self.try_to_write()

    async def write_until_rejected(self) -> None:
        with suppress(OSError, ConnectionEnded):
            while await self.try_to_write():
                pass

    async def leave_behind(self, *followers: int) -> None:
        """Pause followers, and write more records than the responses to their last fetches can bring them."""
        for follower in followers:
            self.children[follower].signal(signal.SIGSTOP)
        await self.write(10)

    async def move(self, *replicas: int) -> None:
        await self.cluster.zk.create(znodes.REASSIGN_PARTITIONS, ReassignRequest({("t", 0): replicas}).encode())

    async def stop_leader(self) -> PartitionState:
        self.children[1].signal(signal.SIGTERM)
        assert await self.children[1].ended() == 0
        return await self.cluster.state("t", 0)

    async def records_at_takeover(self, broker: int) -> int:
        return (await self.children[broker].events.first(event="leader_started", topic="t"))["log_end_offset"]


@pytest.fixture
async def three(cluster: Cluster, nursery: trio.Nursery, tmp_path: Path) -> Brokers:
    return Brokers(cluster, nursery, tmp_path)


async def test_a_paused_successor_blocks_no_write_and_takes_over_once_it_has_every_record(three: Brokers) -> None:
    await three.up()
    await three.leave_behind(2)
    await three.move(2, 1, 3)
    state = await three.cluster.becomes("t", 0, lambda state: state.handover is not None or state.leader != 1)
    assert (state.leader, state.leader_epoch, state.handover) == (1, 0, Handover((2,)))
    await three.write(10)
    since = len(three.cluster.events.heard)
    three.children[2].signal(signal.SIGCONT)
    await three.write_until_rejected()
    assert await three.records_at_takeover(2) == three.acknowledged
    assert three.cluster.events.all(since, event="isr_changed") == []


async def test_an_idle_successor_takes_over_before_its_fetch_times_out(cluster: Cluster, monkeypatch) -> None:
    monkeypatch.setattr(replica_fetcher, "MAX_WAIT_MS", 600_000)
    monkeypatch.setattr(replica_fetcher, "RESPONSE_TIMEOUT_S", 600)
    await cluster.up(1, 2)
    await change_config(cluster.zk, znodes.CONFIG_CLUSTER, lambda _: SETTINGS)
    await cluster.topic("t", (1, 2))
    for replicas in [(2, 1), (1, 2)] * 3:
        since = len(cluster.events.heard)
        await cluster.zk.create(znodes.REASSIGN_PARTITIONS, ReassignRequest({("t", 0): replicas}).encode())
        await cluster.events.first(since, event="leader_started", broker=replicas[0])


@pytest.mark.long
async def test_with_like_kafka_a_paused_successor_is_elected_at_once(three: Brokers) -> None:
    await three.up(like_kafka=True)
    await three.leave_behind(2)
    await three.move(2, 1, 3)
    await three.cluster.becomes("t", 0, lambda state: state.leader == 2)
    three.children[2].signal(signal.SIGCONT)
    assert await three.records_at_takeover(2) < three.acknowledged


@pytest.mark.long
async def test_a_leader_that_is_moved_away_passes_over_a_paused_successor(three: Brokers) -> None:
    await three.up()
    await three.leave_behind(2)
    await three.move(2, 3)
    await three.write_until_rejected()
    assert await three.records_at_takeover(3) == three.acknowledged


@pytest.mark.long
async def test_a_stopping_leader_passes_over_a_paused_successor(three: Brokers) -> None:
    await three.up()
    await three.leave_behind(2)
    await three.stop_leader()
    assert await three.records_at_takeover(3) == three.acknowledged


@pytest.mark.long
async def test_a_leader_that_stops_while_the_controller_is_paused_leaves_only_complete_followers(three) -> None:
    await three.up(controller=2)
    await three.leave_behind(2)
    assert (await three.stop_leader()).isr == (1, 3)
    three.children[2].signal(signal.SIGCONT)
    assert await three.records_at_takeover(3) == three.acknowledged


@pytest.mark.long
async def test_a_partition_waits_for_its_stopped_leader_if_no_follower_has_its_records(three: Brokers) -> None:
    await three.up()
    await three.leave_behind(2, 3)
    assert (await three.stop_leader()).isr == (1,)
    for follower in (2, 3):
        three.children[follower].signal(signal.SIGCONT)
    await three.cluster.events.first(event="partition_offline")
    await three.start(1)
    assert await three.records_at_takeover(1) == three.acknowledged


@pytest.mark.long
async def test_all_brokers_stop_while_the_followers_lag_and_the_leader_returns_last(three: Brokers) -> None:
    await three.up()
    await three.cluster.topic("u", (2, 3), (3, 2))
    await three.leave_behind(2, 3)
    for child in three.children.values():
        child.signal(signal.SIGTERM)
    await three.children[1].ended()
    for follower in (2, 3):
        three.children[follower].signal(signal.SIGCONT)
    for child in three.children.values():
        assert await child.ended() == 0
    since = len(three.cluster.events.heard)
    for broker in (3, 2, 1):
        await three.start(broker)
    started = await three.cluster.events.first(since, event="leader_started", topic="t")
    assert started["log_end_offset"] >= three.acknowledged


@pytest.mark.long
async def test_an_election_fails_as_soon_as_its_successor_has_left_the_isr(three: Brokers) -> None:
    await three.up()
    await three.leave_behind(2)
    await three.move(2, 1, 3)
    await three.cluster.becomes("t", 0, lambda state: state.handover is not None)

    async def end_session_of_successor() -> None:
        await three.cluster.events.first(since, event="assignment_written")  # the controller has read the request
        await three.cluster.zk.delete(znodes.worker_path(2))

    since = len(three.cluster.events.heard)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(end_session_of_successor)
        request = ElectLeadersRequest(election_type=PREFERRED, topic_partitions=None, timeout_ms=30_000)
        (topic,) = (await three.ask(ELECT_LEADERS, request)).replica_election_results
    assert [result.error_code for result in topic.partition_result] == [ErrorCode.PREFERRED_LEADER_NOT_AVAILABLE]


@pytest.mark.parametrize(("has_failed_disk", "isr"), [(False, [(1,)]), (True, [])])
async def test_no_partition_is_left_to_a_leader_whose_disk_has_failed(
    tmp_path: Path, nursery: trio.Nursery, autojump_clock, has_failed_disk: bool, isr: list[tuple[int, ...]]
) -> None:
    broker = Broker(tmp_path, nursery)
    broker.reads(leader=1, epoch=0)
    replicas, replica = broker.replicas, broker.replicas.replicas["t", 0]
    replicas.isr_writer = Mock()
    replicas.appended(replica, replica.log.append_as_leader(build([Record(b"order")]), 0, 0), acks=ACKS_LEADER)
    if has_failed_disk:
        replica.log.files.disk_failed("the log cannot be read")
    await hand_over(None, replicas)
    replica.log.close()
    assert [call.args[1].state.isr for call in replicas.isr_writer.write.call_args_list] == isr
