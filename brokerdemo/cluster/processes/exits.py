"""Says why a broker has ended by itself. The cause follows from events and exit codes, and logs are only quoted."""

import resource
import shutil
from pathlib import Path
from typing import Final

from brokerdemo.cluster.processes.host import log_tail
from brokerdemo.cluster.replies import BrokerExit
from brokerdemo.common.event_types import DiskFailed, ProcessExited

FULL_BELOW_BYTES: Final = 64 * 1024
"""A disk with less room counts as full. A broker that fails on it may be unable to log why."""


def explained(exited: ProcessExited, disk_failed: DiskFailed | None, data_dir: Path, stderr_log: Path) -> BrokerExit:
    """Return the cause of an exit. `disk_failed` is the failure that the same process has reported, if any."""
    errno = disk_failed.get("errno") if disk_failed else None
    if errno in ("EMFILE", "ENFILE"):
        limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
        why = f"too many open files (each replica needs one, and ulimit -n was {limit} when the cluster was started)"
        return {"cause": "open_files", "why": why}
    if "signal" in exited or exited.get("code") == 0:  # a broker exits normally only after SIGTERM or SIGINT
        return {"cause": "signal", "why": f"ended by {exited.get('signal', 'a request to shut down')}"}
    if errno in ("ENOSPC", "EDQUOT") or _is_full(data_dir):
        return {"cause": "full_disk", "why": "the disk was full (a restart needs free space)"}
    if disk_failed:
        return {"cause": "disk", "why": disk_failed["reason"]}
    return {"cause": "error", "why": log_tail(stderr_log) or f"exit code {exited.get('code')}, and nothing was logged"}


def _is_full(directory: Path) -> bool:
    try:
        return shutil.disk_usage(directory).free < FULL_BELOW_BYTES
    except OSError:
        return False
