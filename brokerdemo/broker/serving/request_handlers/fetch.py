"""The Fetch handler: consumers read up to the high watermark, and followers up to the log end.

Consumers with read_committed read only up to the last stable offset, where the first open transaction begins. They
also get a list of aborted transactions, whose records they skip.

A fetch that finds fewer than `min_bytes` waits until there is enough data, its timeout expires, or another request
arrives on its connection. Followers use incremental fetch sessions (`core/replication/fetch_session.py`).
Consumers are declined a session, which every client accepts, so each of their requests lists all partitions.

After an election, a follower may name a leader epoch that this broker has yet to read. Its session then leaves the
partition out of responses until this broker has caught up, which is sooner than the follower would retry.

A follower that is out of sync may be throttled (`core/replication/throttle.py`).

With `replica.selector.class`, a consumer that names its rack may also read from a follower, up to that follower's own
high watermark (`brokerdemo/broker/replication/replica_selector.py`). With `--like-kafka`, so may any consumer while
the follower shuts down. One that sends no leader epoch then gets no error, and no new records until the broker exits.

Batches are verified when the response is sent. A partition whose next batch is damaged has no records until its log is
repaired or another replica leads. If no live replica has that batch, the error is CORRUPT_MESSAGE. With `--like-kafka`,
a consumer's batches are not verified.

Kafka counterpart: KafkaApis.handleFetchRequest, ReplicaManager.readFromLog, DelayedFetch.
"""

import math
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

import trio

from brokerdemo.broker.core.replication.fetch_session import FetchSession, Key, session_of
from brokerdemo.broker.core.replication.leader_epochs import EpochEnd, diverging
from brokerdemo.broker.core.replication.log_discard import Discard, FollowerFetch, Wait, must_discard
from brokerdemo.broker.core.replication.partition import Role
from brokerdemo.broker.core.replication.throttle import RECHECK_S, Limits
from brokerdemo.broker.replication.replica import Replica
from brokerdemo.broker.replication.replica_fetcher import MAX_WAIT_MS
from brokerdemo.broker.replication.replica_selector import preferred_read_replica, serves_as_follower
from brokerdemo.broker.serving.connection import PendingResponse, handles
from brokerdemo.broker.serving.consumer_activity import Fetch
from brokerdemo.broker.serving.kafka_apis import KafkaApis
from brokerdemo.broker.serving.repair_fetch import repair_response
from brokerdemo.broker.settings.definitions import FETCH_MAX_BYTES, MESSAGE_DOWNCONVERSION
from brokerdemo.broker.storage.log_file import LogSlice
from brokerdemo.broker.storage.segment import DamagedLogError, SegmentSlice
from brokerdemo.broker.timers import Timer, monotonic_ms
from brokerdemo.common.events import partition_name
from brokerdemo.common.internal_topics import INTERNAL_TOPICS, OWN_TOPICS
from brokerdemo.kafka.api.fetch import (
    FETCH,
    READ_COMMITTED,
    REPAIRING_REPLICA_ID,
    AbortedTransaction,
    EpochEndOffset,
    FetchableTopicResponse,
    FetchPartition,
    FetchRequest,
    FetchResponse,
    FetchTopic,
    PartitionData,
)
from brokerdemo.kafka.api.metadata import NodeEndpoint
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from brokerdemo.kafka.message_set import from_batches
from brokerdemo.kafka.record_batch import batches
from brokerdemo.kafka.schema import NO_UUID
from brokerdemo.kafka.server_connection import Request

# The magic byte for each Fetch version that needs legacy message sets. Conversion blocks the event loop, so it is
# capped.
MESSAGE_SETS = {0: 0, 1: 0, 2: 1, 3: 1}
CONVERTED_BYTES_MAX = 100_000
FOLLOWERS_SERVE_SINCE = 11  # the first Fetch version for which Kafka does not require the leader
OUT_OF_RANGE = (Discard.BEHIND_LOG_START, Discard.BEYOND_LOG_END, Discard.NO_EPOCH)
RETRIABLE_ERRORS = {
    Wait.FOR_ASSIGNMENT: ErrorCode.REPLICA_NOT_AVAILABLE,
    Wait.FOR_REGISTRATION: ErrorCode.BROKER_NOT_AVAILABLE,
    Wait.FOR_SYNC: ErrorCode.REPLICA_NOT_AVAILABLE,
    Wait.FOR_REPAIR: ErrorCode.REPLICA_NOT_AVAILABLE,
}
HINTED = (ErrorCode.NOT_LEADER_OR_FOLLOWER, ErrorCode.FENCED_LEADER_EPOCH)
# Earlier versions could name the leader but not its address. kafka-python crashes if it does not know that broker.
HINTS_SINCE = 16


@handles(FETCH)
def fetch(apis: KafkaApis, request: Request[FetchRequest], pending: PendingResponse) -> None:
    """Respond with records, immediately or as soon as `min_bytes` are available."""
    if request.body.replica.replica_id == REPAIRING_REPLICA_ID:
        pending.connection.mark_as_broker()
        pending.answer(repair_response(apis, request.body))
    else:
        _Fetch(apis, request, pending).run()


def _message_set(log_slice: LogSlice, magic: int, offset: int, read: Callable[[int], LogSlice | None]) -> bytes:
    """Convert the records from `offset` on to a message set. If `log_slice` has none, `read` the batches after it.

    A message set cannot hold markers or compacted offsets, so after an empty one the consumer asks for the same offset.
    """
    while True:
        stored = log_slice.read_bytes()
        if converted := from_batches(stored, magic, offset):
            return converted
        next_offset = max((header.last_offset + 1 for header, _ in batches(stored)), default=offset)
        if next_offset <= offset or (following := read(next_offset)) is None:
            return b""
        log_slice, offset = following, next_offset


class _Found(NamedTuple):
    """The records that a response has for one partition, and the limits of their lookup."""

    replica: Replica
    data: PartitionData
    records: SegmentSlice
    max_bytes: int
    end_offset: int


class _Fetch:
    def __init__(self, apis: KafkaApis, request: Request, pending: PendingResponse) -> None:
        body: FetchRequest = request.body
        limit_bytes = apis.live.present.get(FETCH_MAX_BYTES)
        body.max_bytes, body.min_bytes = min(body.max_bytes, limit_bytes), min(body.min_bytes, limit_bytes)
        self._apis = apis
        self._body = body
        self._version = request.version
        self._magic = MESSAGE_SETS.get(request.version)
        self._pending = pending
        self._client_id = request.client_id or ""
        sender = body.replica
        self._follower, self._broker_epoch = sender.replica_id, sender.replica_epoch
        self._followers_serve = apis.replica_manager.followers_serve
        self._rack = body.rack_id if self._followers_serve and self._follower < 0 else ""
        self._read_committed = body.isolation_level == READ_COMMITTED
        self._found_bytes = 0
        self._throttled_bytes = 0  # counted apart, so that they take no room from in-sync replicas
        self._throttled: list[tuple[PartitionData, Limits]] = []
        self._unverified: list[_Found] = []
        self._urgent = False  # respond without waiting, for example to report an error
        self._endpoints: dict[int, NodeEndpoint] = {}
        self._session: FetchSession | None = None  # only for a follower
        self._up_to_date: list[Key] = []  # partitions in which this response fully updates or pauses the follower
        self._awaits_epoch = False  # whether a partition was left out, because this broker lacks its leader epoch
        self._watched: list[Replica] = []  # only for a consumer
        self._timer: Timer | None = None
        self._fetch = Fetch(pending.connection, self._client_id, pending.arrived_ns) if self._follower < 0 else None

    def run(self) -> None:
        may_have_news = True
        if self._follower >= 0:
            self._pending.connection.mark_as_broker()
            try:
                self._session = session_of(self._apis.replica_manager.sessions, self._body)
            except KafkaError as error:
                self._pending.answer(FetchResponse(error_code=error.code, responses=[]))
                return
            self._apis.replica_manager.heard_ms[self._follower] = monotonic_ms()
            may_have_news = self._advance_high_watermarks(self._session)
        body = self._body
        asks = body.topics if self._session is None else self._session.partitions
        may_wait = body.min_bytes > 0 and body.max_wait_ms > 0 and bool(asks)
        if may_have_news or not may_wait:
            response = self._read()
            if self._is_enough or not may_wait:
                self._answer(response)
                return
        if self._session is not None:
            self._session.waiting = self
        else:
            self._watched = [r for t in body.topics for p in t.partitions if (r := self._replica(t, p)) is not None]
            for replica in self._watched:
                replica.consumers.add(self)
        # On Kafka, a consumer's next request on this connection has to wait for the fetch.
        if self._follower >= 0 or self._apis.metadata.takes_shortcuts:
            self._pending.end_wait = self._end_wait
        wait_ms = body.max_wait_ms
        if self._followers_serve and self._follower >= 0 and not self._apis.metadata.takes_shortcuts:
            # As on Kafka, the end of this wait brings the high watermark for which the follower's consumers wait.
            wait_ms = min(wait_ms, MAX_WAIT_MS)
        self._timer = self._apis.timers.call_at(trio.current_time() + wait_ms / 1000, self._end_wait)

    def answer_if_enough(self) -> None:
        self._record_left_out()
        if self._pending.frame is None:
            response = self._read()
            if self._is_enough:
                self._finish(response)

    @property
    def _is_enough(self) -> bool:
        """True if the response that was read last ends the wait."""
        return self._urgent or self._found_bytes >= self._body.min_bytes

    def _record_left_out(self) -> None:
        """Treat a waiting request whose partitions were left out as if it arrived now, unless its session has ended."""
        if self._awaits_epoch and self._pending.frame is None:
            self._awaits_epoch = False
            if self._session is not None and self._session is self._apis.replica_manager.sessions.get(self._follower):
                self._advance_high_watermarks(self._session)

    def _end_wait(self) -> None:
        self._record_left_out()
        if self._pending.frame is None:
            self._finish(self._read())

    def _finish(self, response: FetchResponse) -> None:
        assert self._timer is not None
        self._timer.cancel()
        if self._session is not None:
            self._session.waiting = None
        for replica in self._watched:
            replica.consumers.discard(self)
        self._answer(response)

    def _verify(self) -> None:
        """End each partition's records before the first damaged batch. A fetch that waits reads them only once."""
        for replica, data, records, _, _ in self._unverified:
            try:
                replica.read_ahead.verify(records, trio.current_time())
            except OSError as error:
                data.error_code = replica.log.files.failure(error).code
            if data.error_code or not data.records:
                data.records = b""

    def _answer(self, response: FetchResponse) -> None:
        self._verify()
        if self._throttled:
            self._pay_for_throttled()
        if self._session is not None:
            response.session_id = self._session.id
            for key in self._up_to_date:
                self._session.unmark(key)
            if self._followers_serve:
                self._session.note_high_watermarks(response)
        elif self._rack:
            self._report_read_replicas(response)
        if self._fetch is not None:
            self._pending.on_sent = self._fetch.note_sent
        self._pending.answer(response)
        for replica, _, records, max_bytes, end_offset in self._unverified:
            replica.read_ahead.prepare_next(replica.log, records, max_bytes, end_offset, trio.current_time())

    def _report_read_replicas(self, response: FetchResponse) -> None:
        partitions: dict[int, list[str]] = {}
        for asked, topic in zip(self._body.topics, response.responses, strict=True):
            for data in topic.partitions:
                if data.preferred_read_replica >= 0:
                    name = partition_name(self._topic_name(asked) or "", data.partition_index)
                    partitions.setdefault(data.preferred_read_replica, []).append(name)
        for follower, names in partitions.items():
            self._apis.client_notices.read_replica_chosen(self._client_id, self._rack, follower, names)

    # --- reading

    def _topic_name(self, topic: FetchTopic) -> str | None:
        return topic.topic if topic.topic_id == NO_UUID else self._apis.metadata.names.get(topic.topic_id)

    def _replica(self, topic: FetchTopic, asked: FetchPartition) -> Replica | None:
        return self._apis.replica_manager.replicas.get((self._topic_name(topic) or "", asked.partition))

    def _advance_high_watermarks(self, session: FetchSession) -> bool:
        """Record the follower's fetch offsets, which may advance high watermarks and acknowledge records.

        Return True if there may be something to tell the follower: records, offsets or an error.
        """
        manager, metadata, follower = self._apis.replica_manager, self._apis.metadata, self._follower
        prefixes = []
        for (topic_id, number), asked in tuple(session.marked.items()):
            replica = manager.replicas.get((metadata.names.get(topic_id, ""), number))
            if replica is None or replica.partition.leader_error(asked.current_leader_epoch):
                continue
            if asked.log_start_offset != replica.follower_starts.get(follower):
                replica.follower_starts[follower] = asked.log_start_offset
                metadata.notify()
            if self._is_prefix(replica, asked):
                versions = asked.topic_version, asked.state_version
                manager.follower_fetched(replica, follower, self._broker_epoch, asked.fetch_offset, *versions)
                prefixes.append((replica, asked))
        for replica, asked in prefixes:  # only now, because an acknowledgement may append to any log
            if asked.fetch_offset != replica.log.log_end_offset or self._has_new_offsets(replica, asked):
                return True
        return len(prefixes) < len(session.marked)

    def _has_new_offsets(self, replica: Replica, asked: FetchPartition) -> bool:
        """Return True if a follower must hear of the log start offset or the high watermark without delay."""
        if asked.log_start_offset < replica.log.log_start_offset <= asked.fetch_offset:
            return True  # it deletes the same records
        if self._session is None or not self._apis.replica_manager.pushes_high_watermarks:
            return False
        return self._session.high_watermarks.get(replica.key) != replica.partition.high_watermark

    def _diverging(self, replica: Replica, asked: FetchPartition) -> EpochEnd | None:
        log = replica.log
        own = log.leader_epochs.end_offset_for(asked.last_fetched_epoch, log.log_end_offset)
        return diverging(asked.last_fetched_epoch, asked.fetch_offset, own)

    def _is_prefix(self, replica: Replica, asked: FetchPartition) -> bool:
        """Return True if the follower's log is known to be a prefix of this one, so that its fetch offset counts."""
        if self._diverging(replica, asked) is not None:
            return False
        try:
            return self._must_discard(replica, asked, is_diverging=False) in (None, Discard.BEHIND_LOG_START)
        except KafkaError:
            return False  # the disk has failed, and the response says so

    def _must_discard(self, replica: Replica, asked: FetchPartition, *, is_diverging: bool) -> Discard | Wait | None:
        """Decide whether the follower must discard its log. Raise `KafkaError` if this log cannot be read."""
        broker, broker_epoch = self._apis.metadata.brokers.get(self._follower), self._broker_epoch
        intact_since = broker.intact_since if broker is not None and broker.epoch == broker_epoch else None
        is_internal = replica.topic in INTERNAL_TOPICS
        request = FollowerFetch(self._follower, broker_epoch, asked, is_diverging, is_internal, intact_since)
        return must_discard(replica.partition, replica.log, request)

    def _read(self) -> FetchResponse:
        self._found_bytes = self._throttled_bytes = 0
        self._urgent = False
        self._up_to_date.clear()
        self._throttled.clear()
        self._unverified.clear()
        topics = []
        for topic in self._body.topics if self._session is None else self._session.news():
            name = self._topic_name(topic)
            partitions = [data for asked in topic.partitions if (data := self._read_partition(name, asked))]
            if partitions or self._session is None:
                topics.append(FetchableTopicResponse(topic=topic.topic, topic_id=topic.topic_id, partitions=partitions))
        return FetchResponse(responses=topics, node_endpoints=list(self._endpoints.values()))

    def _read_partition(self, topic: str | None, asked: FetchPartition) -> PartitionData | None:
        """Return the partition's part of the response, or None if it is left out."""
        if topic is None:
            return self._reject(asked, ErrorCode.UNKNOWN_TOPIC_ID)
        replica = self._apis.replica_manager.replicas.get((topic, asked.partition))
        if replica is None:
            return self._reject(asked, self._apis.absence_error(topic, asked.partition), topic)
        partition, log = replica.partition, replica.log
        error = partition.leader_error(asked.current_leader_epoch)
        if error is ErrorCode.NOT_LEADER_OR_FOLLOWER and self._may_read_follower and serves_as_follower(replica):
            has_offset = log.log_start_offset <= asked.fetch_offset <= log.log_end_offset
            # With this replica's high watermark in the response, librdkafka would reset its position instead of asking
            # the leader, which may have the offset.
            error = ErrorCode.NONE if has_offset else ErrorCode.OFFSET_OUT_OF_RANGE
        if not error and self._follower < 0 and not self._apis.may_serve():
            error = ErrorCode.NOT_LEADER_OR_FOLLOWER
        if not error and self._magic is not None and not self._apis.live.present.get(MESSAGE_DOWNCONVERSION, topic):
            error = ErrorCode.UNSUPPORTED_VERSION
        if error:
            if error is ErrorCode.UNKNOWN_LEADER_EPOCH and self._session is not None and self._session.id:
                self._awaits_epoch = True
                return None
            return self._reject(asked, error, topic)
        data = PartitionData(
            partition_index=asked.partition,
            high_watermark=partition.high_watermark,
            last_stable_offset=log.last_stable_offset(partition.high_watermark),
            log_start_offset=log.log_start_offset,
            aborted_transactions=[] if self._read_committed else None,
            records=b"",
        )
        parted = self._diverging(replica, asked)
        try:
            if self._follower >= 0 and (decision := self._must_discard(replica, asked, is_diverging=bool(parted))):
                self._tell_follower(replica, decision, data)
            elif parted is not None:
                data.diverging_epoch = EpochEndOffset(epoch=parted.epoch, end_offset=parted.end_offset)
            elif self._rack and (follower := self._read_replica(replica, asked)) is not None:
                data.preferred_read_replica = follower
            elif self._is_throttled(replica, asked):
                self._read_throttled(replica, asked, data)
                return data
            else:
                self._read_records(replica, asked, data)
                return data
        except DamagedLogError as damage:
            if not replica.partition.damage.is_unavailable(damage.offset):
                return data
            data.error_code = ErrorCode.CORRUPT_MESSAGE
        except KafkaError as failure:
            data.error_code = failure.code
        if self._follower >= 0 and parted is None:
            data.log_start_offset = log.first_offset
        self._urgent = True
        return data

    @property
    def _may_read_follower(self) -> bool:
        stops_like_kafka = self._apis.replica_manager.stopping and not self._apis.metadata.takes_shortcuts
        accepts_follower = self._follower < 0 and self._version >= FOLLOWERS_SERVE_SINCE
        return bool(self._rack) or (stops_like_kafka and accepts_follower)

    def _read_replica(self, replica: Replica, asked: FetchPartition) -> int | None:
        if replica.partition.role is not Role.LEADER:
            return None
        brokers = self._apis.metadata.visible_brokers()
        return preferred_read_replica(replica, asked.fetch_offset, self._rack, self._pending.listener, brokers)

    def _tell_follower(self, replica: Replica, decision: Discard | Wait, data: PartitionData) -> None:
        """Make the follower discard its log, or retry. Start the sync that it has to wait for, if any."""
        if decision is Wait.FOR_SYNC:
            self._apis.replica_manager.flush(replica)
        if isinstance(decision, Wait):
            data.error_code = RETRIABLE_ERRORS[decision]
            return
        data.discard_reason = decision
        if decision in OUT_OF_RANGE:
            data.error_code = ErrorCode.OFFSET_OUT_OF_RANGE

    def _is_throttled(self, replica: Replica, asked: FetchPartition) -> bool:
        if self._follower < 0 or not replica.partition.is_catching_up(self._follower, asked.fetch_offset):
            return False
        return asked.throttled_max_bytes >= 0 or bool(self._apis.replica_manager.limits_of(replica, self._follower))

    def _read_throttled(self, replica: Replica, asked: FetchPartition, data: PartitionData) -> None:
        """Add to `data` the records that the throttles of both brokers allow. May raise `KafkaError`."""
        manager, log, now_s = self._apis.replica_manager, replica.log, trio.current_time()
        limits = manager.limits_of(replica, self._follower)
        allowed_bytes = min(manager.outbound.allowance(limits, now_s), self._body.max_bytes)
        if asked.throttled_max_bytes >= 0:
            allowed_bytes = min(allowed_bytes, asked.throttled_max_bytes)
        max_bytes = min(asked.partition_max_bytes, allowed_bytes - self._throttled_bytes)
        at_least_one = not self._throttled_bytes
        if max_bytes > 0 and (log_slice := log.read(asked.fetch_offset, max_bytes, log.log_end_offset, at_least_one)):
            data.records = log_slice
            self._throttled_bytes += len(log_slice)
        self._throttled.append((data, limits))
        self._up_to_date.append(replica.key)
        self._urgent = True

    def _pay_for_throttled(self) -> None:
        """Count the response's throttled records against the limits, and tell the follower for how long to pause."""
        limiter, now_s = self._apis.replica_manager.outbound, trio.current_time()
        for data, limits in self._throttled:
            limiter.record(limits, len(data.records or b""), now_s)
        for data, limits in self._throttled:
            data.throttled_ms = math.ceil(1000 * min(limiter.wait_s(limits, now_s), RECHECK_S))

    def _read_records(self, replica: Replica, asked: FetchPartition, data: PartitionData) -> None:
        """Add to `data` the records that the sender may read from its fetch offset on. May raise `KafkaError`."""
        log, at_least_one = replica.log, not self._found_bytes
        if self._follower >= 0:
            end = log.log_end_offset
            self._urgent |= self._has_new_offsets(replica, asked)
            # A follower of a coordinator's log takes an empty response as proof that it has the copies of the deleted
            # records, so the size limit must not cause one.
            at_least_one |= asked.log_start_offset < data.log_start_offset and replica.topic in INTERNAL_TOPICS
        else:
            end = data.last_stable_offset if self._read_committed else data.high_watermark
            if asked.fetch_offset < data.log_start_offset:
                raise KafkaError(ErrorCode.OFFSET_OUT_OF_RANGE)
        max_bytes = min(asked.partition_max_bytes, self._body.max_bytes - self._found_bytes)
        if self._magic is not None:
            max_bytes = min(max_bytes, CONVERTED_BYTES_MAX)
        look_up = log.find if self._magic is None else log.read  # a conversion cannot wait for the verification
        log_slice = look_up(asked.fetch_offset, max_bytes, end, at_least_one)
        if self._fetch is not None and replica.topic not in OWN_TOPICS:
            self._apis.consumer_activity.note(self._fetch, replica, asked.fetch_offset, end, log_slice)
        if log_slice is None:
            if self._follower >= 0 and replica.partition.is_level(self._follower):
                self._up_to_date.append(replica.key)
            return
        if self._magic is None:
            data.records = log_slice
            if self._follower >= 0 or self._apis.metadata.takes_shortcuts:
                self._unverified.append(_Found(replica, data, log_slice, max_bytes, end))
        else:
            read = partial(log.read, max_bytes=max_bytes, up_to_offset=end, at_least_one=at_least_one)
            data.records = _message_set(log_slice, self._magic, asked.fetch_offset, read)
        if self._read_committed:
            data.aborted_transactions = [
                AbortedTransaction(producer_id=aborted.producer_id, first_offset=aborted.first_offset)
                for aborted in log.aborted_transactions(asked.fetch_offset, end)
            ]
        self._found_bytes += log_slice.length

    def _reject(self, asked: FetchPartition, error: ErrorCode, topic: str = "") -> PartitionData:
        self._urgent = True
        data = PartitionData(partition_index=asked.partition, error_code=error, high_watermark=-1, records=b"")
        if error in HINTED and self._version >= HINTS_SINCE:
            data.current_leader, endpoint = self._apis.leader_hint(topic, asked.partition, self._pending.listener)
            if endpoint is not None:
                self._endpoints[endpoint.node_id] = endpoint
        return data
