"""A server that runs out of disk, CPU time or file descriptors either recovers or exits with no acknowledged write
lost.
"""

import errno
import json
import os
import resource
import select
import signal
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest
import trio
from kazoo.client import KazooClient
from kazoo.exceptions import KazooException

from coordination.processors.context import Settings
from coordination.processors.pipeline import Pipeline
from coordination.server.server_log import LINES_PER_S_MAX, ServerLog
from coordination.server.server_stats import StorageStats
from coordination.server.snapshots_and_recovery import recover
from coordination.storage.txn_snap_log import TxnSnapLog
from coordination.testing.raw_client import RawClient
from coordination.testing.server import Server
from coordination.wire import opcodes, requests
from coordination.wire.records import ConnectRequest
from coordination.wire.replies import decode_header, frame

from .conftest import assert_unharmed, create, plain, rss_bytes, server_log

pytestmark = [pytest.mark.processes, pytest.mark.usefixtures("room_for_descriptors")]

# --- the disk

HANGING_DISK = """
import os, sys
from coordination.server import group_commit
from coordination.server import server_loop
from coordination.storage import txn_log
hang, gate, sync = sys.argv[1], sys.argv[2], txn_log.datasync
server_loop.QUEUED_BYTES_MAX = 4 << 20
# The sync runs in the thread, from the second one on.
group_commit.INLINE_BATCHES_MIN, group_commit.TO_THREAD_ABOVE_US, group_commit.TO_INLINE_BELOW_US = 1, 0.0, 0.0

def hanging(fd):
    if os.path.exists(hang):
        open(gate).close()  # until somebody opens the other end
    sync(fd)

txn_log.datasync = hanging
from coordination.__main__ import main
sys.exit(main(sys.argv[3:]))
"""


@pytest.mark.long
def test_a_disk_that_hangs_does_not_fill_the_memory(tmp_path: Path) -> None:
    hang, gate = tmp_path / "hang", tmp_path / "gate"
    os.mkfifo(gate)
    config = tmp_path / "zoo.cfg"
    config.write_text("maxClientCnxns=0\n")
    running = Server(tmp_path / "data", tmp_path / "out", ["--config", str(config)])
    running.command[2:4] = ["-c", HANGING_DISK, str(hang), str(gate)]
    running.serve()
    try:
        with RawClient(running.port, 60_000) as other, ExitStack() as stack:
            create(other, "/a")
            create(other, "/b")
            crowd = [stack.enter_context(RawClient(running.port, 60_000)) for _ in range(6)]
            before = rss_bytes(running)
            hang.touch()
            write = requests.encode(requests.SetData(1, "/a", b"x" * 500_000, -1)) * 20
            left = {client.sock.fileno(): (client.sock, memoryview(write)) for client in crowd}
            poll = select.poll()
            for fd, (sock, _) in left.items():
                sock.setblocking(False)
                poll.register(fd, select.POLLOUT)
            while ready := poll.poll(1000):  # until the server stops reading from all clients
                for fd, _ in ready:
                    sock, rest = left[fd]
                    left[fd] = sock, rest[sock.send(rest) :]
                    if not left[fd][1]:
                        poll.unregister(fd)
            assert rss_bytes(running) - before < 40 << 20  # of 60 MB; the rest is in sockets or not yet sent
            hang.unlink()
            gate.open("wb").close()
            for client in crowd:
                client.sock.setblocking(True)
                client.sock.settimeout(20)
                threading.Thread(target=client.sock.sendall, args=[left[client.sock.fileno()][1]]).start()
            for client in crowd:
                for _ in range(20):
                    answer = client.frame()
                    assert answer is not None
                    assert decode_header(answer, 0, len(answer))[0].err == 0
            assert_unharmed(other)
    finally:
        running.stop()


# --- CPU time

CROWDED = """
import sys
from coordination.server import server_loop
from coordination.server import client_port
from coordination.server import client_sockets
client_sockets.READY_MAX = server_loop.READY_MAX = 10
server_loop.TURNS_MS = 0
if sys.argv.pop(1) == "never done":
    client_port.FairQueue.__bool__ = lambda self: True
from coordination.__main__ import main
sys.exit(main(sys.argv[1:]))
"""


@contextmanager
def crowded(tmp_path: Path, how: str) -> Iterator[Server]:
    """Run a server with lowered limits, so that a hundred clients load it like ten thousand."""
    config = tmp_path / "zoo.cfg"
    config.write_text("maxClientCnxns=0\n")
    running = Server(None, tmp_path / "out", ["--config", str(config)])
    running.command[2:4] = ["-c", CROWDED, how]
    running.serve()
    try:
        yield running
    finally:
        running.stop()


def test_sessions_with_unread_requests_survive_a_suspended_server(tmp_path: Path) -> None:
    ping = requests.encode(requests.Ping(opcodes.XID_PING))
    timeout_ms = 4000  # the first client sends nothing until the last one has connected
    with crowded(tmp_path, "at times done") as running, ExitStack() as stack:
        clients = [stack.enter_context(RawClient(running.port, timeout_ms)) for _ in range(100)]
        os.kill(running.pid, signal.SIGSTOP)
        for client in reversed(clients):  # the sessions that expire first are polled last
            client.sock.sendall(ping)
        time.sleep(timeout_ms / 1000 + 0.1)  # not for synchronisation: this is how long the server is suspended
        os.kill(running.pid, signal.SIGCONT)
        assert [client.frame() is not None for client in clients] == [True] * len(clients)
        assert "session_expired" not in [line["event"] for line in server_log(running)]


@pytest.mark.long
def test_sessions_expire_in_time_on_a_busy_server(tmp_path: Path) -> None:
    with crowded(tmp_path, "never done") as running:
        for _ in range(3):
            with RawClient(running.port, 200) as silent:
                assert silent.session is not None
                assert silent.frame() is None


# --- descriptors


def test_more_connections_than_descriptors(abused: Server) -> None:
    """The descriptor limit is lowered below the number of open descriptors, and later restored."""
    soft, hard = resource.prlimit(abused.pid, resource.RLIMIT_NOFILE)
    with RawClient(abused.port) as other, ExitStack() as stack:
        lines = len(server_log(abused))
        resource.prlimit(abused.pid, resource.RLIMIT_NOFILE, (3, hard))
        try:
            sock = plain(abused, stack)
            sock.sendall(frame(ConnectRequest(0, 0, 10_000, 0, bytes(16), read_only=False).encode()))
            for _ in range(2):  # by the second round trip, the server has tried to accept the connection
                assert_unharmed(other)
            told = [line["reason"] for line in server_log(abused)[lines:] if line["event"] == "connection_refused"]
            assert os.strerror(errno.EMFILE) in told
        finally:
            resource.prlimit(abused.pid, resource.RLIMIT_NOFILE, (soft, hard))
        assert len(sock.recv(100)) == 41


def test_some_descriptors_are_reserved_for_the_server(tmp_path: Path) -> None:
    """When descriptors run low, the server rejects connections but can still write its log and snapshots."""
    config = tmp_path / "zoo.cfg"
    config.write_text("maxClientCnxns=0\nsnapCount=20\n")
    limit = "import resource, runpy, sys; resource.setrlimit(resource.RLIMIT_NOFILE, (100, 100)); "
    running = Server(tmp_path / "data", tmp_path / "out", ["--config", str(config)])
    running.command[2:4] = ["-c", limit + "runpy.run_module('coordination', run_name='__main__', alter_sys=True)"]
    running.serve()
    try:
        with RawClient(running.port) as other, ExitStack() as stack:
            for _ in range(150):
                plain(running, stack)
            for n in range(5000):
                create(other, f"/n{n}")
                if n >= 100 and len(list((tmp_path / "data/version-2").glob("snapshot.*"))) > 1:
                    break
            else:
                pytest.fail("no snapshot was written")
            assert_unharmed(other)
        told = [line for line in server_log(running) if line["event"] == "connection_refused"]
        assert "ulimit" in told[0]["reason"]
        assert len(told) < 3 * LINES_PER_S_MAX
    finally:
        running.stop()


EXIT_STORAGE = 5
VALUE = b"v" * 20_000
# Runs `serve` with an injected fault: the txn log's sync or the snapshot's write fails after a given number of calls.
CHILD = """
import os, sys
from coordination.storage import snapshot, txn_log
what, number, after = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
calls = [0]

def failing(real):
    def call(*args):
        calls[0] += 1
        if calls[0] > after:
            raise OSError(number, os.strerror(number))
        return real(*args)
    return call

if what == "sync":
    txn_log.datasync = failing(txn_log.datasync)
else:
    snapshot.adler32 = failing(snapshot.adler32)
from coordination.__main__ import main
sys.exit(main(sys.argv[4:]))
"""


def faulty(server: Server, what: str, number: int, after: int) -> None:
    serving = server.command[server.command.index("serve") :]
    server.command = [sys.executable, "-c", CHILD, what, str(number), str(after), *serving]


def events(log: Path) -> list[dict[str, Any]]:
    return [json.loads(line) for line in log.read_text().splitlines()]


def write_until_it_ends(connect: str, most: int) -> tuple[list[int], int]:
    """Create up to `most` znodes.

    Return the numbers of the acknowledged ones, and the number of the first that was not.
    """
    client = KazooClient(connect, timeout=5, connection_retry=None, command_retry=None)
    client.start(10)
    acknowledged: list[int] = []
    try:
        client.create("/n")
        for number in range(most):
            try:
                client.create(f"/n/{number}", VALUE)
            except KazooException:
                return acknowledged, number
            acknowledged.append(number)
        return acknowledged, most
    finally:
        client.stop()
        client.close()


def found_after_a_restart(data: Path) -> list[int]:
    """Run the server's recovery on the directory, and return the numbers of the writes that survived."""
    pipeline, store = Pipeline(Settings(), 0), TxnSnapLog.open(data)

    async def start() -> None:
        recover(pipeline, store, ServerLog("off"), StorageStats())

    trio.run(start)
    store.close()
    names = sorted(map(int, pipeline.tree.get("/n").children or ()))
    assert all(pipeline.tree.get(f"/n/{name}").data == VALUE for name in names)
    return names


def limited(command: list[str], file_bytes_max: int) -> list[str]:
    """Wrap `command` so that it runs with a file size limit. A write beyond the limit fails as on a full disk."""
    code = (
        "import os, resource, sys; n = int(sys.argv[1]); "
        "resource.setrlimit(resource.RLIMIT_FSIZE, (n, n)); os.execv(sys.argv[2], sys.argv[2:])"
    )
    return [sys.executable, "-c", code, str(file_bytes_max), *command]


def test_a_full_disk_ends_the_server_and_acknowledged_writes_survive(tmp_path: Path) -> None:
    log = tmp_path / "log"
    server = Server(tmp_path / "data", tmp_path / "output", ["--log-file", str(log)])
    server.command = limited(server.command, 400_000)
    try:
        server.serve()
        acknowledged, rejected = write_until_it_ends(server.connect, 100)
        assert 5 < len(acknowledged) < 25
        assert acknowledged == list(range(rejected))
        assert server.ended_within(10)
    finally:
        status = server.stop()
    assert status == EXIT_STORAGE
    assert "Traceback" not in server.output.read_text()
    last = events(log)[-1]
    assert (last["event"], last["level"]) == ("log_write_failed", "error")
    assert "File too large" in last["what"]
    assert "nothing acknowledged is lost" in last["what"]
    assert "then restart the server" in last["what"]
    names = found_after_a_restart(tmp_path / "data")
    assert names == acknowledged  # the partial write was never acknowledged, and is gone


def test_after_a_failed_sync_no_write_is_acknowledged(tmp_path: Path) -> None:
    log = tmp_path / "log"
    server = Server(tmp_path / "data", tmp_path / "output", ["--log-file", str(log)])
    faulty(server, "sync", errno.EIO, 7)
    try:
        server.serve()
        acknowledged, rejected = write_until_it_ends(server.connect, 100)
        assert acknowledged == list(range(rejected))
        assert 1 <= rejected <= 7
        assert server.ended_within(10)
    finally:
        status = server.stop()
    assert status == EXIT_STORAGE
    last = events(log)[-1]
    assert last["event"] == "log_write_failed"
    assert os.strerror(errno.EIO) in last["what"]
    names = found_after_a_restart(tmp_path / "data")
    # Acknowledged writes must survive. The write whose sync failed may or may not.
    assert set(acknowledged) <= set(names) <= {*acknowledged, rejected}


def test_a_failed_snapshot_does_not_stop_the_server(tmp_path: Path) -> None:
    log, config = tmp_path / "log", tmp_path / "zoo.cfg"
    config.write_text("snapCount=10\n")
    server = Server(tmp_path / "data", tmp_path / "output", ["--log-file", str(log), "--config", str(config)])
    faulty(server, "snapshot", errno.ENOSPC, 5)  # the first five calls write snapshot.0
    try:
        server.serve()
        acknowledged, rejected = write_until_it_ends(server.connect, 45)
        assert rejected == 45
        assert server.is_running
    finally:
        status = server.stop()
    assert status == 0
    failed = [line for line in events(log) if line["event"] == "snapshot_failed"]
    assert failed
    assert failed[0]["level"] == "error"
    assert "The log still holds everything" in failed[0]["what"]
    assert found_after_a_restart(tmp_path / "data") == acknowledged
