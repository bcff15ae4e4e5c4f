"""How the runs of a scenario add up to its verdict, its exit code and its JUnit report. No cluster starts here."""

import json
import re
from pathlib import Path
from xml.etree import ElementTree

import pytest

from brokerdemo.cluster.external.commands import ExternalOptions
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.scenario import comparison, html_report
from brokerdemo.scenario.declare import scenario
from brokerdemo.scenario.exports import junit
from brokerdemo.scenario.external_run import last_result
from brokerdemo.scenario.report import lines, verdict_line
from brokerdemo.scenario.result import Result, environment_of
from brokerdemo.scenario.run import Run, Trouble
from brokerdemo.scenario.thresholds import Sample, aggregate
from tests.brokerdemo.cli.conftest import FAULT

FAILED, BROKEN = Trouble("assertion", "story", "too few"), Trouble("could_not_run", "heal", "broker 1 stays dead")
NOT_JUDGED = Trouble("not_judged", "story", "the load began after the last fault")


async def story(cluster):
    pass


def finished(outcomes, metric="recovery_ms", **options):
    """Judge `max<500` on runs that each have a value, a reason for none, nothing, or a `Trouble` and a good value."""
    declared = scenario(thresholds={metric: "max<500"}, metrics={"mine": "ms"})(story)
    result = Result(declared, 42, len(outcomes), Path(), environment_of(declared), **options)
    for number, outcome in enumerate(outcomes, 1):
        result.runs.append(run := Run(number, 42))
        if isinstance(outcome, Trouble):
            run.trouble, outcome = outcome, 1
        if outcome is not None:
            run.note(metric, outcome, "")
    assert result.status == "running"
    result.finish()
    return result


@pytest.mark.parametrize(
    ("outcomes", "exit_code", "tags"),
    [
        ([1, 499], 0, []),
        ([500, 1], 10, ["failure"]),
        ([1, "there was no failover"], 10, ["failure"]),
        ([1, None], 10, ["failure"]),
        ([None, 1], 10, ["failure"]),
        ([1, FAILED], 10, ["failure"]),
        ([FAILED, BROKEN], 11, ["error"]),
        ([1, NOT_JUDGED], 11, ["error"]),
        ([500, NOT_JUDGED], 10, ["error", "failure"]),
        ([500, BROKEN], 11, ["error", "failure"]),
        ([], 11, ["error", "failure"]),
    ],
)
def test_every_run_must_meet_the_threshold_with_a_value(outcomes, exit_code, tags):
    result = finished(outcomes)
    assert (result.exit_code, result.status) == (exit_code, "failed" if exit_code else "passed")
    assert [
        element.tag for element in ElementTree.fromstring(junit(result)).iterfind(".//testcase/*[@message]")
    ] == tags


@pytest.mark.parametrize(
    ("metric", "why"),
    [
        ("recovery_ms", "never calls `await cluster.recovered(fault)`"),
        ("writable_ms", "never calls `await cluster.writable(fault)`"),
        ("mine", "never calls `cluster.metric('mine', ...)`"),
        ("rejoin_ms", "it did not restart"),
    ],
)
def test_a_run_without_a_value_says_why(metric, why):
    result = finished([1, None], metric)
    assert why in result.as_json()["runs"][1]["missing"][metric][0]["why"]
    assert "1 of 2 values missing: run 2: " in result.trouble.message


def plain(text, _role):
    return text


def test_a_run_without_a_threshold_is_a_measurement_that_begins_with_the_recovery():
    result = Result(scenario()(story), 42, 1, Path(), environment_of(scenario()(story)), runs=[run := Run(1, 42)])
    for metric, value in {"acked_lost": 0, "detect_ms": 12.34, "writable_ms": 63.21}.items():
        run.note(metric, value, "")
    result.finish()
    assert (result.exit_code, verdict_line(result, plain)) == (Code.OK, "MEASURED  story: 1 run")
    assert [line.split()[:3] for line in lines(result, plain)[1:3]] == [
        ["writable_ms", "63.2", "ms"],
        ["detect_ms", "12.3", "ms"],
    ]
    assert '"status":"measured"' in html_report.of_result(result)


def test_one_run_prints_each_value_once():
    result = finished([123])
    assert " ".join([*lines(result, plain), verdict_line(result, plain)]).count("123") == 1


def test_junit_has_the_value_of_a_threshold_that_has_passed():
    case = ElementTree.fromstring(junit(finished([499.96]))).find(".//testcase[@name='recovery_ms max<500']")
    assert case.findtext("system-out") == "measured 499.96 ms (n=1)"


def test_the_html_report_says_why_a_threshold_has_failed():
    assert "1 of 2 values missing: run 2: there was no failover" in html_report.of_result(
        finished([1, "there was no failover"])
    )


def test_the_self_test_fails_a_good_run():
    assert finished([1], self_test=True).exit_code == 10


@pytest.mark.parametrize(
    ("errors", "kind"),
    [
        ([AssertionError(), AssertionError()], "assertion"),
        ([ClusterError(Code.NOT_FOUND, "no broker 9")], "could_not_run"),
        ([AssertionError(), KeyError()], "could_not_run"),
        ([AssertionError(), ClusterError(Code.NOT_FOUND, "no broker 9")], "could_not_run"),
    ],
)
def test_only_assertions_are_failures_of_the_cluster(errors, kind):
    assert Trouble.of(ExceptionGroup("in a nursery", errors), Path(__file__)).kind == kind


@pytest.mark.parametrize(("outcome", "conjunction"), [(1, "but"), (900, "and")])
def test_the_verdict_counts_the_warnings_and_quotes_the_worst(outcome, conjunction):
    result = finished([outcome, outcome])
    result.runs[0].warnings += ["a setting is unknown"]
    result.runs[1].warnings += ["a setting is unknown", "audit rejects writes"]
    result.runs[1].harm = ["audit rejects writes"]
    line = verdict_line(result, lambda text, _role: text)
    assert line.endswith(f"; {conjunction} audit rejects writes (the worst of 2 warnings)")


@pytest.mark.parametrize(("outcome", "is_compared"), [(1, True), (900, False)])
def test_a_run_is_compared_only_with_one_that_has_passed(outcome, is_compared, tmp_path, monkeypatch):
    monkeypatch.setenv("BROKERDEMO_HOME", str(tmp_path))
    earlier = finished([outcome])
    earlier.directory, earlier.environment["bootstrap"] = tmp_path, "kafka:1"
    earlier.write()
    assert bool(last_result(ExternalOptions(bootstrap="kafka:1"), earlier.scenario, tmp_path)) == is_compared


def with_losses(losses, expr="count<100", **options):
    declared = scenario(thresholds={"acked_lost": expr})(story)
    result = Result(declared, 42, len(losses), Path(), environment_of(declared), **options)
    for number, lost in enumerate(losses, 1):
        result.runs.append(Run(number, 42, lost=lost))
        result.runs[-1].note("acked_lost", lost, "")
    result.finish()
    return result


def test_a_pass_names_all_losses_that_its_threshold_allows():
    assert verdict_line(with_losses([3, 0, 4]), plain).endswith("accepted: 7 acknowledged records lost in 2 runs")


@pytest.mark.parametrize(("losses", "verdict", "word"), [([0, 3], "failed", "FAILED"), ([0], "not judged", "STOPPED")])
def test_an_interruption_does_not_hide_a_loss(losses, verdict, word):
    result = with_losses(losses, "count==0", is_interrupted=True)
    assert (result.as_json()["verdict"], verdict_line(result, plain).split()[0]) == (verdict, word)


def test_a_ratio_of_a_count_compares_the_totals_of_the_runs():
    ours, theirs = Run(1, 42), Run(1, 42)
    for run in (theirs, *[ours] * 5):
        run.note("errors", 1, "")
    assert comparison.ratio([(ours, theirs)], "errors", "count")[0].value == 5


def test_junit_hides_no_failed_run_behind_another():
    assert "run 1: too few" in junit(finished([FAILED, BROKEN]))


def test_a_share_is_not_rounded_up_to_true():
    assert aggregate("rate", [Sample(0.25), Sample(0.75), Sample(0), Sample(7)], "rate") == 0.5


@pytest.mark.parametrize(
    ("values", "blamed"),
    [
        ([[1, 2], [3, 900, 4], [600]], (2, "f2")),
        ([[1, 2], ["there was no failover", 900], [950]], (2, "f1")),
    ],
)
def test_the_report_opens_on_the_fault_that_is_to_blame(values, blamed):
    result = finished([None] * len(values))
    for run, of_run in zip(result.runs, values, strict=True):
        run.missing.clear()
        for number, value in enumerate(of_run, 1):
            run.add_fault(FAULT | {"fault": f"f{number}"})
            run.note("recovery_ms", value, f"f{number}")
    result.finish()
    page = json.loads(re.search(r'id="recording">(.*?)</script>', html_report.of_result(result))[1])
    assert (page["run"], page["fault"]) == blamed
