"""The result of a certification, as the command prints it and the fixture returns it."""

import json
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, cast

from brokerdemo.certify.deployment import OUTPUT
from brokerdemo.certify.faults import OUTAGES
from brokerdemo.certify.ledger import Count
from brokerdemo.certify.options import CertifyOptions
from brokerdemo.certify.outcome import CHECK, Outcome, on_failures, on_outages, verdict_on
from brokerdemo.external.drill_report import THROTTLED, DrillReport
from brokerdemo.external.requirements import REQUEST_LOGS
from brokerdemo.judge.suggestion import Advice
from brokerdemo.judge.verdict import Verdict
from brokerdemo.plurals import plural
from brokerdemo.redaction import shown_command

DRILL_FILE = "drill.json"
LOST_FILE = "lost.ndjson"
_FROM_REQUESTS = ("written", "read", "at_risk", "stored_twice", "read_twice", "given_up", "skipped", "not_copied")
"""The JSON fields of a fault that an external cluster does not reveal."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Certified:
    """The result of the `certify` fixture, summed over all faults.

    The counts are None unless the service has both an input of ours and `writes`.
    """

    inputs: int | None
    """The number of inputs that were stored in the input topic, or that the service has accepted."""
    rejected: int | None
    """The number of inputs that the feed could not deliver."""
    outputs: int | None
    """The number of records that the inputs have in the output topics."""
    lost: int | None
    """The number of lost inputs. It is never above 0, because the test would have failed."""
    duplicates: int | None
    """The number of outputs that repeat an earlier one, or None if only the last value of each key was compared."""
    longest_wait_ms: float | None
    """The longest time from an input to its output. Without counts, the longest wait for a write or a read."""
    faults: dict[str, Count]
    """The counts and the wait of each fault, by its name. A service without `writes` has them too."""
    skipped: dict[str, str]
    """The reason why each of the other faults was not tried."""
    warnings: list[str]
    """What the verdict warns of or could not see."""


@dataclass(slots=True)
class Report:
    """The outcomes of a certification so far. `paint` gives a text the colour of a role, such as `bad`."""

    options: CertifyOptions
    directory: Path
    paint: Callable[[str, Any], str] = lambda text, role: text
    outcomes: list[Outcome] = field(default_factory=list)

    @property
    def drill(self) -> DrillReport | None:
        """What the run has done to an external cluster, once it has ended."""
        with suppress(OSError, ValueError):
            return cast("DrillReport", json.loads((self.directory / DRILL_FILE).read_text(encoding="utf-8")))
        return None

    @property
    def verdict(self) -> Verdict:
        return verdict_on(self.outcomes)[0]

    @property
    def _tried(self) -> list[Outcome]:
        return [outcome for outcome in self.outcomes if not outcome.skipped]

    def header(self) -> str:
        first, second = ("inputs", "outputs") if self.options.is_counted else ("written", "read")
        return self.paint(_row("", first, second, "lost", "twice", "longest wait"), "dim")

    def rows(self, outcome: Outcome) -> list[str]:
        """Format one row of the table, followed by its failures and advice."""
        if outcome.skipped:
            return [f"{outcome.fault:<19}{self.paint(f'skipped: {outcome.skipped}', 'dim')}"]
        lines = outcome.notes()
        for advice in outcome.advice:
            lines.append(f"{self.paint(advice.setting, 'strong')}: {advice.why}" if advice.setting else advice.why)
        return [f"{self._numbers(outcome)}  {self._status(outcome)}", *(f"    {line}" for line in lines)]

    def _numbers(self, outcome: Outcome) -> str:
        count, activity = outcome.count, outcome.findings.activity
        wait = "-" if outcome.longest_wait_ms is None else f"{outcome.longest_wait_ms / 1000:.2f} s"
        if count is not None:
            lost = outcome.lost if outcome.is_loss_known else "-"
            twice = outcome.duplicates if outcome.shows_duplicates else "-"
            return _row(outcome.fault, count.inputs, count.outputs, lost, twice, wait)
        if self.options.is_counted or outcome.fault == CHECK:
            return _row(outcome.fault, *"-----")
        if activity.longest_wait is not None and not activity.longest_wait.is_over:
            wait = f"> {wait}"
        twice = outcome.findings.stored_twice + activity.read_twice
        return _row(outcome.fault, activity.acked, activity.read, outcome.lost, twice, wait)

    def _status(self, outcome: Outcome) -> str:
        if not outcome.is_judged:
            return self.paint("not judged", "warn")
        if outcome.failed:
            return self.paint("FAILED", "bad")
        is_warning = outcome.outage_warning or outcome.findings.at_risk or outcome.findings.lost
        return self.paint("warning", "warn") if is_warning else self.paint("survived", "good")

    def remarks(self) -> Iterator[str]:
        """Yield the lines below the table: how outputs were matched, and what may be different on Apache Kafka."""
        options, tried = self.options, self._tried
        # The last comparison has seen the most records, so its choice of identifier is the best.
        for method in next((outcome.matched for outcome in reversed(tried) if outcome.matched), ()):
            yield f"expect   {method}"
        for control in dict.fromkeys(outcome.control for outcome in tried if outcome.control):
            yield f"control  {control}"
        if self._is_inexact or self.verdict is Verdict.NOT_JUDGED:
            for hint in [outcome.exact_matching for outcome in tried if outcome.exact_matching][-1:]:
                yield f"hint     {hint}"
        for warning in self._portability_warnings:
            yield f"{self.paint('warning', 'warn')}  {warning}"
        if rates := [
            outcome.fed_per_s for outcome in tried if outcome.fed_per_s and outcome.fed_per_s < options.feed_per_s
        ]:
            yield f"note     it lagged without a fault, so it got {rates[0]:.1f} inputs a second"
        if self._is_throttled:
            yield f"{self.paint('warning', 'warn')}  {THROTTLED}"
        if options.cluster.lacks(REQUEST_LOGS):
            yield "skipped  advice and the check for early commits, which need the request logs of our brokers"
        elif not options.cluster.fails_over_slowly and not any(outcome.fault in OUTAGES for outcome in tried):
            yield "note     no failover took as long as on Apache Kafka, about 10 s; see --like-kafka"
        if any(outcome.lost_records for outcome in tried):
            yield f"lost     {self.directory / LOST_FILE}"
        yield f"output   {self.directory / OUTPUT}"

    @property
    def _is_inexact(self) -> bool:
        """True if outputs were only counted, so that a duplicate could have hidden a loss."""
        return any(outcome.is_only_counted for outcome in self.outcomes)

    @property
    def _is_throttled(self) -> bool:
        return any(outcome.is_throttled for outcome in self.outcomes) or bool(self.drill and self.drill["throttled_ms"])

    @property
    def _portability_warnings(self) -> list[Advice]:
        """Each warning about Apache Kafka, once. Every outcome repeats those of the earlier ones."""
        return list(dict.fromkeys(warning for outcome in self.outcomes for warning in outcome.warnings))

    def verdict_text(self) -> str:
        """Return the verdict with its reason, such as `FAILED: it lost records in kill_leader_ahead`."""
        verdict, doubt = verdict_on(self.outcomes)
        if verdict is Verdict.FAILED:
            return f"{self.paint('FAILED', 'bad')}: {on_failures(self.outcomes)}"
        if verdict is Verdict.NOT_JUDGED:
            return f"{self.paint('not judged', 'warn')}: {doubt}"
        text = self.paint("passed", "good")
        if warnings := "; ".join(self._warnings()):
            text += f", with a warning: {warnings}"
        counted = ["its outputs were only counted"] if self._is_inexact else []
        exact = [outcome.count for outcome in self.outcomes if outcome.count and outcome.count.is_exact]
        if omitted := sum(count.without_output for count in exact):
            counted.append(f"it omits the output of {plural(omitted, 'input')}, as it does without a fault")
        return "; ".join([text, *counted, *self._unseen()])

    def _warnings(self) -> Iterator[str]:
        if warning := on_outages(self.outcomes):
            yield warning
        if early := sum(len(outcome.findings.at_risk) for outcome in self.outcomes):
            yield f"it committed {plural(early, 'input')} before the output was safe, so a crash can lose records"
        if topics := sorted({batch.partition.topic for outcome in self.outcomes for batch in outcome.findings.lost}):
            yield f"it lost writes to {' and '.join(topics)}, whose records are not counted"
        if rejected := sum(outcome.count.rejected for outcome in self.outcomes if outcome.count):
            yield f"it rejected {plural(rejected, 'input')}"
        if self._is_throttled:
            yield THROTTLED

    def _unseen(self) -> Iterator[str]:
        """Yield what a pass does not cover."""
        options = self.options
        if options.cluster.external and (skipped := [outcome.fault for outcome in self.outcomes if outcome.skipped]):
            yield f"{' and '.join(skipped)} could not be tried"
        if any(outcome.is_left_to_check for outcome in self.outcomes):
            yield "only the check has judged its outputs"
        unnumbered = [topic for topic, feed in options.other_feeds.items() if not feed.is_numbered]
        if options.is_counted and unnumbered:
            yield f"the records of {' and '.join(unnumbered)} were not counted"
        if options.is_counted or options.expect or options.check:
            return
        if any(outcome.findings.activity.acked for outcome in self.outcomes):
            yield "records that it never sent cannot be seen without --writes and an input of ours"
        elif options.reads:
            yield "what it did with its input cannot be seen without --writes or --check"

    def as_json(self) -> dict[str, Any]:
        """Return the output of `certify --json`."""
        unknown = dict.fromkeys(_FROM_REQUESTS if self.options.cluster.lacks(REQUEST_LOGS) else ())
        return {
            "command": shown_command(self.options.command),
            "survived": self.verdict is Verdict.PASSED,
            "verdict": self.verdict.value,
            "faults": [outcome.as_json() | unknown for outcome in self._tried],
            "skipped_faults": [
                {"fault": outcome.fault, "why": outcome.skipped} for outcome in self.outcomes if outcome.skipped
            ],
            "warnings": [warning._asdict() for warning in self._portability_warnings],
            "outage_warning": on_outages(self.outcomes) or None,
            "unseen": list(self._unseen()),
            "directory": str(self.directory),
            **({"throttled": self._is_throttled} if self.options.cluster.has_quotas else {}),
            **({} if self.drill is None else {"drill": self.drill}),
        }

    def certified(self) -> Certified:
        """Return the result of the fixture."""
        counts = [outcome.count for outcome in self._tried if outcome.count]
        shows_duplicates = all(outcome.shows_duplicates for outcome in self._tried)
        waits_ms = [outcome.longest_wait_ms for outcome in self._tried if outcome.longest_wait_ms is not None]

        def total(of: Callable[[Count], int]) -> int | None:
            return sum(map(of, counts)) if counts else None

        return Certified(
            inputs=total(lambda count: count.inputs),
            rejected=total(lambda count: count.rejected),
            outputs=total(lambda count: count.outputs or 0),
            lost=total(lambda count: len(count.missing)),
            duplicates=total(lambda count: len(count.duplicates)) if shows_duplicates else None,
            longest_wait_ms=max(waits_ms, default=None),
            faults={outcome.fault: count for outcome in self._tried if (count := outcome.as_count())},
            skipped={outcome.fault: outcome.skipped for outcome in self.outcomes if outcome.skipped},
            warnings=[*self._warnings(), *self._unseen(), *map(str, self._portability_warnings)],
        )


def _row(*cells: object) -> str:
    return "{:<19}{:>8}{:>8}{:>6}{:>7}{:>14}".format(*cells)
