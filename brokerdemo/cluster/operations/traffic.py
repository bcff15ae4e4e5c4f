"""The requests that need samples: `incident`, `stop_report` and `sample`. `traffic` controls the demo clients."""

import time

from brokerdemo.cluster import event_log, obstacles
from brokerdemo.cluster.context import ClusterContext
from brokerdemo.cluster.control_socket.server import Request
from brokerdemo.cluster.event_log import own_changes
from brokerdemo.cluster.operations.topics import no_topic
from brokerdemo.cluster.processes.demo_clients import ACKS, SIGNALS
from brokerdemo.cluster.replies import SampleReply, TrafficReply
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.internal_topics import OWN_TOPICS
from brokerdemo.kafka.client.demo_clients import TOPIC
from brokerdemo.observe.fault_report import IncidentReport, StopReport
from brokerdemo.observe.incident import incident_of


async def incident(context: ClusterContext, request: Request) -> IncidentReport:
    context.model.member(request.text("fault", "last"))  # take no sample for an unknown fault
    await context.sampler.before_report()
    return await event_log.incident(context, request)


async def stop_report(context: ClusterContext, request: Request) -> StopReport:
    stop = context.model.stop(request.text("stop", "last"))
    await context.coordination.read_or_last_known()  # this corrects the model
    await context.sampler.before_report()
    report = context.model.stop_report(stop, time.monotonic_ns())
    report["changes"] = own_changes(stop, incident_of(context.model, stop, verbose=request.flag("verbose")))
    report["repair"] = obstacles.repairs(
        context, [absence.broker for absence in stop.absences if absence.in_sync_ns is None]
    )
    return report


async def sample(context: ClusterContext, _request: Request) -> SampleReply:
    return {**await context.sampler.take(), "demo_clients": context.demo_clients.states()}


async def traffic(context: ClusterContext, request: Request) -> TrafficReply:
    clients, action, target = context.demo_clients, request.text("action"), request.text("target", "")
    if action in ("start", "add") and TOPIC not in (topics := {key.topic for key in context.model.state.partitions}):
        raise no_topic(TOPIC, sorted(topics - OWN_TOPICS))
    if action == "start" and target in ACKS:
        await clients.start(target)
    elif action == "add":
        await clients.add_consumer()
    elif action == "stop":
        await clients.stop()
    elif action in SIGNALS:
        clients.send(target, SIGNALS[action])
    else:
        why = f"use start with acks ({', '.join(ACKS)}), add, stop, or {', '.join(SIGNALS)} with a client id"
        raise ClusterError(Code.USAGE, f"traffic has no action {action!r} for {target!r}", why, "")
    return {"demo_clients": clients.states()}
