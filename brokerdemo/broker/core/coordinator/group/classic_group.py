"""The state machine of a group that uses the classic rebalance protocol (JoinGroup and SyncGroup).

    Empty --join--> PreparingRebalance --all have joined--> CompletingRebalance --the leader's assignment--> Stable
                          ^------ a member joins, changes its subscription, leaves or times out ---------------'

JoinGroup and SyncGroup requests come with a `respond` callback, which is held until the response is ready.

The group leader computes the assignment, and the coordinator only distributes it. Cooperative rebalancing therefore
needs no special handling: a member that has revoked partitions simply rejoins with new metadata.

Kafka counterpart: ClassicGroup.
"""

import enum
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial

from brokerdemo.broker.core.coordinator.group.group import (
    MEMBER_ID_REQUIRED_SINCE,
    Answer,
    Group,
    Join,
    Respond,
    Write,
    rejected_join,
    rejected_sync,
)
from brokerdemo.broker.core.coordinator.group.members import ClassicMember
from brokerdemo.broker.core.coordinator.group.records import Changes, GroupKey, GroupValue, Key
from brokerdemo.common.durations import NEVER_MS
from brokerdemo.kafka.api.group_membership import (
    HeartbeatRequest,
    JoinGroupRequest,
    JoinGroupResponse,
    MemberIdentity,
    SyncGroupRequest,
    SyncGroupResponse,
    subscribed_topics,
)
from brokerdemo.kafka.api.groups import DescribedGroup
from brokerdemo.kafka.errors import ErrorCode

SKIP_ASSIGNMENT_SINCE = 9  # the first JoinGroup version that can tell the leader to skip the assignment


class ClassicState(enum.Enum):
    """The state of a classic group. The values are the names that clients see."""

    EMPTY = "Empty"
    PREPARING_REBALANCE = "PreparingRebalance"
    COMPLETING_REBALANCE = "CompletingRebalance"
    STABLE = "Stable"


@dataclass(slots=True)
class ClassicGroup(Group[ClassicMember]):
    """The coordinator's state for one group that uses the classic protocol."""

    type_name = "classic"

    state: ClassicState = ClassicState.EMPTY
    generation: int = 0
    last_epoch: int = 0  # the group epoch before a conversion to this protocol; the next generation must exceed it
    protocol: str | None = None
    leader: str | None = None
    pending: dict[str, int] = field(default_factory=dict)  # issued member ids, with their deadlines to join
    first_joins_until_ms: int = 0  # the end of group.initial.rebalance.delay.ms
    is_initial_rebalance: bool = False  # the rebalance began in an empty group
    rebalance_deadline_ms: int = NEVER_MS  # for the joins, then for the syncs
    is_reopened: bool = False  # see `reopen_rebalance`
    has_record: bool = False  # the group was loaded or converted, so it is stored even in generation 0
    has_new_static_id: bool = False  # a static member will learn its member id when this rebalance completes
    has_lost_owner: bool = False  # a member with partitions has been removed since the last assignment

    @classmethod
    def load(cls, group_id: str, value: GroupValue, now_ms: int) -> ClassicGroup:
        """Restore a group from its stored record. Each member gets a full session timeout to find this coordinator."""
        group = cls(group_id, value.protocol_type, changed_ms=value.changed_ms, generation=value.generation)
        group.protocol, group.leader, group.has_record = value.protocol, value.leader, True
        group.last_epoch = value.last_epoch
        for member in value.members:
            group.members[member.member_id] = ClassicMember.load(member, value.protocol or "", now_ms)
        if group.members:
            group.state = ClassicState.STABLE
            if group.leader is None:  # see `_unassigned_changes`
                group.prepare_rebalance(now_ms)
        return group

    @classmethod
    def take_over(
        cls,
        group_id: str,
        generation: int,
        last_epoch: int,
        members: list[ClassicMember],
        removed: Changes,
        now_ms: int,
    ) -> ClassicGroup:
        """Create the classic group that replaces a consumer-protocol group, and start a rebalance.

        `removed` holds the tombstones of the old group.
        """
        group = cls(group_id, "consumer", generation=generation, last_epoch=last_epoch, has_record=True)
        if members:
            group.members = {member.member_id: member for member in members}
            group.state, group.protocol = ClassicState.STABLE, group._vote()
        group.writes.append(Write([*removed, *group._unassigned_changes()], lambda error, now_ms: None))
        if members:
            group.prepare_rebalance(now_ms)
        return group

    # --- JoinGroup

    def join(self, asked: Join, now_ms: int, first_joins_wait_ms: int = 0) -> None:
        """Handle JoinGroup.

        An empty group waits `first_joins_wait_ms`, so that members starting together rebalance once.
        """
        if self.state is ClassicState.EMPTY:
            self.first_joins_until_ms = now_ms + first_joins_wait_ms
        request, respond = asked.request, asked.respond
        error = self._join_error(request)
        if error is not ErrorCode.NONE:
            self._reject_join(respond, error, request.member_id)
            return
        if not request.member_id:
            former = self.static_member(request.group_instance_id)
            if former is not None:
                self._replace(former, asked, now_ms)
            elif request.group_instance_id is None and asked.version >= MEMBER_ID_REQUIRED_SINCE:
                # KIP-394: if this response is lost, the client's retry leaves no phantom member behind.
                self.pending[asked.new_member_id] = now_ms + request.session_timeout_ms
                self._reject_join(respond, ErrorCode.MEMBER_ID_REQUIRED, asked.new_member_id)
            else:
                self._add(asked.new_member_id, asked, now_ms)
            return
        member = self.members.get(request.member_id)
        if member is None:
            self._add(request.member_id, asked, now_ms)
            return
        changed = member.protocols != asked.protocols
        may_change = self.state is ClassicState.STABLE and self.leader == member.member_id
        if self.state is ClassicState.PREPARING_REBALANCE or changed or may_change or self.is_reopened:
            self._update(member, asked, now_ms)
            self.prepare_rebalance(now_ms)
        else:
            # A retry after a lost response: send the current generation again.
            member.renew_session(now_ms)
            self.answers.append(Answer(respond, self._joined(member)))

    def _join_error(self, request: JoinGroupRequest) -> ErrorCode:
        if request.session_timeout_ms <= 0:
            return ErrorCode.INVALID_SESSION_TIMEOUT
        names = {protocol.name for protocol in request.protocols}
        if not request.protocol_type or not names:
            return ErrorCode.INCONSISTENT_GROUP_PROTOCOL
        if self.members and (request.protocol_type != self.protocol_type or not names & self._common_protocols()):
            return ErrorCode.INCONSISTENT_GROUP_PROTOCOL
        if request.member_id and request.member_id not in self.pending:
            return self.member_error(request.member_id, request.group_instance_id)
        return ErrorCode.NONE

    def _common_protocols(self) -> set[str]:
        """Return the protocols that every member supports. The set is never empty while there are members."""
        return set.intersection(*(set(member.protocols) for member in self.members.values()))

    def _add(self, member_id: str, asked: Join, now_ms: int) -> None:
        request = asked.request
        self.pending.pop(member_id, None)
        if not self.members:
            self.protocol_type = request.protocol_type
        member = ClassicMember(member_id, request.group_instance_id, asked.client_id, asked.client_host, 0, 0, {})
        self.members[member_id] = member
        self.leader = self.leader or member_id
        self.has_new_static_id |= member.instance_id is not None
        self._update(member, asked, now_ms)
        self.prepare_rebalance(now_ms)

    def _update(self, member: ClassicMember, asked: Join, now_ms: int) -> None:
        self._end_waits(member, ErrorCode.REBALANCE_IN_PROGRESS)
        member.update(asked, now_ms)

    def _replace(self, former: ClassicMember, asked: Join, now_ms: int) -> None:
        """Let a restarted static member take over the place and partitions of its previous member id (KIP-345)."""
        self._end_waits(former, ErrorCode.FENCED_INSTANCE_ID)
        leader_before = self.leader
        member_id = asked.new_member_id
        self.members = {(member_id if m is former else name): m for name, m in self.members.items()}
        if self.leader == former.member_id:
            self.leader = member_id
        former.member_id = member_id
        self._update(former, asked, now_ms)
        if self.state is not ClassicState.STABLE or self._vote() != self.protocol:
            self.has_new_static_id = True
            self.prepare_rebalance(now_ms)
            return
        former.join = None
        response = self._joined(former)
        if asked.version >= SKIP_ASSIGNMENT_SINCE:
            response.skip_assignment = self.leader == member_id
        elif self.leader == member_id:
            # A client too old for skip_assignment must not learn that it is the leader.
            response.leader, response.members = leader_before or "", []
        self._answer_joins_once_stored(self._changes(), [Answer(asked.respond, response)])

    def _answer_joins_once_stored(self, changes: Changes, answers: list[Answer]) -> None:
        """Store the group before sending JoinGroup responses that give a static member its member id.

        Otherwise the next coordinator might know only the member's previous id, and fence the member, which is fatal.
        """

        def stored(error: ErrorCode, now_ms: int) -> None:
            for answer in answers:
                if error is ErrorCode.NONE:
                    self.answers.append(answer)
                else:
                    self._reject_join(answer.respond, error, "")

        self.writes.append(Write(changes, stored))

    def _reject_join(self, respond: Respond, error: ErrorCode, member_id: str) -> None:
        self.answers.append(Answer(respond, rejected_join(member_id, error)))

    def _joined(self, member: ClassicMember) -> JoinGroupResponse:
        """Build a member's successful JoinGroup response. Only the leader's lists all members' subscriptions."""
        protocol = self.protocol or ""
        listed = self.members.values() if member.member_id == self.leader else ()
        return JoinGroupResponse(
            generation_id=self.generation,
            protocol_type=self.protocol_type,
            protocol_name=protocol,
            leader=self.leader or "",
            member_id=member.member_id,
            members=[member.joined(protocol) for member in listed],
        )

    # --- rebalancing

    def prepare_rebalance(self, now_ms: int) -> None:
        """Start a rebalance if none is running. Members must rejoin within the longest of their rebalance timeouts."""
        if self.state is not ClassicState.PREPARING_REBALANCE:
            for member in self.members.values():
                self._answer_sync(member, ErrorCode.REBALANCE_IN_PROGRESS)
                member.owes_sync = False
            self.is_initial_rebalance, self.is_reopened = self.state is ClassicState.EMPTY, False
            self.state = ClassicState.PREPARING_REBALANCE
            longest_ms = max((member.rebalance_timeout_ms for member in self.members.values()), default=0)
            self.rebalance_deadline_ms = now_ms + longest_ms
        self._complete_joins_if_all_are_here(now_ms)

    def reopen_rebalance(self, until_ms: int) -> None:
        """Return a stable group to CompletingRebalance, for an injected fault.

        No assignment will arrive, so a new rebalance begins at `until_ms`, or earlier if a member joins.
        """
        if self.state is ClassicState.STABLE or self.is_reopened:
            self.state, self.is_reopened, self.rebalance_deadline_ms = ClassicState.COMPLETING_REBALANCE, True, until_ms

    def outdate(self, member_id: str) -> None:
        """Start a generation of which one member has not heard, for an injected fault. Other members are unaffected."""
        for member in self.members.values():
            if member.member_id == member_id:
                member.former_epoch = None
            elif member.former_epoch is None:
                member.former_epoch = self.generation
        self.generation += 1

    @property
    def _all_are_here(self) -> bool:
        return (
            self.state is ClassicState.PREPARING_REBALANCE
            and (self.is_initial_rebalance or not self.pending)  # as in Kafka
            and all(member.join is not None for member in self.members.values())
        )

    def _complete_joins_if_all_are_here(self, now_ms: int) -> None:
        if self._all_are_here and now_ms >= self.first_joins_until_ms:
            self._complete_joins(now_ms)

    def _complete_joins(self, now_ms: int) -> None:
        """Start the next generation. Dynamic members that have not rejoined are removed; static ones are kept."""
        self.members = {m.member_id: m for m in self.members.values() if m.join is not None or m.instance_id}
        joined = [member for member in self.members.values() if member.join is not None]
        if self.members and not joined:
            # Only static members are left and none has rejoined: wait for them, or for their sessions to expire.
            self.rebalance_deadline_ms = now_ms + max(m.rebalance_timeout_ms for m in self.members.values())
            return
        self.generation = max(self.generation, self.last_epoch) + 1
        for member in self.members.values():
            member.former_epoch = None
        self.rebalance_deadline_ms = NEVER_MS
        if not joined:
            self.state, self.protocol, self.leader = ClassicState.EMPTY, None, None
            self.writes.append(Write(self._changes(), lambda error, now_ms: None))
            return
        if self.leader not in {member.member_id for member in joined}:
            self.leader = joined[0].member_id
        self.state, self.protocol = ClassicState.COMPLETING_REBALANCE, self._vote()
        self.rebalance_deadline_ms = now_ms + max(member.rebalance_timeout_ms for member in joined)
        answers = []
        for member in joined:
            assert member.join is not None
            answers.append(Answer(member.join, self._joined(member)))
            member.join, member.owes_sync = None, True
            member.renew_session(now_ms)
        if self.has_new_static_id:
            self.has_new_static_id = False
            self._answer_joins_once_stored(self._unassigned_changes(), answers)
        else:
            self.answers += answers

    def _vote(self) -> str:
        """Return the protocol that most members prefer, among those that all of them support."""
        common = self._common_protocols()
        votes = [next(name for name in member.protocols if name in common) for member in self.members.values()]
        return max(dict.fromkeys(votes), key=votes.count)

    # --- SyncGroup

    def sync(self, request: SyncGroupRequest, respond: Respond, now_ms: int) -> None:
        """Handle SyncGroup. The leader's request carries all assignments, and each member is sent its own."""
        error = self._generation_error(request.member_id, request.group_instance_id, request.generation_id)
        if error is ErrorCode.NONE:
            if self.state is ClassicState.PREPARING_REBALANCE:
                error = ErrorCode.REBALANCE_IN_PROGRESS
            elif not self._is_consistent(request, self.protocol):
                error = ErrorCode.INCONSISTENT_GROUP_PROTOCOL
        if error is not ErrorCode.NONE:
            self.answers.append(Answer(respond, rejected_sync(error)))
            return
        member = self.members[request.member_id]
        member.renew_session(now_ms)
        is_first_sync, member.owes_sync = member.owes_sync, False
        self._answer_sync(member, ErrorCode.REBALANCE_IN_PROGRESS)
        member.sync = respond
        if self.state is ClassicState.STABLE:
            self._answer_sync(member, ErrorCode.NONE)
        elif member.member_id == self.leader and is_first_sync:  # a retry waits for the assignment being stored
            assignments = {assigned.member_id: bytes(assigned.assignment) for assigned in request.assignments}
            self.writes.append(Write(self._changes(assignments), partial(self._assigned, self.generation, assignments)))

    def _assigned(self, generation: int, assignments: Mapping[str, bytes], error: ErrorCode, now_ms: int) -> None:
        """Called with the result of storing the assignment: send it to the members, or rebalance again on failure."""
        if self.state is not ClassicState.COMPLETING_REBALANCE or self.generation != generation:
            return
        if error is not ErrorCode.NONE:
            for member in self.members.values():
                self._answer_sync(member, error)
            self.prepare_rebalance(now_ms)
            return
        self.state, self.has_lost_owner = ClassicState.STABLE, False
        for member in self.members.values():
            member.assignment = assignments.get(member.member_id, b"")
            if member.sync is not None:
                member.renew_session(now_ms)
                self._answer_sync(member, ErrorCode.NONE)

    def _answer_sync(self, member: ClassicMember, error: ErrorCode) -> None:
        if member.sync is None:
            return
        response = SyncGroupResponse(error_code=error, assignment=b"")
        if error is ErrorCode.NONE:
            response.protocol_type, response.protocol_name = self.protocol_type, self.protocol
            response.assignment = member.assignment
        self.answers.append(Answer(member.sync, response))
        member.sync = None

    # --- Heartbeat, OffsetCommit, LeaveGroup

    def heartbeat(self, request: HeartbeatRequest, now_ms: int) -> ErrorCode:
        error = self._generation_error(request.member_id, request.group_instance_id, request.generation_id)
        if error is not ErrorCode.NONE:
            return error
        member = self.members[request.member_id]
        member.renew_session(now_ms)
        return ErrorCode.REBALANCE_IN_PROGRESS if self.state is ClassicState.PREPARING_REBALANCE else ErrorCode.NONE

    def commit_error(
        self,
        member_id: str,
        instance_id: str | None,
        epoch: int,
        now_ms: int,
        partitions: Collection[tuple[bytes, int]] = (),
    ) -> ErrorCode:
        """Return NONE if the sender may commit offsets, otherwise the error. A commit also counts as a heartbeat."""
        if epoch < 0 and not self.members:
            return ErrorCode.NONE  # a client with manual assignment may commit only while the group is empty
        error = self._generation_error(member_id, instance_id, epoch)
        if error is not ErrorCode.NONE:
            return error
        member = self.members[member_id]
        member.renew_session(now_ms)
        # The member has joined the new generation but has no assignment in it yet.
        return ErrorCode.REBALANCE_IN_PROGRESS if self.state is ClassicState.COMPLETING_REBALANCE else ErrorCode.NONE

    def txn_commit_error(
        self, member_id: str, instance_id: str | None, epoch: int, partitions: Collection[tuple[bytes, int]] = ()
    ) -> ErrorCode:
        if epoch < 0 and not member_id and instance_id is None:
            return ErrorCode.NONE
        return self._generation_error(member_id, instance_id, epoch)

    def _generation_error(self, member_id: str, instance_id: str | None, generation: int) -> ErrorCode:
        error = self.member_error(member_id, instance_id)
        if error is ErrorCode.NONE and generation not in (self.generation, self.members[member_id].former_epoch):
            return ErrorCode.ILLEGAL_GENERATION
        return error

    def leave(self, identity: MemberIdentity, now_ms: int) -> ErrorCode:
        if identity.member_id in self.pending:
            del self.pending[identity.member_id]
            self._complete_joins_if_all_are_here(now_ms)
            return ErrorCode.NONE
        static = self.static_member(identity.group_instance_id)
        member_id = identity.member_id or (static.member_id if static is not None else "")
        error = self.member_error(member_id, identity.group_instance_id)
        if error is ErrorCode.NONE:
            self._remove([self.members[member_id]], now_ms)
        return error

    def _remove(self, members: list[ClassicMember], now_ms: int) -> None:
        for member in members:
            self._end_waits(member, ErrorCode.UNKNOWN_MEMBER_ID)
            self.has_lost_owner |= bool(member.partitions()[0])
            del self.members[member.member_id]
        if self.leader not in self.members:
            self.leader = next(iter(self.members), None)
        self.prepare_rebalance(now_ms)

    def _end_waits(self, member: ClassicMember, error: ErrorCode) -> None:
        if member.join is not None:
            self._reject_join(member.join, error, member.member_id)
            member.join = None
        self._answer_sync(member, error)

    def stand_down(self, error: ErrorCode) -> None:
        for member in self.members.values():
            self._end_waits(member, error)

    # --- time

    def tick(self, now_ms: int) -> None:
        self.pending = {member_id: until_ms for member_id, until_ms in self.pending.items() if until_ms > now_ms}
        silent = [m for m in self.members.values() if m.due_ms <= now_ms]
        if silent:
            self._remove(silent, now_ms)
        else:
            self._complete_joins_if_all_are_here(now_ms)
        if self.rebalance_deadline_ms > now_ms:
            return
        if self.state is ClassicState.PREPARING_REBALANCE:
            self._complete_joins(now_ms)
        elif self.is_reopened:
            self.prepare_rebalance(now_ms)
        else:
            self.rebalance_deadline_ms = NEVER_MS
            owing = [member for member in self.members.values() if member.owes_sync]
            if owing:
                self._remove(owing, now_ms)

    def session_of(self, member: ClassicMember) -> tuple[int, int]:
        return member.due_ms, member.session_timeout_ms

    def next_deadline_ms(self) -> int:
        sessions = (member.due_ms for member in self.members.values())
        first_joins_ms = self.first_joins_until_ms if self._all_are_here else NEVER_MS
        return min(self.rebalance_deadline_ms, first_joins_ms, *self.pending.values(), *sessions)

    @property
    def stands_still(self) -> bool:
        if self.state not in (ClassicState.PREPARING_REBALANCE, ClassicState.COMPLETING_REBALANCE):
            return False
        parts = [member.partitions() for member in self.members.values()]
        given, read = ({part for lists in parts for part in lists[which]} for which in (0, 1))
        reads_nothing = not read and self.protocol_type == "consumer"
        return reads_nothing or self.has_lost_owner or not given <= read

    def awaited(self) -> list[str]:
        if self.state is ClassicState.PREPARING_REBALANCE:
            return [*(name for name, member in self.members.items() if member.join is None), *self.pending]
        return [name for name, member in self.members.items() if name == self.leader and member.owes_sync]

    @property
    def is_storing(self) -> bool:
        return self.state is ClassicState.COMPLETING_REBALANCE and not (self.is_reopened or self.awaited())

    # --- storage and inspection

    def _changes(self, assignments: Mapping[str, bytes] | None = None) -> Changes:
        members = self.members.values()
        parts = {member.member_id: member.assignment for member in members} if assignments is None else assignments
        value = GroupValue(
            protocol_type=self.protocol_type,
            generation=self.generation,
            protocol=self.protocol,
            leader=self.leader,
            members=[member.value(self.protocol or "", parts.get(member.member_id, b"")) for member in members],
            last_epoch=self.last_epoch,
        )
        return [(GroupKey(group=self.group_id), value)]

    def _unassigned_changes(self) -> Changes:
        """Return the group's record without a leader, which tells a later coordinator that a rebalance is pending."""
        ((key, value),) = self._changes()
        value.leader = None
        return [(key, value)]

    @property
    def state_name(self) -> str:
        return self.state.value

    @property
    def is_stored(self) -> bool:
        return self.has_record or self.generation > 0

    @property
    def is_idle(self) -> bool:
        return not (self.members or self.pending)

    def keys(self) -> list[Key]:
        return [GroupKey(group=self.group_id)]

    def describe(self) -> DescribedGroup:
        """Return the group's entry for a DescribeGroups response."""
        protocol = (self.protocol or "") if self.state is ClassicState.STABLE else None
        return DescribedGroup(
            group_id=self.group_id,
            group_state=self.state.value,
            protocol_type=self.protocol_type,
            protocol_data=protocol or "",
            members=[member.described(protocol) for member in self.members.values()],
        )

    def partitions_of(self, member: ClassicMember) -> list[tuple[str, int]]:
        return member.partitions()[1] if self.protocol_type == "consumer" else []

    def subscriptions(self) -> Iterator[str]:
        """Yield the topics that members subscribe to. Only groups of protocol type "consumer" reveal them."""
        if self.protocol_type == "consumer":
            for member in self.members.values():
                for metadata in member.protocols.values():
                    yield from subscribed_topics(metadata)
