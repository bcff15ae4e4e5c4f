"""Another checkout, a soak, and a loss, on real clusters."""

import json
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from brokerdemo.scenario import checkout, picture
from brokerdemo.scenario.result import PACKAGE
from brokerdemo.scenario.runner import Runner
from tests.brokerdemo.cli.conftest import cli, environ_of, home  # noqa: F401 (fixtures)

pytestmark = pytest.mark.processes

OWN_METRIC = """
from pathlib import Path
import shop
from brokerdemo.scenario import scenario

@scenario(brokers=1, topics={}, metrics={"cost": "count"})
async def mine(cluster):
    cluster.metric("cost", shop.COST + int(Path(__file__).with_name("cost.txt").read_text()))
"""


def command(home, directory, *words, **options):  # noqa: F811
    words = [sys.executable, "-P", "-m", "brokerdemo", "scenario", "run", *words]
    environment = environ_of(home) | {"PYTHONPATH": str(directory / "src")}
    return subprocess.Popen(words, cwd=directory, env=environment, stdout=subprocess.PIPE, text=True, **options)


@pytest.mark.parametrize(("repeat", "code"), [(1, 11), pytest.param(8, 10, marks=pytest.mark.long)])
def test_the_other_checkout_runs_its_own_code(repeat, code, tmp_path, home):  # noqa: F811
    for name, cost in {"main": 10, "branch": 30}.items():
        (tmp_path / name / "src").mkdir(parents=True)
        (tmp_path / name / "src" / "shop.py").write_text(f"COST = {cost // 2}\n")
        (tmp_path / name / "cost.txt").write_text(str(cost // 2))
    (tmp_path / "branch" / "mine.py").write_text(OWN_METRIC)  # main has not got the scenario yet
    options = ["--threshold", "cost:ratio<1.3", "--repeat", str(repeat), "--budget", "1ms", "--json"]
    with command(home, tmp_path / "branch", "mine.py", "--against", "../main", *options) as process:
        result = json.load(process.stdout)
    assert [(row["checkout"], row["median"]["value"]) for row in result["results"]] == [("../main", 10), (None, 30)]
    assert (process.returncode, result["results"][1]["thresholds"][0]["value"]) == (code, 3)


FINDER = """
import importlib.util, sys

class Finder:  # as setuptools installs an editable project
    def find_spec(name, *_):
        return importlib.util.spec_from_file_location(name, {path!r}) if name == "shop" else None

sys.meta_path.append(Finder)
"""


@pytest.mark.long
@pytest.mark.parametrize(("folder", "costs"), [(".", [10, 30]), ("elsewhere", None)])
def test_an_editable_install_never_gives_the_baseline_our_code(folder, costs, tmp_path, home):  # noqa: F811
    for name, cost in {"main": 10, "branch": 30}.items():
        (tmp_path / name / folder).mkdir(parents=True)
        (tmp_path / name / folder / "shop.py").write_text(f"COST = {cost}\n")
        (tmp_path / name / "cost.txt").write_text("0")
        (tmp_path / name / "mine.py").write_text(
            FINDER.format(path=str(tmp_path / "branch" / folder / "shop.py")) + OWN_METRIC
        )
    with command(home, tmp_path / "branch", "mine.py", "--against", "../main", "--repeat", "1", "--json") as process:
        rows = json.load(process.stdout)["results"]
    if costs:
        assert [row["median"]["value"] for row in rows] == costs
    else:
        assert (process.returncode, "instead of its own" in rows[0]["trouble"]["message"]) == (11, True)


@pytest.fixture
def here(tmp_path, monkeypatch):
    """Our checkout as the working directory, beside `main`. A comparison in this process changes the import paths."""
    for name in ("main", "branch"):
        (tmp_path / name).mkdir()
    monkeypatch.chdir(tmp_path / "branch")
    monkeypatch.setattr(sys, "path", sys.path[:])
    monkeypatch.setenv("PYTHONPATH", os.environ.get("PYTHONPATH", ""))
    return tmp_path / "branch"


def test_our_side_prefers_its_own_code_to_an_installed_copy(here, monkeypatch):
    started = []
    monkeypatch.setattr(os, "execve", lambda *arguments: started.append(arguments))
    (here / "src").mkdir()
    checkout.both_sides(Path("../main"))[0].enter()
    assert (sys.path[:2], started) == ([str(here), str(here / "src")], [])
    (here / "brokerdemo").mkdir()
    (here / "brokerdemo" / "__main__.py").touch()
    checkout.both_sides(Path("../main"))[0].enter()
    ((_, words, environment),) = started
    assert (words[1:4], environment["PYTHONPATH"].split(os.pathsep)[0]) == (["-P", "-m", "brokerdemo"], str(here))


@pytest.mark.parametrize("installed_from", ["main", "branch"])
def test_the_command_of_an_installed_project_runs_the_code_of_its_side(installed_from, here, tmp_path):
    for name in ("main", "branch"):
        (tmp_path / name / "backend").mkdir()
        (tmp_path / name / "backend/cart.py").write_text(f"print({name!r})")
    (record := tmp_path / "site/cart-1.dist-info").mkdir(parents=True)
    origin = {"url": (tmp_path / installed_from / "backend").as_uri(), "dir_info": {"editable": True}}
    (record / "direct_url.json").write_text(json.dumps(origin))
    sys.path.append(str(record.parent))
    sides = checkout.both_sides(Path("../main"))
    printed = [subprocess.check_output([side.python, "-m", "cart"], env=side.environment()) for side in sides]
    assert printed == [b"branch\n", b"main\n"]


@pytest.mark.long
def test_each_clone_runs_its_own_brokerdemo_and_the_output_says_so(here, home):  # noqa: F811
    for clone in (here, here.with_name("main")):
        shutil.copytree(PACKAGE, clone / "brokerdemo")
        (clone / "mine.py").write_text(QUICK.format("", "pass"))
    with command(home, here, "mine.py", "--against", "../main", "--repeat", "1", "--markdown", "a.md") as process:
        output = process.stdout.read()
    for side, clone in {"here": here, "../main": here.with_name("main")}.items():
        line = f"{side} ran {clone / 'mine.py'} with {clone / 'brokerdemo'}"
        assert (line in output, line in Path("a.md").read_text()) == (True, True)


QUICK = """
import os, signal, subprocess, time
from brokerdemo.scenario import scenario

def hang():
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    child = subprocess.Popen(["sleep", "600"])
    with open("../hangs", "w") as pipe:
        print(child.pid, file=pipe)
    child.wait()
{}
@scenario(brokers=1, topics={{}}, timeout="1s", session_timeout="500ms")
async def mine(cluster):
    {}
"""


@pytest.mark.parametrize(
    ("source", "says"),
    [
        (QUICK.format("time.sleep(600)", "pass"), "hangs: it has not imported"),
        pytest.param(QUICK.format("", "time.sleep(600)"), "hangs: it has not made its run", marks=pytest.mark.long),
        pytest.param(QUICK.format("import trio", "await trio.sleep(600)"), "its timeout", marks=pytest.mark.long),
    ],
    ids=["import", "blocked", "waiting"],
)
def test_a_baseline_that_hangs_ends_the_comparison(source, says, cli, here, monkeypatch):  # noqa: F811
    monkeypatch.setattr(Runner, "_on_cluster", lambda *_: None)
    monkeypatch.setattr(picture, "is_available", lambda: False)
    opened = checkout.Baseline.open

    def open_and_hurry(baseline):
        opened(baseline)
        monkeypatch.setattr(checkout, "LOAD_WITHIN_S", 0.2 if "imported" in says else 10)
        monkeypatch.setattr(checkout, "AROUND_STORY_S", 0 if "made" in says else 60)

    monkeypatch.setattr(checkout.Baseline, "open", open_and_hurry)
    Path("mine.py").write_text(QUICK.format("", "pass"))
    Path("../main/mine.py").write_text(source)
    ran = cli("scenario run mine.py --against ../main")
    assert (ran.code, says in ran.lines[-1]) == (11, True), ran.out


@pytest.mark.long
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
@pytest.mark.parametrize("places", [("hang()", "pass"), ("", "hang()")], ids=["import", "run"])
def test_no_process_of_a_hanging_baseline_outlives_the_command(places, number, here, home):  # noqa: F811
    Path("mine.py").write_text(QUICK.format("", "pass"))
    Path("../main/mine.py").write_text(QUICK.format(*places))
    os.mkfifo("../hangs")
    with command(home, here, "mine.py", "--against", "../main") as process:
        sleeper = int(Path("../hangs").read_text())
        descendants = psutil.Process(process.pid).children(recursive=True)
        assert sleeper in [it.pid for it in descendants]
        process.send_signal(number)
        process.communicate(timeout=15)
    _, alive = psutil.wait_procs(descendants, timeout=10)
    assert [it.cmdline() for it in alive if it.status() != psutil.STATUS_ZOMBIE] == []


def test_a_directory_without_the_project_is_no_baseline(cli, here):  # noqa: F811
    Path("empty").mkdir()
    ran = cli("scenario run kill_master --against empty")
    assert (ran.code, "nothing to compare with" in ran.err) == (2, True)


@pytest.mark.long
def test_a_soak_stays_on_one_cluster_and_ctrl_c_gives_its_summary(tmp_path, home):  # noqa: F811
    options = ["--vary", "brokers=3", "--vary", "kinds=kill", "--vary", "quiet_s=0", "--out", "out"]
    limits = ["--threshold", "writable_ms{kill}:count>=2", "--threshold", "writable_share:rate<100%"]
    with command(home, tmp_path, "soak", "--for", "1h", *options, *limits) as process:
        next(line for line in process.stdout if line.split()[1:3] == ["f2", "kill"])
        process.send_signal(signal.SIGINT)
        summary = process.stdout.read()
    assert process.returncode == 130
    for part in (
        "pass  writable_ms{kill}",
        "pass  writable_share",
        "lost on all topics: 0 ",
        "the worst fault: f",
        "STOPPED",
    ):
        assert part in summary
    result = json.loads((tmp_path / "out" / "result.json").read_text())
    assert sum(bool(run["faults"]) for run in result["runs"]) == 1, "only the worst run is kept whole"
    events = [json.loads(line) for line in (tmp_path / "out" / "events.ndjson").read_text().splitlines()]
    assert [event["seq"] for event in events] == list(range(1, len(events) + 1))


RESTART = """
from brokerdemo.scenario import scenario

@scenario(brokers=1, topics={}, thresholds={"registrations": "count==0"})
async def mine(cluster):
    await cluster.restart("coordination")
"""


@pytest.mark.long
def test_a_soak_names_a_fault_that_no_threshold_can_select(tmp_path, home):  # noqa: F811
    (tmp_path / "mine.py").write_text(RESTART)
    with command(home, tmp_path, "mine.py", "--for", "1s", "--out", "out") as process:
        output = process.stdout.read()
    assert ["f1", "restart", "coordination"] in [line.split()[1:4] for line in output.splitlines()]
    assert ", restart of coordination;" in output


LOSS = """
import confluent_kafka
from brokerdemo.scenario import scenario

@scenario(brokers=1, topics={"orders": (1, 1)}, thresholds={"registrations": "count==1"})
async def mine(cluster):
    producer = confluent_kafka.Producer({"bootstrap.servers": cluster.bootstrap, "log_level": 0})
    producer.produce("orders", b"paid")
    assert producer.flush(60) == 0
    await cluster.kill(1, lose_disk=True)
    await cluster.restart(1)
"""


@pytest.mark.parametrize(
    ("option", "code", "says"),
    [("", 10, "FAILED  mine: run 1: "), pytest.param("--accept lost", 0, "; accepted: ", marks=pytest.mark.long)],
)
def test_a_loss_on_any_topic_fails_unless_it_is_accepted(option, code, says, cli, tmp_path):  # noqa: F811
    (tmp_path / "mine.py").write_text(LOSS)
    ran = cli(f"scenario run {tmp_path / 'mine.py'} {option}")
    assert (ran.code, says in ran.lines[-1], "orders/0" in ran.lines[-1]) == (code, True, True), ran.out


@pytest.mark.long
def test_pytest_collects_a_test_for_each_variant(tmp_path, home):  # noqa: F811
    (tmp_path / "scenarios").mkdir()
    (tmp_path / "scenarios" / "mine.py").write_text(
        "from brokerdemo.scenario import scenario\n"
        "@scenario(topics={}, vary={'brokers': [1, 2]})\n"
        "async def mine(cluster):\n"
        "    assert len(cluster.live) == 1\n"
    )
    words = [sys.executable, "-m", "pytest", "-rA"]
    done = subprocess.run(words, cwd=tmp_path, env=environ_of(home), capture_output=True, text=True)
    assert "PASSED scenarios/mine.py::mine[brokers=1]" in done.stdout
    assert "FAILED scenarios/mine.py::mine[brokers=2]" in done.stdout
