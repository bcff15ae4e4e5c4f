"""A group member whose coordinator stops responding, and the partitioning of keys and of members' ranges."""

from math import inf
from typing import Any, cast

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st
from kafka.partitioner import murmur2 as theirs
from trio.testing import MockClock

from brokerdemo.kafka.api.group_membership import (
    HEARTBEAT,
    JOIN_GROUP,
    LEAVE_GROUP,
    SYNC_GROUP,
    Coordinator,
    FindCoordinatorResponse,
    HeartbeatResponse,
    JoinGroupResponse,
    LeaveGroupResponse,
    SyncGroupResponse,
)
from brokerdemo.kafka.api.group_offsets import OFFSET_FETCH, OffsetFetchResponse, OffsetFetchResponseGroup
from brokerdemo.kafka.api.metadata import MetadataResponse
from brokerdemo.kafka.client.connection import ConnectionEnded, Connections
from brokerdemo.kafka.client.consumer import Begin, Place, Position
from brokerdemo.kafka.client.group_member import GroupMember, ranges
from brokerdemo.kafka.client.partitions import murmur2, partition_of
from brokerdemo.kafka.errors import ErrorCode

ANSWERS = {
    JOIN_GROUP: JoinGroupResponse(leader="another", member_id="m", members=[]),
    SYNC_GROUP: SyncGroupResponse(assignment=b""),
    OFFSET_FETCH: OffsetFetchResponse(groups=[OffsetFetchResponseGroup(group_id="g", topics=[])]),
    LEAVE_GROUP: LeaveGroupResponse(),
}


class Broker:
    """A fake for all of the member's connections: a broker that responds to everything except heartbeats."""

    is_busy = False

    def __init__(self, successor: int) -> None:
        self.successor = successor
        self.coordinator = 1
        self.joined = 0
        self.heartbeats = 0
        self.has_tried_again = trio.Event()

    def another(self, nursery: trio.Nursery) -> Broker:
        return self

    async def ask_any(self, api: Any, body: Any) -> Any:
        return FindCoordinatorResponse(coordinators=[Coordinator(key="g", node_id=self.coordinator, host="", port=1)])

    def learn_address(self, broker_id: int, address: tuple[str, int]) -> None:
        pass

    async def to_broker(self, broker_id: int) -> Broker:
        return self

    async def metadata(self, topic: str) -> MetadataResponse:
        return MetadataResponse(brokers=[], topics=[])

    async def request(self, api: Any, body: Any, timeout_s: float = inf) -> Any:
        if api is HEARTBEAT:
            self.coordinator = self.successor
            self.heartbeats += 1
            if self.heartbeats == 2:
                self.has_tried_again.set()
            await trio.sleep(timeout_s)
            raise ConnectionEnded
        if api is JOIN_GROUP:
            self.joined += 1
        return ANSWERS[api]


@pytest.mark.parametrize(("successor", "within_s", "joins"), [(1, 60, 2), (2, 3, 1)])
async def test_a_member_joins_again_only_if_its_coordinator_hangs_for_a_whole_session(
    successor, within_s, joins, autojump_clock: MockClock
) -> None:
    broker = Broker(successor)
    async with trio.open_nursery() as nursery:
        member = GroupMember("g", "t", Begin(Place.START), cast("Connections", broker), nursery)

        async def run() -> None:
            await member.run(lambda broker, records: None, to_end=False)

        nursery.start_soon(run)
        with trio.fail_after(within_s):
            await broker.has_tried_again.wait()
        assert broker.joined == joins
        nursery.cancel_scope.cancel()


async def test_a_member_whose_group_is_gone_joins_as_a_new_member(nursery, autojump_clock):
    member_ids = []

    class Forgetful(Broker):
        async def request(self, api, body, timeout_s=inf):
            if api is JOIN_GROUP:
                member_ids.append(body.member_id)
                joining.deadline = -inf if member_ids[1:] else joining.deadline
            return HeartbeatResponse(error_code=ErrorCode.GROUP_ID_NOT_FOUND) if api is HEARTBEAT else ANSWERS[api]

    member = GroupMember("g", "t", Begin(Place.START), cast("Connections", Forgetful(1)), nursery)
    with trio.move_on_after(60) as joining:
        await member.run(lambda broker, records: None, to_end=False)
    assert member_ids == ["", ""]


@pytest.mark.parametrize(
    ("stored", "offset"),
    [(Position(10, 0), 20), (Position(15, 0), 20), (Position(0, -1), 0), (Position(10, -1), 10), (Position(12, 0), 12)],
    ids=["our commit", "our unanswered commit", "a reset", "a reset to our commit", "another member's commit"],
)
async def test_a_member_continues_at_its_own_position_unless_the_groups_offset_has_changed(stored, offset, nursery):
    member, key = GroupMember("g", "t", Begin(Place.END), cast("Connections", Broker(1)), nursery), (b"id", 0)
    member._committed, member._sent = {key: Position(10, 0)}, {key: Position(15, 0)}
    member._last_positions = {key: Position(20, 0)}
    member._adopt({key: stored})
    assert member._begin_of(*key) == Begin(Place.OFFSET, offset, 0 if offset == 20 else stored.leader_epoch)


@given(st.binary(max_size=40))
def test_murmur2_matches_other_clients(key: bytes) -> None:
    assert murmur2(key) & 0x7FFFFFFF == theirs(key) & 0x7FFFFFFF


def test_keys_get_the_same_partitions_as_in_java() -> None:
    """The expected values were computed with `Utils.toPositive(Utils.murmur2(key)) % 12`."""
    assert [partition_of(key, 12) for key in (b"", b"21", b"foobar", b"a-little-bit-long-string")] == [
        (hashed & 0x7FFFFFFF) % 12 for hashed in (275646681, -973932308, -790332482, -985981536)
    ]


def test_ranges_of_partitions() -> None:
    assert [list(assigned) for assigned in ranges(7, 3)] == [[0, 1, 2], [3, 4], [5, 6]]
    assert [list(assigned) for assigned in ranges(1, 2)] == [[0], []]
