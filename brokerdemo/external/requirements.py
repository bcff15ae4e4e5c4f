"""Finds out, before the first fault, whether a scenario or a test can run on an external cluster.

Some faults are impossible there, and others need shell commands from the user. A function's bytecode is scanned for the
cluster methods that it calls, including calls through other functions in its module. The supervisor rejects an
impossible request that the scan has missed.
"""

import dis
import re
from collections.abc import Iterator
from types import CodeType, FunctionType
from typing import Any, Final, NamedTuple

from brokerdemo.errors import ClusterError, Code
from brokerdemo.external.commands import ExternalOptions, only_here

_CLUSTERS: Final = ("cluster", "brokers", "aio")
"""The variable and attribute names that are assumed to refer to a cluster when scanning bytecode."""
_IMPOSSIBLE: Final = {
    "cut": "faults of the network",
    "slow": "faults of the network",
    "begin": "faults of the network or of disks",
    "disk": "faults of disks",
    "terminate": "SIGTERM for a broker",
    "zookeeper": "a coordination service",
    "on": "request faults",
    "watch": "brokers that log what clients ask",
    "add_broker": "a broker that can be added",
    "remove_broker": "a broker that can be removed",
    "clean": "a broker with an empty disk",
    "lose_disk": "a broker with an empty disk",
    "power_cut": "a power cut",
}
_COMMANDS: Final = {
    "kill": ("kill", "restart"),
    "kill_together": ("kill", "restart"),
    "restart": ("restart",),
    "pause": ("pause", "resume"),
    "paused": ("pause", "resume"),
}
_UNREPORTED_EVENTS: Final = {
    "assignment_planned", "broker_fenced", "broker_stopping", "broker_unfenced", "config_applied", "config_rejected",
    "controller_resigned", "log_truncated", "process_exited", "process_started", "registration_ended",
    "replica_moves_finished", "replica_moves_scheduled", "session_closed", "session_expired", "unclean_election",
}  # fmt: skip
"""The events of a failover that Kafka's protocol does not reveal."""
_PASSED_ON: Final = ""
"""The name of the use in which the cluster is passed to other code, which may do anything with it."""
_MAY_RESTART: Final = {"restart", "heal", "external", _PASSED_ON}


class _Use(NamedTuple):
    """An attribute of the cluster that a function uses, with the first argument if that is a literal string."""

    name: str
    argument: str = ""


def why_impossible(function: Any, elsewhere: ExternalOptions) -> ClusterError | None:
    """Return the error that explains why a scenario or test cannot run on this external cluster, or None if it can."""
    uses = _all_uses(function)
    words = {use.name for use in uses}
    for word, what in _IMPOSSIBLE.items():
        if word in words:
            return only_here(what)
    if any(word.startswith("coordination") for word in words):
        return only_here("coordination servers")
    if "external" not in words:  # or else the function may do something else on such a cluster
        for name, argument in uses:
            if name == "event" and argument in _UNREPORTED_EVENTS:
                return only_here(f"the event {argument}")
            if name == "signal":
                return only_here(f"the signal {argument}")
    try:
        elsewhere.need(*dict.fromkeys(command for word in _COMMANDS if word in words for command in _COMMANDS[word]))
    except ClusterError as error:
        return error
    return None


def check_awaits_no_move(function: Any) -> None:
    """Raise ClusterError if a function waits for full replication after a kill, without restarting the broker first."""
    own, *others = [list(_uses(code)) for code in _codes(function, set())] or [[]]
    if any(use.name in _MAY_RESTART for uses in others for use in uses):
        return  # the order of the calls is unknown
    is_dead = False
    for name, _argument in own:
        is_dead = name in ("kill", "kill_together") or (is_dead and name not in _MAY_RESTART)
        if is_dead and name in ("replicated", "in_sync", "steady"):
            raise ClusterError(
                Code.SCENARIO_BROKEN,
                f"this needs the replicas of a dead broker to move: it calls `{name}` after a kill",
                "Apache Kafka does not move replicas by itself",
                f"await cluster.restart(fault.target) before `{name}`",
            )


def stops_controller(function: Any) -> bool:
    """Return True if a function names the controller as the target of a fault."""
    return any(use.name in _COMMANDS and use.argument in ("controller", "master") for use in _all_uses(function))


def _all_uses(function: Any) -> list[_Use]:
    return [use for code in _codes(function, set()) for use in _uses(code)]


def _codes(value: Any, seen: set[int]) -> Iterator[CodeType]:
    """Yield the code of a function, then that of its inner functions and of the same-module functions it references."""
    value = getattr(value, "__wrapped__", value)
    if id(value) in seen:
        return
    seen.add(id(value))
    if isinstance(value, dict | tuple | list | set | frozenset):
        for item in value.values() if isinstance(value, dict) else value:
            yield from _codes(item, seen)
    elif isinstance(value, CodeType):
        yield value
        yield from _codes(value.co_consts, seen)
    elif isinstance(value, FunctionType):
        yield from _codes(value.__code__, seen)
        for name in value.__code__.co_names:
            referenced = value.__globals__.get(name)
            if getattr(referenced, "__module__", value.__module__) == value.__module__:
                yield from _codes(referenced, seen)


def _start(step: dis.Instruction) -> object:
    """Return where the expression of an instruction begins in the source."""
    return step.positions and (step.positions.lineno, step.positions.col_offset)


def _uses(code: CodeType) -> Iterator[_Use]:
    """Yield the uses of a cluster in the order of their calls, and then the constants that name one of its features."""
    steps = [step for step in dis.get_instructions(code) if step.opname != "EXTENDED_ARG"]
    # In `cluster.replicated(await cluster.kill(1))`, the method that is loaded first is called last.
    calls = {_start(step): step.offset for step in reversed(steps) if step.opname.startswith("CALL")}
    triples = zip(steps, steps[1:], steps[2:], strict=False)
    for load, access, argument in sorted(triples, key=lambda triple: calls.get(_start(triple[0]), triple[0].offset)):
        # Newer versions of Python load two variables at once.
        loaded = load.argval[-1] if isinstance(load.argval, tuple) and load.argval else load.argval
        if loaded not in _CLUSTERS:
            continue
        if access.opname in ("LOAD_ATTR", "LOAD_METHOD"):
            yield _Use(access.argval, str(argument.argval) if argument.opname == "LOAD_CONST" else "")
        elif load.opname.startswith(("LOAD_FAST", "LOAD_DEREF")):
            yield _Use(_PASSED_ON)
    for constant in code.co_consts:
        if isinstance(constant, str) and re.fullmatch(r"coordination(-leader|-follower|:\d)?", constant):
            yield _Use(constant)
        elif isinstance(constant, tuple):  # the names of keyword arguments
            yield from (_Use(name) for name in ("clean", "lose_disk", "power_cut") if name in constant)
            if "signal" in constant and "kill" in code.co_names:
                yield from (_Use("signal", name) for name in ("TERM", "INT", "STOP") if name in code.co_consts)
