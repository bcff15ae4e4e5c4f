"""What a program's ZooKeeper requests show about one run: whether it has recovered, has settled, or is overdue.

Progress is a successful write, an exit, or a change of a file in the working directory. Reads do not count, because a
stuck program may still poll. Progress that a service repeats forever, such as a heartbeat, is *periodic*: it must
resume after the fault, but does not keep the run going.
"""

from dataclasses import dataclass, field, replace

from brokerdemo.common.durations import NS_PER_S
from brokerdemo.kafka.request_faults import Action
from brokerdemo.testing.explore.planning.plan import FIRST, Plan, with_margin
from brokerdemo.testing.explore.zookeeper.ownership import Ownership, UsualOwnership
from brokerdemo.testing.explore.zookeeper.tree import Differences, TreeReference, Znode, parent_pattern, pattern
from brokerdemo.testing.harness.zookeeper.history import Call, History
from brokerdemo.testing.harness.zookeeper.points import ZooKeeperPoint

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
    """True if the program creates ephemeral znodes. The first run assumes so, to make the instances contend at them."""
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


@dataclass(slots=True)
class FaultProgress:
    """How far the ZooKeeper fault of a run has got."""

    trigger: Call | None = None
    """The request that has triggered the fault."""
    began_ns: int = 0
    """When the fault took effect."""
    ephemerals: list[str] = field(default_factory=list)
    """The ephemeral znodes of instance 1 at the fault."""
    is_injecting: bool = False
    """True from the request that triggers the fault until the end of the fault."""
    is_mistimed: bool = False
    """True if a pause began much later than planned, because the machine was busy."""
    resumed_ns: int = 0
    """When instance 1 got SIGCONT after a pause."""
    has_acted_unaware: bool = False
    """True if a file or a record was written between the end of a pause and the reconnection of instance 1."""


@dataclass(slots=True)
class _Sample:
    """What a clean run contributes to the baseline."""

    has_session: bool = False
    """True if instance 1 had a session when the run ended."""
    stopped_ns: int = 0
    written_ns: dict[str, int] = field(default_factory=dict)
    """The time of the latest write to each pattern of paths."""
    startup_ns: int = 0
    """The longest time from the start of an instance to its first request."""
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
    fault: FaultProgress = field(default_factory=FaultProgress)

    _connected_ns: int = 0
    """When instance 1 last established or resumed a session."""
    _requested_ns: int = 0
    """When instance 1 last sent a request."""
    _since_ns: int = 0
    """When the program was last given work to do, by a start, a fault or new input. All waits count from then."""
    _sample: _Sample = field(default_factory=_Sample)

    @property
    def calls(self) -> list[Call]:
        """The requests of all instances, without those of the setup and the check."""
        return [call for name in self.plan.names for call in self.history.calls[name]]

    @property
    def is_used(self) -> bool:
        """True if the program has sent a ZooKeeper request, in a clean run or in this one."""
        return self.baseline.is_known or any(self.history.calls.get(name) for name in self.plan.names)

    @property
    def is_finite(self) -> bool:
        """True if every instance exits when it has done its work. Otherwise the program is a service."""
        return self.baseline.exits == self.plan.instances

    @property
    def has_missed_point(self) -> bool:
        """True if the request of the point never came, or if its pause began too late."""
        return self.point is not None and (self.fault.trigger is None or self.fault.is_mistimed)

    # --- events

    def disturbed(self, now_ns: int) -> None:
        """Restart all waiting times, because a fault, a start or new input has given the program work to do."""
        self._since_ns = max(self._since_ns, now_ns)

    def started(self, name: str, now_ns: int) -> None:
        self.starting_ns[name] = self._since_ns = now_ns

    def ended(self, name: str, now_ns: int, *, has_finished: bool) -> None:
        """Record the exit of an instance. If it had not finished, it had no time to clean up its sessions."""
        self.starting_ns.pop(name, None)
        self.progressed("exit", now_ns)
        if has_finished:
            self.exited.add(name)
        else:
            self.ended_by_us.update(self.history.sessions_of(name))

    def stopped(self, now_ns: int) -> None:
        """Record the end of the run. It comes before the signal that ends the instances."""
        self.fault.is_injecting = False
        self._sample.stopped_ns = now_ns
        self._sample.has_session = bool(self.history.sessions_of(FIRST))

    def session_connected(self, name: str, now_ns: int) -> None:
        """Record that an instance has established or resumed a session."""
        # ZooKeeper faults hit only instance 1, so only its recovery is tracked.
        if name != FIRST:
            return
        is_first_since_fault = self.fault.trigger is not None and not self.has_reconnected
        if is_first_since_fault:
            self.disturbed(now_ns)  # it could not work until now
        self._connected_ns = now_ns

    def requested(self, call: Call, now_ns: int) -> None:
        """Record a request. The first one after a start or a reconnection restarts all waiting times."""
        if started_ns := self.starting_ns.pop(call.program, 0):
            self._sample.startup_ns = max(self._sample.startup_ns, now_ns - started_ns)
            self._since_ns = now_ns
        if call.program != FIRST:
            return
        is_first_on_connection = self._requested_ns < self._connected_ns
        if self.fault.trigger and is_first_on_connection:
            self.disturbed(now_ns)  # Curator, for example, backs off between its reconnection and its retry
        self._requested_ns = now_ns

    def replied(self, call: Call, now_ns: int) -> None:
        """Record a reply. A successful write is progress, of a kind such as `create /jobs/`."""
        self.ownership.replied(call, self.history.sessions, self.connected)
        if call.error or not call.is_write:
            return
        for operation in call.operations:
            self.progressed(f"{operation.verb} {parent_pattern(operation.path)}", now_ns)
            self._sample.written_ns[pattern(operation.path)] = now_ns

    def progressed(self, kind: str, now_ns: int) -> None:
        """Record progress. Its `kind` is a write such as `create /jobs/`, or `file`, `record`, `exit` or `expiry`."""
        last_active_ns = max([self._since_ns, *self.progress_ns.values()])
        self._sample.pause_ns = max(self._sample.pause_ns, now_ns - last_active_ns)
        self.progress_ns[kind] = now_ns
        is_outside_zookeeper = kind in ("file", "record")
        # `resumed_ns` is 0 until a pause ends. For a record, `now_ns` comes from the brokers' request logs, and may be
        # earlier than the SIGCONT.
        has_resumed_but_not_reconnected = self._connected_ns < self.fault.resumed_ns <= now_ns
        if is_outside_zookeeper and has_resumed_but_not_reconnected:
            self.fault.has_acted_unaware = True

    def triggered(self, call: Call, now_ns: int) -> None:
        """Record that a request has triggered the fault, and mark it for the diagram."""
        self.fault.trigger = call
        self.fault.is_injecting = True
        self._since_ns = now_ns
        self.note_ephemerals(now_ns)
        self.history.begin_excerpt(FIRST)
        call.step.is_fault = True
        if self.point and self.point.is_lasting:
            self.ended_by_us.update(self.history.sessions_of(FIRST))

    def note_ephemerals(self, now_ns: int) -> None:
        """Record the ephemeral znodes that instance 1 owns at the moment when the fault takes effect.

        A pause such as `pause_client=50ms` takes effect later than the request that triggers it.
        """
        self.fault.ephemerals = sorted(create.path for create in self.history.ephemerals_of(FIRST))
        self.fault.began_ns = now_ns

    def fault_ended(self, now_ns: int) -> None:
        self.fault.is_injecting = False
        self._since_ns = now_ns

    # --- recovery

    @property
    def has_reconnected(self) -> bool:
        """True if instance 1 has established or resumed a session since the fault."""
        return self._connected_ns > self.fault.began_ns

    @property
    def lacks_session(self) -> bool:
        """True if instance 1 has not reconnected since the fault, although it keeps a session in the clean runs."""
        return self.baseline.keeps_session and not self.has_reconnected

    def has_recovered(self, now_ns: int) -> bool:
        """Return whether instance 1 has a session again, and has sent a request on it or has had the time to.

        The Java client waits up to 2 s before it reconnects, and Curator backs off again before it retries. A program
        that ends the clean runs without a session need not reconnect.
        """
        # Without a ZooKeeper fault, or with a reply that is only late, we have closed no connection.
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
        """Return the time since the program was last given work, or made progress that is not periodic."""
        work_ns = (t_ns for kind, t_ns in self.progress_ns.items() if kind not in self.baseline.periodic)
        return now_ns - max([self._since_ns, *work_ns])

    def _is_overdue(self, now_ns: int, limit_ns: int) -> bool:
        """Return whether the program has been idle for `limit_ns` beyond its usual pause, or has worked too long."""
        idle_ns_max = limit_ns + with_margin(self.baseline.pause_ns)
        if self._idle_ns(now_ns) > idle_ns_max:
            return True
        # A program that keeps writing without getting anywhere is never idle.
        # The factor 2 is a margin: a correct one may need its usual time for the work, and the longest idle time too.
        return self.waited_ns(now_ns) > 2 * (idle_ns_max + self.baseline.work_ns)

    @property
    def _has_resumed(self) -> bool:
        """True if a service has resumed its periodic work, and an instance has exited if one did in the clean runs."""
        if self.is_finite:
            return False  # it is no service, and has to exit
        if self.baseline.exits and not self.exited:
            return False
        # A heartbeat right after the fault does not show that the next one will come.
        settled_ns = self._since_ns + QUIET_NS
        return all(self.progress_ns.get(kind, 0) > settled_ns for kind in self.baseline.periodic)

    def may_have_settled(self, now_ns: int) -> bool:
        """Return whether it is time to inspect the results of the run."""
        if self.fault.is_injecting or self.is_starting(now_ns):
            return False
        if not self.baseline.is_known:
            return self._may_first_run_have_settled(now_ns)
        is_idle = self._idle_ns(now_ns) > self.quiet_ns
        has_had_its_usual_time = self.waited_ns(now_ns) > self.baseline.work_ns
        if is_idle and has_had_its_usual_time and self._has_resumed:
            return True
        return self._is_overdue(now_ns, self.plan.within_ns)

    def _may_first_run_have_settled(self, now_ns: int) -> bool:
        """Return whether to end a clean run without a baseline, in which periodic progress looks like work.

        By default it ends if the program still writes after 10 s, or if it has been idle for 15 s.
        """
        last_progress_ns = max(self.progress_ns.values(), default=0)
        # `learned` takes the progress in the last `_patience_ns` of this run as periodic. Twice that time leaves as
        # long before it for the work that is done only once.
        writes_forever = last_progress_ns > self._since_ns + 2 * self._patience_ns
        if writes_forever:
            return True
        # With a check, a shorter wait is safe: if we take a slow program for an idle one, the check fails.
        wait_ns = self._patience_ns if self.plan.has_check else self.plan.within_ns
        return self._idle_ns(now_ns) > wait_ns

    @property
    def _is_serving(self) -> bool:
        """True if the program is a service that works normally again, judging by its progress and its current `tree`.

        It must have resumed its periodic work, and have as many ephemeral znodes as in the clean runs. If there is a
        check, missing ephemeral znodes are left to it, because a service may no longer need them once its work is done.
        """
        return self._has_resumed and (self.plan.has_check or not self.differences.vacant)

    @property
    def is_ready_for_check(self) -> bool:
        """True if `--check` may run now, while the service is still running."""
        if self.baseline.is_checked_late:
            return False
        # Without a baseline, nothing shows what normal service looks like, so the check runs at the first inspection.
        return self._is_serving or not self.baseline.is_known

    def has_finished(self, now_ns: int, *, is_complete: bool) -> bool:
        """Return whether a service that has become quiet has finished, judging by its current `tree`.

        If its results are not complete yet, it is given `_patience_ns` to complete them before its run ends.
        """
        if not self.baseline.is_known:
            # `_may_first_run_have_settled` has decided to end the run, and there is nothing to compare it with.
            return True
        if not self._is_serving:
            return False
        # With a check, `_is_serving` ignores missing ephemeral znodes. They still get this time to come back.
        return (is_complete and not self.differences.vacant) or self._is_overdue(now_ns, self._patience_ns)

    def is_stuck(self, now_ns: int) -> bool:
        """Return whether the program has neither exited nor resumed its service, although it has had `--within`."""
        return self.baseline.is_known and not self._is_serving and self._is_overdue(now_ns, self.plan.within_ns)

    def learned(self, known: ZooKeeperBaseline) -> ZooKeeperBaseline:
        """Return the known baseline, updated with what this clean run has shown."""
        exits = max(known.exits, len(self.exited))
        is_service = exits < self.plan.instances
        periodic, changing = known.periodic, known.changing
        if is_service and not known.is_known:
            # Only the first run lasts so long that whatever the service still does near its end must be periodic.
            near_end_ns = self._sample.stopped_ns - self._patience_ns
            periodic = frozenset(kind for kind, t_ns in self.progress_ns.items() if t_ns > near_end_ns)
            changing = frozenset(path for path, t_ns in self._sample.written_ns.items() if t_ns > near_end_ns)
        last_work_ns = max((t_ns for kind, t_ns in self.progress_ns.items() if kind not in periodic), default=0)
        # `lacks_session` can fail a run, so a session is required only if every clean run has ended with one.
        earlier_runs_kept_session = known.keeps_session or not known.is_known
        all_calls = (call for calls in self.history.calls.values() for call in calls)
        return replace(
            known,
            is_known=True,
            exits=exits,
            keeps_session=self._sample.has_session and earlier_runs_kept_session,
            # This replaces the known value, which before the first run is only the assumption True.
            has_ephemerals=any(operation.ephemeral for call in all_calls for operation in call.operations),
            ownership=self.ownership.learned(known.ownership),
            periodic=periodic,
            changing=changing,
            startup_ns=max(known.startup_ns, self._sample.startup_ns),
            pause_ns=max(known.pause_ns, self._sample.pause_ns),
            # The difference is negative if no such progress came after `_since_ns`; the known value then stays.
            work_ns=max(known.work_ns, last_work_ns - self._since_ns),
        )

    # --- the verdict

    @property
    def differences(self) -> Differences:
        """How the current `tree` differs from those of the clean runs."""
        # There is no `reference` until clean runs of a program that uses ZooKeeper have been added as samples.
        return self.reference.differences(self.tree) if self.reference else Differences()

    @property
    def misuses(self) -> list[str]:
        """A sentence for each use of ephemeral znodes that no clean run shows, such as deleting a foreign lock."""
        # Before there are samples, the usual use is not known, and an intended eviction would count as a misuse.
        if self.reference is None:
            return []
        return list(self.ownership.misuses(self.baseline.ownership, self.ended_by_us))

    def explain_ephemerals(self) -> list[str]:
        """Return what the tree shows about a failure: an ephemeral znode that may be an orphan, or missing ones."""
        orphans = [f"{FIRST} still owns {path}, which it created at the fault" for path in self._possible_orphans()]
        return [*orphans, *self.differences.vacant]

    def _possible_orphans(self) -> list[str]:
        """Return the ephemeral znodes that the request of the fault has created, and that still exist.

        Example: the reply to `create /m (ephemeral)` is lost, so the program may not know that it owns `/m`.
        """
        trigger = self.fault.trigger
        # The error is None if the fault dropped the request. Neither that nor a failed request has created a znode.
        if trigger is None or trigger.error != "":
            return []
        if trigger.session in self.ended_by_us:
            return []  # its znodes were deleted, so one with the same path belongs to another session
        return [znode.path for znode in self.tree if znode.is_ephemeral and znode.path in trigger.paths("create")]
