"""What a program's Kafka requests show about one run: its progress, whether it wants more input, and its outputs.

Every run gets the same input, in instalments. The last one is written when the fault is over, so that the program has
to show that it still works. How long to wait for anything is learned from the clean (fault-free) runs, as `Baseline`.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from math import ceil, inf

from brokerdemo.durations import NS_PER_MS, NS_PER_S
from brokerdemo.explore import timed_commit
from brokerdemo.explore.offers import Offers
from brokerdemo.explore.open_transactions import is_time_to_abort, left_open
from brokerdemo.explore.plan import Baseline, Kind, Linger, Plan, with_margin
from brokerdemo.judge.content import exact
from brokerdemo.judge.findings import Findings, Judge
from brokerdemo.judge.history import ProgramHistory
from brokerdemo.judge.known_bugs import HANG_NS, known_bug
from brokerdemo.judge.matching import TopicRecord
from brokerdemo.judge.records import RETRY_NS, Log
from brokerdemo.judge.reference import Difference, Reference
from brokerdemo.kafka.request_faults import INPUT, Action, Point
from brokerdemo.topic_partition import PartitionKey

QUIET_NS = 400 * NS_PER_MS
"""A program that has done nothing for this long is idle: it has had four polls of the usual 100 ms."""
STARTUP_NS = 60 * NS_PER_S
"""How long a program may be silent before its first request, or in a clean run. A JVM on a busy machine needs it."""
COMMIT_NS = 35 * NS_PER_S
"""How long a clean run waits for a commit. Kafka Streams commits every 30 s."""
FLUSH_NS = 6 * NS_PER_S
"""How long a clean run waits for a write if no commit is expected. Periodic flushes are commonly 5 s apart."""
FETCHING_NS = NS_PER_S
"""How long a consumer must be idle before we assume that it fetches from all of its partitions.

This is the time of two empty fetches, with the default `fetch.max.wait.ms` of 500 ms.
"""
LINGER_PERIODS = 3
"""A run lingers for at most this many times its linger time, even if the program never becomes idle.

Each write restarts the linger time. The limit allows for two late retries, and still ends the run of a program that
writes forever, such as one that sends heartbeat records.
"""


@dataclass(slots=True, eq=False)
class KafkaObservations:
    """The Kafka side of a run. `point` is None in a clean run.

    `instalments` holds the total number of records that have been fed after each instalment. For example, `[6, 11, 12]`
    feeds six records, then five, and then the last one.
    """

    plan: Plan
    baseline: Baseline
    point: Point | None
    instalments: list[int]
    linger: Linger = field(default_factory=Linger)
    history: ProgramHistory = field(default_factory=lambda: ProgramHistory(0))
    logs: Mapping[PartitionKey, Log] = field(default_factory=dict)
    compared_ns: int = 0
    """The time just before `logs` were read. Later writes may be missing from them."""
    findings: Findings = field(default_factory=Findings)
    reordered: list[tuple[TopicRecord, TopicRecord]] = field(default_factory=list)
    has_outputs: bool = False
    """True if the latest comparison found every record of the clean runs."""
    awaits_destination: bool = False
    """True from a fault of the destination until the program has reached the destination again."""
    records_fed: int = 0
    """The number of records that have been written to the input topic, or handed to the feed command."""
    offers: Offers = field(default_factory=Offers)
    first_part_done_ns: int | None = None
    """When the program last made progress before its second instalment of input, if there was one."""
    observed: Baseline = field(default_factory=Baseline)
    """How the program has behaved in this run."""
    output_delay_ns: int = 0
    """How long a lingering program went on writing after it had seemed finished."""
    was_late: bool = False
    """True if expected records were missing when the program seemed finished, but arrived while the run lingered."""
    final_idle_ns: int = 0
    """How long the program had been idle when its run ended."""
    seemed_finished_ns: int = 0
    """The time of the last progress before the program first seemed finished, or 0."""
    aborted: set[str] = field(default_factory=set)
    """The transactional ids whose transactions we have aborted."""
    failed_over_ns: int = 0
    """When the cluster gave up the broker that the fault has killed, or 0."""
    _feeds_ns: list[int] = field(default_factory=list)
    _started_ns: int = 0
    _active_ns: int = 0
    _lacked_records: bool = False

    # --- events

    def started(self, now_ns: int) -> None:
        if not self._started_ns and self.is_offering and not self.offers.accepted:
            self.observed = replace(self.observed, feed_needs_program=True)
        self.history.started(now_ns)
        self._started_ns = self._active_ns = now_ns
        self.seemed_finished_ns = 0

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
        """Restart the idle time if the history shows new progress, and record the start-up time or pause before it."""
        progress_ns = self.history.advanced_ns
        if progress_ns <= self._active_ns:
            return
        pause_ns = progress_ns - self._active_ns
        if self.observed.startup_ns:
            self.observed = replace(self.observed, pause_ns=max(pause_ns, self.observed.pause_ns))
        else:
            self.observed = replace(self.observed, startup_ns=pause_ns)
        self._active_ns, self.has_outputs = progress_ns, False

    def begin_lingering(self) -> None:
        """Record that the program has finished by the rule of its kind."""
        self.seemed_finished_ns, self._lacked_records = self._active_ns, self.lacks_records

    def finished(self, now_ns: int) -> Baseline:
        """Return how the program has behaved until it finished. What it does later, at SIGTERM, is left out."""
        self.was_late, self.final_idle_ns = self._lacked_records and not self.lacks_records, self.idle_ns(now_ns)
        for topic in {topic for topic, _ in self.history.writes.partitions}:
            last_ns = max(batch.sent_ns[0] for batch in self.history.writes.batches if batch.partition[0] == topic)
            is_periodic = last_ns > now_ns - self.linger.always_ns
            if self.seemed_finished_ns and not is_periodic:
                self.output_delay_ns = max(self.output_delay_ns, last_ns - self.seemed_finished_ns)
        read_back = frozenset(self._fetched_topics & {topic for topic, _ in self.history.writes.partitions})
        return replace(
            self.observed, commits=bool(self.history.reads.committed_topics),
            commits_everything=self.is_all_committed, late_write_ns=self.late_write_ns, input_topics=self.input_topics,
            followed_topics=read_back - self._unread_topics,
            commit_interval_ns=timed_commit.commit_interval_ns(self.history, self.observed.pause_ns),
        )  # fmt: skip

    # --- progress

    def is_starting(self, now_ns: int) -> bool:
        """Return whether the process has yet to begin its work. It gets twice its usual start-up time for that."""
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
    def has_outage(self) -> bool:
        """True if the fault of this run kills a broker that is replaced only after seconds."""
        point = self.point
        return point is not None and (bool(point.outage_ms) or (point.kills_broker and self.plan.has_slow_failovers))

    @property
    def is_in_outage(self) -> bool:
        return self.has_outage and self.history.strike is not None and not self.failed_over_ns

    def has_late_request(self, now_ns: int) -> bool:
        """Return whether a request that the fault delays has yet to take effect, or has only just done so.

        The run must not end before that. For example, a producer may time out, retry successfully and look finished,
        while its delayed first attempt is still going to be appended to the log.
        """
        is_delayed = self.point is not None and self.point.action is Action.DELAY and not self.point.after
        return is_delayed and now_ns < self._fault_end_ns + QUIET_NS

    @property
    def is_restarting(self) -> bool:
        """True if the program has neither read nor written a record since its last start. It may have none left."""
        return self.history.progress_ns < self._started_ns

    @property
    def last_feed_ns(self) -> int:
        return max(self._feeds_ns, default=0)

    @property
    def works_rarely(self) -> bool:
        """True if the program's usual pause, such as a commit interval of 30 s, is too long to wait for in each run."""
        return self.baseline.pause_ns > self.plan.within_ns and bool(self.input_topics and self.findings.differences)

    @property
    def pause_ns_max(self) -> int:
        """How long a program may make no progress before it counts as stuck.

        This is `--within` plus, with a margin, the program's start-up time or its longest pause in the clean runs.
        """
        return self.plan.within_ns + with_margin(max(self.baseline.startup_ns, self.baseline.pause_ns))

    @property
    def settling_ns(self) -> int:
        """How long a program with a known baseline must be idle before it has surely processed what it has read."""
        return QUIET_NS + with_margin(self.baseline.pause_ns)

    @property
    def retry_wait_ns(self) -> int:
        """`settling_ns`, plus the time for one retry."""
        return RETRY_NS + self.settling_ns

    @property
    def _fetched_topics(self) -> set[str]:
        return self.history.reads.topics | {topic for topic, _ in self.history.positions}

    @property
    def input_topics(self) -> frozenset[str]:
        """The topics that hold the input. With a feed command, these are written by it and read by the program."""
        if not self.plan.has_feed_command:
            return frozenset(record.topic for record in self.plan.inputs[:1])
        return self.baseline.input_topics | ({topic for topic, _ in self.history.fed_ends} & self._fetched_topics)

    @property
    def kind_by_input(self) -> Kind:
        """The kind of the program, judged by how it gets its input. Never `BATCH_JOB`, which only an exit shows."""
        if self.input_topics:
            return Kind.SERVICE
        return Kind.FED_SERVICE if self.plan.inputs else Kind.SOURCE

    @property
    def ends_when_idle(self) -> bool:
        """True if no commit shows that the program has done its work, because it has no input topic."""
        return self.baseline.kind is Kind.SOURCE or self.kind_by_input is Kind.FED_SERVICE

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
    def _input_ends(self) -> dict[PartitionKey, int]:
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
        """True if the program has skipped its existing input unexpectedly, as with `auto.offset.reset=latest`."""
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
        """Return whether the transactions that a killed instance has left open should be aborted now."""
        return bool(self.open_transactions) and is_time_to_abort(
            self.history, self.history.killed_ns, now_ns, self.idle_ns(now_ns), self.pause_ns_max, self.settling_ns
        )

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
        if (commit_ns := self.timed_commit_ns) is not None:
            # The last record follows the kill, unless the commit fails to come, as when only input causes one.
            lead_ns = self.leads_ns.get(self.next_instalment(is_triggered=False).stop, -self.settling_ns)
            return now_ns >= commit_ns - lead_ns
        idle_ns = self.idle_ns(now_ns)
        if self.point and self.point.request.endswith("Heartbeat"):
            return idle_ns > self.pause_ns_max // 2  # wait for the heartbeat
        if not self.input_topics:
            return idle_ns > self.reaction_wait_ns(QUIET_NS)
        if self.is_committed:
            return True
        expects_commit = self.baseline.commits_each_instalment
        if (self.point and expects_commit) or not self.has_read_everything:
            return False
        if idle_ns <= (self.settling_ns if self.point else self.commit_wait_ns(expects_commit)):
            return False
        self.observed = replace(self.observed, commits_each_instalment=False)
        return True

    @property
    def leads_ns(self) -> dict[int, int]:
        """The instalments that are fed just before a periodic commit, if this run has any; see `timed_commit.py`."""
        return timed_commit.leads_ns(self.plan, self.baseline, self.point)

    @property
    def timed_commit_ns(self) -> int | None:
        """When the commit is due for which input is held back, or None if that is not the program's next commit."""
        if self.point is None or not self.leads_ns:
            return None
        return timed_commit.predicted_ns(self.history, self.baseline, self.point)

    def is_commit_imminent(self, now_ns: int) -> bool:
        commit_ns = self.timed_commit_ns
        return commit_ns is not None and abs(commit_ns - now_ns) < NS_PER_S // 2

    def _is_fetching(self, now_ns: int) -> bool:
        """Return whether the program has begun to fetch from all partitions of its input."""
        if self.plan.has_feed_command:  # we do not know the partitions to which it will write
            return bool(self._input_positions) and self.idle_ns(now_ns) > FETCHING_NS
        return len(self._input_positions) >= self.plan.partitions

    def reaction_wait_ns(self, usual_ns: int) -> float:
        """Return how long a program without an input topic must be idle before it counts as done with the latest input.

        This is `usual_ns` if the program has written or read a record since that input was fed. In two cases the wait
        is almost as long as the time after which the program would count as stuck:

        * The program has not reacted yet. It may have filtered the input out, or it may be slow.
        * In a clean run, the feed command has written to a topic, and the program may still begin to read that topic.

        In these cases there is no limit while the program has shown no sign of having started.
        """
        history = self.history
        may_read_topic = self.plan.has_feed_command and bool(history.fed_ends) and self.point is None
        if history.progress_ns > self.last_feed_ns and not may_read_topic:
            return usual_ns
        has_started = bool(history.requests or self.observed.startup_ns)
        return self.pause_ns_max - QUIET_NS if has_started else inf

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

    def commit_wait_ns(self, expects_commit: bool) -> int:
        """Return how long a clean run waits for a service that has read its input and not committed it."""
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

    def has_lingered(self, now_ns: int) -> bool:
        """Return whether a program that seemed finished has since been idle for the time that `linger` requires."""
        wait_ns = max(self.linger) if self.lacks_records else self.linger.always_ns
        writes_forever = now_ns >= self.seemed_finished_ns + LINGER_PERIODS * wait_ns
        return writes_forever or self.idle_ns(now_ns) >= wait_ns

    @property
    def lacks_records(self) -> bool:
        """True if the latest comparison found a record of the clean runs missing, or a value that may be outdated."""
        return any(difference.missing or difference.changed for difference in self.findings.differences)

    @property
    def lacks_output(self) -> bool:
        """True if the program may have something left to write, to Kafka or to its destination."""
        return not self.has_outputs or self.awaits_destination

    @property
    def works_without_input(self) -> bool:
        """True if the program has written or read a record, and is not waiting for a topic that nobody feeds."""
        history = self.history
        awaited = self._fetched_topics - {topic for topic, _ in history.writes.partitions}
        return bool(history.progress_ns) and bool(history.reads.topics or not awaited)

    @property
    def has_backlog(self) -> bool:
        """True if, in a run with a fault, the program has yet to read a record from one of its `followed_topics`."""
        return self.point is not None and bool(self.baseline.followed_topics & self._unread_topics)

    @property
    def _unread_topics(self) -> set[str]:
        """The topics to which the program has written a record that it has not fetched."""
        topics = set()
        for batch in self.history.writes.batches:
            position = self.history.positions.get(batch.partition, 0)
            if batch.is_delivered and position < batch.offset + batch.records:
                topics.add(batch.partition[0])
        return topics

    @property
    def has_written(self) -> bool:
        """True if the program has written to one of its declared outputs, or to any topic if there are none."""
        written = {topic for topic, _ in self.history.writes.partitions}
        declared = set(self.plan.topics) - {topic for topic, _ in self.history.positions}
        if declared & self.plan.expected_outputs:
            return bool(written & declared)
        return bool(written)

    @property
    def late_write_ns(self) -> int:
        """The time from the commit of all input to the last write, or 0."""
        if not self.is_committed:
            return 0
        return max(0, self.history.writes.last_sent_ns - self.history.reads.committed_ns)

    # --- the comparison

    def needs_comparison(self, now_ns: int) -> bool:
        """Return whether the end of the run depends on `compare`, because an output has not been found yet."""
        if self.point is None or not self.is_all_fed or self.has_outputs:
            return False
        if not self.plan.inputs and self.baseline.kind is not Kind.SOURCE:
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
    """Remove the differences that a correct program may have because the feed command delivered some inputs twice.

    The feed command is called again for a record after it has failed, although the program may have processed the first
    attempt. `repeated` are these records. Their outputs may exist twice, and a total may include them twice.
    """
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
