"""The settings for the txn log and the snapshots."""

from dataclasses import dataclass

from coordination.properties import ConfigError, ConfigReader
from coordination.storage.txn_log import DEFAULT_PREALLOC_BYTES
from coordination.storage.txn_snap_log import MIN_RETAIN_COUNT

SNAP_COUNT_DEFAULT = 100_000
SLOW_SYNC_MS = 1000


@dataclass(frozen=True, slots=True)
class StorageSettings:
    """How the server writes its txn log, and when it takes and purges snapshots."""

    force_sync: bool = True
    slow_sync_ms: int = SLOW_SYNC_MS
    """A sync that takes longer is logged (fsync.warningthresholdms)."""
    directory_autocreate: bool = True
    """Create the data directory if it does not exist."""
    prealloc_bytes: int = DEFAULT_PREALLOC_BYTES
    log_bytes_max: int = 0
    """Roll the txn log when its file exceeds this size (txnLogSizeLimitInKb). If 0, roll it only at snapshots."""
    snapshot_compression: str = ""
    """The compression of new snapshots: "gz", or "" for none."""
    snap_count: int = SNAP_COUNT_DEFAULT
    snap_log_bytes: int = 4 << 30
    """Take a snapshot after at most this many bytes of txn log (snapSizeLimitInKb); 0 means unlimited."""
    snap_retain_count: int = MIN_RETAIN_COUNT
    purge_interval_h: int = 0
    """Hours between purges of old snapshots and logs, the first at startup. 0 (the default) disables purging."""


def storage_settings(reader: ConfigReader) -> StorageSettings:
    """Read the settings. Raises `ConfigError`."""
    compression = reader.text("snapshot.compression.method", "").lower()
    if compression not in ("", "gz", "snappy"):
        raise ConfigError(
            f"snapshot.compression.method={compression} is neither gz nor snappy. Leave it out for plain snapshots."
        )
    # ZooKeeper also enforces a minimum of three.
    retain_count = max(MIN_RETAIN_COUNT, reader.integer("autopurge.snapRetainCount", MIN_RETAIN_COUNT))
    reader.effective["autopurge.snapRetainCount"] = str(retain_count)
    return StorageSettings(
        directory_autocreate=reader.flag("datadir.autocreate", True),
        force_sync=reader.flag("forceSync", True),
        slow_sync_ms=reader.integer("fsync.warningthresholdms", SLOW_SYNC_MS, at_least=0),
        prealloc_bytes=reader.integer("preAllocSize", DEFAULT_PREALLOC_BYTES >> 10, at_least=0) << 10,
        log_bytes_max=max(0, reader.integer("txnLogSizeLimitInKb", -1)) << 10,
        snapshot_compression="gz" if compression else "",
        snap_count=reader.integer("snapCount", SNAP_COUNT_DEFAULT, at_least=2),
        snap_log_bytes=max(0, reader.integer("snapSizeLimitInKb", 4 << 20)) << 10,
        snap_retain_count=retain_count,
        purge_interval_h=max(0, reader.integer("autopurge.purgeInterval", 0)),
    )
