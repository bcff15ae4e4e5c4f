"""The history of a program's requests, built from the brokers' request logs (`broker/serving/request_log.py`).

`add` takes the log entries, and `begin` marks the start of a fault. This module answers the questions that stored
records cannot: how long a record had to wait, and whether the program has resumed its work (`unfinished`).
"""

from bisect import bisect_left
from collections import defaultdict, deque
from collections.abc import Iterable, Iterator, KeysView, Mapping
from dataclasses import dataclass, replace
from typing import Literal

from brokerdemo.durations import NS_PER_MS, NS_PER_S
from brokerdemo.judge.libraries import Client, Library
from brokerdemo.judge.reads import Cursor, Group, Member, Reads
from brokerdemo.judge.records import SentBatch, Writes
from brokerdemo.kafka.client_ids import is_internal_client
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.request_log_entry import ConnectionId, LogEntry, PartitionResult, RequestId
from brokerdemo.topic_partition import TopicPartition

ALIVE_NS = 3 * NS_PER_S
"""If a program wrote or fetched within this time before a fault, it must do so again after the fault.

It spans several idle fetches, and the writes of a program that writes every second or two.
"""
RESUMED_NS_MIN = 500 * NS_PER_MS
"""An activity must recur for this long to count as resumed. An idle fetch takes as long (`fetch.max.wait.ms`)."""
BUSY_NS = 3 * NS_PER_S
"""A group that has been committing for this long has resumed its work, even if it cannot catch up with its input.

It is longer than a client takes to drain its buffers.
"""
SIGNS_MIN = 3
"""How often an activity must occur before its usual interval counts as known. Three occurrences give two intervals."""


@dataclass(frozen=True, slots=True)
class Wait:
    """An interval during which a record was waiting to be written to a partition, or to be read from it."""

    verb: Literal["write", "read"]
    partition: TopicPartition
    begin_ns: int
    end_ns: int
    is_over: bool = True
    """False if the record was still waiting at `end_ns`, the time of the verdict."""
    client_id: str | None = None
    """The client that wrote or fetched the record, or None if no request for it has come."""

    @property
    def ms(self) -> float:
        return round(max(0, self.end_ns - self.begin_ns) / NS_PER_MS, 1)


@dataclass(slots=True)
class Activity:
    """The numbers of records written and read since the current fault began, and the longest wait."""

    acked: int = 0
    read: int = 0
    read_twice: int = 0
    longest_wait: Wait | None = None


class Recurrence:
    """The times of a recurring activity, such as writing, and its longest pause before the first fault."""

    def __init__(self) -> None:
        self._times_ns: list[int] = []
        self.pause_ns = 0

    @property
    def is_known(self) -> bool:
        return len(self._times_ns) >= SIGNS_MIN

    @property
    def last_ns(self) -> int:
        return self._times_ns[-1] if self._times_ns else 0

    def add(self, t_ns: int, *, is_usual: bool) -> None:
        """Record one occurrence. Pass `is_usual=False` if a fault may have caused the pause before it."""
        if self._times_ns and is_usual:
            self.pause_ns = max(self.pause_ns, t_ns - self.last_ns)
        # A broker takes an entry's time before it writes the line, so the entry can be read after a later one of
        # another broker. `has_resumed` needs the list sorted.
        self._times_ns.append(max(t_ns, self.last_ns))

    def is_alive(self, now_ns: int) -> bool:
        """Return whether the activity is still going on: it has not paused for much longer than usual."""
        # The factor is a margin. It must be above 1, because a pause may be a little longer than any seen so far.
        return bool(self._times_ns) and now_ns - self.last_ns <= max(ALIVE_NS, 2 * self.pause_ns)

    def has_resumed(self, since_ns: int) -> bool:
        """Return whether the activity has recurred for longer than its usual pause since `since_ns`.

        A single burst is not enough, because a client library may still drain its buffer while the program hangs.
        """
        times_ns = self._times_ns[bisect_left(self._times_ns, since_ns) :]
        return bool(times_ns) and times_ns[-1] - times_ns[0] >= max(self.pause_ns, RESUMED_NS_MIN)


class ProgramHistory:
    """Everything that the clients under test have written, fetched and committed since `start_ns`.

    `wall_clock_ns` is the offset of the wall clock from the monotonic clock that the request logs use.
    """

    def __init__(self, wall_clock_ns: int, start_ns: int = 0) -> None:
        self.wall_clock_ns = wall_clock_ns
        self.start_ns = start_ns
        self.fault_ns = 0
        """When the current fault began, or 0 if there has been none since the program was last started."""
        self.stopped_ns = 0
        """When the program was sent SIGTERM during the current fault, or exited because its buffer was full; or 0."""
        self.progress_ns = 0
        """When a record was last written or read."""
        self._advanced_ns = 0
        self._joins_ns: dict[RequestId, int] = {}
        """For each JoinGroup request that awaits its response, the time until which the coordinator may delay it.

        The coordinator waits for the other members to rejoin, and gives up on a dead one after a session timeout.
        """
        self.positions: dict[TopicPartition, int] = {}
        """The next fetch offset in each partition that the program has fetched from since it was last started."""
        self.fed_ends: dict[TopicPartition, int] = {}
        """The offset after the last record that our own clients have written to each partition."""
        self._fed_records: dict[tuple[str, TopicPartition], int] = {}
        """The size of the latest batch that each connection of our own clients has sent to a partition."""
        self.last_read: TopicPartition | None = None
        self.requests: deque[LogEntry] = deque(maxlen=100_000)
        self.strike: LogEntry | None = None
        """The first request that triggered a request fault."""
        self.struck_ns = 0
        """When a request last triggered a request fault."""
        self.clients: defaultdict[str, Client] = defaultdict(Client)
        self.transaction_timeout_ns = 0
        """The `transaction.timeout.ms` of the most recent transactional producer."""
        self.activity = Activity()
        self.writes = Writes()
        self.reads = Reads()
        self.observed_until_ns = 0
        """When the test that these requests belong to has ended, or 0."""
        self.deleted_ns: dict[str, int] = {}
        """When each deleted topic was last deleted."""
        self._run_ns = start_ns
        """When the program was last started or killed."""
        self._claims_ns: defaultdict[str, dict[object, int]] = defaultdict(dict)
        """For each `transactional.id=...` or `group.instance.id=...` in use, when each client first used it."""
        self._withheld: set[RequestId] = set()
        """The requests that have taken effect while a fault was holding back their response."""
        self.killed_ns = 0
        """When the program was last killed, or 0."""
        self._dead_connections: set[ConnectionId] = set()
        """The connections of the killed program."""
        self._sets_timestamps: set[str] = set()
        """The clients that set their own record timestamps, which therefore do not show when a record was created."""
        self._previous: dict[tuple[str, TopicPartition], SentBatch] = {}
        """The latest new batch of each client id for each partition."""
        self._first_sent_ns: dict[tuple[TopicPartition, int], int] = {}
        """By partition and record id: when a record that is still unacknowledged was first sent, in whichever batch."""
        self._writing = Recurrence()
        self._fetching: defaultdict[TopicPartition, Recurrence] = defaultdict(Recurrence)
        # What the program was doing when the current fault began, and must therefore resume:
        self._expects_writes = False
        self._expected_fetches: list[TopicPartition] = []
        self._expects_commits = False

    # --- requests

    def add(self, entry: LogEntry) -> None:
        """Add the next entry of the request logs. Entries must be added in causal order."""
        # The writes of our own clients count here too: they are the input that the program has to read.
        for response in entry.produced:
            if not response.error:
                self.reads.written(response.topic_partition, response.offset, entry.t_ns)
        if is_internal_client(entry.client_id):
            self._fed(entry)
            return
        connection = entry.connection
        if entry.api == "ApiVersions":  # a new process may have been given the port of a dead one
            self._dead_connections.discard(connection)
        # Only fetches are dropped. A write or a commit of a killed program takes effect all the same.
        if entry.fetched and connection in self._dead_connections and entry.t_ns > self.killed_ns:
            return  # the client was dead, so it never received this response
        self.requests.append(entry)
        self.clients[entry.client_id].add(entry)
        if entry.struck:
            self.struck_ns = entry.t_ns
            if self.strike is None:
                self.strike = entry
        self._follow_rebalance(entry)
        for fields in entry.batches:
            self._sent(self.writes.sent(entry, fields))
        # Only the entries of an effect or a response have `asked_ns`. A delayed response has one of each, and its
        # effect must count once: a delayed EndTxn must not end the producer's next transaction too.
        if entry.asked_ns and entry.request not in self._withheld:
            self._took_effect(entry)
        if entry.withheld:
            self._withheld.add(entry.request)
        if entry.is_response:
            self._responded(entry)

    def _follow_rebalance(self, entry: LogEntry) -> None:
        """Record the arrival of a JoinGroup request, and count its response and an assignment as progress."""
        is_arrival_of_join = entry.session_timeout_ms and not entry.asked_ns
        if is_arrival_of_join:
            self._joins_ns[entry.request] = entry.t_ns + entry.session_timeout_ms * NS_PER_MS
        elif entry.request in self._joins_ns:
            del self._joins_ns[entry.request]
            self._advanced_ns = entry.t_ns
        elif entry.step == "assigned" and not entry.error:
            self._advanced_ns = entry.t_ns

    def _fed(self, entry: LogEntry) -> None:
        """Update `fed_ends` for a write of our own clients. The request has its size, and the response its offset."""
        for batch in entry.batches:
            self._fed_records[entry.client, batch.topic_partition] = batch.records
        for response in entry.produced:
            # The size is not known if the request arrived before the history began. The response still proves that
            # there is a record at its offset.
            records = self._fed_records.pop((entry.client, response.topic_partition), 1)
            if not response.error:
                # The response to an idempotent retry has the batch's original offset, which may be below the end.
                self.fed_ends[response.topic_partition] = max(
                    self.fed_ends.get(response.topic_partition, 0), response.offset + records
                )

    def _took_effect(self, entry: LogEntry) -> None:
        """Record what a request changed on the brokers, whether or not its client learned of it."""
        if entry.committed:
            self.reads.commit_request(entry)
        elif entry.step:
            self.reads.membership(entry)
            # Each new process with a `group.instance.id` gets a new member id, which therefore tells the instances
            # apart. A first join that was rejected has none.
            if entry.step == "join" and entry.instance and entry.member:
                self._claims_ns[f"group.instance.id={entry.instance}"].setdefault(entry.member, entry.t_ns)
        elif entry.producer and not entry.error:  # EndTxn
            committed_ns = entry.asked_ns if entry.commits else 0
            self.writes.transaction_ended(entry.producer, committed_ns)
            self.reads.transaction_ended(entry.producer, committed_ns)
        elif entry.api == "InitProducerId" and entry.transactional_id and not entry.error:
            # Producers with one transactional id have no member id, so their connections tell them apart.
            self._claims_ns[f"transactional.id={entry.transactional_id}"].setdefault(entry.client, entry.t_ns)
            self.transaction_timeout_ns = entry.transaction_timeout_ms * NS_PER_MS

    def _responded(self, entry: LogEntry) -> None:
        """Record what a client learned from a response."""
        for response in entry.produced:
            if (batch := self.writes.produced(entry, response)) is not None:
                self._acknowledged(batch, entry.t_ns)
        for fetched in entry.fetched:
            if not fetched.error:
                self._fetched(entry, fetched)
            elif fetched.error == ErrorCode.OFFSET_OUT_OF_RANGE:
                self.reads.fetched_out_of_range(entry, fetched)
        for position in entry.positions:
            self.reads.position(entry, position)

    def topic_deleted(self, topic: str, t_ns: int) -> None:
        """Record the deletion of a topic. The records that were consumed until then are not expected in its log.

        Example: a test reads and commits ten orders, deletes the topic, and creates it again for its next step. The
        new log lacks the ten orders, or has other records at their offsets, and yet none is lost.
        """
        consumed = {key: self.reads.consumed_until(key) for key in self.writes.partitions if key.topic == topic}

        def is_consumed(batch: SentBatch) -> bool:
            if batch.partition not in consumed:
                return False
            # A batch with acks=0 has no known offset, so it is assumed to be consumed. Any other batch has the
            # offset -1 until it is acknowledged, and then counts as consumed if its last record was.
            return not batch.acks or 0 <= batch.offset <= consumed[batch.partition] - batch.records

        self.writes.forget(is_consumed)
        self.reads.forget_topic(topic)
        self.deleted_ns[topic] = t_ns

    def sent(self, api: str, since_ns: int = 0) -> list[LogEntry]:
        """Return the first entry of each request of one type that arrived after `since_ns`.

        The entry that only marks a triggered fault is skipped, because it has neither the records nor the response.
        """
        # Going backwards, an earlier entry of a request replaces its later one, and keeps that one's place.
        first_entries = {one.request: one for one in reversed(self.requests) if one.api == api and not one.struck}
        return [one for one in reversed(first_entries.values()) if one.arrived_ns > since_ns]

    def library(self, client_id: str) -> Library:
        return self.clients[client_id].library

    def _sent(self, batch: SentBatch) -> None:
        """Record what the first attempt at a batch shows about the time for which its records have waited."""
        if len(batch.sent_ns) > 1:
            return
        sent_ns = batch.first_sent_ns
        if self._has_impossible_timestamp(batch) or self._has_stale_timestamp(batch):
            self._sets_timestamps.add(batch.client_id)
        self._previous[batch.client_id, batch.partition] = batch
        for record_id in batch.fields.ids:
            self._first_sent_ns.setdefault((batch.partition, record_id), sent_ns)
        if not batch.acks:
            self._acknowledged(batch, sent_ns)

    def _has_impossible_timestamp(self, batch: SentBatch) -> bool:
        """Return whether a batch claims to be from before the history began or from the future, by a second or more."""
        return not self.start_ns - NS_PER_S < self._created_ns(batch) < batch.first_sent_ns + NS_PER_S

    def _has_stale_timestamp(self, batch: SentBatch) -> bool:
        """Return whether a batch claims to be as old as one that was acknowledged more than a second ago.

        Example: a program gives all records one timestamp. A producer that really had the second record in its queue
        would have sent it right after the first.
        """
        previous = self._previous.get((batch.client_id, batch.partition))
        # While the previous batch is unacknowledged, this one may really have been queued behind it.
        if previous is None or not previous.acked_ns:
            return False
        # The second is a margin. It must be above the time that a producer takes to send a batch from its queue.
        was_idle = previous.acked_ns < batch.first_sent_ns - NS_PER_S
        return was_idle and self._created_ns(batch) <= self._created_ns(previous)

    def _acknowledged(self, batch: SentBatch, t_ns: int) -> None:
        """Count a batch as written, and end the wait of its records."""
        self.activity.acked += batch.records
        self._note(Wait("write", batch.partition, self.wanted_ns(batch), t_ns, client_id=batch.client_id))
        for record_id in batch.fields.ids:
            self._first_sent_ns.pop((batch.partition, record_id), None)  # an identical record is now a new write
        self._writing.add(t_ns, is_usual=not self.fault_ns)
        self.progress_ns = self._advanced_ns = t_ns

    def _fetched(self, entry: LogEntry, fetched: PartitionResult) -> None:
        """Count the records of a Fetch response as read, and end their wait."""
        partition, t_ns = fetched.topic_partition, entry.t_ns
        delivery = self.reads.fetched(entry, fetched)
        self._fetching[partition].add(t_ns, is_usual=not self.fault_ns)
        self.positions[partition] = fetched.next_offset or fetched.offset  # an empty response has no next offset
        # A program that rereads the same records in a loop is working (`progress_ns`), but it does not advance.
        if delivery.records > delivery.repeated:
            self._advanced_ns = t_ns
        if delivery.records:
            self.activity.read += delivery.records
            self.activity.read_twice += delivery.repeated
            self._note(Wait("read", partition, delivery.waited_since_ns, t_ns, client_id=entry.client_id))
            self.progress_ns, self.last_read = t_ns, partition

    # --- progress

    @property
    def advanced_ns(self) -> int:
        """When the program last wrote a record, fetched or committed a new one, or took a step in a rebalance."""
        return max(self._advanced_ns, self.reads.committed_ns)

    @property
    def joining_until_ns(self) -> int:
        """Until when a rebalance in progress may keep the program waiting, or 0 if there is none."""
        return max(self._joins_ns.values(), default=0)

    @property
    def group_ids(self) -> set[str]:
        """The names of all groups that the program has mentioned, even if only in FindCoordinator."""
        return {entry.group for entry in self.requests if entry.group} | self.reads.groups.keys()

    @property
    def exclusive_ids(self) -> KeysView[str]:
        """The ids that only one instance can use at a time, each in the form `transactional.id=billing`."""
        return self._claims_ns.keys()

    def members_since(self, t_ns: int) -> dict[str, Member]:
        """Return the group members that first joined after this time, by member id."""
        members = (pair for group in self.reads.groups.values() for pair in group.members.items())
        return {member_id: member for member_id, member in members if member.first_ns > t_ns}

    def commits_between(self, begin_ns: int, end_ns: int) -> list[int]:
        """Return the times of the offset commits outside transactions from `begin_ns` until before `end_ns`."""
        commits_ns = (t_ns for group in self.reads.groups.values() for t_ns in group.commits_ns)
        return sorted(t_ns for t_ns in commits_ns if begin_ns <= t_ns < end_ns)

    def has_committed(self, inputs: Mapping[TopicPartition, int]) -> bool:
        """Return whether the running program has committed its input up to these offsets.

        If it also consumes a topic that it writes, such as a repartition topic of Kafka Streams, it must have committed
        all records of that topic too.
        """
        ends = dict(inputs)
        for batch in self.writes.batches:
            if batch.is_delivered:
                ends[batch.partition] = max(ends.get(batch.partition, 0), batch.offset + batch.records)
        input_topics = {topic for topic, _ in inputs}
        # Before the first commit of an input topic, the loop below would find no input partition to check.
        if not any(input_topics & group.committed_topics for group in self.groups):
            return False
        for group in self.groups:
            # A group that commits an input topic answers for all of its partitions, also those that it has not read.
            fed = [partition for partition in inputs if partition.topic in group.committed_topics]
            own = [partition for partition in ends if partition not in inputs and partition in group.cursors]
            if any(group.cursors.get(partition, Cursor()).committed < ends[partition] for partition in [*fed, *own]):
                return False
        return True

    # --- waits

    def _created_ns(self, batch: SentBatch) -> int:
        """Return the timestamp of a batch's first record on the monotonic clock."""
        return batch.fields.first_timestamp_ms * NS_PER_MS - self.wall_clock_ns

    def wanted_ns(self, batch: SentBatch) -> int:
        """Estimate when the program first tried to write a batch.

        That is its timestamp, unless the program sets timestamps itself. Then it is the first attempt at one of its
        records, or the time at which a regular writer's next write was due, if that is earlier.
        """
        if batch.client_id not in self._sets_timestamps:
            return self._created_ns(batch)
        sent_ns = min(self._first_sent_ns.get((batch.partition, one), batch.first_sent_ns) for one in batch.fields.ids)
        # A client that cannot reach the leader sends nothing, so its first attempt may come long after the write.
        return min(sent_ns, self._next_write_ns) if self._expects_writes else sent_ns

    @property
    def _next_write_ns(self) -> int:
        """When the next write is due at the latest, going by the program's longest usual pause."""
        return self._writing.last_ns + self._writing.pause_ns

    def _note(self, wait: Wait) -> None:
        """Keep the part of a wait that lies within the current fault, if it is the longest so far."""
        wait = replace(wait, begin_ns=max(wait.begin_ns, self.fault_ns))
        if not wait.is_over and wait.end_ns - wait.begin_ns <= RESUMED_NS_MIN:
            return  # too short to tell from an ordinary request in flight
        longest = self.activity.longest_wait
        if longest is None or wait.ms > longest.ms:
            self.activity.longest_wait = wait

    def note_open_waits(self, given_up: Iterable[SentBatch], now_ns: int, *, runs: bool) -> None:
        """Record the waits that have not ended. `runs` says whether the program is still running.

        An abandoned record counts as waiting until its last attempt failed. Any other record waits only for a program
        that runs.
        """
        for batch in given_up:
            # If the last attempt got no response, `answered_ns` is 0 or belongs to an earlier attempt.
            self._note_unfinished_write(batch, max(batch.last_sent_ns, batch.answered_ns))
        if not runs:
            return
        for batch in self.writes.unsettled(now_ns):
            self._note_unfinished_write(batch, now_ns)
        # A regular writer that has been silent for two of its pauses has a record that no request shows.
        is_write_overdue = self._expects_writes and now_ns > self._next_write_ns + self._writing.pause_ns
        # Its partition is not known, so that of the last write is named. `topic_deleted` may have removed all batches.
        if is_write_overdue and self.writes.batches:
            self._note(Wait("write", self.writes.batches[-1].partition, self._next_write_ns, now_ns, is_over=False))
        for partition in self._expected_fetches:
            if since_ns := self.reads.unread_since_ns(partition):
                self._note(Wait("read", partition, since_ns, now_ns, is_over=False))

    def _note_unfinished_write(self, batch: SentBatch, end_ns: int) -> None:
        begin_ns = self.wanted_ns(batch)
        self._note(Wait("write", batch.partition, begin_ns, end_ns, is_over=False, client_id=batch.client_id))

    # --- faults

    def started(self, now_ns: int) -> None:
        """Reset the program's baseline after a start. Its behaviour until the next fault counts as normal."""
        self.fault_ns, self._run_ns = 0, now_ns
        self._writing = Recurrence()
        self._fetching.clear()
        self.positions.clear()
        self._expects_writes, self._expected_fetches, self._expects_commits = False, [], False

    def killed(self, now_ns: int) -> None:
        """Record that the program was killed. The brokers may still respond to its last requests after that."""
        self.killed_ns = self._run_ns = now_ns
        self._dead_connections = {entry.connection for entry in self.requests}
        self._joins_ns.clear()
        self.writes.forget_unsettled(now_ns)

    @property
    def groups(self) -> list[Group]:
        """The consumer groups that have been active since the program was last started."""
        groups = self.reads.groups.values()
        # A group with neither members nor commits may only have had its offsets looked up, as by a lag monitor.
        return [group for group in groups if group.last_ns > self._run_ns and (group.members or group.committed_topics)]

    @property
    def takeover_ns(self) -> int:
        """How long the brokers may make a new instance wait for the session or the transaction of a killed one."""
        members = (member for group in self.reads.groups.values() for member in group.members.values())
        return max([self.transaction_timeout_ns, *(member.session_timeout_ns for member in members)])

    def is_warm(self, *, must_write: bool) -> bool:
        """Return whether the program has written, fetched and committed often enough to establish a baseline.

        `must_write` is for a program that is known to have outputs, as with `--expect`, even if it has written none.
        """
        if any(not group.committed_topics for group in self.groups):
            return False  # the first commit may take some seconds
        is_writer = must_write or self._writing.last_ns > 0
        if is_writer and not self._writing.is_known:
            return False
        if self.groups:
            return True  # a group is judged by its commits, so the interval of its fetches need not be known
        return all(fetches.is_known for fetches in self._fetching.values())

    def begin(self, now_ns: int) -> None:
        """Mark the start of a fault: reset the counters, and note which activities the program must resume."""
        self.fault_ns, self.stopped_ns = now_ns, 0
        self.activity = Activity()
        # A pause takes two writes. A program that has written only once, as at its start, need not write again.
        has_written_repeatedly = self._writing.pause_ns > 0
        self._expects_writes = has_written_repeatedly and self._writing.is_alive(now_ns)
        self._expected_fetches = [partition for partition, one in self._fetching.items() if one.is_alive(now_ns)]
        self._expects_commits = any(group.committed_topics for group in self.groups)

    @property
    def was_active(self) -> bool:
        """True if the program was regularly writing, fetching or committing before the fault."""
        return self._expects_writes or self._expects_commits or bool(self._expected_fetches)

    def reused_id(self, started_ns: int) -> str | None:
        """Return the transactional id or static member id that clients used both before and after `started_ns`.

        The result has the form `transactional.id=billing`, or is None if no id was reused.
        """
        for setting, claims_ns in self._claims_ns.items():
            if min(claims_ns.values()) < started_ns < max(claims_ns.values()):
                return setting
        return None

    def has_worked_since(self, since_ns: int) -> bool:
        """Return whether the program has written, read or committed a record since `since_ns`."""
        return max(self.progress_ns, self.reads.committed_ns) > since_ns

    def unfinished(self, since_ns: int, now_ns: int) -> list[str]:
        """List the activities from before the fault that the program has not resumed since `since_ns`.

        The items are phrases such as "to write a record" and "to read orders/0". A consumer has resumed once it commits
        a record that was written after `since_ns`. If it never commits or has no new input, it only has to fetch.
        """
        targets = {group: self._commit_targets(group, since_ns) for group in self._groups_that_must_commit()}
        with_new_input = {partition for offsets in targets.values() for partition in offsets}
        # After a kill, `groups` is empty until the new process uses a group. That must not count as nothing to commit.
        has_lost_its_groups = self._expects_commits and not targets
        lacks_commit = has_lost_its_groups or any(_is_behind(group, targets[group], since_ns) for group in targets)
        # A commit of new input proves that the program is not just draining a buffer, so one write is enough.
        has_processed_new_input = bool(with_new_input) and not lacks_commit and self._writing.last_ns > since_ns

        missing = []
        if self._expects_writes and not has_processed_new_input and not self._writing.has_resumed(since_ns):
            missing.append("to write a record")
        if lacks_commit:
            missing.append("to commit what it reads")
        missing += self._unresumed_fetches(
            [one for one in self._expected_fetches if one not in with_new_input], since_ns
        )
        missing += self._unsettled_writes(since_ns, now_ns)
        return missing

    def unfinished_without_commits(self, since_ns: int, now_ns: int) -> list[str]:
        """List what the program has yet to do to show that it has followed a failover, in the words of `unfinished`.

        A program that wrote before the fault only has to write again, and any other program only has to fetch again.
        """
        missing: list[str] = []
        if not self._expects_writes:
            missing += self._unresumed_fetches(self._expected_fetches, since_ns)
        elif not self._writing.has_resumed(since_ns):
            missing.append("to write a record")
        missing += self._unsettled_writes(since_ns, now_ns)
        return missing

    def _groups_that_must_commit(self) -> list[Group]:
        """Return the groups that must commit again after the fault.

        Example: the members of `billing` left before the fault, and `audit` goes on. Only `audit` must commit. If
        `billing` is the only group, the program has stopped consuming, and `billing` must.
        """
        if not self._expects_commits:
            return []
        committing = [group for group in self.groups if group.committed_topics]
        active = [group for group in committing if not _has_ended(group, self.fault_ns)]
        return active or committing

    def _unresumed_fetches(self, partitions: Iterable[TopicPartition], since_ns: int) -> Iterator[str]:
        """Yield one phrase that names those of the partitions that are not being fetched again, if there are any."""
        if unread := [partition for partition in partitions if not self._fetching[partition].has_resumed(since_ns)]:
            yield f"to read {_names(unread)}"

    def _unsettled_writes(self, since_ns: int, now_ns: int) -> Iterator[str]:
        """Yield one phrase that names the partitions with a pending write from before `since_ns`, if there are any."""
        # Later writes do not count, because a busy producer nearly always has one in flight.
        if pending := {batch.partition for batch in self.writes.unsettled(now_ns) if batch.first_sent_ns <= since_ns}:
            yield f"to write to {_names(pending)}"

    def _commit_targets(self, group: Group, since_ns: int) -> dict[TopicPartition, int]:
        """Return the first offset written after `since_ns`, for each partition of the group that has such a record."""
        topics, targets = group.committed_topics, {}
        for partition, cursor in group.cursors.items():
            offset = self.reads.first_written_after(partition, since_ns)
            # No commit is expected for a topic that the group reads without ever committing it, nor for a partition
            # without a start: its offset was looked up, but the group has not been seen to consume it.
            if partition.topic in topics and cursor.start is not None and offset is not None:
                targets[partition] = offset
        return targets


def _has_ended(group: Group, fault_ns: int) -> bool:
    """Return whether all members of a group had left before the fault."""
    # A group whose consumers use `assign()` commits without ever having members, so it cannot be seen to end.
    return bool(group.members) and not group.has_member and group.last_ns < fault_ns


def _is_behind(group: Group, targets: dict[TopicPartition, int], since_ns: int) -> bool:
    """Return whether a group has yet to resume its work, which it shows by committing the offsets in `targets`.

    A group with a large backlog may need long to reach them. So it also counts as resumed once it has been committing
    for `BUSY_NS`, unless it has caught up on some partitions and has committed nothing on another.
    """
    # A committed offset names the next record to read, so it must be above the target to cover that record.
    behind = [partition for partition, offset in targets.items() if group.cursors[partition].committed <= offset]
    commits_ns = {
        partition: [commit.t_ns for commit in group.cursors[partition].commits if commit.t_ns > since_ns]
        for partition in targets
    }
    times_ns = [t_ns for times in commits_ns.values() for t_ns in times]
    is_busy = bool(times_ns) and max(times_ns) - min(times_ns) >= BUSY_NS
    if not is_busy:
        return bool(behind)
    # A slow consumer lags everywhere. One that catches up on some partitions and ignores others is stuck.
    has_caught_up_somewhere = len(behind) < len(targets)
    ignores_a_partition = any(not commits_ns[partition] for partition in behind)
    return has_caught_up_somewhere and ignores_a_partition


def _names(partitions: Iterable[TopicPartition]) -> str:
    """Return a text such as `orders/0, orders/1`."""
    return ", ".join(map(str, sorted(partitions)))
