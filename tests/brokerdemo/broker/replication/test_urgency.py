"""In a large failover, a broker first reads the partitions in which it must act, and the others a moment later."""

from contextlib import asynccontextmanager
from unittest.mock import Mock

import pytest
import trio

from brokerdemo.broker import znodes
from brokerdemo.broker.event_channel import Channel
from brokerdemo.broker.metadata.metadata_cache import LiveBroker, MetadataCache
from brokerdemo.broker.replication.metadata_watch import MetadataWatch
from brokerdemo.broker.replication.state_watch import POSTPONE_MAX_S, StateWatch, Urgency
from brokerdemo.broker.znodes import PartitionState, ReplicaAssignment, Worker

DEAD = 5
URGENCIES = {
    # replicas, ISR with the leader first, and the urgency for broker 1
    "it leads": ((1, 2, DEAD), (1, 2, DEAD), Urgency.ACT),
    "its leader is dead": ((DEAD, 2, 1), (DEAD, 2, 1), Urgency.ACT),
    "it must read the state to join the ISR": ((2, DEAD, 1), (2, DEAD), Urgency.ACT),
    "no death explains the change": ((2, 3, 4), (2, 3, 4), Urgency.ACT),
    "its clients need a new leader": ((DEAD, 2, 3), (DEAD, 2, 3), Urgency.TELL),
    "another follower is dead": ((2, 1, DEAD), (2, 1, DEAD), Urgency.LATER),
    "it has no replica, and the leader stays": ((2, 3, DEAD), (2, 3, DEAD), Urgency.LATER),
}


@pytest.mark.parametrize(("replicas", "isr", "urgency"), URGENCIES.values(), ids=URGENCIES)
async def test_urgency(replicas: tuple[int, ...], isr: tuple[int, ...], urgency: Urgency) -> None:
    cache = MetadataCache()
    cache.complete = True
    for broker in range(1, DEAD):
        cache.put_broker(broker, LiveBroker(10 * broker, Worker("127.0.0.1", 0, "", "", "")))
    cache.put_topic("t", bytes(16), {0: ReplicaAssignment(replicas)})
    cache.put_state("t", 0, PartitionState(isr[0], 0, isr, 1, {broker: 10 * broker for broker in isr}))
    watch = MetadataWatch(Mock(), cache, Mock(broker_id=1), Channel(1), Mock(), Mock())
    assert watch._urgency("t", 0) is urgency


class Changes:
    """Stands in for a `TreeWatch`."""

    is_caught_up = True

    def __init__(self, receive: trio.MemoryReceiveChannel) -> None:
        self._receive = receive

    def __aiter__(self) -> Changes:
        return self

    async def __anext__(self) -> set[str] | None:
        return await self._receive.receive()


async def test_changes_are_read_by_urgency_and_none_is_left_out(nursery: trio.Nursery, autojump_clock) -> None:
    send, receive = trio.open_memory_channel(1)
    changes = Changes(receive)
    read: list[tuple[Urgency, float]] = []

    @asynccontextmanager
    async def watch_tree(_path: str):
        yield changes

    async def get_many(paths: list[str]) -> list[None]:
        return [None] * len(paths)

    def urgency(_topic: str, number: int) -> Urgency:
        return Urgency(number % 3)

    def apply(topic: str, number: int, _item: None) -> None:
        read.append((urgency(topic, number), trio.current_time()))

    watch = StateWatch(Mock(watch_tree=watch_tree, get_many=get_many), Channel(1), apply, urgency)
    watch.follow("t", range(9000))
    nursery.start_soon(watch.run)
    await send.send(None)
    await trio.sleep(1)
    read.clear()
    began_s = trio.current_time()
    await send.send({znodes.state_path("t", number) for number in range(9000)})
    await trio.sleep(POSTPONE_MAX_S / 2)
    assert read == [(Urgency.ACT, began_s)] * 3000 + [(Urgency.TELL, began_s)] * 3000
    assert not watch.is_caught_up, "a new controller must not elect from these states"
    await trio.sleep(POSTPONE_MAX_S)
    assert read[6000:] == [(Urgency.LATER, began_s + POSTPONE_MAX_S)] * 3000
    assert watch.is_caught_up
