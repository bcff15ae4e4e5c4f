"""Which partitions take no writes, and what will end that, for states of a cluster of four brokers."""

from typing import Any

import pytest

from brokerdemo.cluster.health import _as_model, returning_brokers
from brokerdemo.observe.model.outage_ends import describe
from brokerdemo.observe.model.outages import cause_of, is_replicated
from brokerdemo.observe.moments import describe_outages

HEALTHY = {"partition": 0, "leader": 1, "leader_epoch": 0, "replicas": [1, 2, 3], "isr": [1, 2, 3], "min_isr": 2}
DEAD = {"state": "dead", "pid": None, "epoch": None}
PAUSED = {"state": "paused"}
FENCED = {"state": "suspect", "fenced": True}
CUT = {"fault": "f1", "kind": "cut", "target": 1, "peers": [2, 3], "direction": "both"}
SLOW = {**CUT, "kind": "slow", "peers": ["coordination"], "delay_ms": 900}
EVERYBODY = [2, 3, 4, "coordination", "clients"]
MOVES = {"replica_moves_due": [{"broker": 2, "reason": "broker_lost", "in_ms": 8_000}]}


def status_of(brokers: dict[int, dict[str, Any]], **more: Any) -> Any:
    rows = [{"id": broker, "state": "live", "pid": 9, "epoch": 1, **brokers.get(broker, {})} for broker in (1, 2, 3, 4)]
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
        (  # broker 9 was removed
            status_of({2: DEAD, 3: DEAD, 4: DEAD}),
            {"replicas": [1, 2, 9], "isr": [1]},
            "rejects writes until broker 2 returns",
        ),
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
        (
            status_of({}, faults=[{**CUT, "peers": EVERYBODY}]),
            {},
            "acknowledges no write until a new leader is elected",
        ),
        (
            status_of({}, faults=[{**CUT, "peers": EVERYBODY}]),
            {"isr": [1]},
            "acknowledges no write until the network is healed",
        ),
        (
            status_of({2: DEAD, 3: DEAD, 4: DEAD}),
            {"isr": [1], "min_isr": 3},
            "rejects writes until brokers 2 and 3 return",
        ),
        (status_of({2: FENCED}), {}, ""),
        # The end is not certain.
        (status_of({1: {**PAUSED, "resumes_in_ms": 300}}), {}, "acknowledges no write: the leader does not respond"),
        (status_of({1: FENCED}, faults=[SLOW]), {}, "is offline: the leader does not serve"),
        (
            status_of({}, faults=[{**CUT, "peers": ["clients"]}, {**SLOW, "fault": "f2"}]),
            {},
            "acknowledges no write: the leader is cut from its clients",
        ),
        (
            status_of({}, faults=[{**CUT, "peers": ["clients"]}]),
            {"replicas": [2, 1, 3]},
            "acknowledges no write: the leader is cut from its clients",
        ),
        (
            status_of({2: DEAD, 3: DEAD}),
            {"isr": [1]},
            "rejects writes: fewer replicas than min.insync.replicas=2 are in sync",
        ),
    ],
)
def test_an_outage_says_what_will_end_it_if_that_is_certain(status: Any, partition: dict[str, Any], says: str) -> None:
    state = _as_model(status | {"topics": [{"name": "t", "partitions": [HEALTHY | partition]}]})
    causes = {key: cause for key, one in state.partitions.items() if (cause := cause_of(state, key, one))}
    assert "".join(describe_outages(describe(state, causes, 0))).removeprefix("1 partition ") == says


@pytest.mark.parametrize(
    ("brokers", "partition", "expected"),
    [({4: DEAD}, {}, True), ({3: PAUSED}, {}, False), ({}, {"isr": [1, 2]}, False), ({}, {"removing": [3]}, False)],
)
def test_replicas_are_in_sync_only_on_live_brokers_and_after_their_move(brokers, partition, expected) -> None:
    state = _as_model(status_of(brokers, topics=[{"name": "t", "partitions": [HEALTHY | partition]}]))
    assert is_replicated(state, state.partitions["t", 0]) == expected


def test_only_a_broker_whose_faults_have_timers_returns_by_itself() -> None:
    isolated = {**CUT, "target": 4, "peers": ["coordination"]}
    brokers = {1: DEAD, 2: PAUSED, 3: {**PAUSED, "resumes_in_ms": 1}}
    assert returning_brokers(status_of(brokers, faults=[isolated])) == {3}
    assert returning_brokers(status_of(brokers, faults=[{**isolated, "left_ms": 1}])) == {3, 4}
