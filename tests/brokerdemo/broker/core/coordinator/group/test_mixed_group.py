"""A group migrates from the classic protocol to the consumer protocol and back, one member at a time."""

import pytest

from brokerdemo.broker.core.coordinator.group.classic_group import ClassicGroup, ClassicState
from brokerdemo.broker.core.coordinator.group.group import Join
from brokerdemo.broker.core.coordinator.group.mixed_group import MixedGroup
from brokerdemo.broker.core.coordinator.group.records import GroupKey, GroupValue, read, records_of
from brokerdemo.kafka.api.group_membership import (
    JoinGroupRequest,
    JoinGroupRequestProtocol,
    MemberIdentity,
    encode_subscription,
)
from brokerdemo.kafka.errors import ErrorCode
from tests.brokerdemo.broker.core.coordinator.group.classic_consumers import ClassicConsumer, CooperativeConsumer

from .consumer_members import GROUP, REBALANCE_MS, SESSION_MS, Consumer, Coordinator, until_stable


@pytest.fixture
def coordinator() -> Coordinator:
    return Coordinator(orders=4)


@pytest.fixture
def classic(coordinator: Coordinator) -> ClassicConsumer:
    """Create a classic group with one member, and return that member."""
    member = ClassicConsumer(coordinator, "old")
    joined = member.join()
    assert joined is not None
    assert member.sync([joined.member_id]) is ErrorCode.NONE
    assert (member.generation, member.numbers) == (1, [0, 1, 2, 3])
    return member


def test_members_change_their_protocol_one_by_one(coordinator: Coordinator, classic: ClassicConsumer) -> None:
    new = Consumer(coordinator, "new", "orders")
    new.beat()
    assert (new.epoch, new.numbers, classic.numbers) == (2, [], [0, 1, 2, 3]), "the other one still reads everything"
    assert classic.heartbeat() is ErrorCode.REBALANCE_IN_PROGRESS
    classic.follow()
    new.beat()
    assert sorted(new.numbers + classic.numbers) == [0, 1, 2, 3]
    assert len(new.numbers) == 2
    assert classic.group.commit_error(classic.member_id, None, classic.generation, 0) is ErrorCode.NONE

    coordinator.die()
    assert classic.heartbeat() is new.beat() is ErrorCode.NONE

    assert classic.group.leave(MemberIdentity(member_id=classic.member_id), 0) is ErrorCode.NONE
    coordinator.process_outputs(classic.group)
    until_stable(new)
    assert new.numbers == [0, 1, 2, 3]


def test_the_last_member_of_the_consumer_protocol_leaves_a_classic_group(
    coordinator: Coordinator, classic: ClassicConsumer
) -> None:
    new = Consumer(coordinator, "new", "orders")
    new.beat()
    classic.follow()
    new.beat()
    epoch = new.epoch
    assert new.leave() is ErrorCode.NONE
    assert isinstance(classic.group, ClassicGroup)
    assert classic.heartbeat() is ErrorCode.REBALANCE_IN_PROGRESS
    assert classic.group.commit_error(classic.member_id, None, classic.generation, 0) is ErrorCode.NONE
    coordinator.die()
    assert classic.heartbeat() is ErrorCode.REBALANCE_IN_PROGRESS, "the next coordinator knows of the rebalance"
    joined = classic.join()
    assert joined is not None
    assert joined.leader == classic.member_id
    assert joined.generation_id > epoch, "epochs and generations are one sequence"
    assert classic.sync([classic.member_id]) is ErrorCode.NONE
    assert classic.numbers == [0, 1, 2, 3]
    coordinator.die()
    assert isinstance(classic.group, ClassicGroup)
    assert classic.heartbeat() is ErrorCode.NONE


def test_a_downgrade_fences_no_member_whatever_its_epoch(coordinator: Coordinator, classic: ClassicConsumer) -> None:
    new = Consumer(coordinator, "new", "orders")
    new.beat()
    other = ClassicConsumer(coordinator, "other")
    other.join()
    assert classic.generation < other.generation
    new.leave()
    assert classic.heartbeat() is other.heartbeat() is ErrorCode.REBALANCE_IN_PROGRESS
    former = classic.generation
    classic.join()
    other.join()
    assert classic.group.txn_commit_error(classic.member_id, None, former) is ErrorCode.ILLEGAL_GENERATION


@pytest.mark.parametrize("fails_over", [False, True])
@pytest.mark.parametrize("rebalances", [False, True])
def test_a_downgrade_reuses_no_epoch(
    coordinator: Coordinator, classic: ClassicConsumer, fails_over: bool, rebalances: bool
) -> None:
    """A member rejoins with the same id. In the same epoch, its late commits would overwrite other members' offsets."""
    new, passing = Consumer(coordinator, "new", "orders"), Consumer(coordinator, "passing", "orders")
    new.beat()
    classic.follow()
    passing.beat()
    passing.leave()
    new.beat()
    epoch, owned = new.epoch, list(new.owned)
    assert owned
    new.leave()
    if fails_over:
        coordinator.die()
    if rebalances:
        classic.join()
        classic.sync([classic.member_id])
        assert classic.numbers == [0, 1, 2, 3]
    rejoined = Consumer(coordinator, "new", "orders")
    rejoined.beat()
    assert classic.group.commit_error("new", None, epoch, 0, owned) is ErrorCode.STALE_MEMBER_EPOCH
    assert rejoined.epoch > epoch


def test_two_conversions_give_away_no_partition_that_its_owner_may_still_commit(coordinator: Coordinator) -> None:
    first = CooperativeConsumer(coordinator, "first")
    first.join()
    first.sync([first.member_id])
    new = Consumer(coordinator, "new", "orders")
    new.beat()
    first.join()
    first.sync()
    assert coordinator.group.members[first.member_id].revoking
    new.leave()
    first.group.pending["second-id"] = SESSION_MS  # keeps the rebalance from completing
    first.join()
    rejoined = Consumer(coordinator, "new", "orders")
    rejoined.beat()
    assert first.group.commit_error(first.member_id, None, first.generation, 0) is ErrorCode.NONE
    assert rejoined.numbers == []


def test_a_rebalance_in_progress_ends_with_the_classic_group(
    coordinator: Coordinator, classic: ClassicConsumer
) -> None:
    other = ClassicConsumer(coordinator, "other")
    assert other.join() is None, "it waits for the first member"
    new = Consumer(coordinator, "new", "orders")
    new.beat()
    rejected = other.joined()
    assert rejected is not None
    assert rejected.error_code == ErrorCode.REBALANCE_IN_PROGRESS
    other.join()
    other.sync()
    for _ in range(3):
        classic.follow()
        other.follow()
        new.beat()
    assert sorted(new.numbers + classic.numbers + other.numbers) == [0, 1, 2, 3]


@pytest.mark.parametrize("revoked_by", ["the group leader", "the coordinator"])
def test_a_conversion_gives_away_no_partition_that_is_still_being_revoked(
    coordinator: Coordinator, revoked_by: str
) -> None:
    old = CooperativeConsumer(coordinator, "old")
    old.join()
    old.sync([old.member_id])
    if revoked_by == "the group leader":
        old.join()
        old.sync([])
    else:
        first = Consumer(coordinator, "first", "orders")
        first.beat()
        old.join()
        old.sync()
        first.leave()
    assert isinstance(old.group, ClassicGroup)
    assert len(old.numbers) < 4, "it is revoking the others, and confirms that by rejoining"
    new = Consumer(coordinator, "new", "orders")
    until_stable(new)
    assert new.numbers == []
    old.follow()
    until_stable(new)
    assert sorted(old.numbers + new.numbers) == [0, 1, 2, 3]


def test_a_group_that_was_classic_in_generation_0_is_loaded_with_its_last_protocol(coordinator: Coordinator) -> None:
    waiting = ClassicConsumer(coordinator, "waiting")
    waiting.group.pending["about to join"] = SESSION_MS
    waiting.group.state = ClassicState.PREPARING_REBALANCE
    assert waiting.join() is None
    first, second = Consumer(coordinator, "first", "orders"), Consumer(coordinator, "second", "orders")
    first.beat()
    first.leave()
    assert (waiting.group.type_name, waiting.group.generation) == ("classic", 0)
    second.beat()
    assert GroupKey(group=GROUP) not in [read(record)[0] for record in coordinator.shard.latest.values()]
    coordinator.die()
    assert second.beat() is ErrorCode.NONE


@pytest.mark.parametrize(("generation", "protocol"), [(0, "consumer"), (3, "classic")])
def test_a_group_with_records_of_both_protocols_is_repaired(
    coordinator: Coordinator, generation: int, protocol: str
) -> None:
    """Earlier releases left a record of generation 0 behind, and could then continue with the classic protocol."""
    Consumer(coordinator, "new", "orders").beat()
    classic = GroupValue(protocol_type="consumer", generation=generation, protocol=None, leader=None, members=[])
    coordinator.log[:0] = records_of([(GroupKey(group=GROUP), classic)], 0)
    coordinator.die()
    group = coordinator.shard.groups[GROUP]
    assert group.type_name == protocol
    coordinator.process_outputs(group)
    assert [key for key, _ in map(read, coordinator.shard.latest.values()) if key not in group.keys()] == []  # noqa: SIM118


def test_an_empty_group_takes_either_protocol(coordinator: Coordinator, classic: ClassicConsumer) -> None:
    classic.group.leave(MemberIdentity(member_id=classic.member_id), 0)
    coordinator.process_outputs(classic.group)
    new = Consumer(coordinator, "new", "orders")
    new.beat()
    assert (new.epoch, new.numbers) == (3, [0, 1, 2, 3])
    new.leave()
    assert isinstance(classic.group, MixedGroup)
    coordinator.process_outputs(coordinator.shard.classic_group(coordinator.group, 0))
    coordinator.commit()
    coordinator.die()
    assert isinstance(classic.group, ClassicGroup)
    assert classic.group.state is ClassicState.EMPTY


@pytest.mark.parametrize("metadata", [b"", encode_subscription(["orders"])], ids=["opaque", "like a subscription"])
def test_a_group_of_another_protocol_type_is_not_converted(coordinator: Coordinator, metadata: bytes) -> None:
    worker = ClassicConsumer(coordinator, "worker")
    group = coordinator.shard.group(GROUP)
    request = JoinGroupRequest(
        group_id=GROUP,
        session_timeout_ms=SESSION_MS,
        member_id="",
        protocol_type="connect",
        protocols=[JoinGroupRequestProtocol(name="default", metadata=metadata)],
    )
    group.join(Join(request, 3, "worker", "/127.0.0.1", "worker-id", worker), 0)
    coordinator.process_outputs(group)
    assert Consumer(coordinator, "new", "orders").beat() is ErrorCode.GROUP_ID_NOT_FOUND
    assert list(group.members) == ["worker-id"]


def test_a_classic_member_that_does_not_join_again_is_removed(
    coordinator: Coordinator, classic: ClassicConsumer
) -> None:
    new = Consumer(coordinator, "new", "orders")
    new.beat()
    for _ in range(REBALANCE_MS * 2 // SESSION_MS):
        classic.heartbeat()
        coordinator.pass_ms(SESSION_MS // 2)
        new.beat()
    assert new.numbers == [0, 1, 2, 3]
    assert classic.heartbeat() is ErrorCode.UNKNOWN_MEMBER_ID


def test_a_classic_member_has_to_share_an_assignor_with_the_others(
    coordinator: Coordinator, classic: ClassicConsumer
) -> None:
    Consumer(coordinator, "new", "orders").beat()
    rejected = ClassicConsumer(coordinator, "other").join(protocol="sticky")
    assert rejected is not None
    assert rejected.error_code == ErrorCode.INCONSISTENT_GROUP_PROTOCOL
