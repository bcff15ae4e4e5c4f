"""Implements the control requests that scenarios and tests need on an external Kafka cluster.

Requests that only a brokerdemo cluster supports are rejected with an error that names the feature.

The cluster must be healthy at the start, and `leave` restores that state.
"""

import getpass
import os
import random
import socket
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import datetime
from pathlib import Path
from typing import Any

import trio

from brokerdemo.client.admin import AdminClient
from brokerdemo.client.connection import ON_THROTTLE
from brokerdemo.client.undo import Settings
from brokerdemo.cluster import event_log, targets
from brokerdemo.cluster.control_socket.server import Handler, Request
from brokerdemo.cluster.control_socket.verbs import VERBS
from brokerdemo.cluster.event_log import EventLog
from brokerdemo.cluster.partition_checks import PartitionChecks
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
from brokerdemo.cluster.up_options import LOAD_PER_S_MAX
from brokerdemo.cluster.waiting import Timeout, retry
from brokerdemo.errors import ClusterError, Code
from brokerdemo.external import guards, journal, notices
from brokerdemo.external.brokers import BrokerControl, for_all
from brokerdemo.external.cleanup import Cleanup
from brokerdemo.external.commands import COMMANDS, ExternalOptions, only_here
from brokerdemo.external.drill_lock import DrillLock
from brokerdemo.external.drill_report import THROTTLED, DrillReport, FinalState, Setup
from brokerdemo.external.journal import Evidence, JournalFile, Record
from brokerdemo.external.load import Load
from brokerdemo.external.machine_lock import MachineLock
from brokerdemo.external.observer import Observer, StickyConnections
from brokerdemo.external.requirements import ONLY_HERE
from brokerdemo.external.resources import RunResources
from brokerdemo.internal_topics import INTERNAL_TOPICS, OFFSETS_TOPIC, PROBER_TOPIC
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from brokerdemo.observe.broker_stops import StopAction
from brokerdemo.observe.event_types import BaseEvent, RecordsChecked
from brokerdemo.observe.events import JSON, some
from brokerdemo.observe.fault_kinds import processes_are, processes_name
from brokerdemo.observe.model.cluster_model import Update
from brokerdemo.observe.model.entities import BrokerState
from brokerdemo.observe.model.settings import MIN_ISR
from brokerdemo.prober.producer import CHECK_WITHIN_MS


@dataclass(frozen=True, slots=True, kw_only=True)
class Owner:
    """The process that has started a run, and the run's files."""

    name: str
    """Tells the run from all others, even from one with the same pid in another container."""
    pid: int
    journal: JournalFile
    lock_directory: Path


class ExternalCluster:
    """The request handlers for an external cluster.

    Call `arrive` before the first request and `leave` after the last.
    """

    def __init__(
        self,
        options: ExternalOptions,
        rng: random.Random,
        log: EventLog,
        nursery: trio.Nursery,
        owner: Owner | None = None,
    ) -> None:
        """Without an `owner`, as for a dry run, nothing is written to this machine's disk."""
        self.log = log
        self._observer = Observer(options, log, nursery)
        self._metadata = self._observer.metadata
        self.admin = AdminClient(StickyConnections(options, self._metadata, nursery))
        self._warnings = notices.Warnings()
        self._owner = owner
        holder = f"{operator()} ({owner.name if owner else 'dry run'}, since {datetime.now():%H:%M:%S})"
        machine_lock = None if owner is None else MachineLock(owner.lock_directory, holder, owner.pid)
        self.lock = DrillLock(options, self._metadata, nursery, holder, machine_lock)
        self._brokers = BrokerControl(
            options, self._observer, self.admin, log, nursery, self._warnings, self.lock, self._write_journal
        )
        self.resources = RunResources(options, self.admin, self._observer, log, self._write_journal)
        self.inspector = self._brokers.inspector
        self._load = Load(log, options.login, nursery)
        self._checks = PartitionChecks(log, self._observer, self._load)
        self._options = options
        self._rng = rng
        self._nursery = nursery
        self._cleanup = Cleanup(options, self._observer, self.admin, self._brokers, self.resources)
        self.setup = Setup(
            cluster_id=None,
            bootstrap=options.bootstrap,
            began=_now(),
            operator=operator(),
            kafka_version=None,
            session_timeout_ms=None,
            lock=self.lock.reach,
            left_by_earlier_runs=[],
            commands={name: options.command(name) for name in COMMANDS if options.command(name)},
            shared=options.shared,
            unseen=[],
        )
        self._limits: list[str] = []
        self._leaving = trio.Lock()
        self._problems: list[str] | None = None
        self._ended: str | None = None
        self._throttled_ms: int | None = None
        self._after: FinalState | None = None
        self._other_leaders: dict[str, int] = {}
        log.listeners += [self._load.listen, self._announce_recoveries, self._checks.listen]

    # --- setup and cleanup

    async def arrive(
        self,
        brokers: int,
        away: int,
        controller: bool = False,
        owns_new_topics: bool = False,
        locks_per_test: bool = False,
    ) -> None:
        """Take the lock, and start to observe the cluster.

        Raise ClusterError if the cluster is unhealthy, or does not meet the run's `Needs`.
        """
        await self._observer.begin(self._options.bootstrap)
        if locks_per_test and not self._options.shared:
            self.lock.never_join("without --brokers-shared, a test may expect only its own groups")
        await self.lock.acquire(joins=not locks_per_test)
        self.setup["began"] = _now()
        ON_THROTTLE.set(self._note_throttle)
        try:
            reading = await self.inspect()
            if self._owner is not None:
                await self.read_earlier_journals(self._owner.journal.path.parent, removes=True)
            self.check_fit(brokers, away, controller)
        except ClusterError as error:
            await self.lock.release()
            why = "\n  ".join(filter(None, [error.why, *self.setup["left_by_earlier_runs"]]))
            raise ClusterError(error.code, error.what, why, error.do) from None
        if locks_per_test:
            await self.lock.release()
        for sentence in (*self.setup["left_by_earlier_runs"], *self._limits):
            self._warnings.add(sentence)
        partitions = reading.partitions.items()
        self._cleanup.leaders = {key: partition.leader for key, partition in partitions}
        self._other_leaders = {str(key): p.leader for key, p in partitions if p.leader != p.replicas[0]}
        self._metadata.follows_new_topics = owns_new_topics
        await self._nursery.start(self._brokers.run)
        self._nursery.start_soon(self._observer.run)
        self._nursery.start_soon(self._checks.run)

    def _note_throttle(self, throttle_ms: int) -> None:
        self._throttled_ms = max(throttle_ms, self._throttled_ms or 0)
        self._warnings.add(THROTTLED)

    async def inspect(self) -> guards.Reading:
        """Read the cluster for the first time, and complete `setup`. Raise ClusterError if it cannot be read."""
        await self._observer.begin(self._options.bootstrap)  # again, if the run has waited for the lock
        await self._observer.read_all_topics()
        inspector, unseen = self.inspector, self.setup["unseen"]
        inspector.earlier_topics = set(self._metadata.topic_ids)
        self.setup["cluster_id"] = self._metadata.cluster_id
        try:
            reading = await inspector.read()
            self.setup["kafka_version"] = await inspector.read_release()
            self._limits = await inspector.limits(reading.serving)
            # In KRaft mode, only the controller's session timeout counts, and only a broker describes its settings.
            controller = None if self._metadata.state.controller is None else self._metadata.state.controller.broker
            broker = controller if controller in reading.serving else min(reading.serving or self._metadata.live)
            assert broker is not None
            settings = await self.resources.read_broker_settings(broker)
        except KafkaError as error:
            raise _unfit("the cluster cannot be inspected", str(error)) from None
        unseen += self._limits
        if topics := sorted(inspector.earlier_topics - reading.min_isr.keys()):
            unseen.append(f"{MIN_ISR} is unknown for {some(topics)} (the client lacks DescribeConfigs on them)")
        name = "broker.session.timeout.ms" if self._observer.is_kraft else "zookeeper.session.timeout.ms"
        timeout_ms = self._brokers.session_timeout_ms = int(
            settings.get(name) or settings.get("session.timeout.ms") or 0
        )
        if not settings:
            unseen.append("the session timeout is unknown (the client lacks DescribeConfigs on the cluster)")
        elif self._observer.is_kraft and broker != controller:
            unseen.append(
                f"the session timeout is unknown: the brokers have {timeout_ms} ms, but the controller's counts"
            )
        elif timeout_ms:
            self.setup["session_timeout_ms"] = self._brokers.confirmed_timeout_ms = timeout_ms
        if ibp := settings.get("inter.broker.protocol.version"):
            self.setup["kafka_version"] = self.setup["kafka_version"] or f"inter.broker.protocol.version {ibp}"
        return replace(reading, hidden=inspector.hidden)

    def check_fit(self, brokers: int, away: int, controller: bool) -> None:
        """Raise ClusterError if the cluster is unhealthy, or does not meet the run's `Needs`."""
        live, partitions = self._metadata.live, self._metadata.state.partitions
        listed = f"its metadata lists {processes_name(sorted(live))}"
        if down := sorted({broker for partition in partitions.values() for broker in partition.replicas} - live):
            listed = f"{processes_are(down)} down"
        if len(live) < brokers:
            raise _unfit(f"this needs {brokers} brokers, and the cluster has {len(live)}", listed)
        if short := [str(key) for key, p in partitions.items() if set(p.replicas) - set(p.isr)]:
            raise _unfit(f"the cluster is not healthy: {some(short, 3)} are under-replicated", listed)
        guards.check_planned_stops(self._observer.voters, live, away, is_hidden=self._observer.is_quorum_hidden)
        if controller:
            self._check_controller_is_broker()

    def _check_controller_is_broker(self) -> None:
        controller = self._metadata.state.controller
        if controller is None and self._observer.is_quorum_hidden:
            raise _unfit("this stops the controller, which is unknown", "the client lacks Describe on the cluster")
        if controller is not None and controller.broker not in self._metadata.addresses:
            raise _not_a_broker(controller.broker)

    async def leave(self) -> list[str]:
        """Restore the cluster, once. For each step that has failed, return a message with the command to repeat it."""
        async with self._leaving:
            if self._problems is None:
                self._load.stop()
                if not self.lock.is_held:
                    await self.lock.acquire(joins=False)
                problems = await self._cleanup.run()
                if (reading := self._cleanup.reading) is not None:
                    record = self.record()  # only its file is limited to the leaders that are not the preferred ones
                    record["other_leaders"] = {str(key): leader for key, leader in self._cleanup.leaders.items()}
                    self._after = journal.final_state(record, reading, self._cleanup.undone)
                self._problems, self._ended = problems, _now()
                self._write_journal(sync=False)
                await self.lock.release()
            return self._problems

    async def down(self, request: Request) -> JSON:
        began = trio.current_time()
        with trio.CancelScope(shield=True):
            await self.leave()
        return {**self.record(), "ms": (trio.current_time() - began) * 1000}

    async def drill_lock(self, request: Request) -> JSON:
        await (self.lock.acquire(joins=False) if request.flag("held") else self.lock.release())
        return await self.ping(request)

    # --- the journal

    def record(self) -> Record:
        """Return what the run has done, and what it has yet to undo."""
        drill: DrillReport = {
            **self.setup,
            "lock": self.lock.reach,
            "ended": self._ended,
            "stops": self._brokers.stops.rows(),
            "run_topics": sorted(self.resources.measured),
            "outage_resolution_ms": self._observer.all_topics_every_s * 1000,
            "throttled_ms": self._throttled_ms,
            "after": self._after,
        }
        return Record(
            drill=drill,
            addresses=self._metadata.named_addresses(),
            client_config=self._options.client_config and os.path.abspath(self._options.client_config),
            brokers=self._brokers.not_back(),
            topics=self.resources.topics_to_delete(),
            settings=self.resources.journal.settings,
            other_leaders=self._other_leaders,
            problems=self._problems,
        )

    def _write_journal(self, *, sync: bool) -> None:
        try:
            if self._owner is not None:
                self._owner.journal.write(self.record(), sync=sync)
        except OSError as error:  # the output still has the commands, and the cleanup must not fail
            self._warnings.add(f"the journal cannot be written, so only the output says what to undo: {error.strerror}")

    async def read_evidence(self, record: Record) -> Evidence:
        """Read what a journal lists. Raise ClusterError or KafkaError if the cluster cannot be read."""
        if not self._metadata.live:
            await self._observer.begin(self._options.bootstrap)
        reading, settings = await self.inspector.read(), dict[str, Settings]()
        for scope, earlier in record["settings"].items():
            try:
                settings[scope] = await self.admin.own_settings(scope)
            except KafkaError as error:
                if error.code is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:  # its settings were deleted with it
                    settings[scope] = {key: value for key, value in earlier.items() if value is not None}
        topic_ids = {name: journal.id_text(topic_id) for name, topic_id in self._metadata.topic_ids.items()}
        return Evidence(reading=reading, topic_ids=topic_ids, settings=settings)

    async def read_earlier_journals(self, directory: Path, *, removes: bool) -> list[str]:
        """Return what ended runs have left on this cluster. With `removes`, delete the journals that leave nothing."""
        sentences = self.setup["left_by_earlier_runs"]
        for file, record in journal.of_ended_runs(
            directory, self._metadata.cluster_id, self._metadata.named_addresses()
        ):
            left, evidence = [], None
            if not journal.is_settled(record):
                with suppress(ClusterError, KafkaError):
                    evidence = await self.read_evidence(record)
                left = list(journal.leftovers(record, evidence))
            who = f"the drill of {record['drill']['operator']} at {record['drill']['began']}"
            sentences += [f"{who} has not cleaned up: {leftover.sentence()}" for leftover in left]
            if removes and not left:
                file.remove()
        return sentences

    async def ping(self, request: Request) -> JSON:
        return {"pid": os.getpid(), "external": True}

    # --- status

    async def status(self, request: Request) -> ExternalStatus:
        state, metadata = self._metadata.state, self._metadata
        rows: list[BrokerSummary] = []
        for broker, (host, port) in sorted(metadata.addresses.items()):
            is_live = broker in self._brokers.running
            how: BrokerState = "paused" if broker in self._brokers.paused else "live" if is_live else "dead"
            # A killed broker has no pid. The pids of other brokers are unknown, so report 0.
            rows.append({"id": broker, "state": how, "host": host, "port": port, "pid": None if how == "dead" else 0})
        controller = state.controller
        unreplicated = {key.topic for key, partition in state.partitions.items() if len(partition.replicas) == 1}
        return {
            "controller": None if controller is None else controller.to_json(),
            "external": True,
            "brokers": rows,
            "topics": state.topics_json(),
            "internal_topics": state.topics_json(internal=True),
            "session_timeout_ms": self._brokers.session_timeout_ms or None,
            "run_topics": sorted(metadata.followed & metadata.topic_ids.keys()),
            "unreplicated_topics": sorted(unreplicated - metadata.followed),
            "warnings": self._warnings.worst_first(),
            "harm": self._warnings.worst_first(guards.Harm.REJECTS_WRITES),
        }

    # --- faults

    async def _prepare_fault(self, request: Request) -> None:
        """Bring the state up to date, and count the topics that the targets name among the run's."""
        await self._brokers.hold_lock()  # first, because another drill would change who has which role
        # A scenario may hit its own topics while a replica is catching up, but nobody else's.
        await self._brokers.await_replicas(ignored_topics=self._metadata.followed)
        for part in targets.parse(request.targets()):
            if part.excluded:
                continue
            if part.kind.startswith("coordination"):
                raise only_here(ONLY_HERE["coordination"])
            if part.kind == "controller":
                self._check_controller_is_broker()
            if separate := self._observer.voters.intersection(part.ids) - self._metadata.addresses.keys():
                raise _not_a_broker(min(separate))
            named = INTERNAL_TOPICS if part.kind == "coordinator" else [part.topic]
            existing = self._metadata.topic_ids.keys() & named
            if self._options.shared:  # somebody else may have created one since the start
                self.inspector.earlier_topics |= existing - self._metadata.followed
            await self.resources.follow(existing)

    async def _find_live(self, request: Request) -> list[int]:
        """Resolve the targets of a fault. If the holder of a role has just died, wait for its successor."""
        await self._prepare_fault(request)
        await self.resources.read_min_isr()
        timeout = Timeout((self._brokers.longest_session_s + targets.ELECTION_S) * 1000)
        return await retry(self.log, lambda: self._find(request, successors=True), targets.VacantRoleError, timeout)

    async def _find(self, request: Request, *, successors: bool = False) -> list[int]:
        wanted = request.targets()
        state = self._metadata.state
        coordinators = {name: await self.admin.coordinator(name) for name in targets.coordinated(wanted)}
        for name in (name for name, broker in coordinators.items() if broker is None):
            await self.check_coordinators_visible(name)
        # The target `leader` is the broker that leads most of the run's partitions.
        partitions = self._metadata.run_partitions()
        if any(part.topic for part in targets.parse(wanted)) or all(key.topic == PROBER_TOPIC for key in partitions):
            partitions = state.partitions
        view = targets.Candidates(
            brokers=tuple(sorted(self._metadata.addresses)),
            live=frozenset(self._metadata.live - self._metadata.away),
            dead=frozenset(self._metadata.away if successors else ()),
            stopped=frozenset(self._metadata.away - self._brokers.paused),
            controller=None if state.controller is None else state.controller.broker,
            leaders={key: p.leader for key, p in partitions.items()},
            followers={key: tuple(b for b in p.isr if b != p.leader) for key, p in partitions.items()},
            coordination=(),
            racks=self._metadata.racks,
            coordinators={name: broker for name, broker in coordinators.items() if broker is not None},
        )
        return [target for target in targets.find(wanted, view, self._rng) if isinstance(target, int)]

    async def check_coordinators_visible(self, name: str) -> None:
        """Raise ClusterError if the client cannot find out whether the cluster has any group."""
        if await self.admin.is_forbidden(OFFSETS_TOPIC):
            why = f"the client lacks Describe on {OFFSETS_TOPIC}"
            raise ClusterError(Code.NOT_FOUND, f"the coordinator of {name} cannot be found", why, "grant that ACL")

    async def kill(self, request: Request) -> FaultsReply:
        signal = request.text("signal", "KILL")
        if (command := _COMMAND_OF_SIGNAL.get(signal)) is None:
            raise only_here(f"the signal {signal}")
        if damage := request.text("damage", ""):
            raise only_here(f"kill --{damage}")
        self._options.need(command, "restart")
        return await self._inject(command, request)

    async def pause(self, request: Request) -> FaultsReply:
        self._options.need("pause", "resume")
        return await self._inject("pause", request)

    async def _inject(self, command: StopAction, request: Request) -> FaultsReply:
        brokers = await self._find_live(request)
        faults = await self._brokers.inject(command, brokers, has_prober=self._load.is_running)
        if for_ms := request.whole("for_ms"):
            for broker in brokers:
                self._nursery.start_soon(self._brokers.resume_after, broker, for_ms / 1000)
        if request.flag("wait"):
            await self._observer.until(lambda: all(f.settled for f in faults), "new leaders", request.ms("within_ms"))
            await self._checks.check_now()
        return {"faults": [self.log.model.report(fault) for fault in faults]}

    def _announce_recoveries(self, _event: BaseEvent, update: Update) -> None:
        for fault in update.recovered:
            self.log.emit(fault.recovered_event(checking=self._load.is_running))

    async def resume(self, request: Request) -> ResumeReply:
        brokers = [broker for broker in await self._find(request) if broker in self._brokers.paused]
        await for_all(brokers, self._brokers.restore)
        return {"resumed": list(brokers)}

    async def restart(self, request: Request) -> RestartReply:
        if request.flag("clean"):
            raise only_here("an empty disk")
        if request.flag("new_port"):
            raise only_here("a broker that returns at a new port")
        down_for_ms = request.ms("down_for_ms", 0)
        self._options.need("restart", *(["stop"] if down_for_ms else []))
        earlier_stops = len(self._brokers.stops.rows())
        await self._prepare_fault(request)
        await self.resources.read_min_isr()
        brokers = await self._find(request)
        # A user who asks for a particular broker has decided to start it, even if a colleague has stopped it.
        is_asked_for = not request.flag("is_cleanup") and all(p.kind != "all" for p in targets.parse(request.targets()))
        if is_asked_for and not self._options.shared:
            await self._brokers.adopt(brokers)
        done: list[RestartedBroker | RestartedServer] = []
        if request.flag("rolling") and self._brokers.running.issuperset(brokers):
            await self._brokers.check_each(brokers)  # so that a foreseeable refusal does not come halfway
        for together in [[broker] for broker in brokers] if request.flag("rolling") else [brokers]:
            done += await self._brokers.restart(together, request.ms("within_ms"), down_for_ms)
        return {"restarted": done, "stops": [*self._brokers.stops.rows()[earlier_stops:]]}

    async def heal(self, request: Request) -> HealReply:
        """Heal nothing: an external cluster has no network or disk faults, and `resume` ends pauses."""
        self._brokers.forget_returned()
        return {"healed": []}

    # --- the prober

    async def load(self, request: Request) -> JSON:
        rate_per_s, topic = request.whole("rate_per_s", 0, most=LOAD_PER_S_MAX), request.text("topic", PROBER_TOPIC)
        if rate_per_s and topic != PROBER_TOPIC and topic not in self.resources.created_topics():
            raise _unfit(f"the load would write to {topic}, a topic that this run has not created")
        self._load.stop()
        if rate_per_s:
            if topic == PROBER_TOPIC:
                brokers = len(self._metadata.live)
                # By default, Apache Kafka acknowledges a record that only one replica has.
                config = {"min.insync.replicas": str(min(2, brokers))}
                await self.resources.ensure_topic(topic, brokers, min(3, brokers), config)
            partitions = sum(key.topic == topic for key in self._metadata.run_partitions())
            await self._load.start(topic, partitions, rate_per_s, list(self._metadata.addresses.values()))
        return {"topic": topic, "rate_per_s": rate_per_s}

    async def check(self, request: Request) -> RecordsChecked:
        return await self._load.check(request.whole("since_ns"), request.ms("within_ms", CHECK_WITHIN_MS))

    # --- topics and settings

    async def create_topic(self, request: Request) -> JSON:
        name, partitions, rf = request.text("name"), request.whole("partitions", 6), request.whole("rf", 3)
        began = trio.current_time()
        if not await self.resources.ensure_topic(name, partitions, rf, request.mapping("configs")):
            raise ClusterError(Code.CONFLICT, f"topic {name} exists already", "", "choose another name")
        return {"topic": name, "ms": (trio.current_time() - began) * 1000}

    async def delete_topic(self, request: Request) -> JSON:
        name = request.text("name")
        await self.resources.delete_topic(name)
        return {"deleted": name}

    async def config_get(self, request: Request) -> JSON:
        scope = request.text("scope", "cluster")
        if key := request.text("key", ""):
            value = (await self.resources.in_force(scope)).get(key)
            return {"scope": scope, "settings": [{"name": key, "value": value}]}
        own = await self.admin.own_settings(scope)
        return {"scope": scope, "config": {name: value for name, value in own.items() if value is not None}}

    async def config_set(self, request: Request) -> JSON:
        scope, settings = request.text("scope"), request.mapping("settings", required=True)
        reply = {"scope": scope, "znode": scope, "settings": settings, "applied": [], "rejected": []}
        if only_ours := await self.resources.apply_settings(scope, settings):
            reply["warning"] = warning = f"this cluster has no such setting: {some(only_ours)} (not applied)"
            self._warnings.add(warning)
        return reply


def operator() -> str:
    """Return the user and the machine that run this process."""
    try:
        user = getpass.getuser()
    except (KeyError, OSError):  # in a container, the uid may have no name
        user = f"uid-{os.getuid()}"
    return f"{user}@{socket.gethostname()}"


def _now() -> str:
    return datetime.now().astimezone().isoformat(timespec="seconds")


def _not_a_broker(controller: int) -> ClusterError:
    what = f"this stops the controller, and node {controller} is a controller that is not a broker"
    return _unfit(what, "the commands for an external cluster control only its brokers")


def _unfit(what: str, why: str = "") -> ClusterError:
    return ClusterError(Code.SCENARIO_BROKEN, what, why, "")


async def _handle(cluster: ExternalCluster, request: Request) -> Any:
    if request.verb not in _SUPPORTED:
        raise only_here(ONLY_HERE.get(_NEED_OF_VERB.get(request.verb, ""), f"the request {request.verb}"))
    try:
        return await _SUPPORTED[request.verb](cluster, request)
    except KafkaError as error:
        is_missing = error.code is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        what = f"the request {request.verb} has failed in the cluster"
        code = Code.NOT_FOUND if is_missing else Code.UNHEALTHY if error.retriable else Code.SCENARIO_BROKEN
        raise ClusterError(code, what, str(error)) from None


_COMMAND_OF_SIGNAL: dict[str, StopAction] = {"KILL": "kill", "TERM": "stop"}
_NEED_OF_VERB = {"cut": "network", "slow": "network", "disk": "disk", "on": "requests"}
_SUPPORTED: dict[str, Handler[Any]] = {
    "ping": ExternalCluster.ping,
    "drill_lock": ExternalCluster.drill_lock,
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
HANDLERS: dict[str, Handler[Any]] = dict.fromkeys(VERBS, _handle)
"""The handler for each request of the control socket. Unsupported requests are rejected."""
