"""Tracks how far a program has got, and how much input our own clients have given it."""

from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.kafka.request_log_entry import LogEntry, PartitionResult, RequestId
from brokerdemo.testing.judge.reads import Delivery, Reads


class ProgramProgress:
    """When a program has last worked, where it reads, and whether a rebalance keeps it waiting."""

    def __init__(self, reads: Reads) -> None:
        self._reads = reads
        self.last_record_ns = 0
        """When a record was last written or read."""
        self.positions: dict[TopicPartition, int] = {}
        """The next fetch offset in each partition that the program has fetched from since it was last started."""
        self.last_read: TopicPartition | None = None
        self._advanced_ns = 0
        self._joins_ns: dict[RequestId, int] = {}
        """For each JoinGroup request that awaits its response, the time until which the coordinator may delay it.

        The coordinator waits for the other members to rejoin, and gives up on a dead one after a session timeout.
        """

    def wrote(self, t_ns: int) -> None:
        self.last_record_ns = self._advanced_ns = t_ns

    def fetched(self, fetched: PartitionResult, delivery: Delivery, t_ns: int) -> None:
        """Record a Fetch response for one partition."""
        partition = fetched.topic_partition
        self.positions[partition] = fetched.next_offset or fetched.offset  # an empty response has no next offset
        # A program that rereads the same records in a loop is working (`last_record_ns`), but it does not advance.
        if delivery.records > delivery.repeated:
            self._advanced_ns = t_ns
        if delivery.records:
            self.last_record_ns, self.last_read = t_ns, partition

    def follow_rebalance(self, entry: LogEntry) -> None:
        """Record the arrival of a JoinGroup request, and count its response and an assignment as progress."""
        is_arrival_of_join = entry.session_timeout_ms and not entry.asked_ns
        if is_arrival_of_join:
            self._joins_ns[entry.request] = entry.t_ns + entry.session_timeout_ms * NS_PER_MS
        elif entry.request in self._joins_ns:
            del self._joins_ns[entry.request]
            self._advanced_ns = entry.t_ns
        elif entry.step == "assigned" and not entry.error:
            self._advanced_ns = entry.t_ns

    def started(self) -> None:
        self.positions.clear()

    def killed(self) -> None:
        self._joins_ns.clear()

    @property
    def advanced_ns(self) -> int:
        """When the program last wrote a record, fetched or committed a new one, or took a step in a rebalance."""
        return max(self._advanced_ns, self._reads.committed_ns)

    @property
    def joining_until_ns(self) -> int:
        """Until when a rebalance in progress may keep the program waiting, or 0 if there is none."""
        return max(self._joins_ns.values(), default=0)

    def has_worked_since(self, since_ns: int) -> bool:
        """Return whether the program has written, read or committed a record since `since_ns`."""
        return max(self.last_record_ns, self._reads.committed_ns) > since_ns


class FedInput:
    """The writes of our own clients, which are the program's input."""

    def __init__(self) -> None:
        self.ends: dict[TopicPartition, int] = {}
        """The offset after the last record that our own clients have written to each partition."""
        self._batch_sizes: dict[tuple[str, TopicPartition], int] = {}
        """The size of the latest batch that each connection of our own clients has sent to a partition."""

    def add(self, entry: LogEntry) -> None:
        """Update `ends` for a write of our own clients. The request has its size, and the response its offset."""
        for batch in entry.batches:
            self._batch_sizes[entry.client, batch.topic_partition] = batch.records
        for response in entry.produced:
            partition = response.topic_partition
            # The size is not known if the request arrived before the history began. The response still proves that
            # there is a record at its offset.
            records = self._batch_sizes.pop((entry.client, partition), 1)
            if not response.error:
                # The response to an idempotent retry has the batch's original offset, which may be below the end.
                self.ends[partition] = max(self.ends.get(partition, 0), response.offset + records)
