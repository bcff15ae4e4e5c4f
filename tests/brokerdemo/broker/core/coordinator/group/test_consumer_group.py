"""KIP-848 groups: their rules one at a time, and a random model in which the coordinator may die at any point."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from brokerdemo.broker.core.coordinator.group.members import MemberState
from brokerdemo.broker.core.coordinator.group.topic_pattern import TopicPattern
from brokerdemo.kafka.api.group_membership import ConsumerGroupHeartbeatRequest
from brokerdemo.kafka.errors import ErrorCode
from tests.brokerdemo.histories import examples

from .consumer_members import GROUP, REBALANCE_MS, SESSION_MS, Consumer, Coordinator, until_stable


def test_a_partition_goes_to_its_next_owner_when_the_former_one_has_given_it_up() -> None:
    coordinator = Coordinator(orders=4)
    a, b = Consumer(coordinator, "a", "orders"), Consumer(coordinator, "b", "orders")
    a.beat()
    assert (a.epoch, a.numbers) == (1, [0, 1, 2, 3])
    b.beat()
    assert (b.epoch, b.numbers) == (2, []), "the others still read everything"
    assert coordinator.group.awaited() == ["a"]
    a.beat()
    assert (a.epoch, len(a.numbers)) == (1, 2), "it has to say first that it gave two up"
    b.beat()
    assert b.numbers == []
    a.beat()
    assert (a.epoch, coordinator.group.awaited()) == (2, ["b"])
    b.beat()
    assert sorted(a.numbers + b.numbers) == [0, 1, 2, 3]
    assert coordinator.group.state_name == "Stable"


def test_a_group_stands_still_until_its_assignment_is_stored() -> None:
    coordinator = Coordinator(orders=2)
    joining = {"subscribed_topic_names": ["orders"], "topic_partitions": [], "rebalance_timeout_ms": REBALANCE_MS}
    coordinator.heartbeat("a", ConsumerGroupHeartbeatRequest(group_id=GROUP, member_id="a", member_epoch=0, **joining))
    assert (coordinator.group.stands_still, coordinator.group.is_storing) == (True, True)
    coordinator.commit()
    assert (coordinator.group.stands_still, coordinator.group.is_storing) == (False, False)


def test_a_member_that_leaves_makes_room_at_once() -> None:
    coordinator = Coordinator(orders=2)
    a, b = Consumer(coordinator, "a", "orders"), Consumer(coordinator, "b", "orders")
    until_stable(a, b)
    assert b.leave() is ErrorCode.NONE
    assert coordinator.group.stands_still, "nobody reads what the member has left"
    a.beat()
    assert (a.epoch, a.numbers) == (3, [0, 1])
    assert not coordinator.group.stands_still
    assert a.leave() is ErrorCode.NONE
    assert coordinator.group.state_name == "Empty"


def test_a_silent_member_loses_its_partitions() -> None:
    coordinator = Coordinator(orders=2)
    a, b = Consumer(coordinator, "a", "orders"), Consumer(coordinator, "b", "orders")
    until_stable(a, b)
    coordinator.pass_ms(SESSION_MS - 1)
    a.beat()
    coordinator.pass_ms(1)
    a.beat()
    assert a.numbers == [0, 1]
    assert b.beat() is ErrorCode.UNKNOWN_MEMBER_ID
    until_stable(a, b)
    assert len(b.numbers) == 1


def test_a_member_that_does_not_give_partitions_up_is_removed_after_the_rebalance_timeout() -> None:
    coordinator = Coordinator(orders=2)
    a, b = Consumer(coordinator, "a", "orders"), Consumer(coordinator, "b", "orders")
    a.beat()
    b.beat()
    for _ in range(REBALANCE_MS * 2 // SESSION_MS):
        a.ask()
        coordinator.pass_ms(SESSION_MS // 2)
        b.beat()
    assert b.numbers == [0, 1]


def test_a_wrong_epoch_fences_the_member() -> None:
    coordinator = Coordinator(orders=2)
    a, b = Consumer(coordinator, "a", "orders"), Consumer(coordinator, "b", "orders")
    until_stable(a, b)
    a.epoch += 1
    assert a.beat() is ErrorCode.FENCED_MEMBER_EPOCH
    assert a.beat() is ErrorCode.NONE, "it joins again at once"
    assert len(a.numbers) == 1


def test_a_member_that_missed_the_last_response_is_not_fenced() -> None:
    coordinator = Coordinator(orders=2)
    a, b = Consumer(coordinator, "a", "orders"), Consumer(coordinator, "b", "orders")
    until_stable(a, b)
    b.leave()
    a.send()
    coordinator.commit()
    coordinator.answers.clear()
    a.lose()
    assert a.beat() is ErrorCode.NONE
    assert (a.epoch, a.numbers) == (3, [0, 1])


def test_who_may_commit_and_fetch_offsets() -> None:
    coordinator = Coordinator(orders=2)
    a = Consumer(coordinator, "a", "orders")
    a.beat()
    group = coordinator.group
    assert group.commit_error("a", None, 1, 0) is group.fetch_error("a", 1) is ErrorCode.NONE
    assert group.commit_error("a", None, 0, 0) is group.fetch_error("a", 0) is ErrorCode.STALE_MEMBER_EPOCH
    assert group.txn_commit_error("a", None, 0) is ErrorCode.ILLEGAL_GENERATION, "producers do not know the other error"
    assert group.commit_error("b", None, 1, 0) is group.fetch_error("b", 1) is ErrorCode.UNKNOWN_MEMBER_ID
    assert group.commit_error("", None, -1, 0) is ErrorCode.UNKNOWN_MEMBER_ID
    assert group.fetch_error(None, -1) is group.txn_commit_error("", None, -1) is ErrorCode.NONE
    a.leave()
    assert group.commit_error("", None, -1, 0) is ErrorCode.NONE


def test_an_earlier_epoch_commits_the_partitions_that_the_member_has_owned_since() -> None:
    coordinator = Coordinator(orders=2)
    a, b = Consumer(coordinator, "a", "orders"), Consumer(coordinator, "b", "orders")
    until_stable(a, b)
    kept, lost = list(a.owned), list(b.owned)
    assert coordinator.group.commit_error("a", None, 1, 0, lost) is ErrorCode.STALE_MEMBER_EPOCH
    b.leave()
    a.beat()
    for _ in range(2):
        group = coordinator.group
        assert group.commit_error("a", None, 1, 0, kept) is group.txn_commit_error("a", None, 1, kept) is ErrorCode.NONE
        assert group.commit_error("a", None, 2, 0, kept + lost) is ErrorCode.STALE_MEMBER_EPOCH, "b had it meanwhile"
        assert group.txn_commit_error("a", None, 1, lost) is ErrorCode.ILLEGAL_GENERATION
        assert group.commit_error("a", None, 4, 0, kept) is ErrorCode.STALE_MEMBER_EPOCH
        coordinator.die()


def revoking_twice() -> tuple[Coordinator, Consumer, Consumer, Consumer]:
    """Return a group whose first member has revoked partitions, and will lose another when it confirms that."""
    coordinator = Coordinator(orders=6)
    a, b, c = (Consumer(coordinator, name, "orders") for name in "abc")
    for member in (a, b, a, c):
        member.beat()
    return coordinator, a, b, c


def test_a_late_commit_of_a_revoked_partition_is_rejected_during_the_next_revocation() -> None:
    """The commit would overwrite the offset of the partition's new owner."""
    coordinator, a, b, _ = revoking_twice()
    epoch, kept = a.epoch, list(a.owned)
    a.beat()
    b.beat()
    moved = list(b.owned)
    assert moved
    assert coordinator.group.members["a"].revoking
    for _ in range(2):
        group = coordinator.group
        assert group.commit_error("a", None, epoch, 0, moved) is ErrorCode.STALE_MEMBER_EPOCH
        assert group.txn_commit_error("a", None, epoch, moved) is ErrorCode.ILLEGAL_GENERATION
        assert group.commit_error("a", None, epoch, 0, kept) is ErrorCode.NONE
        coordinator.die()


def test_a_member_that_missed_its_second_revocation_is_not_fenced() -> None:
    coordinator, a, b, c = revoking_twice()
    a.send()
    coordinator.die(stored=1)
    a.lose()
    assert a.beat() is ErrorCode.NONE
    until_stable(a, b, c)
    assert [len(member.owned) for member in (a, b, c)] == [2, 2, 2]


def test_a_partition_that_a_member_never_got_needs_no_revocation() -> None:
    coordinator = Coordinator(orders=2)
    a, b, c = (Consumer(coordinator, name, "orders") for name in "abc")
    until_stable(a, b)
    b.leave()
    a.send()  # its response, which assigns both partitions, is lost
    coordinator.die(stored=1)
    a.lose()
    c.beat()
    a.ask()
    c.beat()
    assert sorted(a.numbers + c.numbers) == [0, 1]


def test_members_have_longer_to_find_the_next_coordinator() -> None:
    coordinator = Coordinator(orders=2)
    coordinator.cluster.failover_timeout_ms = 4 * SESSION_MS
    a, b = Consumer(coordinator, "a", "orders"), Consumer(coordinator, "b", "orders")
    until_stable(a, b)
    coordinator.die()
    coordinator.pass_ms(4 * SESSION_MS - 1)
    assert a.beat() is ErrorCode.NONE
    coordinator.pass_ms(1)
    assert list(coordinator.group.members) == ["a"]
    coordinator.pass_ms(SESSION_MS)
    assert not coordinator.group.members


# --- topics


def test_new_partitions_and_topics_are_assigned_at_the_next_heartbeat() -> None:
    coordinator = Coordinator(orders=1)
    a = Consumer(coordinator, "a", "orders", "later")
    b = Consumer(coordinator, "b", regex="l.*")
    until_stable(a, b)
    assert (a.numbers, b.numbers) == ([0], [])
    coordinator.cluster.make("orders", 2)
    coordinator.cluster.make("later", 2)
    until_stable(a, b)
    assert (a.numbers, b.numbers) == ([0, 1], [0, 1])
    assert coordinator.cluster.topics is not None
    del coordinator.cluster.topics["later"]
    until_stable(a, b)
    assert (a.numbers, b.numbers) == ([0, 1], [])


def test_a_broker_that_does_not_know_all_topics_yet_takes_nothing_away() -> None:
    coordinator = Coordinator(orders=1)
    a = Consumer(coordinator, "a", "orders")
    a.beat()
    coordinator.die()
    coordinator.cluster.topics = None
    assert a.beat() is ErrorCode.NONE
    assert (a.epoch, a.numbers) == (1, [0])


def test_a_regular_expression_matches_whole_topic_names() -> None:
    coordinator = Coordinator(orders=1, reorders=1, named=1)
    a = Consumer(coordinator, "a", "named", regex="order.")
    a.beat()
    assert a.owned == {(b"named".ljust(16), 0)}, "first the topics that it names"
    until_stable(a)
    assert a.owned == {(b"named".ljust(16), 0), (b"orders".ljust(16), 0)}
    a.regex, a.is_unsure = "(", True
    assert a.beat() is ErrorCode.INVALID_REGULAR_EXPRESSION
    assert a.numbers == [0, 0]


def test_a_pattern_is_matched_once_with_each_topic(monkeypatch: pytest.MonkeyPatch) -> None:
    tested, matches = [], TopicPattern.matches
    monkeypatch.setattr(TopicPattern, "matches", lambda self, name: tested.append(name) or matches(self, name))
    coordinator = Coordinator(t1=1, other=1)
    a = Consumer(coordinator, "a", regex="t[[:digit:]]")
    until_stable(a)
    coordinator.cluster.make("t2", 1)
    until_stable(a)
    assert (sorted(tested), a.numbers) == (["other", "t1", "t2"], [0, 0])


def test_a_stored_pattern_in_pythons_syntax_keeps_its_topics(monkeypatch: pytest.MonkeyPatch) -> None:
    coordinator = Coordinator(orders=1)
    a = Consumer(coordinator, "a", regex="(?!x).*")
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(TopicPattern, "__init__", lambda self, pattern: None)
        earlier_release.setattr(TopicPattern, "matches", lambda self, name: True)
        until_stable(a)
    coordinator.die()
    a.lose()
    assert (a.beat(), a.numbers) == (ErrorCode.NONE, [0])


def test_the_group_uses_the_assignor_that_most_members_ask_for() -> None:
    coordinator = Coordinator(orders=2, payments=2)
    consumers = [Consumer(coordinator, name, "orders", "payments", assignor="range") for name in "ab"]
    until_stable(*consumers)
    assert [consumer.numbers for consumer in consumers] == [[0, 0], [1, 1]]
    consumers.append(Consumer(coordinator, "c", "orders", assignor="sticky"))
    assert consumers[2].beat() is ErrorCode.UNSUPPORTED_ASSIGNOR


@pytest.mark.parametrize(
    "wrong",
    [
        {"group_id": ""},
        {"member_id": ""},
        {"rebalance_timeout_ms": -1},
        {"topic_partitions": None},
        {"subscribed_topic_names": None},
        {"instance_id": ""},
        {"member_epoch": -3},
        {"member_epoch": -2},
    ],
    ids=str,
)
def test_a_request_that_contradicts_the_protocol_is_rejected(wrong: dict[str, object]) -> None:
    coordinator = Coordinator()
    right: dict[str, object] = {
        "group_id": GROUP,
        "member_id": "a",
        "member_epoch": 0,
        "rebalance_timeout_ms": 1,
        "subscribed_topic_names": [],
        "topic_partitions": [],
    }
    coordinator.heartbeat(None, ConsumerGroupHeartbeatRequest(**(right | wrong)))  # type: ignore[arg-type]
    assert coordinator.answers[0][1].error_code == ErrorCode.INVALID_REQUEST
    assert coordinator.shard.groups == {}


@pytest.mark.parametrize("has_offsets", [False, True], ids=["no group", "an empty classic group"])
def test_a_member_rejoins_after_the_coordinator_has_lost_its_group(has_offsets: bool) -> None:
    """After a power cut, the log may lack the group. GROUP_ID_NOT_FOUND would be fatal for librdkafka."""
    coordinator = Coordinator(orders=2)
    member = Consumer(coordinator, "a", "orders")
    until_stable(member)
    coordinator.log.clear()
    coordinator.die()
    if has_offsets:
        coordinator.shard.group(GROUP)
    assert member.beat() is ErrorCode.UNKNOWN_MEMBER_ID
    assert (member.beat(), member.numbers) == (ErrorCode.NONE, [0, 1])


# --- static members


def test_a_static_member_that_restarts_keeps_its_partitions() -> None:
    coordinator = Coordinator(orders=4)
    a, b = Consumer(coordinator, "a", "orders", instance="1"), Consumer(coordinator, "b", "orders", instance="2")
    until_stable(a, b)
    again = Consumer(coordinator, "c", "orders", instance="1")
    assert again.beat() is ErrorCode.UNRELEASED_INSTANCE_ID
    before = a.numbers
    assert a.leave(for_a_while=True) is ErrorCode.NONE
    assert again.beat() is ErrorCode.NONE
    assert (again.epoch, again.numbers) == (2, before)
    assert a.beat() is ErrorCode.FENCED_INSTANCE_ID
    b.beat()
    assert b.epoch == 2, "nobody else takes notice"


def test_a_static_member_that_stays_away_loses_its_partitions() -> None:
    coordinator = Coordinator(orders=2)
    a, b = Consumer(coordinator, "a", "orders", instance="1"), Consumer(coordinator, "b", "orders", instance="2")
    until_stable(a, b)
    a.leave(for_a_while=True)
    coordinator.pass_ms(SESSION_MS - 1)
    b.beat()
    coordinator.pass_ms(1)
    b.beat()
    assert b.numbers == [0, 1]


# --- any order of events

STEPS = st.tuples(
    st.sampled_from(
        ["ask"] * 6 + ["follow"] * 4 + ["send", "receive", "lose", "leave", "crash", "commit", "die", "die", "grow"]
    ),
    st.integers(0, 2),
)


@examples(40)
@given(st.lists(STEPS, min_size=20, max_size=60))
def test_no_partition_ever_has_two_owners(steps: list[tuple[str, int]]) -> None:
    """The coordinator or a member may die while requests, responses and writes are in flight."""
    coordinator = Coordinator(orders=3)
    members = [Consumer(coordinator, f"m{number}", "orders") for number in range(3)]
    born = len(members)
    present: set[int] = set()

    def check() -> None:
        owned = [part for member in members for part in member.owned]
        assert len(owned) == len(set(owned)), [member.numbers for member in members]

    for what, number in steps:
        if what == "commit":
            coordinator.commit(number)
        elif what == "die":
            coordinator.die(number)
        elif what == "grow":
            coordinator.cluster.make("orders", 2 + number)
        elif what == "receive":
            for response in [answer for asked, answer in coordinator.answers if asked is members[number].asked]:
                members[number].receive(response)
        elif what == "send":
            if members[number].asked is None:
                members[number].send()
                present.add(number)
        elif what == "ask":
            if members[number].asked is None:
                members[number].ask()
                present.add(number)
        elif what == "follow":
            members[number].follow()
        elif what == "lose":
            members[number].lose()
        else:
            if what == "leave" and members[number].asked is None:
                members[number].owned = frozenset()
                members[number].send(-1)
            members[number] = Consumer(coordinator, f"m{born}", "orders")
            present.discard(number)
            born += 1
        check()
    # Dead members are eventually removed, and the live ones share all partitions.
    for member in members:
        member.lose()
    there = [members[number] for number in sorted(present)]
    for _ in range(3):
        coordinator.pass_ms(SESSION_MS // 2)
        for member in there:
            member.beat()
            check()
    until_stable(*there)
    check()
    if there:
        assert coordinator.cluster.topics is not None
        count = len(coordinator.cluster.topics["orders"].partitions)
        assert sorted(number for member in there for number in member.numbers) == list(range(count))
        sizes = [len(member.owned) for member in there]
        assert max(sizes) - min(sizes) <= 1
        assert {member.state for member in coordinator.group.members.values()} == {MemberState.STABLE}
