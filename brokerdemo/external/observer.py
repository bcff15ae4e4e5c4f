"""Polls the metadata of an external Kafka cluster, and converts changes to events."""

import time
from collections.abc import Callable
from contextlib import suppress

import trio

from brokerdemo.client.connection import ConnectionEnded, Connections
from brokerdemo.cluster.cluster_state import ClusterState
from brokerdemo.cluster.event_log import EventLog, stamped
from brokerdemo.cluster.waiting import Timeout, wait_until
from brokerdemo.errors import ClusterError, Code
from brokerdemo.external.commands import PATIENCE_MS
from brokerdemo.kafka.api.metadata import (
    DESCRIBE_QUORUM,
    METADATA,
    METADATA_LOG,
    MetadataRequest,
    MetadataResponse,
    MetadataResponsePartition,
)
from brokerdemo.observe.event_types import Event
from brokerdemo.observe.model.entities import Leadership, Partition
from brokerdemo.topic_partition import TopicPartition

SOURCE = "metadata"
POLL_S = 0.02
ASK_QUORUM_S = 0.1
ANSWER_WITHIN_S = 0.5
FIRST_ANSWER_WITHIN_S = 15


class StateFromMetadata:
    """The state of an external cluster, derived from Metadata responses, and the addresses of all brokers seen so far.

    Brokers learn of a change at different times, so stale responses are ignored: a partition with an older leader epoch
    is skipped, and a broker that a fault has killed or paused does not count as live again until it is restarted or
    resumed.
    """

    def __init__(self) -> None:
        self.state = ClusterState()
        self.addresses: dict[int, tuple[str, int]] = {}
        self.live: set[int] = set()
        self.away: set[int] = set()
        """The brokers that a fault has killed or paused."""

    def apply(self, response: MetadataResponse, t_ns: int) -> list[Event]:
        """Update the state from a Metadata response for all topics, and return an event for each change."""
        events: list[Event] = []

        def emit(event: Event) -> None:
            events.append(stamped(event, t_ns, SOURCE))

        self.state.read_ns = t_ns
        self.addresses |= {broker.node_id: (broker.host, broker.port) for broker in response.brokers}
        present = {broker.node_id for broker in response.brokers}
        for topic in response.topics:
            for partition in topic.partitions:
                self._partition(topic.name or "", partition, emit)
        self.state.topics = sorted(topic.name or "" for topic in response.topics)
        for name, number in list(self.state.partitions):
            if name not in self.state.topics:
                del self.state.partitions[TopicPartition(name, number)]
                if number == 0:
                    emit({"event": "topic_deleted", "topic": name})
        for broker in sorted(self.live - present):
            self._lost(broker, emit)
        for broker in sorted(present - self.live - self.away):
            self.live.add(broker)
            host, port = self.addresses[broker]
            # Kafka's protocol does not reveal the broker epoch or the incarnation.
            emit(
                {
                    "event": "broker_registered",
                    "broker": broker,
                    "zxid": -1,
                    "incarnation": "",
                    "host": host,
                    "port": port,
                }
            )
        return events

    def controller_is(self, broker: int, epoch: int, t_ns: int) -> Event | None:
        """Record the current controller, and return a `controller_elected` event if it has changed.

        An `epoch` of -1 means unknown; the elections seen so far are then counted instead.
        """
        known = self.state.controller
        if broker < 0 or (known is not None and (known.broker == broker or 0 <= epoch < known.epoch)):
            return None
        if epoch < 0:
            epoch = 1 if known is None else known.epoch + 1
        self.state.controller = Leadership(broker, epoch)
        return stamped({"event": "controller_elected", "broker": broker, "controller_epoch": epoch}, t_ns, SOURCE)

    def _lost(self, broker: int, emit: Callable[[Event], None]) -> None:
        if broker in self.live:
            self.live.discard(broker)
            emit({"event": "broker_lost", "broker": broker, "by": "unknown"})

    def _partition(self, topic: str, reported: MetadataResponsePartition, emit: Callable[[Event], None]) -> None:
        key = TopicPartition(topic, reported.partition_index)
        before = self.state.partitions.get(key)
        if before is not None and reported.leader_epoch < before.leader_epoch:
            return
        now = Partition(
            tuple(reported.replica_nodes), reported.leader_id, reported.leader_epoch, tuple(reported.isr_nodes)
        )
        if now == before:
            return
        self.state.partitions[key] = now
        number = reported.partition_index
        if before is not None and before.leader != now.leader and before.leader in self.away:
            self._lost(before.leader, emit)
        if before is not None:
            emit(
                {"event": "assignment_written", "controller_epoch": -1, "partitions": [str(key)]}
            )  # clients cannot see the controller epoch
        if now.leader < 0:
            emit({"event": "partition_offline", "topic": topic, "partition": number, "isr": list(now.isr)})
        elif before is None or (before.leader, before.leader_epoch) != (now.leader, now.leader_epoch):
            emit(
                {
                    "event": "leader_started",
                    "topic": topic,
                    "partition": number,
                    "broker": now.leader,
                    "leader_epoch": now.leader_epoch,
                }
            )
        if before is None:
            for follower in sorted({*now.replicas} - {now.leader}):
                emit(
                    {
                        "event": "follower_started",
                        "topic": topic,
                        "partition": number,
                        "broker": follower,
                        "leader_epoch": now.leader_epoch,
                    }
                )
        if before is None or set(before.isr) != set(now.isr):
            emit(
                {
                    "event": "isr_changed",
                    "topic": topic,
                    "partition": number,
                    "isr": list(now.isr),
                    "leader_epoch": now.leader_epoch,
                }
            )


class Observer:
    """Polls an external cluster and appends its changes to the event log.

    `metadata` is the latest state. `voters` are the ids of the controllers, if the cluster runs in KRaft mode.
    """

    def __init__(self, connections: Connections, log: EventLog, nursery: trio.Nursery) -> None:
        self.metadata = StateFromMetadata()
        self.voters: frozenset[int] = frozenset()
        self._connections = connections
        self._to_controllers = connections
        self._log = log
        self._nursery = nursery

    async def begin(self, bootstrap: str) -> None:
        """Fetch the initial metadata and the controller. Raise ClusterError (NOT_FOUND) if no broker responds."""
        with trio.move_on_after(FIRST_ANSWER_WITHIN_S):
            while not self.metadata.live:
                await self._poll()
        if not self.metadata.live:
            what, why = f"no broker answers at {bootstrap}", await self._why_not()
            raise ClusterError(Code.NOT_FOUND, what, why, "--bootstrap HOST:PORT")
        self._to_controllers = self._connections.another(self._nursery)
        with trio.move_on_after(ANSWER_WITHIN_S * 4):
            await self._ask_quorum(min(self.metadata.live))

    async def _why_not(self) -> str:
        with trio.move_on_after(ANSWER_WITHIN_S * 4):
            try:
                await self._connections.to_any()
            except ConnectionEnded as ended:
                return str(ended)
        return "nothing answers there"

    async def run(self) -> None:
        """Poll the cluster until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._watch)
            for broker in self.metadata.addresses:
                nursery.start_soon(self._watch_controller, broker)

    async def _watch(self) -> None:
        while True:
            await self._poll()

    async def _poll(self) -> None:
        """Request the metadata once. A hung broker delays this only briefly, and is skipped until it responds."""
        await trio.sleep(POLL_S)
        done = trio.Event()
        self._nursery.start_soon(self._ask, done)
        with trio.move_on_after(ANSWER_WITHIN_S):
            await done.wait()

    async def _ask(self, done: trio.Event) -> None:
        try:
            response = await self._connections.metadata(None)
        except ConnectionEnded:
            return
        finally:
            done.set()
        for event in self.metadata.apply(response, time.monotonic_ns()):
            self._log.append(event)

    async def _watch_controller(self, broker: int) -> None:
        """Keep asking one broker for the current controller, on a separate connection.

        The broker forwards DescribeQuorum to the controller and serves nothing else on that connection meanwhile. If
        the controller hangs, this request blocks as long as any other client's would.
        """
        while True:
            await self._ask_quorum(broker)
            await trio.sleep(ASK_QUORUM_S)

    async def _ask_quorum(self, broker: int) -> None:
        """Ask a broker for the current controller: with DescribeQuorum in KRaft mode, and otherwise with Metadata."""
        try:
            connection = await self._to_controllers.to_broker(broker)
            if DESCRIBE_QUORUM.key in connection.versions:
                answer = await connection.request(DESCRIBE_QUORUM, METADATA_LOG)
                if answer.error_code or answer.topics[0].partitions[0].error_code:
                    return
                (quorum,) = answer.topics[0].partitions
                self.voters = frozenset(voter.replica_id for voter in quorum.current_voters)
                controller, epoch = quorum.leader_id, quorum.leader_epoch
            else:
                controller = (await connection.request(METADATA, MetadataRequest(topics=[]))).controller_id
                epoch = -1
        except ConnectionEnded:
            return
        if event := self.metadata.controller_is(controller, epoch, time.monotonic_ns()):
            self._log.append(event)

    async def until(self, holds: Callable[[], bool], what: str) -> None:
        """Wait until `holds()` is true. On timeout, raise a ClusterError that names `what` was awaited."""

        async def check() -> str:
            return "" if holds() else what

        if await wait_until(self._log, check, Timeout(PATIENCE_MS)):
            raise ClusterError(Code.TIMED_OUT, f"waited {PATIENCE_MS // 1000} s for {what}")

    async def answers(self, broker: int) -> None:
        """Wait until this broker responds to a Metadata request. Raise ClusterError on timeout."""
        with trio.move_on_after(PATIENCE_MS / 1000):
            while True:
                with suppress(ConnectionEnded):
                    await (await self._connections.to_broker(broker)).request(METADATA, MetadataRequest(topics=[]))
                    return
                await trio.sleep(POLL_S)
        raise ClusterError(
            Code.TIMED_OUT, f"broker {broker} did not answer for {PATIENCE_MS // 1000} s after its restart"
        )
