"""The outage of one run: the seconds from the death of a broker until the cluster has replaced it."""

from dataclasses import dataclass

from brokerdemo.testing.explore.state.run_context import RunContext


@dataclass(slots=True, eq=False)
class BrokerOutage:
    """Whether a run has an outage, and whether it is over. It begins when the fault is triggered."""

    _context: RunContext
    ended_ns: int = 0
    """When the cluster gave up the broker that the fault has killed, or 0."""

    @property
    def is_planned(self) -> bool:
        """True if the fault of this run kills a broker that is replaced only after seconds.

        That is so at a point such as `kill_broker=10s`, and at every death of a broker with `--like-kafka`.
        """
        point = self._context.point
        if point is None:
            return False
        return bool(point.outage_ms) or (point.kills_broker and self._context.plan.has_slow_failovers)

    @property
    def is_in_progress(self) -> bool:
        return self.is_planned and self._context.history.first_trigger is not None and not self.ended_ns
