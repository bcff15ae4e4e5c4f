"""Tests that `Program` stops and waits for a command's entire process group."""

import os
import select
import shlex
import subprocess
import sys

import pytest
import trio

from brokerdemo.common.errors import ClusterError
from brokerdemo.testing.harness.programs.program import Program

SERVICE = """
import os, signal, sys, time
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
print("ready", os.environ["SHOP"], os.path.basename(os.getcwd()), flush=True)
signal.sigwait([signal.SIGTERM])
time.sleep(float(sys.argv[1]))
print("stopped")
sys.exit(3)
"""


async def started(tmp_path, line, shutdown_s):
    (tmp_path / "service.py").write_text(SERVICE)
    command = line.format(f"{shlex.quote(sys.executable)} service.py {shutdown_s}")
    program = Program(command, "host:1", tmp_path / "output", directory=tmp_path, environment={"SHOP": "open"})
    await program.start()
    while program.last_output() != f"ready open {tmp_path.name}":  # noqa: ASYNC110
        await trio.sleep(0.01)
    return program


@pytest.mark.processes
@pytest.mark.parametrize(("line", "exit_code"), [("{}", 3), ("cd . && {} && echo never", 3), ("{} &", 0)])
async def test_stop_waits_for_the_service_behind_a_shell(tmp_path, line, exit_code):
    program = await started(tmp_path, line, 0.2)
    assert program.runs()
    assert await program.stop()
    assert (program.last_output(1), program.exit_code) == ("stopped", exit_code)


@pytest.mark.processes
async def test_stop_reports_that_it_had_to_kill(tmp_path):
    program = await started(tmp_path, "cd . && {}", 600)
    assert not await program.stop(0.1)
    assert program.exit_code == -9


OWNER = """
import pathlib, trio
from brokerdemo.testing.harness.programs.program import Program

async def main():
    program = Program("trap '' TERM; exec > alive; sleep 60 & echo started; wait", "host:1", pathlib.Path("output"))
    await program.start()
    await program.wait()

trio.run(main)
"""


@pytest.mark.processes
def test_program_and_its_children_end_when_their_owner_is_killed(tmp_path):
    os.mkfifo(tmp_path / "alive")
    with subprocess.Popen([sys.executable, "-c", OWNER], cwd=tmp_path) as owner, open(tmp_path / "alive") as alive:
        assert alive.readline() == "started\n"
        owner.kill()
        assert select.select([alive], [], [], 20)[0], "a process still has the pipe open"
        assert alive.read() == ""


@pytest.mark.parametrize("command", ["python bob's.py", " "])
def test_a_command_that_cannot_be_parsed_is_a_usage_error(tmp_path, command):
    with pytest.raises(ClusterError, match="cannot be run"):
        Program(command, "host:1", tmp_path / "output")
