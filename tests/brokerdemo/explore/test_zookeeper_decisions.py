"""What `explore` concludes from a program's ZooKeeper requests: its habits, the end of a run, points and causes."""

from dataclasses import replace

import pytest

from brokerdemo.explore.plan import Plan
from brokerdemo.explore.zookeeper.causes import classic_cause
from brokerdemo.explore.zookeeper.clean_runs import ZooKeeperCleanRuns
from brokerdemo.explore.zookeeper.points import lead_for, zookeeper_points
from brokerdemo.explore.zookeeper.run import FIRST, Crash, ZooKeeperHabits, ZooKeeperRun
from brokerdemo.explore.zookeeper.tree import TreeReference, Znode, pattern, shortened
from brokerdemo.harness.zookeeper_history import Call, Operation, Session
from brokerdemo.harness.zookeeper_points import parse_point
from tests.brokerdemo.explore.test_zookeeper import CHANGED, MS, STUCK, UUID, S, run_of, tree

SECOND = "instance 2"
KNOWN = ZooKeeperHabits(is_known=True)
CRASHED = replace(STUCK, has_crashed=True)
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
            run.ended(FIRST, 0, now_ns)
        elif word == "fault":
            run.triggered(run.history.calls[FIRST][-1], now_ns)
        elif word == "healed":
            run.fault_ended(now_ns)
        elif word == "input":
            run.disturbed(now_ns)
        else:
            now_ns += round(float(word) * S)
    run.stopped_ns = now_ns
    return now_ns


def played(script, **fields):
    play(script, run := ZooKeeperRun(within_ns=15 * S, **fields))
    return run


# --- habits


@pytest.mark.parametrize(
    ("script", "habits"),
    [
        ("get:/a 9", {}),
        ("2 get:/a 1 create:/a 3 delete:/a 6", {"startup_ns": 2 * S, "pause_ns": 3 * S, "work_ns": 4 * S}),
        ("get:/a 1 create:/a,fails 1 get:/a", {}),
        ("create:/a,ephemeral 9", {"has_ephemerals": True}),
        ("set:/a 6 set:/w/1 4", {"routine": {"set /w/"}, "changing": {"/w/*"}, "pause_ns": 6 * S}),
        ("set:/a 1 exit", {"is_finite": True, "exiting": {FIRST}, "pause_ns": S, "work_ns": S}),
    ],
)
def test_a_clean_run_shows_the_habits_of_the_instances(script, habits):
    assert played(script).learned(ZooKeeperHabits()) == replace(KNOWN, **{"has_ephemerals": False} | habits)


@pytest.mark.parametrize("is_finite", [False, True])
def test_a_later_clean_run_changes_neither_the_routine_nor_the_longest_times(is_finite):
    known = replace(KNOWN, routine={"set /w/"}, changing={"/w/*"}, exiting={SECOND}, is_finite=is_finite)
    known = replace(known, startup_ns=9 * S, pause_ns=8 * S, work_ns=7 * S)
    assert played("1 create:/a,ephemeral 1 set:/a").learned(known) == known


@pytest.mark.parametrize(
    ("script", "fields", "check_failed", "is_usable", "learned"),
    [
        ("exit", {}, False, True, {"exiting": {FIRST}}),
        ("get:/a 9", {}, False, True, {"is_known": True}),
        ("set:/a", {}, False, False, {"is_known": True}),
        ("set:/a", {"habits": KNOWN}, False, True, {"is_known": True}),
        ("get:/a 9", {"instances": 2}, False, False, {"is_known": True}),
        ("create:/a,ephemeral 9", {"instances": 2}, False, True, {"is_known": True}),
        ("get:/a", {"is_stuck": True}, False, True, {}),
        ("get:/a", {"crash": Crash(FIRST, 1, False)}, False, True, {}),
        ("get:/a", {"is_stuck": True, "lead": SECOND}, False, False, {}),
        ("get:/a", {}, True, False, {"is_checked_late": True}),
        ("get:/a exit", {}, True, True, {}),
        ("get:/a", {"habits": ZooKeeperHabits(is_checked_late=True)}, True, True, {}),
    ],
)
def test_a_clean_run_is_repeated_if_it_has_shown_a_better_way_to_run_it(
    script, fields, check_failed, is_usable, learned
):
    clean = ZooKeeperCleanRuns()
    assert clean.learn(played(script, **fields), check_failed=check_failed) is is_usable
    expected = {"exiting": set(), "is_known": False, "is_checked_late": False} | learned
    assert {name: getattr(clean.habits, name) for name in expected} == expected
    notes = {"does not exit": clean.habits.is_known, "always leads": "lead" in fields}
    assert {text: text in " ".join(clean.notes) for text in notes} == notes


def test_a_failure_of_a_later_clean_run_is_not_excused_and_teaches_nothing():
    clean = ZooKeeperCleanRuns(ZooKeeperHabits(exiting=frozenset({SECOND})), runs=[played("get:/a")])
    assert clean.learn(played("exit"), check_failed=False)
    assert clean.learn(played("get:/a", lead=SECOND), check_failed=True)
    assert (clean.habits, clean.notes) == (ZooKeeperHabits(exiting={FIRST, SECOND}), [])


def test_the_reference_covers_all_clean_runs_and_leaves_out_what_the_routine_writes():
    clean = ZooKeeperCleanRuns(replace(KNOWN, changing={"/beat"}))
    for number in (1, 2):
        clean.add(ZooKeeperRun(2, tree=tree("/beat=x", f"/by={number}", f"/n={number + 6}")))
    assert clean.tree.unjudged == ["/beat", "/n"]


@pytest.mark.parametrize(
    ("instances", "point", "sample", "needs_first_ahead", "expected"),
    [
        (2, None, 0, False, {}),
        (2, None, 1, False, {"lead": SECOND}),
        (2, None, 2, False, {"lead": SECOND, "is_first_slow": True}),
        (2, None, 3, False, {}),
        (2, None, 1, True, {}),
        (1, None, 1, False, {}),
        (2, "Produce:after:drop", None, False, {}),
        (2, "Produce:before:MESSAGE_TOO_LARGE", None, False, {"may_exit": {FIRST, SECOND}}),
        (2, "exists:before:drop", None, False, {"lead": SECOND, "point": parse_point("exists:before:drop")}),
    ],
)
def test_the_instances_take_turns_as_the_lead(instances, point, sample, needs_first_ahead, expected):
    clean = ZooKeeperCleanRuns(KNOWN, [run_of("exists /a", lead=SECOND)], TreeReference([[]], 1), needs_first_ahead)
    run = clean.new_run(Plan(within_ns=S, instances=instances, has_check=True), point and parse_point(point), sample)
    expected = {"lead": FIRST, "is_first_slow": False, "may_exit": set(), "point": None} | expected
    expected |= {"is_clean": not point, "has_check": True, "within_ns": S, "habits": KNOWN, "reference": clean.tree}
    assert {name: getattr(run, name) for name in expected} == expected


# --- the end of a run


@pytest.mark.parametrize(
    ("script", "habits", "has_check", "is_complete", "seconds", "is_stuck"),
    [
        ("get:/a", None, False, True, 15, False),
        ("get:/a", None, True, True, 5, False),
        ("get:/a 9.9 set:/a", None, False, True, 15, False),
        ("get:/a 10.1 set:/a", None, False, True, 0, False),
        ("", None, True, True, 15, False),
        ("", {"startup_ns": 2 * S}, False, True, 11, False),
        ("get:/a", {}, False, True, 1, False),
        ("get:/a 0.5 input", {}, False, True, 1, False),
        ("get:/a fault 20 healed", {}, False, True, 1, False),
        ("get:/a fault", {}, False, True, None, False),
        ("get:/a", {"pause_ns": 2 * S}, False, True, 4, False),
        ("get:/a", {"work_ns": 3 * S}, False, True, 3, False),
        ("get:/a", {}, False, False, 5, False),
        ("get:/a", {"is_checked_late": True}, False, False, 15, False),
        ("get:/a", {"is_finite": True, "pause_ns": 2 * S}, False, True, 18, True),
        ("get:/a 30 set:/a", {"is_finite": True, "work_ns": 2 * S}, False, True, 4, True),
        ("get:/a", {"exiting": {FIRST}}, False, True, 15, True),
        ("exit", {"exiting": {FIRST}}, False, True, 1, False),
        ("get:/a 0.9 set:/a", {"routine": {"set /"}}, False, True, 14.1, True),
        ("get:/a 1.1 set:/a", {"routine": {"set /"}}, False, True, 0, False),
    ],
)
def test_the_wait_before_the_end(script, habits, has_check, is_complete, seconds, is_stuck):
    habits = ZooKeeperHabits() if habits is None else replace(KNOWN, **habits)
    run = ZooKeeperRun(1, 15 * S, habits, has_check=has_check)
    began_ns = play(script, run) + 1
    times_ns = range(began_ns, began_ns + 20 * S, S // 10)
    end_ns = next((t for t in times_ns if run.may_have_settled(t) and run.is_over(t, is_complete=is_complete)), None)
    assert (end_ns and (end_ns - began_ns) / S, run.is_stuck) == (seconds, is_stuck)


@pytest.mark.parametrize(
    ("habits", "is_ready"),
    [
        (ZooKeeperHabits(), True),
        (KNOWN, True),
        (replace(KNOWN, is_finite=True), False),
        (replace(KNOWN, is_checked_late=True), False),
    ],
)
def test_the_check_runs_beside_a_service_that_is_in_operation(habits, is_ready):
    assert ZooKeeperRun(habits=habits).is_ready_for_check is is_ready


@pytest.mark.parametrize(("script", "instances", "is_active"), [("", 1, False), ("", 2, True), ("get:/a", 1, True)])
def test_the_kafka_side_handles_the_exit_of_a_single_instance_without_zookeeper(script, instances, is_active):
    assert played(script, instances=instances).is_active is is_active


@pytest.mark.parametrize(
    ("script", "fields", "is_missed"),
    [
        ("get:/a", {}, True),
        ("get:/a fault", {}, False),
        ("get:/a fault", {"is_mistimed": True}, True),
        ("", {"point": None}, False),
    ],
)
def test_a_point_is_missed_if_its_request_never_came_or_its_pause_began_late(script, fields, is_missed):
    assert played(script, **{"point": parse_point("getData:after:pause_client")} | fields).has_missed_point is is_missed


def test_each_exit_is_shown_and_the_first_crash_is_kept():
    run = ZooKeeperRun(2, habits=replace(KNOWN, exiting={SECOND}), is_clean=False)
    assert (run.ended(SECOND, 0, S), run.exited, run.progress_ns) == (False, {SECOND}, {"exit": S})
    run.started(SECOND, S)
    for code in (-9, 3):
        run.may_exit.add(FIRST)
        assert run.ended(FIRST, code, S)
    assert (run.ended(FIRST, 4, S), run.ended(SECOND, 5, S)) == (False, False)
    assert (run.crash, run.exited, run.starting_ns) == (Crash(FIRST, 4, True), set(), {})
    assert [(step.sender, step.text, step.is_fault) for step in run.history.steps] == [
        (SECOND, "ends with exit code 0", False),
        (FIRST, "is killed, and restarts", False),
        (FIRST, "ends with exit code 3, and restarts", False),
        (FIRST, "ends with exit code 4", True),
        (SECOND, "ends with exit code 5", True),
    ]


@pytest.mark.parametrize(
    ("error_code", "znode", "explained"),
    [(0, "~/m", "instance 1 still owns /m"), (0, "/m", "the number of"), (0, "~/n", ""), (-110, "~/m", "")],
)
def test_an_ephemeral_znode_that_was_created_at_the_fault_may_be_an_orphan(error_code, znode, explained):
    run = run_of("exists /m", "create /m ephemeral", reference=TreeReference([tree("~/m")], 1), tree=tree(znode))
    run.history.sessions[1] = Session(FIRST, 0, b"")
    run.history.replied(call := run.history.calls[FIRST][1], 1, error_code, b"\0\0\0\2/m")
    run.triggered(call, S)
    assert (run.ephemerals, run.fault_ns) == ([] if error_code else ["/m"], S)
    assert [message.marked for message in run.history.excerpt(9)] == [False, True]
    assert [text[: len(explained)] for text in run.explain_ephemerals()] == [explained] * bool(explained)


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
    assert [parse_point(one).nth for one in points_of(run_of(*requests), fault="expire")] == numbers


def test_the_first_lead_decides_the_number_of_a_request_and_one_without_a_reply_gets_no_point():
    first, second = run_of("get /a watch", "get /b"), run_of("get /a", "get /a watch", lead=SECOND)
    first.history.calls[FIRST][1].error = None
    assert points_of(second, first, fault="expire") == ["getData#1:before:expire@/a"]
    assert lead_for(parse_point("delete:before:drop"), [second]) == FIRST


@pytest.mark.parametrize(("gap_ms", "pauses_ms"), [(19, [0]), (20, [0, 10]), (69, [0, 30]), (500, [0, 50])])
def test_a_second_pause_begins_halfway_to_the_next_request(gap_ms, pauses_ms):
    run = run_of("get /a", "get /a watch", "set /b")
    run.times_ns = dict(zip(run.times_ns, (S, S, S + gap_ms * MS), strict=True))
    points = map(parse_point, points_of(run, fault="getData#2:after:pause"))
    assert [point.ms for point in points] == pauses_ms


# --- causes


@pytest.mark.parametrize(
    ("point", "requests", "evidence", "fields", "cause"),
    [
        ("setData:after:drop@/n", ["set /n", "set /n -> BadVersion"], STUCK, {}, "BadVersion because of the program's"),
        ("delete:after:drop@/q/*", ["delete /q/1", "delete /q/2"], CHANGED, {}, "it deleted another znode"),
        ("setData:after:drop@/n", ["set /n", "set /n -> NoNode"], STUCK, {}, "lost: it had already taken effect"),
        ("create:after:drop", ["create /m", "create /m"], STUCK, {}, ""),
        ("setData:before:drop", ["set /n", "set /n"], CRASHED, {}, ""),
        ("getData:after:drop", ["get /n", "get /n"], STUCK, {}, ""),
        ("getData:after:drop", ["get /n"], STUCK, {}, ""),
        ("setData:after:drop@/n", ["set /n", "set /other"], STUCK, {}, "setData /n was not retried"),
        ("setData:after:kill_client", ["set /n"], STUCK, {}, "between two steps"),
        ("setData:before:kill_client", ["set /n", "get /n"], STUCK, {}, ""),
        ("setData:before:kill_client", ["set /n", "set /m"], STUCK, {}, "between two steps"),
        ("setData:after:kill_client", ["set /n"], CRASHED, {}, ""),
        ("exists:after:pause_client", ["exists /a"], CHANGED, {}, "as the owner of /lock/* after"),
        ("exists:after:pause_client", ["exists /a"], CHANGED, {"tree": []}, "the expiry deleted /lock/*,"),
        (
            "exists:after:pause_client",
            ["exists /a"],
            CHANGED,
            {"tree": [], "habits": replace(KNOWN, is_finite=True)},
            "fencing",
        ),
        ("exists:after:pause_client", ["exists /a"], STUCK, {}, "the expiry deleted /lock/*,"),
        ("exists:after:pause_client", ["exists /a"], CHANGED, {"ephemerals": []}, ""),
        ("exists:before:expire", ["exists /a"], CHANGED, {}, "the expiry deleted /lock/*,"),
        ("exists:before:expire", ["exists /a"], CRASHED, {}, ""),
        ("exists:before:expire", ["exists /a"], STUCK, {"ephemerals": []}, "sent no request after the expiry"),
        ("exists:before:expire", ["exists /a"], STUCK, {"struck": None}, ""),
    ],
)
def test_each_classic_cause_needs_its_fault_its_requests_and_its_symptom(point, requests, evidence, fields, cause):
    run = run_of(*requests, point=parse_point(point), reference=TreeReference([tree("~/m")], 1))
    usual = {"struck": run.history.calls[FIRST][0], "ephemerals": ["/a", "/b", "/lock/1"], "tree": tree("~/m")}
    found = classic_cause(replace(run, **usual | fields), evidence)
    assert cause in found if cause else found == ""


# --- trees


@pytest.mark.parametrize(
    ("clean", "found", "differences"),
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
def test_what_differs_from_a_single_clean_tree(clean, found, differences):
    reference = TreeReference([tree(*clean)], instances=2, changing={"/beat"})
    assert [text for texts in reference.differences(tree(*found)) for text in texts] == differences


@pytest.mark.parametrize(("value", "unjudged"), [("by 3", []), ("by 4", ["/n"]), ("by 0", ["/n"])])
def test_only_the_number_of_an_instance_may_differ_between_clean_runs(value, unjudged):
    assert TreeReference([tree("/n=by 1"), tree(f"/n={value}")], instances=3).unjudged == unjudged


def test_a_uuid_is_shown_by_its_first_digits():
    assert shortened(f"/lock/{UUID}__lock__0000000003") == "/lock/0f8f..__lock__0000000003"


def test_a_new_run_is_a_clean_one_of_a_single_instance_that_has_shown_nothing():
    run = ZooKeeperRun()
    assert (run.names, run.is_clean, run.has_check, run.is_first_slow, run.is_stuck) == (
        [FIRST],
        True,
        False,
        False,
        False,
    )
    assert (run.reference, run.point, run.struck, run.crash, ZooKeeperCleanRuns().tree) == (None,) * 5
    assert (run.tree, run.ephemerals, run.fault_ns, run.stopped_ns, run.habits.has_ephemerals) == ([], [], 0, 0, True)


@pytest.mark.parametrize(
    ("clean", "found", "differs"),
    [
        ("at 2020-01-01T10:00", "at 2021-02-02T11:00", False),
        ("a1111111111", "a2222222222", True),
        ("1111111111a", "2222222222a", True),
    ],
)
def test_a_timestamp_is_ignored_but_not_the_digits_of_a_hash(clean, found, differs):
    reference = TreeReference([[Znode("/n", clean), Znode("/empty")]], instances=1)
    assert any(reference.differences(tree(f"/n={found}", "/empty"))) is differs


def test_a_uuid_may_be_in_upper_case_and_a_run_without_a_reference_has_no_differences():
    assert pattern("/w/0F8FAD5B-D9CB-469F-A165-70867728950E") == "/w/*"
    assert ZooKeeperRun().differences == ((), (), ())
