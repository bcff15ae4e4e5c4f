"""Alert rules in scenarios and in tests."""

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from brokerdemo.cluster.external.commands import ExternalOptions
from brokerdemo.common.errors import ClusterError
from brokerdemo.observe.incident import summarised_changes
from brokerdemo.observe.model.cluster_model import ClusterModel
from brokerdemo.observe.statements.wording import say
from brokerdemo.scenario import NotInTime, alert_report, exports, html_report
from brokerdemo.scenario.declare import scenario
from brokerdemo.scenario.discovery import find
from brokerdemo.scenario.result import PACKAGE, Result, environment_of
from brokerdemo.scenario.run import Run
from brokerdemo.scenario.runner import Runner, RunOptions
from brokerdemo.scenario.thresholds import NoValue, Sample, ThresholdError, judge, parse_flag
from tests.brokerdemo.cli.conftest import environ_of, home  # noqa: F401 (fixtures)
from tests.brokerdemo.scenario.pytest_in_project import PLAIN, run

needs_prometheus = pytest.mark.skipif(not shutil.which("prometheus"), reason="Prometheus is not installed")


async def story(cluster):
    pass


def test_rules_imply_metrics_and_kafkas_timing_unless_told_otherwise():
    declared = scenario(alerts="rules.yaml")(story)
    assert (declared.spec.options.metrics, declared.like_kafka) == (True, True)
    assert declared.alerts.files == (Path(__file__).with_name("rules.yaml"),)
    assert not declared.with_behaviour(defaults={}, overrides={"like_kafka": False}).like_kafka
    assert not declared.with_behaviour(defaults={"like_kafka": False}, overrides={}).like_kafka
    assert not scenario(alerts="rules.yaml", like_kafka=False)(story).like_kafka
    assert [scenario(metrics=it)(story).spec.options.metrics for it in (True, {"mine": "ms"})] == [True, False]


def test_outages_is_skipped_without_rules():
    assert "outages needs alert rules" in str(find("outages")[0].inapplicable)


@pytest.mark.parametrize(
    ("declared", "options", "message"),
    [
        ({}, RunOptions(thresholds=("alert_ms{alert=Down}:max<1s",)), "needs alert rules"),
        ({}, RunOptions(thresholds=("writable_ms{alert=Down}:max<1s",)), "the metrics of an alert are"),
        ({"alerts": "rules.yaml"}, RunOptions(for_ms=1000), "cannot be combined"),
        ({"alerts": "rules.yaml"}, RunOptions(against=Path()), "cannot be combined"),
        ({"alerts": "rules.yaml"}, RunOptions(external=ExternalOptions(bootstrap="127.0.0.1:1")), "needs --targets"),
    ],
)
def test_what_cannot_work_is_refused(declared, options, message):
    with pytest.raises(ThresholdError, match=message):
        Runner(scenario(**declared)(story), options, 1, Path())


def test_a_scenario_without_rules_keeps_its_own_metric_of_the_same_name():
    declared = scenario(metrics={"alert_ms": "ms"}, thresholds={"alert_ms": "max<5"})(story)
    assert Runner(declared, RunOptions(), 1, Path()).result.scenario.thresholds


def test_a_value_that_is_not_judged_neither_passes_nor_hides_a_failure():
    limit, pending = parse_flag("alert_ms{kill,alert=Down}:max<5s"), NoValue("pending", is_judged=False)
    assert (limit.name, limit.alert, limit.fault_kind) == ("alert_ms{kill,alert=Down}", "Down", "kill")
    cases = [([], [pending]), ([Sample(1)], [pending]), ([Sample(9000)], [pending]), ([], [pending, NoValue("silent")])]
    verdicts = [judge(limit, samples, "ms", missing) for samples, missing in cases]
    assert [(it.passed, it.has_failed) for it in verdicts] == [(False, False)] * 2 + [(False, True)] * 2


def fault(name, wait_ms, fired_ms, not_judged=()):
    times = {"began_ms": 0, "writes_ms": wait_ms, "reads_ms": None, "cleared_ms": 34_000 if fired_ms else None}
    return {"name": name, "fired_ms": fired_ms, "not_judged": list(not_judged), "not_counted": [], **times}


NASTY = "<script>$a$\n```"
REPORT = {
    "faults": [
        fault("kill", 9100, {"Down": 21_000, "Lag": 25_000}),
        fault("cut", 30_000, {}),
        fault("pause", 9000, {}, ["Slow was pending since +2.00 s, but needs 3m"]),
        fault("restart", 0, {"Down": 12_000}),
    ],
    "spans": [["Down", 11_000, 21_000, 34_000], [NASTY, -900, -900, 50_000], ["Slow", 2000, None, 9000]],
    "not_judged": {"Full": "needs disk_bytes"},
}


def test_the_table_shows_blind_spots_and_noise():
    assert [line.strip() for line in alert_report.lines(REPORT)] == [
        "fault     writes   reads   first alert        cleared",
        "kill      9.10 s   -       Down +21.0 s       +34.0 s",
        "then Lag +25.0 s",
        "cut       30.0 s   -       none",
        "pause     9.00 s   -       none (see below)",
        "restart   < 1 s    -       Down +12.0 s       +34.0 s",
        "blind spot: cut: clients waited for 30.0 s, and no judged rule detected it",
        "noise: restart: Down fired, and no client waited for a second",
        "noise: <script>$a$\\n``` fired without a fault",
        "not judged: pause: Slow was pending since +2.00 s, but needs 3m",
        "not judged: Full needs disk_bytes",
    ]


@pytest.mark.processes  # on a new machine, matplotlib runs fc-list
def test_each_report_has_the_alerts_as_text(tmp_path):
    declared = scenario()(story)
    result = Result(declared, 42, 1, tmp_path, environment_of(declared), [Run(1, 42, alerts=REPORT)])
    result.finish()
    page, junit, markdown = html_report.of_result(result), exports.junit(result), exports.markdown([result])
    assert all("blind spot: cut" in text for text in (page, junit, markdown))
    assert "&lt;script&gt;$a$" in page
    assert "<script>$a$" not in page + junit
    assert "\n      noise: <script>$a$\\n``` fired" in markdown
    assert 'name="alert Full"' in junit
    assert result.as_json()["runs"][0]["alerts"] == REPORT


RULES = """
groups:
- name: mine
  rules:
  - {record: "job:up", expr: 'up{job="kafka",env="prod"}'}
  - {alert: Down, expr: "job:up == 0", for: 1s, annotations: {summary: "{{ $labels.job }} is down"}}
  - {alert: DownForLong, expr: "job:up == 0", for: 1h}
  - {alert: NoPods, expr: absent(container_last_seen)}
  - {alert: Watchdog, expr: vector(1)}
  - {alert: Never, expr: up > 1}
"""
MINE = """
from brokerdemo.scenario import scenario

@scenario(brokers=3, load="20/s", session_timeout="8s", alerts="rules.yaml", scrape_interval="1h")
async def mine(cluster):
    await cluster.kill(1)
"""


def run_scenario(home, directory, *words):  # noqa: F811
    command = [sys.executable, "-m", "brokerdemo", "scenario", "run", *words, "--json", "--out", "out"]
    done = subprocess.run(command, cwd=directory, env=environ_of(home), capture_output=True, text=True, check=False)
    return json.loads(done.stdout), done.stderr


@needs_prometheus
@pytest.mark.processes
def test_a_scenario_judges_rules(tmp_path, home):  # noqa: F811
    (tmp_path / "rules.yaml").write_text(RULES)
    (tmp_path / "mine.py").write_text(MINE)
    words = ["mine.py", "--no-like-kafka", "--scrape-interval", "1s", "--alert-label", "env=prod"]
    limits = {
        "alert_ms{kill,alert=Down}:max<1m": True,
        "alert_ms{alert=Never}:max<1s": False,
        "alert_ms{alert=DownForLong}:max<1s": None,
        "alerts_fired{alert=NoPods}:count==0": None,
        "alerts_fired{alert=Watchdog}:count==0": None,
        "alerts_fired:count==1": True,
    }
    result, text = run_scenario(home, tmp_path, *words, *(word for it in limits for word in ("--threshold", it)))
    assert [it["passed"] for it in result["thresholds"]] == list(limits.values()), text
    (killed,) = result["runs"][0]["alerts"]["faults"]
    assert 1000 <= killed["fired_ms"]["Down"] < killed["cleared_ms"]
    assert "not judged: NoPods needs container_last_seen" in text
    assert "--alert-label env=prod --scrape-interval 1s" in text
    events = [json.loads(line) for line in (tmp_path / "out/events.ndjson").read_text().splitlines()]
    timeline = [say(change.statement) for change in summarised_changes(ClusterModel(events), 0)]
    assert timeline.index("broker 1 is killed") < timeline.index("alert Down is firing")
    assert not [line for line in timeline if "NoPods" in line]


@needs_prometheus
@pytest.mark.long
@pytest.mark.brokers(n=3, metrics=True, session_timeout="8s")
def test_a_test_waits_for_an_alert_and_for_silence(brokers, tmp_path):
    (tmp_path / "rules.yaml").write_text(RULES.replace("for: 1s", "for: 15s"))
    with brokers.prometheus(tmp_path / "rules.yaml", labels={"env": "prod"}, scrape_interval="1s"):
        brokers.restart("all", rolling=True)
        assert brokers.alerts() == ([], {"NoPods": "needs container_last_seen"})
        killed = brokers.kill(1)
        assert brokers.alerted("Down", killed).annotations == {"summary": "kafka is down"}
        assert [alert.name for alert in brokers.alerts(killed).fired] == ["Down"]
        with pytest.raises(NotInTime, match="the alert Never to fire"):
            brokers.alerted("Never", within="1s")
        for name, message in {"Typo": "no alert named Typo", "DownForLong": "pending since", "NoPods": "needs"}.items():
            with pytest.raises(ClusterError, match=message):
                brokers.alerted(name, within="1s")
    with pytest.raises(ClusterError, match="no alert rules are evaluated"):
        brokers.alerts()


@needs_prometheus
@pytest.mark.long
@pytest.mark.timeout(300)
def test_the_test_of_the_manual_passes(tmp_path):
    section = (PACKAGE.parent / "docs/scenarios.md").read_text().partition("### Assert on alerts")[2]
    (tmp_path / "test_pages.py").write_text(section.partition("```python\n")[2].partition("```")[0])
    (PACKAGE.parent / "examples/alerts/rules.yaml").copy_into(tmp_path)
    code, out = run(tmp_path, *PLAIN)
    assert (code, "1 passed" in out) == (0, True), out


RESTARTED = """
groups:
- name: late
  rules:
  - {alert: Restarted, expr: 'changes(process_start_time_seconds{job="kafka"}[30s]) > 0 unless on() maintenance'}
  - {alert: Down, expr: 'up{job="kafka"} == 0 and hour() > 24', for: 3s}
"""


@needs_prometheus
@pytest.mark.long
def test_an_alert_that_only_the_repair_causes_leaves_a_blind_spot(tmp_path, home):  # noqa: F811
    (tmp_path / "rules.yaml").write_text(RESTARTED)
    words = ["outages", "--alerts", "rules.yaml", "--scrape-interval", "1s", "--threshold", "alert_ms:max<1m"]
    result, text = run_scenario(home, tmp_path, *words, "--vary", "faults=kill", "--vary", "hold=12s")
    assert result["thresholds"][0]["passed"] is False, text
    assert "blind spot: kill a leader" in text
    assert "not counted: kill a leader: Restarted became active only after the fault was undone" in text


@needs_prometheus
@pytest.mark.long
@pytest.mark.brokers(n=2, metrics=True, like_kafka=True)
def test_a_rule_sees_a_rolling_restart_as_on_kafka(brokers, tmp_path):
    (tmp_path / "rules.yaml").write_text(RESTARTED.replace(" and hour() > 24", ""))
    with brokers.prometheus(tmp_path / "rules.yaml", scrape_interval="1s"):
        brokers.restart("all", rolling=True)
        assert {alert.name for alert in brokers.alerts().fired} == {"Down", "Restarted"}


@needs_prometheus
@pytest.mark.long
def test_an_alert_is_no_noise_if_the_load_was_stopped(tmp_path, home):  # noqa: F811
    (tmp_path / "rules.yaml").write_text(RULES)
    (tmp_path / "mine.py").write_text(MINE.replace("    await", '    await cluster.load("0")\n    await'))
    words = ["mine.py", "--no-like-kafka", "--scrape-interval", "1s", "--alert-label", "env=prod"]
    result, text = run_scenario(home, tmp_path, *words)
    (killed,) = result["runs"][0]["alerts"]["faults"]
    assert (list(killed["fired_ms"]), killed["writes_ms"], "noise: kill" in text) == (["Down"], None, False)


REPLACED = """
from brokerdemo.scenario import scenario

@scenario(brokers=1, load="20/s", readers=1, like_kafka=False, session_timeout="8s", alerts="rules.yaml")
async def replaced(cluster):
    await cluster.readers.kill()
    await cluster.readers.add()
    await cluster.alerted("Read")
"""


@needs_prometheus
@pytest.mark.long
def test_an_alert_after_a_readers_replacement_has_not_detected_its_loss(tmp_path, home):  # noqa: F811
    rule = "{alert: Read, expr: 'sum(kafka_consumergroup_current_offset) > 300'}"
    (tmp_path / "rules.yaml").write_text(f"groups: [{{name: late, rules: [{rule}]}}]")
    (tmp_path / "replaced.py").write_text(REPLACED)
    _, text = run_scenario(home, tmp_path, "replaced.py", "--scrape-interval", "1s")
    assert "not counted: readers: Read became active only after the fault was undone" in text, text


STOPPING = """
import psutil, trio
from brokerdemo.scenario import scenario

@scenario(brokers=1, like_kafka=False, session_timeout="8s", thresholds={"alerts_fired": "count==0"})
async def stopping(cluster):
    (server,) = [it for it in psutil.Process().children() if it.name() == "prometheus"]
    server.suspend()
    await trio.sleep(7)
    server.resume()
"""


@needs_prometheus
@pytest.mark.long
def test_silence_is_no_pass_if_prometheus_has_hung(tmp_path, home):  # noqa: F811
    (tmp_path / "rules.yaml").write_text(RULES)
    (tmp_path / "stopping.py").write_text(STOPPING)
    result, text = run_scenario(home, tmp_path, "stopping.py", "--alerts", "rules.yaml", "--scrape-interval", "1s")
    assert (result["exit_code"], result["thresholds"][0]["passed"]) == (11, None), text
    assert "not scraping or not evaluating" in result["trouble"]["message"]


@needs_prometheus
@pytest.mark.long
@pytest.mark.timeout(600)
def test_outages_finds_the_blind_spot_of_the_example(tmp_path, home):  # noqa: F811
    words = ["outages", "--alerts", str(PACKAGE.parent / "examples/alerts/rules.yaml"), "--scrape-interval", "2s"]
    result, text = run_scenario(home, tmp_path, *words, "--vary", "hold=30s", "--plot", "alerts.svg")
    fired = {it["name"]: set(it["fired_ms"]) for it in result["runs"][0]["alerts"]["faults"]}
    assert (result["exit_code"], "blind spot: cut from its clients" in text) == (0, True), text
    assert "BrokerDown" in fired["kill a leader"] & fired["pause a leader"]
    assert "WritesRejected" in fired["lose two brokers"]
    assert (fired["rolling restart"], fired["stalled consumer"]) == (set(), {"ConsumerBehind"})
    assert "ConsumerBehind" in (tmp_path / "alerts.svg").read_text()
