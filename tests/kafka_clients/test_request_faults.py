"""Each kind of request fault, injected into a real cluster and observed through librdkafka."""

import json
import math
import signal
import socket
import subprocess
import sys
import time
from contextlib import ExitStack, closing
from functools import partial

import pytest
from confluent_kafka import OFFSET_INVALID, Consumer, KafkaError, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient, NewPartitions, NewTopic

from brokerdemo.broker.coordinator.transaction_coordinator_service import EXPIRY_INTERVAL_S
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.kafka import record_batch
from brokerdemo.kafka.api.produce import PRODUCE, PartitionProduceData, ProduceRequest, TopicProduceData
from brokerdemo.kafka.client_connection import ClientConnection
from brokerdemo.kafka.request_faults import Point, Rule
from brokerdemo.scenario import NotStruck
from brokerdemo.testing.harness.control.selected_request import RequestFault
from tests.kafka_clients.committed import committed_offsets
from tests.kafka_clients.confluent_clients import PATIENCE_S, addresses, consumer, producer, send, stored
from tests.kafka_clients.group_member import GroupMember
from tests.kafka_clients.transient_errors import ask_admin

pytestmark = pytest.mark.brokers(n=3, session_timeout="8s", topics={})


@pytest.mark.parametrize(
    ("fault", "values"),
    [
        (lambda on: on.drop_request(), b"abc"),
        (lambda on: on.drop_reply(), b"abbc"),
        (lambda on: on.error("NOT_ENOUGH_REPLICAS"), b"abc"),
        (lambda on: on.error("REQUEST_TIMED_OUT", after=True), b"abbc"),
        (lambda on: on.error("MESSAGE_TOO_LARGE"), b"ac"),
    ],
)
def test_a_retry_duplicates_a_record_only_if_the_fault_came_after_the_write(brokers, fault, values):
    topic = brokers.topic("orders", partitions=1)
    with fault(brokers.on("Produce", topic=topic, nth=2)) as armed:
        send(producer(brokers), topic, b"a", b"b", b"c")
    assert armed.struck == 1
    assert b"".join(stored(brokers, topic)) == values


def test_requests_are_counted_over_all_brokers_and_only_where_selected(brokers):
    topic, other = brokers.topic("orders"), brokers.topic("other", partitions=1)
    assert len({brokers.leader(topic, number) for number in range(3)}) > 1
    shop, bystander = producer(brokers, **{"client.id": "shop"}), producer(brokers)
    with brokers.on("Produce", topic=topic, client="shop", nth=3, times=2).error("MESSAGE_TOO_LARGE"):
        assert send(bystander, topic, b"x") + send(shop, other, b"x") == [None, None]
        errors = [send(shop, topic, b"x", partition=number % 3)[0] for number in range(5)]
    assert errors == [None, None, "MSG_SIZE_TOO_LARGE", "MSG_SIZE_TOO_LARGE", None]


def test_a_block_whose_fault_did_not_trigger_lists_the_requests(brokers):
    topic = brokers.topic("orders", partitions=1)
    client = producer(brokers, acks=1)
    expected = rf"2  Produce of client rdkafka, topic {topic} \(not counted: this fault needs acks=all\)"
    with pytest.raises(NotStruck, match=expected), brokers.on("Produce").error("REQUEST_TIMED_OUT", after=True):
        send(client, topic, b"a", b"b")
    assert brokers.view().status["faults"] == []


def test_a_response_is_delayed_and_a_client_is_throttled(brokers):
    topic, throttles = brokers.topic("orders", partitions=1), []
    client = producer(brokers, throttle_cb=lambda event: throttles.append(event.throttle_time))
    send(client, topic, b"connected")
    for fault in (brokers.on("Produce").delay("300ms"), brokers.on("Produce").throttle("300ms")):
        with fault:
            began = time.monotonic()
            assert send(client, topic, b"a", b"b") == [None, None]
            assert time.monotonic() - began >= 0.3
    assert throttles[0] == 0.3


@pytest.mark.parametrize(("acks", "values"), [(1, b"ac"), ("all", b"abc")])
def test_a_leader_that_dies_ahead_of_its_followers_loses_records_only_with_acks_1(brokers, acks, values):
    topic = brokers.topic("orders", partitions=1)
    leader, client = brokers.leader(topic, 0), producer(brokers, acks=acks)
    send(producer(brokers), topic, b"a")  # with acks=all, so the followers have it
    with brokers.on("Produce", topic=topic).kill_leader_ahead() as armed:
        assert send(client, topic, b"b", b"c") == [None, None]
    (kill,) = armed.faults
    assert brokers.recovered(kill, within="60s").target == leader
    brokers.until(lambda: b"".join(stored(brokers, topic)) == values, within="60s")


def test_a_broker_that_dies_after_the_write_has_replicated_it(brokers):
    topic = brokers.topic("orders", partitions=1)
    with brokers.on("Produce", topic=topic).kill_broker() as armed:
        send(producer(brokers), topic, b"a")
    assert brokers.timeline(armed.faults[0].id)["signal"] == "KILL"
    assert stored(brokers, topic) == [b"a", b"a"]


@pytest.mark.long
@pytest.mark.brokers(n=3, session_timeout="1s", topics={})
def test_an_outage_outlasts_the_session_timeout_of_the_killed_broker(brokers):
    topic = brokers.topic("orders", partitions=1)
    rule = Rule(Point.parse(f"Produce:before:kill_broker=2s@{topic}"))
    with RequestFault(rule, None, brokers.aio, brokers._run):
        began_s = time.monotonic()
        send(producer(brokers), topic, b"a")
    assert time.monotonic() - began_s > 2
    assert stored(brokers, topic) == [b"a"]


COMMITS = """
import sys
from confluent_kafka import Consumer, TopicPartition
consumer = Consumer({"bootstrap.servers": sys.argv[1], "group.id": sys.argv[2]})
input()
consumer.commit(offsets=[TopicPartition(sys.argv[2], 0, 7)], asynchronous=False)
print("committed")
"""


@pytest.mark.parametrize("after", [False, True])
def test_a_client_is_killed_before_it_sees_the_response(brokers, after):
    topic = brokers.topic("orders", partitions=1)
    command = [sys.executable, "-c", COMMITS, brokers.bootstrap, topic]
    with (
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process,
        brokers.on("OffsetCommit", group=topic).kill_client(process, after=after),
    ):
        output, _ = process.communicate(b"\n", PATIENCE_S)
    assert process.returncode == -signal.SIGKILL
    assert output == b""
    offsets = brokers._run(lambda: committed_offsets(addresses(brokers), topic))
    assert offsets == ({(topic, 0): 7} if after else {})


@pytest.mark.long
@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_the_commit_of_an_expelled_member_is_rejected(brokers, protocol):
    topic = brokers.topic("orders", partitions=1)
    send(producer(brokers), topic, b"a")
    settings = {"group.id": topic, "auto.offset.reset": "earliest", "enable.auto.commit": False, "log_level": 0}
    settings |= {"bootstrap.servers": brokers.bootstrap, "group.protocol": protocol}
    with closing(GroupMember(settings)) as member:
        member.subscribe([topic])
        assert member.poll(PATIENCE_S).value() == b"a"
        with brokers.on("OffsetCommit", group=topic).expel(), pytest.raises(KafkaException) as failure:
            member.commit(offsets=[TopicPartition(topic, 0, 1)], asynchronous=False)
    assert failure.value.args[0].code() == KafkaError.UNKNOWN_MEMBER_ID


def test_two_rules_for_the_same_request_both_fire(brokers):
    topic = brokers.topic("orders", partitions=1)
    with brokers.on("Produce").error("NOT_LEADER_OR_FOLLOWER") as first, brokers.on("Produce").drop_reply() as second:
        send(producer(brokers), topic, b"a")
    assert first.struck == 1
    assert second.struck == 1
    assert stored(brokers, topic) == [b"a", b"a"]


def test_an_error_with_a_duration_outlasts_a_few_retries(brokers):
    topic = brokers.topic("orders", partitions=1)
    client = producer(brokers, retries=3, **{"retry.backoff.ms": 10})
    with brokers.on("Produce").error("NOT_ENOUGH_REPLICAS", duration="1m"):
        assert send(client, topic, b"a") == ["NOT_ENOUGH_REPLICAS"]
    assert send(client, topic, b"b") == [None]


def test_a_record_that_was_too_large_stays_too_large(brokers):
    topic = brokers.topic("orders", partitions=1)
    with brokers.on("Produce").error("MESSAGE_TOO_LARGE", duration="1m"):
        errors = send(producer(brokers), topic, b"a", b"b", b"a")
    assert errors == ["MSG_SIZE_TOO_LARGE", None, "MSG_SIZE_TOO_LARGE"]


def test_a_held_request_takes_effect_when_it_is_released_and_before_its_successors(brokers):
    topic, client = brokers.topic("orders", partitions=1), producer(brokers)
    with brokers.on("Produce").hold(after=False) as held:
        client.produce(topic, b"a")
        brokers.struck(held)
        client.produce(topic, b"b")
        send(producer(brokers), topic, b"other")
        held.release()
        assert client.flush(PATIENCE_S) == 0
    assert stored(brokers, topic) == [b"other", b"a", b"b"]


def test_a_held_request_is_lost_if_the_broker_learns_of_the_close_and_the_release_at_once(brokers):
    topic = brokers.topic("orders", partitions=1)
    leader = brokers.leader(topic, 0)
    listed = AdminClient({"bootstrap.servers": brokers.bootstrap}).list_topics(timeout=PATIENCE_S).brokers[leader]
    batch = record_batch.build([record_batch.Record(value=b"held")])
    data = TopicProduceData(name=topic, partition_data=[PartitionProduceData(index=0, records=memoryview(batch))])
    request = ClientConnection("gone").request(PRODUCE, ProduceRequest(acks=1, timeout_ms=1000, topic_data=[data]), 11)
    with brokers.on("Produce").hold(after=False) as held:
        client = socket.create_connection((listed.host, listed.port))
        client.sendall(request)
        brokers.struck(held)
        with brokers.paused(leader), client:
            client.sendall(request)  # the broker must read this before it can read the end of the stream
            held.release()
    assert send(producer(brokers), topic, b"later") == [None]
    assert stored(brokers, topic) == [b"later"]


def test_a_late_request_takes_effect_after_its_client_has_given_up(brokers):
    topic = brokers.topic("orders", partitions=1)
    with brokers.on("Produce").delay("1s", after=False) as late:
        client = producer(brokers)
        client.produce(topic, b"a")
        brokers.struck(late)
        client.purge()
        del client
        brokers.until(lambda: stored(brokers, topic) == [b"a"], within="60s")


def test_an_idle_connection_is_closed(brokers):
    topic, logs = brokers.topic("orders", partitions=1), []
    client = producer(brokers, stats_cb=lambda text: logs.append(json.loads(text)), **{"statistics.interval.ms": 50})

    def was_disconnected():
        client.poll(0)
        return logs and sum(
            broker["disconnects"] for broker in logs[-1]["brokers"].values() if broker["nodeid"] == leader
        )

    leader = brokers.leader(topic, 0)
    with brokers.on("Produce").disconnect():
        assert send(client, topic, b"a") == [None]
        brokers.until(was_disconnected, within="60s")
    assert send(client, topic, b"b") == [None]


@pytest.mark.parametrize(
    ("fault", "code", "output"),
    [
        (lambda on, process: on.stop_client(process, after=False, delay="300ms"), -15, b""),
        (lambda on, process: on.pause_client(process, "300ms", after=False), 0, b"committed\n"),
    ],
)
def test_a_request_is_lost_with_a_client_that_stops_and_resumes_with_one_that_pauses(brokers, fault, code, output):
    topic = brokers.topic("orders", partitions=1)
    command = [sys.executable, "-c", COMMITS, brokers.bootstrap, topic]
    with (
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process,
        fault(brokers.on("OffsetCommit", group=topic), process),
    ):
        assert process.communicate(b"\n", PATIENCE_S)[0] == output
        assert process.returncode == code
    assert bool(brokers._run(lambda: committed_offsets(addresses(brokers), topic))) is bool(output)


@pytest.mark.long_except(2)
@pytest.mark.parametrize(
    ("request_name", "error", "value"),
    [
        ("Metadata", "LEADER_NOT_AVAILABLE", b"a"),
        ("OffsetFetch", "UNSTABLE_OFFSET_COMMIT", b"a"),
        ("ListOffsets", "OFFSET_NOT_AVAILABLE", b"a"),
        ("Fetch", "UNKNOWN_TOPIC_OR_PARTITION", b"a"),
        ("Fetch", "FENCED_LEADER_EPOCH", b"a"),
        ("Fetch", "OFFSET_OUT_OF_RANGE", b"b"),
    ],
)
def test_a_consumer_recovers_from_a_common_error_and_finds_its_state(brokers, request_name, error, value):
    topic = brokers.topic("orders", partitions=1)
    leader, replicas = brokers.leader(topic, 0), brokers.view().replicas(topic, 0)
    send(producer(brokers, acks="all"), topic, b"a", b"b")
    with brokers.on(request_name, topic=topic).error(error), consumer(brokers, topic) as member:
        assert member.poll(PATIENCE_S).value() == value
    assert (brokers.leader(topic, 0) != leader) is (error == "FENCED_LEADER_EPOCH")
    assert brokers.view().replicas(topic, 0) == replicas


def two_topics_of_one_broker(brokers):
    """Return two topics with the same leader, so that a client names both in one request. Each has one record."""
    topics = [brokers.topic(name) for name in ("secret", "orders")]
    number = next(number for number in range(3) if brokers.leader(topics[1], number) == brokers.leader(topics[0], 0))
    partitions = [TopicPartition(topics[0], 0, 0), TopicPartition(topics[1], number, 0)]
    for partition in partitions:
        send(producer(brokers), partition.topic, b"a", partition=partition.partition)
    return partitions


def test_an_error_for_one_topic_spares_the_other_topics_of_a_fetch_and_of_a_commit(brokers):
    secret, orders = two_topics_of_one_broker(brokers)
    settings = {"bootstrap.servers": brokers.bootstrap, "group.id": orders.topic, "enable.auto.commit": False}
    with closing(Consumer({**settings, "log_level": 0, "fetch.error.backoff.ms": 10})) as reader:
        with brokers.on("Fetch", topic=secret.topic).error("TOPIC_AUTHORIZATION_FAILED", duration="60s"):
            reader.assign([secret, orders])
            messages = reader.consume(2, PATIENCE_S)
            send(producer(brokers), orders.topic, b"b", partition=orders.partition)
            while messages[-1].value() != b"b":
                messages.append(reader.poll(PATIENCE_S))
                assert not messages[-1].error() or messages[-1].topic() == secret.topic
        assert {message.topic() for message in messages if message.error()} == {secret.topic}
        secret.offset = orders.offset = 1
        denied = brokers.on("OffsetCommit", topic=secret.topic).error("TOPIC_AUTHORIZATION_FAILED")
        with denied, pytest.raises(KafkaException, match="TOPIC_AUTHORIZATION_FAILED"):
            reader.commit(offsets=[secret, orders], asynchronous=False)
        assert [partition.offset for partition in reader.committed([secret, orders], PATIENCE_S)] == [OFFSET_INVALID, 1]


@pytest.mark.long
def test_a_transaction_does_not_attempt_the_other_topics_of_a_denied_one(brokers):
    secret, orders = two_topics_of_one_broker(brokers)
    client = producer(brokers, **{"transactional.id": orders.topic})
    client.init_transactions(PATIENCE_S)
    client.begin_transaction()
    with brokers.on("AddPartitionsToTxn", topic=secret.topic).error("TOPIC_AUTHORIZATION_FAILED"):
        for partition in (secret, orders):
            client.produce(partition.topic, b"b", partition=partition.partition)
        with pytest.raises(KafkaException) as failure:
            client.commit_transaction(PATIENCE_S)
    assert failure.value.args[0].code() == KafkaError.TOPIC_AUTHORIZATION_FAILED


def test_a_fetch_whose_client_has_disconnected_reads_nothing(brokers):
    topic = brokers.topic("orders", partitions=1)
    settings = {"bootstrap.servers": brokers.bootstrap, "group.id": topic, "fetch.wait.max.ms": 30_000}
    with brokers.watch() as seen:
        with brokers.on("Fetch", topic=topic).delay("1ms", after=False) as fetch, closing(Consumer(settings)) as reader:
            reader.assign([TopicPartition(topic, 0, 0)])
            brokers.struck(fetch)
        send(producer(brokers), topic, b"a")
    assert seen.written == 1
    assert seen.read == 0


@pytest.mark.parametrize("error", ["REBALANCE_IN_PROGRESS", "ILLEGAL_GENERATION"])
def test_the_error_of_a_rebalance_comes_with_a_rebalance(brokers, error):
    topic = brokers.topic("orders", partitions=1)
    send(producer(brokers), topic, b"a")
    with consumer(brokers, topic, **{"session.timeout.ms": 6000}) as member:
        order = member.poll(PATIENCE_S)
        with brokers.on("OffsetCommit").error(error), pytest.raises(KafkaException, match=error):
            member.commit(order, asynchronous=False)
        assert member.poll(PATIENCE_S).value() == b"a", "it has rejoined, and reads from the committed offset"


def test_a_commit_gets_rebalance_in_progress_only_while_a_rebalance_is_completing(brokers):
    topic = brokers.topic("orders", partitions=1)
    send(producer(brokers), topic, b"a")
    revoked = []

    def commit_on_revoke(member, _partitions):
        revoked.extend(member.commit(order, asynchronous=False))

    with consumer(brokers, topic) as member:
        member.subscribe([topic], on_revoke=commit_on_revoke)
        order = member.poll(PATIENCE_S)
        with pytest.raises(NotStruck, match="not preparing a rebalance"):  # noqa: PT012, SIM117
            with brokers.on("OffsetCommit").error("REBALANCE_IN_PROGRESS"):
                with brokers.on("Heartbeat").error("REBALANCE_IN_PROGRESS"):
                    brokers.until(lambda: member.poll(0) or revoked, within="60s")
        assert [(partition.offset, partition.error) for partition in revoked] == [(1, None)]
        member.subscribe([topic])


def test_an_expired_transaction_is_aborted_and_its_producer_fenced(brokers):
    topic = brokers.topic("invoices", partitions=1)
    client = producer(brokers, **{"transactional.id": topic})
    client.init_transactions(PATIENCE_S)
    client.begin_transaction()
    send(client, topic, b"a")
    with brokers.on("EndTxn").expire(), pytest.raises(KafkaException, match="fenced"):
        client.commit_transaction(PATIENCE_S)
    assert stored(brokers, topic) == []


@pytest.mark.parametrize("cause", ["fault", pytest.param("setting", marks=pytest.mark.long)])
def test_a_producer_whose_transactional_id_has_expired_must_be_replaced(brokers, cause):
    topic = brokers.topic("entries", partitions=1)

    def start():
        client = producer(brokers, **{"transactional.id": topic})
        client.init_transactions(PATIENCE_S)
        return client

    def transact(client, value):
        client.begin_transaction()
        client.produce(topic, value)
        client.commit_transaction(PATIENCE_S)

    old = start()
    transact(old, b"before")
    with ExitStack() as stack:
        if cause == "fault":
            stack.enter_context(brokers.on("AddPartitionsToTxn").error("INVALID_PRODUCER_ID_MAPPING"))
        else:
            brokers.configure("cluster", {"transactional.id.expiration.ms": 1})
            time.sleep(2.5 * EXPIRY_INTERVAL_S)  # the quiet time is the fault
            brokers.configure("cluster", {"transactional.id.expiration.ms": -1})
        with pytest.raises(KafkaException, match="INVALID_PRODUCER_ID_MAPPING"):
            transact(old, b"rejected")
    transact(start(), b"after")
    assert stored(brokers, topic) == [b"before", b"after"]


def test_values_that_only_kafka_rejects_are_accepted_with_a_warning(brokers):
    admin = AdminClient({"bootstrap.servers": brokers.bootstrap})
    config = {"compression.type": "ZSTD", "cleanup.policy": "delete, Compact", "retention.ms": "60_000"}
    config |= {"preallocate": "FALSE", "message.timestamp.type": "LogAppendTime", "segment.ms": "+5000"}
    with pytest.raises(AssertionError, match="no client wrote or read"), brokers.watch() as watched:
        admin.create_topics([NewTopic("spelled", 1, config=config)])["spelled"].result()
    assert [str(warning).rpartition("the value ")[2] for warning in watched.warnings] == [
        "ZSTD; write zstd",
        "delete, Compact; write delete,compact",
        "60_000; write 60000",
    ]


def test_the_shell_arms_lists_shows_and_heals_a_fault(brokers, run_command):
    run = partial(run_command, "--cluster", brokers.name)
    topic = brokers.topic("orders", partitions=1)
    assert run("on", "Produce#2:after:drop", "--topic", topic).returncode == Code.OK
    (spare,) = json.loads(run("on", "EndTxn:before:expire", "--json").stdout)["faults"]
    assert f"Produce#2:after:drop@{topic} is armed" in run("status").stdout
    send(producer(brokers), topic, b"a", b"b")
    brokers.event("fault_recovered", within="60s")
    assert "Produce of client rdkafka: it takes effect, and the response is lost" in run("timeline").stdout
    assert run("heal").stdout == f"healed: {spare['fault']}\n"
    refused = run("on", "Produce:before:PRODUCER_FENCED")
    assert refused.returncode == Code.USAGE
    assert "NOT_ENOUGH_REPLICAS" in refused.stderr


def test_an_admin_request_that_gets_not_controller_has_no_effect(brokers):
    admin = AdminClient({"bootstrap.servers": brokers.bootstrap, "log_level": 0})
    calls = {
        "CreateTopics": partial(admin.create_topics, [NewTopic("moved", 1)]),
        "CreatePartitions": partial(admin.create_partitions, [NewPartitions("moved", 2)]),
        "DeleteTopics": partial(admin.delete_topics, ["moved"]),
    }
    for request, call in calls.items():
        with brokers.on(request, topic="moved").error("NOT_CONTROLLER"):
            assert call()["moved"].exception().args[0].code() == KafkaError.NOT_CONTROLLER
        call()["moved"].result()  # each of them would fail if it were a repetition


def test_a_query_is_repeated_only_after_a_transient_error_and_until_its_deadline(brokers):
    create = partial(ask_admin, brokers.bootstrap, lambda admin: admin.create_topics([NewTopic("asked", 1)]))
    with brokers.on("CreateTopics").drop_request(), pytest.raises(KafkaException, match="_TRANSPORT") as failure:
        create(within_s=0)
    assert not failure.value.args[0].retriable()
    with brokers.on("CreateTopics").drop_request():
        assert create() == {"asked": None}
    with pytest.raises(KafkaException, match="TOPIC_ALREADY_EXISTS"):
        create(within_s=math.inf)


def test_an_authentication_fault_needs_sasl(brokers):
    with pytest.raises(ClusterError, match="SaslAuthenticate") as caught, brokers.on("SaslAuthenticate").drop_request():
        pass
    assert "without sasl" in caught.value.why


def test_a_broker_closes_an_idle_connection(brokers):
    topic = brokers.topic("idle", partitions=1)
    brokers.configure("cluster", {"connections.max.idle.ms": "300"})
    began_s = time.monotonic()
    with socket.create_connection(addresses(brokers)[0], PATIENCE_S) as connection:
        assert connection.recv(1) == b""
    assert time.monotonic() - began_s >= 0.3
    assert brokers.event("connection_closed")["reason"] == "idle for longer than connections.max.idle.ms=300"
    with brokers.on("Produce").delay("600ms"):  # a connection that awaits a response is not idle
        assert send(producer(brokers), topic, b"a") == [None]
    assert stored(brokers, topic) == [b"a"]
