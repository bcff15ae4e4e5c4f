"""Kills the coordination server at random moments under load, and checks every acknowledged write after the restart.

    python -m pytest tests/recovery/test_kill.py                                  8 kills
    RECOVERY_KILLS=200 RECOVERY_SEED=7 python -m pytest tests/recovery/test_kill.py

* No acknowledged write is lost. After the restart it is in the tree and in the log, with the zxid of its reply.
* No zxid is used twice. Writes after a restart have higher zxids than all acknowledged ones, and the log has no gap.
* Unacknowledged writes keep their client's order: if one took effect, all earlier ones did too.
* Sessions survive with their ephemerals and passwords. A closed session stays closed, without ephemerals.
* A multi takes effect completely or not at all. Sequence numbers are never used twice.

In every second test the txn log has a separate directory.
"""

import os
import random
import select
import shutil
import socket
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from coordination.storage.txn_snap_log import TxnSnapLog
from coordination.testing.raw_client import create
from coordination.tree import txn
from coordination.tree.data_tree import DataTree
from coordination.tree.txn import CreateTtlTxn, CreateTxn, MultiTxn
from coordination.wire import opcodes, replies
from coordination.wire.client_connection import ClientConnection, Event, Reply
from coordination.wire.records import OPEN_ACL, ConnectRequest, ConnectResponse
from coordination.wire.requests import CloseSession, CreateTtl, GetData, Multi, Request
from tests.coordination.forked_server import ForkedServer
from tests.coordination.tree.invariants import check_invariants

KILLS = int(os.environ.get("RECOVERY_KILLS", "8"))
SEED = int(os.environ.get("RECOVERY_SEED", "0")) or random.SystemRandom().randrange(1, 1 << 32)
WINDOW = 16
SESSION_TIMEOUT_MS = 60_000
TTL_MS = 3_600_000
BESIDE = "-beside"
NO_NODE = -101

# The kills are split over several tests, so that none is long and each still restarts on the same directory.
KILLS_EACH = 4 if KILLS <= 20 else 25
pytestmark = [pytest.mark.processes, pytest.mark.timeout(30 + KILLS_EACH * 12)]


class Session:
    """A ZooKeeper session on a blocking socket, which can be resumed on a new connection."""

    def __init__(self) -> None:
        self.id = 0
        self.password = bytes(16)
        self.sock = socket.socket()
        self.protocol = ClientConnection()

    def connect(self, port: int) -> bool:
        """Open the session, or resume it on a new connection. Return False if it has expired."""
        self.sock.close()
        self.sock = socket.create_connection(("127.0.0.1", port), 30)
        self.protocol = ClientConnection()
        hello = ConnectRequest(0, 0, SESSION_TIMEOUT_MS, self.id, self.password)
        self.sock.sendall(self.protocol.connect(hello))
        (response,) = self.receive()
        assert isinstance(response, ConnectResponse)
        if response.timeout_ms <= 0:
            self.sock.close()
            return False
        assert self.id in (0, response.session_id)
        self.id, self.password = response.session_id, response.password
        return True

    def receive(self) -> list[Event]:
        """Return the next events, waiting for at least one. Raise `ConnectionError` if the server has died."""
        events: list[Event] = []
        while not events:
            data = self.sock.recv(65536)
            if not data:
                raise ConnectionResetError
            events = self.protocol.receive_data(data)
        return events

    def call(self, request: Request) -> Reply:
        self.sock.sendall(self.protocol.request(request))
        (reply,) = self.receive()
        assert isinstance(reply, Reply)
        return reply


PLAIN, TTL, IN_MULTI = "plain", "ttl", "in multi"
KINDS = (PLAIN, PLAIN, TTL, IN_MULTI)
MULTI_PATHS = f"/w{KINDS.index(IN_MULTI)}-"


@dataclass
class Writer:
    """A client that creates /w<number>-<n> in order, with WINDOW requests in flight."""

    number: int
    session: Session = field(default_factory=Session)
    sent: int = 0
    acked: int = 0

    @property
    def kind(self) -> str:
        return KINDS[self.number]

    def request(self, n: int) -> Request:
        path, data = self.path(n), b"%d" % n
        if self.kind == TTL:
            return CreateTtl(0, path, data, OPEN_ACL, opcodes.PERSISTENT_WITH_TTL, TTL_MS)
        if self.kind == IN_MULTI:  # the znode and a sibling
            return Multi(0, [create(path, data), create(path + BESIDE, data)])
        return create(path, data)

    def path(self, n: int) -> str:
        return f"/w{self.number}-{n:06}"

    def send(self, count: int) -> None:
        numbers = range(self.sent, self.sent + count)
        requests = b"".join(self.session.protocol.request(self.request(n), context=n) for n in numbers)
        self.sent += count
        self.session.sock.sendall(requests)


class History:
    """Records the acknowledged writes by zxid, and checks the server's files against them."""

    def __init__(self) -> None:
        self.path_of: dict[int, str] = {}
        self.highest = 0

    def acknowledged(self, zxid: int, path: str) -> None:
        assert zxid not in self.path_of, f"zxid 0x{zxid:x} was given to {self.path_of.get(zxid)} and to {path}"
        self.path_of[zxid] = path
        self.highest = max(self.highest, zxid)

    def check_files(self, data: Path, logs: Path, scratch: Path) -> DataTree:
        """Replay a copy of the killed server's files, check for lost writes and gaps in zxids, and return the tree."""
        for directory in {data, logs}:
            shutil.copytree(directory / "version-2", scratch / directory.name / "version-2")
        store = TxnSnapLog.open(scratch / data.name, scratch / logs.name)
        tree = DataTree()
        with store.restore() as restored:
            assert restored.passed_over == [], "a snapshot gets its name only when it is whole"
            if restored.snapshot is not None:
                tree.load(restored.snapshot.acls, restored.snapshot.nodes(), restored.snapshot.zxid)
            for _, payload in restored.txns():
                tree.apply(*txn.decode_entry(payload)[:2], [])
        previous = 0
        logged: dict[int, str] = {}
        for zxid, payload in store.log.read():
            assert zxid == previous + 1, f"zxid 0x{zxid:x} follows 0x{previous:x}"
            previous = zxid
            body = txn.decode_entry(payload)[1]
            if isinstance(body, (CreateTxn, CreateTtlTxn)):
                logged[zxid] = body.path
            elif isinstance(body, MultiTxn):
                first = body.parts[0][1]
                assert isinstance(first, CreateTxn)
                logged[zxid] = first.path
        for zxid, path in self.path_of.items():
            assert logged.get(zxid) == path, f"{path}, acknowledged with zxid 0x{zxid:x}, is not in the log"
        store.close()
        shutil.rmtree(scratch)
        check_invariants(tree)
        for zxid, path in self.path_of.items():
            assert tree.nodes[path].czxid == zxid
        beside = {path.removesuffix(BESIDE) for path in tree.nodes if path.endswith(BESIDE)}
        both = {path for path in tree.nodes if path.startswith(MULTI_PATHS) and not path.endswith(BESIDE)}
        assert both == beside, f"half of a multi: {both ^ beside}"
        return tree


def load_until(writers: list[Writer], history: History, acks: int) -> None:
    """Keep WINDOW requests of every writer in flight until `acks` replies have arrived."""
    poll = select.poll()
    by_fd = {writer.session.sock.fileno(): writer for writer in writers}
    for fd in by_fd:
        poll.register(fd, select.POLLIN)
    for writer in writers:
        writer.send(WINDOW)
    while acks > 0:
        for fd, _ in poll.poll(30_000):
            writer = by_fd[fd]
            acks -= take_replies(writer, history, refill=True)


def take_replies(writer: Writer, history: History, *, refill: bool) -> int:
    replies = writer.session.receive()
    for reply in replies:
        assert isinstance(reply, Reply)
        assert reply.err == 0, f"{writer.path(reply.context)}: error {reply.err}"
        assert reply.context == writer.acked, "replies come in the order of the requests"
        history.acknowledged(reply.zxid, writer.path(reply.context))
        writer.acked += 1
    if refill:
        writer.send(len(replies))
    return len(replies)


def take_what_arrived(writer: Writer, history: History) -> None:
    """Read the replies that the server sent before it was killed."""
    try:
        while True:
            take_replies(writer, history, refill=False)
    except ConnectionError:
        writer.session.sock.close()


def resume(writer: Writer, port: int, tree: DataTree) -> None:
    """Resume the writer's session, and check that the unacknowledged writes that took effect form a prefix."""
    assert writer.session.connect(port), "a live session was not taken back"
    there = [writer.path(n) in tree.nodes for n in range(writer.acked, writer.sent)]
    assert there == sorted(there, reverse=True), f"writer {writer.number}: a later write is there and an earlier is not"
    writer.sent = writer.acked = writer.acked + sum(there)
    assert writer.session.call(GetData(0, writer.path(writer.sent), False)).err == NO_NODE


@pytest.mark.parametrize("part", range(-(-KILLS // KILLS_EACH)))
def test_kill_at_random_moments(tmp_path: Path, part: int) -> None:
    print(f"seed {SEED}: again with RECOVERY_SEED={SEED} RECOVERY_KILLS={KILLS}")
    rng = random.Random(SEED + part)
    config = tmp_path / "zoo.cfg"
    data = tmp_path / "data"
    logs = tmp_path / "logs" if part % 2 else data
    directories = f"dataDir={data}\ndataLogDir={logs}\n"
    config.write_text(f"maxClientCnxns=0\nsnapCount=150\npreAllocSize=16\nextendedTypesEnabled=true\n{directories}")
    history = History()
    writers = [Writer(number) for number in range(len(KINDS))]
    keeper = Session()  # a session with ephemerals that lives through every kill
    kept: list[str] = []
    closed: list[tuple[Session, str]] = []
    numbers: list[int] = []
    server = ForkedServer(None, tmp_path / "output", ["--config", str(config), "--log-level", "warning"])
    server.options.remove("--in-memory")
    try:
        server.serve()
        for session in (keeper, *(writer.session for writer in writers)):
            assert session.connect(server.port)
        for kill in range(KILLS_EACH):
            path = f"/kept-{kill}"
            reply = keeper.call(create(path, flags=opcodes.EPHEMERAL))
            assert reply.err == 0
            assert reply.zxid > history.highest, "a zxid from before the restart was used again"
            history.acknowledged(reply.zxid, path)
            kept.append(path)
            reply = keeper.call(create("/seq-", flags=opcodes.PERSISTENT_SEQUENTIAL))
            assert reply.err == 0
            sequential = reply.decode(replies.path)
            history.acknowledged(reply.zxid, sequential)
            numbers.append(int(sequential.removeprefix("/seq-")))
            assert numbers == sorted(set(numbers)), "a number was given twice"
            closed.append(short_session(server, kill, history))
            load_until(writers, history, rng.randrange(1, 400))
            server.kill()
            for writer in writers:
                take_what_arrived(writer, history)
            keeper.sock.close()
            tree = history.check_files(data, logs, tmp_path / "copy")
            assert set(tree.ephemerals.get(keeper.id, ())) == set(kept)
            server.serve()
            assert keeper.connect(server.port), "the keeper's session was not taken back"
            for path in (kept[0], kept[-1]):
                assert keeper.call(GetData(0, path, False)).err == 0
            for session, gone in closed[-3:]:
                assert keeper.call(GetData(0, gone, False)).err == NO_NODE
                assert not session.connect(server.port), "a closed session came back"
            for writer in writers:
                resume(writer, server.port, tree)
        for session in (keeper, *(writer.session for writer in writers)):
            session.sock.close()
        assert len(history.path_of) > KILLS_EACH * 2
        print(f"{KILLS_EACH} kills, {len(history.path_of)} acknowledged writes, highest zxid 0x{history.highest:x}")
    finally:
        server.kill()
        print(server.output.read_text())  # warnings and errors only


def short_session(server: ForkedServer, kill: int, history: History) -> tuple[Session, str]:
    """Open a session, create an ephemeral znode, and close the session. Return the session and the znode's path."""
    session, path = Session(), f"/short-{kill}"
    assert session.connect(server.port)
    assert session.call(create(path, flags=opcodes.EPHEMERAL)).err == 0
    reply = session.call(CloseSession(0))
    assert reply.err == 0
    history.highest = max(history.highest, reply.zxid)
    session.sock.close()
    return session, path
