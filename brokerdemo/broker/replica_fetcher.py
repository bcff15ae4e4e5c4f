"""Copies records from one leader broker, with the Fetch API that consumers use.

One connection with one fetch session and, as a rule, one request: it names the partitions of which this broker asks
something new, and the leader answers when there is something new in any partition. A partition that comes in is asked
for at once, by a second request: a request that arrives after a waiting fetch ends its wait.

Kafka counterpart: ReplicaFetcherThread.
"""

import socket
from functools import partial
from itertools import islice

import trio

from brokerdemo.broker.metadata_cache import LiveBroker
from brokerdemo.broker.replica import Replica, Replicas
from brokerdemo.kafka.api.fetch import FETCH, FetchPartition, FetchRequest, FetchResponse, PartitionData, ReplicaState
from brokerdemo.kafka.client_connection import ClientConnection
from brokerdemo.kafka.errors import ErrorCode, KafkaError, ProtocolError
from brokerdemo.replication.fetch_session import NEW_SESSION, FetchSessionHandler, Key
from brokerdemo.replication.leader_epochs import NO_EPOCH, EpochEnd, truncation_offset
from brokerdemo.replication.partition import Role
from brokerdemo.znodes import Worker
from coordination.faults.sockets import TcpSocket, TcpStream, network

MAX_WAIT_MS = 500  # replica.fetch.wait.max.ms
PARTITION_BYTES_MAX = 1 << 20  # replica.fetch.max.bytes
RESPONSE_BYTES_MAX = 10 << 20  # replica.fetch.response.max.bytes
NAMED_MAX = 1000  # partitions in one request
CONNECT_TIMEOUT_S = 2.0
# A leader that has not read of its election yet rejects for a few milliseconds.
RETRY_FIRST_S = 0.005
RETRY_MAX_S = 0.5
# It takes longer to read of thousands of elections, and rejecting them again and again would slow it down.
RETRY_EACH_S = 0.0005


def question(replica: Replica) -> FetchPartition:
    """What a follower asks of its partition: the records after the ones it has."""
    log = replica.log
    return FetchPartition(
        partition=replica.number,
        current_leader_epoch=replica.partition.leader_epoch,
        fetch_offset=log.log_end_offset,
        last_fetched_epoch=log.leader_epochs.latest,
        log_start_offset=log.log_start_offset,
        partition_max_bytes=PARTITION_BYTES_MAX,
    )


def fits(replica: Replica, asked: FetchPartition) -> bool:
    """Whether the replica still is where it was when it asked."""
    partition = replica.partition
    return (
        partition.role is Role.FOLLOWER
        and partition.leader_epoch == asked.current_leader_epoch
        and replica.log.log_end_offset == asked.fetch_offset
    )


class ReplicaFetcher:
    """What this broker follows of one leader broker."""

    def __init__(self, manager: Replicas, leader: int) -> None:
        self.leader = leader
        self._manager = manager
        self._replicas: dict[Key, Replica] = {}
        self._due: set[Key] = set()
        """What the next request names."""
        self._flushing: set[Key] = set()
        """Partitions that wait for a sync. A fetch offset tells the leader that the records before it are safe."""
        # When to ask again for a partition that the leader rejected, and the pause after that. One that is asked for
        # again is due at infinity, until there is an answer.
        self._rejected: dict[Key, tuple[float, float]] = {}
        self._changed = trio.Event()
        self._socket: TcpSocket | None = None
        self._connection = ClientConnection("")
        self._session = FetchSessionHandler(0)

    def add(self, replica: Replica) -> None:
        """Follow a partition, or go on in a new leader epoch."""
        self._replicas[replica.key] = replica
        self._rejected.pop(replica.key, None)
        self._due.add(replica.key)
        self._changed.set()

    def remove(self, replica: Replica) -> None:
        if self._replicas.pop(replica.key, None) is not None:
            self._rejected.pop(replica.key, None)
            self._due.discard(replica.key)
            self._flushing.discard(replica.key)
            self._session.forget(replica.key)

    def flushed(self, replica: Replica) -> None:
        """Continue to fetch a partition that waited for a sync."""
        if replica.key in self._flushing and self._replicas[replica.key] is replica:
            self._flushing.remove(replica.key)
            self.add(replica)

    @property
    def connected(self) -> bool:
        return self._socket is not None

    @property
    def broken(self) -> bool:
        """Whether the connection has ended. The task that reads it may learn of this later."""
        try:
            return self._socket is not None and not self._socket.recv(1, socket.MSG_PEEK)
        except BlockingIOError:
            return False
        except OSError:
            return True

    async def run(self) -> None:
        """Runs until cancelled. Stays connected where it follows nothing, so that it notices the broker's death."""
        metadata = self._manager.metadata
        pause_s = RETRY_FIRST_S
        while True:
            await metadata.until(lambda: self.leader in metadata.brokers, float("inf"))
            broker = metadata.brokers[self.leader]
            try:
                with trio.fail_after(CONNECT_TIMEOUT_S):
                    connected, session = await self._connect(broker.worker)
            except (OSError, trio.BrokenResourceError, trio.TooSlowError):
                metadata.set_reachable(self.leader, False)
                # A broker that registers again is there at once.
                if await metadata.until(partial(self._registered_again, broker), pause_s):
                    pause_s = RETRY_FIRST_S
                else:
                    pause_s = min(2 * pause_s, RETRY_MAX_S)
                continue
            metadata.set_reachable(self.leader, True)
            pause_s = RETRY_FIRST_S
            try:
                await self._copy(connected, session)
            except* (OSError, ProtocolError) as group:
                metadata.set_reachable(self.leader, False)
                self._manager.channel.log(
                    "info", "replica_fetch_ended", leader=self.leader, reason=str(group.exceptions[0])
                )

    def _registered_again(self, tried: LiveBroker) -> bool:
        return self._manager.metadata.brokers.get(self.leader, tried) != tried

    async def _connect(self, worker: Worker) -> tuple[TcpSocket, FetchSessionHandler]:
        """Connect, and begin a fetch session with an empty request.

        The kernel still accepts connections for a process that is being killed. A broker that took this for a sign of
        life would tell clients that the dead one leads, and they would ask again only after 0.3 s.
        """
        connected = await network.connect(worker.host, worker.port)
        try:
            stream, connection = TcpStream(connected), ClientConnection("")
            await stream.send_all(connection.request(FETCH, self._request()))
            responses: list[FetchResponse] = []
            while not responses:
                data = await stream.receive_some()
                if not data:
                    raise ConnectionResetError("it accepted the connection, and closed it")
                responses = connection.receive(data)
        except BaseException:
            connected.close()
            raise
        return connected, FetchSessionHandler(responses[0].session_id)

    def _request(self) -> FetchRequest:
        return FetchRequest(
            replica_state=ReplicaState(replica_id=self._manager.broker_id, replica_epoch=self._manager.broker_epoch),
            max_wait_ms=MAX_WAIT_MS,
            min_bytes=1,
            max_bytes=RESPONSE_BYTES_MAX,
            session_epoch=NEW_SESSION,
            topics=[],
        )

    async def _copy(self, connected: TcpSocket, session: FetchSessionHandler) -> None:
        """Fetches over one connection until it breaks."""
        self._socket, self._session = connected, session
        self._connection = ClientConnection(f"broker-{self._manager.broker_id}-fetcher", RESPONSE_BYTES_MAX * 11)
        self._rejected.clear()
        self._due = set(self._replicas)
        self._changed.set()
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._ask_for_changes)
                while True:
                    await trio.lowlevel.wait_readable(connected)
                    # The rest of a large response is there already, as a rule.
                    for response in self._receive(connected) or self._receive(connected):
                        self._apply(response)
                        if not self._session.awaits_response:
                            self._ask()
        finally:
            self._socket = None
            trio.lowlevel.notify_closing(connected)
            connected.close()

    def _receive(self, connected: TcpSocket) -> list[FetchResponse]:
        try:
            count = connected.recv_into(self._connection.space())
        except BlockingIOError:
            return []
        if not count:
            raise ConnectionResetError(f"broker {self.leader} closed the connection")
        return self._connection.received(count)

    async def _ask_for_changes(self) -> None:
        """Asks at once for partitions that came in, and again for those that were rejected."""
        while True:
            next_s = min((at_s for at_s, _ in self._rejected.values()), default=float("inf"))
            with trio.move_on_at(next_s):
                await self._changed.wait()
            self._changed = trio.Event()
            now_s = trio.current_time()
            for key, (at_s, pause_s) in self._rejected.items():
                if at_s <= now_s:
                    self._rejected[key] = (float("inf"), pause_s)
                    self._due.add(key)
            if self._due:
                self._ask()

    def _ask(self) -> None:
        """Send one request that names what is due. It asks for everything else as before."""
        broker_epoch = self._manager.metadata.epochs.get(self.leader, -1)
        for key in [key for key in self._due if self._replicas[key].partition.has_outdated_leader(broker_epoch)]:
            self._due.remove(key)  # the leader would reject it until the next election, which adds it again
            self._session.forget(key)
        for key in [key for key in self._due if self._replicas[key].log.is_flush_due]:
            self._due.remove(key)
            self._flushing.add(key)
            self._session.forget(key)
        if self._socket is None or (self._session.is_empty and not self._due):
            return
        request = self._request()
        named = {key: question(self._replicas[key]) for key in islice(self._due, NAMED_MAX)}
        self._due -= named.keys()
        if self._due:
            request.max_wait_ms = 0  # the next request follows the response
        self._session.ask(request, named)
        # A request is at most 40 KB, and the leader reads it before it answers: it always fits the socket's buffer.
        frame = self._connection.request(FETCH, request)
        if self._socket.send(frame) < len(frame):
            raise ConnectionResetError(f"broker {self.leader} does not read")

    def _apply(self, response: FetchResponse) -> None:
        for key, asked, data in self._session.answered(response):
            replica = self._replicas[key]
            if not fits(replica, asked):
                self._due.add(key)
                continue
            try:
                error = self._apply_partition(replica, data)
            except KafkaError as failure:
                error = failure.code
                self._manager.channel.log(
                    "error", "copy_failed", topic=replica.topic, partition=replica.number, reason=str(failure)
                )
            if error is not ErrorCode.NONE:
                _, pause_s = self._rejected.get(key, (0.0, RETRY_FIRST_S + RETRY_EACH_S * len(self._rejected)))
                self._rejected[key] = (trio.current_time() + pause_s, max(pause_s, min(2 * pause_s, RETRY_MAX_S)))
                self._session.forget(key)
                self._changed.set()
                continue
            self._rejected.pop(key, None)
            if question(replica) != asked:
                self._due.add(key)

    def _apply_partition(self, replica: Replica, data: PartitionData) -> ErrorCode:
        """Append or truncate. Returns the leader's error."""
        partition, log = replica.partition, replica.log
        # A log without records cannot compare epochs. It is ahead only of a leader that has lost records.
        is_outside = data.log_start_offset > log.log_end_offset or log.leader_epochs.latest == NO_EPOCH
        if data.error_code == ErrorCode.OFFSET_OUT_OF_RANGE and is_outside:
            log.restart_at(data.log_start_offset)
            self._manager.copied(replica, partition.high_watermark)
            return ErrorCode.NONE
        if data.error_code:
            return ErrorCode(data.error_code)  # type: ignore[call-arg]
        if data.diverging_epoch is not None:
            leader = EpochEnd(data.diverging_epoch.epoch, data.diverging_epoch.end_offset)
            own = EpochEnd(*log.leader_epochs.end_offset_for(leader.epoch, log.log_end_offset))
            offset = truncation_offset(leader, own, log.log_end_offset)
            fields = {"topic": replica.topic, "partition": replica.number, "from_offset": offset}
            if offset < partition.high_watermark:
                # Only after an unclean election, or when every in-sync replica has lost these records.
                self._manager.channel.log("error", "committed_records_lost", **fields, leader=self.leader)
            else:
                self._manager.channel.log("info", "log_truncated", **fields, to_offset=log.log_end_offset)
            log.truncate_to(offset)
            self._manager.copied(replica, partition.high_watermark)
            return ErrorCode.NONE
        try:
            if data.records:
                log.append_as_follower(data.records)  # type: ignore[arg-type]
        finally:
            # The log may have taken the batches before a damaged one, and this replica may lead next.
            self._manager.copied(replica, data.high_watermark)
        if data.log_start_offset > log.log_start_offset:
            log.delete_records(min(data.log_start_offset, partition.high_watermark))
        return ErrorCode.NONE
