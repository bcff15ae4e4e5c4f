"""What a newcomer tries with a first scenario: `python FILE`, the `rerun` line, metrics as attributes, and mypy."""

import runpy
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.observe.metrics import OF_AWAITED_FAULTS
from brokerdemo.scenario import mistakes, runner, script
from brokerdemo.testing.harness.control import fresh_cluster
from brokerdemo.testing.harness.control.cluster import Cluster
from brokerdemo.testing.harness.observation.view import Fault, Recovery
from tests.brokerdemo.cli.conftest import cli, environ_of, home  # noqa: F401 (fixtures)
from tests.brokerdemo.observe.recorded import Log

IMPORT = "from brokerdemo.scenario import scenario\n"
MINE = '@scenario(brokers=1, thresholds={"leader_moves": "count>0"})\nasync def mine(cluster):\n    pass\n'


@pytest.mark.processes
def test_python_runs_a_scenario_with_the_options_and_exit_code_of_the_command(tmp_path, home):  # noqa: F811
    (tmp_path / "sibling.py").write_text("")
    (tmp_path / "mine.py").write_text(f"import sibling\n{IMPORT}{MINE}")
    command = [sys.executable, str(tmp_path / "mine.py"), "--seed", "7"]
    done = subprocess.run(command, env=environ_of(home), capture_output=True, text=True)
    assert done.returncode == Code.THRESHOLD, done.stderr
    assert "seed 7" in done.stdout
    assert done.stdout.splitlines()[-1].startswith("FAILED  mine: threshold leader_moves")


@pytest.mark.parametrize(
    ("source", "is_run"),
    [
        (MINE, True),
        (f"type Ids = list[int]\n{MINE}type Names = list[str]\n", True),
        (f"LOW = 1\n{MINE}LIMIT = 3\n{MINE.replace('mine', 'other')}def helper():\n    print()\n", True),
        (f"{MINE}if __name__ == '__main__':\n    pass\n", False),
        (f"if __name__ == '__main__':\n    pass\n{MINE}", False),
        (f"from typing import TYPE_CHECKING\nif TYPE_CHECKING:\n    import os\n{MINE}", True),
        (f"import os\nif not os.getenv('INNER'):\n    pass\n{MINE}", False),
        (f"def main():\n    return __name__ == '__main__'\nmain()\n{MINE}", False),
        (f"from atexit import register\n{MINE}", False),
        (f"import atexit as later\n{MINE}", False),
        (f"{MINE}result = str(mine)\n", False),
        (f"{MINE}for _ in ():\n    pass\n", False),
        (f"{MINE}import os\n", False),
        ("def own(story):\n    return scenario()(story)\n@own\nasync def mine(cluster):\n    pass\n", False),
        (f"@str\n{MINE}", False),
        ("def main():\n    " + MINE.replace("\n", "\n    ") + "\nmain()\n", False),
    ],
)
def test_a_script_that_can_run_its_scenarios_itself_is_left_alone(source, is_run, tmp_path, monkeypatch):
    commands = []
    monkeypatch.setattr(script.runpy, "run_module", lambda *_, **__: commands.append(list(sys.argv)))
    monkeypatch.setattr(sys, "argv", ["mine.py"])
    (file := tmp_path / "mine.py").write_text(IMPORT + source)
    runpy.run_path(str(file), run_name="__main__")
    assert commands[:1] == ([["brokerdemo", "scenario", "run", str(file)]] if is_run else [])


@pytest.mark.parametrize(
    "first", ["str(__name__)", "import sys\nLIMIT = sys.argv[0]", "from sys import argv\nN = argv"]
)
def test_a_script_that_cannot_be_loaded_twice_says_how_to_run_it(first, tmp_path, capsys):
    (file := tmp_path / "mine.py").write_text(f"{IMPORT}{first}\n{MINE}")
    with pytest.raises(SystemExit) as raised:
        runpy.run_path(str(file), run_name="__main__")
    assert raised.value.code == Code.SCENARIO_BROKEN
    assert f"try: brokerdemo scenario run {file}" in capsys.readouterr().err


def test_a_scenario_that_is_called_without_a_cluster_says_how_to_run_it(tmp_path):
    (file := tmp_path / "mine.py").write_text(f"{IMPORT}{MINE}mine()\n")
    with pytest.raises(TypeError, match=f"brokerdemo scenario run {file}"):
        runpy.run_path(str(file), run_name="__main__")


@pytest.mark.parametrize(
    ("typed", "rerun"),
    [
        ("mine.py --threshold 'recovery_ms:max<1'", "mine.py --seed 42 --threshold 'recovery_ms:max<1'"),
        ("mine.py --only-run 3", "mine.py --seed 42 --only-run 3"),
        ("mine.py --no-like-kafka", "mine.py --seed 42 --no-like-kafka"),
        ("other/scenarios/mine.py", "other/scenarios/mine.py --seed 42"),
        ("kill_master --repeat 2", "kill_master --seed 42 --only-run 1"),
    ],
)
def test_the_rerun_line_keeps_what_was_typed(typed, rerun, cli, tmp_path, monkeypatch):  # noqa: F811
    def stop(options):
        raise ClusterError(Code.CONFLICT, "stopped by the test")

    monkeypatch.setattr(fresh_cluster, "fresh_cluster", stop)
    monkeypatch.chdir(tmp_path)
    Path("other/scenarios").mkdir(parents=True)
    for file in ("mine.py", "other/scenarios/mine.py"):
        Path(file).write_text(IMPORT + MINE)
    assert f"rerun    brokerdemo scenario run {rerun}" in cli(["scenario", "run", *shlex.split(typed)]).lines


def test_the_rerun_line_of_a_failed_threshold_repeats_every_run(cli, monkeypatch):  # noqa: F811
    monkeypatch.setattr(runner.Runner, "_on_cluster", lambda *_: None)  # no run fails, but no threshold gets a value
    assert (
        "rerun    brokerdemo scenario run kill_worker --seed 42 --repeat 7"
        in cli("scenario run kill_worker --repeat 7").lines
    )


def test_a_guessed_fault_gets_the_list_of_faults():
    assert "faults are kill, terminate, pause" in mistakes.advice_for(AttributeError(name="freeze", obj=Cluster))


@pytest.mark.parametrize("method", ["restart", "resume", "kill", "pause", "terminate"])
async def test_a_fault_in_place_of_its_target_says_what_to_pass(method):
    with pytest.raises(ClusterError, match=r"pass fault\.target"):
        await getattr(Cluster(client=None), method)(Fault("f1", "kill", 2, (), 0, {}))


def test_a_recovery_has_the_name_of_each_metric():
    log = Log()
    log.fail_over(0, 1, 2, [2, 3])
    log.check(80)
    recovery = Recovery.of(log.report())
    assert recovery.recovery_ms == 30
    assert {name: getattr(recovery, name) for name in OF_AWAITED_FAULTS} == {
        name: recovery.metrics().get(name) for name in OF_AWAITED_FAULTS
    }
