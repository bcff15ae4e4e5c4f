"""Group commit: which writes share a sync, and when they become durable.

The fake log blocks in `sync` until the test releases it, so no test needs to sleep.
"""

import itertools
import select
import threading
from collections.abc import Iterator, Sequence
from types import SimpleNamespace

import pytest

from coordination.server import group_commit
from coordination.server.group_commit import CommitDelay, LogWriter
from coordination.storage.errors import LogWriteError


class GatedLog:
    """A fake txn log whose syncs block until the test releases `gate`."""

    def __init__(self) -> None:
        self.last_zxid = 0
        self.batches: list[list[bytes]] = []
        self.gate = threading.Semaphore(0)
        self.gated = False
        self.fails = False

    def read(self, after_zxid: int = 0) -> Iterator[tuple[int, bytes]]:
        return iter(())

    def append(self, payloads: Sequence[bytes]) -> None:
        self.batches.append(list(payloads))

    def sync(self) -> None:
        if self.gated:
            assert self.gate.acquire(timeout=20)
        if self.fails:
            raise LogWriteError("the disk is full", 28)

    def roll(self) -> None: ...

    def truncate(self, after_zxid: int) -> None: ...

    def close(self) -> None: ...


class Clock:
    """A fake clock for the log writer, which advances only when `TimedLog` syncs."""

    def __init__(self) -> None:
        self.ns = 0

    def perf_counter_ns(self) -> int:
        return self.ns


class TimedLog(GatedLog):
    def __init__(self, clock: Clock) -> None:
        super().__init__()
        self.clock = clock
        self.sync_us = 0

    def sync(self) -> None:
        self.clock.ns += self.sync_us * 1000


@pytest.fixture
def log() -> GatedLog:
    return GatedLog()


def threaded(log: GatedLog) -> LogWriter:
    """Return a `LogWriter` that syncs in its writer thread, as it would on a slow disk."""
    writer = LogWriter(log)
    writer._threaded = True
    writer._thread_batches = 1000
    log.gated = True
    return writer


def wait(writer: LogWriter) -> None:
    assert select.select([writer.fileno()], [], [], 20)[0]
    writer.check_thread()


def test_a_fast_disk_is_synced_inline(log: GatedLog) -> None:
    writer = LogWriter(log)
    assert writer.append([b"1", b"2"], 2) == writer.durable_zxid == 2
    assert log.batches == [[b"1", b"2"]]
    assert writer.syncs == 1
    writer.close()


def test_without_force_sync_nothing_is_synced(log: GatedLog) -> None:
    writer = LogWriter(log, sync=False)
    log.gated = True
    writer.append([b"1"], 1)
    assert writer.durable_zxid == 1
    writer.close()


def test_txns_that_arrive_during_a_sync_share_the_next(log: GatedLog) -> None:
    writer = threaded(log)
    assert writer.append([b"1"], 1) == 0
    assert writer.append([b"2"], 2) == 0
    assert writer.append([b"3", b"4"], 4) == 0
    log.gate.release()
    wait(writer)
    assert writer.durable_zxid == 1
    log.gate.release()
    wait(writer)
    assert writer.durable_zxid == 4
    assert log.batches == [[b"1"], [b"2", b"3", b"4"]]
    writer.close()


def test_a_txn_is_not_durable_before_its_sync(log: GatedLog) -> None:
    writer = threaded(log)
    writer.append([b"1"], 1)
    writer.check_thread()  # a spurious wake-up
    assert writer.durable_zxid == 0
    log.gate.release()
    wait(writer)
    assert writer.durable_zxid == 1
    writer.close()


@pytest.mark.parametrize("in_thread", [False, True])
def test_an_error_is_raised_and_the_txn_is_not_durable(log: GatedLog, in_thread: bool) -> None:
    writer = threaded(log) if in_thread else LogWriter(log)
    log.fails = True
    log.gate.release()

    def write() -> None:
        writer.append([b"1"], 1)
        wait(writer)

    with pytest.raises(LogWriteError, match="full"):
        write()
    assert writer.durable_zxid == 0
    writer.close()


def test_a_task_has_exclusive_access_to_the_log(log: GatedLog) -> None:
    writer = LogWriter(log)
    begun, gate = threading.Event(), threading.Event()

    def chore() -> None:
        begun.set()
        assert gate.wait(20)
        log.batches.append([b"chore"])

    writer.run_in_thread(chore)
    assert begun.wait(20)
    writer.append([b"a"], 1)  # queued, because the task is using the log
    assert log.batches == []
    assert writer.durable_zxid == 0
    gate.set()
    wait(writer)
    assert log.batches == [[b"chore"], [b"a"]]
    assert writer.durable_zxid == 1
    writer.close()


def test_a_task_waits_for_the_running_batch(log: GatedLog) -> None:
    writer = threaded(log)
    writer.append([b"a"], 1)
    writer.run_in_thread(lambda: log.batches.append([b"chore"]))
    writer.append([b"b"], 2)
    log.gate.release(2)
    while writer.durable_zxid < 2:
        wait(writer)
    assert log.batches.index([b"chore"]) > log.batches.index([b"a"])
    writer.close()


def test_an_error_of_a_task_is_raised(log: GatedLog) -> None:
    def chore() -> None:
        raise LogWriteError("the disk is full", 28)

    writer = LogWriter(log)
    writer.run_in_thread(chore)
    with pytest.raises(LogWriteError):
        wait(writer)
    writer.close()


def test_close_writes_everything_that_was_appended(log: GatedLog) -> None:
    writer = threaded(log)
    writer.append([b"1"], 1)
    writer.append([b"2"], 2)
    log.gate.release()
    log.gate.release()
    writer.close()
    assert log.batches == [[b"1"], [b"2"]]


# --- where the sync runs


def judged(
    monkeypatch: pytest.MonkeyPatch, sync_us: list[int], overlap: float, size: int = 100
) -> tuple[LogWriter, TimedLog]:
    """Return a writer and its log after INLINE_BATCHES_MIN batches of `size` txns, with sync times from `sync_us`."""
    clock = Clock()
    monkeypatch.setattr(group_commit, "time", clock)
    log = TimedLog(clock)
    writer = LogWriter(log)
    writer.overlap = lambda: overlap
    for n in range(group_commit.INLINE_BATCHES_MIN):
        log.sync_us = sync_us[n % len(sync_us)]
        assert not writer._threaded, n
        writer.append([b"x"] * size, n + 1)
    return writer, log


@pytest.mark.parametrize(
    ("sync_us", "overlap", "size", "in_place"),
    [
        ([100], 5.0, 100, True),  # fast syncs: nothing to gain
        ([1500], 0.0, 100, True),  # all clients are waiting for this sync anyway
        ([1500], 1.0, 10, True),  # small batches: the clients would split into two groups
        ([1500], 1.0, 100, False),  # other clients could be served during the sync
        ([50] * 7 + [7000], 1.0, 100, True),  # an occasional slow sync on a fast disk
        ([4000], 0.0, 1, False),  # a slow disk must not block the server loop
    ],
)
def test_the_thread_takes_over_slow_syncs_that_delay_other_clients(
    monkeypatch: pytest.MonkeyPatch, sync_us: list[int], overlap: float, size: int, in_place: bool
) -> None:
    writer, _ = judged(monkeypatch, sync_us, overlap, size)
    assert writer._threaded != in_place
    writer.close()


def test_after_a_number_of_batches_the_sync_is_tried_inline_again(monkeypatch: pytest.MonkeyPatch) -> None:
    writer, log = judged(monkeypatch, [1200], 1.0)
    assert writer._threaded
    zxid = 100
    # The first inline phase failed immediately, so the thread keeps the sync twice as long.
    for _ in range(2 * group_commit.THREAD_BATCHES_MIN):
        assert writer._threaded
        zxid += 1
        writer.append([b"x"], zxid)
        wait(writer)
    assert not writer._threaded
    log.sync_us = 50
    for _ in range(50):
        zxid += 1
        writer.append([b"x"], zxid)
        assert not writer._threaded
    writer.close()


def test_a_slow_disk_keeps_its_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    writer, _ = judged(monkeypatch, [9000], 0.0)
    for zxid in range(100, 100 + 3 * group_commit.THREAD_BATCHES_MIN):
        writer.append([b"x"], zxid)
        wait(writer)
        assert writer._threaded
    writer.close()


@pytest.mark.parametrize(
    ("client_bytes", "delay_ns_max"),
    [(0, 200_000), (1, 6_000_000)],
    ids=["only another member's socket is ready", "a client keeps reading"],
)
def test_a_stall_of_the_disk_does_not_prolong_the_commit_delay(
    monkeypatch: pytest.MonkeyPatch, client_bytes: int, delay_ns_max: int
) -> None:
    clock = itertools.count(step=20_000)
    monkeypatch.setattr(group_commit, "time", SimpleNamespace(perf_counter_ns=clock.__next__))
    traffic = SimpleNamespace(bytes_received=0)

    def receive(_ready: object) -> None:
        traffic.bytes_received += client_bytes

    poller = SimpleNamespace(ready=lambda: [(7, select.POLLIN)])
    port = SimpleNamespace(writers={"first", "second"}, traffic=traffic, poller=poller, receive=receive)
    delay = CommitDelay(port, SimpleNamespace(busy=False, sync_us=2_000_000))
    delay.wait()
    port.writers = {"first"}
    delay.wait()
    assert 0 < next(clock) < delay_ns_max
