"""Input arrives just before the periodic commit at which a program is killed."""

from dataclasses import replace

import pytest

from brokerdemo.common.durations import NS_PER_MS, NS_PER_S
from brokerdemo.kafka.request_faults import Point
from brokerdemo.testing.explore.planning.plan import Kind
from brokerdemo.testing.explore.planning.points import points_of
from brokerdemo.testing.explore.state.run_states import Step
from brokerdemo.testing.explore.verdicts.confirmation import point_to_confirm
from brokerdemo.testing.explore.verdicts.evidence import evidence_of, is_void
from tests.brokerdemo.testing.explore.simulated_service import Service, clean_runs, healthy

KILL = "OffsetCommit#2:after:kill_client=1ms"


def commit_after_5_s(service, begin):
    service.bill(begin, commits=False)
    service.run.next_step(service.now_ns)
    service.now_ms += 5000 - 3
    service.commit(service.fed)


def work_on_a_timer(service):
    begin = 0
    while True:
        commit_after_5_s(service, begin)
        begin = service.fed
        if service.wait() is Step.END:
            return
        service.feed_next()


@pytest.fixture(scope="module")
def on_timer():
    return clean_runs(work_on_a_timer)


def test_only_a_program_that_commits_on_a_timer_has_an_interval_and_the_point(on_timer):
    assert round(on_timer.baseline.commit_interval_ns / NS_PER_S, 1) == 5
    assert healthy().baseline.commit_interval_ns == 0
    kafka = on_timer.runs[0].kafka
    assert Point.parse(KILL) in points_of(
        kafka.history, until_ns=kafka.input.first_batch_done_ns, commits_on_timer=True
    )


def test_single_records_arrive_ever_closer_to_the_commit_and_the_last_one_follows_the_kill(on_timer):
    service = Service(on_timer, KILL)
    service.join()
    commit_after_5_s(service, 0)
    due_ms = service.now_ms - 1 + on_timer.baseline.commit_interval_ns // NS_PER_MS
    leads_ms = {}
    while service.now_ms < due_ms:
        if service.run.next_step(service.now_ns) is Step.FEED:
            leads_ms[service.fed + 1] = due_ms - service.now_ms
            service.feed_next()
        service.now_ms += 1
    assert leads_ms == {7: 400, 8: 200, 9: 100, 10: 50, 11: 25}
    assert service.fed == 11


def test_a_batch_job_still_gets_all_input_before_it_starts(on_timer):
    job = replace(on_timer, baseline=replace(on_timer.baseline, kind=Kind.BATCH_JOB))
    assert Service(job, KILL).fed == 12


@pytest.mark.parametrize(("fetched_ms_before", "has_missed"), [(100, False), (1000, True)])
def test_a_run_in_which_no_input_was_fetched_just_before_the_commit_is_void(on_timer, fetched_ms_before, has_missed):
    service = Service(on_timer, KILL)
    service.join()
    service.bill(0)
    service.now_ms += fetched_ms_before
    service.trigger_fault(KILL)
    assert is_void(service.run) is has_missed


def test_a_failure_is_not_reproduced_at_the_first_commit_which_cannot_be_predicted(on_timer):
    point = Point.parse(KILL)
    evidence = evidence_of(on_timer.new_run(point), is_compared=True)
    assert point_to_confirm(point, evidence, [], is_named=False) == point
