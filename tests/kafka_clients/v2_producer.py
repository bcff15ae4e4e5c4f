"""A minimal producer for version 2 of the transaction protocol, which no stock Python client has."""

import socket
import time
from collections import Counter
from contextlib import suppress

from brokerdemo.kafka import record_batch
from brokerdemo.kafka.api import API_VERSIONS, ApiVersionsRequest, group_offsets, produce, transactions
from brokerdemo.kafka.api.group_membership import FIND_COORDINATOR, GROUP, TRANSACTION, FindCoordinatorRequest
from brokerdemo.kafka.api.metadata import METADATA, MetadataRequest, MetadataRequestTopic
from brokerdemo.kafka.client.client_config import parse_bootstrap
from brokerdemo.kafka.client_connection import ClientConnection
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.transaction_versions import V2_SINCE
from tests.simulation.clients.client import error_of

PATIENCE_S = 60
BACKOFF_S = 0.05


def exchange(address, api, body):
    """Send one request on a new connection, and return its response."""
    protocol = ClientConnection("v2")
    with socket.create_connection(address, PATIENCE_S) as connection:
        connection.sendall(protocol.request(api, body, V2_SINCE.get(api.name)))
        while data := connection.recv(65536):
            for response in protocol.receive(data):
                return response
    raise ConnectionError


def transaction_versions(bootstrap):
    """Return the levels of `transaction.version` that the brokers report."""
    responses = [exchange(address, API_VERSIONS, ApiVersionsRequest()) for address in parse_bootstrap(bootstrap)]
    features = [feature for response in responses for feature in response.finalized_features]
    return {feature.max_version_level for feature in features if feature.name == "transaction.version"}


class V2Producer:
    """A transactional producer. Its methods retry like a stock client, and return the name of the final error.

    Attributes:
        epoch: The current producer epoch.
        retried: The names of the errors after which it has sent a request again.
    """

    def __init__(self, bootstrap, transactional_id):
        self.retried = []
        self._bootstrap, self._transactional_id = parse_bootstrap(bootstrap)[0], transactional_id
        request = transactions.InitProducerIdRequest(transactional_id=transactional_id, transaction_timeout_ms=600_000)
        self._continue_as(self._call(self._coordinator, transactions.INIT_PRODUCER_ID, request))

    def send(self, topic, value, partition=0):
        batch = record_batch.build(
            [record_batch.Record(value, None, int(time.time() * 1000))],
            producer_id=self._producer_id,
            producer_epoch=self.epoch,
            base_sequence=self._sequences[topic, partition],
            is_transactional=True,
        )
        self._sequences[topic, partition] += 1
        data = produce.PartitionProduceData(index=partition, records=batch)
        request = produce.ProduceRequest(
            transactional_id=self._transactional_id,
            acks=produce.ACKS_ALL,
            timeout_ms=PATIENCE_S * 1000,
            topic_data=[produce.TopicProduceData(name=topic, partition_data=[data])],
        )
        return error_of(self._call(lambda: self._leader(topic, partition), produce.PRODUCE, request)).name

    def send_offset(self, group, topic, offset):
        partition = group_offsets.TxnOffsetCommitRequestPartition(
            partition_index=0, committed_offset=offset, committed_metadata=None
        )
        topics = [group_offsets.TxnOffsetCommitRequestTopic(name=topic, partitions=[partition])]
        request = group_offsets.TxnOffsetCommitRequest(**self._identity, group_id=group, topics=topics)
        return error_of(self._call(lambda: self._coordinator(group), group_offsets.TXN_OFFSET_COMMIT, request)).name

    def end(self, *, commits):
        request = transactions.EndTxnRequest(**self._identity, committed=commits)
        response = self._call(self._coordinator, transactions.END_TXN, request)
        if not response.error_code:
            self._continue_as(response)
        return error_of(response).name

    @property
    def _identity(self):
        producer = {"producer_id": self._producer_id, "producer_epoch": self.epoch}
        return {"transactional_id": self._transactional_id, **producer}

    def _continue_as(self, response):
        self._producer_id, self.epoch, self._sequences = response.producer_id, response.producer_epoch, Counter()

    def _coordinator(self, group=None):
        key, key_type = (group, GROUP) if group else (self._transactional_id, TRANSACTION)
        request = FindCoordinatorRequest(key_type=key_type, coordinator_keys=[key])
        (coordinator,) = self._call(lambda: self._bootstrap, FIND_COORDINATOR, request).coordinators
        return coordinator.host, coordinator.port

    def _leader(self, topic, partition):
        request = MetadataRequest(topics=[MetadataRequestTopic(name=topic)])
        metadata = self._call(lambda: self._bootstrap, METADATA, request)
        (leader,) = (p.leader_id for p in metadata.topics[0].partitions if p.partition_index == partition)
        return next(((b.host, b.port) for b in metadata.brokers if b.node_id == leader), self._bootstrap)

    def _call(self, route, api, body):
        deadline_s = time.monotonic() + PATIENCE_S
        while time.monotonic() < deadline_s:
            with suppress(ConnectionError):
                response = exchange(route(), api, body)
                error = error_of(response)
                if not error.retriable and error is not ErrorCode.CONCURRENT_TRANSACTIONS:
                    return response
                self.retried.append(error.name)
            time.sleep(BACKOFF_S)
        raise TimeoutError(f"{api.name}: {self.retried[-1:]}")
