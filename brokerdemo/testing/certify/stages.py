"""The stages of a counted run, and the plan and the result of a control that repeats them."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import NamedTuple

from brokerdemo.testing.certify.ledger import Ledger
from brokerdemo.testing.certify.options import CertifyOptions
from brokerdemo.testing.certify.outcome import Outcome
from brokerdemo.testing.judge.findings import Findings
from brokerdemo.testing.judge.identifiers import Identifiers
from brokerdemo.testing.judge.matching import TopicRecord
from brokerdemo.testing.judge.reference import Records
from brokerdemo.testing.judge.suggestion import Advice


@dataclass(slots=True)
class Stage:
    """A part of a run that ends with a drained service: a fault, or the time before the first or after the last."""

    outcome: Outcome | None
    inputs: list[TopicRecord]
    """The counted inputs of this stage."""
    fed: int
    """The number of inputs of all topics at its end."""
    written: int
    """The number of outputs at its end."""
    after_recovery: list[TopicRecord] = field(default_factory=list)
    """The inputs that came when the service had resumed its work."""
    has_relay: bool = False
    """True if the service may have saved inputs in other topics, so that a late output shows no early commit."""
    advise: Callable[[Findings], list[Advice]] = lambda findings: []


class Observed(NamedTuple):
    """A run up to the end of its latest stage."""

    options: CertifyOptions
    identifiers: Identifiers
    ledger: Ledger
    stages: list[Stage]
    all_inputs: list[TopicRecord]
    index_of: Callable[[TopicRecord], int | None]
    """Returns the index of an input in the feed, if that is known."""

    @property
    def inputs_by_stage(self) -> list[list[TopicRecord]]:
        """The inputs of all topics in each stage."""
        ends = [stage.fed for stage in self.stages]
        return [self.all_inputs[begin:end] for begin, end in pairwise([0, *ends])]


class Plan(NamedTuple):
    """What a control is to do. The service drains after the inputs of each stage."""

    stages: Sequence[Records]
    speed: float
    ends_with_sigterm: bool
    """False for SIGKILL, after which Kafka Streams with exactly-once discards its local state at the next start."""
    is_complete: Callable[[int, Records], bool]
    """Gets the index of a stage and the outputs so far, and returns True if no further output is to be expected."""
    is_enough: Callable[[int, Records], bool] = lambda stage, outputs: False
    """Like `is_complete`, but applies only once the service has committed its input."""
    is_futile: Callable[[int, Records], bool] = lambda stage, outputs: False
    """Returns True if a stage has ended with outputs that make the later stages useless."""


class Control(NamedTuple):
    """The outputs that a control had written at the end of each stage, or why it has none."""

    outputs: list[list[TopicRecord]]
    failure: str = ""
