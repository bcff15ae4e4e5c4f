"""A member serves clients only while it leads or follows, however many role changes one turn of its loop brings."""

import pytest

from coordination.server.ensemble_member import MemberPipeline
from coordination.wire.records import ConnectRequest
from coordination.wire.replies import frame
from tests.coordination.processors.conftest import Machine
from tests.coordination.zab.scripted_peers import TO_LEADER, elect, join, looking, synchronise


def deliver(peer, machine):
    member_pipeline = MemberPipeline(peer, machine.pipeline)
    for delivery in peer.output.take().deliver:
        member_pipeline.deliver(delivery)


def lead_and_lose_the_quorum(peer):
    elect(peer)
    join(peer, 2, connection=2)
    assert peer.serves
    peer.disconnected(2)


def follow_and_lose_the_leader(peer):
    synchronise(peer, leader=2)
    peer.disconnected(TO_LEADER)


@pytest.mark.parametrize("turn", [lead_and_lose_the_quorum, follow_and_lose_the_leader])
def test_a_role_that_begins_and_ends_in_one_turn_serves_no_client(turn):
    peer, machine = looking(3), Machine()
    machine.pipeline.ensemble.stop_serving()
    turn(peer)
    deliver(peer, machine)
    assert machine.client().connection.closing
    assert machine.log == []


def test_read_only_clients_stay_connected_when_an_attempt_to_lead_fails():
    peer, machine = looking(3), Machine()
    machine.pipeline.ensemble.serve_read_only()
    connection = machine.pipeline.opened(1, "127.0.0.1")
    machine.pipeline.receive(connection, frame(ConnectRequest(0, 0, 1000, 0, bytes(16), True).encode()))
    elect(peer)
    peer.end_role("no follower came")
    deliver(peer, machine)
    assert connection.session is not None
    assert not connection.closing
