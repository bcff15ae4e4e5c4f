"""Client sockets: send buffers, parallel sends to many clients, and lingering close."""

import errno
import socket
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, cast

import pytest

from coordination.auth.authentication import AuthSettings, ConnectionAuth
from coordination.processors.connection import Connection
from coordination.server import client_sockets
from coordination.server.client_listeners import RETRY_MS, Acceptor
from coordination.server.client_sockets import (
    DRAIN_MS,
    Broadcast,
    Client,
    LingeringClose,
    Listener,
    Poller,
    SendBuffers,
    _Batch,
)
from coordination.server.tls_socket import TlsSocket


@pytest.fixture
def client() -> Iterator[Client]:
    with socket.socket() as sock:
        connection = Connection(sock.fileno(), ConnectionAuth(AuthSettings(), "127.0.0.1", ""), 1 << 20, 0)
        yield Client(sock, "127.0.0.1", 1, connection)


def keep(buffers: SendBuffers, client: Client, event: bytes) -> None:
    """Buffer an event for a client whose socket is full."""
    client.connection.out.append(event)
    buffers.keep(client, client.unsent, 0)


def test_buffered_data_keeps_its_order_and_is_counted(client: Client) -> None:
    buffers = SendBuffers()
    buffers.keep(client, b"begun", 0)
    for event in (b"first", b"second"):
        keep(buffers, client, event)
    assert (client.unsent, bytes(client.unsent_next), client.connection.out) == (b"begun", b"firstsecond", [])
    assert client.unsent_bytes == 16
    buffers.sent(client)
    assert client.unsent_bytes == 11  # the queued events are still unsent
    buffers.forget(client)
    assert client.unsent_bytes == 0


def test_too_much_data_behind_the_current_reply_is_over_the_limit(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client_sockets, "CLIENT_BYTES_MAX", 10)
    buffers = SendBuffers()
    buffers.keep(client, b"a large answer", 0)
    keep(buffers, client, b"0123456789")
    assert list(buffers.over_limit(client)) == []
    keep(buffers, client, b"+")
    assert list(buffers.over_limit(client)) == [client]


def test_appending_takes_constant_time(client: Client) -> None:
    buffers = SendBuffers()
    took_s = []
    for _ in range(100):
        begin = time.process_time()
        for _ in range(100):
            keep(buffers, client, b"an event")
        took_s.append(time.process_time() - begin)
    assert min(took_s[-10:]) < 8 * min(took_s[:10])


@pytest.fixture(params=[0, 1, 3], ids=lambda helpers: f"{helpers} helpers")
def broadcast(request: pytest.FixtureRequest) -> Iterator[Broadcast]:
    before = set(threading.enumerate())
    broadcast = Broadcast(request.param)
    yield broadcast
    broadcast.close()
    assert set(threading.enumerate()) <= before


@pytest.fixture
def pairs() -> Iterator[list[tuple[Client, socket.socket]]]:
    pairs = []
    for key in range(100):
        ours, theirs = socket.socketpair()
        ours.setblocking(False)
        pairs.append((Client(ours, "", 0, cast("Any", Output(key))), theirs))
    yield pairs
    for client, theirs in pairs:
        client.sock.close()
        theirs.close()


@dataclass(eq=False)
class Output:
    """A stand-in for `Connection`, with only the attributes that `Broadcast` uses."""

    key: int
    out: list[Any] = field(default_factory=list)


def send(broadcast: Broadcast, *clients: Client) -> int:
    return broadcast.send(
        {client.connection.key: client for client in clients}, [client.connection for client in clients]
    )


def test_every_client_gets_its_own_bytes_in_order(
    broadcast: Broadcast, pairs: list[tuple[Client, socket.socket]]
) -> None:
    for turn in range(30):
        for number, (client, _) in enumerate(pairs):
            client.connection.out += [b"%d:" % turn, b"%d." % number]
        sent = send(broadcast, *(client for client, _ in pairs))
        expected = [b"%d:%d." % (turn, number) for number in range(len(pairs))]
        assert [theirs.recv(100) for _, theirs in pairs] == expected
        assert sent == sum(map(len, expected))
        assert not any(client.connection.out for client, _ in pairs)


def test_bytes_that_a_socket_does_not_take_stay_in_the_output(
    broadcast: Broadcast, pairs: list[tuple[Client, socket.socket]]
) -> None:
    much = bytes(range(256)) * 8192
    (slow, peer), (fine, other) = pairs[:2]
    slow.connection.out += [much, b"end"]
    fine.connection.out += [b"hello"]
    sent = send(broadcast, slow, fine)
    rest = b"".join(slow.connection.out)
    assert other.recv(100) == b"hello"
    assert 0 < len(rest) < len(much)
    assert sent == len(much) + 3 - len(rest) + 5
    send(broadcast, slow)
    assert b"".join(slow.connection.out) == rest  # the socket is full: nothing is sent, and nothing is lost
    got = b""
    while len(got) + len(rest) < len(much) + 3:
        got += peer.recv(1 << 20)
    assert got + rest == much + b"end"


def test_a_broken_socket_is_skipped(broadcast: Broadcast, pairs: list[tuple[Client, socket.socket]]) -> None:
    (gone, peer), (fine, other) = pairs[:2]
    peer.close()
    gone.connection.out += [b"you there?"]
    fine.connection.out += [b"hello"]
    assert send(broadcast, gone, fine) == 5
    assert gone.connection.out == [b"you there?"]
    assert other.recv(100) == b"hello"


def test_other_errors_are_raised(broadcast: Broadcast, pairs: list[tuple[Client, socket.socket]]) -> None:
    for client, _ in pairs:
        client.connection.out += [None]
    with pytest.raises(TypeError):
        send(broadcast, *(client for client, _ in pairs))


def test_closed_tls_and_slow_clients_are_skipped(
    broadcast: Broadcast, pairs: list[tuple[Client, socket.socket]]
) -> None:
    clients = {client.connection.key: client for client, _ in pairs[:4]}
    first, second, third, fourth = clients.values()
    for client in clients.values():
        client.connection.out += [b"hello"]
    second.tls = cast("TlsSocket", object())
    third.unsent = b"before"
    connections = [client.connection for client in clients.values()] * 2
    del clients[fourth.connection.key]
    assert broadcast.send(clients, connections) == 5
    assert [client.connection.out for client in (first, second, third, fourth)] == [[], *[[b"hello"]] * 3]


def test_nothing_is_sent_after_an_error(pairs: list[tuple[Client, socket.socket]]) -> None:
    """The caller continues after an error, so a thread that starts late must not send anything."""
    (bad, _), (fine, _) = pairs[:2]
    bad.connection.out += [None]
    fine.connection.out += [b"hello"]
    batch = _Batch({each.connection.key: each for each in (bad, fine)}, [bad.connection, fine.connection])
    batch.work()
    batch.work()  # a thread that starts late
    assert isinstance(batch.error, TypeError)
    assert fine.connection.out == [b"hello"]


def test_the_caller_sends_alone_if_no_thread_can_start(
    pairs: list[tuple[Client, socket.socket]], monkeypatch: pytest.MonkeyPatch
) -> None:
    start, started = threading.Thread.start, []

    def one_and_no_more(thread: threading.Thread) -> None:
        if started:
            raise RuntimeError("can't start new thread")
        started.append(thread)
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", one_and_no_more)
    broadcast = Broadcast(3)
    for _ in range(2):
        for client, _ in pairs:
            client.connection.out.append(b"hello")
        assert send(broadcast, *(client for client, _ in pairs)) == 5 * len(pairs)
    broadcast.close()
    assert not started[0].is_alive()


@pytest.fixture
def poller() -> Iterator[Poller]:
    poller = Poller()
    yield poller
    poller.close()


@pytest.fixture
def pair() -> Iterator[tuple[socket.socket, socket.socket]]:
    ours, theirs = socket.socketpair()
    ours.setblocking(False)
    yield ours, theirs
    ours.close()
    theirs.close()


def test_the_client_can_read_everything_and_still_send(
    poller: Poller, pair: tuple[socket.socket, socket.socket]
) -> None:
    ours, theirs = pair
    leaving = LingeringClose(poller)
    ours.send(b"the last answer")
    theirs.sendall(b"unread")
    leaving.add(ours, 0)
    fd = ours.fileno()
    assert fd in leaving
    leaving.drain(fd)
    theirs.sendall(b"and more")
    leaving.drain(fd)
    assert theirs.recv(100) == b"the last answer"
    assert theirs.recv(100) == b""
    theirs.close()
    leaving.drain(fd)
    assert fd not in leaving
    assert ours.fileno() == -1


def test_a_client_that_does_not_close_has_limited_time(
    poller: Poller, pair: tuple[socket.socket, socket.socket]
) -> None:
    freed: list[bool] = []
    leaving = LingeringClose(poller, lambda: freed.append(True))
    assert leaving.next_deadline() is None
    leaving.add(pair[0], 1000)
    assert leaving.next_deadline() == 1000 + DRAIN_MS
    leaving.tick(1000 + DRAIN_MS - 1)
    assert len(leaving) == 1
    leaving.tick(1000 + DRAIN_MS)
    assert len(leaving) == 0
    assert freed == [True]


def test_a_client_that_keeps_sending_is_disconnected(
    poller: Poller, pair: tuple[socket.socket, socket.socket], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client_sockets, "DRAIN_BYTES_MAX", 3000)
    leaving = LingeringClose(poller)
    leaving.add(pair[0], 0)
    fd = pair[0].fileno()
    for n in range(3):
        assert fd in leaving, n
        pair[1].sendall(bytes(1000))
        leaving.drain(fd)
    assert fd not in leaving


def test_the_oldest_socket_is_closed_when_there_are_too_many(poller: Poller, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client_sockets, "LINGERING_MAX", 2)
    leaving = LingeringClose(poller)
    pairs = [socket.socketpair() for _ in range(3)]
    for now_ms, (ours, _) in enumerate(pairs):
        leaving.add(ours, now_ms)
    assert [ours.fileno() == -1 for ours, _ in pairs] == [True, False, False]
    leaving.close()
    assert all(ours.fileno() == -1 for ours, _ in pairs)
    for _, theirs in pairs:
        theirs.close()


class FullListener(socket.socket):
    """A listener whose `accept` fails with EMFILE while `full` is True."""

    full = True

    def accept(self) -> tuple[socket.socket, Any]:
        if self.full:
            raise OSError(errno.EMFILE, "Too many open files")
        return super().accept()


@pytest.mark.parametrize("comes_back_by", ["time", "room"])
def test_accepting_resumes_after_a_lack_of_descriptors(poller: Poller, comes_back_by: str) -> None:
    listener = FullListener()
    listener.bind(("127.0.0.1", 0))
    listener.listen()
    listener.setblocking(False)
    refused: list[str] = []
    acceptor = Acceptor([Listener(listener)], poller, refused.append)
    acceptor.resume()
    with listener, socket.create_connection(listener.getsockname(), 10):
        assert [fd for fd, _ in poller.ready()] == [listener.fileno()]
        assert list(acceptor.accept(listener.fileno(), 5000)) == []
        assert refused == ["Too many open files"]
        assert poller.ready() == []  # polling a listener that stays readable would make the server spin
        assert acceptor.next_deadline() == 5000 + RETRY_MS
        listener.full = False
        if comes_back_by == "room":
            acceptor.resume()
        else:
            acceptor.tick(5000 + RETRY_MS - 1)
            assert poller.ready() == []
            acceptor.tick(5000 + RETRY_MS)
        assert acceptor.next_deadline() is None
        assert [fd for fd, _ in poller.ready()] == [listener.fileno()]
        ((sock, _, _),) = acceptor.accept(listener.fileno(), 6000)
        sock.close()
