"""The CLI in hostile environments: low limits, missing system calls, closed streams and full disks."""

import os
import re
import resource
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from brokerdemo.cluster import state_dir
from brokerdemo.common.errors import ClusterError, Code
from tests.brokerdemo.cli.conftest import FAULT, STATUS, Cli, Fake, Ran, Rejection, in_a_process, stop_all_clusters

Limited = Callable[[str, str], Ran]


@pytest.fixture
def limited(home: Path) -> Iterator[Limited]:
    """A function that runs a command under a `ulimit` such as `-n 256`. Clusters are stopped after the test."""

    def run(limit: str, line: str) -> Ran:
        script = f'ulimit {limit}; exec "$0" -m brokerdemo {line}'
        return in_a_process(home, ["/bin/sh", "-c", script, sys.executable])

    yield run
    stop_all_clusters()


@pytest.mark.long
def test_five_brokers_with_256_open_files(limited: Limited, cli: Cli) -> None:
    started = limited("-n 256", "up -n 5 -d --base-port auto")
    assert started.code == 0, started.err
    assert cli("kill controller").code == 0
    restarted = cli("restart all")
    assert restarted.code == 0, restarted.err


@pytest.mark.long
def test_a_low_open_file_limit_is_reported_with_the_fix(limited: Limited) -> None:
    rejected = limited("-n 100", "up -n 5 -d --base-port auto")
    assert rejected.code == 7
    assert "only 100 files" in rejected.err
    assert "ulimit -n 172" in rejected.err
    checked = limited("-n 100", "doctor")
    assert checked.code == 7
    assert "[FAIL] open files" in checked.out
    assert "ulimit -n 172" in checked.out


def test_doctor_fails_where_up_would(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    def homeless() -> Path:
        raise ClusterError(Code.ENVIRONMENT, "this user has no home directory")

    with monkeypatch.context() as patch:
        patch.setattr(state_dir, "home", homeless)
        checked = cli("doctor")
    assert (checked.code, "[FAIL] directories" in checked.out) == (7, True)


@pytest.mark.processes
@pytest.mark.parametrize("module", ["brokerdemo", "coordination"])
def test_windows_gets_a_one_line_error(module: str) -> None:
    """The check must run before importing any module that Windows lacks."""
    windows = "import os, sys; del os.fork; sys.modules.update(fcntl=None, resource=None, termios=None, pwd=None)"
    start = f"import runpy; runpy.run_module('{module}', run_name='__main__', alter_sys=True)"
    done = subprocess.run([sys.executable, "-c", f"{windows}; {start}"], capture_output=True, text=True, check=False)
    assert done.returncode == 7
    assert done.stderr.count("\n") == 1
    assert "wsl --install" in done.stderr


ODD_MACHINE = """
import socket

socket.gethostname = lambda: "anna_laptop"
"""
UP = "brokerdemo up -d -n 1 --base-port auto --load 0 --session-timeout 20s"
Sh = Callable[..., Ran]


@pytest.fixture
def sh(home: Path) -> Iterator[Sh]:
    """A function that runs a shell script in which `brokerdemo` is the installed command."""

    def run(script: str, **environ: str) -> Ran:
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        return in_a_process(home, ["/bin/sh", "-c", script], PATH=path, **environ)

    yield run
    if state_dir.read_cluster_json(state_dir.layout()):
        stop_all_clusters()


@pytest.mark.long
def test_up_works_without_stdin_and_with_a_queue_py_in_the_cwd(sh: Sh, tmp_path: Path) -> None:
    for name, file, text in (("site", "sitecustomize.py", ODD_MACHINE), ("homework", "queue.py", "raise SystemExit")):
        (tmp_path / name).mkdir()
        (tmp_path / name / file).write_text(text)
    started = sh(f"cd {tmp_path}/homework && {UP} --tls <&- >&- && brokerdemo doctor", PYTHONPATH=f"{tmp_path}/site")
    assert started.code == 0, started.err


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="prlimit and /proc")
def test_a_cluster_stays_manageable_with_deleted_directories_and_a_full_disk(
    sh: Sh, cli: Cli, home: Path, tmp_path: Path
) -> None:
    in_deleted_directory = f"mkdir {tmp_path}/gone && cd {tmp_path}/gone && rmdir ../gone &&"
    relative = sh(f"{in_deleted_directory} {UP} --data ./data")
    assert (relative.code, "the working directory has been deleted" in relative.err) == (7, True), relative.err
    assert sh(f"{in_deleted_directory} {UP}").code == 0
    supervisor = state_dir.read_cluster_json(state_dir.layout())["pid"]

    resource.prlimit(supervisor, resource.RLIMIT_FSIZE, (0, 0))  # simulate a full disk
    for line in ("restart 1", "status --check"):
        ran = cli(line)
        assert ran.code == 0, ran.err

    shutil.rmtree(home)
    assert sh(UP).code == 4
    assert cli("down").code == 0
    assert state_dir.running() == []


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="without /proc the answer takes 20 s")
def test_a_stopped_supervisor_is_reported_and_can_be_killed(sh: Sh, cli: Cli) -> None:
    assert sh(UP).code == 0
    supervisor = state_dir.read_cluster_json(state_dir.layout())["pid"]
    os.kill(supervisor, signal.SIGSTOP)
    status = cli("status")
    assert (status.code, f"kill -CONT {supervisor}" in status.err) == (5, True), status.err
    assert cli("down --force").code == 0
    assert state_dir.running() == []


@pytest.mark.processes
def test_an_unwritable_home_is_reported(sh: Sh, tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    ran = sh(f"BROKERDEMO_HOME={tmp_path}/file {UP}")
    assert ran.code == 7
    assert f"{tmp_path}/file/clusters/default cannot be written" in ran.err
    assert "export BROKERDEMO_HOME=" in ran.err


@pytest.mark.long
def test_a_host_name_that_is_invalid_in_a_certificate_is_a_usage_error(sh: Sh) -> None:
    ran = sh(f"{UP} --tls --advertise kafka_1")
    assert (ran.code, "a certificate cannot have the name kafka_1" in ran.err) == (2, True), ran.err


@pytest.mark.processes
@pytest.mark.parametrize(
    ("line", "code"), [("status --check", 6), ("kill 2 --within 1ms", 5), ("events -f", 0), ("status --colour", 2)]
)
def test_the_exit_code_survives_a_closed_pipe(line: str, code: int, fake: Fake) -> None:
    def too_late(request: object) -> object:
        raise Rejection(5, "not recovered", result={"faults": [FAULT]})

    fake.answers["status"] = lambda request: STATUS | {"controller": {"id": None, "epoch": None}}
    fake.answers["kill"] = too_late
    fake.answers["events"] = lambda request: ([{"event": {"event": "x", "t_ns": 1, "seq": 1}}, {"broken": 1}], {})
    read_end, write_end = os.pipe()
    os.close(read_end)
    with open(write_end, "wb") as pipe:
        command = [sys.executable, "-m", "brokerdemo", *line.split()]
        assert subprocess.run(command, stdout=pipe, stderr=pipe, check=False).returncode == code


@pytest.mark.long
@pytest.mark.skipif(not os.path.exists("/dev/full"), reason="needs /dev/full")
@pytest.mark.parametrize("line", ["status", "--help"])
def test_output_to_a_full_disk_is_an_error(line: str, fake: Fake, sh: Sh) -> None:
    ran = sh(f"brokerdemo {line} > /dev/full")
    assert (ran.code, "No space left on device" in ran.err, "Traceback" in ran.err) == (7, True, False), ran.err


def test_child_interpreters_do_not_import_from_the_working_directory() -> None:
    root = Path(__file__).parents[3]
    sources = [
        path for package in ("brokerdemo", "coordination", "exercises") for path in (root / package).rglob("*.py")
    ]
    unsafe = re.compile(r'sys\.executable,\s+"-[cm]"')
    assert [path for path in sources if unsafe.search(path.read_text())] == []


@pytest.mark.processes
def test_names_are_escaped_where_the_output_is_ascii(fake: Fake, sh: Sh) -> None:
    brokers = [{**STATUS["brokers"][0], "rack": "Köln"}]
    fake.answers["status"] = lambda request: STATUS | {"brokers": brokers}
    assert "K\\xf6ln" in sh("brokerdemo status --wide", PYTHONIOENCODING="ascii").out
    assert sh("brokerdemo status --json", PYTHONIOENCODING="ascii").json["brokers"] == brokers
