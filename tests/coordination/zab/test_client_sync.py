"""A leader answers a client's `sync` only when a quorum has shown that no other leader can have committed anything."""

from coordination.server.ensemble_member import MemberPipeline
from coordination.wire import requests
from coordination.zab import packets
from coordination.zab.packets import encode
from coordination.zab.peer_output import Leading
from tests.coordination.processors.conftest import Machine, create, xids
from tests.coordination.zab.scripted_peers import E2, OBSERVER, leading, persist

PING_REPLY, SYNC_REPLY = encode(packets.PING, E2, b""), encode(packets.SYNC, 0)


def test_an_observers_sync_waits_for_the_reply_to_a_ping_that_was_sent_after_it():
    peer = leading(1, 2, OBSERVER)
    peer.tick()
    peer.leader.sync(OBSERVER, E2)
    peer.receive(2, PING_REPLY)
    assert (OBSERVER, SYNC_REPLY) not in peer.output.take().send
    peer.receive(2, PING_REPLY)
    assert (OBSERVER, SYNC_REPLY) in peer.output.take().send


def test_a_follower_that_forms_a_quorum_with_the_leader_needs_no_ping():
    peer = leading(1, 2)
    peer.leader.sync(2, E2)
    assert peer.output.take().send == [(2, SYNC_REPLY)]


def test_a_sync_at_the_leader_waits_for_a_quorum_and_keeps_its_place_among_the_writes():
    peer, machine = leading(1, 2), Machine()
    client = machine.client()
    member = MemberPipeline(peer, machine.pipeline)
    member.deliver(Leading(2))

    def turn():
        member.replicate(machine.pipeline.take_txns())
        persist(peer)
        for delivery in peer.output.take().deliver:
            member.deliver(delivery)
        return xids(client.received())

    client.send(requests.Sync(1, "/"), requests.GetData(2, "/", False))
    assert turn() == []
    peer.receive(2, PING_REPLY)
    assert turn() == [1, 2]
    client.send(create("/a", xid=3), requests.Sync(4, "/"), create("/b", xid=5))
    assert turn() == []
    peer.receive(2, encode(packets.ACK, E2 + 2))
    assert turn() == [3, 4, 5]
