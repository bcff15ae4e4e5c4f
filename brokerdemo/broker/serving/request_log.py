"""Logs every client request and its response as JSON lines. The log is off by default.

`certify`, `explore` and `watch()` base their verdicts on it. Each line is written in one system call before the
response is sent, so even a killed broker's log contains every response that a client received. If a fault withholds a
response, the request's effect is logged all the same. Produce and JoinGroup requests are also logged on arrival,
because their responses may come late or never. Fetches by followers are not logged, and neither is a fetch whose client
has disconnected while it waited, because nobody reads its records. `kafka/request_log_entry.py` has the format.

Kafka counterpart: kafka.request.logger.
"""

import hashlib
import json
import os
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from brokerdemo.broker.metadata.metadata_cache import MetadataCache
from brokerdemo.broker.settings.spelling import kafka_spelling
from brokerdemo.broker.storage.log_file import LogSlice
from brokerdemo.kafka import record_batch
from brokerdemo.kafka.api.configs import AlterConfigsRequest, IncrementalAlterConfigsRequest
from brokerdemo.kafka.api.fetch import FETCH, FetchRequest, FetchResponse
from brokerdemo.kafka.api.group_membership import (
    ConsumerGroupHeartbeatRequest,
    HeartbeatRequest,
    JoinGroupRequest,
    LeaveGroupRequest,
    SyncGroupRequest,
)
from brokerdemo.kafka.api.group_offsets import (
    OffsetCommitRequest,
    OffsetCommitResponse,
    OffsetFetchRequest,
    OffsetFetchResponse,
    TxnOffsetCommitRequest,
    TxnOffsetCommitResponse,
)
from brokerdemo.kafka.api.list_offsets import LATEST, ListOffsetsRequest
from brokerdemo.kafka.api.produce import PRODUCE, ProduceRequest
from brokerdemo.kafka.api.topics import CreateTopicsRequest
from brokerdemo.kafka.api.transactions import EndTxnRequest, InitProducerIdRequest
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from brokerdemo.kafka.frames import Chunk
from brokerdemo.kafka.record_batch import BatchHeader, Record
from brokerdemo.kafka.request_faults import Point
from brokerdemo.kafka.schema import NO_UUID
from brokerdemo.kafka.server_connection import Request

type Fields = dict[str, Any]
KEY_BYTES_LOGGED = 64


@dataclass(slots=True)
class _LoggedRequest(Request):
    """A request that logs its response just before the response is serialised."""

    log: Callable[..., None]

    def frame(self, response: Any) -> list[Chunk]:
        self.log(response)
        return Request.frame(self, response)


class RequestLog:
    """Appends one broker's requests to the file at `path`. Raises OSError if the file cannot be opened."""

    def __init__(self, path: str, broker_id: int, metadata: MetadataCache) -> None:
        self._fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600)
        self._broker_id = broker_id
        self._metadata = metadata

    def logged(
        self, request: Request, client: str, software: str = "", is_connected: Callable[[], bool] = lambda: True
    ) -> Request:
        """Wrap a request so that its response will be logged. `software` names the client's library."""
        if request.api is FETCH and request.body.replica.replica_id >= 0:
            return request
        asked_ns = time.monotonic_ns()
        fields = {**self._request_fields(request, client), "software": software}
        if request.api is PRODUCE:
            self._write({"t_ns": asked_ns, **fields, "acks": request.body.acks, "batches": _batches(request.body)})
        elif isinstance(request.body, JoinGroupRequest):
            self._write({"t_ns": asked_ns, **fields, "session_timeout_ms": request.body.session_timeout_ms})

        def log(response: Any, **more: object) -> None:
            if request.api is FETCH and not is_connected():
                return
            answered = _response_fields(self._broker_id, self._metadata, request.body, response) | more
            if error := getattr(response, "error_code", 0):
                answered["error"] = int(error)
            self._write({"t_ns": time.monotonic_ns(), "asked_ns": asked_ns, **fields, **answered})

        return _LoggedRequest(
            request.api, request.version, request.correlation_id, request.client_id, request.body, log
        )

    def withheld(self, request: Request, response: Any) -> None:
        """Log the effect of a request whose response is dropped, replaced or delayed by a fault."""
        if isinstance(request, _LoggedRequest):
            request.log(response, withheld=True)

    def struck(self, request: Request, client: str, point: Point) -> None:
        """Log that an injected request fault has been triggered by this request."""
        self._write({"t_ns": time.monotonic_ns(), **self._request_fields(request, client), "struck": str(point)})

    def repeated_nonce(self, request: Request, client: str, software: str) -> None:
        """Log that a client has authenticated with a repeated SCRAM nonce. Other authentications are not logged."""
        now_ns, fields = time.monotonic_ns(), self._request_fields(request, client)
        self._write({"t_ns": now_ns, "asked_ns": now_ns, **fields, "software": software, "repeats_nonce": True})

    def _request_fields(self, request: Request, client: str) -> Fields:
        fields = {
            "broker": self._broker_id,
            "client": client,
            "client_id": request.client_id,
            "api": request.api.name,
            "version": request.version,
            "correlation_id": request.correlation_id,
        }
        # EndTxn's `committed` flag is logged as `commits`, because `committed` lists the offsets of a commit.
        names = {"group_id": "group", "transactional_id": "transactional_id", "committed": "commits"}
        values = {key: getattr(request.body, name, None) for name, key in names.items()}
        return fields | {key: value for key, value in values.items() if value not in (None, "")}

    def _write(self, line: Fields) -> None:
        os.write(self._fd, json.dumps(line, separators=(",", ":")).encode() + b"\n")


def _batches(body: ProduceRequest) -> list[Fields]:
    """Describe the batches of a produce request."""
    batches = []
    for topic in body.topic_data:
        for data in topic.partition_data:
            with suppress(KafkaError):  # the response reports the corrupt batch
                batches += [
                    {"topic": topic.name, "partition": data.index, **_batch(header, list(record_batch.records(batch)))}
                    for header, batch in record_batch.batches(data.records or b"")
                ]
    return batches


def _batch(header: BatchHeader, records: list[Record]) -> Fields:
    """Describe a batch and its records with the fields of `request_log_entry.Batch`."""
    contents = [content_hash(record) for record in records]
    return {
        "crc": header.crc,
        "attributes": header.attributes,
        "records": header.record_count,
        "first_timestamp_ms": header.base_timestamp_ms,
        "max_timestamp_ms": header.max_timestamp_ms,
        "producer_id": header.producer_id,
        "producer_epoch": header.producer_epoch,
        "sequence": header.base_sequence,
        "transactional": header.is_transactional,
        "ids": [_hash((content, r.timestamp_ms, r.headers)) for content, r in zip(contents, records, strict=True)],
        "contents": contents,
        "keys": [None if r.key is None else r.key[:KEY_BYTES_LOGGED].decode("latin-1") for r in records],
    }


def content_hash(record: Record) -> int:
    return _hash((record.key, record.value))


def _hash(content: object) -> int:
    return int.from_bytes(hashlib.blake2b(repr(content).encode(), digest_size=6).digest())


def _response_fields(broker_id: int, metadata: MetadataCache, body: Any, response: Any) -> Fields:
    """Return the log fields of a response: its records, offsets, group membership and transaction state."""
    match body:
        case ProduceRequest():
            produced = [
                {"topic": t.name, "partition": p.index, "error": int(p.error_code), "offset": p.base_offset}
                for t in response.responses
                for p in t.partition_responses
            ]
            return {"produced": produced}
        case FetchRequest():
            return {"fetched": _fetched(broker_id, metadata, body, response)}
        case ListOffsetsRequest():
            asked = [(topic.name, p) for topic in body.topics for p in topic.partitions]
            return {"latest": [(name, p.partition_index) for name, p in asked if p.timestamp == LATEST]}
        case OffsetCommitRequest() | TxnOffsetCommitRequest():
            fields: Fields = {"member": body.member_id, "committed": _committed(body, response)}
            if isinstance(body, TxnOffsetCommitRequest):
                fields["producer"] = (body.producer_id, body.producer_epoch)
            return fields
        case OffsetFetchRequest():
            return _positions(body, response)
        case InitProducerIdRequest():
            return {"transaction_timeout_ms": body.transaction_timeout_ms}
        case EndTxnRequest():
            return {"producer": (body.producer_id, body.producer_epoch)}
        case CreateTopicsRequest():
            return _misspelled(body.topics)
        case AlterConfigsRequest() | IncrementalAlterConfigsRequest():
            return _misspelled(body.resources)
    return _membership(body, response)


def _misspelled(resources: list[Any]) -> Fields:
    """Describe the settings whose values Apache Kafka would reject, because of the way they are written."""
    configs = [
        (config.name, config.value) for resource in resources for config in resource.configs if config.value is not None
    ]
    misspelled = [(name, text, spelling) for name, text in configs if (spelling := kafka_spelling(name, text))]
    return {"misspelled": misspelled} if misspelled else {}


def _membership(body: Any, response: Any) -> Fields:
    """Describe a request of either group protocol. `step` is join, revoked, assigned, heartbeat or leave."""
    match body:
        case JoinGroupRequest():
            settings = {"instance": body.group_instance_id, "session_timeout_ms": body.session_timeout_ms}
            return {"step": "join", "member": response.member_id or body.member_id, **settings}
        case SyncGroupRequest():
            return {"step": "assigned", "member": body.member_id}
        case HeartbeatRequest():
            return {"step": "heartbeat", "member": body.member_id}
        case LeaveGroupRequest():
            return {"step": "leave", "member": body.members[0].member_id if body.members else body.member_id}
        case ConsumerGroupHeartbeatRequest():
            step = "heartbeat" if body.topic_partitions is None else "revoked"
            if body.member_epoch <= 0:
                step = "leave" if body.member_epoch else "join"
            elif response.assignment is not None and response.assignment.topic_partitions:
                step = "assigned"
            return {"step": step, "member": response.member_id or body.member_id, "instance": body.instance_id}
    return {}


def _positions(body: OffsetFetchRequest, response: OffsetFetchResponse) -> Fields:
    """List the committed offsets in a response (-1 for none), and the groups that an open transaction has locked."""
    groups = [(group.group_id, group.topics) for group in response.groups] or [(body.group_id, response.topics)]
    results = [(group, topic.name, p) for group, topics in groups for topic in topics for p in topic.partitions]
    positions = [
        {"group": group, "topic": topic, "partition": p.partition_index, "offset": p.committed_offset}
        for group, topic, p in results
        if not p.error_code
    ]
    locked = sorted({group for group, _, p in results if p.error_code == ErrorCode.UNSTABLE_OFFSET_COMMIT})
    return {"positions": positions, "locked_groups": locked}


def _fetched(broker_id: int, metadata: MetadataCache, body: FetchRequest, response: FetchResponse) -> list[Fields]:
    """List each partition's fetch offset, the offset after the returned records, and any transaction markers."""
    offsets = {
        (topic.topic, topic.topic_id, asked.partition): asked.fetch_offset
        for topic in body.topics
        for asked in topic.partitions
    }
    results = []
    for topic in response.responses:
        name = topic.topic if topic.topic_id == NO_UUID else metadata.names.get(topic.topic_id, "")
        for data in topic.partitions:
            offset = offsets[topic.topic, topic.topic_id, data.partition_index]
            result = {"topic": name, "partition": data.partition_index, "error": int(data.error_code), "offset": offset}
            records: Any = data.records.read_bytes() if isinstance(data.records, LogSlice) else data.records
            headers: list[record_batch.BatchHeader] = []
            with suppress(record_batch.CorruptBatchError):  # with `--like-kafka`, a consumer gets damaged batches
                headers.extend(header for header, _ in record_batch.batches(records or b""))
            if headers:
                result |= {
                    "next_offset": headers[-1].last_offset + 1,
                    "first_timestamp_ms": headers[0].base_timestamp_ms,
                }
            if markers := [header.base_offset for header in headers if header.is_control]:
                result["markers"] = markers
            if data.preferred_read_replica >= 0:
                result["read_replica"] = data.preferred_read_replica
            if body.rack_id and data.error_code in (ErrorCode.NONE, ErrorCode.OFFSET_OUT_OF_RANGE):
                partition = metadata.partition(name, data.partition_index)
                if partition is not None and partition.leader != broker_id:
                    result["is_from_follower"] = True
            results.append(result)
    return results


def _committed(
    body: OffsetCommitRequest | TxnOffsetCommitRequest, response: OffsetCommitResponse | TxnOffsetCommitResponse
) -> list[Fields]:
    errors = {(t.name, p.partition_index): int(p.error_code) for t in response.topics for p in t.partitions}
    return [
        {
            "topic": topic.name,
            "partition": asked.partition_index,
            "error": errors[topic.name, asked.partition_index],
            "offset": asked.committed_offset,
        }
        for topic in body.topics
        for asked in topic.partitions
    ]
