"""A load generator for any ZooKeeper server, with so little overhead that the server is the bottleneck.

Requests are encoded in advance, and replies are counted by their lengths without being decoded. Each kind of reply is
decoded once before the measurement. An error reply is shorter than a success, so the total length reveals errors. The
generator is one process with one epoll. `null_server` measures the generator's own limit.
"""

import multiprocessing
import os
import select
import socket
import statistics
import struct
import tempfile
import time
from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import accumulate
from pathlib import Path

from coordination.testing.raw_client import RawClient, create
from coordination.wire.opcodes import EPHEMERAL, EVENT_DATA_CHANGED
from coordination.wire.records import STAT_BYTES, ConnectResponse
from coordination.wire.replies import decode_header, event, frame, reply
from coordination.wire.requests import CloseSession, Delete, GetData, Ping, SetData, Sync, encode

REPLY_HEADER_BYTES = 4 + 16
NODE_EXISTS = -110
SESSION_TIMEOUT_MS = 30_000
ANSWER_TIMEOUT_S = 30.0
IDLE_TIMEOUT_MS = 4000
NULL_LOG_BYTES = 64 << 20


class Failed(Exception):
    """The measurement is invalid, for example because the server returned an error or closed a connection."""


def connect(port: int, answer_timeout_s: float = ANSWER_TIMEOUT_S) -> RawClient:
    """Open a session and return its client. Raise `Failed` if the server rejects it."""
    client = RawClient(port, SESSION_TIMEOUT_MS, answer_timeout_s=answer_timeout_s)
    if client.session is None or client.session.timeout_ms <= 0:
        client.close()
        raise Failed("the server rejected a session")
    return client


def use_kernel_timeout(sock: socket.socket) -> None:
    """Use SO_RCVTIMEO as the socket's timeout. With Python's own timeout, each read would first call poll."""
    sock.settimeout(None)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("@ll", int(ANSWER_TIMEOUT_S), 0))


def write_znode(client: RawClient, path: str, data: bytes) -> None:
    """Create a znode, or set its value if it exists."""
    (code,) = client.error_codes(create(path, data))
    if code == NODE_EXISTS:
        (code,) = client.error_codes(SetData(0, path, data, -1))
    if code:
        raise Failed(f"cannot create {path}: error {code}")


@dataclass(frozen=True)
class Workload:
    """A cycle of encoded requests, and the length of each reply, including its four-byte length prefix."""

    name: str
    requests: tuple[bytes, ...]
    reply_bytes: tuple[int, ...]


def _path(kind: str) -> str:
    return f"/bench-{kind}"


def reads(value_bytes: int = 100) -> Workload:
    reply_bytes = REPLY_HEADER_BYTES + 4 + value_bytes + STAT_BYTES
    return Workload("get", (encode(GetData(1, _path("get"), False)),), (reply_bytes,))


def writes(value_bytes: int = 100) -> Workload:
    request = SetData(1, _path("set"), b"s" * value_bytes, -1)
    return Workload("set", (encode(request),), (REPLY_HEADER_BYTES + STAT_BYTES,))


def syncs() -> Workload:
    return Workload("sync", (encode(Sync(1, "/")),), (REPLY_HEADER_BYTES + 4 + len("/"),))


def mixed(value_bytes: int = 100, reads_per_write: int = 9) -> Workload:
    read, write = reads(value_bytes), writes(value_bytes)
    return Workload(
        "mixed",
        read.requests * reads_per_write + write.requests,
        read.reply_bytes * reads_per_write + write.reply_bytes,
    )


def churn(value_bytes: int = 100) -> Workload:
    """Return a workload that creates and deletes one ephemeral znode. It relies on order, so use a single client."""
    path = _path("churn")
    return Workload(
        "churn",
        (encode(create(path, b"c" * value_bytes, EPHEMERAL)), encode(Delete(1, path, -1))),
        (REPLY_HEADER_BYTES + 4 + len(path), REPLY_HEADER_BYTES),
    )


def prepare(port: int, value_bytes: int = 100) -> None:
    """Create the znodes that the workloads use."""
    client = connect(port)
    for kind in ("get", "set", "fan"):
        write_znode(client, _path(kind), b"v" * value_bytes)
    client.end_session()


class _PipelinedClient:
    """A client that keeps `window` requests in flight, and counts the replies by their lengths."""

    def __init__(self, client: RawClient, workload: Workload, window: int) -> None:
        self.client = client
        self.receive, self.write = client.sock.recv_into, client.sock.sendall
        self.cycle_length = len(workload.requests)
        laps = window // self.cycle_length + 2
        requests = workload.requests * laps
        self.ring = memoryview(b"".join(requests))
        self.offsets = [0, *accumulate(map(len, requests))]
        self.ends = list(accumulate(workload.reply_bytes))
        self.cycle_bytes = self.ends[-1]
        self.got_bytes = self.replies = self.sent = 0

    def send(self, count: int) -> None:
        begin = self.sent % self.cycle_length
        self.write(self.ring[self.offsets[begin] : self.offsets[begin + count]])
        self.sent += count

    def received(self, count: int) -> int:
        """Account for `count` more received bytes, and return the number of replies that they complete."""
        self.got_bytes += count
        cycles, rest = divmod(self.got_bytes, self.cycle_bytes)
        replies = cycles * self.cycle_length + (bisect_right(self.ends, rest) if rest else 0)
        new, self.replies = replies - self.replies, replies
        return new


@dataclass(frozen=True)
class Rate:
    """The result of one measurement."""

    per_second: float
    generator_busy: float
    """The generator's CPU time divided by wall time, from 0 to 1."""


def run(port: int | Sequence[int], workload: Workload, clients: int, window: int, seconds: float) -> Rate:
    """Keep `window` requests of each client in flight for `seconds`, and return the rate.

    With several ports, the clients are spread evenly over them. Raise `Failed` if a reply is an error.
    """
    ports = [port] if isinstance(port, int) else port
    pipes: dict[int, _PipelinedClient] = {}
    poll = select.epoll()
    try:
        for number in range(clients):
            client = connect(ports[number % len(ports)])
            pipes[client.sock.fileno()] = _PipelinedClient(client, workload, window)
            _check(client, workload)
            use_kernel_timeout(client.sock)
            poll.register(client.sock, select.EPOLLIN)
        buffer = bytearray(1 << 18)
        begin, busy = time.perf_counter(), time.process_time()
        end = begin + seconds
        for pipe in pipes.values():
            pipe.send(window)
        done = 0
        now = begin
        request = workload.requests[0]
        alone = workload.reply_bytes[0] if window == 1 and len(workload.requests) == 1 else 0
        while now < end:
            for fd, _ in poll.poll(1.0):
                pipe = pipes[fd]
                count = pipe.receive(buffer)
                if not count:
                    raise Failed("the server closed a connection under load")
                if count == alone:  # fast path for a complete reply to the only request in flight
                    pipe.got_bytes += count
                    pipe.replies += 1
                    pipe.sent += 1
                    done += 1
                    pipe.write(request)
                    continue
                new = pipe.received(count)
                if new:
                    done += new
                    pipe.send(new)
            now = time.perf_counter()
        took, busy = now - begin, time.process_time() - busy
        for pipe in pipes.values():
            _drain(pipe)
    finally:
        poll.close()
        for pipe in pipes.values():
            pipe.client.end_session()
    return Rate(done / took, min(busy / took, 1.0))


def _check(client: RawClient, workload: Workload) -> None:
    """Send each request once and validate its reply, because the measurement itself only counts bytes."""
    for request, expected in zip(workload.requests, workload.reply_bytes, strict=True):
        client.sock.sendall(request)
        reply = client.frame()
        if reply is None:
            raise Failed("the server closed the connection")
        code = decode_header(reply, 0, len(reply))[0].err
        if code or len(reply) + 4 != expected:
            raise Failed(f"{workload.name}: error {code}, a reply of {len(reply) + 4} bytes instead of {expected}")


def _drain(pipe: _PipelinedClient) -> None:
    """Read the replies still in flight. Raise `Failed` if their total length shows that some were errors."""
    expected = pipe.sent
    while pipe.replies < expected:
        data = pipe.client.sock.recv(1 << 16)
        if not data:
            raise Failed("the server closed a connection under load")
        pipe.received(len(data))
    if pipe.got_bytes % pipe.cycle_bytes not in (0, *pipe.ends):
        raise Failed("the replies' lengths do not add up: some were errors")


def latencies_us(port: int, workload: Workload, count: int) -> list[float]:
    """Send `count` requests one after the other, and return the microseconds that each took."""
    client = connect(port)
    request, expected = workload.requests[0], workload.reply_bytes[0]
    _check(client, workload)
    use_kernel_timeout(client.sock)
    took = []
    send, receive, clock = client.sock.sendall, client.sock.recv, time.perf_counter_ns
    for _ in range(count):
        begin = clock()
        send(request)
        got = len(receive(4096))
        while got < expected:
            got += len(receive(4096))
        took.append((clock() - begin) / 1000)
    client.end_session()
    return took


def fan_out_ms(port: int, sessions: int, rounds: int) -> list[float]:
    """Change a znode that many sessions watch. Return for each round the ms from the request to the last event."""
    watchers = [connect(port) for _ in range(sessions)]
    writer = connect(port)
    path = _path("fan")
    watch = encode(GetData(1, path, True))
    change = encode(SetData(1, path, b"v" * 100, -1))
    reply_bytes = REPLY_HEADER_BYTES + 4 + 100 + STAT_BYTES
    event_bytes = REPLY_HEADER_BYTES + 4 + 4 + 4 + len(path)
    took = []
    poll = select.epoll()
    for watcher in watchers:
        poll.register(watcher.sock, select.EPOLLIN)
    by_fd = {watcher.sock.fileno(): watcher for watcher in watchers}
    try:
        for _ in range(rounds):
            for watcher in watchers:
                watcher.sock.sendall(watch)
            _receive_all(poll, by_fd, reply_bytes)
            begin = time.perf_counter()
            writer.sock.sendall(change)
            _receive_all(poll, by_fd, event_bytes)
            took.append((time.perf_counter() - begin) * 1000)
            writer.frame()
    finally:
        poll.close()
        for client in (*watchers, writer):
            client.end_session()
    return took


def _receive_all(poll: select.epoll, clients: dict[int, RawClient], each_bytes: int) -> None:
    """Receive `each_bytes` bytes from every client."""
    missing = dict.fromkeys(clients, each_bytes)
    while missing:
        for fd, _ in poll.poll(ANSWER_TIMEOUT_S):
            got = len(clients[fd].sock.recv(65536))
            if not got:
                raise Failed("the server closed a watcher's connection")
            left = missing[fd] - got
            if left > 0:
                missing[fd] = left
            else:
                del missing[fd]


def wakeups_per_ping(port: int, pid: int, pings: int, sessions: int = 7) -> float:
    """Let idle sessions ping in turn, each at a third of its timeout. Return the server's wakeups per ping."""
    clients = [RawClient(port, IDLE_TIMEOUT_MS) for _ in range(sessions)]
    before = wakeups(pid)
    for number in range(pings):
        clients[number % sessions].call(Ping(-2))
        time.sleep(IDLE_TIMEOUT_MS / 1000 / 3 / sessions)
    count = wakeups(pid) - before
    for client in clients:
        client.end_session()
    return count / pings


def null_server(workload: Workload, *, is_durable: bool = False) -> AbstractContextManager[int]:
    """Run a process that answers each request with a canned reply, and yield its port.

    The rate against this server is the limit of the load generator and the sockets. With `is_durable`, it is also that
    of the disk: the server first appends the requests that have arrived to a preallocated file, and calls fdatasync.
    """
    return _server_process(partial(_answer_blindly, workload=workload, is_durable=is_durable))


def null_fan_out_server() -> AbstractContextManager[int]:
    """Run a process for `fan_out_ms` that has no log and no tree and only sends canned events, and yield its port."""
    return _server_process(_notify_blindly)


@contextmanager
def _server_process(serve: Callable[[socket.socket], None]) -> Iterator[int]:
    listener = socket.create_server(("127.0.0.1", 0))
    process = multiprocessing.get_context("spawn").Process(target=serve, args=(listener,), daemon=True)
    process.start()
    try:
        yield listener.getsockname()[1]
    finally:
        listener.close()
        process.kill()
        process.join()


def _answer_blindly(listener: socket.socket, workload: Workload, is_durable: bool) -> None:
    log, log_path = tempfile.mkstemp(prefix="bench-")
    os.unlink(log_path)
    if is_durable:
        os.posix_fallocate(log, 0, NULL_LOG_BYTES)
    poll = select.epoll()
    poll.register(listener, select.EPOLLIN)
    socks: dict[int, socket.socket] = {}
    counts: dict[int, int] = {}
    connected = frame(ConnectResponse(0, SESSION_TIMEOUT_MS, 1, bytes(16)).encode())
    close_bytes = len(encode(CloseSession(1)))
    request_bytes = len(workload.requests[0])
    reply_bytes = workload.reply_bytes[0]
    view = memoryview(frame(bytes(reply_bytes - 4)) * 4096)
    while True:
        unsynced: list[tuple[socket.socket, int]] = []
        for fd, _ in poll.poll():
            if fd == listener.fileno():
                sock, _ = listener.accept()
                poll.register(sock, select.EPOLLIN)
                socks[sock.fileno()] = sock
                continue
            data = socks[fd].recv(1 << 18)
            if not data:
                poll.unregister(fd)
                socks.pop(fd).close()
                counts.pop(fd, None)
            elif fd not in counts:
                counts[fd] = 0
                socks[fd].sendall(connected)
            else:
                whole, counts[fd] = divmod(counts[fd] + len(data), request_bytes)
                if len(data) == close_bytes:
                    socks[fd].sendall(reply(1, 0))
                elif whole and is_durable:
                    unsynced.append((socks[fd], whole))
                elif whole:
                    socks[fd].sendall(view[: whole * reply_bytes])
        if unsynced:
            os.write(log, workload.requests[0] * sum(count for _, count in unsynced))
            os.fdatasync(log)
            for sock, count in unsynced:
                sock.sendall(view[: count * reply_bytes])


def _notify_blindly(listener: socket.socket) -> None:
    poll = select.epoll()
    poll.register(listener, select.EPOLLIN)
    socks: dict[int, socket.socket] = {}
    watchers: list[socket.socket] = []
    changed = event(EVENT_DATA_CHANGED, _path("fan"), 1)
    while True:
        for fd, _ in poll.poll():
            if fd == listener.fileno():
                sock, _ = listener.accept()
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                sock.recv(4096)
                sock.sendall(frame(ConnectResponse(0, SESSION_TIMEOUT_MS, 1, bytes(16)).encode()))
                poll.register(sock, select.EPOLLIN)
                socks[sock.fileno()] = sock
            elif not (data := socks[fd].recv(4096)):
                socks.pop(fd).close()
            elif (opcode := int.from_bytes(data[8:12])) == GetData.opcode:
                watchers.append(socks[fd])
                socks[fd].sendall(reply(1, 0, bytes(4 + 100 + STAT_BYTES)))
            else:
                if opcode == SetData.opcode:
                    for watcher in watchers:
                        watcher.send(changed)
                    watchers.clear()
                socks[fd].sendall(reply(1, 0))


def first_create_s(start: Callable[[], object], alive: Callable[[], bool], port: int, limit_s: float = 60.0) -> float:
    """Call `start`, which launches a server, and return the seconds until a first create succeeds.

    Raise `Failed` if the process exits, or if no create succeeds within `limit_s`.
    """
    begin = time.perf_counter()
    start()
    while time.perf_counter() - begin < limit_s:
        try:
            client = connect(port, 1.0)
            code = client.call(create("/first")).err
        except OSError, Failed:
            if not alive():
                raise Failed("the server ended before it served") from None
            # Pause before the next attempt. The length of the pause limits the precision of the result.
            select.select([], [], [], 0.005)
            continue
        if code in (0, NODE_EXISTS):
            took = time.perf_counter() - begin
            client.end_session()
            return took
    raise Failed(f"no create succeeded within {limit_s:g} s")


def rss_mib(pid: int) -> float:
    """Return the resident memory of a process (Linux)."""
    with open(f"/proc/{pid}/status") as status:
        return next(int(line.split()[1]) for line in status if line.startswith("VmRSS:")) / 1024


def cpu_s(pid: int) -> float:
    """Return the user and system CPU time of all threads of a process, in seconds (Linux only)."""
    with open(f"/proc/{pid}/stat") as stat:
        fields = stat.read().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def wakeups(pid: int) -> int:
    """Return how often the threads of a process have slept: their voluntary context switches (Linux only)."""
    lines = (line for status in Path(f"/proc/{pid}/task").glob("*/status") for line in status.read_text().splitlines())
    return sum(int(line.split()[1]) for line in lines if line.startswith("voluntary_ctxt_switches:"))


def percentile(values: Sequence[float], percent: float) -> float:
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, int(len(ordered) * percent / 100))]


def spread(values: Sequence[float], digits: int = 0) -> str:
    """Format the median of some measurements with their range, as in `117 (109-143)`."""
    median, low, high = (f"{figure(values):,.{digits}f}" for figure in (statistics.median, min, max))
    return f"{median} ({low}-{high})" if len(values) > 1 else median


def load_average() -> float:
    return os.getloadavg()[0]
