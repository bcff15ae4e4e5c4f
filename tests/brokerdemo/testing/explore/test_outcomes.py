"""The status of a fault point, the confirmation of a failure, and the verdict on a whole exploration."""

from dataclasses import replace

import pytest

from brokerdemo.kafka.request_faults import Point
from brokerdemo.testing.explore.verdicts.outcomes import Results, Status, split_accepted
from brokerdemo.testing.judge.verdict import Evidence
from tests.tables import case, cases

CRASH, DROP = Point.parse("Produce#2:before:kill_client=6s"), Point.parse("Produce#1:after:drop")
RUNS = {
    "ok": {},
    "lost": {"lost": 1},
    "stuck": {"is_finished": False},
    "crash": {"has_crashed": True},
    "missed": {"is_triggered": False},
    "blind": {"is_compared": False},
    "missing": {"lost": 1},
    "bug": {"lost": 1},
    "check": {"check_failed": True},
}


def outcome(results, point, run):
    evidence = Evidence(**{"is_triggered": True, "is_finished": True, "is_compared": True} | RUNS[run])
    judged = results.outcome(point, evidence, run, "a bug of the library" if run == "bug" else "")
    return replace(judged, needs_control=run == "missing")


@pytest.mark.parametrize(
    ("runs", "tried", "status"),
    [
        ("ok", [], "survived"),
        ("missed", [], "not reached"),
        ("blind", [], "not judged"),
        ("bug bug", [1], "failed"),
        ("lost lost", [1], "failed"),
        ("missing ok lost", [1, 2], "failed"),
        ("missing ok ok lost", [1, 2, 2], "failed"),
        ("missing ok ok ok ok ok ok", [1, 2, 2, 2, 2, 2], "not repeated"),
        ("check ok ok ok ok ok check", [1, 2, 2, 2, 2, 2], "failed"),
        ("stuck lost", [1], "failed"),
        ("stuck ok ok ok ok ok stuck", [1, 2, 2, 2, 2, 2], "failed"),
        ("crash ok ok ok", [1, 2, 2], "not repeated"),
    ],
)
def test_a_failure_is_confirmed_at_the_earliest_request_that_repeats_it(runs, tried, status):
    results, (first, *repeats) = Results(), runs.split()
    outcomes = [outcome(results, CRASH, first)]
    while point := results.to_repeat(outcomes):
        outcomes.append(outcome(results, point, repeats.pop(0)))
    confirmed = results.confirmed(outcomes)
    assert [repeat.point.nth for repeat in outcomes[1:]] == tried
    assert confirmed.status == status
    assert confirmed.point == CRASH
    assert confirmed.smallest.nth == (tried[-1] if tried and status != "not repeated" else 2)


@pytest.mark.parametrize(("request_name", "are_chosen"), [("Produce", True), ("Fetch", False), ("Heartbeat", False)])
def test_a_point_that_the_user_chose_or_that_selects_a_moment_is_repeated_as_it_is(request_name, are_chosen):
    results, point = Results(are_chosen=are_chosen), Point.parse(f"{request_name}#5:before:kill_client")
    assert results.to_repeat([outcome(results, point, "lost")]) == point


@pytest.mark.parametrize(
    ("point", "are_chosen", "runs"),
    [
        ("Fetch#1", True, "ok ok ok ok ok"),
        ("Heartbeat#1", True, "ok missed lost"),
        ("ConsumerGroupHeartbeat#1", True, "ok lost"),
        ("Produce#2", True, "missed ok"),
        ("Produce#1", True, "missed"),
        ("OffsetFetch#1", True, "ok"),
        ("Fetch#2", False, "ok"),
    ],
)
def test_a_chosen_point_that_races_with_the_program_gets_several_runs(point, are_chosen, runs):
    results, point = Results(are_chosen=are_chosen), Point.parse(f"{point}:before:kill_client")
    evidence = [outcome(results, point, run).evidence for run in runs.split()]
    *earlier, last = (
        results.needs_another_run(point, run_evidence, count, 10) for count, run_evidence in enumerate(evidence, 1)
    )
    assert all(earlier)
    assert last is False


@pytest.mark.parametrize(
    ("nth", "ms", "races"), [(3, 0, True), (2, 0, False), (1, 1, True), (1, 249, True), (1, 250, False)]
)
def test_a_late_request_and_a_quick_kill_race_with_the_program(nth, ms, races):
    results, point = Results(are_chosen=True), replace(CRASH, nth=nth, ms=ms)
    assert results.needs_another_run(point, outcome(results, point, "ok").evidence, 1, 10) is races


@pytest.mark.parametrize(
    ("action", "seconds", "races"),
    [("kill_client", 9.9, True), ("stop_client", 1, True), ("kill_client", 10, False), ("drop", 1, False)],
)
def test_a_signal_races_with_the_program_if_its_runs_are_short(action, seconds, races):
    results, point = Results(are_chosen=True), Point.parse(f"Produce#1:before:{action}")
    assert results.needs_another_run(point, outcome(results, point, "ok").evidence, 1, seconds) is races


@pytest.mark.parametrize(
    ("pattern", "status"),
    [
        ("Produce#1:before:kill_client", "accepted"),
        ("*:kill_client", "accepted"),
        ("Produce:after:kill_client", "failed"),
    ],
)
def test_an_accepted_point_matches_at_any_request_number(pattern, status):
    assert outcome(Results(accept=[pattern]), CRASH, "lost").status == status


@pytest.mark.parametrize(
    ("runs", "options", "verdict"),
    [
        ("ok ok", {"needs_crash": True}, "passed"),
        ("ok missed", {"needs_crash": True}, "passed"),
        ("missed ok", {"needs_crash": True}, "not judged"),
        ("missed ok", {}, "passed"),
        ("ok ok", {"are_chosen": True}, "passed"),
        ("ok missed", {"are_chosen": True}, "not judged"),
        ("ok missed", {"are_chosen": True, "derived": [CRASH, DROP]}, "passed"),
        ("missed ok", {"are_chosen": True, "derived": [replace(CRASH, nth=1, ms=1000)]}, "passed"),
        ("ok missed", {"are_chosen": True, "derived": [CRASH]}, "not judged"),
        ("missed missed", {"are_chosen": True, "derived": [CRASH, DROP]}, "not judged"),
        ("ok ok", {"needs_destination": True}, "not judged"),
        ("missed missed", {}, "not judged"),
        ("ok blind", {}, "not judged"),
        ("ok", {}, "not judged"),
        ("blind lost", {}, "failed"),
        ("ok bug", {}, "failed"),
        ("ok bug", {"accepted": frozenset({"lost"})}, "passed"),
        ("blind bug", {"accepted": frozenset({"lost"})}, "not judged"),
        ("ok ok", {"early_commits": 4}, "failed"),
        ("ok ok", {"early_commits": 4, "accepted": frozenset({"at-risk"})}, "passed"),
        ("lost ok", {"early_commits": 4, "accept": ["*:kill_client"]}, "passed"),
        ("ok ok", {"strict": True}, "passed"),
    ],
)
def test_the_verdict_on_an_exploration(runs, options, verdict):
    results = Results(points=[CRASH, DROP], **options)
    results.outcomes = [outcome(results, point, run) for point, run in zip(results.points, runs.split(), strict=False)]
    assert results.verdict == verdict


@pytest.mark.parametrize(("cause", "repeats"), [("an orphan", DROP), ("another", None), ("", None)])
def test_a_failure_with_the_cause_of_a_confirmed_one_needs_no_repetition(cause, repeats):
    results = Results()
    results.outcomes = [replace(outcome(results, DROP, "lost"), cause=cause) for cause in ("", "an orphan")]
    confirmed = results.confirmed([replace(outcome(results, CRASH, "stuck"), cause=cause)])
    assert confirmed.status == ("failed" if repeats else "not repeated")
    assert confirmed.repeats == repeats


@pytest.mark.parametrize(
    ("runs", "verdict"),
    [
        ("lost ok", "failed"),
        ("stuck lost ok", "failed"),
        ("missing ok", "not judged"),
        ("check ok", "not judged"),
        ("stuck ok", "not judged"),
        ("crash ok", "not judged"),
    ],
)
def test_a_failure_that_cannot_be_reproduced_is_no_pass(runs, verdict):
    results = Results(points=[CRASH])
    results.outcomes = [results.confirmed([outcome(results, CRASH, run) for run in runs.split()])]
    assert results.verdict == verdict


def test_a_tree_that_may_differ_harmlessly_is_no_pass():
    results = Results(points=[CRASH])
    results.outcomes = [replace(outcome(results, CRASH, "check"), status=Status.TREE_DIFFERS)]
    assert results.verdict == "not judged"


@pytest.mark.parametrize(("has_recovered", "at_risk", "verdict"), [(False, 3, "failed"), (True, 0, "passed")])
def test_an_early_commit_fails_unless_the_program_has_survived_a_crash_after_it(has_recovered, at_risk, verdict):
    results = Results(points=[CRASH], early_commits=0)
    survived = outcome(results, CRASH, "ok")
    results.outcomes = [replace(survived, early_commits=3, has_recovered_early_commit=has_recovered)]
    assert (results.at_risk, results.verdict) == (at_risk, verdict)


def test_accept_takes_findings_and_points():
    assert split_accepted(["lost,stuck", "Produce:*"]) == ({"lost", "stuck"}, ["Produce:*"])


def test_the_rows_are_aligned_and_a_failure_stands_out():
    results = Results(points=[CRASH, DROP], strict=True, accept=["*:drop"])
    failed, accepted = outcome(results, CRASH, "bug"), outcome(results, DROP, "bug")
    assert results.row(failed) == ("Produce#2:before:kill_client=6s", "FAILED")
    assert results.row(accepted) == ("Produce#1:after:drop           ", "accepted")
    assert failed.run == "bug"
    assert failed.known_bug == "a bug of the library"
    assert failed.cause == ""
    assert Results().verdict == "not judged"


def test_the_doubt_counts_the_points_that_were_not_judged():
    results = Results(points=[CRASH])
    results.outcomes = [outcome(results, CRASH, "blind")]
    assert results.doubt.endswith(" at 1 point")


@cases(
    case("cheap", runs=9, seconds=2, repeats=True),
    case("too slow", runs=9, seconds=2.1),
    case("often enough", runs=10),
    case("failed", run="lost"),
    case("not reached", run="missed"),
    case("not chosen", are_chosen=False),
    are_chosen=True,
    run="ok",
    runs=1,
    seconds=1,
    repeats=False,
)
def test_a_chosen_point_that_survives_is_repeated_while_that_is_cheap(are_chosen, run, runs, seconds, repeats):
    results = Results(are_chosen=are_chosen, spare_s=20)
    assert results.needs_another_run(DROP, outcome(results, DROP, run).evidence, runs, seconds) is repeats


@pytest.mark.parametrize(
    ("are_chosen", "runs", "status"),
    [
        (False, "ok", "survived"),
        (False, "missed,void missed,void missed,void", "not reached"),
        (False, "missed,void lost lost", "failed"),
        (False, "stuck,void ok", "survived"),
        (False, "stuck stuck,void stuck", "failed"),
        (False, "stuck,timeout" + " ok" * 5, "not repeated"),
        (False, "stuck" + " missed,void" * 7, "not repeated"),
        (False, "bug ok", "failed"),
        (True, "ok ok", "survived"),
        (True, "ok lost", "failed"),
        (True, "lost,oversubscribed", "failed"),
        (True, "stuck,timeout", "failed"),
        (True, "stuck,timeout,oversubscribed stuck", "failed"),
        (True, "stuck,timeout,oversubscribed" + " ok" * 10, "not repeated"),
    ],
)
def test_a_point_is_run_until_its_result_is_established(are_chosen, runs, status):
    results, point, outcomes = Results(are_chosen=are_chosen, spare_s=20), DROP, []
    for run, *flags in (word.split(",") for word in runs.split()):
        assert point is not None, "it had stopped earlier"
        facts = {
            "is_void": "void" in flags,
            "rests_on_timeout": "timeout" in flags,
            "was_alone": "oversubscribed" not in flags,
        }
        outcomes.append(replace(outcome(results, point, run), seconds=10, **facts))
        point = results.next_point(outcomes)
    assert point is None
    assert results.result(outcomes).status == status
