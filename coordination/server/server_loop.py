"""The server loop: one task that serves all clients and handles all timeouts.

Each turn of the loop takes the same steps, in the order that etcd's raft library asks of its caller:

    receive    read every ready socket; the pipeline answers reads and turns writes into txns
    replicate  write and sync all txns of the turn as one batch, and apply those that are committed
    send       one send per connection

* The reply to a write, and every visible effect of it, comes only from `Pipeline.committed`.
* The loop yields to other trio tasks at least every TURNS_MS.
* All sockets with unread requests are read before a session expires, so suspending the server does not expire the
  sessions of live clients.
* Reading from clients pauses while more than `outstanding_max` txns are in flight, or more than QUEUED_BYTES_MAX are
  queued behind a sync.

ZooKeeper counterpart: the threads and queues between its request processors.
"""

import time
from collections import deque
from typing import Protocol

import trio

from coordination.processors.connection import Connection
from coordination.processors.pipeline import Pipeline
from coordination.server.client_port import ClientPort
from coordination.server.client_sockets import READY_MAX, ReadySockets
from coordination.server.four_letter_words import FourLetterWords
from coordination.server.group_commit import CommitDelay, LogWriter
from coordination.server.server_log import ServerLog
from coordination.server.snapshots_and_recovery import Snapshotter
from coordination.storage.last_commit import last_commit
from coordination.wire.server_connection import FourLetterWord

QUEUED_BYTES_MAX = 64 << 20
TURNS_MS = 20
FOUR_LETTER_WORDS_MS = 5
"""The time budget for four letter words in one turn of the loop. The last reply may overrun it."""


class Replication(Protocol):
    """Makes txns durable and commits them, either locally (`Standalone`) or on a quorum (`EnsembleMember`)."""

    @property
    def decides_writes(self) -> bool:
        """True if this server creates the txns for writes. A learner forwards writes to the leader instead."""

    @property
    def is_ready(self) -> bool:
        """True if there is work to do even though no socket is ready."""

    def receive(self, ready: ReadySockets) -> None:
        """Read the ready sockets of other members."""

    def replicate(self, txns: list[bytes]) -> None:
        """Make `txns` durable, and have the pipeline apply all txns that are committed by now."""

    def tick(self) -> None:
        """Handle the timeouts that are due."""

    def next_deadline(self) -> int | None:
        """Return the time at which `tick` must next be called, in ms on the server's clock, or None."""


class Standalone:
    """Replication for a standalone server: a txn is committed as soon as it is on the local disk."""

    is_ready = False
    decides_writes = True

    def __init__(self, pipeline: Pipeline, log_writer: LogWriter) -> None:
        self._pipeline = pipeline
        self._log_writer = log_writer
        self._committed_zxid = 0
        last_commit.count_start()

    def receive(self, ready: ReadySockets) -> None:
        """Do nothing: a standalone server has no peers to read from."""

    def replicate(self, txns: list[bytes]) -> None:
        durable_zxid = self._log_writer.append(txns, self._pipeline.last_proposed_zxid)
        if durable_zxid > self._committed_zxid:
            self._committed_zxid = durable_zxid
            last_commit.store(durable_zxid)
            self._pipeline.committed(durable_zxid)

    def tick(self) -> None:
        """Do nothing: a standalone server has no replication timeouts."""

    def next_deadline(self) -> int | None:
        return None


class ServerLoop:
    def __init__(
        self,
        pipeline: Pipeline,
        port: ClientPort,
        log_writer: LogWriter,
        replication: Replication,
        server_log: ServerLog,
        four_letter_words: FourLetterWords,
        snapshotter: Snapshotter | None,
        outstanding_max: int,
    ) -> None:
        self._pipeline = pipeline
        self._port = port
        self._log_writer = log_writer
        self._replication = replication
        self._server_log = server_log
        self._four_letter_words = four_letter_words
        self._snapshotter = snapshotter
        self._outstanding_max = outstanding_max
        self._commit_delay = CommitDelay(port, log_writer)
        self._words: deque[tuple[Connection, FourLetterWord]] = deque()  # not answered yet
        self._timer = trio.CancelScope()

    async def run(self) -> None:
        """Serve until cancelled. Raises `LogWriteError` if the txn log cannot be written; the server must then exit."""
        poller = self._port.poller
        poller.add(self._log_writer.fileno())
        self._port.open()
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._keep_time)
                while True:
                    if self._has_work:
                        await trio.lowlevel.checkpoint()
                    else:
                        await trio.lowlevel.wait_readable(poller.fileno())
                    self._take_turns()
        finally:
            self._port.close()

    @property
    def _has_work(self) -> bool:
        """True if there is work to do even though no socket is ready."""
        return bool(self._port.fair_queue or self._words or self._pipeline.is_ready or self._replication.is_ready)

    def wake(self) -> None:
        """Run the loop now, for an event that the poller cannot see."""
        self._take_turns()

    def _take_turns(self) -> bool:
        """Run turns until no work is left (return True), or until it is time to yield to other tasks (return False)."""
        poll, counters = self._port.poller.ready, self._pipeline.counters
        first_began = began = time.monotonic()
        while (ready := poll()) or self._has_work:
            reads_before = counters.reads
            sent = self._turn(ready)
            now = time.monotonic()
            took_ms = int((now - began) * 1000)
            if took_ms:
                self._pipeline.record_read_latency(took_ms, counters.reads - reads_before, sent)
            if now - first_began > TURNS_MS / 1000:
                self._set_timer()
                return False
            began = now
        self._set_timer()
        return True

    def _turn(self, ready: ReadySockets) -> list[Connection]:
        """Run one turn of the loop for the `ready` sockets, and return the connections that had output."""
        self._set_clock()
        self._port.receive(ready)
        self._replication.receive(ready)
        self._log_writer.check_thread()
        if self._port.writers:
            if self._replication.decides_writes:
                self._commit_delay.wait()
            self._port.writers = set()
        sent = self._replicate_and_send()
        self._port.serve_next()
        return sent

    def _replicate_and_send(self) -> list[Connection]:
        pipeline = self._pipeline
        self._replication.replicate(pipeline.take_txns())  # writes and syncs the log, in `group_commit.py`
        if self._snapshotter is not None:
            self._snapshotter.start_if_due()
        output = pipeline.take()
        self._words += output.four_letter_words
        if self._words:
            self._answer_words(output.to_send)
        self._port.send(output.to_send)
        for event in output.log_events:
            self._server_log.write(event.name, **event.fields)
        self._limit_in_flight()
        return output.to_send

    def _answer_words(self, to_send: list[Connection]) -> None:
        end = time.monotonic() + FOUR_LETTER_WORDS_MS / 1000
        while self._words:
            connection, word = self._words.popleft()
            text = self._four_letter_words.answer(word).encode()
            self._port.traffic.word_bytes += len(text)
            connection.out.append(text)
            connection.closing = True
            to_send.append(connection)
            if time.monotonic() > end:
                break

    def _limit_in_flight(self) -> None:
        """Pause reading from clients when the in-flight limit is exceeded, and resume at half of the limit."""
        load = max(self._pipeline.outstanding / self._outstanding_max, self._log_writer.queued_bytes / QUEUED_BYTES_MAX)
        if load > 1 and not self._port.paused:
            self._port.pause(True)
        elif self._port.paused and load <= 0.5:
            self._port.pause(False)

    # --- time

    def _set_clock(self) -> None:
        self._pipeline.set_clock(int(trio.current_time() * 1000), time.time_ns() // 1_000_000)

    def _next_deadline(self) -> int | None:
        deadlines = (
            self._pipeline.next_deadline(),
            self._port.next_deadline(),
            self._replication.next_deadline(),
        )
        return min((each for each in deadlines if each is not None), default=None)

    def _set_timer(self) -> None:
        """Wake `_keep_time` at the next deadline."""
        deadline = self._next_deadline()
        deadline_s = float("inf") if deadline is None else deadline / 1000
        if deadline_s != self._timer.deadline:  # it rarely changes, and setting it is slow
            self._timer.deadline = deadline_s

    async def _keep_time(self) -> None:
        """Wait for each deadline, then expire sessions and handle connection and replication timeouts."""
        while True:
            with trio.CancelScope() as self._timer:
                self._set_timer()
                await trio.sleep_forever()
            await self._read_all_sockets()
            self._set_clock()
            self._pipeline.touch_sessions(self._port.unread_connections)
            self._pipeline.tick()
            self._replication.tick()
            self._port.tick(self._pipeline.now_ms)
            self._replicate_and_send()
            while self._has_work and not self._is_due():  # busy clients must not delay the next deadline
                await trio.lowlevel.checkpoint()
                self._take_turns()

    async def _read_all_sockets(self) -> None:
        """Read all pending requests, so that the sessions that sent them do not expire.

        This may take several rounds, because the poller reports at most READY_MAX sockets at a time.
        """
        for _ in range(2 + self._port.connection_count // READY_MAX):
            await trio.lowlevel.checkpoint()
            if self._take_turns():
                break

    def _is_due(self) -> bool:
        deadline = self._next_deadline()
        return deadline is not None and deadline <= trio.current_time() * 1000
