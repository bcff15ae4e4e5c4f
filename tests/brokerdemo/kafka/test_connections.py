"""The client and server sides of a connection: each reads what the other writes, and rejects protocol violations."""

import importlib
import struct
from contextlib import suppress
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from brokerdemo.kafka.api import API_VERSIONS, Api, ApiVersionsRequest, ApiVersionsResponse
from brokerdemo.kafka.api.fetch import FETCH, FetchableTopicResponse, FetchRequest, FetchResponse, PartitionData
from brokerdemo.kafka.api.metadata import METADATA, MetadataRequest, MetadataResponse
from brokerdemo.kafka.api.produce import PRODUCE, PartitionProduceData, ProduceRequest, TopicProduceData
from brokerdemo.kafka.client_connection import ClientConnection
from brokerdemo.kafka.errors import ErrorCode, ProtocolError
from brokerdemo.kafka.frames import FrameBuffer
from brokerdemo.kafka.server_connection import Answer, Event, Features, Request, ServedApis, ServerConnection, Violation
from tests.brokerdemo.histories import examples

SERVED = ServedApis([PRODUCE, FETCH, METADATA])
ALL_TOPICS = MetadataRequest(topics=None)
FETCH_REQUEST = FetchRequest(max_wait_ms=500, min_bytes=1, topics=[])
PRODUCE_REQUEST = ProduceRequest(acks=-1, timeout_ms=1000, topic_data=[])


def receive(server: ServerConnection, data: bytes) -> list[Event]:
    return server.events(server.frames.receive(data))


def answer(event: Event) -> bytes:
    assert isinstance(event, Answer)
    (frame,) = event.frame
    assert isinstance(frame, bytes)
    return frame


@pytest.mark.parametrize("step", [1, 3, 7, 1000])
def test_requests_arrive_however_their_bytes_are_cut(step: int) -> None:
    client, server = ClientConnection("test"), ServerConnection(SERVED)
    sent = client.request(METADATA, ALL_TOPICS) + client.request(FETCH, FETCH_REQUEST)
    events = [event for at in range(0, len(sent), step) for event in receive(server, sent[at : at + step])]
    assert events == [Request(METADATA, 12, 1, "test", ALL_TOPICS), Request(FETCH, 16, 2, "test", FETCH_REQUEST)]


def test_a_response_finds_its_request() -> None:
    client, server = ClientConnection("test"), ServerConnection(SERVED)
    (first, second) = receive(server, client.request(METADATA, ALL_TOPICS, 1) + client.request(METADATA, ALL_TOPICS))
    assert isinstance(first, Request)
    assert isinstance(second, Request)
    response = MetadataResponse(brokers=[], topics=[])
    frames = b"".join(bytes(chunk) for request in (first, second) for chunk in request.frame(response))
    assert client.receive(frames) == [response, response]


def test_produce_without_acknowledgement_awaits_no_response() -> None:
    client, server = ClientConnection("test"), ServerConnection(SERVED)
    client.request(PRODUCE, PRODUCE_REQUEST, answered=False)
    (event,) = receive(server, client.request(METADATA, ALL_TOPICS))
    assert isinstance(event, Request)
    response = MetadataResponse(brokers=[], topics=[])
    assert client.receive(b"".join(event.frame(response))) == [response]


@pytest.mark.parametrize(
    ("api", "version", "request_name", "response"),
    [
        (METADATA, 8, "MetadataRequest", MetadataResponse(brokers=[], topics=[])),
        (METADATA, 9, "MetadataRequest", MetadataResponse(brokers=[], topics=[])),
        (API_VERSIONS, 0, "ApiVersionsRequest", None),
        (API_VERSIONS, 3, "ApiVersionsRequest", None),
    ],
)
def test_headers_match_kafka_python(api: Api[Any, Any], version: int, request_name: str, response: Any) -> None:
    """We can read kafka-python's frames, including their headers, and it can read ours."""
    theirs = importlib.import_module("kafka.protocol.metadata")
    request = getattr(theirs, request_name)(version=version)
    request.with_header(correlation_id=5, client_id="theirs")
    (event,) = receive(ServerConnection(SERVED), bytes(request.encode(header=True, framed=True)))
    if isinstance(event, Request):
        assert (event.api, event.version, event.correlation_id, event.client_id) == (api, version, 5, "theirs")
        frame = b"".join(event.frame(response))
    else:
        frame = answer(event)
    reply_type = getattr(theirs, request_name.replace("Request", "Response"))
    reply = reply_type.decode(frame, version=version, header=True, framed=True)
    assert reply.header.correlation_id == 5


class LogSlice:
    def __len__(self) -> int:
        return 1000


def test_a_log_slice_stays_between_the_bytes_of_a_fetch_response() -> None:
    client, server = ClientConnection("test"), ServerConnection(SERVED)
    (event,) = receive(server, client.request(FETCH, FETCH_REQUEST))
    assert isinstance(event, Request)
    slices = [LogSlice(), LogSlice()]
    parts = [PartitionData(partition_index=i, high_watermark=10, records=each) for i, each in enumerate(slices)]
    parts.append(PartitionData(partition_index=2, high_watermark=10, records=memoryview(b"in memory")))
    frame = event.frame(FetchResponse(responses=[FetchableTopicResponse(topic_id=b"t" * 16, partitions=parts)]))
    assert [chunk for chunk in frame if not isinstance(chunk, bytes)] == slices
    sent = b"".join(chunk if isinstance(chunk, bytes) else b"x" * len(chunk) for chunk in frame)
    (response,) = client.receive(sent)
    assert [partition.records for partition in response.responses[0].partitions] == [
        b"x" * 1000,
        b"x" * 1000,
        b"in memory",
    ]


def test_api_versions_names_what_has_a_handler() -> None:
    client, server = ClientConnection("test"), ServerConnection(SERVED)
    request = ApiVersionsRequest(client_software_name="test", client_software_version="1")
    (event,) = receive(server, client.request(API_VERSIONS, request))
    (response,) = client.receive(answer(event))
    assert [(each.api_key, each.min_version, each.max_version) for each in response.api_keys] == [
        (0, 0, 12),
        (1, 0, 16),
        (3, 0, 13),
        (18, 0, 3),
    ]


def test_a_newer_api_versions_is_answered_in_version_0() -> None:
    (event,) = receive(ServerConnection(SERVED), struct.pack(">ihhihx", 11, 18, 99, 7, -1))
    frame = answer(event)
    assert struct.unpack_from(">ii", frame) == (len(frame) - 4, 7)
    response = API_VERSIONS.read_response(0, memoryview(frame), 8)
    assert response == ApiVersionsResponse(
        error_code=ErrorCode.UNSUPPORTED_VERSION, api_keys=SERVED.versions(Features())
    )


@pytest.mark.parametrize(
    ("sent", "reason"),
    [
        (struct.pack(">ihhih", 10, 99, 0, 7, -1), "API key 99"),
        (struct.pack(">ihhih", 10, 0, 13, 7, -1), "Produce version 13; this broker has Produce 0 to 12"),
        (struct.pack(">ihhih", 10, 3, 14, 7, -1), "Metadata version 14"),
        (struct.pack(">ihhih", 10, 0, 3, 7, -1), "ProduceRequest version 3 is cut short"),
        (struct.pack(">ihh", 4, 3, 1), "too short for a request header"),
        (struct.pack(">i", -1), "size of -1 bytes"),
        (struct.pack(">i", 100 * 1024 * 1024 + 1), "the largest allowed is 104857600"),
        (b"GET / HTTP/1.1\r\n", "HTTP"),
        (b"\x16\x03\x01\x02\x00\x01", "TLS"),
    ],
)
def test_violations_end_the_connection(sent: bytes, reason: str) -> None:
    server = ServerConnection(SERVED)
    before = ClientConnection("test").request(METADATA, ALL_TOPICS)
    request, violation = receive(server, before + sent)
    assert isinstance(request, Request)
    assert isinstance(violation, Violation)
    assert reason in violation.reason
    assert receive(server, before) == []


@examples(100)
@given(noise=st.lists(st.binary(max_size=30), max_size=5), framed=st.booleans())
def test_any_bytes_end_in_a_violation_or_an_event(noise: list[bytes], framed: bool) -> None:
    """Whatever bytes it receives, neither side raises anything but `ProtocolError`."""
    server, client = ServerConnection(SERVED), ClientConnection("test")
    for _ in noise:
        client.request(METADATA, ALL_TOPICS)
    for data in noise:
        sent = struct.pack(">i", len(data)) + data if framed else data
        receive(server, sent)
        receive(server, struct.pack(">ihhih", len(data) + 10, 1, 12, 7, -1) + data)
        with suppress(ProtocolError):
            client.receive(sent)
        with suppress(ProtocolError):
            client.receive(struct.pack(">ii", len(data) + 4, 1) + data)


def test_a_size_alone_takes_little_memory() -> None:
    server = ServerConnection(SERVED)
    receive(server, struct.pack(">i", 100 * 1024 * 1024) + b"x" * 70_000)
    assert len(server.frames.space()) <= 1024 * 1024


def test_a_large_frame_arrives_in_one_piece() -> None:
    records = memoryview(bytes(range(256)) * 20_000)
    part = PartitionProduceData(index=0, records=records)
    request = ProduceRequest(acks=1, timeout_ms=1, topic_data=[TopicProduceData(name="t", partition_data=[part])])
    client, server = ClientConnection("test"), ServerConnection(SERVED)
    sent = memoryview(client.request(PRODUCE, request) * 2)
    events: list[Event] = []
    while sent:
        space = server.frames.space()
        count = min(len(space), len(sent), 100_000)
        space[:count], sent = sent[:count], sent[count:]
        events += server.events(server.frames.received(count))
    assert [event.body for event in events if isinstance(event, Request)] == [request, request]


def test_the_buffer_is_reused_when_no_frame_refers_to_it() -> None:
    frames = FrameBuffer()
    kept, memory = [], []
    for number in range(8):
        (frame,) = frames.receive(struct.pack(">i", 500_000) + bytes([number]) * 500_000)
        memory.append(frame.obj)  # not its address: Python may move what is in it
        if number in (3, 4):
            kept.append(frame)
        del frame
    places = [id(buffer) for buffer in memory]
    assert places[1:4] == [places[1]] * 3
    assert len(set(places[3:6])) == 3
    assert places[5:] == [places[5]] * 3
    assert [set(frame) for frame in kept] == [{3}, {4}]


def test_a_client_rejects_an_unrequested_response() -> None:
    client = ClientConnection("test")
    with pytest.raises(ProtocolError, match="without a request"):
        client.receive(struct.pack(">ii", 4, 1))
    client = ClientConnection("test")
    client.request(METADATA, ALL_TOPICS)
    with pytest.raises(ProtocolError, match="answered request 9, and request 1 was next"):
        client.receive(struct.pack(">ii", 4, 9))
