"""During a large failover, the supervisor applies the brokers' events later, and in the same order."""

from unittest.mock import Mock

import trio

from brokerdemo.cluster.backlog import MANY_OUTAGES, WAIT_MAX_S, Backlog
from brokerdemo.cluster.event_log import EventLog

OF_PARTITION, OF_BROKER = b'{"event":"leader_started"}', b'{"event":"broker_stopping"}'


async def test_a_small_failover_is_applied_at_once(nursery: trio.Nursery) -> None:
    handled: list[bytes] = []
    Backlog(Mock(count=MANY_OUTAGES)).receive(nursery.start_soon, handled.append, OF_PARTITION)
    assert handled == [OF_PARTITION]


async def test_no_other_event_waits_or_overtakes(nursery: trio.Nursery) -> None:
    backlog, handled = Backlog(Mock(count=1000)), []
    backlog.receive(nursery.start_soon, handled.append, OF_PARTITION)
    assert handled == []
    backlog.receive(nursery.start_soon, handled.append, OF_BROKER)
    assert handled == [OF_PARTITION, OF_BROKER]


async def test_an_event_of_the_supervisor_follows_those_that_wait(nursery: trio.Nursery) -> None:
    log = EventLog()
    log.backlog = Backlog(Mock(count=1000))
    for name in "first", "second":
        log.backlog.receive(nursery.start_soon, lambda _, name=name: log.emit({"event": name}), OF_PARTITION)
    assert log.kept(0) == []
    log.emit({"event": "third"})
    assert [event["event"] for event in log.kept(0)] == ["first", "second", "third"]


async def test_events_wait_until_they_stop_coming_but_not_for_ever(nursery: trio.Nursery, autojump_clock) -> None:
    backlog, handled = Backlog(Mock(count=1000)), []
    backlog.receive(nursery.start_soon, handled.append, OF_PARTITION)
    await trio.sleep(WAIT_MAX_S / 4)
    assert handled.pop() == OF_PARTITION
    began_s = trio.current_time()
    while not handled:
        backlog.receive(nursery.start_soon, handled.append, OF_PARTITION)
        await trio.sleep(0.01)
    assert WAIT_MAX_S - 0.02 < trio.current_time() - began_s < WAIT_MAX_S + 0.02
