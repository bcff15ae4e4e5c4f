"""Tests for the event log: the order of events, fast and slow followers, and the file on disk."""

import errno
import json
import os
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from brokerdemo.cluster.event_log import EventLog, FellBehindError
from brokerdemo.cluster.event_requests import EventRequests
from brokerdemo.common.event_types import Mark, ScenarioEnded


@pytest.mark.parametrize("step", [1, -1])
async def test_each_listener_sees_the_events_in_order_whatever_the_others_do(step: int, capsys) -> None:
    log, heard = EventLog(), []

    def answer(event, _update) -> None:
        if event["event"] == "one":
            log.emit({"event": "answer"})
            raise KeyError("a bug")

    log.listeners += [answer, lambda event, _update: heard.append((event["seq"], event["event"]))][::step]
    log.emit({"event": "one"})
    log.emit({"event": "two"})
    assert heard == [(1, "one"), (2, "answer"), (3, "two")]
    assert [e["event"] for e in log.kept(1)] == ["answer", "two"]
    assert "a bug" in capsys.readouterr().err


async def test_an_event_that_arrives_as_json_is_stored_with_its_seq_and_its_fault() -> None:
    log = EventLog()
    log.emit({"event": "fault_injected", "fault": "f1", "kind": "kill", "signal": "KILL", "target": 2, "t_ns": 1})
    for name in ("mark", "broker_lost"):
        event = {"event": name, "t_ns": 2, "source": "broker 1", "broker": 2, "by": "certificate"}
        kept = log.append(event, json.dumps(event).encode())
        assert json.loads(log.record(kept["seq"]).line) == kept
    assert kept["fault"] == "f1"


async def test_followers_see_everything_once_whenever_they_come() -> None:
    log = EventLog()
    for n in range(3):
        log.emit({"event": "early", "n": n})
    seen: list[int] = []

    async def follow(task_status: trio.TaskStatus[None]) -> None:
        task_status.started()
        async for record in log.follow(1):
            seen.append(record.event["n"])
            if len(seen) == 4:
                return

    async with trio.open_nursery() as nursery:
        await nursery.start(follow)
        log.emit({"event": "late", "n": 3})
        log.emit({"event": "late", "n": 4})
    assert seen == [1, 2, 3, 4]


async def test_a_slow_follower_is_dropped_and_nobody_waits_for_it() -> None:
    log = EventLog(capacity=10)
    follower = log.follow(0)
    log.emit({"event": "first"})
    assert (await anext(follower)).event["seq"] == 1
    for _ in range(50):
        log.emit({"event": "more"})  # never blocks
    with pytest.raises(FellBehindError, match="event 2 is no longer in memory, the oldest is 42"):
        await anext(follower)


async def test_a_new_follower_begins_with_the_oldest_kept() -> None:
    log = EventLog(capacity=5)
    for _ in range(12):
        log.emit({"event": "x"})
    assert (await anext(log.follow(0))).event["seq"] == 8
    assert log.first_seq == 8


async def test_lines_on_disk_are_the_events(tmp_path: Path) -> None:
    fd = os.open(tmp_path / "events.ndjson", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    log = EventLog(fd, capacity=3)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(log.write)
        await trio.testing.wait_all_tasks_blocked()
        for n in range(10):
            log.emit({"event": "x", "n": n})
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    log.emit({"event": "last", "n": 10})
    log.flush()
    os.close(fd)
    lines = (tmp_path / "events.ndjson").read_text().splitlines()
    assert [json.loads(line)["n"] for line in lines] == list(range(11))


async def test_recording_resumes_when_a_full_disk_has_room_again(tmp_path, monkeypatch, capsys, autojump_clock):
    path, write, room = tmp_path / "events.ndjson", os.write, [100]

    def write_while_there_is_room(fd, data):
        if not room[0]:
            raise OSError(errno.ENOSPC, "No space left on device")
        room[0] -= (written := write(fd, data[: room[0]]))
        return written

    with path.open("wb") as file:
        log = EventLog(file.fileno(), capacity=3)
        monkeypatch.setattr(os, "write", write_while_there_is_room)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(log.write)
            for _ in range(10):
                log.emit({"event": "x"})
                await trio.sleep(5)
            assert capsys.readouterr().err.count("events.ndjson pauses at event 2") == 1
            room[0] = 10_000
            await trio.sleep(5)
            nursery.cancel_scope.cancel()
    assert [json.loads(line)["seq"] for line in path.read_text().splitlines()] == [1, 2, 8, 9, 10]


def test_a_listener_for_some_types_gets_only_their_events():
    log, heard = EventLog(), []
    log.on(Mark | ScenarioEnded, lambda event: heard.append(event["seq"]))
    for name in ("mark", "scenario_started", "scenario_ended"):
        log.emit({"event": name}, "runner")
    assert heard == [1, 3]


@pytest.mark.parametrize(("since", "sizes"), [(0, [500, 500, 200]), (1_199, [1]), (1_200, []), (9_999, [])])
async def test_a_client_gets_many_events_with_one_write(since: int, sizes: list[int]) -> None:
    log, writes = EventLog(), []
    for _ in range(1_200):
        log.emit({"event": "x"})

    async def send_all(data: bytes) -> None:
        writes.append([json.loads(line)["event"]["seq"] for line in data.splitlines()])
        log.emit({"event": "after the request"})

    requests = EventRequests()
    requests.log, requests.request = log, SimpleNamespace(send=send_all)
    await requests.events(since=since)
    assert list(map(len, writes)) == sizes
    assert [seq for write in writes for seq in write] == list(range(since + 1, 1_201))
