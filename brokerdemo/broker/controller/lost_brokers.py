"""Persists when each broker went down, so that a new controller does not restart the reassignment delay.

The controller creates /admin/lost_brokers/<id> when a broker that has replicas goes down, and deletes it when the
broker returns or its replicas have moved. The znode's ctime is compared with the time of the last controller election.
The coordination service stamps both, so the brokers' clocks do not matter.

The delay counts from the oldest registration of a live broker at the earliest. Otherwise a cluster that was stopped for
longer than the delay would start by moving the replicas of every broker that registers after the election.
"""

from collections.abc import Set as AbstractSet

import trio

import coordination
from brokerdemo.broker import znodes
from brokerdemo.broker.membership.registration import OUTCOME_UNKNOWN


class LostBrokers:
    """The znodes under /admin/lost_brokers, as one controller maintains them.

    `version` is the data version of /master_epoch, which fences the writes of a deposed controller.
    """

    def __init__(self, zk: coordination.Client, version: int) -> None:
        self._zk = zk
        self._version = version
        self._elected_ms = int(trio.current_time() * 1000)
        self._wanted: AbstractSet[int] = frozenset()
        self._written: set[int] = set()
        self._wake = trio.Event()

    async def since_ms(self) -> dict[int, int]:
        """Return when each lost broker went down, as recorded by earlier controllers, in ms on trio's clock."""
        since_ms: dict[int, int] = {}
        elected = await self._zk.exists(znodes.MASTER_EPOCH)
        names = await self._zk.children(znodes.LOST_BROKERS)
        running_since_ms = await self._oldest_registration_ms() if names else 0
        for name in names:
            broker = znodes.parse_id(name)
            stat = await self._zk.exists(f"{znodes.LOST_BROKERS}/{name}")
            if broker is not None and stat is not None and elected is not None:
                self._written.add(broker)
                since_ms[broker] = self._elected_ms - max(0, elected.mtime_ms - max(stat.ctime_ms, running_since_ms))
        self._wanted = frozenset(self._written)
        return since_ms

    async def _oldest_registration_ms(self) -> int:
        stats = [await self._zk.exists(f"{znodes.WORKERS}/{name}") for name in await self._zk.children(znodes.WORKERS)]
        return min((stat.ctime_ms for stat in stats if stat is not None), default=0)

    def keep(self, lost: AbstractSet[int]) -> None:
        """Set the brokers that are currently down. `run` updates the znodes in the background."""
        if lost != self._wanted:
            self._wanted = lost
            self._wake.set()

    async def run(self) -> None:
        """Keep the znodes up to date. Return when a write shows that another controller has been elected."""
        while True:
            self._wake = trio.Event()
            for broker in sorted(self._wanted ^ self._written):
                if not await self._write(broker, lost=broker in self._wanted):
                    return
            if self._wanted == self._written:
                await self._wake.wait()

    async def _write(self, broker: int, *, lost: bool) -> bool:
        path = znodes.lost_broker_path(broker)
        change = coordination.Create(path) if lost else coordination.Delete(path)
        try:
            await self._zk.multi([coordination.Check(znodes.MASTER_EPOCH, self._version), change])
        except coordination.MultiError as rejected:
            if rejected.index == 0:
                return False
            # An earlier attempt succeeded, but its reply was lost.
        except OUTCOME_UNKNOWN:
            await self._zk.wait_for(coordination.ConnectionState.CONNECTED)
            return True
        self._written ^= {broker}
        return True
