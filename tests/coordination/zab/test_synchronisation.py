"""Learner synchronisation: the choice of DIFF, TRUNC or SNAP, and the order of a learner's writes, acks and commits."""

from dataclasses import replace

import pytest

from coordination.zab import packets
from coordination.zab.learner import Learner, SnapshotNeededError
from coordination.zab.learner_handler import CommittedLog, plan_sync
from coordination.zab.membership import Membership, Timing, parse_configuration
from coordination.zab.packets import Packet, PacketReader, encode
from coordination.zab.peer_output import (
    AppendTxns,
    Committed,
    Following,
    Outgoing,
    SaveAcceptedEpoch,
    SaveCurrentEpoch,
    Txn,
)
from tests.coordination.zab.scripted_peers import MEMBERS, OBSERVER, looking, synchronise

ALONE = parse_configuration("server.1=h:1:11")
E1, E2, E3 = 1 << 32, 2 << 32, 3 << 32


def log(*zxids: int, last_zxid: int = 0) -> CommittedLog:
    found = CommittedLog(last_zxid)
    found.extend(Txn(zxid, b"") for zxid in zxids)
    return found


@pytest.mark.parametrize(
    ("learner_zxid", "type_", "zxid", "txns"),
    [
        (E2 + 2, packets.DIFF, E2 + 2, []),
        (E2 + 1, packets.DIFF, E2 + 2, [E2 + 2]),
        (E1 + 4, packets.DIFF, E2 + 2, [E1 + 5, E2 + 1, E2 + 2]),
        (E2, packets.DIFF, E2 + 2, [E2 + 1, E2 + 2]),
        (E2 + 3, packets.TRUNC, E2 + 2, []),
        (E1 + 6, packets.SNAP, E2 + 2, []),
        (E1 + 3, packets.SNAP, E2 + 2, []),
        (0, packets.SNAP, E2 + 2, []),
        (E3, packets.SNAP, E2 + 2, []),
    ],
)
def test_the_choice_of_diff_trunc_or_snap(learner_zxid: int, type_: int, zxid: int, txns: list[int]) -> None:
    plan = plan_sync(learner_zxid, log(E1 + 4, E1 + 5, E2 + 1, E2 + 2), E2 + 2)
    assert (plan.type, plan.zxid, [each for each, _ in plan.txns]) == (type_, zxid, txns)


def test_a_snapshot_leaves_a_hole_that_no_diff_crosses() -> None:
    """A DIFF must not span the txns that an installed snapshot skipped (ZOOKEEPER-2846)."""
    found = log(E1 + 4, E1 + 5)
    found.restart(E1 + 90)
    found.extend([Txn(E1 + 91, b"")])
    assert plan_sync(E1 + 4, found, E1 + 91).type == packets.SNAP
    assert plan_sync(E1 + 90, found, E1 + 91).type == packets.SNAP  # a DIFF would do, but SNAP is also correct


def test_the_committed_log_keeps_the_newest_txns() -> None:
    found = CommittedLog(txns_max=2)
    found.extend([Txn(1, b""), Txn(2, b""), Txn(3, b"")])
    assert (len(found), found.first_zxid, found.last_zxid) == (2, 2, 3)
    found.truncate(2)
    assert (list(found.after(0)), found.last_zxid) == ([(2, b"")], 2)


def received(out: Outgoing) -> tuple[list[str], list[type]]:
    """Return the types of the packets sent and of the writes issued since the previous call."""
    ready = out.take()
    sent = PacketReader().receive_data(b"".join([data for _, data in ready.send]))
    return [packets.NAMES[each.type] for each in sent], [type(each) for each in ready.write]


def test_a_learner_acks_only_what_is_on_disk_and_in_order() -> None:
    """Regression test for ZOOKEEPER-3911, 3023, 4646, 4785, 4643, 4685 and 4394."""
    out = Outgoing(accepted_epoch=1, current_epoch=1, last_zxid=E1 + 1)
    committed = log(last_zxid=E1 + 1)
    learner = Learner(1, 2, 0, Membership(ALONE), committed, out, Timing(), 0)
    assert received(out) == (["FOLLOWERINFO"], [])
    learner.receive([Packet(packets.LEADERINFO, E2, b"\0\1\0\0")], 0)
    assert received(out) == ([], [SaveAcceptedEpoch])
    out.persisted(1)
    assert received(out) == (["ACKEPOCH"], [])
    history = [Packet(packets.DIFF, E1 + 2), Packet(packets.PROPOSAL, E1 + 2, b"x"), Packet(packets.COMMIT, E1 + 2)]
    learner.receive([*history, Packet(packets.PROPOSAL, E2 + 1, b"y")], 0)
    assert received(out) == ([], [])
    assert learner.tail == []
    learner.receive([Packet(packets.NEWLEADER, E2, b""), Packet(packets.PROPOSAL, E2 + 2, b"z")], 0)
    assert received(out) == ([], [AppendTxns, SaveCurrentEpoch, AppendTxns])
    learner.receive([Packet(packets.COMMIT, E2 + 1), Packet(packets.PING, 0)], 0)
    assert learner.tail == [(E2 + 1, b"y"), (E2 + 2, b"z")]
    assert received(out) == ([], [])
    out.persisted(3)
    assert received(out) == (["ACK", "ACK"], [])
    out.persisted(4)
    assert received(out) == (["ACK"], [])
    learner.receive([Packet(packets.UPTODATE, -1), Packet(packets.COMMIT, E2 + 2)], 0)
    assert out.take().deliver == [Following(2, 2), Committed([(E2 + 2, b"z")])]
    # ZOOKEEPER-4925: no gap in the next DIFF
    assert [zxid for zxid, _ in committed.after(0)] == [E1 + 2, E2 + 1, E2 + 2]


def test_a_leader_does_not_change_static_members() -> None:
    """A learner ignores an unversioned configuration in NEWLEADER, and keeps its own (ZOOKEEPER-3829)."""
    out = Outgoing(accepted_epoch=1, current_epoch=1, last_zxid=E1 + 1)
    membership = Membership(parse_configuration("server.1=h:1:11\nserver.2=h:2:12\nserver.3=h:3:13"))
    learner = Learner(1, 2, 0, membership, log(last_zxid=E1 + 1), out, Timing(), 0)
    learner.receive([Packet(packets.LEADERINFO, E2, b"\0\1\0\0"), Packet(packets.DIFF, E1 + 1)], 0)
    learner.receive([Packet(packets.NEWLEADER, E2, str(ALONE).encode())], 0)
    out.persisted(2)
    learner.receive([Packet(packets.UPTODATE, -1)], 0)
    assert membership.newest.voters == {1, 2, 3}


def test_a_log_that_begins_with_a_snapshot_is_not_cut_before_it() -> None:
    """The snapshot came from a leader that died before a quorum had its history, so the next leader must replace it."""
    out = Outgoing(accepted_epoch=1, current_epoch=1, last_zxid=E1 + 9, snapshot_zxid=E1 + 9)

    def connect(**more: int) -> Learner:
        learner = Learner(1, 2, 0, Membership(ALONE), log(last_zxid=E1 + 9), out, Timing(), 0, **more)  # type: ignore[arg-type]
        learner.receive([Packet(packets.LEADERINFO, E2, b"\0\1\0\0")], 0)
        out.persisted(1)
        return learner

    with pytest.raises(SnapshotNeededError) as needed:
        connect().receive([Packet(packets.TRUNC, E1 + 6)], 0)
    out.take()
    connect(snapshot_epoch=needed.value.epoch)
    (_, told) = out.take().send
    assert PacketReader().receive_data(told[1]) == [Packet(packets.ACKEPOCH, 0, b"\xff\xff\xff\xff")]


def test_an_epoch_is_accepted_once() -> None:
    out = Outgoing(accepted_epoch=2, current_epoch=1, last_zxid=E1 + 1)
    learner = Learner(1, 2, 0, Membership(ALONE), log(last_zxid=E1 + 1), out, Timing(), 0)
    out.take()
    learner.receive([Packet(packets.LEADERINFO, E2, b"\0\1\0\0")], 0)
    assert out.take().send == [(0, encode(packets.ACKEPOCH, E1 + 1, b"\xff\xff\xff\xff"))]


@pytest.mark.parametrize(("version", "is_active"), [(E1, True), (E2, True), (E2 + 1, False)])
def test_an_observer_activates_only_a_committed_configuration(version: int, is_active: bool) -> None:
    """NEWLEADER carries the latest proposed configuration, but an observer does not receive the open proposal."""
    peer = looking(OBSERVER, reconfig_enabled=True)
    newest = replace(MEMBERS, version=version)
    synchronise(peer, configuration=newest)
    assert peer.configuration == (newest if is_active else MEMBERS)
