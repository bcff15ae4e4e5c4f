"""Everything that was seen of one run. The tools gather it, and the judge only reads it."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from math import inf
from typing import NamedTuple

from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.kafka.request_faults import Action
from brokerdemo.testing.judge.history import ProgramHistory
from brokerdemo.testing.judge.matching import TopicRecord
from brokerdemo.testing.judge.records import Log, SentBatch
from brokerdemo.testing.judge.reference import Records, Reference

START, BASELINE = 0, 1
"""The indexes of the first two stages: the time in which the service starts, and its work before the first fault."""


class Stage(NamedTuple):
    """A part of a run that ends with a drained service: a fault, or a time before the first or after the last."""

    fed_ns: int
    """The time up to which the inputs belong to it."""
    drained_ns: int
    """The time up to which the outputs do."""
    fault: str = ""
    recovered_ns: float = inf
    """When the service had resumed its work after the fault, or after the baseline."""


class Control(NamedTuple):
    """What a run without faults had written at the end of each stage from the baseline on, or why it is of no use."""

    outputs: Sequence[Records]
    failure: str = ""


class Output(NamedTuple):
    """A stored record's batch, and when it became safe: when it was acknowledged, or its transaction was committed.

    Both fields keep their defaults if no client under test has sent the record.
    """

    safe_ns: float = 0
    batch: SentBatch | None = None

    @property
    def is_in_open_transaction(self) -> bool:
        return self.safe_ns == inf


@dataclass(frozen=True, slots=True, kw_only=True)
class Observation:
    """A run up to `until_ns`. On an external cluster, `history` and `logs` are empty."""

    history: ProgramHistory
    logs: Mapping[TopicPartition, Log]
    """The stored records. They must have been read after `until_ns`."""
    until_ns: int
    in_flight: Sequence[SentBatch] = ()
    """The batches that may still be retried, and so do not count as given up."""
    due_ns: float = inf
    """The time of the last input that the service has been given time for. A producer may go on writing after it."""
    is_time_up: bool = False
    """True if the tool is not going to wait any longer for the outputs of those inputs."""
    is_finished: bool = False
    """True if the service has ended or claimed to be done, so that it holds nothing in its memory any more."""
    inputs_ns: Mapping[TopicRecord, int] | None = None
    """The inputs that we have fed, each with its time. By default, they are the records of the input topics."""
    accepted_ns: Mapping[TopicRecord, int] = frozendict()
    """When the service has accepted each input that a feed has delivered to it without a topic."""
    outputs_ns: Mapping[TopicRecord, int] | None = None
    """The outputs that our own consumer has read, each with its time. By default, they are taken from `logs`."""
    stages: Sequence[Stage] = ()
    controls: Sequence[Control] = ()
    """The runs without faults that the judge has asked for, in that order."""
    references: Sequence[Reference] | None = None
    """What each topic must hold, if runs without faults have come first. They then replace the expectations."""
    has_rejected_input: bool = False
    was_restarted: bool = False
    offered_twice: Sequence[TopicRecord] = ()
    """The inputs that the feed has offered again after a failure, although the service may have processed them."""
    odd_input: Action | None = None
    """The kind of unusual record that was put among the inputs, and that no run without faults has had."""

    def inputs_in(self, topic: str) -> Mapping[TopicRecord, int]:
        """Return the inputs, each with the time at which it was written; 0 if that was before the history began."""
        if self.inputs_ns is not None:
            return self.inputs_ns
        logs, written_ns = sorted(self.logs.items()), self.history.reads.written_ns
        return {each: written_ns(key, each.offset) for key, log in logs if key.topic == topic for each in log.records}

    def stored_in(self, topic: str) -> dict[TopicRecord, Output]:
        """Return the records of a topic with the time at which each was safe. That is `inf` in an open transaction."""
        stored: dict[TopicRecord, Output] = {}
        for partition, log in sorted(self.logs.items()):
            if partition.topic == topic:
                for batch, is_open in log.data_batches:
                    sent = self.history.writes.origin(partition, batch.header)
                    stored |= dict.fromkeys(batch.records, _output(sent, is_open=is_open))
        return stored

    def committed_in(self, topic: str) -> list[TopicRecord]:
        """Return the records of a topic that a `read_committed` consumer gets."""
        return [record for record, output in self.stored_in(topic).items() if not output.is_in_open_transaction]


def _output(batch: SentBatch | None, *, is_open: bool) -> Output:
    if batch is None:
        return Output()
    if is_open and not batch.committed_ns:
        return Output(inf, batch)
    # Without an acknowledgement, the client may have found out in another way that the batch was stored.
    return Output(batch.committed_ns or batch.acked_ns or batch.first_sent_ns, batch)
