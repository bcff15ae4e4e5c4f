"""The API of the `brokers` fixture, and its equivalence with `brokers.aio` and a scenario's `Cluster`."""

import asyncio
import inspect
import itertools
import threading
import warnings
from functools import partial
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource

from brokerdemo.errors import ClusterError
from brokerdemo.harness import watch
from brokerdemo.harness.waiting import wants_view
from brokerdemo.scenario import Brokers, Cluster, NotInTime, runner, scenario

pytestmark = pytest.mark.brokers(n=3, session_timeout="8s", topics={}, settings={"min.insync.replicas": "2"})

ONLY_IN_SCENARIOS = {"metric", "place"}
ONLY_IN_TESTS = {"service"}
CALLED_BY_THE_PLUGIN = {"begin_test", "clean_up", "explain", "keep", "stop_services"}
ATTRIBUTE_OF_CLUSTER = {"view"}


def public(kind):
    return {name for name in dir(kind) if not name.startswith("_")}


def test_brokers_and_cluster_have_the_same_members_and_parameters():
    names = public(Cluster) - ONLY_IN_SCENARIOS
    assert public(Brokers) - ONLY_IN_TESTS - CALLED_BY_THE_PLUGIN - ATTRIBUTE_OF_CLUSTER == names

    def parameters(kind):
        methods = {name: getattr(kind, name) for name in names if inspect.isfunction(getattr(kind, name))}
        return {name: inspect.signature(method).parameters for name, method in methods.items()}

    assert parameters(Brokers) == parameters(Cluster)


async def use_every_kind_of_member(cluster):
    topic = await cluster.topic("orders", partitions=1)
    change = await cluster.configure(f"topic:{topic}", {"max.message.bytes": "2000"})
    assert sorted(change.applied_ms) == [1, 2, 3]
    assert await cluster.config.get(f"topic:{topic}") == {"max.message.bytes": "2000"}
    assert cluster.secure_settings == {"bootstrap.servers": cluster.bootstrap}
    async with cluster.watch() as seen, cluster.slow(1, 2, "1ms") as fault:
        assert fault.kind == "slow"
    assert seen.written == 0
    with pytest.raises(AssertionError, match="did not strike"):
        async with cluster.on("Produce", topic=topic).drop_reply():
            pass
    with pytest.raises(ClusterError, match="is not a target"):
        await cluster.kill("contoller")


async def test_aio_works_under_trio(brokers):
    await use_every_kind_of_member(brokers.aio)
    with pytest.raises(RuntimeError, match=r"await brokers\.aio\.kill"):
        brokers.kill(1)


def test_aio_works_under_asyncio(brokers):
    asyncio.run(use_every_kind_of_member(brokers.aio))


def test_a_scenario_has_the_methods_of_the_fixture(brokers, tmp_path: Path):
    declared = scenario()(use_every_kind_of_member)
    assert runner.run(declared, runner.RunOptions(cluster=brokers.name, out=tmp_path)).trouble is None


def test_aio_until_lets_other_tasks_of_the_asyncio_loop_run(brokers):
    async def main():
        asked, served = asyncio.Event(), asyncio.Event()

        async def service():
            await asked.wait()
            served.set()

        async def is_served():
            assert threading.current_thread() is caller
            asked.set()
            return served.is_set()

        await asyncio.gather(service(), brokers.aio.until(is_served, within="60s"))
        assert served.is_set()
        with pytest.raises(NotInTime, match="waited 200ms for the moon"):
            await brokers.aio.until(lambda: False, "the moon", within="200ms")
        with pytest.raises(NotInTime, match=r"blocked the asyncio loop .* await brokers\.aio\.until"):
            brokers.until(lambda: False, within="1ms")
        with pytest.raises(TypeError, match="the condition is async"):
            brokers.until(is_served)

    caller = threading.current_thread()
    asyncio.run(main())


def test_cancelling_an_asyncio_task_ends_its_call(brokers):
    async def main():
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(brokers.aio.event("mark", within="10m", label="never"), 0.1)

    asyncio.run(main())
    brokers.until(lambda: not any(one.name.startswith("brokers.aio") for one in threading.enumerate()), within="60s")


@pytest.mark.parametrize("action", ["always", "error"])
def test_configure_warns_once_about_a_misspelt_setting_and_returns_the_rejections(brokers, recwarn, action):
    warnings.simplefilter(action)
    change = brokers.configure("cluster", {"min.insync.replica": "3"})
    assert [one["key"] for one in change.rejected] == ["min.insync.replica"] * 3
    (warning,) = recwarn
    assert "min.insync.replica=3" in str(warning.message)


@pytest.mark.parametrize(
    ("condition", "expected"),
    [
        (lambda view: True, True),
        (lambda view=None: True, True),
        (lambda state=None: True, True),
        (lambda *args: True, True),
        (lambda: True, False),
        (lambda count=3: True, False),
        (lambda *, view=None: True, False),
        (threading.Event().wait, False),
        ([].copy, False),
    ],
)
def test_which_conditions_get_the_view(condition, expected):
    assert wants_view(condition) is expected


def test_until_takes_a_condition_with_or_without_the_view(brokers):
    calls = itertools.count()
    brokers.until(lambda: next(calls) == 2)
    brokers.until(lambda view: next(calls) == 5)
    brokers.until(lambda: brokers.controller in brokers.live)
    for never in (lambda: False, lambda view: False):
        with pytest.raises(NotInTime, match="waited 200ms for the moon"):
            brokers.until(never, "the moon", within="200ms")


# --- targets and topics


def test_random_chooses_a_live_broker(brokers):
    fault = brokers.kill("random")
    assert fault.target in (1, 2, 3)


def setting_of(brokers, topic, name):
    resource = ConfigResource(ConfigResource.Type.TOPIC, topic)
    admin = AdminClient({"bootstrap.servers": brokers.bootstrap})
    return admin.describe_configs([resource])[resource].result(10)[name].value


def test_topic_settings_and_coordinator_targets(brokers):
    assert brokers.topic("orders", partitions=1, config={"max.message.bytes": "2000"}, exact=True) == "orders"
    assert setting_of(brokers, "orders", "max.message.bytes") == "2000"
    assert setting_of(brokers, "orders", "min.insync.replicas") == "2"
    with pytest.raises(ClusterError, match="there is no group or transactional id shop"):
        brokers.kill("coordinator:shop")
    consumer = Consumer({"bootstrap.servers": brokers.bootstrap, "group.id": "shop"})
    consumer.commit(offsets=[TopicPartition("orders", 0, 0)], asynchronous=False)
    producer = Producer({"bootstrap.servers": brokers.bootstrap, "transactional.id": "payments"})
    producer.init_transactions(10)
    admin = AdminClient({"bootstrap.servers": brokers.bootstrap})
    coordinator = admin.describe_consumer_groups(["shop"])["shop"].result(10).coordinator.id
    with brokers.paused("coordinator:shop") as fault:
        assert fault.target == coordinator
    brokers.steady()
    assert brokers.kill("coordinator:payments").target in (1, 2, 3)
    producer.begin_transaction()
    producer.produce("orders", b"paid")
    producer.commit_transaction(20)
    consumer.close()


@pytest.mark.parametrize("role", ["controller", "leader:orders/0"])
def test_killing_a_role_twice_kills_its_successor(brokers, role):
    brokers.topic("orders", partitions=1, exact=True)
    assert brokers.kill(role).target != brokers.kill(role).target


# --- watch


@pytest.fixture
def orders(brokers):
    brokers.topic("orders", partitions=1, exact=True)


def produce(brokers, topic, values, **settings):
    producer = Producer({**brokers.secure_settings, "linger.ms": 0, **settings})
    for value in values:
        producer.produce(topic, value)
    producer.flush(10)


@pytest.mark.usefixtures("orders")
def test_watch_finds_no_loss_for_a_producer_that_retries(brokers):
    with brokers.watch() as seen:
        brokers.kill("leader:orders/0")
        produce(brokers, "orders", [b"%d" % number for number in range(20)])
        with pytest.raises(RuntimeError, match="known at the end of the block"):
            assert seen.lost == 0
    assert (seen.lost, seen.written, seen.stored_twice) == (0, 20, 0)
    assert seen.advice == []


@pytest.mark.usefixtures("orders")
def test_watch_finds_a_record_that_the_producer_gave_up_on(brokers, monkeypatch):
    monkeypatch.setattr(watch, "judge", partial(watch.judge, settled_within_s=1))  # the producer will not retry
    with brokers.watch() as seen:
        for _ in range(2):
            brokers.recovered(brokers.kill("follower:orders/0"))
        produce(brokers, "orders", [b"paid"], **{"delivery.timeout.ms": 1000})
    assert seen.lost == 1
    assert [one.setting for one in seen.advice] == ["delivery.timeout.ms"]
    assert "delivery.timeout.ms: 1 record" in repr(seen)


@pytest.mark.usefixtures("orders")
def test_watch_finds_offsets_committed_before_the_output_was_written(brokers):
    brokers.topic("invoices", partitions=1, exact=True)
    produce(brokers, "orders", [b"1", b"2", b"3"])
    consumer = Consumer(
        {
            "bootstrap.servers": brokers.bootstrap,
            "group.id": "shop",
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
        }
    )
    with brokers.watch(expect={"invoices": "orders"}) as seen:
        consumer.subscribe(["orders"])
        assert len(consumer.consume(3, 20)) == 3
        consumer.commit(asynchronous=False)
        produce(brokers, "invoices", [b"invoice for 1", b"invoice for 3"])
    consumer.close()
    assert (seen.read, seen.lost) == (3, 3)
    assert ([record.value for record in seen.gone_records], seen.at_risk) == ([b"2"], 2)
    assert "2 records were committed before the copy in invoices was acknowledged" in repr(seen)


async def test_a_watch_without_clients_is_not_judged(brokers):
    async with brokers.aio.watch() as seen:
        await brokers.aio.restart(1)
    assert (seen.lost, seen.written, seen.verdict) == (None, 0, "not judged")
