"""How a connection shares the event loop, and how it sends: the kernel holds back the bytes of a MSG_MORE send."""

import os
import socket
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import Mock

import pytest
import trio

from brokerdemo.broker.serving.connection import Connection
from brokerdemo.broker.serving.listener import HANDLERS, SERVED
from brokerdemo.broker.storage.log_file import LogFile, LogSlice
from brokerdemo.kafka.api import API_VERSIONS, Api
from brokerdemo.kafka.api.fetch import FETCH
from brokerdemo.kafka.schema import RecordsOrSlice
from brokerdemo.kafka.server_connection import Request, ServerConnection
from tests.brokerdemo.kafka.example_messages import example


class Sent:
    """A fake socket that accepts all data and records whether the kernel would wait for more."""

    def __init__(self) -> None:
        self.size = 0
        self.waits = False
        self.sends: list[bytes] = []

    def send(self, data: Any, flags: int = 0) -> int:
        self.sends.append(bytes(data))
        if data:  # an empty piece changes nothing
            self.size, self.waits = self.size + len(data), bool(flags & socket.MSG_MORE)
        return len(data)

    def send_file(self, fd: int, position: int, length: int) -> int:
        self.size, self.waits = self.size + length, False
        return length


def fill(message: Any, stored: LogSlice) -> Iterator[None]:
    """Put a log slice into the message's record fields."""
    for name, field in message.__fields__.items():
        value = getattr(message, name)
        if field.type == RecordsOrSlice | None and value is not None:
            setattr(message, name, stored)
            yield
        for inner in value if isinstance(value, list) else [value]:
            if hasattr(inner, "__fields__"):
                yield from fill(inner, stored)


@pytest.mark.skipif(not hasattr(socket, "MSG_MORE"), reason="only Linux has MSG_MORE")
@pytest.mark.parametrize("size", [100, 100_000])
async def test_no_response_ends_with_msg_more(tmp_path: Path, nursery: trio.Nursery, size: int) -> None:
    (tmp_path / "log").write_bytes(b"r" * size)
    stored = LogSlice(LogFile(os.open(tmp_path / "log", os.O_RDONLY)), 0, size)
    held = []
    for api in (*HANDLERS, API_VERSIONS):
        for version in range(api.first_version, api.last_version + 1):
            response = example(api.response, version, count(1), full=True)
            assert len(list(fill(response, stored))) == (4 if api is FETCH else 0)
            if leaves_late(api, version, response, nursery):
                held.append((api.name, version))
    assert held == []


@pytest.mark.parametrize(("stored", "expected"), [(b"records", [b"first<records>"]), (b"", [b"first<"])])
async def test_small_responses_share_a_send_up_to_a_truncated_slice(
    tmp_path: Path, nursery: trio.Nursery, stored: bytes, expected: list[bytes]
) -> None:
    (tmp_path / "log").write_bytes(stored)
    records = LogSlice(LogFile(os.open(tmp_path / "log", os.O_RDONLY)), 0, len(b"records"))
    sent, apis = cast("Any", Sent()), cast("Any", SimpleNamespace(counters=None, channel=Mock(), client_notices=Mock()))
    sent.send_file = lambda fd, position, length: len(os.pread(fd, length, position))
    connection = Connection(sent, "127.0.0.1:1", apis, ServerConnection(SERVED), nursery)
    first, second = connection._begin_response(None), connection._begin_response(None)
    second.complete([b"<", records, b">"])
    first.complete([b"first"])
    assert sent.sends == expected
    assert apis.client_notices.connection_closed.called == (not stored)


def leaves_late(api: Api[Any, Any], version: int, response: Any, nursery: trio.Nursery) -> bool:
    sent = Sent()
    protocol, apis = ServerConnection(SERVED), Mock()
    connection = Connection(cast("Any", sent), "127.0.0.1:1", apis, protocol, nursery)
    request = Request(api, version, 7, None, None)
    connection._begin_response(request).answer(response)
    assert sent.size == sum(map(len, request.frame(response)))
    return sent.waits


async def test_other_tasks_run_between_the_slow_requests_of_one_read(nursery: trio.Nursery, monkeypatch) -> None:
    served = []
    monkeypatch.setattr("brokerdemo.broker.serving.connection.monotonic", lambda: 0.2 * len(served))
    connection = Connection(None, "127.0.0.1:1", Mock(), ServerConnection(SERVED), nursery)
    connection._wait_readable, connection._serve = trio.lowlevel.checkpoint, served.extend
    connection._receive = lambda: ["request"] * 100
    nursery.start_soon(connection._read)
    while not served:
        await trio.lowlevel.checkpoint()
    assert len(served) <= 2
