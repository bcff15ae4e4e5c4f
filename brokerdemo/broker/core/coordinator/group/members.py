"""The coordinator's state for group members, in both the classic and the consumer protocol.

In the consumer protocol, the coordinator computes a target assignment for all members at once, and each member
converges on its target independently. It first revokes the partitions that it loses, and then receives each new
partition as soon as the previous owner has revoked it.

Kafka counterparts: ClassicGroupMember, ConsumerGroupMember, CurrentAssignmentBuilder.
"""

import enum
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from itertools import groupby, repeat

from brokerdemo.broker.core.coordinator.group.group import Join, Respond
from brokerdemo.broker.core.coordinator.group.records import (
    ClassicMemberMetadata,
    ConsumerGroupCurrentMemberAssignmentValue,
    ConsumerGroupMemberMetadataValue,
    MemberValue,
    OwnedPartitions,
)
from brokerdemo.common.durations import NEVER_MS
from brokerdemo.kafka.api.group_membership import (
    JOIN,
    JoinGroupResponseMember,
    TopicPartitions,
    assigned_partitions,
    owned_partitions,
)
from brokerdemo.kafka.api.groups import DescribedGroupMember


@dataclass(slots=True)
class ClassicMember:
    """A member of a classic group.

    `join` and `sync` hold the callbacks of its waiting requests. `deadline_ms` is when its session expires.
    """

    member_id: str
    instance_id: str | None
    client_id: str
    client_host: str
    session_timeout_ms: int
    rebalance_timeout_ms: int
    protocols: dict[str, bytes]  # the supported protocols, each with its subscription
    deadline_ms: int = NEVER_MS
    assignment: bytes = b""
    join: Respond | None = None
    sync: Respond | None = None
    owes_sync: bool = False
    former_epoch: int | None = None  # an earlier generation or member epoch, valid until the next rebalance completes

    @property
    def due_ms(self) -> int:
        """When the member's session expires.

        It cannot while a request is waiting, since no heartbeats are sent then.
        """
        return self.deadline_ms if self.join is None and self.sync is None else NEVER_MS

    def renew_session(self, now_ms: int) -> None:
        """Restart the member's session timeout."""
        self.deadline_ms = now_ms + self.session_timeout_ms

    def update(self, asked: Join, now_ms: int) -> None:
        """Apply a JoinGroup request to the member, and hold the response until the next generation."""
        request = asked.request
        self.client_id, self.client_host = asked.client_id, asked.client_host
        self.protocols = asked.protocols
        self.session_timeout_ms = request.session_timeout_ms
        # Version 0 has one timeout for both.
        timeout_ms = request.rebalance_timeout_ms
        self.rebalance_timeout_ms = timeout_ms if timeout_ms >= 0 else request.session_timeout_ms
        self.renew_session(now_ms)
        self.join = asked.respond

    def partitions(self) -> tuple[list[tuple[str, int]], list[tuple[str, int]]]:
        """Return the member's assigned partitions, and the partitions that it is currently consuming."""
        given = assigned_partitions(self.assignment)
        # Before rejoining, an eager member revokes everything, while a cooperative one reports what it keeps.
        waits = self.join is not None or self.owes_sync
        return given, owned_partitions(next(iter(self.protocols.values()), b"")) if waits else given

    @classmethod
    def load(cls, value: MemberValue, protocol: str, now_ms: int) -> ClassicMember:
        """Restore a member from its stored record, with a full session timeout to find this coordinator."""
        return cls(
            value.member_id,
            value.group_instance_id,
            value.client_id,
            value.client_host,
            value.session_timeout_ms,
            value.rebalance_timeout_ms,
            {protocol: value.subscription},
            now_ms + value.session_timeout_ms,
            value.assignment,
        )

    def value(self, protocol: str, assignment: bytes) -> MemberValue:
        """Return the member's entry for the group's record in __consumer_offsets."""
        return MemberValue(
            member_id=self.member_id,
            group_instance_id=self.instance_id,
            client_id=self.client_id,
            client_host=self.client_host,
            rebalance_timeout_ms=self.rebalance_timeout_ms,
            session_timeout_ms=self.session_timeout_ms,
            subscription=self.protocols.get(protocol, b""),
            assignment=assignment,
        )

    def joined(self, protocol: str) -> JoinGroupResponseMember:
        """Return the member's entry for the group leader's JoinGroup response."""
        return JoinGroupResponseMember(
            member_id=self.member_id, group_instance_id=self.instance_id, metadata=self.protocols.get(protocol, b"")
        )

    def described(self, protocol: str | None) -> DescribedGroupMember:
        """Return the member's DescribeGroups entry. `protocol` is None while the group has no assignment."""
        return DescribedGroupMember(
            member_id=self.member_id,
            group_instance_id=self.instance_id,
            client_id=self.client_id,
            client_host=self.client_host,
            member_metadata=b"" if protocol is None else self.protocols.get(protocol, b""),
            member_assignment=b"" if protocol is None else self.assignment,
        )


type TopicIdPartition = tuple[bytes, int]
"""A partition, identified by topic id and partition number."""
type Partitions = frozenset[TopicIdPartition]
NO_PARTITIONS: Partitions = frozenset()


class MemberState(enum.IntEnum):
    """A member's reconciliation state in the consumer protocol. The values are those in Kafka's records."""

    STABLE = 0
    UNREVOKED_PARTITIONS = 1
    """The member has not yet confirmed that it has revoked the partitions it lost."""
    UNRELEASED_PARTITIONS = 2
    """Other members still own part of this member's target assignment."""


@dataclass(frozen=True, slots=True)
class ConsumerMember:
    """A member of a group that uses the consumer protocol.

    Attributes:
        classic: The member's protocols, if it still speaks the classic protocol.
        previous_epoch: The epoch that the member sends if it missed the response with its current one.
        assigned: The partitions that it may consume.
        revoking: The partitions that it was told to revoke. It owns them until it confirms.
        assignment_epochs: For each partition it owns, the epoch in which it received it (KIP-1251).
    """

    member_id: str
    instance_id: str | None = None
    rack_id: str | None = None
    client_id: str = ""
    client_host: str = ""
    topics: tuple[str, ...] = ()
    regex: str = ""
    rebalance_timeout_ms: int = -1
    assignor: str | None = None
    classic: ClassicMemberMetadata | None = None
    epoch: int = JOIN
    previous_epoch: int = JOIN
    state: MemberState = MemberState.STABLE
    assigned: Partitions = NO_PARTITIONS
    revoking: Partitions = NO_PARTITIONS
    assignment_epochs: Mapping[TopicIdPartition, int] = field(default_factory=dict)

    @property
    def owned(self) -> Partitions:
        return self.assigned | self.revoking

    @property
    def subscription(self) -> tuple[tuple[str, ...], str]:
        return self.topics, self.regex

    @property
    def progress(self) -> tuple[object, ...]:
        """The fields that `assignment_value` stores, in a form that is cheap to compare."""
        return self.epoch, self.previous_epoch, self.state, self.assigned, self.revoking, self.assignment_epochs

    def may_commit(self, epoch: int, partitions: Collection[TopicIdPartition]) -> bool:
        """Return True if the member may commit offsets for `partitions` with the member epoch `epoch`.

        A commit can race with the heartbeat that increments the epoch. An earlier epoch is therefore valid for
        partitions that the member has owned ever since, because no other member can have consumed them meanwhile.
        """
        if epoch >= self.epoch or not partitions:
            return epoch == self.epoch
        return all(self.assignment_epochs.get(part, self.epoch) <= epoch for part in partitions)

    def joining_again(self, member_id: str) -> ConsumerMember:
        """Return the member as it rejoins, with no partitions. A static member may have a new `member_id`."""
        return replace(
            self,
            member_id=member_id,
            epoch=JOIN,
            previous_epoch=JOIN,
            state=MemberState.STABLE,
            assigned=NO_PARTITIONS,
            revoking=NO_PARTITIONS,
            assignment_epochs={},
        )

    def reconciled(
        self, target_epoch: int, target: Partitions, owners: Mapping[TopicIdPartition, str], reported: Partitions | None
    ) -> ConsumerMember:
        """Return the member one step closer to its target, or the same member if it must wait or has reached it.

        `reported` is what the member says that it owns, or None if it does not say. As in Kafka, a partition has to be
        revoked only if the member may own it. A client that never got the response that assigned a partition sees no
        change when the partition is taken away, and would never acknowledge that.
        """

        def may_own(partitions: Partitions) -> bool:
            return bool(partitions if reported is None else partitions & reported)

        if may_own(self.revoking) or (self.state is MemberState.STABLE and self.epoch == target_epoch):
            return self
        kept, lost = self.assigned & target, self.assigned - target
        if may_own(lost):
            # Releasing partitions must end the epoch, or a late commit could overwrite their next owner's offsets.
            epoch = self.epoch + 1 if self.revoking else self.epoch
            return self._at(epoch, MemberState.UNREVOKED_PARTITIONS, kept, lost)
        released = frozenset(part for part in target - kept if owners.get(part, self.member_id) == self.member_id)
        state = MemberState.STABLE if kept | released == target else MemberState.UNRELEASED_PARTITIONS
        return self._at(target_epoch, state, kept | released)

    def _at(
        self, epoch: int, state: MemberState, assigned: Partitions, revoking: Partitions = NO_PARTITIONS
    ) -> ConsumerMember:
        previous = self.epoch if epoch != self.epoch else self.previous_epoch
        epochs = {
            part: self.assignment_epochs[part] if part in self.assigned else epoch for part in assigned | revoking
        }
        return replace(
            self,
            epoch=epoch,
            previous_epoch=previous,
            state=state,
            assigned=assigned,
            revoking=revoking,
            assignment_epochs=epochs,
        )

    # --- conversion to and from records

    @classmethod
    def load(
        cls,
        member_id: str,
        metadata: ConsumerGroupMemberMetadataValue,
        assignment: ConsumerGroupCurrentMemberAssignmentValue | None,
    ) -> ConsumerMember:
        member = cls(
            member_id,
            metadata.instance_id,
            metadata.rack_id,
            metadata.client_id,
            metadata.client_host,
            tuple(metadata.subscribed_topic_names),
            metadata.subscribed_topic_regex or "",
            metadata.rebalance_timeout_ms,
            metadata.server_assignor,
            metadata.classic_member_metadata,
        )
        if assignment is None:
            return member
        epochs = {
            (topic.topic_id, number): epoch
            for topic in (*assignment.assigned_partitions, *assignment.partitions_pending_revocation)
            for number, epoch in zip(
                topic.partitions, topic.assignment_epochs or repeat(assignment.member_epoch), strict=False
            )
        }
        return replace(
            member,
            epoch=assignment.member_epoch,
            previous_epoch=assignment.previous_member_epoch,
            state=MemberState(assignment.state),
            assigned=partitions_of(assignment.assigned_partitions),
            revoking=partitions_of(assignment.partitions_pending_revocation),
            assignment_epochs=epochs,
        )

    def metadata_value(self) -> ConsumerGroupMemberMetadataValue:
        return ConsumerGroupMemberMetadataValue(
            instance_id=self.instance_id,
            rack_id=self.rack_id,
            client_id=self.client_id,
            client_host=self.client_host,
            subscribed_topic_names=list(self.topics),
            subscribed_topic_regex=self.regex or None,
            rebalance_timeout_ms=self.rebalance_timeout_ms,
            server_assignor=self.assignor,
            classic_member_metadata=self.classic,
        )

    def assignment_value(self) -> ConsumerGroupCurrentMemberAssignmentValue:
        return ConsumerGroupCurrentMemberAssignmentValue(
            member_epoch=self.epoch,
            previous_member_epoch=self.previous_epoch,
            state=self.state,
            assigned_partitions=self._with_epochs(self.assigned),
            partitions_pending_revocation=self._with_epochs(self.revoking),
        )

    def _with_epochs(self, partitions: Partitions) -> list[OwnedPartitions]:
        return [
            OwnedPartitions(
                topic_id=topic.topic_id,
                partitions=topic.partitions,
                assignment_epochs=[self.assignment_epochs[topic.topic_id, number] for number in topic.partitions],
            )
            for topic in by_topic(partitions)
        ]


def partitions_of(topics: Iterable[TopicPartitions | OwnedPartitions]) -> Partitions:
    return frozenset((topic.topic_id, number) for topic in topics for number in topic.partitions)


def by_topic(partitions: Partitions) -> list[TopicPartitions]:
    """Group partitions by topic id, as Kafka's messages and records do."""
    return [
        TopicPartitions(topic_id=topic_id, partitions=[number for _, number in numbers])
        for topic_id, numbers in groupby(sorted(partitions), key=lambda part: part[0])
    ]
