"""Sends the same requests to two servers, step by step, and finds the first difference in their replies.

A step is complete when each connection has received its replies, and the reply to a ping sent after them. From then on,
neither server can deliver another watch event of that step. Messages are normalised by `tokens.py` before they are
compared.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Annotated, Any

from coordination.testing.raw_client import RawClient, create
from coordination.wire import opcodes
from coordination.wire.jute import get_buffer
from coordination.wire.records import Field
from coordination.wire.requests import Auth, CloseSession, Ping, SetWatches, encode

from .tokens import Names, Token, as_compared

# Long enough that no session expires during a later program: the expiry would use a zxid.
SESSION_TIMEOUT_MS = 3_600_000
ANSWER_TIMEOUT_S = 20.0
CLOSED = "connection closed"


@dataclass(slots=True)
class Raw:
    """A request given as bytes, which may be malformed."""

    opcode: int
    payload: Annotated[bytes, Field(get_buffer, bytes)] = b""  # written as it is
    xid: int = 0


@dataclass(slots=True)
class Send:
    """A step in which connection `who` sends these requests in one write."""

    who: int
    requests: Sequence[Any]
    ends: bool = False
    """If true, the server is expected to close the connection after its replies, and the step waits for that.

    No ping is sent then: ZooKeeper may or may not answer it, and it can make ZooKeeper drop the pending replies.
    """


@dataclass(slots=True)
class Reconnect:
    """A step in which connection `who` resumes its session. With `politely`, the old connection is closed first."""

    who: int
    politely: bool = True
    wrong_password: bool = False
    zxid_ahead: bool = False


Step = Send | Reconnect


class Ended(Exception):
    """The server closed the connection."""


class Link(RawClient):
    """A connection that assigns xids itself, and remembers the opcode of each xid."""

    def __init__(self, port: int, **hello: Any) -> None:
        super().__init__(port, SESSION_TIMEOUT_MS, answer_timeout_s=ANSWER_TIMEOUT_S, **hello)
        self.opcode_of: dict[int, int] = {}
        self.next_xid = 1

    def write(self, data: bytes) -> None:
        try:
            self.sock.sendall(data)
        except OSError:
            pass  # the next read notices the closed connection

    def answer(self) -> bytes:
        found = self.frame()
        if found is None:
            raise Ended
        return found


@dataclass
class Side:
    """One of the two compared servers, with the test's connections to it."""

    name: str
    port: int
    links: dict[int, Link] = field(default_factory=dict)
    names: Names = field(default_factory=Names)

    # --- executing steps

    def begin(self, top: str) -> None:
        """Create the root znode of a new program, and count zxids from this point."""
        self.end()
        with RawClient(self.port) as client:
            created = client.call(create(top))
            assert created.err == 0, f"{self.name} did not create {top}: {created}"
            self.names.begin(client.call(CloseSession(0)).zxid)

    def end(self) -> None:
        for link in self.links.values():
            link.close()
        self.links.clear()

    def play(self, step: Step) -> dict[int, list[Token]]:
        """Execute a step, and return the normalised messages that each connection has received."""
        told: dict[int, list[Token]] = {}
        if isinstance(step, Reconnect):
            told[step.who] = [self._reconnect(step)]
        else:
            said = told[step.who] = []
            link = self.links.get(step.who)
            if link is None:
                link = self.links[step.who] = Link(self.port)
                said.append(self.names.hello(link.session))
            link.write(b"".join(self._encoded(link, request) for request in step.requests))
            said += self._answers(step.who, link, len(step.requests))
            if step.ends and step.who in self.links:
                said += self._answers(step.who, link, 1)
        for who in sorted(self.links):
            told.setdefault(who, []).extend(self._barrier(who))
        return told

    def _encoded(self, link: Link, request: Any) -> bytes:
        if isinstance(request, Auth):
            xid = opcodes.XID_AUTH
        elif request.opcode == opcodes.PING:
            xid = opcodes.XID_PING
        elif isinstance(request, SetWatches) and request.xid == opcodes.XID_SET_WATCHES:
            xid = opcodes.XID_SET_WATCHES
        else:
            xid = link.next_xid
            link.next_xid += 1
        link.opcode_of[xid] = request.opcode
        request = replace(request, xid=xid)
        if isinstance(request, SetWatches) and request.relative_zxid > 0:
            request.relative_zxid += self.names.base_zxid
        return encode(request)

    def _answers(self, who: int, link: Link, count: int) -> list[Token]:
        said: list[Token] = []
        try:
            while count:
                token = self.names.token(link.opcode_of, link.answer())
                said.append(token)
                count -= token[0] != "event"
        except Ended:
            said.append(CLOSED)
            self._drop(who)
        except TimeoutError:
            raise AssertionError(f"{self.name} did not answer within {ANSWER_TIMEOUT_S:g} s, said {said}") from None
        return said

    def _barrier(self, who: int) -> list[Token]:
        link = self.links.get(who)
        if link is None:
            return []
        link.opcode_of[opcodes.XID_PING] = opcodes.PING
        link.write(encode(Ping(opcodes.XID_PING)))
        said = self._answers(who, link, 1)
        return [token for token in said if token[0] != "ping"]

    def _drop(self, who: int) -> None:
        self.links.pop(who).close()

    def _reconnect(self, step: Reconnect) -> Token:
        old = self.links.get(step.who)
        if old is None:
            return "nothing to reconnect"
        if step.politely:
            old.close()
        ahead = 1 << 40 if step.zxid_ahead else 0
        assert old.session is not None
        password = b"x" * 16 if step.wrong_password else old.session.password
        new = Link(self.port, last_zxid=ahead, session_id=old.session.session_id, password=password)
        hello = self.names.hello(new.session)
        new.next_xid = old.next_xid
        attached = new.session is not None and new.session.session_id != 0
        if attached:
            self.links[step.who] = new
        else:
            new.close()
        ended = ""
        if not step.politely and not step.zxid_ahead:
            try:
                while True:
                    old.answer()
            except Ended:
                ended = CLOSED
        if not attached:
            self.links.pop(step.who, None)
        old.close()
        return ("reconnect", hello, ended)


@dataclass
class Difference:
    at: int
    step: Step
    who: int
    told: dict[str, list[Token]]
    before: Sequence[Step]

    def __str__(self) -> str:
        lines = [f"  {step}" for step in self.before] + [f"  {self.step}  <- here connection {self.who} was told"]
        for name, tokens in self.told.items():
            lines.append(f"  by {name}:")
            lines += [f"    {token}" for token in tokens]
        return "\n".join(lines)


@dataclass
class Pair:
    """The two compared servers: the coordination server, and Apache ZooKeeper or a proxy."""

    sides: tuple[Side, Side]
    programs: Iterator[int]

    def first_difference(self, program: Callable[[str], Sequence[Step]]) -> Difference | None:
        """Run `program` on both servers, each time below a new znode, and return the first difference."""
        top = f"/p{next(self.programs)}"
        for side in self.sides:
            side.begin(top)
        try:
            steps = program(top)
            for at, step in enumerate(steps):
                ours, theirs = (side.play(step) for side in self.sides)
                ends_session = any(
                    getattr(request, "opcode", 0) == opcodes.CLOSE_SESSION for request in getattr(step, "requests", ())
                )
                for who in sorted(ours.keys() | theirs.keys()):
                    pair = [ours.get(who, []), theirs.get(who, [])]
                    if ends_session:
                        pair = [as_compared(told) for told in pair]
                    if pair[0] != pair[1]:
                        names = (side.name for side in self.sides)
                        return Difference(at, step, who, dict(zip(names, pair, strict=True)), steps[:at])
        finally:
            for side in self.sides:
                side.end()
        return None


def shrunk(first: Difference, steps: int, fails: Callable[[list[int]], Difference | None]) -> Difference:
    """Shrink a failing program by removing halves, quarters and so on of its steps, and return its difference."""
    kept, found = list(range(min(first.at + 1, steps))), first
    size = max(1, len(kept) // 2)
    while True:
        at = 0
        while at < len(kept):
            fewer = kept[:at] + kept[at + size :]
            difference = fails(fewer) if fewer else None
            if difference is None:
                at += size
            else:
                kept, found = fewer[: difference.at + 1], difference
        if size == 1:
            return found
        size //= 2
