"""What all parts of `KafkaObservations` read: the plan, the baseline, the fault, and the program's requests so far."""

from dataclasses import dataclass, field

from brokerdemo.kafka.request_faults import Point
from brokerdemo.testing.explore.planning.plan import Baseline, Plan, with_margin
from brokerdemo.testing.explore.planning.time_limits import QUIET_NS
from brokerdemo.testing.judge.history import ProgramHistory
from brokerdemo.testing.judge.records import RETRY_NS


@dataclass(slots=True, eq=False)
class RunContext:
    """The facts of one run, and the waiting times that follow from them."""

    plan: Plan
    baseline: Baseline
    point: Point | None
    """The fault of this run, or None in a clean run."""
    history: ProgramHistory = field(default_factory=lambda: ProgramHistory(0))
    """The program's Kafka requests. It is replaced after the setup, so do not keep a reference to it."""

    @property
    def pause_ns_max(self) -> int:
        """How long a program may make no progress before it counts as stuck.

        This is `--within` plus, with a margin, the program's start-up time or its longest pause in the clean runs.
        """
        return self.plan.within_ns + with_margin(max(self.baseline.startup_ns, self.baseline.pause_ns))

    @property
    def longest_wait_ns(self) -> int:
        """The longest idle time after which a run can go on or end. It is just too short to count as stuck."""
        return self.pause_ns_max - QUIET_NS

    @property
    def settling_ns(self) -> int:
        """How long a program with a known baseline must be idle before it has surely processed what it has read."""
        return QUIET_NS + with_margin(self.baseline.pause_ns)

    @property
    def retry_wait_ns(self) -> int:
        """`settling_ns`, plus the time for one retry."""
        return RETRY_NS + self.settling_ns

    @property
    def fetched_topics(self) -> set[str]:
        """The topics that the program has fetched from, whether or not it got a record."""
        return self.history.reads.topics | {topic for topic, _ in self.history.progress.positions}

    @property
    def written_topics(self) -> set[str]:
        """The topics to which the program has sent a record."""
        return {topic for topic, _ in self.history.writes.partitions}

    @property
    def unread_topics(self) -> set[str]:
        """The topics to which the program has written a record that it has not fetched."""
        topics = set()
        for batch in self.history.writes.batches:
            # Without a position, the current process has not fetched from the partition. A batch that is not delivered
            # may never become readable, for example if its transaction was aborted.
            position = self.history.progress.positions.get(batch.partition, 0)
            if batch.is_delivered and position < batch.offset + batch.records:
                topics.add(batch.partition.topic)
        return topics
