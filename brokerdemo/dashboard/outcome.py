"""The figures that the page gives for an incident. The captions, the questions and the summaries have no others."""

from brokerdemo.observe.statements import answers
from brokerdemo.observe.statements.measurements import Reports


class Outcome:
    """What `timeline` says about an incident, given the `reports` of all its members."""

    def __init__(self, reports: Reports, *, awaits_moves: bool) -> None:
        self.reports = reports
        self.loss, self.gaps, self.probed = answers.loss(reports), answers.gaps(reports), answers.prober(reports)
        self.prober_wait = self.probed and self.probed.wait
        self.awaits_moves = awaits_moves
        """True while replicas or leaders are about to move, or do. That may add to the producers' waits and losses."""
