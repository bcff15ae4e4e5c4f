"""What the groups of both protocols share: members by id, requests that name a member, and what follows from them.

The shell calls a method for each request and for the passing of time, then sends `answers` and appends `writes`. Times
are milliseconds of any clock that never goes back.

Kafka counterparts: Group, AbstractGroup.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, field
from typing import Any, ClassVar, Generic, Protocol, TypeVar

from brokerdemo.coordinator.group.records import Changes, Key
from brokerdemo.kafka.api.group_membership import (
    HeartbeatRequest,
    JoinGroupRequest,
    JoinGroupResponse,
    MemberIdentity,
    SyncGroupRequest,
)
from brokerdemo.kafka.errors import ErrorCode

NEVER_MS = 1 << 62
MEMBER_ID_REQUIRED_SINCE = 4  # the first version of JoinGroup in which a new member asks for its id before it joins
SESSION_TIMEOUT_MS_MAX = 1_800_000


Respond = Callable[[Any], None]
"""Takes the response of one request."""


@dataclass(frozen=True, slots=True)
class Answer:
    """A response for the request that came with this `respond`."""

    respond: Respond
    response: Any


@dataclass(frozen=True, slots=True)
class Write:
    """Records of the group to be stored together. `done` is to be called with the outcome and the time."""

    changes: Changes
    done: Callable[[ErrorCode, int], None]


@dataclass(frozen=True, slots=True)
class Join:
    """A JoinGroup request with what the shell knows of its sender. `new_member_id` is used if it brings no id."""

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


class AnyMember(Protocol):
    """A static member has an `instance_id`, which it keeps when it starts again."""

    @property
    def member_id(self) -> str: ...

    @property
    def instance_id(self) -> str | None: ...


Member = TypeVar("Member", bound=AnyMember)


@dataclass(slots=True)
class Group(ABC, Generic[Member]):
    """One group at its coordinator."""

    type_name: ClassVar[str]
    """The protocol as clients name it: classic or consumer."""

    group_id: str
    protocol_type: str = ""  # "consumer" for the groups of consumers
    members: dict[str, Member] = field(default_factory=dict)
    changed_ms: int = -1  # by the wall clock: when it was last stored
    answers: list[Answer] = field(default_factory=list)
    writes: list[Write] = field(default_factory=list)

    def static_member(self, instance_id: str | None) -> Member | None:
        if instance_id is None:
            return None
        return next((member for member in self.members.values() if member.instance_id == instance_id), None)

    def member_error(self, member_id: str, instance_id: str | None) -> ErrorCode:
        """Whether these ids name one member."""
        static = self.static_member(instance_id)
        if static is not None and static.member_id != member_id:
            return ErrorCode.FENCED_INSTANCE_ID
        if member_id not in self.members or (instance_id is not None and static is None):
            return ErrorCode.UNKNOWN_MEMBER_ID
        return ErrorCode.NONE

    # --- requests of the classic protocol

    @abstractmethod
    def join(self, asked: Join, now_ms: int, first_joins_wait_ms: int = 0) -> None:
        """A client wants to be a member, or takes part in the next generation."""

    @abstractmethod
    def sync(self, request: SyncGroupRequest, respond: Respond, now_ms: int) -> None:
        """A member asks for its partitions."""

    @abstractmethod
    def heartbeat(self, request: HeartbeatRequest, now_ms: int) -> ErrorCode:
        """The member is alive. REBALANCE_IN_PROGRESS tells it to join again."""

    @abstractmethod
    def leave(self, identity: MemberIdentity, now_ms: int) -> ErrorCode:
        """A member goes, or an administrator removes a static member by its instance id alone."""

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
        """Check that the sender may commit offsets of `partitions` (topic id and number).

        `epoch` is a member epoch, or a generation.
        """

    @abstractmethod
    def txn_commit_error(
        self, member_id: str, instance_id: str | None, epoch: int, partitions: Collection[tuple[bytes, int]] = ()
    ) -> ErrorCode:
        """Whether a transaction may commit offsets for the group. Older producers do not say who the consumer is."""

    def fetch_error(self, member_id: str | None, epoch: int) -> ErrorCode:
        """Whether the sender may see the offsets of the group."""
        return ErrorCode.NONE

    # --- the coordinator and its clock

    @abstractmethod
    def tick(self, now_ms: int) -> None:
        """Time passes: sessions end, and a rebalance goes on without those that are late."""

    @abstractmethod
    def next_deadline_ms(self) -> int:
        """When `tick` has something to do, if nothing else happens before."""

    @abstractmethod
    def stand_down(self, error: ErrorCode) -> None:
        """Another broker coordinates the group from now on."""

    @property
    @abstractmethod
    def stands_still(self) -> bool:
        """Whether partitions that a member read are read by nobody, until a rebalance gives them to somebody."""

    # --- what there is

    @property
    @abstractmethod
    def state_name(self) -> str:
        """The state as clients see it."""

    @property
    @abstractmethod
    def is_stored(self) -> bool:
        """False for a group that was made for a request, and has no record yet."""

    @property
    def is_idle(self) -> bool:
        """Whether the group has no member, and no client is about to join."""
        return not self.members

    @abstractmethod
    def keys(self) -> list[Key]:
        """The keys of all records of the group, without its offsets."""

    @abstractmethod
    def subscriptions(self) -> Iterator[str]:
        """The topics that members read, as far as they say so in the way of Kafka's consumers."""
