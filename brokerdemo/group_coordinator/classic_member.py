"""A member of a group of the classic protocol, as its coordinator knows it.

Kafka counterpart: ClassicGroupMember.
"""

from dataclasses import dataclass

from brokerdemo.group_coordinator.group import NEVER_MS, Join, Respond
from brokerdemo.group_coordinator.records import MemberValue
from brokerdemo.kafka.api.group_membership import JoinGroupResponseMember, assigned_partitions, owned_partitions
from brokerdemo.kafka.api.groups import DescribedGroupMember


@dataclass(slots=True)
class ClassicMember:
    """`join` and `sync` are the replies that wait; `deadline_ms` is when its session ends."""

    member_id: str
    instance_id: str | None
    client_id: str
    client_host: str
    session_timeout_ms: int
    rebalance_timeout_ms: int
    protocols: dict[str, bytes]  # what it can use, with its subscription for each
    deadline_ms: int = NEVER_MS
    assignment: bytes = b""
    join: Respond | None = None
    sync: Respond | None = None
    owes_sync: bool = False

    @property
    def due_ms(self) -> int:
        """When it counts as dead. A member that waits for an answer sends no heartbeats."""
        return self.deadline_ms if self.join is None and self.sync is None else NEVER_MS

    def renew_session(self, now_ms: int) -> None:
        """It is alive."""
        self.deadline_ms = now_ms + self.session_timeout_ms

    def update(self, asked: Join, now_ms: int) -> None:
        """It waits for the next generation, with this subscription."""
        request = asked.request
        self.client_id, self.client_host = asked.client_id, asked.client_host
        self.protocols = asked.protocols
        self.session_timeout_ms = request.session_timeout_ms
        # Version 0 has one timeout for both.
        timeout_ms = request.rebalance_timeout_ms
        self.rebalance_timeout_ms = timeout_ms if timeout_ms >= 0 else request.session_timeout_ms
        self.renew_session(now_ms)
        self.join = asked.reply

    def partitions(self) -> tuple[list[tuple[str, int]], list[tuple[str, int]]]:
        """Those that it was given, and those that it reads now."""
        given = assigned_partitions(self.assignment)
        # Before it joins, a member gives up everything, or with cooperative rebalancing nothing.
        waits = self.join is not None or self.owes_sync
        return given, owned_partitions(next(iter(self.protocols.values()), b"")) if waits else given

    @classmethod
    def load(cls, value: MemberValue, protocol: str, now_ms: int) -> "ClassicMember":
        """The member as the last coordinator stored it. It has a whole session timeout to find this one."""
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
        """The member as it is stored."""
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
        """The member as the group's leader sees it."""
        return JoinGroupResponseMember(
            member_id=self.member_id, group_instance_id=self.instance_id, metadata=self.protocols.get(protocol, b"")
        )

    def described(self, protocol: str | None) -> DescribedGroupMember:
        """The member as administrators see it. `protocol` is None while the group has no assignment."""
        return DescribedGroupMember(
            member_id=self.member_id,
            group_instance_id=self.instance_id,
            client_id=self.client_id,
            client_host=self.client_host,
            member_metadata=b"" if protocol is None else self.protocols.get(protocol, b""),
            member_assignment=b"" if protocol is None else self.assignment,
        )
