"""Which partitions take no writes, and what will end that, for states of a cluster of four brokers."""

from typing import Any

import pytest

from brokerdemo.cluster.health import returning_brokers
from brokerdemo.cluster.outages import is_replicated, outages
from brokerdemo.observe.moments import describe_outages

HEALTHY = {"leader": 1, "replicas": [1, 2, 3], "isr": [1, 2, 3], "adding": [], "removing": [], "min_isr": 2}
DEAD = {"state": "dead", "pid": None}
PAUSED = {"state": "paused"}
CUT = {"kind": "cut", "target": 1, "peers": [2, 3]}
MOVES = {"replica_moves_due": [{"broker": 2, "reason": "broker_lost", "in_ms": 8_000}]}


def status_of(brokers: dict[int, dict[str, Any]], **more: Any) -> Any:
    rows = [{"id": broker, "state": "live", "pid": 9, **brokers.get(broker, {})} for broker in (1, 2, 3, 4)]
    return {"brokers": rows, "coordination": {"state": "connected"}, **more}


@pytest.mark.parametrize(
    ("status", "partition", "says"),
    [
        (status_of({}), {}, ""),
        (status_of({2: DEAD}), {"isr": [1, 3]}, ""),
        (status_of({2: DEAD, 3: DEAD}, **MOVES), {"isr": [1]}, "rejects writes until replicas move, in 8 s"),
        (status_of({2: DEAD, 3: DEAD, 4: DEAD}), {"isr": [1]}, "rejects writes until broker 2 or 3 returns"),
        (
            status_of({2: DEAD, 3: {**PAUSED, "resumes_in_ms": 2_000}}, **MOVES),
            {"isr": [1]},
            "rejects writes until broker 2 or 3 returns, in 2 s",
        ),
        (status_of({}), {"isr": [1]}, "rejects writes until a follower has caught up"),
        (status_of({1: DEAD}), {"leader": -1, "isr": [1]}, "is offline until broker 1 returns"),
        (status_of({1: PAUSED}), {}, "acknowledges no write until a new leader is elected"),
        (status_of({2: PAUSED}), {}, "acknowledges no write until the silent followers leave the ISR"),
        (status_of({}, faults=[CUT]), {}, "acknowledges no write until the network is healed"),
        (
            status_of({}, faults=[{**CUT, "peers": [3, "coordination"]}]),
            {},
            "acknowledges no write until a new leader is elected",
        ),
        (
            status_of({}, faults=[{**CUT, "peers": ["clients"], "left_ms": 3_000}]),
            {},
            "acknowledges no write until the network is healed, in 3 s",
        ),
        (
            status_of({1: DEAD}, coordination={"state": "suspended"}),
            {"leader": -1},
            "is offline until the coordination service answers",
        ),
    ],
)
def test_an_outage_says_what_will_end_it(status: Any, partition: dict[str, Any], says: str) -> None:
    assert describe_outages(outages(status, {"t/0": HEALTHY | partition})).removeprefix("1 partition ") == says


def test_replicas_are_in_sync_only_on_live_brokers_and_after_their_move() -> None:
    assert is_replicated(status_of({4: DEAD}), [HEALTHY])
    assert not is_replicated(status_of({3: PAUSED}), [HEALTHY])
    assert not is_replicated(status_of({}), [HEALTHY | {"isr": [1, 2]}])
    assert not is_replicated(status_of({}), [HEALTHY | {"removing": [3]}])


def test_only_a_broker_whose_faults_have_timers_returns_by_itself() -> None:
    isolated = {**CUT, "target": 4, "peers": ["coordination"]}
    brokers = {1: DEAD, 2: PAUSED, 3: {**PAUSED, "resumes_in_ms": 1}}
    assert returning_brokers(status_of(brokers, faults=[isolated])) == {3}
    assert returning_brokers(status_of(brokers, faults=[{**isolated, "left_ms": 1}])) == {3, 4}
