"""Helpers and fixtures for the storage tests: txn payloads and prepared logs."""

import os
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from coordination.storage import txn_log
from coordination.storage.txn_log import TxnLog


def payload(zxid: int, data: bytes = b"") -> bytes:
    """Return a txn payload: a TxnHeader with this zxid, followed by `data`, which the storage layer does not parse."""
    return (
        (7).to_bytes(8, "big")
        + (zxid & 0xFF).to_bytes(4, "big")
        + zxid.to_bytes(8, "big")
        + (1_700_000_000_000).to_bytes(8, "big")
        + (1).to_bytes(4, "big")
        + data
    )


def reopened(directory: Path) -> list[int]:
    """Reopen the txn log in `directory`, and return the zxids of its records."""
    log = TxnLog.open(directory, prealloc_bytes=0)
    try:
        return [zxid for zxid, _ in log.read()]
    finally:
        log.close()


def overwrite(path: Path, content: bytes) -> None:
    """Replace a file with a new one. Rewriting it in place would be slow, because ext4 then flushes it to disk."""
    path.unlink()
    path.write_bytes(content)


@pytest.fixture(scope="module")
def no_syncs() -> Iterator[None]:
    """Skip fsync for the rest of the module. Its tests write hundreds of files, and none needs a real sync."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "fsync", lambda fd: None)
        patch.setattr(txn_log, "datasync", lambda fd: None)
        yield


MakeLog = Callable[..., Path]


@pytest.fixture
def make_log(tmp_path: Path) -> MakeLog:
    """A function that writes a txn log with the given payloads, closes it, and returns the data directory."""

    def make(*payloads: bytes, prealloc_bytes: int = 0) -> Path:
        log = TxnLog.open(tmp_path, prealloc_bytes=prealloc_bytes)
        log.append(payloads)
        log.sync()
        log.close()
        return tmp_path

    return make
