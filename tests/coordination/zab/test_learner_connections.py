"""When a leader drops a learner, and that nothing from a dropped connection has an effect."""

from coordination.zab import packets
from coordination.zab.packets import encode
from tests.coordination.zab.scripted_peers import E2, TIMING, join, leading, persist, synchronise


def propose(peer, size_bytes=100):
    """Propose one txn, let it reach the leader's disk, and return its zxid."""
    peer.leader.propose([bytes(size_bytes)])
    persist(peer)
    return peer.leader.last_zxid


def test_bytes_from_a_dropped_learner_are_not_taken_for_the_next_leaders():
    peer = leading(2)
    peer.now_ms = TIMING.sync_ms
    peer.tick()
    assert peer.output.take().close == [2]
    synchronise(peer, leader=1, epoch=3)
    peer.receive(2, encode(packets.ACK, E2 + 1))
    assert peer.serves


def test_an_ack_on_a_followers_previous_connection_commits_nothing():
    """The follower reconnects and is told to truncate the txn, so the txn may be on the leader's disk alone."""
    peer = leading(1, 2)
    zxid = propose(peer)
    join(peer, 2, connection=22, last_zxid=zxid)
    output = peer.output.take()
    assert (22, encode(packets.TRUNC, peer.log.last_zxid)) in output.send
    peer.receive(2, encode(packets.ACK, zxid))
    assert peer.log.last_zxid < zxid
    assert output.close == [2]
    peer.receive(22, encode(packets.ACK, zxid))
    assert peer.log.last_zxid == zxid
