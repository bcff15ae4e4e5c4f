"""Which replica serves a consumer that has a rack, and what a follower gives it (KIP-392)."""

from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import Mock

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from brokerdemo.broker.config.live_settings import LiveSettings
from brokerdemo.broker.event_channel import Channel
from brokerdemo.broker.metadata.metadata_cache import LiveBroker, MetadataCache
from brokerdemo.broker.replication.replica_manager import ReplicaManager
from brokerdemo.broker.serving.connection import PendingResponse
from brokerdemo.broker.serving.consumer_activity import ConsumerActivity
from brokerdemo.broker.serving.request_handlers.fetch import fetch
from brokerdemo.broker.settings.definitions import RACK_AWARE_SELECTOR, REPLICA_SELECTOR, SETTINGS
from brokerdemo.broker.settings.model import CLUSTER
from brokerdemo.broker.timers import Timers
from brokerdemo.broker.znodes import PartitionState, ReplicaAssignment, Worker
from brokerdemo.kafka.api.fetch import FETCH, FetchPartition, FetchRequest, FetchTopic
from brokerdemo.kafka.api.metadata import LeaderIdAndEpoch
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.record_batch import Record, batches, build
from brokerdemo.kafka.server_connection import Request
from tests.brokerdemo.broker.serving.fetching_follower import FOLLOWER_EPOCH, TOPIC_ID, Follower

RACKS = {1: "a", 2: "b", 3: "b", 4: "a"}
ASSIGNMENT = ReplicaAssignment(tuple(RACKS))
LED_BY_1 = PartitionState(1, 3, tuple(RACKS), 1, {1: 10, 2: FOLLOWER_EPOCH, 3: 30, 4: 40})
LED_BY_2 = replace(LED_BY_1, leader=2, leader_epoch=4)


class Broker:
    """Broker 1, which leads a partition of three records. None of them is committed yet."""

    def __init__(self, path: Path, nursery: trio.Nursery, *, selector: str, shortcuts: bool = True) -> None:
        self.metadata = MetadataCache(takes_shortcuts=shortcuts)
        self.metadata.put_topic("t", TOPIC_ID, {0: ASSIGNMENT})
        for broker_id, rack in RACKS.items():
            worker = Worker("127.0.0.1", 0, rack, "owner", "incarnation")
            self.metadata.put_broker(broker_id, LiveBroker(LED_BY_1.broker_epochs[broker_id], worker))
        live = LiveSettings({REPLICA_SELECTOR.name: selector}, 1)
        self.manager = ReplicaManager(1, str(path), Channel(1), self.metadata, live, nursery, may_serve=lambda: True)
        self.manager.broker_epoch = 10
        self.manager.stopping = True  # so that it starts no fetcher when it follows
        self.apis: Any = SimpleNamespace(
            live=live,
            metadata=self.metadata,
            replica_manager=self.manager,
            consumer_activity=ConsumerActivity(),
            may_serve=lambda: True,
            timers=Timers(),
            leader_hint=lambda *_: (None, None),
            absence_error=lambda *_: ErrorCode.NOT_LEADER_OR_FOLLOWER,
            client_notices=SimpleNamespace(read_replica_chosen=lambda *_: None),
        )
        self._version = 0
        self.apply(LED_BY_1)
        self.replica = self.manager.replicas["t", 0]
        for _ in range(3):
            self.manager.appended(self.replica, self.replica.log.append_as_leader(memoryview(build([Record(b"r")])), 3))

    def apply(self, state: PartitionState) -> None:
        self._version += 1
        self.manager.become_leader_or_follower("t", TOPIC_ID, 0, ASSIGNMENT, state, self._version)

    def followers_reach(self, offsets: dict[int, int]) -> None:
        for follower, offset in offsets.items():
            self.manager.follower_fetched(self.replica, follower, LED_BY_1.broker_epochs[follower], offset)

    def ask(self, rack: str, offset: int, *, epoch: int = -1, wait_ms: int = 0, version: int = 12) -> list[Any]:
        """Send a consumer's fetch. Return a list that gets the response's only partition."""
        asked = FetchPartition(partition=0, current_leader_epoch=epoch, fetch_offset=offset, partition_max_bytes=9999)
        topics = [FetchTopic(topic="t", partitions=[asked])]
        request = FetchRequest(max_wait_ms=wait_ms, min_bytes=1, topics=topics, rack_id=rack)
        answers: list[Any] = []
        pending = Mock(
            listener="PLAINTEXT",
            frame=None,
            arrived_ns=0,
            answer=lambda response: answers.extend(response.responses[0].partitions),
        )
        fetch(self.apis, Request(FETCH, version, 1, "shop", request), cast("PendingResponse", pending))
        return answers


def offsets_in(data: Any) -> list[int]:
    assert data.error_code == ErrorCode.NONE
    return [header.base_offset for header, _ in batches(data.records.read_bytes())] if data.records else []


@pytest.fixture
def broker(tmp_path: Path, nursery: trio.Nursery) -> Broker:
    return Broker(tmp_path, nursery, selector=RACK_AWARE_SELECTOR)


@pytest.fixture
def follower(broker: Broker) -> Broker:
    """The same broker as a follower, which knows that the first record is committed."""
    broker.apply(LED_BY_2)
    broker.manager.copied(broker.replica, 1)
    return broker


def test_another_selector_is_rejected_with_the_name_of_the_supported_one() -> None:
    _, (rejected,) = SETTINGS.check(CLUSTER, {REPLICA_SELECTOR.name: "com.example.Nearest"})
    assert RACK_AWARE_SELECTOR in rejected.reason


@pytest.mark.parametrize(
    ("rack", "offset", "chosen"), [("b", 0, 2), ("b", 2, 2), ("b", 3, -1), ("a", 0, -1), ("c", 0, -1), ("", 0, -1)]
)
async def test_the_leader_prefers_itself_and_then_the_most_caught_up_follower_in_the_rack(
    broker: Broker, rack: str, offset: int, chosen: int
) -> None:
    broker.followers_reach({2: 2, 3: 1, 4: 3})
    (data,) = broker.ask(rack, offset)
    assert data.preferred_read_replica == chosen
    assert offsets_in(data) == ([0] if (chosen, offset) == (-1, 0) else [])


@pytest.mark.parametrize("flaw", ["out of sync", "dead", "has deleted the offset"])
async def test_the_leader_passes_over_an_unsuitable_follower_and_responds_at_once(broker: Broker, flaw: str) -> None:
    broker.followers_reach({2: 2, 3: 1, 4: 3})
    if flaw == "out of sync":
        broker.apply(replace(LED_BY_1, isr=(1, 3, 4)))
    elif flaw == "dead":
        broker.metadata.remove_broker(2)
    else:
        broker.replica.follower_starts[2] = 2
    (data,) = broker.ask("b", 1, wait_ms=60_000)
    assert data.preferred_read_replica == 3


async def test_a_deleted_offset_is_out_of_range_although_a_follower_still_has_it(broker: Broker) -> None:
    broker.followers_reach({2: 3, 3: 3, 4: 3})
    broker.manager.delete_records(broker.replica, 1)
    assert broker.ask("b", 0)[0].error_code == ErrorCode.OFFSET_OUT_OF_RANGE


async def test_without_the_setting_only_the_leader_serves(tmp_path: Path, nursery: trio.Nursery) -> None:
    broker = Broker(tmp_path, nursery, selector="")
    broker.followers_reach({2: 3, 3: 3, 4: 3})
    assert offsets_in(broker.ask("b", 0)[0]) == [0, 1, 2]
    broker.apply(LED_BY_2)
    assert broker.ask("a", 0)[0].error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER


@pytest.mark.parametrize(
    ("shortcuts", "is_stopping", "version", "epoch", "error"),
    [
        (False, True, 11, -1, ErrorCode.NONE),
        (False, True, 11, 3, ErrorCode.FENCED_LEADER_EPOCH),
        (False, True, 10, -1, ErrorCode.NOT_LEADER_OR_FOLLOWER),
        (False, False, 11, -1, ErrorCode.NOT_LEADER_OR_FOLLOWER),
        (True, True, 11, -1, ErrorCode.NOT_LEADER_OR_FOLLOWER),
    ],
)
async def test_with_like_kafka_a_stopping_broker_keeps_a_consumer_that_sends_no_leader_epoch(
    tmp_path: Path,
    nursery: trio.Nursery,
    shortcuts: bool,
    is_stopping: bool,
    version: int,
    epoch: int,
    error: ErrorCode,
) -> None:
    broker = Broker(tmp_path, nursery, selector="", shortcuts=shortcuts)
    broker.followers_reach({2: 2, 3: 2, 4: 2})
    broker.apply(replace(LED_BY_2, isr=(2, 3, 4)))
    broker.manager.stopping = is_stopping
    (data,) = broker.ask("", 1, epoch=epoch, version=version)
    assert data.error_code == error
    if not error:
        assert offsets_in(data) == [1]
        assert offsets_in(broker.ask("", 2)[0]) == []


async def test_a_follower_serves_up_to_its_high_watermark_and_wakes_a_waiting_fetch(follower: Broker) -> None:
    assert offsets_in(follower.ask("a", 0)[0]) == [0]
    assert offsets_in(follower.ask("a", 3)[0]) == []
    waiting = follower.ask("a", 1, wait_ms=60_000)
    assert waiting == []
    follower.manager.copied(follower.replica, 2)
    assert offsets_in(waiting[0]) == [1]


@pytest.mark.parametrize(
    ("rack", "offset", "epoch", "error"),
    [
        ("a", 4, 4, ErrorCode.OFFSET_OUT_OF_RANGE),
        ("a", 0, 3, ErrorCode.FENCED_LEADER_EPOCH),
        ("a", 0, 5, ErrorCode.UNKNOWN_LEADER_EPOCH),
        ("", 0, 4, ErrorCode.NOT_LEADER_OR_FOLLOWER),
    ],
)
async def test_a_follower_rejects_without_naming_a_high_watermark(
    follower: Broker, rack: str, offset: int, epoch: int, error: ErrorCode
) -> None:
    (data,) = follower.ask(rack, offset, epoch=epoch)
    assert (data.error_code, data.high_watermark) == (error, -1)


@pytest.mark.parametrize(("version", "has_hint"), [(12, False), (15, False), (16, True)])
async def test_a_rejection_names_the_leader_only_in_a_version_that_has_its_address(
    follower: Broker, version: int, has_hint: bool
) -> None:
    hint = LeaderIdAndEpoch(leader_id=2, leader_epoch=4)
    follower.apis.leader_hint = lambda *_: (hint, None)
    (data,) = follower.ask("", 0, epoch=3, version=version)
    assert data.error_code == ErrorCode.FENCED_LEADER_EPOCH
    assert data.current_leader == (hint if has_hint else None)


@pytest.mark.parametrize("change", ["removed", "leaderless", "records lost", "log discarded", "fenced"])
async def test_a_follower_that_may_no_longer_serve_ends_a_waiting_fetch(follower: Broker, change: str) -> None:
    waiting = follower.ask("a", 1, wait_ms=60_000)
    if change == "removed":
        follower.manager.remove("t", 0)
    elif change == "leaderless":
        follower.apply(replace(LED_BY_2, leader=-1, leader_epoch=5))
    elif change == "records lost":
        follower.apply(replace(LED_BY_2, leader_epoch=5, isr=(2,), loss_epoch=5))
    elif change == "log discarded":
        follower.replica.log.restart_at(0)
        follower.manager.copied(follower.replica, 0)
    else:
        follower.apis.may_serve = lambda: False
        follower.manager.copied(follower.replica, 2)
    expected = ErrorCode.OFFSET_OUT_OF_RANGE if change == "log discarded" else ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert waiting[0].error_code == expected


@pytest.mark.parametrize(
    ("selector", "shortcuts", "delay_s"),
    [(RACK_AWARE_SELECTOR, True, 0), (RACK_AWARE_SELECTOR, False, 0.5), ("", True, 2), ("", False, 2)],
)
async def test_when_an_idle_follower_learns_a_new_high_watermark(
    tmp_path: Path, nursery: trio.Nursery, mock_clock: MockClock, selector: str, shortcuts: bool, delay_s: float
) -> None:
    broker = Broker(tmp_path, nursery, selector=selector, shortcuts=shortcuts)
    nursery.start_soon(broker.apis.timers.run)
    second = Follower(broker.apis)
    assert second.learns(second.asks({0: 3}, last_fetched_epoch=3)) == {0: (0, False)}
    waiting = second.asks({}, max_wait_ms=2000)
    await wait_all_tasks_blocked()
    assert not waiting.answers
    broker.followers_reach({3: 3, 4: 3})
    for step_s in (delay_s - 0.01, 0.02) if delay_s else (0,):
        assert not waiting.answers
        mock_clock.jump(step_s)
        await wait_all_tasks_blocked()
    assert second.learns(waiting) == {0: (3, False)}
