"""The faults that take several steps: SIGTERM, a second instance, a pause, and errors that are held back."""

import signal
from dataclasses import replace

import pytest

from brokerdemo.common.durations import NS_PER_S
from brokerdemo.testing.explore.planning.plan import Baseline, Kind
from brokerdemo.testing.explore.state.run_states import Step
from brokerdemo.testing.judge.matching import TopicRecord
from tests.brokerdemo.testing.explore.simulated_service import (
    KILLED,
    Service,
    clean_runs,
    faulty,
    healthy,
    restart,
    with_baseline,
)
from tests.tables import case, cases

STOPPED, PAUSED, JOINED = (
    "Produce:before:stop_client",
    "Produce:before:pause_client",
    "Heartbeat:before:second_instance",
)


def steps(service, count):
    """Carry out the next steps, and return each with the seconds that the run waited before it."""
    taken = []
    for _ in range(count):
        began_ms, step = service.now_ms, service.wait()
        taken.append(f"{step.name} {(service.now_ms - began_ms) / 1000:g}".removesuffix(" 0"))
        if step is Step.FEED:
            service.feed_next()
    return ", ".join(taken)


def with_second_instance(point):
    """Return a service whose second instance has just joined the group."""
    service = faulty(point)
    while service.wait() is not Step.START_SECOND:
        pass
    service.now_ms += 1
    service.step("join", member="m2")
    return service


@pytest.mark.parametrize(
    ("point", "ordered", "expected"),
    [
        ("Produce:before:kill_client", False, "KILL 0.3"),
        (STOPPED, False, "TERMINATE, RELEASE 1.5, KILL 15.1"),
        ("Produce:before:hold", False, "FEED, RELEASE 1.1"),
        ("Heartbeat:before:REBALANCE_IN_PROGRESS", False, "FEED, RELEASE 1.1"),
        ("Produce:before:NOT_ENOUGH_REPLICAS", True, "FEED, RELEASE 1.1"),
        ("Produce:before:NOT_ENOUGH_REPLICAS", False, "FEED 7.6"),
        ("Produce:after:REQUEST_TIMED_OUT", True, "FEED 7.6"),
        ("Produce:before:MESSAGE_TOO_LARGE", True, "FEED 7.6"),
        ("Produce:before:drop", True, "FEED 7.6"),
        ("Heartbeat:before:NOT_COORDINATOR", True, "FEED 7.6"),
        (JOINED, False, "START_SECOND, FEED 60, RELEASE 1.1, FEED, STOP_SECOND"),
    ],
)
def test_no_step_waits_for_ever_for_a_silent_program(point, ordered, expected):
    assert steps(faulty(point, ordered=ordered), expected.count(",") + 1) == expected


@pytest.mark.parametrize(
    ("point", "expected"),
    [
        ("Produce:before:MESSAGE_TOO_LARGE", "TERMINATE 1, RELEASE, KILL 45"),
        ("Produce:before:MESSAGE_TOO_LARGE=4s", "FEED 26.6"),
        ("Produce:before:drop", "FEED 22.6"),
        ("OffsetCommit:before:GROUP_AUTHORIZATION_FAILED", "FEED 22.6"),
    ],
)
def test_a_service_that_commits_rarely_is_stopped_only_after_a_write_was_rejected_for_good(point, expected):
    assert steps(with_baseline(point, pause_ns=20 * NS_PER_S), expected.count(",") + 1) == expected


def test_the_delay_of_a_kill_counts_from_its_request():
    service = faulty("Produce:before:kill_client=2s")
    service.now_ms += 1500
    assert steps(service, 1) == "KILL 0.5"


def test_a_held_request_is_released_once_new_input_was_fetched_and_more_input_follows():
    service = faulty("Produce:before:hold")
    assert service.wait() is Step.FEED
    assert service.run.next_batch == range(6, 9)
    assert service.run.fault.second_members == {}
    service.feed_next()
    service.read(0, 9)
    assert steps(service, 2) == "RELEASE 0.1, FEED 0.5"
    assert service.fed == 12


@pytest.mark.parametrize("code", [0, 1, -signal.SIGKILL, -signal.SIGTERM])
@pytest.mark.parametrize(("skip", "verdict"), [((), "passed"), ([5], ["lost"])])
def test_any_exit_after_sigterm_is_allowed_but_a_dropped_buffer_is_not(skip, verdict, code):
    service = faulty(STOPPED)
    assert service.wait() is Step.TERMINATE
    service.bill(0, skip=skip)
    assert service.run.next_step(service.now_ns) is Step.WAIT
    assert service.exit(code) is Step.START
    restart(service, 6)
    assert service.run.next_batch == range(6, 12)
    service.feed_next()
    service.work(6)
    assert service.failures() == verdict
    assert service.run.crashes == []
    ending = "killed with SIGKILL" if code == -signal.SIGKILL else f"ends with exit code {code}"
    assert [note for _, note in service.run.notes] == ["its process group gets SIGTERM", ending, "started again"]


@pytest.mark.parametrize(("commits", "expected"), [(True, "FEED"), (False, "FEED 3.5")])
def test_a_second_instance_is_stopped_once_the_group_has_rebalanced_and_worked(commits, expected):
    service = with_second_instance(JOINED)
    service.run.kafka.baseline = replace(service.run.baseline, pause_ns=2 * NS_PER_S)
    assert steps(service, 2) == "FEED, RELEASE 1.1"
    service.bill(0, commits=commits)
    service.now_ms += 1000
    assert service.run.next_step(service.now_ns) is Step.WAIT, "no partitions were assigned yet"
    service.now_ms += 1
    service.step("assigned", member="m2")
    assert steps(service, 1) == expected
    assert list(service.run.fault.second_members) == ["m2"]
    service.bill(8)
    assert steps(service, 1) == "STOP_SECOND"
    assert service.fed == 10
    service.work()
    assert service.failures() == "passed"


@pytest.mark.parametrize("point", [JOINED, PAUSED])
@pytest.mark.parametrize(("heartbeat_s", "waited_s"), [(5, 2), (None, 17)])
def test_a_run_does_not_end_before_the_first_instance_knows_that_the_second_has_left(point, heartbeat_s, waited_s):
    service = with_second_instance(point)
    service.step("assigned", member="m2")
    while (step := service.wait()) is not Step.STOP_SECOND:
        if step is Step.FEED:
            service.feed_next()
        service.bill(0)
    assert service.wait() is Step.FEED
    service.feed_next()
    service.now_ms += 1
    service.bill(0, 11)
    service.bill(11, commits=False)  # as far as the requests show, nothing is left to read or to write
    if heartbeat_s:
        for _ in range(10 * heartbeat_s):
            service.compare()
            assert service.run.next_step(service.now_ns) is Step.WAIT
            service.now_ms += 100
        service.step("heartbeat")
    assert service.wait() is Step.END
    assert service.waited_s == waited_s


def test_a_second_instance_that_gets_no_partitions_is_stopped_in_the_end():
    service = with_second_instance(JOINED)
    service.bill(0, 8, commits=False)
    assert steps(service, 4) == "FEED, RELEASE 0.1, FEED 30.2, STOP_SECOND 15.1"


def test_a_join_that_waits_for_the_held_member_shows_that_the_second_instance_has_started():
    service = faulty(JOINED)
    service.ask("JoinGroup")
    service.ask("JoinGroup")
    service.now_ms += 1000
    assert service.wait() is Step.START_SECOND
    service.ask("JoinGroup", asked_ns=0, session_timeout_ms=6000)
    assert steps(service, 1) == "FEED 0.1"
    assert service.run.fault.skipped == ""


@cases(
    case("at work", verdict=["crashed"]),
    case("its port is in use", lacks_port=True, verdict="not judged"),
    case("before its assignment", is_assigned=False, verdict="not judged"),
    case("beside a paused instance", point=PAUSED, verdict="passed"),
    point=JOINED,
    is_assigned=True,
    lacks_port=False,
)
def test_a_second_instance_that_exits_has_crashed_only_if_it_could_work(point, is_assigned, lacks_port, verdict):
    service = with_second_instance(point)
    if is_assigned:
        service.step("assigned", member="m2")
    service.run.fault.second_ended(1, "starting\nno\nKeyError", lacks_port=lacks_port)
    service.feed_next()
    service.bill(0)
    assert service.failures() != "passed", "input is left"
    while service.wait() is not Step.STOP_SECOND:
        pass
    service.feed_next()
    service.work()
    assert service.failures() == verdict
    assert service.run.fault.skipped.endswith("exit code 1: KeyError") is (verdict == "not judged")


@pytest.mark.parametrize(
    ("duration", "act", "waited"),
    [
        ("", lambda service: service.bill(0), ""),
        ("", lambda service: service.ask("OffsetFetch", locked_groups=["billing"]), ""),
        ("", lambda service: service.run.fault.second_ended(1, "", lacks_port=True), ""),
        ("", lambda service: service.ask("OffsetFetch"), " 15.1"),
        ("=5s", lambda service: service.bill(0), " 3"),
    ],
)
def test_a_paused_program_resumes_when_the_second_instance_has_done_what_it_can(duration, act, waited):
    service = faulty(PAUSED + duration)
    service.ask("OffsetFetch", locked_groups=["billing"])
    assert steps(service, 2) == "PAUSE, START_SECOND"
    service.now_ms += 2000
    service.step("join", member="m2")
    assert steps(service, 1) == "FEED"
    act(service)
    assert steps(service, 3) == f"RESUME{waited}, RELEASE, STOP_SECOND 1"


@pytest.mark.parametrize("point", [PAUSED, JOINED])
def test_a_program_with_a_fixed_transactional_id_gets_no_second_instance_and_no_pass(point):
    def work(service):
        service.ask("InitProducerId", transactional_id="billing")
        service.work()

    service = faulty(point, clean_runs(work))
    assert steps(service, 2) == "FEED, RELEASE 1.1"
    service.work()
    assert service.failures() == "not judged"
    assert service.run.fault.skipped == "every instance uses transactional.id=billing"


def test_a_second_instance_that_never_joins_proves_nothing():
    service = faulty(JOINED)
    steps(service, 5)
    service.work()
    assert service.failures() == "not judged"


@pytest.mark.parametrize(("records", "fed", "share"), [(40, 20, range(20, 25)), (12, 10, range(10, 11))])
def test_a_second_instance_gets_a_quarter_of_the_later_input_but_never_the_last_record(records, fed, share):
    service = faulty(JOINED)
    service.run.kafka.plan = replace(service.run.plan, inputs=[TopicRecord("orders", 0, at) for at in range(records)])
    service.run.kafka.fed(range(fed), service.now_ns)
    assert service.wait() is Step.START_SECOND
    assert service.run.next_batch == share


def test_a_held_request_waits_until_the_program_has_been_handed_the_new_input():
    service = faulty("Heartbeat:before:REBALANCE_IN_PROGRESS")
    assert service.wait() is Step.FEED
    service.read(0, 12)
    steps_at = [service.run.next_step(service.now_ns + ms * NS_PER_S // 1000) for ms in (0, 90, 110)]
    assert steps_at == [Step.WAIT, Step.WAIT, Step.RELEASE]


@pytest.mark.parametrize(("pause_ms", "step"), [(9_500, Step.FEED), (10_500, Step.TERMINATE)])
def test_a_rejected_write_stops_a_program_that_commits_less_often_than_every_ten_seconds(pause_ms, step):
    service = with_baseline("Produce:before:MESSAGE_TOO_LARGE", pause_ns=pause_ms * NS_PER_S // 1000)
    assert service.wait() is step


def with_two_instances(point):
    service = Service(
        replace(healthy(), plan=replace(healthy().plan, instances=2), baseline=Baseline(kind=Kind.BATCH_JOB)), point
    )
    service.join()
    return service


def test_an_instance_that_finishes_before_it_is_killed_is_restarted():
    service = with_two_instances(KILLED)
    service.trigger_fault(KILLED)
    assert service.exit(0) is Step.START


def test_the_request_of_another_instance_is_released_if_there_is_nothing_left_to_kill():
    service = with_two_instances(KILLED)
    service.exit(0)
    service.trigger_fault(KILLED)
    assert steps(service, 2) == "KILL 0.3, RELEASE"
    assert service.run.fault.skipped
