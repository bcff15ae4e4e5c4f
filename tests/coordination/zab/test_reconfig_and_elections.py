"""A reconfig that overlaps with an election leaves a leader that other members can join."""

from dataclasses import replace

from coordination.zab.leader_election import Notification, ServerState
from coordination.zab.membership import parse_configuration
from coordination.zab.quorum_peer import FAILURE_PAUSE_MS_MAX
from tests.coordination.zab.scripted_peers import E1, MEMBERS, elect, join, looking, synchronise


def test_a_leader_steps_down_if_its_history_ends_with_its_own_removal():
    without_3 = parse_configuration(f"server.2=h:2:12\nversion={E1:x}")
    peer = looking(3, reconfig_enabled=True, logged_configuration=without_3)
    elect(peer)
    join(peer, 2, connection=2)
    assert peer.configuration == without_3
    assert peer.leader is None


def test_a_member_that_adopts_a_configuration_during_its_backoff_starts_only_one_election():
    peer = looking(3, reconfig_enabled=True)
    for _ in range(2):
        elect(peer)
        peer.end_role("no follower came")
    newer = str(replace(MEMBERS, version=E1))
    peer.notified(2, Notification(ServerState.LOOKING, 3, E1, peer.election.round + 1, 1, newer))
    assert peer.leader is not None
    round_ = peer.election.round
    peer.now_ms = FAILURE_PAUSE_MS_MAX
    peer.tick()
    assert peer.election.round == round_


def test_a_member_joins_a_leader_that_has_no_quorum_in_an_abandoned_configuration():
    """Member 1 has logged the removal of member 2, and the others have elected a leader without that txn."""
    without_2 = parse_configuration(f"server.1=h:1:11\nserver.3=h:3:13\nversion={E1 + 1:x}")
    peer = looking(1, reconfig_enabled=True, logged_configuration=without_2)
    synchronise(peer)
    assert peer.membership.newest == MEMBERS
