"""The transaction log: `version-2/log.<first zxid in hex>`.

* `append` is one write, and `sync` is one fdatasync. Once `sync` has returned, the txns survive any crash.
* A file's directory entry is durable before its first record is written.
* After `open`, every record is durable and only zeros follow the last one. Records that a killed process left in the
  page cache are synced before they are read. A torn tail is truncated, because ZooKeeper rejects a log that ends with a
  bad checksum.
* A tail counts as torn only if it was never written completely and no valid record follows it. Anything else is
  corruption, which raises `LogDamagedError` and leaves the file unchanged.
* After a failed write or sync, the log rejects all later writes. The kernel may mark unwritten pages as clean after a
  failed fsync, so a retry could succeed without writing them.
* Within an epoch, no zxid may be missing between two files, so a lost file never goes unnoticed. A zxid may be missing
  inside a file; `gaps` reports that.

Unlike etcd, this log is not truncated automatically at a hole of zeros in the last batch. After a power failure, later
pages may have reached the disk before earlier ones, which looks the same as a lost sector in acknowledged records. The
error message leaves the decision to the operator.

ZooKeeper counterparts: FileTxnLog, FilePadding.
"""

import errno
import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from zlib import adler32

from coordination.durable_file import datasync, fsync, rename, sync_directory, write_at
from coordination.faults import disk
from coordination.storage.errors import LogWriteError, StorageError
from coordination.storage.link_count import link_count
from coordination.storage.log_file import (
    HEADER,
    HEADER_BYTES,
    RECORD_HEAD,
    TXN_HEADER_BYTES,
    ZXID,
    End,
    Gap,
    Repair,
    backwards,
    check_inner_end,
    damaged,
    find_record,
    first_zxid,
    has_header,
    last_used,
    log_files,
    mapped,
    may_follow,
    missing_file,
    newest_end,
    not_a_log,
    records,
    was_whole,
    zxid_missing,
)

VERSION_DIRECTORY = "version-2"
DEFAULT_PREALLOC_BYTES = 64 << 20
# The file is extended when less than this remains preallocated, as in ZooKeeper's FilePadding.
_PADDING_RESERVE_BYTES = 4096
# The next log file, which is preallocated and synced in advance because that takes 8 ms.
_PREPARED_NAME = ".log.next.tmp"


class TxnLog:
    """The transaction log of one server. Call `open`, then `read`, then `append` and `sync`."""

    def __init__(self, directory: Path, prealloc_bytes: int, file_bytes_max: int, data_dir: Path) -> None:
        """Initialise the fields only. Use `TxnLog.open` to create a usable log."""
        self.directory = directory
        self._data_dir = data_dir
        self.appended_bytes = 0
        """The number of bytes appended since the log was opened."""
        self._file_bytes_max = file_bytes_max
        self.last_zxid = 0
        self.repairs: list[Repair] = []
        self.gaps: list[Gap] = []
        """The zxid gaps found by the last `read`."""
        self._prealloc_bytes = prealloc_bytes
        self._fd = -1
        self._path = directory
        self._position = 0
        self._allocated = 0
        self._dirty = False
        self._failed: str | None = None
        self._prepared: tuple[int, int] | None = None  # descriptor, allocated bytes

    @classmethod
    def open(
        cls,
        log_dir: Path,
        *,
        prealloc_bytes: int = DEFAULT_PREALLOC_BYTES,
        file_bytes_max: int = 0,
        data_dir: Path | None = None,
    ) -> TxnLog:
        """Open the log in `log_dir`/version-2, creating the directory if necessary.

        A torn tail is truncated and an empty newest file is deleted; `repairs` lists both. Only the newest file is
        checked here; `read` checks the others. A file that exceeds `file_bytes_max` (txnLogSizeLimitInKb; 0 means
        unlimited) is rolled at the next sync. `data_dir` is the snapshot directory, if it differs, and is used only in
        error messages.

        Raises `LogDamagedError` if the newest file is corrupt, and `StorageError` if the directory cannot be used.
        """
        assert prealloc_bytes >= 0
        log = cls(log_dir / VERSION_DIRECTORY, prealloc_bytes, file_bytes_max, data_dir or log_dir)
        with _as_storage_error("open the transaction log in", log.directory):
            log.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            (log.directory / _PREPARED_NAME).unlink(missing_ok=True)
            log._recover()
        return log

    # --- reading

    def files(self) -> list[tuple[int, Path]]:
        """Return (first zxid, path) for every log file, oldest first."""
        return log_files(self.directory)

    def read(self, after_zxid: int = 0) -> Iterator[tuple[int, bytes]]:
        """Yield (zxid, payload) for every record after `after_zxid`, in order.

        Reading starts at the newest file whose first zxid is at most `after_zxid`. Raises `LogDamagedError` at the
        first record that cannot be trusted; the records yielded until then are valid. zxids that are missing inside a
        file are added to `gaps`.
        """
        self.gaps.clear()
        files = self.files()
        first = max((i for i, (named, _) in enumerate(files) if named <= after_zxid), default=0)
        last_zxid = 0
        for i, (_, path) in enumerate(files[first:], first):
            newest = i == len(files) - 1
            with mapped(path) as buffer:
                if not has_header(buffer, path):
                    raise not_a_log(path, buffer, last_zxid)
                size = self._position if newest and path == self._path else len(buffer)
                end: list[End] = []
                entries = records(buffer, HEADER.size, size, end)
                for zxid, payload, _ in entries:  # only the file's first record; `records` checks the order of the rest
                    if not may_follow(last_zxid, zxid, payload):
                        raise backwards(path, zxid, last_zxid)
                    if last_zxid >= after_zxid and zxid_missing(last_zxid, zxid):
                        raise missing_file(path, last_zxid, zxid)
                    if zxid > after_zxid:
                        yield zxid, payload
                    last_zxid = zxid
                    break
                for zxid, payload, _ in entries:
                    if zxid > after_zxid:
                        if zxid > last_zxid + 1 and zxid_missing(known := max(last_zxid, after_zxid), zxid):
                            self.gaps.append(Gap(path, known, zxid))
                        yield zxid, payload
                    last_zxid = zxid
                last_zxid = end[0].last_zxid or last_zxid
                if not newest:
                    _, next_path = files[i + 1]
                    following = first_zxid(next_path)
                    check_inner_end(buffer, path, end[0], following, after_zxid, self._data_dir)

    # --- writing

    def append(self, payloads: Sequence[bytes]) -> None:
        """Write a batch of txns with one system call. They are durable after the next `sync`.

        Raises `LogWriteError` on failure, after which the log rejects all writes.
        """
        if not payloads:
            return
        self._check_usable()
        if self._fd >= 0 and self._is_file_full():
            self.roll()  # with forceSync=no, `sync` is never called to roll the file
        parts: list[bytes] = []
        add, head, zxid_of = parts.append, RECORD_HEAD.pack, ZXID.unpack_from
        last = self.last_zxid
        for payload in payloads:
            assert len(payload) >= TXN_HEADER_BYTES, f"a payload of {len(payload)} bytes holds no txn header"
            (zxid,) = zxid_of(payload)
            assert zxid > last, f"zxid 0x{zxid:x} after 0x{last:x}"
            last = zxid
            add(head(adler32(payload), len(payload)))
            add(payload)
            add(b"B")
        batch = b"".join(parts)
        try:
            if self._fd < 0:
                self._create(ZXID.unpack_from(payloads[0])[0])
            if self._position + len(batch) + _PADDING_RESERVE_BYTES >= self._allocated:
                self._grow(len(batch))
            self._dirty = True
            write_at(self._fd, batch, self._position)
        except OSError as error:
            raise self._fail("write to", error) from error
        self._position += len(batch)
        self.appended_bytes += len(batch)
        self.last_zxid = last

    def sync(self) -> None:
        """Make all appended txns durable.

        Raises `LogWriteError` if they may not be durable, after which the log rejects all writes.
        """
        self._check_usable()
        if not self._dirty:
            return
        try:
            disk.before_write()
            datasync(self._fd)
        except OSError as error:
            raise self._fail("sync", error) from error
        if link_count(self._fd) == 0:
            self._failed = (
                f"{self._path} was removed while the server wrote to it, and its content is lost. Writes stop "
                "here. Put the directory back from a copy, then restart the server."
            )
            raise LogWriteError(self._failed, errno.ENOENT)
        self._dirty = False
        if self._is_file_full():
            self.roll()

    def roll(self) -> None:
        """Sync the current file and trim its unused preallocation. The next record starts a new file."""
        self.sync()
        if self._fd >= 0:
            try:
                os.ftruncate(self._fd, self._position)
                # A power cut could otherwise restore the old length without the zeros. Recovery accepts arbitrary bytes
                # after the last record only in the newest file.
                fsync(self._fd)
            except OSError as error:
                raise self._fail("trim", error) from error
            self._release()

    def prepare(self) -> None:
        """Create and preallocate the next log file in advance.

        This may run in another thread while the log is in use, except during `close`. Errors are ignored, because they
        recur when the file is needed.
        """
        if self._prepared is not None or self._failed is not None:
            return
        path = self.directory / _PREPARED_NAME
        try:
            fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o644)
        except OSError:
            return
        try:
            write_at(fd, HEADER_BYTES, 0)
            allocated = HEADER.size
            if self._prealloc_bytes and hasattr(os, "posix_fallocate"):
                os.posix_fallocate(fd, 0, self._prealloc_bytes)
                allocated = self._prealloc_bytes
            fsync(fd)
        except OSError:
            os.close(fd)
            path.unlink(missing_ok=True)
            return
        self._prepared = fd, allocated

    def advance(self, zxid: int) -> None:
        """Start a new file and set `last_zxid` to `zxid`, the zxid of a snapshot that is ahead (ZOOKEEPER-582)."""
        assert zxid >= self.last_zxid
        self.roll()
        self.last_zxid = zxid

    def truncate(self, after_zxid: int) -> None:
        """Durably remove all records after `after_zxid`. A crash midway may leave extra records, but never a gap."""
        self.sync()
        self._release()
        with _as_storage_error("truncate the transaction log in", self.directory):
            for named, path in reversed(self.files()):
                if named > after_zxid:
                    path.unlink(missing_ok=True)  # a purge may be running in another thread
                    sync_directory(self.directory)
                else:
                    self._truncate_file(path, after_zxid)
                    break
            self.last_zxid = 0
            self._recover()

    def close(self) -> None:
        """Sync the log, trim its unused preallocation, and close the file.

        After a write failure, only close the file. A second call does nothing.
        """
        if self._failed is None:
            self.roll()
        self._release()
        if self._prepared is not None:
            prepared_fd, _ = self._prepared
            os.close(prepared_fd)
            self._prepared = None
            (self.directory / _PREPARED_NAME).unlink(missing_ok=True)

    # --- internals

    def _is_file_full(self) -> bool:
        return self._file_bytes_max > 0 and self._position > self._file_bytes_max

    def _check_usable(self) -> None:
        if self._failed is not None:
            raise LogWriteError(f"the transaction log takes no more writes after this error: {self._failed}", None)

    def _fail(self, doing: str, error: OSError) -> LogWriteError:
        self._failed = (
            f"cannot {doing} {self._path}: {error.strerror or error}. Writes stop here, nothing acknowledged is lost. "
            "Free or repair the disk, then restart the server."
        )
        return LogWriteError(self._failed, error.errno)

    def _release(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1

    def _create(self, zxid: int) -> None:
        self._path = self.directory / f"log.{zxid:x}"
        if self._prepared is not None:
            # Emulate O_EXCL: a rename would overwrite the file, and not every file system supports hard links.
            if os.path.lexists(self._path):
                raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), str(self._path))
            rename(self.directory / _PREPARED_NAME, self._path)
            self._position = HEADER.size
            # Clear `_prepared` only after the rename. Otherwise `prepare`, in its thread, could truncate the file under
            # its temporary name.
            (self._fd, self._allocated), self._prepared = self._prepared, None
            return
        # O_EXCL: an existing file would already contain this zxid, which could only be a bug.
        self._fd = os.open(self._path, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o644)
        write_at(self._fd, HEADER_BYTES, 0)
        self._position = self._allocated = HEADER.size
        self._grow(0)
        fsync(self._fd)
        sync_directory(self.directory)

    def _grow(self, batch_bytes: int) -> None:
        """Preallocate zeros, so that most calls of fdatasync need not write a new file length."""
        if not self._prealloc_bytes or not hasattr(os, "posix_fallocate"):
            return
        needed = self._position + batch_bytes + _PADDING_RESERVE_BYTES
        step = self._prealloc_bytes
        target = (needed // step + 1) * step
        try:
            os.posix_fallocate(self._fd, self._allocated, target - self._allocated)
        except OSError:
            # The disk has no room for the preallocation, or the file system does not support it. Continue without it:
            # if the disk is really full, the write will fail.
            return
        self._allocated = target

    def _recover(self) -> None:
        """Find the last valid record, truncate a torn tail after it, and position the log there."""
        for _, path in reversed(self.files()):
            with mapped(path) as buffer:
                end = newest_end(buffer, path)
                used_end = last_used(path, buffer, end.offset)
                if used_end > end.offset:
                    next_good = find_record(buffer, end.offset, used_end, end.last_zxid)
                    if next_good is not None or was_whole(buffer, end.offset, used_end):
                        raise damaged(path, end, next_good, self._data_dir)
                    reason = f"torn tail ({end.fault or 'something lies after the zeros that end the log'})"
                    self.repairs.append(Repair(path, end.offset, used_end - end.offset, end.last_zxid, reason))
                file_size = len(buffer)
            if not end.last_zxid:
                # The crash came before the first record was durable. Delete the file, so that its name can be reused.
                if used_end <= end.offset:
                    self.repairs.append(Repair(path, 0, 0, 0, "log file without a record removed"))
                path.unlink()
                sync_directory(self.directory)
                continue
            self._fd = os.open(path, os.O_RDWR | os.O_CLOEXEC)
            self._path, self._position, self._allocated = path, end.offset, file_size
            self.last_zxid = end.last_zxid
            if used_end > end.offset:
                os.ftruncate(self._fd, end.offset)
                self._allocated = end.offset
            fsync(self._fd)
            return

    def _truncate_file(self, path: Path, after_zxid: int) -> None:
        with mapped(path) as buffer:
            end: list[End] = []
            keep = HEADER.size
            for zxid, _, stop in records(buffer, HEADER.size, len(buffer), end):
                if zxid > after_zxid:
                    break
                keep = stop
        fd = os.open(path, os.O_RDWR | os.O_CLOEXEC)
        try:
            os.ftruncate(fd, keep)
            fsync(fd)
        finally:
            os.close(fd)


@contextmanager
def _as_storage_error(doing: str, path: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise StorageError(
            f"cannot {doing} {path}: {error.strerror or error}. "
            "Check that the directory exists, is writable by this user and has free space."
        ) from error


class MemoryLog:
    """The txn log of a server that persists nothing (`--in-memory`).

    It checks the zxid order like the real log, and discards the payloads.
    """

    def __init__(self) -> None:
        self.last_zxid = 0

    def append(self, payloads: Sequence[bytes]) -> None:
        for payload in payloads:
            (zxid,) = ZXID.unpack_from(payload)
            assert zxid > self.last_zxid, f"zxid 0x{zxid:x} after 0x{self.last_zxid:x}"
            self.last_zxid = zxid

    def sync(self) -> None:
        pass


type TransactionLog = TxnLog | MemoryLog
