"""The history of a program's requests, built from the brokers' request logs (`broker/serving/request_log.py`).

`ProgramHistory` decides what each log entry means: an arrival, an effect, or a response that a client has received. It
passes that on to its parts, which each answer one kind of question.
"""

from collections import defaultdict, deque
from collections.abc import Container, Mapping
from copy import copy

from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.kafka.client_ids import is_internal_client
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.request_log_entry import LogEntry, PartitionResult, RequestId
from brokerdemo.testing.judge.exclusive_ids import ExclusiveIds
from brokerdemo.testing.judge.libraries import Client, Library
from brokerdemo.testing.judge.progress import FedInput, ProgramProgress
from brokerdemo.testing.judge.reads import Cursor, Reads
from brokerdemo.testing.judge.records import SentBatch, Writes
from brokerdemo.testing.judge.routine import Routine
from brokerdemo.testing.judge.waits import Waits


class ProgramHistory:
    """Everything that the clients under test have written, fetched and committed since `start_ns`.

    `wall_clock_ns` is the offset of the wall clock from the monotonic clock that the request logs use.
    """

    def __init__(self, wall_clock_ns: int, start_ns: int = 0) -> None:
        self.wall_clock_ns = wall_clock_ns
        self._start_ns = start_ns
        self.writes = Writes()
        self.reads = Reads()
        self.fed = FedInput()
        self.progress = ProgramProgress(self.reads)
        self.routine = Routine(self.writes, self.reads, start_ns)
        self.waits = Waits(self.writes, self.reads, self.routine, wall_clock_ns=wall_clock_ns, start_ns=start_ns)
        self.exclusive_ids = ExclusiveIds()

        self.requests: deque[LogEntry] = deque(maxlen=100_000)
        self.clients: defaultdict[str, Client] = defaultdict(Client)
        self.first_trigger: LogEntry | None = None
        """The first request that triggered a request fault."""
        self.triggered_ns = 0
        """When a request last triggered a request fault."""
        self.transaction_timeout_ns = 0
        """The `transaction.timeout.ms` of the most recent transactional producer."""
        self.stopped_ns = 0
        """When the program was sent SIGTERM during the current fault, or exited because its buffer was full; or 0."""
        self.killed_ns = 0
        """When the program was last killed, or 0."""
        self.observed_until_ns = 0
        """When the test that these requests belong to has ended, or 0."""
        self.deleted_ns: dict[str, int] = {}
        """When each deleted topic was last deleted."""
        self._withheld: set[RequestId] = set()
        """The requests that have taken effect while a fault was holding back their response."""

    # --- requests

    def add(self, entry: LogEntry) -> None:
        """Add the next entry of the request logs. Entries must be added in causal order."""
        # The writes of our own clients count here too: they are the input that the program has to read.
        for response in entry.produced:
            if not response.error:
                self.reads.written(response.topic_partition, response.offset, entry.t_ns)
        if is_internal_client(entry.client_id):
            self.fed.add(entry)
            return
        # Only fetches are dropped. A write or a commit of a killed program takes effect all the same.
        # The connection cannot show whose fetch it is, because a new process may get the port of the dead one.
        if entry.fetched and entry.arrived_ns <= self.killed_ns < entry.t_ns:
            return  # the client was dead, so it never received this response
        self.requests.append(entry)
        self.clients[entry.client_id].add(entry)
        if entry.struck:
            self.triggered_ns = entry.t_ns
            if self.first_trigger is None:
                self.first_trigger = entry
        self.progress.follow_rebalance(entry)
        for fields in entry.batches:
            self._sent(self.writes.sent(entry, fields))
        # Only the entries of an effect or a response have `asked_ns`. A delayed response has one of each, and its
        # effect must count once: a delayed EndTxn must not end the producer's next transaction too.
        if entry.asked_ns and entry.request not in self._withheld:
            self._took_effect(entry)
        if entry.withheld:
            self._withheld.add(entry.request)
        if entry.is_response:
            self._responded(entry)

    def _took_effect(self, entry: LogEntry) -> None:
        """Record what a request changed on the brokers, whether or not its client learned of it."""
        if entry.committed:
            # A delayed response may be all that the history has of an older commit. Its topic may have been created
            # anew since, and the new records would then seem to have been committed before they were written.
            if entry.asked_ns >= self._start_ns:
                self.reads.commit_request(entry)
        elif entry.step:
            self.reads.membership(entry)
            if entry.step == "join":
                self.exclusive_ids.member_joined(entry)
        elif entry.producer and not entry.error:  # EndTxn
            committed_ns = entry.asked_ns if entry.commits else 0
            self.writes.transaction_ended(entry.producer, committed_ns)
            self.reads.transaction_ended(entry.producer, committed_ns)
        elif entry.api == "InitProducerId" and entry.transactional_id and not entry.error:
            self.exclusive_ids.producer_initialized(entry)
            self.transaction_timeout_ns = entry.transaction_timeout_ms * NS_PER_MS

    def _responded(self, entry: LogEntry) -> None:
        """Record what a client learned from a response."""
        for response in entry.produced:
            if (batch := self.writes.produced(entry, response)) is not None:
                self._acknowledged(batch, entry.t_ns)
        for fetched in entry.fetched:
            if not fetched.error:
                self._fetched(entry, fetched)
            # A follower may merely lag, so its consumer asks the leader next and does not reset its position.
            elif fetched.error == ErrorCode.OFFSET_OUT_OF_RANGE and not fetched.is_from_follower:
                self.reads.fetched_out_of_range(entry, fetched)
        for position in entry.positions:
            self.reads.position(entry, position)

    def _sent(self, batch: SentBatch) -> None:
        """Record an attempt at a batch. With acks=0, its producer takes it for written at once."""
        if len(batch.sent_ns) > 1:
            return
        self.waits.first_sent(batch)
        if not batch.acks:
            self._acknowledged(batch, batch.first_sent_ns)

    def _acknowledged(self, batch: SentBatch, t_ns: int) -> None:
        self.waits.acknowledged(batch, t_ns)  # first, because it asks the routine when this write was due
        self.routine.wrote(t_ns)
        self.progress.wrote(t_ns)

    def _fetched(self, entry: LogEntry, fetched: PartitionResult) -> None:
        delivery = self.reads.fetched(entry, fetched)
        self.waits.delivered(entry, fetched.topic_partition, delivery)
        self.routine.fetched(fetched.topic_partition, entry.t_ns)
        self.progress.fetched(fetched, delivery, entry.t_ns)

    # --- events that the requests do not show

    def started(self, now_ns: int) -> None:
        """Record a start of the program."""
        self.routine.started(now_ns)
        self.progress.started()

    def begin(self, now_ns: int) -> None:
        """Mark the start of a fault."""
        self.stopped_ns = 0
        self.waits.reset()
        self.routine.begin(now_ns)

    def killed(self, now_ns: int) -> None:
        """Record that the program was killed. The brokers may still respond to its last requests after that."""
        self.killed_ns = now_ns
        self.routine.killed(now_ns)
        self.progress.killed()
        self.writes.forget_unsettled(now_ns)

    def topic_deleted(self, topic: str, t_ns: int) -> None:
        """Record the deletion of a topic. The records that were consumed until then are not expected in its log.

        Example: a test reads and commits ten orders, deletes the topic, and creates it again for its next step. The
        new log lacks the ten orders, or has other records at their offsets, and yet none is lost.
        """
        consumed = {key: self.reads.consumed_until(key) for key in self.writes.partitions if key.topic == topic}

        def is_consumed(batch: SentBatch) -> bool:
            if batch.partition not in consumed:
                return False
            # A batch with acks=0 has no known offset, so it is assumed to be consumed. Any other batch has the
            # offset -1 until it is acknowledged, and then counts as consumed if its last record was.
            return not batch.acks or 0 <= batch.offset <= consumed[batch.partition] - batch.records

        self.writes.forget(is_consumed)
        self.reads.forget_topic(topic)
        self.deleted_ns[topic] = t_ns

    # --- questions about the requests, or about several parts

    def of_this_fault(self) -> ProgramHistory:
        """Return a view that keeps the times and the activity of the current fault when the next one begins."""
        view = copy(self)
        view.routine, view.waits = copy(self.routine), copy(self.waits)
        return view

    @property
    def topics(self) -> set[str]:
        """The topics that the clients have written, or that a group has read."""
        partitions = [*self.writes.partitions, *(key for group in self.reads.groups.values() for key in group.cursors)]
        return {partition.topic for partition in partitions}

    def sent(self, api: str, since_ns: int = 0) -> list[LogEntry]:
        """Return the first entry of each request of one type that arrived after `since_ns`.

        The entry that only marks a triggered fault is skipped, because it has neither the records nor the response.
        """
        # Going backwards, an earlier entry of a request replaces its later one, and keeps that one's place.
        first_entries = {sent.request: sent for sent in reversed(self.requests) if sent.api == api and not sent.struck}
        return [sent for sent in reversed(first_entries.values()) if sent.arrived_ns > since_ns]

    def library(self, client_id: str) -> Library:
        return self.clients[client_id].library

    @property
    def group_ids(self) -> set[str]:
        """The names of all groups that the program has mentioned, even if only in FindCoordinator."""
        return {entry.group for entry in self.requests if entry.group} | self.reads.groups.keys()

    @property
    def takeover_ns(self) -> int:
        """How long the brokers may make a new instance wait for the session or the transaction of a killed one."""
        members = (member for group in self.reads.groups.values() for member in group.members.values())
        return max([self.transaction_timeout_ns, *(member.session_timeout_ns for member in members)])

    def uncommitted_in(self, topics: Container[str]) -> bool:
        """Return whether a group that reads one of these topics has yet to commit one of the program's records."""
        latest = {batch.partition: batch for batch in self.writes.batches if batch.is_delivered}
        return any(
            self.reads.is_read_by_group(partition.topic)
            and self.reads.committed(partition) < batch.offset + batch.records
            for partition, batch in latest.items()
            if partition.topic in topics
        )

    def has_committed(self, inputs: Mapping[TopicPartition, int]) -> bool:
        """Return whether the running program has committed its input up to these offsets.

        If it also consumes a topic that it writes, such as a repartition topic of Kafka Streams, it must have committed
        all records of that topic too.
        """
        ends = dict(inputs)
        for batch in self.writes.batches:
            if batch.is_delivered:
                ends[batch.partition] = max(ends.get(batch.partition, 0), batch.offset + batch.records)
        input_topics = {topic for topic, _ in inputs}
        # Before the first commit of an input topic, the loop below would find no input partition to check.
        if not any(input_topics & group.committed_topics for group in self.routine.groups):
            return False
        for group in self.routine.groups:
            # A group that commits an input topic answers for all of its partitions, also those that it has not read.
            fed = [partition for partition in inputs if partition.topic in group.committed_topics]
            own = [partition for partition in ends if partition not in inputs and partition in group.cursors]
            if any(group.cursors.get(partition, Cursor()).committed < ends[partition] for partition in [*fed, *own]):
                return False
        return True
