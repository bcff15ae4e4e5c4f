"""Kafka's APIs: the request and response schemas, and the versions that a broker advertises.

The handler of a request is in the file of the same name in `broker/serving/request_handlers/`. If Apache Kafka 4 has
more versions of a request, its docstring lists them. Types such as `TopicName` declare the resources that a request
names; see `kafka/resources.py`.
"""

from collections.abc import Callable

from brokerdemo.kafka.frames import Chunk
from brokerdemo.kafka.message_codec import reader, writer
from brokerdemo.kafka.resources import PartitionIndex, RequestBody, TopicName
from brokerdemo.kafka.schema import Int16, Int32, Int64, message, since, tagged

API_VERSIONS_KEY = 18
NEVER = 1 << 15  # higher than any version


class Api[Request, Response]:
    """One Kafka API: its key, its request and response types, and the versions that this project supports.

    `sends` is the version that this project's own clients and brokers use, if it is not the newest. They stay with it
    where a newer one changes the request's meaning, or an external cluster may lack it.
    """

    def __init__(
        self,
        key: int,
        request: type[Request],
        response: type[Response],
        *,
        versions: tuple[int, int],
        flexible_since: int = NEVER,
        sends: int | None = None,
    ) -> None:
        self.key = key
        self.name = request.__name__.removesuffix("Request")
        self.request = request
        self.response = response
        if issubclass(request, RequestBody):
            request.response_type = response
        self.first_version, self.last_version = versions
        self.sent_version = self.last_version if sends is None else sends
        self.flexible_since = flexible_since
        self._request_readers = _ByVersion(reader, request, flexible_since)
        self._request_writers = _ByVersion(writer, request, flexible_since)
        self._response_readers = _ByVersion(reader, response, flexible_since)
        self._response_writers = _ByVersion(writer, response, flexible_since)

    def __repr__(self) -> str:
        return f"{self.name} {self.first_version} to {self.last_version}"

    def flexible(self, version: int) -> bool:
        """Return True if this version is flexible: it has tagged fields and compact (varint) lengths."""
        return version >= self.flexible_since

    def response_header_version(self, version: int) -> int:
        """Return 1 for a flexible version, else 0. ApiVersions always uses 0, so that any client can read it."""
        return int(version >= self.flexible_since and self.key != API_VERSIONS_KEY)

    def read_request(self, version: int, data: memoryview, position: int = 0) -> Request:
        request: Request = self._request_readers[version](data, position)
        return request

    def read_response(self, version: int, data: memoryview, position: int = 0) -> Response:
        response: Response = self._response_readers[version](data, position)
        return response

    def write_request(self, version: int, request: Request, chunks: list[Chunk]) -> list[int]:
        """Encode a request into `chunks`, and return the indexes of any log slices (see `message_codec.writer`)."""
        return self._request_writers[version](request, chunks)

    def write_response(self, version: int, response: Response, chunks: list[Chunk]) -> list[int]:
        return self._response_writers[version](response, chunks)


class _ByVersion[Function](dict[int, Function]):
    """A cache of compiled readers or writers by version. Each is compiled on first use."""

    def __init__(self, compiler: Callable[[type, int, bool], Function], message: type, flexible_since: int) -> None:
        super().__init__()
        self._compiler = compiler
        self._message = message
        self._flexible_since = flexible_since

    def __missing__(self, version: int) -> Function:
        function = self[version] = self._compiler(self._message, version, version >= self._flexible_since)
        return function


@message
class PartitionOutcome:
    """The result for one partition, in the responses that report only an error code."""

    partition_index: PartitionIndex
    error_code: Int16 = 0


@message
class TopicOutcome:
    name: TopicName
    partitions: list[PartitionOutcome]


@message
class ApiVersionsRequest(RequestBody):
    """ApiVersions (key 18): list the APIs and versions that a broker supports.

    A client sends it first, in the newest version that it knows. A broker without that version responds in version 0,
    with an error and its list. Apache Kafka also has version 4, which corrects the minimum version of a feature.
    """

    client_software_name: str = since(3, "")
    client_software_version: str = since(3, "")


@message
class ApiVersion:
    api_key: Int16
    min_version: Int16
    max_version: Int16


@message
class SupportedFeatureKey:
    name: str
    min_version: Int16
    max_version: Int16


@message
class FinalizedFeatureKey:
    name: str
    max_version_level: Int16
    min_version_level: Int16


@message
class ApiVersionsResponse:
    error_code: Int16 = 0
    api_keys: list[ApiVersion]
    throttle_time_ms: Int32 = since(1, 0)
    supported_features: list[SupportedFeatureKey] = tagged(0, 3, [])
    finalized_features_epoch: Int64 = tagged(1, 3, -1)
    finalized_features: list[FinalizedFeatureKey] = tagged(2, 3, [])
    zk_migration_ready: bool = tagged(3, 3, False)


API_VERSIONS = Api(18, ApiVersionsRequest, ApiVersionsResponse, versions=(0, 3), flexible_since=3)
