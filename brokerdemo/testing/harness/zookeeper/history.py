"""What the ZooKeeper proxy has seen: the requests of each program, their watch events, and the injected faults.

A result can be correct by chance, so the exercises also assert how it was reached: which program held which ephemeral
znode, and which had a watch. After a failure, `History.excerpt` selects the steps for a sequence diagram.
"""

from collections import Counter, defaultdict
from collections.abc import Collection
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from brokerdemo.common.plurals import plural
from brokerdemo.observe.sequence_diagram import Kind, Message
from coordination import errors
from coordination.wire import opcodes, replies, requests

SERVER = "server"
STEPS_BEFORE_FAULT = 4
"""How many of the victim's steps before a fault belong to the excerpt."""

_VERBS: dict[type, str] = {
    requests.Create: "create",
    requests.CreateTtl: "create",
    requests.Delete: "delete",
    requests.SetData: "set",
    requests.CheckVersion: "check",
    requests.GetData: "get",
    requests.Exists: "exists",
    requests.GetChildren: "children",
    requests.GetChildren2: "children",
    requests.AddWatch: "watch",
    requests.RemoveWatches: "unwatch",
}
_EVENTS = {
    opcodes.EVENT_CREATED: "was created",
    opcodes.EVENT_DELETED: "was deleted",
    opcodes.EVENT_DATA_CHANGED: "changed",
    opcodes.EVENT_CHILDREN_CHANGED: "has other children",
}
_VALUE_SHOWN_MAX = 20


@dataclass
class Step:
    """An arrow in the sequence diagram, or a note about `sender` if `receiver` is None. The reply sets `result`."""

    sender: str
    receiver: str | None
    text: str
    result: str = ""
    is_fault: bool = False
    is_pinned: bool = False
    """True if the step explains the verdict, so that the excerpt shows it even if it happened long before."""
    is_lost: bool = False

    def message(self) -> Message:
        if self.is_lost:
            kind = Kind.LOST
        elif self.receiver is None:
            kind = Kind.NOTE
        else:
            kind = Kind.RESPONSE if self.sender == SERVER else Kind.REQUEST
        text = f"{self.text} -> {self.result}" if self.result else self.text
        return Message(self.sender, self.receiver or "", text, kind, marked=self.is_fault)


@dataclass(eq=False)
class Operation:
    """A request, or one part of a multi. After the reply, the `path` of a sequential znode includes its number."""

    verb: str
    path: str
    ephemeral: bool = False
    sequence: bool = False
    watch: bool = False
    value: bytes = b""
    """The new value, for `set`."""

    def __str__(self) -> str:
        flags = [name for name in ("ephemeral", "sequence", "watch") if getattr(self, name)]
        return f"{self.verb} {self.path} ({', '.join(flags)})" if flags else f"{self.verb} {self.path}"


@dataclass(eq=False)
class Call:
    """A request of a program. `error` is None until the reply arrives, and empty after a success."""

    program: str
    session: int
    operations: list[Operation]
    error: str | None = None
    is_multi: bool = False
    step: Step = field(init=False)
    requested: list[Operation] = field(init=False)
    """The operations as the program sent them, without the sequence numbers that the server appends."""

    def __post_init__(self) -> None:
        self.requested = [replace(operation) for operation in self.operations]
        self.step = Step(self.program, SERVER, " + ".join(map(str, self.operations)))

    @property
    def is_write(self) -> bool:
        return any(operation.verb in ("create", "delete", "set") for operation in self.operations)

    @property
    def watched(self) -> list[str]:
        """The paths on which the request sets a watch."""
        return [operation.path for operation in self.operations if operation.watch or operation.verb == "watch"]

    def paths(self, verb: str) -> list[str]:
        """Return the paths of the operations with this verb."""
        return [operation.path for operation in self.operations if operation.verb == verb]


class Session(NamedTuple):
    program: str
    timeout_ms: int
    password: bytes


def operations_of(request: object) -> list[Operation]:
    """Return the znode operations of a request. The list is empty for a request without any, such as a ping."""
    if isinstance(request, requests.Multi | requests.MultiRead):
        return [operation for part in request.operations for operation in operations_of(part)]
    if type(request) not in _VERBS:
        return []
    flags = getattr(request, "flags", opcodes.PERSISTENT)
    operation = Operation(
        _VERBS[type(request)],
        request.path,  # type: ignore[attr-defined]
        ephemeral=flags in (opcodes.EPHEMERAL, opcodes.EPHEMERAL_SEQUENTIAL),
        sequence=flags in (opcodes.PERSISTENT_SEQUENTIAL, opcodes.EPHEMERAL_SEQUENTIAL),
        watch=getattr(request, "watch", False),
        value=bytes(request.data or b"") if isinstance(request, requests.SetData) else b"",
    )
    return [operation]


class History:
    """Records what the proxy sees, and derives from it the live sessions with their watches and ephemeral znodes."""

    def __init__(self) -> None:
        self.steps: list[Step] = []
        self.calls: defaultdict[str, list[Call]] = defaultdict(list)
        """The requests of each program that were forwarded to the server."""
        self.watch_events = Counter[str]()
        """The number of watch events that each program has received."""
        self.sessions: dict[int, Session] = {}
        self._ephemerals: dict[str, tuple[int, Operation]] = {}
        self._watches: defaultdict[int, set[tuple[str, str]]] = defaultdict(set)
        """The watches of each session, as (path, kind). The kind is `data`, `children` or `persistent`."""
        self._excerpt_start = 0

    # --- queries for checks

    def watched_by(self, program: str) -> set[str]:
        """Return the paths on which a program has a watch that has not fired."""
        return {path for session in self.sessions_of(program) for path, _kind in self._watches[session]}

    def ephemerals_of(self, program: str) -> set[Operation]:
        """Return the create operations of the ephemeral znodes that a program currently owns."""
        sessions = self.sessions_of(program)
        return {create for session, create in self._ephemerals.values() if session in sessions}

    def sessions_of(self, program: str) -> list[int]:
        return [session_id for session_id, session in self.sessions.items() if session.program == program]

    # --- recording

    def add(self, sender: str, receiver: str | None, text: str) -> Step:
        self.steps.append(Step(sender, receiver, text))
        return self.steps[-1]

    def note(self, program: str, text: str) -> None:
        """Record a fault, or another action on a program."""
        self.add(program, None, text).is_fault = True

    def sent(self, call: Call) -> None:
        self.calls[call.program].append(call)
        self.steps.append(call.step)

    def replied(self, call: Call, opcode: int, error_code: int, body: bytes) -> None:
        """Record the reply to a call, and its effect on watches and ephemeral znodes."""
        results: list[object] = [None] * len(call.operations)
        if error_code:
            results[0] = errors.from_code(error_code)
        elif opcode == opcodes.MULTI:
            results = [*replies.multi(body, 0, len(body))]
        elif call.paths("create"):
            results[0] = replies.path(body, 0, len(body))
        elif opcode == opcodes.GET_DATA and (value := replies.data(body, 0, len(body))[0]):
            call.step.result = value.decode(errors="replace") if len(value) <= _VALUE_SHOWN_MAX else ""
        error = next((result for result in results if isinstance(result, errors.KeeperError)), None)
        call.error = type(error).__name__.removesuffix("Error") if error else ""
        call.step.result = call.error or call.step.result
        # `exists` is the only request that sets its watch on a missing znode.
        watches_missing_znode = opcode == opcodes.EXISTS and isinstance(error, errors.NoNodeError)
        if not error or watches_missing_znode:
            for operation, result in zip(call.operations, results, strict=True):
                self._apply(call, operation, result[0] if isinstance(result, tuple) else result)

    def _apply(self, call: Call, operation: Operation, created: object) -> None:
        watches = self._watches[call.session]
        if operation.verb == "create":
            if operation.sequence:
                call.step.result = str(created).removeprefix(operation.path)
            operation.path = str(created)
            if operation.ephemeral:
                self._ephemerals[operation.path] = call.session, operation
        elif operation.verb == "delete":
            self._ephemerals.pop(operation.path, None)
        elif operation.verb == "watch":
            watches.add((operation.path, "persistent"))
        elif operation.verb == "unwatch":
            watches -= {watch for watch in watches if watch[0] == operation.path}
        elif operation.watch:
            watches.add((operation.path, "children" if operation.verb == "children" else "data"))

    def notified(self, program: str, session: int, event: replies.WatcherEvent) -> None:
        """Record a watch event, and remove the one-shot watches that it triggered."""
        self.watch_events[program] += 1
        self.add(SERVER, program, f"event: {event.path} {_EVENTS.get(event.type, 'changed')}")
        if event.type != opcodes.EVENT_CHILDREN_CHANGED:
            self._watches[session].discard((event.path, "data"))
        if event.type in (opcodes.EVENT_CHILDREN_CHANGED, opcodes.EVENT_DELETED):
            self._watches[session].discard((event.path, "children"))

    # --- the excerpt for the sequence diagram

    def begin_excerpt(self, victim: str = "") -> None:
        """Start the excerpt at the next step or, if `victim` is given, at the last few steps of that program."""
        victim_steps = [index for index, step in enumerate(self.steps) if step.sender == victim][-STEPS_BEFORE_FAULT:]
        # An earlier fault in the excerpt would displace the steps that lead to this one.
        previous_fault = max((index for index, step in enumerate(self.steps) if step.is_fault), default=-1)
        victim_steps = [index for index in victim_steps if index > previous_fault] or victim_steps
        self._excerpt_start = victim_steps[0] if victim_steps else len(self.steps)

    def excerpt(self, steps_max: int, programs: Collection[str] = ()) -> list[Message]:
        """Return about `steps_max` steps that led to the verdict, restricted to `programs` if any are given.

        A program that loops would fill the diagram, so a step is shown at most twice between two faults. If there are
        still too many steps, those of other programs before the fault are dropped, and then those in the middle.
        """
        others = self.calls.keys() - programs if programs else set()
        shown: list[Message] = []
        times = Counter[Message]()
        pinned = {step.message() for step in self.steps if step.is_pinned}
        earlier = [step for step in self.steps[: self._excerpt_start] if step.is_pinned]
        for step in [*earlier, *self.steps[self._excerpt_start :]]:
            if step.is_fault:
                times.clear()
            message = step.message()
            times[message] += 1
            if times[message] <= 2 and not others & {step.sender, step.receiver}:
                shown.append(message)
        if len(shown) > steps_max and (fault := next((message for message in shown if message.marked), None)):
            start = shown.index(fault)
            shown[:start] = [
                message for message in shown[:start] if message.sender == fault.sender or message in pinned
            ]
        if len(shown) > steps_max:
            half = (steps_max - 1) // 2
            faults = [message for message in shown[half:-half] if message.marked or message in pinned][:half]
            left_out = plural(len(shown) - 2 * half - len(faults), "more step")
            gap = Message(shown[half].sender, "", f"... {left_out}", Kind.NOTE)
            shown[half:-half] = [gap, *faults]
        return shown
