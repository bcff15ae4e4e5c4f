"""What `explore` concludes from a program's ZooKeeper requests: its baseline, the end of a run, and the points."""

from dataclasses import replace
from unittest.mock import ANY

import pytest

from brokerdemo.testing.explore.planning.plan import FIRST, Plan
from brokerdemo.testing.explore.verdicts.outcomes import Results
from brokerdemo.testing.explore.zookeeper.clean_runs import ZooKeeperCleanRuns
from brokerdemo.testing.explore.zookeeper.observations import ZooKeeperBaseline, ZooKeeperObservations
from brokerdemo.testing.explore.zookeeper.points import winner_for, zookeeper_points
from brokerdemo.testing.explore.zookeeper.tree import TreeReference, Znode, pattern, shortened
from brokerdemo.testing.harness.zookeeper.history import Call, Operation, Session
from brokerdemo.testing.harness.zookeeper.points import parse_point
from tests.brokerdemo.testing.explore.zookeeper_runs import MS, STUCK, UUID, S, is_over, observations, run_of, tree
from tests.tables import case, cases

SECOND = "instance 2"
KNOWN = ZooKeeperBaseline(is_known=True)
START_S = 1000


def play(script, run):
    """Play words such as `create:/a`, `exit` and `3` (a pause in seconds) in instance 1, and return the time."""
    now_ns = START_S * S
    run.started(FIRST, now_ns)
    for word in script.split():
        verb, _, path = word.partition(":")
        if path:
            path, *flags = path.split(",")
            error = "NoNode" if "fails" in flags else ""
            call = Call(FIRST, 1, [Operation(verb, path, ephemeral="ephemeral" in flags)], error)
            run.history.sent(call)
            run.requested(call, now_ns)
            run.replied(call, now_ns)
        elif word == "exit":
            run.ended(FIRST, now_ns, has_finished=True)
        elif word == "fault":
            run.triggered(run.history.calls[FIRST][-1], now_ns)
        elif word == "healed":
            run.fault_ended(now_ns)
        elif word == "input":
            run.disturbed(now_ns)
        else:
            now_ns += round(float(word) * S)
    run.stopped(now_ns)
    return now_ns


def played(script, **fields):
    play(script, run := observations(**fields))
    return run


# --- baseline


@pytest.mark.parametrize(
    ("script", "baseline"),
    [
        ("get:/a 9", {}),
        ("2 get:/a 1 create:/a 3 delete:/a 6", {"startup_ns": 2 * S, "pause_ns": 3 * S, "work_ns": 4 * S}),
        ("get:/a 1 create:/a,fails 1 get:/a", {}),
        ("create:/a,ephemeral 9", {"has_ephemerals": True}),
        ("set:/a 6 set:/w/1 4", {"periodic": {"set /w/"}, "changing": {"/w/*"}, "pause_ns": 6 * S}),
        ("set:/a 1 exit", {"exits": 1, "pause_ns": S, "work_ns": S}),
    ],
)
def test_a_clean_run_shows_the_baseline_of_the_instances(script, baseline):
    learned = replace(played(script).learned(ZooKeeperBaseline()), ownership=KNOWN.ownership)
    assert learned == replace(KNOWN, **{"has_ephemerals": False} | baseline)


@pytest.mark.parametrize("exits", [0, 1])
def test_a_later_clean_run_changes_neither_the_periodic_work_nor_the_longest_times(exits):
    known = replace(KNOWN, periodic={"set /w/"}, changing={"/w/*"}, exits=exits)
    known = replace(known, startup_ns=9 * S, pause_ns=8 * S, work_ns=7 * S)
    assert played("1 create:/a,ephemeral 1 set:/a").learned(known) == replace(known, ownership=ANY)


@cases(
    case("no request", script="exit"),
    case("an idle service", script="get:/a 9", learned={"is_known": True}),
    case("still writing", script="set:/a", is_usable=False, learned={"is_known": True}),
    case("writing with a baseline", script="set:/a", fields={"baseline": KNOWN}, learned={"is_known": True}),
    case(
        "two without an ephemeral znode",
        script="get:/a 9",
        fields={"instances": 2},
        is_usable=False,
        learned={"is_known": True},
    ),
    case(
        "two with an ephemeral znode",
        script="create:/a,ephemeral 9",
        fields={"instances": 2},
        learned={"is_known": True},
    ),
    case("a failed run", script="get:/a", fields={"has_failed": True}),
    case(
        "a failed run that the second leads",
        script="get:/a",
        fields={"has_failed": True, "winner": SECOND},
        is_usable=False,
    ),
    case("a failed check", script="get:/a", check_failed=True, is_usable=False, learned={"is_checked_late": True}),
    case("a failed check after the exit", script="get:/a exit", check_failed=True),
    case(
        "a failed late check",
        script="get:/a",
        fields={"baseline": ZooKeeperBaseline(is_checked_late=True)},
        check_failed=True,
    ),
    fields={},
    check_failed=False,
    is_usable=True,
    learned={},
)
def test_a_clean_run_is_repeated_if_it_has_shown_a_better_way_to_run_it(
    script, fields, check_failed, is_usable, learned
):
    clean, has_failed = ZooKeeperCleanRuns(), fields.pop("has_failed", False)
    run = played(script, **fields)
    assert clean.learn(run, "crashed" if has_failed else "check" if check_failed else "") is is_usable
    clean.add(run)
    expected = {"is_known": False, "is_checked_late": False} | learned
    assert {name: getattr(clean.baseline, name) for name in expected} == expected
    assert ("does not exit" in " ".join(clean.notes)) == clean.baseline.is_known
    assert clean.failures_with_second_ahead == (["crashed"] if "winner" in fields else [])


def test_a_check_that_came_too_soon_is_not_blamed_on_the_order_of_the_instances():
    clean = ZooKeeperCleanRuns()
    assert not clean.learn(played("get:/a", winner=SECOND), "check")
    assert (clean.baseline.is_checked_late, clean.failures_with_second_ahead) == (True, [])


def test_a_failure_of_a_later_clean_run_is_not_excused_and_teaches_nothing():
    clean = ZooKeeperCleanRuns(runs=[played("get:/a")])
    assert clean.learn(played("get:/a", winner=SECOND), "check")
    assert clean.baseline == ZooKeeperBaseline()
    assert clean.notes == []


def test_the_reference_covers_all_clean_runs_and_leaves_out_what_is_written_periodically():
    clean = ZooKeeperCleanRuns(replace(KNOWN, changing={"/beat"}))
    for number in (1, 2):
        clean.add(observations(2, tree=tree("/beat=x", f"/by={number}", f"/n={number + 6}")))
    assert clean.tree.unjudged == ["/beat", "/n"]


@cases(
    case("first sample", sample=0),
    case("second sample", sample=1, expected={"winner": SECOND}),
    case("third sample", sample=2, expected={"winner": SECOND, "is_first_slow": True}),
    case("fourth sample", sample=3),
    case("a failure is reproduced", sample=1, failures=["stuck"], expected={"winner": SECOND}),
    case("the first must lead", sample=1, failures=["stuck", "stuck"]),
    case("one instance", instances=1, sample=1),
    case("a Kafka point", point="Produce:after:drop"),
    case(
        "a ZooKeeper point",
        point="exists:before:drop",
        expected={"winner": SECOND, "point": parse_point("exists:before:drop")},
    ),
    instances=2,
    point=None,
    sample=None,
    failures=[],
    expected={},
)
def test_the_instances_take_turns_as_the_winner(instances, point, sample, failures, expected):
    clean = ZooKeeperCleanRuns(KNOWN, [run_of("exists /a", winner=SECOND)], TreeReference([[]], 1), failures)
    run = clean.new_run(Plan(within_ns=S, instances=instances, has_check=True), point and parse_point(point), sample)
    expected = {"winner": FIRST, "is_first_slow": False, "point": None} | expected
    expected |= {"baseline": KNOWN, "reference": clean.tree}
    assert {name: getattr(run, name) for name in expected} == expected


# --- the end of a run


@cases(
    case("first run", script="get:/a", baseline=None, seconds=15),
    case("first run with a check", script="get:/a", baseline=None, has_check=True, seconds=5),
    case("first run that wrote late", script="get:/a 9.9 set:/a", baseline=None, seconds=15),
    case("first run that keeps writing", script="get:/a 10.1 set:/a", baseline=None, seconds=0),
    case("first run without a request", script="", baseline=None, has_check=True, seconds=15),
    case("still starting", script="", baseline={"startup_ns": 2 * S}, seconds=11),
    case("quiet", script="get:/a", seconds=1),
    case("after new input", script="get:/a 0.5 input", seconds=1),
    case("after a long fault", script="get:/a fault 20 healed", seconds=1),
    case("during the fault", script="get:/a fault", seconds=None),
    case("usual pauses", script="get:/a", baseline={"pause_ns": 2 * S}, seconds=4),
    case("usual work", script="get:/a", baseline={"work_ns": 3 * S}, seconds=3),
    case("incomplete", script="get:/a", is_complete=False, seconds=5),
    case(
        "incomplete and checked late",
        script="get:/a",
        baseline={"is_checked_late": True},
        is_complete=False,
        seconds=15,
    ),
    case("a job that is idle", script="get:/a", baseline={"exits": 1, "pause_ns": 2 * S}, seconds=18, is_stuck=True),
    case(
        "a job that works too long",
        script="get:/a 30 set:/a",
        baseline={"exits": 1, "work_ns": 2 * S},
        seconds=4,
        is_stuck=True,
    ),
    case(
        "periodic work ends", script="get:/a 0.9 set:/a", baseline={"periodic": {"set /"}}, seconds=14.1, is_stuck=True
    ),
    case("periodic work resumes", script="get:/a 1.1 set:/a", baseline={"periodic": {"set /"}}, seconds=0),
    baseline={},
    has_check=False,
    is_complete=True,
    is_stuck=False,
)
def test_the_wait_before_the_end(script, baseline, has_check, is_complete, seconds, is_stuck):
    baseline = ZooKeeperBaseline() if baseline is None else replace(KNOWN, **baseline)
    run = observations(baseline=baseline, has_check=has_check)
    began_ns = play(script, run) + 1
    run.fault.is_injecting = script.endswith("fault")
    times_ns = range(began_ns, began_ns + 20 * S, S // 10)
    end_ns = next((t for t in times_ns if is_over(run, t, is_complete)), None)
    assert (end_ns and (end_ns - began_ns) / S) == seconds
    assert run.is_stuck(end_ns or 0) == is_stuck


@pytest.mark.parametrize(
    ("baseline", "is_ready"),
    [
        (ZooKeeperBaseline(), True),
        (KNOWN, True),
        (replace(KNOWN, exits=1), False),
        (replace(KNOWN, is_checked_late=True), False),
    ],
)
def test_the_check_runs_beside_a_service_that_is_in_operation(baseline, is_ready):
    assert ZooKeeperObservations(baseline=baseline).is_ready_for_check is is_ready


@cases(
    case("never triggered", script="get:/a", is_missed=True),
    case("in time", script="get:/a fault", is_missed=False),
    case("too late", script="get:/a fault", is_mistimed=True, is_missed=True),
    case("a clean run", script="", point=None, is_missed=False),
    point=parse_point("getData:after:pause_client"),
    is_mistimed=False,
)
def test_a_point_is_missed_if_its_request_never_came_or_its_pause_began_late(script, point, is_mistimed, is_missed):
    run = played(script, point=point)
    run.fault.is_mistimed = is_mistimed
    assert run.has_missed_point is is_missed


@pytest.mark.parametrize(
    ("error_code", "znode", "explained"),
    [(0, "~/m", "instance 1 still owns /m"), (0, "/m", "the number of"), (0, "~/n", ""), (-110, "~/m", "")],
)
def test_an_ephemeral_znode_that_was_created_at_the_fault_may_be_an_orphan(error_code, znode, explained):
    run = run_of("exists /m", "create /m ephemeral", reference=TreeReference([tree("~/m")], 1), tree=tree(znode))
    run.history.sessions[1] = Session(FIRST, 0, b"")
    run.history.replied(call := run.history.calls[FIRST][1], 1, error_code, b"\0\0\0\2/m")
    run.triggered(call, S)
    assert run.fault.ephemerals == ([] if error_code else ["/m"])
    assert run.fault.began_ns == S
    assert [message.marked for message in run.history.excerpt(9)] == [False, True]
    assert [text[: len(explained)] for text in run.explain_ephemerals()] == ([explained] if explained else [])


# --- points


def points_of(*runs, fault=""):
    return [str(point) for point in zookeeper_points(runs) if fault in str(point)]


def test_the_faults_that_find_most_bugs_come_first():
    assert points_of(run_of("set /a", "get /zookeeper/config")) == [
        f"setData#1:{fault}@/a"
        for fault in (
            "after:drop",
            "after:pause_client",
            "before:expire",
            "after:kill_client",
            "before:drop",
            "before:kill_client",
        )
    ]


@pytest.mark.parametrize("path", ["/bob's $HOME", "/a=b/c@d#", "/a[x]?", "/caf\u00e9\u200b/\U0001f600", "/a b "])
def test_a_printed_point_is_accepted_by_at_and_by_accept(path):
    run = observations()
    run.history.sent(call := Call(FIRST, 1, [Operation("set", path)], ""))
    run.times_ns[call] = 0
    point, other, *_ = zookeeper_points([run])
    results = Results(accept=[str(parse_point(str(point)))])
    assert str(point).isprintable()
    assert parse_point(str(point)) == point
    assert point.selects(call) is True
    assert [results.outcome(candidate, STUCK, None, "").status for candidate in (point, other)] == [
        "accepted",
        "failed",
    ]
    assert results.outcome(replace(point, topic="/a=x"), STUCK, None, "").status == "failed"


def test_the_reads_of_a_program_without_writes_get_every_fault():
    assert points_of(run_of("get /a"), fault="kill") == [
        "getData#1:after:kill_client@/a",
        "getData#1:before:kill_client@/a",
    ]


@pytest.mark.parametrize(
    ("requests", "numbers"),
    [
        (["create /a", "create /a ephemeral", "create /a"], [1, 2]),
        (["get /a", "get /a -> NoNode", "get /a watch"], [1, 3]),
        (["create /a -> NoNode", "create /a -> NodeExists", "create /a"], [1, 3]),
        (["get /a"] * 3 + ["get /a watch"], [1]),
        (["get /zookeeper/config", "get /a", "get /b"], [1, 1]),
    ],
)
def test_a_request_with_other_flags_gets_points_unless_it_comes_too_late(requests, numbers):
    assert [parse_point(text).nth for text in points_of(run_of(*requests), fault="expire")] == numbers


def test_the_first_winner_decides_the_number_of_a_request_and_one_without_a_reply_gets_no_point():
    first, second = run_of("get /a watch", "get /b"), run_of("get /a", "get /a watch", winner=SECOND)
    first.history.calls[FIRST][1].error = None
    assert points_of(second, first, fault="expire") == ["getData#1:before:expire@/a"]
    assert winner_for(parse_point("delete:before:drop"), [second]) == FIRST


@pytest.mark.parametrize(("gap_ms", "pauses_ms"), [(19, [0]), (20, [0, 10]), (69, [0, 30]), (500, [0, 50])])
def test_a_second_pause_begins_halfway_to_the_next_request(gap_ms, pauses_ms):
    run = run_of("get /a", "get /a watch", "set /b")
    run.times_ns = dict(zip(run.times_ns, (S, S, S + gap_ms * MS), strict=True))
    points = map(parse_point, points_of(run, fault="getData#2:after:pause"))
    assert [point.ms for point in points] == pauses_ms


# --- trees


@pytest.mark.parametrize(
    ("clean", "final", "differences"),
    [
        (
            ["~/l/a-0000000001"],
            ["~/l/a-0000000001", "~/l/a-0000000002"],
            ["the number of ephemeral znodes in /l/ is 2, not 1"],
        ),
        (["~/l/a-0000000001"], ["~/l/a-0000000002"], []),
        (["~/beat"], [], []),
        ([], ["/q-0000000001=at 1790000000"], ["/q-* ('at *') is surplus"]),
        ([], ["/by=1"], ["/by ('1') is surplus"]),
        (["/beat=1", "/d/n=1"], ["/beat=2", "/d/n=2"], ["/d/n is '2', not '1'"]),
        (["/n=" + "x" * 40], ["/n=" + "y" * 41], [f"/n is '{'y' * 40}...', not '{'x' * 40}'"]),
        (["/a", "/b"], [], ["/a ('') is missing", "/b ('') is missing"]),
    ],
)
def test_what_differs_from_a_single_clean_tree(clean, final, differences):
    reference = TreeReference([tree(*clean)], instances=2, changing={"/beat"})
    assert [text for texts in reference.differences(tree(*final)) for text in texts] == differences


@pytest.mark.parametrize(("count", "difference"), [(0, "is 0, not 1"), (4, "is 4, not 3")])
def test_a_wrong_number_of_ephemeral_znodes_is_compared_with_the_nearest_clean_run(count, difference):
    def waiters(count):
        return tree(*(f"~/l/a-{number:010}" for number in range(count)))

    reference = TreeReference([waiters(1), waiters(3)], instances=3)
    texts = [text for texts in reference.differences(waiters(count)) for text in texts]
    assert texts == [f"the number of ephemeral znodes in /l/ {difference}"]


@pytest.mark.parametrize(("value", "unjudged"), [("by 3", []), ("by 4", ["/n"]), ("by 0", ["/n"])])
def test_only_the_number_of_an_instance_may_differ_between_clean_runs(value, unjudged):
    assert TreeReference([tree("/n=by 1"), tree(f"/n={value}")], instances=3).unjudged == unjudged


def test_a_uuid_is_shown_by_its_first_digits():
    assert shortened(f"/lock/{UUID}__lock__0000000003") == "/lock/0f8f..__lock__0000000003"


@pytest.mark.parametrize(
    ("clean", "final", "differs"),
    [
        ("at 2020-01-01T10:00", "at 2021-02-02T11:00", False),
        ("a1111111111", "a2222222222", True),
        ("1111111111a", "2222222222a", True),
    ],
)
def test_a_timestamp_is_ignored_but_not_the_digits_of_a_hash(clean, final, differs):
    reference = TreeReference([[Znode("/n", clean), Znode("/empty")]], instances=1)
    assert any(reference.differences(tree(f"/n={final}", "/empty"))) is differs


def test_a_uuid_may_be_in_upper_case_and_a_run_without_a_reference_has_no_differences():
    assert pattern("/w/0F8FAD5B-D9CB-469F-A165-70867728950E") == "/w/*"
    assert ZooKeeperObservations().differences == ((), (), ())
