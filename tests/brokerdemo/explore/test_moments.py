"""The moments of a run that depend on the program: its first input, its latest output, and a late request."""

import pytest

from brokerdemo.explore.points import points_of
from brokerdemo.explore.process_faults import Step
from tests.brokerdemo.explore.test_run import Service, faulty, healthy


def test_a_run_lasts_until_its_late_request_has_taken_effect():
    service = faulty("Produce:before:delay=3s")
    service.bill(0)
    assert service.wait() is Step.FEED
    service.feed_next()
    service.bill(6)
    assert (service.wait(), service.waited_s) == (Step.END, 3)


def test_a_sink_with_its_own_offsets_is_not_awaited_to_commit_and_its_points_precede_the_wait():
    service = Service(healthy(), sample=0)
    service.step("join")
    service.bill(0, commits=False)
    done_ns = service.now_ns
    assert (service.wait(), service.waited_s) == (Step.FEED, 6)
    service.feed_next()
    assert service.run.first_part_done_ns == done_ns + 1


@pytest.mark.parametrize(
    ("late_ms", "first"), [(300, "Produce#4:before:kill_client"), (10, "Produce#2:before:kill_client")]
)
def test_the_first_point_is_the_write_that_came_longest_after_its_commit(late_ms, first):
    service = Service(healthy(), sample=0)
    service.join()
    service.bill(0, skip=(1, 2, 3), commits=False)
    service.write("invoices", "invoice 100002", key=None)
    service.commit(6)
    for order in (100_003, 100_004):
        service.now_ms += late_ms
        service.write("invoices", f"invoice {order}", key=None)
    service.compare()
    assert str(points_of(service.history, comparisons=service.run.findings.comparisons)[0]) == first
