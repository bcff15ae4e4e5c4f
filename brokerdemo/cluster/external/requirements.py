"""Lists what an external cluster lacks, and finds out before the first fault whether a scenario or a test needs it.

Some faults are impossible there, and others need shell commands from the user. Only facts count: the `needs` that a
scenario declares, and the calls that its function is certain to make. Any other call is judged when it is made.
"""

import ast
import sys
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from brokerdemo.cluster import targets
from brokerdemo.cluster.external.commands import ExternalOptions, only_here
from brokerdemo.common.errors import ClusterError
from brokerdemo.common.syntax_trees import definition_of

_UNREPORTED_EVENTS: Final = (
    "assignment_planned",
    "broker_fenced",
    "broker_stopping",
    "broker_unfenced",
    "config_applied",
    "config_rejected",
    "connection_closed",
    "login_rejected",
    "read_replica_chosen",
    "share_group_rejected",
    "replicas_copying",
    "controller_resigned",
    "log_truncated",
    "process_exited",
    "process_started",
    "registration_ended",
    "replica_moves_finished",
    "replica_moves_scheduled",
    "session_closed",
    "session_expired",
    "unclean_election",
)
"""The events of a failover that Kafka's protocol does not reveal."""
REQUEST_LOGS, FILES, START_OPTIONS, MAJORITY_DOWN = "watch", "files", "options", "majority"
_DECLARABLE: Final = {
    "network": "faults of the network",
    "disk": "faults of disks",
    "requests": "request faults",
    REQUEST_LOGS: "brokers that log what clients ask",
    "coordination": "a coordination service",
    "resize": "brokers that can be added or removed",
    "replica_moves": "the replicas of a dead broker to move",
}
ONLY_HERE: Final = {
    **_DECLARABLE,
    FILES: "the files of the brokers",
    START_OPTIONS: "the options with which a cluster is started",
    MAJORITY_DOWN: "most brokers to be down at once",
    **{f"event {name}": f"the event {name}" for name in _UNREPORTED_EVENTS},
}
"""The needs that no external cluster meets, each with its description."""
APPLIED_OPTIONS: Final = ("n", "topics", "settings", "isolate", "seed", "load", "like_kafka")
IGNORED_OPTIONS: Final = ("session_timeout", "certificates", "tls", "sasl", "host", "advertise", "kafka_version")
"""The arguments of the `brokers` marker that only cause a warning. One that is in neither tuple skips its test."""
_COMMANDS: Final = {
    "kill": ("kill", "restart"),
    "terminate": ("stop", "restart"),
    "restart": ("restart",),
    "pause": ("pause", "resume"),
}
"""The needs that the user's shell commands meet."""
CONTROLLER: Final = "controller"
"""The need for a controller that is also a broker, because a fault hits it."""
NEEDS: Final = (*_COMMANDS, CONTROLLER, *_DECLARABLE)
"""The values that `@scenario(needs=...)` accepts."""

NEED_OF_METHOD: Final = {
    "kill": "kill",
    "kill_together": "kill",
    "terminate": "terminate",
    "restart": "restart",
    "pause": "pause",
    "paused": "pause",
    "cut": "network",
    "slow": "network",
    "disk": "disk",
    "on": "requests",
    "watch": REQUEST_LOGS,
    "add_broker": "resize",
    "remove_broker": "resize",
}
"""What each method of `Cluster` needs, and so does a request of the control socket that has its name."""
_DAMAGES: Final = ("clean", "lose_disk", "power_cut")
_MAY_BE_SKIPPED: Final = (ast.IfExp, ast.BoolOp, ast.Lambda, ast.ListComp, ast.SetComp, ast.DictComp, ast.GeneratorExp)

Step = ast.Call | None
"""A call of one of the cluster's methods, or None for other code, which may do anything."""


def why_impossible(
    function: object, elsewhere: ExternalOptions, declared: Collection[str] = (), cluster: str = ""
) -> ClusterError | None:
    """Return the error that explains why a scenario or test cannot run on this external cluster, or None.

    `cluster` is the name of the function's parameter for the cluster. The default is the first one.
    """
    needs = [*certain_needs(function, cluster), *declared]
    for need in needs:
        if need in ONLY_HERE:
            return only_here(ONLY_HERE[need])
    try:
        elsewhere.need(*commands_for(needs))
    except ClusterError as error:
        return error
    return None


def commands_for(needs: Iterable[str]) -> list[str]:
    """Return the names of the user's commands that meet these needs."""
    return list(dict.fromkeys(command for need in needs for command in _COMMANDS.get(need, ())))


def certain_needs(function: object, cluster: str = "") -> Iterator[str]:
    """Yield the needs of the calls that a function makes on every path that passes."""
    for call in filter(None, _steps(function, cluster)):
        method, target = _method(call), _literal(call.args[0]) if call.args else None
        keywords = {keyword.arg: _literal(keyword.value) for keyword in call.keywords}
        need = _need(call)
        if method == "event" and target in _UNREPORTED_EVENTS:
            yield f"event {target}"
        if need in _COMMANDS and any(keywords.get(damage) for damage in _DAMAGES):
            yield "disk"
        if need in _COMMANDS and target in ("controller", "master"):
            yield CONTROLLER
        if need in _COMMANDS and str(target).startswith("coordination"):
            yield "coordination"
        if need is not None:
            yield need


def awaits_replica_moves(function: object) -> bool:
    """Return True if a function is certain to wait for full replication while a broker that it has killed is dead.

    Example: `await cluster.replicated(await cluster.kill(1))`. Kafka does not move replicas, so that wait cannot end.
    """
    is_dead = False
    for call in _steps(function, ""):
        if call is None or _method(call) in ("restart", "heal"):
            return False  # other code may restart the broker, now or from another task
        is_dead |= NEED_OF_METHOD.get(_method(call)) in ("kill", "terminate")
        if is_dead and _method(call) in ("replicated", "in_sync", "steady"):
            return True
    return False


@dataclass(frozen=True, slots=True, kw_only=True)
class Stops:
    """The stops that a function may cause, as far as its source shows."""

    needs: frozenset[str] | None = None
    """Which of `kill`, `terminate`, `restart` and `pause` it may call. None if other code gets the cluster."""
    brokers: frozenset[int] | None = None
    """The brokers that it may stop, or None for any."""
    at_once: int = 0
    """How many brokers it may have down at the same time."""
    certainly_at_once: int = 0
    """How many it kills with nothing in between. During a wait, one may return by itself, as under Kubernetes."""
    certain_targets: tuple[targets.Part, ...] = ()


def stops_of(function: object) -> Stops:
    """Return what the source of a scenario's function says about its stops."""
    steps, calls = _steps(function, ""), _all_calls(function)
    certain = tuple(part for call in steps if call and _is_stop(call) for part in _parts(call) or ())
    certainly_at_once = _most_down(call if call and _is_stop(call) else None for call in steps)
    if calls is None:
        return Stops(at_once=_most_down(steps), certainly_at_once=certainly_at_once, certain_targets=certain)
    stops = [call for call in calls if _is_stop(call)]
    named = [_parts(call) for call in stops]
    parts = [part for parts_of_call in named for part in parts_of_call or ()]
    are_ids = None not in named and all(part.kind in ("ids", "dead") for part in parts)
    return Stops(
        needs=frozenset(_need(call) or "kill" for call in stops),
        brokers=frozenset(broker for part in parts for broker in part.ids) if are_ids else None,
        at_once=_most_down(calls, counts_pauses=True),
        certainly_at_once=certainly_at_once,
        certain_targets=certain,
    )


def _most_down(steps: Iterable[Step], *, counts_pauses: bool = False) -> int:
    """Return the most brokers that are down at once. A kill during a pause may hit the same broker, or another."""
    most = killed = paused = 0
    for call in steps:
        if call is None or _restores(call):
            killed = 0
        if call is None or _method(call) in ("resume", "heal"):
            paused = 0
        if call is None or not _is_stop(call):
            continue
        count = _brokers_hit(call)
        most = max(most, killed + paused + count)
        if NEED_OF_METHOD[_method(call)] in ("kill", "terminate"):
            killed += count
        elif counts_pauses and NEED_OF_METHOD[_method(call)] == "pause" and not call.keywords:  # `for_` ends by itself
            paused += count
    return most


def _brokers_hit(call: ast.Call) -> int:
    """Return how many brokers one stop takes down at once."""
    parts, sizes = _parts(call), {"all": sys.maxsize, "dead": 0}
    count = 1 if parts is None else sum(sizes.get(part.kind, len(part.ids) or 1) for part in parts)
    is_rolling = any(keyword.arg == "rolling" and _literal(keyword.value) is not False for keyword in call.keywords)
    return min(count, 1) if is_rolling else count


def _is_stop(call: ast.Call) -> bool:
    return NEED_OF_METHOD.get(_method(call)) in _COMMANDS


def _restores(call: ast.Call) -> bool:
    """Return True if killed brokers may be back after a call. Under Kubernetes, a wait is enough for that."""
    return _method(call) in ("restart", "heal", "steady", "in_sync", "replicated")


def _parts(call: ast.Call) -> list[targets.Part] | None:
    """Return the targets of a stop, or None unless each is written out. `restart(fault.target)` has none."""
    arguments = call.args if _method(call) == "kill_together" else call.args[:1]
    if _method(call) == "restart" and arguments and ast.unparse(arguments[0]).endswith(".target"):
        return []
    written = [target for target in map(_literal, arguments) if isinstance(target, str | int)]
    with suppress(ClusterError):  # the run reports an invalid target
        if written and len(written) == len(arguments):
            parts = targets.parse(written)
            return None if any(part.excluded for part in parts) else parts
    return None


def _all_calls(function: object) -> list[ast.Call] | None:
    """Return the calls of the cluster's methods in a scenario's function, or None if other code may make more."""
    definition = definition_of(function)
    if definition is None or not (parameters := definition.args.posonlyargs + definition.args.args):
        return None
    cluster, nodes = parameters[0].arg, list(ast.walk(definition))
    calls = list(_possible_calls(definition, cluster))
    attributes = [node for node in nodes if isinstance(node, ast.Attribute) and ast.unparse(node.value) == cluster]
    is_passed_on = len(attributes) < sum(isinstance(node, ast.Name) and node.id == cluster for node in nodes)
    # Example: `nursery.start_soon(cluster.kill, 2)`.
    uncalled = {node.attr for node in attributes if all(node is not call.func for call in calls)}
    return None if is_passed_on or uncalled & {*NEED_OF_METHOD, "heal"} else calls


def _possible_calls(node: ast.AST, cluster: str) -> Iterator[ast.Call]:
    """Yield the calls of all branches in order. A loop runs twice, and a `paused` block ends with a `resume`."""
    for _ in range(2 if isinstance(node, ast.For | ast.AsyncFor | ast.While) else 1):
        for child in ast.iter_child_nodes(node):
            yield from _possible_calls(child, cluster)
    if isinstance(node, ast.Call) and _is_call_on(node, cluster):
        yield node
    if isinstance(node, ast.AsyncWith) and any(".paused(" in ast.unparse(item) for item in node.items):
        yield ast.Call(ast.Attribute(ast.Name(cluster), "resume"), [], [])


def _need(call: ast.Call) -> str | None:
    """Return what a call needs, or None if it needs nothing or that is unknown."""
    need = NEED_OF_METHOD.get(_method(call))
    for keyword in call.keywords:
        if need == "kill" and keyword.arg == "signal":
            return {"KILL": "kill", "TERM": "terminate"}.get(str(_literal(keyword.value)))
    return need


def _steps(function: object, cluster: str) -> list[Step]:
    """Return what a function is certain to do, in order, up to the first statement that may return."""
    definition = definition_of(function)
    parameters = (
        [] if definition is None else [argument.arg for argument in definition.args.posonlyargs + definition.args.args]
    )
    cluster = cluster or next(iter(parameters), "")
    if definition is None or cluster not in parameters:
        return []
    names = (node for node in ast.walk(definition) if isinstance(node, ast.Name))
    if any(name.id == cluster and isinstance(name.ctx, ast.Store) for name in names):
        return []  # the name may stand for something else
    steps: list[Step] = []
    for statement in _in_order(definition.body, cluster):
        if any(isinstance(node, ast.Return) for node in ast.walk(statement)):
            break
        is_simple = isinstance(statement, ast.Expr | ast.Assign | ast.AnnAssign | ast.withitem)
        steps += _calls(statement, cluster) if is_simple else [None]
    return steps


def _in_order(body: Iterable[ast.stmt], cluster: str) -> Iterator[ast.AST]:
    """Yield statements, and open the blocks of the cluster's own context managers. Others may catch an error."""
    for statement in body:
        if isinstance(statement, ast.With | ast.AsyncWith) and all(
            _is_call_on(item.context_expr, cluster) for item in statement.items
        ):
            yield from statement.items
            yield from _in_order(statement.body, cluster)
        else:
            yield statement


def _calls(node: ast.AST, cluster: str) -> Iterator[Step]:
    """Yield the calls of a statement in the order of their execution, which is arguments first."""
    if isinstance(node, _MAY_BE_SKIPPED):
        yield None
        return
    for child in ast.iter_child_nodes(node):
        yield from _calls(child, cluster)
    if isinstance(node, ast.Call):
        yield node if _is_call_on(node, cluster) else None


def _is_call_on(node: ast.AST, cluster: str) -> bool:
    """Return True for `cluster.method(...)`, and for `cluster.aio.method(...)` in an async test."""
    if not isinstance(node, ast.Call) or not isinstance(node.func, ast.Attribute):
        return False
    return ast.unparse(node.func.value) in (cluster, f"{cluster}.aio")


def _method(call: ast.Call) -> str:
    assert isinstance(call.func, ast.Attribute)
    return call.func.attr


def _literal(node: ast.expr) -> object:
    return node.value if isinstance(node, ast.Constant) else None
