"""Tests every schema in every version: against Kafka's definitions and two other codecs, and with random and bad data.

The other codecs are kafka-python, which ships Kafka's own schema files, and kio.
"""

import importlib
import io
import json
import pkgutil
import re
import tracemalloc
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from importlib import resources
from itertools import count
from typing import Any, get_args, get_origin

import pytest
from hypothesis import given
from hypothesis import strategies as st

import brokerdemo.kafka.api
from brokerdemo.kafka.api import Api
from brokerdemo.kafka.api.fetch import FETCH, FetchRequest, ReplicaState
from brokerdemo.kafka.api.group_membership import (
    FIND_COORDINATOR,
    LEAVE_GROUP,
    Coordinator,
    FindCoordinatorRequest,
    FindCoordinatorResponse,
    LeaveGroupRequest,
    MemberIdentity,
    assigned_partitions,
    subscribed_topics,
)
from brokerdemo.kafka.api.group_offsets import (
    OFFSET_FETCH,
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchRequestTopic,
    OffsetFetchResponse,
    OffsetFetchResponseGroup,
    OffsetFetchResponsePartition,
    OffsetFetchResponseTopic,
)
from brokerdemo.kafka.api.metadata import METADATA, MetadataRequest
from brokerdemo.kafka.api.topics import DELETE_TOPICS, DeleteTopicsRequest, DeleteTopicState
from brokerdemo.kafka.errors import ProtocolError
from brokerdemo.kafka.resources import GroupId, TopicName, TransactionalId
from brokerdemo.kafka.schema import Float64, Int8, Int16, Int32, Int64, Records, RecordsOrSlice, Uuid, fields_in
from tests.brokerdemo.histories import examples
from tests.brokerdemo.kafka.example_messages import OWN_TAGS, example, wire_type, without_none


def all_apis() -> list[Api[Any, Any]]:
    names = [f"api.{module.name}" for module in pkgutil.iter_modules(brokerdemo.kafka.api.__path__)]
    modules = [importlib.import_module(f"brokerdemo.kafka.{name}") for name in ("api", *names, "sasl")]
    found = {value.key: value for module in modules for value in vars(module).values() if isinstance(value, Api)}
    return [api for _, api in sorted(found.items())]


APIS = all_apis()
DELEGATION_TOKENS = (38, 39, 40, 41)
ONLY_IN_KIO = (*DELEGATION_TOKENS, 68, 69, 76)
MESSAGES = [
    pytest.param(api, kind, id=f"{api.name}{kind.title()}")
    for api in APIS
    for kind in ("request", "response")
    if api.key not in ONLY_IN_KIO
]
VERSIONS = [
    (api, kind, version)
    for api in APIS
    for kind in ("request", "response")
    for version in range(api.first_version, api.last_version + 1)
]


def write(api: Api[Any, Any], kind: str, version: int, message: Any) -> bytes:
    chunks: list[Any] = []
    assert getattr(api, f"write_{kind}")(version, message, chunks) == []
    return b"".join(chunks)


def read(api: Api[Any, Any], kind: str, version: int, data: bytes) -> Any:
    return getattr(api, f"read_{kind}")(version, memoryview(data))


# The fields, against Kafka's own schema files.

KAFKA_TYPES = {Int8: "int8", Int16: "int16", Int32: "int32", Int64: "int64", Uuid: "uuid", bool: "bool", str: "string"}
KAFKA_TYPES |= {Float64: "float64", bytes: "bytes", Records: "records", RecordsOrSlice: "records"}


def in_versions(versions: str, version: int) -> bool:
    first, _, last = versions.partition("-")
    if first == "none":
        return False
    return version >= int(first[:-1]) if first.endswith("+") else int(first) <= version <= int(last or first)


def kafka_fields(fields: list[Any], common: dict[str, Any], version: int, prefix: str = "") -> Iterator[Any]:
    for field in fields:
        if not in_versions(field["versions"], version):
            continue
        name = prefix + re.sub(r"(?<=[a-z0-9])(?=[A-Z])", "_", field["name"]).lower()
        name = name.replace("v3_and_below_", "").replace("_v3_and_below", "")
        element = field["type"].removeprefix("[]")
        inner = field.get("fields") or common.get(element)
        tag = field["tag"] if in_versions(field.get("taggedVersions", "none"), version) else None
        kind = field["type"].replace(element, "struct") if inner else field["type"]
        yield name, kind, in_versions(field.get("nullableVersions", "none"), version), tag
        if inner:
            yield from kafka_fields(inner, common, version, name + ".")


def our_fields(message: Any, version: int, prefix: str = "") -> Iterator[Any]:
    for name, field in message.__fields__.items():
        if not field.since <= version <= field.until or field.tag in OWN_TAGS:
            continue
        annotation, nullable = without_none(field.type)
        is_list = get_origin(annotation) is list
        element = get_args(annotation)[0] if is_list else annotation
        is_message = hasattr(element, "__fields__")
        kind = ("[]" if is_list else "") + ("struct" if is_message else KAFKA_TYPES[wire_type(element)])
        # None stands for a tagged struct that is absent; on the wire it cannot be null.
        is_tagged_struct = is_message and not is_list and field.tag is not None
        nullable = nullable and field.nullable_since <= version and not is_tagged_struct
        yield prefix + name, kind, nullable, field.tag
        if is_message:
            yield from our_fields(element, version, prefix + name + ".")


def kafka_schema(name: str) -> Any:
    text = (resources.files("kafka.protocol.schemas.resources") / f"{name}.json").read_text()
    return json.loads(re.sub(r"(?m)^\s*//.*$", "", text))


@pytest.mark.parametrize(("api", "kind"), MESSAGES)
def test_fields_match_kafkas_schemas(api: Api[Any, Any], kind: str) -> None:
    message = getattr(api, kind)
    schema = kafka_schema(api.name + kind.title())
    common = {struct["name"]: struct["fields"] for struct in schema.get("commonStructs", [])}
    if kind == "request":
        assert api.key == schema["apiKey"]
    for version in range(api.first_version, api.last_version + 1):
        assert api.flexible(version) == in_versions(schema["flexibleVersions"], version)
        assert list(our_fields(message, version)) == list(kafka_fields(schema["fields"], common, version))


ENTITY_TYPES = {"topicName": TopicName, "groupId": GroupId, "transactionalId": TransactionalId}
NOT_ACCESSED = ("ForgottenTopicsData", "Cursor")


def kafka_entities(fields: list[Any], common: dict[str, Any], version: int) -> Iterator[Any]:
    for field in fields:
        if in_versions(field["versions"], version) and field["name"] not in NOT_ACCESSED:
            inner = field.get("fields") or common.get(field["type"].removeprefix("[]"), [])
            yield from filter(None, [ENTITY_TYPES.get(field.get("entityType"))])
            yield from kafka_entities(inner, common, version)


def our_entities(annotation: Any, version: int) -> Iterator[Any]:
    annotation, _ = without_none(annotation)
    if get_origin(annotation) is list:
        yield from our_entities(get_args(annotation)[0], version)
    elif hasattr(annotation, "__fields__"):
        for field in fields_in(annotation, version).values():
            yield from our_entities(field.type, version)
    elif annotation in ENTITY_TYPES.values():
        yield annotation


@pytest.mark.parametrize("api", [api for api in APIS if api.key not in ONLY_IN_KIO], ids=repr)
def test_a_request_declares_the_resources_that_kafkas_schema_does(api: Api[Any, Any]) -> None:
    schema = kafka_schema(api.request.__name__)
    common = {struct["name"]: struct["fields"] for struct in schema.get("commonStructs", [])}
    for version in range(api.first_version, api.last_version + 1):
        assert list(our_entities(api.request, version)) == list(kafka_entities(schema["fields"], common, version))


# The bytes, against two other codecs.


@cache
def kafka_python_classes() -> dict[str, Any]:
    modules = ("admin", "consumer", "metadata", "producer", "sasl")
    found: dict[str, Any] = {}
    for module in modules:
        found |= vars(importlib.import_module(f"kafka.protocol.{module}"))
    return found


@pytest.mark.long
@pytest.mark.parametrize(("api", "kind"), MESSAGES)
def test_encoding_matches_kafka_python(api: Api[Any, Any], kind: str) -> None:
    from kafka.protocol.api_message import ApiMessage  # its plain methods: some messages override them for its client

    theirs = kafka_python_classes()[api.name + kind.title()]
    for version in range(api.first_version, api.last_version + 1):
        for full in (True, False):
            message = example(getattr(api, kind), version, count(1), full=full)
            encoded = write(api, kind, version, message)
            assert ApiMessage.encode(ApiMessage.decode.__func__(theirs, encoded, version=version)) == encoded
            assert read(api, kind, version, encoded) == message


@pytest.mark.parametrize("full", [True, False])
@pytest.mark.parametrize("api", [api for api in APIS if api.key in (0, 1, 3, *ONLY_IN_KIO)], ids=repr)
def test_encoding_matches_kio(api: Api[Any, Any], full: bool) -> None:
    """Only the busiest APIs are compared, mostly in their newest version, because kio takes seconds to import more."""
    from kio.serial import entity_reader, entity_writer

    package = re.sub(r"(?<=[a-z])(?=[A-Z])", "_", api.name).lower()
    oldest = 1 if api.key in DELEGATION_TOKENS else api.first_version  # Kafka 4 has removed their version 0
    for version in range(oldest if api.key in ONLY_IN_KIO else api.last_version, api.last_version + 1):
        for kind in ("request", "response"):
            message = getattr(api, kind)
            module = importlib.import_module(f"kio.schema.{package}.v{version}.{kind}")
            theirs = getattr(module, api.name + kind.title())
            encoded = write(api, kind, version, example(message, version, count(1), full=full))
            entity, size = entity_reader(theirs)(memoryview(encoded), 0)
            again = io.BytesIO()
            entity_writer(theirs)(again, entity)
            assert size == len(encoded)
            assert again.getvalue() == encoded


# Round trips of arbitrary values.

TEXT = st.text(st.characters(codec="utf-8"), max_size=6) | st.sampled_from(["x" * 126, "ä" * 64, "x" * 20_000])
VALUES: dict[Any, st.SearchStrategy[Any]] = {
    Int8: st.integers(-(1 << 7), (1 << 7) - 1),
    Int16: st.integers(-(1 << 15), (1 << 15) - 1),
    Int32: st.integers(-(1 << 31), (1 << 31) - 1),
    Int64: st.integers(-(1 << 63), (1 << 63) - 1),
    Float64: st.floats(allow_nan=False),
    Uuid: st.binary(min_size=16, max_size=16),
    bool: st.booleans(),
    str: TEXT,
    bytes: st.binary(max_size=200),
    Records: st.binary(max_size=200).map(memoryview),
    RecordsOrSlice: st.binary(max_size=200).map(memoryview),
}


def values(annotation: Any, version: int, nullable_since: int = 0) -> st.SearchStrategy[Any]:
    annotation, nullable = without_none(annotation)
    if nullable and nullable_since <= version:
        return st.none() | values(annotation, version)
    if get_origin(annotation) is list:
        return st.lists(values(get_args(annotation)[0], version), max_size=3)
    return messages(annotation, version) if hasattr(annotation, "__fields__") else VALUES[wire_type(annotation)]


@cache
def messages(message: Any, version: int) -> st.SearchStrategy[Any]:
    """Return a strategy for messages that set only the fields that exist in `version`."""
    present = {name: each for name, each in message.__fields__.items() if each.since <= version <= each.until}
    return st.builds(
        message, **{name: values(each.type, version, each.nullable_since) for name, each in present.items()}
    )


@examples(50)
@given(place=st.sampled_from(VERSIONS), data=st.data())
def test_any_value_survives_a_round_trip(place: tuple[Api[Any, Any], str, int], data: st.DataObject) -> None:
    api, kind, version = place
    message = data.draw(messages(getattr(api, kind), version), label=kind)
    assert read(api, kind, version, write(api, kind, version, message)) == message


# Damaged bytes give a message or a ProtocolError, never another exception. A false length allocates no memory.


@examples(50)
@given(place=st.sampled_from(VERSIONS), noise=st.binary(max_size=100), part=st.floats(0, 1))
def test_damaged_bytes(place: tuple[Api[Any, Any], str, int], noise: bytes, part: float) -> None:
    api, kind, version = place
    good = write(api, kind, version, example(getattr(api, kind), version, count(1), full=True))
    at = int(part * len(good))
    for bad in (noise, good[:at], good[:at] + noise, good[:at] + noise + good[at + len(noise) :]):
        with suppress(ProtocolError):
            read(api, kind, version, bad)


@pytest.mark.parametrize("length", [b"\xff\xff\xff\xff\x0f", b"\x7f\xff\xff\xff", b"\xff\xff\xff\xfe"])
@pytest.mark.parametrize("api", [api for api in APIS if api.key in (0, 1, 3)], ids=repr)
def test_a_false_length_allocates_no_memory(api: Api[Any, Any], length: bytes) -> None:
    for kind in ("request", "response"):
        for version in (api.first_version, api.last_version):
            good = write(api, kind, version, example(getattr(api, kind), version, count(1), full=True))
            read(api, kind, version, good)  # compile the reader first, which is slow under tracemalloc
            tracemalloc.start()
            for at in range(0, len(good), 3):
                with suppress(ProtocolError):
                    read(api, kind, version, good[:at] + length + good[at + len(length) :])
            _, peak = tracemalloc.get_traced_memory()
            tracemalloc.stop()
            assert peak < 1_000_000


# Early versions of some APIs carry one item and later ones a list. Handlers see the same shape for both.

TOPICS = [OffsetFetchRequestTopic(name="t", partition_indexes=[0, 1])]


@pytest.mark.parametrize(
    ("api", "field", "value", "early", "late"),
    [
        (
            DELETE_TOPICS,
            "all_topics",
            [DeleteTopicState(name="t")],
            DeleteTopicsRequest(topic_names=["t"], timeout_ms=1),
            DeleteTopicsRequest(topics=[DeleteTopicState(name="t")], timeout_ms=1),
        ),
        (
            FIND_COORDINATOR,
            "all_keys",
            ["group"],
            FindCoordinatorRequest(key="group"),
            FindCoordinatorRequest(coordinator_keys=["group"]),
        ),
        (
            LEAVE_GROUP,
            "all_members",
            [MemberIdentity(member_id="m")],
            LeaveGroupRequest(group_id="g", member_id="m"),
            LeaveGroupRequest(group_id="g", members=[MemberIdentity(member_id="m")]),
        ),
        (
            OFFSET_FETCH,
            "all_groups",
            [OffsetFetchRequestGroup(group_id="g", topics=TOPICS)],
            OffsetFetchRequest(group_id="g", topics=TOPICS),
            OffsetFetchRequest(groups=[OffsetFetchRequestGroup(group_id="g", topics=TOPICS)]),
        ),
        (
            FETCH,
            "replica",
            ReplicaState(replica_id=3),
            FetchRequest(max_wait_ms=1, min_bytes=1, topics=[], replica_id=3),
            FetchRequest(max_wait_ms=1, min_bytes=1, topics=[], replica_state=ReplicaState(replica_id=3)),
        ),
    ],
    ids=repr,
)
def test_requests_look_the_same_in_every_version(
    api: Api[Any, Any], field: str, value: object, early: Any, late: Any
) -> None:
    for version, request in ((api.first_version, early), (api.last_version, late)):
        assert getattr(read(api, "request", version, write(api, "request", version, request)), field) == value


def test_null_differs_from_an_empty_list() -> None:
    """In a Metadata request, null asks for all topics and an empty list for none."""
    for topics in (None, []):
        encoded = write(METADATA, "request", 1, MetadataRequest(topics=topics))
        assert read(METADATA, "request", 1, encoded).topics == topics


def test_responses() -> None:
    """A response built with `of` has the same content in every version."""
    coordinator = Coordinator(key="g", node_id=2, host="localhost", port=9092)
    encoded = write(FIND_COORDINATOR, "response", 0, FindCoordinatorResponse.of([coordinator]))
    assert read(FIND_COORDINATOR, "response", 0, encoded).node_id == 2
    partition = OffsetFetchResponsePartition(partition_index=0, committed_offset=7, metadata=None)
    topics = [OffsetFetchResponseTopic(name="t", partitions=[partition])]
    response = OffsetFetchResponse.of([OffsetFetchResponseGroup(group_id="g", topics=topics)])
    assert read(OFFSET_FETCH, "response", 0, write(OFFSET_FETCH, "response", 0, response)).topics == topics


def test_a_subscription_and_an_assignment_parse_without_their_later_fields() -> None:
    """kafka-go omits the fields of the version that it claims."""
    one_topic = b"\0\0\0\1" + b"\0\6orders"
    assert subscribed_topics(b"\0\1" + one_topic + b"\xff\xff\xff\xff") == ["orders"]
    assert assigned_partitions(b"\0\1" + one_topic + b"\0\0\0\1" + b"\0\0\0\7") == [("orders", 7)]
