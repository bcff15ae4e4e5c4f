"""A scenario warns of each outage that is longer than a time threshold which it has passed."""

import pytest
import trio

from brokerdemo.scenario import experiment, runner, scenario
from brokerdemo.scenario.hidden_outages import RunOutage, warnings
from brokerdemo.scenario.thresholds import parse_flag


@pytest.mark.parametrize(
    ("thresholds", "named"),
    [
        ("unavailable_ms:max<3000", "unavailable_ms max<3000"),
        ("recovery_ms:max<100 writable_ms:med<=5000 replicated_ms:max<9000", "writable_ms med<=5000"),
        ("detect_ms:max<100", "detect_ms max<100"),
        ("elect_ms:max<100 writable_ms:max<7000", ""),
        ("writable_ms:min>100", ""),
    ],
)
def test_the_warning_names_the_highest_limit_that_is_exceeded(thresholds, named):
    found = warnings({1: [RunOutage(1000, 7000, "demo/0")]}, map(parse_flag, thresholds.split()))
    assert list(found) == [f"demo/0 took no writes for 6.00 s, from +1.00 s, although {named} passed"] * bool(named)


def test_simultaneous_outages_share_a_warning():
    first = [
        RunOutage(0, 2000, "a/0"),
        RunOutage(500, 3000, "a/1"),
        RunOutage(0, 20, "a/2"),
        RunOutage(4000, 5500, "a/0", is_slow=True),
    ]
    second = [RunOutage(0, 1100, "b/0"), RunOutage(2000, 9000, "b/0", is_over=False)]
    found = warnings({1: first, 2: second}, [parse_flag("writable_ms:max<1000")])
    assert [sentence.partition(", although")[0] for sentence in found] == [
        "b/0 took no writes for 7.00 s, from +2.00 s in run 2 until the scenario ended",
        "a/0, a/1 took no writes for up to 2.50 s, from +500 ms in run 1",
        "a/0 kept writes waiting over 1 s during 1.50 s, from +4.00 s in run 1",
        "4 outages in all lasted longer than 1.00 s",
    ]


@scenario(brokers=1, session_timeout="8s", topics={"a": (1, 1)}, metrics={"own": "ms"}, thresholds={"own": "max<200"})
async def never_waits(cluster):
    cluster.metric("own", 1)
    async with cluster.cut(1, "clients"):
        await trio.sleep(0.3)
    await cluster.pause(1)
    await trio.sleep(0.3)


@pytest.mark.processes
def test_the_outages_of_a_run_are_measured_without_a_load_or_a_wait(tmp_path, monkeypatch):
    monkeypatch.setenv("BROKERDEMO_HOME", str(tmp_path))
    result = experiment.run_variant([never_waits], 0, runner.RunOptions())
    (run,) = result.runs
    cut, pause = run.outages
    assert (result.exit_code, cut.is_over, pause.is_over) == (0, True, False)
    assert cut.length_ms == pytest.approx(run.faults[0]["healed_ms"], abs=1)
    assert sum(sentence.startswith("a/0 took no writes for") for sentence in result.warnings()) == 2
