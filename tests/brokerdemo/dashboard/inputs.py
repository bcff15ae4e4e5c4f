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


def dead_broker(log):
    log.inject(0, "kill", 1)
    log.lose(1_400, 1, "session_timeout")
    log.elect(1_410, 2, [2, 3])
    log.add(1_430, "replica_moves_scheduled", 4, broker=1, in_ms=10_000, reason="broker_lost")
    log.check(1_500)


def move_replica(log):
    plan = {"controller_epoch": 1, "partitions": ["t/0"]}
    log.add(11_430, "assignment_planned", 4, moves=1, lower_bound=1, brokers=[1], reason="broker_lost", **plan)
    log.add(11_440, "assignment_written", 4, replicas=[["t", 0, [4, 2, 3, 1]]], **plan)


def exit_broker(log, ms, broker):
    pid = log.model.state.broker(broker).pid
    log.add(ms, "process_exited", process=f"broker {broker}", broker=broker, pid=pid, certainty="proven")


def restart(log, ms, broker, successor):
    """Restart the leader of t/0 as part of `s1`. Yield the time after each of its steps."""
    log.add(ms, "stop_began", stop="s1", action="restart", brokers=[broker], counts_acks=True)
    log.add(ms + 1, "broker_stopping", broker)
    yield ms + 1
    log.elect(ms + 20, successor, sorted({1, 2, 3} - {broker}))
    yield ms + 30
    log.lose(ms + 300, broker, "goodbye")
    log.add(ms + 301, "replica_moves_scheduled", 4, broker=broker, in_ms=10_000, reason="broker_lost")
    exit_broker(log, ms + 310, broker)
    yield ms + 310
    log.start(ms + 400, broker)
    yield ms + 401
    log.set_isr(ms + 480, [1, 2, 3])
    log.add(ms + 490, "broker_in_sync", broker=broker)
    yield ms + 490
