"""Kafka's `kafka-reassign-partitions` throttles our moves, and our `reassign apply --throttle` throttles Kafka's."""

import json
import signal
import subprocess

import pytest

from bench import kafka_peer
from bench.reassignment import ask, fill, move_s
from coordination.testing import apache
from tests.brokerdemo.broker.replication.moves import MB, apply, configure, wait_until_moving

pytestmark = [
    pytest.mark.peers,
    pytest.mark.timeout(600),
    pytest.mark.skipif(bool(apache.why_unavailable()), reason="needs Java and Maven"),
]

STANDING = {
    "broker:1": {"leader.replication.throttled.rate": "777000000"},
    "broker:2": {},
    "broker:3": {},
    "topic": {"leader.replication.throttled.replicas": "0:1", "follower.replication.throttled.replicas": "7:2"},
}


def throttles(bootstrap, topic):
    async def read(admin):
        return {scope: await admin.own_settings(f"topic:{topic}" if scope == "topic" else scope) for scope in STANDING}

    return ask(bootstrap, read)


def replicas(bootstrap, topic):
    return ask(bootstrap, lambda admin: admin.cluster())[1][topic, 0].replica_nodes


@pytest.mark.brokers(n=3, topics={})
def test_kafkas_tool_executes_verifies_and_cancels_a_throttled_move(brokers, tmp_path):
    def tool(target, *options):
        plan = {"version": 1, "partitions": [{"topic": "moved", "partition": 0, "replicas": target}]}
        (file := tmp_path / "plan.json").write_text(json.dumps(plan))
        java = ["java", *kafka_peer.SMALL_JVM, "-cp", kafka_peer.class_path(kafka_peer.KRAFT_VERSION)]
        command = ["org.apache.kafka.tools.reassign.ReassignPartitionsCommand", "--bootstrap-server", bootstrap]
        subprocess.run([*java, *command, "--reassignment-json-file", str(file), *options], check=True)

    bootstrap = brokers.bootstrap
    fill(bootstrap, "moved", [[1, 2]], 20 * MB)
    tool([1, 3], "--execute", "--throttle", str(2 * MB))
    assert move_s(bootstrap, "moved", []) == pytest.approx(10, rel=0.2)
    tool([1, 3], "--verify")
    assert (replicas(bootstrap, "moved"), any(throttles(bootstrap, "moved").values())) == ([1, 3], False)

    tool([1, 2], "--execute", "--throttle", "10000")
    tool([1, 2], "--cancel")
    wait_until_moving(bootstrap, is_moving=False)
    assert (replicas(bootstrap, "moved"), any(throttles(bootstrap, "moved").values())) == ([1, 3], False)

    tool([1, 2], "--execute", "--throttle", "10000")
    tool([1, 2], "--execute", "--additional", "--throttle", str(100 * MB))
    assert move_s(bootstrap, "moved", []) < 3


@pytest.fixture(scope="module")
def kafka():
    with kafka_peer.with_kraft(separate_controller=True) as running:
        yield running.bootstrap


@pytest.mark.parametrize("ending", ["a new rate", "Ctrl-C", "SIGTERM", "a timeout", "cancel"])
def test_our_command_leaves_kafkas_settings_as_they_were(kafka, ending):
    topic = ending.replace(" ", "-")
    fill(kafka, topic, [[1, 2]], 40 * MB)
    for scope, settings in STANDING.items():
        if settings:
            configure(kafka, f"topic:{topic}" if scope == "topic" else scope, settings)
    command = apply(kafka, topic, [1, 3], "--throttle", "100kB/s", "--within", "8s" if ending == "a timeout" else "2m")
    wait_until_moving(kafka)
    during = throttles(kafka, topic)
    assert during["broker:3"]["follower.replication.throttled.rate"] == "100000"
    assert during["topic"]["follower.replication.throttled.replicas"] == "7:2,0:3"
    if ending == "a new rate":
        assert apply(kafka, topic, [1, 3], "--throttle", "100MB/s").wait() == 0
    elif ending == "cancel":
        ask(kafka, lambda admin: admin.move({(topic, 0): None}))
    elif ending != "a timeout":
        command.send_signal(signal.SIGINT if ending == "Ctrl-C" else signal.SIGTERM)
    assert (command.wait() == 0) == (ending == "a new rate")
    assert throttles(kafka, topic) == STANDING
    assert set(replicas(kafka, topic)) == ({1, 3} if ending == "a new rate" else {1, 2})
