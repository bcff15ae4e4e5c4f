"""Simulates random failures of one partition, and compares the student's leader elections with the controller's."""

from typing import Any

from brokerdemo.exercise.texts import Failed

FUNCTION = "choose"
IS_ASYNC = False
SESSION_TIMEOUT_MS = 10_000
CHOICES = 500


async def call(choose: Any, zk: Any, ask: Any) -> None:
    replicas, isr, live = ask("state")
    chosen = choose(list(replicas), list(isr), list(live))
    ask("chosen", chosen if chosen is None or type(chosen) is int else repr(chosen))


class Partition:
    """A simulated partition: the number of records of each replica, the ISR, and the live brokers."""

    def __init__(self, rng: Any) -> None:
        self.choices = 0
        self._rng = rng
        self._begin()

    def _begin(self) -> None:
        self.replicas = self._rng.sample(range(1, 10), self._rng.choice((2, 3, 3, 3, 4, 5)))
        self.isr = list(self.replicas)
        self.live = sorted(self.replicas)
        self.messages = dict.fromkeys(self.replicas, 0)
        self.leader: int | None = self.replicas[0]

    def _happen(self) -> None:
        """Kill or restart a random broker. If the leader is alive, it then updates the ISR and appends records."""
        broker = self._rng.choice(self.replicas)
        if broker in self.live:
            self.live.remove(broker)
        else:
            self.live = sorted([*self.live, broker])
        if self.leader in self.live:
            chances = {b: 1 if b == self.leader else 0.8 if b in self.isr else 0.3 for b in self.live}
            self.isr = [b for b, chance in chances.items() if self._rng.random() < chance]
            self._rng.shuffle(self.isr)
            newest = max(self.messages.values()) + self._rng.randrange(1, 10)
            self.messages |= dict.fromkeys(self.isr, newest)

    async def state(self, _program: str) -> tuple[list[int], list[int], list[int]]:
        if self.choices % 10 == 0:
            self._begin()
        self._happen()
        return self.replicas, self.isr, self.live

    async def chosen(self, _program: str, chosen: int | str | None) -> None:
        from brokerdemo.broker.core.controller.elections import next_state
        from brokerdemo.broker.znodes import NO_LEADER, PartitionState, ReplicaAssignment

        found = {"replicas": self.replicas, "isr": self.isr, "live": self.live or "nobody", "chosen": chosen}
        before = PartitionState(self.leader or NO_LEADER, 1, tuple(self.isr), 1, {})
        real = next_state(
            ReplicaAssignment(tuple(self.replicas)),
            before,
            dict.fromkeys(self.live, 1),
            controller_epoch=1,
            return_to_preferred=False,
        )
        could = (real or before).leader
        if chosen is None:
            if could != NO_LEADER:
                raise Failed("waits", **found, could=could)
        elif chosen not in self.replicas:
            raise Failed("no_broker", **found)
        elif chosen not in self.live:
            raise Failed("dead", **found)
        elif chosen not in self.isr:
            missing = max(self.messages.values()) - self.messages[chosen]
            raise Failed("lost", **found, missing=missing)
        self.leader = chosen
        self.choices += 1


async def check(trial: Any) -> dict[str, Any]:
    from brokerdemo.exercise.referee import running

    partition = Partition(trial.rng)
    async with running(trial, ("controller",), partition) as programs:
        await programs.until(lambda: partition.choices >= CHOICES, "stuck")
    return {"choices": partition.choices}
