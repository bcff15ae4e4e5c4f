"""The topics in which the coordinators of groups and of transactions keep their state, and what is common to both.

A name (of a group, or a transactional id) belongs to one partition, and the leader of that partition coordinates it.
Of all records with the same key the latest one counts. The leader holds those in memory, so that the log can be
replaced by them at any time.
"""

import struct
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from brokerdemo.kafka.errors import ProtocolError
from brokerdemo.kafka.message_codec import reader, writer
from brokerdemo.kafka.record_batch import NO_PRODUCER_ID, BatchHeader, Buffer, Record, read_marker, records

_VERSION = struct.Struct(">h")
# A record header that Kafka does not have. Old segments are replaced by copies of the records that count. The copy of a
# record says where that one stood, if a transaction that is still open wrote something after it.
_PLACE = "log.offset"
_OFFSET = struct.Struct(">q")


class RecordType(NamedTuple):
    """The types of a key and its value, and the version in which values are written. It may have tagged fields."""

    key: type
    value: type
    value_version: int
    flexible: bool = False


class RecordFormat:
    """The records of an internal topic, in the format of Apache Kafka, whose tools can read them.

    A key tells what the record is about, and the value replaces the one before it. A null value removes the key. Each
    key and each value begins with its version; that of the key tells the type of the record.
    """

    def __init__(self, topic: str, types: Mapping[int, RecordType]) -> None:
        self._topic = topic
        self._types = types
        self._versions = {one.key: (version, False) for version, one in types.items()} | {
            one.value: (one.value_version, one.flexible) for one in types.values()
        }

    def encode(self, body: Any) -> bytes:
        """The bytes of a key or a value."""
        kind: Any = type(body)
        version, flexible = self._versions[kind]
        chunks: list[Any] = [_VERSION.pack(version)]
        writer(kind, version, flexible)(body, chunks)
        return b"".join(chunks)

    def read(self, record: Record) -> tuple[Any, Any]:
        """(key, value or None). Raises `ProtocolError` for other versions."""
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
    """The records that count in one partition. `number` is the partition's.

    What a producer's transaction wrote is `undecided` until its marker. Then it counts where no later record has its
    key: it keeps its place in the log, whenever the transaction ends. It is `decided` until the marker is committed.
    """

    number: int
    latest: dict[bytes, Record] = field(default_factory=dict)
    undecided: dict[int, list[Record]] = field(default_factory=dict)  # by producer id
    decided: dict[int, list[Record]] = field(default_factory=dict)
    loaded: bool = False
    _removed: dict[bytes, int] = field(default_factory=dict)  # keys and the places of their tombstones, see `undecided`

    def read_batch(self, header: BatchHeader, batch: Buffer) -> None:
        """This batch is the next one in the log."""
        if header.is_control:
            self.decide(header.producer_id, read_marker(batch).committed)
            self.decided.clear()  # nothing is asked before everything is read and committed
        else:
            self.note(records(batch), header.producer_id if header.is_transactional else NO_PRODUCER_ID)

    def note(self, new: Iterable[Record], producer_id: int = NO_PRODUCER_ID) -> None:
        """These records are the next ones in the log. `producer_id` names the transaction that they belong to."""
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
        """Whether no other record with the key stands after this one."""
        known = self.latest.get(key)
        return _place_of(record) >= max(-1 if known is None else known.offset, self._removed.get(key, -1))

    def decide(self, producer_id: int, committed: bool) -> None:
        """The next batch in the log is the marker of the producer's transaction."""
        written = self.undecided.pop(producer_id, None)
        if written is not None:
            self.decided[producer_id] = written = [
                r for r in written if r.key is not None and self._is_latest(r.key, r)
            ]
            if committed:
                self.note(written)
        if not self.undecided:
            self._removed.clear()

    def copy_of(self, record: Record) -> Record:
        """What to append so that the record can be deleted where it stands."""
        headers = tuple(header for header in record.headers if header[0] != _PLACE)
        place = ((_PLACE, _OFFSET.pack(record.offset)),) if self.undecided else ()
        return record._replace(headers=(*headers, *place))


def _place_of(record: Record) -> int:
    """The offset that the record has in the order of the log."""
    for name, value in record.headers:
        if name == _PLACE and value is not None:
            return int(_OFFSET.unpack(value)[0])
    return record.offset
