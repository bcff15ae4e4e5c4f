"""Recovery of sessions and ephemerals, undecodable txns, and garbage collector tuning for a large tree."""

import json
import shutil
import subprocess
import sys
import time
from contextlib import closing
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
from trio.testing import MockClock, wait_all_tasks_blocked

from coordination.connect_string import parse
from coordination.processors.context import Settings
from coordination.processors.pipeline import Pipeline
from coordination.server.server_config import Config
from coordination.server.server_log import ServerLog
from coordination.server.server_stats import StorageStats
from coordination.server.snapshots_and_recovery import Snapshotter, recover
from coordination.server.storage_config import StorageSettings
from coordination.storage.errors import StorageError
from coordination.storage.log_file import TXN_HEADER_BYTES
from coordination.storage.snapshot import snapshot_files
from coordination.storage.txn_snap_log import TxnSnapLog
from coordination.tools.shell.zkcli_client import Client
from coordination.tree.txn import CloseSessionTxn, decode_entry
from tests.coordination import forked_server
from tests.tables import case, cases

SESSION_ID, TIMEOUT_MS = 0x1000, 4000


def a_directory_with_a_session(directory: Path) -> None:
    store = TxnSnapLog.open(directory)
    tree = Pipeline(Settings(), 0).tree
    store.begin_snapshot(0, {SESSION_ID: TIMEOUT_MS}, tree.acl_table(), tree.dump()).write_all()
    store.close()


async def test_a_recovery_longer_than_the_timeout_expires_no_session(tmp_path: Path, mock_clock: MockClock) -> None:
    a_directory_with_a_session(tmp_path)
    pipeline = Pipeline(Settings(), 0)
    pipeline.set_clock(0, 0)
    store = TxnSnapLog.open(tmp_path)
    mock_clock.jump(100)  # simulates the replay of a large log
    recover(pipeline, store, ServerLog(), StorageStats())
    store.close()
    pipeline.set_clock(100_000 + TIMEOUT_MS - 1000, 0)
    pipeline.tick()
    assert not pipeline.take_txns()
    pipeline.set_clock(100_000 + 2 * TIMEOUT_MS, 0)
    pipeline.tick()
    assert len(pipeline.take_txns()) == 1


async def test_an_ephemeral_without_a_session_is_deleted(tmp_path: Path) -> None:
    """ZooKeeper can leave an ephemeral without a session in its files, and closes that session after loading them."""
    store, tree = TxnSnapLog.open(tmp_path), Pipeline(Settings(), 0).tree
    ghost = ("/ghost", b"", -1, (1, 1, 0, 0, 0, 0, 0, SESSION_ID, 1))
    store.begin_snapshot(3, {}, tree.acl_table(), [*tree.dump(), ghost]).write_all()
    pipeline = Pipeline(Settings(min_session_timeout_ms=TIMEOUT_MS), 0)
    recover(pipeline, store, ServerLog(), StorageStats())
    store.close()
    pipeline.set_clock(pipeline.now_ms + 2 * TIMEOUT_MS, 0)
    pipeline.tick()
    (payload,) = pipeline.take_txns()
    assert decode_entry(payload)[1] == CloseSessionTxn(["/ghost"])
    assert decode_entry(payload)[0].client_id == SESSION_ID


async def test_an_unknown_txn_is_rejected_with_instructions(tmp_path: Path) -> None:
    store, tree = TxnSnapLog.open(tmp_path), Pipeline(Settings(), 0).tree
    head = (0).to_bytes(12) + (5).to_bytes(8) + (0).to_bytes(8) + (777).to_bytes(4)
    assert len(head) == TXN_HEADER_BYTES
    store.begin_snapshot(4, {}, tree.acl_table(), tree.dump()).write_all()
    store.log.append([head])
    with pytest.raises(StorageError, match=r"0x5 in .* unknown type 777.* log truncate --after 0x4 ") as refused:
        recover(Pipeline(Settings(), 0), store, ServerLog(), StorageStats())
    assert str(tmp_path) in str(refused.value)
    store.close()


PROGRAM = """
import gc, json, weakref
from coordination.server import snapshots_and_recovery

class Znode:
    __slots__ = ("__weakref__", "children")

kept = []
with snapshots_and_recovery.collector_off():
    for _ in range(300_000):
        kept.append(Znode())
assert gc.isenabled()
snapshots_and_recovery.tune_collector()
looked_at = []

def before(phase, info):
    if phase == "start":
        looked_at.append(sum(len(gc.get_objects(generation)) for generation in range(info["generation"] + 1)))

gc.callbacks.insert(0, before)
for _ in range(300_000):
    kept.append(Znode())
cycle = Znode()
cycle.children = cycle
gone = weakref.ref(cycle)
del cycle
for _ in range(2 * snapshots_and_recovery.YOUNG_OBJECTS):
    kept.append(Znode())
print(json.dumps({"collections": len(looked_at), "most": max(looked_at), "alive": gone() is not None}))
"""


@pytest.mark.processes
def test_collections_skip_a_large_tree_and_still_free_young_cycles() -> None:
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=True)
    said = json.loads(done.stdout)
    assert said["collections"] >= 20
    assert said["most"] < 150_000
    assert said["alive"] is False


@cases(
    case("replayed", written=[1]),
    case("nothing new", has_txn=False, written=[]),
    case("nearly full", free_bytes=1 << 20, written=[]),
    case("member", is_member=True, written=[2]),
    case("autopurge", purge_interval_h=1, written=[]),
    has_txn=True,
    is_member=False,
    free_bytes=1 << 40,
    purge_interval_h=0,
)
async def test_a_server_takes_a_snapshot_when_it_starts(
    has_txn, is_member, free_bytes, purge_interval_h, written, tmp_path, nursery, monkeypatch
) -> None:
    monkeypatch.setattr(shutil, "disk_usage", lambda _: Mock(free=free_bytes))
    config = Config(storage=StorageSettings(purge_interval_h=purge_interval_h), ensemble=Mock() if is_member else None)
    pipeline, zxids = Pipeline(Settings(), 0), []
    pipeline.tree.last_zxid = int(has_txn)
    with closing(TxnSnapLog.open(tmp_path)) as store:
        snapshotter = Snapshotter(pipeline, store, Mock(), ServerLog(), StorageStats(), config)
        snapshotter._take_snapshot = AsyncMock(side_effect=lambda: zxids.append(pipeline.tree.last_zxid))
        nursery.start_soon(snapshotter.run)
        for _ in range(3):
            await wait_all_tasks_blocked()
            pipeline.tree.last_zxid += 1
            snapshotter.start_if_due()
    assert zxids == written


@pytest.mark.processes
def test_the_newest_snapshot_of_a_restarted_server_has_its_znodes(tmp_path: Path) -> None:
    with forked_server.serve(tmp_path) as server:
        with Client(parse(server.connect)).start() as client:
            client.create("/homework", b"")
        server.restart()
        deadline_s = time.monotonic() + 30
        while len(files := snapshot_files(tmp_path / "version-2")) < 2:
            assert time.monotonic() < deadline_s
            time.sleep(0.01)
        assert b"/homework" in files[0][1].read_bytes()
