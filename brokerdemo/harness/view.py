"""Records that scenarios work with: the state of the cluster at one instant, faults, recoveries and restarts.

They wrap the JSON that the supervisor answers with.
"""

import warnings
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from typing import Any

import trio

from brokerdemo.observe.events import some
from brokerdemo.observe.metrics import of_fault

JSON = Mapping[str, Any]

HEAL_WITHIN_MS = 20_000


@dataclass(frozen=True, slots=True)
class Fault:
    """A fault that was injected. `seq` is the newest event before it."""

    id: str
    kind: str
    target: int | str
    roles: tuple[str, ...]
    seq: int
    raw: JSON = field(repr=False)

    @classmethod
    def of(cls, raw: JSON, seq: int) -> "Fault":
        return cls(str(raw["fault"]), str(raw["kind"]), raw["target"], tuple(raw.get("roles", ())), seq, raw)


class FaultBlock(AbstractAsyncContextManager[Fault]):
    """A fault that lasts as long as a block. It is healed at the end, shielded from cancellation for a limited time.

    It is a class and no generator, so that the fixture can begin it in one run of trio and end it in another.
    """

    def __init__(
        self,
        begin: Callable[[], Awaitable[tuple[Fault, ...]]],
        end: Callable[[tuple[Fault, ...]], Awaitable[None]],
    ) -> None:
        self._begin = begin
        self._end = end
        self._faults: tuple[Fault, ...] = ()

    async def __aenter__(self) -> Fault:
        self._faults = await self._begin()
        return self._faults[0]

    async def __aexit__(self, *_error: object) -> None:
        with trio.CancelScope(shield=True, deadline=trio.current_time() + HEAL_WITHIN_MS / 1000):
            await self._end(self._faults)


@dataclass(frozen=True, slots=True)
class Recovery:
    """The stages of a recovery, in ms since just before the signal. None: it did not happen, or is not known yet."""

    fault: str
    target: int | str
    detected_by: str
    detected_ms: float | None
    controller_ms: float | None
    reassigned_ms: float | None
    serving_ms: float | None
    new_controller: int | None
    first_ack_ms: float | None
    """None without a load, and if the broker led nothing that the prober writes to."""
    unavailable_ms: float | None
    """The longest time that a due write had to wait. None while one still waits; None, like the next ones, without a
    load."""
    acked: int | None
    acked_lost: int | None
    """None while some acknowledged records cannot be read, like `duplicates`."""
    duplicates: int | None
    raw: JSON = field(repr=False)

    @classmethod
    def of(cls, raw: JSON) -> "Recovery":
        """The recovery in a `brokerdemo.fault/1` object."""
        stages = raw["stages_ms"]
        return cls(
            fault=str(raw["fault"]),
            target=raw["target"],
            detected_by=str(raw.get("detected_by") or ""),
            detected_ms=stages["detected"],
            controller_ms=stages["controller"],
            reassigned_ms=stages["reassigned"],
            serving_ms=stages["serving"],
            new_controller=(raw.get("new_controller") or {}).get("id"),
            first_ack_ms=stages.get("first_ack"),
            raw=raw,
            **{name: raw.get(name) for name in ("unavailable_ms", "acked", "acked_lost", "duplicates")},
        )

    def metrics(self) -> dict[str, float]:
        """Return the built-in metrics of this recovery that have a value."""
        values = {**of_fault(self.raw), "acked_lost": self.acked_lost, "duplicates": self.duplicates}
        return {name: value for name, value in values.items() if isinstance(value, int | float)}


@dataclass(frozen=True, slots=True)
class Checked:
    """What a check of the whole cluster found, in records."""

    acked: int
    lost: int
    duplicates: int
    unavailable_ms: float
    raw: JSON = field(repr=False)


@dataclass(frozen=True, slots=True)
class Restarted:
    """One process that was started again."""

    process: int | str
    pid: int
    registered_ms: float | None
    in_sync_ms: float | None
    raw: JSON = field(repr=False)

    @classmethod
    def of(cls, raw: JSON) -> "Restarted":
        process = raw.get("process", "coordination") if raw.get("broker") is None else raw["broker"]
        return cls(process, int(raw.get("pid") or 0), raw.get("registered_ms"), raw.get("in_sync_ms"), raw)


@dataclass(frozen=True, slots=True)
class ConfigChange:
    """A change of settings: after how many ms each broker applied it, and the settings that brokers rejected."""

    scope: str
    applied_ms: Mapping[int, float]
    rejected: tuple[JSON, ...]

    @property
    def slowest_ms(self) -> float:
        return max(self.applied_ms.values(), default=0.0)

    def warn_if_rejected(self) -> None:
        """Warn the caller of `configure` about each setting that has no effect.

        The warning is shown even where warnings are errors, because tests may provoke a rejection to inspect it.
        """
        for problem in dict.fromkeys(f"{one['key']}={one['value']}: {one['reason']}" for one in self.rejected):
            try:
                warnings.warn(f"the brokers ignore a setting of {self.scope}: {problem}", stacklevel=3)
            except UserWarning as warning:
                warnings.showwarning(warning, UserWarning, __file__, 0)


@dataclass(frozen=True, slots=True)
class View:
    """The supervisor's answer to `status` at one instant, with the questions that scenarios and tests ask of it."""

    status: JSON = field(repr=False)

    @property
    def controller(self) -> int | None:
        """Broker id of the controller; None while there is none."""
        found = (self.status.get("controller") or {}).get("id")
        return None if found is None else int(found)

    @property
    def controller_epoch(self) -> int:
        return int((self.status.get("controller") or {}).get("epoch") or 0)

    @property
    def brokers(self) -> tuple[int, ...]:
        """Every broker of the cluster, dead or alive."""
        return tuple(broker["id"] for broker in self.status.get("brokers", ()))

    @property
    def live(self) -> tuple[int, ...]:
        return tuple(broker["id"] for broker in self.status.get("brokers", ()) if broker["state"] == "live")

    def broker(self, broker: int) -> JSON:
        """One broker's row of the status; LookupError when there is none."""
        rows: dict[int, JSON] = {row["id"]: row for row in self.status.get("brokers", ())}
        if broker in rows:
            return rows[broker]
        raise LookupError(f"there is no broker {broker}: the cluster has {self.brokers}")

    def topic(self, name: str) -> dict[int, JSON]:
        """Partition number -> its row; LookupError for a topic there is not."""
        for topic in (*self.status.get("topics", ()), *self.status.get("internal_topics", ())):
            if topic["name"] == name:
                return {p["partition"]: p for p in topic["partitions"]}
        names = ", ".join(topic["name"] for topic in self.status.get("topics", ()))
        raise LookupError(f"there is no topic {name!r}: the cluster has {names or 'none'}")

    def leader(self, topic: str, partition: int) -> int | None:
        """Broker id of the partition's leader; None when it is offline."""
        leader = self.topic(topic)[partition]["leader"]
        return None if leader is None or leader < 0 else int(leader)

    def leader_epoch(self, topic: str, partition: int) -> int:
        return int(self.topic(topic)[partition]["leader_epoch"])

    def isr(self, topic: str, partition: int) -> tuple[int, ...]:
        return tuple(self.topic(topic)[partition]["isr"])

    def replicas(self, topic: str, partition: int) -> tuple[int, ...]:
        return tuple(self.topic(topic)[partition]["replicas"])

    def partitions(self, *, internal: bool = False) -> Iterator[tuple[str, JSON]]:
        """`topic/partition` and its row, for the topics of users, or for `internal` ones, too."""
        for topic in (*self.status.get("topics", ()), *(self.status.get("internal_topics", ()) if internal else ())):
            for row in topic["partitions"]:
                yield f"{topic['name']}/{row['partition']}", row

    def assignment(self) -> dict[str, tuple[int | None, int]]:
        """Leader and leader epoch of every partition, by `topic/partition`."""
        return {name: (row["leader"], row["leader_epoch"]) for name, row in self.partitions()}

    def not_steady(self) -> list[str]:
        """What the steady state lacks, in words: a controller, live brokers, leaders, full ISRs, replicas at rest."""
        # Kafka's protocol does not tell clients who the controller is.
        missing = [] if self.controller is not None or self.status.get("external") else ["a controller"]
        dead = [f"{b['id']} ({b['state']})" for b in self.status.get("brokers", ()) if b["state"] != "live"]
        if dead:
            missing.append(f"brokers {', '.join(dead)} to be live")
        return missing + self.not_led() + self.not_in_sync() + self.not_spread()

    def not_led(self) -> list[str]:
        """Names the partitions without a leader, if there are any."""
        names = [n for n, (leader, _) in self.assignment().items() if leader is None or leader < 0]
        return [f"a leader for {some(names)}"] if names else []

    def not_in_sync(self) -> list[str]:
        """Names the partitions whose ISR is not full, if there are any."""
        names = [name for name, row in self.partitions(internal=True) if set(row["replicas"]) - set(row["isr"])]
        return [f"{some(names)} to be in sync"] if names else []

    def not_spread(self) -> list[str]:
        """Names the partitions whose replicas are moving, and the brokers that wait for their share of replicas."""
        moving = [name for name, row in self.partitions() if row.get("adding")]
        due = [one["broker"] for one in self.status.get("replica_moves_due", ()) if one["reason"] == "broker_joined"]
        return [f"the replicas of {some(moving)} to have moved"] * bool(moving) + [
            f"broker {broker} to get its share of the replicas" for broker in due
        ]
