"""Finds out, before the first fault, what a scenario or a test needs from an external cluster.

Some faults are impossible there, and others need shell commands from the user. Only facts count: the `needs` that a
scenario declares, and the calls that its function is certain to make. Any other call is judged when it is made.
"""

import ast
from collections.abc import Collection, Iterable, Iterator
from typing import Final

from brokerdemo.errors import ClusterError
from brokerdemo.external.commands import ExternalOptions, only_here
from brokerdemo.syntax_trees import definition_of

UNREPORTED_EVENTS: Final = (
    "assignment_planned", "broker_fenced", "broker_stopping", "broker_unfenced", "config_applied", "config_rejected",
    "connection_closed", "login_rejected",
    "controller_resigned", "log_truncated", "process_exited", "process_started", "registration_ended",
    "replica_moves_finished", "replica_moves_scheduled", "session_closed", "session_expired", "unclean_election",
)  # fmt: skip
"""The events of a failover that Kafka's protocol does not reveal."""
ONLY_HERE: Final = {
    "network": "faults of the network",
    "disk": "faults of disks",
    "requests": "request faults",
    "watch": "brokers that log what clients ask",
    "coordination": "a coordination service",
    "resize": "brokers that can be added or removed",
    "replica_moves": "the replicas of a dead broker to move",
}
"""The needs that no external cluster meets."""
_COMMANDS: Final = {
    "kill": ("kill", "restart"),
    "terminate": ("stop", "restart"),
    "restart": ("restart",),
    "pause": ("pause", "resume"),
}
"""The needs that the user's shell commands meet."""
CONTROLLER: Final = "controller"
"""The need for a controller that is also a broker, because a fault hits it."""
NEEDS: Final = (*_COMMANDS, CONTROLLER, *ONLY_HERE)
"""The values that `@scenario(needs=...)` accepts."""

_OF_METHODS: Final = {
    "kill": "kill", "kill_together": "kill", "terminate": "terminate", "restart": "restart", "pause": "pause",
    "paused": "pause", "cut": "network", "slow": "network", "disk": "disk", "on": "requests", "watch": "watch",
    "add_broker": "resize", "remove_broker": "resize",
}  # fmt: skip
_DAMAGES: Final = ("clean", "lose_disk", "power_cut")
_EVENT: Final = "event "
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
        if need in ONLY_HERE or need.startswith(_EVENT):
            return only_here(ONLY_HERE.get(need, f"the {need}"))
    try:
        elsewhere.need(*dict.fromkeys(command for need in needs for command in _COMMANDS.get(need, ())))
    except ClusterError as error:
        return error
    return None


def certain_needs(function: object, cluster: str = "") -> Iterator[str]:
    """Yield the needs of the calls that a function makes on every path that passes."""
    for call in filter(None, _steps(function, cluster)):
        method, target = _method(call), _literal(call.args[0]) if call.args else None
        keywords = {keyword.arg: _literal(keyword.value) for keyword in call.keywords}
        need = _OF_METHODS.get(method)
        if need == "kill" and "signal" in keywords:
            need = {"KILL": "kill", "TERM": "terminate"}.get(str(keywords["signal"]))
        if method == "event" and target in UNREPORTED_EVENTS:
            yield f"{_EVENT}{target}"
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
        is_dead |= _OF_METHODS.get(_method(call)) in ("kill", "terminate")
        if is_dead and _method(call) in ("replicated", "in_sync", "steady"):
            return True
    return False


def _steps(function: object, cluster: str) -> list[Step]:
    """Return what a function is certain to do, in order, up to the first statement that may return."""
    definition = definition_of(function)
    parameters = [] if definition is None else [one.arg for one in definition.args.posonlyargs + definition.args.args]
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
