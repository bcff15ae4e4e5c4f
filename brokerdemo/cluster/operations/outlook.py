"""The requests of a client that waits: `agenda` says what will still happen by itself, and `obstacle` what will not."""

import time
from collections.abc import Sequence
from dataclasses import replace
from math import inf

from brokerdemo.broker.core.controller.agenda import agenda as agenda_of
from brokerdemo.broker.metadata.controller_context import ControllerContext, side_by_side
from brokerdemo.broker.settings.definitions import controller_settings
from brokerdemo.cluster import damaged_logs, obstacles
from brokerdemo.cluster.control_socket.verbs import Ms
from brokerdemo.cluster.operations.base import Operations
from brokerdemo.cluster.operations.conditions import NO_COORDINATION, SLOW_READ_S
from brokerdemo.cluster.operations.settings import of_cluster_and_topics
from brokerdemo.cluster.replies import AgendaReply, ObstacleReply
from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.topic_partition import TopicPartition


class OutlookRequests(Operations):
    """Tells a waiting client what to expect."""

    async def agenda(self, *, leaders_within_ms: float = 0) -> AgendaReply:
        try:
            async with self.context.coordination.client("agenda") as zk:
                await zk.sync()
                reader = ControllerContext(zk, rejected=lambda _error: None, known=lambda _topic: ())
                await side_by_side([reader.read_requests, reader.read_joined])
                settings = controller_settings(await of_cluster_and_topics(self.context, zk))
        except ClusterError:
            return {"work": [NO_COORDINATION]}
        # The topics come last, so that they show the effect of any request that the controller has already deleted.
        state, is_fresh = await self.context.coordination.read_or_last_known(SLOW_READ_S)
        if not is_fresh:
            return {"work": [NO_COORDINATION]}
        if settings.leader_return_delay_ms >= leaders_within_ms:
            settings = replace(settings, auto_leader_rebalance=False)
        view = replace(reader.view, brokers=state.view.brokers, topics=state.view.topics, settings=settings)
        return {"work": agenda_of(replace(view, draining=state.view.draining, balanced=state.view.balanced))}

    async def obstacle(self, *, to: str, within_ms: Ms = None, partitions: Sequence[str] = ()) -> ObstacleReply:
        context = self.context
        if to != "moves" and context.log.backlog.has_lines:
            return {"obstacle": None}  # a large failover is making progress, and a read of all znodes would delay it
        state, _is_fresh = await context.coordination.read_or_last_known()
        deadline_ns = time.monotonic_ns() + (inf if within_ms is None else within_ms) * NS_PER_MS
        match to:
            case "leaders":
                found = obstacles.of_elections(context)
            case "writes":
                found = obstacles.of_writes(context, deadline_ns)
            case "replicas":
                found = obstacles.of_replication(context, deadline_ns)
            case "moves":
                keys = [*map(TopicPartition.parse, partitions)]
                return {
                    "obstacle": obstacles.of_moves(context, keys),
                    "waits": damaged_logs.waits_of_moves(state, keys),
                }
            case other:
                raise ClusterError(
                    Code.USAGE, f"obstacle has no goal {other!r}", "use leaders, writes, replicas or moves"
                )
        return {"obstacle": found}
