"""The input of one run: how much of it has been fed, and how much of that the program has read and committed.

Every run gets the same input, in batches. The last one is written when the fault is over, so that the program has
to show that it still works. `feeding.py` decides when the next one is due.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field

from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.testing.explore.planning.offers import Offers
from brokerdemo.testing.explore.planning.plan import Kind
from brokerdemo.testing.explore.state.run_context import RunContext
from brokerdemo.testing.judge.matching import TopicRecord


@dataclass(slots=True, eq=False)
class RunInput:
    """The progress of one run through `plan.inputs`."""

    _context: RunContext
    batch_ends: list[int]
    """The total number of records that have been fed after each input batch.

    For example, `[6, 11, 12]` feeds six records, then five, and then the last one.
    """
    records_fed: int = 0
    """The number of records that have been written to the input topic, or handed to the feed command."""
    last_feed_ns: int = 0
    """When the latest input batch was fed, or 0."""
    first_batch_done_ns: int | None = None
    """When the program last made progress before its second input batch, if there was one."""
    offers: Offers = field(default_factory=Offers)
    feed_needs_program: bool = False
    """True if the feed command had not delivered a record by the time the program was started."""
    has_missed_a_commit: bool = False
    """True if an input batch was fed although the program had not committed the previous one."""

    # --- where it is

    @property
    def topics(self) -> frozenset[str]:
        """The topics that hold the input. With a feed command, these are written by it and read by the program."""
        context = self._context
        if not context.plan.has_feed_command:
            return frozenset(record.topic for record in context.plan.inputs[:1])  # all records have the same topic
        # The clean runs supply the topics that the program has yet to fetch from in this run. A fed topic that it never
        # fetches from holds no input.
        fed_topics = {topic for topic, _ in context.history.fed.ends}
        return context.baseline.input_topics | (fed_topics & context.fetched_topics)

    @property
    def records(self) -> Sequence[TopicRecord]:
        """The input records, with the partitions and offsets that they have in this run."""
        plan = self._context.plan
        # Only a feed command that writes to Kafka decides the offsets. One that calls an HTTP service has no topics.
        if plan.has_feed_command and self.topics:
            return self.offers.placed(plan.inputs, self.topics)
        return plan.inputs

    @property
    def program_kind(self) -> Kind:
        """The kind of the program, judged by how it gets its input. Never `BATCH_JOB`, which only an exit shows."""
        if self.topics:
            return Kind.SERVICE
        return Kind.FED_SERVICE if self._context.plan.inputs else Kind.SOURCE

    # --- how much has been fed

    @property
    def next_batch(self) -> range:
        """The indexes of the records to feed next while the fault has not been triggered."""
        ends = self._remaining_ends
        return range(self.records_fed, ends[0]) if ends else range(0)

    @property
    def rest(self) -> range:
        """The indexes of all records that are left. After the fault, they are fed at once."""
        ends = self._remaining_ends
        return range(self.records_fed, ends[-1]) if ends else range(0)

    @property
    def _remaining_ends(self) -> list[int]:
        return [end for end in self.batch_ends if end > self.records_fed]

    @property
    def is_offering(self) -> bool:
        """True if the feed command has records that are yet to be accepted."""
        return self._context.plan.has_feed_command and len(self.offers.accepted) < self.records_fed

    @property
    def is_all_fed(self) -> bool:
        return self.records_fed >= len(self._context.plan.inputs) and not self.is_offering

    # --- how much the program has read and committed

    @property
    def _end_offsets(self) -> dict[TopicPartition, int]:
        """The offset after the last record that has been fed to each partition."""
        plan, history = self._context.plan, self._context.history
        if plan.has_feed_command:
            topics = self.topics
            return {partition: end for partition, end in history.fed.ends.items() if partition.topic in topics}
        fed = (record for records in (plan.inputs, *plan.other_inputs) for record in records[: self.records_fed])
        return {record.topic_partition: record.offset + 1 for record in fed}

    @property
    def positions(self) -> list[int]:
        """The next fetch offset in each partition of the input that the current process has fetched from."""
        topics = self.topics
        return [offset for (topic, _), offset in self._context.history.progress.positions.items() if topic in topics]

    @property
    def is_read(self) -> bool:
        """True if the program has fetched the input so far."""
        # The end offsets may not include the record that the feed command is still delivering.
        if self.is_offering:
            return False
        positions = self._context.history.progress.positions
        return all(positions.get(partition, 0) >= end for partition, end in self._end_offsets.items())

    @property
    def is_committed(self) -> bool:
        """True if the program has committed the input so far."""
        if not self.records_fed or self.is_offering:
            return False
        return self._context.history.has_committed(self._end_offsets)

    @property
    def is_all_committed(self) -> bool:
        return self.is_all_fed and self.is_committed

    @property
    def is_skipped(self) -> bool:
        """True if the program has skipped its existing input unexpectedly, as with `auto.offset.reset=latest`.

        That shows in a fetch at an offset above 0, although the program has not received a record of its input.
        """
        context = self._context
        # Once a clean run has shown `starts_at_end`, input is fed only while the program is fetching.
        if context.baseline.starts_at_end or not context.plan.inputs:
            return False
        is_past_a_record = any(offset != 0 for offset in self.positions)
        has_read_a_record = not self.topics.isdisjoint(context.history.reads.topics)
        return is_past_a_record and not has_read_a_record

    def confirmed_ns(self, index: int) -> int | None:
        """Return when the program committed the offset of an input, or None if it has not.

        For a program that reads no input topic, such as an HTTP service, return when it accepted the input.
        """
        if not self.topics:
            accepted = self.offers.accepted
            return accepted[index].accepted_ns if index < len(accepted) else None
        record = self.records[index]
        commits_ns = []
        for group in self._context.history.reads.groups.values():
            cursor = group.cursors.get(record.topic_partition)
            if cursor and (commit := cursor.commit_of(record.offset)):
                commits_ns.append(commit.t_ns)
        # If several of the program's groups read the input, the first commit counts.
        return min(commits_ns, default=None)

    @property
    def late_write_ns(self) -> int:
        """The time from the commit of the input to the last write, or 0 if no write has followed that commit."""
        if not self.is_committed:
            return 0
        history = self._context.history
        return max(0, history.writes.last_sent_ns - history.reads.committed_ns)
