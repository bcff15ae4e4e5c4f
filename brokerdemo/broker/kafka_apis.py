"""What the handlers of all requests work with. Kafka counterpart: the fields of KafkaApis.

`Connection._handle` calls the handlers, which are in `request_handlers/`.
"""

from collections import deque
from collections.abc import Awaitable, Callable, Hashable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import coordination
from brokerdemo.broker.connection import PendingResponse
from brokerdemo.broker.event_channel import Channel
from brokerdemo.broker.group_coordinator_service import GroupCoordinatorService
from brokerdemo.broker.membership import OUTCOME_UNKNOWN
from brokerdemo.broker.metadata_cache import MetadataCache
from brokerdemo.broker.replica import Replica
from brokerdemo.broker.replica_manager import ReplicaManager
from brokerdemo.broker.request_log import RequestLog
from brokerdemo.broker.settings_watch import BusyZnodeError, LiveSettings
from brokerdemo.broker.timers import Timers, monotonic_ms
from brokerdemo.broker.transaction_coordinator_service import (
    ProducerIds,
    TransactionCoordinatorService,
    TransactionVerifier,
)
from brokerdemo.kafka.api.metadata import LeaderIdAndEpoch, NodeEndpoint
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from brokerdemo.replication.producer_state_manager import RejectedBatches

KNOWN_WITHIN_S = 0.5  # a broker that starts, or has just heard from the coordination service again, knows more soon


@contextmanager
def errors_in(result: Any) -> Iterator[None]:
    """Have a result say why what it is about could not be done."""
    try:
        yield
    except KafkaError as error:
        result.error_code, result.error_message = error.code, str(error)
    except (BusyZnodeError, *OUTCOME_UNKNOWN) as error:
        result.error_code, result.error_message = ErrorCode.REQUEST_TIMED_OUT, str(error)


class InOrder:
    """Requests that have to wait before they take effect, and do so in the order of their arrival.

    One queue for each sender, such as a connection.
    """

    def __init__(self) -> None:
        self._queues: dict[Hashable, deque[Callable[[], Awaitable[None]]]] = {}

    def waits(self, sender: Hashable) -> bool:
        """Whether an earlier request of the sender is not done."""
        return sender in self._queues

    def serve(self, sender: Hashable, request: Callable[[], Awaitable[None]]) -> Awaitable[None] | None:
        """Call `request` when the ones before it are done. The caller awaits the result, if there is one, in a task.

        The request takes its place here, before that task runs: trio starts tasks in any order.
        """
        queue = self._queues.get(sender)
        if queue is not None:
            queue.append(request)
            return None
        queue = self._queues[sender] = deque([request])
        return self._serve(sender, queue)

    async def _serve(self, sender: Hashable, queue: deque[Callable[[], Awaitable[None]]]) -> None:
        try:
            while queue:
                await queue[0]()
                queue.popleft()
        finally:
            del self._queues[sender]


@dataclass(slots=True)
class KafkaApis:
    """One per broker process. `session` is None while the broker is not registered."""

    channel: Channel
    live: LiveSettings
    metadata: MetadataCache
    replica_manager: ReplicaManager
    groups: GroupCoordinatorService
    transactions: TransactionCoordinatorService
    verifier: TransactionVerifier
    timers: Timers
    request_log: RequestLog | None = None
    session: "coordination.Client | None" = None
    producer_ids: ProducerIds = field(default_factory=ProducerIds)
    rejected: RejectedBatches = field(default_factory=partial(RejectedBatches, monotonic_ms))
    produces: InOrder = field(default_factory=InOrder)
    commits: InOrder = field(default_factory=InOrder)
    may_serve: Callable[[], bool] = field(init=False)

    def __post_init__(self) -> None:
        self.may_serve = self.replica_manager.may_serve

    def knows_cluster(self) -> bool:
        """False on a broker that starts, and on a fenced one: it knows what was, above all that it leads itself."""
        return self.metadata.complete and self.may_serve()

    async def disconnect_if_fenced(self, pending: PendingResponse) -> bool:
        """Whether the client has to ask another broker, as this one does not know the cluster, not even after a moment.

        An error would not make it do so: librdkafka asks the broker that it is connected to, again and again.
        """
        if await self.metadata.until(self.knows_cluster, KNOWN_WITHIN_S):
            return False
        pending.disconnect("this broker is cut off from the coordination service")
        return True

    def leader_hint(self, topic: str, partition: int) -> tuple[LeaderIdAndEpoch | None, NodeEndpoint | None]:
        """The leader, for a client that asked the wrong broker; nothing while this broker knows only what was.

        A broker that is cut off from the coordination service would name itself, and the client would stay with it.
        """
        return self.metadata.leader_hint(topic, partition) if self.may_serve() else (None, None)

    def led_replica(self, topic: str, partition: int, leader_epoch: int = -1) -> Replica | ErrorCode:
        """The replica of a partition that this broker leads, or why it cannot answer for it."""
        replica = self.replica_manager.replicas.get((topic, partition))
        if replica is None or not self.may_serve():
            return self.absence_error(topic, partition)
        return replica.partition.leader_error(leader_epoch) or replica

    def absence_error(self, topic: str, partition: int) -> ErrorCode:
        """Why this broker has no replica of a partition: others have, or there is no such partition."""
        known = self.metadata.partition(topic, partition) is not None
        return ErrorCode.NOT_LEADER_OR_FOLLOWER if known else ErrorCode.UNKNOWN_TOPIC_OR_PARTITION

    def session_for_writes(self) -> "coordination.Client":
        """The session of a registered broker. Raises `KafkaError` while there is none."""
        if self.session is None or not self.may_serve():
            raise KafkaError(ErrorCode.REQUEST_TIMED_OUT, "this broker is not registered at the moment")
        return self.session
