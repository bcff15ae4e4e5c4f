"""The rules of a classic group, one at a time: requests and time go in, and responses come out."""

import struct

import pytest

from brokerdemo.broker.core.coordinator.group.classic_group import ClassicGroup, ClassicState
from brokerdemo.kafka.api.group_membership import (
    MemberIdentity,
    SyncGroupRequest,
    SyncGroupRequestAssignment,
    encode_assignment,
)
from brokerdemo.kafka.errors import ErrorCode

from .classic_members import REBALANCE_MS, SESSION_MS, Members


def test_one_member_gets_what_the_leader_assigns() -> None:
    members = Members()
    members.join("a")
    joined = members.last("a")
    assert (joined.error_code, joined.generation_id, joined.leader) == (0, 1, joined.member_id)
    members.sync("a")
    assert members.last("a").assignment == joined.member_id.encode()
    assert members.group.state is ClassicState.STABLE


def test_a_second_member_makes_the_first_join_again() -> None:
    members = Members()
    first = members.stable("a")["a"]
    members.join("b")
    assert "b" not in members.responses, "the join waits for the others"
    assert members.heartbeat(first, 1) is ErrorCode.REBALANCE_IN_PROGRESS
    members.join("a", first)
    assert [members.last(name).generation_id for name in "ab"] == [2, 2]
    assert len(members.last("a").members) == 2
    assert members.last("b").members == [], "only the leader sees the subscriptions"
    members.sync("b")
    assert not hasattr(members.last("b"), "assignment"), "the sync waits for the leader"
    members.sync("a")
    assert members.last("b").assignment == members.responses["b"][0].member_id.encode()


@pytest.mark.parametrize("ended_by", ["time", "join"])
def test_a_reopened_rebalance_rejects_commits_until_a_new_one_begins(ended_by: str) -> None:
    members = Members()
    ids, group = members.stable("a", "b"), members.group
    group.reopen_rebalance(members.now_ms + 100)
    assert group.commit_error(ids["a"], None, 2, members.now_ms) is ErrorCode.REBALANCE_IN_PROGRESS
    assert members.heartbeat(ids["b"], 2) is ErrorCode.NONE
    if ended_by == "time":
        members.pass_ms(100)
    else:
        members.join("b", ids["b"])
    assert members.heartbeat(ids["a"], 2) is ErrorCode.REBALANCE_IN_PROGRESS
    assert group.commit_error(ids["a"], None, 2, members.now_ms) is ErrorCode.NONE


def test_only_the_outdated_member_has_an_illegal_generation() -> None:
    members = Members()
    ids = members.stable("a", "b")
    members.group.outdate(ids["a"])
    members.group.prepare_rebalance(members.now_ms)
    assert members.heartbeat(ids["a"], 2) is ErrorCode.ILLEGAL_GENERATION
    assert members.heartbeat(ids["b"], 2) is ErrorCode.REBALANCE_IN_PROGRESS


def test_members_that_start_together_share_the_first_generation() -> None:
    members = Members()
    members.first_joins_wait_ms = 300
    members.join("a")
    members.pass_ms(200)
    members.join("b")
    members.pass_ms(99)
    assert members.responses == {}
    members.pass_ms(1)
    assert [(members.last(name).generation_id, len(members.last(name).members)) for name in "ab"] == [(1, 2), (1, 0)]
    members.sync("a")
    members.join("c")
    members.join("a", members.responses["a"][0].member_id)
    members.join("b", members.responses["b"][0].member_id)
    assert members.last("c").generation_id == 2, "a group that has members does not wait"


def test_a_new_member_has_to_ask_for_its_id_first() -> None:
    members = Members()
    members.join("a", version=4)
    rejected = members.last("a")
    assert rejected.error_code == ErrorCode.MEMBER_ID_REQUIRED
    members.join("a", rejected.member_id, version=4)
    assert (members.last("a").error_code, members.last("a").member_id) == (0, rejected.member_id)


def test_the_first_rebalance_does_not_wait_for_an_unused_member_id() -> None:
    members = Members()
    members.first_joins_wait_ms = 300
    members.join("crashed", version=4)
    members.join("a")
    members.pass_ms(300)
    assert members.last("a").generation_id == 1


def test_an_unused_member_id_delays_a_rebalance_by_at_most_a_session_timeout() -> None:
    members = Members()
    ids = members.stable("a")
    members.join("b", version=4)
    members.join("c")
    members.join("a", ids["a"])
    assert members.group.state is ClassicState.PREPARING_REBALANCE
    members.pass_ms(SESSION_MS)
    assert members.last("a").generation_id == 2


def test_a_silent_member_is_removed() -> None:
    members = Members()
    ids = members.stable("a", "b")
    members.pass_ms(SESSION_MS - 1)
    assert members.heartbeat(ids["a"], 2) is ErrorCode.NONE
    members.pass_ms(1)
    assert list(members.group.members) == [ids["a"]]
    assert members.heartbeat(ids["a"], 2) is ErrorCode.REBALANCE_IN_PROGRESS
    assert members.heartbeat(ids["b"], 2) is ErrorCode.UNKNOWN_MEMBER_ID


def test_a_rebalance_goes_on_without_members_that_are_late() -> None:
    members = Members()
    ids = members.stable("a", "b")
    members.join("c")
    for _ in range(REBALANCE_MS * 2 // SESSION_MS):
        members.pass_ms(SESSION_MS // 2)
        members.heartbeat(ids["a"], 2)
        members.heartbeat(ids["b"], 2)
    assert members.last("c").generation_id == 3
    assert len(members.group.members) == 1


def test_a_member_that_never_syncs_is_removed_after_the_rebalance_timeout() -> None:
    members = Members()
    members.join("a")
    joined = members.last("a")
    for _ in range(REBALANCE_MS * 2 // SESSION_MS):
        members.heartbeat(joined.member_id, 1)
        members.pass_ms(SESSION_MS // 2)
    assert members.group.members == {}


def test_the_leaders_departure_makes_another_member_lead() -> None:
    members = Members()
    ids = members.stable("a", "b")
    assert members.leave(ids["a"]) is ErrorCode.NONE
    members.join("b", ids["b"])
    assert members.last("b").leader == ids["b"]
    assert members.leave(ids["b"]) is ErrorCode.NONE
    assert (members.group.state, members.stored.generation, members.stored.members) == (ClassicState.EMPTY, 4, [])


def test_an_unchanged_member_that_rejoins_gets_the_current_generation() -> None:
    members = Members()
    ids = members.stable("a", "b")
    members.join("b", ids["b"])
    assert (members.last("b").generation_id, members.group.state) == (2, ClassicState.STABLE)


def test_a_member_that_gave_partitions_up_starts_a_rebalance() -> None:
    """In cooperative rebalancing, the second generation assigns the partitions that were revoked after the first."""
    members = Members()
    ids = members.stable("a", "b")
    members.join("b", ids["b"], protocols={"range": b"topics, and what it still owns"})
    assert members.group.state is ClassicState.PREPARING_REBALANCE
    members.join("a", ids["a"])
    assert members.last("b").generation_id == 3


def test_the_group_uses_the_protocol_that_all_support_and_most_prefer() -> None:
    members = Members()
    members.join("a", protocols={"sticky": b"", "range": b"", "old": b""})
    members.join("b", protocols={"range": b"", "sticky": b""})
    members.join("c", protocols={"range": b"", "sticky": b""})
    members.join("a", members.last("a").member_id, protocols={"sticky": b"", "range": b"", "old": b""})
    assert members.last("a").protocol_name == "range"
    members.join("d", protocols={"old": b""})
    assert members.last("d").error_code == ErrorCode.INCONSISTENT_GROUP_PROTOCOL


@pytest.mark.parametrize(("session_ms", "error"), [(0, 26), (-1, 26)])
def test_a_session_timeout_out_of_range_is_rejected(
    session_ms: int, error: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tests.brokerdemo.broker.core.coordinator.group.classic_members.SESSION_MS", session_ms)
    members = Members()
    members.join("a")
    assert members.last("a").error_code == ErrorCode.INVALID_SESSION_TIMEOUT


@pytest.mark.parametrize("reads_on", [False, True])
def test_when_partitions_have_no_consumer(reads_on: bool) -> None:
    """An eager member revokes its partitions before rejoining, while a cooperative one keeps consuming."""
    members = Members()
    a = members.stable("a")["a"]
    members.group.members[a].assignment = encode_assignment({"t": [0]})
    members.join("b")
    assert not members.group.stands_still, "the first member has not heard of it"
    assert members.group.awaited() == [a]
    owned = b"\0\0\0\1" + b"\0\1t" + b"\0\0\0\1\0\0\0\0" if reads_on else b"\0\0\0\0"
    members.join("a", a, protocols={"range": b"\0\1" + b"\0\0\0\0" + b"\xff\xff\xff\xff" + owned})
    assert members.group.state is ClassicState.COMPLETING_REBALANCE
    assert members.group.stands_still is not reads_on
    members.sync("a")
    assert not members.group.stands_still


def test_the_first_member_stands_still_until_it_has_its_assignment() -> None:
    members = Members()
    members.join("a")
    group = members.group
    assert (group.stands_still, group.awaited(), group.is_storing) == (True, [group.leader], False)
    group.members[group.leader].owes_sync = False  # its SyncGroup has arrived
    assert (group.stands_still, group.awaited(), group.is_storing) == (True, [], True)


def test_the_partitions_of_a_removed_member_stand_still() -> None:
    members = Members()
    ids = members.stable("a", "b")
    for number, member in enumerate(members.group.members.values()):
        member.assignment = encode_assignment({"t": [number]})
    members.group.leave(MemberIdentity(member_id=ids["b"]), 0)
    assert members.group.stands_still


# --- static members


def static(members: Members, *names: str) -> dict[str, str]:
    for name in names:
        members.join(name, instance=name)
    for name in names[:-1]:
        members.join(name, members.last(name).member_id, instance=name)
    for name in names:
        members.sync(name, instance=name)
    assert members.group.state is ClassicState.STABLE
    return {name: members.last(name).assignment.decode() for name in names}


@pytest.mark.parametrize("version", [5, 9])
def test_a_static_member_that_restarts_keeps_its_partitions_without_a_rebalance(version: int) -> None:
    members = Members()
    ids = static(members, "a", "b")
    for name in "ab":
        members.join(name, instance=name, version=version)
        joined = members.last(name)
        assert joined.generation_id == 2
        assert joined.member_id != ids[name]
        assert members.group.state is ClassicState.STABLE
        if version < 9:
            assert joined.leader != joined.member_id, "an old client would assign partitions"
        else:
            assert joined.skip_assignment == (name == "a")
        members.sync(name, instance=name)
        assert members.last(name).assignment == ids[name].encode()
        assert members.heartbeat(ids[name], 2, instance=name) is ErrorCode.FENCED_INSTANCE_ID


@pytest.mark.parametrize("was_removed", [False, True])
def test_a_failover_during_a_rebalance_does_not_fence_a_restarted_static_member(was_removed: bool) -> None:
    members = Members()
    ids = static(members, "a", "b")
    if was_removed:
        members.leave("", "b")
    members.join("a", ids["a"], instance="a")
    members.join("b", instance="b")
    members.join("a", ids["a"], instance="a")
    joined = members.last("b")
    successor = Members(ClassicGroup.load("g", members.stored, 0))
    assert successor.heartbeat(joined.member_id, joined.generation_id, "b") is ErrorCode.REBALANCE_IN_PROGRESS
    assert successor.heartbeat(ids["b"], 2, "b") is ErrorCode.FENCED_INSTANCE_ID


def test_a_static_member_does_not_learn_an_id_that_cannot_be_stored() -> None:
    members = Members()
    members.store_error = ErrorCode.COORDINATOR_NOT_AVAILABLE
    members.join("a", instance="a")
    assert (members.last("a").error_code, members.last("a").member_id) == (members.store_error, "")
    members.store_error = ErrorCode.NONE
    members.join("a", instance="a")
    assert [member.member_id for member in members.stored.members] == [members.last("a").member_id]


def test_a_static_member_is_removed_by_its_instance_id() -> None:
    members = Members()
    static(members, "a", "b")
    assert members.leave("", "b") is ErrorCode.NONE
    assert len(members.group.members) == 1
    assert members.leave("", "b") is ErrorCode.UNKNOWN_MEMBER_ID


# --- commits, and another coordinator


def test_who_may_commit() -> None:
    members = Members()
    assert members.commit("", -1) is members.commit("left long ago", -1) is ErrorCode.NONE
    ids = members.stable("a")
    assert members.commit(ids["a"], 1) is ErrorCode.NONE
    assert members.commit(ids["a"], 0) is ErrorCode.ILLEGAL_GENERATION
    assert members.commit("stranger", 1) is ErrorCode.UNKNOWN_MEMBER_ID
    assert members.commit("", -1) is ErrorCode.UNKNOWN_MEMBER_ID
    members.join("b")
    assert members.commit(ids["a"], 1) is ErrorCode.NONE, "it commits what it read, then joins again"
    members.join("a", ids["a"])
    assert members.commit(ids["a"], 2) is ErrorCode.REBALANCE_IN_PROGRESS


def test_an_assignment_that_cannot_be_stored_is_given_to_no_member() -> None:
    members = Members()
    members.join("a")
    members.store_error = ErrorCode.NOT_COORDINATOR
    members.sync("a")
    assert (members.last("a").error_code, members.last("a").assignment) == (ErrorCode.NOT_COORDINATOR, b"")
    assert members.group.state is ClassicState.PREPARING_REBALANCE


def test_only_the_first_assignment_of_a_generation_is_stored() -> None:
    """A leader that retries may assign differently. The log must hold the assignment that the members receive."""
    members = Members()
    members.join("a")
    leader = members.last("a").member_id
    for assignment in (b"first", b"second"):
        parts = [SyncGroupRequestAssignment(member_id=leader, assignment=assignment)]
        members.group.sync(SyncGroupRequest(group_id="g", generation_id=1, member_id=leader, assignments=parts), "a", 0)
    members.process_outputs()
    assert members.last("a").assignment == members.stored.members[0].assignment == b"first"


def test_the_next_coordinator_keeps_the_generation() -> None:
    members = Members()
    ids = members.stable("a", "b")
    successor = Members(ClassicGroup.load("g", members.stored, 0))
    assert successor.heartbeat(ids["a"], 2) is ErrorCode.NONE
    assert successor.commit(ids["b"], 2) is ErrorCode.NONE
    described = successor.group.describe()
    assert {m.member_id: m.member_assignment for m in described.members} == {i: i.encode() for i in ids.values()}
    successor.pass_ms(SESSION_MS)
    assert successor.group.members == {}


def test_a_deposed_coordinator_fails_waiting_requests() -> None:
    members = Members()
    members.stable("a")
    members.join("b")
    members.group.stand_down(ErrorCode.NOT_COORDINATOR)
    members.process_outputs()
    assert members.last("b").error_code == ErrorCode.NOT_COORDINATOR


def test_subscriptions_name_the_topics_of_consumers() -> None:
    members = Members()
    metadata = struct.pack(">hih6s", 1, 1, 6, b"orders") + struct.pack(">ii", -1, 0)
    members.join("a", protocols={"range": metadata})
    assert list(members.group.subscriptions()) == ["orders"]
    members.join("a", members.last("a").member_id, protocols={"range": b"?"})
    assert list(members.group.subscriptions()) == []
