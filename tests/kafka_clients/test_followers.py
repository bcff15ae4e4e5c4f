"""What confluent-kafka's consumers observe when they fetch from followers, and what the judge makes of it."""

from contextlib import closing

import pytest
from confluent_kafka import Consumer, KafkaException, ShareConsumer, TopicPartition

from brokerdemo.broker.settings.definitions import RACK_AWARE_SELECTOR
from brokerdemo.testing.harness.clients.watch import WatchStart
from brokerdemo.testing.harness.fixtures.failure_report import diagnose
from tests.kafka_clients.confluent_clients import PATIENCE_S, consumer, producer, send

RACKS = {1: "a", 2: "b", 3: "c"}
pytestmark = pytest.mark.brokers(
    n=3, racks=["a", "b", "c"], session_timeout="10s", settings={"replica.selector.class": RACK_AWARE_SELECTOR}
)


@pytest.fixture
def topic(brokers):
    return brokers.topic("orders", partitions=1)


@pytest.fixture
def follower(brokers, topic):
    return max(set(brokers.isr(topic, 0)) - {brokers.leader(topic, 0)})


def rack_consumer(brokers, topic, follower, **settings):
    return consumer(brokers, topic, **{"client.id": "shop", "client.rack": RACKS[follower], **settings})


def test_a_consumer_reads_from_its_rack_and_from_the_leader_once_that_rack_is_dead(brokers, topic, follower):
    writer = producer(brokers, acks="all")
    with brokers.watch() as seen, rack_consumer(brokers, topic, follower) as member:
        send(writer, topic, b"a")
        assert member.poll(PATIENCE_S).value() == b"a"
        chosen = brokers.event("read_replica_chosen", client_id="shop")
        assert (chosen["follower"], chosen["partitions"]) == (follower, [f"{topic}/0"])
        (fault,) = brokers.kill_together(f"rack:{RACKS[follower]}")
        assert fault.target == follower
        send(writer, topic, b"b")
        assert member.poll(PATIENCE_S).value() == b"b"
    assert (seen.read, seen.read_twice) == (2, 0)


@pytest.mark.long
def test_a_follower_that_is_cut_from_the_leader_stalls_its_consumer_and_the_advice_says_so(brokers, topic, follower):
    brokers.configure("cluster", {"replica.lag.time.max.ms": "1000"})
    writer = producer(brokers, acks="all")
    with rack_consumer(brokers, topic, follower) as member, brokers.watch() as seen:
        send(writer, topic, b"a")
        assert member.poll(PATIENCE_S).value() == b"a"
        with brokers.cut(follower, brokers.leader(topic, 0)):
            assert send(writer, topic, b"b") == [None]
            assert member.poll(3) is None
        assert member.poll(PATIENCE_S).value() == b"b"
    assert f"from the follower on broker {follower}" in str(seen.advice)


@pytest.mark.long
def test_a_follower_hides_aborted_and_open_transactions(brokers, topic, follower):
    writer = producer(brokers, **{"transactional.id": topic})
    writer.init_transactions(PATIENCE_S)
    with rack_consumer(brokers, topic, follower, **{"isolation.level": "read_committed"}) as member:
        for value, end in ((b"aborted", writer.abort_transaction), (b"committed", writer.commit_transaction)):
            writer.begin_transaction()
            send(writer, topic, value)
            assert member.poll(2) is None
            end(PATIENCE_S)
        assert member.poll(PATIENCE_S).value() == b"committed"
    assert brokers.event("read_replica_chosen", client_id="shop")["follower"] == follower


@pytest.mark.long
@pytest.mark.parametrize("nth", [1, 2], ids=["at the leader", "at the follower"])
@pytest.mark.parametrize(("error", "value"), [("FENCED_LEADER_EPOCH", b"a"), ("OFFSET_OUT_OF_RANGE", b"b")])
def test_the_error_of_a_request_fault_is_true_of_the_whole_partition(brokers, nth, error, value):
    topic = brokers.topic("orders", partitions=1)
    leader = brokers.leader(topic, 0)
    follower = max(set(brokers.isr(topic, 0)) - {leader})
    send(producer(brokers, acks="all"), topic, b"a", b"b")
    settings = {"bootstrap.servers": brokers.bootstrap, "group.id": topic, "auto.offset.reset": "earliest"}
    settings |= {"client.rack": RACKS[follower], "fetch.error.backoff.ms": 50, "log_level": 0}
    with brokers.on("Fetch", topic=topic, nth=nth).error(error), closing(Consumer(settings)) as reader:
        reader.assign([TopicPartition(topic, 0, 0)])
        assert reader.poll(PATIENCE_S).value() == value
    assert brokers.event("request_fault_struck", topics=[topic])["broker"] == (leader if nth == 1 else follower)
    assert (brokers.leader(topic, 0) != leader) is (error == "FENCED_LEADER_EPOCH")


@pytest.mark.brokers(**pytestmark.kwargs, accept="rejected")
def test_a_share_consumer_is_rejected_and_reported(brokers, topic):
    settings = {"bootstrap.servers": brokers.bootstrap, "group.id": "workers", "client.id": "shop", "log_level": 0}
    start = brokers._run(lambda: WatchStart.now(brokers.aio))
    with closing(ShareConsumer(settings)) as member:
        member.subscribe([topic])
        with pytest.raises(KafkaException, match="not supported"):
            member.poll(20)
    assert brokers.event("share_group_rejected", client_id="shop")["group"] == "workers"
    report = brokers._run(lambda: diagnose(brokers.aio, start))
    assert "client shop has asked for the share group workers, but share groups are not supported" in str(report)
