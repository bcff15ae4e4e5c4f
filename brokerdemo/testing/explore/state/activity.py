"""When a program last made progress in Kafka, and so for how long it has been idle."""

from dataclasses import dataclass

from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.kafka.request_faults import Action
from brokerdemo.testing.explore.state.run_context import RunContext

_TAKE_TIME = (Action.DELAY, Action.THROTTLE, Action.DISCONNECT)
"""The faults during which a correct program can do nothing but wait."""


@dataclass(slots=True, eq=False)
class Activity:
    """The idle time of instance 1 in one run, and the longest idle times, from which a baseline is learned."""

    _context: RunContext
    started_ns: int = 0
    """When instance 1 was last started, or 0 before its first start."""
    active_ns: int = 0
    """When the program last made progress, or was given something to do."""
    startup_ns: int = 0
    """The time from the first start to the first progress, or 0 before that progress."""
    pause_ns: int = 0
    """The longest time without progress after that."""

    def started(self, now_ns: int) -> None:
        self.started_ns = self.active_ns = now_ns

    def disturbed(self, now_ns: int) -> None:
        """Restart the idle time, because the program has new input, or has been waiting for something else."""
        self.active_ns = now_ns

    def progressed(self, progress_ns: int) -> None:
        """Restart the idle time at new progress, and record the start-up time or the pause before it."""
        assert progress_ns > self.active_ns
        waited_ns = progress_ns - self.active_ns
        if self.startup_ns:
            self.pause_ns = max(self.pause_ns, waited_ns)
        else:
            self.startup_ns = waited_ns
        self.active_ns = progress_ns

    def idle_ns(self, now_ns: int) -> int:
        """Return the time since the last progress. It is negative during the fault, and while a rebalance may last."""
        return now_ns - max(self.active_ns, self.fault_end_ns, self._context.history.progress.joining_until_ns)

    @property
    def fault_end_ns(self) -> int:
        """When the fault stops holding the program up, such as 3 s after `delay=3s` was triggered; or 0 before that."""
        triggered_ns, point = self._context.history.triggered_ns, self._context.point
        if triggered_ns and point and point.action in _TAKE_TIME:
            return triggered_ns + point.duration_ms * NS_PER_MS
        return triggered_ns

    def is_starting(self, now_ns: int) -> bool:
        """Return whether the process has yet to begin its work. It gets twice its usual start-up time for that."""
        history = self._context.history
        has_fetched = bool(history.progress.positions)  # they are cleared at each start
        has_written = history.writes.last_sent_ns > self.started_ns
        # A fault at an early request, such as JoinGroup, shows that the process is up before it has fetched or written.
        has_triggered_fault = history.triggered_ns > self.started_ns
        if has_fetched or has_written or has_triggered_fault:
            return False
        # A restarted process may find nothing to do, hence the limit. It is 0 until a clean run has measured the time.
        return now_ns < self.started_ns + 2 * self._context.baseline.startup_ns

    @property
    def has_sent_request(self) -> bool:
        """True if the program has sent a request of any type since its last start."""
        requests = self._context.history.requests
        return bool(requests) and requests[-1].t_ns > self.started_ns

    @property
    def is_restarting(self) -> bool:
        """True if the program has neither read nor written a record since its last start. It may have none left."""
        return self._context.history.progress.last_record_ns < self.started_ns
