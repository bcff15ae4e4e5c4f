"""The txn log and the snapshots of one server, combined: opening, locking and recovery.

    store = TxnSnapLog.open(data_dir)
    with store.restore() as restored:
        if restored.snapshot is not None:
            tree.load(restored.snapshot.acls, restored.snapshot.nodes(), restored.zxid)
        for zxid, payload in restored.txns():
            ...
    store.log.append(...)

* No zxid is reused: after `restore`, `log.last_zxid` is at least the snapshot's zxid, even if the log ends before it
  (ZOOKEEPER-582).
* A corrupt snapshot is skipped in favour of an older one, and listed in `passed_over`. The log must then lead from the
  older snapshot to the corrupt one; missing txns are an error.
* Only one server at a time can use a directory.

ZooKeeper counterpart: FileTxnSnapLog.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Self

from coordination.durable_file import replace_file, sync_directory
from coordination.storage.directory_lock import DirectoryLock
from coordination.storage.errors import DataDamagedError, LogDamagedError, SnapshotDamagedError, StorageError
from coordination.storage.log_file import Repair, log_files
from coordination.storage.snapshot import (
    END_OF_NODES,
    HEADER_BYTES,
    AclEntry,
    Snapshot,
    SnapshotNode,
    SnapshotWriter,
    ZxidDigest,
    remove_temporaries,
    snapshot_files,
)
from coordination.storage.txn_log import DEFAULT_PREALLOC_BYTES, VERSION_DIRECTORY, TxnLog

MIN_RETAIN_COUNT = 3


class Restored:
    """The state to recover from: the newest valid snapshot (None if there is none) and the txns after it."""

    def __init__(self, snapshot: Snapshot | None, log: TxnLog, passed_over: list[SnapshotDamagedError]) -> None:
        self.snapshot = snapshot
        self.passed_over = passed_over
        """The errors of the corrupt snapshots that were skipped, newest first. The caller should log them."""
        self.zxid = snapshot.zxid if snapshot else 0
        self._log = log

    @property
    def fresh(self) -> bool:
        """True if there is neither a snapshot nor a txn, as in a new data directory."""
        return self.snapshot is None and self._log.last_zxid == 0

    def txns(self) -> Iterator[tuple[int, bytes]]:
        """Yield (zxid, payload) for every txn after the snapshot.

        Raises `LogDamagedError` if the log is corrupt, or if txns are missing between the snapshot and the log.
        """
        entries = self._log.read(self.zxid)
        for zxid, payload in entries:
            if self._begins_too_late(zxid):
                since = (
                    f"the newest good snapshot ends at 0x{self.zxid:x}"
                    if self.snapshot
                    else "there is no good snapshot"
                )
                raise LogDamagedError(
                    f"the log in {self._log.directory} resumes at zxid 0x{zxid:x}, but {since}: the txns in between "
                    "are missing. Put the missing snapshot or log file back from a copy or another member.",
                    self._log.directory,
                    0,
                    self.zxid,
                    zxid,
                )
            yield zxid, payload
            yield from entries

    def _begins_too_late(self, zxid: int) -> bool:
        if self.snapshot is None or zxid >> 32 != self.zxid >> 32:
            return zxid & 0xFFFFFFFF > 1  # the counter of an epoch's first txn is 1
        return zxid > self.zxid + 1

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self.snapshot is not None:
            self.snapshot.close()


class TxnSnapLog:
    """The durable state of one server: its txn log and its snapshots.

    Only one thread may use it at a time, except that a `SnapshotWriter`'s `write` and `finish` may run concurrently.
    """

    def __init__(
        self,
        directory: Path,
        log: TxnLog,
        locks: ExitStack,
        retain_count: int,
        repairs: list[Repair],
        compression: str,
    ) -> None:
        """Initialise the fields only. Use `TxnSnapLog.open` to create a usable store."""
        self.directory = directory
        self.log = log
        self.repairs = repairs
        self._locks = locks
        self.retain_count = retain_count
        self._compression = compression
        self.passed_over: set[Path] = set()
        """The corrupt snapshots that `restore` skipped."""

    @classmethod
    def open(
        cls,
        data_dir: Path,
        log_dir: Path | None = None,
        *,
        prealloc_bytes: int = DEFAULT_PREALLOC_BYTES,
        retain_count: int = MIN_RETAIN_COUNT,
        log_bytes_max: int = 0,
        compression: str = "",
    ) -> TxnSnapLog:
        """Lock and open `data_dir` (dataDir) and, if it is separate, `log_dir` (dataLogDir).

        `retain_count` is autopurge.snapRetainCount, with a minimum of 3 as in ZooKeeper. `log_bytes_max` is passed to
        `TxnLog.open` as `file_bytes_max`. `compression` applies to new snapshots.

        Raises `DirectoryLockedError`, `LogDamagedError` or another `StorageError`.
        """
        log_dir = log_dir or data_dir
        with ExitStack() as locks:
            for directory in dict.fromkeys((data_dir.absolute(), log_dir.absolute())):
                locks.callback(DirectoryLock(directory).release)
            snap_directory = data_dir / VERSION_DIRECTORY
            try:
                for directory in dict.fromkeys((data_dir, log_dir)):
                    (directory / VERSION_DIRECTORY).mkdir(mode=0o700, exist_ok=True)
                    # Also if it existed: a killed server may have left names that are not durable yet.
                    sync_directory(directory / VERSION_DIRECTORY)
                    sync_directory(directory)
                check_file_names(data_dir, log_dir)
                remove_temporaries(snap_directory)
            except OSError as error:
                raise StorageError(
                    f"cannot use {snap_directory}: {error.strerror}. Check its permissions and the free space."
                ) from error
            log = TxnLog.open(log_dir, prealloc_bytes=prealloc_bytes, file_bytes_max=log_bytes_max, data_dir=data_dir)
            retain_count = max(retain_count, MIN_RETAIN_COUNT)
            return cls(snap_directory, log, locks.pop_all(), retain_count, log.repairs, compression)

    def restore(self) -> Restored:
        """Open the newest valid snapshot for recovery, and advance `log.last_zxid` to at least its zxid.

        Raises `StorageError` if a newer snapshot is corrupt and the log cannot replace it.
        """
        passed_over: list[SnapshotDamagedError] = []
        snapshot = None
        for _, path in snapshot_files(self.directory):
            try:
                snapshot = Snapshot(path)
                break
            except SnapshotDamagedError as error:
                passed_over.append(error)
                self.passed_over.add(path)
        restored = Restored(snapshot, self.log, passed_over)
        with ExitStack() as on_error:
            on_error.enter_context(restored)
            self._check_fallback(restored)
            on_error.pop_all()
        if restored.zxid > self.log.last_zxid:
            self.log.advance(restored.zxid)
        return restored

    def _check_fallback(self, restored: Restored) -> None:
        """Raise `StorageError` unless the log contains the txn that each skipped snapshot is named after.

        A log that merely continues after such a snapshot proves nothing: a member that copied the snapshot from its
        leader never logged the earlier txns, and the zxids of different epochs do not reveal the gap.
        """
        unlogged = {zxid: path for zxid, path in snapshot_files(self.directory) if zxid > restored.zxid}
        if unlogged:
            for zxid, _ in restored.txns():
                unlogged.pop(zxid, None)
        if not unlogged:
            return
        zxid = max(unlogged)
        damage = next(each for each in restored.passed_over if each.path == unlogged[zxid])
        if zxid > self.log.last_zxid:
            cause = f"The log ends at zxid 0x{self.log.last_zxid:x}"
            advice = f"To start without those writes, move {damage.path.name} away."
        else:
            cause = "The log only continues after it"
            advice = "On a member of an ensemble, you can instead empty the data directory, except for myid."
        raise DataDamagedError(
            f"{damage} {cause}, so writes up to 0x{zxid:x} are only in it. Restore it from a copy or another member. "
            + advice
        )

    def newest_snapshot_zxid(self) -> int:
        """Return the zxid in the name of the newest snapshot, or 0."""
        return max((zxid for zxid, _ in snapshot_files(self.directory)), default=0)

    def begin_snapshot(
        self,
        zxid: int,
        sessions: Mapping[int, int],
        acls: Mapping[int, Sequence[AclEntry]],
        nodes: Iterable[SnapshotNode],
        digest: Callable[[], ZxidDigest | None] = lambda: None,
    ) -> SnapshotWriter:
        """Start writing a snapshot. `zxid` is the last txn that has been applied to `sessions`, `acls` and `nodes`.

        `digest` is called after the last znode has been read. Call `log.roll` at about the same time, so that purging
        can delete whole log files.
        """
        writer = SnapshotWriter(self.directory, zxid, sessions, acls, nodes, digest, self._compression)
        self.passed_over.discard(writer.path)  # the new file replaces it
        return writer

    def install_snapshot(self, zxid: int, content: bytes) -> None:
        """Replace all stored state with a snapshot received from the leader. Raises `StorageError`.

        `content` holds the sessions, the ACLs and the znodes, with their end marker. The log is deleted only after the
        snapshot is durable. It must never be replayed, because any txn in it that the leader lacks was never committed
        (ZOOKEEPER-1154). Snapshots with a higher zxid are deleted for the same reason: they came from a leader that
        died before a quorum had its history. Older snapshots are deleted because no log leads on from them.
        """
        writer = SnapshotWriter(self.directory, zxid, {}, {}, ())
        writer.write(HEADER_BYTES + content.removesuffix(END_OF_NODES))
        writer.finish()
        self.keep_only(writer.path, zxid)

    def keep_only(self, snapshot: Path, zxid: int) -> None:
        """Delete the log, and all snapshots but this one, whose zxid is `zxid`. Raises `StorageError`."""
        self.log.truncate(0)
        self.log.advance(zxid)
        for _, path in snapshot_files(self.directory):
            if path != snapshot:
                path.unlink(missing_ok=True)  # a purge may be running in another thread

    def close(self) -> None:
        """Close the log, and release the directories for another server."""
        self.log.close()
        self._locks.close()


def check_file_names(data_dir: Path, log_dir: Path) -> None:
    """Raise `StorageError` for a file in the wrong directory, or with a zxid that clients would read as negative."""
    snap_directory, log_directory = data_dir / VERSION_DIRECTORY, log_dir / VERSION_DIRECTORY
    if log_dir.absolute() != data_dir.absolute():
        _check_kinds(snap_directory, log_directory)
    files = snapshot_files(snap_directory) if snap_directory.is_dir() else []
    files += log_files(log_directory) if log_directory.is_dir() else []
    for zxid, path in files:
        if zxid >= 1 << 63:
            raise StorageError(
                f"{path} cannot be used: the zxid in its name, 0x{zxid:x}, is negative for ZooKeeper and its clients, "
                "so no server has written this file. Nothing was changed. Move the file out of the directory."
            )


def _check_kinds(snap_directory: Path, log_directory: Path) -> None:
    """Reject swapped dataDir and dataLogDir, which would look like an empty server (ZOOKEEPER-2967)."""
    for directory, kind, other in ((snap_directory, "log", "dataLogDir"), (log_directory, "snapshot", "dataDir")):
        misplaced = next((path for path in directory.glob(f"{kind}.*")), None) if directory.is_dir() else None
        if misplaced:
            raise StorageError(
                f"{directory} holds {misplaced.name}, a {kind}, which belongs in {other}. "
                "Check dataDir and dataLogDir in the configuration, or move the file there."
            )


# The epoch files of an ensemble member: `acceptedEpoch` and `currentEpoch`.
#
# Both are in the snapshot directory, and hold a decimal number without a newline. A standalone server has neither.
# ZooKeeper counterparts: QuorumPeer.readLongFromFile and writeLongToFile.

ACCEPTED_EPOCH, CURRENT_EPOCH = "acceptedEpoch", "currentEpoch"


def read_epoch(directory: Path, name: str) -> int | None:
    """Return the epoch in the file `name`, or None if it does not exist. Raises `StorageError` if it is invalid."""
    path = directory / name
    try:
        text = path.read_text(errors="replace").strip()
    except FileNotFoundError:
        return None
    except OSError as error:
        raise StorageError(f"cannot read {path}: {error}. Check the owner and mode of the file.") from error
    if not text.isascii() or not text.isdigit():
        raise DataDamagedError(
            f"{path} holds {text[:40]!r}, not an epoch. Restore the file, or empty this member's data directory: the "
            "other members have everything that was committed."
        )
    return int(text)


def write_epoch(directory: Path, name: str, epoch: int) -> None:
    """Write `epoch` to the file `name`, atomically and durably. Raises `StorageError` on failure."""
    path = directory / name
    try:
        replace_file(path, str(epoch), mode=0o644)
    except OSError as error:
        raise StorageError(f"cannot write {path}: {error.strerror or error}. Free or repair the disk.") from error
