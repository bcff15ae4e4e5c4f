"""Replaces the functions that change files, so that each reports to the `Disk` of the current process."""

import builtins
import errno
import io
import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import ModuleType
from typing import Any, Self

from .disk import Disk
from .kernel import kernel


def changed_modules() -> list[ModuleType]:
    """Return the modules that `install` changes, so that a test can restore them for the tests after it."""
    from brokerdemo.broker.membership import data_directory
    from coordination import durable_file
    from coordination.faults import disk
    from coordination.storage import snapshot, txn_log

    return [builtins, io, os, shutil, data_directory, durable_file, disk, snapshot, txn_log]


def install() -> None:
    from brokerdemo.broker.membership import data_directory
    from coordination import durable_file
    from coordination.faults import disk
    from coordination.storage import snapshot, txn_log

    os.fsync = os.fdatasync = _sync
    for module in (durable_file, snapshot, txn_log):
        module.fsync = module.datasync = _sync
    os.open = _on_disk(_open, os.open)
    io.open = builtins.open = _on_disk(_open_file, io.open)
    os.mkdir = _on_disk(_make_directory, os.mkdir)
    os.rename, os.replace = _on_disk(_rename, os.rename), _on_disk(_rename, os.replace)
    os.unlink, os.remove, os.rmdir = (_on_disk(_delete, function) for function in (os.unlink, os.remove, os.rmdir))
    os.writev, os.write = _on_disk(_write_parts, os.writev), _on_disk(_write, os.write)
    os.ftruncate, os.truncate = _on_disk(_truncate, os.ftruncate), _on_disk(_truncate, os.truncate)
    os.pwrite, os.pread = _on_disk(_write_at, os.pwrite), _on_disk(_failing("read"), os.pread)
    os.scandir = _on_disk(_scan, os.scandir)
    os.listdir = _on_disk(lambda _disk, list_directory, path: sorted(list_directory(path)), os.listdir)
    disk.before_write = _on_disk(_failing("write"), disk.before_write)
    shutil._rmtree_impl = shutil._rmtree_unsafe  # makes `rmtree` pass whole paths
    data_directory.boot_id = lambda: str(kernel.current.disk.boot)


@contextmanager
def unobserved() -> Iterator[None]:
    """Let a check use files during the turn of a process, without getting that process's faults."""
    process, kernel.current = kernel.current, None
    try:
        yield
    finally:
        kernel.current = process


def _on_disk(simulated: Callable[..., Any], real: Callable[..., Any]) -> Callable[..., Any]:
    def call(*arguments: Any, **options: Any) -> Any:
        disk = getattr(kernel.current, "disk", None)
        return real(*arguments, **options) if disk is None else simulated(disk, real, *arguments, **options)

    return call


def _failing(call: str) -> Callable[..., Any]:
    def call_or_fail(disk: Disk, real: Callable[..., Any], *arguments: object) -> Any:
        disk.before(call)
        return real(*arguments)

    return call_or_fail


def _sync(fd: int) -> None:
    if (disk := getattr(kernel.current, "disk", None)) is not None:
        disk.before_change("sync")
        disk.sync(fd)


def _open(disk: Disk, real: Callable[..., int], path: Any, flags: int, *arguments: Any) -> int:
    if not flags & os.O_CREAT or os.path.exists(path):
        return real(path, flags, *arguments)
    disk.before_change("create", os.fspath(path))
    fd = real(path, flags, *arguments)
    disk.created(os.fspath(path))
    return fd


def _open_file(
    disk: Disk, real: Callable[..., Any], file: Any, mode: str = "r", *arguments: Any, **options: Any
) -> Any:
    if "r" not in mode:
        if not isinstance(file, int):
            os.close(os.open(file, os.O_WRONLY | os.O_CREAT, 0o666))
        disk.before_change("write")
    return real(file, mode, *arguments, **options)


def _make_directory(disk: Disk, real: Callable[..., None], path: Any, *arguments: Any) -> None:
    disk.before_change("create", os.fspath(path))
    real(path, *arguments)
    disk.created(os.fspath(path))


def _rename(disk: Disk, real: Callable[..., None], source: Any, target: Any) -> None:
    disk.before_change("rename", os.fspath(target))
    real(source, target)
    disk.renamed(os.fspath(source), os.fspath(target))


def _delete(disk: Disk, real: Callable[..., None], path: Any) -> None:
    disk.before_change("delete", os.fspath(path))
    real(path)
    disk.deleted(os.fspath(path))


def _truncate(disk: Disk, real: Callable[..., None], *arguments: Any) -> None:
    disk.before_change("truncate")
    real(*arguments)


def _write_at(disk: Disk, real: Callable[..., int], fd: int, data: bytes, position: int) -> int:
    disk.before_change("write")
    overwritten = max(0, os.fstat(fd).st_size - position)
    if disk.is_full and overwritten < len(data):
        kernel.current.had_disk_error = True
        if not (data := data[: kernel.random.randrange(overwritten, len(data))]):
            disk.fail("write", errno.ENOSPC)
    return real(fd, data, position)


def _write_parts(disk: Disk, real: Callable[..., int], fd: int, parts: list[bytes]) -> int:
    disk.before_change("write")
    if disk.is_full or (disk.crash is not None and disk.crash.is_triggered):  # a kill can also tear a write
        data = b"".join(parts)
        parts = [data[: kernel.random.randrange(len(data))]]
    return real(fd, parts)


def _write(disk: Disk, real: Callable[..., int], fd: int, data: bytes) -> int:
    disk.before_change("write")
    if disk.is_full:
        disk.fail("write", errno.ENOSPC)
    return real(fd, data)


def _scan(disk: Disk, real: Callable[..., Any], path: Any) -> _Entries:
    disk.before("open")
    with real(path) as entries:
        return _Entries(sorted(entries, key=lambda entry: entry.name))  # some file systems have a random order


class _Entries(Iterator[os.DirEntry]):
    """The result of `os.scandir`, which is both an iterator and a context manager."""

    def __init__(self, entries: list[os.DirEntry]) -> None:
        self._entries = iter(entries)

    def __next__(self) -> os.DirEntry:
        return next(self._entries)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        pass
