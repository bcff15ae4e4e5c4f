"""The event channel over a socketpair: ordering, a slow reader, and stop requests."""

import json
import re
import socket
import subprocess
import sys
import textwrap
from typing import Any

import pytest
import trio
import trio.testing

from brokerdemo.broker.event_channel import Channel

# Several times what fits into the socket's buffer.
EVENTS = 5_000


def lines(data: bytes) -> list[dict[str, Any]]:
    return [json.loads(line) for line in data.splitlines()]


async def test_no_event_is_lost_or_reordered_when_the_supervisor_reads_slowly() -> None:
    ours, theirs = socket.socketpair()
    with theirs:
        channel = Channel(3, ours.detach())
        for number in range(EVENTS):
            channel.emit({"event": "mark", "label": number})
        heard = b""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(channel.drain)
            reader = trio.socket.from_stdlib_socket(theirs)
            while heard.count(b"\n") < EVENTS:
                heard += await reader.recv(1 << 16)
            nursery.cancel_scope.cancel()
        channel.close()
    said = lines(heard)
    assert [event["label"] for event in said] == list(range(EVENTS))
    assert {(event["source"], event["broker"]) for event in said} == {("broker 3", 3)}
    stamps = [event["t_ns"] for event in said]
    assert stamps == sorted(stamps)


async def test_an_event_from_before_emit_comes_first() -> None:
    ours, theirs = socket.socketpair()
    with theirs:
        channel = Channel(3, ours.detach())
        fenced: list[bool] = []

        def before() -> None:
            if not fenced:
                fenced.append(True)
                channel.emit({"event": "broker_fenced", "reason": "paused"})

        channel.before_emit = before
        channel.emit({"event": "leader_started", "topic": "t", "partition": 0, "leader_epoch": 1})
        channel.certificate(7, b"\x01\x02")
        said = lines(theirs.recv(1 << 16))
        channel.close()
    assert [event.get("event") for event in said] == ["broker_fenced", "leader_started", None]
    assert said[2] == {"certificate": {"session_id": 7, "password": "0102"}}


async def test_the_password_is_in_no_event_and_no_log(capsys: pytest.CaptureFixture[str]) -> None:
    channel = Channel(3)
    heard: list[dict[str, object]] = []
    channel.listeners.append(heard.append)
    channel.certificate(7, b"\xab\xcd\xef")
    channel.emit({"event": "broker_registered", "zxid": 1, "incarnation": "i"})
    channel.flush_log()
    captured = capsys.readouterr()
    assert "abcdef" not in repr(heard) + captured.out + captured.err


async def test_a_supervisor_may_ask_to_stop() -> None:
    ours, theirs = socket.socketpair()
    with theirs:
        channel, stop = Channel(3, ours.detach()), trio.Event()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(channel.listen, stop)
            theirs.sendall(b'nonsense\n{"do":"wonder"}\n{"do":')
            await trio.testing.wait_all_tasks_blocked()
            assert not stop.is_set()
            theirs.sendall(b'"stop"}\n')
            await stop.wait()
            nursery.cancel_scope.cancel()
        channel.close()


async def test_the_events_of_a_batch_are_sent_together() -> None:
    ours, theirs = socket.socketpair(type=socket.SOCK_DGRAM)  # each `recv` returns what one `send` has sent
    with theirs:
        channel = Channel(3, ours.detach())
        with channel.batch():
            for number in range(10):
                channel.emit({"event": "mark", "label": number})
        channel.emit({"event": "mark", "label": 10})
        sends = [[event["label"] for event in lines(theirs.recv(1 << 16))] for _ in range(2)]
        channel.close()
    assert sends == [list(range(10)), [10]]


@pytest.mark.processes
def test_a_burst_of_events_is_logged_with_one_write_and_in_the_usual_format() -> None:
    program = """
        import io, sys
        from brokerdemo.broker.event_channel import Channel
        from brokerdemo.common import logs

        class Stream(io.StringIO):
            def write(self, text):
                print(text, end="|")

        sys.stderr = Stream()
        logs.set_up(process="broker 3")
        channel, label = Channel(3), "a\\x1b\\x7f\\u2028"
        logs.get(broker=3).info("mark", label=label)
        for level in ("info", "warning"):
            logs.set_level(level)
            channel.emit({"event": "mark", "label": label})
            channel.emit({"event": "mark", "label": label})
            channel.flush_log()
    """
    printed = subprocess.check_output([sys.executable, "-c", textwrap.dedent(program)], text=True)
    single, burst, rest = re.sub(r'"t_ns": \d+', "", printed).split("|")
    assert (burst, rest) == (2 * single, "")
