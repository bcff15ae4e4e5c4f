"""Drives one `QuorumPeer` by hand. The test plays the other members, and every write reaches the disk at once."""

from coordination.zab import packets
from coordination.zab.leader_election import Notification, ServerState
from coordination.zab.learner_handler import CommittedLog
from coordination.zab.membership import Timing, parse_configuration
from coordination.zab.packets import encode
from coordination.zab.quorum_peer import QuorumPeer

MEMBERS = parse_configuration("server.1=h:1:11\nserver.2=h:2:12\nserver.3=h:3:13\nserver.4=h:4:14:observer")
OBSERVER = 4
TIMING = Timing(tick_ms=100, init_limit=50, sync_limit=10)
E1, E2 = 1 << 32, 2 << 32
TO_LEADER = 99
"""The number of a learner's connection to its leader."""


def looking(my_id, **options):
    """Return a member whose log ends at the start of epoch 1, in its first election."""
    peer = QuorumPeer(my_id, MEMBERS, TIMING, accepted_epoch=1, current_epoch=1, log=CommittedLog(E1), **options)
    peer.start()
    return peer


def persist(peer):
    """Report all writes as durable, without taking the member's output."""
    peer.output.persisted(peer.output._write_index)


def elect(peer):
    """Have member 2 vote for `peer`, which must be member 3."""
    peer.notified(2, Notification(ServerState.LOOKING, 3, E1, peer.election.round, 1))
    assert peer.leader is not None


def join(leader, server_id, connection, last_zxid=E1):
    """Connect a learner to `leader`, and take it through discovery and synchronisation for epoch 2."""
    info = packets.OBSERVERINFO if server_id == OBSERVER else packets.FOLLOWERINFO
    leader.learner_connected(connection)
    for packet in (
        encode(info, E1, packets.encode_learner_info(server_id)),
        encode(packets.ACKEPOCH, last_zxid, (1).to_bytes(4)),
        encode(packets.ACK, E2),
    ):
        leader.receive(connection, packet)
        persist(leader)


def leading(*learners, **options):
    """Return member 3 as the leader of epoch 2. Each learner's connection has the number of its server id."""
    peer = looking(3, **options)
    elect(peer)
    for server_id in learners:
        join(peer, server_id, server_id)
    peer.output.take()
    return peer


def synchronise(peer, leader=3, epoch=2, configuration=MEMBERS):
    """Have `peer` join a leader that has the same history, up to and including UPTODATE."""
    for voter in MEMBERS.voters - {peer.my_id}:
        state = ServerState.LEADING if voter == leader else ServerState.FOLLOWING
        peer.notified(voter, Notification(state, leader, E1, 7, epoch))
    peer.leader_connected(TO_LEADER)
    for packet in (
        encode(packets.LEADERINFO, epoch << 32, packets.PROTOCOL_VERSION.to_bytes(4)),
        encode(packets.DIFF, peer.output.last_zxid),
        encode(packets.NEWLEADER, epoch << 32, str(configuration).encode()),
        encode(packets.UPTODATE, -1),
    ):
        peer.receive(TO_LEADER, packet)
        persist(peer)
    assert peer.serves
