"""Implements the control requests that scenarios and tests need on an external Kafka cluster.

Faults are injected with the user's shell commands, and the prober runs in the same event loop. Times count from just
before a command is run, so they include the command's start-up. Requests that only a brokerdemo cluster supports are
rejected with an error that names the feature.

The cluster must be healthy at the start. `leave` restores that state: it resumes and restarts brokers, deletes the
topics that were created, restores settings, and re-elects the former leaders.
"""

import random
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any

import trio

from brokerdemo.client.connection import ConnectionEnded, Connections
from brokerdemo.cluster import event_log, targets
from brokerdemo.cluster.control_socket.server import Handler, Request
from brokerdemo.cluster.control_socket.verbs import VERBS
from brokerdemo.cluster.event_log import EventLog
from brokerdemo.cluster.replies import (
    BrokerSummary,
    ExternalStatus,
    FaultsReply,
    HealReply,
    RestartedBroker,
    RestartedServer,
    RestartReply,
    ResumeReply,
)
from brokerdemo.cluster.waiting import Timeout, retry
from brokerdemo.errors import ClusterError, Code
from brokerdemo.external.administration import Administration
from brokerdemo.external.commands import ExternalOptions, only_here
from brokerdemo.external.observer import Observer
from brokerdemo.internal_topics import PROBER_TOPIC
from brokerdemo.kafka.errors import KafkaError
from brokerdemo.observe.event_types import Event, FaultInjected, RecordsChecked
from brokerdemo.observe.events import JSON, partition_name, some
from brokerdemo.observe.model.cluster_model import Update, roles_of
from brokerdemo.observe.model.entities import BrokerState
from brokerdemo.observe.model.fault import healed_event
from brokerdemo.prober.main import Prober, ProberOptions
from brokerdemo.prober.producer import CHECK_WITHIN_MS
from brokerdemo.topic_partition import TopicPartition


class ExternalCluster:
    """The request handlers for an external cluster.

    Call `arrive` before the first request and `leave` after the last.
    """

    def __init__(self, options: ExternalOptions, rng: random.Random, log: EventLog, nursery: trio.Nursery) -> None:
        self.log = log
        connections = Connections(options.addresses, "brokerdemo", nursery, options.login)
        self.observer = Observer(connections, log, nursery)
        self._metadata = self.observer.metadata
        self._admin = Administration(connections)
        self._options = options
        self._rng = rng
        self._nursery = nursery
        self._session_timeout_ms = 0
        """The cluster's broker session timeout: how long the controller waits for a heartbeat."""
        self._paused: dict[int, FaultInjected] = {}
        """The `fault_injected` event of each paused broker."""
        self._prober: Prober | None = None
        self._load = trio.CancelScope()
        self._leaders: dict[TopicPartition, int] = {}
        """The leader of each partition at the start of the run."""
        self._created: set[str] = set()
        self._settings: dict[str, dict[str, str]] = {}
        """The original settings of each scope that was changed during the run."""
        self._leaving = trio.Lock()
        log.listeners.append(self._follow_recoveries)

    # --- setup and cleanup

    async def arrive(self, brokers: int, away: int) -> None:
        """Connect, and raise ClusterError if the cluster is unfit for the run.

        It must have at least `brokers` brokers and no under-replicated partition, and its controller quorum must
        survive the loss of `away` brokers at once.
        """
        await self.observer.begin(self._options.bootstrap)
        state = self._metadata.state
        if len(self._metadata.live) < brokers:
            raise _unfit(f"this needs {brokers} brokers, and the cluster has {len(self._metadata.live)}")
        if short := [partition_name(*key) for key, p in state.partitions.items() if set(p.replicas) - set(p.isr)]:
            raise _unfit(f"the cluster is not healthy: {some(short, 3)} are under-replicated")
        self._check_quorum(away)
        self._leaders = {key: p.leader for key, p in state.partitions.items()}
        settings = await self._admin.settings(f"broker:{min(self._metadata.live)}", by_hand=False)
        timeout = "broker.session.timeout.ms" if self.observer.voters else "zookeeper.session.timeout.ms"
        self._session_timeout_ms = int(settings.get(timeout) or 0)

    def _check_quorum(self, away: int) -> None:
        """Raise ClusterError if losing `away` brokers at once could leave the KRaft controllers without a majority."""
        voters = self.observer.voters
        left, needed = len(voters) - min(away, len(voters & self._metadata.addresses.keys())), len(voters) // 2 + 1
        if voters and left < needed:
            raise _unfit(
                f"this stops {away} brokers at once, which could leave {left} of {len(voters)} controllers",
                f"their quorum needs {needed}",
            )

    async def leave(self) -> list[str]:
        """Restore the cluster to its state before the run, and return a message for each step that failed."""
        async with self._leaving:
            return await self._leave()

    async def _leave(self) -> list[str]:
        self._stop_load()
        problems: list[str] = []

        async def attempt(what: str, work: Callable[[], Any]) -> None:
            try:
                await work()
            except (ClusterError, KafkaError, ConnectionEnded) as error:
                problems.append(f"{what}: {error}".replace("\n", "; "))

        for broker in sorted(self._paused):
            await attempt(f"broker {broker} is paused", partial(self._resume_one, broker))
        async with trio.open_nursery() as nursery:
            for broker in sorted(self._metadata.addresses.keys() - self._metadata.live | self._metadata.away):
                nursery.start_soon(attempt, f"broker {broker} is dead", partial(self._restart_one, broker))
        for scope, settings in self._settings.items():
            if scope.partition(":")[2] in self._created:
                continue  # these settings are deleted with their topic
            await attempt(f"the settings of {scope}", partial(self._admin.restore_settings, scope, settings))
        await attempt("the topics of the run", partial(self._admin.delete_topics, self._created))
        await attempt("leaders", self._restore_leaders)
        return problems

    async def _restore_leaders(self) -> None:
        """Elect the preferred leader in new partitions, and in partitions that it led before the run."""
        partitions = self._metadata.state.partitions

        def is_due(key: TopicPartition) -> bool:
            preferred = partitions[key].replicas[0]
            led_before = self._leaders.get(key, preferred) == preferred
            return led_before and partitions[key].leader != preferred

        if due := [key for key in partitions if is_due(key)]:
            await self._admin.elect(due)
            what = f"the leaders of {some((partition_name(*key) for key in due), 3)}"
            await self.observer.until(lambda: not any(is_due(key) for key in due if key in partitions), what)

    async def down(self, request: Request) -> JSON:
        with trio.CancelScope(shield=True):
            problems = await self.leave()
        return {"problems": problems}

    # --- status

    async def status(self, request: Request) -> ExternalStatus:
        state, metadata = self._metadata.state, self._metadata
        rows: list[BrokerSummary] = []
        for broker, (host, port) in sorted(metadata.addresses.items()):
            is_live = broker in metadata.live - metadata.away
            how: BrokerState = "paused" if broker in self._paused else "live" if is_live else "dead"
            # A killed broker has no pid. The pids of other brokers are unknown, so report 0.
            rows.append({"id": broker, "state": how, "host": host, "port": port, "pid": None if how == "dead" else 0})
        controller = state.controller
        return {
            "controller": None if controller is None else controller.to_json(),
            "external": True,
            "brokers": rows,
            "topics": state.topics_json(),
            "internal_topics": state.topics_json(internal=True),
        }

    # --- faults

    async def _find_live(self, request: Request) -> list[int]:
        """Resolve the targets of a fault. If the holder of a role has just died, wait for its successor."""
        timeout = Timeout(self._session_timeout_ms + targets.ELECTION_S * 1000)
        return await retry(self.log, lambda: self._find(request, successors=True), targets.VacantRoleError, timeout)

    async def _find(self, request: Request, *, successors: bool = False) -> list[int]:
        wanted = request.targets()
        state = self._metadata.state
        coordinators = {name: await self._admin.coordinator(name) for name in targets.coordinated(wanted)}
        view = targets.Candidates(
            brokers=tuple(sorted(self._metadata.addresses)),
            live=frozenset(self._metadata.live - self._metadata.away),
            dead=frozenset(self._metadata.away if successors else ()),
            stopped=frozenset(self._metadata.away - self._paused.keys()),
            controller=None if state.controller is None else state.controller.broker,
            leaders={key: p.leader for key, p in state.partitions.items()},
            followers={key: tuple(b for b in p.isr if b != p.leader) for key, p in state.partitions.items()},
            coordination=(),
            coordinators={name: broker for name, broker in coordinators.items() if broker is not None},
        )
        return [target for target in targets.find(wanted, view, self._rng) if isinstance(target, int)]

    async def kill(self, request: Request) -> FaultsReply:
        if (signal := request.text("signal", "KILL")) != "KILL":
            raise only_here(f"the signal {signal}")
        if damage := request.text("damage", ""):
            raise only_here(f"kill --{damage}")
        self._options.need("kill", "restart")
        return await self._inject("kill", await self._find_live(request))

    async def pause(self, request: Request) -> FaultsReply:
        self._options.need("pause", "resume")
        brokers = await self._find_live(request)
        reply = await self._inject("pause", brokers)
        if for_ms := request.whole("for_ms"):
            self._nursery.start_soon(self._resume_after, brokers, for_ms / 1000)
        return reply

    async def _inject(self, kind: str, brokers: list[int]) -> FaultsReply:
        """Record a fault for each broker, and run the user's `kill` or `pause` command for all of them concurrently."""
        if gone := sorted(self._metadata.away & set(brokers)):
            raise ClusterError(Code.CONFLICT, f"broker {gone[0]} is already killed or paused", "", f"restart {gone[0]}")
        self._check_quorum(len((self._metadata.away | set(brokers)) & self.observer.voters))
        reports, ids = [], self.log.model.new_fault_ids(len(brokers))
        for broker, fault_id in zip(brokers, ids, strict=True):
            injected: FaultInjected = {
                "event": "fault_injected",
                "fault": fault_id,
                "kind": kind,
                "signal": "KILL" if kind == "kill" else "STOP",
                "session_timeout_ms": self._session_timeout_ms,
                "target": broker,
            }
            roles = roles_of(broker, brokers, self.log.model.state, has_prober=self._prober is not None)
            injected = {**injected, **roles}
            if len(ids) > 1:
                injected["injected_with"] = ids
            self.log.emit(injected)
            fault = self.log.model.fault(fault_id)
            reports.append(self.log.model.report(fault))
            if kind == "pause":
                self._paused[broker] = fault.injected
            if self._prober is not None:
                self._prober.ask({"do": "watch", "fault": fault.id, "since_ns": fault.t0_ns})
        self._metadata.away |= set(brokers)
        await _for_all(brokers, lambda broker: self._options.run(kind, broker))
        return {"faults": reports}

    def _follow_recoveries(self, _event: Event, update: Update) -> None:
        """Request the prober's checks and emit the events that are due."""
        if self._prober is not None:
            for fault in update.to_check:
                self._read_back(self._prober, fault.t0_ns, fault=fault.id)
        for fault in update.recovered:
            self.log.emit(fault.recovered_event(checking=self._prober is not None))

    async def _resume_after(self, brokers: list[int], seconds: float) -> None:
        await trio.sleep(seconds)  # the duration that the user asked for
        for broker in self._paused.keys() & set(brokers):
            with suppress(ClusterError):  # `leave` retries and reports a failure
                await self._resume_one(broker)

    async def resume(self, request: Request) -> ResumeReply:
        brokers = await self._find(request)
        await _for_all(brokers, self._resume_one)
        return {"resumed": list(brokers)}

    async def _resume_one(self, broker: int) -> None:
        await self._options.run("resume", broker)
        self._metadata.away.discard(broker)
        if (paused := self._paused.pop(broker, None)) is not None:
            self.log.emit(healed_event(paused))
        await self.observer.until(lambda: broker in self._metadata.live, f"broker {broker} to be back")

    async def restart(self, request: Request) -> RestartReply:
        if request.flag("clean"):
            raise only_here("an empty disk")
        brokers = await self._find(request)
        done: list[RestartedBroker | RestartedServer] = []

        async def one(broker: int) -> None:
            done.append(await self._restart_one(broker))

        if request.flag("rolling"):
            for broker in brokers:
                await one(broker)
        else:
            await _for_all(brokers, one)
        return {"restarted": done}

    async def _restart_one(self, broker: int) -> RestartedBroker:
        began = trio.current_time()
        await self._options.run("restart", broker)
        # The metadata may still list the broker from before its restart, so wait until it responds itself.
        await self.observer.answers(broker)
        self._metadata.away.discard(broker)
        self._paused.pop(broker, None)
        await self.observer.until(lambda: broker in self._metadata.live, f"broker {broker} to be back")
        registered_ms = round((trio.current_time() - began) * 1000, 1)
        await self.observer.until(
            lambda: not self._metadata.state.out_of_sync(broker), f"the replicas of broker {broker} to be in sync"
        )
        in_sync_ms = round((trio.current_time() - began) * 1000, 1)
        return {"broker": broker, "registered_ms": registered_ms, "in_sync_ms": in_sync_ms}

    async def heal(self, request: Request) -> HealReply:
        """Heal nothing: an external cluster has no network or disk faults, and `resume` ends pauses."""
        return {"healed": []}

    # --- the prober

    async def load(self, request: Request) -> JSON:
        self._stop_load()
        rate_per_s = request.whole("rate_per_s", 0)
        if rate_per_s:
            brokers = len(self._metadata.live)
            # By default, Apache Kafka acknowledges a record that only one replica has.
            config = {"min.insync.replicas": str(min(2, brokers))}
            await self._ensure_topic(PROBER_TOPIC, brokers, min(3, brokers), config)
            since = self.log.last_seq
            await self._nursery.start(self._probe, brokers, rate_per_s)
            async for record in self.log.follow(since):
                if record.event["event"] == "first_ack":
                    break
        return {"topic": PROBER_TOPIC, "rate_per_s": rate_per_s}

    def _stop_load(self) -> None:
        self._load.cancel()
        self._prober = None

    async def _probe(self, partitions: int, rate_per_s: int, *, task_status: trio.TaskStatus[None]) -> None:
        """Run a prober that writes to its own topic until `_stop_load` is called."""
        addresses = list(self._metadata.addresses.values())
        options = ProberOptions(
            topic=PROBER_TOPIC, partitions=partitions, brokers=addresses, rate_per_s=rate_per_s, channel_fd=-1
        )
        with trio.CancelScope() as self._load:
            async with trio.open_nursery() as nursery:
                self._prober = Prober(options, nursery, self.log.append, self._options.login)
                task_status.started()
                await self._prober.run()

    async def check(self, request: Request) -> RecordsChecked:
        """Make the prober read its records back, and return its `records_checked` event."""
        since_ns, within_ms = request.whole("since_ns"), request.ms("within_ms", CHECK_WITHIN_MS)
        if self._prober is None:
            raise ClusterError(Code.CONFLICT, "the prober is not running", "the load is 0", "@scenario(load='200/s')")
        since = self.log.last_seq
        self._read_back(self._prober, since_ns, within_ms)
        async for record in self.log.follow(since):
            if record.event["event"] == "records_checked" and "fault" not in record.event:
                return record.event
        raise AssertionError("the event log has no end")

    def _read_back(
        self, prober: Prober, since_ns: int | None, within_ms: float = CHECK_WITHIN_MS, **fields: Any
    ) -> None:
        prober.ask({"do": "check", "since_ns": since_ns, "within_ms": within_ms, "about": fields})

    # --- topics and settings

    async def create_topic(self, request: Request) -> JSON:
        name, partitions, rf = request.text("name"), request.whole("partitions", 6), request.whole("rf", 3)
        if not await self._ensure_topic(name, partitions, rf, request.mapping("configs")):
            raise ClusterError(Code.CONFLICT, f"topic {name} exists already", "", "choose another name")
        return {"topic": name}

    async def _ensure_topic(self, name: str, partitions: int, rf: int, config: dict[str, str]) -> bool:
        """Create a topic unless it exists, and wait until every partition has a leader. Return True if it is new."""
        made = await self._admin.create_topic(name, partitions, rf, config)
        if made:  # never delete a topic that existed before the run
            self._created.add(name)

        def is_led() -> bool:
            its = [p for (topic, _number), p in self._metadata.state.partitions.items() if topic == name]
            return len(its) >= (partitions if made else 1) and all(p.leader >= 0 for p in its)

        await self.observer.until(is_led, f"the leaders of topic {name}")
        return made

    async def delete_topic(self, request: Request) -> JSON:
        name = request.text("name")
        if name not in self._created:
            raise only_here(f"the deletion of {name}, a topic that existed before the run")
        await self._admin.delete_topics([name])
        self._created.discard(name)
        return {"deleted": name}

    async def config_get(self, request: Request) -> JSON:
        scope = request.text("scope", "cluster")
        if key := request.text("key", ""):
            value = (await self._admin.settings(scope, by_hand=False)).get(key)
            return {"scope": scope, "settings": [{"name": key, "value": value}]}
        return {"scope": scope, "config": await self._admin.settings(scope)}

    async def config_set(self, request: Request) -> JSON:
        scope, settings = request.text("scope"), request.mapping("settings", required=True)
        if scope not in self._settings:
            self._settings[scope] = await self._admin.settings(scope)
        await self._admin.change_settings(scope, settings)
        return {"scope": scope, "settings": settings, "applied": [], "rejected": []}


async def _for_all(brokers: Iterable[int], do: Callable[[int], Any]) -> None:
    """Run `do` concurrently for each broker. When all have finished, raise the first ClusterError, if any."""
    errors: list[ClusterError] = []

    async def one(broker: int) -> None:
        try:
            await do(broker)
        except ClusterError as error:
            errors.append(error)

    async with trio.open_nursery() as nursery:
        for broker in brokers:
            nursery.start_soon(one, broker)
    if errors:
        raise errors[0]


def _unfit(what: str, why: str = "") -> ClusterError:
    return ClusterError(Code.SCENARIO_BROKEN, what, why, "")


async def _reject(cluster: ExternalCluster, request: Request) -> Any:
    raise only_here(f"the request {request.verb}")


HANDLERS: dict[str, Handler[Any]] = dict.fromkeys(VERBS, _reject) | {
    "status": ExternalCluster.status,
    "kill": ExternalCluster.kill,
    "pause": ExternalCluster.pause,
    "resume": ExternalCluster.resume,
    "restart": ExternalCluster.restart,
    "heal": ExternalCluster.heal,
    "load": ExternalCluster.load,
    "check": ExternalCluster.check,
    "topics_create": ExternalCluster.create_topic,
    "topics_delete": ExternalCluster.delete_topic,
    "config_get": ExternalCluster.config_get,
    "config_set": ExternalCluster.config_set,
    "down": ExternalCluster.down,
    "events": event_log.events,
    "timeline": event_log.timeline,
    "incident": event_log.incident,
    "await": event_log.await_event,
    "emit": event_log.emit,
}
"""The handler for each request of the control socket. Unsupported requests are rejected."""
