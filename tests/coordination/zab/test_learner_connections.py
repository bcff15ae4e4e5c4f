"""When a leader drops a learner, and that nothing from a dropped connection has an effect."""

import pytest

from coordination.zab import packets
from coordination.zab.packets import PacketReader, encode
from tests.coordination.zab.scripted_peers import (
    E2,
    OBSERVER,
    TIMING,
    TO_LEADER,
    join,
    leading,
    looking,
    persist,
    synchronise,
)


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


def run_with_a_lag(peer, slow, lag_ms):
    """Write for five syncLimits. Follower 2 acks at once, and the learner `slow` confirms each txn after `lag_ms`.

    Both learners answer a ping in every round. Return the time at which the leader dropped `slow`, or None.
    """
    zxid_at = {}
    for peer.now_ms in range(0, 5 * TIMING.sync_ms, TIMING.ping_ms):
        zxid = zxid_at[peer.now_ms] = propose(peer)
        peer.receive(2, encode(packets.ACK, zxid))
        confirmed = zxid_at.get(peer.now_ms - lag_ms, E2)
        if slow == OBSERVER:
            peer.receive(slow, encode(packets.PING, confirmed, b""))
        else:
            peer.receive(slow, encode(packets.ACK, confirmed) + encode(packets.PING, zxid, b""))
        peer.tick()
        if closed := peer.output.take().close:
            assert closed == [slow]
            return peer.now_ms
    return None


@pytest.mark.parametrize("slow", [1, OBSERVER])
@pytest.mark.parametrize(
    ("lag_ms", "dropped_ms"), [(TIMING.sync_ms, None), (TIMING.sync_ms + TIMING.ping_ms, TIMING.sync_ms)]
)
def test_a_learner_that_answers_pings_is_dropped_if_it_lags_beyond_sync_limit(slow, lag_ms, dropped_ms):
    peer = leading(2, slow)
    assert run_with_a_lag(peer, slow, lag_ms) == dropped_ms
    assert peer.serves


def test_a_follower_need_not_ack_txns_that_it_received_as_history():
    peer = leading(2)
    for _ in range(2):
        peer.receive(2, encode(packets.ACK, propose(peer)))
    join(peer, 1, connection=1, last_zxid=E2 + 1)
    for peer.now_ms in range(0, 3 * TIMING.sync_ms, TIMING.ping_ms):
        for follower in (1, 2):
            peer.receive(follower, encode(packets.PING, E2 + 2, b""))
        peer.tick()
    assert peer.leader.followers == [2, 1]


def test_an_observer_answers_a_ping_once_the_txns_before_it_are_on_disk():
    peer = looking(OBSERVER)
    synchronise(peer)
    peer.output.take()
    peer.receive(TO_LEADER, encode(packets.INFORM, E2 + 1, bytes(100)) + encode(packets.PING, E2 + 1))
    assert peer.output.take().send == []
    persist(peer)
    [(_, sent)] = peer.output.take().send
    assert [(each.type, each.zxid) for each in PacketReader().receive_data(sent)] == [(packets.PING, E2 + 1)]


def test_a_learner_is_dropped_if_too_many_committed_bytes_wait_for_it(monkeypatch):
    """Proposals in flight do not count, or a burst of large writes would cost the leader its quorum."""
    monkeypatch.setattr("coordination.zab.leader.BACKLOG_BYTES_MAX", 1000)
    unsent_bytes = {1: 1500, 2: 1500, OBSERVER: 0}
    peer = leading(1, 2, OBSERVER, unsent_bytes=unsent_bytes.get)
    zxid = propose(peer, 1500)
    peer.tick()
    assert peer.output.take().close == []
    peer.receive(2, encode(packets.ACK, zxid))
    unsent_bytes |= {2: 0, OBSERVER: 1500}
    peer.now_ms += TIMING.ping_ms
    peer.tick()
    assert peer.output.take().close == [1, OBSERVER]


def test_txns_held_back_behind_a_snapshot_count_as_backlog(monkeypatch):
    monkeypatch.setattr("coordination.zab.leader.BACKLOG_BYTES_MAX", 1000)
    peer = leading(2)
    peer.learner_connected(1)
    peer.receive(1, encode(packets.FOLLOWERINFO, 0, packets.encode_learner_info(1)))
    peer.receive(1, encode(packets.ACKEPOCH, 0, bytes(4)))
    assert peer.output.take().snapshots == [1]
    peer.receive(2, encode(packets.ACK, propose(peer, 1500)))
    peer.tick()
    assert peer.output.take().close == [1]
