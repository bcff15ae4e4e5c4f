"""The fence, which stops a broker from serving while its membership is in doubt.

* A broker fences itself when it has not heard from the coordination service for 2/3 of its session timeout, or when
  its clock shows that the process was paused for that long. A fenced broker serves no records.
* The fence is lifted only by a new registration, or by a read, sent after fencing, that finds the registration intact.

No acknowledgement with acks=all depends on the fence; the conditional ISR writes protect those. The fence bounds the
time for which a replaced leader accepts acks=1 writes and serves stale reads. Kafka has no such bound, so with
`--like-kafka` the fence stops only the controller (`Broker.may_serve`).

Kafka counterpart: BrokerLifecycleManager.
"""

import time
from collections.abc import Callable

import trio

import coordination

# The fraction of the session timeout that may pass without hearing from the coordination service. ZooKeeper's clients
# use the same fraction for their read timeout.
SILENCE = 2 / 3
# The clock is checked this many times per allowed silence, and at least every TICK_MAX_S.
TICKS_PER_SILENCE = 4
TICK_MAX_S = 0.25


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
        self._checked_s = self._ticked_s = self._lifted_s = now_s()
        self._expected_limit_s = float("inf")
        self.until_tick = trio.CancelScope()
        """The wait of `watch_clock`. It ends early if the next tick may be too late for a shorter session timeout."""
        self.fenced = False
        self.deleted_znode: str | None = None
        """The broker's registration, if its deletion is why the broker is fenced."""
        self.has_session = False
        """True if the broker is fenced although its session is known to be alive."""
        self._lifted = trio.Event()
        self._became_fenced = trio.Event()

    def attach(self, zk: coordination.Client) -> None:
        """Start tracking the session of a new registration, and lift the fence."""
        self._zk = zk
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
        zk = self._zk  # read once, because the watchdog's thread can race with `detach`
        return SILENCE * zk.session_timeout_ms / 1000 if zk is not None else float("inf")

    def check(self) -> None:
        """Fence the broker if it was paused or out of contact for too long, or if its session has expired.

        This does no I/O, so a process that was paused finds out as soon as it resumes.
        """
        if self._zk is None or self.is_off:
            return
        now_s, limit_s = self.now_s(), self.limit_s
        paused_s, silent_s = now_s - self._checked_s, now_s - self._zk.last_heard()
        self._checked_s, timeout_ms = now_s, self._zk.session_timeout_ms
        if self.fenced:
            return
        if paused_s > limit_s:
            self._fence(f"stalled for {paused_s * 1000:.0f} ms (paused?), session timeout {timeout_ms} ms")
        elif self._zk.state is coordination.ConnectionState.LOST:
            self._fence("the session expired")
        elif silent_s > limit_s:
            self._fence(f"coordination service not heard for {silent_s * 1000:.0f} ms, session timeout {timeout_ms} ms")

    def is_out_of_service(self) -> bool:
        """Return True if the event loop is stalled, or the broker is or has just been fenced. Any thread may call this.

        A broker that lifts its fence between two stalls serves only for a moment, which does not count.
        """
        now_s, limit_s = self.now_s(), self.limit_s
        return not self.is_off and (
            self.fenced or now_s - self._lifted_s <= limit_s or now_s - self._ticked_s > limit_s
        )

    def fence(self, reason: str, deleted_znode: str | None = None, *, has_session: bool = False) -> None:
        """Fence the broker for `reason`. Only the first reason is reported."""
        self.check()
        if not self.fenced:
            self._fence(reason, deleted_znode, has_session=has_session)

    def _fence(self, reason: str, deleted_znode: str | None = None, *, has_session: bool = False) -> None:
        self._become_fenced()
        self.deleted_znode, self.has_session = deleted_znode, has_session
        self._on_fenced(reason)

    def _become_fenced(self) -> None:
        self.fenced = True
        self._lifted = trio.Event()
        self._became_fenced.set()

    def lift(self) -> None:
        self._checked_s = self._lifted_s = self.now_s()
        self.fenced = False
        self._became_fenced = trio.Event()
        self._lifted.set()

    def tick(self) -> float:
        """Check the fence, and return the seconds until the next tick."""
        self.check()
        self._checked_s = self._ticked_s = self.now_s()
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


async def watch_clock(fence: Fence) -> None:
    """Check the fence at short intervals, so that a pause of the process is detected. Run until cancelled."""
    while True:
        with trio.CancelScope() as fence.until_tick:
            await trio.sleep(fence.tick())


async def lift_while_registered(
    zk: coordination.Client, fence: Fence, path: str, epoch: int, on_lifted: Callable[[], None]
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
