"""The grace period: the time for which a program keeps running after it seems to have finished."""

from dataclasses import dataclass

from brokerdemo.testing.explore.planning.plan import GracePeriod
from brokerdemo.testing.explore.state.activity import Activity
from brokerdemo.testing.explore.state.run_context import RunContext
from brokerdemo.testing.explore.state.run_output import RunOutput

GRACE_PERIODS_MAX = 3
"""A run ends after this many grace periods, even if the program never becomes idle.

Each write restarts the grace period. The limit allows for two late retries, and still ends the run of a program that
writes forever, such as one that sends heartbeat records.
"""


@dataclass(slots=True, eq=False)
class GraceTimer:
    """The last phase of a run, from `begin` to `end`. It records whether more output came in that time."""

    _context: RunContext
    _activity: Activity
    _output: RunOutput
    period: GracePeriod
    since_ns: int | None = None
    """The time of the last progress before the program seemed finished, or None if it does not yet."""
    output_delay_ns: int = 0
    """How long the program went on writing after it had seemed finished."""
    was_late: bool = False
    """True if expected records were missing when the program seemed finished, but arrived during the grace period."""
    final_idle_ns: int = 0
    """How long the program had been idle when its run ended."""
    _lacked_records: bool = False

    @property
    def has_begun(self) -> bool:
        return self.since_ns is not None

    def begin(self) -> None:
        """Record that the program has finished by the rule of its kind."""
        self.since_ns = self._activity.active_ns
        self._lacked_records = self._output.lacks_records

    def cancel(self) -> None:
        """Forget that the program has seemed finished, because a new process has to show that again."""
        self.since_ns = None

    def is_over(self, now_ns: int) -> bool:
        """Return whether a program has seemed finished, and has since been idle for the grace period."""
        if self.since_ns is None:
            return False
        wait_ns = self.period.always_ns
        if self._output.lacks_records:
            wait_ns = max(wait_ns, self.period.for_output_ns)
        writes_forever = now_ns >= self.since_ns + GRACE_PERIODS_MAX * wait_ns
        return writes_forever or self._activity.idle_ns(now_ns) >= wait_ns

    def end(self, now_ns: int) -> None:
        """Record what the wait has shown. A program that has exited may have had no grace period."""
        self.was_late = self._lacked_records and not self._output.lacks_records
        self.final_idle_ns = self._activity.idle_ns(now_ns)
        if self.since_ns is None:
            return
        batches = self._context.history.writes.batches
        for topic in self._context.written_topics:
            # A retry is no new output.
            last_write_ns = max(batch.first_sent_ns for batch in batches if batch.partition.topic == topic)
            # A topic that was still written at the end of the wait holds heartbeats, and no late results.
            is_periodic = last_write_ns > now_ns - self.period.always_ns
            if not is_periodic:
                self.output_delay_ns = max(self.output_delay_ns, last_write_ns - self.since_ns)
