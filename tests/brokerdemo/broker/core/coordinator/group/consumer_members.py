"""Test helpers for KIP-848 groups: a coordinator without I/O, and consumers that send realistic heartbeats."""

from dataclasses import dataclass, field
from typing import Any

from brokerdemo.broker.core.coordinator.group.consumer_group import (
    ConsumerHeartbeat,
    check_heartbeat,
    rejected_heartbeat,
)
from brokerdemo.broker.core.coordinator.group.consumer_state import GroupTiming
from brokerdemo.broker.core.coordinator.group.group import Write
from brokerdemo.broker.core.coordinator.group.group_metadata_manager import AnyGroup, GroupMetadataManager
from brokerdemo.broker.core.coordinator.group.members import by_topic, partitions_of
from brokerdemo.broker.core.coordinator.group.mixed_group import MixedGroup
from brokerdemo.broker.core.coordinator.group.policy import GroupPolicy
from brokerdemo.broker.core.coordinator.group.records import records_of
from brokerdemo.kafka.api.group_membership import (
    JOIN,
    LEAVE,
    LEAVE_FOR_A_WHILE,
    ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse,
)
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from brokerdemo.kafka.record_batch import Record

SESSION_MS = 1000
REBALANCE_MS = 3000
GROUP = "g"


@dataclass
class Topic:
    topic_id: bytes
    partitions: range


@dataclass
class Cluster:
    """The topics and settings of the coordinator's broker, as a `CoordinatorContext`."""

    topics: dict[str, Topic] | None = field(default_factory=dict)
    failover_timeout_ms: int = SESSION_MS
    policy: GroupPolicy = field(default_factory=GroupPolicy)

    def timing(self, group_id: str) -> GroupTiming:
        return GroupTiming(100, SESSION_MS, self.failover_timeout_ms)

    def make(self, name: str, partitions: int) -> None:
        assert self.topics is not None
        self.topics[name] = Topic(name.encode().ljust(16), range(partitions))


class Coordinator:
    """A group coordinator without I/O. Each write stays in `pending` until the test commits it."""

    def __init__(self, **partitions: int) -> None:
        self.cluster = Cluster()
        for name, count in partitions.items():
            self.cluster.make(name, count)
        self.now_ms = 0
        self.log: list[Record] = []
        self.pending: list[tuple[list[Record], AnyGroup, Write]] = []
        self.shard = GroupMetadataManager(0, context=self.cluster)
        self.answers: list[tuple[Any, Any]] = []  # who asked, and the response

    @property
    def group(self) -> MixedGroup:
        group = self.shard.groups[GROUP]
        assert isinstance(group, MixedGroup)
        return group

    def process_outputs(self, group: AnyGroup) -> None:
        self.answers += [(answer.respond, answer.response) for answer in group.answers]
        group.answers = []
        for write in group.writes:
            records = records_of(write.changes, self.now_ms)
            self.shard.note(records)
            self.pending.append((records, group, write))
        group.writes = []
        if isinstance(group, MixedGroup) and group.is_classic and self.shard.groups[GROUP] is group:
            self.process_outputs(self.shard.classic_group(group, self.now_ms))

    def commit(self, count: int = 1 << 30) -> None:
        """Commit the next `count` pending writes; by default, all of them."""
        while self.pending and count:
            records, group, write = self.pending.pop(0)
            self.log += records
            write.done(ErrorCode.NONE, self.now_ms)
            self.process_outputs(group)
            count -= 1

    def die(self, stored: int = 0) -> None:
        """Fail over to a new coordinator, whose log has the first `stored` of the pending writes."""
        for number, (records, group, write) in enumerate(self.pending):
            if number < stored:
                self.log += records
            write.done(ErrorCode.NOT_COORDINATOR, self.now_ms)
            self.answers += [(answer.respond, answer.response) for answer in group.answers]
            group.answers = []
        self.pending = []
        self.shard = GroupMetadataManager(0, context=self.cluster)
        self.shard.note(self.log)
        assert self.shard.load(self.now_ms) == 0

    def pass_ms(self, duration_ms: int) -> None:
        until_ms = self.now_ms + duration_ms
        while GROUP in self.shard.groups and (due_ms := self.shard.groups[GROUP].next_deadline_ms()) <= until_ms:
            self.now_ms = max(self.now_ms, due_ms)
            self.shard.groups[GROUP].tick(self.now_ms)
            self.process_outputs(self.shard.groups[GROUP])
        self.now_ms = until_ms

    def heartbeat(self, sender: object, request: ConsumerGroupHeartbeatRequest, version: int = 1) -> None:
        try:
            check_heartbeat(request, version)
            self.cluster.policy.check(request)
            before = self.shard.groups.get(GROUP)
            group = self.shard.consumer_group(GROUP, self.now_ms, joins=request.member_epoch == JOIN)
        except KafkaError as error:
            self.answers.append((sender, rejected_heartbeat(error.code, str(error))))
            return
        group.consumer_heartbeat(ConsumerHeartbeat(request, "client", "/127.0.0.1", sender), self.now_ms)
        if before is not None and before is not group:
            self.process_outputs(before)
        self.process_outputs(group)


@dataclass(eq=False)
class Asked:
    """A heartbeat request in flight."""

    sender: Consumer


class Consumer:
    """A simulated consumer. It keeps consuming `owned`, and sending heartbeats, until `follow` applies `assignment`."""

    def __init__(
        self,
        coordinator: Coordinator,
        name: str,
        *topics: str,
        regex: str | None = None,
        instance: str | None = None,
        assignor: str | None = None,
    ) -> None:
        self.coordinator = coordinator
        self.member_id = name
        self.topics, self.regex, self.instance, self.assignor = list(topics), regex, instance, assignor
        self.epoch = JOIN
        self.owned: frozenset[tuple[bytes, int]] = frozenset()
        self.assignment = self.owned
        self.is_told = self.has_followed = False
        self.is_unsure = True
        self.asked: object = None
        """The request in flight, or None if there is none or its connection was lost."""
        self.error = ErrorCode.NONE

    def send(self, epoch: int | None = None) -> None:
        """Send a heartbeat, with all fields if the previous response was lost."""
        self.asked = Asked(self)
        request = ConsumerGroupHeartbeatRequest(
            group_id=GROUP,
            member_id=self.member_id,
            member_epoch=self.epoch if epoch is None else epoch,
            instance_id=self.instance,
        )
        if epoch is None:
            if self.is_unsure or self.has_followed:
                self.follow()  # coordinators believe the report, so it must include what the member is about to take
                request.topic_partitions = by_topic(self.owned)
                self.has_followed = False
            if self.is_unsure:
                request.rebalance_timeout_ms = REBALANCE_MS
                request.subscribed_topic_names = self.topics
                request.subscribed_topic_regex = self.regex
                request.server_assignor = self.assignor
        self.coordinator.heartbeat(self.asked, request)

    def receive(self, response: ConsumerGroupHeartbeatResponse) -> None:
        self.asked = None
        self.error = ErrorCode(response.error_code)  # type: ignore[call-arg]
        if self.error in (ErrorCode.FENCED_MEMBER_EPOCH, ErrorCode.UNKNOWN_MEMBER_ID):
            self.epoch, self.is_unsure = JOIN, True
            self.owned = self.assignment = frozenset()
        elif self.error:
            self.is_unsure = True
        else:
            self.epoch, self.is_unsure = response.member_epoch, False
            if response.assignment is not None:
                self.assignment = partitions_of(response.assignment.topic_partitions)
                self.is_told = True

    def follow(self) -> None:
        """Apply the latest assignment, as a consumer does once it has committed its offsets."""
        self.has_followed |= self.is_told
        self.owned, self.is_told = self.assignment, False

    def lose(self) -> None:
        """Lose the connection before the response arrives. The consumer applies its last assignment and retries."""
        self.follow()
        self.asked, self.is_unsure = None, True

    def ask(self) -> None:
        """Send a heartbeat and receive its response."""
        self.send()
        self.coordinator.commit()
        deliver(self.coordinator)

    def beat(self) -> ErrorCode:
        """Send a heartbeat, apply the assignment in its response, and return the error code."""
        self.ask()
        self.follow()
        return self.error

    def leave(self, *, for_a_while: bool = False) -> ErrorCode:
        self.owned = self.assignment = frozenset()
        self.send(LEAVE_FOR_A_WHILE if for_a_while else LEAVE)
        self.coordinator.commit()
        deliver(self.coordinator)
        return self.error

    @property
    def numbers(self) -> list[int]:
        """The numbers of the partitions that the consumer owns, for tests with a single topic."""
        return sorted(number for _, number in self.owned)


def deliver(coordinator: Coordinator) -> None:
    """Deliver the responses to all heartbeats in flight."""
    answers = coordinator.answers
    coordinator.answers = [answer for answer in answers if not isinstance(answer[0], Asked)]
    for asked, response in answers:
        if isinstance(asked, Asked) and asked is asked.sender.asked:
            asked.sender.receive(response)


def until_stable(*consumers: Consumer) -> None:
    """Exchange heartbeats until no assignment changes any more."""
    for _ in range(20):
        before = [(consumer.epoch, consumer.owned) for consumer in consumers]
        for consumer in consumers:
            consumer.beat()
        if before == [(consumer.epoch, consumer.owned) for consumer in consumers]:
            return
    raise AssertionError("the group does not come to rest")
