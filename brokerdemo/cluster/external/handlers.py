"""The requests of the control socket for an external Kafka cluster.

A request that only a brokerdemo cluster supports is rejected with an error that names the feature.
"""

import os
from collections.abc import Mapping
from typing import Any

import trio

from brokerdemo.cluster.control_socket.server import Request
from brokerdemo.cluster.control_socket.verbs import (
    AnySupervisor,
    Duration,
    Ms,
    Targets,
)
from brokerdemo.cluster.event_requests import EventRequests
from brokerdemo.cluster.external import guards
from brokerdemo.cluster.external.brokers import for_all
from brokerdemo.cluster.external.commands import only_here
from brokerdemo.cluster.external.external_cluster import ExternalCluster, not_a_broker, unfit
from brokerdemo.cluster.external.requirements import ONLY_HERE
from brokerdemo.cluster.kafka_admin import KafkaAdmin, ms_since
from brokerdemo.cluster.prober.producer import CHECK_WITHIN_MS
from brokerdemo.cluster.prober.readers import GROUP, ReadersReply
from brokerdemo.cluster.replies import (
    BrokerSummary,
    DownReply,
    ExternalStatus,
    FaultsReply,
    HealReply,
    LoadReply,
    PingReply,
    RestartedBroker,
    RestartedServer,
    RestartReply,
    ResumeReply,
    SettingValue,
)
from brokerdemo.cluster.scope import Scope
from brokerdemo.cluster.targets import ELECTION_S, Candidates, VacantRoleError, coordinated, find, parse
from brokerdemo.cluster.waiting import Timeout, retry
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.event_types import RecordsChecked
from brokerdemo.common.internal_topics import INTERNAL_TOPICS, PROBER_TOPIC
from brokerdemo.common.plurals import some
from brokerdemo.faults.kinds import KINDS, Pause
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from brokerdemo.observe.broker_stops import StopAction
from brokerdemo.observe.model.entities import BrokerState

_COMMAND_OF_SIGNAL: dict[str, StopAction] = {"KILL": "kill", "TERM": "stop"}


async def execute(name: str, cluster: ExternalCluster, request: Request) -> object:
    """Serve a request, or refuse it. Convert a KafkaError to a ClusterError."""
    call = request.call
    if not hasattr(AnySupervisor, call.declaration.__name__):
        kinds = [kind for kind in KINDS.values() if kind.key == call.arguments.get("kind") or kind.method == call.verb]
        raise only_here(ONLY_HERE.get(kinds[0].need if kinds else "", f"the request {call.verb}"))
    try:
        return await call.run_on(ExternalRequests(name, cluster, request))
    except KafkaError as error:
        is_missing = error.code is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        code = Code.NOT_FOUND if is_missing else Code.UNHEALTHY if error.retriable else Code.SCENARIO_BROKEN
        raise ClusterError(code, f"the request {call.verb} has failed in the cluster", str(error)) from None


class DrillAdmin(KafkaAdmin):
    """Makes each change through the run's guards and its journal."""

    def __init__(self, cluster: ExternalCluster) -> None:
        super().__init__(cluster.admin)
        self.cluster = cluster

    async def _create(self, name: str, partitions: int, rf: int, config: Mapping[str, str], within_ms: Ms) -> None:
        if not await self.cluster.resources.ensure_topic(name, partitions, rf, config):
            raise ClusterError(Code.CONFLICT, f"topic {name} exists already", "", "choose another name")

    async def _delete(self, name: str) -> None:
        await self.cluster.resources.delete_topic(name)

    async def _read(self, scope: Scope, key: str | None) -> tuple[dict[str, str], list[SettingValue]]:
        """Return the settings as the run has made them, and no row but that of `key`."""
        resources = self.cluster.resources
        own = {name: value for name, value in (await resources.own_settings(scope)).items() if value is not None}
        # For the cluster, Kafka lists only the settings that are set.
        inherited = resources.broker_settings if scope.kind == "cluster" else {}
        if not key or (value := {**inherited, **await resources.in_force(scope)}.get(key)) is None:
            return own, []
        source = scope if key in own else "inherited"
        return own, [{"name": key, "value": value, "default": "", "source": source, "does": ""}]

    async def _change(self, scope: Scope, changes: Mapping[str, str | None]) -> tuple[dict[int, float], str]:
        cluster, warnings = self.cluster, []
        if only_ours := await cluster.resources.apply_settings(scope, dict(changes)):
            warnings.append(f"this cluster has no such setting: {some(only_ours)} (not applied)")
        is_confined = cluster.options.shared and scope == "cluster" and changes.keys() - only_ours
        # An internal topic is among them only because an earlier fault has hit a coordinator.
        others = [topic for topic in cluster.resources.borrowed_topics() if topic not in INTERNAL_TOPICS]
        if is_confined and others:
            warnings.append(f"the cluster is shared, so the run's settings do not apply to {some(others)}")
        for warning in warnings:
            cluster.warnings.add(warning)
        return {}, "\n".join(warnings)


class ExternalRequests(DrillAdmin, EventRequests, AnySupervisor):
    """Serves one request for the supervisor that is called `name`."""

    def __init__(self, name: str, cluster: ExternalCluster, request: Request) -> None:
        super().__init__(cluster)
        self.name = name
        self.log = cluster.log
        self.request = request

    async def ping(self) -> PingReply:
        aborted = self.cluster.brokers.aborted
        return {"pid": os.getpid(), "external": True, "aborted": None if aborted is None else aborted.to_json()}

    async def drill_lock(self, *, held: bool) -> PingReply:
        if held:
            await self.cluster.lock.acquire(joins=False)
            self.cluster.brokers.aborted = None  # each test is a drill of its own
        else:
            await self.cluster.lock.release()
        return await self.ping()

    async def down(self, *, force: bool = False, keep_data: bool = False, within_ms: Ms = None) -> DownReply:
        began = trio.current_time()
        with trio.CancelScope(shield=True):
            problems = await self.cluster.leave()
        record = self.cluster.record()
        return {"cluster": self.name, "ms": ms_since(began), "killed": [], "problems": problems, "journal": record}

    async def status(self, *, brief: bool = False) -> ExternalStatus:  # type: ignore[override]
        """Return what Kafka's protocol reveals. Clients tell this reply from a `Status` by its field `external`."""
        cluster = self.cluster
        state, metadata = cluster.metadata.state, cluster.metadata
        rows: list[BrokerSummary] = []
        for broker, (host, port) in sorted(metadata.addresses.items()):
            is_live = broker in cluster.brokers.running
            how: BrokerState = "paused" if broker in cluster.brokers.paused else "live" if is_live else "dead"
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
            "session_timeout_ms": cluster.brokers.session_timeout_ms or None,
            "run_topics": sorted(metadata.followed & metadata.topic_ids.keys()),
            "unreplicated_topics": sorted(unreplicated - metadata.followed),
            "warnings": cluster.warnings.worst_first(),
            "harm": cluster.warnings.worst_first(guards.Harm.REJECTS_WRITES),
        }

    async def kill(
        self,
        *,
        targets: Targets,
        signal: str = "KILL",
        wait: bool = True,
        within_ms: Ms = None,
        damage: str | None = None,
        outage_ms: Duration = None,
    ) -> FaultsReply:
        if (command := _COMMAND_OF_SIGNAL.get(signal.upper().removeprefix("SIG"))) is None:
            raise only_here(f"the signal {signal}")
        if damage:
            raise only_here(f"kill --{damage}")
        self.cluster.options.need(command, "restart")
        return await self._inject(command, targets, None, within_ms, wait=wait)

    async def pause(
        self, *, targets: Targets, for_ms: Duration = None, wait: bool = False, within_ms: Ms = None
    ) -> FaultsReply:
        self.cluster.options.need(*Pause.commands)
        return await self._inject("pause", targets, for_ms, within_ms, wait=wait)

    async def _inject(
        self, command: StopAction, targets: Targets, for_ms: Duration, within_ms: Ms, *, wait: bool
    ) -> FaultsReply:
        cluster = self.cluster
        brokers = await _find_live(cluster, targets)
        faults = await cluster.brokers.inject(command, brokers, has_prober=cluster.load.is_running)
        if for_ms is not None:
            for broker in brokers:
                cluster.nursery.start_soon(cluster.brokers.resume_after, broker, for_ms / 1000)
        if wait:
            await cluster.observer.until(
                lambda: all(f.settled for f in faults), "new leaders", self.request.timeout(within_ms).ms
            )
            await cluster.checks.check_now()
        return {"faults": [cluster.log.model.report(fault) for fault in faults]}

    async def resume(self, *, targets: Targets, wait: bool = True, within_ms: Ms = None) -> ResumeReply:
        brokers = [broker for broker in await _find(self.cluster, targets) if broker in self.cluster.brokers.paused]
        await for_all(brokers, self.cluster.brokers.restore)
        return {"resumed": list(brokers)}

    async def restart(
        self,
        *,
        targets: Targets,
        rolling: bool = False,
        clean: bool = False,
        within_ms: Ms = None,
        down_for_ms: Duration = None,
        new_port: bool = False,
        undo_new_ports: int = 0,
        is_cleanup: bool = False,
    ) -> RestartReply:
        cluster = self.cluster
        if clean:
            raise only_here("an empty disk")
        if new_port:
            raise only_here("a broker that returns at a new port")
        cluster.options.need("restart", *(["stop"] if down_for_ms else []))
        earlier_stops = len(cluster.brokers.stops.rows())
        await _prepare_fault(cluster, targets)
        await cluster.resources.read_min_isr()
        brokers = await _find(cluster, targets)
        # A user who asks for a particular broker has decided to start it, even if a colleague has stopped it.
        is_asked_for = not is_cleanup and all(p.kind != "all" for p in parse(targets))
        if is_asked_for and not cluster.options.shared:
            await cluster.brokers.adopt(brokers)
        done: list[RestartedBroker | RestartedServer] = []
        if rolling and cluster.brokers.running.issuperset(brokers):
            await cluster.brokers.check_each(brokers)  # so that a foreseeable refusal does not come halfway
        for together in [[broker] for broker in brokers] if rolling else [brokers]:
            done += await cluster.brokers.restart(together, self.request.timeout(within_ms).ms, down_for_ms or 0)
        return {"restarted": done, "stops": [*cluster.brokers.stops.rows()[earlier_stops:]]}

    async def heal(self, *, faults: Targets | None = None, broker: int | None = None) -> HealReply:
        """Heal nothing: an external cluster has no network or disk faults, and `resume` ends pauses."""
        self.cluster.brokers.forget_returned()
        return {"healed": []}

    async def load(self, *, rate_per_s: int = 0, topic: str | None = None) -> LoadReply:
        cluster = self.cluster
        topic = PROBER_TOPIC if topic is None else topic
        if rate_per_s and topic != PROBER_TOPIC and topic not in cluster.resources.created_topics():
            raise unfit(f"the load would write to {topic}, a topic that this run has not created")
        cluster.load.stop()
        if rate_per_s:
            if topic == PROBER_TOPIC:
                brokers = len(cluster.metadata.live)
                # By default, Apache Kafka acknowledges a record that only one replica has.
                config = {"min.insync.replicas": str(min(2, brokers))}
                await cluster.resources.ensure_topic(topic, brokers, min(3, brokers), config)
            partitions = sum(key.topic == topic for key in cluster.metadata.run_partitions())
            await cluster.load.start(topic, partitions, rate_per_s, list(cluster.metadata.addresses.values()))
        return {"topic": topic, "rate_per_s": rate_per_s}

    async def check(self, *, since_ns: int | None = None, within_ms: Ms = None) -> RecordsChecked:
        return await self.cluster.load.check(since_ns, CHECK_WITHIN_MS if within_ms is None else within_ms)

    async def readers(self, *, action: str, arguments: Mapping[str, Any]) -> ReadersReply:
        if action == "create":
            await self.cluster.check_may_have_group()
            arguments = {**arguments, "group": self.cluster.resources.new_group(GROUP)}
        return await self.cluster.load.readers(action, arguments)


async def _prepare_fault(cluster: ExternalCluster, targets: Targets) -> None:
    """Bring the state up to date, and count the topics that the targets name among the run's."""
    await cluster.brokers.hold_lock()  # first, because another drill would change who has which role
    # A scenario may hit its own topics while a replica is catching up, but nobody else's.
    await cluster.brokers.await_replicas(ignored_topics=cluster.metadata.followed)
    for part in parse(targets):
        if part.excluded:
            continue
        if part.kind.startswith("coordination"):
            raise only_here(ONLY_HERE["coordination"])
        if part.kind == "controller":
            cluster.check_controller_is_broker()
        if separate := cluster.observer.voters.intersection(part.ids) - cluster.metadata.addresses.keys():
            raise not_a_broker(min(separate))
        named = INTERNAL_TOPICS if part.kind == "coordinator" else [part.topic]
        await cluster.resources.follow(cluster.metadata.topic_ids.keys() & named)


async def _find_live(cluster: ExternalCluster, targets: Targets) -> list[int]:
    """Resolve the targets of a fault. If the holder of a role has just died, wait for its successor."""
    await _prepare_fault(cluster, targets)
    await cluster.resources.read_min_isr()
    timeout = Timeout((cluster.brokers.longest_session_s + ELECTION_S) * 1000)
    return await retry(cluster.log, lambda: _find(cluster, targets, successors=True), VacantRoleError, timeout)


async def _find(cluster: ExternalCluster, targets: Targets, *, successors: bool = False) -> list[int]:
    state = cluster.metadata.state
    coordinators = {name: await cluster.admin.coordinator(name) for name in coordinated(targets)}
    for name in (name for name, broker in coordinators.items() if broker is None):
        await cluster.check_coordinators_visible(name)
    # The target `leader` is the broker that leads most of the run's partitions.
    partitions = cluster.metadata.run_partitions()
    if any(part.topic for part in parse(targets)) or all(key.topic == PROBER_TOPIC for key in partitions):
        partitions = state.partitions
    view = Candidates(
        brokers=tuple(sorted(cluster.metadata.addresses)),
        live=frozenset(cluster.metadata.live - cluster.metadata.away),
        dead=frozenset(cluster.metadata.away if successors else ()),
        stopped=frozenset(cluster.metadata.away - cluster.brokers.paused),
        controller=None if state.controller is None else state.controller.broker,
        leaders={key: p.leader for key, p in partitions.items()},
        followers={key: tuple(b for b in p.isr if b != p.leader) for key, p in partitions.items()},
        coordination=(),
        racks=cluster.metadata.racks,
        coordinators={name: broker for name, broker in coordinators.items() if broker is not None},
    )
    return [target for target in find(targets, view, cluster.rng) if isinstance(target, int)]
