"""Group commit: txns that arrive together share one write to the txn log and one sync.

* `durable_zxid` advances only after the sync that covers it has returned.
* Txns that arrive during a sync are queued, and share the next write and sync.
* Only one thread accesses the log at a time: the writer thread while `busy` is True, otherwise the caller.
* A log error stops the server, and no later txn is acknowledged.

By default the sync runs inline, in the calling thread. Handing a batch to another thread and back costs 0.15 ms each
way, and a thread that returns from fdatasync must wait for the GIL while the server loop is busy (up to the switch
interval, which this module lowers from Python's 5 ms to 0.2 ms).

The writer thread takes over if syncs are slow (TO_THREAD_ABOVE_US). It also takes over if a sync takes long enough to
justify the handover (WORTH_A_THREAD_US), batches are large, and other clients send requests during the sync
(`overlap`). Measured with syncs of 1 to 1.5 ms, the thread gives up to twice the throughput for 50 clients with 20
writes in flight each, but only half for 10 clients with one write each. Sync times measured in the thread include waits
for the GIL and the CPU, so they say little about the disk. Inline syncs are therefore retried periodically.

ZooKeeper counterpart: SyncRequestProcessor.
"""

import os
import select
import sys
import threading
import time
from collections import deque
from collections.abc import Callable

from coordination.processors.connection import Connection
from coordination.processors.stats import Histogram
from coordination.server.client_port import ClientPort
from coordination.server.storage_config import SLOW_SYNC_MS
from coordination.storage.txn_log import TransactionLog

TO_THREAD_ABOVE_US = 3000.0
"""The average sync time above which syncs always move to the writer thread."""
WORTH_A_THREAD_US = 1000.0
"""The average sync time above which syncs move to the writer thread if other clients could be served meanwhile."""
OVERLAP_MIN = 0.5
BATCH_SIZE_MIN = 50.0
"""The average batch size above which the writer thread pays off.

With smaller batches the clients split into two alternating groups, which doubles the syncs and saves no work.
"""
TO_INLINE_BELOW_US = 2000.0
"""The average sync time in the writer thread below which inline syncs are tried again."""
THREAD_SWITCH_INTERVAL_S = 0.0002
INLINE_BATCHES_MIN = 8
THREAD_BATCHES_MIN, THREAD_BATCHES_MAX = 100, 800
"""The number of batches that the writer thread handles before inline syncs are tried again.

The number doubles, up to the maximum, whenever such a trial fails immediately.
"""
_WEIGHT = 0.1  # weight of the latest sample in the moving averages


class LogWriter:
    """Appends txns to the txn log, syncs them in batches, and tracks the highest durable zxid."""

    def __init__(
        self,
        log: TransactionLog,
        *,
        sync: bool = True,
        slow_sync_ms: int = SLOW_SYNC_MS,
        on_slow_sync: Callable[[int], None] = lambda took_ms: None,
    ) -> None:
        """Write to `log`. `on_slow_sync` is called, in the syncing thread, for each sync longer than `slow_sync_ms`."""
        self._log = log
        self._sync_wanted = sync
        self.durable_zxid = 0
        """All txns up to this zxid are on disk or, if `sync` is False, have been passed to the operating system."""
        self.sync_us = 0.0
        """The moving average of the sync duration, in microseconds."""
        self.overlap: Callable[[], float] = lambda: 0.0
        """A callback that returns the number of waiting clients divided by the number of clients in the last batch."""
        self._average_overlap = self._average_batch_size = 0.0
        self._batches = 0  # batches since the last switch between inline and threaded syncs
        self._measured = 0  # syncs since that switch
        self._thread_batches = THREAD_BATCHES_MIN
        self.syncs = 0
        self.slow_syncs = 0
        self._slow_sync_ms = slow_sync_ms
        self._on_slow_sync = on_slow_sync
        self.reset_statistics()
        self.busy = False
        self._queue: list[bytes] = []
        self._queue_zxid = 0
        self.queued_bytes = 0
        """The total size of the txns that are queued behind the running sync."""
        self._threaded = False
        self._thread: threading.Thread | None = None
        self._work = threading.Event()
        self._batch: list[bytes] = []
        self._batch_zxid = 0
        self._tasks: deque[Callable[[], object]] = deque()
        self._error: BaseException | None = None
        self._closing = False
        self._done_read, self._done_write = os.pipe()
        os.set_blocking(self._done_read, False)

    def reset_statistics(self) -> None:
        self.sync_ms = Histogram()
        self.batch_sizes = Histogram()

    def fileno(self) -> int:
        """Return a descriptor that becomes readable when the writer thread finishes a batch; then call
        `check_thread`.
        """
        return self._done_read

    def append(self, payloads: list[bytes], last_zxid: int) -> int:
        """Write and sync `payloads`, and return the highest durable zxid.

        The result is `last_zxid` if the sync ran inline. Otherwise it is an older zxid, and a later `check_thread` call
        advances `durable_zxid`. Raises `LogWriteError` if the log cannot be written.
        """
        if not payloads:
            return self.durable_zxid
        if self.busy:
            self._queue += payloads
            self.queued_bytes += sum(map(len, payloads))
            self._queue_zxid = last_zxid
        elif self._threaded:
            self._hand_over(payloads, last_zxid)
        else:
            self._write(payloads)
            self._consider_thread(len(payloads))
            self.durable_zxid = last_zxid
        return self.durable_zxid

    def check_thread(self) -> None:
        """If the writer thread has finished its batch, advance `durable_zxid` and start writing the queued txns.

        Re-raises any exception from the thread. Does nothing if the thread is idle or still working.
        """
        if not self.busy:
            return
        try:
            os.read(self._done_read, 4096)
        except BlockingIOError:
            return
        if self._error is not None:
            raise self._error
        self.busy = False
        self.durable_zxid = self._batch_zxid
        if self._threaded:
            self._consider_inline()
        if self._queue:
            payloads, self._queue, self.queued_bytes = self._queue, [], 0
            if self._threaded:
                self._hand_over(payloads, self._queue_zxid)
            else:
                self._write(payloads)
                self.durable_zxid = self._queue_zxid
        if self._tasks and not self.busy:  # a task was added after the thread last checked the queue
            self._hand_over([], self.durable_zxid)

    def flush(self) -> None:
        """Block until all appended txns are durable. The caller may then access the log until the next `append`."""
        while self.busy:
            select.select([self._done_read], [], [])
            self.check_thread()

    def run_in_thread(self, task: Callable[[], object]) -> None:
        """Run a slow operation on the log's files in the writer thread, between two batches.

        Txns that arrive meanwhile are queued. If the task raises, the server stops, as it does after a failed write.
        """
        self._tasks.append(task)
        if not self.busy:
            self._hand_over([], self.durable_zxid)

    def close(self) -> None:
        """Write all queued txns and stop the writer thread. The log itself stays open."""
        if self._thread is not None:
            self._closing = True
            self._work.set()
            self._thread.join()
            self._thread = None
        if self._queue and self._error is None:
            self._write(self._queue)
            self._queue = []
        os.close(self._done_read)
        os.close(self._done_write)

    def _write(self, payloads: list[bytes]) -> None:
        self._log.append(payloads)
        self.batch_sizes.observe(len(payloads))
        if self._sync_wanted:
            begin = time.perf_counter_ns()
            self._log.sync()
            self._measure(time.perf_counter_ns() - begin)

    def _measure(self, took_ns: int) -> None:
        self.syncs += 1
        took_ms = took_ns // 1_000_000
        self.sync_ms.observe(took_ms)
        if took_ms > self._slow_sync_ms:
            self.slow_syncs += 1
            self._on_slow_sync(took_ms)
        self._measured += 1
        self.sync_us += (took_ns / 1000 - self.sync_us) * max(_WEIGHT, 1 / self._measured)

    # --- choosing between inline and threaded syncs

    def _consider_thread(self, batch_size: int) -> None:
        """After an inline sync, switch to the writer thread if the recent averages favour it."""
        self._batches += 1
        overlap = self.overlap() if self.sync_us > WORTH_A_THREAD_US else 0.0
        weight = max(_WEIGHT, 1 / self._batches)
        self._average_overlap += (overlap - self._average_overlap) * weight
        self._average_batch_size += (batch_size - self._average_batch_size) * weight
        worth_it = overlap and self._average_overlap > OVERLAP_MIN and self._average_batch_size > BATCH_SIZE_MIN
        if self._batches >= INLINE_BATCHES_MIN and (worth_it or self.sync_us > TO_THREAD_ABOVE_US):
            failed_at_once = self._batches < 2 * INLINE_BATCHES_MIN
            self._thread_batches = (
                min(self._thread_batches * 2, THREAD_BATCHES_MAX) if failed_at_once else THREAD_BATCHES_MIN
            )
            self._move_sync(to_thread=True)

    def _consider_inline(self) -> None:
        """After a threaded sync, switch back to inline syncs if enough batches have passed and syncs are fast."""
        self._batches += 1
        if self._batches >= self._thread_batches and self.sync_us < TO_INLINE_BELOW_US:
            self._move_sync(to_thread=False)

    def _move_sync(self, *, to_thread: bool) -> None:
        self._threaded = to_thread
        self._batches = self._measured = 0

    # --- the writer thread

    def _hand_over(self, payloads: list[bytes], last_zxid: int) -> None:
        self._batch, self._batch_zxid = payloads, last_zxid
        self.busy = True
        if self._thread is None:
            sys.setswitchinterval(THREAD_SWITCH_INTERVAL_S)
            self._thread = threading.Thread(target=self._run, name="log-writer", daemon=True)
            self._thread.start()
        self._work.set()

    def _run(self) -> None:
        while True:
            self._work.wait()
            self._work.clear()
            if self.busy:
                try:
                    if self._batch:
                        self._write(self._batch)
                    while self._tasks:
                        self._tasks.popleft()()
                except BaseException as error:
                    self._error = error
                self._batch = []
                os.write(self._done_write, b".")
            if self._closing:
                return


DELAY_SHARE = 0.5
DELAY_NS_MAX = 5_000_000
QUIET_NS = 60_000


class CommitDelay:
    """Briefly delays a batch of writes, so that clients that are about to write can share its sync.

    A sync costs as much as about ten requests. Clients that have just received a reply usually send their next write
    immediately, so the server waits for the clients of the last two batches.

    * A single writer is never delayed.
    * The delay is at most DELAY_SHARE of the sync time. It is also at most DELAY_NS_MAX, because it blocks the server
      loop, and one stall of the disk can raise the average sync time to seconds.
    * It ends early if no client sends anything for QUIET_NS. Other members' sockets are not read, and do not count.

    Counterparts: PostgreSQL's commit_delay and ZooKeeper's flushDelay.
    """

    def __init__(self, port: ClientPort, log_writer: LogWriter) -> None:
        self._port = port
        self._log_writer = log_writer
        self._last_batch: set[Connection] = set()
        self._batch_before: set[Connection] = set()
        log_writer.overlap = self._overlap

    def _overlap(self) -> float:
        """Return the number of clients with unread requests, divided by the number of clients in the last batch."""
        return self._port.count_ready_clients() / max(1, len(self._last_batch))

    def wait(self) -> None:
        """Keep reading requests until as many clients have written as in the last two batches, or the delay expires."""
        if self._log_writer.busy:
            return
        port, writers = self._port, self._port.writers
        expected = len(self._last_batch | self._batch_before)
        if len(writers) < expected:
            clock = time.perf_counter_ns
            now = clock()
            end, quiet = now + min(self._log_writer.sync_us * 1000 * DELAY_SHARE, DELAY_NS_MAX), now + QUIET_NS
            while now < end and now < quiet and len(writers) < expected:
                received_before = port.traffic.bytes_received
                port.receive(port.poller.ready())
                now = clock()
                if port.traffic.bytes_received > received_before:
                    quiet = now + QUIET_NS
        self._batch_before = self._last_batch
        self._last_batch = writers
