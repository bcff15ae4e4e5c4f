"""How the group and transaction coordinators store their state in internal topics.

Each group id or transactional id hashes to one partition, whose leader is its coordinator. Only the latest record of
each key matters. The leader keeps those records in memory, so it can compact the log at any time by rewriting them.
"""

import struct
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from brokerdemo.kafka.errors import ProtocolError
from brokerdemo.kafka.message_codec import reader, writer
from brokerdemo.kafka.record_batch import NO_PRODUCER_ID, BatchHeader, Buffer, Record, read_marker, records

_VERSION = struct.Struct(">h")
# A record header that Kafka does not have. Compaction appends copies of the current records. While a transaction is
# open, a copy carries its original offset, so that it cannot override what that transaction wrote later.
_PLACE = "log.offset"
_OFFSET = struct.Struct(">q")
ID_BYTES_MAX = 2**15 - 1


def is_storable(name: str) -> bool:
    """Return True if a group id or transactional id fits into a record's key. Requests can have longer strings."""
    return len(name.encode()) <= ID_BYTES_MAX


class RecordType(NamedTuple):
    """The key and value classes of a record type, and the value's version. `flexible` values have tagged fields."""

    key: type
    value: type
    value_version: int
    flexible: bool = False


class RecordFormat:
    """Encodes and decodes the records of an internal topic, in Apache Kafka's format.

    A value replaces the previous value of its key, and a null value deletes the key. Keys and values begin with a
    version number; the key's version identifies the record type.
    """

    def __init__(self, topic: str, types: Mapping[int, RecordType]) -> None:
        self._topic = topic
        self._types = types
        self._versions = {record_type.key: (version, False) for version, record_type in types.items()} | {
            record_type.value: (record_type.value_version, record_type.flexible) for record_type in types.values()
        }

    def encode(self, body: Any) -> bytes:
        """Encode a key or a value, preceded by its version. Raise `ProtocolError` if a field does not fit."""
        kind: Any = type(body)
        version, flexible = self._versions[kind]
        chunks: list[Any] = [_VERSION.pack(version)]
        try:
            writer(kind, version, flexible)(body, chunks)
        except struct.error as error:
            raise ProtocolError(f"a record of {self._topic} cannot hold this {kind.__name__}: {error}") from None
        return b"".join(chunks)

    def read(self, record: Record) -> tuple[Any, Any]:
        """Decode a record into (key, value or None). Raise `ProtocolError` for an unknown version."""
        key_version, value_version = _version_of(record.key), _version_of(record.value)
        if key_version not in self._types or record.key is None:
            raise ProtocolError(f"a record of {self._topic} whose key has the version {key_version}")
        known = self._types[key_version]
        key = reader(known.key, key_version, False)(memoryview(record.key), _VERSION.size)
        if record.value is None:
            return key, None
        if value_version != known.value_version:
            raise ProtocolError(f"a record of {self._topic} whose value has the version {value_version}")
        return key, reader(known.value, value_version, known.flexible)(memoryview(record.value), _VERSION.size)


def _version_of(data: bytes | None) -> int:
    return int(_VERSION.unpack_from(data)[0]) if data is not None and len(data) >= _VERSION.size else -1


@dataclass(slots=True)
class StoredState:
    """The latest record of each key in partition `number` of a coordinator's topic.

    A transaction's records stay in `undecided` until its marker is appended, and in `decided` until that marker is
    committed. They take effect in log order, however late the transaction ends, so a later record of the same key wins.
    """

    number: int
    latest: dict[bytes, Record] = field(default_factory=dict)
    undecided: dict[int, list[Record]] = field(default_factory=dict)  # by producer id
    decided: dict[int, list[Record]] = field(default_factory=dict)
    loaded: bool = False
    _removed: dict[bytes, int] = field(default_factory=dict)  # tombstone offsets, kept while transactions are open

    def read_batch(self, header: BatchHeader, batch: Buffer) -> None:
        """Apply the next batch while replaying the log."""
        if header.is_control:
            self.decide(header.producer_id, read_marker(batch).committed)
            self.decided.clear()  # no request is served before the whole log is committed
        else:
            self.note(records(batch), header.producer_id if header.is_transactional else NO_PRODUCER_ID)

    def note(self, new: Iterable[Record], producer_id: int = NO_PRODUCER_ID) -> None:
        """Apply the next records in the log. With a `producer_id`, hold them until that producer's transaction ends."""
        if producer_id != NO_PRODUCER_ID:
            self.undecided.setdefault(producer_id, []).extend(new)
            return
        for record in new:
            key = record.key
            if key is None or not self._is_latest(key, record):
                continue
            if record.value is not None:
                self.latest[key] = record._replace(offset=_place_of(record))
                continue
            self.latest.pop(key, None)
            if self.undecided:
                self._removed[key] = record.offset

    def _is_latest(self, key: bytes, record: Record) -> bool:
        """Return True if no record or tombstone with the same key comes later in the log."""
        known = self.latest.get(key)
        return _place_of(record) >= max(-1 if known is None else known.offset, self._removed.get(key, -1))

    def replaced(self, producer_id: int) -> set[int]:
        """Return the log offsets of the producer's undecided records that a later record of their key has replaced."""
        return {r.offset for r in self.undecided.get(producer_id, ()) if r.key is None or not self._is_latest(r.key, r)}

    def decide(self, producer_id: int, committed: bool) -> list[Record]:
        """Apply a producer's transaction marker: its records take effect on commit, and are dropped on abort.

        Return the transaction's records.
        """
        written = self.undecided.pop(producer_id, None)
        if written is not None:
            self.decided[producer_id] = written
            if committed:
                self.note(written)
        if not self.undecided:
            self._removed.clear()
        return [] if written is None else written

    def copy_of(self, record: Record) -> Record:
        """Return the copy of a record that compaction appends before deleting the original."""
        headers = tuple(header for header in record.headers if header[0] != _PLACE)
        place = ((_PLACE, _OFFSET.pack(record.offset)),) if self.undecided else ()
        return record._replace(headers=(*headers, *place))


def _place_of(record: Record) -> int:
    """Return the offset that orders a record: its original offset if it is a copy that has one, else its own."""
    for name, value in record.headers:
        if name == _PLACE and value is not None:
            return int(_OFFSET.unpack(value)[0])
    return record.offset
