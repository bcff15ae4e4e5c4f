"""What a program did on the cluster, from the request logs of the brokers, and what is wrong with it.

`add` takes the lines of the logs (`broker/request_log.py`). `begin` starts a fault, `unfinished` says
what the program has not taken up again since, and `findings` compares its history with the logs of the partitions. The
brokers see requests and not the program: `writes` and `reads` say what counts as lost, given up, skipped or done twice.

A wait ends when the record is acknowledged or fetched. One that never ends is the longest.
"""

from bisect import bisect_left
from collections import deque
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from math import inf

from brokerdemo.certify.records import NS_PER_MS, NS_PER_S, Line, Log, Reads, SentBatch, TopicPartition, Writes

FEED = "prober"
"""The client id of the feed."""
WRITE, COMMIT = "to write a record", "to commit what it reads"
"""What a program does again and again, besides reading each partition."""
ALIVE_NS = 3 * NS_PER_S
"""A program that did something in this time before a fault is expected to do it again afterwards."""
GOES_ON_NS_MIN = 500 * NS_PER_MS
SIGNS_MIN = 3
"""Two pauses are between them."""


@dataclass(frozen=True, slots=True)
class Wait:
    """A time in which the program wanted to write to a partition, or to read from it, and could not."""

    verb: str
    partition: TopicPartition
    begin_ns: int
    end_ns: int
    is_over: bool = True
    """False: it still waited at `end_ns`, when it was judged."""

    @property
    def ms(self) -> float:
        return round(max(0, self.end_ns - self.begin_ns) / NS_PER_MS, 1)


@dataclass(slots=True)
class Findings:
    """What has come to light since the last fault; the numbers count records."""

    acked: int = 0
    read: int = 0
    lost: list[SentBatch] = field(default_factory=list)
    given_up: list[SentBatch] = field(default_factory=list)
    stored_twice: int = 0
    skipped: dict[TopicPartition, int] = field(default_factory=dict)
    read_twice: int = 0
    not_copied: dict[str, int] = field(default_factory=dict)
    """Records that the program has committed before their copy was acknowledged, by the topic of the copies."""
    longest_wait: Wait | None = None

    @property
    def lost_records(self) -> int:
        """Records that were lost, given up, skipped or not copied."""
        skipped, missing = sum(self.skipped.values()), sum(self.not_copied.values())
        return sum(batch.records for batch in [*self.lost, *self.given_up]) + skipped + missing

    def note(self, wait: Wait) -> None:
        if self.longest_wait is None or wait.ms > self.longest_wait.ms:
            self.longest_wait = wait


class Rhythm:
    """What a program does again and again, and how long it pauses in between.

    A program is watched before the first fault. After a fault it has to go on at its own rhythm. One more sign of life
    is not enough: a client that hangs may still send what it had collected.
    """

    def __init__(self) -> None:
        self._times_ns: list[int] = []
        self.pause_ns = 0
        """The longest usual pause."""

    @property
    def is_known(self) -> bool:
        return len(self._times_ns) >= SIGNS_MIN

    @property
    def last_ns(self) -> int:
        return self._times_ns[-1]

    def add(self, t_ns: int, *, is_usual: bool) -> None:
        """Take a sign of life. A pause is not a usual one if a fault may have caused it."""
        if self._times_ns:
            t_ns = max(t_ns, self.last_ns)
            if is_usual:
                self.pause_ns = max(self.pause_ns, t_ns - self.last_ns)
        self._times_ns.append(t_ns)

    def is_alive(self, now_ns: int) -> bool:
        return now_ns - self.last_ns <= max(ALIVE_NS, 2 * self.pause_ns)

    def goes_on(self, since_ns: int) -> bool:
        """Whether it has come back since then, and gone on after that for longer than a usual pause."""
        resumed = bisect_left(self._times_ns, since_ns)
        if resumed == len(self._times_ns):
            return False
        return self.last_ns >= self._times_ns[resumed] + max(self.pause_ns, GOES_ON_NS_MIN)


class ProgramHistory:
    """The requests of one program. `wall_clock_ns` is the difference between the wall clock and the lines' clock."""

    def __init__(self, wall_clock_ns: int) -> None:
        self.requests: deque[Line] = deque(maxlen=100_000)
        """The newest lines, for `advice`."""
        self.coordinator = -1
        """The broker that took the last commit."""
        self._fault_ns = 0
        self._killed_ns = 0
        self._dead_clients: set[str] = set()
        self._found = Findings()
        self.writes = Writes(wall_clock_ns)
        self.reads = Reads()
        self._in_group = False
        self._progress_ns: dict[tuple[str, TopicPartition], int] = {}
        self._rhythms: dict[str | TopicPartition, Rhythm] = {}
        """What the program does again and again: WRITE, COMMIT, and reading each partition."""
        self._expected: list[str | TopicPartition] = []

    @property
    def progress_ns(self) -> int:
        """When the program last wrote or read a record; 0: never."""
        return max(self._progress_ns.values(), default=0)

    @property
    def used(self) -> TopicPartition:
        """The partition that the program wrote to last, or read last if it does not write."""
        assert self._progress_ns
        return max(self._progress_ns.items(), key=lambda one: (one[0][0] == "write", one[1]))[0][1]

    # --- the lines

    def add(self, line: Line) -> None:
        """Take the next line; lines of different brokers may be a little out of order."""
        for answer in line.get("produced", ()):
            if not answer["error"]:
                self.reads.written(_partition(answer), answer["offset"], line["t_ns"])
        if line["client_id"] == FEED:
            return
        if line["client"] in self._dead_clients and line["t_ns"] > self._killed_ns:
            return  # nobody has heard this answer
        self.requests.append(line)
        self._in_group |= line["api"] == "JoinGroup"
        for sent in line.get("batches", ()):
            self.writes.sent(line, sent, is_usual=not self._fault_ns)
        for answer in line.get("produced", ()):
            if (batch := self.writes.produced(line, answer)) is not None:
                self._acknowledged(batch)
        for fetched in line.get("fetched", ()):
            if not fetched["error"]:
                self._fetched(line["t_ns"], fetched)
        for committed in line.get("committed", ()):
            if not committed["error"]:
                self.coordinator = line["broker"]
                asked_ns = inf if line["api"] == "TxnOffsetCommit" else line["asked_ns"]
                if self.reads.committed(_partition(committed), committed["offset"], asked_ns):
                    self._beat(COMMIT, line["t_ns"])

    def _acknowledged(self, batch: SentBatch) -> None:
        self._found.acked += batch.records
        self._waited("write", batch.partition, self.writes.wanted_ns(batch, self._usual_write_ns()), batch.acked_ns)
        self.writes.forget_waits(batch)
        self._beat(WRITE, batch.acked_ns)

    def _fetched(self, t_ns: int, fetched: Line) -> None:
        partition = _partition(fetched)
        since_ns = self.reads.waits_since_ns(partition)
        records, twice = self.reads.fetched(partition, fetched)
        self._beat(partition, t_ns)
        if records:
            self._found.read += records
            self._found.read_twice += twice
            # A program that reads what has been there for long does not wait between two fetches.
            before_ns = self._progress_ns.get(("read", partition), 0)
            self._waited("read", partition, t_ns if since_ns is None else max(since_ns, before_ns), t_ns)

    def _beat(self, what: str | TopicPartition, t_ns: int) -> None:
        self._rhythms.setdefault(what, Rhythm()).add(t_ns, is_usual=not self._fault_ns)

    def _usual_write_ns(self) -> int:
        """When the program would have written again if nothing had kept it."""
        write = self._rhythms.get(WRITE)
        return 0 if write is None else write.last_ns + write.pause_ns

    def _waited(self, verb: str, partition: TopicPartition, begin_ns: int, end_ns: int) -> None:
        self._progress_ns[verb, partition] = end_ns
        if self._fault_ns:
            self._found.note(Wait(verb, partition, max(begin_ns, self._fault_ns), end_ns))

    # --- a fault

    def watch(self) -> None:
        """The program was started, and what it does from now on is usual."""
        self._fault_ns = 0
        self._rhythms.clear()

    @property
    def rhythm_is_known(self) -> bool:
        """Whether the program has done everything often enough to tell how long it usually pauses."""
        if not self._rhythms or (self._in_group and COMMIT not in self._rhythms):
            return False  # it may take some seconds until the first commit
        return all(rhythm.is_known for rhythm in self._rhythms.values())

    def begin(self, now_ns: int) -> None:
        """A fault begins now."""
        self._fault_ns = now_ns
        self._found = Findings()
        self._expected = [
            what
            for what, rhythm in self._rhythms.items()
            if rhythm.is_alive(now_ns) and (rhythm.pause_ns or isinstance(what, tuple))
        ]

    @property
    def is_expected(self) -> bool:
        """Whether the program did anything regularly before the fault."""
        return bool(self._expected)

    def killed(self, now_ns: int) -> None:
        """The program was killed. The brokers may notice that later, and answer its last requests."""
        self._killed_ns = now_ns
        self._dead_clients = {line["client"] for line in self.requests}

    def unfinished(self, since_ns: int, now_ns: int) -> list[str]:
        """What the program did before the fault and does not do again since `since_ns`, in words."""
        silent = [what for what in self._expected if not self._rhythms[what].goes_on(since_ns)]
        missing = [what for what in silent if isinstance(what, str) and (what != COMMIT or self.reads.uncommitted)]
        if unread := [what for what in silent if isinstance(what, tuple)]:
            missing.append(f"to read {_names(unread)}")
        if unsettled := self.writes.unsettled(now_ns):
            missing.append(f"to write to {_names({batch.partition for batch in unsettled})}")
        return missing

    def unsettled(self, until_ns: int, now_ns: int) -> bool:
        """Whether the program may still send again what it has first sent before `until_ns`."""
        return any(batch.sent_ns[0] <= until_ns for batch in self.writes.unsettled(now_ns))

    def findings(
        self, logs: Mapping[TopicPartition, Log], now_ns: int = 0, *, runs: bool = False, waits_since_ns: int = 0
    ) -> Findings:
        """The findings since `begin`, now. `logs` are the logs of all partitions, which nobody repairs any more. While
        the program `runs`, it may still send what it has not given up, if it sent that first after `waits_since_ns`."""
        found = self._found
        found.lost += self.writes.lost(logs)
        waiting = [one for one in self.writes.unsettled(now_ns) if one.sent_ns[0] > waits_since_ns] if runs else []
        found.given_up += self.writes.given_up(logs, waiting)
        for partition, log in logs.items():
            found.stored_twice += self.writes.stored_twice(partition, log)
            if self._in_group and (skipped := self.reads.skipped(partition, log)):
                found.skipped[partition] = skipped
        for batch in found.given_up:
            self._still_waits("write", batch.partition, self.writes.wanted_ns(batch, self._usual_write_ns()), now_ns)
        if runs:
            self._note_who_waits(now_ns)
        return found

    def _note_who_waits(self, now_ns: int) -> None:
        """Note the waits that are not over. A program that hangs does not even try."""
        for batch in self.writes.unsettled(now_ns):
            self._still_waits("write", batch.partition, self.writes.wanted_ns(batch, self._usual_write_ns()), now_ns)
        for what in self._expected:
            rhythm = self._rhythms[what]
            if now_ns - rhythm.last_ns < 2 * rhythm.pause_ns + GOES_ON_NS_MIN:
                continue
            if what == WRITE:
                self._still_waits("write", self.used, self._usual_write_ns(), now_ns)
            elif what == COMMIT and self.reads.uncommitted:
                self._still_waits("read", self.used, rhythm.last_ns, now_ns)
            elif isinstance(what, tuple) and (since_ns := self.reads.waits_since_ns(what)) is not None:
                self._still_waits("read", what, max(since_ns, rhythm.last_ns), now_ns)

    def _still_waits(self, verb: str, partition: TopicPartition, begin_ns: int, now_ns: int) -> None:
        begin_ns = max(begin_ns, self._fault_ns)
        if now_ns - begin_ns > GOES_ON_NS_MIN:  # else it is an ordinary request
            self._found.note(Wait(verb, partition, begin_ns, now_ns, is_over=False))


def _names(partitions: Iterable[TopicPartition]) -> str:
    return ", ".join(f"{topic}/{number}" for topic, number in sorted(partitions))


def _partition(one: Line) -> TopicPartition:
    return one["topic"], one["partition"]
