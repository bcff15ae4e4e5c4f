"""Tests that each metric follows its definition, and gives a reason instead of a number when it has no value."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from brokerdemo.observe import metrics
from brokerdemo.testing.harness.observation.view import Recovery
from tests.brokerdemo.observe import recorded
from tests.brokerdemo.observe.recorded import Followed

MS = 1_000_000
KILLED: dict[str, Any] = {
    "event": "fault_injected",
    "fault": "f1",
    "t_ns": 0,
    "source": "supervisor",
    "kind": "kill",
    "signal": "KILL",
    "target": 1,
    "broker": 1,
    "together": [1],
    "roles": ["leader"],
    "controller": {"id": 2, "epoch": 1},
    "session_timeout_ms": 1500,
    "led": {"t/0": 4},
    "follows": [],
    "probed": {"__prober/0": 7},
}
PAUSED = {**KILLED, "kind": "pause", "signal": "STOP"}


def at(ms: float, event: str, **fields: Any) -> dict[str, Any]:
    return {"event": event, "t_ns": round(ms * MS), "source": "supervisor", **fields}


def lost(ms: float, by: str = "certificate") -> dict[str, Any]:
    return at(ms, "broker_lost", broker=1, by=by) | {"source": "broker 2"}


def led(ms: float, broker: int = 2, epoch: int = 5, partition: int = 0) -> dict[str, Any]:
    where = {"topic": "t", "partition": partition, "leader_epoch": epoch}
    return at(ms, "leader_started", broker=broker, **where) | {"source": f"broker {broker}"}


def acked(ms: float) -> dict[str, Any]:
    return at(ms, "first_ack", topic="__prober", partition=0, broker=2, leader_epoch=8, waited_ms=ms)


def checked(ms: float, **fields: Any) -> dict[str, Any]:
    return at(ms, "records_checked", fault="f1", **recorded.checked(**{"unavailable_ms": 60.0, "acked": 50, **fields}))


HEALED = at(1450, "fault_healed", fault="f1", kind="pause", target=1, broker=1)
WRITTEN = at(20, "assignment_written", partitions=["t/0"]) | {"source": "broker 2"}
KILL = [lost(10), WRITTEN, led(30), acked(55)]
NOBODY = "it caused no failover of its own"

# Each case has a fault, the events after it, and some of the expected metrics.
STORIES: list[tuple[str, dict[str, Any], list[dict[str, Any]], dict[str, Any]]] = [
    (
        "a death",
        KILLED,
        [*KILL, checked(70)],
        {
            "detect_ms": 10,
            "elect_ms": 0,
            "leader_election_ms": 10,
            "serve_ms": 10,
            "recovery_ms": 30,
            "first_ack_ms": 55,
            "unavailable_ms": 60,
        },
    ),
    (
        "a death without a load",
        {**KILLED, "probed": {}},
        KILL,
        {"recovery_ms": 30, "first_ack_ms": "there was no load", "unavailable_ms": "there was no load"},
    ),
    (
        "a write still waits",
        KILLED,
        [*KILL, checked(1000, unavailable_ms=990, waiting_ms=990)],
        {"recovery_ms": 30, "unavailable_ms": "still waiting, more than 990 ms"},
    ),
    (
        "it is acknowledged at last",
        KILLED,
        [*KILL, checked(1000, unavailable_ms=990, waiting_ms=990), checked(7000, unavailable_ms=6990)],
        {"unavailable_ms": 6990},
    ),
    (
        "a hang that nobody acts on",
        PAUSED,
        [HEALED, at(2200, "fault_unnoticed", fault="f1"), checked(2210)],
        {"detect_ms": NOBODY, "recovery_ms": NOBODY, "first_ack_ms": NOBODY, "unavailable_ms": 1450},
    ),
    (
        "a broker that is replaced just after it woke",
        PAUSED,
        [HEALED, lost(1455, "session_timeout"), led(1480), acked(1500), checked(1510, unavailable_ms=1500)],
        {"detect_ms": 1455, "recovery_ms": 1480, "unavailable_ms": 1500},
    ),
    (
        "a broker that loses its session and leads again itself",
        {**KILLED, "kind": "disk", "signal": None, "disk": {"kind": "slow", "delay_ms": 900}},
        [
            lost(900, "session_timeout"),
            at(950, "broker_registered", broker=1, zxid=9),
            led(1000, broker=1),
            acked(1010) | {"broker": 1},
            checked(1020, unavailable_ms=1005),
        ],
        {"detect_ms": 900, "recovery_ms": 1000, "first_ack_ms": 1010, "unavailable_ms": 1005},
    ),
    (
        "a user's partition that is served later than the prober's",
        KILLED,
        [lost(10), acked(20), led(900), checked(910, unavailable_ms=20)],
        {"first_ack_ms": 900, "unavailable_ms": 900},
    ),
    (
        "a partition that another fault had just moved to the target",
        KILLED,
        [
            lost(10),
            led(30),
            led(-1, broker=1, epoch=9, partition=1),
            acked(40),
            led(500, epoch=10, partition=1),
            checked(510),
        ],
        {"recovery_ms": 500, "unavailable_ms": 500},
    ),
]


@pytest.mark.parametrize(("fault", "events", "values"), [story[1:] for story in STORIES], ids=[s[0] for s in STORIES])
def test_the_metrics_of_a_fault(fault: dict[str, Any], events: list[dict[str, Any]], values: dict[str, Any]) -> None:
    timeline = Followed(fault)
    for event in events:
        timeline.feed(event)
    found = metrics.of_fault(timeline.report())
    assert {metric: found[metric] for metric in values} == values
    assert set(found) < set(metrics.BUILT_IN)


def test_a_recovery_has_each_figure_of_its_report() -> None:
    timeline = Followed({**KILLED, "controller": {"id": 1, "epoch": 1}})
    elected = at(15, "controller_elected", broker=3, controller_epoch=2) | {"source": "broker 3"}
    for event in (lost(10), elected, *KILL[1:], checked(70, lost=2, duplicates=4)):
        timeline.feed(event)
    one = Recovery.of(timeline.report())
    assert (one.detected_ms, one.controller_ms, one.leaders_elected_ms, one.serving_ms) == (10, 15, 20, 30)
    assert (one.first_ack_ms, one.unavailable_ms, one.new_controller, one.metrics()["elect_ms"]) == (55, 60, 3, 5)
    assert (one.acked, one.acked_lost, one.duplicates) == (50, 2, 4)


@given(st.permutations(range(6)), st.integers(0, 6))
def test_no_order_of_events_makes_a_wait_shorter(order: list[int], seen: int) -> None:
    """For any subset and order of events, the wait is either unknown or at least the time until the new leader."""
    events = [*KILL, checked(70, waiting_ms=65.0), checked(80)]
    timeline = Followed(KILLED)
    for number in order[:seen]:
        timeline.feed(events[number])
    waited = metrics.of_fault(timeline.report())["unavailable_ms"]
    assert isinstance(waited, str) or waited >= 30


def test_losses_count_once_and_only_when_everything_was_read() -> None:
    def last(prober_ns: int, **fields: Any) -> dict[str, Any]:
        event = checked(1, **fields) | {"prober_ns": prober_ns}
        del event["fault"]
        return event

    of_one_fault = checked(1, lost=5)
    assert metrics.of_records([of_one_fault])["acked_lost"] == "there was no load"
    assert metrics.of_records([last(1, lost=2), of_one_fault, last(1, lost=5)])["acked_lost"] == 5
    # changing the load restarted the prober
    assert metrics.of_records([last(1, lost=5), last(2, lost=1)])["acked_lost"] == 6
    assert metrics.of_records([last(1, duplicates=3), last(2, duplicates=4)]) == {"acked_lost": 0, "duplicates": 7}
    unread = metrics.of_records([last(1, lost=5), last(2, unreadable=88)])
    assert unread["acked_lost"] == "88 acknowledged records cannot be read"
    died = at(2, "process_exited", process="prober", expected=False)
    assert "is not known" in str(metrics.of_records([last(1), died])["acked_lost"])


def test_leader_moves_counts_only_new_leaders_of_user_partitions() -> None:
    before = {"t/0": (1, 0), "t/1": (3, 0), "__prober/0": (1, 0)}
    events = [
        led(1, 1),
        led(1, 2, 6),
        led(1, 2, 7),
        led(1, 3, partition=1),
        led(1, 1, 8),
        led(1, 2) | {"topic": "__prober"},
    ]
    assert metrics.of_cluster(events, before)["leader_moves"] == 2
