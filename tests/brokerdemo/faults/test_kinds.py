"""Each kind of fault is complete, is found from its events, and is listed nowhere but in the registry."""

import ast
from dataclasses import FrozenInstanceError
from pathlib import Path

import pytest

from brokerdemo.cluster.control_socket.verbs import VERBS
from brokerdemo.cluster.external.requirements import NEEDS
from brokerdemo.cluster.processes.zygote import FAULTS
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.faults import kinds
from brokerdemo.faults.active import lasting_fault
from brokerdemo.faults.base import BOTH, IN, OUT, Effect
from brokerdemo.faults.kinds import KINDS, class_named, kind_of
from brokerdemo.observe.model.fault import healed_event
from brokerdemo.observe.statements.types import FaultBegan
from brokerdemo.observe.statements.wording import say
from brokerdemo.scenario import Brokers, Cluster


def event_of(kind):
    """Return an event with all the details that a fault of this kind can have."""
    event = {"kind": kind.kind, "target": 2, "peers": [1, 3], "delay_ms": 50, "jitter_ms": 20, "znode": "/master"}
    field, _, variant = kind.key.partition(" ")
    details = {field: {"kind": variant, "delay_ms": 50, "reason": "EIO"}} if variant else {}
    return event | details | getattr(kind, "arguments", {})


@pytest.mark.parametrize("kind", KINDS.values(), ids=KINDS)
def test_a_kind_of_fault_is_complete(kind):
    event = event_of(kind)
    fault = kind_of(event)
    assert type(fault) is kind
    texts = [say(FaultBegan((2,), event)), say(FaultBegan((2, 3), event)), fault.text(kind.caption, 2), fault.title]
    assert all(texts)
    assert set("{[").isdisjoint("".join([*texts, fault.badge()]))
    assert kind_of(healed_event({**event, "fault": "f1"})).is_instant == kind.is_instant
    if kind.method:
        assert hasattr(Cluster, kind.method)
        assert hasattr(Brokers, kind.method)
        assert kind.need in NEEDS
    if kind.button or kind.is_soaked:
        verb, arguments = kind.request(**(kind.button.parameters if kind.button else {}))
        assert set(arguments) <= set(VERBS[verb])
        if verb == "inject":
            assert type(class_named(arguments["kind"]).from_request(arguments["parameters"])) is kind
    if kind.affects_link_or_disk:
        assert kind.is_instant or (kind.is_lasting and kind.part in FAULTS and fault.badge())
        for direction in (BOTH, OUT, IN):
            assert "broker 2" in lasting_fault({**event, "direction": direction})


@pytest.mark.parametrize(
    ("event", "kind", "effect", "title"),
    [
        ({"kind": "kill", "signal": "KILL"}, kinds.Kill, Effect.DIES, "SIGKILL"),
        ({"kind": "kill", "signal": "INT"}, kinds.Terminate, Effect.SHUTS_DOWN, "SIGINT"),
        ({"kind": "kill", "signal": "KILL", "damage": "power-cut"}, kinds.PowerCut, Effect.DIES, "power cut"),
        ({"kind": "pause"}, kinds.Pause, Effect.PAUSES, "SIGSTOP"),
        ({"kind": "restart", "signal": "KILL"}, kinds.Restart, Effect.DIES, "SIGKILL"),
        ({"kind": "exit", "signal": None}, kinds.Exit, Effect.DIES, "exit"),
        ({"kind": "exit", "signal": "TERM"}, kinds.Exit, Effect.SHUTS_DOWN, "SIGTERM"),
        ({"kind": "exit", "exit": {"kind": "disk"}}, kinds.DiskFailure, Effect.SHUTS_DOWN, "disk failure"),
        ({"kind": "disk", "disk": {"kind": "full", "delay_ms": 0}}, kinds.FullDisk, Effect.SHUTS_DOWN, "full disk"),
        ({"kind": "slow", "delay_ms": 5}, kinds.Slow, Effect.NONE, "slow"),
    ],
)
def test_a_stored_event_has_its_kind(event, kind, effect, title):
    fault = kind_of(event)
    assert (type(fault), fault.effect, fault.title) == (kind, effect, title)


def test_a_kind_of_a_later_release_is_shown_by_its_name_and_not_registered():
    assert say(FaultBegan((2,), {"kind": "skew", "target": 2})) == "broker 2 gets skew"
    assert "skew" not in KINDS


def test_the_parameters_are_frozen():
    with pytest.raises(FrozenInstanceError):
        kinds.Cut().direction = OUT


@pytest.mark.parametrize(
    ("key", "parameters", "says"),
    [
        ("disk", {}, "use disk slow, disk full"),
        ("exit", {}, "'exit' is not a kind of fault"),
        ("disk slow", {}, "disk slow needs the delay"),
        ("disk full", {"delay_ms": 5}, "disk full takes no `delay`"),
        ("cut", {"direction": "in"}, "cut takes no `direction`"),
        ("slow", {"delay_ms": "5"}, "delay_ms='5' is not a whole number"),
        ("slow", {"delay_ms": 60_001}, "the delay is out of bounds"),
        ("slow", {"delay_ms": 5, "jitter_ms": 6}, "the jitter is out of bounds"),
    ],
)
def test_an_invalid_request_is_refused(key, parameters, says):
    with pytest.raises(ClusterError, match=says) as caught:
        class_named(key).from_request(parameters)
    assert caught.value.code == Code.USAGE


# --- no list of the kinds outside the registry

PACKAGE = Path(kinds.__file__).parents[1]
NAMES = {name for kind in KINDS.values() for name in (kind.key, kind.kind, kind.group) if name}
ACTIONS = {"kill", "pause", "restart"}
"""These also name requests, stops, and the shell commands of a drill, which have lists of their own."""
COMMANDS = PACKAGE / "cli" / "__init__.py"
"""The list of all commands, some of which have the name of the fault that they inject."""


def lists_of_kinds(source):
    """Yield the lines that list several kinds, or that compare a fault's `kind` with a name."""
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Compare(left=left, comparators=[right]) if is_kind(left):
                if names_among(ast.walk(right)):
                    yield node.lineno
            case ast.Tuple(elts=items) | ast.List(elts=items) | ast.Set(elts=items) | ast.Dict(keys=items):
                if len(names := names_among(items)) > 1 and names - ACTIONS:
                    yield node.lineno
            case ast.MatchOr():
                if len(names := names_among(ast.walk(node))) > 1 and names - ACTIONS:
                    yield node.lineno


def is_kind(node):
    return any(field in ast.unparse(node) for field in ("['kind']", ".get('kind'", "['damage']", ".get('damage'"))


def names_among(nodes):
    return {node.value for node in nodes if isinstance(node, ast.Constant)} & NAMES


@pytest.mark.parametrize(
    "source",
    [
        'SILENT = ("pause", "cut")',
        'NEEDS = {"slow": 1, "disk": 2}',
        'fault["kind"] in ("kill", "pause")',
        'fault.get("damage") == "power-cut"',
        'match word:\n case "cut" | "slow": pass',
    ],
)
def test_a_list_of_kinds_is_recognised(source):
    assert list(lists_of_kinds(source))


def test_only_the_registry_lists_the_kinds():
    paths = (path for path in PACKAGE.rglob("*.py") if path.parent != PACKAGE / "faults" and path != COMMANDS)
    lines = {path.relative_to(PACKAGE).as_posix(): list(lists_of_kinds(path.read_text())) for path in paths}
    assert {name: found for name, found in lines.items() if found} == {}
