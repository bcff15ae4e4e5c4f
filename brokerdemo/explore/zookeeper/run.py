"""The ZooKeeper side of one run: the exits of the instances, their progress, and when a service has done its work.

Progress is a successful write, an exit, or a change of a file in the working directory. Reads do not count, because a
stuck program may still poll. Progress that a service repeats forever, such as a heartbeat, is its *routine*: it must
resume after the fault, but does not keep the run going.
"""

import signal
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from brokerdemo.durations import NS_PER_S
from brokerdemo.explore.zookeeper.tree import Differences, TreeReference, Znode, parent_pattern, pattern
from brokerdemo.harness.zookeeper_history import Call, History
from brokerdemo.harness.zookeeper_points import ZooKeeperPoint

FIRST = "instance 1"
"""The instance that the faults hit."""
QUIET_NS = NS_PER_S


@dataclass(frozen=True, slots=True, kw_only=True)
class ZooKeeperHabits:
    """How the instances behave without a fault."""

    is_known: bool = False
    """True once a clean run has sent ZooKeeper requests."""
    is_finite: bool = False
    exiting: frozenset[str] = frozenset()
    """The instances that exit when they have done their work."""
    has_ephemerals: bool = True
    routine: frozenset[str] = frozenset()
    changing: frozenset[str] = frozenset()
    """The patterns of the paths that the routine writes."""
    is_checked_late: bool = False
    """True if `--check` passes only after a service has had three times as long, and has been stopped."""
    startup_ns: int = 0
    work_ns: int = 0
    """The time from the start to the last progress outside the routine."""
    pause_ns: int = 0
    """The longest time without progress."""


class Crash(NamedTuple):
    instance: str
    code: int
    is_after_restart: bool


@dataclass(slots=True, eq=False)
class ZooKeeperRun:
    """What the instances did in one run. `lead` gets ahead of the others wherever they contend."""

    instances: int = 1
    within_ns: int = 0
    habits: ZooKeeperHabits = field(default_factory=ZooKeeperHabits)
    reference: TreeReference | None = None
    point: ZooKeeperPoint | None = None
    is_clean: bool = True
    has_check: bool = False
    lead: str = FIRST
    is_first_slow: bool = False
    """True in a clean run that gives the other instances a long head start."""
    history: History = field(default_factory=History)
    times_ns: dict[Call, int] = field(default_factory=dict)
    """When each request of instance 1 arrived or, if it has a reply, was answered."""
    struck: Call | None = None
    fault_ns: int = 0
    ephemerals: list[str] = field(default_factory=list)
    """The ephemeral znodes of instance 1 at the fault."""
    is_injecting: bool = False
    is_mistimed: bool = False
    """True if a pause began much later than planned, because the machine was busy."""
    may_exit: set[str] = field(default_factory=set)
    """The instances whose next exit is a legitimate consequence of the fault."""
    starting_ns: dict[str, int] = field(default_factory=dict)
    """The start time of each instance that has not sent a request yet."""
    exited: set[str] = field(default_factory=set)
    crash: Crash | None = None
    is_stuck: bool = False
    stopped_ns: int = 0
    tree: list[Znode] = field(default_factory=list)
    progress_ns: dict[str, int] = field(default_factory=dict)
    """The time of the latest progress of each kind."""
    _written_ns: dict[str, int] = field(default_factory=dict)
    _restarted: set[str] = field(default_factory=set)
    _since_ns: int = 0
    _startup_ns: int = 0
    _pause_ns: int = 0

    @property
    def names(self) -> list[str]:
        return [f"instance {number + 1}" for number in range(self.instances)]

    @property
    def is_used(self) -> bool:
        return self.habits.is_known or any(self.history.calls.get(name) for name in self.names)

    @property
    def is_active(self) -> bool:
        """True if this record, and not the Kafka side, decides what the exit of an instance means."""
        return self.is_used or self.instances > 1

    @property
    def has_missed_point(self) -> bool:
        return self.point is not None and (self.struck is None or self.is_mistimed)

    # --- events

    def disturbed(self, now_ns: int) -> None:
        """Restart all waiting times, because a fault, a start or new input has given the program work to do."""
        self._since_ns = max(self._since_ns, now_ns)

    def started(self, name: str, now_ns: int) -> None:
        self.starting_ns[name] = self._since_ns = now_ns
        self.exited.discard(name)

    def requested(self, call: Call, now_ns: int) -> None:
        if started_ns := self.starting_ns.pop(call.program, 0):
            self._startup_ns, self._since_ns = max(self._startup_ns, now_ns - started_ns), now_ns

    def replied(self, call: Call, now_ns: int) -> None:
        for operation in call.operations if call.is_write and not call.error else ():
            self.progressed(f"{operation.verb} {parent_pattern(operation.path)}", now_ns)
            self._written_ns[pattern(operation.path)] = now_ns

    def progressed(self, kind: str, now_ns: int) -> None:
        self._pause_ns = max(self._pause_ns, now_ns - max(self._since_ns, *self.progress_ns.values(), 0))
        self.progress_ns[kind] = now_ns

    def triggered(self, call: Call, now_ns: int) -> None:
        self.struck, self.is_injecting, self._since_ns = call, True, now_ns
        self.note_ephemerals(now_ns)
        self.history.begin_excerpt(FIRST)
        call.step.is_fault = True
        if self.point and self.point.is_lasting:
            self.may_exit.add(FIRST)

    def note_ephemerals(self, now_ns: int) -> None:
        """Record what instance 1 owns when the fault takes effect, which for a pause may be after its request."""
        self.ephemerals = sorted(create.path for create in self.history.ephemerals_of(FIRST))
        self.fault_ns = now_ns

    def fault_ended(self, now_ns: int) -> None:
        self.is_injecting, self._since_ns = False, now_ns

    def ended(self, name: str, code: int, now_ns: int) -> bool:
        """Record the exit of an instance, and return whether to restart it."""
        self.starting_ns.pop(name, None)
        self.progressed("exit", now_ns)
        if code == 0 and (self.is_clean or name in self.habits.exiting):
            self.exited.add(name)
            self.history.add(name, None, "ends with exit code 0")
            return False
        if name in self.may_exit:
            how = "is killed" if code == -signal.SIGKILL else f"ends with exit code {code}"
            self.history.add(name, None, f"{how}, and restarts")
            self.may_exit.discard(name)
            self._restarted.add(name)
            return True
        self.history.note(name, f"ends with exit code {code}")
        self.crash = self.crash or Crash(name, code, name in self._restarted)
        return False

    # --- the end of the run

    def is_starting(self, now_ns: int) -> bool:
        """Return whether an instance is yet to send its first request. Some never do, so this has a time limit."""
        limit_ns = 3 * self.habits.startup_ns + self._patience_ns if self.habits.is_known else self.within_ns
        return any(now_ns < started_ns + limit_ns for started_ns in self.starting_ns.values())

    @property
    def _patience_ns(self) -> int:
        return self.within_ns if self.habits.is_checked_late else self.within_ns // 3

    @property
    def quiet_ns(self) -> int:
        """How long the instances must make no progress before they count as idle."""
        return QUIET_NS + self.habits.pause_ns * 3 // 2

    def _idle_ns(self, now_ns: int) -> int:
        work_ns = (t_ns for kind, t_ns in self.progress_ns.items() if kind not in self.habits.routine)
        return now_ns - max(self._since_ns, *work_ns, 0)

    def _is_overdue(self, now_ns: int, limit_ns: int) -> bool:
        limit_ns += self.habits.pause_ns * 3 // 2
        return self._idle_ns(now_ns) > limit_ns or now_ns > self._since_ns + 2 * (limit_ns + self.habits.work_ns)

    @property
    def _has_resumed(self) -> bool:
        """True if a service has resumed its routine, and an instance has exited if one did in the clean runs."""
        has_routine = all(self.progress_ns.get(kind, 0) > self._since_ns + QUIET_NS for kind in self.habits.routine)
        return has_routine and not self.habits.is_finite and bool(self.exited) >= bool(self.habits.exiting)

    def may_have_settled(self, now_ns: int) -> bool:
        """Return whether it is time to inspect the run's results, and then to call `is_over`."""
        if self.is_injecting or self.is_starting(now_ns):
            return False
        if not self.habits.is_known:
            is_endless = max(self.progress_ns.values(), default=0) > self._since_ns + 2 * self._patience_ns
            # A check would notice that a slow program was taken for an idle service.
            return is_endless or self._idle_ns(now_ns) > (self._patience_ns if self.has_check else self.within_ns)
        is_quiet = self._idle_ns(now_ns) > self.quiet_ns and now_ns > self._since_ns + self.habits.work_ns
        return (is_quiet and self._has_resumed) or self._is_overdue(now_ns, self.within_ns)

    @property
    def _is_serving(self) -> bool:
        """True if the program is a service that is back in operation, judging by its current `tree`.

        A service may no longer need an ephemeral znode once its work is done. If there is a check, it decides that.
        """
        return self._has_resumed and (self.has_check or not self.differences.vacant)

    @property
    def is_ready_for_check(self) -> bool:
        return not self.habits.is_checked_late and (self._is_serving or not self.habits.is_known)

    def is_over(self, now_ns: int, *, is_complete: bool) -> bool:
        """Decide whether the run ends, given its current `tree`. `is_complete` is false if results are missing."""
        if not self.habits.is_known:
            return True
        if not self._is_serving:
            self.is_stuck = self._is_overdue(now_ns, self.within_ns)
            return self.is_stuck
        return (is_complete and not self.differences.vacant) or self._is_overdue(now_ns, self._patience_ns)

    def learned(self, known: ZooKeeperHabits) -> ZooKeeperHabits:
        """Return the known habits, updated with what this clean run has shown."""
        is_finite = known.is_finite or len(self.exited) == self.instances
        routine, changing = known.routine, known.changing
        if not known.is_known and not is_finite:
            since_ns = self.stopped_ns - self._patience_ns
            routine = frozenset(kind for kind, t_ns in self.progress_ns.items() if t_ns > since_ns)
            changing = frozenset(path for path, t_ns in self._written_ns.items() if t_ns > since_ns)
        last_ns = max((t_ns for kind, t_ns in self.progress_ns.items() if kind not in routine), default=0)
        operations = (one for calls in self.history.calls.values() for call in calls for one in call.operations)
        return replace(
            known, is_known=True, is_finite=is_finite, exiting=known.exiting | self.exited, routine=routine,
            changing=changing, has_ephemerals=any(one.ephemeral for one in operations),
            startup_ns=max(known.startup_ns, self._startup_ns), pause_ns=max(known.pause_ns, self._pause_ns),
            work_ns=max(known.work_ns, last_ns - self._since_ns),
        )  # fmt: skip

    # --- the verdict

    @property
    def differences(self) -> Differences:
        return self.reference.differences(self.tree) if self.reference else Differences()

    def explain_ephemerals(self) -> list[str]:
        """Return what the tree shows about a failure: an ephemeral znode that may be an orphan, or missing ones."""
        created = self.struck.paths("create") if self.struck and self.struck.error == "" else []
        orphans = [znode.path for znode in self.tree if znode.is_ephemeral and znode.path in created]
        return [
            *(f"{FIRST} still owns {path}, which it created at the fault" for path in orphans),
            *self.differences.vacant,
        ]
