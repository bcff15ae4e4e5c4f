"""What Prometheus has said about the alerts over time, and what follows from that. This module does no I/O.

An alert belongs to the period in which it became pending, so one that was active before a fault is not credited to it.
"""

import math
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from difflib import get_close_matches
from functools import cache
from typing import Final, NamedTuple

from brokerdemo.common.durations import NS_PER_MS, NS_PER_S, format_ms, readable_ms
from brokerdemo.common.events import JSON
from brokerdemo.common.series import SERIES

SLACK_NS: Final = 3 * NS_PER_S
"""How much more than two intervals a scrape or an evaluation may take, before there is a gap in the evidence."""


@dataclass(slots=True)
class Alert:
    """The alert of a rule for one series. Its times are those of `time.monotonic_ns()`."""

    name: str
    """The name of the rule."""
    labels: Mapping[str, str]
    """The labels of the series and of the rule."""
    annotations: Mapping[str, str]
    """The annotations of the rule, as expanded when the alert became pending."""
    for_ns: int
    """The `for` of the rule."""
    pending_ns: int
    """When the expression became true."""
    fired_ns: int | None = None
    """When the alert fired."""
    cleared_ns: int | None = None
    """When it was neither pending nor firing any more."""


class Period(NamedTuple):
    """The time from a fault to the next one. It was undone at `healed_ns`, and had been overcome at `over_ns`."""

    began_ns: int
    over_ns: float = math.inf
    next_ns: float = math.inf
    fault: str = ""
    name: str = ""
    healed_ns: float = math.inf

    def ms(self, t_ns: float) -> float:
        return round((t_ns - self.began_ns) / NS_PER_MS)


class History:
    """Pass each state of the rules to `observe`. Another thread may read meanwhile."""

    def __init__(self, selectors: Mapping[str, Sequence[str]], interval_ms: int) -> None:
        self._selectors, self.interval_ns = selectors, interval_ms * NS_PER_MS
        self.unmatched = {
            it for of_rule in selectors.values() for text in of_rule for it in (text, _name_in(text)) if it
        }
        """The selectors, and their names, that no series has matched so far. The caller removes the others."""
        self.alerts: list[Alert] = []
        self.not_judged: dict[str, str] = {}
        """The reason for each name that has a rule which cannot be judged."""
        self.began_ns = self.evidence_ns = 0
        """When Prometheus was ready, or else 0, and since when it has both scraped and evaluated every group."""
        self.gap_ns = 2 * self.interval_ns + SLACK_NS
        self._gaps: list[tuple[int, int]] = []
        self._stamps: dict[object, tuple[str, int]] = {}  # of the scrapes and of each group, and since when
        self._active: dict[object, Alert] = {}
        self._ignored: set[object] = set()  # active from the start in a rule that lacks series, as with `absent`
        self._errors: dict[str, str] = {}  # by expression
        self._has_judged_rule = False

    def observe(self, groups: Sequence[JSON], scraped: str, now_ns: int) -> list[tuple[str, str]]:
        """Apply the API's `groups`, and the time stamp of the last good scrape. Return the changes: name and state."""
        self._note_evidence(groups, scraped, now_ns)
        rules = [rule for group in groups for rule in group["rules"]]
        self._errors |= {rule["query"]: rule["lastError"] for rule in rules if rule.get("lastError")}
        reasons = [(rule, self._why_not_judged(rule, rules)) for rule in rules if rule["type"] == "alerting"]
        changes = self._note_alerts(reasons, now_ns)
        # A rule that has reacted to the cluster can do without the series that it lacks, as with `or` and `unless`.
        reacted = {alert.name for alert in self.alerts} - {it["name"] for it in rules if it["query"] in self._errors}
        self.not_judged = {rule["name"]: why for rule, why in reasons if why and rule["name"] not in reacted}
        self._has_judged_rule = any(rule["name"] in reacted or not why for rule, why in reasons)
        return changes

    def _note_alerts(self, reasons: Sequence[tuple[JSON, str]], now_ns: int) -> list[tuple[str, str]]:
        """Begin, fire and end alerts, and return those changes. Each rule comes with what it lacks, if anything."""
        changes, earlier, self._active = [], self._active, {}
        were_ignored, self._ignored = self._ignored, set()
        for rule, why, seen in [(it, why, seen) for it, why in reasons for seen in it["alerts"]]:
            key = rule["query"], rule["duration"], *sorted(seen["labels"].items())
            if why and key not in earlier and (not self.began_ns or key in were_ignored):
                self._ignored.add(key)
                continue
            new = Alert(rule["name"], seen["labels"], seen["annotations"], round(rule["duration"] * NS_PER_S), now_ns)
            alert = self._active.setdefault(key, earlier.pop(key, new))
            if alert is new:
                self.alerts.append(new)
            is_firing_now = seen["state"] == "firing" and alert.fired_ns is None
            if is_firing_now:
                alert.fired_ns = now_ns
            if alert is new or is_firing_now:
                changes.append((alert.name, seen["state"]))
        for alert in earlier.values():
            alert.cleared_ns = now_ns
        still_active = {alert.name for alert in self._active.values()}
        return changes + [(alert.name, "inactive") for alert in earlier.values() if alert.name not in still_active]

    def _note_evidence(self, groups: Sequence[JSON], scraped: str, now_ns: int) -> None:
        self.gap_ns = max([self.gap_ns, *(round(2 * group["interval"] * NS_PER_S) + SLACK_NS for group in groups)])
        if now_ns - self.evidence_ns > self.gap_ns:
            self._gaps.append((self.evidence_ns, now_ns))
        for source, stamp in [
            ("scrapes", scraped),
            *(((it["file"], it["name"]), it["lastEvaluation"]) for it in groups),
        ]:
            if stamp > self._stamps.setdefault(source, (stamp, 0))[0]:  # they are in UTC
                self._stamps[source] = stamp, now_ns
        self.evidence_ns = min(seen_ns for _stamp, seen_ns in self._stamps.values())

    def _why_not_judged(self, rule: JSON, rules: Sequence[JSON], users: Collection[str] = ("ALERTS",)) -> str:
        """Return what a rule lacks, also through the recording rules that it uses. `users` ends a cycle of those."""
        if error := self._errors.get(rule["query"]):
            return f"cannot be evaluated: {error}"
        for selector in (it for it in self._selectors[rule["query"]] if _name_in(it) not in users):
            name = _name_in(selector)
            recording = [it for it in rules if it["type"] == "recording" and it["name"] == name]
            if recording and all(reasons := [self._why_not_judged(it, rules, [*users, name]) for it in recording]):
                return reasons[0]
            is_empty_record = recording and name in self.unmatched  # as that of `lag > 0` may rightly be
            if selector in self.unmatched and not is_empty_record:
                return f"needs {name}{_similar(name)}" if name in self.unmatched else f"needs {selector}"
        return ""

    def of(self, period: Period, name: str = "") -> list[Alert]:
        """Return the alerts that became pending in a period: all of them, or those with a name."""
        return [it for it in self.alerts if period.began_ns <= it.pending_ns < period.next_ns and name in ("", it.name)]

    def fired(self, period: Period, name: str = "") -> list[Alert]:
        """Return those of the same alerts that have fired, the earliest first."""
        return sorted((it for it in self.of(period, name) if it.fired_ns), key=lambda it: it.fired_ns or 0)

    def why_no_detection(self, alert: Alert, period: Period, first_fault_ns: int) -> str:
        """Return why an alert of a period does not show that its rule detects the fault, or "" if it does."""
        same = (it for it in self.alerts if (it.name, it.labels) == (alert.name, alert.labels))
        if any(it.fired_ns and self.began_ns < (it.cleared_ns or 0) and it.pending_ns < first_fault_ns for it in same):
            return "also fired before the first fault"
        return "became active only after the fault was undone" if alert.pending_ns > period.healed_ns else ""

    def why_blind(self, period: Period, now_ns: int, name: str = "") -> str:
        """Return why no alert, or none with a name, could have been noticed in a period. Otherwise return ""."""
        gaps = [*self._gaps, (self.evidence_ns, now_ns)]
        if any(end - start > self.gap_ns and start < period.next_ns and end > period.began_ns for start, end in gaps):
            return "Prometheus was not scraping or not evaluating for a part of the time"
        if period.next_ns < period.began_ns + 2 * self.interval_ns:
            return "the next fault began within two scrape intervals"
        return next(
            (f"{it} {why}" for it, why in self.not_judged.items() if it == name or not self._has_judged_rule), ""
        )

    def doubts(self, period: Period, now_ns: int, name: str = "", *, wants_silence: bool = False) -> list[str]:
        """Return why it proves nothing that an alert has not fired. For silence, a `for` may have kept it quiet."""
        doubts: dict[str, str] = {}
        for alert in self.alerts:
            was_active = alert.pending_ns < period.began_ns < (alert.cleared_ns or math.inf)
            # An alert that fires from the start, such as a watchdog, must not cast doubt on all others.
            if was_active and (alert.name == name if name else alert.pending_ns >= self.began_ns):
                doubts[alert.name] = "was active before the fault"
        for alert in self.of(period, name):
            # One that only the recovery has made pending had the whole fault for its chance.
            chance_ns = period.over_ns - (alert.pending_ns if alert.pending_ns < period.over_ns else period.began_ns)
            is_cut_short = alert.for_ns + self.interval_ns > chance_ns and not wants_silence
            if alert.cleared_ns is None or is_cut_short:
                since, needed = readable_ms(period.ms(alert.pending_ns)), format_ms(alert.for_ns / NS_PER_MS)
                doubts.setdefault(alert.name, f"was pending since +{since}, but needs {needed}")
        blind, fired = self.why_blind(period, now_ns, name), {alert.name for alert in self.fired(period)}
        return [blind] if blind else [f"{rule} {doubt}" for rule, doubt in doubts.items() if rule not in fired]


@cache
def _similar(name: str) -> str:
    """Return a hint at the series that a name may have been meant for."""
    matches = get_close_matches(name, SERIES, n=1, cutoff=0.95) if name not in SERIES else []
    return f" (did you mean {matches[0]}?)" if matches else ""


def _name_in(selector: str) -> str:
    return selector.partition("{")[0]
