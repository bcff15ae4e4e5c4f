"""The stages of a counted run, and the plan and the result of a control that repeats them."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from brokerdemo.certify.ledger import Ledger
from brokerdemo.certify.options import CertifyOptions
from brokerdemo.certify.outcome import Outcome
from brokerdemo.judge.findings import Findings
from brokerdemo.judge.identifiers import Identifiers
from brokerdemo.judge.matching import TopicRecord
from brokerdemo.judge.reference import Records
from brokerdemo.judge.suggestion import Advice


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
    advise: Callable[[Findings], list[Advice]] = lambda findings: []


class Observed(NamedTuple):
    """A finished run."""

    options: CertifyOptions
    identifiers: Identifiers
    ledger: Ledger
    stages: list[Stage]
    all_inputs: list[TopicRecord]


class Plan(NamedTuple):
    """What a control is to do. The service drains after the inputs of each stage."""

    stages: Sequence[Records]
    speed: float
    ends_with_sigterm: bool
    """False for SIGKILL, after which Kafka Streams with exactly-once discards its local state at the next start."""
    is_complete: Callable[[Records], bool] = lambda outputs: False
    """Returns True if further outputs could change nothing."""


class Control(NamedTuple):
    """The outputs that a control had written at the end of each stage, or why it has none."""

    outputs: list[list[TopicRecord]]
    failure: str = ""
