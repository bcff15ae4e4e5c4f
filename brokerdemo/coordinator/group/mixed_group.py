"""Members of the classic protocol in a group of the consumer protocol, and the change from one protocol to the other.

An application changes its protocol member by member. With the first member of the consumer protocol the group becomes
one of that protocol. The members that still use the classic one get the same kind of assignment: they join and sync as
ever, but the coordinator assigns, and answers at once. When the last member of the consumer protocol leaves, the group
is a classic one again. Epochs and generations are one sequence.

Kafka counterpart: the methods of GroupMetadataManager whose names have both protocols (KIP-848, online migration).
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import partial

from brokerdemo.coordinator.group.classic_group import ClassicGroup
from brokerdemo.coordinator.group.consumer_group import ConsumerGroup
from brokerdemo.coordinator.group.consumer_state import CoordinatorContext
from brokerdemo.coordinator.group.group import (
    MEMBER_ID_REQUIRED_SINCE,
    SESSION_TIMEOUT_MS_MAX,
    Join,
    Respond,
    rejected_join,
)
from brokerdemo.coordinator.group.members import NO_PARTITIONS, ClassicMember, ConsumerMember, MemberState, Partitions
from brokerdemo.coordinator.group.records import ClassicMemberMetadata, ClassicProtocol, GroupKey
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
    """A group of the consumer protocol with members of both."""

    @property
    def is_classic(self) -> bool:
        """Whether nobody is left who needs the consumer protocol."""
        return bool(self.members) and all(member.classic is not None for member in self.members.values())

    # --- JoinGroup, SyncGroup, Heartbeat, LeaveGroup

    def join(self, asked: Join, now_ms: int, first_joins_wait_ms: int = 0) -> None:
        """The member says what it wants and owns, and learns its epoch."""
        rejected = partial(rejected_join, asked.request.member_id)
        try:
            response = self._join(asked, now_ms)
        except KafkaError as error:
            response = rejected(error.code)
        self._answer(asked.respond, response, rejected)

    def _join(self, asked: Join, now_ms: int) -> JoinGroupResponse:
        request = asked.request
        if not 0 < request.session_timeout_ms <= SESSION_TIMEOUT_MS_MAX:
            raise KafkaError(ErrorCode.INVALID_SESSION_TIMEOUT)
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
        """What the client asks for. Raises `KafkaError` if it does not fit the other classic members."""
        others = [set(_protocols(one)) for one in self.members.values() if one.classic is not None]
        names = set(asked.protocols)
        if asked.request.protocol_type != self.protocol_type or not names.intersection(*others):
            raise KafkaError(ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
        try:
            return read_subscription(next(iter(asked.protocols.values())))
        except ProtocolError:
            raise KafkaError(ErrorCode.INCONSISTENT_GROUP_PROTOCOL) from None

    def sync(self, request: SyncGroupRequest, respond: Respond, now_ms: int) -> None:
        """The member learns which partitions it may read from now on."""
        rejected = partial(_rejected_sync, request)
        error = self._classic_error(request.member_id, request.group_instance_id, request.generation_id)
        if error is ErrorCode.NONE:
            member = self.members[request.member_id]
            name = next(iter(_protocols(member)))
            if (request.protocol_type or self.protocol_type, request.protocol_name or name) != (
                self.protocol_type,
                name,
            ):
                error = ErrorCode.INCONSISTENT_GROUP_PROTOCOL
            elif member.epoch < self.epoch and member.state is not MemberState.UNREVOKED_PARTITIONS:
                error = ErrorCode.REBALANCE_IN_PROGRESS
        if error is not ErrorCode.NONE:
            self._answer(respond, rejected(error), rejected)
            return
        self._due.pop(member.member_id, None)
        self._expect(member, now_ms)
        response = SyncGroupResponse(
            protocol_type=self.protocol_type, protocol_name=name, assignment=self._encoded(member)
        )
        self._answer(respond, response, rejected)

    def heartbeat(self, request: HeartbeatRequest, now_ms: int) -> ErrorCode:
        """The member is alive. REBALANCE_IN_PROGRESS tells it to join again, because there is something new for it."""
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
        """A member goes, or an administrator removes a static member by its instance id alone."""
        static = self.static_member(identity.group_instance_id)
        member_id = identity.member_id or (static.member_id if static is not None else "")
        error = self.member_error(member_id, identity.group_instance_id)
        if error is ErrorCode.NONE:
            self._remove([self.members[member_id]])
            self._store()
        return error

    def _encoded(self, member: ConsumerMember) -> bytes:
        """The member's partitions as consumers of the classic protocol read them."""
        topics: dict[str, list[int]] = {}
        names = {topic_id: name for name, (topic_id, _) in self.topics.items()}
        for topic_id, number in sorted(member.assigned):
            if topic_id in names:
                topics.setdefault(names[topic_id], []).append(number)
        return encode_assignment(topics)

    # --- from one protocol to the other

    @classmethod
    def of_classic(cls, classic: ClassicGroup, context: CoordinatorContext, now_ms: int) -> "MixedGroup":
        """The same group for a first member of the consumer protocol. Raises `KafkaError` if that cannot be.

        The members go on with what they read. What a rebalance in progress would have given them never comes.
        """
        group = cls(classic.group_id, context=context, epoch=classic.generation)
        if classic.is_stored:
            group._change(GroupKey(group=classic.group_id), None)
        topics = context.topics
        if topics is None:
            raise KafkaError(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS)  # it does not know what the members read
        known = {name: (topic.topic_id, len(topic.partitions)) for name, topic in topics.items()}
        for former in classic.members.values():
            try:
                subscription = read_subscription(next(iter(former.protocols.values())))
            except ProtocolError:
                raise KafkaError(
                    ErrorCode.GROUP_ID_NOT_FOUND, f"{classic.group_id} is not a group of consumers"
                ) from None
            protocols = [ClassicProtocol(name=name, metadata=data) for name, data in former.protocols.items()]
            read = _by_id(assigned_partitions(former.assignment), known)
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
        group.load(now_ms)
        classic.stand_down(ErrorCode.REBALANCE_IN_PROGRESS)
        classic.members = {}
        return group

    def to_classic(self, now_ms: int) -> ClassicGroup:
        """Return the group as a classic one, after the last member of the consumer protocol has left.

        The others must join again. Until then each keeps the epoch that it knows as its generation, so that it is told
        of a rebalance, may still commit, and does not lose its partitions.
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
                self._encoded(member),
                former_epoch=member.epoch,
            )
            for member in self.members.values()
            if member.classic is not None
        ]
        generation = max((member.epoch for member in self.members.values()), default=self.epoch)
        return ClassicGroup.take_over(self.group_id, generation, members, [(key, None) for key in self.keys()], now_ms)


def _protocols(member: ConsumerMember) -> dict[str, bytes]:
    known = member.classic.supported_protocols if member.classic is not None else []
    return {protocol.name: protocol.metadata for protocol in known}


def _by_id(partitions: list[tuple[str, int]], topics: Mapping[str, tuple[bytes, int]]) -> Partitions:
    return frozenset((topics[name][0], number) for name, number in partitions if name in topics)


def _rejected_sync(request: SyncGroupRequest, error: ErrorCode) -> SyncGroupResponse:
    return SyncGroupResponse(error_code=error, assignment=b"")
