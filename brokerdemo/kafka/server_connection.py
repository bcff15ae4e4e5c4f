"""The sans-IO server side of a Kafka connection: decodes requests and encodes their responses.

A broker responds to a connection's requests in arrival order. As with Apache Kafka, malformed data and an unsupported
API or version close the connection.
"""

import struct
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, NamedTuple

from brokerdemo.kafka.api import (
    API_VERSIONS,
    Api,
    ApiVersion,
    ApiVersionsResponse,
    FinalizedFeatureKey,
    SupportedFeatureKey,
)
from brokerdemo.kafka.api.reassignments import (
    ALTER_PARTITION_REASSIGNMENTS,
    REASSIGNMENT_BYTES_MAX,
    oversized_reassignment,
)
from brokerdemo.kafka.errors import ErrorCode, ProtocolError
from brokerdemo.kafka.frames import (
    FRAME_BYTES_MAX,
    REQUEST_HEADER,
    RESPONSE_HEADERS,
    Chunk,
    FrameBuffer,
    framed,
    skip_tagged_fields,
)
from brokerdemo.kafka.transaction_versions import V1, V2


@dataclass(slots=True)
class Request[Body = Any]:
    """A decoded request. `body` is an instance of `api.request`."""

    api: Api[Body, Any]
    version: int
    correlation_id: int
    client_id: str | None
    body: Body

    def rejected(self: Request[Any], error: ErrorCode, reason: str | None = None) -> Any:
        """Return the response that rejects the whole request. `reason` is its error message, if it has one."""
        return self.body.rejected(self.version, error, reason)

    def frame(self, response: Any) -> list[Chunk]:
        """Encode the response to this request as a frame: bytes, interleaved with the log slices of a Fetch
        response.
        """
        header = RESPONSE_HEADERS[self.api.response_header_version(self.version)]
        chunks: list[Chunk] = []
        slices = self.api.write_response(self.version, response, chunks)
        return framed(header.pack(self.correlation_id), chunks, slices)


@dataclass(slots=True)
class Answer:
    """A ready response frame for a request that needs no handler, such as ApiVersions. It is sent in request order."""

    frame: list[Chunk]


@dataclass(slots=True)
class Violation:
    """A protocol violation, after which the connection must be closed. It is always the last event."""

    reason: str


type Event = Request | Answer | Violation


GROUP_VERSION = "group.version"  # the feature whose level 1 is the consumer protocol (KIP-848)
TRANSACTION_VERSION = "transaction.version"
FEATURE_LEVELS_MAX = {GROUP_VERSION: 1, TRANSACTION_VERSION: V2}
OLDEST_IN_KAFKA_4 = {
    "Produce": 3,
    "Fetch": 4,
    "ListOffsets": 1,
    "OffsetCommit": 2,
    "OffsetFetch": 1,
    "CreateTopics": 2,
    "DeleteTopics": 1,
    "OffsetForLeaderEpoch": 2,
    "DescribeAcls": 1,
    "CreateAcls": 1,
    "DeleteAcls": 1,
    "DescribeConfigs": 1,
    "AlterReplicaLogDirs": 1,
    "DescribeLogDirs": 1,
    "CreateDelegationToken": 1,
    "RenewDelegationToken": 1,
    "ExpireDelegationToken": 1,
    "DescribeDelegationToken": 1,
}
"""The oldest version of each API from which Kafka 4 has removed some (KIP-896)."""
LISTED_FROM_0 = ("Produce", "SaslHandshake")
"""The APIs whose version 0 is listed even where it is not served, because librdkafka looks for it.

Without Produce 0 it does not compress. Without SaslHandshake 0, releases up to 2.6 do not authenticate.
"""


class Features(NamedTuple):
    """The settings that a broker reports in ApiVersions. A client believes the response with the highest `epoch`."""

    transaction_version: int = V1
    has_legacy_versions: bool = True
    epoch: int = 0
    has_eligible_leaders: bool = False

    def lists(self, api: Api[Any, Any]) -> bool:
        """Return True if ApiVersions lists an API. Listing DescribeTopicPartitions makes admin clients use it."""
        return self.has_eligible_leaders or api.name != "DescribeTopicPartitions"

    def oldest_version(self, api: Api[Any, Any]) -> int:
        """Return the oldest version of an API that the broker serves."""
        return api.first_version if self.has_legacy_versions else OLDEST_IN_KAFKA_4.get(api.name, api.first_version)

    @property
    def levels(self) -> dict[str, int]:
        """The level of each feature that is enabled."""
        levels = FEATURE_LEVELS_MAX | {TRANSACTION_VERSION: self.transaction_version}
        return {name: level for name, level in levels.items() if level}


class ServedApis:
    """The APIs for which a server has handlers. One object serves all connections."""

    def __init__(self, apis: Iterable[Api[Any, Any]]) -> None:
        self.by_key = {api.key: api for api in (*apis, API_VERSIONS)}
        self.encoded_versions = lru_cache(16)(self._encode_versions)
        """Returns the body of an ApiVersions response, which every connection asks for."""

    def versions(self, features: Features) -> list[ApiVersion]:
        """List the versions of each API."""
        return [
            ApiVersion(
                api_key=key,
                min_version=0 if api.name in LISTED_FROM_0 else features.oldest_version(api),
                max_version=api.last_version,
            )
            for key, api in sorted(self.by_key.items())
            if features.lists(api)
        ]

    def _encode_versions(self, features: Features, version: int, error: ErrorCode) -> bytes:
        response = ApiVersionsResponse(
            error_code=error,
            api_keys=self.versions(features),
            supported_features=[
                SupportedFeatureKey(name=name, min_version=1, max_version=level)
                for name, level in FEATURE_LEVELS_MAX.items()
            ],
            finalized_features_epoch=features.epoch,
            finalized_features=[
                FinalizedFeatureKey(name=name, min_version_level=level, max_version_level=level)
                for name, level in features.levels.items()
            ],
        )
        chunks: list[Any] = []
        API_VERSIONS.write_response(version, response, chunks)
        return b"".join(chunks)


class ServerConnection:
    """Decodes one client's requests. Receive bytes through `frames`, and pass the complete frames to `events`."""

    def __init__(
        self, served: ServedApis, frame_bytes_max: int = FRAME_BYTES_MAX, features: Callable[[], Features] = Features
    ) -> None:
        self.frames = FrameBuffer(frame_bytes_max)
        self._served = served
        self._features = features
        self._ended = False
        self.client_software = ""
        """The name and version of the client library, if its ApiVersions request included them (KIP-511)."""

    def events(self, frames: Iterator[memoryview]) -> list[Event]:
        """Decode complete frames into requests, ready responses, or a final `Violation`."""
        events: list[Event] = []
        if self._ended:
            return events
        try:
            for frame in frames:
                events.append(self._event(frame))  # noqa: PERF401 - events before a violation stay
        except ProtocolError as error:
            self._ended = True
            events.append(Violation(str(error)))
        return events

    def _event(self, frame: memoryview) -> Request | Answer:
        try:
            key, version, correlation_id, client_id_bytes = REQUEST_HEADER.unpack_from(frame)
            api = self._served.by_key.get(key)
            if api is None:
                raise ProtocolError(f"the client asks for API key {key}, which this broker does not have")
            if not api.first_version <= version <= api.last_version:
                if api is API_VERSIONS:
                    request: Request = Request(api, 0, correlation_id, None, None)
                    return self._api_versions(request, ErrorCode.UNSUPPORTED_VERSION)
                raise ProtocolError(f"the client asks for {api.name} version {version}; this broker has {api}")
            if version < OLDEST_IN_KAFKA_4.get(api.name, 0) and not self._features().has_legacy_versions:
                raise ProtocolError(f"the client asks for {api.name} version {version}, which Kafka 4 has removed")
            position = REQUEST_HEADER.size
            client_id = None
            if client_id_bytes >= 0:
                client_id = frame[position : position + client_id_bytes].tobytes().decode("utf-8", "replace")
                position += client_id_bytes
            if api.flexible(version):
                position = skip_tagged_fields(frame, position)
        except IndexError, struct.error:
            raise ProtocolError(f"a frame of {len(frame)} bytes is too short for a request header") from None
        if api is ALTER_PARTITION_REASSIGNMENTS and len(frame) > REASSIGNMENT_BYTES_MAX:
            return Answer(Request(api, version, correlation_id, client_id, None).frame(oversized_reassignment()))
        request = Request(api, version, correlation_id, client_id, api.read_request(version, frame, position))
        if api is not API_VERSIONS:
            return request
        self.client_software = f"{request.body.client_software_name} {request.body.client_software_version}".strip()
        return self._api_versions(request, ErrorCode.NONE)

    def _api_versions(self, request: Request, error: ErrorCode) -> Answer:
        body = self._served.encoded_versions(self._features(), request.version, error)
        return Answer(framed(RESPONSE_HEADERS[0].pack(request.correlation_id), [body], []))
