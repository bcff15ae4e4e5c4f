"""The instance that creates /master writes a report, and the others stand by. It has a bug."""

import os
import sys
import threading
from pathlib import Path

from kazoo.client import KazooClient
from kazoo.exceptions import NodeExistsError

zk = KazooClient(sys.argv[1])
zk.start()


def run_for_master() -> bool:
    try:
        zk.create("/master", ephemeral=True)
    except NodeExistsError:
        return False
    return True


def stand_by() -> None:
    changed = threading.Event()
    if zk.exists("/master", watch=lambda _event: changed.set()):
        changed.wait()


while not zk.retry(zk.exists, "/done"):
    if zk.retry(run_for_master):
        Path("report").write_text(f"written by {os.getpid()}\n")
        zk.retry(zk.ensure_path, "/done")
    else:
        zk.retry(stand_by)
zk.stop()
