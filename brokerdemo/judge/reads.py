"""Tracks what each consumer group has fetched and committed.

A commit names its group, but a fetch does not, and it uses another connection. Fetches are attributed to groups by two
facts: a consumer requests its group's offsets just before it starts to fetch, and after a failover it continues at its
previous offset. Because that attribution can be wrong, a record counts as skipped only if no client with the same
client id has fetched it.
"""

from bisect import bisect_left, bisect_right, insort
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import chain
from typing import Any, NamedTuple

from brokerdemo.durations import NS_PER_MS
from brokerdemo.kafka.request_log_entry import LogEntry, PartitionResult, ProducerEpoch
from brokerdemo.topic_partition import PartitionKey

Range = tuple[int, int]


class OffsetRanges:
    """A set of offsets. Ranges are half open: (5, 8) holds the offsets 5, 6 and 7."""

    def __init__(self) -> None:
        self._ranges: list[Range] = []

    def __iter__(self) -> Iterator[Range]:
        return iter(self._ranges)

    def add(self, begin: int, end: int) -> None:
        """Add the offsets in the half-open range [begin, end)."""
        if begin < end:
            first = bisect_left(self._ranges, begin, key=lambda one: one[1])
            last = bisect_right(self._ranges, end, key=lambda one: one[0])
            bounds = [begin, end, *chain(*self._ranges[first:last])]
            self._ranges[first:last] = [(min(bounds), max(bounds))]

    def common(self, begin: int, end: int) -> int:
        """Count the offsets in [begin, end) that are in the set."""
        return sum(max(0, min(end, r[1]) - max(begin, r[0])) for r in self._ranges)

    def missing(self, begin: int, end: int) -> list[Range]:
        """Return the parts of [begin, end) that are not in the set."""
        gaps = []
        for first, last in self._ranges:
            if first > begin and begin < end:
                gaps.append((begin, min(first, end)))
            begin = max(begin, last)
        return [*gaps, (begin, end)] if begin < end else gaps


class Commit(NamedTuple):
    """An offset commit that advanced its group. `t_ns` is when the request arrived or its transaction committed."""

    offset: int
    t_ns: int


@dataclass(slots=True)
class Cursor:
    """A reader's progress in one partition. A reader is a group, or the groupless consumers with one client id."""

    start: int | None = None
    """The offset at which the reader started. It is not responsible for earlier records."""
    asked: int = 0
    """The highest fetch offset that the reader has requested."""
    end: int = 0
    """The offset after the last record that the reader has fetched."""
    fetched_ns: int = 0
    delivered_ns: int = 0
    """When the reader was last known to have records to process, or when it began to fetch."""
    passed: OffsetRanges = field(default_factory=OffsetRanges)
    """The offsets that the reader certainly received, because it later fetched from a higher offset."""
    received: OffsetRanges = field(default_factory=OffsetRanges)
    commits: list[Commit] = field(default_factory=list)
    rewinds_ns: list[int] = field(default_factory=list)
    rewound_by_ns: int = 0
    """The reader's longest rewind, as the time between the writes of the first and the last record that it repeats."""
    had_no_offset: bool = False
    """True if the reader started without a committed offset, so that `auto.offset.reset` applied."""
    had_offset: bool = False
    """True if an OffsetFetch has returned a committed offset."""

    @property
    def committed(self) -> int:
        return self.commits[-1].offset if self.commits else 0

    def commit_of(self, offset: int) -> Commit | None:
        """Return the first commit that covered a record."""
        if self.start is None or offset < self.start:
            return None
        index = bisect_right(self.commits, offset, key=lambda commit: commit.offset)
        return self.commits[index] if index < len(self.commits) else None


@dataclass(slots=True)
class Member:
    first_ns: int
    last_ns: int = 0
    assigned_ns: int = 0
    session_timeout_ns: int = 0
    has_committed: bool = False
    has_left: bool = False


@dataclass(slots=True, eq=False)
class Group:
    name: str
    first_ns: int
    last_ns: int = 0
    coordinator: int = -1
    has_joined: bool = False
    client_ids: set[str] = field(default_factory=set)
    producer_ids: set[int] = field(default_factory=set)
    """The ids of the transactional producers that commit this group's offsets."""
    members: dict[str, Member] = field(default_factory=dict)
    cursors: defaultdict[PartitionKey, Cursor] = field(default_factory=lambda: defaultdict(Cursor))
    commits_ns: list[int] = field(default_factory=list)
    """The times of all commit requests outside transactions."""
    rebalances_ns: list[int] = field(default_factory=list)
    """The times at which a member joined or rejoined, or confirmed that it had revoked partitions."""
    leaves_ns: list[int] = field(default_factory=list)

    @property
    def committed_topics(self) -> set[str]:
        return {topic for (topic, _), cursor in self.cursors.items() if cursor.commits}


class Reads:
    """Tracks the fetches, offset commits and group memberships of the clients under test."""

    def __init__(self) -> None:
        self.groups: dict[str, Group] = {}
        self.topics: set[str] = set()
        """The topics from which records were fetched or committed."""
        self.committed_ns = 0
        """When a group last committed a higher offset."""
        self.assigned_ns = 0
        """When a member last received its assignment."""
        self.out_of_range: dict[PartitionKey, int] = {}
        """The first fetch offset in each partition that got OFFSET_OUT_OF_RANGE."""
        self._ungrouped: defaultdict[tuple[str, PartitionKey], Cursor] = defaultdict(Cursor)
        self._by_connection: dict[tuple[int, str, PartitionKey], Cursor] = {}
        self._about_to_fetch: defaultdict[tuple[str, PartitionKey], dict[str, int]] = defaultdict(dict)
        """By client id and partition: the groups that have just requested their offset, and the offset returned."""
        self._received: defaultdict[tuple[str, PartitionKey], OffsetRanges] = defaultdict(OffsetRanges)
        self._in_transaction: defaultdict[ProducerEpoch, list[LogEntry]] = defaultdict(list)
        self._written: defaultdict[PartitionKey, list[tuple[int, int]]] = defaultdict(list)
        """For each partition, the base offset and acknowledgement time of every batch, including the feed's."""

    @property
    def committed_topics(self) -> set[str]:
        return {topic for group in self.groups.values() for topic in group.committed_topics}

    # --- what there is to read

    def written(self, partition: PartitionKey, offset: int, t_ns: int) -> None:
        insort(self._written[partition], (offset, t_ns))

    def written_ns(self, partition: PartitionKey, offset: int) -> int:
        """Return when the batch with this offset was acknowledged; 0 if that was before the history began."""
        index = bisect_right(self._written[partition], offset, key=lambda batch: batch[0])
        return self._written[partition][index - 1][1] if index else 0

    def first_written(self, partition: PartitionKey) -> int | None:
        """Return the offset of the first batch that was acknowledged since the history began."""
        return self.first_written_after(partition, 0)

    def first_written_after(self, partition: PartitionKey, t_ns: int) -> int | None:
        """Return the offset of the first batch that was acknowledged after this time."""
        index = bisect_right(self._written[partition], t_ns, key=lambda batch: batch[1])
        return self._written[partition][index][0] if index < len(self._written[partition]) else None

    def waiting_since_ns(self, partition: PartitionKey, offset: int) -> int | None:
        """Return when the first batch at or after this offset was acknowledged."""
        index = bisect_right(self._written[partition], (offset, -1))
        return self._written[partition][index][1] if index < len(self._written[partition]) else None

    # --- requests

    def _group(self, name: str, entry: LogEntry) -> Group:
        group = self.groups.setdefault(name, Group(name, entry.asked_ns))
        group.last_ns = entry.t_ns
        group.client_ids.add(entry.client_id)
        return group

    def membership(self, entry: LogEntry) -> None:
        """Record a join, sync, heartbeat or leave request of either group protocol."""
        group, step = self._group(entry.group, entry), entry.step
        if entry.error or not entry.member:
            return
        member = group.members.setdefault(entry.member, Member(entry.asked_ns))
        member.last_ns, group.coordinator = entry.t_ns, entry.broker
        if step == "join":
            group.has_joined = True
            member.session_timeout_ns = entry.session_timeout_ms * NS_PER_MS
        if step in ("join", "revoked"):
            group.rebalances_ns.append(entry.asked_ns)
        elif step == "assigned":
            member.assigned_ns = self.assigned_ns = entry.t_ns
        elif step == "leave":
            member.has_left = True
            group.leaves_ns.append(entry.asked_ns)
            if all(one.has_left for one in group.members.values()):
                for cursor in group.cursors.values():
                    cursor.delivered_ns = 0  # no record is waiting for a group without members

    def position(self, entry: LogEntry, position: PartitionResult) -> None:
        """Record the committed offset that an OffsetFetch response returned for one partition."""
        group, partition = self._group(position.group, entry), position.key
        self._about_to_fetch[entry.client_id, partition][group.name] = position.offset
        cursor = group.cursors[partition]
        cursor.had_no_offset |= position.offset < 0
        cursor.had_offset |= position.offset >= 0
        # The committed offset is the start only if we have seen the group join. Otherwise the consumer may have been
        # running before the history began, and may already have fetched beyond that offset.
        if cursor.start is None and group.has_joined and position.offset >= 0:
            cursor.start = position.offset
        elif cursor.start is not None and max(cursor.start, cursor.committed) < position.offset <= cursor.end:
            # A commit took effect, and its coordinator died before it could log that.
            cursor.commits.append(Commit(position.offset, entry.asked_ns))

    def fetched(self, entry: LogEntry, fetched: PartitionResult) -> tuple[int, int, int]:
        """Record a fetch response for one partition.

        Return the number of its records, how many of them had been fetched before, and the time since which the first
        one had been waiting to be read.
        """
        partition, offset, t_ns = fetched.key, fetched.offset, entry.t_ns
        end, markers = fetched.next_offset or offset, fetched.markers
        cursor = self._cursor(entry, partition, offset)
        cursor.start = offset if cursor.start is None else min(offset, cursor.start)
        for begin, received_end in cursor.received:
            if begin < offset <= received_end:
                cursor.passed.add(begin, offset)
        again = cursor.passed.common(offset, end) - sum(cursor.passed.common(at, at + 1) for at in markers)
        if offset < cursor.end and end > offset:
            cursor.rewinds_ns.append(t_ns)
            rewound_by_ns = self.written_ns(partition, cursor.end - 1) - self.written_ns(partition, offset)
            cursor.rewound_by_ns = max(rewound_by_ns, cursor.rewound_by_ns)
        waited_since_ns = max(self.waiting_since_ns(partition, cursor.end) or t_ns, cursor.delivered_ns or t_ns)
        if end > offset:
            self.topics.add(partition[0])
            self._received[entry.client_id, partition].add(offset, end)
            cursor.received.add(offset, end)
        if end > offset or not cursor.delivered_ns:
            cursor.delivered_ns = t_ns
        cursor.asked, cursor.end, cursor.fetched_ns = max(offset, cursor.asked), max(end, cursor.end), t_ns
        return end - offset - len(markers), again, waited_since_ns

    def fetched_out_of_range(self, entry: LogEntry, fetched: PartitionResult) -> None:
        """Record that a consumer wanted to continue at an offset that the log does not have.

        If this is its first fetch, it is responsible only for the records written since the history began. It may have
        asked for offset 0 in order to read an old topic from its beginning.
        """
        self.out_of_range.setdefault(fetched.key, fetched.offset)
        cursor, first = self._cursor(entry, fetched.key, fetched.offset), self.first_written(fetched.key)
        if cursor.start is None and first is not None:
            cursor.start = max(first, fetched.offset)

    def forget_topic(self, topic: str) -> None:
        """Forget the offsets of a deleted topic, because those of a new topic with its name begin at 0 again."""
        by_partition: list[dict[Any, Any]] = [self._written, self.out_of_range]
        for table in [*by_partition, *(group.cursors for group in self.groups.values())]:
            for partition in [partition for partition in table if partition[0] == topic]:
                del table[partition]
        by_reader: list[dict[Any, Any]] = [self._ungrouped, self._by_connection, self._about_to_fetch, self._received]
        for table in by_reader:
            for key in [key for key in table if key[-1][0] == topic]:
                del table[key]

    def _cursor(self, entry: LogEntry, partition: PartitionKey, offset: int) -> Cursor:
        """Return the cursor of the consumer group, or groupless client, that most likely sent a fetch."""
        client_id, connection = entry.client_id, (entry.broker, entry.client, partition)
        starting = self._about_to_fetch[client_id, partition]
        if connection not in self._by_connection:
            readers = [group.cursors.get(partition) for group in self.groups.values() if client_id in group.client_ids]
            readers.append(self._ungrouped.get((client_id, partition)))
            continuing = [one for one in readers if one and one.fetched_ns and one.asked <= offset <= one.end]
            if starting:
                cursor = self.groups[max(starting, key=lambda name: starting[name] == offset)].cursors[partition]
            else:
                cursor = min(continuing, key=lambda one: one.fetched_ns, default=self._ungrouped[client_id, partition])
            self._by_connection[connection] = cursor
        cursor = self._by_connection[connection]
        for name in [name for name in starting if self.groups[name].cursors[partition] is cursor]:
            del starting[name]
        return cursor

    def commit_request(self, entry: LogEntry) -> None:
        """Record an offset commit. A transactional commit takes effect later, in `transaction_ended`."""
        group = self._group(entry.group, entry)
        if entry.producer:
            group.producer_ids.add(entry.producer[0])
            self._in_transaction[entry.producer].append(entry)
        else:
            group.commits_ns.append(entry.asked_ns)
            self._commit(entry, entry.asked_ns)

    def transaction_ended(self, producer: ProducerEpoch, committed_ns: int) -> None:
        """Apply or discard the offsets of a transaction. `committed_ns` is the commit time, or 0 for an abort."""
        for entry in self._in_transaction.pop(producer, ()):
            if committed_ns:
                self._commit(entry, committed_ns)

    def _commit(self, entry: LogEntry, t_ns: int) -> None:
        group = self.groups[entry.group]
        for committed in entry.committed:
            if committed.error:
                continue
            partition, offset = committed.key, committed.offset
            cursor = group.cursors[partition]
            if cursor.start is None:
                # The consumer started before the history began, or a tool is setting the group's start offset.
                # A transactional commit comes from the producer, whose client id may differ from the consumer's.
                readers = group.client_ids if entry.producer else [entry.client_id]
                earlier = [self._ungrouped.get((client_id, partition)) for client_id in readers]
                cursor.start = min([offset, *(one.start for one in earlier if one and one.start is not None)])
            group.coordinator = entry.broker
            if offset > cursor.committed:
                cursor.commits.append(Commit(offset, t_ns))
                self.committed_ns = t_ns
                self.topics.add(partition[0])
                if offset < cursor.end:
                    _note_backlog(group, t_ns)
            if entry.member in group.members:
                group.members[entry.member].has_committed = True

    # --- conclusions

    def unread_since_ns(self, partition: PartitionKey) -> int | None:
        """Return since when a record has been waiting for the idle readers of a partition, or None if no record is."""
        cursors = [cursor for key, cursor in self._by_connection.items() if key[2] == partition]
        written_ns = self.waiting_since_ns(partition, max((cursor.end for cursor in cursors), default=0))
        return written_ns and max([written_ns, *(cursor.delivered_ns for cursor in cursors)])

    def consumed_until(self, partition: PartitionKey) -> int:
        """Return the offset up to which a partition was committed or, if no group commits its topic, fetched."""
        if partition[0] in self.committed_topics:
            return max(group.cursors.get(partition, Cursor()).committed for group in self.groups.values())
        return max((cursor.end for key, cursor in self._by_connection.items() if key[2] == partition), default=0)

    def skipped(self, group: Group, partition: PartitionKey, log_start: int = 0) -> list[Range]:
        """Return the offsets that a group has moved past, or will have to, although no fetch returned them.

        A group that still has a member will have to skip the offsets before `log_start`, which retention has deleted.
        """
        cursor = group.cursors[partition]
        if cursor.start is None or not (group.members or cursor.commits):
            return []
        has_member = any(not member.has_left for member in group.members.values())
        gaps = [(cursor.start, max(cursor.committed, cursor.asked, log_start if has_member else 0))]
        for client_id in group.client_ids:
            gaps = [smaller for gap in gaps for smaller in self._received[client_id, partition].missing(*gap)]
        return gaps

    def is_redone(self, output_topic: str, failed_ns: int) -> bool:
        """Return whether a failed write is harmless because the service rereads its input before it commits."""
        for group in self.groups.values():
            if group.committed_topics - {output_topic}:
                cursors = group.cursors.values()
                commits = [commit.t_ns for cursor in cursors for commit in cursor.commits if commit.t_ns > failed_ns]
                rewinds = [t_ns for cursor in cursors for t_ns in cursor.rewinds_ns if t_ns > failed_ns]
                if not commits and any(cursor.end > cursor.committed for cursor in cursors):
                    return True
                if commits and rewinds and min(rewinds) < min(commits):
                    return True
        return False


def _note_backlog(group: Group, t_ns: int) -> None:
    """Record that a group is still processing records that it has fetched, so that it has no reason to fetch more."""
    for cursor in group.cursors.values():
        if cursor.delivered_ns and cursor.committed < cursor.end:
            cursor.delivered_ns = max(cursor.delivered_ns, t_ns)
