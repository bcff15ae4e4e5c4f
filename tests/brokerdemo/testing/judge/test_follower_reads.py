"""The judge's view of consumers that fetch from followers."""

import pytest

from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.testing.judge.advice_on_waits import on_wait
from brokerdemo.testing.judge.waits import Wait
from tests.brokerdemo.testing.judge.clients import Clients

ORDERS = TopicPartition("orders", 0)
LEADER, FOLLOWER = 1, 2


def fetch(clients, group, broker, offset, **result):
    fetched = {"topic": "orders", "partition": 0, "offset": offset, "is_from_follower": broker != LEADER, **result}
    clients.ask("Fetch", broker=broker, connection=f"{group} {broker}", fetched=[fetched])


def test_a_group_is_followed_to_its_read_replica_while_another_group_starts():
    clients = Clients()
    clients.feed(1, 2, 3)
    clients.join("billing", 0)
    clients.join("audit", 0)
    for group, end in (("billing", 3), ("audit", 1)):
        fetch(clients, group, LEADER, 0, read_replica=FOLLOWER)
        fetch(clients, group, FOLLOWER, 0, next_offset=end)
    assert {name: group.cursors[ORDERS].end for name, group in clients.history.reads.groups.items()} == {
        "billing": 3,
        "audit": 1,
    }


@pytest.mark.parametrize("broker", [LEADER, FOLLOWER])
def test_only_the_leader_shows_that_an_offset_is_out_of_range(broker):
    clients = Clients()
    fetch(clients, "billing", broker, 5, error=ErrorCode.OFFSET_OUT_OF_RANGE)
    assert (ORDERS in clients.history.reads.out_of_range) is (broker == LEADER)


@pytest.mark.parametrize(
    ("failed", "stays_ms", "is_blamed"), [(FOLLOWER, 5000, True), (FOLLOWER, 0, False), (3, 5000, False)]
)
def test_a_wait_is_blamed_on_a_failed_follower_with_which_the_consumer_has_stayed(failed, stays_ms, is_blamed):
    clients = Clients()
    fetch(clients, "billing", FOLLOWER, 0)
    begin_ns = clients.now_ns
    events = [{"event": "fault_injected", "fault": "f1", "kind": "pause", "broker": failed, "t_ns": begin_ns}]
    clients.now_ms += stays_ms
    fetch(clients, "billing", LEADER, 0)
    clients.now_ms += 5000
    advice = on_wait(Wait("read", ORDERS, begin_ns, clients.now_ns, client_id="app"), clients.history, events)
    assert ("broker 2, and stayed with it for 5.0 s" in str(advice)) is is_blamed
