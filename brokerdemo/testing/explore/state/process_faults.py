"""The faults at a request that take several steps, such as a pause during which a second instance takes over.

Each is a generator that yields the next step whenever the run is polled. It is abandoned if the program exits.
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from math import ceil
from typing import Final

from brokerdemo.common.durations import NS_PER_MS, NS_PER_S
from brokerdemo.kafka.request_faults import REBALANCE_ERRORS, Action, Point
from brokerdemo.testing.explore.planning.destination import DESTINATION
from brokerdemo.testing.explore.planning.time_limits import STARTUP_NS
from brokerdemo.testing.explore.state.kafka_observations import KafkaObservations
from brokerdemo.testing.explore.state.run_states import Step
from brokerdemo.testing.judge.reads import Member

HAND_OVER_NS: Final = 100 * NS_PER_MS
"""How long a client library gets to hand fetched records to the program: the usual timeout of one poll."""
FETCHED_WITHIN_NS: Final = NS_PER_S
"""How long to wait for a fetch of new input, which may not come while a request is held: twice `fetch.max.wait.ms`."""
RARE_COMMIT_NS: Final = 10 * NS_PER_S
"""A program that commits less often than this is stopped after a rejected write, to see what it commits on closing.

It is twice the default interval of automatic commits, which a run can afford to wait for.
"""
_NEED_A_SECOND_INSTANCE: Final = (Action.PAUSE_CLIENT, Action.SECOND_INSTANCE)

type Steps = Iterator[Step]


def is_held(point: Point, *, ordered: bool) -> bool:
    """Return whether the fault's error response is held back until the program has fetched more input.

    Some bugs show only in a busy program. A rebalance must come while the program has unprocessed records in its
    buffers. And with `--ordered`, a rejected batch can be reordered only if a later batch is already on its way.
    """
    starts_rebalance = point.request == "Heartbeat" and point.error in REBALANCE_ERRORS
    # Reordering needs a retry that succeeds. After an `after` error, the batch is already in its place in the log.
    is_rejected_once = point.request == "Produce" and bool(point.error) and not point.after and not point.is_lasting
    return starts_rebalance or (ordered and is_rejected_once)


@dataclass(slots=True, eq=False)
class ProcessFault:
    """The steps that follow the request at which a fault was triggered, and the second instance that they use."""

    _kafka: KafkaObservations
    skipped: str = ""
    """Why the fault could not be carried out, although its request arrived."""
    is_in_steps: bool = False
    """True from the first step of the fault to its last."""
    second_started_ns: int = 0
    """When the second instance was started, or 0."""
    second_exit_code: int | None = None
    """Set if the second instance has exited without being told to."""
    second_has_crashed: bool = False
    _second_stopped_ns: int = 0
    """When a second instance that had joined the group was stopped, or 0."""
    _steps: Steps | None = None
    _now_ns: int = 0
    """The time of the latest poll. It advances at each `yield` of the generators."""

    def next_step(self, now_ns: int, triggered_ns: int) -> Step | None:
        """Return the next step of the fault that was triggered at `triggered_ns`, or None if it has no more."""
        self._now_ns = now_ns
        if self._steps is None:
            self._steps = self._all_steps(triggered_ns)
        step = next(self._steps, None)
        if step is None and self.is_in_steps:
            self._kafka.activity.disturbed(now_ns)  # until now the program has been waiting for us
        self.is_in_steps = step is not None
        return step

    def abandon(self) -> None:
        """Drop the remaining steps, because the program has exited."""
        self._steps, self.is_in_steps = iter(()), False

    def second_ended(self, code: int, output: str, *, lacks_port: bool) -> None:
        """Record that the second instance has exited by itself."""
        self.second_exit_code = code
        has_got_partitions = any(member.assigned_ns for member in self.second_members.values())
        if lacks_port or not has_got_partitions:  # it could not work beside the first, which is no bug
            last_line = "".join(output.splitlines()[-1:])
            self.skipped = f"a second instance ended with exit code {code}: {last_line}"
        # An exit during a pause is not a crash, because the paused instance may hold a lock on a file.
        elif self._point.action is Action.SECOND_INSTANCE:
            self.second_has_crashed = True

    @property
    def second_members(self) -> Mapping[str, Member]:
        """The group members of the second instance, by member id."""
        if not self.second_started_ns:
            return {}
        return self._kafka.history.reads.members_since(self.second_started_ns)

    def awaits_rebalance(self, now_ns: int) -> bool:
        """Return whether input is left, and the first instance has yet to learn that the second has left the group.

        It learns that at its next heartbeat, by default after up to 3 s. Until then nobody processes the second
        instance's partitions, although their records may count as read: the second instance may have fetched them, or a
        broker may have responded to its last fetch after it had exited.
        """
        kafka, stopped_ns = self._kafka, self._second_stopped_ns
        if not stopped_ns or kafka.input.is_committed:
            return False
        if now_ns > stopped_ns + kafka.pause_ns_max:
            return False  # it has had its time
        members = kafka.history.reads.members_since(0).values()
        # `has_left` excludes the second instance, whose own LeaveGroup may be later than `stopped_ns`.
        has_heard_from_coordinator = any(member.last_ns > stopped_ns and not member.has_left for member in members)
        return not has_heard_from_coordinator

    @property
    def next_batch(self) -> range:
        """The indexes of the records that the next `FEED` step writes. The last record is left for after the fault."""
        plan, fed = self._kafka.plan, self._kafka.input.records_fed
        second_half = len(plan.inputs) - plan.half
        if self._kafka.outage.is_planned:
            size = second_half  # as many records as possible wait for the new leader
        elif self._point.action is Action.SECOND_INSTANCE:
            # A second instance needs two batches: one is in flight when it joins, and it processes the next itself.
            size = ceil(second_half / 4)
        else:
            # About half of the remaining input arrives during the fault, and the rest after it.
            size = ceil(second_half / 2)
        end = min(fed + size, len(plan.inputs) - 1)
        # `end` is below `fed` if all input has been fed already, as for a batch job.
        return range(fed, max(fed, end))

    @property
    def _point(self) -> Point:
        assert self._kafka.point is not None
        return self._kafka.point

    def _all_steps(self, triggered_ns: int) -> Steps:
        """Yield the steps of this run's fault. Most faults, such as a lost response, have none."""
        kafka, point = self._kafka, self._point
        if point.action in _NEED_A_SECOND_INSTANCE:
            # No such point is derived for a program that must run alone, but the user can name one with `--at`.
            self.skipped = kafka.baseline.runs_alone
        # An error that clients do not retry, such as TOPIC_AUTHORIZATION_FAILED. One with a duration ends by itself.
        is_rejected_for_good = point.request == "Produce" and point.is_lasting and not point.ms
        if point.request == DESTINATION:
            yield from self._outage_of_destination()
        elif kafka.outage.is_planned:
            yield from self._outage_of_broker()
        elif point.action is Action.KILL_CLIENT:
            yield from self._kill(triggered_ns)
        elif point.action is Action.STOP_CLIENT:
            yield from self._stop()
        elif is_rejected_for_good and kafka.baseline.pause_ns > RARE_COMMIT_NS:
            # Example: after MESSAGE_TOO_LARGE, a service that commits every 30 s would keep the run waiting. It also
            # commits when it is stopped, which shows whether it skips the rejected record.
            yield from self._wait(FETCHED_WITHIN_NS)
            yield from self._stop()
        elif self.skipped or point.action is Action.HOLD or is_held(point, ordered=kafka.plan.ordered):
            # The broker holds the request of a skipped fault too, so that must be released.
            yield from self._release_with_input_in_flight()
        elif point.action is Action.PAUSE_CLIENT:
            yield from self._pause()
        elif point.action is Action.SECOND_INSTANCE:
            yield from self._scale_out_and_in()

    def _outage_of_destination(self) -> Steps:
        """Give the program more input while it cannot write, to see whether it commits that input."""
        point = self._point
        if point.action is Action.DROP:
            return  # a lost reply is over at once, and the program can write again
        yield Step.FEED
        yield from self._wait(point.duration_ms * NS_PER_MS)
        yield Step.KILL if point.action is Action.KILL_CLIENT else Step.RELEASE

    def _outage_of_broker(self) -> Steps:
        """Give the program more input while the broker is dead, because in production the input does not stop."""
        yield Step.FEED
        while self._kafka.outage.is_in_progress:
            yield Step.WAIT

    def _kill(self, triggered_ns: int) -> Steps:
        """Kill the program when its request has been held for the time of the point. Its exit abandons the steps."""
        yield from self._wait(self._point.duration_ms * NS_PER_MS, since_ns=triggered_ns)
        yield Step.KILL
        if self._kafka.plan.instances > 1:  # no exit has followed, because the request was another instance's
            self.skipped = "instance 1 had finished before the request"
            yield Step.RELEASE

    def _stop(self) -> Steps:
        """Send SIGTERM while the request is held, release it a little later, and kill a program that does not exit."""
        yield Step.TERMINATE
        yield from self._wait(self._point.duration_ms * NS_PER_MS)
        yield Step.RELEASE
        yield from self._wait(self._kafka.pause_ns_max)
        yield Step.KILL

    def _release_with_input_in_flight(self) -> Steps:
        """Feed more input, and release the held request once the program has those records in its buffers."""
        yield Step.FEED
        yield from self._wait(FETCHED_WITHIN_NS, lambda: self._kafka.input.is_read)
        yield from self._wait(HAND_OVER_NS)
        yield Step.RELEASE

    def _scale_out_and_in(self) -> Steps:
        """Let a second instance join while the first is busy, work on its share of the input, and leave again."""
        reads, within_ns = self._kafka.history.reads, self._kafka.pause_ns_max
        yield from self._start_second()
        yield from self._release_with_input_in_flight()
        released_ns = self._now_ns
        # Wait for the rebalance, and then for the input in flight. `skipped` ends each wait, because the second
        # instance has then failed to join, or has exited because it cannot work beside the first.
        yield from self._wait(within_ns, lambda: self.skipped or reads.assigned_ns > released_ns)
        yield from self._wait(within_ns, lambda: self.skipped or self._has_second_worked())
        yield Step.FEED  # the first instance gets its partitions back after the second has worked on them
        yield from self._wait(within_ns, lambda: self.skipped or self._has_second_worked())
        yield from self._stop_second()

    def _pause(self) -> Steps:
        """Pause the program until a second instance has taken over its work, and then let it resume as a zombie."""
        paused_ns = self._now_ns
        yield Step.PAUSE
        yield from self._start_second()
        yield Step.FEED

        def has_taken_over() -> bool:
            # The open transaction of the paused instance may keep the second one from reading its offsets.
            is_blocked = any(entry.locked_groups for entry in self._kafka.history.sent("OffsetFetch", paused_ns))
            return self.second_exit_code is not None or is_blocked or self._has_second_worked()

        yield from self._wait(self._kafka.pause_ns_max, has_taken_over)
        # A point such as `pause_client=30s` sets the minimum length of the pause. Derived points have none.
        yield from self._wait(self._point.ms * NS_PER_MS, since_ns=paused_ns)
        yield Step.RESUME
        yield Step.RELEASE
        yield from self._wait(FETCHED_WITHIN_NS)  # the time for it to act on what it knew before the pause
        yield from self._stop_second()

    def _start_second(self) -> Steps:
        """Start a second instance, and wait until it has joined the group. If it does not, the fault is skipped."""
        self.second_started_ns = self._now_ns
        yield Step.START_SECOND
        yield from self._wait(STARTUP_NS, self._has_second_joined)
        if not self._has_second_joined():
            self.skipped = f"the second instance did not join the group in {STARTUP_NS // NS_PER_S} s"

    def _stop_second(self) -> Steps:
        """Stop the second instance. If it had joined the group, a rebalance follows; see `awaits_rebalance`."""
        yield Step.STOP_SECOND
        if self.second_members:
            self._second_stopped_ns = self._now_ns

    def _has_second_joined(self) -> bool:
        """Return whether the second instance is a member of the group, is waiting to become one, or has exited."""
        history = self._kafka.history
        # An exit ends the wait too, and `second_ended` has decided what it means.
        if self.second_exit_code is not None or self.second_members:
            return True
        if not history.progress.joining_until_ns:
            return False  # no JoinGroup is awaiting its response
        # A classic member's first JoinGroup only obtains a member id, and its second one waits for the rebalance.
        # The first gets its response at once, so a JoinGroup that has been pending for 50 ms is the second.
        return history.sent("JoinGroup")[-1].t_ns + HAND_OVER_NS // 2 < self._now_ns

    def _has_second_worked(self) -> bool:
        """Return whether the instances have processed the input that has been fed so far.

        They have if it is committed. They also have if the group has rebalanced since the second instance started, all
        input has been fetched, and the program has since been idle.
        """
        kafka = self._kafka
        if kafka.input.is_committed:
            return True
        is_idle = kafka.activity.idle_ns(self._now_ns) > kafka.settling_ns
        return kafka.input.is_read and is_idle and kafka.history.reads.assigned_ns > self.second_started_ns

    def _wait(self, within_ns: int, until: Callable[[], object] = lambda: False, since_ns: int = 0) -> Steps:
        """Yield `WAIT` until a condition holds, or at most for `within_ns` from `since_ns` or from now."""
        deadline_ns = (since_ns or self._now_ns) + within_ns
        while not until() and self._now_ns < deadline_ns:
            yield Step.WAIT
