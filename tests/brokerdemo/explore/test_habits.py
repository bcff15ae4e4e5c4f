"""What the clean runs of a simulated service must not be taken to show."""

import pytest

from tests.brokerdemo.explore.test_run import DROPPED, clean_runs, faulty


def test_a_commit_at_sigterm_does_not_make_later_runs_wait_for_one():
    def commits_when_stopped(service):
        service.work(commits=False)
        service.commit(12)

    service = faulty(DROPPED, clean_runs(commits_when_stopped))
    commits_when_stopped(service)
    assert service.failures() == "passed"


@pytest.mark.parametrize(
    ("topics", "doubt"),
    [
        (["invoices"], "no clean run wrote to invoices"),
        (["invoices", "stage"], ""),
        (["invoices.dlq"], ""),
    ],
)
def test_another_topic_is_no_substitute_for_the_declared_outputs(topics, doubt):
    assert clean_runs(lambda service: service.work(topic="stage"), topics=topics).doubt == doubt
