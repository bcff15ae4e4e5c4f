"""How the baseline that a simulated service shows in its clean runs affects the runs with a fault."""

import pytest

from brokerdemo.testing.explore.state.run_states import Step
from tests.brokerdemo.testing.explore.simulated_service import DROPPED, REJECTED, Service, clean_runs, faulty, slow


def test_a_commit_at_sigterm_does_not_make_later_runs_wait_for_one():
    def commits_when_stopped(service):
        service.work(commits=False)
        service.commit(12)

    service = faulty(DROPPED, clean_runs(commits_when_stopped))
    commits_when_stopped(service)
    assert service.failures() == "passed"


@pytest.mark.parametrize(("work", "step"), [(slow, Step.TERMINATE), (Service.work, Step.FEED)])
def test_only_a_service_that_commits_rarely_is_stopped_after_a_rejected_write(work, step):
    service = faulty(REJECTED, clean_runs(work))
    service.read(0, service.fed)
    assert service.wait() is step


@pytest.mark.parametrize(
    ("topics", "doubt"),
    [
        (["invoices"], "no clean run wrote to invoices; name each output with --writes"),
        (["invoices", "stage"], ""),
        (["invoices.dlq"], ""),
        (["invoices.dlq", "invoices"], "no clean run wrote to invoices, invoices.dlq; name each output with --writes"),
    ],
)
def test_another_topic_is_no_substitute_for_the_declared_outputs(topics, doubt):
    assert clean_runs(lambda service: service.work(topic="stage"), topics=topics).doubt == doubt


@pytest.mark.parametrize(
    ("plan", "doubt"),
    [
        ({"writes": ["invoices"]}, ""),
        ({"writes": ["invoices"], "answers_each_input": True}, "1 input got no output in invoices"),
        ({"writes": ["invoices", "audit"]}, "no clean run wrote to audit"),
    ],
)
def test_the_clean_runs_must_fill_the_named_outputs(plan, doubt):
    clean = clean_runs(lambda service: service.work(skip=[3]), **plan)
    assert clean.doubt.partition(",")[0] == doubt
