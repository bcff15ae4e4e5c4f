"""`reassign` applies or refuses all of a plan, says when its moves end, and succeeds only if they end as planned."""

import json
from types import SimpleNamespace

import pytest
import trio
from trio.testing import MockClock

from brokerdemo.cli import app, reassign, reassign_status
from brokerdemo.cli.reassign_plan import SCHEMA, read_plan
from brokerdemo.common.copy_progress import Meter, Route
from brokerdemo.common.errors import ClusterError


def confirm(*successive_replicas):
    """Confirm a move to 1,2,4 with a broker whose metadata has these replicas, and then keeps the last."""
    remaining = list(successive_replicas)

    async def cluster():
        replicas = remaining.pop(0) if len(remaining) > 1 else remaining[0]
        return SimpleNamespace(brokers=[SimpleNamespace(node_id=n) for n in (1, 2, 3)]), {
            ("demo", 0): SimpleNamespace(replica_nodes=replicas)
        }

    admin = SimpleNamespace(cluster=cluster)
    trio.run(reassign._confirm, admin, {("demo", 0): [1, 2, 4]}, clock=MockClock(autojump_threshold=0))
    return remaining


def test_a_cancelled_move_is_no_success():
    with pytest.raises(ClusterError, match="cancelled") as caught:
        confirm([1, 2, 3])
    assert caught.value.why == "demo/0 has the replicas 1,2,3, not 1,2,4, and broker 4 is down"


def test_metadata_that_lags_behind_is_no_failure():
    assert confirm([1, 2, 4, 3], [1, 2, 4, 3], [1, 2, 4]) == [[1, 2, 4]]


def plan_with(entry=frozendict(), **fields):
    return json.dumps({"partitions": [{"topic": "t", "partition": 0, "replicas": [1, 2], **entry}], **fields})


@pytest.mark.parametrize(
    ("text", "says"),
    [
        (plan_with({"log_dirs": ["any", "/disk2"]}), 't/0 has the log_dirs ["any", "/disk2"], but'),
        (plan_with({"log_dirs": ["any"]}), 'use "any" for each replica'),
        (plan_with({"leader": 2}), 't/0 has the unknown field "leader"'),
        (plan_with({"replicas": [1, 1]}), "and each once"),
        (plan_with({"replicas": []}), "list at least one broker"),
        (plan_with(throttle=1000), 'it has the unknown field "throttle"'),
        (plan_with(moves=1), 'it has the unknown field "moves"'),
        (plan_with(version=2), "it has the version 2"),
        (plan_with(version=True), "it has the version true"),
        (plan_with({"again": [3]}).replace("again", "replicas"), 't/0 has the field "replicas" twice'),
        (plan_with(again=[]).replace("again", "partitions"), 'it has the field "partitions" twice'),
    ],
)
def test_a_field_of_a_plan_that_would_have_no_effect_is_refused(text, says):
    with pytest.raises(ClusterError) as refused:
        read_plan(text.encode())
    assert says in refused.value.why


def test_the_json_output_of_plan_is_a_plan():
    assert read_plan(plan_with(schema=SCHEMA, version=1, moves=1).encode()) == {("t", 0): [1, 2]}


@pytest.mark.parametrize(
    ("line", "says"),
    [
        ("topics alter t -c retention.ms=1 --unset retention.ms", "retention.ms is both set and unset"),
        ("topics describe t --format kafka --json", "contradicts --json"),
    ],
)
def test_options_that_contradict_each_other_are_refused(cli, line, says):
    ran = cli(line)
    assert (ran.code, says in ran.out + ran.err) == (2, True)


def outlook(*, copied=0, written=0, throttle=-1, settings=frozendict(), leader=1, live=(1, 2, 3), isr=(1, 3)):
    """Return what `reassign status` finds while t/0 moves from broker 3 to 2. The rates are in bytes per second."""
    meter, route = Meter(), Route("t/0", 1, 2)
    meter.measure(0, [route], {("t/0", 1): 60_000 + copied - written, ("t/0", 2): 0})
    progress = meter.measure(1, [route], {("t/0", 1): 60_000 + copied, ("t/0", 2): copied})
    move = SimpleNamespace(replicas=[1, 2, 3], adding_replicas=[2], removing_replicas=[3], throttle=throttle)

    def returning(value):
        async def ask(*_):
            return value

        return ask

    async def topic_setting(_topics, key):
        return {"t": settings.get(key, "")}

    metadata = SimpleNamespace(brokers=[SimpleNamespace(node_id=broker) for broker in live])
    admin = SimpleNamespace(
        moving=returning({("t", 0): move}),
        cluster=returning((metadata, {("t", 0): SimpleNamespace(leader_id=leader, isr_nodes=isr)})),
        settings=returning([SimpleNamespace(name=name, value=value) for name, value in settings.items()]),
        topic_setting=topic_setting,
    )
    gauge = SimpleNamespace(read_with_rates=returning(progress), has_supervisor=False)
    return trio.run(reassign_status._read, admin, gauge)


def kafka_throttle(side, replica):
    return {f"{side}.replication.throttled.replicas": replica, f"{side}.replication.throttled.rate": "500"}


@pytest.mark.parametrize(
    ("state", "throttle", "time"),
    [
        ({"copied": 2_000}, "none", "00:00:30"),
        ({"copied": 2_000, "written": 1_500}, "none", "00:02:00"),
        ({"copied": 0, "throttle": 1_000}, "1.0 kB/s", "00:01:00"),
        ({"copied": 9_000, "throttle": 1_000}, "1.0 kB/s", "00:01:00"),
        ({"throttle": 1_000, "settings": kafka_throttle("follower", "0:2")}, "500 B/s", "00:02:00"),
        ({"settings": kafka_throttle("leader", "*")}, "500 B/s", "00:02:00"),
        ({"copied": 2_000, "settings": kafka_throttle("follower", "1:2")}, "none", "00:00:30"),
    ],
)
def test_the_status_has_the_throttle_and_the_remaining_time(state, throttle, time, capsys):
    reassign_status._print(outlook(**state))
    *_, row, last = capsys.readouterr().out.splitlines()
    assert (row.endswith(throttle), last) == (True, f"remaining time: about {time}")


@pytest.mark.parametrize(
    ("state", "why"),
    [
        ({"leader": -1}, "there is no leader to copy from"),
        ({"live": (1, 3), "throttle": 1_000}, "broker 2 is not live"),
        ({"leader": 3, "isr": (2, 3)}, "an old replica stays until broker 1 is in sync"),
        ({}, "broker 2 receives nothing"),
        (
            {"throttle": 1_000, "written": 1_500},
            "broker 2 receives 1.0 kB/s at its throttle, and producers add 1.5 kB/s",
        ),
    ],
)
def test_the_status_says_why_a_move_does_not_advance(state, why):
    found = outlook(**state)
    assert (found.waits, found.left_s) == ([f"not advancing: t/0, because {why}"], None)


@pytest.mark.processes
@pytest.mark.brokers(n=2, session_timeout="8s", topics={"t": (2, 1)})
@pytest.mark.parametrize("mistake", [{"partition": 7, "replicas": [1]}, {"partition": 1, "replicas": [9]}])
def test_a_plan_with_a_mistake_moves_nothing(mistake, brokers, tmp_path):
    before = brokers.view().replicas("t", 0)
    entries = [{"topic": "t", "partition": 0, "replicas": [1, 2]}, {"topic": "t", **mistake}]
    (plan := tmp_path / "plan.json").write_text(json.dumps({"version": 1, "partitions": entries}))
    assert app.run(["reassign", "apply", str(plan), "--bootstrap", brokers.bootstrap]) != 0
    brokers.steady()
    assert brokers.view().replicas("t", 0) == before
