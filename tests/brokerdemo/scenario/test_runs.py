"""`brokerdemo scenario run` on real clusters, and its exit codes: 0 passed, 10 failed, 11 could not run."""

import json
import os
import re
import signal
import subprocess
import sys
import unicodedata
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import pytest

from brokerdemo.__main__ import main
from brokerdemo.cluster import state_dir
from brokerdemo.cluster.control_socket.client import ControlClient
from brokerdemo.cluster.up_options import TopicSpec, UpOptions
from brokerdemo.common.errors import Code
from brokerdemo.scenario.declare import scenario
from brokerdemo.scenario.discovery import find, load_file
from brokerdemo.scenario.thresholds import ThresholdError
from brokerdemo.testing.harness.control.fresh_cluster import fresh_cluster

HEADER = "from brokerdemo.scenario import Cluster, scenario\n\n"
SMALL = "brokers=2, topics={'t': (2, 2)}"

SHARED = "shared"
RESULT_KEYS = {"schema", "name", "status", "thresholds", "metrics", "seed", "runs", "environment"}


@pytest.fixture(scope="module")
def state_home(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("BROKERDEMO_HOME", str(tmp_path_factory.mktemp("home")))
        yield


@pytest.fixture(scope="module")
def shared(state_home: None) -> Iterator[tuple[str, str]]:
    """The options that run a scenario on a shared cluster, for tests that do not need a new one."""
    options = UpOptions(name=SHARED, brokers=2, topics=(TopicSpec(name="t", partitions=2, rf=2),), base_port=0)
    with fresh_cluster(options) as name:
        yield "--on", name


@pytest.fixture
def home(state_home: None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A temporary working directory."""
    monkeypatch.chdir(tmp_path)
    return tmp_path


def write(home: Path, name: str, body: str, arguments: str = SMALL) -> Path:
    path = home / f"{name}.py"
    lines = "".join(f"    {line}\n" for line in body.splitlines())
    path.write_text(
        f'{HEADER}@scenario({arguments})\nasync def {name}(cluster: Cluster) -> None:\n    """A story."""\n{lines}'
    )
    return path


Shared = tuple[str, str]
Call = Callable[..., tuple[int, str, str]]


@pytest.fixture
def call(home: Path, capsys: pytest.CaptureFixture[str]) -> Iterator[Call]:
    """Run `brokerdemo scenario run` in this process, and return its exit code, stdout and stderr."""
    before = signal.getsignal(signal.SIGINT)

    def run_here(*words: str) -> tuple[int, str, str]:
        capsys.readouterr()
        code = main(["scenario", "run", *words])
        done = capsys.readouterr()
        return code, done.out, done.err

    yield run_here
    signal.signal(signal.SIGINT, before)


def no_cluster_left() -> bool:
    """Return True if all clusters except the shared one have been stopped and deleted."""
    return {*state_dir.running(), *state_dir.known()} <= {SHARED}


@pytest.mark.processes
def test_a_passed_run_writes_all_results_and_its_seed_reproduces_it(home: Path, call: Call) -> None:
    body = """\
cluster.metric('roll', cluster.random.randrange(10**9) * 10 + cluster.controller)
import pytest
with pytest.raises(AssertionError, match='no client wrote or read'):
    async with cluster.watch():  # fails in another way unless the runner has enabled the request logs
        fault = await cluster.kill('controller')
        r = await cluster.recovered(fault, within='5s')
        cluster.metric('mine', r.serving_ms)
        await cluster.mark('half')
        await cluster.restart(fault.target)"""
    file = write(
        home,
        "good",
        body,
        "brokers=3, topics={'t': (2, 2)}, metrics={'mine': 'ms', 'roll': 'count'},"
        " thresholds={'recovery_ms': ['max<5000', 'p(95)<5000'], 'mine': 'count==2'}",
    )
    code, out, err = call(str(file), "--repeat", "2", "--seed", "7", "--out", "out", "--junit", "j.xml", "--json")
    assert code == 0, err
    result = json.loads(out)
    assert set(result) >= RESULT_KEYS
    assert (result["schema"], result["name"], result["status"]) == ("brokerdemo.result/1", "good", "passed")
    assert result["seed"] == 7
    assert [t["passed"] for t in result["thresholds"]] == [True, True, True]
    assert {"metric", "expr", "value", "n", "passed"} <= set(result["thresholds"][0])
    assert result["metrics"]["recovery_ms"]["n"] == 2
    assert result["metrics"]["recovery_ms"]["unit"] == "ms"
    assert result["metrics"]["epoch_changes"]["total"] == 2
    assert [len(run["faults"]) for run in result["runs"]] == [1, 1]
    assert result["environment"]["session_timeout_ms"] == 1500
    assert json.loads((home / "out" / "result.json").read_text()) == result
    events = [json.loads(line) for line in (home / "out" / "events.ndjson").read_text().splitlines()]
    assert {1, 2} == {event["run"] for event in events}
    names = [event["event"] for event in events]
    assert [names.count(n) for n in ("scenario_started", "mark", "scenario_ended")] == [2, 2, 2]
    suite = ElementTree.parse(home / "j.xml").getroot()[0]
    assert (suite.get("tests"), suite.get("failures"), suite.get("errors")) == ("4", "0", "0")
    assert no_cluster_left()

    first, second = (run["values"]["roll"] for run in result["runs"])
    again = json.loads(call(str(file), "--seed", "7", "--only-run", "2", "--json")[1])
    assert first != second
    assert [run["values"]["roll"] for run in again["runs"]] == [second]


@pytest.mark.processes
def test_a_breached_threshold_is_10(home: Path, call: Call, shared: Shared) -> None:
    file = write(
        home,
        "slow",
        "fault = await cluster.kill(1)\nawait cluster.recovered(fault)\nawait cluster.restart(1)",
        SMALL + ", thresholds={'recovery_ms': 'max<0.001'}",
    )
    code, out, err = call(*shared, str(file), "--junit", "j.xml", "--out", "out", "--json")
    assert code == 10, err
    result = json.loads(out)
    assert result["status"] == "failed"
    report = (home / "out" / "report.html").read_text()
    assert '"expr":"max\\u003c0.001"' in report
    assert "A new leader serves once it has learned of its election." in report
    assert result["thresholds"][0]["passed"] is False
    assert result["thresholds"][0]["worst"]["fault"] == result["runs"][0]["faults"][0]["fault"]
    assert "FAIL  recovery_ms" in err
    assert "DETECTED" in err, "the chart shows which stage took the time"
    assert "rerun    brokerdemo scenario run" in err
    assert err.splitlines()[-1].startswith("FAILED  slow: threshold recovery_ms max<0.001: ")
    assert (" ok" in err, "detect_ms" in err) == (False, False)
    failure = ElementTree.parse(home / "j.xml").getroot().find(".//failure")
    assert failure is not None
    assert "does not meet max<0.001" in str(failure.get("message"))


@pytest.mark.processes
@pytest.mark.parametrize(
    ("body", "thresholds", "code", "verdict"),
    [
        ("pass", {}, 0, "MEASURED  mine: 1 run"),
        ("assert cluster.controller == 77", {}, 10, "assert cluster.controller == 77"),
        ("assert False, 'too few'", {}, 10, "FAILED  mine: run 1: too few"),
        ("1 / 0", {}, 11, "COULD NOT RUN  mine: run 1: ZeroDivisionError: division by zero"),
        ("pass", {"recovery_ms": "max<500"}, 10, "never calls `await cluster.recovered(fault)`"),
        ("fault = cluster.kill(1)\nawait cluster.recovered(fault)", {}, 11, "mine.py:6 calls `kill` without `await`"),
        ("cluster.cut(1)", {}, 11, "mine.py:6 calls `cut` without `async with`"),
        ("await cluster.kill('random,!controller')", {}, 0, "MEASURED  mine: 1 run"),
        ("await cluster.configure('cluster', {'min.insync.replica': '3'})", {}, 11, "cannot be set"),
        ("await cluster.configure('group:shpo', {'consumer.session.timeout.ms': '50000'})", {}, 11, "no such group"),
        ("await cluster.begin('cut', 'client:shpo')", {}, 11, "no client with the id 'shpo'"),
        ("await cluster.cut(1)", {}, 11, "(mine.py:6)"),
        ("assert len(cluster.live) == 77", {}, 10, "where len(cluster.live) is 2"),
        ("raise SystemExit(0)", {}, 11, "called sys.exit(0)"),
        ("cluster.metric('typo', 1)", {}, 11, "the metric 'typo' is not declared"),
        ("cluster.metric('rejoin_ms', 1)\ncluster.metric('rejoin_ms', None)", {"rejoin_ms": "max<9"}, 10, "None"),
        ("cluster.metric('rejoin_ms', float('nan'))", {"rejoin_ms": "max!=9"}, 10, "the scenario recorded nan"),
        ("async with cluster.slow(1, 2, '9s'): pass", {}, 11, "was healed before it had any effect"),
        ("cluster.kill(1)", {"epoch_changes": "max==0"}, 11, "mine.py:6 calls `kill` without `await`"),
    ],
)
def test_the_last_line_is_the_verdict(
    body: str, thresholds: dict[str, str], code: int, verdict: str, home: Path, call: Call, shared: Shared
) -> None:
    ran, out, _ = call(*shared, str(write(home, "mine", body, f"{SMALL}, thresholds={thresholds}")))
    assert ran == code
    assert verdict in out.splitlines()[-1]


@pytest.mark.processes
def test_a_limit_on_recovery_ms_fails_if_writes_fail_for_longer(home: Path, call: Call, shared: Shared) -> None:
    body = "await cluster.recovered(await cluster.kill('random,!controller'))"  # the last replica rejects writes
    file = write(home, "hidden", body, SMALL + ", thresholds={'recovery_ms': 'max<2000'}")
    code, out, _ = call(*shared, str(file))
    assert code == 10
    assert "until the run ended, which exceeds recovery_ms max<2000" in out.splitlines()[-1]


@pytest.mark.processes
def test_the_moments_of_a_recovery_are_in_order(home: Path, call: Call, shared: Shared) -> None:
    body = """\
fault = await cluster.kill('random,!controller')
await cluster.restart(fault.target)
recovery = await cluster.replicated(fault)
assert recovery.serving_ms <= recovery.writable_ms <= recovery.replicated_ms"""
    limits = "thresholds={'replicated_ms': 'count==1', 'writable_ms': 'min>0'}"
    code, out, _ = call(*shared, str(write(home, "own", body, f"{SMALL}, {limits}")))
    assert code == 0, out


@pytest.mark.processes
def test_the_return_of_the_only_broker_ends_its_fault(home: Path, call: Call) -> None:
    body = "fault = await cluster.kill(1)\nawait cluster.restart(1)\nawait cluster.writable(fault)"
    code, out, _ = call(str(write(home, "back", body, "brokers=1, load='50/s'")))
    assert code == 0, out


@pytest.mark.processes
def test_each_restart_of_a_running_broker_has_a_writable_ms(home: Path, call: Call, shared: Shared) -> None:
    body = """\
await cluster.create_topic("single", partitions=1, rf=1)
(restarted,) = await cluster.restart("leader:single/0")
await cluster.delete_topic("single")"""
    _, out, _ = call(*shared, str(write(home, "bounce", body)), "--json")
    metrics = json.loads(out)["metrics"]
    assert metrics["writable_ms"]["n"] == 1
    assert metrics["rejoin_ms"]["max"] <= metrics["writable_ms"]["max"] + 50, "its only replica was away until then"


@pytest.mark.processes
def test_the_example_of_the_manual_passes(home: Path, call: Call) -> None:
    page = (Path(__file__).resolve().parents[3] / "docs" / "scenarios.md").read_text()
    (home / "scenarios").mkdir()
    (home / "scenarios" / "example.py").write_text(page.partition("```python\n")[2].partition("```")[0])
    code, out, _ = call("lose_leader", "--threshold", "replicated_ms:min>1000")
    assert (code, out.splitlines()[-1]) == (0, "PASSED  lose_leader: 1 run, 4 thresholds met"), out


@pytest.mark.processes
@pytest.mark.parametrize("name", ["result.json", "junit.xml", "events.ndjson", "report.html", "runs.csv"])
def test_out_replaces_earlier_results_but_no_other_file(name: str, home: Path, call: Call, shared: Shared) -> None:
    words = (*shared, str(write(home, "fine", "pass")), "--out", ".")
    assert [call(*words)[0], call(*words, "--junit", "junit.xml")[0]] == [0, 0]
    assert (home / "events.ndjson").read_text().count('"scenario_started"') == 1
    (home / name).write_text("mine")
    code, _, err = call(*words)
    assert (code, (home / name).read_text()) == (Code.CONFLICT, "mine")
    assert f"{name} was not written by a scenario" in err


@pytest.mark.processes
def test_a_run_on_a_running_cluster_has_only_its_own_events_and_says_what_is_not_applied(
    home: Path, call: Call, shared: Shared
) -> None:
    file = write(home, "guest", "await cluster.mark('here')", "brokers=3, topics={'t': (2, 2), 'u': (1, 1)}")
    code, out, _ = call(*shared, str(file), "--repeat", "2", "--out", "out")
    events = [json.loads(line) for line in (home / "out" / "events.ndjson").read_text().splitlines()]
    assert (code, [event["run"] for event in events if event["event"] == "mark"]) == (0, [1, 2])
    assert "not applied to this cluster: brokers, topic u:1:1\n" in out


@pytest.mark.processes
def test_an_outage_that_does_not_end_has_its_length_and_its_cause(home: Path, call: Call) -> None:
    body = "await cluster.writable(await cluster.kill('leader:t/0'), within='500ms')"
    file = write(home, "stuck", body, f"{SMALL}, settings={{'min.insync.replicas': '2'}}")
    (run,) = json.loads(call(str(file), "--markdown", "a.md", "--json")[1])["runs"]
    (missing,) = run["missing"]["writable_ms"]
    assert (missing["at_least_ms"] >= 500, "had not ended after" in missing["why"]) == (True, True)
    summary = (home / "a.md").read_text()
    assert ("wait with" in summary, "min.insync.replicas=2 are in sync" in summary) == (False, True)


@pytest.mark.processes
@pytest.mark.parametrize("settings", [{"min.insync.replica": "2"}, {"min.insync.replicas": "two"}])
def test_a_rejected_setting_is_11(settings: dict[str, str], home: Path, call: Call, shared: Shared) -> None:
    code, out, _ = call(*shared, str(write(home, "typo", "pass", f"{SMALL}, settings={settings}")), "--repeat", "2")
    assert (code, "run 2/2" in out) == (11, False)
    assert re.search(r"min.insync.replicas?=\S+ cannot be set", out.splitlines()[-1])
    assert ControlClient.find(SHARED).call("config_get")["config"] == {}


@pytest.mark.processes
@pytest.mark.parametrize("rate_per_s", [0, 7])
def test_a_running_cluster_gets_its_settings_and_load_back(
    rate_per_s: int, home: Path, call: Call, shared: Shared
) -> None:
    client = ControlClient.find(SHARED)
    client.call("config_set", scope="cluster", settings={"num.partitions": "4"})
    client.call("load", rate_per_s=rate_per_s, topic="t")
    body = """\
assert await cluster.config.get() == {'num.partitions': '5', 'log.level': 'error'}
await cluster.configure('topic:t', {'retention.ms': '999999', 'segment': '1h'})
assert False, 'as planned'"""
    declared = SMALL + ", load='30/s', settings={'num.partitions': '5', 'log.level': 'error'}"
    try:
        assert call(*shared, str(write(home, "guest", body, declared)), "--dedicated")[1].endswith("as planned\n")
        settings = [client.call("config_get", scope=scope)["config"] for scope in ("cluster", "topic:t")]
        assert settings == [{"num.partitions": "4"}, {}]
        prober = client.call("status")["prober"]
        assert (prober and (prober["rate_per_s"], prober["topic"])) == ((7, "t") if rate_per_s else None)
    finally:
        client.call("load", rate_per_s=0)
        client.call("config_set", scope="cluster", settings={"num.partitions": None})


@pytest.mark.processes
def test_a_variant_without_load_stops_that_of_a_running_cluster(home: Path, call: Call, shared: Shared) -> None:
    client = ControlClient.find(SHARED)
    client.call("load", rate_per_s=7)
    try:
        file = write(home, "quiet", "assert not cluster.view.status['prober']")
        assert call(*shared, str(file), "--vary", "load=0")[0] == 0
        assert client.call("status")["prober"]["rate_per_s"] == 7
    finally:
        client.call("load", rate_per_s=0)


@pytest.mark.processes
@pytest.mark.parametrize(
    ("body", "settings"),
    [
        ("await cluster.restart('all', clean=True)", {}),
        ("await cluster.kill(1, lose_disk=True)", {}),
        ("await cluster.delete_topic('t')", {}),
        ("await cluster.configure('topic:t', {'retention': '1s'})", {}),
        ("pass", {"log.retention.ms": "1"}),
    ],
)
def test_a_running_cluster_keeps_its_records(
    body: str, settings: dict[str, str], home: Path, call: Call, shared: Shared
) -> None:
    client = ControlClient.find(SHARED)
    client.call("load", rate_per_s=10, topic="t")
    client.call("load", rate_per_s=0)
    code, out, _ = call(*shared, str(write(home, "guest", body, f"{SMALL}, settings={settings}")))
    assert (code, "could destroy the records that the cluster had before the scenario, in t" in out) == (11, True), out


@pytest.mark.processes
@pytest.mark.parametrize(("clean", "code"), [(False, 0), (True, 10)])
def test_the_records_of_a_stopped_load_are_read_back_at_the_end(clean: bool, code: int, home: Path, call: Call) -> None:
    """The second load writes the same values at the same offsets as the first."""
    body = f"await cluster.load('0')\nawait cluster.restart(1, clean={clean})\nawait cluster.load('500/s')"
    declared = "brokers=1, topics={}, load='20/s', thresholds={'acked_lost': 'count==0'}"
    ran, out, _ = call(str(write(home, "wiped", body, declared)), "--json")
    assert (ran, json.loads(out)["thresholds"][0]["value"] > 0) == (code, clean)


@pytest.mark.processes
def test_a_threshold_of_the_command_line_counts(home: Path, call: Call, shared: Shared) -> None:
    file = write(home, "fine", "pass", "brokers=7")
    code, out, _ = call(*shared, str(file), "--threshold", "leader_moves:count>0", "--out", "out")
    assert code == 10
    assert ("7 brokers" in out, json.loads(Path("out/result.json").read_text())["environment"]["brokers"]) == (False, 2)
    assert "FAIL  leader_moves" in out
    assert f" --on {SHARED}" in out, "the suggested rerun keeps the cluster"


@pytest.mark.processes
def test_a_soak_needs_no_topic_of_its_own_on_a_running_cluster(call: Call) -> None:
    with fresh_cluster(UpOptions(name="bare", brokers=3, topics=(), base_port=0)) as name:
        code, out, err = call("soak", "--on", name, "--vary", "kinds=kill", "--vary", "quiet_s=0")
    assert code == 0, out + err


@pytest.mark.parametrize("flag", ["recovery:max<1", "recovery_ms:count<1000", "recovery_ms"])
def test_an_invalid_threshold_is_rejected_before_any_run(flag: str, home: Path, call: Call) -> None:
    code, out, err = call(str(write(home, "fine", "pass")), "--threshold", flag)
    assert code == 2
    assert err.startswith("error: --threshold: ")
    assert "run 1" not in out


@pytest.mark.processes
def test_a_failed_assertion_is_10_and_says_where(home: Path, call: Call, shared: Shared) -> None:
    file = write(home, "wrong", "assert cluster.controller == 99, 'not 99'")
    code, out, _ = call(*shared, str(file))
    assert code == 10
    assert "not 99" in out
    assert "wrong.py:6  assert cluster.controller == 99" in out


@pytest.mark.processes
def test_a_timeout_shows_the_unmet_condition_and_the_last_events(home: Path, call: Call, shared: Shared) -> None:
    body = "await cluster.kill(1)\nawait cluster.steady(within='1500ms')"
    code, out, _ = call(*shared, str(write(home, "never", body)))
    assert code == 10
    assert "waited 1500ms for brokers 1 (dead) to be live" in out
    assert re.search(r"last \d+ events:\n +\d+  \S", out)


@pytest.mark.processes
def test_a_scenario_that_hangs_is_stopped_and_healed(home: Path, call: Call, shared: Shared) -> None:
    file = write(
        home, "hangs", "import trio\nawait cluster.pause(1)\nawait trio.sleep_forever()", SMALL + ", timeout='1s'"
    )
    code, out, _ = call(*shared, str(file))
    assert code == 10
    assert "took longer than its timeout (1000 ms)" in out
    assert [row["state"] for row in ControlClient.find(SHARED).call("status")["brokers"]] == ["live", "live"]


@pytest.mark.processes
@pytest.mark.parametrize(
    ("body", "arguments", "says"),
    [
        ("cluster.frobnicate()", SMALL, "AttributeError"),
        ("await cluster.kill('leader:nope/0')", SMALL, "partition nope/0 does not exist"),
    ],
)
def test_a_broken_scenario_is_11(body: str, arguments: str, says: str, home: Path, call: Call, shared: Shared) -> None:
    code, out, _ = call(*shared, str(write(home, "broken", body, arguments)), "--junit", "j.xml")
    assert code == 11
    assert says in out
    suite = ElementTree.parse(home / "j.xml").getroot()[0]
    assert suite.get("errors") == "1"
    assert no_cluster_left()


def test_a_file_that_cannot_be_loaded_is_11(home: Path, call: Call) -> None:
    (home / "syntax.py").write_text("def (")
    code, _, err = call("syntax.py")
    assert code == 11
    assert "SyntaxError" in err
    (home / "unknown.py").write_text(HEADER + "@scenario(thresholds={'nope': 'max<1'})\nasync def s(c): ...\n")
    code, _, err = call("unknown.py")
    assert code == 11
    assert "nothing records this metric" in err
    (home / "empty.py").write_text("x = 1\n")
    assert call("empty.py")[0] == 11
    assert call("missing.py")[0] == 3


@pytest.mark.processes
def test_self_test_proves_that_the_gate_can_fail(home: Path, call: Call, shared: Shared) -> None:
    file = write(
        home,
        "gate",
        "cluster.metric('mine', 1)",
        SMALL + ", metrics={'mine': 'count'}, thresholds={'mine': 'count==1'}",
    )
    code, out, _ = call(*shared, str(file), "--self-test")
    assert code == 0, out
    assert "self-test passed: 1 impossible threshold gave exit code 10" in out


@pytest.mark.processes
def test_self_test_fails_if_the_gate_is_never_reached(home: Path, call: Call, shared: Shared) -> None:
    file = write(home, "gate", "1 / 0", SMALL + ", thresholds={'leader_moves': 'count==0'}")
    code, out, _ = call(*shared, str(file), "--self-test")
    assert (code, "self-test FAILED" in out) == (11, True)


@pytest.mark.processes
def test_the_worst_of_several_scenarios_decides(home: Path, call: Call, shared: Shared) -> None:
    files = [str(write(home, name, f"assert {name == 'good'}")) for name in ("bad", "good")]
    code, out, _ = call(*shared, *files, "--junit", "j.xml", "--out", "out")
    assert (code, out.splitlines()[-1].startswith("FAILED  bad")) == (10, True)
    assert [suite.get("failures") for suite in ElementTree.parse("j.xml").getroot()] == ["1", "0"]
    assert sorted(path.parent.name for path in home.glob("out/*/result.json")) == ["bad", "good"]


@pytest.mark.processes
def test_an_interrupted_scenario_has_failed_and_is_healed(home: Path, call: Call, shared: Shared) -> None:
    file = write(home, "stopped", "await cluster.pause(1)\nraise KeyboardInterrupt")
    assert call(*shared, str(file), "--out", "out")[0] == 130
    result = json.loads((home / "out" / "result.json").read_text())
    assert (result["trouble"]["message"], result["exit_code"]) == ("interrupted", None)
    assert [run["passed"] for run in result["runs"]] == [False]
    assert [row["state"] for row in ControlClient.find(SHARED).call("status")["brokers"]] == ["live", "live"]


@pytest.mark.processes
def test_a_run_fails_if_the_running_cluster_cannot_be_restored(home: Path, call: Call, shared: Shared) -> None:
    body = """\
async def refuse(journal): raise AssertionError('no answer')
cluster._undo = refuse"""
    code, out, _ = call(*shared, str(write(home, "guest", body)))
    assert (code, "could not be restored: no answer" in out) == (11, True)


@pytest.mark.processes
def test_a_cluster_that_is_not_steady_runs_no_scenario(
    home: Path, call: Call, shared: Shared, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("brokerdemo.scenario.runner.STEADY_WITHIN", "500ms")
    client = ControlClient.find(SHARED)
    client.call("pause", targets=[1], wait=False)
    code, out, _ = call(*shared, str(write(home, "fine", "pass")))
    client.call("resume", targets=[1])
    assert (code, "steady state before" in out) == (11, True)


@pytest.mark.processes
def test_a_failed_run_keeps_the_logs_of_its_cluster(home: Path, call: Call) -> None:
    assert call(str(write(home, "wrong", "assert False", "brokers=1, topics={}")), "--out", "out")[0] == 10
    assert (len(list(home.glob("out/logs-run1/**/*.log"))) > 0, no_cluster_left()) == (True, True)


def test_self_test_needs_thresholds(home: Path, call: Call) -> None:
    code, _, err = call(str(write(home, "gateless", "pass")), "--self-test")
    assert code == 2
    assert "there is no gate to test" in err


@pytest.mark.long
def test_ctrl_c_leaves_a_result_and_no_cluster(home: Path) -> None:
    file = write(
        home,
        "long",
        "import trio\nawait cluster.mark('here')\nprint('HERE', flush=True)\nawait trio.sleep_forever()",
        "brokers=1, topics={}",
    )
    process = subprocess.Popen(
        [sys.executable, "-m", "brokerdemo", "scenario", "run", str(file), "--out", "out"],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        cwd=home,
    )
    assert process.stdout is not None
    with process:
        for line in process.stdout:
            if line.startswith("HERE"):
                break
        assert json.loads((home / "out" / "result.json").read_text())["status"] == "running"
        os.kill(process.pid, signal.SIGINT)
        _, err = process.communicate(timeout=110)
        assert process.returncode == 130
    assert "Traceback" not in err
    result = json.loads((home / "out" / "result.json").read_text())
    assert (result["status"], result["trouble"]["message"]) == ("failed", "interrupted")
    assert no_cluster_left()


@pytest.mark.long
def test_scenarios_with_any_name_run_and_share_one_junit_file(call: Call) -> None:
    story = "from brokerdemo.scenario import scenario\n@scenario(brokers=1, topics={{}})\nasync def {}(cluster): {}\n"
    Path("scenarios").mkdir()
    Path("scenarios/other.py").write_bytes("# für später".encode("cp1252"))
    Path("scenarios/mine.py").write_text(story.format("réplica", "pass"), "utf-8")
    Path("anna's story.py").write_text(story.format("注文", "assert False"), "utf-8")
    code, out, err = call(unicodedata.normalize("NFD", "réplica"), "anna's story.py", "--junit", "new/folder/junit.xml")
    assert code == 10, out + err
    suites = ElementTree.parse("new/folder/junit.xml").getroot()
    assert [(suite.get("name"), suite.get("failures")) for suite in suites] == [
        ("brokerdemo.réplica", "0"),
        ("brokerdemo.注文", "1"),
    ]
    assert """anna'"'"'s story.py' --seed 42""" in out
    assert no_cluster_left()


# --- declaring and finding, without a cluster


def test_built_in_scenarios_load_and_are_documented() -> None:
    folder = Path(__file__).resolve().parents[3] / "scenarios"
    stories = [story for path in sorted(folder.glob("*.py")) for story in load_file(path)]
    assert {story.name for story in stories} == {
        "kill_worker",
        "kill_master",
        "kill_master_and_worker",
        "pause_master",
        "rolling_restart",
        "coordination_restart",
        "config_change",
        "kill_leader_under_load",
        "kill_two_brokers",
        "pause_leader_under_load",
        "fast_double_failover",
        "bounce_before_expiry",
        "empty_disk_restart",
        "reassign_while_killing",
        "random_faults",
        "kill_coordination_leader",
        "stale_read",
        "isolate_controller",
        "isolate_leader_from_coordination",
        "leader_without_followers",
        "one_way_link",
        "slow_follower",
        "flapping_link",
        "partition_coordination",
        "full_disk",
        "damaged_log",
        "lost_disk",
        "last_replica_standing",
        "power_cut",
        "lose_broker",
        "outages",
        "replace_broker",
        "kill_consumer",
        "kill_group_coordinator",
        "restart_under_readers",
        "soak",
    }
    for story in stories:
        assert len(story.doc) > 400, f"{story.name} teaches nothing"
        if story.name == "outages":  # it holds faults for a time, and only the user knows which alerts must fire
            continue
        assert story.thresholds, story.name
        text = story.file.read_text()
        assert "sleep(" not in text or story.name in ("random_faults", "soak"), "a story waits for events"
        judged = "cluster.check()" if story.load_per_s else "assert "
        assert judged in text or story.name == "soak", f"{story.name} checks neither events nor records"


@pytest.mark.parametrize(
    ("arguments", "says"),
    [
        ({"thresholds": {"nope": "max<1"}}, "nothing records this metric"),
        ({"thresholds": {"recovery_ms": "fast"}}, "is not a threshold"),
        ({"session_timeout": "15"}, "has no unit"),
        ({"metrics": {"recovery_ms": "ms"}}, "measured by every run already"),
        ({"brokers": 0}, "at least one broker"),
        ({"brokers": 2, "topics": {"t": (2, 3)}}, "topic t cannot have 3 replicas"),
    ],
)
def test_a_wrong_declaration_fails_at_import(arguments: dict[str, Any], says: str) -> None:
    async def story(cluster: Any) -> None:
        """Do nothing."""

    with pytest.raises((ThresholdError, ValueError)) as refused:
        scenario(**arguments)(story)
    assert says in str(refused.value)


@pytest.mark.parametrize(
    ("word", "names"),
    [
        ("failover", ["failover"]),
        ("smoke", ["smoke"]),
        ("others", ["first", "kill_master"]),
        ("kill_master", ["kill_master"]),
    ],
)
def test_a_name_finds_its_scenario_or_else_all_of_its_file(word: str, names: list[str], home: Path) -> None:
    (folder := home / "scenarios").mkdir()
    story = "@scenario()\nasync def {}(cluster): ...\n".format
    (folder / "failover.py").write_text(HEADER + story("smoke") + story("failover"))
    (folder / "others.py").write_text(HEADER + story("first") + story("kill_master"))
    assert [(declared.name, declared.file.parent) for declared in find(word)] == [(name, folder) for name in names]


def test_a_scenario_must_be_an_async_function() -> None:
    with pytest.raises(ValueError, match="must be an async function"):
        scenario()(lambda cluster: None)  # type: ignore[arg-type, return-value]
