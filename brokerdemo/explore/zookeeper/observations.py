"""What a program's ZooKeeper requests show about one run: whether it has recovered, has settled, or is overdue.

Progress is a successful write, an exit, or a change of a file in the working directory. Reads do not count, because a
stuck program may still poll. Progress that a service repeats forever, such as a heartbeat, is *periodic*: it must
resume after the fault, but does not keep the run going.
"""

from dataclasses import dataclass, field, replace

from brokerdemo.durations import NS_PER_S
from brokerdemo.explore.plan import FIRST, Plan, with_margin
from brokerdemo.explore.zookeeper.ownership import Ownership, UsualOwnership
from brokerdemo.explore.zookeeper.tree import Differences, TreeReference, Znode, parent_pattern, pattern
from brokerdemo.harness.zookeeper.history import Call, History
from brokerdemo.harness.zookeeper.points import ZooKeeperPoint
from brokerdemo.kafka.request_faults import Action

QUIET_NS = NS_PER_S
"""Connected instances without progress for this long are idle. A reaction to a watch event takes milliseconds."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ZooKeeperBaseline:
    """How the instances use ZooKeeper without a fault."""

    is_known: bool = False
    """True once a clean run has sent ZooKeeper requests."""
    exits: int = 0
    """The number of instances that exit when they have done their work."""
    keeps_session: bool = False
    """True if instance 1 has a session at the end of a run."""
    has_ephemerals: bool = True
    ownership: UsualOwnership = field(default_factory=UsualOwnership)
    periodic: frozenset[str] = frozenset()
    """The kinds of progress that a service repeats forever."""
    changing: frozenset[str] = frozenset()
    """The patterns of the paths that it writes periodically."""
    is_checked_late: bool = False
    """True if `--check` failed while the service was running in a clean run.

    Runs then wait three times as long for the service to finish, and stop it before they run the check.
    """
    startup_ns: int = 0
    work_ns: int = 0
    """The time from the start to the last progress that is not periodic."""
    pause_ns: int = 0
    """The longest time without progress."""


@dataclass(slots=True, eq=False)
class ZooKeeperObservations:
    """The ZooKeeper side of a run. The instance `winner` gets ahead of the others wherever they contend."""

    plan: Plan = field(default_factory=lambda: Plan(within_ns=0))
    baseline: ZooKeeperBaseline = field(default_factory=ZooKeeperBaseline)
    reference: TreeReference | None = None
    point: ZooKeeperPoint | None = None
    winner: str = FIRST
    is_first_slow: bool = False
    """True in a clean run that gives the other instances a long head start."""
    history: History = field(default_factory=History)
    ownership: Ownership = field(default_factory=Ownership)
    tree: list[Znode] = field(default_factory=list)
    times_ns: dict[Call, int] = field(default_factory=dict)
    """When each request of instance 1 arrived or, if it has a reply, was answered."""
    progress_ns: dict[str, int] = field(default_factory=dict)
    """The time of the latest progress of each kind."""
    starting_ns: dict[str, int] = field(default_factory=dict)
    """The start time of each instance that has not sent a request yet."""
    exited: set[str] = field(default_factory=set)
    """The instances that have done their work and exited."""
    connected: set[int] = field(default_factory=set)
    """The sessions that have a connection."""
    ended_by_us: set[int] = field(default_factory=set)
    """The sessions that a fault or a crash has ended."""

    struck: Call | None = None
    fault_ns: int = 0
    ephemerals: list[str] = field(default_factory=list)
    """The ephemeral znodes of instance 1 at the fault."""
    is_injecting: bool = False
    is_mistimed: bool = False
    """True if a pause began much later than planned, because the machine was busy."""
    resumed_ns: int = 0
    has_acted_unaware: bool = False
    """True if a file or a record was written between the end of a pause and the reconnection of instance 1."""
    _connected_ns: int = 0
    """When instance 1 last established or resumed a session."""
    _requested_ns: int = 0
    """When instance 1 last sent a request."""

    _has_session: bool = False
    _stopped_ns: int = 0
    _written_ns: dict[str, int] = field(default_factory=dict)
    _since_ns: int = 0
    _startup_ns: int = 0
    _pause_ns: int = 0

    @property
    def is_used(self) -> bool:
        return self.baseline.is_known or any(self.history.calls.get(name) for name in self.plan.names)

    @property
    def is_finite(self) -> bool:
        return self.baseline.exits == self.plan.instances

    @property
    def has_missed_point(self) -> bool:
        return self.point is not None and (self.struck is None or self.is_mistimed)

    # --- events

    def disturbed(self, now_ns: int) -> None:
        """Restart all waiting times, because a fault, a start or new input has given the program work to do."""
        self._since_ns = max(self._since_ns, now_ns)

    def started(self, name: str, now_ns: int) -> None:
        self.starting_ns[name] = self._since_ns = now_ns

    def ended(self, name: str, now_ns: int, *, has_finished: bool) -> None:
        self.starting_ns.pop(name, None)
        self.progressed("exit", now_ns)
        if has_finished:
            self.exited.add(name)
        else:
            self.ended_by_us.update(self.history.sessions_of(name))

    def stopped(self, now_ns: int) -> None:
        """Record the end of the run. It comes before the signal that ends the instances."""
        self._stopped_ns, self.is_injecting = now_ns, False
        self._has_session = bool(self.history.sessions_of(FIRST))

    def session_connected(self, name: str, now_ns: int) -> None:
        if name != FIRST:
            return
        if self.struck and not self.has_reconnected:
            self.disturbed(now_ns)
        self._connected_ns = now_ns

    def requested(self, call: Call, now_ns: int) -> None:
        if started_ns := self.starting_ns.pop(call.program, 0):
            self._startup_ns, self._since_ns = max(self._startup_ns, now_ns - started_ns), now_ns
        if call.program == FIRST:
            if self.struck and self._requested_ns < self._connected_ns:
                self.disturbed(now_ns)
            self._requested_ns = now_ns

    def replied(self, call: Call, now_ns: int) -> None:
        self.ownership.replied(call, self.history.sessions, self.connected)
        if call.error or not call.is_write:
            return
        for operation in call.operations:
            self.progressed(f"{operation.verb} {parent_pattern(operation.path)}", now_ns)
            self._written_ns[pattern(operation.path)] = now_ns

    def progressed(self, kind: str, now_ns: int) -> None:
        self._pause_ns = max(self._pause_ns, now_ns - max(self._since_ns, *self.progress_ns.values(), 0))
        self.progress_ns[kind] = now_ns
        if kind in ("file", "record") and self._connected_ns < self.resumed_ns <= now_ns:
            self.has_acted_unaware = True

    def triggered(self, call: Call, now_ns: int) -> None:
        self.struck, self.is_injecting, self._since_ns = call, True, now_ns
        self.note_ephemerals(now_ns)
        self.history.begin_excerpt(FIRST)
        call.step.is_fault = True
        if self.point and self.point.is_lasting:
            self.ended_by_us.update(self.history.sessions_of(FIRST))

    def note_ephemerals(self, now_ns: int) -> None:
        """Record the ephemeral znodes that instance 1 owns at the moment when the fault takes effect.

        A pause such as `pause_client=50ms` takes effect later than the request that triggers it.
        """
        self.ephemerals = sorted(create.path for create in self.history.ephemerals_of(FIRST))
        self.fault_ns = now_ns

    def fault_ended(self, now_ns: int) -> None:
        self.is_injecting, self._since_ns = False, now_ns

    # --- recovery

    @property
    def has_reconnected(self) -> bool:
        return self._connected_ns > self.fault_ns

    @property
    def lacks_session(self) -> bool:
        """True if instance 1 has not reconnected since the fault, although it keeps a session in the clean runs."""
        return self.baseline.keeps_session and not self.has_reconnected

    def has_recovered(self, now_ns: int) -> bool:
        """Return whether instance 1 has a session again, and has sent a request on it or has had the time to.

        The Java client waits up to 2 s before it reconnects, and Curator backs off again before it retries. A program
        that ends the clean runs without a session need not reconnect.
        """
        if self.point is None or self.point.action is Action.DELAY:
            return True
        if self.has_reconnected:
            has_sent_request = self._requested_ns > self._connected_ns
            return has_sent_request or now_ns > self._connected_ns + self._patience_ns
        return not self.lacks_session and now_ns > self._since_ns + self._patience_ns

    # --- the end of the run

    def is_starting(self, now_ns: int) -> bool:
        """Return whether an instance has yet to send its first request.

        Some instances never send one, so an instance counts as starting only for a limited time.
        """
        limit_ns = self.plan.within_ns
        if self.baseline.is_known:
            limit_ns = 3 * self.baseline.startup_ns + self._patience_ns  # parallel runs slow a start down
        return any(now_ns < started_ns + limit_ns for started_ns in self.starting_ns.values())

    @property
    def _patience_ns(self) -> int:
        """How long to wait for something optional, such as a retry after a reconnection. It is 5 s by default."""
        return self.plan.within_ns if self.baseline.is_checked_late else self.plan.within_ns // 3

    @property
    def pause_ns_max(self) -> int:
        """How long to wait for something that a correct program must do."""
        return self.plan.within_ns + with_margin(max(self.baseline.pause_ns, self.baseline.startup_ns))

    @property
    def quiet_ns(self) -> int:
        """How long the instances must make no progress before they count as idle."""
        return QUIET_NS + with_margin(self.baseline.pause_ns)

    def waited_ns(self, now_ns: int) -> int:
        """Return the time since the program was last given work to do."""
        return now_ns - self._since_ns

    def _idle_ns(self, now_ns: int) -> int:
        work_ns = (t_ns for kind, t_ns in self.progress_ns.items() if kind not in self.baseline.periodic)
        return now_ns - max(self._since_ns, *work_ns, 0)

    def _is_overdue(self, now_ns: int, limit_ns: int) -> bool:
        limit_ns += with_margin(self.baseline.pause_ns)
        return self._idle_ns(now_ns) > limit_ns or self.waited_ns(now_ns) > 2 * (limit_ns + self.baseline.work_ns)

    @property
    def _has_resumed(self) -> bool:
        """True if a service has resumed its periodic work, and an instance has exited if one did in the clean runs."""
        if self.is_finite or (self.baseline.exits and not self.exited):
            return False
        return all(self.progress_ns.get(kind, 0) > self._since_ns + QUIET_NS for kind in self.baseline.periodic)

    def may_have_settled(self, now_ns: int) -> bool:
        """Return whether it is time to inspect the results of the run."""
        if self.is_injecting or self.is_starting(now_ns):
            return False
        if not self.baseline.is_known:
            if max(self.progress_ns.values(), default=0) > self._since_ns + 2 * self._patience_ns:
                return True  # it writes forever
            # With a check, a shorter wait is safe: if we take a slow program for an idle one, the check fails.
            return self._idle_ns(now_ns) > (self._patience_ns if self.plan.has_check else self.plan.within_ns)
        is_quiet = self._idle_ns(now_ns) > self.quiet_ns and self.waited_ns(now_ns) > self.baseline.work_ns
        return (is_quiet and self._has_resumed) or self._is_overdue(now_ns, self.plan.within_ns)

    @property
    def _is_serving(self) -> bool:
        """True if the program is a service that works normally again, judging by its progress and its current `tree`.

        It must have resumed its periodic work, and have as many ephemeral znodes as in the clean runs. If there is a
        check, missing ephemeral znodes are left to it, because a service may no longer need them once its work is done.
        """
        return self._has_resumed and (self.plan.has_check or not self.differences.vacant)

    @property
    def is_ready_for_check(self) -> bool:
        return not self.baseline.is_checked_late and (self._is_serving or not self.baseline.is_known)

    def has_finished(self, now_ns: int, *, is_complete: bool) -> bool:
        """Return whether a service that has become quiet has finished, judging by its current `tree`.

        If its results are not complete yet, it is given `_patience_ns` to complete them before its run ends.
        """
        if not self.baseline.is_known:
            return True
        if not self._is_serving:
            return False
        return (is_complete and not self.differences.vacant) or self._is_overdue(now_ns, self._patience_ns)

    def is_stuck(self, now_ns: int) -> bool:
        return self.baseline.is_known and not self._is_serving and self._is_overdue(now_ns, self.plan.within_ns)

    def learned(self, known: ZooKeeperBaseline) -> ZooKeeperBaseline:
        """Return the known baseline, updated with what this clean run has shown."""
        exits, periodic, changing = max(known.exits, len(self.exited)), known.periodic, known.changing
        if not known.is_known and exits < self.plan.instances:
            since_ns = self._stopped_ns - self._patience_ns
            periodic = frozenset(kind for kind, t_ns in self.progress_ns.items() if t_ns > since_ns)
            changing = frozenset(path for path, t_ns in self._written_ns.items() if t_ns > since_ns)
        last_ns = max((t_ns for kind, t_ns in self.progress_ns.items() if kind not in periodic), default=0)
        operations = (one for calls in self.history.calls.values() for call in calls for one in call.operations)
        return replace(
            known,
            is_known=True,
            exits=exits,
            keeps_session=self._has_session and (known.keeps_session or not known.is_known),
            has_ephemerals=any(operation.ephemeral for operation in operations),
            ownership=self.ownership.learned(known.ownership),
            periodic=periodic,
            changing=changing,
            startup_ns=max(known.startup_ns, self._startup_ns),
            pause_ns=max(known.pause_ns, self._pause_ns),
            work_ns=max(known.work_ns, last_ns - self._since_ns),
        )

    # --- the verdict

    @property
    def differences(self) -> Differences:
        return self.reference.differences(self.tree) if self.reference else Differences()

    @property
    def misuses(self) -> list[str]:
        """A sentence for each use of ephemeral znodes that no clean run shows, such as deleting a foreign lock."""
        if self.reference is None:
            return []
        return list(self.ownership.misuses(self.baseline.ownership, self.ended_by_us))

    def explain_ephemerals(self) -> list[str]:
        """Return what the tree shows about a failure: an ephemeral znode that may be an orphan, or missing ones."""
        orphans = []
        if self.struck and self.struck.error == "" and self.struck.session not in self.ended_by_us:
            orphans = [one.path for one in self.tree if one.is_ephemeral and one.path in self.struck.paths("create")]
        return [
            *(f"{FIRST} still owns {path}, which it created at the fault" for path in orphans),
            *self.differences.vacant,
        ]
