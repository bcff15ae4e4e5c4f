"""Identifies the library behind a client id, and translates the names of Kafka's client settings into its own."""

import re
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from brokerdemo.kafka.request_log_entry import LogEntry
from brokerdemo.kafka.transaction_versions import V1, transaction_version

_LIBRDKAFKA = re.compile(r"rdkafka|^confluent-kafka-|^kcat")
"""Bindings replace the software name with their own, and report librdkafka's version after "rdkafka" or alone."""
_NAMES: Final = {"kgo": "franz-go", "apache-kafka-java": "Java"}
_REQUEST_VERSIONS: Final = (
    ("aiokafka", {("Metadata", 5), ("Produce", 7)}),
    ("aiokafka", {("Metadata", 5), ("Produce", 8)}),
    ("aiokafka", {("Metadata", 5), ("Fetch", 11)}),
    ("aiokafka", {("Metadata", 1), ("Fetch", 11)}),
    ("aiokafka", {("InitProducerId", 0), ("Produce", 7)}),
    ("aiokafka", {("JoinGroup", 5), ("Fetch", 4)}),
    ("KafkaJS", {("Metadata", 6), ("FindCoordinator", 2)}),
)
"""Combinations of request versions that are peculiar to a library that reports no software name."""
_LIBRARIES: Final = ("librdkafka", "aiokafka", "sarama", "franz-go", "KafkaJS")
_REPLACED: Final = {
    "retries": (None, "request_timeout_ms", "Producer.Retry.Max", "RecordRetries", "retry.retries"),
    "delivery.timeout.ms": (None, "request_timeout_ms", "Producer.Retry.Max", "RecordDeliveryTimeout", "retry.retries"),
    "request.timeout.ms": ("socket.timeout.ms", None, "Net.ReadTimeout", "RequestTimeoutOverhead", "requestTimeout"),
    "metadata.max.age.ms": (
        "topic.metadata.refresh.interval.ms",
        None,
        "Metadata.RefreshFrequency",
        "MetadataMaxAge",
        "metadataMaxAge",
    ),
    "buffer.memory": ("queue.buffering.max.messages", "", "ChannelBufferSize", "MaxBufferedRecords", ""),
    "reconnect.backoff.max.ms": (None, "", "", "RetryBackoffFn", ""),
}
"""For each setting of the Java client, the equivalent setting of each of `_LIBRARIES`, in that order.

None means that the library has the same setting, and "" that it has no equivalent.
"""
_SPELLED: Final = {
    "acks=all": ("Producer.RequiredAcks = WaitForAll", "RequiredAcks(AllISRAcks())", "acks: -1"),
    "enable.idempotence=true": (
        "Producer.Idempotent = true, Producer.RequiredAcks = WaitForAll and Net.MaxOpenRequests = 1",
        "no DisableIdempotentWrite()",
        "idempotent: true",
    ),
    "enable.auto.commit=false": ("Consumer.Offsets.AutoCommit.Enable", "DisableAutoCommit()", "autoCommit: false"),
    "auto.offset.reset=earliest": ("Consumer.Offsets.Initial", "ConsumeResetOffset", "fromBeginning: true"),
    "auto.commit.interval.ms": ("Consumer.Offsets.AutoCommit.Interval", "AutoCommitInterval", "autoCommitInterval"),
    "session.timeout.ms": ("Consumer.Group.Session.Timeout", "SessionTimeout", "sessionTimeout"),
    "transaction.timeout.ms": ("Producer.Transaction.Timeout", "TransactionTimeout", "transactionTimeout"),
}
"""How the libraries in `_SPELLED_BY` spell the settings that they share with the Java client."""
_SPELLED_BY: Final = _LIBRARIES[2:]
assert all(len(row) == len(_LIBRARIES) for row in _REPLACED.values())
assert all(len(row) == len(_SPELLED_BY) for row in _SPELLED.values())
_TRANSACTIONS_V2_SINCE: Final = {"Java": (4, 0), "franz-go": (1, 19)}
"""The first release of each library that uses version 2 of the transaction protocol if the cluster has it."""


class Library(NamedTuple):
    """A client library. The name is empty if it is not known, and so is the version."""

    name: str
    version: tuple[int, ...] = ()

    def setting(self, name: str) -> str:
        """Return the setting that this library has in place of one of the Java client's, or "" if it has none."""
        if name not in _REPLACED or self.name not in _LIBRARIES:
            return name
        own = _REPLACED[name][_LIBRARIES.index(self.name)]
        return name if own is None else own

    def spelling(self, setting: str) -> str:
        """Return how this library spells a setting, or "" if it spells it as the Java client does."""
        if self.name in _SPELLED_BY and setting in _SPELLED:
            return _SPELLED[setting][_SPELLED_BY.index(self.name)]
        if self.name not in ("aiokafka", "kafka-python"):
            return ""
        spelled = _as_keyword_argument(setting)
        return "" if spelled == setting else spelled


def _as_keyword_argument(setting: str) -> str:
    """Spell a setting as a Python argument, such as `enable_auto_commit=False` or `acks='all'`."""
    name, _, value = setting.replace(".", "_").partition("=")
    if not value:
        return name
    if value in ("true", "false"):
        return f"{name}={value.title()}"
    return f"{name}={value!r}"


@dataclass(slots=True)
class Client:
    """What the requests with one client id reveal about their sender."""

    client_id: str = ""
    software: str = ""
    request_versions: set[tuple[str, int]] = field(default_factory=set)

    def add(self, entry: LogEntry) -> None:
        # Some entries lack the software name, such as the one that marks a triggered fault.
        self.client_id, self.software = entry.client_id, entry.software or self.software
        self.request_versions.add((entry.api, entry.version))

    @property
    def would_use_transactions_v2(self) -> bool:
        """True if the client has ended a transaction in version 1 of the protocol, and its library has version 2."""
        name, version = self.library
        if name not in _TRANSACTIONS_V2_SINCE:
            return False
        if version and version < _TRANSACTIONS_V2_SINCE[name]:  # an unknown version is taken to be a recent one
            return False
        return any(api == "EndTxn" and transaction_version(api, number) == V1 for api, number in self.request_versions)

    @property
    def library(self) -> Library:
        """The client's library, from the software name that it reports, or else from the versions of its requests."""
        return self._reported_library() or self._inferred_library()

    def _reported_library(self) -> Library | None:
        """Return the library that the client has named in ApiVersions, such as `kgo 1.18.0`, or None."""
        name, _, version = self.software.partition(" ")
        # A binding that we do not know may still have librdkafka's default client id.
        if _LIBRDKAFKA.search(self.software) or (name and self.client_id == "rdkafka"):
            return Library("librdkafka", _version(version.rpartition("rdkafka")[2]))
        return Library(_NAMES.get(name, name), _version(version)) if name else None

    def _inferred_library(self) -> Library:
        """Return the library of a client that reports none. A default id such as `aiokafka-0.14.0` has its version."""
        # Up to 0.12, an aiokafka producer has the request versions of kafka-python 2.0, so its client id must decide.
        if self.client_id.startswith("aiokafka-") and ("Metadata", 0) in self.request_versions:
            return Library("aiokafka", _version(self.client_id))
        for name, peculiar_versions in _REQUEST_VERSIONS:
            if peculiar_versions <= self.request_versions:
                # A number in an id that the program has chosen, such as `billing-2.1`, is not the library's version.
                return Library(name, _version(self.client_id) if self.client_id.startswith(name) else ())
        return Library("")


def _version(text: str) -> tuple[int, ...]:
    """Return the first major and minor version in a text, or () if it has none."""
    match = re.search(r"(\d+)\.(\d+)", text)
    return tuple(map(int, match.groups())) if match else ()
