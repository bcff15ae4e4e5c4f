"""The proxy's hooks in one run: they make the instances contend in a fixed order, and inject the ZooKeeper fault.

Without these hooks, one instance is often done before another has started, so they never contend. The hooks order the
*claims* of the instances. A claim is the create of an ephemeral znode such as `/master`, or any write if the program
uses no ephemeral znodes. One instance is chosen as the *winner* before the run:

1. The requests of the other instances are held until the winner has made its first claim.
2. The reply to the winner is held until the others have made the same claim, and so have lost.

Each wait also ends if the awaited instance exits, or sends no new kind of request for `TURN_NS`.
"""

import signal
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable
from contextlib import AsyncExitStack, suppress
from functools import partial
from pathlib import Path

import trio

from brokerdemo.common.durations import NS_PER_MS, NS_PER_S
from brokerdemo.kafka.request_faults import Action
from brokerdemo.testing.explore.planning.plan import FIRST
from brokerdemo.testing.explore.zookeeper.observations import ZooKeeperObservations
from brokerdemo.testing.explore.zookeeper.tree import parent_pattern
from brokerdemo.testing.harness.programs.program import Program
from brokerdemo.testing.harness.zookeeper.history import SERVER, Call, Step
from brokerdemo.testing.harness.zookeeper.points import RequestCounter, ZooKeeperPoint, name_and_path
from brokerdemo.testing.harness.zookeeper.proxy import Lose, Proxy

TURN_NS = 400 * NS_PER_MS
"""We stop waiting for an instance when it has sent no new kind of request for this long: four polls of 100 ms."""
TAKEOVER_NS = 3 * NS_PER_S
"""How long a pause lasts if the other instances show no reaction to it. They may poll every second or two."""
UNAWARE_S = 0.3
"""How long a paused instance runs after SIGCONT before its connection closes and it learns of its session's expiry.

In this time it still acts as the leader or as the holder of its lock, which is the bug that a pause looks for. The time
covers a step or two of its work. A longer time would only delay every run with a pause.
"""
_POLL_S = 0.01


class Interference:
    """Installs the hooks in `proxy`. `first` is instance 1, and `evict` removes it from its Kafka groups."""

    def __init__(
        self,
        run: ZooKeeperObservations,
        proxy: Proxy,
        first: Program,
        nursery: trio.Nursery,
        evict: Callable[[], Awaitable[None]],
    ) -> None:
        self._run = run
        self._proxy = proxy
        self._first = first
        self._nursery = nursery
        self._evict = evict
        self._counter = RequestCounter(run.point) if run.point else None
        self._claims = defaultdict[str, set[object]](set)
        """The kinds of claim that each instance has made."""
        self._first_sent_ns = defaultdict[str, dict[object, int]](dict)
        """When each instance first sent each kind of request."""
        proxy.before_request, proxy.before_reply = self._before_request, self._before_reply
        proxy.after_reply = self._after_reply

    async def _before_request(self, call: Call) -> None:
        """Hold a request until it is its instance's turn, and inject a fault that comes before it takes effect."""
        run, name = self._run, call.program
        if name not in run.plan.names:
            return  # it is a request of the setup, the feed command or the check
        run.requested(call, time.monotonic_ns())
        is_first_request = not self._first_sent_ns[name]
        self._first_sent_ns[name].setdefault(_kind(call), time.monotonic_ns())
        if name != run.winner:
            if is_first_request:
                await self._let_run([run.winner], self._has_had_head_start)
            if self._is_new_claim(call):
                await self._let_run([run.winner], partial(self._has_had_turn_to_claim, call))
        if self._triggers_fault(call, after=False):
            await self._inject(call)

    def _has_had_head_start(self, winner: str) -> bool:
        """Return whether the other instances may begin: the winner has made a claim, or the fault has come.

        In the clean run with a long head start, they wait until the winner has nothing new to do.
        """
        if self._run.fault.trigger:
            return True
        return bool(self._claims[winner]) and not self._run.is_first_slow

    def _has_had_turn_to_claim(self, claim: Call, name: str) -> bool:
        """Return whether an instance has made the same claim. From the fault on, no order is enforced."""
        return self._run.fault.trigger is not None or _kind(claim) in self._claims[name]

    async def _before_reply(self, call: Call) -> None:
        """Hold the reply to the winner's claim until the others have lost, and inject a fault that hits a reply."""
        run, name = self._run, call.program
        if name not in run.plan.names:
            return
        run.replied(call, time.monotonic_ns())
        if self._is_new_claim(call) and call.error != "NoNode":  # the claim is repeated once its parent exists
            self._claims[name].add(_kind(call))
            # With the long head start, the others are held until the winner is idle, so it must not wait for them.
            if name == run.winner and not run.is_first_slow:
                await self._let_run(run.plan.names, partial(self._has_had_turn_to_claim, call))
        if self._triggers_fault(call, after=True):
            await self._inject(call)

    async def _after_reply(self, call: Call) -> None:
        """Begin a pause, once the reply to the request that has triggered it is on its way."""
        if call is self._run.fault.trigger and (point := self._run.point) and point.action is Action.PAUSE_CLIENT:
            self._nursery.start_soon(self._pause, point)

    def _is_new_claim(self, call: Call) -> bool:
        """Return whether a request is a claim, of a kind that its instance has not made before."""
        if self._run.baseline.has_ephemerals:
            is_claim = any(operation.ephemeral for operation in call.requested)
        else:
            is_claim = call.is_write
        return is_claim and _kind(call) not in self._claims[call.program]

    async def _let_run(self, names: Iterable[str], is_done: Callable[[str], object]) -> None:
        """Wait until each of these instances satisfies `is_done`, has exited, or has sent nothing new for `TURN_NS`."""
        run, began_ns = self._run, time.monotonic_ns()
        turn_ns = 3 * TURN_NS if run.is_first_slow else TURN_NS  # the long head start; see `SLOW_SAMPLE`

        def is_busy(name: str, now_ns: int) -> bool:
            if name in run.exited or is_done(name):
                return False
            if name in run.starting_ns and run.is_starting(now_ns):
                return True  # its turn begins with its first request
            last_new_request_ns = max([began_ns, *self._first_sent_ns[name].values()])
            return now_ns < last_new_request_ns + turn_ns

        await _wait_while(lambda now_ns: any(is_busy(name, now_ns) for name in names), run.plan.within_ns)

    def _triggers_fault(self, call: Call, *, after: bool) -> bool:
        """Count a request of instance 1, before or `after` it takes effect, and return whether the fault is due."""
        if call.program != FIRST:
            return False
        self._run.times_ns[call] = time.monotonic_ns()
        counter = self._counter
        return counter is not None and counter.point.after == after and counter.count(call) == counter.point.nth

    async def _inject(self, call: Call) -> None:
        """Carry out the fault at a request. Raises Lose if the request or its reply is not to be delivered."""
        run, point = self._run, self._run.point
        assert point is not None
        run.triggered(call, time.monotonic_ns())
        if point.action is Action.PAUSE_CLIENT:  # `_after_reply` does the rest
            # With a delay, as in `pause_client=50ms`, the program must first get its reply and act on it.
            if not point.ms:
                self._first.send_signal(signal.SIGSTOP)  # the reply then waits in its socket
            return
        is_lost = point.action is not Action.DELAY
        if point.after:
            arrow = Step(SERVER, FIRST, f"FAULT: {point.effect}", is_fault=True, is_lost=is_lost)
        else:
            arrow = Step(FIRST, SERVER, f"FAULT: {call.step.text}: {point.effect}", is_fault=True, is_lost=is_lost)
        run.history.steps.append(arrow)
        with trio.CancelScope(shield=True):  # the connection may end first
            if point.action is Action.DROP:
                # Let the other instances act before instance 1 can retry its request.
                await self._let_run(run.plan.names[1:], lambda _other: False)
            elif point.action is Action.EXPIRE:
                await self._proxy.expire(call.session)
            else:
                # This is the delay of a reply, or the wait before a kill; see `KILL_CLIENT_AFTER_MS`.
                await trio.sleep(point.duration_ms / 1000)
                if point.action is Action.KILL_CLIENT:
                    await self._first.kill()
        run.fault_ended(time.monotonic_ns())
        if is_lost:
            raise Lose

    async def _let_work(self, work_ns: int) -> None:
        """Let instance 1 run for `work_ns`. On a busy machine, wait until it has had the CPU to act on its reply.

        The wait lasts while the process is runnable, but has had less than half of `work_ns` as CPU time. A pause is
        aimed halfway to the next request, so one that begins much later may miss its window; see `is_mistimed`.
        """
        due_ns = time.monotonic_ns() + work_ns
        _, cpu_before_ns = _scheduling(self._first.pid)
        # Reading /proc counts towards `work_ns`, and on a busy machine may use up all of it.
        await trio.sleep(max(0, due_ns - time.monotonic_ns()) / NS_PER_S)

        def is_starved(_now_ns: int) -> bool:
            is_runnable, cpu_ns = _scheduling(self._first.pid)
            return is_runnable and cpu_ns < cpu_before_ns + work_ns // 2

        await _wait_while(is_starved, TURN_NS)
        # The next request is expected `work_ns` after `due_ns`, or later. Half of that is the tolerance.
        self._run.fault.is_mistimed = time.monotonic_ns() > due_ns + work_ns // 2

    async def _pause(self, point: ZooKeeperPoint) -> None:
        """Pause instance 1 and end its sessions, let the others take over, and let it resume before it knows."""
        run = self._run
        if point.ms:
            await self._let_work(point.ms * NS_PER_MS)
        self._first.send_signal(signal.SIGSTOP)
        run.note_ephemerals(time.monotonic_ns())
        run.history.note(FIRST, f"FAULT: {point.effect}")
        async with AsyncExitStack() as isolation:
            for session_id in run.history.sessions_of(FIRST):
                await isolation.enter_async_context(self._proxy.isolated(session_id))
                await self._proxy.close_session(session_id)
            await self._evict()
            are_others_busy = partial(self._are_others_busy, time.monotonic_ns())

            # Instances with periodic progress, such as a heartbeat, never become quiet. The limit leaves them the time
            # to take over and to do the work of a clean run; the factor 2 is a margin.
            await _wait_while(are_others_busy, TAKEOVER_NS + run.quiet_ns + 2 * run.baseline.work_ns)
            run.fault.resumed_ns = time.monotonic_ns()
            self._first.send_signal(signal.SIGCONT)
            run.history.note(FIRST, "resumes")
            await trio.sleep(UNAWARE_S)
        run.fault_ended(time.monotonic_ns())

    def _are_others_busy(self, paused_ns: int, now_ns: int) -> bool:
        """Return whether the other instances may still react, if instance 1 has had no session since `paused_ns`."""
        run = self._run
        # This also holds if instance 1 is the only instance.
        if run.exited.issuperset(run.plan.names[1:]):
            return False
        if run.is_starting(now_ns):
            return True
        last_progress_ns = max(run.progress_ns.values(), default=0)
        if last_progress_ns > paused_ns:
            return now_ns < last_progress_ns + run.quiet_ns
        # Nobody has reacted yet. If there is a znode to take over, a standby may notice that only at its next poll.
        takeover_ns = TAKEOVER_NS if run.fault.ephemerals else 0
        return now_ns < paused_ns + takeover_ns + run.quiet_ns


def _kind(call: Call) -> tuple[str, str]:
    """Return what the requests of rivals have in common, such as `("create", "/lock/")`.

    Their znodes may have different names, so only the parent counts. Children of the root, such as `/master`, are
    unrelated to each other, and keep their names.
    """
    name, path = name_and_path(call)
    parent = parent_pattern(path)
    return name, path if parent == "/" else parent


def _scheduling(pid: int) -> tuple[bool, int]:
    """Return whether a process or a descendant is runnable, and their CPU time in ns. This needs Linux's /proc."""
    is_runnable, cpu_ns, pids = False, 0, [str(pid)]
    for process in pids:
        with suppress(OSError):
            for thread in Path("/proc", process, "task").iterdir():
                state = (thread / "stat").read_bytes().rpartition(b")")[2].split()[0]
                is_runnable |= state in b"RD"  # running, or waiting for the disk
                cpu_ns += int((thread / "schedstat").read_text().split()[0])
                pids += (thread / "children").read_text().split()
    return is_runnable, cpu_ns


async def _wait_while(is_busy: Callable[[int], bool], within_ns: int) -> None:
    """Poll `is_busy` with the current time until it returns False, for at most `within_ns`."""
    with trio.move_on_after(within_ns / NS_PER_S):
        while is_busy(time.monotonic_ns()):  # noqa: ASYNC110 - the condition depends on the time
            await trio.sleep(_POLL_S)
