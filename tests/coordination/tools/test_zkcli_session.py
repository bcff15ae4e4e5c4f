"""Tests for the shell's session: chroots, reconnects, and servers that do not speak the protocol.

Its operations and watches are covered by the long script in test_cli.
"""

import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from coordination import errors
from coordination.connect_string import parse
from coordination.errors import ConnectionLossError
from coordination.tools.shell.zkcli_client import Client
from coordination.tools.shell.zkcli_session import Event, Session, SessionState, WatchesToSetAgain
from coordination.wire import opcodes, replies
from coordination.wire.jute import FrameBuffer
from coordination.wire.records import Acl, ConnectResponse
from coordination.wire.replies import frame, reply
from coordination.wire.requests import Delete, Ping, encode
from tests.coordination import forked_server
from tests.coordination.forked_server import ForkedServer
from tests.steady_clock import steady_clock  # noqa: F401 (fixture)

WAIT_S = 20.0


class Heard:
    """Collects a session's events, and lets a test wait for one."""

    def __init__(self) -> None:
        self.events: list[Event] = []
        self._more = threading.Condition()

    def __call__(self, event: Event) -> None:
        with self._more:
            self.events.append(event)
            self._more.notify_all()

    def wait_for(self, wanted: Callable[[Event], bool]) -> Event:
        with self._more:
            assert self._more.wait_for(lambda: any(map(wanted, self.events)), WAIT_S), self.events
            return next(filter(wanted, self.events))

    @property
    def of_watches(self) -> list[tuple[int, str | None]]:
        return [(each.type, each.path) for each in self.events if each.type != -1]


def test_failed_auth_makes_the_client_unusable(zk: ForkedServer) -> None:
    heard = Heard()
    client = Client(parse(zk.connect), on_event=heard).start()
    with pytest.raises(errors.AuthFailedError):
        client.add_auth("nosuchscheme", b"x")
    heard.wait_for(lambda event: event.state == "AuthFailed")
    with pytest.raises(errors.AuthFailedError):
        client.exists("/")
    client.close()


def test_the_chroot_is_hidden_from_results_and_events(zk: ForkedServer, top: str) -> None:
    heard = Heard()
    with Client(parse(f"{zk.connect}{top}"), on_event=heard).start() as client:
        client.add_watch("/", recursive=True)
        assert client.create("/a", b"")[0] == "/a"
        assert client.create("/e", b"", flags=opcodes.EPHEMERAL)[0] == "/e"
        assert client.ephemerals("/") == ["/e"]
        assert heard.of_watches == [(opcodes.EVENT_CREATED, "/a"), (opcodes.EVENT_CREATED, "/e")]
        with pytest.raises(errors.NoNodeError) as raised:
            client.get("/no")
        assert raised.value.path == "/no"
        assert client.get_config()[1] is not None
        assert client.submit_multi([Delete(0, "/a", -1)]).wait().decode(replies.multi) == [None]
    with Client(parse(zk.connect)).start() as outside:
        assert outside.child_names(top) == []


def test_closing_ends_the_session(zk: ForkedServer, top: str, client: Client) -> None:
    heard = Heard()
    other = Client(parse(zk.connect), on_event=heard).start()
    other.create(f"{top}/e", b"", flags=opcodes.EPHEMERAL)
    other.close()
    assert client.exists(f"{top}/e") is None
    assert [event.state for event in heard.events] == ["SyncConnected", "Closed"]
    other.close()
    with pytest.raises(ConnectionLossError, match="closed"):
        other.exists("/")


@pytest.mark.processes
def test_a_restart_keeps_session_identities_and_watches(tmp_path: Path) -> None:
    heard = Heard()
    with forked_server.serve(tmp_path / "data") as running:
        client = Client(parse(running.connect), on_event=heard, session_timeout_ms=20_000).start()
        client.add_auth("digest", b"u:p")
        client.create("/a", b"", (Acl(31, "auth", ""),))
        client.create("/e", b"", flags=opcodes.EPHEMERAL)
        client.get("/a", watch=True)
        client.add_watch("/", recursive=True)
        session = client.session_id
        running.kill()
        heard.wait_for(lambda event: event.state == "Disconnected")
        with pytest.raises(ConnectionLossError, match=r"not connected|connection lost"):
            client.exists("/")
        running.serve()
        client.wait_connected(WAIT_S)
        assert client.session_id == session
        assert client.ephemerals() == ["/e"]
        client.set("/a", b"x")
        changed = [path for kind, path in heard.of_watches if kind == opcodes.EVENT_DATA_CHANGED]
        # ZooKeeper sends one event for both watches. What matters is that it arrived before the reply.
        assert changed[:1] == ["/a"]
        client.close()


def test_an_unknown_session_is_reported_as_expired(zk: ForkedServer) -> None:
    heard = Heard()
    session = Session(parse(zk.connect), on_event=heard)
    session.session_id = 0x1234
    with pytest.raises(errors.SessionExpiredError):
        session.start(WAIT_S)
    assert [event.state for event in heard.events] == ["Expired"]


def test_an_unreachable_server_in_the_list_is_skipped(zk: ForkedServer) -> None:
    with Client(parse(f"127.0.0.1:1,{zk.connect},127.0.0.1:1")).start(WAIT_S) as client:
        assert client.state is SessionState.CONNECTED


@contextmanager
def listener(behave: Callable[[socket.socket], None]) -> Iterator[str]:
    """Run a fake server that calls `behave` for each connection."""
    with socket.create_server(("127.0.0.1", 0)) as listening:

        def run() -> None:
            while True:
                try:
                    accepted, _ = listening.accept()
                except OSError:
                    return
                with accepted, suppress(ConnectionError):
                    behave(accepted)

        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        try:
            yield f"127.0.0.1:{listening.getsockname()[1]}"
        finally:
            listening.shutdown(socket.SHUT_RDWR)
            thread.join(WAIT_S)


STRANGERS = [
    (b"HTTP/1.1 400 Bad Request\r\n\r\n", "not ZooKeeper's protocol"),
    (b"\x15\x03\x03\x00\x02\x02\x32", "not ZooKeeper's protocol"),
    (b"\xff\xff\xff\xff", "not ZooKeeper's protocol"),
    (b"\x00\x00\x00\x04abcd", "at least"),
    (b"", "closed the connection at once"),
]


@pytest.mark.parametrize(("answer", "reason"), STRANGERS)
def test_a_non_zookeeper_server_is_diagnosed(answer: bytes, reason: str) -> None:
    def behave(accepted: socket.socket) -> None:
        accepted.recv(4096)
        if answer:
            accepted.sendall(answer)
            accepted.recv(4096)

    with listener(behave) as where, pytest.raises(ConnectionLossError, match=reason):
        Client(parse(where)).start(0.5)


def test_an_unreachable_server() -> None:
    with pytest.raises(ConnectionLossError, match="connection refused"):
        Client(parse("127.0.0.1:1")).start(0.3)


def speak(answer_pings: bool, pings: list[int], enough: threading.Event) -> Callable[[socket.socket], None]:
    """Run a fake server that grants a 300 ms session timeout, and then answers either only pings or nothing."""

    def behave(accepted: socket.socket) -> None:
        frames = FrameBuffer()
        first = True
        while data := accepted.recv(4096):
            for buffer, start, end in frames.frames(data):
                if first:
                    accepted.sendall(frame(ConnectResponse(0, 300, 7, bytes(16)).encode()))
                    first = False
                elif buffer[start:end] == encode(Ping(opcodes.XID_PING))[4:]:
                    pings.append(1)
                    if answer_pings:
                        accepted.sendall(reply(opcodes.XID_PING, 1))
                    if len(pings) == 4:
                        enough.set()

    return behave


def test_pings_keep_an_idle_session() -> None:
    heard, enough = Heard(), threading.Event()
    with listener(speak(True, [], enough)) as where:
        client = Client(parse(where), on_event=heard).start()
        assert enough.wait(WAIT_S)
        assert [event.state for event in heard.events] == ["SyncConnected"]
        client.close(timeout_s=0)


def test_the_first_request_has_the_same_send_timeout_as_later_ones(zk: ForkedServer) -> None:
    with Session(parse(zk.connect), session_timeout_ms=30_000).start() as session:
        assert session._socket.gettimeout() == 20


def test_the_client_disconnects_from_a_silent_server() -> None:
    heard = Heard()
    with listener(speak(False, [], threading.Event())) as where:
        client = Client(parse(where), on_event=heard).start()
        with pytest.raises(ConnectionLossError, match="has not answered for"):
            client.exists("/")
        heard.wait_for(lambda event: event.state == "Disconnected")
        client.close(timeout_s=0)


def test_an_unsolicited_reply_closes_the_connection() -> None:
    def behave(accepted: socket.socket) -> None:
        accepted.recv(4096)
        accepted.sendall(frame(ConnectResponse(0, 30_000, 7, bytes(16)).encode()))
        accepted.recv(4096)
        accepted.sendall(reply(99, 1))
        accepted.recv(4096)

    heard = Heard()
    with listener(behave) as where:
        client = Client(parse(where), on_event=heard).start()
        with pytest.raises(ConnectionLossError, match="answered request 99"):
            client.exists("/")
        heard.wait_for(lambda event: event.state == "Disconnected")
        client.close(timeout_s=0)


def test_watches_are_restored_in_one_request() -> None:
    watches = WatchesToSetAgain()
    watches.add("data", "/d")
    (request,) = watches.requests(7)
    assert (request.opcode, request.xid, request.relative_zxid) == (opcodes.SET_WATCHES, opcodes.XID_SET_WATCHES, 7)
    for kind in ("exist", "child", "persistent", "persistent_recursive"):
        watches.add(kind, f"/{kind}")
    (request,) = watches.requests(7)
    assert request.opcode == opcodes.SET_WATCHES2  # servers before 3.6 support only setWatches
    assert (request.data, request.persistent_recursive) == (["/d"], ["/persistent_recursive"])
    assert (request.exist, request.child, request.persistent) == (["/exist"], ["/child"], ["/persistent"])


def test_many_watches_are_split() -> None:
    watches = WatchesToSetAgain()
    paths = [f"/{number:01000d}" for number in range(300)]
    for path in paths:
        watches.add("data", path)
    requests = list(watches.requests(0))
    assert len(requests) > 2
    assert sorted(path for request in requests for path in request.data) == sorted(paths)
    assert all(len(encode(request)) < 256 * 1024 for request in requests)
