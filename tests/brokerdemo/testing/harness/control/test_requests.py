"""Each argument of a method of `Cluster` reaches the supervisor, and each wait fails while its condition is not met.

The methods of the `brokers` fixture are wrappers of these. No cluster starts here.
"""

from contextlib import AbstractAsyncContextManager
from typing import Any

import pytest

from brokerdemo.common.errors import ClusterError
from brokerdemo.testing.harness.control.cluster import Cluster
from brokerdemo.testing.harness.control.selected_request import SelectedRequest
from brokerdemo.testing.harness.observation.view import Fault
from brokerdemo.testing.harness.observation.waiting import NotInTime, NotRecovered
from tests.brokerdemo.cli.conftest import FAULT
from tests.brokerdemo.testing.harness.control.fake_supervisor import Supervisor

KILL = {"verb": "kill", "targets": [2], "signal": "KILL", "wait": False}
RESTART = {"verb": "restart", "targets": [2], "rolling": False, "clean": False, "new_port": False, "within_ms": 20_000}
CUT = {"verb": "inject", "kind": "cut", "targets": 1, "one_way": False, "parameters": {}}
SLOW = CUT | {"kind": "slow", "parameters": {"delay_ms": 50, "jitter_ms": 0}}
CREATE = {"verb": "topics_create", "name": "t", "partitions": 6, "rf": 3, "configs": {}, "within_ms": 10_000}
CHOSEN = {"partitions": 2, "rf": 1, "configs": {"a": "1"}}
WITHIN = {"within_ms": 7000}

REQUESTS: dict[str, dict[str, Any]] = {
    "kill(2)": KILL,
    "kill(2, signal='INT')": KILL | {"signal": "INT"},
    "kill(2, lose_disk=True)": KILL | {"damage": "lose-disk"},
    "kill(2, power_cut=True)": KILL | {"damage": "power-cut"},
    "kill_together(1, 2)": KILL | {"targets": [1, 2]},
    "terminate(2)": KILL | {"signal": "TERM"},
    "pause(2, for_='3s')": {"verb": "pause", "targets": [2], "for_ms": 3000, "wait": False},
    "paused(2)": {"verb": "pause", "targets": [2], "wait": False},
    "resume(2)": {"verb": "resume", "targets": [2], "within_ms": 10_000},
    "restart(2)": RESTART,
    "restart(2, rolling=True, within='7s')": RESTART | WITHIN | {"rolling": True},
    "restart(2, clean=True)": RESTART | {"clean": True},
    "cut(1)": CUT,
    "cut(1, 2, one_way=True)": CUT | {"peers": 2, "one_way": True},
    "slow(1, None, '50ms')": SLOW,
    "slow(1, 2, '50ms', jitter='9ms', one_way=True)": SLOW
    | {"peers": 2, "parameters": {"delay_ms": 50, "jitter_ms": 9}, "one_way": True},
    "disk(2, 'slow', '9ms')": {"verb": "inject", "targets": 2, "kind": "disk slow", "parameters": {"delay_ms": 9}},
    "heal()": {"verb": "heal"},
    "create_topic('t')": CREATE,
    "create_topic('t', partitions=2, rf=1, config={'a': '1'}, within='7s')": CREATE | CHOSEN | WITHIN,
    "topic('t', partitions=2, rf=1, config={'a': '1'}, exact=True)": CREATE | CHOSEN,
    "delete_topic('t', within='7s')": {"verb": "topics_delete", "name": "t"} | WITHIN,
    "load('7/s', topic='t')": {"verb": "load", "rate_per_s": 7, "topic": "t"},
    "last_check(5, within_ms=7000)": {"verb": "check", "since_ns": 5} | WITHIN,
    "mark('half')": {"verb": "emit", "event": {"event": "mark", "label": "half"}},
    "on('OffsetCommit', topic='t', group='g', client='c', nth=2, times=3).kill_client(4711)": {
        "verb": "on",
        "at": "OffsetCommit#2:after:kill_client@t",
        "group": "g",
        "client": "c",
        "times": 3,
        "pid": 4711,
    },
}


@pytest.mark.parametrize("call", REQUESTS)
async def test_a_method_sends_its_arguments_and_raises_a_rejection(call: str) -> None:
    supervisor = Supervisor()
    started = eval(f"cluster.{call}", {"cluster": Cluster(supervisor)})
    with pytest.raises(ClusterError, match="the supervisor objects"):
        await (started.__aenter__() if isinstance(started, AbstractAsyncContextManager) else started)
    assert supervisor.rejected == [REQUESTS[call]]


POINTS = {
    "drop_request()": "Produce#1:before:drop",
    "drop_reply()": "Produce#1:after:drop",
    "error('NOT_ENOUGH_REPLICAS', duration='5s')": "Produce#1:before:NOT_ENOUGH_REPLICAS=5s",
    "error('REQUEST_TIMED_OUT', after=True)": "Produce#1:after:REQUEST_TIMED_OUT",
    "delay('3s')": "Produce#1:after:delay=3s",
    "delay('3s', after=False)": "Produce#1:before:delay=3s",
    "hold()": "Produce#1:after:hold",
    "hold(after=False)": "Produce#1:before:hold",
    "disconnect('3s')": "Produce#1:after:disconnect=3s",
    "throttle('3s')": "Produce#1:after:throttle=3s",
    "kill_broker()": "Produce#1:after:kill_broker",
    "kill_broker(after=False)": "Produce#1:before:kill_broker",
    "kill_leader_ahead()": "Produce#1:after:kill_leader_ahead",
    "kill_client(9, after=False, delay='3s')": "Produce#1:before:kill_client=3s",
    "stop_client(9)": "Produce#1:after:stop_client",
    "stop_client(9, after=False, delay='3s')": "Produce#1:before:stop_client=3s",
    "pause_client(9, '3s')": "Produce#1:after:pause_client=3s",
    "pause_client(9, '3s', after=False)": "Produce#1:before:pause_client=3s",
    "expel()": "Heartbeat#1:before:expel",
    "expire()": "EndTxn#1:before:expire",
}


@pytest.mark.parametrize("call", POINTS)
async def test_a_request_fault_arms_its_point(call: str) -> None:
    supervisor, request = Supervisor(), POINTS[call].partition("#")[0]
    fault = eval(f"selected.{call}", {"selected": Cluster(supervisor).on(request)})
    with pytest.raises(ClusterError):
        await fault.__aenter__()
    assert supervisor.rejected[0]["at"] == POINTS[call]


def test_no_request_fault_is_left_out() -> None:
    methods = {name for name, member in vars(SelectedRequest).items() if callable(member) and name[0] != "_"}
    assert {call.partition("(")[0] for call in POINTS} == methods


@pytest.mark.parametrize(
    ("call", "part", "change", "unmet"),
    [
        ("steady(", "controller", {"id": None}, "a controller"),
        ("steady(", "broker", {"state": "paused"}, r"brokers 1 \(paused\) to be live"),
        ("steady(", "partition", {"leader": -1}, "a leader for demo/0"),
        ("steady(", "partition", {"isr": [1, 2]}, "demo/0 to be in sync"),
        ("steady(", "partition", {"adding": [3]}, "the replicas of demo/0 to have moved"),
        ("led(", "partition", {"leader": -1}, "a leader for demo/0"),
        ("in_sync(", "partition", {"isr": [1, 2]}, "demo/0 to be in sync"),
        ("controller_is(2, ", "controller", {"id": 3}, "broker 2 to be the controller"),
        ("until(lambda view: view.leader('demo', 0) == 1, 'one', ", "partition", {"leader": 2}, "one"),
    ],
)
async def test_a_wait_fails_while_its_condition_is_not_met(
    call: str, part: str, change: dict[str, Any], unmet: str, autojump_clock: Any
) -> None:
    supervisor = Supervisor()
    wait, names = f"cluster.{call}within='2s')", {"cluster": Cluster(supervisor)}
    await eval(wait, names)
    status = supervisor.replies["status"]
    parts = {**status, "broker": status["brokers"][0], "partition": status["topics"][0]["partitions"][0]}
    parts[part].update(change)
    with pytest.raises(NotInTime, match=f"waited 2s for {unmet}"):
        await eval(wait, names)


async def test_a_wait_for_an_event_or_a_recovery_fails_without_it(autojump_clock: Any) -> None:
    cluster = Cluster(Supervisor())
    with pytest.raises(NotInTime, match="waited 2s for leader_started broker=3"):
        await cluster.event("leader_started", broker=3, within="2s")
    with pytest.raises(NotRecovered, match="waited 2s for "):
        await cluster.recovered(Fault.of(FAULT, 0), within="2s")
