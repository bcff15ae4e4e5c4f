"""Online migration between the group protocols: classic members in a consumer-protocol group.

An application switches protocol one member at a time. The group is converted when the first consumer-protocol member
joins. Classic members keep sending JoinGroup and SyncGroup, but the coordinator computes their assignments and responds
without waiting for the others. The group is converted back when the last consumer-protocol member leaves. Epochs and
generations form a single sequence.

Kafka counterpart: the upgrade and downgrade methods of GroupMetadataManager (KIP-848).
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import partial

from brokerdemo.broker.core.coordinator.group.classic_group import ClassicGroup
from brokerdemo.broker.core.coordinator.group.consumer_group import ConsumerGroup
from brokerdemo.broker.core.coordinator.group.consumer_state import CoordinatorContext
from brokerdemo.broker.core.coordinator.group.group import (
    MEMBER_ID_REQUIRED_SINCE,
    Join,
    Respond,
    rejected_join,
    rejected_sync,
)
from brokerdemo.broker.core.coordinator.group.members import (
    NO_PARTITIONS,
    ClassicMember,
    ConsumerMember,
    MemberState,
    Partitions,
)
from brokerdemo.broker.core.coordinator.group.records import Changes, ClassicMemberMetadata, ClassicProtocol, GroupKey
from brokerdemo.kafka.api.group_membership import (
    ConsumerSubscription,
    HeartbeatRequest,
    JoinGroupResponse,
    MemberIdentity,
    SyncGroupRequest,
    SyncGroupResponse,
    assigned_partitions,
    encode_assignment,
    owned_partitions,
    read_subscription,
)
from brokerdemo.kafka.errors import ErrorCode, KafkaError, ProtocolError


@dataclass(slots=True)
class MixedGroup(ConsumerGroup):
    """A consumer-protocol group that also accepts members that speak the classic protocol."""

    @property
    def is_classic(self) -> bool:
        """True if the group must become a classic one: all its members use that protocol, and the policy allows it."""
        has_only_classic = bool(self.members) and all(member.classic is not None for member in self.members.values())
        return has_only_classic and self.context.policy.may_downgrade

    # --- JoinGroup, SyncGroup, Heartbeat, LeaveGroup

    def join(self, asked: Join, now_ms: int, first_joins_wait_ms: int = 0) -> None:
        """Handle a classic member's JoinGroup: record its subscription and partitions, and respond with its epoch."""
        rejected = partial(rejected_join, asked.request.member_id)
        try:
            response = self._join(asked, now_ms)
        except KafkaError as error:
            response = rejected(error.code)
        self._answer(asked.respond, response, rejected)

    def _join(self, asked: Join, now_ms: int) -> JoinGroupResponse:
        request = asked.request
        if request.session_timeout_ms <= 0:
            raise KafkaError(ErrorCode.INVALID_SESSION_TIMEOUT)
        if not self.context.policy.allows_mixed_groups:
            raise KafkaError(ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
        subscription = self._subscription(asked)
        static = self.static_member(request.group_instance_id)
        if request.member_id:
            if request.group_instance_id is not None:
                self._member(request.member_id, request.group_instance_id)
            before = self.members.get(request.member_id) or ConsumerMember(request.member_id)
        elif static is not None:
            before = self._replace(static, asked.new_member_id)
        elif request.group_instance_id is None and asked.version >= MEMBER_ID_REQUIRED_SINCE:
            return rejected_join(asked.new_member_id, ErrorCode.MEMBER_ID_REQUIRED)
        else:
            before = ConsumerMember(asked.new_member_id)
        protocols = [ClassicProtocol(name=name, metadata=metadata) for name, metadata in asked.protocols.items()]
        timeout_ms = request.rebalance_timeout_ms
        member = replace(
            before,
            instance_id=request.group_instance_id,
            rack_id=subscription.rack_id,
            client_id=asked.client_id,
            client_host=asked.client_host,
            topics=tuple(subscription.topics),
            regex="",
            rebalance_timeout_ms=timeout_ms if timeout_ms >= 0 else request.session_timeout_ms,
            assignor=None,
            classic=ClassicMemberMetadata(session_timeout_ms=request.session_timeout_ms, supported_protocols=protocols),
        )
        owned = _by_id(owned_partitions(protocols[0].metadata), self.topics)
        member = self._advance(before, member, owned, now_ms)
        self._due[member.member_id] = now_ms + member.rebalance_timeout_ms  # for its SyncGroup
        return JoinGroupResponse(
            generation_id=member.epoch,
            protocol_type=self.protocol_type,
            protocol_name=protocols[0].name,
            leader="",
            member_id=member.member_id,
            members=[],
        )

    def _subscription(self, asked: Join) -> ConsumerSubscription:
        """Parse a classic member's subscription. Raise `KafkaError` if it is incompatible with the other members."""
        others = [set(_protocols(member)) for member in self.members.values() if member.classic is not None]
        names = set(asked.protocols)
        if asked.request.protocol_type != self.protocol_type or not names.intersection(*others):
            raise KafkaError(ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
        try:
            return read_subscription(next(iter(asked.protocols.values())))
        except ProtocolError:
            raise KafkaError(ErrorCode.INCONSISTENT_GROUP_PROTOCOL) from None

    def sync(self, request: SyncGroupRequest, respond: Respond, now_ms: int) -> None:
        """Handle a classic member's SyncGroup: respond with the partitions that it may now consume."""
        error = self._classic_error(request.member_id, request.group_instance_id, request.generation_id)
        if error is ErrorCode.NONE:
            member = self.members[request.member_id]
            name = next(iter(_protocols(member)))
            if not self._is_consistent(request, name):
                error = ErrorCode.INCONSISTENT_GROUP_PROTOCOL
            elif member.epoch < self.epoch and member.state is not MemberState.UNREVOKED_PARTITIONS:
                error = ErrorCode.REBALANCE_IN_PROGRESS
        if error is not ErrorCode.NONE:
            self._answer(respond, rejected_sync(error), rejected_sync)
            return
        self._due.pop(member.member_id, None)
        self._expect(member, now_ms)
        response = SyncGroupResponse(
            protocol_type=self.protocol_type, protocol_name=name, assignment=self._encoded(member.assigned)
        )
        self._answer(respond, response, rejected_sync)

    def heartbeat(self, request: HeartbeatRequest, now_ms: int) -> ErrorCode:
        """Handle a classic member's Heartbeat. Return REBALANCE_IN_PROGRESS if it must rejoin for a new assignment."""
        error = self._classic_error(request.member_id, request.group_instance_id, request.generation_id)
        if error is not ErrorCode.NONE:
            return error
        member = self.members[request.member_id]
        self._expect(member, now_ms)
        missing = self.targets.get(member.member_id, NO_PARTITIONS) - member.assigned
        may_go_on = member.state is MemberState.UNREVOKED_PARTITIONS or any(part not in self.owners for part in missing)
        if member.epoch == self.epoch and not may_go_on:
            return ErrorCode.NONE
        self._due.setdefault(member.member_id, now_ms + member.rebalance_timeout_ms)
        return ErrorCode.REBALANCE_IN_PROGRESS

    def _classic_error(self, member_id: str, instance_id: str | None, generation: int) -> ErrorCode:
        error = self.member_error(member_id, instance_id)
        if error is ErrorCode.NONE and self.members[member_id].classic is None:
            return ErrorCode.UNKNOWN_MEMBER_ID
        if error is ErrorCode.NONE and generation != self.members[member_id].epoch:
            return ErrorCode.ILLEGAL_GENERATION
        return error

    def leave(self, identity: MemberIdentity, now_ms: int) -> ErrorCode:
        """Remove a member and return the error code. An administrator may give only a static member's instance id."""
        static = self.static_member(identity.group_instance_id)
        member_id = identity.member_id or (static.member_id if static is not None else "")
        error = self.member_error(member_id, identity.group_instance_id)
        if error is ErrorCode.NONE:
            self._remove([self.members[member_id]])
            self._store()
        return error

    def _encoded(self, partitions: Partitions) -> bytes:
        """Encode partitions in the classic consumer's assignment format."""
        topics: dict[str, list[int]] = {}
        names = {topic_id: name for name, (topic_id, _) in self.topics.items()}
        for topic_id, number in sorted(partitions):
            if topic_id in names:
                topics.setdefault(names[topic_id], []).append(number)
        return encode_assignment(topics)

    # --- conversion between the protocols

    @classmethod
    def of_classic(cls, classic: ClassicGroup, context: CoordinatorContext, now_ms: int) -> MixedGroup:
        """Convert a classic group for its first consumer-protocol member. Raise `KafkaError` if that is impossible.

        The members keep their current partitions, and any rebalance in progress is abandoned. A cooperative member
        also keeps the partitions that it reported in its last JoinGroup and that are assigned to nobody, because it may
        still be revoking them.
        """
        not_consumers = KafkaError(ErrorCode.GROUP_ID_NOT_FOUND, f"{classic.group_id} is not a group of consumers")
        if classic.members and classic.protocol_type != "consumer":
            raise not_consumers
        if classic.members and not context.policy.may_upgrade:
            message = f"{classic.group_id} has classic members, and group.consumer.migration.policy allows no upgrade"
            raise KafkaError(ErrorCode.GROUP_ID_NOT_FOUND, message)
        group = cls(classic.group_id, context=context, epoch=max(classic.generation, classic.last_epoch))
        if classic.is_stored:
            group._change(GroupKey(group=classic.group_id), None)
            # Even if the join is rejected, a record must keep the epoch, and the time from which the offsets expire.
            group.store_again()
        topics = context.topics
        if topics is None:
            raise KafkaError(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS)  # the members' topic ids are not known yet
        known = {name: (topic.topic_id, len(topic.partitions)) for name, topic in topics.items()}
        given = {part for former in classic.members.values() for part in assigned_partitions(former.assignment)}
        for former in classic.members.values():
            try:
                subscription = read_subscription(next(iter(former.protocols.values())))
            except ProtocolError:
                raise not_consumers from None
            protocols = [ClassicProtocol(name=name, metadata=data) for name, data in former.protocols.items()]
            revoking = [part for part in owned_partitions(protocols[0].metadata) if part not in given]
            read = _by_id(assigned_partitions(former.assignment) + revoking, known)
            assigned = frozenset(part for part in read if part not in group.owners)
            member = ConsumerMember(
                former.member_id,
                former.instance_id,
                subscription.rack_id,
                former.client_id,
                former.client_host,
                tuple(subscription.topics),
                rebalance_timeout_ms=former.rebalance_timeout_ms,
                classic=ClassicMemberMetadata(
                    session_timeout_ms=former.session_timeout_ms, supported_protocols=protocols
                ),
                epoch=classic.generation,
                previous_epoch=classic.generation,
                assigned=assigned,
                assignment_epochs=dict.fromkeys(assigned, classic.generation),
            )
            group._put(member)
            group._set_target(member.member_id, member.assigned)
        # If the join is rejected, `to_classic` needs the names of the assigned topics at once.
        assigned_ids = {topic_id for topic_id, _ in group.owners}
        if assigned_ids:
            group._set_topics({name: topic for name, topic in known.items() if topic[0] in assigned_ids})
        group.load(now_ms)
        classic.stand_down(ErrorCode.REBALANCE_IN_PROGRESS)
        classic.members = {}
        return group

    def to_classic(self, now_ms: int) -> ClassicGroup:
        """Convert the group to a classic one, after the last consumer-protocol member has left.

        The remaining members must rejoin. Until then, each member's last epoch is accepted as its generation, so that
        it learns of the rebalance, can still commit, and does not lose its partitions.
        """
        members = [
            ClassicMember(
                member.member_id,
                member.instance_id,
                member.client_id,
                member.client_host,
                member.classic.session_timeout_ms,
                member.rebalance_timeout_ms,
                _protocols(member),
                now_ms + member.classic.session_timeout_ms,
                self._encoded(member.owned),  # it may commit those that it is revoking until its epoch ends
                former_epoch=member.epoch,
            )
            for member in self.members.values()
            if member.classic is not None
        ]
        generation = max((member.epoch for member in self.members.values()), default=self.epoch)
        removed: Changes = [(key, None) for key in self.keys()]
        return ClassicGroup.take_over(self.group_id, generation, self.epoch, members, removed, now_ms)


def _protocols(member: ConsumerMember) -> dict[str, bytes]:
    known = member.classic.supported_protocols if member.classic is not None else []
    return {protocol.name: protocol.metadata for protocol in known}


def _by_id(partitions: list[tuple[str, int]], topics: Mapping[str, tuple[bytes, int]]) -> Partitions:
    return frozenset((topics[name][0], number) for name, number in partitions if name in topics)
