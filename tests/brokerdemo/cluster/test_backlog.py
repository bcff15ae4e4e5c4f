"""During a large failover, the supervisor applies the brokers' events later, and in the same order."""

import json
from unittest.mock import AsyncMock, Mock

import trio
import trio.testing

from brokerdemo.cluster.backlog import LINES_MAX, MANY_OUTAGES, WAIT_MAX_S, Backlog
from brokerdemo.cluster.control_socket import verbs
from brokerdemo.cluster.event_log import EventLog
from brokerdemo.cluster.event_requests import EventRequests
from brokerdemo.cluster.processes import broker_processes
from brokerdemo.cluster.supervisor import execute
from brokerdemo.cluster.waiting import wait_until
from brokerdemo.testing.harness.observation.waiting import Waiter
from tests.brokerdemo.testing.harness.control.fake_supervisor import Supervisor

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


def log_with_backlog(nursery: trio.Nursery, *names: str) -> EventLog:
    log = EventLog()
    log.backlog = Backlog(Mock(count=100_000))
    for name in names:
        log.backlog.receive(nursery.start_soon, lambda _, name=name: log.emit({"event": name}), OF_PARTITION)
    return log


async def test_the_events_of_the_supervisor_follow_those_that_wait(nursery: trio.Nursery) -> None:
    log = log_with_backlog(nursery, "first", "second")
    log.backlog.in_turn(lambda: log.emit({"event": "third"}))
    assert log.kept(0) == []
    log.emit({"event": "fourth"})
    assert [event["event"] for event in log.kept(0)] == ["first", "second", "third", "fourth"]


async def test_a_reader_does_not_fall_behind_if_all_are_applied_at_once(nursery: trio.Nursery) -> None:
    log = log_with_backlog(nursery, *["early"] * (LINES_MAX + 5))
    assert log.last_seq == 5
    follower = log.follow(log.last_seq)
    log.catch_up()
    assert (await anext(follower)).event["seq"] == 6


async def test_a_wait_does_not_time_out_while_its_event_waits(nursery: trio.Nursery, autojump_clock) -> None:
    log, timeout = log_with_backlog(nursery, "wanted"), Mock(deadline=0.5, ms=500)
    requests = EventRequests()
    requests.log, requests.request = log, Mock(timeout=lambda _ms: timeout)
    assert (await requests.await_(event={"event": "wanted"}))["event"]["seq"] == 1
    log = log_with_backlog(nursery, "wanted")

    async def missing() -> str:
        return "" if log.last_seq else "the event"

    assert await wait_until(log, missing, Mock(deadline=1.0, ms=500)) is None


async def test_a_test_does_not_time_out_while_its_event_waits(nursery: trio.Nursery, autojump_clock) -> None:
    context, client = Mock(log=log_with_backlog(nursery, "wanted")), Supervisor()  # its streams get no event

    async def call(verb, on_line=None):
        async def send(lines):
            for line in lines.splitlines():
                on_line(json.loads(line))

        return await execute(context, Mock(call=verb, send=send))

    client.call = call
    event = await Waiter(client).event(bool, names=["wanted"], since=0, within_ms=500, waited_for="it")
    assert event["event"] == "wanted"


async def test_an_exit_that_waits_is_not_taken_for_that_of_the_next_process(nursery, tmp_path, monkeypatch) -> None:
    log, exits, has_ended = log_with_backlog(nursery), [], trio.Event()
    brokers = Mock(log=log, note_unexpected_exit=lambda broker, _t_ns: exits.append(broker.child))
    broker = broker_processes.LocalBroker(1, {"port": 1}, tmp_path, tmp_path / "data", brokers)

    async def hang(_run):
        await trio.sleep_forever()

    broker._close_session = hang
    first = Mock(alive=False, pid=1, wait_ended=has_ended.wait, exit_event=lambda _name: {"event": "exited"})
    second = Mock(pid=2, wait_ended=trio.sleep_forever)
    brokers.forks.fork_with_socket = AsyncMock(side_effect=[(first, None), (second, None)])
    monkeypatch.setattr(broker_processes, "read_lines", AsyncMock())
    monkeypatch.setattr(trio, "SocketStream", Mock())
    monkeypatch.setattr(trio.socket, "from_stdlib_socket", Mock())
    await broker.start(nursery)
    log.backlog.receive(Mock(), Mock(), OF_PARTITION)
    has_ended.set()
    await trio.testing.wait_all_tasks_blocked()
    assert exits == []
    await broker.start(nursery)
    assert exits == [first]


async def test_a_query_gets_the_waiting_events_but_a_wait_does_not_hurry_them(nursery: trio.Nursery) -> None:
    log = log_with_backlog(nursery, "waiting")
    context = Mock(log=log)
    assert await execute(context, Mock(call=verbs.obstacle(to="leaders"))) == {"obstacle": None}
    assert log.last_seq == 0
    assert (await execute(context, Mock(call=verbs.events())))["last_seq"] == 1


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
