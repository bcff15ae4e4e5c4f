"""Throttled moves on a real cluster keep to their rate, spare the in-sync replicas, and leave no limit behind."""

import signal
import time
from concurrent.futures import ThreadPoolExecutor
from uuid import uuid4

import pytest
from confluent_kafka import Producer

from bench.failover import running
from bench.reassignment import ask, fill, move_s
from tests.brokerdemo.broker.replication.moves import MB, apply, configure, wait_until_moving
from tests.kafka_clients.confluent_clients import send

pytestmark = pytest.mark.long

SMALL_BATCHES = {"batch.num.messages": 1}
ONE_BATCH = {"linger.ms": 500}


@pytest.fixture(scope="module")
def bootstrap(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("BROKERDEMO_HOME", str(tmp_path_factory.mktemp("home")))
        with running(4, session_timeout_ms=10_000) as cluster:
            yield cluster.bootstrap()


@pytest.fixture
def topic():
    return uuid4().hex


@pytest.mark.parametrize(
    ("before", "after", "partition_bytes", "batches", "rate", "expected_s"),
    [
        pytest.param([[1, 2]], [[1, 3]], 120 * MB, {}, 30 * MB, 4, id="a high rate"),
        pytest.param([[1, 2]], [[1, 3]], 200_000, SMALL_BATCHES, 50_000, 4, id="a low rate"),
        pytest.param([[1, 2]], [[1, 3]], 900_000, ONE_BATCH, 300_000, 3, id="a single batch"),
        pytest.param([[1, 2]] * 100, [[1, 3]] * 100, 20_000, {}, 400_000, 5, id="many partitions"),
        pytest.param([[1], [2], [3]] * 10, [[4]] * 30, 200_000, SMALL_BATCHES, MB, 6, id="three leaders"),
        pytest.param([[1]], [[2, 3, 4]], 2 * MB, SMALL_BATCHES, MB, 6, id="three followers"),
    ],
)
def test_a_move_keeps_to_its_rate(bootstrap, topic, before, after, partition_bytes, batches, rate, expected_s):
    fill(bootstrap, topic, before, partition_bytes, **batches)
    assert move_s(bootstrap, topic, after, rate) == pytest.approx(expected_s, rel=0.2)


@pytest.mark.parametrize(("side", "broker"), [("leader", 1), ("follower", 3)])
def test_each_of_kafkas_throttles_applies_by_itself(bootstrap, topic, side, broker):
    fill(bootstrap, topic, [[1, 2]], 4 * MB, **SMALL_BATCHES)
    configure(bootstrap, f"broker:{broker}", {f"{side}.replication.throttled.rate": str(MB)})
    configure(bootstrap, f"topic:{topic}", {f"{side}.replication.throttled.replicas": f"0:{broker}"})
    assert move_s(bootstrap, topic, [[1, 3]]) == pytest.approx(4, rel=0.2)
    configure(bootstrap, f"broker:{broker}", {f"{side}.replication.throttled.rate": None})


def test_in_sync_replicas_do_not_wait_beside_a_throttled_one(bootstrap, topic):
    fill(bootstrap, topic, [[1, 2], [1, 3]], 2 * MB)
    rates = {f"{side}.replication.throttled.rate": "1000" for side in ("leader", "follower")}
    configure(bootstrap, "cluster", rates)
    configure(bootstrap, f"topic:{topic}", {name.replace("rate", "replicas"): "*" for name in rates})
    ask(bootstrap, lambda admin: admin.move({(topic, 0): [1, 2, 3]}))
    producer, began_s = Producer({"bootstrap.servers": bootstrap, "linger.ms": 0}), time.monotonic()
    for partition in (0, 1):
        assert not any(send(producer, topic, *[bytes(100_000)] * 50, partition=partition))
    assert time.monotonic() - began_s < 5
    assert ask(bootstrap, lambda admin: admin.moving()).keys() == {(topic, 0)}
    configure(bootstrap, "cluster", dict.fromkeys(rates))
    wait_until_moving(bootstrap, is_moving=False)


def test_a_move_keeps_to_its_rate_while_records_arrive(bootstrap, topic):
    fill(bootstrap, topic, [[1, 2]], 2 * MB, **SMALL_BATCHES)
    producer, sent_bytes = Producer({"bootstrap.servers": bootstrap, "linger.ms": 0}), 0
    with ThreadPoolExecutor() as pool:
        move = pool.submit(move_s, bootstrap, topic, [[1, 3]], MB)
        while not move.done():
            assert not any(send(producer, topic, bytes(500)))
            sent_bytes += 570
    assert move.result() == pytest.approx(2 + sent_bytes / MB, rel=0.2)


def test_a_throttle_outlasts_the_command_and_ends_with_its_move(bootstrap, topic):
    fill(bootstrap, topic, [[1, 2]], 4 * MB, **SMALL_BATCHES)
    interrupted = apply(bootstrap, topic, [1, 3], "--throttle", "10kB/s")
    wait_until_moving(bootstrap)
    interrupted.send_signal(signal.SIGINT)
    assert interrupted.wait() != 0
    assert apply(bootstrap, topic, [1, 3], "--within", "1s").wait() != 0
    assert apply(bootstrap, topic, [1, 3], "--throttle", "2MB/s", "--within", "10s").wait() == 0
    assert move_s(bootstrap, topic, [[1, 2]]) < 1.5


@pytest.mark.brokers(n=3, topics={}, settings={"reassign.throttle.rate": "1MB/s", "reassign.delay.ms": 0})
def test_the_clusters_rate_limits_only_the_controllers_moves(brokers, topic):
    bootstrap = brokers.bootstrap
    fill(bootstrap, topic, [[1, 3]], 4 * MB, **SMALL_BATCHES)
    assert move_s(bootstrap, topic, [[1, 2]]) < 2
    brokers.kill(2)
    wait_until_moving(bootstrap)
    assert move_s(bootstrap, topic, []) == pytest.approx(4, rel=0.2)
