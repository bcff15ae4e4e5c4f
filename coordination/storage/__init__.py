"""The server's durable state: the transaction log and snapshots, in Apache ZooKeeper's file formats.

`txn_snap_log` is the entry point. All functions do blocking I/O. The files are `version-2/log.<zxid>` and
`version-2/snapshot.<zxid>`. ZooKeeper and its tools can read them, and this package can read ZooKeeper's files.
"""

lazy from coordination.storage.errors import (
    DataDamagedError,
    DirectoryLockedError,
    LogDamagedError,
    LogWriteError,
    NewerFormatError,
    SnapshotDamagedError,
    StorageError,
)
lazy from coordination.storage.log_file import Repair
lazy from coordination.storage.snapshot import Snapshot, SnapshotWriter
lazy from coordination.storage.txn_log import MemoryLog, TransactionLog, TxnLog
lazy from coordination.storage.txn_snap_log import Restored, TxnSnapLog

__all__ = [
    "DataDamagedError",
    "DirectoryLockedError",
    "LogDamagedError",
    "LogWriteError",
    "MemoryLog",
    "NewerFormatError",
    "Repair",
    "Restored",
    "Snapshot",
    "SnapshotDamagedError",
    "SnapshotWriter",
    "StorageError",
    "TransactionLog",
    "TxnLog",
    "TxnSnapLog",
]
