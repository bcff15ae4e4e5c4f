"""The requests `load`, `check`, `acks` and `readers`, which control and query the prober.

The prober's own topic has one partition per broker, and leadership is returned to each broker whenever possible.
Otherwise a restarted broker would lead none of the prober's partitions, and its next fault could not be measured.
"""

import math
import time
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import trio

import coordination
from brokerdemo.broker import znodes
from brokerdemo.cluster.context import ClusterContext
from brokerdemo.cluster.control_socket.verbs import Ms
from brokerdemo.cluster.operations import topics
from brokerdemo.cluster.operations.base import Operations
from brokerdemo.cluster.prober.producer import CHECK_WITHIN_MS
from brokerdemo.cluster.prober.readers import ReadersReply
from brokerdemo.cluster.processes.prober import TOPIC
from brokerdemo.cluster.replies import AcksReply, LoadReply
from brokerdemo.cluster.waiting import Timeout
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.event_types import BrokerRegistered, FirstAck, IsrChanged, RecordsChecked, is_a
from brokerdemo.observe.model.entities import Partition

LAST_CHECK_WITHIN_MS = 1_000
SEGMENT_BYTES = 2**20  # Kafka 4 allows no smaller segments
RECORD_BYTES = 120  # at most, with the header of its batch
KEPT_S = 120
"""How long the prober's topic keeps a record at least, so that readers which have stalled still find it."""


async def change(context: ClusterContext, rate_per_s: int, topic: str = TOPIC) -> None:
    """Restart the prober with this write rate, or stop it if the rate is 0."""
    async with context.prober.changing:
        if context.prober.alive:
            # Run a last check: the prober's record of its acknowledged writes is lost when it stops.
            with suppress(ClusterError):  # the prober has just exited
                await context.prober.check(within_ms=LAST_CHECK_WITHIN_MS)
        if not rate_per_s:
            await context.prober.stop()
            return
        partitions = await (_ensure_topic(context, rate_per_s) if topic == TOPIC else _partitions_of(context, topic))
        if context.prober.child is None:
            context.nursery.start_soon(_spread_leaders, context)
        await context.prober.start(topic, partitions, rate_per_s, context.nursery)
        context.prober.serve_brokers(len({*context.brokers.by_id, *context.remote_brokers.seen}))
        context.write_cluster_json()


async def _ensure_topic(context: ClusterContext, rate_per_s: int) -> int:
    brokers = len(context.brokers.by_id)
    kept_bytes = max(SEGMENT_BYTES, int(rate_per_s * KEPT_S * RECORD_BYTES / brokers))
    config = {"segment.bytes": str(SEGMENT_BYTES), "retention.bytes": str(kept_bytes)}
    try:
        grows_to = 0 if context.embedded else 3  # the brokers of other hosts may join later
        await topics.create(context, TOPIC, brokers, min(3, brokers), config, grows_to)
    except ClusterError as error:
        if error.code != Code.CONFLICT:
            raise
        # The topic exists already: from kept data, an earlier load, or another host's prober.
        return await _partitions_of(context, TOPIC)
    await topics.wait_led(context, TOPIC, brokers, Timeout(math.inf))
    return brokers


async def _spread_leaders(context: ClusterContext) -> None:
    """Keep every broker the leader of one partition of the prober's topic, as brokers join or get back in sync."""
    log, changed = context.log, trio.Event()

    def note(event: BrokerRegistered | IsrChanged) -> None:
        if event["event"] == "broker_registered" or event["topic"] == TOPIC:
            changed.set()

    log.on(BrokerRegistered | IsrChanged, note)
    while True:
        changed = trio.Event()
        context.prober.serve_brokers(len(context.brokers.by_id))
        # Ask the model: a read of all znodes would come in the middle of each failover.
        partitions = context.model.state.partitions.items()
        led_by_others = frozenset(key for key, partition in partitions if key.topic == TOPIC and _may_return(partition))
        if led_by_others:
            # No election is possible while the coordination service is down, or if an ACL forbids the request.
            with suppress(ClusterError, coordination.CoordinationError):
                async with context.coordination.client("the election of the prober's leaders") as zk:
                    request = znodes.ElectionRequest(led_by_others).encode()
                    try:
                        await zk.create(znodes.PREFERRED_REPLICA_ELECTION, request)
                    except coordination.NodeExistsError:
                        await log.wait_change()  # wait for the controller to finish the previous request
                        continue
        await changed.wait()


def _may_return(partition: Partition) -> bool:
    """Return True if the preferred leader is in sync, and another broker leads."""
    if not partition.is_assigned:
        return False  # the order of its replicas is not known yet
    preferred = partition.replicas[0]
    return preferred in partition.isr and partition.leader != preferred


async def _partitions_of(context: ClusterContext, topic: str) -> int:
    state = await context.coordination.read()
    if topic not in state.topics:
        raise topics.no_topic(topic, state.topics)
    return state.partition_counts()[topic]


class LoadRequests(Operations):
    """Controls and queries the prober."""

    async def load(self, *, rate_per_s: int = 0, topic: str | None = None) -> LoadReply:
        context = self.context
        topic = TOPIC if topic is None else topic
        since = context.log.last_seq
        await change(context, rate_per_s, topic)
        if rate_per_s:
            async for record in context.log.follow(since):
                if is_a(record.event, FirstAck):
                    break
            # A first write connects and creates files. A fault that follows at once should not be charged with that.
            await context.prober.probe()
        return {"topic": topic, "rate_per_s": rate_per_s}

    async def check(self, *, since_ns: int | None = None, within_ms: Ms = None) -> RecordsChecked:
        return await self.context.prober.check(since_ns, CHECK_WITHIN_MS if within_ms is None else within_ms)

    async def readers(self, *, action: str, arguments: Mapping[str, Any]) -> ReadersReply:
        return await self.context.prober.readers(action, arguments)

    async def acks(self, *, since_ns: int | None = None) -> AcksReply:
        since_ns = time.monotonic_ns() if since_ns is None else since_ns
        return {"since_ns": since_ns, "partitions": await self.context.prober.acks(since_ns)}
