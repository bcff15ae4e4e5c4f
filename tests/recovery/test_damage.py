"""A server that starts with a damaged log, a locked directory or a full disk reports the problem and loses nothing."""

import re
import resource
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from coordination.storage.log_file import HEADER, records
from coordination.testing.process import ServerDied
from coordination.testing.raw_client import RawClient, create
from coordination.testing.server import serve
from coordination.wire.requests import GetData

pytestmark = pytest.mark.processes


@pytest.mark.long
@pytest.mark.parametrize("number", [19, 10])
def test_the_repair_command_of_the_message_works(number: int, tmp_path: Path) -> None:
    """Damage in the last record is reported like any other: the record is complete, so it is not a torn write."""
    data = tmp_path / "all data"  # needs quoting in a shell
    with serve(data) as server:
        client = RawClient(server.port)
        for i in range(20):
            assert client.error_codes(create(f"/n{i:02}")) == [0]
        client.close()  # without closeSession, so that the last create is the last record
        (path,) = (data / "version-2").glob("log.*")
        server.kill()
        content = bytearray(path.read_bytes())
        content[content.index(b"/n%02d" % number)] ^= 1
        path.write_bytes(content)
        with pytest.raises(ServerDied, match=r"is damaged at offset \d+") as caught:
            server.serve()
        assert path.read_bytes() == content, "a rejection changes nothing"
        *_, command = re.findall(r"`(coordination log truncate [^`]*)`", str(caught.value))
        repair = [sys.executable, "-m", *shlex.split(command), "--yes"]
        done = subprocess.run(repair, capture_output=True, text=True, timeout=30, check=False)
        assert done.returncode == 0, done.stderr
        server.serve()
        client = RawClient(server.port)
        assert client.error_codes(GetData(0, f"/n{number - 1:02}", False)) == [0]
        assert client.error_codes(GetData(0, f"/n{number:02}", False)) == [-101]
        client.end_session()


def test_a_torn_tail_is_cut_and_logged(tmp_path: Path) -> None:
    data = tmp_path / "data"
    with serve(data) as server:
        client = RawClient(server.port)
        assert client.error_codes(create("/whole")) == [0]
        client.end_session()
        server.kill()
        (path,) = (data / "version-2").glob("log.*")
        content = path.read_bytes().rstrip(b"\0")
        path.write_bytes(content + b"\0\0\0\0torn record" + bytes(5000))
        server.serve()
        assert "torn tail" in server.output.read_text()
        client = RawClient(server.port)
        assert client.error_codes(GetData(0, "/whole", False)) == [0]
        client.end_session()


@pytest.mark.long
def test_a_gap_in_the_log_is_logged_and_accepted(tmp_path: Path) -> None:
    """ZooKeeper leaves such a gap when a follower is synchronised with a snapshot."""
    with serve(tmp_path) as server:
        client = RawClient(server.port)
        for name in ("a", "b", "c"):
            assert client.error_codes(create(f"/{name}")) == [0]
        client.close()
        server.kill()
        (path,) = (tmp_path / "version-2").glob("log.*")
        before = path.read_bytes()
        found = list(records(before, HEADER.size, len(before), []))
        cut = next(i for i, (_, payload, _) in enumerate(found) if b"/b" in payload)
        path.write_bytes(before[: found[cut - 1][2]] + before[found[cut][2] :])
        server.serve()
        assert '"log_gap"' in server.output.read_text()
        client = RawClient(server.port)
        codes = client.error_codes(*(GetData(0, f"/{name}", False) for name in ("a", "b", "c")))
        assert codes == [0, -101, 0]
        client.end_session()


def test_a_second_server_on_the_same_directory_is_rejected(tmp_path: Path) -> None:
    data = tmp_path / "data"
    with serve(data) as server:
        with pytest.raises(ServerDied, match=f"in use by process {server.pid}"), serve(data):
            pass
        client = RawClient(server.port)
        assert client.error_codes(create("/still-here")) == [0]
        client.end_session()


def test_a_full_disk_ends_the_server_and_loses_no_acknowledged_write(tmp_path: Path) -> None:
    """A file size limit simulates the full disk."""
    config = tmp_path / "zoo.cfg"
    config.write_text("preAllocSize=16\n")
    data = tmp_path / "data"
    with serve(data, options=["--config", str(config)]) as server:
        client = RawClient(server.port)
        acknowledged = []
        resource.prlimit(server.pid, resource.RLIMIT_FSIZE, (50_000, 50_000))

        def write_on() -> None:
            for i in range(1000):
                assert client.call(create(f"/n{i:04}", bytes(100))).err == 0
                acknowledged.append(f"/n{i:04}")

        with pytest.raises(ConnectionError):
            write_on()
        client.close()
        assert server.ended_within(20)
        assert "cannot write to" in server.output.read_text()
        assert "nothing acknowledged is lost" in server.output.read_text()
        assert len(acknowledged) > 100
        server.serve()
        client = RawClient(server.port)
        assert all(client.error_codes(GetData(0, path, False)) == [0] for path in acknowledged)
        client.end_session()
