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
from math import inf
from typing import Any, NamedTuple

from brokerdemo.common.durations import NS_PER_MS, NS_PER_S
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.kafka.request_log_entry import ConnectionId, LogEntry, PartitionResult, ProducerEpoch

type Range = tuple[int, int]


class OffsetRanges:
    """A set of offsets. Ranges are half open: (5, 8) holds the offsets 5, 6 and 7."""

    def __init__(self) -> None:
        self._ranges: list[Range] = []

    def __iter__(self) -> Iterator[Range]:
        return iter(self._ranges)

    def add(self, begin: int, end: int) -> None:
        """Add the offsets in the half-open range [begin, end)."""
        if begin < end:
            # The ranges from `first` until before `last` overlap or touch the new one, and are merged with it.
            first = bisect_left(self._ranges, begin, key=lambda span: span[1])
            last = bisect_right(self._ranges, end, key=lambda span: span[0])
            assert first <= last, "the ranges are sorted and disjoint"
            bounds = [begin, end, *chain(*self._ranges[first:last])]
            self._ranges[first:last] = [(min(bounds), max(bounds))]

    def common(self, begin: int, end: int) -> int:
        """Count the offsets in [begin, end) that are in the set."""
        return sum(max(0, min(end, its_end) - max(begin, its_begin)) for its_begin, its_end in self._ranges)

    def missing(self, begin: int, end: int) -> list[Range]:
        """Return the parts of [begin, end) that are not in the set."""
        gaps = []
        position = begin  # the offsets before it are accounted for
        for its_begin, its_end in self._ranges:
            if position < min(its_begin, end):
                gaps.append((position, min(its_begin, end)))
            position = max(position, its_end)
        if position < end:
            gaps.append((position, end))
        return gaps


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
    """When the reader last got a Fetch response, with or without records; or 0."""
    sent_to: int | None = None
    """The follower that the reader's latest Fetch response has told it to continue at."""
    delivered_ns: int = 0
    """When the reader was last known to have records to process, or when it began to fetch."""
    passed: OffsetRanges = field(default_factory=OffsetRanges)
    """The offsets that the reader certainly received, as its later fetches show."""
    received: OffsetRanges = field(default_factory=OffsetRanges)
    """The offsets in the responses to the reader. A response may have been lost on its way."""
    last_response: Range = (0, 0)
    """The offsets in the latest response that had records."""
    commits: list[Commit] = field(default_factory=list)
    rewinds_ns: list[int] = field(default_factory=list)
    """The times of the responses with records that the reader had been sent before."""
    rewound_by_ns: int = 0
    """The reader's longest rewind, as the time between the writes of the first and the last record that it repeats."""
    had_no_offset: bool = False
    """True if the reader started without a committed offset, so that `auto.offset.reset` applied."""
    had_offset: bool = False
    """True if an OffsetFetch has returned a committed offset."""

    @property
    def committed(self) -> int:
        return self.commits[-1].offset if self.commits else 0

    def advance(self, commit: Commit) -> None:
        assert self.start is not None, "a reader that commits has a start"
        assert commit.offset > self.committed, "`commit_of` needs the commits in ascending order"
        self.commits.append(commit)

    def confirm_responses(self, fetch_offset: int) -> None:
        """Add to `passed` the records that the reader must have received if it now fetches from this offset."""
        # A fetch from offset 5 proves that the response with the offsets 0 to 4 has arrived. If the reader asks for
        # offset 0 again instead, that response may have been lost, and its records are not read twice.
        for begin, end in self.received:
            if begin < fetch_offset <= end:
                self.passed.add(begin, fetch_offset)
        # A response arrives whole. Example: a service gets the offsets 0 to 4, commits 2, crashes and resumes at 2.
        begin, end = self.last_response
        if begin < fetch_offset < end:
            self.passed.add(begin, end)

    def commit_of(self, offset: int) -> Commit | None:
        """Return the first commit that covered a record, or None. No commit covers a record before the `start`."""
        if self.start is None or offset < self.start:
            return None
        index = bisect_right(self.commits, offset, key=lambda commit: commit.offset)
        return self.commits[index] if index < len(self.commits) else None


@dataclass(slots=True)
class Member:
    """A member of a consumer group, from its first request until its latest. A time is 0 if it is not known."""

    first_ns: int
    last_ns: int = 0
    assigned_ns: int = 0
    session_timeout_ns: int = 0
    has_committed: bool = False
    has_left: bool = False


@dataclass(slots=True, eq=False)
class Group:
    """A consumer group, from its first request until its latest."""

    name: str
    first_ns: int
    last_ns: int = 0
    coordinator: int = -1
    """The broker that has last accepted a commit or a request of a member, or -1."""
    has_joined: bool = False
    """True if a member has joined since the history began."""
    client_ids: set[str] = field(default_factory=set)
    producer_ids: set[int] = field(default_factory=set)
    """The ids of the transactional producers that commit this group's offsets."""
    members: dict[str, Member] = field(default_factory=dict)
    cursors: defaultdict[TopicPartition, Cursor] = field(default_factory=lambda: defaultdict(Cursor))
    commits_ns: list[int] = field(default_factory=list)
    """The times of all commit requests outside transactions."""
    rebalances_ns: list[int] = field(default_factory=list)
    """The times at which a member joined or rejoined, or confirmed that it had revoked partitions."""
    leaves_ns: list[int] = field(default_factory=list)

    @property
    def lifetime_s(self) -> float:
        """The time from the group's first request until its latest."""
        return (self.last_ns - self.first_ns) / NS_PER_S

    @property
    def committed_topics(self) -> set[str]:
        return {topic for (topic, _), cursor in self.cursors.items() if cursor.commits}

    @property
    def has_member(self) -> bool:
        """True if some member has not left the group. It may have died without leaving."""
        return any(not member.has_left for member in self.members.values())

    def has_started_in(self, topic: str) -> bool:
        """Return whether the group has a start offset in some partition of a topic."""
        return any(name == topic and cursor.start is not None for (name, _), cursor in self.cursors.items())


class Delivery(NamedTuple):
    """What one Fetch response has delivered from one partition."""

    records: int
    repeated: int
    """How many of the records the reader had certainly received before."""
    waited_since_ns: int
    """Since when the first new record had been waiting to be read."""


class _Written(NamedTuple):
    base_offset: int
    acked_ns: int


class _Reached(NamedTuple):
    end: int
    t_ns: int


class _ClientPartition(NamedTuple):
    client_id: str
    partition: TopicPartition


class _ConnectionPartition(NamedTuple):
    connection: ConnectionId
    partition: TopicPartition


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
        self.out_of_range: dict[TopicPartition, int] = {}
        """The first fetch offset in each partition that got OFFSET_OUT_OF_RANGE."""
        self._ungrouped: defaultdict[_ClientPartition, Cursor] = defaultdict(Cursor)
        """The cursor of the fetches that belong to no known group."""
        self._by_connection: dict[_ConnectionPartition, Cursor] = {}
        """The cursor to which a connection's fetches are attributed."""
        self._about_to_fetch: defaultdict[_ClientPartition, dict[str, int]] = defaultdict(dict)
        """The groups that have just requested their offset, and the offset returned."""
        self._received: defaultdict[_ClientPartition, OffsetRanges] = defaultdict(OffsetRanges)
        """The fetched offsets, whichever group they were attributed to."""
        self._in_transaction: defaultdict[ProducerEpoch, list[LogEntry]] = defaultdict(list)
        """The offset commits in each producer's open transaction."""
        self._written: defaultdict[TopicPartition, list[_Written]] = defaultdict(list)
        """Every acknowledged batch, including the feed's."""
        self._reached: defaultdict[TopicPartition, list[_Reached]] = defaultdict(list)
        """Each Fetch response that went further than all before it."""

    @property
    def committed_topics(self) -> set[str]:
        return {topic for group in self.groups.values() for topic in group.committed_topics}

    # --- what there is to read

    def written(self, partition: TopicPartition, offset: int, t_ns: int) -> None:
        """Record that the batch with this base offset was acknowledged."""
        insort(self._written[partition], _Written(offset, t_ns))

    def written_ns(self, partition: TopicPartition, offset: int) -> int:
        """Return when the batch with this offset was acknowledged; 0 if that was before the history began."""
        index = bisect_right(self._written[partition], offset, key=lambda batch: batch.base_offset)
        return self._written[partition][index - 1].acked_ns if index else 0

    def first_written_after(self, partition: TopicPartition, t_ns: int) -> int | None:
        """Return the offset of the first batch that was acknowledged after this time."""
        # The list is sorted by offset. This relies on a leader acknowledging its batches in that order.
        index = bisect_right(self._written[partition], t_ns, key=lambda batch: batch.acked_ns)
        return self._written[partition][index].base_offset if index < len(self._written[partition]) else None

    def waiting_since_ns(self, partition: TopicPartition, offset: int) -> int | None:
        """Return when the first batch at or after this offset was acknowledged."""
        index = bisect_left(self._written[partition], offset, key=lambda batch: batch.base_offset)
        return self._written[partition][index].acked_ns if index < len(self._written[partition]) else None

    def first_read_ns(self, partition: TopicPartition, offset: int) -> float:
        """Return the earliest time at which any reader can have got a record, or `inf`."""
        index = bisect_right(self._reached[partition], offset, key=lambda response: response.end)
        return self._reached[partition][index].t_ns if index < len(self._reached[partition]) else inf

    # --- requests

    def _group(self, name: str, entry: LogEntry) -> Group:
        """Return the group with this name, and record that it has sent a request."""
        group = self.groups.setdefault(name, Group(name, entry.asked_ns))
        group.last_ns = entry.t_ns
        group.client_ids.add(entry.client_id)
        return group

    def membership(self, entry: LogEntry) -> None:
        """Record a join, sync, heartbeat or leave request of either group protocol."""
        group, step = self._group(entry.group, entry), entry.step
        # A rejected request changes no membership. A successful one lacks the member id if it is a LeaveGroup that
        # names a static member only by its `group.instance.id`, as an administrator's does.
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
            if not group.has_member:
                for cursor in group.cursors.values():
                    cursor.delivered_ns = 0  # no record is waiting for a group without members

    def position(self, entry: LogEntry, position: PartitionResult) -> None:
        """Record the committed offset that an OffsetFetch response returned for one partition."""
        group, partition = self._group(position.group, entry), position.topic_partition
        self._about_to_fetch[_ClientPartition(entry.client_id, partition)][group.name] = position.offset
        cursor = group.cursors[partition]
        cursor.had_no_offset |= position.offset < 0
        cursor.had_offset |= position.offset >= 0
        # The committed offset is the start only if we have seen the group join. Otherwise the consumer may have been
        # running before the history began, and may already have fetched beyond that offset.
        if cursor.start is None:
            if group.has_joined and position.offset >= 0:
                cursor.start = position.offset
        elif max(cursor.start, cursor.committed) < position.offset <= cursor.end:
            # A commit took effect, and its coordinator died before it could log that.
            # An offset beyond `end` is not taken for such a commit, because the reader has not fetched that far.
            cursor.advance(Commit(position.offset, entry.asked_ns))

    def fetched(self, entry: LogEntry, fetched: PartitionResult) -> Delivery:
        """Record a fetch response for one partition."""
        partition, offset, t_ns = fetched.topic_partition, fetched.offset, entry.t_ns
        end = fetched.next_offset or offset  # an empty response has no next offset
        has_records = end > offset
        cursor = self._cursor(entry, partition, offset)
        # A reader that seeks back to before its start becomes responsible for those records too.
        cursor.start = offset if cursor.start is None else min(offset, cursor.start)

        cursor.sent_to = fetched.read_replica
        cursor.confirm_responses(offset)
        # A transaction marker occupies an offset but is no record, so it is left out of both counts.
        repeated_markers = sum(cursor.passed.common(marker, marker + 1) for marker in fetched.markers)
        delivery = Delivery(
            records=end - offset - len(fetched.markers),
            repeated=cursor.passed.common(offset, end) - repeated_markers,
            waited_since_ns=self._waited_since_ns(cursor, partition, t_ns),
        )

        if has_records:
            if offset < cursor.end:
                cursor.rewinds_ns.append(t_ns)
                rewound_by_ns = self.written_ns(partition, cursor.end - 1) - self.written_ns(partition, offset)
                cursor.rewound_by_ns = max(rewound_by_ns, cursor.rewound_by_ns)
            if self.first_read_ns(partition, end - 1) == inf:
                self._reached[partition].append(_Reached(end, t_ns))
            self.topics.add(partition.topic)
            self._received[_ClientPartition(entry.client_id, partition)].add(offset, end)
            cursor.received.add(offset, end)
            cursor.last_response = offset, end
        # An empty response sets the time only if it is the reader's first, or its first since all members left.
        if has_records or not cursor.delivered_ns:
            cursor.delivered_ns = t_ns
        cursor.asked = max(offset, cursor.asked)
        cursor.end = max(end, cursor.end)
        cursor.fetched_ns = t_ns
        return delivery

    def _waited_since_ns(self, cursor: Cursor, partition: TopicPartition, now_ns: int) -> int:
        """Return since when a reader's next record has existed while the reader had nothing else to do."""
        written_ns = self.waiting_since_ns(partition, cursor.end)
        if not written_ns or not cursor.delivered_ns:
            return now_ns  # there is no such record, or the reader has only just begun to fetch
        return max(written_ns, cursor.delivered_ns)

    def fetched_out_of_range(self, entry: LogEntry, fetched: PartitionResult) -> None:
        """Record that a consumer wanted to continue at an offset that the log does not have.

        If this is its first fetch, it is responsible only for the records written since the history began. It may have
        asked for offset 0 in order to read an old topic from its beginning.
        """
        self.out_of_range.setdefault(fetched.topic_partition, fetched.offset)
        cursor = self._cursor(entry, fetched.topic_partition, fetched.offset)
        first = self.first_written_after(fetched.topic_partition, 0)
        # If nothing has been written yet, the fetch after `auto.offset.reset` sets the start. The fetch offset is above
        # `first` if the consumer wanted to begin at a later record, so it is not responsible for those before that.
        if cursor.start is None and first is not None:
            cursor.start = max(first, fetched.offset)

    def forget_topic(self, topic: str) -> None:
        """Forget the offsets of a deleted topic, because those of a new topic with its name begin at 0 again."""
        by_partition: list[dict[Any, Any]] = [self._written, self._reached, self.out_of_range]
        for table in [*by_partition, *(group.cursors for group in self.groups.values())]:
            for partition in [partition for partition in table if partition.topic == topic]:
                del table[partition]
        by_reader: list[dict[Any, Any]] = [self._ungrouped, self._by_connection, self._about_to_fetch, self._received]
        for table in by_reader:
            for key in [key for key in table if key.partition.topic == topic]:
                del table[key]

    def _cursor(self, entry: LogEntry, partition: TopicPartition, offset: int) -> Cursor:
        """Return the cursor of the consumer group, or groupless client, that most likely sent a fetch."""
        connection = _ConnectionPartition(entry.connection, partition)
        if connection not in self._by_connection:
            self._by_connection[connection] = self._guess_reader(entry, partition, offset)
        cursor = self._by_connection[connection]
        # The group has begun to fetch, so it is no longer a candidate for the next new connection.
        starting = self._about_to_fetch[_ClientPartition(entry.client_id, partition)]
        for name in [name for name in starting if self.groups[name].cursors[partition] is cursor]:
            del starting[name]
        return cursor

    def _guess_reader(self, entry: LogEntry, partition: TopicPartition, offset: int) -> Cursor:
        """Return the cursor of the reader that a new connection belongs to, given its first fetch offset."""
        client_id = entry.client_id
        cursors = [group.cursors.get(partition) for group in self.groups.values() if client_id in group.client_ids]
        cursors.append(self._ungrouped.get(_ClientPartition(client_id, partition)))
        readers = [cursor for cursor in cursors if cursor is not None]
        # A consumer continues at the follower that its leader has just named, while another group may be starting.
        for reader in readers:
            if reader.sent_to == entry.broker and offset <= reader.end:
                return reader
        # A consumer starts. Example: the groups billing and audit have just got the offsets 0 and 5, and this fetch
        # asks for 5, so it is audit's. If no offset agrees, as after `auto.offset.reset`, the first group is taken.
        if starting := self._about_to_fetch[_ClientPartition(client_id, partition)]:
            name = next((name for name, committed in starting.items() if committed == offset), next(iter(starting)))
            return self.groups[name].cursors[partition]
        # A consumer continues at a new leader. Of several at this offset, the longest silent one has lost its leader.
        # It asks for `end` if its last response arrived, and for `asked` again if not. A cursor that has never fetched
        # has 0 for both, and must not claim a fetch from offset 0.
        continuing = [reader for reader in readers if reader.fetched_ns and reader.asked <= offset <= reader.end]
        if continuing:
            return min(continuing, key=lambda reader: reader.fetched_ns)
        return self._ungrouped[_ClientPartition(client_id, partition)]

    def commit_request(self, entry: LogEntry) -> None:
        """Record an offset commit. A transactional commit takes effect later, in `transaction_ended`."""
        group = self._group(entry.group, entry)
        # Of the two commit requests, only TxnOffsetCommit names a producer.
        if entry.producer:
            group.producer_ids.add(entry.producer.producer_id)
            self._in_transaction[entry.producer].append(entry)
        else:
            group.commits_ns.append(entry.asked_ns)
            self._commit(entry, entry.asked_ns)

    def transaction_ended(self, producer: ProducerEpoch, committed_ns: int) -> None:
        """Apply or discard the offsets of a transaction. `committed_ns` is the commit time, or 0 for an abort."""
        commits = self._in_transaction.pop(producer, ())
        if committed_ns:
            for entry in commits:
                self._commit(entry, committed_ns)

    def _commit(self, entry: LogEntry, t_ns: int) -> None:
        """Apply the offsets that the coordinator has accepted in a commit request. They took effect at `t_ns`."""
        group = self.groups[entry.group]
        for committed in entry.committed:
            if committed.error:
                continue
            partition, offset = committed.topic_partition, committed.offset
            cursor = group.cursors[partition]
            if cursor.start is None:
                cursor.start = self._start_before_first_commit(group, entry, committed)
            group.coordinator = entry.broker
            # An idle consumer may commit the same offset again, and one that seeks back a lower one.
            if offset > cursor.committed:
                cursor.advance(Commit(offset, t_ns))
                self.committed_ns = t_ns
                self.topics.add(partition.topic)
                if offset < cursor.end:
                    # Example: it has fetched 500 records and commits the first 10, so it is busy and not stalled.
                    _note_backlog(group, t_ns)
            # A consumer that uses `assign()` commits without a member id, and so does an older transactional producer.
            if entry.member in group.members:
                group.members[entry.member].has_committed = True

    def _start_before_first_commit(self, group: Group, entry: LogEntry, committed: PartitionResult) -> int:
        """Return the start offset of a group that commits a partition although no fetch was attributed to it.

        Example: a consumer was running before the history began, so its fetches from offset 2 seemed to have no group.
        When it commits 5, its start is 2. If a tool sets the group's offset to 5 without fetching, the start is 5.
        """
        # A transactional commit comes from the producer, whose client id may differ from the consumer's.
        client_ids = group.client_ids if entry.producer else [entry.client_id]
        earlier = [self._ungrouped.get(_ClientPartition(name, committed.topic_partition)) for name in client_ids]
        return min([committed.offset, *(old.start for old in earlier if old and old.start is not None)])

    # --- conclusions

    def is_read_by_group(self, topic: str) -> bool:
        return any(group.has_started_in(topic) for group in self.groups.values())

    def committed(self, partition: TopicPartition) -> int:
        """Return the offset of the group that is furthest ahead. One that has not read the partition is at 0."""
        return max(group.cursors.get(partition, Cursor()).committed for group in self.groups.values())

    def members_since(self, t_ns: int) -> dict[str, Member]:
        """Return the group members that first joined after this time, by member id."""
        members = (pair for group in self.groups.values() for pair in group.members.items())
        return {member_id: member for member_id, member in members if member.first_ns > t_ns}

    def commits_between(self, begin_ns: int, end_ns: int) -> list[int]:
        """Return the times of the offset commits outside transactions from `begin_ns` until before `end_ns`."""
        commits_ns = (t_ns for group in self.groups.values() for t_ns in group.commits_ns)
        return sorted(t_ns for t_ns in commits_ns if begin_ns <= t_ns < end_ns)

    def unread_since_ns(self, partition: TopicPartition) -> int | None:
        """Return since when a record has been waiting for the idle readers of a partition, or None if no record is."""
        cursors = [cursor for key, cursor in self._by_connection.items() if key.partition == partition]
        # A record waits only if no reader has fetched it. There are no cursors just after the topic was deleted.
        written_ns = self.waiting_since_ns(partition, max((cursor.end for cursor in cursors), default=0))
        if written_ns is None:
            return None
        # The wait begins no earlier than the last time at which a reader had other records to process.
        return max([written_ns, *(cursor.delivered_ns for cursor in cursors)])

    def consumed_until(self, partition: TopicPartition) -> int:
        """Return the offset up to which a partition was committed or, if no group commits its topic, fetched."""
        if partition.topic in self.committed_topics:
            return self.committed(partition)
        return max((cursor.end for key, cursor in self._by_connection.items() if key.partition == partition), default=0)

    def skipped(self, group: Group, partition: TopicPartition, log_start: int = 0) -> list[Range]:
        """Return the offsets that a group has moved past, or will have to, although no fetch returned them.

        A group that still has a member will have to skip the offsets before `log_start`, which retention has deleted.
        """
        cursor = group.cursors[partition]
        if cursor.start is None:
            return []
        if not group.members and not cursor.commits:
            return []  # a consumer that neither joins nor commits is free to seek
        # A group moves past a record by committing a higher offset, or by fetching from one, as after a seek.
        position = max(cursor.committed, cursor.asked)
        if group.has_member:
            position = max(position, log_start)
        gaps = [(cursor.start, position)]
        for client_id in group.client_ids:
            received = self._received[_ClientPartition(client_id, partition)]
            gaps = [smaller for gap in gaps for smaller in received.missing(*gap)]
        return gaps

    def is_redone(self, output_topic: str, failed_ns: int) -> bool:
        """Return whether a failed write is harmless because the service rereads its input before it commits."""
        # A group that commits only the output topic is downstream of the write, and cannot cause it again.
        upstream = (group for group in self.groups.values() if group.committed_topics - {output_topic})
        return any(_rereads_before_commit(group, failed_ns) for group in upstream)


def _rereads_before_commit(group: Group, failed_ns: int) -> bool:
    """Return whether a group has read its input again since a write failed, or would do so after a restart.

    All of its partitions count, because the requests do not show which input the failed write was for.
    """
    cursors = group.cursors.values()
    commits_ns = [commit.t_ns for cursor in cursors for commit in cursor.commits if commit.t_ns > failed_ns]
    if not commits_ns:
        # Example: the service exits on the delivery error. Its next start fetches the uncommitted records again.
        return any(cursor.end > cursor.committed for cursor in cursors)
    # Example: the service seeks back to its committed offset, and only then commits again.
    return any(failed_ns < t_ns < min(commits_ns) for cursor in cursors for t_ns in cursor.rewinds_ns)


def _note_backlog(group: Group, t_ns: int) -> None:
    """Record that a group is still processing records that it has fetched, so that it has no reason to fetch more."""
    for cursor in group.cursors.values():
        # A time of 0 means that nobody is fetching the partition, and must stay. `t_ns` is when the commit arrived, so
        # a Fetch response that was logged before the commit's response may have a later time.
        if cursor.delivered_ns and cursor.committed < cursor.end:
            cursor.delivered_ns = max(cursor.delivered_ns, t_ns)
