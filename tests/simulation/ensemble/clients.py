"""The clients of a history without brokers: some that check every reply and watch event, and contenders for a lock."""

import itertools
import re
from collections.abc import Iterator
from contextlib import suppress
from typing import NamedTuple

import trio

import coordination
from coordination.errors import SessionExpiredError
from coordination.recipes import Lock
from coordination.recipes.base import in_order
from coordination.testing.raw_client import create
from coordination.tree.txn import HEADER, ErrorTxn, decode_entry
from coordination.wire import opcodes, replies, requests
from coordination.wire.client_connection import ClientConnection, Reply
from coordination.wire.records import ConnectRequest, ConnectResponse
from coordination.wire.replies import WatcherEvent
from coordination.wire.requests import GetChildren2, GetData, Request, SetData
from tests.simulation.system.kernel import Process, kernel
from tests.simulation.system.network import Socket

from .commits import Znode
from .service import CLIENT_PORT, Service, ip_of

SESSION_S = 1.5
REPLY_WITHIN_S = SESSION_S / 2
RETRY_S = 0.05
MOVE_CHANCE = 0.04
PARENT, LOCK = "/parent", "/lock"
PATHS = ("/a", "/b", PARENT, f"{PARENT}/c", f"{PARENT}/d")
READS = (GetData, GetChildren2, requests.Sync, requests.SetWatches)
_serials = itertools.count()
_SERIAL = re.compile(rb"<serial (\d+)>")


class Watch(NamedTuple):
    kind: type[GetData | GetChildren2]
    path: str

    def version_of(self, znode: Znode | None) -> int | None:
        """Return the zxid whose change must trigger this watch."""
        return znode and (znode.stat.mzxid if self.kind is GetData else znode.stat.pzxid)


class Client(Process):
    """A client that sends batches of random requests, and moves between the servers. It checks these invariants:

    * The zxid of a reply is committed, and never lower than that of an earlier reply.
    * A read returns exactly the znode that its zxid stands for, and the reply to a write names that write's txn.
    * The reply to a `sync` includes every txn that had committed when it was sent.
    * No reply shows a state in which a watched znode has changed, until the watch event has arrived.
    * The writes of a session commit in the order in which they were sent, even through different servers.

    Attributes:
        is_writing: If False, the client only reads, and stays with its server.
        move_chance: The chance that the client moves to another server right after it has sent a batch.
        planned: Requests to send with the next batch.
        answered_s: When the latest request that has been answered was sent.
    """

    def __init__(self, service: Service, name: str, pause_s: float) -> None:
        super().__init__(name, name)
        self.is_writing = True
        self.move_chance = MOVE_CHANCE
        self.planned: list[Request] = []
        self.answered_s = 0.0
        self.session: ConnectResponse | None = None
        self._service, self._commits, self._random = service, service.commits, kernel.random
        self._pause_s = pause_s
        self._socket: Socket | None = None
        self._wire = ClientConnection()
        self._last_zxid = 0
        self._watches: dict[Watch, int | None] = {}
        self._is_waiting = False
        self._due_s = kernel.now
        self._committed_serial = 0
        self._commits.listeners.append(self._check_order)

    def step(self) -> float:
        try:
            self._receive()
            if kernel.now >= self._due_s:
                self._act()
        except OSError:
            self._disconnect()
        return max(0.001, self._due_s - kernel.now)

    # --- sending

    def _act(self) -> None:
        if self._socket is None:
            self._connect()
        elif self._is_waiting:
            raise TimeoutError
        else:
            self._send(*self.planned, *(each for _ in range(self._random.randint(1, 3)) for each in self._choose()))
            self.planned.clear()
            if self.is_writing and self._random.random() < self.move_chance:
                self._disconnect(retry_s=0)  # the requests race with those of the next connection

    def _connect(self) -> None:
        self._socket, self._wire = Socket(), ClientConnection()
        self._socket.wake_reader = self.wake
        self._socket.connect_ex((ip_of(self._random.choice(list(self._service.servers))), CLIENT_PORT))
        self._socket.getpeername()
        session_id, password = (self.session.session_id, self.session.password) if self.session else (0, bytes(16))
        request = ConnectRequest(0, self._last_zxid, int(SESSION_S * 1000), session_id, password)
        self._socket.send(self._wire.connect(request))
        data, children = ([each.path for each in self._watches if each.kind is kind] for kind in READS[:2])
        self._send(requests.SetWatches(0, opcodes.SET_WATCHES, self._last_zxid, data, [], children))

    def _disconnect(self, retry_s: float = RETRY_S) -> None:
        self._socket.close()
        self._socket, self._due_s = None, kernel.now + retry_s

    def _send(self, *batch: Request) -> None:
        self._is_waiting, self._due_s = True, kernel.now + REPLY_WITHIN_S
        context = kernel.now, self._commits.tree.last_zxid
        self._socket.send(b"".join(self._wire.request(request, context) for request in batch))

    def _choose(self) -> Iterator[Request]:
        rng = self._random
        path, value = rng.choice(PATHS), b"<serial %d>" % next(_serials) * rng.choice((1, 1, 1, 40))
        read = rng.choice((GetData, GetData, GetChildren2))(0, path, watch=rng.random() < 0.5)
        sequential = create(f"{PARENT}/s-", value, opcodes.EPHEMERAL_SEQUENTIAL)
        match rng.randrange(12) if self.is_writing else 0:
            case 0 | 1:
                yield read
            case 2 | 3:
                yield from (requests.Sync(0, path), read)
            case 4 | 5 | 6:
                yield SetData(0, path, value, -1)
            case 7 | 8:
                yield create(path, value, opcodes.EPHEMERAL if path.count("/") > 1 and rng.random() < 0.5 else 0)
            case 9:
                children = self._commits.tree.nodes[PARENT].children if PARENT in self._commits.tree.nodes else None
                yield requests.Delete(0, rng.choice([path, *(f"{PARENT}/{name}" for name in children or ())]), -1)
            case 10:
                yield requests.Multi(0, [SetData(0, "/a", value, -1), sequential, SetData(0, path, value, -1)])
            case 11:
                yield requests.CloseSession(0) if rng.random() < 0.1 else sequential

    # --- receiving

    def _receive(self) -> None:
        while self._socket is not None and self._socket.is_readable:
            if not (data := self._socket.recv(1 << 20)):
                raise ConnectionError
            for event in self._wire.receive_data(data):
                if isinstance(event, Reply):
                    self._check_reply(event)
                elif isinstance(event, WatcherEvent):
                    self._trigger(event)
                elif event.timeout_ms:
                    self.session = event
                else:
                    kernel.note(self.name, "has lost its session")
                    self.session = None
                    self._watches.clear()
                    raise ConnectionError
            if self._is_waiting and not self._wire.unanswered():
                pause_s = self._random.expovariate(1 / self._pause_s) if self.is_writing else SESSION_S
                self._is_waiting, self._due_s = False, kernel.now + min(pause_s, SESSION_S / 4)

    def _trigger(self, event: WatcherEvent) -> None:
        if event.type != opcodes.EVENT_CHILDREN_CHANGED:
            self._watches.pop(Watch(GetData, event.path), None)
        if event.type in (opcodes.EVENT_CHILDREN_CHANGED, opcodes.EVENT_DELETED):
            self._watches.pop(Watch(GetChildren2, event.path), None)

    def _check_reply(self, reply: Reply) -> None:
        request, zxid, commits = reply.request, reply.zxid, self._commits
        if reply.err == SessionExpiredError.code:
            return
        self.answered_s, committed_before = reply.context
        problem = ""
        if zxid < self._last_zxid:
            problem = f"it has already seen {self._last_zxid:#x}"
        elif not commits.is_committed(commits.last_txn(zxid)):
            problem = "that is not committed"
        elif isinstance(request, requests.Sync) and zxid < committed_before:
            problem = f"{committed_before:#x} had committed before it was sent"
        elif isinstance(request, GetData | GetChildren2):
            problem = self._problem_of_read(reply)
        elif not isinstance(request, READS):
            problem = self._problem_of_write(reply)
        for watch, version in self._watches.items():
            if watch.version_of(commits.at(watch.path, commits.last_txn(zxid))) != version:
                problem = problem or f"it has had no event for its {watch.kind.__name__} watch on {watch.path}"
        if problem:
            kernel.fail(
                f"{self._socket.remote.process.name} answers the {type(request).__name__} of {self.name} "
                f"with the zxid {zxid:#x}, but {problem}"
            )
        self._last_zxid = zxid

    def _check_order(self, _paths: list[str]) -> None:
        zxid = self._commits.tree.last_zxid
        payload = self._commits.payloads[zxid]
        is_own = self.session is not None and HEADER.unpack_from(payload)[0] == self.session.session_id
        if is_own and (match := _SERIAL.search(payload)):
            if (serial := int(match[1])) < self._committed_serial:
                kernel.fail(f"the txn {zxid:#x} commits a write of {self.name} after a later one")
            self._committed_serial = serial

    def _problem_of_read(self, reply: Reply) -> str:
        request, is_data = reply.request, isinstance(reply.request, GetData)
        znode = self._commits.at(request.path, self._commits.last_txn(reply.zxid))
        expected = znode and (znode.data if is_data else znode.children, znode.stat)
        actual = None if reply.err else reply.decode(replies.data if is_data else replies.children_and_stat)
        if actual and not is_data:
            actual[0].sort()
        if request.watch and actual:
            watch = Watch(type(request), request.path)
            self._watches.setdefault(watch, watch.version_of(znode))
        return "" if actual == expected else f"{request.path} was then {expected}, not {actual}"

    def _problem_of_write(self, reply: Reply) -> str:
        request, payload = reply.request, self._commits.payloads[reply.zxid]
        header, body, _ = decode_entry(payload)
        is_own = header.client_id == self.session.session_id and reply.err == getattr(body, "code", 0)
        if isinstance(request, requests.CloseSession):
            self._watches.clear()
        if is_own and (type(body) is ErrorTxn or getattr(request, "data", b"") in payload):
            return ""
        return f"that txn is {header} {body}"


async def contend_for_lock(service: Service) -> None:
    """Take and release a lock with the real client and recipe, for ever. Check that no other contender precedes."""
    while True:
        with suppress(coordination.NotConnectedError, coordination.SessionExpiredError):
            async with coordination.connect(service.address, session_timeout_ms=int(SESSION_S * 1000)) as zk:
                while True:
                    async with Lock(zk, LOCK) as lock:
                        queue = in_order(list(service.commits.tree.nodes[LOCK].children))
                        if lock.id.rpartition("/")[2] in queue[1:]:
                            kernel.fail(f"{kernel.current.name} holds the lock as {lock.id}, but the queue is {queue}")
                        kernel.situations["a lock is acquired"] += 1
                        await trio.sleep(kernel.random.uniform(0, SESSION_S / 2))
