"""Sends each request that a Kafka client or admin client has, about one topic or group, and times it.

Left out are authentication, the requests that only brokers send, and those for features that our brokers lack.
"""

import socket
import time
import typing
import uuid
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from typing import Any

from brokerdemo.broker.serving import listener  # noqa: F401 - registers the handlers
from brokerdemo.broker.serving.connection import HANDLERS
from brokerdemo.kafka import record_batch
from brokerdemo.kafka.api import API_VERSIONS
from brokerdemo.kafka.api.configs import ConfigResource
from brokerdemo.kafka.api.group_membership import GROUP, TRANSACTION, encode_assignment, encode_subscription
from brokerdemo.kafka.client_connection import ClientConnection
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.schema import REQUIRED

APIS = {api.name: api for api in (API_VERSIONS, *HANDLERS)}
NAME = "measured"
"""The topic, the group and the transactional id that the requests are about."""
REPLICAS = [1, 2, 3]
LEADER = REPLICAS[0]
PARTITIONS = 3
TIMEOUT_MS = 60_000
RETRY_S = 0.01
READ_ONLY = ("ApiVersions", "Metadata", "Describe", "List", "Find", "Fetch", "OffsetF", "Heartbeat", "ConsumerGroupD")
"""The prefixes of the requests that change nothing."""
SUCCESS = {ErrorCode.NONE, ErrorCode.MEMBER_ID_REQUIRED, ErrorCode.ELECTION_NOT_NEEDED}


def build(annotation: Any, value: Any) -> Any:
    """Convert nested dicts to messages. A dict may stand for a list of one, and a missing field is empty or zero."""
    if hasattr(annotation, "__fields__"):
        fields = annotation.__fields__
        required = {name: REQUIRED for name, field in fields.items() if field.default is REQUIRED}
        timeouts = {name: TIMEOUT_MS for name in required if name.endswith("timeout_ms")}
        return annotation(**{name: build(fields[name].type, v) for name, v in (required | timeouts | value).items()})
    if value is None:
        return None
    arguments = typing.get_args(annotation)
    if typing.get_origin(annotation) is list:
        items = [] if value is REQUIRED else [value] if isinstance(value, dict) else value
        return [build(arguments[0], item) for item in items]
    if arguments:  # nullable, or annotated with its width
        return build(arguments[0], value)
    return annotation() if value is REQUIRED else value


def error_codes(value: Any) -> Iterator[int]:
    """Yield all error codes in a response."""
    for item in value if isinstance(value, list) else [value]:
        for name in getattr(item, "__fields__", ()):
            yield from [getattr(item, name)] if name.endswith("error_code") else error_codes(getattr(item, name))


class Client:
    """A blocking client of three brokers. `times_ms` has the duration of each successful request, by API."""

    def __init__(self, bootstrap: str, stack: ExitStack, internal_topics: Sequence[str] = ()) -> None:
        """Connect, and create the measured topic. `LEADER` becomes the coordinator for the `internal_topics`."""
        self.bootstrap = bootstrap
        self.times_ms: dict[str, list[float]] = defaultdict(list)
        self.frames: dict[str, bytes] = {}
        """The latest request of each kind."""
        self.repeats = 0
        """How often each request that changes nothing is repeated. A JVM needs thousands to reach its full speed."""
        addresses = zip(REPLICAS, (address.split(":") for address in bootstrap.split(",")), strict=True)
        self._sockets = {
            broker: stack.enter_context(socket.create_connection((host, int(port))))
            for broker, (host, port) in addresses
        }
        self._protocol = ClientConnection("bench")
        for name in internal_topics:
            self.create(name)
        self._topic_id = self.create(NAME)
        self.commit(NAME, [NAME])

    def send(self, api_name: str, broker: int = LEADER, variant: str = "", /, **fields: Any) -> Any:
        """Send a request until it succeeds, and return the response. The time excludes encoding and decoding."""
        api, deadline_s = APIS[api_name], time.monotonic() + TIMEOUT_MS / 1000
        while True:
            frame = self._protocol.request(api, build(api.request, fields))
            data, took_ms = self._exchange(broker, frame)
            (response,) = self._protocol.receive(data)
            if SUCCESS.issuperset(error_codes(response)):
                break
            if time.monotonic() > deadline_s:
                raise RuntimeError(f"{api_name} keeps failing: {response}")
            time.sleep(RETRY_S)
        repeats = [self._exchange(broker, frame) for _ in range(self.repeats if api_name.startswith(READ_ONLY) else 0)]
        kind = f"{api_name} {variant}".strip()
        self.times_ms[kind] += [took_ms, *(ms for _, ms in repeats)]
        self.frames[kind] = frame
        return response

    def _exchange(self, broker: int, frame: bytes) -> tuple[bytes, float]:
        """Send a request, and return the response's frame and the duration in milliseconds."""
        link, began_s = self._sockets[broker], time.perf_counter()
        link.sendall(frame)
        size = link.recv(4, socket.MSG_WAITALL)
        return size + link.recv(int.from_bytes(size), socket.MSG_WAITALL), (time.perf_counter() - began_s) * 1000

    def coordinator(self, key: str, key_type: int = GROUP) -> int:
        return self.send("FindCoordinator", key_type=key_type, coordinator_keys=[key]).coordinators[0].node_id

    def create(self, name: str) -> bytes:
        """Create a topic with one partition, which `LEADER` leads, and return its id."""
        topic = {"name": name, "num_partitions": -1, "replication_factor": -1, "assignments": {"broker_ids": REPLICAS}}
        return self.send("CreateTopics", topics=topic).topics[0].topic_id

    def commit(self, group: str, topics: Sequence[str], partitions: int = 1) -> None:
        offsets = [{"partition_index": number} for number in range(partitions)]
        committed = [{"name": topic, "partitions": offsets} for topic in topics]
        self.send("OffsetCommit", self.coordinator(group), group_id=group, topics=committed)

    def fill(self, count: int) -> None:
        """Add topics, each with a group of its own. The measured group gets offsets for all of them."""
        names = [f"other-{number}" for number in range(count)]
        for name in names:
            self.send("CreateTopics", topics={"name": name, "num_partitions": PARTITIONS, "replication_factor": 3})
            self.commit(name, [name], PARTITIONS)
        self.commit(NAME, names, PARTITIONS)

    def describe_cluster(self) -> None:
        self.send("ApiVersions", client_software_name="bench", client_software_version="1")
        self.send("Metadata", topics={"name": NAME})
        self.send("DescribeCluster")
        self.send("DescribeTopicPartitions", topics={"name": NAME})
        for kind, name in (ConfigResource.TOPIC, NAME), (ConfigResource.BROKER, str(LEADER)):
            resource = {"resource_type": kind, "resource_name": name, "configuration_keys": None}
            self.send("DescribeConfigs", LEADER, f"({kind.name.lower()})", resources=resource)
        directory = self.send("DescribeLogDirs", topics={"topic": NAME, "partitions": [0]}).results[0].log_dir
        self.send("AlterReplicaLogDirs", dirs={"path": directory, "topics": {"name": NAME, "partitions": [0]}})
        self.send("DescribeProducers", topics={"name": NAME, "partition_indexes": [0]})
        self.send("ListPartitionReassignments", topics={"name": NAME, "partition_indexes": [0]})
        self.send("ElectLeaders", topic_partitions={"topic": NAME, "partitions": [0]})
        unchanged = {"name": NAME, "partitions": {"replicas": REPLICAS}}
        self.send("AlterPartitionReassignments", topics=unchanged)
        feature = {"feature": "transaction.version", "max_version_level": 2}
        self.send("UpdateFeatures", feature_updates=feature, validate_only=True)

    def look_up(self) -> None:
        """Send the requests that need current metadata, each right after a change and then without one."""
        topic = {"resource_type": ConfigResource.TOPIC, "resource_name": NAME}
        described = {"resources": {**topic, "configuration_keys": None}}
        group = {"groups": {"group_id": NAME, "topics": {"name": NAME, "partition_indexes": [0]}}}
        lookups = ("DescribeConfigs", LEADER, "(topic)", described), ("OffsetFetch", self.coordinator(NAME), "", group)
        for api_name, broker, variant, fields in lookups:
            self.send(api_name, broker, variant, **fields)
            setting = {"name": "retention.ms", "value": str(time.time_ns() // 1000)}
            self.send("IncrementalAlterConfigs", LEADER, "(again)", resources={**topic, "configs": setting})
            time.sleep(RETRY_S)  # so that the brokers are done with the change
            kind = f"{api_name} {variant}".strip()
            self.times_ms[f"{kind} after a change"].append(self._exchange(broker, self.frames[kind])[1])

    def write_and_read(self) -> int:
        """Write a record and read it. Return its offset."""
        batch = record_batch.build([record_batch.Record(bytes(100), timestamp_ms=int(time.time() * 1000))])
        written = self.send("Produce", acks=-1, topic_data={"name": NAME, "partition_data": {"records": batch}})
        offset = written.responses[0].partition_responses[0].base_offset
        position = {"fetch_offset": offset, "partition_max_bytes": 1000}
        self.send("Fetch", topics={"topic_id": self._topic_id, "partitions": position})
        self.send("ListOffsets", topics={"name": NAME, "partitions": {"timestamp": -1}})
        self.send("OffsetForLeaderEpoch", topics={"topic": NAME, "partitions": {}})
        return offset

    def use_classic_group(self) -> None:
        broker = self.coordinator(NAME)
        protocol = {"name": "range", "metadata": encode_subscription([NAME])}
        join = {
            "group_id": NAME,
            "rebalance_timeout_ms": TIMEOUT_MS,
            "protocol_type": "consumer",
            "protocols": protocol,
        }
        member = {"member_id": self.send("JoinGroup", broker, "(for an id)", **join).member_id}
        generation = self.send("JoinGroup", broker, **join, **member).generation_id
        sender = {"group_id": NAME, "generation_id": generation, **member}
        assignment = {"assignment": encode_assignment({NAME: [0]}), **member}
        self.send(
            "SyncGroup", broker, **sender, protocol_type="consumer", protocol_name="range", assignments=assignment
        )
        self.send("Heartbeat", broker, **sender)
        self.send("OffsetFetch", broker, groups={"group_id": NAME, "topics": {"name": NAME, "partition_indexes": [0]}})
        self.send("DescribeGroups", broker, groups=[NAME])
        self.send("ListGroups", broker, states_filter=["Stable"])
        self.send("LeaveGroup", broker, group_id=NAME, members=member)
        self.send("OffsetDelete", broker, group_id=NAME, topics={"name": NAME, "partitions": {}})
        self.commit(NAME, [NAME])

    def use_consumer_group(self) -> None:
        group = str(uuid.uuid4())
        broker, member = self.coordinator(group), {"group_id": group, "member_id": group}
        join = {"rebalance_timeout_ms": TIMEOUT_MS, "subscribed_topic_names": [NAME], "topic_partitions": []}
        epoch = self.send("ConsumerGroupHeartbeat", broker, "(join)", **member, **join).member_epoch
        self.send("ConsumerGroupHeartbeat", broker, **member, member_epoch=epoch)
        self.send("ConsumerGroupDescribe", broker, group_ids=[group])
        self.send("ConsumerGroupHeartbeat", broker, "(leave)", **member, member_epoch=-1)
        self.send("DeleteGroups", broker, groups_names=[group])

    def transact(self) -> None:
        broker = self.coordinator(NAME, TRANSACTION)
        self.send("InitProducerId", broker, "(idempotent)", transactional_id=None)
        given = self.send("InitProducerId", broker, transactional_id=NAME)
        sender = {"transactional_id": NAME, "producer_id": given.producer_id, "producer_epoch": given.producer_epoch}
        self.send("AddPartitionsToTxn", broker, **sender, topics={"name": NAME, "partitions": [0]})
        self.send("AddOffsetsToTxn", broker, **sender, group_id=NAME)
        offsets = {"name": NAME, "partitions": {}}
        self.send("TxnOffsetCommit", self.coordinator(NAME), **sender, group_id=NAME, topics=offsets)
        self.send("DescribeTransactions", broker, transactional_ids=[NAME])
        self.send("ListTransactions", broker)
        self.send("EndTxn", broker, **sender, committed=True)

    def administer_topic(self) -> None:
        name = str(uuid.uuid4())
        self.send("CreateTopics", topics={"name": name, "num_partitions": 1, "replication_factor": 3})
        self.send("CreatePartitions", topics={"name": name, "count": 2, "assignments": None})
        for api_name, value in ("AlterConfigs", "1000000"), ("IncrementalAlterConfigs", "2000000"):
            setting = {"name": "retention.ms", "value": value}
            resource = {"resource_type": ConfigResource.TOPIC, "resource_name": name, "configs": setting}
            self.send(api_name, resources=resource)
        self.send("DeleteTopics", topics={"name": name})

    def delete_records(self) -> None:
        self.send("DeleteRecords", topics={"name": NAME, "partitions": {"offset": self.write_and_read()}})
