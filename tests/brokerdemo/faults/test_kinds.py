"""Each kind of fault is complete, is found from its events, and is listed nowhere but in the registry."""

from dataclasses import FrozenInstanceError

import pytest

from brokerdemo.cluster.control_socket.verbs import VERBS
from brokerdemo.cluster.external.requirements import NEEDS
from brokerdemo.cluster.processes.zygote import FAULTS
from brokerdemo.faults import kinds
from brokerdemo.faults.active import lasting_fault
from brokerdemo.faults.base import BOTH, IN, OUT, Effect
from brokerdemo.faults.kinds import KINDS, kind_of
from brokerdemo.observe.statements.types import FaultBegan
from brokerdemo.observe.statements.wording import say
from brokerdemo.scenario import Brokers, Cluster


def event_of(kind):
    """Return an event with all the details that a fault of this kind can have."""
    event = {"kind": kind.kind, "target": 2, "peers": [1, 3], "delay_ms": 50, "jitter_ms": 20, "znode": "/master"}
    variant = kind.key.partition(" ")[2]
    details = {kind.kind: {"kind": variant, "delay_ms": 50, "reason": "EIO"}} if variant else {}
    return event | details | getattr(kind, "arguments", {})


@pytest.mark.parametrize("kind", KINDS.values(), ids=KINDS)
def test_a_kind_of_fault_is_complete(kind):
    event = event_of(kind)
    fault = kind_of(event)
    assert type(fault) is kind
    texts = [say(FaultBegan((2,), event)), say(FaultBegan((2, 3), event)), fault.text(kind.caption, 2), fault.title]
    assert all(texts)
    assert set("{[").isdisjoint("".join([*texts, fault.badge()]))
    if kind.method:
        assert hasattr(Cluster, kind.method)
        assert hasattr(Brokers, kind.method)
        assert kind.need in NEEDS
    if kind.button or kind.is_soaked:
        verb, arguments = kind.request(**(kind.button.parameters if kind.button else {}))
        assert set(arguments) <= set(VERBS[verb])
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
