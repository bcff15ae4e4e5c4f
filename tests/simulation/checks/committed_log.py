"""The model against which logs and responses are checked: everything that was ever committed in one partition."""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import cache

from brokerdemo.broker.storage.log_validator import LogSettings
from brokerdemo.broker.storage.partition_log import PartitionLog
from brokerdemo.broker.storage.segment import Segment
from brokerdemo.broker.timers import wall_ms
from brokerdemo.kafka import record_batch
from brokerdemo.kafka.record_batch import BatchHeader, Buffer, Record
from tests.simulation.system.file_seams import unobserved

NAME = "name"
"""The record header that identifies a record of the workload. A tombstone has no value that could."""


@dataclass(frozen=True, eq=False)
class Batch:
    """A decoded batch. For a transaction marker, `records` is empty and `commits` says which kind it is."""

    header: BatchHeader
    records: tuple[Record, ...]
    commits: bool | None

    @property
    def end(self) -> int:
        return self.header.last_offset + 1


def decode(data: Buffer) -> list[Batch]:
    return [_decode_one(bytes(batch)) for _, batch in record_batch.batches(data)]


@cache
def _decode_one(batch: bytes) -> Batch:
    header = record_batch.read_header(batch)
    record_batch.check(header, batch)
    if header.is_control:
        return Batch(header, (), record_batch.read_marker(batch).committed)
    return Batch(header, tuple(record_batch.records(batch)), None)


remembered: dict[str, list[Batch]] = {}
"""The batches that each damaged log should have, by its directory. Reading its files would find the damage for it."""


def remember_batches(log: PartitionLog) -> None:
    remembered[log.directory] = read_log(log, log.first_offset, log.log_end_offset)


def note_write(log: PartitionLog, parts: Iterable[Buffer], *_arguments: object) -> None:
    """Keep `remembered` up to date with an append."""
    if log.directory in remembered and (new := decode(b"".join(parts))):
        earlier = [batch for batch in remembered[log.directory] if batch.end <= log.log_end_offset]
        remembered[log.directory] = earlier + new


def note_compaction(log: PartitionLog, old: list[Segment], new: Segment) -> None:
    """Remove the batches that compaction has removed from `remembered`."""
    if batches := remembered.get(log.directory):
        gaps = [range(*gap) for gap in (*new.indexes.gaps.items(), (new.end_offset, old[-1].end_offset))]
        batches[:] = [batch for batch in batches if not any(batch.end - 1 in gap for gap in gaps)]


def read_log(log: PartitionLog, offset: int, end: int) -> list[Batch]:
    if log.directory in remembered:
        return [batch for batch in remembered[log.directory] if offset < batch.end <= min(end, log.log_end_offset)]
    batches: list[Batch] = []
    with unobserved():
        while (found := log.read(offset, 1 << 24, end)) is not None:
            batches += decode(found.read_bytes())
            offset = batches[-1].end
    return batches


def name_of(record: Record) -> bytes:
    return dict(record.headers).get(NAME, b"")


def outcomes_of(batches: Iterable[Batch]) -> dict[int, bool | None]:
    """Return whether each batch of records is committed, judged by the markers alone, by base offset.

    The value is True outside a transaction, and None in a transaction that is still open.
    """
    outcomes, open_offsets = {}, defaultdict(list)
    for batch in batches:
        header = batch.header
        if header.is_control:
            outcomes |= dict.fromkeys(open_offsets.pop(header.producer_id, ()), batch.commits)
        elif header.is_transactional:
            outcomes[header.base_offset] = None
            open_offsets[header.producer_id].append(header.base_offset)
        else:
            outcomes[header.base_offset] = True
    return outcomes


class CommittedLog:
    """The committed batches of a partition, as they were written. Retention and compaction remove nothing from it.

    Attributes:
        end: The highest high watermark, or the offset from which records have since been lost.
        lost: The batches whose last in-sync copy was destroyed. Only their loss is excused.
        deletable: The offset before which retention or a client has allowed the deletion of records.
        deleted: The highest log start offset that a replica has had. A power cut can undo that deletion.
        is_compacted: True if the topic has ever had that cleanup policy.
        compacted: The offsets that were missing from a replica or a response. `problems_of_copy` has judged each.
        names: The offset and the name of each record that was ever committed.
    """

    def __init__(self, topic: str, number: int) -> None:
        self.topic = topic
        self.number = number
        self.batches: list[Batch] = []
        self.end = 0
        self.lost: list[Batch] = []
        self.deletable = self.deleted = 0
        self.is_compacted = False
        self.compacted: set[int] = set()
        self.names: set[tuple[int, bytes]] = set()
        self._outcomes_before_loss: dict[Batch, bool] = {}  # a replica may have compacted by markers that are lost

    def __str__(self) -> str:
        return f"{self.topic}/{self.number}"

    def extend(self, batches: list[Batch], end: int) -> None:
        self.batches += batches
        self.end = end
        self.names.update((record.offset, name_of(record)) for batch in batches for record in batch.records)

    def add_lost(self, batches: list[Batch]) -> None:
        """Enter batches that were lost as soon as they were committed."""
        self.lost += batches
        self.names.update((record.offset, name_of(record)) for batch in batches for record in batch.records)

    def give_up(self, end: int) -> list[Batch]:
        """Remove and return the batches from the offset `end` on."""
        kept, outcomes = self._count_before(end), outcomes_of(self.batches)
        for batch in self.batches[:kept]:
            if (outcome := outcomes.get(batch.header.base_offset)) is not None:
                self._outcomes_before_loss[batch] = outcome
        self.batches, lost, self.end = self.batches[:kept], self.batches[kept:], end
        self.lost += lost
        return lost

    def between(self, start: int, end: int) -> list[Batch]:
        """Return the batches that have an offset from `start` up to `end`."""
        return [batch for batch in self.batches[self._count_before(start) :] if batch.header.base_offset < end]

    def _count_before(self, offset: int) -> int:
        return bisect_right(self.batches, offset, key=lambda batch: batch.end)

    def records(self, start: int = 0) -> list[Record]:
        return [record for batch in self.between(start, self.end) for record in batch.records if record.offset >= start]

    def visible_records(self, start: int = 0) -> list[Record]:
        """Return the records that a read_committed consumer would get if nothing were deleted."""
        outcomes = outcomes_of(self.batches)
        visible = (batch for batch in self.batches if outcomes.get(batch.header.base_offset))
        return [record for batch in visible for record in batch.records if record.offset >= start]

    def problems_of_copy(self, copy: list[Batch], start: int, end: int, settings: LogSettings) -> Iterator[str]:
        """Yield how the offsets from `start` up to `end` of a replica differ from what compaction may leave of them."""
        copied = {batch.header.base_offset: batch for batch in copy if batch.end > start}
        first_offsets: dict[bytes | None, int] = {}  # of each key in the copy
        missing: list[tuple[Batch, Record]] = []
        for batch in self.between(start, end):
            twin = copied.pop(batch.header.base_offset, None)
            if twin is not None and _identity(twin) != _identity(batch):
                yield f"has {twin} in {self}, where {batch} is committed"
            if twin is None and batch.header.is_control:
                yield f"lacks the marker at offset {batch.header.base_offset} of {self}"
            present = twin.records if twin is not None else ()
            if unknown := [record for record in present if record not in batch.records]:
                yield f"has {unknown[0]} in {self}, where {batch} is committed"
            for record in batch.records:
                if record.offset >= start and record in present:
                    first_offsets.setdefault(record.key, record.offset)
                elif record.offset >= start:
                    missing.append((batch, record))
        for offset, batch in copied.items():
            if offset < end:
                yield f"has {batch} in {self}, which was never committed"
        if missing:
            self.compacted.update(record.offset for _, record in missing)
            yield from self._problems_of_gaps(missing, first_offsets, settings)

    def _problems_of_gaps(
        self, missing: list[tuple[Batch, Record]], first_offsets: dict[bytes | None, int], settings: LogSettings
    ) -> Iterator[str]:
        outcomes = outcomes_of(self.batches)
        newest: dict[bytes | None, int] = {}
        once_visible = (*self.lost, *(batch for batch, outcome in self._outcomes_before_loss.items() if outcome))
        for record in (*self.visible_records(), *(record for batch in once_visible for record in batch.records)):
            newest[record.key] = max(record.offset, newest.get(record.key, -1))
        for batch, record in missing:
            where = f"{name_of(record)} at offset {record.offset} of {self}"
            was_aborted = False in (outcomes[batch.header.base_offset], self._outcomes_before_loss.get(batch))
            if not self.is_compacted:
                yield f"lacks {where}"
            elif was_aborted or newest.get(record.key, -1) > record.offset:
                continue
            elif record.value is not None:
                yield f"lacks {where}, the latest record of its key"
            elif wall_ms() - record.timestamp_ms < settings.delete_retention_ms:
                yield f"has removed the tombstone {where} too early"
            elif first_offsets.get(record.key, self.end) < record.offset:
                yield f"has a value of the key {record.key} again, which the tombstone {where} deleted"


def _identity(batch: Batch) -> tuple[object, ...]:
    """Return the fields of a batch that compaction does not change."""
    header = batch.header
    producer = header.producer_id, header.producer_epoch, header.base_sequence, header.is_transactional
    return header.last_offset, header.partition_leader_epoch, *producer, batch.commits
