"""A member of a group of the consumer protocol, and its way to the partitions that it shall have.

The coordinator decides on a target assignment for all members at once, and each member moves towards it on its own. It
first gives up what it shall not have any longer, and gets the rest as soon as the former owners have given that up.

Kafka counterparts: ConsumerGroupMember, CurrentAssignmentBuilder.
"""

import enum
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from itertools import groupby

from brokerdemo.group_coordinator.records import (
    ClassicMemberMetadata,
    ConsumerGroupCurrentMemberAssignmentValue,
    ConsumerGroupMemberMetadataValue,
)
from brokerdemo.kafka.api.group_membership import JOIN, TopicPartitions

TopicPartition = tuple[bytes, int]
"""Topic id and number."""
Partitions = frozenset[TopicPartition]
NO_PARTITIONS: Partitions = frozenset()


class MemberState(enum.IntEnum):
    """The numbers are those of Kafka's records."""

    STABLE = 0
    UNREVOKED_PARTITIONS = 1
    """It has not said yet that it gave up what it lost."""
    UNRELEASED_PARTITIONS = 2
    """Other members still own a part of what it shall have."""


@dataclass(frozen=True, slots=True)
class ConsumerMember:
    """`assigned` is what it may read, and `revoking` what it was told to give up. It owns both.

    `previous_epoch` is what a member sends that has not got the response with its newest epoch. `classic` has the
    protocols of a member that still uses the classic protocol.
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

    @property
    def owned(self) -> Partitions:
        return self.assigned | self.revoking

    @property
    def subscription(self) -> tuple[tuple[str, ...], str]:
        return self.topics, self.regex

    def joining_again(self, member_id: str) -> "ConsumerMember":
        """The member after it has stopped reading everything. A static member may have another member id now."""
        return replace(
            self,
            member_id=member_id,
            epoch=JOIN,
            previous_epoch=JOIN,
            state=MemberState.STABLE,
            assigned=NO_PARTITIONS,
            revoking=NO_PARTITIONS,
        )

    def reconciled(
        self, target_epoch: int, target: Partitions, owners: Mapping[TopicPartition, str], reported: Partitions | None
    ) -> "ConsumerMember":
        """The member one step closer to its target. `reported` is what it says that it owns; None if it does not say.

        The result is the same member if it has to wait, or has arrived.
        """
        epoch = self.epoch
        if self.state is MemberState.UNREVOKED_PARTITIONS:
            if reported is None or reported & self.revoking:
                return self
            epoch += 1
        elif self.state is MemberState.STABLE and epoch == target_epoch:
            return self
        kept, lost = self.assigned & target, self.assigned - target
        if lost:
            # Even if it reports that it does not own them: it may be about to take what an earlier response gave it.
            return self._at(epoch, MemberState.UNREVOKED_PARTITIONS, kept, lost)
        released = frozenset(part for part in target - kept if owners.get(part, self.member_id) == self.member_id)
        state = MemberState.STABLE if kept | released == target else MemberState.UNRELEASED_PARTITIONS
        return self._at(target_epoch, state, kept | released)

    def _at(
        self, epoch: int, state: MemberState, assigned: Partitions, revoking: Partitions = NO_PARTITIONS
    ) -> "ConsumerMember":
        previous = self.epoch if epoch != self.epoch else self.previous_epoch
        return replace(self, epoch=epoch, previous_epoch=previous, state=state, assigned=assigned, revoking=revoking)

    # --- as it is stored

    @classmethod
    def load(
        cls,
        member_id: str,
        metadata: ConsumerGroupMemberMetadataValue,
        assignment: ConsumerGroupCurrentMemberAssignmentValue | None,
    ) -> "ConsumerMember":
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
        return replace(
            member,
            epoch=assignment.member_epoch,
            previous_epoch=assignment.previous_member_epoch,
            state=MemberState(assignment.state),
            assigned=partitions_of(assignment.assigned_partitions),
            revoking=partitions_of(assignment.partitions_pending_revocation),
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
            assigned_partitions=by_topic(self.assigned),
            partitions_pending_revocation=by_topic(self.revoking),
        )


def partitions_of(topics: Iterable[TopicPartitions]) -> Partitions:
    return frozenset((topic.topic_id, number) for topic in topics for number in topic.partitions)


def by_topic(partitions: Partitions) -> list[TopicPartitions]:
    """The partitions as Kafka's messages and records have them."""
    return [
        TopicPartitions(topic_id=topic_id, partitions=[number for _, number in numbers])
        for topic_id, numbers in groupby(sorted(partitions), key=lambda part: part[0])
    ]
