"""The base class and shared types of groups of both protocols.

The broker calls a method for each request and timer, then sends the queued `answers` and appends the queued `writes`.
Times are in milliseconds on any monotonic clock.

Kafka counterparts: Group, AbstractGroup.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, field
from typing import Any, ClassVar, Protocol

from brokerdemo.broker.core.coordinator.group.records import Changes, Key
from brokerdemo.kafka.api.group_membership import (
    HeartbeatRequest,
    JoinGroupRequest,
    JoinGroupResponse,
    MemberIdentity,
    SyncGroupRequest,
    SyncGroupResponse,
)
from brokerdemo.kafka.errors import ErrorCode

MEMBER_ID_REQUIRED_SINCE = 4  # the first JoinGroup version in which a new member requests an id before joining


type Respond = Callable[[Any], None]
"""A callback that sends the response to one request."""


@dataclass(frozen=True, slots=True)
class Answer:
    """A queued response, which the broker sends by calling `respond(response)`."""

    respond: Respond
    response: Any


@dataclass(frozen=True, slots=True)
class Write:
    """Group records to append atomically. The broker then calls `done` with the error code and the current time."""

    changes: Changes
    done: Callable[[ErrorCode, int], None]


@dataclass(frozen=True, slots=True)
class Join:
    """A JoinGroup request with its sender's identity. `new_member_id` is assigned if the request has no member id."""

    request: JoinGroupRequest
    version: int
    client_id: str
    client_host: str
    new_member_id: str
    respond: Respond

    @property
    def protocols(self) -> dict[str, bytes]:
        return {protocol.name: bytes(protocol.metadata) for protocol in self.request.protocols}


def rejected_join(member_id: str, error: ErrorCode) -> JoinGroupResponse:
    return JoinGroupResponse(error_code=error, protocol_name="", leader="", member_id=member_id, members=[])


def rejected_sync(error: ErrorCode) -> SyncGroupResponse:
    return SyncGroupResponse(error_code=error, assignment=b"")


class AnyMember(Protocol):
    """The identity of a member in either protocol. A static member keeps its `instance_id` across restarts."""

    @property
    def member_id(self) -> str: ...

    @property
    def instance_id(self) -> str | None: ...


@dataclass(slots=True)
class Group[Member: AnyMember](ABC):
    """The interface that the coordinator uses for a group, whichever protocol it speaks."""

    type_name: ClassVar[str]
    """The group type that clients see: "classic" or "consumer"."""

    group_id: str
    protocol_type: str = ""  # "consumer" for the groups of consumers
    members: dict[str, Member] = field(default_factory=dict)
    changed_ms: int = -1  # the wall-clock time of its last write
    answers: list[Answer] = field(default_factory=list)
    writes: list[Write] = field(default_factory=list)

    def static_member(self, instance_id: str | None) -> Member | None:
        if instance_id is None:
            return None
        return next((member for member in self.members.values() if member.instance_id == instance_id), None)

    def member_error(self, member_id: str, instance_id: str | None) -> ErrorCode:
        """Return NONE if both ids refer to the same current member, otherwise the error code."""
        static = self.static_member(instance_id)
        if static is not None and static.member_id != member_id:
            return ErrorCode.FENCED_INSTANCE_ID
        if member_id not in self.members or (instance_id is not None and static is None):
            return ErrorCode.UNKNOWN_MEMBER_ID
        return ErrorCode.NONE

    # --- requests of the classic protocol

    def _is_consistent(self, request: SyncGroupRequest, protocol: str | None) -> bool:
        """Return False if a SyncGroup names another protocol type than the group's, or another `protocol`."""
        has_same_type = not request.protocol_type or request.protocol_type == self.protocol_type
        return has_same_type and (not request.protocol_name or request.protocol_name == protocol)

    @abstractmethod
    def join(self, asked: Join, now_ms: int, first_joins_wait_ms: int = 0) -> None:
        """Handle JoinGroup: add a member, or let an existing one rejoin for the next generation."""

    @abstractmethod
    def sync(self, request: SyncGroupRequest, respond: Respond, now_ms: int) -> None:
        """Handle SyncGroup, with which a member requests its assignment."""

    @abstractmethod
    def heartbeat(self, request: HeartbeatRequest, now_ms: int) -> ErrorCode:
        """Handle Heartbeat and return its error code. REBALANCE_IN_PROGRESS tells the member to rejoin."""

    @abstractmethod
    def leave(self, identity: MemberIdentity, now_ms: int) -> ErrorCode:
        """Remove a member and return the error code. An administrator may give only a static member's instance id."""

    # --- commits

    @abstractmethod
    def commit_error(
        self,
        member_id: str,
        instance_id: str | None,
        epoch: int,
        now_ms: int,
        partitions: Collection[tuple[bytes, int]] = (),
    ) -> ErrorCode:
        """Return NONE if the sender may commit offsets for `partitions` (topic id and number), otherwise the error.

        `epoch` is the sender's member epoch or generation.
        """

    @abstractmethod
    def txn_commit_error(
        self, member_id: str, instance_id: str | None, epoch: int, partitions: Collection[tuple[bytes, int]] = ()
    ) -> ErrorCode:
        """Return NONE if a transaction may commit offsets for the group. Older producers do not identify the member."""

    def fetch_error(self, member_id: str | None, epoch: int) -> ErrorCode:
        """Return NONE if the sender may fetch the group's offsets, otherwise the error code."""
        return ErrorCode.NONE

    # --- timers and coordinator changes

    @abstractmethod
    def tick(self, now_ms: int) -> None:
        """Handle expired deadlines: remove members whose session or rebalance timeout has passed."""

    @abstractmethod
    def next_deadline_ms(self) -> int:
        """Return when `tick` must be called next, or `NEVER_MS`."""

    @abstractmethod
    def session_of(self, member: Member) -> tuple[int, int]:
        """Return when a member's session expires, which may be `NEVER_MS`, and its session timeout."""

    @abstractmethod
    def stand_down(self, error: ErrorCode) -> None:
        """Fail all waiting requests with `error`, for example because the coordinator has moved."""

    @property
    @abstractmethod
    def stands_still(self) -> bool:
        """True while some of the group's partitions have no consumer because of an unfinished rebalance."""

    @abstractmethod
    def awaited(self) -> list[str]:
        """Return the ids of the members whose next request a rebalance waits for."""

    @property
    @abstractmethod
    def is_storing(self) -> bool:
        """True while members wait for the replication of their assignment."""

    # --- inspection

    @property
    @abstractmethod
    def state_name(self) -> str:
        """The name of the group's state, as clients see it."""

    @property
    @abstractmethod
    def is_stored(self) -> bool:
        """False if the group exists only in memory, because no record has been written for it yet."""

    @property
    def is_idle(self) -> bool:
        """True if the group has no members and no client is about to join."""
        return not self.members

    @abstractmethod
    def keys(self) -> list[Key]:
        """Return the keys of all of the group's records, except its offsets."""

    @abstractmethod
    def subscriptions(self) -> Iterator[str]:
        """Yield the topics that members subscribe to. Only groups of protocol type "consumer" reveal them."""

    @abstractmethod
    def partitions_of(self, member: Member) -> Collection[tuple[str, int]]:
        """Return the partitions that a member owns now, including those that it has yet to revoke."""
