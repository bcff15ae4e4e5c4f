"""One run of a program as a state machine: when to feed, kill or restart it, and when it has finished or is stuck.

Every run gets the same input, in instalments. The last one is written when the fault is over, so that the program has
to show that it still works. How long to wait for anything is learned from the clean (fault-free) runs, as `Habits`.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from math import ceil
from pathlib import Path

from brokerdemo.durations import NS_PER_MS, NS_PER_S
from brokerdemo.explore.plan import Habits, Plan
from brokerdemo.explore.process_faults import Step, steps_of
from brokerdemo.explore.zookeeper.run import ZooKeeperRun
from brokerdemo.judge.findings import Findings, Judge
from brokerdemo.judge.history import ProgramHistory
from brokerdemo.judge.known_bugs import known_bug
from brokerdemo.judge.matching import TopicRecord
from brokerdemo.judge.reads import Member
from brokerdemo.judge.records import RETRY_NS, Log
from brokerdemo.judge.reference import Difference, Reference
from brokerdemo.kafka.request_faults import INPUT, Action, Point
from brokerdemo.kafka.request_log_entry import TopicPartition

QUIET_NS = 400 * NS_PER_MS
"""A program that has done nothing for this long is idle."""
STARTUP_NS = 60 * NS_PER_S
"""How long a program may be silent before its first request, and at any time in a clean run."""
COMMIT_NS, FLUSH_NS = 35 * NS_PER_S, 6 * NS_PER_S
"""How long a clean run waits for a commit (Kafka Streams commits every 30 s), and otherwise for a write."""
KNOWN_HANG_NS = 3 * NS_PER_S
"""How long to wait for a program whose requests show a known hang of its library."""
PAUSES_MAX = 8
"""A run that is still active after this many of the longest allowed pauses is endless, and counts as stuck."""
_NOTES = {
    Step.TERMINATE: "gets SIGTERM",
    Step.PAUSE: "is paused, and its session expires",
    Step.RESUME: "resumes",
    Step.START_SECOND: "a second instance starts",
    Step.STOP_SECOND: "the second instance gets SIGTERM",
}


@dataclass(slots=True, eq=False)
class Run:
    """One run of the program. `point` is None for a clean run.

    `instalments` holds the number of records that have been fed after each instalment, in ascending order.
    """

    plan: Plan
    habits: Habits
    point: Point | None
    instalments: list[int]
    directory: Path = Path()
    zookeeper: ZooKeeperRun = field(default_factory=ZooKeeperRun)
    linger_ns: int = 0
    """How long to leave the program idle after it has finished, to see whether it exits by itself."""
    history: ProgramHistory = field(default_factory=lambda: ProgramHistory(0))
    findings: Findings = field(default_factory=Findings)
    logs: Mapping[TopicPartition, Log] = field(default_factory=dict)
    feeds_ns: list[int] = field(default_factory=list)
    first_part_done_ns: int | None = None
    """When the program last made progress before its second instalment of input, if there was one."""
    starts_ns: list[int] = field(default_factory=list)
    exit_codes: list[int] = field(default_factory=list)
    """The exit code of each start of the program. A negative code is the signal that ended it."""
    crashes: list[int] = field(default_factory=list)
    """The indexes in `exit_codes` of the exits that came before the program had finished, and not from our signals."""
    has_exited: bool = False
    """True if the program ended the run by exiting with 0."""
    is_stuck: bool = False
    check_failure: str = ""
    last_output: str = ""
    """The lines of the program's output that best explain its last crash, or else its state at the end of the run."""
    notes: list[tuple[int, str]] = field(default_factory=list)
    """Annotations for the diagram, such as exits and restarts, each with its time in ns."""
    seconds: float = 0
    outside_files: list[str] = field(default_factory=list)
    """The files outside its working directory that the program had open for writing in a clean run."""
    second_started_ns: int = 0
    second_exit_code: int | None = None
    """Set if a second instance has exited without being told to."""
    second_has_crashed: bool = False
    skipped: str = ""
    """Why the fault could not be carried out, although its request arrived."""
    reordered: list[tuple[TopicRecord, TopicRecord]] = field(default_factory=list)
    now_ns: int = 0
    """The time of the latest call of `next_step`."""
    compared_ns: int = 0
    """The time just before `logs` were read. Later writes may be missing from them."""
    is_signalled: bool = False
    """True from our SIGKILL or SIGTERM at a Kafka request until the exit."""
    _steps: Iterator[Step] | None = None
    """The remaining steps of the fault, once it has been triggered."""
    _is_in_steps: bool = False
    _observed: Habits = field(default_factory=Habits)
    _habits_shown: Habits = field(default_factory=Habits)
    _fed: int = 0
    _active_ns: int = 0
    _has_outputs: bool = False
    """True if the latest comparison found every record of the clean runs."""

    # --- events

    def started(self, now_ns: int) -> None:
        if self.starts_ns:
            self.notes.append((now_ns, "started again"))
        self.starts_ns.append(now_ns)
        self.history.started(now_ns)
        self._active_ns = now_ns

    def fed(self, indexes: range, now_ns: int) -> None:
        if len(self.feeds_ns) == 1:
            self.first_part_done_ns = self._active_ns + 1
        self.feeds_ns.append(now_ns)
        self._fed, self._active_ns, self._has_outputs = indexes.stop, now_ns, False

    def ended(self, code: int, now_ns: int) -> Step:
        """Record the exit of the program, and return whether to restart it or to end the run."""
        was_signalled, self.is_signalled = self.is_signalled, False
        if self.history.strike:  # otherwise the fault may still be triggered after the restart
            self._steps, self._is_in_steps = iter(()), False
        self.exit_codes.append(code)
        self.notes.append(
            (now_ns, "killed with SIGKILL" if was_signalled and code == -9 else f"ends with exit code {code}")
        )
        may_restart = self.point is not None and len(self.starts_ns) == 1
        if was_signalled:
            return Step.RESTART
        if code != 0 or (self.point and not self.habits.is_finite and not self._is_all_committed):
            self.crashes.append(len(self.exit_codes) - 1)
            return Step.RESTART if may_restart else Step.END
        if may_restart and self.plan.inputs and self.habits.commits_everything and not self._is_all_committed:
            return Step.RESTART  # a batch job has left some of its input to its next run
        self.has_exited = True
        return self._finish()

    def _finish(self) -> Step:
        """End a run in which the program has finished. What it does later, at SIGTERM, is not one of its habits."""
        self._habits_shown = replace(
            self._observed, commits=bool(self.history.reads.committed_topics),
            commits_everything=self._is_all_committed, late_write_ns=self._late_write_ns,
        )  # fmt: skip
        return Step.END

    def second_ended(self, code: int, output: str, *, lacks_port: bool) -> None:
        """Record that the second instance has exited by itself."""
        assert self.point is not None
        self.second_exit_code = code
        if lacks_port or not any(one.assigned_ns for one in self.second_members.values()):
            self.skipped = f"a second instance ended with exit code {code}: {''.join(output.splitlines()[-1:])}"
        elif self.point.action is Action.SECOND_INSTANCE:  # beside a paused instance, it may find a file locked
            self.second_has_crashed, self.last_output = True, output

    def next_step(self, now_ns: int) -> Step:
        """Decide what to do while the program is running. Call this whenever the history has been updated.

        If the program uses ZooKeeper, `END` without a failure only means that the Kafka side has nothing to wait for.
        """
        zookeeper = self.zookeeper
        if zookeeper.crash:
            return Step.END
        if not zookeeper.is_used:
            return self._next_step(now_ns)
        if zookeeper.is_injecting or zookeeper.is_starting(now_ns):
            self._active_ns = now_ns
        if self.history.advanced_ns > zookeeper.progress_ns.get("record", 0):
            zookeeper.progressed("record", self.history.advanced_ns)
        if self._is_endless(now_ns):
            self.is_stuck = True
            return Step.END
        step = self._next_step(now_ns)
        zookeeper.disturbed(now_ns if step is not Step.END or self.idle_ns(now_ns) < 0 else self.history.struck_ns)
        return step

    def _next_step(self, now_ns: int) -> Step:
        self._note_progress()
        self.now_ns, point = now_ns, self.point
        if step := self._next_step_of_fault():
            return step
        idle_ns = self.idle_ns(now_ns)
        if (self.point is None and self._skips_input) or (self.zookeeper.is_used and not self.plan.inputs):
            return Step.END
        if self.next_instalment and self._wants_input(idle_ns):
            return Step.FEED
        if self.plan.inputs and not self.next_instalment and self._has_finished(idle_ns, now_ns):
            return self._finish()
        is_endless = self._is_endless(now_ns)
        has_started = bool(self.history.requests) and self.history.requests[-1].t_ns > self.starts_ns[-1]
        self.is_stuck = is_endless or idle_ns > max(self.pause_ns_max, 0 if point and has_started else STARTUP_NS)
        if point and point.request == "OffsetFetch" and idle_ns > KNOWN_HANG_NS and not self.plan.strict:
            self.is_stuck |= bool(known_bug(self.history, ["stuck"], ""))
        return Step.END if self.is_stuck else Step.WAIT

    def _is_endless(self, now_ns: int) -> bool:
        return now_ns - self.starts_ns[0] > 2 * STARTUP_NS + PAUSES_MAX * self.pause_ns_max

    def _next_step_of_fault(self) -> Step | None:
        if self._steps is None and self.point and self.history.strike:
            if self.point.action in (Action.PAUSE_CLIENT, Action.SECOND_INSTANCE):
                self.skipped = self.habits.runs_alone
            self._steps = steps_of(self.point, self, ordered=self.plan.ordered)
        step = next(self._steps or iter(()), None)
        if step is None and self._is_in_steps:
            self._active_ns = self.now_ns  # until now the program has been waiting for us
        self._is_in_steps = step is not None
        self.is_signalled |= step in (Step.KILL, Step.TERMINATE)
        if step is Step.START_SECOND:
            self.second_started_ns = self.now_ns
        if step in _NOTES:
            self.notes.append((self.now_ns, _NOTES[step]))
        return step

    @property
    def second_members(self) -> Mapping[str, Member]:
        """The group members of the second instance, by member id."""
        return self.history.members_since(self.second_started_ns) if self.second_started_ns else {}

    def is_starting(self, now_ns: int) -> bool:
        """Return whether the process is still starting, and so needs a core to itself."""
        if self.zookeeper.habits.is_known:
            return self.zookeeper.is_starting(now_ns)
        started_ns, history = self.starts_ns[-1], self.history
        has_begun = history.positions or max(history.writes.last_sent_ns, history.struck_ns) > started_ns
        return not has_begun and now_ns < started_ns + 2 * self.habits.startup_ns

    # --- progress

    def _note_progress(self) -> None:
        if (progress_ns := self.history.advanced_ns) > self._active_ns:
            pause_ns, observed = progress_ns - self._active_ns, self._observed
            if observed.startup_ns:
                self._observed = replace(observed, pause_ns=max(pause_ns, observed.pause_ns))
            else:
                self._observed = replace(observed, startup_ns=pause_ns)
            self._active_ns, self._has_outputs = progress_ns, False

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
        return self.plan.within_ns + max(self.habits.startup_ns, self.habits.pause_ns) * 3 // 2

    @property
    def next_instalment(self) -> range:
        """The indexes of the records to feed next. Once the fault is over, these are all that are left."""
        if self._is_in_steps:
            # A second instance gets a share of its own, after the one that is in flight when it joins.
            shares = 4 if self.point and self.point.action is Action.SECOND_INSTANCE else 2
            size = ceil((len(self.plan.inputs) - self.plan.half) / shares)
            return range(self._fed, max(self._fed, min(self._fed + size, len(self.plan.inputs) - 1)))
        left = [size for size in self.instalments if size > self._fed]
        return range(self._fed, left[-1 if self.is_triggered else 0]) if left else range(0)

    @property
    def is_triggered(self) -> bool:
        if self.zookeeper.point:
            return self.zookeeper.struck is not None and not self.zookeeper.is_injecting
        return bool(self._fed) if self.point and self.point.request == INPUT else self.history.strike is not None

    @property
    def _input_ends(self) -> dict[TopicPartition, int]:
        return {record[:2]: record.offset + 1 for record in self.plan.inputs[: self._fed]}

    @property
    def _input_positions(self) -> list[int]:
        return [offset for key, offset in self.history.positions.items() if key[0] == self.plan.inputs[0].topic]

    @property
    def has_read_everything(self) -> bool:
        return all(self.history.positions.get(key, 0) >= end for key, end in self._input_ends.items())

    @property
    def _is_committed(self) -> bool:
        return bool(self._fed) and self.history.has_committed(self._input_ends)

    @property
    def has_settled(self) -> bool:
        """True if the input so far is committed, or has been read and the program has been idle since."""
        is_idle = self.idle_ns(self.now_ns) > self._settling_ns
        return self._is_committed or (
            self.has_read_everything and is_idle and self.history.reads.assigned_ns > self.second_started_ns
        )

    @property
    def _is_all_committed(self) -> bool:
        return not self.next_instalment and self._is_committed

    @property
    def _skips_input(self) -> bool:
        if self.habits.starts_at_end or not self.plan.inputs:
            return False
        return any(self._input_positions) and self.plan.inputs[0].topic not in self.history.reads.topics

    @property
    def _settling_ns(self) -> int:
        """How long a program with known habits must be idle before it counts as having processed what it has read."""
        return QUIET_NS + self.habits.pause_ns * 3 // 2

    def _patience_ns(self, *, expects_commit: bool) -> int:
        """Return `_settling_ns`, or the longer time that a clean run needs to learn the habits."""
        if self.point is not None:
            return self._settling_ns
        # A program that has not asked for its committed offsets stores them elsewhere.
        expects_commit &= any(group.cursors for group in self.history.reads.groups.values())
        return max(COMMIT_NS, self.plan.within_ns) if expects_commit else FLUSH_NS

    def _wants_input(self, idle_ns: int) -> bool:
        if self.habits.starts_at_end and len(self._input_positions) < self.plan.partitions:
            return False
        if not self._fed:
            return True
        if self.point and self.point.request.endswith("Heartbeat") and not self.is_triggered:
            return idle_ns > self.pause_ns_max // 2  # wait for the heartbeat
        if self._is_committed and not (self.is_triggered and self.point and self.point.action is Action.DISCONNECT):
            return True
        if self.is_triggered:
            if (strike := self.history.strike) and self.point and self.point.error and strike.t_ns > self.starts_ns[-1]:
                idle_ns = min(idle_ns, self.now_ns - strike.t_ns - self.point.ms * NS_PER_MS)  # the error may persist
            return idle_ns > (QUIET_NS if self._input_positions else self.pause_ns_max // 2)
        expects_commit = self.habits.commits_each_instalment
        if (self.point and expects_commit) or not self.has_read_everything:
            return False
        if is_overdue := idle_ns > self._patience_ns(expects_commit=expects_commit):
            self._observed = replace(self._observed, commits_each_instalment=False)
        return is_overdue

    def _has_finished(self, idle_ns: int, now_ns: int) -> bool:
        habits, history = self.habits, self.history
        if self.linger_ns and idle_ns < self.linger_ns:
            return False
        is_late = self.point and self.point.action is Action.DELAY and not self.point.after
        if is_late and now_ns < self._fault_end_ns + QUIET_NS:
            return False  # a client that has timed out and retried still has to meet the effect of its late request
        if self._is_committed:
            if self.point is not None:  # wait for missing records for as long as the program keeps trying
                quiet_ns = min(idle_ns, now_ns - history.writes.last_sent_ns)
                is_over = self._has_outputs or quiet_ns > RETRY_NS + 2 * habits.late_write_ns
            elif self._has_written or self.plan.has_check:
                is_over = idle_ns > max(QUIET_NS, 2 * self._late_write_ns)
            else:
                is_over = idle_ns > COMMIT_NS
            return is_over or now_ns - history.reads.committed_ns > max(COMMIT_NS, self.pause_ns_max)
        if not self.has_read_everything:
            return False
        if self.point is None:
            expects_commit = habits.commits_everything and self._observed.commits_each_instalment
            return idle_ns > self._patience_ns(expects_commit=expects_commit)
        if not habits.commits_everything:
            is_overdue = not habits.commits and idle_ns > self.pause_ns_max - QUIET_NS
            return is_overdue or (self._has_outputs and idle_ns > RETRY_NS + self._settling_ns)
        if habits.pause_ns > self.plan.within_ns and self.findings.differences and self._strikes_no_commit:
            return self._has_outputs and idle_ns > RETRY_NS  # every output is there, and the commit is far off
        # A program may ignore a failed commit, provided that it goes on to commit newer input.
        has_resumed = max(history.reads.committed_ns, history.struck_ns) > self.feeds_ns[-1]
        return self._has_outputs and has_resumed and idle_ns > RETRY_NS + self._settling_ns

    @property
    def _has_written(self) -> bool:
        """True if the program has written to one of its declared outputs, or to any topic if there are none."""
        written = {topic for topic, _ in self.history.writes.partitions}
        declared = self.plan.outputs - {topic for topic, _ in self.history.positions}
        return bool(written & (declared or written))

    @property
    def _strikes_no_commit(self) -> bool:
        return self.history.strike is not None and not self.history.strike.group

    @property
    def _late_write_ns(self) -> int:
        return max(0, self.history.writes.last_sent_ns - self.history.reads.committed_ns) * self._is_committed

    def learned(self, known: Habits) -> Habits:
        """Return the known habits, updated with what this clean run has shown."""
        observed = self._habits_shown
        return Habits(
            runs_alone=known.runs_alone,
            starts_at_end=known.starts_at_end or self._skips_input,
            is_finite=known.is_finite or self.has_exited,
            commits=observed.commits,
            commits_each_instalment=known.commits_each_instalment and observed.commits_each_instalment,
            commits_everything=known.commits_everything and observed.commits_everything,
            startup_ns=max(known.startup_ns, observed.startup_ns),
            pause_ns=max(known.pause_ns, observed.pause_ns),
            late_write_ns=max(known.late_write_ns, observed.late_write_ns),
        )

    # --- the comparison

    def needs_comparison(self, now_ns: int) -> bool:
        """Return whether `next_step` is waiting for `compare` to find all outputs."""
        is_waiting = self.point is not None and bool(self.plan.inputs) and not self.next_instalment
        return is_waiting and not self._has_outputs and (self._is_committed or self.idle_ns(now_ns) > QUIET_NS)

    def compare(self, references: Sequence[Reference], now_ns: int) -> None:
        """Compare `logs` with the clean runs, and store the result in `findings`."""
        self._note_progress()
        self.compared_ns = now_ns
        self.findings = Judge(self.history, references=references).findings(self.logs, now_ns)
        # A program that never commits has no other way to claim that it is done than to exit or fall idle.
        is_done = not self.is_stuck and not self.gave_up and not self.habits.commits
        self.findings.is_complete = is_done or self._is_all_committed
        differences = self.findings.differences
        if self.point and self.point.request == INPUT:
            _allow_for_odd_input(self.point, differences)
        self._has_outputs = not any(one.missing or one.changed or one.doubt for one in differences)
        if self.plan.ordered:
            outputs = self.findings.outputs
            ordered = (one for one in references if one.shows_order)
            self.reordered = [pair for one in ordered for pair in one.reordered(outputs.get(one.topic, ()))]

    @property
    def gave_up(self) -> bool:
        return any(self.crashes) or bool(self.zookeeper.crash)  # only the first process is restarted after a crash

    @property
    def may_be_batch_job(self) -> bool:
        """True if a presumed service has exited with 0, which a batch job does if a fault makes it wait for input."""
        is_service = bool(self.plan.inputs) and not self.habits.is_finite
        return is_service and any(self.exit_codes[index] == 0 for index in self.crashes)

    @property
    def has_crashed(self) -> bool:
        return bool(self.crashes or self.zookeeper.crash)

    @property
    def is_complete(self) -> bool:
        """True if the fault, if any, was triggered, and the latest comparisons found everything of the clean runs."""
        return (self.point is None or self.is_triggered) and self._has_outputs and not self.wrong_znodes

    @property
    def wrong_znodes(self) -> list[str]:
        """How the final tree differs from the clean runs, unless a check or another failure takes precedence."""
        differences = self.zookeeper.differences
        is_compared = not (self.plan.has_check or self.is_stuck or self.gave_up)
        return [*differences.missing, *differences.unexpected] if is_compared else []


def _allow_for_odd_input(point: Point, differences: Sequence[Difference]) -> None:
    """Remove the differences that a correct program may have because of odd input."""
    for difference in differences:
        difference.may_depend_on_timing = False
        if point.action not in (Action.ABORTED_TRANSACTION, Action.OFFSET_GAP):
            difference.changed, difference.unexpected, difference.twice = [], [], []  # any output for it is right
        elif difference.matches:
            difference.changed = []  # an output may contain the offset of its input
