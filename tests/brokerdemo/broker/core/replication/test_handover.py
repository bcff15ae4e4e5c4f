"""The leader's part in a handover: when it holds writes, and which successor it reports as ready."""

from dataclasses import replace

import pytest

from brokerdemo.broker.core.replication.partition import IsrChange, Partition, ReplicationSettings
from brokerdemo.broker.znodes import Handover, PartitionState, ReplicaAssignment
from brokerdemo.kafka.api.produce import ACKS_ALL, ACKS_LEADER, ACKS_NONE
from brokerdemo.kafka.errors import ErrorCode

EPOCHS = {1: 11, 2: 12, 3: 13}
ASSIGNED = ReplicaAssignment((1, 2, 3))
LED_BY_1 = PartitionState(1, 5, (1, 2, 3), 1, EPOCHS)
REQUESTED_MS = 1000


class Leader:
    """Broker 1's replica. Its followers have 10 records, and it has taken 2 more with `acks`."""

    def __init__(self, *successors: int, acks: int = ACKS_LEADER) -> None:
        self.heard_ms: dict[int, int] = {}
        self.partition = Partition(1, ReplicationSettings(2, 60_000), 10, 10, live=EPOCHS, heard_ms=self.heard_ms)
        self.partition.apply_state(LED_BY_1, 0, ASSIGNED, 11, 0)
        for follower in (2, 3):
            self.fetched(follower, 10, -1)
        self.partition.appended(12, acks)
        assert self.reads(Handover(successors) if successors else None) is None

    def reads(self, handover: Handover | None, version: int = 1) -> IsrChange | None:
        self.partition.apply_state(replace(LED_BY_1, handover=handover), version, ASSIGNED, 11, REQUESTED_MS)
        return self.at(0)

    def fetched(self, follower: int, offset: int, after_ms: int) -> IsrChange | None:
        self.heard_ms[follower] = REQUESTED_MS + after_ms
        self.partition.follower_fetched(follower, EPOCHS[follower], offset, REQUESTED_MS + after_ms)
        return self.at(after_ms)

    def at(self, after_ms: int) -> IsrChange | None:
        return self.partition.isr_change(REQUESTED_MS + after_ms)

    @property
    def accepted_acks(self) -> set[int]:
        return {acks for acks in EVERY_ACKS if self.partition.produce_error(acks) is ErrorCode.NONE}


EVERY_ACKS = {ACKS_ALL, ACKS_LEADER, ACKS_NONE}


@pytest.mark.parametrize("acks", [ACKS_LEADER, ACKS_NONE])
def test_writes_are_held_from_the_first_fetch_of_the_successor_until_the_election(acks: int) -> None:
    leader = Leader(2, acks=acks)
    assert leader.accepted_acks == EVERY_ACKS
    assert leader.fetched(2, 11, 1) is None
    assert leader.accepted_acks == {ACKS_ALL}
    leader.partition.appended(13, ACKS_ALL)
    change = leader.fetched(2, 12, 2)
    assert change == IsrChange(replace(LED_BY_1, handover=Handover((2,), ready=2)), 1, keeps_isr=True)
    assert leader.at(5000) is None
    assert leader.accepted_acks == {ACKS_ALL}, "the write is in flight"
    leader.partition.isr_written(change)
    assert leader.at(10_000) is None
    assert leader.accepted_acks == {ACKS_ALL}, "the controller may elect the successor at any time"
    leader.reads(None, version=3)
    assert leader.accepted_acks == EVERY_ACKS


def test_a_successor_that_hangs_holds_up_no_write_and_is_not_ready_even_if_it_has_every_record() -> None:
    leader = Leader(2, acks=ACKS_ALL)
    assert leader.fetched(3, 12, 1) is None
    assert leader.at(5000) is None
    assert leader.accepted_acks == EVERY_ACKS
    assert leader.fetched(2, 10, 5001).state.ready_successor == 2


def test_a_later_successor_is_chosen_only_after_the_first_has_had_its_time() -> None:
    leader = Leader(2, 3)
    assert leader.fetched(3, 12, 1) is None
    assert leader.at(499) is None
    assert leader.at(500).state.ready_successor == 3


def test_writes_resume_while_a_successor_is_slow_and_the_patience_doubles() -> None:
    leader, held_ms = Leader(2), []
    for after_ms in range(0, 4000, 250):
        assert leader.fetched(2, 11, after_ms) is None
        if ACKS_LEADER not in leader.accepted_acks:
            held_ms.append(after_ms)
    assert held_ms == [0, 250, 1000, 1250, 1500, 1750, 3000, 3250, 3500, 3750]


def test_a_successor_that_hangs_while_it_catches_up_holds_writes_only_once() -> None:
    leader = Leader(2)
    leader.fetched(2, 11, 0)
    for after_ms in (500, 1000, 5000):
        assert leader.at(after_ms) is None
        assert leader.accepted_acks == EVERY_ACKS


def test_writes_stay_held_while_a_report_without_a_reply_may_still_be_executed() -> None:
    leader = Leader(2)
    lost = leader.fetched(2, 12, 1)
    leader.partition.isr_not_written(lost)
    leader.heard_ms.clear()
    retry = leader.reads(Handover((2,)))
    assert (retry.version, retry.state.ready_successor) == (lost.version, None)
    assert leader.accepted_acks == {ACKS_ALL}
    leader.partition.isr_written(retry)
    assert leader.accepted_acks == EVERY_ACKS


def test_a_ready_successor_that_leaves_the_isr_ends_the_handover_without_the_controller() -> None:
    leader = Leader(2)
    leader.partition.isr_written(leader.fetched(2, 12, 1))
    change = leader.fetched(3, 12, 61_000)
    assert (change.state.isr, change.state.handover) == ((1, 3), None)
    leader.partition.isr_written(change)
    assert leader.accepted_acks == EVERY_ACKS


def test_a_new_leader_counts_the_records_of_its_predecessor_as_unreplicated() -> None:
    partition = Partition(1, ReplicationSettings(2, 60_000), 10, 12, live=EPOCHS)
    partition.apply_state(LED_BY_1, 0, ASSIGNED, 11, 0)
    partition.follower_fetched(2, 12, 12, 0)
    partition.follower_fetched(3, 13, 11, 0)
    assert partition.lacking_unreplicated() == [3]


def test_the_next_fetch_of_a_successor_is_reported_although_it_has_every_record() -> None:
    leader = Leader()
    leader.fetched(3, 12, -1)
    leader.reads(Handover((2, 3)), version=2)
    assert not leader.partition.is_level(3)
    leader.fetched(3, 12, 1)
    assert leader.partition.is_level(3)


@pytest.mark.parametrize(("acks", "isr"), [(ACKS_LEADER, (1, 3)), (ACKS_ALL, (1, 2, 3))])
def test_a_leader_that_exits_keeps_only_the_followers_with_its_unreplicated_records(acks, isr) -> None:
    leader = Leader(acks=acks)
    leader.fetched(3, 12, 1)
    leader.partition.is_leaving = True
    if (change := leader.at(2)) is not None:
        assert leader.partition.lacking_unreplicated() == [2], "a removal counts only once it is written"
        leader.partition.isr_written(change)
    assert (leader.partition.isr, leader.partition.lacking_unreplicated()) == (isr, [])
    assert leader.fetched(2, 11, 3) is None


def test_a_damaged_leader_hands_over_to_the_follower_that_has_most() -> None:
    leader = Leader(2, 3)
    leader.partition.damage.note([range(10, 12)])
    leader.fetched(3, 11, -1)
    assert leader.fetched(2, 10, 1) is None, "it cannot pass the hole, and lacks a record that the other has"
    assert leader.fetched(3, 11, 600).state.ready_successor == 3
