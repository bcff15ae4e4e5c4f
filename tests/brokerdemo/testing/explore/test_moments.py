"""The moments of a run that depend on the program: its first input, its latest output, and a late request."""

import pytest

from brokerdemo.testing.explore.planning.points import early_commit_points
from brokerdemo.testing.explore.state.run_states import Step
from brokerdemo.testing.judge.known_bugs import hangs_by_chance
from tests.brokerdemo.testing.explore.simulated_service import Service, clean_runs, faulty, healthy
from tests.brokerdemo.testing.judge.clients import Clients


def test_a_run_lasts_until_its_late_request_has_taken_effect():
    service = faulty("Produce:before:delay=3s")
    service.bill(0)
    assert service.wait() is Step.FEED
    service.feed_next()
    service.bill(6)
    assert service.wait() is Step.END
    assert service.waited_s == 3


def test_a_sink_with_its_own_offsets_is_not_awaited_to_commit_and_its_points_precede_the_wait():
    service = Service(healthy(), sample=0)
    service.step("join")
    service.bill(0, commits=False)
    done_ns = service.now_ns
    assert service.wait() is Step.FEED
    assert service.waited_s == 6
    service.feed_next()
    assert service.run.kafka.input.first_batch_done_ns == done_ns + 1


@pytest.mark.parametrize("late_ms", [300, 1])
def test_the_first_point_is_the_write_that_came_longest_after_its_commit(late_ms):
    service = Service(healthy(), sample=0)
    service.join()
    service.bill(0, skip=(1, 2, 3), commits=False)
    service.write("invoices", "invoice 100002", key=None)
    service.commit(6)
    for order in (100_003, 100_004):
        service.now_ms += late_ms
        service.write("invoices", f"invoice {order}", key=None)
    service.compare()
    crashes = early_commit_points(service.history, service.clean.commit_comparisons(service.run))
    assert list(map(str, crashes)) == ["Produce#4:before:kill_client", "Produce#3:before:kill_client"]


def test_an_early_commit_gets_a_crash_even_if_the_outputs_do_not_name_their_inputs():
    def work(service):
        service.feed_next()
        service.read(0, 12)
        for offset in range(12):
            service.commit(8 if offset == 7 else offset)
            service.write("invoices", "done", key=None)
            service.commit(offset + 1)
        service.wait()

    clean = clean_runs(work)
    assert clean.early_commits() == 1
    crashes = early_commit_points(clean.runs[0].kafka.history, clean.commit_comparisons(clean.runs[0]))
    assert list(map(str, crashes)) == ["Produce#8:before:kill_client"]


@pytest.mark.parametrize(
    ("software", "requests", "is_chance"),
    [
        ("kafka-python 3.0.12", "SyncGroup=a SyncGroup=a", True),
        ("kafka-python 3.0.12", "SyncGroup=a OffsetFetch Produce:after:drop SyncGroup=b SyncGroup=b", True),
        ("kafka-python 2.2.0", "SyncGroup=a SyncGroup=a", False),
        ("kafka-python 3.0.12", "SyncGroup=a", False),
        ("kafka-python 3.0.12", "SyncGroup=a SyncGroup=b", False),
        ("kafka-python 3.0.12", "SyncGroup=a OffsetFetch SyncGroup=a", False),
        ("kafka-python 3.0.12", "SyncGroup=a SyncGroup=a Heartbeat", False),
        ("kafka-python 3.0.12", "SyncGroup=a SyncGroup:after:drop SyncGroup=a", False),
    ],
)
def test_only_a_silent_rejoin_of_kafka_python_is_a_hang_by_chance(software, requests, is_chance):
    clients = Clients()
    clients.software = software
    for api, _, member in (request.partition("=") for request in requests.split()):
        clients.trigger_fault(api) if ":" in api else clients.ask(api, member=member)
    assert hangs_by_chance(clients.history) is is_chance
