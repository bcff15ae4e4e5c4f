"""What a program's Kafka requests show about one run: whether it wants more input, has finished, or is overdue.

Every run gets the same input, in instalments. The last one is written when the fault is over, so that the program has
to show that it still works. How long to wait for anything is learned from the clean (fault-free) runs, as `Baseline`.

A program that reads its input from a topic shows its progress by fetching and committing. A source, or a service that
gets its input from `--feed-command` by another way, only writes. It has finished when it has fallen idle.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from math import ceil

from brokerdemo.durations import NS_PER_MS, NS_PER_S
from brokerdemo.explore.offers import Offers
from brokerdemo.explore.open_transactions import has_had_its_chance, is_locked_out, left_open
from brokerdemo.explore.plan import Baseline, Plan
from brokerdemo.judge.content import exact
from brokerdemo.judge.findings import Findings, Judge
from brokerdemo.judge.history import ProgramHistory
from brokerdemo.judge.known_bugs import HANG_NS, known_bug
from brokerdemo.judge.matching import TopicRecord
from brokerdemo.judge.records import RETRY_NS, Log
from brokerdemo.judge.reference import Difference, Reference
from brokerdemo.kafka.request_faults import INPUT, Action, Point
from brokerdemo.kafka.request_log_entry import TopicPartition

QUIET_NS = 400 * NS_PER_MS
"""A program that has done nothing for this long is idle: it has had four polls of the usual 100 ms."""
STARTUP_NS = 60 * NS_PER_S
"""How long a program may be silent before its first request, or in a clean run. A JVM on a busy machine needs it."""
COMMIT_NS = 35 * NS_PER_S
"""How long a clean run waits for a commit. Kafka Streams commits every 30 s."""
FLUSH_NS = 6 * NS_PER_S
"""How long a clean run waits for a write if no commit is expected. Periodic flushes are commonly 5 s apart."""
FETCHING_NS = NS_PER_S
"""A consumer that has been in its group for this long fetches from all of its partitions: two idle fetches."""
LINGER_PERIODS = 3
"""A lingering program that still writes after this many periods is taken to write forever. Two retries fit in."""


def with_margin(usual_ns: int) -> int:
    """Return how long to wait for something that took `usual_ns` in the clean runs."""
    return usual_ns * 3 // 2


@dataclass(slots=True, eq=False)
class KafkaObservations:
    """The Kafka side of a run. `point` is None in a clean run.

    `instalments` holds the number of records that have been fed after each instalment, in ascending order.
    """

    plan: Plan
    baseline: Baseline
    point: Point | None
    instalments: list[int]
    linger_ns: int = 0
    """How long to leave the program idle after it has finished, to see whether it writes more or exits."""
    history: ProgramHistory = field(default_factory=lambda: ProgramHistory(0))
    logs: Mapping[TopicPartition, Log] = field(default_factory=dict)
    compared_ns: int = 0
    """The time just before `logs` were read. Later writes may be missing from them."""
    findings: Findings = field(default_factory=Findings)
    reordered: list[tuple[TopicRecord, TopicRecord]] = field(default_factory=list)
    has_outputs: bool = False
    """True if the latest comparison found every record of the clean runs."""
    records_fed: int = 0
    """The number of records that have been written to the input topic, or handed to the feed command."""
    offers: Offers = field(default_factory=Offers)
    first_part_done_ns: int | None = None
    """When the program last made progress before its second instalment of input, if there was one."""
    observed: Baseline = field(default_factory=Baseline)
    """How the program has behaved in this run."""
    output_delay_ns: int = 0
    """How long a lingering program went on writing after it had seemed finished."""
    aborted: set[str] = field(default_factory=set)
    """The transactional ids whose transactions we have aborted."""
    _feeds_ns: list[int] = field(default_factory=list)
    _started_ns: int = 0
    _active_ns: int = 0
    _seemed_finished_ns: int = 0
    """The time of the last progress before a clean run first seemed finished."""

    # --- events

    def started(self, now_ns: int) -> None:
        if not self._started_ns and self.is_offering and not self.offers.accepted:
            self.observed = replace(self.observed, feed_needs_program=True)
        self.history.started(now_ns)
        self._started_ns = self._active_ns = now_ns

    def fed(self, indexes: range, now_ns: int) -> None:
        if len(self._feeds_ns) == 1:
            self.first_part_done_ns = self._active_ns + 1
        self._feeds_ns.append(now_ns)
        self.records_fed, self._active_ns, self.has_outputs = indexes.stop, now_ns, False

    def accepted(self, now_ns: int) -> None:
        """Record that the feed command has delivered the next record."""
        self.note_progress()
        self.offers.accept(now_ns, self.history.fed_ends)
        if self.observed.feed_needs_program and not self.observed.startup_ns:
            self.observed = replace(self.observed, startup_ns=now_ns - self._started_ns)
        self._active_ns, self.has_outputs = now_ns, False

    def disturbed(self, now_ns: int) -> None:
        """Restart the idle time, because the program has been waiting for something other than Kafka."""
        self._active_ns = now_ns

    def note_progress(self) -> None:
        """Take the latest progress from the history."""
        progress_ns = self.history.advanced_ns
        if progress_ns <= self._active_ns:
            return
        pause_ns = progress_ns - self._active_ns
        if self.observed.startup_ns:
            self.observed = replace(self.observed, pause_ns=max(pause_ns, self.observed.pause_ns))
        else:
            self.observed = replace(self.observed, startup_ns=pause_ns)
        self._active_ns, self.has_outputs = progress_ns, False

    def finished(self, now_ns: int) -> Baseline:
        """Return how the program has behaved until it finished. What it does later, at SIGTERM, is left out."""
        for topic in {topic for topic, _ in self.history.writes.partitions}:
            last_ns = max(batch.sent_ns[0] for batch in self.history.writes.batches if batch.partition[0] == topic)
            is_periodic = last_ns > now_ns - self.linger_ns
            if self._seemed_finished_ns and not is_periodic:
                self.output_delay_ns = max(self.output_delay_ns, last_ns - self._seemed_finished_ns)
        read_back = frozenset(self._fetched_topics & {topic for topic, _ in self.history.writes.partitions})
        return replace(
            self.observed, commits=bool(self.history.reads.committed_topics),
            commits_everything=self.is_all_committed, late_write_ns=self._late_write_ns, input_topics=self.input_topics,
            followed_topics=read_back - self._unread_topics,
        )  # fmt: skip

    # --- progress

    def is_starting(self, now_ns: int) -> bool:
        """Return whether the process has not begun to work, and has not had twice its usual time for that."""
        history = self.history
        has_begun = history.positions or max(history.writes.last_sent_ns, history.struck_ns) > self._started_ns
        return not has_begun and now_ns < self._started_ns + 2 * self.baseline.startup_ns

    def idle_ns(self, now_ns: int) -> int:
        """Return the time since the last progress. It is negative during the fault, and while a rebalance may last."""
        return now_ns - max(self._active_ns, self._fault_end_ns, self.history.joining_until_ns)

    @property
    def _fault_end_ns(self) -> int:
        struck_ns, point = self.history.struck_ns, self.point
        if struck_ns and point and point.action in (Action.DELAY, Action.THROTTLE, Action.DISCONNECT):
            return struck_ns + point.duration_ms * NS_PER_MS
        return struck_ns

    @property
    def pause_ns_max(self) -> int:
        return self.plan.within_ns + with_margin(max(self.baseline.startup_ns, self.baseline.pause_ns))

    @property
    def settling_ns(self) -> int:
        """How long a program with a known baseline must be idle before it has surely processed what it has read."""
        return QUIET_NS + with_margin(self.baseline.pause_ns)

    @property
    def _fetched_topics(self) -> set[str]:
        return self.history.reads.topics | {topic for topic, _ in self.history.positions}

    @property
    def input_topics(self) -> frozenset[str]:
        """The topics that hold the input. Those to which the feed command writes count if the program reads them."""
        if not self.plan.has_feed_command:
            return frozenset(record.topic for record in self.plan.inputs[:1])
        return self.baseline.input_topics | ({topic for topic, _ in self.history.fed_ends} & self._fetched_topics)

    @property
    def ends_when_idle(self) -> bool:
        """True if no commit shows that the program has done its work, because it has no input topic."""
        return self.baseline.is_source or (self.plan.has_feed_command and not self.input_topics)

    @property
    def inputs(self) -> Sequence[TopicRecord]:
        """The input records, with the partitions and offsets that they have in this run."""
        if self.plan.has_feed_command and self.input_topics:
            return self.offers.placed(self.plan.inputs, self.input_topics)
        return self.plan.inputs

    @property
    def is_offering(self) -> bool:
        """True if the feed command has records that are yet to be accepted."""
        return self.plan.has_feed_command and len(self.offers.accepted) < self.records_fed

    @property
    def _input_ends(self) -> dict[TopicPartition, int]:
        if self.plan.has_feed_command:
            topics = self.input_topics
            return {partition: end for partition, end in self.history.fed_ends.items() if partition[0] in topics}
        return {record[:2]: record.offset + 1 for record in self.plan.inputs[: self.records_fed]}

    @property
    def _input_positions(self) -> list[int]:
        topics = self.input_topics
        return [offset for (topic, _), offset in self.history.positions.items() if topic in topics]

    @property
    def has_read_everything(self) -> bool:
        if self.is_offering:
            return False
        return all(self.history.positions.get(key, 0) >= end for key, end in self._input_ends.items())

    @property
    def is_committed(self) -> bool:
        """True if the input so far is committed."""
        return bool(self.records_fed) and not self.is_offering and self.history.has_committed(self._input_ends)

    def confirmed_ns(self, index: int) -> int:
        """Return when the program committed an input or, if it reads no input topic, accepted it; or else 0."""
        if not self.input_topics:
            return self.offers.accepted[index].accepted_ns if index < len(self.offers.accepted) else 0
        record, times_ns = self.inputs[index], []
        for group in self.history.reads.groups.values():
            cursor = group.cursors.get(record[:2])
            if cursor and (commit := cursor.commit_of(record.offset)):
                times_ns.append(commit.t_ns)
        return min(times_ns, default=0)

    @property
    def is_all_fed(self) -> bool:
        return self.records_fed >= len(self.plan.inputs) and not self.is_offering

    @property
    def is_all_committed(self) -> bool:
        return self.is_all_fed and self.is_committed

    @property
    def skips_input(self) -> bool:
        """True if a program that was presumed to read from the beginning has started after its input."""
        if self.baseline.starts_at_end or not self.plan.inputs:
            return False
        return any(self._input_positions) and self.input_topics.isdisjoint(self.history.reads.topics)

    @property
    def open_transactions(self) -> set[str]:
        """The transactional ids whose transactions a killed instance has left open."""
        if not self.history.killed_ns:
            return set()
        return left_open(self.history, self.history.killed_ns) - self.aborted

    def is_blocked_by_transactions(self, now_ns: int) -> bool:
        """Return whether the restarted program is idle beside open transactions that it has not finished.

        Unless they have locked its offsets, it may have its own reason to be idle, so it gets much more time.
        """
        history, wait_ns = self.history, self.pause_ns_max // 2
        if not self.open_transactions:
            return False
        if is_locked_out(history, history.killed_ns):
            wait_ns = min(wait_ns, max(RETRY_NS, self.settling_ns))
        if self.idle_ns(now_ns) >= wait_ns and has_had_its_chance(history, history.killed_ns, now_ns - wait_ns):
            return True
        return self.is_overdue(now_ns)

    # --- input

    def next_instalment(self, *, is_triggered: bool) -> range:
        """Return the indexes of the records to feed next. After the fault, these are all that are left."""
        left = [size for size in self.instalments if size > self.records_fed]
        if not left:
            return range(0)
        return range(self.records_fed, left[-1] if is_triggered else left[0])

    def wants_input(self, now_ns: int, *, is_triggered: bool) -> bool:
        if self.is_all_fed or self.is_offering:
            return False
        if self.baseline.starts_at_end and not self._is_fetching(now_ns):
            return False
        if not self.records_fed:
            return True
        if is_triggered:
            return self._wants_input_after_fault(now_ns)
        idle_ns = self.idle_ns(now_ns)
        if self.point and self.point.request.endswith("Heartbeat"):
            return idle_ns > self.pause_ns_max // 2  # wait for the heartbeat
        if not self.input_topics:
            return self._has_fallen_idle(now_ns, QUIET_NS)
        if self.is_committed:
            return True
        expects_commit = self.baseline.commits_each_instalment
        if (self.point and expects_commit) or not self.has_read_everything:
            return False
        if idle_ns <= self._patience_ns(expects_commit=expects_commit):
            return False
        self.observed = replace(self.observed, commits_each_instalment=False)
        return True

    def _is_fetching(self, now_ns: int) -> bool:
        """Return whether the program has begun to fetch from all partitions of its input."""
        if self.plan.has_feed_command:  # we do not know the partitions to which it will write
            return bool(self._input_positions) and self.idle_ns(now_ns) > FETCHING_NS
        return len(self._input_positions) >= self.plan.partitions

    def _has_fallen_idle(self, now_ns: int, quiet_ns: int) -> bool:
        """Return whether a program without an input topic has worked on the latest input, and then been quiet.

        It gets as much time as a stuck program if it shows no reaction, as a filter may, or if it may yet begin to read
        a topic that the feed command has written.
        """
        history, idle_ns = self.history, self.idle_ns(now_ns)
        may_read_topic = self.plan.has_feed_command and bool(history.fed_ends) and self.point is None
        if history.progress_ns > max(self._feeds_ns, default=0) and not may_read_topic:
            return idle_ns > quiet_ns
        has_started = bool(history.requests or self.observed.startup_ns)
        return has_started and idle_ns > self.pause_ns_max - QUIET_NS

    def _wants_input_after_fault(self, now_ns: int) -> bool:
        point, strike, idle_ns = self.point, self.history.strike, self.idle_ns(now_ns)
        assert point is not None
        if self.is_committed and point.action is not Action.DISCONNECT:
            return True
        if strike and point.error and strike.t_ns > self._started_ns:
            idle_ns = min(idle_ns, now_ns - strike.t_ns - point.ms * NS_PER_MS)  # the error may persist
        if self._input_positions or not self.input_topics:
            return idle_ns > QUIET_NS
        return idle_ns > self.pause_ns_max // 2

    def _patience_ns(self, *, expects_commit: bool) -> int:
        """Return `settling_ns`, or the longer time that a clean run needs to establish the baseline."""
        if self.point is not None:
            return self.settling_ns
        # A program that has not asked for its committed offsets stores them elsewhere.
        if expects_commit and any(group.cursors for group in self.history.reads.groups.values()):
            return max(COMMIT_NS, self.plan.within_ns)
        return FLUSH_NS

    # --- the end of the run

    def is_overdue(self, now_ns: int) -> bool:
        """Return whether the program has made no progress for too long."""
        idle_ns, requests = self.idle_ns(now_ns), self.history.requests
        has_started = bool(requests) and requests[-1].t_ns > self._started_ns
        if self.point is None or not has_started:
            return idle_ns > max(self.pause_ns_max, STARTUP_NS)
        may_be_known_hang = self.point.request == "OffsetFetch" and idle_ns > HANG_NS and not self.plan.strict
        if may_be_known_hang and known_bug(self.history, ["stuck"], ""):
            return True
        return idle_ns > self.pause_ns_max

    def has_finished(self, now_ns: int) -> bool:
        """Return whether the program has processed all of its input."""
        if not self.is_all_fed:
            return False
        if not self.plan.inputs and not self._may_be_source:
            return False
        if self.point is not None:
            return self._has_finished_after_fault(self.point, now_ns)
        if not self._seemed_finished_ns and self._seems_finished_without_fault(now_ns):
            self._seemed_finished_ns = self._active_ns
        if not self._seemed_finished_ns:
            return False
        writes_forever = now_ns >= self._seemed_finished_ns + LINGER_PERIODS * self.linger_ns
        return writes_forever or self.idle_ns(now_ns) >= self.linger_ns

    @property
    def _may_be_source(self) -> bool:
        """True if a program without input has begun its work, and neither exits nor waits for a topic to be fed."""
        if self.point is not None or self.baseline.is_finite:
            return self.baseline.is_source
        history = self.history
        awaited = self._fetched_topics - {topic for topic, _ in history.writes.partitions}
        return bool(history.progress_ns) and bool(history.reads.topics or not awaited)

    @property
    def _final_quiet_ns(self) -> int:
        """How long a program without an input topic must be idle in a clean run before it counts as finished."""
        if self.baseline.startup_ns:
            return RETRY_NS + self.settling_ns
        if self.plan.inputs:
            return FLUSH_NS
        if self.plan.has_setup:
            return self.plan.within_ns
        # Released commands explore programs that pause for up to this long, then write more, and exit.
        return max(self.plan.within_ns, STARTUP_NS)

    def _seems_finished_without_fault(self, now_ns: int) -> bool:
        if not self.input_topics:
            return self._has_fallen_idle(now_ns, self._final_quiet_ns)
        idle_ns = self.idle_ns(now_ns)
        if not self.is_committed:
            expects_commit = self.baseline.commits_everything and self.observed.commits_each_instalment
            return self.has_read_everything and idle_ns > self._patience_ns(expects_commit=expects_commit)
        if self._is_long_after_commit(now_ns):
            return True
        if self._has_written or self.plan.has_check:
            return idle_ns > max(QUIET_NS, 2 * self._late_write_ns)
        return idle_ns > COMMIT_NS

    def _has_finished_after_fault(self, point: Point, now_ns: int) -> bool:
        baseline, history, idle_ns = self.baseline, self.history, self.idle_ns(now_ns)
        if point.action is Action.DELAY and not point.after and now_ns < self._fault_end_ns + QUIET_NS:
            return False  # a client that has timed out and retried still has to meet the effect of its late request
        if not self.input_topics:
            return self._has_finished_without_input_topic(now_ns)
        if self.is_committed:
            return self._has_finished_after_commit(now_ns)
        if not self.has_read_everything:
            return False
        has_settled = self.has_outputs and idle_ns > RETRY_NS + self.settling_ns
        if not baseline.commits:
            return has_settled or idle_ns > self.pause_ns_max - QUIET_NS
        if not baseline.commits_everything:
            return has_settled
        has_spared_commits = history.strike is not None and not history.strike.group
        if baseline.pause_ns > self.plan.within_ns and self.findings.differences and has_spared_commits:
            return self.has_outputs and idle_ns > RETRY_NS  # every output is there, and the commit is far off
        # A program may ignore a failed commit, provided that it goes on to commit newer input.
        return has_settled and max(history.reads.committed_ns, history.struck_ns) > self._feeds_ns[-1]

    def _has_finished_without_input_topic(self, now_ns: int) -> bool:
        if self.baseline.followed_topics & self._unread_topics:
            return False
        idle_ns, quiet_ns = self.idle_ns(now_ns), RETRY_NS + self.settling_ns
        if self.history.progress_ns < self._started_ns:
            quiet_ns += with_margin(self.baseline.startup_ns)  # after a restart, it may have nothing left to write
        if self.has_outputs and idle_ns > quiet_ns:
            return True
        return idle_ns > self.pause_ns_max - QUIET_NS

    @property
    def _unread_topics(self) -> set[str]:
        """The topics to which the program has written a record that it has not fetched."""
        topics = set()
        for batch in self.history.writes.batches:
            position = self.history.positions.get(batch.partition, 0)
            if batch.is_delivered and position < batch.offset + batch.records:
                topics.add(batch.partition[0])
        return topics

    def _has_finished_after_commit(self, now_ns: int) -> bool:
        if self._is_long_after_commit(now_ns):
            return True
        if self.plan.has_check and now_ns - self.history.reads.committed_ns < QUIET_NS:
            return False  # the clean runs had this time too, so our SIGTERM must not cut off a write that we cannot see
        # Wait for missing records for as long as the program keeps trying.
        quiet_ns = min(self.idle_ns(now_ns), now_ns - self.history.writes.last_sent_ns)
        return self.has_outputs or quiet_ns > RETRY_NS + 2 * self.baseline.late_write_ns

    def _is_long_after_commit(self, now_ns: int) -> bool:
        """Return whether the last commit is so old that a program which still writes will never stop."""
        return now_ns - self.history.reads.committed_ns > max(COMMIT_NS, self.pause_ns_max)

    @property
    def _has_written(self) -> bool:
        """True if the program has written to one of its declared outputs, or to any topic if there are none."""
        written = {topic for topic, _ in self.history.writes.partitions}
        declared = set(self.plan.topics) - {topic for topic, _ in self.history.positions}
        if declared & self.plan.expected_outputs:
            return bool(written & declared)
        return bool(written)

    @property
    def _late_write_ns(self) -> int:
        if not self.is_committed:
            return 0
        return max(0, self.history.writes.last_sent_ns - self.history.reads.committed_ns)

    # --- the comparison

    def needs_comparison(self, now_ns: int) -> bool:
        """Return whether `has_finished` is waiting for `compare` to find all outputs."""
        if self.point is None or not self.is_all_fed or self.has_outputs:
            return False
        if not self.plan.inputs and not self.baseline.is_source:
            return False
        return self.is_committed or self.idle_ns(now_ns) > QUIET_NS

    def compare(self, references: Sequence[Reference], now_ns: int, *, has_failed: bool) -> None:
        """Compare `logs` with the clean runs, and store the result in `findings`."""
        self.note_progress()
        self.compared_ns = now_ns
        self.findings = Judge(self.history, references=references).findings(self.logs, now_ns)
        # A program that never commits has no other way to claim that it is done than to exit or fall idle.
        must_commit = self.baseline.commits and not self.ends_when_idle
        self.findings.is_complete = self.is_all_committed or not (has_failed or must_commit)
        differences = self.findings.differences
        if self.point and self.point.request == INPUT:
            _allow_for_odd_input(self.point, differences)
        if self.offers.repeated:
            repeated = [self.inputs[index] for index in self.offers.repeated]
            for reference, difference in zip(references, differences, strict=True):
                _allow_for_repeated_input(difference, repeated, ceil(reference.size / len(self.plan.inputs)))
        self.has_outputs = not any(one.missing or one.changed or one.doubt for one in differences)
        self.reordered = []
        for reference in references:
            if self.plan.ordered and reference.shows_order:
                self.reordered += reference.reordered(self.findings.outputs.get(reference.topic, ()))


def _allow_for_repeated_input(difference: Difference, repeated: Sequence[TopicRecord], outputs_per_input: int) -> None:
    """Remove the differences that a correct program may have because these records were offered to it again."""
    if difference.matches:
        # The references of a run in progress do not know the offsets of its inputs.
        contents = set(map(exact, repeated))
        others = [record for record in difference.twice if exact(record) not in contents]
        if len(others) < len(difference.twice) and difference.has_wrong_results:
            difference.changed = []  # a total includes the second copy
        difference.twice = others
        return
    difference.twice = difference.twice[len(repeated) * outputs_per_input :]
    difference.unexpected = difference.unexpected[len(repeated) * outputs_per_input :]
    if difference.changed:
        difference.changed = []
        difference.doubt = f"the values in {difference.topic} differ, perhaps because an input was offered twice"


def _allow_for_odd_input(point: Point, differences: Sequence[Difference]) -> None:
    """Remove the differences that a correct program may have because of odd input."""
    for difference in differences:
        difference.may_depend_on_timing = False
        if point.action not in (Action.ABORTED_TRANSACTION, Action.OFFSET_GAP):
            difference.changed, difference.unexpected, difference.twice = [], [], []  # any output for it is right
        elif difference.matches:
            difference.changed = []  # an output may contain the offset of its input
