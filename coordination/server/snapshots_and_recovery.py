"""Recovers the server's state from the data directory at startup, and takes periodic snapshots.

ZooKeeper counterparts: ZKDatabase.loadDataBase, FileTxnSnapLog.restore, the snapshots of SyncRequestProcessor, and
DatadirCleanupManager.
"""

import gc
import random
import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import islice
from pathlib import Path

import trio

from coordination.errors import RemoteProtocolError
from coordination.processors.pipeline import Pipeline
from coordination.server.group_commit import LogWriter
from coordination.server.server_config import Config
from coordination.server.server_log import ServerLog
from coordination.server.server_stats import StorageStats
from coordination.storage.errors import DataDamagedError, StorageError, repair_command
from coordination.storage.purge import purge
from coordination.storage.snapshot import (
    END_OF_NODES,
    HEADER_BYTES,
    OPEN_ACL_ID,
    SnapshotWriter,
    encode_head,
    encode_nodes,
    snapshot_files,
)
from coordination.storage.txn_snap_log import ACCEPTED_EPOCH, CURRENT_EPOCH, TxnSnapLog, read_epoch, write_epoch
from coordination.zab.packets import SIGNATURE


def open_store(config: Config) -> TxnSnapLog:
    """Open the txn log and snapshots in `config.data_dir`, which must be set.

    Raises `StorageError`.
    """
    assert config.data_dir is not None
    return TxnSnapLog.open(
        config.data_dir,
        config.data_log_dir,
        prealloc_bytes=config.storage.prealloc_bytes,
        retain_count=config.storage.snap_retain_count,
        log_bytes_max=config.storage.log_bytes_max,
        compression=config.storage.snapshot_compression,
    )


def recover(
    pipeline: Pipeline,
    store: TxnSnapLog,
    server_log: ServerLog,
    stats: StorageStats,
    on_txn: Callable[[int, bytes], None] = lambda zxid, payload: None,
) -> None:
    """Load the latest snapshot into the pipeline and replay the txn log. Write snapshot.0 if the directory is empty.

    `on_txn` is called with the zxid and payload of each replayed txn. Raises `StorageError`.
    """
    begin = time.monotonic()
    for repair in store.repairs:
        server_log.write("log_repaired", what=str(repair))
    count = 0
    with store.restore() as restored:
        for damaged in restored.passed_over:
            server_log.write("snapshot_passed_over", what=str(damaged))
        if restored.snapshot is not None:
            pipeline.load(restored.snapshot.sessions, restored.snapshot.acls, restored.snapshot.nodes(), restored.zxid)
            pipeline.check_snapshot_digest(restored.snapshot.digest)
            stats.snapshot_load_ms.observe(int((time.monotonic() - begin) * 1000))
        loaded = time.monotonic()
        for zxid, payload in restored.txns():
            try:
                pipeline.replay(payload)
            except RemoteProtocolError as error:
                raise _unreadable(zxid, error, store) from error
            on_txn(zxid, payload)
            count += 1
        for gap in store.log.gaps:
            server_log.write("log_gap", what=str(gap))
        fresh = restored.fresh
        if not fresh:
            stats.txns_loaded.observe(count)
            stats.txns_load_ms.observe(int((time.monotonic() - loaded) * 1000))
    if fresh:
        written = time.monotonic()
        assert pipeline.tree.last_zxid == 0
        store.begin_snapshot(0, {}, pipeline.tree.acl_table(), pipeline.tree.dump()).write_all()
        stats.snapshot_ms.observe(int((time.monotonic() - written) * 1000))
    # The clock is set after the replay, which may have taken longer than a session timeout.
    pipeline.set_clock(int(trio.current_time() * 1000), time.time_ns() // 1_000_000)
    pipeline.finish_recovery()
    took_ms = round((time.monotonic() - begin) * 1000, 1)
    stats.init_ms.observe(int(took_ms))
    server_log.write(
        "recovered",
        zxid=pipeline.tree.last_zxid,
        txns=count,
        znodes=len(pipeline.tree.nodes),
        sessions=len(pipeline.sessions),
        took_ms=took_ms,
    )


def check_history(store: TxnSnapLog) -> None:
    """Raise `StorageError` if a member has no snapshot, although its log begins after the first epoch.

    The member has then probably lost a snapshot that it copied from a leader. No leader would notice, because the log
    is up to date.
    """
    first_zxid = min((zxid for zxid, _ in store.log.files()), default=0)
    if first_zxid >> 32 > 1 and not snapshot_files(store.directory):
        raise DataDamagedError(
            f"{store.directory} has no snapshot, and its log begins at zxid 0x{first_zxid:x}, so earlier writes may be "
            "missing. Restore the snapshot, or empty this member's data directory: the other members have everything."
        )


def finish_interrupted_snap(store: TxnSnapLog) -> None:
    """Delete the files that a leader's snapshot was to replace, if a crash came first. Raises `StorageError`.

    The old log may end with txns that were never committed. A member takes snapshots of its own only after it has
    saved their epoch as currentEpoch, so a snapshot of a later epoch is one that it was still installing.
    """
    current_epoch = read_epoch(store.directory, CURRENT_EPOCH)
    for zxid, path in snapshot_files(store.directory)[:1]:
        if current_epoch is not None and zxid >> 32 > current_epoch and zxid == store.log.last_zxid:
            store.keep_only(path, zxid)


def read_epochs(store: TxnSnapLog) -> tuple[int, int]:
    """Return the accepted and the current epoch of this member. Raises `StorageError`."""
    log_epoch = store.log.last_zxid >> 32
    accepted, current = (read_epoch(store.directory, name) for name in (ACCEPTED_EPOCH, CURRENT_EPOCH))
    if accepted is None:
        accepted = max(log_epoch, current or 0)
        write_epoch(store.directory, ACCEPTED_EPOCH, accepted)
    if current is None or current < log_epoch:
        # Either a crash hit between writing a leader's history and its epoch, or this server was standalone.
        current = log_epoch
        write_epoch(store.directory, CURRENT_EPOCH, current)
    if current > accepted:
        raise DataDamagedError(
            f"{store.directory}: currentEpoch is {current} and acceptedEpoch only {accepted}, which is inconsistent. "
            "Restore both files from a copy, or empty this member's data directory: the other members have everything."
        )
    return accepted, current


def _unreadable(zxid: int, error: RemoteProtocolError, store: TxnSnapLog) -> StorageError:
    return StorageError(
        f"the txn 0x{zxid:x} in {store.log.directory} is complete, but cannot be decoded: {error}. A newer server or "
        "another program may have written it. Nothing was changed. Start the server that wrote it; or, if you can lose "
        "this txn and all later ones, keep a copy of the directory and cut the log with "
        f"`{repair_command(zxid - 1, store.directory.parent, store.log.directory.parent)}`."
    )


# Garbage collector tuning. The server creates almost no cyclic garbage, but a full collection visits every znode, which
# takes half a second for a million. Objects that have survived for a while are therefore moved to the permanent
# generation (`gc.freeze`), which the collector skips. Reference counting still frees them; only cycles among them would
# leak. No collection visits more than YOUNG_OBJECTS * COLLECTIONS objects, which takes a few milliseconds.

YOUNG_OBJECTS = 10_000
"""A garbage collection starts after this many objects have been allocated since the previous one."""
COLLECTIONS = 10
"""All live objects are frozen (`gc.freeze`) after this many garbage collections."""

_collections = 0


@contextmanager
def collector_off() -> Iterator[None]:
    """Disable the garbage collector during recovery, then freeze all objects that were loaded."""
    gc.collect()
    gc.disable()
    try:
        yield
    finally:
        freeze()
        gc.enable()


def freeze() -> None:
    """Move all live objects to the garbage collector's permanent generation."""
    global _collections
    _collections = 0
    gc.freeze()


def tune_collector() -> None:
    """Set the garbage collector's thresholds for a running server, and start freezing objects periodically."""
    gc.set_threshold(YOUNG_OBJECTS, 2 * COLLECTIONS, 1000)
    if _after_collection not in gc.callbacks:
        gc.callbacks.append(_after_collection)


def _after_collection(phase: str, info: dict[str, int]) -> None:
    global _collections
    if phase == "stop":
        _collections += 1
        if _collections >= COLLECTIONS:
            freeze()


SLICE_NODES = 100
"""The number of znodes encoded per snapshot slice.

A znode takes 3 us, or a few times that on cache misses, so a slice blocks the loop for less than 1 ms.
"""
WRITE_BYTES = 256 << 10
"""The number of snapshot bytes passed to the writing thread at a time. One handover costs as much as one slice."""
NODE_BYTES = 80
"""The size of a znode in a snapshot, apart from its path and its value."""


class Snapshotter:
    """Schedules and writes snapshots. The caller must start `run` as a task.

    The task encodes the znodes in small slices between client requests, and a thread writes them to disk.

    * Clients wait for at most SLICE_NODES znodes to be encoded, and never for the snapshot's disk I/O.
    * Only one snapshot is written at a time. A failure is logged, and the next attempt follows after another snapCount.
      No data is lost, because the txn log has every txn.
    * A txn is applied to the tree only after it has been synced, so the log always covers everything in the snapshot.
    * As in ZooKeeper, a server takes a snapshot when it starts. It does so while it serves, and only if it has replayed
      a txn and the disk has room. With autopurge it takes none, because three restarts would purge all earlier logs.
    * An empty directory gets snapshot.0 first, because Apache ZooKeeper rejects a txn log without a snapshot.
    """

    def __init__(
        self,
        pipeline: Pipeline,
        store: TxnSnapLog,
        writer: LogWriter,
        server_log: ServerLog,
        stats: StorageStats,
        config: Config,
    ) -> None:
        self._pipeline = pipeline
        self._store = store
        self._writer = writer
        self._server_log = server_log
        self._stats = stats
        self._snap_count = config.storage.snap_count
        self._snap_log_bytes = config.storage.snap_log_bytes
        self._due_at = 0
        self._due_bytes: int | None = None
        self._wanted = trio.Event()
        self._taking = trio.Lock()
        self._scope = trio.CancelScope()
        self._paused = False
        self._txns_left = 0  # txns remaining until the next snapshot, saved while paused
        self.schedule(store.newest_snapshot_zxid())
        has_new_txns = pipeline.tree.last_zxid > store.newest_snapshot_zxid()
        if has_new_txns and not config.storage.purge_interval_h and self._has_room(config):
            # A member waits for the next txn. Its new epoch begins with a zxid that is in no log, and recovery falls
            # back from a damaged snapshot only if the log has the txn that it is named after.
            last_zxid = pipeline.tree.last_zxid
            self._due_at = last_zxid - 1 if config.ensemble is None else last_zxid

    def _has_room(self, config: Config) -> bool:
        """Return True if a snapshot at the start leaves space for the txn log, without which the server exits."""
        tree = self._pipeline.tree
        needed_bytes = tree.data_bytes + NODE_BYTES * len(tree.nodes) + config.storage.prealloc_bytes
        return shutil.disk_usage(self._store.directory).free > 2 * needed_bytes

    def schedule(self, from_zxid: int) -> None:
        """Schedule the next snapshot at 50 to 100 % of the txn count and log size limits, counting from `from_zxid`.

        The point is random, so that the members of an ensemble do not all take their snapshots at the same time.
        """
        half = self._snap_count // 2
        epoch_begin = self._pipeline.tree.last_zxid >> 32 << 32  # zxids jump at the start of an epoch
        self._due_at = max(from_zxid, epoch_begin) + half + random.randrange(half + 1)
        half = self._snap_log_bytes // 2
        self._due_bytes = self._store.log.appended_bytes + half + random.randrange(half + 1) if half else None

    def start_if_due(self) -> None:
        if self._paused:
            return
        if self._pipeline.tree.last_zxid > self._due_at or (
            self._due_bytes is not None and self._store.log.appended_bytes > self._due_bytes
        ):
            self._wanted.set()

    async def run(self) -> None:
        """Take snapshots until cancelled. An unfinished snapshot is deleted."""
        self.start_if_due()
        while True:
            await self._wanted.wait()
            self.schedule(self._pipeline.tree.last_zxid)
            self._wanted = trio.Event()
            await self.take_snapshot()

    async def take_snapshot(self) -> Path | None:
        """Take a snapshot now and return its path.

        Return None if snapshots are paused or it failed, which is logged.
        """
        async with self._taking:
            if self._paused:
                return None
            with trio.CancelScope() as self._scope:
                return await self._take_snapshot()
        return None

    def pause(self) -> None:
        """Cancel any snapshot in progress, and take no new ones until `resume` is called."""
        if not self._paused:
            self._paused = True
            self._txns_left = self._due_at - self._pipeline.tree.last_zxid
            self._scope.cancel()

    def resume(self) -> None:
        """Resume taking snapshots, carrying the remaining txn count over to the new epoch."""
        self._paused = False
        self._due_at = self._pipeline.tree.last_zxid + self._txns_left

    async def _take_snapshot(self) -> Path | None:
        begin = time.monotonic()
        await trio.to_thread.run_sync(self._store.log.prepare)
        await trio.lowlevel.checkpoint_if_cancelled()  # after a `pause`, the tree may hold uncommitted txns
        tree = self._pipeline.tree
        zxid = tree.last_zxid
        sessions = self._pipeline.sessions.committed_timeouts()
        try:
            snapshot = self._store.begin_snapshot(
                zxid, sessions, tree.acl_table(), tree.dump(), self._pipeline.zxid_digest
            )
            try:
                # start a new log file, so that older ones can be purged
                self._writer.run_in_thread(self._store.log.roll)
                path = await _write(snapshot)
            except BaseException:
                snapshot.abort()
                raise
        except (StorageError, OSError) as error:
            self._stats.snapshot_errors += 1
            self._server_log.write("snapshot_failed", zxid=zxid, what=str(error))
            return None
        took_ms = round((time.monotonic() - begin) * 1000, 1)
        self._stats.snapshot_ms.observe(int(took_ms))
        self._server_log.write("snapshot_written", zxid=zxid, took_ms=took_ms, znodes=len(tree.nodes))
        return path

    async def purge_every(self, hours: float) -> None:
        """Delete old snapshots and logs now and every `hours`, until cancelled."""
        while True:
            async with self._taking:
                try:
                    removed = await trio.to_thread.run_sync(purge, self._store)
                except (StorageError, OSError) as error:
                    self._server_log.write("purge_failed", what=str(error))
                else:
                    self._server_log.write("purged", removed=len(removed))
            await trio.sleep(hours * 3600)


async def _write(snapshot: SnapshotWriter) -> Path:
    chunks: list[bytes] = []
    buffered_bytes = 0
    while (chunk := snapshot.next_slice(SLICE_NODES)) is not None:
        chunks.append(chunk)
        buffered_bytes += len(chunk)
        if buffered_bytes >= WRITE_BYTES:
            await trio.to_thread.run_sync(snapshot.write, b"".join(chunks))
            chunks.clear()
            buffered_bytes = 0
        else:
            await trio.lowlevel.checkpoint()
    await trio.to_thread.run_sync(snapshot.write, b"".join(chunks))
    return await trio.to_thread.run_sync(snapshot.finish)


LEARNER_SLICE_NODES = 300


def snapshot_for_learner(pipeline: Pipeline) -> Iterator[bytes]:
    """Yield a snapshot of the tree for a learner, in chunks. Changes made during the transfer follow as txns."""
    tree = pipeline.tree
    acls = tree.acl_table()
    head, closed_acl = encode_head(pipeline.sessions.committed_timeouts(), acls)
    yield head[len(HEADER_BYTES) :]
    known_acls, nodes = {OPEN_ACL_ID, *acls}, tree.dump()
    while piece := encode_nodes(islice(nodes, LEARNER_SLICE_NODES), known_acls, closed_acl):
        yield piece
    yield END_OF_NODES + SIGNATURE
