"""Polls an external Kafka cluster for its metadata and its controller, and appends the changes to the event log."""

import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from math import inf

import trio

from brokerdemo.cluster.cluster_state import ClusterState
from brokerdemo.cluster.event_log import EventLog
from brokerdemo.cluster.external.commands import PATIENCE_MS, ExternalOptions
from brokerdemo.cluster.external.metadata import StateFromMetadata
from brokerdemo.cluster.external.notices import WaitNotice
from brokerdemo.cluster.external.quorum import Quorum
from brokerdemo.cluster.waiting import Check, Timeout, wait_until
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.kafka.api.metadata import DESCRIBE_QUORUM, METADATA, METADATA_LOG, MetadataRequest, MetadataRequestTopic
from brokerdemo.kafka.client.connection import Connection, ConnectionEnded, Connections
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.observe.model.entities import Partition

POLL_S = 0.02
OTHER_PARTITIONS_PER_S = 500
"""Limits how often all topics are requested: with 10,000 partitions of other topics, every 20 s."""
FEW_PARTITIONS = 100
"""This many partitions of other topics are cheap enough for every poll."""
ASK_QUORUM_S = 0.03
"""The mean time between two requests for the controller, to all brokers together."""
ASK_HIDDEN_QUORUM_S = 5.0
"""The same if the request is denied, which adds a line to the cluster's log each time."""
ANSWER_WITHIN_S = 2.0
FIRST_ANSWER_WITHIN_S = 15
_NOT_ALLOWED = (ErrorCode.CLUSTER_AUTHORIZATION_FAILED, ErrorCode.UNSUPPORTED_VERSION, ErrorCode.POLICY_VIOLATION)


class StickyConnections(Connections):
    """A pool that keeps to one broker for as long as it responds and no fault hits it.

    Kafka changes an ISR without a new leader epoch, so only the responses of one broker can be put in order.
    """

    def __init__(self, options: ExternalOptions, metadata: StateFromMetadata, nursery: trio.Nursery) -> None:
        super().__init__(options.addresses, "brokerdemo", nursery, options.login)
        self._cluster = metadata
        self._chosen = 0

    async def to_any(self) -> Connection:
        for broker, address in self._cluster.addresses.items():
            self.learn_address(broker, address)
        for broker in sorted(self._cluster.live - self._cluster.away, key=lambda b: (b < self._chosen, b)):
            self._chosen = broker + 1  # also if the caller gives up first
            with trio.move_on_after(ANSWER_WITHIN_S), suppress(ConnectionEnded):
                connection = await self.to_broker(broker)
                if not connection.hangs:
                    self._chosen = broker
                    return connection
        return await super().to_any()


class Observer:
    """Polls an external cluster: the run's topics often, and all topics as often as their number allows.

    `metadata` is the latest state. `quorum` is the latest description of the controllers, if there has been one.
    """

    reread_pause_s = 0.0

    def __init__(self, options: ExternalOptions, log: EventLog, nursery: trio.Nursery) -> None:
        self.metadata = StateFromMetadata()
        self.quorum: Quorum | None = None
        self.is_kraft = False
        self.is_quorum_hidden = False
        self.all_topics_every_s = 0.0
        self.on_all_topics: Callable[[float, Mapping[TopicPartition, Partition]], None] = lambda asked_s, read: None
        self._connections = StickyConnections(options, self.metadata, nursery)
        self._to_controllers: Connections = self._connections
        self._log = log
        self._nursery = nursery
        self._polling = trio.Lock()
        self._request = trio.CancelScope()
        self._all_topics_due = -inf

    @property
    def voters(self) -> frozenset[int]:
        return frozenset() if self.quorum is None else self.quorum.voters

    async def begin(self, bootstrap: str) -> None:
        """Fetch the initial metadata and the controller. Raise ClusterError (NOT_FOUND) if no broker responds."""
        with trio.move_on_after(FIRST_ANSWER_WITHIN_S):
            progress = WaitNotice()
            await self.refresh()
            while not self.metadata.live:
                progress.waiting_for(f"a broker at {bootstrap}: {self._connections.login_failure() or 'none answers'}")
                await trio.sleep(10 * POLL_S)
                await self.refresh()
        if not self.metadata.live:
            what = f"no broker answers at {bootstrap}"
            why = await self._why_not()
            if self._connections.login_failure():
                raise ClusterError(Code.NOT_FOUND, f"cannot log in at {bootstrap}", why, "check the client's settings")
            raise ClusterError(Code.NOT_FOUND, what, why, "--bootstrap HOST:PORT")
        self._to_controllers = self._connections.another(self._nursery)
        with trio.move_on_after(FIRST_ANSWER_WITHIN_S):
            for broker in sorted(self.metadata.live):
                if self.metadata.state.controller is None:  # a broker that has just started may not know it yet
                    await self._ask_quorum(broker)

    async def _why_not(self) -> str:
        with trio.move_on_after(ANSWER_WITHIN_S):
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
            await trio.sleep(POLL_S)
            await self.refresh()

    async def refresh(self, *, all_topics: bool = False) -> bool:
        """Request the metadata once, and apply it. Return False if there was no response."""
        async with self._polling:
            metadata = self.metadata
            if all_topics:
                self.ask_for_all_topics()
            asked_s, listed = trio.current_time(), metadata.listed
            is_full = self._all_topics_due <= asked_s
            topics = None if is_full else [MetadataRequestTopic(name=name) for name in sorted(metadata.followed)]
            request = MetadataRequest(topics=topics, allow_auto_topic_creation=False)
            within_s = ANSWER_WITHIN_S * (3 if is_full else 1)
            with trio.move_on_after(within_s) as self._request, suppress(ConnectionEnded):
                response = await (await self._connections.to_any()).request(METADATA, request)
                self._connections.learn(response)
                for event in metadata.apply(response, time.monotonic_ns(), has_all_topics=is_full):
                    self._log.append(event)
                if is_full:
                    others = len(metadata.state.partitions) - len(metadata.run_partitions())
                    self.all_topics_every_s = max(0, others - FEW_PARTITIONS) / OTHER_PARTITIONS_PER_S
                    if self._all_topics_due <= asked_s:  # unless they were asked for again meanwhile
                        self._all_topics_due = trio.current_time() + self.all_topics_every_s
                    self.on_all_topics(asked_s, metadata.state.partitions)
                elif metadata.listed != listed:
                    self.ask_for_all_topics()
                return True
            return False

    def ask_for_all_topics(self) -> None:
        """Have the next poll read all topics, because an outage may have begun or ended."""
        self._all_topics_due = trio.current_time()

    async def read_or_last_known(self) -> tuple[ClusterState, bool]:
        """Return the state, and whether a broker has just confirmed it."""
        return self.metadata.state, await self.refresh()

    def avoid(self, brokers: Iterable[int]) -> None:
        """Stop asking brokers that are about to be killed or paused, and drop the request that one of them may hold."""
        self.metadata.away.update(brokers)
        self._request.cancel()

    async def _watch_controller(self, broker: int) -> None:
        """Keep asking one broker for the current controller, on a separate connection.

        The broker forwards DescribeQuorum to the controller and serves nothing else on that connection meanwhile. If
        the controller hangs, this request blocks as long as any other client's would.
        """
        while True:
            if broker in self.metadata.live:  # or else its response may be outdated
                await self._ask_quorum(broker)
            pause_s = ASK_HIDDEN_QUORUM_S if self.is_quorum_hidden else ASK_QUORUM_S
            await trio.sleep(pause_s * len(self.metadata.addresses))

    async def read_quorum(self) -> Quorum | None:
        """Describe the quorum now. Return None if that is denied, or no broker gets a response from its leader."""
        began_s = trio.current_time()
        for broker in sorted(self.metadata.live - self.metadata.away):
            with trio.move_on_after(ANSWER_WITHIN_S):
                await self._ask_quorum(broker)
            if self.quorum is not None and self.quorum.read_s >= began_s:
                return self.quorum
            if self.is_quorum_hidden:
                break
        return None

    async def _ask_quorum(self, broker: int) -> None:
        """Ask a broker for the current controller: with DescribeQuorum in KRaft mode, and otherwise with Metadata."""
        try:
            connection = await self._to_controllers.to_broker(broker)
            if DESCRIBE_QUORUM.key in connection.versions:
                self.is_kraft, asked_s = True, trio.current_time()
                answer = await connection.request(DESCRIBE_QUORUM, METADATA_LOG)
                self.is_quorum_hidden = answer.error_code in _NOT_ALLOWED
                if answer.error_code or answer.topics[0].partitions[0].error_code:
                    return
                (quorum,) = answer.topics[0].partitions
                if self.quorum is None or self.quorum.read_s <= asked_s:
                    self.quorum = Quorum.of(quorum, asked_s)
                controller, epoch = quorum.leader_id, quorum.leader_epoch
            else:
                controller = (await connection.request(METADATA, MetadataRequest(topics=[]))).controller_id
                epoch = -1
        except ConnectionEnded:
            return
        if event := self.metadata.controller_is(controller, epoch, time.monotonic_ns()):
            self._log.append(event)

    async def until(self, holds: Callable[[], bool], what: str, within_ms: float = 0) -> None:
        """Wait until `holds()` is true, for at least `PATIENCE_MS`. Then raise a ClusterError that names `what`."""

        async def check() -> str:
            return "" if holds() else what

        await self._wait(check, within_ms)

    async def read_all_topics(self) -> None:
        """Wait as `until` does for a response with all topics. In a large or busy cluster, a request may time out."""

        async def check() -> str:
            return "" if await self.refresh(all_topics=True) else "the metadata of all topics"

        await self._wait(check, 0)

    async def _wait(self, check: Check, within_ms: float) -> None:
        timeout, progress = Timeout(max(within_ms, PATIENCE_MS)), WaitNotice()

        async def check_and_report() -> str:
            missing = await check()
            progress.waiting_for(missing)
            return missing

        if unmet := await wait_until(self._log, check_and_report, timeout):
            raise ClusterError(Code.TIMED_OUT, f"waited {timeout.ms / 1000:.0f} s for {unmet.missing}")
