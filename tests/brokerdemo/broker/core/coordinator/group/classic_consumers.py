"""Simulated classic consumers for groups that mix both protocols."""

from brokerdemo.broker.core.coordinator.group.group import Join
from brokerdemo.broker.core.coordinator.group.group_metadata_manager import AnyGroup
from brokerdemo.kafka.api.group_membership import (
    ConsumerAssignmentTopic,
    ConsumerSubscription,
    HeartbeatRequest,
    JoinGroupRequest,
    JoinGroupRequestProtocol,
    JoinGroupResponse,
    SyncGroupRequest,
    SyncGroupRequestAssignment,
    assigned_partitions,
    encode_assignment,
    encode_subscription,
)
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.message_codec import writer

from .consumer_members import GROUP, REBALANCE_MS, SESSION_MS, Coordinator


class ClassicConsumer:
    """A simulated classic consumer that rebalances eagerly.

    As the leader, it gives all partitions to the first member.
    """

    def __init__(self, coordinator: Coordinator, name: str) -> None:
        self.coordinator, self.name = coordinator, name
        self.member_id = ""
        self.generation = -1
        self.numbers: list[int] = []

    @property
    def group(self) -> AnyGroup:
        return self.coordinator.shard.group(GROUP)

    def response(self) -> object:
        """The last response that the consumer received, if any."""
        self.coordinator.commit()
        found = [response for asked, response in self.coordinator.answers if asked is self]
        self.coordinator.answers = [answer for answer in self.coordinator.answers if answer[0] is not self]
        return found[-1] if found else None

    def subscription(self) -> bytes:
        """Revoke all partitions, and return the metadata for JoinGroup."""
        self.numbers = []
        return encode_subscription(["orders"])

    def join(self, *, protocol: str = "range") -> JoinGroupResponse | None:
        request = JoinGroupRequest(
            group_id=GROUP,
            session_timeout_ms=SESSION_MS,
            rebalance_timeout_ms=REBALANCE_MS,
            member_id=self.member_id,
            protocol_type="consumer",
            protocols=[JoinGroupRequestProtocol(name=protocol, metadata=self.subscription())],
        )
        group = self.group
        group.join(Join(request, 3, self.name, "/127.0.0.1", f"{self.name}-id", self), self.coordinator.now_ms)
        self.coordinator.process_outputs(group)
        return self.joined()

    def joined(self) -> JoinGroupResponse | None:
        response = self.response()
        assert response is None or isinstance(response, JoinGroupResponse)
        if response is not None and not response.error_code:
            self.member_id, self.generation = response.member_id, response.generation_id
        return response

    def sync(self, members: list[str] | None = None) -> ErrorCode | None:
        """Send SyncGroup and return its error code, or None while it waits for the leader's assignment."""
        everything = encode_assignment({"orders": [0, 1, 2, 3]})
        parts = [SyncGroupRequestAssignment(member_id=m, assignment=everything) for m in (members or [])[:1]]
        request = SyncGroupRequest(
            group_id=GROUP, generation_id=self.generation, member_id=self.member_id, assignments=parts
        )
        group = self.group
        group.sync(request, self, self.coordinator.now_ms)
        self.coordinator.process_outputs(group)
        return self.synced()

    def synced(self) -> ErrorCode | None:
        response = self.response()
        if response is None:
            return None
        self.numbers = [number for _, number in assigned_partitions(response.assignment)]  # type: ignore[attr-defined]
        return ErrorCode(response.error_code)  # type: ignore[attr-defined, call-arg]

    def heartbeat(self) -> ErrorCode:
        request = HeartbeatRequest(group_id=GROUP, generation_id=self.generation, member_id=self.member_id)
        return self.group.heartbeat(request, self.coordinator.now_ms)

    def follow(self) -> None:
        """Rejoin and sync until the group has no new assignment for this consumer."""
        for _ in range(10):
            if self.heartbeat() is ErrorCode.NONE:
                return
            self.join()
            self.sync()
        raise AssertionError("the member has to join again and again")


class CooperativeConsumer(ClassicConsumer):
    """A simulated classic consumer that keeps its partitions while it rejoins."""

    def subscription(self) -> bytes:
        owned = [ConsumerAssignmentTopic(topic="orders", partitions=self.numbers)]
        subscription = ConsumerSubscription(version=1, topics=["orders"], owned_partitions=owned)
        chunks: list[bytes] = []
        writer(ConsumerSubscription, 1, flexible=False)(subscription, chunks)
        return b"".join(chunks)
