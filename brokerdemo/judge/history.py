"""What the clients of a cluster did, from the request logs of the brokers (`broker/request_log.py`).

`add` takes the lines of the logs, and `begin` starts a fault. This module answers the questions that records alone
cannot: how long a record had to wait, and whether the program has resumed its work (`unfinished`).
"""

from bisect import bisect_left
from collections import defaultdict, deque
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from brokerdemo.durations import NS_PER_MS, NS_PER_S
from brokerdemo.judge.reads import Group, Reads
from brokerdemo.judge.records import Line, SentBatch, TopicPartition, Writes, partition_in
from brokerdemo.kafka.client_ids import is_internal_client

ALIVE_NS = 3 * NS_PER_S
"""A program that did something within this time before a fault is expected to do it again afterwards."""
RESUMED_NS_MIN = 500 * NS_PER_MS
BUSY_NS = 3 * NS_PER_S
"""A group that has been committing for this long has resumed its work, even if it cannot catch up with its input."""
SIGNS_MIN = 3


@dataclass(frozen=True, slots=True)
class Wait:
    """A time in which a record was waiting to be written to a partition, or to be read from it."""

    verb: str
    partition: TopicPartition
    begin_ns: int
    end_ns: int
    is_over: bool = True
    """False if it was still waiting at `end_ns`, when it was judged."""
    client_id: str | None = None

    @property
    def ms(self) -> float:
        return round(max(0, self.end_ns - self.begin_ns) / NS_PER_MS, 1)


@dataclass(slots=True)
class Activity:
    """What clients did since the last fault began. The numbers count records."""

    acked: int = 0
    read: int = 0
    read_twice: int = 0
    longest_wait: Wait | None = None

    def note(self, wait: Wait) -> None:
        if self.longest_wait is None or wait.ms > self.longest_wait.ms:
            self.longest_wait = wait


class Rhythm:
    """The times at which a program repeated one activity, and its longest pause before the first fault."""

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
        """Add a time. A pause is not a usual one if a fault may have caused it."""
        if self._times_ns and is_usual:
            self.pause_ns = max(self.pause_ns, t_ns - self.last_ns)
        self._times_ns.append(max(t_ns, self.last_ns))

    def is_alive(self, now_ns: int) -> bool:
        return bool(self._times_ns) and now_ns - self.last_ns <= max(ALIVE_NS, 2 * self.pause_ns)

    def has_resumed(self, since_ns: int) -> bool:
        """Check that the activity lasted longer than a usual pause. A client that hangs may still empty its buffer."""
        first = bisect_left(self._times_ns, since_ns)
        return first < len(self._times_ns) and self.last_ns >= self._times_ns[first] + max(
            self.pause_ns, RESUMED_NS_MIN
        )


class ProgramHistory:
    """The requests since `start_ns`. `wall_clock_ns` is the wall clock minus the monotonic clock of the lines."""

    def __init__(self, wall_clock_ns: int, start_ns: int = 0) -> None:
        self.wall_clock_ns = wall_clock_ns
        self.start_ns = start_ns
        self.fault_ns = 0
        self.stopped_ns = 0
        """When we sent SIGTERM to the program during the current fault."""
        self.progress_ns = 0
        """When a record was last written or read."""
        self.last_read: TopicPartition | None = None
        self.requests: deque[Line] = deque(maxlen=100_000)
        self.software: dict[str, str] = {}
        """The client library of each client id that has named one."""
        self.transaction_timeout_ns = 0
        """The `transaction.timeout.ms` of the most recent transactional producer."""
        self.activity = Activity()
        self.writes = Writes()
        self.reads = Reads()
        self._run_ns = start_ns
        self._claims_ns: defaultdict[str, dict[object, int]] = defaultdict(dict)
        """For each transactional id and static member id, as a setting: when each client began to use it."""
        self._killed_ns = 0
        self._dead_clients: set[str] = set()
        self._sets_timestamps: set[str] = set()
        """The client ids whose timestamps do not say when their records were created."""
        self._previous: dict[tuple[str, TopicPartition], SentBatch] = {}
        self._first_sent_ns: dict[tuple[TopicPartition, int], int] = {}
        self._writing = Rhythm()
        self._fetching: defaultdict[TopicPartition, Rhythm] = defaultdict(Rhythm)
        self._expects_writes = False
        self._expected_fetches: list[TopicPartition] = []
        self._expects_commits = False

    # --- requests

    def add(self, line: Line) -> None:
        """Add the next line. A line must come after those of the requests that caused it."""
        for response in line.get("produced", ()):
            if not response["error"]:
                self.reads.written(partition_in(response), response["offset"], line["t_ns"])
        if is_internal_client(line["client_id"]) or "struck" in line:
            return
        if "fetched" in line and line["client"] in self._dead_clients and line["t_ns"] > self._killed_ns:
            return  # nobody has received this response
        self.requests.append(line)
        for fields in line.get("batches", ()):
            self._sent(self.writes.sent(line, fields))
        for response in line.get("produced", ()):
            if (batch := self.writes.produced(line, response)) is not None:
                self._acknowledged(batch, line["t_ns"])
        for fetched in line.get("fetched", ()):
            if not fetched["error"]:
                self._fetched(line, fetched)
        for position in line.get("positions", ()):
            self.reads.position(line, position)
        if "committed" in line:
            self.reads.commit_request(line)
        elif "step" in line:
            self.reads.membership(line)
            if line["step"] == "join" and line["instance"] and line["member"]:
                self._claims_ns[f"group.instance.id={line['instance']}"].setdefault(line["member"], line["t_ns"])
        elif "commits" in line and "error" not in line:
            producer, committed_ns = (line["producer"][0], line["producer"][1]), line["asked_ns"] * line["commits"]
            self.writes.transaction_ended(producer, committed_ns)
            self.reads.transaction_ended(producer, committed_ns)
        elif line["api"] == "InitProducerId" and "transactional_id" in line and "error" not in line:
            self._claims_ns[f"transactional.id={line['transactional_id']}"].setdefault(line["client"], line["t_ns"])
            self.transaction_timeout_ns = line.get("transaction_timeout_ms", 0) * NS_PER_MS
        if line.get("software"):
            self.software[line["client_id"]] = line["software"]

    def _sent(self, batch: SentBatch) -> None:
        if len(batch.sent_ns) > 1:
            return
        sent_ns, created_ns = batch.sent_ns[0], self._created_ns(batch)
        previous = self._previous.get((batch.client_id, batch.partition))
        is_stale = (
            previous is not None
            and 0 < previous.acked_ns < sent_ns - NS_PER_S
            and created_ns <= self._created_ns(previous)
        )
        if is_stale or not self.start_ns - NS_PER_S < created_ns < sent_ns + NS_PER_S:
            self._sets_timestamps.add(batch.client_id)
        self._previous[batch.client_id, batch.partition] = batch
        for record_id in batch.fields["ids"]:
            self._first_sent_ns.setdefault((batch.partition, record_id), sent_ns)
        if not batch.acks:
            self._acknowledged(batch, sent_ns)

    def _acknowledged(self, batch: SentBatch, t_ns: int) -> None:
        self.activity.acked += batch.records
        self._note(Wait("write", batch.partition, self._wanted_ns(batch), t_ns, client_id=batch.client_id))
        for record_id in batch.fields["ids"]:
            self._first_sent_ns.pop((batch.partition, record_id), None)  # an identical record is now a new write
        self._writing.add(t_ns, is_usual=not self.fault_ns)
        self.progress_ns = t_ns

    def _fetched(self, line: Line, fetched: Line) -> None:
        partition, t_ns = partition_in(fetched), line["t_ns"]
        records, again, waited_since_ns = self.reads.fetched(line, fetched)
        self._fetching[partition].add(t_ns, is_usual=not self.fault_ns)
        if records:
            self.activity.read += records
            self.activity.read_twice += again
            self._note(Wait("read", partition, waited_since_ns, t_ns, client_id=line["client_id"]))
            self.progress_ns, self.last_read = t_ns, partition

    # --- waits

    def _created_ns(self, batch: SentBatch) -> int:
        timestamp_ms: int = batch.fields["first_timestamp_ms"]
        return timestamp_ms * NS_PER_MS - self.wall_clock_ns

    def _wanted_ns(self, batch: SentBatch) -> int:
        """Return since when the program has wanted to write a batch."""
        if batch.client_id not in self._sets_timestamps:
            return self._created_ns(batch)
        sent_ns = min(self._first_sent_ns.get((batch.partition, one), batch.sent_ns[0]) for one in batch.fields["ids"])
        return min(sent_ns, self._next_write_ns) if self._expects_writes else sent_ns

    @property
    def _next_write_ns(self) -> int:
        return self._writing.last_ns + self._writing.pause_ns

    def _note(self, wait: Wait) -> None:
        begin_ns = max(wait.begin_ns, self.fault_ns)
        if wait.is_over or wait.end_ns - begin_ns > RESUMED_NS_MIN:  # else it is an ordinary request in flight
            self.activity.note(Wait(wait.verb, wait.partition, begin_ns, wait.end_ns, wait.is_over, wait.client_id))

    def note_open_waits(self, given_up: Iterable[SentBatch], now_ns: int, *, runs: bool) -> None:
        """Note the waits that are not over. A record that was given up has waited until its last attempt failed."""
        open_writes = [(batch, max(batch.sent_ns[-1], batch.answered_ns)) for batch in given_up]
        open_writes += [(batch, now_ns) for batch in self.writes.unsettled(now_ns) if runs]
        for batch, end_ns in open_writes:
            self._note(Wait("write", batch.partition, self._wanted_ns(batch), end_ns, False, batch.client_id))
        if not runs:
            return
        if self._expects_writes and now_ns > self._next_write_ns + self._writing.pause_ns:
            self._note(Wait("write", self.writes.batches[-1].partition, self._next_write_ns, now_ns, is_over=False))
        for partition in self._expected_fetches:
            if since_ns := self.reads.unread_since_ns(partition):
                self._note(Wait("read", partition, since_ns, now_ns, is_over=False))

    # --- faults

    def started(self, now_ns: int) -> None:
        """Begin the warm-up of a program that was started: what it does from now on is usual."""
        self.fault_ns, self._run_ns = 0, now_ns
        self._writing = Rhythm()
        self._fetching.clear()
        self._expects_writes, self._expected_fetches, self._expects_commits = False, [], False

    def killed(self, now_ns: int) -> None:
        """Note that we have killed the program. The brokers may notice that later, and answer its last requests."""
        self._killed_ns = self._run_ns = now_ns
        self._dead_clients = {line["client"] for line in self.requests}
        self.writes.forget_unsettled(now_ns)

    @property
    def groups(self) -> list[Group]:
        """The groups of the program's current run."""
        groups = self.reads.groups.values()
        return [group for group in groups if group.last_ns > self._run_ns and (group.members or group.committed_topics)]

    @property
    def fetched(self) -> list[TopicPartition]:
        """The partitions that the program's current run has fetched from."""
        return list(self._fetching)

    @property
    def takeover_ns(self) -> int:
        """How long the brokers may make a new instance wait for the session or the transaction of a killed one."""
        members = (member for group in self.reads.groups.values() for member in group.members.values())
        return max([self.transaction_timeout_ns, *(member.session_timeout_ns for member in members)])

    def is_warm(self, *, must_write: bool) -> bool:
        """Check whether the program has done everything often enough to tell later whether it has resumed."""
        if any(not group.committed_topics for group in self.groups):
            return False  # the first commit may take some seconds
        if (must_write or self._writing.last_ns) and not self._writing.is_known:
            return False
        return bool(self.groups) or all(rhythm.is_known for rhythm in self._fetching.values())

    def begin(self, now_ns: int) -> None:
        """Begin a fault."""
        self.fault_ns, self.stopped_ns = now_ns, 0
        self.activity = Activity()
        self._expects_writes = self._writing.is_alive(now_ns) and self._writing.pause_ns > 0
        self._expected_fetches = [partition for partition, one in self._fetching.items() if one.is_alive(now_ns)]
        self._expects_commits = any(group.committed_topics for group in self.groups)

    @property
    def has_routine(self) -> bool:
        """Whether the program did anything regularly before the fault."""
        return self._expects_writes or self._expects_commits or bool(self._expected_fetches)

    def reused_id(self, started_ns: int) -> str | None:
        """Return the setting with which an instance that started at this time has taken over an earlier one's id."""
        claims = self._claims_ns.items()
        return next((setting for setting, t in claims if min(t.values()) < started_ns < max(t.values())), None)

    def has_worked_since(self, since_ns: int) -> bool:
        """Check whether the program has written, read or committed a record since then."""
        cursors = (cursor for group in self.groups for cursor in group.cursors.values())
        return self.progress_ns > since_ns or any(one.commits and one.commits[-1].t_ns > since_ns for one in cursors)

    def unfinished(self, since_ns: int, now_ns: int, *, commits: bool = True) -> list[str]:
        """Describe what the program did before the fault and has not resumed since `since_ns`.

        A consumer has resumed when it has committed a record that was written since then. If it commits nothing or has
        no new input, it only has to fetch. With `commits` false it is enough to write, or else to fetch.
        """
        missing = []
        judged_by_commits: set[TopicPartition] = set()
        if commits and self._expects_commits:
            groups = [group for group in self.groups if group.committed_topics]
            # Where there are several, ignore those of consumers that have ended.
            groups = [group for group in groups if not _has_ended(group, self.fault_ns)] or groups
            targets = [dict(self._commit_targets(group, since_ns)) for group in groups]
            judged_by_commits.update(*targets)
            if not groups or any(_is_behind(*pair, since_ns) for pair in zip(groups, targets, strict=True)):
                missing.append("to commit what it reads")
        # A commit of new input shows that the program itself runs, so one write is more than an emptied buffer.
        has_written = judged_by_commits and not missing and self._writing.last_ns > since_ns
        if self._expects_writes and not has_written and not self._writing.has_resumed(since_ns):
            missing.insert(0, "to write a record")
        must_fetch = self._expected_fetches if commits or not self._expects_writes else []
        fetched = (partition for partition in must_fetch if partition not in judged_by_commits)
        if unread := [partition for partition in fetched if not self._fetching[partition].has_resumed(since_ns)]:
            missing.append(f"to read {_names(unread)}")
        if unsettled := [batch for batch in self.writes.unsettled(now_ns) if batch.sent_ns[0] <= since_ns]:
            missing.append(f"to write to {_names({batch.partition for batch in unsettled})}")
        return missing

    def _commit_targets(self, group: Group, since_ns: int) -> Iterator[tuple[TopicPartition, int]]:
        """Yield each partition of the group that has new records, and the offset of the first one."""
        topics = group.committed_topics
        for partition, cursor in group.cursors.items():
            if partition[0] in topics and cursor.start is not None:
                offset = self.reads.first_written_after(partition, since_ns)
                if offset is not None:
                    yield partition, offset


def _has_ended(group: Group, fault_ns: int) -> bool:
    """Check whether all members of a group had left before the fault."""
    return bool(group.members) and group.last_ns < fault_ns and all(one.has_left for one in group.members.values())


def _is_behind(group: Group, targets: dict[TopicPartition, int], since_ns: int) -> bool:
    """Check whether a group has yet to commit its new records, unless it is merely slower than its input."""
    behind = [partition for partition, offset in targets.items() if group.cursors[partition].committed <= offset]
    commits_ns = {
        partition: [commit.t_ns for commit in group.cursors[partition].commits if commit.t_ns > since_ns]
        for partition in targets
    }
    times_ns = [t_ns for times in commits_ns.values() for t_ns in times]
    if not times_ns or max(times_ns) - min(times_ns) < BUSY_NS:
        return bool(behind)
    # A slow consumer may work on one partition for a long time. It is stuck if it only neglects some of them.
    return len(behind) < len(targets) and any(not commits_ns[partition] for partition in behind)


def _names(partitions: Iterable[TopicPartition]) -> str:
    return ", ".join(f"{topic}/{number}" for topic, number in sorted(partitions))
