"""`Cluster`: the running cluster that a scenario gets, with methods to inject faults and to wait for their effects.

The pytest fixture offers the same methods, blocking as `brokers` and async as `brokers.aio`. A new public method needs
its blocking twin in `synchronous_cluster.py`. A context manager must be a class, not a generator, because the fixture
enters it in one run of trio and leaves it in another.

The run's own generator chooses `"random"` targets, so the seed fixes the choices. Restarts and changes of settings are
recorded as built-in metrics when they happen. The metrics of a recovery are read after the run, because clients may
wait for longer than the new leaders need.
"""

import random
import uuid
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any

import trio

from brokerdemo.cluster import targets
from brokerdemo.cluster.control_socket.client import AsyncControlClient
from brokerdemo.cluster.up_options import parse_load
from brokerdemo.durations import parse_ms
from brokerdemo.errors import ClusterError, Code
from brokerdemo.harness.checker import problems_of, shown
from brokerdemo.harness.observer import WITHIN, ClusterObserver
from brokerdemo.harness.request_faults import RequestFault, SelectedRequest
from brokerdemo.harness.view import HEAL_WITHIN_MS, Checked, ConfigChange, Fault, FaultBlock, Recovery, Restarted
from brokerdemo.harness.waiting import Event, NotInTime, NotRecovered
from brokerdemo.harness.watch import Watch
from brokerdemo.kafka.request_faults import Rule
from brokerdemo.observe.fault_kinds import damage_of

Record = Callable[[str, float, str], None]
# `heal` waits so long for brokers that it has started. They may need one that was still about to end.
HEAL_STEP_MS = 3_000


class Cluster(ClusterObserver):
    """A running cluster. `ClusterObserver` has the methods that read its state and wait for its events."""

    def __init__(
        self,
        client: AsyncControlClient,
        *,
        rng: random.Random | None = None,
        record: Record = lambda metric, value, fault: None,  # the pytest fixture collects no metrics
        patience_ms: float = 0,
        client_settings: Mapping[str, str] | None = None,
    ) -> None:
        super().__init__(client, patience_ms=patience_ms, client_settings=client_settings)
        self._record = record
        self.awaited: dict[str, None] = {}
        """The faults that were passed to `recovered`, in this order."""
        self.watches: list[Watch] = []
        self.unique_topics: list[str] = []
        """The names that `topic` has generated."""
        self.random = rng or random.Random()
        self.config = Config(self)

    # --- faults

    async def kill(
        self, target: int | str, *, signal: str = "KILL", lose_disk: bool = False, power_cut: bool = False
    ) -> Fault:
        """Send a signal to one process and return at once; `recovered` waits for the recovery.

        With `lose_disk` a broker comes back with an empty directory. With `power_cut` it loses what it had not synced.
        """
        _check_names_one("kill", target)
        (fault,) = await self.kill_together(target, signal=signal, lose_disk=lose_disk, power_cut=power_cut)
        return fault

    async def kill_together(
        self, *targets: int | str, signal: str = "KILL", lose_disk: bool = False, power_cut: bool = False
    ) -> tuple[Fault, ...]:
        """Send a signal to several processes back to back; one Fault for each."""
        damage = damage_of(lose_disk=lose_disk, power_cut=power_cut)
        chosen = [await self._choose(target) for target in targets]
        return await self._inject("kill", targets=chosen, signal=signal, wait=False, damage=damage)

    async def terminate(self, target: int | str) -> Fault:
        """Send SIGTERM: the broker hands over what it leads, closes its session and exits."""
        return await self.kill(target, signal="TERM")

    async def pause(self, target: int | str, *, for_: str | None = None) -> Fault:
        """Send SIGSTOP: the process keeps its connections and is silent. It resumes after `for_`, if that is given."""
        _check_names_one("pause", target)
        (fault,) = await self._inject(
            "pause", targets=[await self._choose(target)], for_ms=parse_ms(for_) if for_ else None, wait=False
        )
        return fault

    async def resume(self, target: int | str) -> None:
        """Send SIGCONT. If its session has ended meanwhile, return when the broker has registered again."""
        await self._do("resume", targets=[target], within_ms=parse_ms(WITHIN))

    def paused(self, target: int | str) -> FaultBlock:
        """Pause a process for the duration of the block."""

        async def begin() -> tuple[Fault, ...]:
            return (await self.pause(target),)

        async def end(faults: tuple[Fault, ...]) -> None:
            await self.resume(faults[0].target)

        return FaultBlock(begin, end)

    def cut(self, target: int | str, peer: int | str | None = None, *, one_way: bool = False) -> FaultBlock:
        """Cut the links between two ends for the duration of the block; without `peer`, all links of `target`.

        Each end is a target, or `clients`. With `one_way`, only what `target` sends is lost.
        """
        return self._lasting("cut", target, peers=peer, one_way=one_way)

    def slow(
        self, target: int | str, peer: int | str | None, delay: str, *, jitter: str = "0ms", one_way: bool = False
    ) -> FaultBlock:
        """Delay everything on the links between two ends for the duration of the block."""
        delays = {"delay_ms": parse_ms(delay), "jitter_ms": parse_ms(jitter)}
        return self._lasting("slow", target, peers=peer, one_way=one_way, **delays)

    def disk(self, target: int | str, kind: str, delay: str | None = None) -> FaultBlock:
        """Make the disk of a process `slow` (by `delay`), `full` or `failing` for the duration of the block.

        A process whose disk is full or failing stops at its next write. `restart` or `heal` starts it again.
        """
        return self._lasting("disk", target, kind=kind, delay_ms=parse_ms(delay) if delay else None)

    def on(
        self, request: str, *, topic: str = "", group: str = "", client: str = "", nth: int = 1, times: int = 1
    ) -> SelectedRequest:
        """Select a Kafka request such as `Produce`; a method of the result chooses the fault and returns its block.

        Requests are counted over all brokers from the start of the block. Only those count that name the `topic` and
        the `group` and come from the `client` id, where these are given. The fault strikes `times` requests in a row,
        from the `nth` on. A block whose fault has not struck raises `NotStruck`.
        """
        return SelectedRequest(request, topic, group, client, nth, times, self)

    async def struck(self, fault: RequestFault, *, within: str = WITHIN) -> Fault:
        """Wait until a request fault has struck, and return its first strike. Raises `NotInTime`."""
        strikes = await self._ask("strikes", rule=fault.id, at_least=1, within_ms=parse_ms(within))
        if not strikes["faults"]:
            raise NotInTime(f"the fault {fault.rule} to strike", parse_ms(within), await self.events())
        return Fault.of(strikes["faults"][0], strikes["faults"][0]["seq"])

    async def _arm(self, rule: Rule, pid: int | None) -> dict[str, Any]:
        self._since = await self.now()
        selection = {"group": rule.group, "client": rule.client, "times": rule.times}
        return dict(await self._ask("on", at=str(rule.point), pid=pid, **selection))

    async def _disarm(self, fault: RequestFault) -> None:
        within_ms = HEAL_WITHIN_MS + fault.rule.point.ms
        with trio.CancelScope(shield=True, deadline=trio.current_time() + within_ms / 1000):
            await self._ask("heal", faults=[fault.id])
            strikes = await self._ask("strikes", rule=fault.id, at_least=fault.struck, within_ms=within_ms)
            fault.faults = tuple(Fault.of(raw, raw["seq"]) for raw in strikes["faults"])

    def _lasting(self, verb: str, target: int | str, **args: Any) -> FaultBlock:
        return FaultBlock(partial(self.begin, verb, target, **args), self.end)

    async def begin(self, /, verb: str, target: int | str, **args: Any) -> tuple[Fault, ...]:
        """Begin a fault of the network or of a disk, which lasts until `end`; it is in force when this returns."""
        return await self._inject(verb, targets=await self._choose(target), **args)

    async def end(self, faults: tuple[Fault, ...]) -> None:
        """Heal what `begin` has begun."""
        await self._do("heal", faults=[fault.id for fault in faults])

    async def restart(
        self, target: int | str, *, rolling: bool = False, clean: bool = False, within: str = "20s"
    ) -> tuple[Restarted, ...]:
        """Stop and start brokers, or start dead ones; returns when they are registered and in sync again."""
        found = await self._do(
            "restart", targets=[await self._choose(target)], rolling=rolling, clean=clean, within_ms=parse_ms(within)
        )
        done = tuple(Restarted.of(raw) for raw in found.get("restarted", ()))
        for one in done:
            for metric, ms in (("rejoin_ms", one.registered_ms), ("in_sync_ms", one.in_sync_ms)):
                if ms is not None:
                    self._record(metric, ms, "")
        return done

    async def heal(self) -> None:
        """End every fault, resume paused brokers, start dead ones, and wait for the steady state."""
        await self._ask("heal")
        await self.refresh()
        if not self.external:
            # The coordination servers, too: without them nobody else comes back.
            await self._ask("resume", targets=["all"], within_ms=HEAL_WITHIN_MS)

        async def look() -> list[str]:
            rows = (await self.refresh()).status.get("brokers", ())
            if paused := [b["id"] for b in rows if b["state"] == "paused"]:
                await self._ask("resume", targets=paused, within_ms=HEAL_WITHIN_MS)
            # Dead according to the process table: the coordination service may need a session timeout to notice.
            if gone := [b["id"] for b in rows if b.get("pid") is None and b.get("local", True)]:
                with suppress(NotInTime):
                    await self._ask("restart", targets=gone, within_ms=HEAL_STEP_MS)
            return (await self.refresh()).not_steady()

        # Checked again after every event, because the effect of the last signal may still be to come.
        await self._waiter.view(look, since=self._since, within_ms=HEAL_WITHIN_MS)

    async def recovered(self, fault: Fault, *, within: str = WITHIN) -> Recovery:
        """Wait until every affected partition has a leader again; NotRecovered with the stages seen so far."""
        within_ms = parse_ms(within)
        self.awaited[fault.id] = None
        try:
            over = await self._waiter.event(
                lambda event: event.get("event") == "fault_recovered" and event.get("fault") == fault.id,
                since=fault.seq, within_ms=within_ms, waited_for=lambda: f"{fault.kind} of {fault.target} to be over",
            )  # fmt: skip
            if over.get("checking"):
                await self._waiter.event(
                    lambda event: (
                        (event.get("event") == "records_checked" and event.get("fault") == fault.id)
                        or (event.get("event") == "process_exited" and event.get("process") == "prober")
                    ),
                    since=over["seq"], within_ms=within_ms, waited_for=lambda: "the records to be read back",
                )  # fmt: skip
        except NotInTime as late:
            raw = await self.timeline(fault.id)
            raise NotRecovered(str(late), raw) from None
        recovery = Recovery.of(await self.timeline(fault.id))
        await self.refresh()
        return recovery

    # --- topics and settings

    async def create_topic(
        self,
        name: str,
        *,
        partitions: int = 6,
        rf: int = 3,
        config: Mapping[str, str] | None = None,
        within: str = WITHIN,
    ) -> None:
        """Create a topic; returns when every partition has a leader."""
        await self._do(
            "topics_create",
            name=name, partitions=partitions, rf=rf, configs=dict(config or {}), within_ms=parse_ms(within),
        )  # fmt: skip

    async def topic(
        self,
        name: str,
        *,
        partitions: int = 3,
        rf: int = 3,
        config: Mapping[str, str] | None = None,
        exact: bool = False,
    ) -> str:
        """Create a topic and return its name, which gets a unique suffix unless `exact` is set."""
        if not exact:
            name = f"{name}-{uuid.uuid4().hex[:8]}"
            self.unique_topics.append(name)
        await self.create_topic(name, partitions=partitions, rf=rf, config=config)
        return name

    async def delete_topic(self, name: str, *, within: str = WITHIN) -> None:
        await self._do("topics_delete", name=name, within_ms=parse_ms(within))

    async def configure(self, scope: str, settings: Mapping[str, str]) -> ConfigChange:
        """Write settings and wait until every live broker has applied them. Warn about those that brokers reject."""
        change = await self.config.set(scope, settings)
        change.warn_if_rejected()
        return change

    # --- clients and measurements

    def watch(
        self, expect: Mapping[str, str] | None = None, *, id_field: str | None = None, group: str | None = None
    ) -> Watch:
        """Judge what all clients do inside the block. The verdict is available after the block.

        `expect={"invoices": "orders"}`: each record of `orders` that was read must have a copy in `invoices`.
        `id_field` is the JSON field that they share and `group` the service's group; by default both are inferred.
        """
        self.watches.append(Watch(self, expect, id_field=id_field, group=group))
        return self.watches[-1]

    async def load(self, rate: str = "200/s", *, topic: str | None = None) -> None:
        """Have the prober write so much from now on; returns at its first acknowledgement. `"0"` ends it.

        It writes to a topic of its own, unless `topic` names another one.
        """
        await self._do("load", rate_per_s=parse_load(rate), topic=topic)

    async def check(self) -> Checked:
        """Read everything back, and compare what the brokers did and stored. AssertionError if anything is not right.

        Needs a load, and a cluster in its steady state: only then every acknowledged record can be read.
        """
        found = await self._ask("check")
        view, events = await self.refresh(), await self.events(since=0)
        problems = await trio.to_thread.run_sync(problems_of, found, view.status, events)
        assert not problems, shown(problems)
        return Checked(found["acked"], found["lost"], found["duplicates"], found["unavailable_ms"], found)

    async def last_check(self, since_ns: int, *, within_ms: float) -> Event:
        """The event `records_checked` about everything since then, once no write waits and all records were read back,
        or after `within_ms`. ClusterError without a load."""
        found: Event = await self._ask("check", since_ns=since_ns, within_ms=within_ms)
        return found

    async def mark(self, label: str) -> None:
        """Add an event `mark` with this label to the event log."""
        self._since = await self.now()
        await self.emit({"event": "mark", "label": label})

    async def emit(self, event: Event) -> None:
        """Add an event to the event log."""
        await self._ask("emit", event=dict(event))

    def metric(self, name: str, value: float) -> None:
        """Record a value of a metric that the scenario has declared."""
        self._record(name, value, "")

    # --- requests to the supervisor

    async def _do(self, verb: str, **args: Any) -> Any:
        """Change something, and read the state afterwards. Later waits look at the events since then."""
        self._since = await self.now()
        found = await self._ask(verb, **args)
        await self.refresh()
        return found

    async def _inject(self, verb: str, **args: Any) -> tuple[Fault, ...]:
        self._since = await self.now()
        found = await self._ask(verb, **args)
        return tuple(Fault.of(raw, self._since) for raw in found["faults"])

    async def _choose(self, target: int | str) -> int | str:
        if target != "random":
            return target
        await self.refresh()
        assert self.live, "no live broker to choose from: await cluster.steady() first"
        return self.random.choice(sorted(self.live))


def _check_names_one(verb: str, target: int | str) -> None:
    """ClusterError (usage) when `target` may name several processes: the result is one fault."""
    parts = targets.parse(target)
    if len(parts) > 1 or parts[0].kind == "all" or len(parts[0].ids) > 1:
        do = f'kill_together("{target}")' if verb == "kill" else f"{verb} them one by one"
        raise ClusterError(Code.USAGE, f"{verb}({target!r}): this method takes a target that names one process", "", do)


class Config:
    """`cluster.config`: live settings."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    async def get(self, scope: str = "cluster") -> dict[str, str]:
        """The settings that are set for `cluster`, `broker:3` or `topic:orders`."""
        found = await self._cluster._ask("config_get", scope=scope)
        return dict(found.get("config") or {})

    async def in_force(self, scope: str, name: str) -> str:
        """The value of a setting, whether it is set or not."""
        (setting,) = (await self._cluster._ask("config_get", scope=scope, key=name))["settings"]
        return str(setting["value"])

    async def set(self, scope: str, settings: Mapping[str, str], *, within: str = WITHIN) -> ConfigChange:
        """Write settings and wait until every live broker has applied them, or told why it rejects them."""
        cluster = self._cluster
        found = await cluster._do(
            "config_set", scope=scope, settings=dict(settings), check=False, within_ms=parse_ms(within)
        )
        applied = {int(one["broker"]): float(one["delay_ms"]) for one in found.get("applied", ())}
        for delay_ms in applied.values():
            cluster._record("config_delay_ms", delay_ms, "")
        return ConfigChange(scope, applied, tuple(found.get("rejected", ())))
