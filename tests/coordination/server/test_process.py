"""End-to-end tests of the server process, with kazoo and raw frames: requests, sessions, durability and signals."""

import os
import signal
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
from kazoo.client import KazooClient
from kazoo.exceptions import NodeExistsError, NoNodeError, RolledBackError, RuntimeInconsistency
from kazoo.protocol.states import EventType, WatchedEvent

from coordination.cli import main
from coordination.processors.session_tracker import password_of
from coordination.storage.txn_snap_log import TxnSnapLog
from coordination.testing.raw_client import RawClient
from coordination.testing.server import Server, serve
from coordination.wire.records import OPEN_ACL
from coordination.wire.requests import CloseSession, Create, GetData
from tests.coordination import forked_server
from tests.coordination.forked_server import ForkedServer


@pytest.fixture(scope="module")
def server() -> Iterator[ForkedServer]:
    with forked_server.serve() as running:
        yield running


@pytest.fixture
def zk(server: ForkedServer) -> Iterator[KazooClient]:
    client = connected(server)
    yield client
    client.stop()
    client.close()


def connected(server: Server | ForkedServer, timeout_s: float = 10.0, **options: object) -> KazooClient:
    client = KazooClient(server.connect, timeout=timeout_s, **options)
    client.start(10)
    return client


# --- through kazoo's API


@pytest.mark.processes
def test_create_read_change_and_delete(zk: KazooClient) -> None:
    assert zk.create("/life", b"1") == "/life"
    with pytest.raises(NodeExistsError):
        zk.create("/life", b"")
    data, stat = zk.get("/life")
    assert (data, stat.version, stat.dataLength) == (b"1", 0, 1)
    assert zk.set("/life", b"22", version=0).version == 1
    assert zk.create("/life/child-", sequence=True, ephemeral=True) == "/life/child-0000000000"
    assert zk.get_children("/life") == ["child-0000000000"]
    zk.delete("/life", recursive=True)
    assert zk.exists("/life") is None
    with pytest.raises(NoNodeError):
        zk.get("/life")


@pytest.mark.processes
def test_a_transaction(zk: KazooClient) -> None:
    rejected = zk.transaction()
    rejected.create("/t", b"")
    rejected.check("/nothing", 0)
    rejected.create("/t2", b"")
    results = rejected.commit()
    assert [type(each) for each in results] == [RolledBackError, NoNodeError, RuntimeInconsistency]
    assert zk.exists("/t") is None
    accepted = zk.transaction()
    accepted.create("/t", b"")
    accepted.set_data("/t", b"x")
    accepted.delete("/t")
    results = accepted.commit()
    assert results[0] == "/t"
    assert results[1].version == 1
    assert results[2] is True


@pytest.mark.processes
def test_a_watch(zk: KazooClient) -> None:
    zk.create("/w", b"")
    heard = threading.Event()
    events: list[WatchedEvent] = []

    def hear(event: WatchedEvent) -> None:
        events.append(event)
        heard.set()

    zk.get("/w", watch=hear)
    zk.set("/w", b"x")
    assert heard.wait(10)
    assert (events[0].type, events[0].path) == (EventType.CHANGED, "/w")
    zk.delete("/w")


@pytest.mark.processes
def test_a_large_value_and_many_children(zk: KazooClient) -> None:
    value = os.urandom(900_000)
    zk.create("/large", value)
    assert zk.get("/large")[0] == value
    zk.delete("/large")
    zk.ensure_path("/many")
    creates = zk.transaction()
    for n in range(2000):
        creates.create(f"/many/{n:05d}", b"")
    creates.commit()
    assert len(zk.get_children("/many")) == 2000


# --- sessions


@pytest.mark.processes
def test_a_silent_client_expires_after_its_timeout(server: ForkedServer, zk: KazooClient) -> None:
    """Closing the connection does not end the session; only the timeout does."""
    with RawClient(server.port, 60_000) as raw:
        raw.call(Create(1, 1, "/silent", b"", OPEN_ACL, 1))
    gone = threading.Event()
    assert zk.exists("/silent", watch=lambda _: gone.set()) is not None
    with RawClient(server.port, 300, session_id=raw.session.session_id, password=raw.session.password) as resumed:
        assert resumed.session.timeout_ms == 300
    assert gone.wait(5)
    with RawClient(server.port, session_id=raw.session.session_id, password=raw.session.password) as late:
        assert late.session.timeout_ms == 0


@pytest.mark.processes
def test_another_client_closes_the_session_of_a_dead_one(server: ForkedServer, zk: KazooClient) -> None:
    with RawClient(server.port, 60_000) as victim:
        victim.call(Create(1, 1, "/victim", b"", OPEN_ACL, 1))
        gone = threading.Event()
        assert zk.exists("/victim", watch=lambda _: gone.set()) is not None
        with RawClient(server.port, session_id=victim.session.session_id, password=victim.session.password) as other:
            other.call(CloseSession(1))
        assert gone.wait(5)
        assert victim.sock.recv(1) == b""


# --- durability


@pytest.mark.processes
def test_kill_9_and_sigterm_lose_no_acknowledged_write(tmp_path: Path) -> None:
    with serve(tmp_path) as server:
        client = connected(server)
        session_id, password = client.client_id
        for n in range(50):
            client.create(f"/n-{n}", b"x")
        client.create("/mine", b"", ephemeral=True)
        assert password == password_of(session_id)
        server.kill()
        client.stop()  # it cannot close its session now, and would take it back from the other client
        client.close()
        server.restart()
        with RawClient(server.port, session_id=session_id, password=password) as again:
            assert again.session.session_id == session_id
            assert again.error_codes(GetData(1, "/mine", False)) == [0]
        assert server.stop() in (0, None)
        server.serve()
        reader = connected(server)
        assert sum(name.startswith("n-") for name in reader.get_children("/")) == 50
        reader.stop()
        reader.close()


def test_a_second_server_on_the_same_data_is_rejected(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    first = TxnSnapLog.open(tmp_path)
    try:
        assert main(["serve", "--port", "0", "--data", str(tmp_path)]) == 5
    finally:
        first.close()
    assert "in use" in capsys.readouterr().err


# --- signals


@pytest.mark.processes
@pytest.mark.parametrize("ending", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_ends_the_server_cleanly_as_soon_as_it_is_ready(ending: signal.Signals) -> None:
    with serve() as server:
        os.kill(server.pid, ending)
        assert server.ended_within(10)
        assert server.stop() == 0


@pytest.mark.parametrize("step", ["_Server", "_end_at_signal"])
def test_ctrl_c_during_the_start_ends_the_server_without_an_error(step: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupt(*_arguments: object, **_keywords: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(f"coordination.server.main.{step}", interrupt)
    assert main(["serve", "--in-memory", "--port", "0"]) == 0
