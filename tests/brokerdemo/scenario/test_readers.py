"""The readers of a scenario, and the metrics of a user's own group."""

import csv
import io
import json
import shutil
import subprocess
import sys
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from brokerdemo.cluster.external.commands import ExternalOptions
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.observe.model.cluster_model import ClusterModel
from brokerdemo.scenario import external_run, findings, reading, runner
from brokerdemo.scenario.declare import scenario
from brokerdemo.scenario.exports import runs_csv
from brokerdemo.scenario.measurement import Measurement
from brokerdemo.scenario.result import PACKAGE, Result, environment_of
from brokerdemo.scenario.run import Run
from brokerdemo.scenario.runner import Runner, RunOptions
from brokerdemo.scenario.thresholds import Sample, ThresholdError, judge, parse_all, parse_flag
from brokerdemo.scenario.variants import variants_of
from brokerdemo.testing.harness.observation.view import Restarted
from tests.brokerdemo.cli.conftest import environ_of, home  # noqa: F401 (fixtures)


async def story(cluster):
    pass


def as_run(*thresholds, vary=None, **declared):
    """Return the scenario as the runner has it."""
    (variant,) = variants_of(scenario(**{"load": "50/s", **declared})(story), vary or {})
    return Runner(variant, RunOptions(thresholds=thresholds), 1, Path()).result.scenario


def test_a_percentile_is_one_of_all_records():
    runs = [Sample(9000, 1, spread=((2, 995), (9000, 5))), Sample(8000, 2, spread=((3, 990), (8000, 10)))]
    values = {it: judge(parse_flag(f"delivery_ms:{it}<2s"), runs, "ms") for it in ("min", "med", "p(99)", "p(99.5)")}
    assert [verdict.value for verdict in values.values()] == [2, 3, 3, 8000]
    assert (values["p(99)"].passed, values["p(99)"].n) == (True, 2000)


def test_the_records_of_a_run_survive_its_files():
    declared = as_run("delivery_ms:p(99)<2s")
    run = Run(1, 42, samples={"delivery_ms": [Sample(90, spread=((2, 99), (90, 1)))]})
    assert Run.from_json(json.loads(json.dumps(run.as_json()))).samples == run.samples
    rows = csv.DictReader(io.StringIO(runs_csv([Result(declared, 42, 1, Path(), environment_of(declared), [run])])))
    assert [(row["value"], row["records"]) for row in rows] == [("2", "99"), ("90", "1")]


def test_only_a_threshold_or_a_protocol_starts_readers():
    assert as_run("delivery_ms:max<2s").readers == 2
    assert as_run(vary={"group-protocol": ["consumer"], "readers": ["3"]}).cluster_text.endswith(
        "3 readers, consumer protocol"
    )
    assert as_run("writable_ms:max<2s", "caught_up_ms{group=billing}:max<2s").readers == 0
    assert as_run("delivery_ms:max<2s", metrics={"delivery_ms": "ms"}).readers == 0  # it has its own consumer


@pytest.mark.parametrize(
    ("declared", "message"),
    [
        ({"load": "0"}, "no load for readers"),
        ({"readers": 0}, "has readers=0"),
        ({"readers": 2, "metrics": {"peak_lag": "count"}}, "another name"),
        ({"vary": {"group.protocol": ["eager"]}}, "choose classic or consumer"),
        ({"vary": {"readers": ["-1"]}}, "choose a number"),
    ],
)
def test_readers_that_cannot_be_measured_are_refused(declared, message):
    with pytest.raises(ValueError, match=message):
        as_run("delivery_ms:max<2s", **declared)


@pytest.mark.parametrize(
    ("name", "fault_kind", "group"),
    [("peak_lag{group=a:b,{c}}", "", "a:b,{c}"), ("caught_up_ms{kill,group=billing}", "kill", "billing")],
)
def test_a_threshold_names_a_group(name, fault_kind, group):
    (threshold,) = parse_all({}, [f"{name}:max<5"], metrics={})
    assert (threshold.name, threshold.fault_kind, threshold.group) == (name, fault_kind, group)


@pytest.mark.parametrize("name", ["delivery_ms{group=a}", "peak_lag{group=}", "peak_lag{}", "peak_lag{grup=a}"])
def test_a_tag_that_cannot_apply_is_refused(name):
    with pytest.raises(ThresholdError):
        parse_all({}, [f"{name}:max<5"], metrics={})


def test_an_external_cluster_cannot_measure_a_users_group():
    error = external_run._why_impossible(as_run("peak_lag{group=billing}:max<5"), ExternalOptions(bootstrap="k:1"))
    assert "your own consumer groups" in str(error)


def test_a_record_that_is_never_read_fails_the_run():
    run = Run(1, 42)
    run.note("never_read", 3, "")
    findings.judge(run, as_run(readers=2), findings.Seen([], None, [], ""))
    assert (run.trouble.kind, run.trouble.summary) == ("finding", "the readers have never read 3 records")


def test_a_run_is_not_judged_if_the_others_have_read_for_a_failed_reader():
    run, why = Run(1, 42), "a reader has failed: GROUP_AUTHORIZATION_FAILED"
    run.note("never_read", 0, "")
    findings.judge(run, as_run(readers=2), findings.Seen([], None, [], "", why))
    assert (run.trouble.kind, run.trouble.summary) == ("not_judged", why)


async def test_the_readers_are_timed_from_each_restart_of_an_external_cluster():
    async def ask(_action, within_ms, faults):
        return {"caught_up_ms": [began_ns for began_ns, *_ in faults]}

    run, cluster = Run(1, 42), Mock(external=True, _restarts_ns=[], events=AsyncMock(return_value=[]))
    cluster.readers, cluster._past.state = Mock(_changes_ns=[], _ask=ask), ClusterModel().state
    cluster._restarts = [Restarted(broker, 0, 5.0, 9.0, {"stopped_ns": 1000 * broker}) for broker in (1, 2, 3)]
    await Measurement(run, as_run(readers=2), cluster, 0)._note_catching_up({})
    assert [sample.value for sample in run.samples_of("caught_up_ms")] == [1000, 2000, 3000]


async def test_the_readers_leave_a_running_cluster_even_if_its_settings_cannot_be_restored(monkeypatch):
    run, cluster = Run(1, 42), AsyncMock(_past=Mock())
    cluster._undo.side_effect = ClusterError(Code.UNHEALTHY, "there is no controller")
    monkeypatch.setattr(runner, "_load_of", AsyncMock())
    monkeypatch.setattr(reading, "remove", remove := AsyncMock())
    await runner._restoring(run, as_run(readers=2), story, cluster)
    remove.assert_awaited_once_with(cluster)
    assert "there is no controller" in run.trouble.summary


# --- on real clusters


def results_of(home, directory, *words):  # noqa: F811
    command = [sys.executable, "-P", "-m", "brokerdemo", "scenario", "run", *words, "--json"]
    done = subprocess.run(command, cwd=directory, env=environ_of(home), stdout=subprocess.PIPE, check=False)
    result = json.loads(done.stdout)
    return result.get("results", [result])


PROTOCOLS = ("--vary", "group-protocol=classic,consumer", "--repeat", "1")


@pytest.mark.processes
def test_readers_of_both_protocols_outlive_their_coordinator_without_a_rebalance(tmp_path, home):  # noqa: F811
    classic, consumer = results_of(home, tmp_path, "kill_group_coordinator", "--vary", "brokers=3", *PROTOCOLS)
    for result in (classic, consumer):
        metrics = result["metrics"]
        assert (metrics["never_read"]["total"], metrics["read_again"]["total"]) == (0, 0)
        assert metrics["delivery_ms"]["n"] > 1
        assert metrics["caught_up_ms"]["max"] >= metrics["writable_ms"]["max"] - 100
        lines = Path(result["directory"], "events.ndjson").read_text().splitlines()
        events = [json.loads(line)["event"] for line in lines]
        assert "group_stood_still" not in events[events.index("fault_injected") :]


@pytest.mark.long
def test_a_dead_member_stops_a_classic_group_and_only_its_own_partitions_in_the_other(tmp_path, home):  # noqa: F811
    classic, consumer = (it["metrics"] for it in results_of(home, tmp_path, "kill_consumer", *PROTOCOLS))
    assert min(classic["caught_up_ms"]["max"], consumer["caught_up_ms"]["max"]) > 8000
    assert classic["delivery_ms"]["med"] > 2000 > consumer["delivery_ms"]["med"]
    assert classic["peak_lag"]["max"] > 1.5 * consumer["peak_lag"]["max"]


SKIPPING = """
import trio
from brokerdemo.kafka.client.admin import connected
from brokerdemo.kafka.client.client_config import parse_bootstrap
from brokerdemo.scenario import scenario

@scenario(brokers=1, load="100/s", readers=1)
async def skipping(cluster):
    await cluster.readers.kill()
    await trio.sleep(0.5)
    async with connected(parse_bootstrap(cluster.bootstrap)) as admin:
        await admin.remove_members(cluster.readers.group)
        await admin.commit(cluster.readers.group, await admin.offsets({("__prober", 0): -1}))
    await cluster.readers.add()
"""


@pytest.mark.long
def test_offsets_that_skip_records_fail_the_run(tmp_path, home):  # noqa: F811
    (tmp_path / "skipping.py").write_text(SKIPPING)
    (result,) = results_of(home, tmp_path, "skipping.py")
    assert (result["exit_code"], result["metrics"]["never_read"]["total"] > 20) == (10, True)
    assert "the readers have never read" in result["trouble"]["message"]


@pytest.mark.long
def test_a_soak_draws_the_lag(tmp_path, home):  # noqa: F811
    words = ["soak", "--for", "6s", "--vary", "kinds=kill", "--threshold", "caught_up_ms{kill}:max<10s"]
    (result,) = results_of(home, tmp_path, *words, "--plot", "soak.svg")
    assert (result["exit_code"], result["thresholds"][-1]["n"]) == (0, result["repeat"])
    assert "lag of the readers" in (tmp_path / "soak.svg").read_text()


@pytest.mark.long
def test_a_checkout_without_readers_is_no_baseline(tmp_path, home):  # noqa: F811
    for checkout in ("main", "branch"):
        for package in ("brokerdemo", "coordination", "scenarios"):
            shutil.copytree(PACKAGE.parent / package, tmp_path / checkout / package)
    words = ["kill_leader_under_load", "--against", "../main", "--repeat", "1", "--threshold", "delivery_ms:max<20s"]
    words += ["--vary", "brokers=3", "--vary", "session-timeout=8s"]
    baseline, ours = results_of(home, tmp_path / "branch", *words)
    assert (baseline["metrics"]["delivery_ms"]["n"] > 1, ours["exit_code"]) == (True, 0)
    metrics = tmp_path / "main/brokerdemo/observe/metrics.py"
    metrics.write_text(metrics.read_text().replace('"peak_lag": Metric', '"other": Metric'))
    baseline, _ours = results_of(home, tmp_path / "branch", *words)
    assert baseline["exit_code"] == 11


OWN_GROUP = """
from brokerdemo.cluster.control_socket import verbs
from brokerdemo.scenario import scenario

@scenario(brokers=3, topics={"demo": (3, 3)})
async def mine(cluster):
    await cluster._ask(verbs.traffic(action="start", target="all"))

    async def reads():
        clients = (await cluster._ask(verbs.sample()))["demo_clients"].values()
        return sum(sum(client["positions"].values()) for client in clients) > 60

    await cluster.until(reads, within="30s")
    fault = await cluster.pause("leader:demo/0")
    assert (await cluster.caught_up(fault, group="demo-group")).caught_up_ms > 500
    await cluster.heal()
    await cluster.restart(1)
    await cluster.caught_up(group="demo-group")
"""


@pytest.mark.long
@pytest.mark.parametrize(("group", "exit_code"), [("demo-group", 0), ("demo-gruop", 11)])
def test_a_threshold_on_a_users_group_needs_that_group(group, exit_code, tmp_path, home):  # noqa: F811
    (tmp_path / "mine.py").write_text(OWN_GROUP)
    (result,) = results_of(home, tmp_path, "mine.py", "--threshold", f"caught_up_ms{{group={group}}}:max<30s")
    assert result["exit_code"] == exit_code, result["trouble"]
