"""Topics whose logs have every kind of file, and the checks that they survive damage to one.

Each method works on all topics at once, and reports its failures by topic, so that a hundred topics take seconds.
"""

import shutil
import tempfile
import time
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from confluent_kafka import OFFSET_BEGINNING, Consumer, ElectionType, KafkaError, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from brokerdemo.broker.storage.checksums import LogSummary
from brokerdemo.broker.storage.log_directory import LogDirectory
from brokerdemo.broker.storage.partition_log import LogSettings, PartitionLog
from brokerdemo.kafka import errors
from brokerdemo.kafka.record_batch import batches, body_of, keyed_records
from tests.kafka_clients.confluent_clients import producer
from tests.kafka_clients.transient_errors import ask, ask_admin

PATIENCE_S = 45
DURING_REPAIR = {KafkaError.KAFKA_STORAGE_ERROR, KafkaError.FENCED_LEADER_EPOCH, KafkaError.UNKNOWN_LEADER_EPOCH}
"""The retriable errors of a search by timestamp, which librdkafka leaves to its caller."""
# A segment takes four records, which is enough for an entry in each index.
VALUE_BYTES = 2500
PLAIN = {"segment.bytes": "11000", "flush.ms": "3600000"}
COMPACTED = PLAIN | {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0"}
START_OFFSET = 1
"""DeleteRecords moves the start of a plain topic here, which is inside its first segment."""
QUICK_RETRIES = {"retry.backoff.ms": 20, "retry.backoff.max.ms": 100, "reconnect.backoff.max.ms": 100}


class Written(NamedTuple):
    """An acknowledged record. Compaction may remove it if it is aborted or superseded."""

    value: bytes
    timestamp_ms: int
    is_aborted: bool
    is_superseded: bool


def data_directory(brokers, broker):
    return brokers.aio.place.broker_dir(broker) / "data"


def log_directory(brokers, broker, topic):
    return data_directory(brokers, broker) / f"{topic}-0"


def stored_records(directory):
    """Return the offsets of the records in a log's files, including transaction markers."""
    return [
        record.offset
        for path in sorted(directory.glob("*.log"))
        for header, batch in batches(path.read_bytes())
        for record in keyed_records(header, body_of(header, batch))
    ]


def damage_in(directory):
    """Describe the damage that a broker would find if it loaded and read a copy of a log. Return "" if it has none."""
    topic, _, partition = directory.name.rpartition("-")
    with tempfile.TemporaryDirectory() as scratch:
        if (summary := LogSummary.read(LogDirectory(str(directory), b"").summary_path)) is None:
            return "it has no summary"
        LogDirectory(str(shutil.copytree(directory, Path(scratch, directory.name))), b"").write_summary(summary)
        with closing(PartitionLog.open(scratch, topic, int(partition), summary.topic_id, LogSettings())) as log:
            list(log.verify())
            damaged = [*log.facts.rebuilt, *(segment.path for segment in log.damaged_segments)]
    return ", ".join(Path(path).name for path in damaged)


class Topics:
    """Topics of one partition, and the records that the cluster has acknowledged for them.

    `replicas` has the assignment of each topic, and `compacted` the names of those that are compacted.
    """

    def __init__(self, brokers, replicas, compacted=()):
        self.brokers, self.replicas, self.compacted = brokers, replicas, set(compacted)
        self.written = {topic: {} for topic in replicas}
        self._timestamp_ms = 0
        admin = AdminClient({"bootstrap.servers": brokers.bootstrap, "log_level": 0})
        new = [
            NewTopic(topic, 1, replica_assignment=[list(ids)], config=COMPACTED if topic in compacted else PLAIN)
            for topic, ids in replicas.items()
        ]
        for future in admin.create_topics(new).values():
            future.result(PATIENCE_S)
        brokers.led()
        self._producer = producer(brokers, **{"enable.idempotence": True}, **QUICK_RETRIES)

    def fill(self):
        """Write several segments with committed, aborted and superseded records, and delete the first record."""
        transactional = producer(self.brokers, **{"transactional.id": "filler"}, **QUICK_RETRIES)
        transactional.init_transactions(PATIENCE_S)
        for _ in range(3):
            self.write()
            self.write(is_superseded=True)
            for is_aborted in (True, False):
                transactional.begin_transaction()
                self.write(transactional, is_aborted=is_aborted)
                (transactional.abort_transaction if is_aborted else transactional.commit_transaction)(PATIENCE_S)
            self.write()
        for _ in range(4):
            self.write()
        if plain := [TopicPartition(topic, 0, START_OFFSET) for topic in self.written if topic not in self.compacted]:
            ask_admin(self.brokers.bootstrap, lambda admin: admin.delete_records(plain))
        for partition in plain:
            del self.written[partition.topic][0]

    def write(self, client=None, *, is_aborted=False, is_superseded=False):
        """Append a record to each topic. The records that may be superseded share one key."""
        client, failures = self._producer if client is None else client, {}
        self._timestamp_ms = max(self._timestamp_ms + 1, time.time_ns() // 1_000_000)

        def note(error, message):
            if error:
                failures[message.topic()] = error.name()
                return
            records = self.written[message.topic()]
            assert message.offset() > max(records, default=-1), f"{message.topic()} has used an offset twice"
            records[message.offset()] = Written(message.value(), self._timestamp_ms, is_aborted, is_superseded)

        for topic in self.written:
            label = f"{topic} {self._timestamp_ms} ".encode()
            key, value = b"shared" if is_superseded else label, (label * VALUE_BYTES)[:VALUE_BYTES]
            client.produce(topic, value, key, partition=0, timestamp=self._timestamp_ms, on_delivery=note)
        assert client.flush(PATIENCE_S) == 0, "writes have stopped"
        assert not failures, failures

    def _required(self, topic):
        """Return the offsets that every replica must keep."""
        records = self.written[topic]
        last_shared = max((offset for offset, record in records.items() if record.is_superseded), default=None)
        return [
            offset
            for offset, record in records.items()
            if topic not in self.compacted or offset == last_shared or not (record.is_aborted or record.is_superseded)
        ]

    def consumer(self, **settings):
        settings |= {"group.id": "reader", "enable.auto.commit": False, "auto.offset.reset": "error"}
        settings |= {"fetch.error.backoff.ms": 20, "fetch.wait.max.ms": 20, "log_level": 0, **QUICK_RETRIES}
        return closing(Consumer({"bootstrap.servers": self.brokers.bootstrap, **settings}))

    def read(self, isolation="read_committed", start=OFFSET_BEGINNING):
        """Read each topic up to its last record or its first error. Return the offsets and values, and the errors."""
        served, failures = {topic: [] for topic in self.written}, {}
        unread, deadline_s = set(self.written), time.monotonic() + PATIENCE_S
        with self.consumer(**{"isolation.level": isolation}) as reader:
            reader.assign([TopicPartition(topic, 0, start) for topic in unread])
            while unread and time.monotonic() < deadline_s:
                message = reader.poll(0.1)
                if message is None or (topic := message.topic()) not in unread:
                    continue
                if message.error():
                    failures[topic] = message.error().name()
                else:
                    served[topic].append((message.offset(), message.value()))
                if message.error() or message.offset() >= max(self.written[topic]):
                    unread.remove(topic)
        return served, failures | dict.fromkeys(unread, "the last record did not arrive")

    def check_service(self):
        """Assert that each topic takes a write, and serves exactly its records by offset and by timestamp."""
        self.write()
        for isolation in ("read_committed", "read_uncommitted"):
            served, failures = self.read(isolation)
            for topic, records in served.items():
                visible = {
                    offset: record.value
                    for offset, record in self.written[topic].items()
                    if isolation == "read_uncommitted" or not record.is_aborted
                }
                expected = sorted(visible.keys() & {*self._required(topic), *dict(records)})
                if records != [(offset, visible[offset]) for offset in expected]:
                    wrong = [offset for offset, value in records if visible.get(offset) != value]
                    failures.setdefault(topic, f"served {list(dict(records))}, of which {wrong} are wrong")
            assert not failures, f"{isolation}: {failures}"
        self._check_timestamps()

    def _check_timestamps(self):
        failures, required = {}, {topic: self._required(topic) for topic in self.written}
        with self.consumer(**{"isolation.level": "read_uncommitted"}) as reader:
            for number in range(0, max(map(len, required.values())), 2):
                # The answer may be a marker, or a record that compaction has yet to remove.
                allowed = {
                    topic: range(offsets[number - 1] + 1 if number else offsets[0], offsets[number] + 1)
                    for topic, offsets in required.items()
                    if number < len(offsets)
                }
                asked = [TopicPartition(t, 0, self.written[t][each[-1]].timestamp_ms) for t, each in allowed.items()]
                for found in ask(partial(reader.offsets_for_times, asked, PATIENCE_S), also=DURING_REPAIR):
                    if found.error or found.offset not in allowed[found.topic]:
                        failures[found.topic] = f"{found.error or found.offset} instead of {allowed[found.topic]}"
        assert not failures, f"by timestamp: {failures}"

    def check_copies(self):
        """Wait until every replica is in sync, has all records, and has no damaged file."""
        pending = dict.fromkeys((topic, broker) for topic, ids in self.replicas.items() for broker in ids)

        def are_whole():
            for topic, broker in list(pending):
                pending[topic, broker] = self._flaw(topic, log_directory(self.brokers, broker, topic))
                if not pending[topic, broker]:
                    del pending[topic, broker]
            return not pending

        with suppress(AssertionError):  # the next line says more
            self.brokers.until(are_whole, within=f"{PATIENCE_S}s")
        assert not pending, pending
        self.brokers.in_sync(within=f"{PATIENCE_S}s")

    def _flaw(self, topic, directory):
        try:
            if damage := damage_in(directory):
                return damage
            missing = set(self._required(topic)).difference(stored_records(directory))
        except (OSError, errors.KafkaError) as error:  # the broker may be replacing files
            return repr(error)
        return f"it lacks {sorted(missing)}" if missing else ""


def elect(brokers, topics, election_type=ElectionType.PREFERRED):
    """Hold an election that names the partition of each topic."""
    admin = AdminClient({"bootstrap.servers": brokers.bootstrap, "log_level": 0})
    partitions = [TopicPartition(topic, 0) for topic in topics]
    results = ask(lambda: admin.elect_leaders(election_type, partitions).result(PATIENCE_S))
    assert {error.code() for error in results.values() if error} <= {KafkaError.ELECTION_NOT_NEEDED}
