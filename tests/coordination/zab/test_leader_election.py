"""One member's leader election, driven by notifications from the others. Covers the cases of FastLeaderElection."""

import pytest

from coordination.zab import packets
from coordination.zab.leader_election import (
    FINALIZE_WAIT_MS,
    NO_VOTE,
    RESEND_MS,
    LeaderElection,
    Notification,
    ServerState,
    Vote,
)
from coordination.zab.learner_handler import CommittedLog
from coordination.zab.membership import Configuration, Membership, Timing, parse_configuration
from coordination.zab.peer_output import AppendTxns, Outgoing, Txn
from coordination.zab.quorum_peer import EARLY_VOTE_MS, QuorumPeer
from tests.coordination.zab.scripted_peers import E1, OBSERVER, TO_LEADER, elect, join, looking, persist, synchronise
from tests.tables import case, cases

THREE = parse_configuration("server.1=h:1:11\nserver.2=h:2:12\nserver.3=h:3:13")
FIVE = parse_configuration("\n".join(f"server.{id_}=h:{id_}:1{id_}" for id_ in range(1, 6)))
OWN = Vote(1, 5, 1)
LOOKING, FOLLOWING, LEADING = ServerState.LOOKING, ServerState.FOLLOWING, ServerState.LEADING


class Voter:
    """Runs the election of member 1, and records the notifications that it sends."""

    def __init__(self, configuration: Configuration = THREE, vote: Vote = OWN, connected: str = "23") -> None:
        self.out = Outgoing()
        self.election = LeaderElection(1, self.out.send_notification, lambda member: str(member) in connected)
        self.election.start(Membership(configuration), vote, 0)
        self.told()

    def hears(
        self, sender: int, leader: int, *, zxid: int = 5, round_: int = 1, epoch: int = 1, state: ServerState = LOOKING
    ) -> Vote | None:
        self.election.receive(sender, Notification(state, leader, zxid, round_, epoch), 0)
        return self.election.decided

    def told(self) -> list[tuple[int, int, int]]:
        """Return (recipient, leader, round) for each notification sent since the previous call."""
        return [(to, each.leader, each.round) for to, each in self.out.take().notify]


def test_a_better_vote_is_adopted_and_broadcast() -> None:
    voter = Voter()
    assert voter.hears(2, 2) is None
    assert voter.told() == [(2, 2, 1), (3, 2, 1)]
    assert voter.hears(3, 2) == Vote(1, 5, 2)


def test_votes_are_compared_by_epoch_then_zxid_then_id() -> None:
    assert Vote(2, 0, 1) > Vote(1, 9, 3)
    assert Vote(1, 9, 1) > Vote(1, 5, 3)
    assert Vote(1, 5, 3) > Vote(1, 5, 2)


def test_the_finalize_wait_is_skipped_if_all_connected_voters_agree() -> None:
    voter = Voter()
    assert voter.hears(2, 2) is None  # member 3 is connected, and has not voted
    voter.election.tick(FINALIZE_WAIT_MS - 1)
    assert voter.election.decided is None
    voter.election.tick(FINALIZE_WAIT_MS)
    assert voter.election.decided == Vote(1, 5, 2)
    assert Voter(connected="2").hears(2, 2) == Vote(1, 5, 2)


def test_a_newer_round_is_joined_and_an_older_one_is_answered() -> None:
    voter = Voter()
    voter.hears(2, 2, zxid=1, round_=4)
    assert voter.told() == [(2, 1, 4), (3, 1, 4)]
    voter.hears(3, 3, zxid=9, round_=3)
    assert voter.told() == [(3, 1, 4)]
    assert voter.election.vote == Vote(1, 5, 1)


def test_notifications_are_resent_with_backoff() -> None:
    voter = Voter()
    voter.election.tick(RESEND_MS)
    assert voter.told() == [(2, 1, 1), (3, 1, 1)]
    assert voter.election.next_deadline() == 3 * RESEND_MS


def test_a_worse_vote_is_answered_once() -> None:
    """The sender may have discarded this member's vote, because it was still following when the vote arrived."""
    voter = Voter()
    voter.hears(2, 2, zxid=1)
    assert voter.told() == [(2, 1, 1)]
    voter.hears(2, 2, zxid=1)
    assert voter.told() == []


@pytest.mark.parametrize(
    ("is_connected", "age_ms", "connects_to"), [(True, EARLY_VOTE_MS, 2), (False, 0, None), (True, 1000, None)]
)
def test_a_vote_that_arrives_before_the_election_counts(
    is_connected: bool, age_ms: int, connects_to: int | None
) -> None:
    """Member 2 notices the leader's death first. If it is Apache ZooKeeper, it will not answer a worse vote.

    An old vote does not count, because its sender may hang by now.
    """
    peer = looking(1)
    synchronise(peer)
    peer.member_connected(2)
    peer.notified(2, Notification(LOOKING, 2, E1 + 5, peer.election.round + 1, 2))
    if not is_connected:
        peer.member_disconnected(2)
    peer.now_ms += age_ms
    peer.disconnected(TO_LEADER)
    assert peer.output.take().connect == connects_to


def test_a_long_election_still_resends_every_second() -> None:
    voter = Voter(connected="")
    for _ in range(20):
        now_ms = voter.election.next_deadline()
        voter.election.tick(now_ms)
        assert voter.told() == [(2, 1, 1), (3, 1, 1)]
        assert voter.election.next_deadline() <= now_ms + 1000


def test_a_connected_voter_that_agrees_gets_no_resends_until_another_has_decided() -> None:
    voter = Voter(FIVE)
    voter.hears(2, 2)
    voter.told()
    voter.election.tick(voter.election.next_deadline())
    assert [to for to, _, _ in voter.told()] == [3, 4, 5]
    voter.hears(3, 2, epoch=2, state=FOLLOWING)
    voter.election.tick(voter.election.next_deadline())
    assert [to for to, _, _ in voter.told()] == [2, 3, 4, 5]


def test_an_established_ensemble_is_joined_once_its_leader_confirms() -> None:
    voter = Voter()
    assert voter.hears(2, 3, round_=7, epoch=4, zxid=1, state=FOLLOWING) is None
    assert voter.hears(3, 3, round_=7, epoch=4, zxid=2, state=LEADING) == Vote(4, 2, 3)
    assert voter.election.round == 7


def test_followers_of_a_dead_leader_are_not_joined() -> None:
    voter = Voter(FIVE)
    assert [voter.hears(sender, 5, round_=7, state=FOLLOWING) for sender in (2, 3, 4)] == [None] * 3


def test_a_paused_leader_that_others_have_left_is_not_joined() -> None:
    voter = Voter()
    assert voter.hears(3, 2, round_=7, state=FOLLOWING) is None
    assert voter.hears(3, 3, state=LOOKING) is None
    assert voter.hears(2, 2, round_=7, state=LEADING) is None  # it has resumed, and still believes that it leads


def test_a_restarted_leader_does_not_believe_that_it_leads() -> None:
    voter = Voter()
    assert voter.hears(2, 1, round_=7, state=FOLLOWING) is None
    assert voter.hears(3, 1, round_=7, state=FOLLOWING) is None


@pytest.mark.parametrize("zxid", [-1])
def test_the_vote_of_a_member_with_a_wiped_disk_is_ignored(zxid: int) -> None:
    voter = Voter(connected="2")
    assert voter.hears(2, 2, zxid=zxid) is None
    assert voter.told() == []


def test_a_member_of_weight_zero_is_not_elected() -> None:
    weighted = parse_configuration(f"{THREE}\ngroup.1=1:2:3\nweight.3=0".replace("version=0\n", ""))
    voter = Voter(weighted)
    voter.hears(3, 3, zxid=9)
    assert voter.election.vote == Vote(1, 5, 1)


def test_an_observer_joins_without_a_vote() -> None:
    voter = Voter(parse_configuration("server.2=h:2:12\nserver.3=h:3:13"), Vote(NO_VOTE, NO_VOTE, NO_VOTE))
    assert voter.hears(2, 3, round_=7, epoch=4, state=FOLLOWING) is None
    assert voter.hears(3, 3, round_=7, epoch=4, state=LEADING) == Vote(4, 5, 3)


def test_a_member_votes_only_for_what_is_on_its_disk() -> None:
    """The previous role's log writes must finish before the next election starts (ZOOKEEPER-4541, ZOOKEEPER-4712)."""
    peer = QuorumPeer(1, THREE, Timing(), accepted_epoch=1, current_epoch=1, log=CommittedLog(1 << 32 | 5))
    peer.start()
    assert len(peer.output.take().notify) == 2
    peer.output.write(AppendTxns([Txn(1 << 32 | 6, b"")]))
    peer.end_role("a test")
    assert peer.output.take().notify == []
    peer.output.persisted(1)
    assert [each.zxid for _, each in peer.output.take().notify] == [1 << 32 | 6] * 2


@pytest.mark.parametrize("other_id", [1, 5], ids=["voter", "non-voter"])
def test_an_observer_in_a_later_round_causes_no_endless_exchange_of_notifications(other_id: int) -> None:
    observer, other = looking(OBSERVER), looking(other_id)
    observer.start()
    observer.member_connected(other_id)
    for _ in range(3):
        for sender, receiver in ((observer, other), (other, observer)):
            for to, notification in sender.output.take().notify:
                if to == receiver.my_id:
                    receiver.notified(sender.my_id, notification)
    assert observer.output.notify == other.output.notify == []


def test_a_second_election_that_waited_for_the_disk_does_not_replace_the_result_of_the_first() -> None:
    peer = QuorumPeer(1, THREE, Timing(), accepted_epoch=1, current_epoch=1, log=CommittedLog(1 << 32 | 5))
    peer.output.write(AppendTxns([Txn(1 << 32 | 6, b"")]))
    peer.start()
    peer.start()  # as after a notification with a newer configuration
    peer.notified(2, Notification(ServerState.LOOKING, 2, 1 << 32 | 9, 1, 1, ""))
    peer.output.persisted(1)
    assert (peer.state, peer.election.vote.leader) == (ServerState.FOLLOWING, 2)


def test_an_elected_member_follows_the_better_candidate_that_its_voter_has_found() -> None:
    """Member 2 wins before it is connected to member 3. It would otherwise wait for followers until initLimit."""
    peer = looking(2)
    peer.notified(1, Notification(LOOKING, 2, E1, 1, 1))
    assert peer.state is LEADING
    peer.output.take()
    peer.notified(1, Notification(LOOKING, 3, E1, 1, 1))
    output = peer.output.take()
    assert output.connect == 3
    # In a new round, the voter would forget member 3, and two candidates could depose each other again and again.
    assert {(each.state, each.round) for _, each in output.notify} == {(LOOKING, 1)}


@pytest.mark.parametrize(("round_", "next_round"), [(1, 2), (3, 3)], ids=["restarted", "gave up"])
def test_an_elected_member_wins_again_if_its_voter_is_in_another_round(round_: int, next_round: int) -> None:
    peer = looking(3)
    peer.start()
    elect(peer)
    peer.output.take()
    peer.notified(2, Notification(LOOKING, 2, E1, round_, 1))
    assert dict(peer.output.take().notify)[2][:4] == (LOOKING, 3, E1, next_round)
    elect(peer)


def test_an_elected_member_keeps_leading_while_later_votes_replace_those_that_it_loses() -> None:
    peer = QuorumPeer(5, FIVE, Timing(), accepted_epoch=1, current_epoch=1, log=CommittedLog(E1))
    peer.start()
    for sender in (1, 2, 3):
        peer.notified(sender, Notification(LOOKING, 5, E1, 1, 1))
    peer.notified(1, Notification(LOOKING, 4, E1 + 1, 1, 1))
    assert peer.state is LEADING
    peer.notified(2, Notification(LOOKING, 4, E1 + 1, 1, 1))
    assert peer.state is not LEADING


def test_an_elected_member_that_has_chosen_an_epoch_votes_again_once_that_is_on_disk() -> None:
    peer = looking(2)
    peer.notified(1, Notification(LOOKING, 2, E1, 1, 1))
    peer.learner_connected(1)
    peer.receive(1, packets.encode(packets.FOLLOWERINFO, E1, packets.encode_learner_info(1)))
    peer.output.take()
    peer.notified(1, Notification(LOOKING, 1, E1, 2, 1))
    assert (peer.state, peer.output.take().notify) == (LOOKING, [])
    persist(peer)
    assert peer.output.take().notify != []


@cases(
    case("better candidate", leader=3, round_=1, keeps_waiting=False),
    case("later round", leader=2, round_=2, keeps_waiting=False),
    case("same vote", leader=2, round_=1, keeps_waiting=True),
    case("earlier round", leader=3, round_=0, keeps_waiting=True),
    case("another member", sender=3, leader=3, round_=2, keeps_waiting=True),
    sender=2,
)
def test_a_follower_stops_waiting_for_an_elected_member_that_has_changed_its_vote(
    sender: int, leader: int, round_: int, keeps_waiting: bool
) -> None:
    peer = looking(1)
    peer.notified(2, Notification(LOOKING, 2, E1, 1, 1))
    peer.leader_connected(TO_LEADER)
    peer.notified(sender, Notification(LOOKING, leader, E1, round_, 1))
    assert (peer.learner is not None) == keeps_waiting


def test_a_leader_with_a_quorum_of_followers_ignores_changed_votes() -> None:
    peer = looking(3)
    elect(peer)
    join(peer, 1, 1)
    peer.notified(2, Notification(LOOKING, 2, E1, peer.election.round + 1, 1))
    assert peer.serves
