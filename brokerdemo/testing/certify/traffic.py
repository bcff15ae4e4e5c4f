"""Follows what any client can see of a service: its input and output topics, and the offsets of its group."""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import pairwise

import trio

from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.topic_partition import PartitionKey
from brokerdemo.kafka.client import real_time as time
from brokerdemo.kafka.client.admin import AdminClient
from brokerdemo.kafka.client.connection import Address, ConnectionEnded
from brokerdemo.kafka.client.consumer import Begin, Consumer, Place
from brokerdemo.kafka.client.event_loops import fetch_all
from brokerdemo.kafka.client.security_settings import Login
from brokerdemo.kafka.errors import KafkaError
from brokerdemo.kafka.record_batch import Record
from brokerdemo.testing.certify.options import CertifyOptions
from brokerdemo.testing.harness.observation.topic_reader import connected, partition_count
from brokerdemo.testing.judge.matching import RecordPosition, TopicRecord
from brokerdemo.testing.judge.records import SentBatch

READ_WITHIN_S = 60.0
POLL_S = 0.1


class Traffic:
    """The records of a service as a `read_committed` consumer gets them, each with the time at which it appeared."""

    def __init__(self, options: CertifyOptions, bootstrap: Sequence[Address], login: Login, admin: AdminClient) -> None:
        self.inputs_ns: dict[TopicRecord, int] = {}
        """The inputs that are counted, which are those of the first topic."""
        self.accepted_ns: dict[TopicRecord, int] = {}
        """When the user's feed has returned, for each input that is in no topic."""
        self.outputs_ns: dict[TopicRecord, int] = {}
        self.timestamps_ms: dict[TopicRecord, int] = {}
        """The timestamp of each record in all input topics."""
        self.group = ""
        """The group that reads the input, once that is known."""
        self.committed: dict[PartitionKey, int] = {}
        self.is_group_expected = bool(options.counted_topic)
        """While this is true, all groups are examined until one reads the input."""
        self._forgotten: set[RecordPosition] = set()
        self._commits_s: list[float] = []
        self._options = options
        self._bootstrap = bootstrap
        self._login = login
        self._admin = admin
        self._topics = [*options.service.reads, *options.service.output_topics]

    async def follow_topics(self) -> None:
        """Read the topics until cancelled, including the partitions that the service adds."""
        async with trio.open_nursery() as nursery:
            for topic in self._topics:
                nursery.start_soon(partial(self._read, topic, to_end=False))

    async def read_to_end(self) -> None:
        """Read all topics up to their current ends. Raises ClusterError if that is impossible."""
        for topic in self._topics:
            with trio.move_on_after(READ_WITHIN_S) as reading:
                await self._read(topic, to_end=True)
            if reading.cancelled_caught:
                raise ClusterError(Code.SCENARIO_BROKEN, f"{topic} could not be read back in {READ_WITHIN_S:g} s")

    async def _read(self, topic: str, *, to_end: bool) -> None:
        def enter(_broker: int, records: Iterator[tuple[int, Record]]) -> None:
            for partition, fetched in records:
                record = TopicRecord.of(topic, partition, fetched)
                if topic not in self._options.service.reads:
                    self.outputs_ns.setdefault(record, time.monotonic_ns())
                    continue
                if record.position in self._forgotten:
                    continue
                self.timestamps_ms[record] = fetched.timestamp_ms
                if topic == self._options.counted_topic:
                    self.inputs_ns.setdefault(record, time.monotonic_ns())

        async with connected(self._bootstrap, self._login) as (connections, _):
            begins = dict.fromkeys(range(await partition_count(connections, topic)), Begin(Place.START))
            await fetch_all(Consumer(topic, begins, to_end=to_end, whole=True), connections, enter)

    def forget(self, batches: Iterable[SentBatch]) -> None:
        """Leave the records of these batches out of the inputs, whether they have been read already or not."""
        self._forgotten = {record.position for batch in batches for record in batch.named_records()}
        for record in [record for record in self.timestamps_ms if record.position in self._forgotten]:
            del self.timestamps_ms[record]
            self.inputs_ns.pop(record, None)

    @property
    def all_inputs(self) -> list[TopicRecord]:
        """The inputs of all topics or of the user's feed, in the order in which they appeared."""
        return list(self.timestamps_ms or self.inputs_ns)

    # --- the group

    async def follow_group(self) -> None:
        """Keep `group` and `committed` up to date until cancelled."""
        while self.group or self.is_group_expected:
            began_s = trio.current_time()
            await self.read_group()
            # A shared cluster may have thousands of groups, so the pause grows with the time that a search takes.
            await trio.sleep(POLL_S if self.committed else POLL_S + trio.current_time() - began_s)

    async def read_group(self) -> None:
        """Update `group` and `committed`. Of several groups that read the input, the first to commit is chosen."""
        with suppress(KafkaError, ConnectionEnded):  # the brokers are being killed
            if self.committed or self._options.service.group:
                await self._examine(self._options.service.group or self.group)
                return
            for listed in await self._admin.groups():
                with suppress(KafkaError):  # it may have ended, or be somebody else's
                    await self._examine(listed.group_id)
                if self.committed:
                    return

    async def _examine(self, name: str) -> None:
        group = await self._admin.group(name)
        reads = self._options.counted_topic
        is_assigned = any(topic == reads for member in group.members for topic, _ in member.partitions)
        has_committed = any(topic == reads for topic, _ in group.offsets)
        if is_assigned or has_committed:
            self.group = name
        if has_committed and group.offsets != self.committed:
            self.committed = group.offsets
            self._commits_s = [*self._commits_s[-4:], trio.current_time()]

    def has_committed(self, inputs: Iterable[TopicRecord]) -> bool:
        """Return whether the group has committed all of these inputs."""
        return all(self.committed.get((record.topic, record.partition), 0) > record.offset for record in inputs)

    @property
    def has_committed_all(self) -> bool:
        """True if the group has committed every input. A topic that it reads without commits, as a table, is exempt."""
        topics = {topic for topic, _ in self.committed}
        return bool(topics) and self.has_committed(record for record in self.timestamps_ms if record.topic in topics)

    def commits_within(self, interval_s: float) -> bool:
        """Return whether two of the latest commits have followed each other that closely."""
        return any(later - earlier < interval_s for earlier, later in pairwise(self._commits_s))
