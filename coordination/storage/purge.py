"""Deletes old snapshots, and the log files that the remaining snapshots do not need.

ZooKeeper counterpart: PurgeTxnLog.
"""

from pathlib import Path

from coordination.storage.snapshot import END_OF_NODES, snapshot_files
from coordination.storage.txn_snap_log import TxnSnapLog


def purge(store: TxnSnapLog) -> list[Path]:
    """Delete all but the newest `retain_count` complete snapshots and their logs. Return the deleted paths.

    Snapshots that `restore` skipped do not count, or the snapshot that the server started from could be deleted. As in
    ZooKeeper, the other snapshots are checked only by name and last bytes. A corrupt one may therefore count, which is
    why at least three are kept.
    """
    snapshots = snapshot_files(store.directory)
    complete = [zxid for zxid, path in snapshots if path not in store.passed_over and _looks_complete(path)]
    if len(complete) < store.retain_count:
        return []
    oldest_kept = complete[store.retain_count - 1]
    logs = store.log.files()
    # The newest log file that begins at or below the snapshot's zxid may contain txns after it.
    needed_from = max((zxid for zxid, _ in logs if zxid <= oldest_kept), default=0)
    removed = [path for zxid, path in snapshots if zxid < oldest_kept]
    removed += [path for zxid, path in logs if zxid < needed_from]
    for path in removed:
        path.unlink(missing_ok=True)  # a snapshot from a leader may have replaced all files meanwhile
    return removed


def _looks_complete(path: Path) -> bool:
    if path.suffix in (".gz", ".snappy"):
        return path.stat().st_size > 20
    with path.open("rb") as file:
        size = file.seek(0, 2)
        file.seek(max(0, size - len(END_OF_NODES)))
        return size >= 10 and file.read() == END_OF_NODES
