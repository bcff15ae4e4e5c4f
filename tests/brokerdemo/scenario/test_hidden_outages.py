"""A scenario's limit on outages also applies to those that its metrics have missed."""

from pathlib import Path

import pytest
import trio

from brokerdemo.scenario import experiment, runner, scenario
from brokerdemo.scenario.result import Result, environment_of
from brokerdemo.scenario.run import Run, RunOutage


async def story(cluster):
    pass


def judged(thresholds, *outages_of_runs, accept=()):
    """Judge runs that have each measured 50 ms after a kill, and have met these outages."""
    declared = scenario(thresholds=thresholds, accept=accept)(story)
    result = Result(declared, 42, len(outages_of_runs), Path(), environment_of(declared))
    for number, outages in enumerate(outages_of_runs, 1):
        result.runs.append(run := Run(number, 42, outages=outages, fault_kinds={"f1": "kill"}))
        for threshold in declared.thresholds:
            run.note(threshold.metric, 50, "f1")
    result.finish()
    return result


LONG = [RunOutage(1000, 7000, "demo/0")]


@pytest.mark.parametrize(
    ("thresholds", "named"),
    [
        ({"unavailable_ms": "max<3000"}, "unavailable_ms max<3000"),
        ({"recovery_ms": "max<100"}, "recovery_ms max<100"),
        ({"writable_ms": "avg<3000"}, "writable_ms avg<3000"),
        ({"writable_ms{kill}": "max<3000"}, "writable_ms{kill} max<3000"),
        ({"recovery_ms": "max<100", "writable_ms": "max<=5000"}, "writable_ms max<=5000"),
        ({"recovery_ms": "max<100", "writable_ms": "max<7000"}, ""),
        ({"writable_ms": "min<100"}, ""),
        ({"writable_ms": "min>10"}, ""),
        ({"detect_ms": "max<100"}, ""),
    ],
)
def test_an_outage_fails_the_limit_that_it_would_fail_as_a_value(thresholds, named):
    result = judged(thresholds, LONG)
    sentence = f"demo/0 took no writes for 6.00 s, from +1.00 s, which exceeds {named}"
    assert (result.exit_code, result.trouble and result.trouble.summary) == ((10, sentence) if named else (0, None))


def test_an_outage_that_was_measured_does_not_count_twice():
    assert judged({"writable_ms": "avg<51"}, [RunOutage(0, 50, "demo/0")]).exit_code == 0


def test_slow_writes_of_the_prober_count_only_if_the_state_shows_no_outage():
    slow = RunOutage(0, 1500, "__prober/0", is_slow=True)
    runs = [slow], [slow, RunOutage(0, 50, "__prober/0")]
    assert [judged({"writable_ms": "max<1000"}, outages).exit_code for outages in runs] == [10, 0]


def test_a_limit_for_one_kind_of_fault_ignores_the_runs_of_others():
    result = judged({"writable_ms{kill}": "max<100"}, [], LONG)
    assert result.exit_code == 10
    result.runs[1].fault_kinds["f1"] = "pause"
    result.finish()
    assert result.exit_code == 0


def test_the_longest_outage_is_named_with_those_that_overlap_it():
    second = [RunOutage(0, 2000, "a/0"), RunOutage(500, 9000, "a/1", is_over=False), RunOutage(0, 20, "a/2")]
    assert judged({"writable_ms": "max<1000"}, LONG, second).trouble.summary.startswith(
        "a/0, a/1 took no writes for up to 8.50 s, from +500 ms in run 2 until the run ended"
    )


def test_a_pass_states_the_outage_that_it_accepts():
    result = judged({"writable_ms": "max<1000"}, LONG, accept="outage")
    assert (result.exit_code, list(result.accepted())) == (0, ["outage"])


@scenario(brokers=1, session_timeout="8s", topics={"a": (1, 1)}, thresholds={"writable_ms": "max<1000"})
async def leaves_a_pause_behind(cluster):
    async with cluster.cut(1, "clients") as fault:
        await trio.sleep(0.15)  # the length of the cut
    await cluster.writable(fault)
    await cluster.pause(1)


@pytest.mark.long
def test_the_healing_does_not_cut_an_outage_short(tmp_path, monkeypatch):
    monkeypatch.setenv("BROKERDEMO_HOME", str(tmp_path))
    result = experiment.run_variant([leaves_a_pause_behind], 0, runner.RunOptions())
    (run,) = result.runs
    cut, pause = run.outages
    assert (cut.is_over, pause.is_over, pause.length_ms > 1000) == (True, False, True)
    assert cut.length_ms == pytest.approx(run.faults[0]["healed_ms"], abs=1)
    assert result.exit_code == 10
