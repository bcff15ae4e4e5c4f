"""Accumulates a cluster's events into what the dashboard shows: the current state and a replay of each command.

The live page and the HTML reports are built from the same `Recording`. Events must be applied in the order of `seq`.
"""

import html
import json
import re
from collections.abc import Iterable, Mapping, Sequence
from itertools import chain
from pathlib import Path
from typing import Any, Final, cast
from weakref import WeakKeyDictionary

from brokerdemo.common.durations import NS_PER_S
from brokerdemo.common.event_types import BaseEvent, BrokersSampled, FaultInjected, StopBegan, is_a, is_evidence
from brokerdemo.common.events import JSON
from brokerdemo.common.moments import STALL_NS
from brokerdemo.common.samples import ProducerSample
from brokerdemo.common.visible_text import visible_line
from brokerdemo.dashboard.outcome import Outcome
from brokerdemo.dashboard.page_state import PageState, Values
from brokerdemo.dashboard.reactions import Reactions
from brokerdemo.dashboard.record import Record
from brokerdemo.dashboard.replay import Start
from brokerdemo.dashboard.sample_values import Letters, SampleValues
from brokerdemo.dashboard.summaries import incident_summary, row_of
from brokerdemo.faults.kinds import is_znode_deletion
from brokerdemo.observe.model.cluster_model import ClusterModel, Update
from brokerdemo.observe.model.incident import Incident
from brokerdemo.observe.model.outages import LATE_NS
from brokerdemo.observe.model.remedies import timers
from brokerdemo.observe.model.state import State
from brokerdemo.observe.model.users import IncidentFacts
from brokerdemo.observe.statements.conditions import grouped

RECORDS_MAX: Final = 200


class Recording:
    """The dashboard's data for one cluster. `values` has the keys of `page_state`, `reactions` and `summaries`."""

    def __init__(self, events: Iterable[JSON] = (), letters: Letters | None = None, state: State | None = None) -> None:
        self.model = ClusterModel(state=state)
        self.reactions = Reactions(self.model.state)
        self.last_seq = self._polled_ns = 0
        self._sampled = SampleValues(letters)
        self._polled: Mapping[str, ProducerSample] = {}
        """The producers in a live sample, unless a recorded one is newer."""
        self._records: dict[str, Record] = {}
        """By the id of their first member, oldest first."""
        self._open: list[Record] = []
        """Those that are not followed yet. An event goes only to these and to the one that it names."""
        self._outdated: set[Record] = set()
        self._summaries: Values = {}
        self._outcomes: WeakKeyDictionary[Record, Outcome] = WeakKeyDictionary()
        """What the `summaries` were derived from. A replay has the same figures."""
        for event in cast("Iterable[BaseEvent]", events):
            self.reactions.apply(event, self._apply(event).changes)
        self.page = PageState(self.model.state)

    @property
    def values(self) -> Values:
        return self.page.values | self.reactions.values | self.summaries()

    def apply(self, event: JSON) -> Values:
        """Update the recording with an event, and return the changed values, apart from the `summaries`."""
        changes = self._apply(cast("BaseEvent", event)).changes
        return self.page.update(changes) | self.reactions.apply(cast("BaseEvent", event), changes)

    def _apply(self, event: BaseEvent) -> Update:
        model, self.last_seq = self.model, event.get("seq", self.last_seq)
        beginning = self._beginning(event)
        update = model.apply(event)
        self._sampled.apply(event)
        if is_a(event, BrokersSampled):
            self._polled = {}
        self._outdated |= {record for record in {*self._open, *self._find(event.get("fault"))} if record.feed(event)}
        self._open = [record for record in self._open if not record.is_followed]
        if beginning:
            self._open.append(record := Record(model, *beginning))
            self._records[record.first.id] = record
            self._outdated.add(record)
            if len(self._records) > RECORDS_MAX:
                del self._records[next(iter(self._records))]
        self._outdated.update(self._find(*update.touched, *(stop.id for stop in update.stops)))
        return update

    def _beginning(self, event: BaseEvent) -> tuple[list[BaseEvent], Start] | None:
        """Return the first events of a replay and the cluster before them, if an event begins a command.

        A move and the deletion of a znode are recognised only after their first effects, which must be undone.
        """
        model, t_ns = self.model, event["t_ns"]
        if not is_evidence(event) or model.state.phase == "stopping":
            return None
        if is_a(event, FaultInjected) and event["fault"] == _record_id(event):
            earlier: Iterable[BaseEvent] = event.get("earlier", ())
            before = model.state_before(t_ns) if is_znode_deletion(event) else model.state.copy()
        elif is_a(event, StopBegan) and event["stop"] not in model.stops:
            earlier = {id(change.evidence): change.evidence for change in model.changes_since(t_ns)}.values()
            before = model.state_before(t_ns)
        else:
            return None
        return [event, *earlier], Start(before, self._sampled.at_fault(t_ns), self.reactions.restarts)

    def _find(self, *members: Any) -> list[Record]:
        """Return the records of the faults and stops with these ids, unless they are unknown or were dropped."""
        faults = self.model.faults
        names = (_record_id(faults[name].injected) if name in faults else name for name in members)
        return [self._records[name] for name in names if name in self._records]

    def advance(self, now_ns: int, producers: Mapping[str, ProducerSample]) -> None:
        """Apply a live sample. The times "so far" grow without an event, so they are updated once a second."""
        if now_ns - self._polled_ns >= NS_PER_S:
            self._polled_ns, self._polled = now_ns, producers
            self._outdated.update(self._open)

    @property
    def has_new_summaries(self) -> bool:
        """True if `summaries` has to derive some again."""
        return bool(self._outdated)

    def summaries(self) -> Values:
        """Return the rows and the incidents. They are derived on demand, and are the same object until one changes."""
        if not self._outdated:
            return self._summaries
        known, outdated = self._summaries, self._outdated
        self._summaries, self._outdated = {}, set()
        for first, records in grouped((record.first.incident[0], record) for record in self._records.values()):
            if outdated.isdisjoint(records) and f"incident {first.id}" in known:
                keys = [f"incident {first.id}", *(f"fault {record.first.id}" for record in records)]
                self._summaries |= {key: known[key] for key in keys}
                continue
            facts, now_ns = IncidentFacts(first.incident, self.model.state), max(self._polled_ns, self.model.now_ns)
            commands = {record: record.reports(now_ns, self._polled, facts) for record in records}
            reports = sorted(chain.from_iterable(commands.values()), key=lambda report: report["t_ns"])
            outcome = Outcome(reports, awaits_moves=self._awaits_moves(first.incident, now_ns))
            self._outcomes |= dict.fromkeys(records, outcome)
            losses = self.model.state.losses.latest
            found = (lost for t_ns, lost in losses if first.t0_ns <= t_ns < first.incident.next_ns)
            self._summaries[f"incident {first.id}"] = incident_summary(commands, outcome, found)
            for record, own in commands.items():
                self._summaries[f"fault {record.first.id}"] = row_of(record, own, outcome)
        return self._summaries

    def _awaits_moves(self, incident: Incident, now_ns: int) -> bool:
        """Return True if a sequel is due or under way. A producer notices its end only with its next write."""
        if incident is not self.model.incident or self.model.state.phase == "stopping":
            return False
        is_moving = any(member.is_sequel and member.over_ns + STALL_NS > now_ns for member in incident)
        return is_moving or bool(timers(self.model.state, now_ns - LATE_NS))  # a move is recognised a moment late

    def keep_only(self, *members: str) -> None:
        """Drop all but the incidents of these faults and stops. Call this only after the last event."""
        kept = {record.first.incident[0] for record in self._find(*members)}
        self._records = {name: record for name, record in self._records.items() if record.first.incident[0] in kept}
        self._summaries, self._outdated = {}, set(self._records.values())

    def replay(self, member: str) -> dict[str, Any] | None:
        """Return the replay of a fault or a stop as JSON for the page, or None if it is unknown."""
        self.summaries()
        return next((record.replay(self._outcomes[record]) for record in self._find(member)), None)

    def replays(self) -> Mapping[str, Any]:
        """Return all replays by id, for a report."""
        return {name: self.replay(name) for name in self._records}


def _record_id(injected: FaultInjected) -> str:
    """Return the id of the first fault of a command, such as `f1` for both faults of `kill 1,3`."""
    return injected["injected_with"][0] if "injected_with" in injected else injected["fault"]


# --- the report: the page and its recordings as one self-contained HTML file

PAGE: Final = Path(__file__).parent / "page"
POLICY: Final = "default-src 'none'; script-src 'unsafe-inline'; style-src 'unsafe-inline'; img-src data:"
"""The Content-Security-Policy of a report, which forbids all network access."""


def page_with(
    title: str,
    recordings: Sequence[Recording],
    *,
    fault: str | None = None,
    run: int | str | None = None,
    status: str = "",
    message: str = "",
    thresholds: Sequence[Mapping[str, Any]] = (),
    comparison: str = "",
    external: bool = False,
    runs: Sequence[int | str] = (),
    preface: str = "",
) -> str:
    """Return the HTML of a report. Several recordings represent the `runs` of a scenario.

    The page opens with the replay of `fault` in `run`, by default the last one. With a `status` it shows the outcome of
    a test or scenario: the `message`, the `thresholds` as in result.json, and a `comparison` with an earlier run. For
    an `external` cluster the page shows no znodes. `preface` is HTML that comes first, except on the projector.
    """
    values: dict[str, Any] = {}
    replays: dict[str, Any] = {}
    for number, recording in enumerate(recordings, 1):
        prefix = f"{number}-" if len(recordings) > 1 else ""
        for key, value in recording.values.items():
            kind, _, name = key.partition(" ")
            if prefix and kind == "fault":
                value = value | {"run": runs[number - 1] if runs else number, "incident": prefix + value["incident"]}
            values[f"{kind} {prefix}{name}" if kind in ("fault", "incident") else key] = value
        replays |= {prefix + name: replay for name, replay in recording.replays().items()}
    # The page expects every field, even if it is empty.
    recorded = {"title": title, "values": values, "replays": replays, "fault": fault, "run": run, "external": external}
    outcome = {"status": status, "message": message, "thresholds": thresholds, "comparison": comparison}
    return _page(title, {**recorded, **outcome}).replace("<main>", f"{preface}<main>", 1)


def _page(title: str, data: Mapping[str, Any]) -> str:
    """Return `index.html` with its styles, its scripts and this data inlined."""

    def read(name: str) -> str:
        return (PAGE / name).read_text(encoding="utf-8")

    page = read("index.html").replace("<title>brokerdemo</title>", f"<title>{html.escape(visible_line(title))}</title>")
    page = page.replace("<head>\n", f'<head>\n<meta http-equiv="Content-Security-Policy" content="{POLICY}">\n')
    page = page.replace('<link rel="stylesheet" href="style.css">', f"<style>\n{read('style.css')}</style>")
    # Inline scripts cannot be deferred, so put them at the end of the body.
    tag = r'<script src="(\w+\.js)" defer></script>\n'
    scripts = "".join(f"<script>\n{read(name)}</script>\n" for name in re.findall(tag, page))
    # Escape "<", because a "</script>" in the data would end the element.
    recorded = json.dumps(data, separators=(",", ":")).replace("<", "\\u003c")
    element = f'<script type="application/json" id="recording">{recorded}</script>\n'
    return re.sub(tag, "", page).replace("</body>", element + scripts + "</body>")
