"""Purge: removes old snapshots, and log files that no snapshot needs.

ZooKeeper counterpart: PurgeTxnLog.
"""

from pathlib import Path

from coordination.storage.snapshot import END_OF_NODES, snapshot_files
from coordination.storage.txn_snap_log import TxnSnapLog


def purge(store: TxnSnapLog) -> list[Path]:
    """Keep the newest `retain_count` complete snapshots and the logs after them; return the paths of what is removed.

    Snapshots that `restore` has skipped do not count, because otherwise the one that the server started from could be
    removed. Older snapshots are judged by their names and last bytes and not read in full, as in ZooKeeper. A damaged
    one may therefore count, which is why at least three are kept.
    """
    snapshots = snapshot_files(store.directory)
    whole = [zxid for zxid, path in snapshots if path not in store.passed_over and _looks_whole(path)]
    if len(whole) < store.retain_count:
        return []
    least = whole[store.retain_count - 1]
    logs = store.log.files()
    # The newest log file that begins at or below the snapshot's zxid may contain txns after it.
    needed_from = max((zxid for zxid, _ in logs if zxid <= least), default=0)
    removed = [path for zxid, path in snapshots if zxid < least]
    removed += [path for zxid, path in logs if zxid < needed_from]
    for path in removed:
        path.unlink()
    return removed


def _looks_whole(path: Path) -> bool:
    if path.suffix in (".gz", ".snappy"):
        return path.stat().st_size > 20
    with path.open("rb") as file:
        size = file.seek(0, 2)
        file.seek(max(0, size - len(END_OF_NODES)))
        return size >= 10 and file.read() == END_OF_NODES
