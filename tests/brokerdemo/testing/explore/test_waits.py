"""How long a run waits before it feeds more input or ends. The program has 15 s to recover, plus what it needs."""

from dataclasses import replace

import pytest

from brokerdemo.common.durations import NS_PER_MS, NS_PER_S
from brokerdemo.testing.explore.planning.plan import Baseline, GracePeriod, Kind, Plan
from brokerdemo.testing.explore.reports import failure_details
from brokerdemo.testing.explore.state.finishing import needs_comparison
from brokerdemo.testing.explore.state.run_states import Step
from brokerdemo.testing.explore.verdicts.clean_runs import CleanRuns
from tests.brokerdemo.testing.explore.simulated_service import (
    DROPPED,
    KILLED,
    ORDERS,
    REJECTED,
    Service,
    faulty,
    with_baseline,
)

EXPELLED = "OffsetCommit:before:expel"
PAUSES, SLOW = {"pause_ns": 2 * NS_PER_S}, {"pause_ns": 20 * NS_PER_S}
NO_COMMITS = {"commits": False, "commits_each_batch": False, "commits_everything": False}
EVENTS = {
    "feed": lambda service: service.feed_next(),
    "read": lambda service: service.read(0, service.fed),
    "write": lambda service: service.bill(0, commits=False),
    "omit": lambda service: service.bill(0, skip=[1], commits=False),
    "alter": lambda service: service.write("invoices", *(f"void {100_001 + n}" for n in range(12)), key=None),
    "commit": lambda service: service.commit(service.fed),
    "commit-some": lambda service: service.commit(3),
    "strike": lambda service: service.trigger_fault(str(service.run.point), group=service.group),
    "restart": lambda service: (service.exit(1), service.start()),
    "1s": lambda service: setattr(service, "now_ms", service.now_ms + 1000),
    "compare": lambda service: service.compare(),
    "poll": lambda service: service.run.next_step(service.now_ns),
    "retry": lambda service: service.write("invoices", "invoice 100002", error=None),
}


def after(events, point=None, **baseline):
    service = with_baseline(point, triggers=False, **baseline)
    service.group = "billing" if point == EXPELLED else ""
    for event in events.split():
        EVENTS[event](service)
    return service


@pytest.mark.parametrize(
    ("point", "baseline", "events", "seconds"),
    [
        (None, {}, "write commit", 0),
        (None, {}, "write", 35),
        (None, NO_COMMITS, "write", 6),
        (DROPPED, NO_COMMITS | PAUSES, "write", 3.4),
        ("Heartbeat:before:drop", {}, "write commit", 7.5),
        ("Heartbeat:before:drop", {}, "write strike commit", 0),
        (DROPPED, {}, "strike write", 0.4),
        ("Produce:before:kill_broker", {}, "strike 1s write", 0.4),
        (DROPPED, {}, "strike", 7.5),
        ("Produce:after:throttle=3s", {}, "strike 1s write", 2.4),
        ("Produce:after:delay=3s", {}, "strike write", 3.4),
        ("Produce:after:disconnect=1s", {}, "write commit", 0),
        ("Produce:after:disconnect=1s", {}, "strike write commit", 1.4),
        ("Produce:before:NOT_ENOUGH_REPLICAS=4s", {}, "strike 1s write", 3.4),
        ("Produce:before:NOT_ENOUGH_REPLICAS=4s", {}, "strike restart write", 0.4),
    ],
)
def test_the_wait_before_more_input(point, baseline, events, seconds):
    service = after(events, point, **baseline)
    assert service.wait() is Step.FEED
    assert service.waited_ms == pytest.approx(seconds * 1000 + 50, abs=50)


@pytest.mark.parametrize(
    ("point", "baseline", "events", "seconds", "is_stuck"),
    [
        (None, {}, "feed write commit", 0.4, False),
        (None, {}, "feed read commit 1s write", 2, False),
        (None, {}, "feed read commit", 35, False),
        (None, {"startup_ns": 40 * NS_PER_S}, "feed read commit", 35, False),
        (None, {}, "feed write", 35, False),
        (None, NO_COMMITS, "feed write", 6, False),
        (None, {}, "", 60, True),
        (DROPPED, {}, "write", 15, True),
        (DROPPED, {}, "feed", 15, True),
        (DROPPED, {"kind": Kind.BATCH_JOB}, "write commit", 15, True),
        (DROPPED, {"startup_ns": 4 * NS_PER_S}, "strike feed", 21, True),
        ("Produce:before:NOT_ENOUGH_REPLICAS=4s", {}, "strike feed", 15, True),
        ("Produce:before:delay=3s", {}, "strike feed write commit", 3.4, False),
        ("Produce:after:delay=3s", {}, "strike feed write commit", 0, False),
        (DROPPED, {}, "strike feed write commit", 0, False),
        (DROPPED, {}, "strike feed omit commit", 2, False),
        (DROPPED, {}, "strike feed omit retry commit poll 1s retry", 2, False),
        (DROPPED, {}, "strike feed read alter commit", 2, False),
        (DROPPED, {"late_write_ns": NS_PER_S}, "strike feed omit commit", 4, False),
        (DROPPED, NO_COMMITS | PAUSES, "strike feed write", 5.4, False),
        (DROPPED, NO_COMMITS, "strike feed omit", 14.6, False),
        (DROPPED, {"commits_everything": False}, "strike feed omit", 15, True),
        (DROPPED, SLOW, "strike feed write", 2, False),
        (DROPPED, SLOW, "strike feed omit", 45, True),
        (EXPELLED, SLOW, "strike feed write", 45, True),
        (EXPELLED, PAUSES, "strike feed write commit-some", 5.4, False),
        (EXPELLED, {}, "strike feed omit commit-some", 15, True),
        (EXPELLED, {}, "feed write commit-some feed write", 15, True),
    ],
)
def test_the_wait_before_the_end(point, baseline, events, seconds, is_stuck):
    service = after(events, point, **baseline)
    assert service.wait() is Step.END
    assert service.run.is_stuck == is_stuck
    assert service.waited_ms == pytest.approx(seconds * 1000 + 50, abs=60)


@pytest.mark.parametrize(
    ("request_after_restart", "step", "seconds"),
    [
        ({"api": "OffsetFetch", "locked_groups": ["billing"]}, Step.ABORT, 2),
        ({"api": "InitProducerId", "transactional_id": "new"}, Step.ABORT, 8),
        ({"api": "Metadata"}, Step.ABORT, 15),
        ({"api": "InitProducerId", "transactional_id": "old"}, Step.END, 15),
        ({"api": "EndTxn", "transactional_id": "old"}, Step.END, 15),
    ],
)
def test_the_wait_before_an_open_transaction_is_aborted(request_after_restart, step, seconds):
    service = after("strike feed", REJECTED)
    service.ask("AddPartitionsToTxn", transactional_id="old")
    service.exit(1)
    service.start()
    service.ask(**request_after_restart)
    assert service.wait() == step
    assert service.waited_s == seconds


def test_a_program_that_keeps_writing_after_its_last_commit_is_judged_in_the_end():
    service = after("strike feed omit commit", DROPPED)
    began_ms = service.now_ms
    while service.run.next_step(service.now_ns) is Step.WAIT:
        service.now_ms += 1000
        service.write("heartbeats", "alive")
    assert (service.now_ms - began_ms) // 1000 == 35
    assert service.failures() == ["lost"]


@pytest.mark.parametrize(("joins", "seconds"), [(False, 60), (True, 15)])
def test_a_restarted_program_gets_a_minute_for_its_first_request(joins, seconds):
    service = after("strike feed", REJECTED)
    service.exit(1)
    service.start()
    if joins:
        service.step("join")
    assert service.wait() is Step.END
    assert service.waited_s == seconds


def test_a_known_hang_gets_the_whole_time():
    service = faulty("OffsetFetch:before:NOT_COORDINATOR")
    service.software = "librdkafka 2.16"
    service.ask("Metadata")
    service.feed_next()
    assert service.wait() is Step.END
    assert service.waited_s == 15
    assert service.failures() == ["stuck"]
    assert "--within" in failure_details._hang(service.run)


@pytest.mark.parametrize(
    ("events", "seconds", "is_starting"),
    [("", 7, True), ("", 8, False), *((event, 0, False) for event in ("read", "retry", "strike"))],
)
def test_a_program_is_starting_until_it_works_or_has_had_twice_its_usual_time(events, seconds, is_starting):
    service = after(events, KILLED, startup_ns=4 * NS_PER_S)
    assert service.run.is_starting(service.now_ns + seconds * NS_PER_S) is is_starting


@pytest.mark.parametrize(
    ("events", "baseline"),
    [
        ("1s write poll 1s 1s commit poll feed write commit", {"startup_ns": 1000, "pause_ns": 2000}),
        ("read commit poll feed read commit poll 1s write", {"pause_ns": 1000, "late_write_ns": 1000}),
        ("write commit poll feed write", {"commits_everything": False}),
        ("feed write", {"commits": False, "commits_everything": False}),
    ],
)
def test_a_clean_run_shows_the_baseline_of_the_program(events, baseline):
    service = after(events)
    assert service.wait() is Step.END
    learned = service.run.learned(Baseline())
    for name in Baseline.__slots__:
        value = getattr(learned, name)
        expected = baseline.get(name, getattr(Baseline(kind=Kind.SERVICE, input_topics=frozenset({"orders"})), name))
        if name.endswith("_ns"):
            assert value / NS_PER_MS == pytest.approx(expected, abs=20)
        else:
            assert value == expected


def test_a_clean_run_waits_only_once_for_a_commit_that_does_not_come():
    service = after("write")
    service.wait()
    service.feed_next()
    service.bill(6, commits=False)
    assert service.wait() is Step.END
    assert service.waited_s == 6
    assert not service.run.learned(Baseline()).commits_each_batch


def test_what_one_clean_run_has_shown_is_not_forgotten():
    known = Baseline(kind=Kind.SERVICE, runs_alone="a port", commits_each_batch=False, commits_everything=False)
    service = after("feed write commit")
    service.wait()
    assert replace(service.run.learned(known), startup_ns=0, input_topics=frozenset()) == known


@pytest.mark.parametrize(
    ("point", "events", "is_needed"),
    [
        (DROPPED, "strike feed write commit", True),
        (DROPPED, "strike feed write poll 1s", True),
        (DROPPED, "strike feed write poll", False),
        (DROPPED, "strike write commit", False),
        (DROPPED, "strike feed write commit compare", False),
        (DROPPED, "strike feed write compare 1s commit poll", True),
        (DROPPED, "strike feed omit commit compare", True),
        (None, "feed write commit", False),
    ],
)
def test_the_logs_are_read_only_while_a_run_that_may_be_over_lacks_outputs(point, events, is_needed):
    service = after(events, point)
    assert needs_comparison(service.run.kafka, service.now_ns) is is_needed


def test_the_first_part_of_the_input_is_done_with_the_last_progress_before_the_second():
    service = after("write commit poll", DROPPED)
    committed_ns = service.history.progress.advanced_ns
    assert service.run.kafka.input.first_batch_done_ns is None
    for event in ("1s", "feed", "strike"):
        EVENTS[event](service)
    assert service.run.next_batch == range(11, 12)
    service.feed_next()
    assert committed_ns < service.run.kafka.input.first_batch_done_ns < committed_ns + NS_PER_MS


@pytest.mark.parametrize(("begin", "step"), [(None, Step.WAIT), (0, Step.WAIT), (1, Step.END)])
def test_a_single_input_record_may_be_unread_read_or_skipped(begin, step):
    service = Service(CleanRuns(Plan(inputs=ORDERS[:1], partitions=1, within_ns=NS_PER_S)), sample=0)
    if begin is not None:
        service.read(begin, 1)
    assert service.run.next_step(service.now_ns) == step
    assert service.run.kafka.input.is_read == (begin is not None)


def test_the_order_of_a_topic_that_has_no_records_yet_is_not_wrong():
    service = faulty(DROPPED, ordered=True)
    service.compare()
    assert service.run.kafka.output.findings.reordered == []
    assert service.run.kafka.output.compared_ns == service.now_ns


def test_a_write_after_the_logs_were_read_is_not_lost_in_a_later_comparison():
    service = faulty(DROPPED)
    service.compare()
    read_ns = service.run.kafka.output.compared_ns
    service.now_ms += 100
    service.bill(0)
    service.run.compare(service.clean.references, service.now_ns)
    assert service.run.kafka.output.findings.lost  # the logs are out of date
    service.run.compare(service.clean.references, read_ns)
    assert not service.run.kafka.output.findings.gone


@pytest.mark.parametrize(("idle_s", "delay_s"), [(4, 2), (1, 0)])
def test_a_write_after_the_finish_is_a_late_output_unless_the_topic_is_written_until_the_end(idle_s, delay_s):
    service = after("write commit poll")
    grace = service.run.kafka.grace
    grace.period = GracePeriod(always_ns=3 * NS_PER_S)
    grace.begin()
    service.now_ms += 2000
    service.write("audit", "late")
    grace.end(service.now_ns + idle_s * NS_PER_S)
    assert round(grace.output_delay_ns / NS_PER_S) == delay_s
