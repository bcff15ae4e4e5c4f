"""Accumulates a cluster's events into what the dashboard shows: the current state and a replay of each fault.

The live page and the HTML reports are built from the same `Recording`. Events must be applied in the order of `seq`.
"""

import html
import json
import re
from collections.abc import Iterable, Mapping, Sequence
from math import inf
from pathlib import Path
from typing import Any, Final, cast

from brokerdemo.dashboard.answer_line import stop_summary
from brokerdemo.dashboard.fault_record import FaultRecord
from brokerdemo.dashboard.page_state import PageState, Values
from brokerdemo.dashboard.reactions import Reactions
from brokerdemo.dashboard.replay import Frame, Start
from brokerdemo.dashboard.restart_record import RestartRecord
from brokerdemo.dashboard.sample_values import Letters, SampleValues
from brokerdemo.dashboard.traffic import update_delays
from brokerdemo.durations import NS_PER_S
from brokerdemo.observe.event_types import BaseEvent, FaultInjected, StopBegan, is_a
from brokerdemo.observe.events import JSON
from brokerdemo.observe.fault_kinds import is_znode_deletion
from brokerdemo.observe.model.cluster_model import ClusterModel, Update
from brokerdemo.observe.model.state import State
from brokerdemo.observe.model.stop import Stop
from brokerdemo.observe.samples import ProducerSample
from brokerdemo.observe.visible_text import visible_line

FAULTS_MAX: Final = 200


class Recording:
    """The dashboard's data for one cluster: its current state and the replays of its faults.

    `values` has the keys of `page_state` and `reactions`, and a key `fault ID` with each fault's summary. The faults of
    one command share a replay and a summary, which have the id of the first. A key `stop ID` has the summary of a
    restart, or of a pause by another program. Only a restart has a replay.
    """

    def __init__(self, events: Iterable[JSON] = (), letters: Letters | None = None, state: State | None = None) -> None:
        self.model = ClusterModel(state=state)
        self._sampled = SampleValues(letters)
        self._reactions = Reactions(self.model.state)
        self._records: dict[str, FaultRecord] = {}
        self._latest: FaultRecord | None = None
        self._restarts: dict[str, RestartRecord] = {}
        self.last_seq = self._advanced_ns = 0
        for event in events:
            update, _ = self._apply(cast("BaseEvent", event))
            self._reactions.apply(cast("BaseEvent", event), update.changes)
        self._page = PageState(self.model.state)
        self._summaries: Values = {f"fault {name}": record.summary() for name, record in self._records.items()}
        self._show_stops(self.model.stops.values(), self.model.now_ns, {})

    @property
    def values(self) -> Values:
        return self._page.values | self._reactions.values | self._summaries

    def apply(self, event: JSON) -> Values:
        """Update the recording with an event, and return the changed values."""
        update, changed = self._apply(cast("BaseEvent", event))
        changes = self._page.update(update.changes) | self._show_stops(update.stops, self.model.now_ns, {})
        changes |= self._reactions.apply(cast("BaseEvent", event), update.changes)
        for name in changed:
            key = f"fault {name}"
            if name in self._records:
                changes[key] = self._summaries[key] = self._records[name].summary()
            elif self._summaries.pop(key, None) is not None:
                changes[key] = None
        return changes

    def _show_stops(self, stops: Iterable[Stop], now_ns: int, producers: Mapping[str, ProducerSample]) -> Values:
        """Update the summaries of these stops, and return those that have changed."""
        changes: Values = {}
        for stop in stops:
            report = self.model.stop_report(stop, now_ns)
            if "users" in report:
                update_delays(report["users"], stop.id, producers)
            summary = stop_summary(report)
            summary["complete"] = stop.id in self._restarts and self._restarts[stop.id].is_complete
            if summary != self._summaries.get(key := f"stop {stop.id}"):
                changes[key] = self._summaries[key] = summary
        return changes

    def _apply(self, event: BaseEvent) -> tuple[Update, set[str]]:
        """Apply an event. Return what it has changed in the model, and the ids of the summaries that are outdated."""
        model, self.last_seq = self.model, event.get("seq", self.last_seq)
        before = None
        if is_a(event, FaultInjected) and event["fault"] == _record_id(event):
            # A replay begins with the state before its command. A deleted znode becomes a fault only after its first
            # effects, which must be undone.
            before = model.state_before(event["t_ns"]) if is_znode_deletion(event) else model.state.copy()
        self._follow_restart(event)
        update = model.apply(event)
        self._sampled.apply(event)
        changed = {_record_id(fault.injected) for fault in update.touched.values()}
        # An event belongs to the latest fault, or to the one that it names. So the work for an event does not grow.
        for record in {self._latest, self._find(event.get("fault", ""))}:
            if record is not None and record.feed(event):
                changed.add(record.id)
        if before is not None and event["fault"] in model.faults:
            self._records[event["fault"]] = self._latest = FaultRecord(model, model.latest, self._start(before, event))
            if len(self._records) > FAULTS_MAX:
                changed.add(self._records.pop(next(iter(self._records))).id)
        return update, changed

    def _follow_restart(self, event: BaseEvent) -> None:
        """Add an event to the record of the latest restart, or begin a record, before the model applies the event."""
        if self._restarts:
            next(reversed(self._restarts.values())).feed(event)
        if is_a(event, StopBegan) and event["action"] == "restart" and event["stop"] not in self._restarts:
            self._restarts[event["stop"]] = RestartRecord(event, self._start(self.model.state.copy(), event))
            if len(self._restarts) > FAULTS_MAX:
                del self._restarts[next(iter(self._restarts))]

    def _start(self, state: State, event: BaseEvent) -> Start:
        return Start(state, self._sampled.at_fault(event["t_ns"]), self._reactions.restarts)

    def _find(self, name: str) -> FaultRecord | None:
        """Return the record that has the fault with this id, or None if it is unknown or was dropped."""
        fault = self.model.faults.get(name)
        return None if fault is None else self._records.get(_record_id(fault.injected))

    def advance(self, now_ns: int, producers: Mapping[str, ProducerSample]) -> Values:
        """Update the times "so far" of the latest fault and stops once a second, as they grow without an event."""
        if now_ns - self._advanced_ns < NS_PER_S:
            return {}
        changes = self._show_stops((stop for stop in self.model.open_stops if stop.over_ns == inf), now_ns, producers)
        if (record := self._latest) is not None and record.is_ongoing:
            key = f"fault {record.id}"
            changes[key] = self._summaries[key] = record.summary(now_ns, producers)
        if changes:
            self._advanced_ns = now_ns
        return changes

    def stopped(self) -> bool:
        """Mark the cluster as stopped, which may happen without an event. Return False if that changes nothing."""
        return self._page.stopped()

    def keep_only(self, *faults: str) -> None:
        """Drop all faults and stops except these. Call this only after the last event."""
        kept = {record.id for record in map(self._find, faults) if record is not None}
        self._records = {name: record for name, record in self._records.items() if name in kept}
        self._restarts = {name: record for name, record in self._restarts.items() if name in faults}
        keys = {f"fault {name}" for name in kept} | {f"stop {name}" for name in faults}
        self._summaries = {key: summary for key, summary in self._summaries.items() if key in keys}

    def replay(self, fault: str) -> dict[str, Any] | None:
        """Return the replay of a fault or a restart as JSON for the page, or None if it is unknown."""
        record = self._restarts.get(fault) or self._find(fault)
        return None if record is None else record.replay()

    def frames(self, fault: str) -> list[Frame]:
        """Return the frames of a fault's replay, whose captions have their statements."""
        return self._records[fault].frames()

    def replays(self) -> Mapping[str, Any]:
        """Return the replays of all faults by id, for a report."""
        return {fault: self.replay(fault) for fault in self._records}

    def restart_replays(self) -> Mapping[str, Any]:
        """Return the replays of the complete restarts by id, for a report."""
        return {name: record.replay() for name, record in self._restarts.items() if record.is_complete}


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
    status: str = "",
    message: str = "",
    thresholds: Sequence[Mapping[str, Any]] = (),
    comparison: str = "",
    external: bool = False,
    runs: Sequence[int | str] = (),
    preface: str = "",
) -> str:
    """Return the HTML of a report. Several recordings represent the `runs` of a scenario.

    The page opens with the replay of `fault`, by default the last one. With a `status` it shows the outcome of a test
    or scenario: the `message`, the `thresholds` as in result.json, and a `comparison` with an earlier run. For an
    `external` cluster the page shows no znodes. `preface` is HTML that comes first.
    """
    values: dict[str, Any] = {}
    replays: dict[str, Any] = {}
    for run, recording in enumerate(recordings, 1):
        prefix = f"{run}-" if len(recordings) > 1 else ""
        for key, value in recording.values.items():
            kind, _, name = key.partition(" ")
            if prefix and kind in ("fault", "stop"):
                values[f"{kind} {prefix}{name}"] = {**value, "run": runs[run - 1] if runs else run}
            else:
                values[key] = value
        by_id = {**recording.replays(), **recording.restart_replays()}
        replays |= {prefix + name: replay for name, replay in by_id.items()}
    # The page expects every field, even if it is empty.
    recorded = {"title": title, "values": values, "replays": replays, "fault": fault, "external": external}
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
