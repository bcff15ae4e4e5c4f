"""A broker's cluster membership: its registration in /workers, and the fence that stops it when that is in doubt.

* A broker replaces an existing registration only if it is from an earlier incarnation with the same data directory.
  It does so in one multi.
* A broker fences itself when it has not heard from the coordination service for 2/3 of its session timeout, or when
  its clock shows that the process was paused for that long. A fenced broker serves no records.
* The fence is lifted only by a new registration, or by a read, sent after fencing, that finds the registration intact.
* The process exits if a newer incarnation of this broker has taken over the registration.

Kafka counterparts: KafkaZkClient.registerBroker, BrokerLifecycleManager.
"""

import time
from collections.abc import Callable
from dataclasses import dataclass

import trio

import coordination
from brokerdemo import znodes
from brokerdemo.znodes import Worker, ZnodeValueError

# The fraction of the session timeout that may pass without hearing from the coordination service. ZooKeeper's clients
# use the same fraction for their read timeout.
SILENCE = 2 / 3
# The clock is checked this many times per allowed silence, and at least every TICK_MAX_S.
TICKS_PER_SILENCE = 4
TICK_MAX_S = 0.25


# A write that failed with one of these errors may still have been executed. Read before retrying it.
OUTCOME_UNKNOWN = (coordination.ConnectionLossError, coordination.OperationTimeoutError)


class IdTakenError(Exception):
    """Another process is registered under this broker id. This error is fatal."""


@dataclass(frozen=True, slots=True)
class Registration:
    """A successful registration.

    `epoch` is the czxid of /workers/<id>. `replaced` is True if it replaced the znode of an earlier incarnation.
    """

    epoch: int
    replaced: bool


async def register(zk: "coordination.Client", broker_id: int, worker: Worker, *, patience_s: float) -> Registration:
    """Create /workers/<id>, immediately replacing a registration left by an earlier incarnation of this broker.

    A registration with a different owner may belong to a dead process whose session will expire soon. Raise
    `IdTakenError` if it still exists after `patience_s`, and `SessionExpiredError` if this session expires meanwhile.
    """
    path = znodes.worker_path(broker_id)
    deadline = trio.current_time() + patience_s
    replaced = False
    while True:
        try:
            _, stat = await zk.create2(path, worker.encode(), ephemeral=True)
            return Registration(stat.czxid, replaced)
        except coordination.NodeExistsError:
            pass
        except coordination.NoNodeError:
            await zk.ensure_path(znodes.WORKERS)  # deleted by hand
            continue
        except OUTCOME_UNKNOWN:
            await zk.wait_for(coordination.ConnectionState.CONNECTED)  # the create may have succeeded
        try:
            value, stat = await zk.get(path)
        except coordination.NoNodeError:
            continue
        if stat.ephemeral_owner == zk.session_id:
            return Registration(stat.czxid, replaced)
        if _owner(value, path) == worker.owner:
            replaced = True
            await _replace(zk, path, worker, stat.version)
        elif not await _gone(zk, path, deadline):
            raise IdTakenError(_taken(broker_id, value, path))


async def _replace(zk: "coordination.Client", path: str, worker: Worker, version: int) -> None:
    try:
        await zk.multi([coordination.Delete(path, version), coordination.Create(path, worker.encode(), ephemeral=True)])
    except coordination.MultiError:
        pass  # it changed meanwhile; the caller retries
    except OUTCOME_UNKNOWN:
        await zk.wait_for(coordination.ConnectionState.CONNECTED)


async def _gone(zk: "coordination.Client", path: str, deadline: float) -> bool:
    with trio.move_on_at(deadline):
        async with zk.watch_exists(path) as changes:
            async for stat in changes:
                if stat is None:
                    return True
    return False


def _owner(value: bytes, path: str) -> str | None:
    try:
        return Worker.decode(value, path).owner
    except ZnodeValueError:
        return None


def _taken(broker_id: int, value: bytes, path: str) -> str:
    try:
        other = Worker.decode(value, path)
        who = f"owner {other.owner} at {other.host}:{other.port}"
    except ZnodeValueError as error:
        who = str(error)
    return (
        f"broker id {broker_id} is taken: {path} belongs to another broker ({who}), which is alive. "
        f"Stop that broker, start this one with another id, or give it the other one's data directory"
    )


class Fence:
    """Tracks whether this broker is fenced, and so must not serve records or act as the controller.

    `check` is called before every event and response, and periodically by `watch_clock`.
    """

    def __init__(
        self, on_fenced: Callable[[str], None], *, is_off: bool = False, now_s: Callable[[], float] = time.monotonic
    ) -> None:
        self._on_fenced = on_fenced
        self._is_off = is_off
        """If True, `check` never fences the broker. `up --unsafe no-fence` sets this to demonstrate the effect."""
        self.now_s = now_s
        self._zk: coordination.Client | None = None
        self._checked_s = now_s()
        self._expected_limit_s = float("inf")
        self.until_tick = trio.CancelScope()
        """The wait of `watch_clock`. It ends early if the next tick may be too late for a shorter session timeout."""
        self.fenced = False
        self._lifted = trio.Event()
        self._became_fenced = trio.Event()

    def attach(self, zk: "coordination.Client") -> None:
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
        self._zk = None

    @property
    def limit_s(self) -> float:
        """How long the broker may go without hearing from the coordination service before it is fenced."""
        return SILENCE * self._zk.session_timeout_ms / 1000 if self._zk is not None else float("inf")

    def check(self) -> None:
        """Fence the broker if it was paused or out of contact for too long, or if its session has expired.

        This does no I/O, so a process that was paused finds out as soon as it resumes.
        """
        if self.fenced or self._zk is None or self._is_off:
            return
        now_s, limit_s = self.now_s(), self.limit_s
        paused_s, silent_s = now_s - self._checked_s, now_s - self._zk.last_heard()
        self._checked_s, timeout_ms = now_s, self._zk.session_timeout_ms
        if paused_s > limit_s:
            self._fence(f"stood still for {paused_s * 1000:.0f} ms (paused?), session timeout {timeout_ms} ms")
        elif self._zk.state is coordination.ConnectionState.LOST:
            self._fence("the session expired")
        elif silent_s > limit_s:
            self._fence(f"coordination service not heard for {silent_s * 1000:.0f} ms, session timeout {timeout_ms} ms")

    def fence(self, reason: str) -> None:
        """Fence the broker for `reason`. Only the first reason is reported."""
        self.check()
        if not self.fenced:
            self._fence(reason)

    def _fence(self, reason: str) -> None:
        self.fenced = True
        self._lifted = trio.Event()
        self._became_fenced.set()
        self._on_fenced(reason)

    def lift(self) -> None:
        self._checked_s = self.now_s()
        self.fenced = False
        self._became_fenced = trio.Event()
        self._lifted.set()

    def tick(self) -> float:
        """Check the fence, and return the seconds until the next tick."""
        self.check()
        self._checked_s = self.now_s()
        tick_s = min(min(self.limit_s, self._expected_limit_s) / TICKS_PER_SILENCE, TICK_MAX_S)
        if self._zk is None or self.fenced or self._is_off:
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


async def watch_registration(
    zk: "coordination.Client", fence: Fence, path: str, epoch: int, owner: str, unfenced: Callable[[], None]
) -> None:
    """Return when this registration is gone. Until then, lift the fence whenever a read confirms the registration.

    Raise `IdTakenError` if another process has taken over the broker id.
    """
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_prove, zk, fence, path, epoch, unfenced)
        async with zk.watch_exists(path) as changes:
            async for stat in changes:
                if stat is not None and stat.czxid == epoch:
                    continue
                fence.fence(f"{path} is not this registration any more")
                if stat is not None:
                    try:
                        value, _ = await zk.get(path)
                    except coordination.NoNodeError:
                        value = b""
                    if value:
                        whose = (
                            "a newer incarnation of this broker" if _owner(value, path) == owner else "another broker"
                        )
                        raise IdTakenError(f"{path} was taken over by {whose}; this process ends")
                nursery.cancel_scope.cancel()


async def _prove(zk: "coordination.Client", fence: Fence, path: str, epoch: int, unfenced: Callable[[], None]) -> None:
    while True:
        await fence.until_fenced()
        asked_s = fence.now_s()
        stat = await zk.exists(path)
        if stat is None or stat.czxid != epoch:
            return  # `watch_registration` handles this
        # A reply that waited unread while this process was paused proves nothing.
        if fence.now_s() - asked_s <= fence.limit_s:
            fence.lift()
            unfenced()
