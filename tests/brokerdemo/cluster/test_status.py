"""Tests for the unfinished work that `status` reports."""

import os
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

from brokerdemo.broker.core.controller.model import Draining
from brokerdemo.broker.znodes import BalancedBrokers, Worker
from brokerdemo.cluster import stalls
from brokerdemo.cluster.cluster_state import ClusterState, Registration
from brokerdemo.cluster.operations.status import _replica_moves_due
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.observe.model.cluster_model import ClusterModel
from brokerdemo.observe.model.entities import Partition
from brokerdemo.observe.statements.wording import say
from tests.brokerdemo.observe.recorded import Log
from tests.tables import case, cases
from tests.work import calls_in

LONG_AGO_S = 60


@pytest.mark.parametrize(
    ("change", "is_announced"),
    [
        ({}, True),
        ({"balanced": BalancedBrokers({2: 6})}, True),
        ({"balanced": BalancedBrokers({2: 7})}, False),
        ({"draining": Draining(frozenset([2]))}, False),
        ({"workers": {}}, False),
    ],
)
def test_a_share_is_announced_only_while_it_is_due(change: dict[str, object], is_announced: bool) -> None:
    model, scheduled = Log().model, {"event": "replica_moves_scheduled", "broker": 2, "reason": "broker_joined"}
    model.apply({**scheduled, "t_ns": max(time.monotonic_ns(), model.now_ns), "in_ms": 600_000})
    state = ClusterState(**{"workers": {2: Registration(Worker("h", 1, "", "", ""), epoch=7)}, **change})
    assert bool(_replica_moves_due(SimpleNamespace(model=model), state)) == is_announced


@cases(
    case("just begun", begun_s_ago=0),
    case("copying", written_s_ago=0),
    case("never written", why="broker 2 has copied nothing for more than 10 s"),
    case("no longer written", written_s_ago=LONG_AGO_S, why="broker 2 has copied nothing for more than 10 s"),
    case("on another host", adding=3),
    case("a dead destination", adding=4, begun_s_ago=0, why="broker 4 is not live"),
    case("no leader", leader=-1, begun_s_ago=0, why="there is no leader to copy from"),
    leader=1,
    adding=2,
    begun_s_ago=LONG_AGO_S,
    written_s_ago=None,
    why="",
)
def test_a_move_without_progress_is_reported(
    tmp_path: Path, leader: int, adding: int, begun_s_ago: int, written_s_ago: int | None, why: str
) -> None:
    moving = Partition((adding, 1), leader, 0, isr=(1,), adding=(adding,), removing=(1,))
    state = ClusterState(
        partitions={TopicPartition("t", 0): moving}, assigned_ms={"t": int((time.time() - begun_s_ago) * 1000)}
    )
    if written_s_ago is not None:
        segment = tmp_path / "t-0" / "0.log"
        segment.parent.mkdir()
        segment.touch()
        os.utime(segment, (0, time.time() - written_s_ago))
    reported = [*map(say, stalls.stalled_moves(state, live={1, 2, 3}, data_dirs={2: tmp_path}))]
    assert reported == ([f"the reassignment of t/0 makes no progress: {why}"] if why else [])


@pytest.mark.parametrize(
    ("history", "is_reported"),
    [([2, 1, 0], True), ([1, 0], False), ([LONG_AGO_S, 1, 0], False), ([2, "fault_injected", 1, 0], False)],
)
def test_a_broker_that_keeps_fencing_itself_is_reported(history: list[int | str], is_reported: bool) -> None:
    """A number in the history is a fencing that many seconds ago."""
    model, t_ns = ClusterModel(), 0
    for entry in history:
        if isinstance(entry, str):
            model.apply({"event": entry, "t_ns": t_ns, "fault": "f1", "kind": "kill", "target": 1})
        else:
            t_ns = time.monotonic_ns() - entry * 10**9
            model.apply({"event": "broker_fenced", "broker": 2, "t_ns": t_ns, "reason": "not heard"})
            model.apply({"event": "broker_unfenced", "broker": 2, "t_ns": t_ns})
    reported = [*map(say, stalls.repeated_fencing(model, 1500))]
    assert reported == ["broker 2 keeps fencing itself: not heard"] * is_reported


def test_the_search_for_repeated_fencing_does_not_grow_with_the_changes_of_partitions() -> None:
    def search_after(changes: int) -> int:
        started = {"event": "leader_started", "broker": 1, "topic": "t", "leader_epoch": 0, "t_ns": time.monotonic_ns()}
        model = ClusterModel(started | {"partition": number} for number in range(changes))
        return calls_in(list, stalls.repeated_fencing(model, 600_000))

    assert search_after(100) == search_after(1)
