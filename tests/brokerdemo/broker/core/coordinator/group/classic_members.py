"""Test helpers that drive a classic group with the requests that real consumers send."""

from typing import Any

from brokerdemo.broker.core.coordinator.group.classic_group import ClassicGroup, ClassicState
from brokerdemo.broker.core.coordinator.group.group import Join
from brokerdemo.kafka.api.group_membership import (
    HeartbeatRequest,
    JoinGroupRequest,
    JoinGroupRequestProtocol,
    MemberIdentity,
    SyncGroupRequest,
    SyncGroupRequestAssignment,
)
from brokerdemo.kafka.errors import ErrorCode

SESSION_MS = 1000
REBALANCE_MS = 3000


class Members:
    """Drives one classic group without I/O. `responses` holds what each client has received, by client name."""

    def __init__(self, group: ClassicGroup | None = None) -> None:
        self.group = group or ClassicGroup("g")
        self.now_ms = 0
        self.first_joins_wait_ms = 0
        self.responses: dict[str, list[Any]] = {}
        self.stored: Any = None
        self.store_error = ErrorCode.NONE
        self._ids = 0

    def process_outputs(self) -> None:
        while self.group.answers or self.group.writes:
            answers, self.group.answers = self.group.answers, []
            for answer in answers:
                self.responses.setdefault(str(answer.respond), []).append(answer.response)
            writes, self.group.writes = self.group.writes, []
            for write in writes:
                if not self.store_error:
                    ((_, self.stored),) = write.changes
                write.done(self.store_error, self.now_ms)

    def last(self, name: str) -> Any:
        return self.responses[name][-1]

    def join(
        self,
        name: str,
        member_id: str = "",
        *,
        instance: str | None = None,
        version: int = 3,
        protocols: dict[str, bytes] | None = None,
    ) -> None:
        protocols = protocols or {"range": b"topics"}
        request = JoinGroupRequest(
            group_id="g",
            session_timeout_ms=SESSION_MS,
            rebalance_timeout_ms=REBALANCE_MS,
            member_id=member_id,
            group_instance_id=instance,
            protocol_type="consumer",
            protocols=[JoinGroupRequestProtocol(name=n, metadata=m) for n, m in protocols.items()],
        )
        self._ids += 1
        asked = Join(request, version, name, "/127.0.0.1", f"{name}-{self._ids}", name)
        self.group.join(asked, self.now_ms, self.first_joins_wait_ms)
        self.process_outputs()

    def sync(self, name: str, *, instance: str | None = None) -> None:
        """Send SyncGroup. The leader assigns each member a text that contains the member's id."""
        joined = [response for response in self.responses[name] if hasattr(response, "generation_id")][-1]
        request = SyncGroupRequest(
            group_id="g",
            generation_id=joined.generation_id,
            member_id=joined.member_id,
            group_instance_id=instance,
            assignments=[
                SyncGroupRequestAssignment(member_id=m.member_id, assignment=m.member_id.encode())
                for m in joined.members
            ],
        )
        self.group.sync(request, name, self.now_ms)
        self.process_outputs()

    def heartbeat(self, member_id: str, generation: int, instance: str | None = None) -> ErrorCode:
        request = HeartbeatRequest(
            group_id="g", generation_id=generation, member_id=member_id, group_instance_id=instance
        )
        return self.group.heartbeat(request, self.now_ms)

    def commit(self, member_id: str, generation: int) -> ErrorCode:
        return self.group.commit_error(member_id, None, generation, self.now_ms)

    def leave(self, member_id: str, instance: str | None = None) -> ErrorCode:
        error = self.group.leave(MemberIdentity(member_id=member_id, group_instance_id=instance), self.now_ms)
        self.process_outputs()
        return error

    def pass_ms(self, duration_ms: int) -> None:
        """Advance the clock, calling the group's `tick` at each deadline on the way."""
        until_ms = self.now_ms + duration_ms
        while (due_ms := self.group.next_deadline_ms()) <= until_ms:
            self.now_ms = max(self.now_ms, due_ms)
            self.group.tick(self.now_ms)
            self.process_outputs()
        self.now_ms = until_ms

    def stable(self, *names: str) -> dict[str, str]:
        """Bring the named members into one stable generation, and return their member ids by name."""
        self.join(names[0])
        for name in names[1:]:
            self.join(name)
        for name in names[:-1]:
            self.join(name, self.last(name).member_id)
        ids = {name: self.last(name).member_id for name in names}
        for name in names:
            self.sync(name)
        assert self.group.state is ClassicState.STABLE
        return ids
