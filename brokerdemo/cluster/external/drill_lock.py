"""Allows one drill at a time on a cluster, also from several machines.

The holder is the only member of the group `brokerdemo-drill`. It joins with a protocol name of its own, so the
coordinator rejects every other member with INCONSISTENT_GROUP_PROTOCOL and begins no rebalance. The membership ends
with the holder's heartbeats. It survives a kill of the coordinator, whose successor loads the group from its log.

A session can expire while its holder lives, so the holder confirms its membership before each stop. If the group cannot
be used, only `MachineLock` remains. In both cases, the guards refuse a stop beside a broker that another run has
stopped.
"""

import secrets
from contextlib import suppress
from typing import Any, NamedTuple

import trio

from brokerdemo.cluster.external import notices
from brokerdemo.cluster.external.commands import PATIENCE_MS, ExternalOptions
from brokerdemo.cluster.external.machine_lock import MachineLock
from brokerdemo.cluster.external.metadata import StateFromMetadata
from brokerdemo.common.internal_topics import DRILL_GROUP, OFFSETS_TOPIC
from brokerdemo.kafka.api import Api
from brokerdemo.kafka.api.group_membership import (
    GROUP,
    HEARTBEAT,
    JOIN_GROUP,
    LEAVE_GROUP,
    SYNC_GROUP,
    HeartbeatRequest,
    JoinGroupRequest,
    JoinGroupRequestProtocol,
    LeaveGroupRequest,
    MemberIdentity,
    SyncGroupRequest,
    SyncGroupRequestAssignment,
)
from brokerdemo.kafka.api.groups import (
    DELETE_GROUPS,
    DESCRIBE_GROUPS,
    DeleteGroupsRequest,
    DescribedGroup,
    DescribeGroupsRequest,
)
from brokerdemo.kafka.client.admin import AdminClient
from brokerdemo.kafka.client.connection import ConnectionEnded, Connections
from brokerdemo.kafka.errors import ErrorCode, KafkaError

SESSION_MS = 20_000
"""How long the lock outlives a holder that was killed."""
HEARTBEAT_S = 2.0
RETRY_S = 0.5
ANSWER_WITHIN_S = 3.0
COORDINATOR_WITHIN_S = 30.0
"""How long a run waits for the group's coordinator. Kafka replaces a dead one after 9 s or 18 s."""
LEAVE_WITHIN_S = 10.0
_JOIN_AT_ONCE = 3
"""The last version of JoinGroup that admits a new member with its first request."""
IN_CLUSTER = f"in the cluster, by membership of the group {DRILL_GROUP}"
_NO_OFFSETS_TOPIC = f"a group would create {OFFSETS_TOPIC}, which this cluster does not have"
_DENIED = f"the client lacks Read on the group {DRILL_GROUP}"
_NOT_ADMITTED = (
    ErrorCode.INCONSISTENT_GROUP_PROTOCOL,
    ErrorCode.GROUP_MAX_SIZE_REACHED,
    ErrorCode.UNKNOWN_MEMBER_ID,
    ErrorCode.REBALANCE_IN_PROGRESS,
    ErrorCode.ILLEGAL_GENERATION,
)
"""The errors of a join that has lost a race. The next attempt finds out against whom."""


class _Member(NamedTuple):
    id: str
    generation: int


class DrillLock:
    """The lock of one run. `holder` names the run to those who wait. A dry run has no `machine`."""

    def __init__(
        self,
        options: ExternalOptions,
        metadata: StateFromMetadata,
        nursery: trio.Nursery,
        holder: str,
        machine: MachineLock | None,
    ) -> None:
        self.why_only_here: str | None = None
        """Why drills on other machines are not excluded, or None if they are."""
        self._connections = Connections(options.addresses, holder, nursery, options.login)
        self._admin = AdminClient(self._connections)
        self._metadata = metadata
        self._holder = holder
        self._machine = machine
        self._protocol = secrets.token_hex(8)
        self._member: _Member | None = None
        self._may_join = True
        self._wants_membership = False
        self.has_given_up = False
        """True if the group could not be used the last time, so that a stop does not wait for it again."""
        self._waited_for: set[str] = set()
        self._acquiring = trio.Lock()
        self._asking = trio.Lock()
        nursery.start_soon(self._keep)

    @property
    def is_held(self) -> bool:
        return self._machine is None or self._machine.is_held

    @property
    def reach(self) -> str:
        """Where the lock is held, in words."""
        return IN_CLUSTER if self.why_only_here is None else f"only on this machine, because {self.why_only_here}"

    def never_join(self, why: str) -> None:
        """Wait for the runs of other machines, but never exclude them."""
        self._may_join, self.why_only_here = False, why

    async def acquire(self, *, joins: bool) -> None:
        """Wait until no other run holds the lock, and take it or confirm it.

        Kafka delays a new group by 3 s. A caller that may never stop a broker therefore passes `joins=False` at first,
        and so waits for the runs of other machines without excluding them yet.
        """
        async with self._acquiring:
            if self._machine is not None:
                await self._machine.acquire(self._metadata.named_addresses(), self._announce)
            await self._await_group(joins and self._may_join)

    def _announce(self, holder: str) -> None:
        if holder not in self._waited_for:  # the workers of xdist wait for each other before every test
            notices.say(f"waiting for the drill of {holder or 'another process'} to end; a cluster has one at a time")
        self._waited_for.add(holder)

    async def _await_group(self, joins: bool) -> None:
        progress = notices.WaitNotice()
        give_up_s = trio.current_time() + (0 if self.has_given_up else COORDINATOR_WITHIN_S)
        while True:
            try:
                if not await self._may_use_group():
                    return
                if (holder := await self._try(joins)) is None:
                    if joins:
                        self._wants_membership, self.has_given_up, self.why_only_here = True, False, None
                    return
                self._announce(holder)
                give_up_s = trio.current_time() + PATIENCE_MS / 1000  # the holder may kill the coordinator
            except KafkaError as error:
                if not (error.retriable or error.code in _NOT_ADMITTED) or trio.current_time() >= give_up_s:
                    self._note_failure(error)
                    self.has_given_up = True
                    return
                progress.waiting_for(f"the coordinator of the group {DRILL_GROUP}, which holds the lock for drills")
            await trio.sleep(RETRY_S)

    async def _may_use_group(self) -> bool:
        """Return False if a request for a coordinator would create a topic that nobody could safely delete again."""
        for broker, address in self._metadata.addresses.items():
            self._connections.learn_address(broker, address)
        if await self.has_offsets_topic():
            return True
        self.why_only_here = _NO_OFFSETS_TOPIC
        return False

    async def has_offsets_topic(self) -> bool:
        """Return True if the cluster has the topic of the groups' offsets, or hides it from this client."""
        return OFFSETS_TOPIC in self._metadata.topic_ids or await self._admin.is_forbidden(OFFSETS_TOPIC)

    def _note_failure(self, error: KafkaError) -> None:
        is_denied = error.code is ErrorCode.GROUP_AUTHORIZATION_FAILED
        self.why_only_here = _DENIED if is_denied else f"the group {DRILL_GROUP} cannot be used: {error}"

    async def foresee(self) -> str | None:
        """Return who holds the lock in the cluster, and find out `reach`, without taking the lock."""
        holder = None
        try:
            if await self._may_use_group():
                holder = self._other_member(await self._describe())
                await self._check_may_join()
        except KafkaError as error:
            self._note_failure(error)
        return holder

    async def release(self) -> None:
        """Give up the lock. If the coordinator cannot be told, the session expires."""
        self._wants_membership = False
        with trio.move_on_after(LEAVE_WITHIN_S):
            while self._member is not None or self._asking.locked():
                with suppress(KafkaError):
                    await self._leave()
                    break
                await trio.sleep(RETRY_S)
        self._member = None
        if self._machine is not None:
            self._machine.release()

    async def _keep(self) -> None:
        try:
            while True:
                await trio.sleep(HEARTBEAT_S)
                if self._wants_membership:
                    with suppress(KafkaError):  # the run may have killed the coordinator
                        await self._try(joins=True)
        finally:
            if self._machine is not None:
                self._machine.release()

    # --- requests. Each raises KafkaError.

    async def _try(self, joins: bool) -> str | None:
        """Confirm or begin the membership. Return the other run that holds the lock, if any."""
        async with self._asking:
            if self._member is not None:
                await self._send_heartbeat(self._member)
            # A coordinator that is loading accepts any heartbeat, so only the description shows who is the member.
            if (holder := self._other_member(await self._describe())) is not None:
                return None if self._machine is not None and holder in self._machine.enclosing else holder
            if joins and self._member is None:
                await self._join("")
            return None

    def _other_member(self, group: DescribedGroup) -> str | None:
        return next((member.client_id for member in group.members if member.client_id != self._holder), None)

    async def _describe(self) -> DescribedGroup:
        request = DescribeGroupsRequest(groups=[DRILL_GROUP])
        group: DescribedGroup = (await self._ask(DESCRIBE_GROUPS, request)).groups[0]
        _check(group.error_code, ErrorCode.GROUP_ID_NOT_FOUND)
        return group

    async def _check_may_join(self) -> None:
        """Send the heartbeat of an unknown member, which needs the same ACL as a join and changes nothing.

        DescribeGroups lists the authorized operations only for a group that exists.
        """
        request = HeartbeatRequest(group_id=DRILL_GROUP, generation_id=-1, member_id=self._protocol)
        error = (await self._ask(HEARTBEAT, request)).error_code
        _check(error, ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.GROUP_ID_NOT_FOUND)

    async def _send_heartbeat(self, member: _Member) -> None:
        """Keep the membership alive, or forget it if it has expired."""
        request = HeartbeatRequest(group_id=DRILL_GROUP, generation_id=member.generation, member_id=member.id)
        error = (await self._ask(HEARTBEAT, request)).error_code
        if error in (ErrorCode.REBALANCE_IN_PROGRESS, ErrorCode.ILLEGAL_GENERATION):
            await self._join(member.id)
        elif error == ErrorCode.UNKNOWN_MEMBER_ID:
            self._member = None
        else:
            _check(error)

    async def _join(self, member_id: str) -> None:
        self._member = None
        join = JoinGroupRequest(
            group_id=DRILL_GROUP,
            session_timeout_ms=SESSION_MS,
            rebalance_timeout_ms=SESSION_MS,
            member_id=member_id,
            protocol_type=DRILL_GROUP,
            protocols=[JoinGroupRequestProtocol(name=self._protocol, metadata=b"")],
        )
        joined = await self._ask(JOIN_GROUP, join, _JOIN_AT_ONCE, COORDINATOR_WITHIN_S)
        _check(joined.error_code)
        # Only this request makes the coordinator write the group to its log.
        sync = SyncGroupRequest(
            group_id=DRILL_GROUP,
            generation_id=joined.generation_id,
            member_id=joined.member_id,
            protocol_type=DRILL_GROUP,
            protocol_name=self._protocol,
            assignments=[SyncGroupRequestAssignment(member_id=joined.member_id, assignment=b"")],
        )
        _check((await self._ask(SYNC_GROUP, sync, within_s=COORDINATOR_WITHIN_S)).error_code)
        self._member = _Member(joined.member_id, joined.generation_id)

    async def _leave(self) -> None:
        async with self._asking:
            if self._member is None:
                return
            member = MemberIdentity(member_id=self._member.id)
            leave = LeaveGroupRequest(group_id=DRILL_GROUP, member_id=member.member_id, members=[member])
            _check((await self._ask(LEAVE_GROUP, leave)).error_code, ErrorCode.UNKNOWN_MEMBER_ID)
            self._member = None
            # This fails without the ACL, or if the next run has joined. Kafka then expires the group once it is empty.
            await self._ask(DELETE_GROUPS, DeleteGroupsRequest(groups_names=[DRILL_GROUP]))

    async def _ask(
        self, api: Api[Any, Any], request: object, version: int | None = None, within_s: float = ANSWER_WITHIN_S
    ) -> Any:
        coordinator = await self._admin.find_coordinator(DRILL_GROUP, GROUP)
        connection = None
        with trio.move_on_after(within_s), suppress(ConnectionEnded):
            connection = await self._connections.to_broker(coordinator)
            return await connection.request(api, request, version)
        if connection is not None:
            await connection.close()  # the next request would wait behind this one
        raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE, f"broker {coordinator} does not respond")


def _check(code: int, *expected: ErrorCode) -> None:
    if code and code not in expected:
        raise KafkaError(ErrorCode(code))  # type: ignore[call-arg]
