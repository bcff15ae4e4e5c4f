"""Misbehaving clients cannot starve other clients or exhaust the server's memory.

`ABUSE_SIZE=1 pytest tests/coordination/server/test_abuse.py` runs the tests at full size: 5,000 connections and 10,000
watches.
"""

import io
import json
import os
import socket
import time
from contextlib import ExitStack, suppress

import pytest

from coordination.auth.authentication import IDENTITIES_MAX, AuthSettings, ConnectionAuth
from coordination.processors.context import Settings
from coordination.processors.pipeline import Pipeline
from coordination.server import client_sockets
from coordination.server.client_port import EXPENSIVE_NS, WAITING_MAX, FairQueue
from coordination.server.client_sockets import CONNECTIONS_MIN, Client, SendBuffers
from coordination.server.server_log import LINES_PER_S_MAX, ServerLog
from coordination.testing.raw_client import RawClient
from coordination.testing.server import Server
from coordination.tree.data_tree import DataTree
from coordination.tree.txn import CreateTxn, DeleteTxn, TxnHeader
from coordination.wire import opcodes, requests
from coordination.wire.records import OPEN_ACL, ConnectRequest
from coordination.wire.replies import WatcherEvent, frame
from tests.coordination.tree.invariants import check_invariants

from .conftest import assert_unharmed, create, plain, rss_bytes, server_log, to_the_end

SIZE = float(os.environ.get("ABUSE_SIZE", "0.04"))
CONNECTIONS = int(5000 * SIZE)
WATCHERS = int(10_000 * SIZE)
BYTES_PER_CONNECTION = 24 << 10

# --- connections


def test_silent_connections_are_closed_after_a_while(abused: Server) -> None:
    with RawClient(abused.port, 60_000) as other, ExitStack() as stack:
        before = rss_bytes(abused)
        silent = []
        for n in range(CONNECTIONS):  # send immediately, before the server's timeout closes the connection
            silent.append(plain(abused, stack))
            silent[-1].sendall((b"", b"\0", b"\0\0\0\x2c", b"\0\0\0\x2c" + bytes(20))[n % 4])
        assert_unharmed(other)
        for sock in silent:
            assert to_the_end(sock) == b""
        assert_unharmed(other)
        assert rss_bytes(abused) - before < (8 << 20) + CONNECTIONS * BYTES_PER_CONNECTION


def test_short_connections_leak_no_memory(abused: Server) -> None:
    with ExitStack() as stack:
        plain(abused, stack)  # stays at the head of the queue of connections without a session
        other = stack.enter_context(RawClient(abused.port))
        for _ in range(CONNECTIONS):
            socket.create_connection(("127.0.0.1", abused.port), 20).close()
        assert_unharmed(other)
        before = rss_bytes(abused)
        for _ in range(CONNECTIONS * 3):
            socket.create_connection(("127.0.0.1", abused.port), 20).close()
        assert_unharmed(other)
        assert rss_bytes(abused) - before < 4 << 20


# --- many watchers, many requests


def test_many_clients_watch_one_znode(abused: Server) -> None:
    with RawClient(abused.port, 60_000) as other, ExitStack() as stack:
        create(other, "/hot")
        before = rss_bytes(abused)
        watchers = [stack.enter_context(RawClient(abused.port, 60_000)) for _ in range(WATCHERS)]
        for watcher in watchers:
            assert watcher.error_codes(requests.GetData(1, "/hot", True)) == [0]
        assert_unharmed(other)
        assert other.error_codes(requests.SetData(3, "/hot", b"x", -1)) == [0]
        for watcher in watchers:
            assert isinstance(watcher.receive(), WatcherEvent)
        assert rss_bytes(abused) - before < (8 << 20) + WATCHERS * BYTES_PER_CONNECTION


def test_a_client_with_many_waiting_requests_is_read_from_again_after_a_broadcast(abused: Server) -> None:
    """The server stops reading from a client with too many queued requests, and must resume after a broadcast."""
    with RawClient(abused.port, 60_000) as writer, ExitStack() as stack:
        create(writer, "/shouted")
        for _ in range(CONNECTIONS_MIN):
            watcher = stack.enter_context(RawClient(abused.port, 60_000))
            assert watcher.error_codes(requests.AddWatch(1, "/shouted", opcodes.MODE_PERSISTENT)) == [0]
        behind = [requests.Ping(opcodes.XID_PING)] * (WAITING_MAX + 10)
        for _ in range(5):
            assert set(writer.error_codes(requests.SetData(1, "/shouted", b"", -1), *behind)) == {0}


def test_a_deferred_write_takes_effect_without_further_input(abused: Server) -> None:
    """Deferred requests are processed even if no client sends anything more."""
    with RawClient(abused.port, 60_000) as client:
        owned = [
            requests.Create(1, opcodes.CREATE, f"/owned{n}", b"", OPEN_ACL, opcodes.EPHEMERAL) for n in range(1000)
        ]
        assert client.error_codes(*owned) == [0] * 1000
        searches = [requests.GetEphemerals(1, "/none")] * 100
        for _ in range(3):
            assert client.error_codes(*searches, requests.SetData(2, "/owned1", b"", -1)) == [0] * 101
        assert client.error_codes(requests.CloseSession(1)) == [0]


# --- slow readers


def await_answer(client: RawClient) -> None:
    """Wait for the first byte of a reply without consuming it. By then the server's buffers are at their peak."""
    client.sock.recv(1, socket.MSG_PEEK)


def test_clients_that_do_not_read_replies(abused: Server) -> None:
    with RawClient(abused.port, 60_000) as other, ExitStack() as stack:
        create(other, "/large", b"x" * 500_000)
        before = rss_bytes(abused)
        ask = requests.encode(requests.GetData(1, "/large", False)) * 200
        readers = [stack.enter_context(RawClient(abused.port)) for _ in range(10)]
        for reader in readers:
            reader.sock.sendall(ask)
        for reader in readers:
            await_answer(reader)
        assert_unharmed(other)
        # The clients requested 10 x 200 x 500,000 bytes.
        assert rss_bytes(abused) - before < 60 << 20
        assert_unharmed(other)


def test_a_watcher_that_does_not_read_delays_nobody_else(abused: Server) -> None:
    path = "/" + "p" * 20_000
    with RawClient(abused.port, 60_000) as other, RawClient(abused.port, 60_000) as watcher:
        create(other, path)
        assert watcher.error_codes(requests.AddWatch(1, path, opcodes.MODE_PERSISTENT)) == [0]
        before = rss_bytes(abused)
        for _ in range(30):
            assert other.error_codes(*[requests.SetData(1, path, b"", -1)] * 100) == [0] * 100
        assert rss_bytes(abused) - before < 40 << 20  # the events total 60 MB
        assert_unharmed(other)
        assert other.error_codes(requests.Delete(1, path, -1)) == [0]
        assert watcher.session is not None
        closed = watcher.session.session_id
        told = [line["session_id"] for line in server_log(abused) if line["event"] == "slow_reader_closed"]
        assert f"0x{closed:x}" in told


def test_small_requests_with_large_replies_use_limited_memory(abused: Server) -> None:
    """A multi read can fetch the same znode thousands of times, and many connections can do so at once."""
    with RawClient(abused.port, 60_000) as other, ExitStack() as stack:
        create(other, "/larger", b"x" * 700_000)
        before = rss_bytes(abused)
        read = requests.GetData(0, "/larger", False)
        with RawClient(abused.port) as greedy:
            assert greedy.error_codes(requests.MultiRead(1, [read] * 20_000)) == []  # disconnected without a reply
        ask = requests.encode(requests.MultiRead(1, [read] * 20)) * 5
        readers = [stack.enter_context(RawClient(abused.port)) for _ in range(max(25, int(300 * SIZE)))]
        for reader in readers:
            reader.sock.sendall(ask)
        for reader in readers:
            with suppress(ConnectionError):  # the server disconnects a client with too much buffered output
                await_answer(reader)
        assert_unharmed(other)
        # The clients requested 25 x 5 x 14 MB, and the server may buffer 256 MiB.
        assert rss_bytes(abused) - before < 330 << 20
        assert_unharmed(other)
        assert other.error_codes(requests.Delete(1, "/larger", -1)) == [0]


def pipeline() -> Pipeline:
    made = Pipeline(Settings(), 1)
    made.set_clock(0, 1)
    return made


def client(of: Pipeline, key: int) -> Client:
    connection = of.opened(key, "127.0.0.1")

    class Socket:
        def fileno(self) -> int:
            return key

    return Client(Socket(), "127.0.0.1", key, connection)  # type: ignore[arg-type]


# --- the fair queue


def test_expensive_clients_wait_and_are_served_one_per_turn() -> None:
    machine, fair_queue = pipeline(), FairQueue()
    cheap, costly, full = (client(machine, key) for key in (1, 2, 3))
    full.connection.stalled = True
    assert not fair_queue.add_if_expensive(cheap, EXPENSIVE_NS - 1)
    assert fair_queue.add_if_expensive(costly, EXPENSIVE_NS)
    assert fair_queue.add_if_expensive(full, 0)
    assert not fair_queue.add_if_expensive(costly, EXPENSIVE_NS), "it is already queued"
    assert fair_queue
    assert [fair_queue.next(), fair_queue.next(), fair_queue.next()] == [costly, full, None]
    assert not fair_queue
    assert not any(each.in_fair_queue for each in (costly, full))


def test_a_session_with_unread_requests_does_not_expire() -> None:
    machine = pipeline()
    waits, silent = (machine.opened(key, "127.0.0.1") for key in (1, 2))
    for each in (waits, silent):
        machine.receive(each, frame(ConnectRequest(0, 0, 4000, 0, bytes(16)).encode()))
        machine.committed(machine.last_proposed_zxid)
    machine.set_clock(3999, 1)
    machine.touch_sessions([waits])
    machine.set_clock(5000, 1)
    machine.tick()
    assert [fact.fields["session_id"] for fact in machine.take().log_events if fact.name == "session_expired"] == [
        silent.session_id
    ]


# --- send buffers


def test_all_buffers_have_a_common_limit_and_the_longest_waiting_goes_first(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client_sockets, "ALL_BYTES_MAX", 100)
    held, machine = SendBuffers(), pipeline()
    first, second, third = (client(machine, key) for key in (1, 2, 3))
    held.keep(first, b"x" * 40, 0)
    held.keep(second, b"x" * 40, 0)
    held.keep(first, b"x" * 30, 0)  # it read a little, but has still waited longest
    held.keep(third, b"x" * 50, 0)
    gone = []
    for each in held.over_limit(third):
        gone.append(each)
        held.forget(each)
    assert gone == [first]
    held.sent(second)
    held.keep(first, b"x" * 50, 0)
    assert list(held.over_limit(first)) == []


# --- log rate limits


def test_log_events_that_clients_cause_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    now = [1000.0]
    monkeypatch.setattr(time, "time", lambda: now[0])
    stream = io.StringIO()
    told = ServerLog(stream=stream)
    for _ in range(500):
        told.write("protocol_violation", reason="x")
        told.write("serving")
    now[0] += 1
    told.write("protocol_violation", reason="y")
    told.write("protocol_violation", reason="z")
    lines = [json.loads(each) for each in stream.getvalue().splitlines()]
    violations = [each for each in lines if each["event"] == "protocol_violation"]
    assert len(lines) - len(violations) == 500
    assert len(violations) == LINES_PER_S_MAX + 2
    assert violations[-2]["suppressed"] == 500 - LINES_PER_S_MAX
    assert "suppressed" not in violations[-1]


# --- identities, lists, searches, deep trees


def test_the_identities_of_a_connection_are_limited() -> None:
    auth = ConnectionAuth(AuthSettings(), "127.0.0.1")
    verdicts = [auth.auth("digest", b"u%d:p" % number) for number in range(IDENTITIES_MAX)]
    # the connection's IP address is its first identity
    assert [each.code for each in verdicts] == [0] * (IDENTITIES_MAX - 1) + [-115]
    assert verdicts[-1].close
    assert "which is the limit" in verdicts[-1].why


def tree_of(*paths: str) -> DataTree:
    tree = DataTree()
    for zxid, path in enumerate(paths, 1):
        tree.apply(TxnHeader(0, 0, zxid, 0, opcodes.CREATE), CreateTxn(path, b"", OPEN_ACL, False, -1), [])
    return tree


@pytest.mark.parametrize("searched", [requests.GetAllChildrenNumber(2, "/none"), requests.GetEphemerals(2, "/none")])
def test_searches_count_against_the_output_limit(searched: requests.Request) -> None:
    """One read can hold 2,000 such requests. Each of them scans every znode but has a tiny reply."""
    machine = pipeline()
    connection = machine.opened(1, "127.0.0.1")
    machine.receive(connection, frame(ConnectRequest(0, 0, 10_000, 0, bytes(16)).encode()))
    machine.committed(machine.last_proposed_zxid)
    for number in range(2000):
        create = requests.Create(1, opcodes.CREATE, f"/{number}", b"", OPEN_ACL, opcodes.EPHEMERAL)
        machine.receive(connection, requests.encode(create))
        machine.committed(machine.last_proposed_zxid)
    connection.out.clear()
    machine.receive(connection, requests.encode(searched) * 2000)
    assert connection.stalled
    assert len(connection.deferred) > 1900


def test_a_deep_subtree_of_a_fuzzy_snapshot_is_dropped_without_recursion() -> None:
    paths = ["/a"]
    for _ in range(3000):
        paths.append(paths[-1] + "/x")
    tree = tree_of(*paths)
    assert tree.descendants("/a") == 3000
    tree.apply(TxnHeader(0, 0, 5000, 0, opcodes.DELETE), DeleteTxn("/a"), [])
    assert [path for path in tree.nodes if path.startswith("/a")] == []
    check_invariants(tree)
