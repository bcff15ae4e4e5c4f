"""What a program's Kafka requests show about one run. Each part keeps the state for one question:

    activity       For how long has the program been idle?
    input          How much of the input has been fed, read and committed?
    output         Which records of the clean runs has it written?
    grace          Did more output come after it had seemed finished?
    outage         Is a killed broker yet to be replaced?
    transactions   Which transactions has a killed process left open?

This module passes on the events that concern several parts. The rules that decide on their basis are in `feeding.py`
and `finishing.py`.
"""

from collections.abc import Sequence

from brokerdemo.kafka.request_faults import Point
from brokerdemo.testing.explore.planning.plan import Baseline, GracePeriod, Kind, Plan
from brokerdemo.testing.explore.state import timed_commit
from brokerdemo.testing.explore.state.activity import Activity
from brokerdemo.testing.explore.state.broker_outage import BrokerOutage
from brokerdemo.testing.explore.state.grace_timer import GraceTimer
from brokerdemo.testing.explore.state.open_transactions import OpenTransactions
from brokerdemo.testing.explore.state.run_context import RunContext
from brokerdemo.testing.explore.state.run_input import RunInput
from brokerdemo.testing.explore.state.run_output import RunOutput
from brokerdemo.testing.judge.reference import Reference


class KafkaObservations(RunContext):
    """The Kafka side of a run: a `RunContext`, and the parts that read it."""

    __slots__ = ("activity", "awaits_destination", "grace", "input", "outage", "output", "transactions")

    def __init__(
        self, plan: Plan, baseline: Baseline, point: Point | None, batch_ends: list[int], grace_period: GracePeriod
    ) -> None:
        super().__init__(plan, baseline, point)
        self.activity = Activity(self)
        self.input = RunInput(self, batch_ends)
        self.output = RunOutput(self, self.input)
        self.grace = GraceTimer(self, self.activity, self.output, grace_period)
        self.outage = BrokerOutage(self)
        self.transactions = OpenTransactions(self, self.activity)
        self.awaits_destination = False
        """True from a fault of the destination until the program has reached the destination again."""

    # --- events

    def started(self, now_ns: int) -> None:
        """Record a start of instance 1."""
        is_first_start = not self.activity.started_ns
        if is_first_start and self.input.is_offering and not self.input.offers.accepted:
            self.input.feed_needs_program = True  # for example, it is a `curl` to the program's port
        self.history.started(now_ns)
        self.activity.started(now_ns)
        self.grace.cancel()

    def fed(self, indexes: range, now_ns: int) -> None:
        """Record that these records have been written to the input topic, or handed to the feed command."""
        is_second_batch = self.input.last_feed_ns > 0 and self.input.first_batch_done_ns is None
        if is_second_batch:
            self.input.first_batch_done_ns = self.activity.active_ns + 1  # so that the last request counts as earlier
        self.input.last_feed_ns = now_ns
        self.input.records_fed = indexes.stop
        self._got_input(now_ns)

    def accepted(self, now_ns: int) -> None:
        """Record that the feed command has delivered the next record."""
        # `_got_input` restarts the idle time, after which earlier progress would no longer be recorded.
        self.note_progress()
        self.input.offers.accept(now_ns, self.history.fed.ends)
        if self.input.feed_needs_program and not self.activity.startup_ns:
            # The program has accepted a record, so it has started, even if it has yet to use Kafka.
            self.activity.startup_ns = now_ns - self.activity.started_ns
        self._got_input(now_ns)

    def _got_input(self, now_ns: int) -> None:
        self.activity.disturbed(now_ns)
        self.output.is_all_found = False

    def note_progress(self) -> None:
        """Restart the idle time if the history shows new progress. The latest comparison is then out of date."""
        if self.history.progress.advanced_ns > self.activity.active_ns:
            self.activity.progressed(self.history.progress.advanced_ns)
            self.output.is_all_found = False

    def finished(self, now_ns: int) -> Baseline:
        """Return how the program has behaved until it finished. What it does later, at SIGTERM, is left out."""
        self.grace.end(now_ns)
        read_back = self.fetched_topics & self.written_topics
        return Baseline(
            feed_needs_program=self.input.feed_needs_program,
            input_topics=self.input.topics,
            followed_topics=frozenset(read_back - self.unread_topics),
            commits=bool(self.history.reads.committed_topics),
            commits_each_batch=not self.input.has_missed_a_commit,
            commits_everything=self.input.is_all_committed,
            startup_ns=self.activity.startup_ns,
            pause_ns=self.activity.pause_ns,
            commit_interval_ns=timed_commit.commit_interval_ns(self.history, self.activity.pause_ns),
            late_write_ns=self.input.late_write_ns,
        )

    def compare(self, references: Sequence[Reference], now_ns: int, *, has_failed: bool) -> None:
        """Compare the logs with the clean runs, and decide whether the program has claimed that it is done.

        Only then is a missing record lost. Otherwise the program is stuck, and might still write it.
        """
        self.note_progress()
        # A program that never commits has no other way to claim that it is done than to exit or fall idle.
        has_claimed_by_ending = not has_failed and not self.finishes_by_commit
        self.output.compare(references, now_ns, is_finished=self.input.is_all_committed or has_claimed_by_ending)

    # --- queries

    @property
    def ends_when_idle(self) -> bool:
        """True if no commit shows that the program has done its work, because it has no input topic."""
        # `program_kind` is SOURCE for any program without input. Only the baseline tells a real source from a batch
        # job, or from a service that gets its work from ZooKeeper.
        return self.baseline.kind is Kind.SOURCE or self.input.program_kind is Kind.FED_SERVICE

    @property
    def finishes_by_commit(self) -> bool:
        """True if the program reads an input topic, and shows by its commits how much of it is done."""
        return self.baseline.commits and not self.ends_when_idle

    @property
    def lacks_output(self) -> bool:
        """True if the program may have something left to write, to Kafka or to its destination."""
        return not self.output.is_all_found or self.awaits_destination
