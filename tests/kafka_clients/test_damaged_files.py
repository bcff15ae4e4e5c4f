"""Damage to any file of one broker costs no record, and stops none of confluent-kafka's clients.

A *cell* is one kind of file, damaged in one way, on the leader or on a follower. Each cell has a topic of its own.
"""

import random
import shutil
from contextlib import contextmanager
from itertools import cycle, product
from typing import NamedTuple

import pytest
from confluent_kafka import ConsumerGroupTopicPartitions, ElectionType, TopicPartition

from brokerdemo.broker.storage.log_directory import LogDirectory
from brokerdemo.common.errors import ClusterError
from brokerdemo.common.internal_topics import OFFSETS_TOPIC, TRANSACTIONS_TOPIC
from brokerdemo.kafka.api.fetch import FETCH, FetchPartition, FetchRequest, FetchTopic
from brokerdemo.kafka.client.admin import connected
from brokerdemo.kafka.record_batch import batches
from tests.brokerdemo.broker.storage.file_damage import cut, delete, flip_a_bit, write_zeros
from tests.kafka_clients.confluent_clients import addresses, producer, send
from tests.kafka_clients.damaged_topics import (
    PATIENCE_S,
    Topics,
    damage_in,
    data_directory,
    elect,
    log_directory,
    stored_records,
)
from tests.kafka_clients.transient_errors import ask_admin
from tests.kafka_clients.v2_producer import exchange

SETTINGS = {
    "log.retention.check.interval.ms": "200",
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "1",
}
pytestmark = pytest.mark.brokers(n=3, session_timeout="10s", settings=SETTINGS)

WITHIN = f"{PATIENCE_S}s"
DAMAGES = (flip_a_bit, write_zeros, cut, delete)
STATES = ("running", "stopped", "killed")
VICTIM, OTHER = 1, 2
REPLICAS = {"leader": (VICTIM, OTHER, 3), "follower": (OTHER, VICTIM, 3)}
"""The assignment by the role of the damaged broker. It leads all topics once `OTHER` has stopped."""
each_damage = pytest.mark.parametrize("damage", DAMAGES, ids=lambda damage: damage.__name__)


class Kind(NamedTuple):
    """A kind of file. `among` selects from the files that match `pattern`, and one of those is damaged."""

    pattern: str
    among: slice = slice(None)
    is_compacted: bool = False


LOG_FILES = {
    "first-log": Kind("*.log", slice(1)),
    "middle-log": Kind("*.log", slice(1, -1)),
    "active-log": Kind("*.log", slice(-1, None)),
    "compacted-log": Kind("*.log", slice(-1), is_compacted=True),
    "index": Kind("*.index"),
    "timeindex": Kind("*.timeindex"),
    "txnindex": Kind("*.txnindex"),
    "gapindex": Kind("*.gapindex", is_compacted=True),
    "summary": Kind("*.summary"),
    "snapshot": Kind("*.snapshot", slice(-1, None)),
    "leader-epochs": Kind("leader-epoch-checkpoint"),
    "log-start": Kind("log-start-offset-checkpoint"),
    "cleaner-offset": Kind("cleaner-offset-checkpoint", is_compacted=True),
    "recovery-point": Kind("recovery-point-offset-checkpoint", is_compacted=True),
    "metadata": Kind("partition.metadata"),
    "log-summary": Kind("../log-summaries/{topic}-0"),
    "directory": Kind("*"),
}
BROKER_FILES = ("replication-offset-checkpoint", "meta.properties", "last-run.json", "owner", ".lock")


class Cell(NamedTuple):
    kind: str
    damage: object
    role: str

    @property
    def topic(self):
        return f"{self.kind}.{self.damage.__name__}.{self.role}".replace("_", "-")

    def files(self, brokers):
        kind = LOG_FILES[self.kind]
        paths = sorted(log_directory(brokers, VICTIM, self.topic).glob(kind.pattern.format(topic=self.topic)))
        return [path for path in paths if path.stat().st_size][kind.among]

    def strike(self, brokers, state):
        rng, files = random.Random(f"{self.topic} {state}"), self.files(brokers)
        if self.kind == "directory" and self.damage is delete:
            shutil.rmtree(files[0].parent)
            return
        for path in files if self.kind == "directory" else [rng.choice(files)]:
            change(path, self.damage, rng)


def change(path, damage, rng):
    """Damage a file, and repeat that if it had no effect, as when zeros replace zeros."""
    before = path.read_bytes()
    while path.exists() and path.read_bytes() == before:
        damage(path, rng)


@contextmanager
def broker_in(state, brokers, broker=VICTIM):
    """Keep a broker in one of `STATES` during the block. A running one is paused, so that it replaces no file."""
    if state == "running":
        with brokers.paused(broker):
            yield
        return
    stop(brokers, broker, "TERM" if state == "stopped" else "KILL")
    yield
    brokers.restart(broker)


def stop(brokers, broker, signal="TERM"):
    brokers.event("process_exited", since=brokers.kill(broker, signal=signal).seq, broker=broker, within=WITHIN)


def check_survival(brokers, topics):
    """Check the topics right after the damage, and again when the damaged broker leads them all."""
    topics.check_service()
    topics.check_copies()
    elect(brokers, topics.replicas)
    stop(brokers, OTHER)
    brokers.until(lambda view: {view.leader(topic, 0) for topic in topics.replicas} == {VICTIM}, within=WITHIN)
    topics.check_service()
    brokers.restart(OTHER)
    topics.check_copies()


def check_cells(brokers, cells, state):
    compacted = [cell.topic for cell in cells if LOG_FILES[cell.kind].is_compacted]
    topics = Topics(brokers, {cell.topic: REPLICAS[cell.role] for cell in cells}, compacted)
    topics.fill()
    brokers.until(lambda: all(cell.files(brokers) for cell in cells), "each kind of file", within=WITHIN)
    topics.check_copies()
    with broker_in(state, brokers):
        assert files_of_unknown_kinds(data_directory(brokers, VICTIM)) == []
        for cell in cells:
            cell.strike(brokers, state)
    check_survival(brokers, topics)


def files_of_unknown_kinds(directory):
    """Return the files that no cell would damage, apart from those that a broker is still writing."""
    patterns = [*BROKER_FILES, *(f"*/{kind.pattern}" for name, kind in LOG_FILES.items() if name != "directory")]
    patterns += ["**/*.tmp", "*/*.cleaned", "*/*.swap", "*-delete", "log-summaries/*"]
    files = [path.relative_to(directory) for path in directory.rglob("*") if path.is_file()]
    return [path for path in files if not any(map(path.full_match, patterns))]


def test_each_kind_of_file_in_a_log_is_repaired(brokers):
    variants = cycle(product(DAMAGES, REPLICAS))
    check_cells(brokers, [Cell(kind, *next(variants)) for kind in LOG_FILES], "running")


@pytest.mark.long
@each_damage
@pytest.mark.parametrize("state", STATES)
def test_each_damage_to_each_kind_of_file_in_a_log_is_repaired(brokers, state, damage):
    check_cells(brokers, [Cell(kind, damage, role) for kind in LOG_FILES for role in REPLICAS], state)


@pytest.mark.long
@each_damage
@pytest.mark.parametrize("name", [name for name in BROKER_FILES if name != ".lock"])
def test_damage_to_a_file_of_the_data_directory_costs_nothing(brokers, name, damage):
    topics, path = Topics(brokers, REPLICAS), data_directory(brokers, VICTIM) / name
    topics.fill()
    for state in STATES:
        brokers.until(path.exists, name, within=WITHIN)
        elect(brokers, topics.replicas)
        with broker_in(state, brokers):
            change(path, damage, random.Random(f"{name} {state}"))
        if state == "running":
            topics.check_service()
            stop(brokers, VICTIM, "KILL")  # only a start reads these files
            brokers.restart(VICTIM)
        check_survival(brokers, topics)


@pytest.mark.long
@each_damage
@pytest.mark.parametrize("state", STATES)
@pytest.mark.parametrize("internal", [OFFSETS_TOPIC, TRANSACTIONS_TOPIC])
def test_a_coordinator_keeps_offsets_and_open_transactions(brokers, internal, state, damage):
    topics = Topics(brokers, REPLICAS)
    topics.fill()
    committed = ConsumerGroupTopicPartitions("shop", [TopicPartition("leader", 0, 7)])

    def commits():  # librdkafka reports NOT_COORDINATOR only as the error of a partition
        result = ask_admin(brokers.bootstrap, lambda admin: admin.alter_consumer_group_offsets([committed]))["shop"]
        return not result.topic_partitions[0].error

    brokers.until(commits, "the commit", within=WITHIN)
    transactional = producer(brokers, **{"transactional.id": "shop"})
    transactional.init_transactions(PATIENCE_S)
    transactional.begin_transaction()
    topics.write(transactional)

    coordinator = brokers.leader(internal, 0)
    directory, since = log_directory(brokers, coordinator, internal), brokers.now()
    with broker_in(state, brokers, coordinator):
        segments = [path for path in sorted(directory.glob("*.log")) if path.stat().st_size]
        change(segments[-1], damage, random.Random(state))
    brokers.event("log_repaired", since=since, broker=coordinator, topic=internal, within=WITHIN)
    brokers.in_sync(within=WITHIN)
    move(brokers, internal, [coordinator, *({1, 2, 3} - {coordinator})])
    elect(brokers, [internal])
    assert brokers.leader(internal, 0) == coordinator

    transactional.commit_transaction(PATIENCE_S)
    asked = [ConsumerGroupTopicPartitions("shop")]
    stored = ask_admin(brokers.bootstrap, lambda admin: admin.list_consumer_group_offsets(asked))["shop"]
    assert [(each.topic, each.offset) for each in stored.topic_partitions] == [("leader", 7)]
    topics.check_service()
    brokers.until(lambda: not damage_in(directory), "a whole log", within=WITHIN)


def move(brokers, topic, replicas):
    """Begin to reassign a topic's partition, for which confluent-kafka has no method."""

    async def request():
        async with connected(addresses(brokers)) as admin:
            assert await admin.move({(topic, 0): replicas}) == {}

    brokers._run(request)


def alter_record(brokers, broker, topic, offset):
    """Flip a bit in the value of the record at an offset."""
    for path in log_directory(brokers, broker, topic).glob("*.log"):
        position = 0
        for header, batch in batches(path.read_bytes()):
            if header.base_offset == offset:
                with path.open("r+b") as file:
                    file.seek(position + len(batch) - 10)
                    file.write(bytes([batch[-10] ^ 1]))
                return
            position += len(batch)
    raise AssertionError(f"broker {broker} has no batch at offset {offset}")


def plain_topic(brokers, replicas):
    """Return the topic `orders`, whose replicas have records at the offsets 0 to 11."""
    topics = Topics(brokers, {"orders": replicas})
    for _ in range(12):
        topics.write()
    topics.check_copies()
    return topics


@pytest.mark.long
@pytest.mark.parametrize("replicas", [(1,), (1, 2, 3)], ids=["the only replica", "all replicas"])
def test_a_record_that_no_replica_has_blocks_readers_until_an_unclean_election(brokers, replicas):
    topics = plain_topic(brokers, replicas)
    faults = [brokers.pause(broker) for broker in replicas]
    for broker in replicas:
        alter_record(brokers, broker, "orders", 5)
    brokers.resume("all")
    for broker in replicas:
        brokers.event("log_damaged", since=faults[0].seq, broker=broker, topic="orders", within=WITHIN)

    topics.write()
    values = [(offset, record.value) for offset, record in topics.written["orders"].items()]
    assert topics.read() == ({"orders": values[:5]}, {"orders": "INVALID_MSG"})
    assert topics.read(start=6) == ({"orders": values[6:]}, {})
    assert stored_records(log_directory(brokers, brokers.leader("orders", 0), "orders")) == list(range(13))

    elect(brokers, topics.replicas, ElectionType.UNCLEAN)
    del topics.written["orders"][5]
    topics.check_copies()
    topics.check_service()
    repairs = [event for event in brokers.events(since=faults[0].seq) if event["event"] == "log_repaired"]
    assert {tuple(offsets) for event in repairs for offsets in event["given_up"]} == {(5, 5)}


@pytest.mark.long
def test_replicas_that_are_damaged_at_different_offsets_repair_each_other(brokers):
    topics = plain_topic(brokers, REPLICAS["leader"])
    for broker, offset in {1: 5, 2: 6, 3: 11}.items():
        brokers.pause(broker)
        alter_record(brokers, broker, "orders", offset)
    brokers.resume("all")
    check_survival(brokers, topics)


@pytest.mark.long
def test_a_move_keeps_the_good_copies_until_the_remaining_replica_is_repaired(brokers):
    topics = plain_topic(brokers, REPLICAS["follower"])
    alter_record(brokers, VICTIM, "orders", 5)
    move(brokers, "orders", [VICTIM])
    brokers.until(lambda: not log_directory(brokers, OTHER, "orders").exists(), "the end of the move", within=WITHIN)
    topics.replicas["orders"] = (VICTIM,)
    topics.check_service()
    topics.check_copies()


@pytest.mark.long
@pytest.mark.brokers(n=3, like_kafka=True, settings=SETTINGS | {"legacy.configs.enable": "true"})
def test_like_kafka_a_consumer_gets_the_damaged_batch_and_the_other_replicas_keep_theirs(brokers):
    topics = plain_topic(brokers, REPLICAS["leader"])
    alter_record(brokers, VICTIM, "orders", 5)
    served, failures = topics.read()
    assert failures == {}
    assert [offset for offset, value in served["orders"] if value != topics.written["orders"][offset].value] == [5]

    with broker_in("stopped", brokers):
        topics.check_service()
        for name in ("leader-epoch-checkpoint", f"{0:020}.timeindex", f"{0:020}.log"):
            change(log_directory(brokers, VICTIM, "orders") / name, write_zeros, random.Random(name))
    check_survival(brokers, topics)


@pytest.mark.brokers(n=3, like_kafka=True)  # without the scrub, the damaged replica goes on leading
def test_watch_counts_the_records_of_a_whole_replica(brokers):
    topic, writer = brokers.topic("orders", partitions=1), producer(brokers, acks="all")
    with brokers.watch() as seen:
        for value in (b"a", b"b", b"c"):
            send(writer, topic, value)
        with brokers.disk(f"leader:{topic}/0", "corrupt", what="segment") as fault:
            with pytest.raises(ClusterError, match="has no repair to wait for"):
                brokers.recovered(fault)
            # librdkafka would abort at these zeros.
            topic_id = LogDirectory(str(log_directory(brokers, fault.target, topic)), b"").stored_topic_id()
            asked = FetchPartition(partition=0, fetch_offset=0, partition_max_bytes=9999)
            named = FetchTopic(topic_id=topic_id, partitions=[asked])
            request = FetchRequest(max_wait_ms=0, min_bytes=0, topics=[named])
            response = exchange(addresses(brokers)[fault.target - 1], FETCH, request)
            assert response.responses[0].partitions[0].records[:17] == bytes(17)
    assert (seen.written, seen.lost) == (3, 0)


@pytest.mark.brokers(n=1)
def test_the_cleanup_of_a_test_accepts_records_that_it_has_destroyed(brokers):
    topic = brokers.topic("solo", partitions=1, rf=1)
    send(producer(brokers), topic, b"a")
    with brokers.disk(f"leader:{topic}/0", "corrupt", what="record", lose_data=True):
        assert brokers.view().status["damaged"]
