"""What would change the meaning of an exploration fails it, leaves it not judged, or is refused."""

from itertools import count

import pytest

from brokerdemo.cli.explore_options import Options, new_exploration
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.testing.explore.planning.destination import parse_point
from brokerdemo.testing.explore.reports import report
from brokerdemo.testing.explore.verdicts.outcomes import Results
from brokerdemo.testing.judge.verdict import Verdict
from tests.brokerdemo.testing.explore.simulated_pool import calibrated
from tests.brokerdemo.testing.explore.simulated_service import Service


def writing(file, stamp):
    """Return a service that has a file open, and adds a stamp to each invoice. Both depend on the run's number."""
    runs = count()

    def work(service):
        number, write = next(runs), service.write
        service.run.outside_files = [file.format(number)]

        def write_stamped(topic, *values, **how):
            write(topic, *(f"{value} {stamp(number)}" if topic == "invoices" else value for value in values), **how)

        service.write = write_stamped
        service.work()

    return work


@pytest.mark.parametrize(
    ("file", "stamp", "runs", "leaks"),
    [
        ("/var/shop.out", lambda _: "paid", 3, False),
        ("/var/shop.out", lambda run: f"2027-01-09T15:20:1{run}Z", 3, False),
        ("/var/shop.db", lambda run: f"total {run // 2}", 3, True),  # the first two runs may be parallel, and agree
        ("/tmp/run_{}.db", lambda run: f"by worker {run}", 2, False),
    ],
)
async def test_a_file_outside_the_run_counts_if_it_is_shared_and_the_clean_runs_disagree(file, stamp, runs, leaks):
    exploration, pool = await calibrated(writing(file, stamp))
    assert len(pool.lingered) == runs
    assert exploration.clean.doubt.startswith("the clean runs share /var/shop.db") == leaks
    assert bool(exploration.clean.doubt) == leaks
    exploration.clean.may_share_state = True
    assert exploration.clean.doubt == ""
    assert exploration.accepted_findings == (("shared-state",) if leaks else ())


def test_shared_state_is_accepted_by_name():
    exploration = new_exploration(Options(command="shop", accept=["shared-state,stuck"]))
    assert (exploration.clean.may_share_state, exploration.accepted) == (True, {"stuck"})


@pytest.mark.parametrize(
    ("symptom", "text"), [("crashed", "crashed"), ("stuck", "stuck"), ("check", "the check failed")]
)
async def test_a_program_that_fails_when_instance_2_gets_ahead_has_failed(symptom, text):
    exploration, _ = await calibrated(Service.work)
    failures = exploration.clean.zookeeper.failures_with_second_ahead
    failures.append(symptom)
    assert "instance 2 got ahead, but not reproducibly" in exploration.doubt
    failures.append(symptom)
    reason = f"{text} without a fault when instance 2 got ahead"
    assert f"FAILED: {reason}" in report.conclusion(exploration)[-1]
    assert f'<failure message="{reason}"' in report.junit(exploration)
    exploration.accepted = frozenset({"crashed", "stuck"})
    assert (exploration.verdict is Verdict.FAILED) == (symptom == "check")
    assert exploration.accepted_findings == (() if symptom == "check" else (symptom,))


def test_the_runs_must_not_have_the_same_name(monkeypatch):
    monkeypatch.setenv("BROKERDEMO_RUN", "mine")
    with pytest.raises(ClusterError, match=r"\$BROKERDEMO_RUN is set") as raised:
        new_exploration(Options(command="shop"))
    assert raised.value.code == Code.USAGE


def test_an_accepted_point_must_be_named_or_derived():
    named, derived = [parse_point("Produce#1:after:drop")], [parse_point("OffsetCommit#2:after:kill_client")]
    Results(points=named, derived=derived, accept=["Produce:after:drop", "OffsetCommit:*:kill_client"]).check_patterns()
    with pytest.raises(ClusterError, match="is accepted, but the program has no such point") as raised:
        Results(points=named, derived=derived, accept=["*:drop", "OfsetCommit:*"]).check_patterns()
    assert raised.value.code == Code.USAGE
