"""The handlers of the control socket for an external Kafka cluster.

A request that only a brokerdemo cluster supports is rejected with an error that names the feature.
"""

import os
from typing import Any

import trio

from brokerdemo.broker.settings.assignments import shown_changes
from brokerdemo.cluster import event_log, targets
from brokerdemo.cluster.control_socket.server import Handler, Request
from brokerdemo.cluster.control_socket.verbs import VERBS
from brokerdemo.cluster.external import guards
from brokerdemo.cluster.external.brokers import for_all
from brokerdemo.cluster.external.commands import only_here
from brokerdemo.cluster.external.external_cluster import ExternalCluster, not_a_broker, unfit
from brokerdemo.cluster.external.requirements import NEED_OF_METHOD, ONLY_HERE
from brokerdemo.cluster.prober.producer import CHECK_WITHIN_MS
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
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.event_types import RecordsChecked
from brokerdemo.common.events import JSON
from brokerdemo.common.internal_topics import INTERNAL_TOPICS, PROBER_TOPIC
from brokerdemo.common.plurals import some
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from brokerdemo.observe.broker_stops import StopAction
from brokerdemo.observe.model.entities import BrokerState


async def down(cluster: ExternalCluster, request: Request) -> JSON:
    began = trio.current_time()
    with trio.CancelScope(shield=True):
        await cluster.leave()
    return {**cluster.record(), "ms": (trio.current_time() - began) * 1000}


async def drill_lock(cluster: ExternalCluster, request: Request) -> JSON:
    if request.flag("held"):
        await cluster.lock.acquire(joins=False)
        cluster.brokers.aborted = None  # each test is a drill of its own
    else:
        await cluster.lock.release()
    return await ping(cluster, request)


async def ping(cluster: ExternalCluster, request: Request) -> JSON:
    aborted = cluster.brokers.aborted
    return {"pid": os.getpid(), "external": True, "aborted": None if aborted is None else aborted.to_json()}


# --- status


async def status(cluster: ExternalCluster, request: Request) -> ExternalStatus:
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


# --- faults


async def _prepare_fault(cluster: ExternalCluster, request: Request) -> None:
    """Bring the state up to date, and count the topics that the targets name among the run's."""
    await cluster.brokers.hold_lock()  # first, because another drill would change who has which role
    # A scenario may hit its own topics while a replica is catching up, but nobody else's.
    await cluster.brokers.await_replicas(ignored_topics=cluster.metadata.followed)
    for part in targets.parse(request.targets()):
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


async def _find_live(cluster: ExternalCluster, request: Request) -> list[int]:
    """Resolve the targets of a fault. If the holder of a role has just died, wait for its successor."""
    await _prepare_fault(cluster, request)
    await cluster.resources.read_min_isr()
    timeout = Timeout((cluster.brokers.longest_session_s + targets.ELECTION_S) * 1000)
    return await retry(cluster.log, lambda: _find(cluster, request, successors=True), targets.VacantRoleError, timeout)


async def _find(cluster: ExternalCluster, request: Request, *, successors: bool = False) -> list[int]:
    wanted = request.targets()
    state = cluster.metadata.state
    coordinators = {name: await cluster.admin.coordinator(name) for name in targets.coordinated(wanted)}
    for name in (name for name, broker in coordinators.items() if broker is None):
        await cluster.check_coordinators_visible(name)
    # The target `leader` is the broker that leads most of the run's partitions.
    partitions = cluster.metadata.run_partitions()
    if any(part.topic for part in targets.parse(wanted)) or all(key.topic == PROBER_TOPIC for key in partitions):
        partitions = state.partitions
    view = targets.Candidates(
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
    return [target for target in targets.find(wanted, view, cluster.rng) if isinstance(target, int)]


async def kill(cluster: ExternalCluster, request: Request) -> FaultsReply:
    signal = request.text("signal", "KILL")
    if (command := _COMMAND_OF_SIGNAL.get(signal)) is None:
        raise only_here(f"the signal {signal}")
    if damage := request.text("damage", ""):
        raise only_here(f"kill --{damage}")
    cluster.options.need(command, "restart")
    return await _inject(cluster, command, request)


async def pause(cluster: ExternalCluster, request: Request) -> FaultsReply:
    cluster.options.need("pause", "resume")
    return await _inject(cluster, "pause", request)


async def _inject(cluster: ExternalCluster, command: StopAction, request: Request) -> FaultsReply:
    brokers = await _find_live(cluster, request)
    faults = await cluster.brokers.inject(command, brokers, has_prober=cluster.load.is_running)
    if for_ms := request.whole("for_ms"):
        for broker in brokers:
            cluster.nursery.start_soon(cluster.brokers.resume_after, broker, for_ms / 1000)
    if request.flag("wait"):
        await cluster.observer.until(lambda: all(f.settled for f in faults), "new leaders", request.ms("within_ms"))
        await cluster.checks.check_now()
    return {"faults": [cluster.log.model.report(fault) for fault in faults]}


async def resume(cluster: ExternalCluster, request: Request) -> ResumeReply:
    brokers = [broker for broker in await _find(cluster, request) if broker in cluster.brokers.paused]
    await for_all(brokers, cluster.brokers.restore)
    return {"resumed": list(brokers)}


async def restart(cluster: ExternalCluster, request: Request) -> RestartReply:
    if request.flag("clean"):
        raise only_here("an empty disk")
    if request.flag("new_port"):
        raise only_here("a broker that returns at a new port")
    down_for_ms = request.ms("down_for_ms", 0)
    cluster.options.need("restart", *(["stop"] if down_for_ms else []))
    earlier_stops = len(cluster.brokers.stops.rows())
    await _prepare_fault(cluster, request)
    await cluster.resources.read_min_isr()
    brokers = await _find(cluster, request)
    # A user who asks for a particular broker has decided to start it, even if a colleague has stopped it.
    is_asked_for = not request.flag("is_cleanup") and all(p.kind != "all" for p in targets.parse(request.targets()))
    if is_asked_for and not cluster.options.shared:
        await cluster.brokers.adopt(brokers)
    done: list[RestartedBroker | RestartedServer] = []
    if request.flag("rolling") and cluster.brokers.running.issuperset(brokers):
        await cluster.brokers.check_each(brokers)  # so that a foreseeable refusal does not come halfway
    for together in [[broker] for broker in brokers] if request.flag("rolling") else [brokers]:
        done += await cluster.brokers.restart(together, request.ms("within_ms"), down_for_ms)
    return {"restarted": done, "stops": [*cluster.brokers.stops.rows()[earlier_stops:]]}


async def heal(cluster: ExternalCluster, request: Request) -> HealReply:
    """Heal nothing: an external cluster has no network or disk faults, and `resume` ends pauses."""
    cluster.brokers.forget_returned()
    return {"healed": []}


# --- the prober


async def load(cluster: ExternalCluster, request: Request) -> JSON:
    rate_per_s, topic = request.whole("rate_per_s", 0, most=LOAD_PER_S_MAX), request.text("topic", PROBER_TOPIC)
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


async def check(cluster: ExternalCluster, request: Request) -> RecordsChecked:
    return await cluster.load.check(request.whole("since_ns"), request.ms("within_ms", CHECK_WITHIN_MS))


# --- topics and settings


async def create_topic(cluster: ExternalCluster, request: Request) -> JSON:
    name, partitions, rf = request.text("name"), request.whole("partitions", 6), request.whole("rf", 3)
    began = trio.current_time()
    if not await cluster.resources.ensure_topic(name, partitions, rf, request.mapping("configs")):
        raise ClusterError(Code.CONFLICT, f"topic {name} exists already", "", "choose another name")
    return {"topic": name, "ms": (trio.current_time() - began) * 1000}


async def delete_topic(cluster: ExternalCluster, request: Request) -> JSON:
    name = request.text("name")
    await cluster.resources.delete_topic(name)
    return {"deleted": name}


async def config_get(cluster: ExternalCluster, request: Request) -> JSON:
    scope = request.text("scope", "cluster")
    if key := request.text("key", ""):
        value = (await cluster.resources.in_force(scope)).get(key)
        return {"scope": scope, "settings": [{"name": key, "value": value}]}
    own = await cluster.resources.own_settings(scope)
    return {"scope": scope, "config": {name: value for name, value in own.items() if value is not None}}


async def config_set(cluster: ExternalCluster, request: Request) -> JSON:
    scope, settings = request.text("scope"), request.mapping("settings", required=True)
    reply = {"scope": scope, "znode": scope, "settings": shown_changes(settings), "applied": [], "rejected": []}
    if only_ours := await cluster.resources.apply_settings(scope, settings):
        reply["warning"] = warning = f"this cluster has no such setting: {some(only_ours)} (not applied)"
        cluster.warnings.add(warning)
    is_confined = cluster.options.shared and scope == "cluster" and settings.keys() - only_ours
    if is_confined and (others := cluster.resources.borrowed_topics()):
        cluster.warnings.add(f"the cluster is shared, so the run's settings do not apply to {some(others)}")
    return reply


async def _handle(cluster: ExternalCluster, request: Request) -> Any:
    if request.verb not in _SUPPORTED:
        raise only_here(ONLY_HERE.get(NEED_OF_METHOD.get(request.verb, ""), f"the request {request.verb}"))
    try:
        return await _SUPPORTED[request.verb](cluster, request)
    except KafkaError as error:
        is_missing = error.code is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        what = f"the request {request.verb} has failed in the cluster"
        code = Code.NOT_FOUND if is_missing else Code.UNHEALTHY if error.retriable else Code.SCENARIO_BROKEN
        raise ClusterError(code, what, str(error)) from None


_COMMAND_OF_SIGNAL: dict[str, StopAction] = {"KILL": "kill", "TERM": "stop"}
_SUPPORTED: dict[str, Handler[Any]] = {
    "ping": ping,
    "drill_lock": drill_lock,
    "status": status,
    "kill": kill,
    "pause": pause,
    "resume": resume,
    "restart": restart,
    "heal": heal,
    "load": load,
    "check": check,
    "topics_create": create_topic,
    "topics_delete": delete_topic,
    "config_get": config_get,
    "config_set": config_set,
    "down": down,
    "events": event_log.events,
    "timeline": event_log.timeline,
    "incident": event_log.incident,
    "await": event_log.await_event,
    "emit": event_log.emit,
}
HANDLERS: dict[str, Handler[Any]] = dict.fromkeys(VERBS, _handle)
"""The handler for each request of the control socket. Unsupported requests are rejected."""
