"""A burst of overlapping faults and operations. Some begin at random times, and others at chosen moments."""

from collections.abc import Awaitable, Callable

import trio

from brokerdemo.kafka.api.topics import DELETE_RECORDS

from .cluster import Cluster
from .faults import Faults
from .impairments import public_methods
from .moments import LOG_END_REQUEST, MOMENTS, Moments
from .operations import Operations
from .system.kernel import kernel
from .system.trio_process import until

Action = Callable[[int], Awaitable[None]]

WEIGHTS = {
    "churn_behind_slow_link": 2,
    "crash_between_file_operations": 4,
    "cut_power_to_all": 3,
    "move_leader_under_load": 3,
    "recreate_topic_during_pause": 3,
}
"""These actions are chosen more often than the others, because they alone lead to some code paths."""


class Burst:
    """One burst, whose actions run in `nursery`. `in_progress` has the names of those that have not ended yet."""

    def __init__(self, cluster: Cluster, moments: Moments, nursery: trio.Nursery) -> None:
        self.in_progress: list[str] = []
        self._cluster = cluster
        self._session_s = cluster.parameters.session_s
        self._moments = moments
        self._nursery = nursery
        self._random = kernel.random

    async def run(self, faults: Faults, operations: Operations) -> None:
        """Start all actions. A burst uses only a few kinds, so that those often overlap each other (swarm testing)."""
        actions = self._some_of(faults, self._random.randint(1, 4))
        actions += self._some_of(operations, self._random.randint(0, 2))
        if self._cluster.service.is_ensemble:
            actions += [faults.fail_coordination] * 2
        interruptions = [faults.kill, faults.pause, faults.expire_session, faults.cut_link_to_coordination]
        async with trio.open_nursery() as aiming:
            # A later report makes up for a lost one, so the last broker that is asked must be hit too.
            during_log_recovery = [faults.pause_until_expiry] * 3 + [faults.cut_power]
            aiming.start_soon(self._aim, LOG_END_REQUEST, during_log_recovery, len(self._cluster.brokers))
            if self._random.random() < 0.5:  # the new log start offset may be on disk before the log's end is
                aiming.start_soon(self._aim, DELETE_RECORDS.name, [faults.cut_power], 1)
            for moment in self._random.sample(MOMENTS, 3):
                aimed = self._random.choice((actions, interruptions))
                aiming.start_soon(self._aim, moment, aimed, self._random.randint(1, 3))
            for _ in range(self._random.randint(2, 7)):
                self._start(self._random.choice(actions), self._some_broker())
                await trio.sleep(self._random.expovariate(1 / self._random.choice((0.01, 0.1, 0.6))) * self._session_s)
            with trio.move_on_after(3 * self._session_s):
                await until(lambda: not self.in_progress)
            await trio.sleep(self._session_s / 2)  # many moments occur only during the recovery
            aiming.cancel_scope.cancel()

    async def _aim(self, moment: str, actions: list[Action], remaining: int) -> None:
        """Start an action at `remaining` occurrences of a moment, mostly on the broker that the moment concerns."""
        while remaining:
            broker_id = await self._moments.next(moment)
            if self._random.random() < 0.5:
                remaining -= 1
                await trio.sleep(self._random.choice((0, 0, 0, 0.0003, 0.002)))
                target = broker_id if self._random.random() < 0.75 else self._some_broker()
                self._start(self._random.choice(actions), target, f" at {moment}")

    def _some_of(self, provider: object, count: int) -> list[Action]:
        """Choose among the public methods of `provider`."""
        actions = public_methods(provider)
        return self._random.choices(actions, [WEIGHTS.get(action.__name__, 1) for action in actions], k=count)

    def _some_broker(self) -> int:
        master = self._cluster.stored.master
        if master is not None and self._random.random() < 0.2:
            return master.broker
        return self._random.choice(list(self._cluster.brokers))

    def _start(self, action: Action, broker_id: int, moment: str = "") -> None:
        name = f"{action.__name__}({broker_id}){moment}"

        async def run() -> None:
            if broker_id in self._cluster.brokers:  # it may have been drained
                kernel.note("history", name)
                await action(broker_id)
            self.in_progress.remove(name)

        self.in_progress.append(name)
        self._nursery.start_soon(run)
