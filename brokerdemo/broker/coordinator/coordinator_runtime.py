"""The base of the group and transaction coordinators: loads, stores and compacts their state in an internal topic.

The leader of each partition of that topic coordinates the groups or transactional ids that hash to it. A new leader
replays the log and then continues where the previous one stopped. Requests that arrive just before it is ready are
held briefly, because a rejected client would retry only after 100 ms. With `--like-kafka`, they are rejected.

With `--like-kafka`, a fenced coordinator also keeps serving, although it may have been replaced. Whenever it cannot
complete a request, it responds with NOT_COORDINATOR, so that the client looks for the successor.

Kafka counterpart: CoordinatorRuntime.
"""

import traceback
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from functools import partial

import trio

from brokerdemo.broker.core.coordinator.records import StoredState, is_storable
from brokerdemo.broker.core.replication.partition import Acknowledge, Role
from brokerdemo.broker.replication.replica import Replica
from brokerdemo.broker.replication.replica_manager import ReplicaManager
from brokerdemo.broker.storage.partition_log import Appended
from brokerdemo.broker.storage.segment import DamagedLogError
from brokerdemo.broker.timers import Timer, Timers, monotonic_ms
from brokerdemo.common.internal_topics import partition_of
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.kafka.api.produce import ACKS_ALL
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from brokerdemo.kafka.record_batch import NO_PRODUCER_EPOCH, NO_PRODUCER_ID, Record, TxnMarker, batches, build

# How much is read or written before yielding to other tasks.
READ_BYTES = BATCH_BYTES = 64 * 1024
RECORD_OVERHEAD_BYTES = 96  # a bound for timestamp, lengths and headers
# How long a request may wait for a leader election or for the log to be loaded.
READY_WAIT_S = 0.5
# How often a load that waits for in-sync replicas checks whether `min.insync.replicas` was lowered.
RECHECK_S = 1.0
# While the broker is fenced, an expired timer is postponed by this long.
FENCED_PAUSE_MS = 100
# How long a fenced coordinator waits for a write to be replicated.
FENCED_WRITE_TIMEOUT_S = 5.0
# Maps the result of a log append to the error code that Kafka clients expect from a coordinator.
COORDINATOR_ERRORS: Mapping[ErrorCode, ErrorCode] = {
    ErrorCode.NONE: ErrorCode.NONE,
    ErrorCode.NOT_LEADER_OR_FOLLOWER: ErrorCode.NOT_COORDINATOR,
    ErrorCode.KAFKA_STORAGE_ERROR: ErrorCode.NOT_COORDINATOR,
    ErrorCode.NOT_ENOUGH_REPLICAS: ErrorCode.COORDINATOR_NOT_AVAILABLE,
    ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND: ErrorCode.COORDINATOR_NOT_AVAILABLE,
    ErrorCode.INVALID_PRODUCER_EPOCH: ErrorCode.INVALID_PRODUCER_EPOCH,
}


async def outcome(begin: Callable[[Acknowledge], None]) -> ErrorCode:
    """Call `begin` with a callback, wait until the callback is called, and return its error code."""
    acknowledge, acknowledged = trio.open_memory_channel[ErrorCode](1)
    begin(acknowledge.send_nowait)
    return await acknowledged.receive()


class StateLog[State: StoredState]:
    """The leader's access to one partition of a coordinator's topic: loading, appending with acks=all, compaction.

    Only the latest record of each key matters. When the log has grown enough, the leader appends those records again
    and deletes the older segments; followers then delete them too. `closed` is set once this broker loses the
    leadership.

    Kafka counterparts: CoordinatorLoader, and the log cleaner, which rewrites closed segments in place instead.
    """

    def __init__(self, state: State, replica: Replica, replicas: ReplicaManager, nursery: trio.Nursery) -> None:
        self.state = state
        self.closed = False
        self._replica = replica
        self._replicas = replicas
        self._nursery = nursery
        self._compacting = False
        self._compacted_bytes = replica.log.size_bytes

    @property
    def leader_epoch(self) -> int:
        """The partition's leader epoch, which serves as the coordinator epoch."""
        return self._replica.partition.leader_epoch

    async def load(self, *, needs_commit: bool) -> bool:
        """Replay the log and wait for its replication. Return False if it is unreadable or leadership is lost.

        The log may end with records that the previous leader never committed, and that the next coordinator might not
        see. They cannot be committed while too few replicas are in sync. With `needs_commit` the wait then continues,
        and without it the wait ends once the remaining in-sync replicas have them.

        At a damaged batch, the replay waits until the log is repaired or another replica leads. A log that is
        unreadable for another reason counts as a disk failure, which stops the broker.
        """
        log = self._replica.log
        log.cancel_deferred_deletion()  # it would remove segments during the replay
        offset, end = log.log_start_offset, log.log_end_offset
        try:
            while offset < end and not self.closed:
                try:
                    log_slice = log.read(max(offset, log.log_start_offset), READ_BYTES, end)
                except DamagedLogError:
                    await self._replicas.metadata.until(lambda: self.closed or not log.damaged_segments, RECHECK_S)
                    continue
                assert log_slice is not None, "there are records before the end"
                for header, batch in batches(log_slice.read_bytes()):
                    self.state.read_batch(header, batch)
                    offset = header.last_offset + 1
                await trio.lowlevel.checkpoint()
        except (KafkaError, OSError) as error:
            fields = {"topic": self._replica.topic, "partition": self._replica.number}
            self._replicas.channel.log("error", "coordinator_not_loaded", **fields, reason=str(error))
            log.files.disk_failed(f"the log {log.directory} cannot be read: {error}")
            return False
        partition = self._replica.partition
        while not self.closed and partition.high_watermark < end:
            code = await outcome(partial(self._replicas.when_committed, self._replica))
            if code is ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND:
                if not needs_commit:
                    break
                await self._replicas.metadata.until(lambda: self.closed or partition.can_commit, RECHECK_S)
        return not self.closed

    def append(
        self,
        new: Sequence[Record],
        done: Acknowledge,
        producer_id: int = NO_PRODUCER_ID,
        producer_epoch: int = NO_PRODUCER_EPOCH,
    ) -> None:
        """Append one batch, and call `done` when every in-sync replica has it or the append has failed.

        If `producer_id` is given, the batch becomes part of that producer's transaction.
        """
        transactional = producer_id != NO_PRODUCER_ID
        batch = build(new, producer_id=producer_id, producer_epoch=producer_epoch, is_transactional=transactional)

        def write() -> Appended:
            written = self._replica.log.append_as_coordinator(memoryview(batch), self.leader_epoch)
            self.state.note((r._replace(offset=n) for n, r in enumerate(new, written.first_offset)), producer_id)
            return written

        self._append(write, done)

    def fail_writes(self) -> None:
        """End the wait of all uncommitted writes, as if this broker had lost the leadership."""
        self._replicas.fail_unacknowledged(self._replica)

    def append_marker(
        self,
        producer_id: int,
        producer_epoch: int,
        marker: TxnMarker,
        now_ms: int,
        done: Callable[[ErrorCode, list[Record]], None],
    ) -> None:
        """Append a producer's commit or abort marker. `done` also gets the records that this marker has decided.

        A rejected or repeated marker decides no records, even while another marker of the producer is being replicated.
        `done` does not get the records that a later one has replaced.
        """
        decided: list[Record] = []
        replaced: set[int] = set()

        def write() -> Appended:
            nonlocal decided
            log = self._replica.log
            written = log.append_marker(producer_id, producer_epoch, marker, now_ms, self.leader_epoch)
            replaced.update(self.state.replaced(producer_id))
            decided = self.state.decide(producer_id, marker.committed)
            return written

        def acknowledge(error: ErrorCode) -> None:
            if self.state.decided.get(producer_id) is decided:
                del self.state.decided[producer_id]
            done(error, [record for record in decided if record.offset not in replaced])

        self._append(write, acknowledge)

    def _append(self, write: Callable[[], Appended], done: Acknowledge) -> None:
        def acknowledge(error: ErrorCode) -> None:
            done(ErrorCode.NOT_LEADER_OR_FOLLOWER if self.closed else error)

        if self.closed:  # a write left over from an earlier leadership of this broker
            done(ErrorCode.NOT_LEADER_OR_FOLLOWER)
            return
        try:
            self._replicas.check_append(self._replica, ACKS_ALL)
            written = write()
        except KafkaError as failure:
            acknowledge(failure.code)
        else:
            self._replicas.appended(self._replica, written, acknowledge)
        log = self._replica.log
        at_least_half_is_old = log.size_bytes > 2 * self._compacted_bytes + log.settings.segment_bytes
        if at_least_half_is_old and not self._compacting and not log.has_deferred_deletion:
            self._compacting = True
            self._nursery.start_soon(self._compact)

    async def _compact(self) -> None:
        """Append the latest record of every key, and delete the older segments once these are committed and synced.

        Records of open transactions are not copied, so the log is kept from the last stable offset on.
        """
        log, partition = self._replica.log, self._replica.partition
        begin = log.last_stable_offset(partition.high_watermark)
        errors = [
            await outcome(partial(self.append, batch))
            for batch in self._latest_in_batches(log.settings.max_message_bytes // 2)
        ]
        if errors and not self.closed and partition.high_watermark < log.log_end_offset:
            # A key that was removed meanwhile has no copy, so its tombstone must be committed too.
            errors.append(await outcome(partial(self._replicas.when_committed, self._replica)))
        is_copied = bool(errors) and not any(errors) and not self.closed
        if is_copied:
            self._replicas.delete_records(self._replica, begin)
        self._compacted_bytes = log.size_bytes_from(begin if is_copied else 0)
        self._compacting = False

    def _latest_in_batches(self, size_bytes_max: int) -> Iterator[list[Record]]:
        """Yield copies of the latest record of every key, in batches.

        Keys may change between batches. That is safe, because such a change appends a newer record itself.
        """
        latest = self.state.latest
        batch: list[Record] = []
        size_bytes = 0
        for key in list(latest):
            record = latest.get(key)
            if record is None:
                continue
            record_bytes = len(key) + len(record.value or b"") + RECORD_OVERHEAD_BYTES
            if batch and size_bytes + record_bytes > min(size_bytes_max, BATCH_BYTES):
                yield batch
                batch, size_bytes = [], 0
                record = latest.get(key)
                if record is None:
                    continue
            batch.append(self.state.copy_of(record))
            size_bytes += record_bytes
        if batch:
            yield batch


class CoordinatorRuntime[State: StoredState](ABC):
    """Base class of a broker's group and transaction coordinators.

    It keeps one `State` (a shard) for each partition of the internal topic that this broker leads.
    """

    _needs_committed_log = False
    """Whether a shard is unusable until its whole log is committed.

    A group coordinator does without, so that consumers can fetch their offsets while too few replicas are in sync. It
    may then serve an offset or an assignment that is later lost, but acknowledges no write before they are committed.
    """

    def __init__(
        self,
        topic: str,
        new_state: Callable[[int], State],
        replicas: ReplicaManager,
        timers: Timers,
        nursery: trio.Nursery,
    ) -> None:
        self._topic = topic
        self._new_state = new_state
        self._replicas = replicas
        self._metadata = replicas.metadata
        self._timers = timers
        self._nursery = nursery
        self._logs: dict[int, StateLog[State]] = {}
        self._ticks: dict[tuple[int, str], Timer] = {}
        self._waiting: dict[int, list[Callable[[State | ErrorCode], None]]] = {}
        replicas.role_listeners.append(self._role_changed)

    @abstractmethod
    def _loaded(self, state: State) -> None:
        """Called when a shard has been loaded and this broker becomes its coordinator."""

    @abstractmethod
    def _stand_down(self, state: State) -> None:
        """Called when this broker stops being the coordinator of a shard."""

    @abstractmethod
    def _time_passed(self, state: State, name: str) -> None:
        """Called when the deadline set with `_watch_time` expires."""

    @property
    def shards(self) -> list[State]:
        """The shards that this broker coordinates, including those still loading. Empty while the broker is fenced."""
        return [log.state for log in self._logs.values()] if self._replicas.may_serve() else []

    def _role_changed(self, replica: Replica) -> None:
        if replica.topic != self._topic:
            return
        log = self._logs.get(replica.number)
        if replica.partition.role is Role.LEADER:
            if log is None:
                state = self._new_state(replica.number)
                log = StateLog(state, replica, self._replicas, self._nursery)
                self._logs[replica.number] = log
                self._nursery.start_soon(self._load, log)
        elif log is not None:
            del self._logs[replica.number]
            log.closed = True
            self._stand_down(log.state)

    async def _load(self, log: StateLog[State]) -> None:
        if await log.load(needs_commit=self._needs_committed_log):
            self._loaded(log.state)
            log.state.loaded = True
            self._metadata.notify()

    def partition_of(self, name: str) -> TopicPartition | None:
        """Return the (topic, partition) that stores a group or transactional id, or None if none can."""
        topic = self._metadata.topics.get(self._topic)
        if topic is None or not topic.partitions or not is_storable(name):
            return None
        return TopicPartition(self._topic, partition_of(name, topic.hashed_partitions or len(topic.partitions)))

    # --- requests

    def now(self, name: str) -> State | ErrorCode:
        """Return the shard of a group or transactional id, or the reason why this broker cannot serve it right now."""
        where = self.partition_of(name)
        if where is None:
            return ErrorCode.NOT_COORDINATOR
        return self._find(where.partition) or self._rejection(where.partition)

    async def ready(self, name: str) -> State | ErrorCode:
        """Return the shard of a group or transactional id, or an error. Wait briefly for an election or for loading."""
        where = self.partition_of(name)
        if where is not None:
            await self._metadata.until(lambda: self._find(where.partition) is not None, READY_WAIT_S)
        return self.now(name)

    def after_ready(self, names: Sequence[str], answer: Callable[[], None]) -> Awaitable[None] | None:
        """Call `answer` once `ready` has returned for each name: at once, or in the awaitable that this returns."""

        async def answer_later() -> None:
            for name in names:
                await self.ready(name)
            answer()

        if any(isinstance(self.now(name), ErrorCode) for name in names):
            return answer_later()
        answer()
        return None

    def when_ready(self, name: str, serve: Callable[[State], None], reject: Callable[[ErrorCode], None]) -> None:
        """Call `serve` with the shard of a group or transactional id, or `reject` with an error code.

        Requests that have to wait are served in arrival order, so an earlier one never overwrites a later one.
        """
        where = self.partition_of(name)
        if where is None:
            reject(ErrorCode.NOT_COORDINATOR)
        else:
            self.when_partition_ready(where.partition, serve, reject)

    def when_partition_ready(
        self, number: int, serve: Callable[[State], None], reject: Callable[[ErrorCode], None]
    ) -> None:
        """Call `serve` with the shard of partition `number` once it is loaded, or `reject` with an error code."""

        def answer(shard: State | ErrorCode) -> None:
            if isinstance(shard, ErrorCode):
                reject(shard)
            else:
                serve(shard)

        if number in self._waiting:
            self._waiting[number].append(answer)
        elif (shard := self._find(number)) is not None:
            answer(shard)
        else:
            self._waiting[number] = [answer]
            self._nursery.start_soon(self._answer_waiting, number)

    def _find(self, number: int) -> State | ErrorCode | None:
        """Return the partition's shard, an error code, or None while an election or loading is in progress."""
        log = self._logs.get(number)
        partition = self._metadata.partition(self._topic, number)
        if partition is None or not self._replicas.may_serve():
            return ErrorCode.NOT_COORDINATOR
        if log is not None and log.state.loaded:
            return log.state
        if not self._metadata.takes_shortcuts:
            return self._rejection(number)
        leads_soon = partition.leader == self._replicas.broker_id or self._metadata.awaits_election(partition)
        return None if log is not None or leads_soon else ErrorCode.NOT_COORDINATOR

    def _rejection(self, number: int) -> ErrorCode:
        return self.not_ready() if number in self._logs else ErrorCode.NOT_COORDINATOR

    def not_ready(self) -> ErrorCode:
        """Return the error for a request that this coordinator cannot serve yet.

        COORDINATOR_LOAD_IN_PROGRESS tells a client to retry here, where a fenced broker may never become ready.
        """
        return ErrorCode.NOT_COORDINATOR if self._replicas.is_fenced() else ErrorCode.COORDINATOR_LOAD_IN_PROGRESS

    async def _answer_waiting(self, number: int) -> None:
        await self._metadata.until(lambda: self._find(number) is not None, READY_WAIT_S)
        for answer in self._waiting.pop(number):
            try:
                answer(self._find(number) or self._rejection(number))
            except Exception:
                # A failing request must not crash the broker.
                self._replicas.channel.log("error", "request_failed", traceback=traceback.format_exc())

    # --- timers

    def _watch_time(self, state: State, name: str, due_ms: int) -> None:
        """Schedule `_time_passed` for `name` at `due_ms`, unless an earlier call is already scheduled."""
        where = state.number, name
        earlier = self._ticks.get(where)
        if earlier is not None and earlier.when_s <= due_ms / 1000:
            return  # heartbeats usually postpone a deadline before it expires
        if earlier is not None:
            earlier.cancel()
        self._schedule_tick(due_ms, where)

    def _schedule_tick(self, due_ms: int, where: tuple[int, str]) -> None:
        self._ticks[where] = self._timers.call_at(due_ms / 1000, partial(self._tick, where))

    def _tick(self, where: tuple[int, str]) -> None:
        del self._ticks[where]
        number, name = where
        log = self._logs.get(number)
        if log is None:
            return  # the coordinator has moved
        if self._replicas.may_serve():
            self._time_passed(log.state, name)
        else:
            self._schedule_tick(monotonic_ms() + FENCED_PAUSE_MS, where)

    # --- writes

    def _log_of(self, state: State) -> StateLog[State] | None:
        """Return the shard's log, or None if this broker no longer coordinates the shard."""
        log = self._logs.get(state.number)
        return log if log is not None and log.state is state else None

    def _append(
        self, state: State, records: list[Record], done: Acknowledge, *, producer: tuple[int, int] = (-1, -1)
    ) -> None:
        """Append records and call `done` once they are committed. `producer` is a transaction's (id, epoch)."""
        log = self._log_of(state)
        if log is None:
            done(ErrorCode.NOT_COORDINATOR)
            return
        timer: Timer

        def time_out() -> None:
            # The followers of a replaced leader fetch from its successor, and it cannot remove them from the ISR.
            nonlocal timer
            if self._replicas.is_fenced():
                log.fail_writes()
            else:
                timer = self._timers.call_at(trio.current_time() + FENCED_WRITE_TIMEOUT_S, time_out)

        def acknowledge(error: ErrorCode) -> None:
            timer.cancel()
            done(COORDINATOR_ERRORS.get(error, ErrorCode.UNKNOWN_SERVER_ERROR))

        timer = self._timers.call_at(trio.current_time() + FENCED_WRITE_TIMEOUT_S, time_out)
        log.append(records, acknowledge, *producer)
