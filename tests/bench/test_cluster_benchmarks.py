"""The benchmarks of a cluster run and print results. The figures do not matter."""

import json
from pathlib import Path

import pytest

from bench import differences, features, growth, idle, latency, like_kafka, many_partitions, request_costs
from brokerdemo.broker.serving.connection import HANDLERS
from brokerdemo.scenario import experiment
from brokerdemo.scenario.discovery import load_file
from brokerdemo.scenario.runner import RunOptions
from brokerdemo.scenario.variants import variants_of

pytestmark = [pytest.mark.long, pytest.mark.timeout(300)]


@pytest.fixture(autouse=True)
def own_home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("BROKERDEMO_HOME", str(tmp_path))


def test_many_partitions(capsys: pytest.CaptureFixture[str]) -> None:
    assert many_partitions.main(["--partitions", "20", "--runs", "1", "--records", "--json"]) == 0
    lines = json.loads(capsys.readouterr().out)["lines"]
    assert [line["partitions"] for line in lines] == [6] * 10 + [20] * 10
    assert all(line["ratio"] > 0 for line in lines if "CPU time" not in line["name"])
    assert any(line["ms"] > 0 for line in lines if "CPU time" in line["name"])


def test_growth(capsys: pytest.CaptureFixture[str]) -> None:
    assert growth.main(["groups", "--usual", "1", "--rounds", "1"]) == 0
    ratios = {line[:40].strip(): float(line.split()[-4]) for line in capsys.readouterr().out.splitlines()[3:]}
    assert {"status", "kill controller", "Cluster.steady", "dashboard: refresh"} < ratios.keys()
    assert list(ratios.values()) == sorted(ratios.values(), reverse=True)


def test_differences(capsys: pytest.CaptureFixture[str]) -> None:
    assert differences.main(["stop_one_of_two", "--on", "ours", "like-kafka", "--seconds", "5"]) == 0
    *_, ours, with_switch, _ = capsys.readouterr().out.split("|")
    assert ours == " stops "
    assert with_switch.endswith(" s ")


def test_like_kafka(capsys: pytest.CaptureFixture[str]) -> None:
    services = ["--services", "confluent_delivery_5s", "confluent_defaults"]
    assert like_kafka.main(["kill", "--on", "ours", "like-kafka", *services]) == 0
    impatient, patient = capsys.readouterr().out.splitlines()[2:4]
    assert impatient.startswith("| kill | confluent_delivery_5s | passes | RuntimeError")
    assert patient == "| kill | confluent_defaults | passes | passes |"


def test_like_kafka_counts_only_the_failures_on_which_the_runs_of_kafka_agree() -> None:
    rows = {"found": "xxx", "missed": "xx ", "sometimes": " xx", "rare": "x  ", "alarm": "  x", "healthy": "   "}
    verdicts = {case: [mark.strip() for mark in marks] for case, marks in rows.items()}
    assert list(like_kafka.summary(["4.3", "4.3", "like-kafka"], verdicts)) == [
        "4.3: of 6 cases, 2 fail in every run, and 2 only in some",
        "like-kafka: 1 of those 2 fail; false alarms: 1",
        "  missed: missed",
        "  false alarm: alarm",
    ]


def test_idle(capsys: pytest.CaptureFixture[str]) -> None:
    assert idle.main(["--seconds", "0.5", "--json"]) == 0
    assert [line["wakeups_per_s"] > 0 for line in json.loads(capsys.readouterr().out)["lines"]] == [True, True]


def test_latency(capsys: pytest.CaptureFixture[str]) -> None:
    assert latency.main(["--tiny", "--json"]) == 0
    assert [line["latency_ms"]["ours"] > 0 for line in json.loads(capsys.readouterr().out)["lines"]] == [True, True]


def test_prober(tmp_path: Path) -> None:
    (prober,) = load_file(Path(idle.__file__).with_name("prober.py"))
    result = experiment.run_variant(variants_of(prober, {}), 1, RunOptions(only_run=1, out=tmp_path))
    assert [len(measured.samples_of("recovery_ms")) for measured in (result.baseline, result)] == [4, 4]


def test_request_costs_covers_every_api_of_clients(capsys: pytest.CaptureFixture[str]) -> None:
    assert request_costs.main(["--quick", "--topics", "2", "--rounds", "1"]) == 0
    healthy, in_failures, _ = capsys.readouterr().out.split("\n\n")
    unmeasured_modules = ("unsupported", "sasl", "access_control")
    served = {api.name for api, handler in HANDLERS.items() if not handler.__module__.endswith(unmeasured_modules)}
    for table in healthy, in_failures:
        measured = {line.split()[1] for line in table.splitlines() if line.startswith("| ")}
        assert served - measured == {"WriteTxnMarkers"}
    assert "| dead | fenced | healthy with --like-kafka | dead with --like-kafka | fenced with" in in_failures


@pytest.mark.parametrize("feature", ["acls", "readers", "metrics", "repairs"])
def test_features(capsys: pytest.CaptureFixture[str], feature: str) -> None:
    assert features.main([feature, "--usual", "1", "--rounds", "1"]) == 0
    rows = capsys.readouterr().out.splitlines()[3:]
    assert len(rows) >= 4
    assert all(float(row.split()[-4]) > 0 for row in rows)
