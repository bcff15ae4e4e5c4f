"""Which partitions take no writes, and which processes to repair, for states of a cluster of four brokers."""

from typing import Any

import pytest

from brokerdemo.cluster.health import returning_brokers
from brokerdemo.cluster.status_model import as_model
from brokerdemo.observe.model.entities import ScheduledMoves, Server
from brokerdemo.observe.model.outages import cause_of, is_replicated
from brokerdemo.observe.model.reports import outages_json

HEALTHY = {"partition": 0, "leader": 1, "leader_epoch": 0, "replicas": [1, 2, 3], "isr": [1, 2, 3], "min_isr": 2}
HEALTHY |= {"adding": [], "removing": [], "waiting_for": []}
DEAD = {"state": "dead", "pid": None, "epoch": None}
PAUSED = {"state": "paused"}
FENCED = {"state": "suspect", "fenced": True}
CUT = {"fault": "f1", "kind": "cut", "target": 1, "peers": [2, 3], "direction": "both"}
SLOW = {**CUT, "kind": "slow", "peers": ["coordination"], "delay_ms": 900}
EVERYBODY = [2, 3, 4, "coordination", "clients"]


def status_of(brokers: dict[int, dict[str, Any]], **more: Any) -> Any:
    rows = [{"id": broker, "state": "live", "pid": 9, "epoch": 1, **brokers.get(broker, {})} for broker in (1, 2, 3, 4)]
    return {"brokers": rows, "coordination": {"state": "connected"}, "controller": {"id": 1, "epoch": 1}, **more}


def outages_of(status: Any, partition: dict[str, Any], **more: Any) -> Any:
    state = as_model(status | {"topics": [{"name": "t", "partitions": [HEALTHY | partition]}]})
    vars(state).update(more, servers={"coordination": Server()})
    causes = {key: cause for key, partition in state.partitions.items() if (cause := cause_of(state, key, partition))}
    return outages_json(state, causes, now_ns=0)


@pytest.mark.parametrize(
    ("status", "partition", "cause", "waits_for"),
    [
        (status_of({}), {}, None, None),
        (status_of({2: DEAD}), {"isr": [1, 3]}, None, None),
        (status_of({2: FENCED}), {}, None, None),
        (status_of({2: DEAD, 3: PAUSED}), {"isr": [1]}, "too_few_in_sync", [2, 3]),
        (status_of({2: DEAD}), {"isr": [1, 3], "min_isr": 3}, "too_few_in_sync", [2]),
        (status_of({2: DEAD}), {"isr": [1]}, "too_few_in_sync", []),
        (status_of({2: DEAD}), {"replicas": [1, 2, 9], "isr": [1]}, "too_few_in_sync", [2]),  # broker 9 was removed
        (status_of({1: DEAD}), {"leader": -1, "isr": [1]}, "no_leader", [1]),
        (status_of({1: PAUSED}), {}, "leader_paused", []),
        (status_of({2: PAUSED}), {}, "follower_silent", []),
        (status_of({1: FENCED}, faults=[SLOW]), {}, "leader_gone", [1]),
        (status_of({}, faults=[CUT]), {}, "follower_cut", [1]),
        (status_of({}, faults=[{**CUT, "peers": [3, "coordination"]}]), {}, "follower_cut", []),
        (status_of({}, faults=[{**CUT, "peers": ["clients"]}]), {}, "cut_from_clients", [1]),
        (status_of({}, faults=[{**CUT, "peers": EVERYBODY}]), {}, "cut_from_clients", []),
        (status_of({}, faults=[{**CUT, "peers": EVERYBODY}]), {"isr": [1]}, "cut_from_clients", [1]),
    ],
)
def test_an_outage_names_the_processes_to_repair_and_predicts_no_end(status, partition, cause, waits_for) -> None:
    outages = [(outage["cause"], outage["waits_for"], outage["until"]) for outage in outages_of(status, partition)]
    assert outages == ([(cause, waits_for, "")] if cause else [])


@pytest.mark.parametrize(("spare", "min_isr", "in_ms"), [({}, 2, 8_000), (DEAD, 2, None), ({}, 3, None)])
def test_an_outage_has_the_timer_of_moves_that_are_possible_and_enough(spare, min_isr, in_ms) -> None:
    scheduled = dict.fromkeys([2, 3], ScheduledMoves(8 * 10**9, "broker_lost"))
    status = status_of({2: DEAD, 3: DEAD, 4: spare})
    (outage,) = outages_of(status, {"isr": [1], "min_isr": min_isr}, scheduled_moves=scheduled)
    assert (outage["until"], outage["in_ms"]) == ("replicas move" if in_ms else "", in_ms)


@pytest.mark.parametrize(
    ("brokers", "partition", "expected"),
    [({4: DEAD}, {}, True), ({3: PAUSED}, {}, False), ({}, {"isr": [1, 2]}, False), ({}, {"removing": [3]}, False)],
)
def test_replicas_are_in_sync_only_on_live_brokers_and_after_their_move(brokers, partition, expected) -> None:
    state = as_model(status_of(brokers, topics=[{"name": "t", "partitions": [HEALTHY | partition]}]))
    assert is_replicated(state, state.partitions["t", 0]) == expected


def test_only_a_broker_whose_faults_have_timers_returns_by_itself() -> None:
    isolated = {**CUT, "target": 4, "peers": ["coordination"]}
    brokers = {1: DEAD, 2: PAUSED, 3: {**PAUSED, "resumes_in_ms": 1}}
    assert returning_brokers(status_of(brokers, faults=[isolated])) == {3}
    assert returning_brokers(status_of(brokers, faults=[{**isolated, "left_ms": 1}])) == {3, 4}
