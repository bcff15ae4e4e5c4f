"""Payloads and logs for the tests of the storage."""

import os
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from coordination.storage import TxnLog, txn_log


def payload(zxid: int, data: bytes = b"") -> bytes:
    """A TxnHeader with this zxid, and random bytes behind it. The storage does not read the rest."""
    return (
        (7).to_bytes(8, "big")
        + (zxid & 0xFF).to_bytes(4, "big")
        + zxid.to_bytes(8, "big")
        + (1_700_000_000_000).to_bytes(8, "big")
        + (1).to_bytes(4, "big")
        + data
    )


def reopened(directory: Path) -> list[int]:
    """Return the zxids that a server reads from this directory."""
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
    """Write a log with these payloads, close it, and return the data directory."""

    def make(*payloads: bytes, prealloc_bytes: int = 0) -> Path:
        log = TxnLog.open(tmp_path, prealloc_bytes=prealloc_bytes)
        log.append(payloads)
        log.sync()
        log.close()
        return tmp_path

    return make
