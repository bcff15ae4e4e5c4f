"""The figures that the page gives for an incident. The captions, the questions and the summaries have no others."""

from collections.abc import Sequence
from typing import NamedTuple

from brokerdemo.observe.statements import answers
from brokerdemo.observe.statements import types as t
from brokerdemo.observe.statements.measurements import Reports


class Outcome(NamedTuple):
    """What `timeline` says about an incident, given the `reports` of all its members."""

    reports: Reports
    loss: t.RecordsLost | t.NoLoss | None
    gaps: Sequence[t.ProducerGap]
    probed: t.Probed | None
    awaits_moves: bool
    """True while replicas or leaders are about to move, or do. That may add to the producers' waits and losses."""

    @property
    def prober_wait(self) -> t.LongestWait | None:
        return self.probed and self.probed.wait


def outcome_of(reports: Reports, *, awaits_moves: bool) -> Outcome:
    return Outcome(reports, answers.loss(reports), answers.gaps(reports), answers.prober(reports), awaits_moves)
