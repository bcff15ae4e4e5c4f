"""Statuses, samples and events for the dashboard's tests."""

from itertools import takewhile
from typing import Any

from tests.brokerdemo.cli.conftest import STATUS
from tests.brokerdemo.observe.recorded import load, t_ns


def status(states=("live",) * 3, *, registered=(1, 2, 3), leaders=None, **fields):
    brokers = [
        {**broker, "state": state, "epoch": broker["epoch"] if broker["id"] in registered else None}
        for broker, state in zip(STATUS["brokers"], states, strict=True)
    ]
    isr = list(registered) or [1, 2, 3]
    partitions = [{**row, "leader": leaders or row["leader"], "isr": isr} for row in STATUS["topics"][0]["partitions"]]
    return STATUS | {"brokers": brokers, "topics": [{"name": "demo", "partitions": partitions}]} | fields


WRITING = {"shop": {"records_per_s": 5.0, "errors": {}, "longest_gap": None}}


def sample(ms, ends=(5, 5, 5), watermark=5, *, members=(), stable=None, producers=WRITING, **of_leader):
    logs = [
        {"broker": broker, "t_ns": t_ns(ms), "partitions": {"t/0": [0, end, watermark, []]}, "stable": stable or {}}
        for broker, end in enumerate(ends, 1)
    ]
    logs[0] |= {name: {"t/0": value} for name, value in of_leader.items()}
    return {"logs": logs, "groups": {"g": {"members": members, "offsets": {"t/0": 2}}}, "producers": producers}


def heal_and_truncate(page):
    page.heal(4_000, "f1")
    page.register(4_010, 1)
    page.events.append({**truncation(4_100), "seq": len(page.events) + 1})


def golden(name: str) -> list[dict[str, Any]]:
    """Return a recorded log up to its second fault or its shutdown."""
    first, *events = load(name)
    return [
        first,
        *takewhile(lambda event: event["event"] != "fault_injected" and event.get("reason") != "stopping", events),
    ]


def truncation(ms):
    fields = {"topic": "t", "partition": 0, "from_offset": 5, "to_offset": 9, "high_watermark": 5}
    return {"event": "log_truncated", "t_ns": t_ns(ms), "broker": 1, **fields}
