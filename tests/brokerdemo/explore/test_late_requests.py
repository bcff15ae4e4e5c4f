"""A request that takes effect after its client has timed out and retried."""

from brokerdemo.explore.process_faults import Step
from tests.brokerdemo.explore.test_run import faulty


def test_a_run_lasts_until_its_late_request_has_taken_effect():
    service = faulty("Produce:before:delay=3s")
    service.bill(0)
    assert service.wait() is Step.FEED
    service.feed_next()
    service.bill(6)
    assert (service.wait(), service.waited_s) == (Step.END, 3)
