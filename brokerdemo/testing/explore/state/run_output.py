"""The records that a program has written in one run, and how they differ from those of the clean runs."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.kafka.request_faults import INPUT
from brokerdemo.testing.explore.state.run_context import RunContext
from brokerdemo.testing.explore.state.run_input import RunInput
from brokerdemo.testing.judge.expectations import Expectation, Service
from brokerdemo.testing.judge.fates import Kind
from brokerdemo.testing.judge.findings import Findings
from brokerdemo.testing.judge.judging import judge
from brokerdemo.testing.judge.matching import TopicRecord
from brokerdemo.testing.judge.observation import Observation
from brokerdemo.testing.judge.records import Log
from brokerdemo.testing.judge.reference import Reference


@dataclass(slots=True, eq=False)
class RunOutput:
    """The result of the latest comparison of a run's topics with the clean runs."""

    _context: RunContext
    _input: RunInput
    logs: Mapping[TopicPartition, Log] = field(default_factory=dict)
    compared_ns: int = 0
    """The time just before `logs` were read. Later writes may be missing from them."""
    records: Mapping[str, list[TopicRecord]] = field(default_factory=dict)
    """The committed records of each topic that the program has written to."""
    findings: Findings = field(default_factory=Findings)
    is_all_found: bool = False
    """True if the latest comparison found every record of the clean runs. New input or progress resets it."""

    @property
    def is_missing_records(self) -> bool:
        return bool(self.findings.having(Kind.LOST, Kind.PENDING))

    @property
    def lacks_records(self) -> bool:
        """True if the latest comparison found a record of the clean runs missing, or a value that may be outdated."""
        # A wrong value may be a running total that has yet to include the last inputs.
        return self.is_missing_records or bool(self.findings.wrong)

    @property
    def doubts(self) -> list[str]:
        """Why a loss could have gone unnoticed. A doubt about an early commit is left out, as a crash tests that."""
        unknown = self.findings.having(Kind.UNKNOWN)
        return list(dict.fromkeys(fate.reason for fate in unknown if fate.may_be is not Kind.AT_RISK))

    def compare(self, references: Sequence[Reference], now_ns: int, *, is_finished: bool) -> None:
        """Compare `logs`, which were read after `now_ns`, with the clean runs."""
        history, plan, point = self._context.history, self._context.plan, self._context.point
        observation = Observation(
            history=history,
            logs=self.logs,
            until_ns=now_ns,
            is_finished=is_finished,
            references=references,
            accepted_ns={
                record: t_ns
                for index, record in enumerate(self._input.records)
                if record.partition < 0 and (t_ns := self._input.confirmed_ns(index))
            },
            offered_twice=[self._input.records[index] for index in self._input.offers.repeated],
            odd_input=point.action if point and point.request == INPUT else None,
        )
        self.compared_ns = now_ns
        self.records = {topic: observation.committed_in(topic) for topic, _ in sorted(history.writes.partitions)}
        declared = tuple(Expectation(choice, "") for choice in plan.writes)
        service = Service(
            expectations=declared,
            group=plan.group,
            once=plan.once,
            ordered=plan.ordered,
            has_our_inputs=not plan.has_feed_command,
        )
        self.findings = judge(observation, service)
        self.is_all_found = not self.lacks_records and not self.doubts
