"""Tells the driver of a counted run how far the service has got, so that it knows how long to wait."""

from collections.abc import Collection
from math import inf

from brokerdemo.testing.judge.expectations import Service
from brokerdemo.testing.judge.matching import TopicRecord
from brokerdemo.testing.judge.observation import Stage
from brokerdemo.testing.judge.ties import Ties


class Ledger:
    """The records of a run so far, each with the time at which it appeared.

    An input is *open* until its stage has been closed. The methods that match records raise `UnknownFieldError`.
    """

    def __init__(self, service: Service, inputs_ns: dict[TopicRecord, int], outputs_ns: dict[TopicRecord, int]) -> None:
        self.inputs_ns = inputs_ns
        self.outputs_ns = outputs_ns
        self.stages: tuple[Stage, ...] = ()
        self.closed_ns = 0
        self._service = service
        self._ties: list[Ties] = []
        self._state_of_ties: object = None

    @property
    def ties(self) -> list[Ties]:
        """The outputs of the inputs, for each item of `writes`."""
        last_input = next(reversed(self.inputs_ns), None)  # an input may also be taken back
        if (state := (len(self.inputs_ns), last_input, len(self.outputs_ns), self.stages)) != self._state_of_ties:
            service, records = self._service, (self.inputs_ns, self.outputs_ns)
            self._ties = [Ties.of(service, rule, *records, self.stages) for rule in service.expectations]
            self._state_of_ties = state
        return self._ties

    def reconsider(self) -> None:
        self._ties = [ties.reconsidered() for ties in self.ties]

    def inputs_between(self, begin_ns: int, end_ns: float = inf) -> list[TopicRecord]:
        return [record for record, t_ns in self.inputs_ns.items() if begin_ns < t_ns <= end_ns]

    @property
    def unused_topics(self) -> list[str]:
        """The items of `writes` that have no output at all."""
        written = {record.topic for record in self.outputs_ns}
        return [rule.outputs for rule in self._service.expectations if written.isdisjoint(rule.output_topics)]

    @property
    def has_matches(self) -> bool:
        """True if each item of `writes` has an output that belongs to some input."""
        return all(any(ties.outputs.values()) for ties in self.ties)

    @property
    def is_exact(self) -> bool:
        return all(ties.is_exact for ties in self.ties)

    @property
    def idle_lines(self) -> set[int]:
        return {line for ties in self.ties for line in ties.idle_lines}

    @property
    def lacking(self) -> set[TopicRecord]:
        """The inputs that lack an output so far, whether they are open or not."""
        return {record for ties in self.ties for record in ties.lacking}

    def missing(self, until_ns: float = inf) -> list[TopicRecord]:
        """Return the open inputs from before `until_ns` that lack an output so far."""
        return list(filter(self.lacking.__contains__, self.inputs_between(self.closed_ns, until_ns)))

    def is_flowing(self, since_ns: int, at_least: int) -> bool:
        """Return whether that many inputs since `since_ns` have their outputs, including one of each partition."""
        first, lacking = self.ties[0], self.lacking
        due = [record for record in self.inputs_between(since_ns) if record in lacking or first.outputs.get(record)]
        answered = [record for record in due if record not in lacking]
        partitions = {record.partition for record in due}
        return len(answered) >= at_least and {record.partition for record in answered} == partitions

    def has_overtaken(self, inputs: Collection[TopicRecord]) -> bool:
        """Return whether each of these inputs is followed by one of its partition that has an output."""
        answered = sorted(record for ties in self.ties for record, outputs in ties.outputs.items() if outputs)
        latest = {record.partition: record.offset for record in answered}
        return self.is_exact and all(record.offset < latest.get(record.partition, -1) for record in inputs)
