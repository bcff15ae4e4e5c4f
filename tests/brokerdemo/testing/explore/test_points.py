"""The fault points that are derived from the requests of a clean run."""

import pytest

from brokerdemo.common.durations import NS_PER_S
from brokerdemo.testing.explore.planning.points import early_commit_points, left_out_hang, points_of
from tests.brokerdemo.testing.judge.clients import Clients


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


@pytest.mark.parametrize(
    ("interval_ms", "holds_ms"),
    [(100, [6000]), (200, [1000, 6000]), (417, [1500, 6000]), (4500, [6000]), (5000, [6500]), (30_000, [10_000])],
)
def test_a_write_is_held_until_a_periodic_commit_or_a_timeout_has_overtaken_it(clients, interval_ms, holds_ms):
    clients.write("invoices", "a")
    clients.now_ms += interval_ms - 2
    clients.commit(1)
    kills = [point for point in points_of(clients.history) if str(point).startswith("Produce#1:before:kill_client")]
    assert [point.ms for point in kills if point.ms] == holds_ms


def test_each_output_topic_gets_its_own_points(clients):
    clients.write("invoices", "a")
    clients.write("audit", "a")
    assert {point.topic for point in points_of(clients.history)} == {"invoices", "audit"}
    assert {point.topic for point in points_of(clients.history, by_topic=False)} == {""}


def test_a_fault_comes_before_the_last_batch_of_the_input(clients):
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


def service(clients, join="JoinGroup", acks=-1, commits=("OffsetCommit",), transactional_id="", member=""):
    """Play three rounds of a service, and return the time at which the last input was fed."""
    clients.ask(join, step="join", group="billing", member="m1")
    for api in ("InitProducerId", "OffsetFetch"):
        clients.ask(api, transactional_id=transactional_id)
    for offset in range(3):
        clients.ask("Heartbeat" if join == "JoinGroup" else join)
        clients.now_ms += 1
        until_ns = clients.now_ns
        clients.read(offset, offset + 1)
        clients.write("invoices", offset, acks=acks, transactional_id=transactional_id)
        for api in commits:
            clients.ask(api, transactional_id=transactional_id, member=member)
    return until_ns


TRANSACTIONAL = {"commits": ("TxnOffsetCommit", "EndTxn"), "transactional_id": "billing"}
AT_EVERY_WRITE = "before:kill_client after:kill_client before:drop after:drop after:kill_broker after:delay=2500ms"


@pytest.mark.parametrize(
    ("program", "request_name", "tried", "left_out"),
    [
        ({}, "Produce#2", f"{AT_EVERY_WRITE} before:delay=2500ms after:disconnect after:kill_leader_ahead", ""),
        ({}, "Produce#2", "before:stop_client before:pause_client before:kill_client=6s after:REQUEST_TIMED_OUT", ""),
        ({}, "Produce#2", "before:TOPIC_AUTHORIZATION_FAILED before:UNKNOWN_TOPIC_OR_PARTITION", ""),
        ({}, "Produce#2", "before:MESSAGE_TOO_LARGE=4s before:NOT_ENOUGH_REPLICAS=4s", ""),
        ({"acks": 1}, "Produce#2", "before:NOT_LEADER_OR_FOLLOWER=4s", "before:NOT_ENOUGH_REPLICAS=4s"),
        ({}, "Produce#1", "before:kill_client", "after:kill_client"),
        ({}, "OffsetCommit#2", f"{AT_EVERY_WRITE} before:delay=2500ms after:disconnect before:expel", ""),
        ({}, "OffsetCommit#2", "before:COORDINATOR_LOAD_IN_PROGRESS=4s", "before:UNKNOWN_TOPIC_OR_PARTITION"),
        ({}, "OffsetCommit#2", "before:REBALANCE_IN_PROGRESS", ""),
        ({"join": "ConsumerGroupHeartbeat"}, "OffsetCommit#2", "before:NOT_COORDINATOR", "before:ILLEGAL_GENERATION"),
        ({}, "OffsetCommit#1", "after:kill_client after:kill_client=1ms", "before:kill_client"),
        (TRANSACTIONAL, "TxnOffsetCommit#2", f"{AT_EVERY_WRITE} before:expel", "before:delay=2500ms after:disconnect"),
        (TRANSACTIONAL, "TxnOffsetCommit#2", "before:NOT_COORDINATOR", "before:ILLEGAL_GENERATION"),
        ({**TRANSACTIONAL, "member": "m1"}, "TxnOffsetCommit#2", "before:ILLEGAL_GENERATION", ""),
        (TRANSACTIONAL, "EndTxn#2", f"{AT_EVERY_WRITE} before:expire", ""),
        (TRANSACTIONAL, "InitProducerId#1", "before:NOT_COORDINATOR", "before:CONCURRENT_TRANSACTIONS"),
        ({}, "InitProducerId#1", "after:drop before:COORDINATOR_LOAD_IN_PROGRESS", "before:NOT_COORDINATOR"),
        ({}, "JoinGroup#1", "after:drop", ""),
        ({}, "Fetch#1", "after:drop after:pause_client before:NOT_LEADER_OR_FOLLOWER before:FENCED_LEADER_EPOCH", ""),
        ({}, "Fetch#2", "before:stop_client before:kill_client=50ms", ""),
        ({}, "Fetch#3", "before:kill_client=7s", ""),
        ({}, "Heartbeat#4", "before:second_instance before:REBALANCE_IN_PROGRESS", ""),
        ({"join": "ConsumerGroupHeartbeat"}, "ConsumerGroupHeartbeat#5", "before:second_instance", ""),
    ],
)
def test_the_faults_that_a_service_meets_at_each_request(clients, program, request_name, tried, left_out):
    until_ns = service(clients, **program)
    derived = points(clients, until_ns=until_ns, is_service=True, may_run_twice=True, pause_ns=5 * NS_PER_S)
    faults = {point.removeprefix(f"{request_name}:") for point in derived}
    assert set(tried.split()) - faults == set()
    assert set(left_out.split()) & faults == set()


@pytest.mark.parametrize(
    ("options", "has_group", "kinds"),
    [
        ({"may_run_twice": True}, True, ""),
        ({"is_service": True}, True, "stop_client disconnect Heartbeat"),
        ({"is_service": True, "may_run_twice": True}, False, "stop_client disconnect"),
    ],
)
def test_signals_need_a_service_and_a_second_instance_needs_a_group(clients, options, has_group, kinds):
    service(clients) if has_group else clients.write("invoices", "a")
    derived = " ".join(points(clients, **options))
    special = ("stop_client", "disconnect", "Heartbeat", "pause_client", "second_instance")
    assert [kind for kind in special if kind in derived] == kinds.split()


def test_a_crash_and_a_lost_response_are_tried_first_and_heartbeats_need_not_have_been_seen(clients):
    clients.ask("JoinGroup")
    clients.write("invoices", "a")
    derived = points(clients, is_service=True)
    assert derived[:2] == ["Produce#1:before:kill_client", "Produce#1:after:drop"]
    assert "Heartbeat#1:before:REBALANCE_IN_PROGRESS" in derived


@pytest.mark.parametrize(
    ("early_ms", "numbers"),
    [((60, 90, 60), [2]), ((None, 0, None), [2]), ((0, None, 5), [3, 1]), ((None, None, None), [])],
)
def test_a_write_after_its_commit_gets_a_crash_that_counts_the_requests_of_its_topic(clients, early_ms, numbers):
    clients.expect()
    clients.feed(100, 101, 102)
    clients.join()
    clients.read(0, 3)
    clients.write("audit", "a")
    for number, gap_ms in enumerate(early_ms):
        if gap_ms is not None:
            clients.commit(number + 1, took_ms=gap_ms)
        clients.write("invoices", f"invoice {100 + number}")
        clients.commit(number + 1)
    crashes = early_commit_points(clients.history, clients.findings().comparisons)
    assert list(map(str, crashes)) == [f"Produce#{number}:before:kill_client@invoices" for number in numbers]


def test_each_topic_counts_its_own_requests_and_commits_have_no_topic(clients):
    service(clients)
    clients.write("audit", "a")
    drops = [point for point in points(clients) if "before:drop" in point]
    assert drops == ["Produce#1:before:drop@audit", "Produce#2:before:drop@invoices", "OffsetCommit#2:before:drop"]


def test_a_point_at_the_first_fetch_passes_over_a_response_that_only_names_a_follower(clients):
    clients.ask("Fetch", fetched=[{"topic": "orders", "partition": 0, "offset": 0, "read_replica": 2}])
    clients.read(0, 3)
    assert [point for point in points(clients) if point.endswith(":after:drop")] == ["Fetch#2:after:drop"]


@pytest.mark.parametrize(("software", "is_tried"), [("librdkafka 2.16", False), ("librdkafka 2.17", True), ("", True)])
def test_a_point_at_which_the_library_always_hangs_is_left_out_and_named(clients, software, is_tried):
    clients.software = software
    clients.join()
    point = "OffsetFetch#1:before:NOT_COORDINATOR"
    assert (point in points(clients)) is is_tried
    assert left_out_hang(clients.history).startswith(point) is not is_tried
