"""The fence, which stops a broker from serving while its membership is in doubt.

* A broker fences itself when it has not heard from the coordination service for 2/3 of its session timeout, or when
  its clock shows that the process was paused for that long. A fenced broker serves no records.
* The fence is lifted only by a new registration, or by a read, sent after fencing, that finds the registration intact.
* A slow disk blocks the event loop, but not the thread that keeps the session alive. Such a broker could stay fenced
  for ever without being replaced. `until_blocked` detects this, so that the broker can end its session.
* So could a broker behind a slow link. Its heartbeats or reconnections renew its session, but no read is answered in
  time to lift the fence. `until_link_is_too_slow` detects that.

No acknowledgement with acks=all depends on the fence; the conditional ISR writes protect those. The fence bounds the
time for which a replaced leader accepts acks=1 writes and serves stale reads.

Kafka counterpart: BrokerLifecycleManager.
"""

import time
from collections.abc import Callable
from time import thread_time

import trio

import coordination

# The fraction of the session timeout that may pass without hearing from the coordination service. ZooKeeper's clients
# use the same fraction for their read timeout.
SILENCE = 2 / 3
# The clock is checked this many times per allowed silence, and at least every TICK_MAX_S.
TICKS_PER_SILENCE = 4
TICK_MAX_S = 0.25
# A stall in which the event loop has used more than this share of a CPU was work. Another broker would be no faster.
BLOCKED_CPU_SHARE = 0.1
# After this many reconnections or late replies in a row, a fenced broker no longer expects a read to lift its fence.
DELAYS_MAX = 3


class Fence:
    """Tracks whether this broker is fenced, and so must not serve records or act as the controller.

    `check` is called before every event and response, and periodically by `watch_clock`.
    """

    def __init__(
        self, on_fenced: Callable[[str], None], *, is_off: bool = False, now_s: Callable[[], float] = time.monotonic
    ) -> None:
        self._on_fenced = on_fenced
        self.is_off = is_off
        """If True, `check` never fences the broker. `up --unsafe no-fence` sets this to demonstrate the effect."""
        self.now_s = now_s
        self._zk: coordination.Client | None = None
        self._checked_s = now_s()
        self.ticked_s = self._checked_s
        """When the event loop last ran `watch_clock`."""
        self._expected_limit_s = float("inf")
        self.until_tick = trio.CancelScope()
        """The wait of `watch_clock`. It ends early if the next tick may be too late for a shorter session timeout."""
        self.fenced = False
        self.deleted_znode: str | None = None
        """The broker's registration, if its deletion is why the broker is fenced."""
        self._lifted = trio.Event()
        self._became_fenced = trio.Event()
        self._delays = 0  # since the fence was last lifted
        self._until_too_slow = trio.CancelScope()
        self._cpu_s = thread_time()  # at the last tick
        self._blocked_s = 0.0  # the total of the current series of stalls in a blocking call
        self._blocked_until_s = 0.0
        self._became_blocked = trio.Event()

    def attach(self, zk: "coordination.Client") -> None:
        """Start tracking the session of a new registration, and lift the fence."""
        self._zk, self._blocked_s = zk, 0.0
        self.lift()
        self.until_tick.cancel()

    def expect_session_timeout(self, timeout_ms: int) -> None:
        """Tick often enough for a timeout that is about to apply, so that the wait for a tick is no pause."""
        self._expected_limit_s = SILENCE * timeout_ms / 1000
        self.check()
        self.until_tick.cancel()

    def detach(self) -> None:
        """Stop tracking a session that is ending. Nothing checks it any more, so fence the broker without a report."""
        if self._zk is not None and not self.fenced:
            self._become_fenced()
        self._zk = None

    @property
    def limit_s(self) -> float:
        """How long the broker may go without hearing from the coordination service before it is fenced."""
        return SILENCE * self._zk.session_timeout_ms / 1000 if self._zk is not None else float("inf")

    def check(self) -> None:
        """Fence the broker if it was paused or out of contact for too long, or if its session has expired.

        This does no I/O, so a process that was paused finds out as soon as it resumes.
        """
        if self._zk is None or self.is_off:
            return
        now_s, limit_s = self.now_s(), self.limit_s
        paused_s, silent_s = now_s - self._checked_s, now_s - self._zk.last_heard()
        self._checked_s, timeout_ms = now_s, self._zk.session_timeout_ms
        if paused_s > limit_s >= silent_s:  # the client's thread was running, so the process was not paused
            self._note_stall(paused_s, timeout_ms / 1000)
        if self.fenced:
            return
        if paused_s > limit_s:
            self._fence(f"stalled for {paused_s * 1000:.0f} ms (paused?), session timeout {timeout_ms} ms")
        elif self._zk.state is coordination.ConnectionState.LOST:
            self._fence("the session expired")
        elif silent_s > limit_s:
            self._fence(f"coordination service not heard for {silent_s * 1000:.0f} ms, session timeout {timeout_ms} ms")

    def _note_stall(self, stall_s: float, timeout_s: float) -> None:
        """Add up the stalls in blocking calls, until the event loop has run for a session timeout without one."""
        if thread_time() - self._cpu_s > BLOCKED_CPU_SHARE * stall_s:
            return
        is_new_series = self._checked_s - stall_s - self._blocked_until_s > timeout_s
        self._blocked_s = stall_s + (0.0 if is_new_series else self._blocked_s)
        self._blocked_until_s = self._checked_s
        if self._blocked_s >= timeout_s:
            self._became_blocked.set()

    def fence(self, reason: str, deleted_znode: str | None = None) -> None:
        """Fence the broker for `reason`. Only the first reason is reported."""
        self.check()
        if not self.fenced:
            self._fence(reason, deleted_znode)

    def _fence(self, reason: str, deleted_znode: str | None = None) -> None:
        self._become_fenced()
        self.deleted_znode = deleted_znode
        self._on_fenced(reason)

    def _become_fenced(self) -> None:
        self.fenced = True
        self._lifted = trio.Event()
        self._became_fenced.set()

    def lift(self) -> None:
        self._checked_s = self.now_s()
        self.fenced, self._delays = False, 0
        self._became_fenced = trio.Event()
        self._lifted.set()

    def tick(self) -> float:
        """Check the fence, and return the seconds until the next tick."""
        self.check()
        self._checked_s = self.ticked_s = self.now_s()
        self._cpu_s = thread_time()
        tick_s = min(min(self.limit_s, self._expected_limit_s) / TICKS_PER_SILENCE, TICK_MAX_S)
        if self._zk is None or self.fenced or self.is_off:
            return tick_s
        return max(0.0, min(tick_s, self._zk.last_heard() + self.limit_s - self._checked_s))

    async def until_lifted(self) -> None:
        """Wait until the broker is not fenced."""
        while self.fenced:
            await self._lifted.wait()

    async def until_fenced(self) -> None:
        """Wait until the broker is fenced."""
        while not self.fenced:
            await self._became_fenced.wait()

    async def until_blocked(self) -> float:
        """Wait until a series of blocking calls has stalled the broker for a session timeout, and return how long."""
        self._became_blocked = trio.Event()
        await self._became_blocked.wait()
        return self._blocked_s

    async def until_link_is_too_slow(self, zk: "coordination.Client") -> None:
        """Wait until the broker is still fenced after `DELAYS_MAX` reconnections or late replies in a row."""
        with trio.CancelScope() as self._until_too_slow:
            while True:
                await zk.wait_for(coordination.ConnectionState.SUSPENDED)
                await zk.wait_for(coordination.ConnectionState.CONNECTED)
                self.note_delay()
        self._delays = 0

    def note_delay(self) -> None:
        """Count a reconnection, or a reply that came too late to lift the fence."""
        self._delays += self.fenced
        if self._delays >= DELAYS_MAX:
            self._until_too_slow.cancel()


async def watch_clock(fence: Fence) -> None:
    """Check the fence at short intervals, so that a pause of the process is detected. Run until cancelled."""
    while True:
        with trio.CancelScope() as fence.until_tick:
            await trio.sleep(fence.tick())


async def lift_while_registered(
    zk: "coordination.Client", fence: Fence, path: str, epoch: int, on_lifted: Callable[[], None]
) -> None:
    """Lift the fence whenever a read shows that `path` still has the czxid `epoch`. Return once it does not."""
    while True:
        await fence.until_fenced()
        asked_s = fence.now_s()
        stat = await zk.exists(path)
        if stat is None or stat.czxid != epoch:
            return
        # A reply that waited unread while this process was paused proves nothing.
        if fence.now_s() - asked_s <= fence.limit_s:
            fence.lift()
            on_lifted()
        else:
            fence.note_delay()
