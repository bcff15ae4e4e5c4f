"""The fault points that are derived from the requests of a clean run."""

import pytest

from brokerdemo.explore.points import points_of
from tests.brokerdemo.judge.clients import Clients


@pytest.fixture
def clients():
    return Clients()


def points(clients, **options):
    return [str(point) for point in points_of(clients.history, **options)]


def test_a_producer_with_acks_1_first_meets_the_fault_that_loses_its_records(clients):
    for value in "abc":
        clients.write("invoices", value, acks=1)
    weak = points(clients)
    assert weak[0] == "Produce#2:after:kill_leader_ahead"
    assert not [point for point in weak if "REQUEST_TIMED_OUT" in point or not point.startswith("Produce")]


def test_a_write_is_held_until_a_periodic_commit_has_overtaken_it(clients):
    clients.write("invoices", "a")
    clients.now_ms += 4998
    clients.commit(1)
    assert "Produce#1:before:kill_client=6500ms" in points(clients)


def test_each_output_topic_gets_its_own_points(clients):
    clients.write("invoices", "a")
    clients.write("audit", "a")
    assert {point.topic for point in points_of(clients.history)} == {"invoices", "audit"}
    assert {point.topic for point in points_of(clients.history, by_topic=False)} == {""}


def test_a_fault_comes_before_the_last_instalment_of_the_input(clients):
    clients.commit(1)
    until_ns = clients.now_ns
    clients.commit(2)
    clients.commit(3)
    assert "OffsetCommit#1:before:expel" in points(clients, until_ns=until_ns)
    assert "OffsetCommit#2:before:expel" in points(clients, until_ns=clients.now_ns)


def test_the_lost_join_response_is_not_the_one_that_only_assigns_a_member_id(clients):
    clients.ask("JoinGroup", error=79)
    clients.ask("JoinGroup")
    assert "JoinGroup#2:after:drop" in points(clients)


def test_a_sink_that_neither_writes_nor_commits_is_crashed_too(clients):
    clients.read(0, 1)
    assert [point for point in points(clients) if "kill_client" in point]
