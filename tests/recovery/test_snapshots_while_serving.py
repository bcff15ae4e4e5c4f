"""A real server writes, purges and restores snapshots and log files according to its settings."""

from pathlib import Path

import pytest

from coordination.storage.snapshot import Snapshot, snapshot_files
from coordination.testing import apache
from coordination.testing.raw_client import RawClient, create
from coordination.testing.server import Server, serve
from coordination.tools import log_scan
from coordination.wire.requests import GetData, SetData

pytestmark = pytest.mark.processes

NODE_EXISTS = -110


def options(directory: Path, **settings: int) -> list[str]:
    config = directory / "zoo.cfg"
    lines = {"maxClientCnxns": 0, "snapCount": 200, "preAllocSize": 64, **settings}
    config.write_text("".join(f"{key}={value}\n" for key, value in lines.items()))
    return ["--config", str(config)]


def write_many(server: Server, count: int) -> None:
    client = RawClient(server.port)
    for i in range(count):
        assert client.error_codes(create(f"/n{i:05}", b"v" * 50)) in ([0], [NODE_EXISTS])
    client.end_session()


def read_one(server: Server, path: str) -> tuple[int, bytes]:
    client = RawClient(server.port)
    answer = client.call(GetData(0, path, False))
    client.end_session()
    return answer.err, answer.body


def test_an_empty_directory_gets_a_snapshot_before_the_first_txn(tmp_path: Path) -> None:
    """Apache ZooKeeper refuses to start from a log without a snapshot."""
    with serve(tmp_path / "data") as server:
        assert server.data_dir is not None
        ((zxid, path),) = snapshot_files(server.data_dir / "version-2")
        assert zxid == 0
        with Snapshot(path) as snapshot:
            assert next(node[0] for node in snapshot.nodes()) == "/"


@pytest.mark.long
def test_snapshots_are_taken_under_load_and_old_ones_are_purged(tmp_path: Path) -> None:
    data = tmp_path / "data"
    with serve(data, options=options(tmp_path)) as server:
        write_many(server, 1500)
        found = snapshot_files(data / "version-2")
        assert len(found) >= 6
        for _, path in found:
            Snapshot(path).close()
        server.kill()
        server.serve()
        assert read_one(server, "/n01499")[0] == 0
        assert snapshot_files(data / "version-2")[-1][0] == 0, "nothing is purged by default"
        server.kill()
        options(tmp_path, **{"autopurge.purgeInterval": 1})  # purges at the start, then every hour
        server.serve()
        while '"event": "purged"' not in server.output.read_text().rpartition("recovered")[2]:
            read_one(server, "/n00000")
        assert len(snapshot_files(data / "version-2")) == 3
        assert len(list((data / "version-2").glob("log.*"))) <= 5
        for i in (0, 700, 1499):
            code, body = read_one(server, f"/n{i:05}")
            assert (code, body[4:54]) == (0, b"v" * 50)
        assert read_one(server, "/n01500")[0] == -101


@pytest.mark.long
def test_a_damaged_snapshot_is_skipped_and_logged(tmp_path: Path) -> None:
    data = tmp_path / "data"
    with serve(data, options=options(tmp_path)) as server:
        write_many(server, 700)
        server.kill()
        newest = snapshot_files(data / "version-2")[0][1]
        content = bytearray(newest.read_bytes())
        content[len(content) // 2] ^= 1
        newest.write_bytes(content)
        server.serve()
        assert read_one(server, "/n00699")[0] == 0
        assert "snapshot_passed_over" in server.output.read_text()


WRITES = 400
SETTINGS = {
    "snapCount": 1_000_000,
    "preAllocSize": 0,
    "snapSizeLimitInKb": 64,
    "txnLogSizeLimitInKb": 16,
    "snapshot.compression.method": "gz",
    "digest.enabled": "true",
    "4lw.commands.whitelist": "*",
}


@pytest.mark.long
def test_file_settings_take_effect_and_digests_match(tmp_path: Path) -> None:
    """Covers the settings for log size, snapshot compression and digests."""
    data, config = tmp_path / "data", tmp_path / "zoo.cfg"
    config.write_text("".join(f"{key}={value}\n" for key, value in SETTINGS.items()))
    with serve(data, options=["--config", str(config)]) as server:
        client = RawClient(server.port)
        for i in range(WRITES):
            assert client.error_codes(create(f"/n{i}", b"v" * 500)) == [0]
        while len(snapshot_files(data / "version-2")) < 3:
            assert client.error_codes(SetData(0, "/n0", b"v" * 500, -1)) == [0]
        hashes = apache.ask(server.port, "hash").splitlines()
        assert [line.partition(":")[0] for line in hashes[:3]] == ["80", "100", "180"]
        client.end_session()
        server.kill()

        names = sorted(path.name for path in (data / "version-2").iterdir())
        assert all(name.endswith(".gz") for name in names if name.startswith("snapshot."))
        logs = list((data / "version-2").glob("log.*"))
        assert len(logs) > WRITES * 500 // (20 << 10)
        assert max(path.stat().st_size for path in logs) < 18 << 10

        found = log_scan.check_digests(data, [log_scan.scan_log(path) for path in logs])
        assert found is not None
        assert found.compared > WRITES
        assert found.mismatches == 0

        server.serve()
        said = server.output.read_text()
        assert "digest_mismatch" not in said
        assert "zk_digest_mismatches_count\t0\n" in apache.ask(server.port, "mntr")
        # The digests that the restarted server computed during its replay match those from before the kill.
        again = apache.ask(server.port, "hash").splitlines()
        assert set(again) <= set(hashes) | set(again[-1:])
