"""When a leader drops a learner, and that nothing from a dropped connection has an effect."""

from coordination.zab import packets
from coordination.zab.packets import encode
from tests.coordination.zab.scripted_peers import E2, TIMING, leading, synchronise


def test_bytes_from_a_dropped_learner_are_not_taken_for_the_next_leaders():
    peer = leading(2)
    peer.now_ms = TIMING.sync_ms
    peer.tick()
    assert peer.output.take().close == [2]
    synchronise(peer, leader=1, epoch=3)
    peer.receive(2, encode(packets.ACK, E2 + 1))
    assert peer.serves
