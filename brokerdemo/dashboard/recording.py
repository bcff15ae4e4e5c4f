"""Accumulates a cluster's events into what the dashboard shows: the current state and a replay of each fault.

The live page and the HTML reports are built from the same `Recording`. Events must be applied in the order of `seq`.
"""

import html
import json
import re
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, cast

from brokerdemo.cluster.replies import Status
from brokerdemo.dashboard.fault_record import FaultRecord
from brokerdemo.dashboard.page_state import PageState, Values
from brokerdemo.observe.event_types import Event
from brokerdemo.observe.events import JSON
from brokerdemo.observe.visible_text import visible_line

FAULTS_MAX: Final = 200


class Recording:
    """The dashboard's data for one cluster: its current state and the replays of its faults.

    `values` has the keys described in `page_state`, and a key `fault ID` with the summary of each fault. The faults of
    one command share a replay and a summary, which have the id of the first.
    """

    def __init__(self, events: Iterable[JSON] = ()) -> None:
        self._state = PageState({})
        self._replays: dict[str, FaultRecord] = {}
        self._unfinished: dict[str, FaultRecord] = {}
        self._first_id: dict[str, str] = {}
        """For each fault of a command that hit several processes, the id of their replay."""
        self._summaries: Values = {}
        self.last_seq = 0
        for event in events:
            self.apply(event)

    @property
    def values(self) -> Values:
        return self._state.values | self._summaries

    def apply(self, recorded: JSON) -> Values:
        """Update the recording with an event, and return the changed values."""
        event = cast("Event", recorded)
        self.last_seq = event.get("seq", self.last_seq)
        before = dict(self._state.values) if event["event"] == "fault_injected" else {}
        changes = dict(self._state.apply(event))
        # Feed a finished replay only its own events. Otherwise the time would grow with faults times events.
        concerned = dict(self._unfinished)
        if (own := self._find(event.get("fault", ""))) is not None:
            concerned[own.id] = own
        changed = [replay for replay in concerned.values() if replay.feed(event)]
        if event["event"] == "fault_injected" and own is None:
            self._unfinished = {name: replay for name, replay in self._unfinished.items() if not replay.is_finished}
            self._replays[event["fault"]] = self._unfinished[event["fault"]] = FaultRecord(event, before)
            changed.append(self._replays[event["fault"]])
            self._first_id |= dict.fromkeys(event.get("injected_with", ()), event["fault"])
            while len(self._replays) > FAULTS_MAX:
                oldest = next(iter(self._replays))
                del self._replays[oldest], self._summaries[f"fault {oldest}"]
                self._unfinished.pop(oldest, None)
                changes[f"fault {oldest}"] = None
        for replay in changed:
            changes[f"fault {replay.id}"] = self._summaries[f"fault {replay.id}"] = replay.summary()
        return changes

    def _find(self, fault: str) -> FaultRecord | None:
        return self._replays.get(self._first_id.get(fault, fault))

    def correct(self, status: Status) -> Values:
        """Correct the current state with a reply to `status`, unless it is outdated. Return the changed values."""
        is_current = status["last_seq"] == self.last_seq and status["coordination"]["state"] == "connected"
        is_up = self._state.values.get("cluster", {}).get("state") == "up"
        return self._state.correct(status) if is_current and is_up else {}

    def stopped(self) -> bool:
        """Mark the cluster as stopped, which may happen without an event. Return False if that changes nothing."""
        return self._state.stopped()

    def keep_only(self, *faults: str) -> None:
        """Drop the replays of all faults except these."""
        faults = tuple(self._first_id.get(fault, fault) for fault in faults)
        self._replays = {name: replay for name, replay in self._replays.items() if name in faults}
        self._unfinished = {name: replay for name, replay in self._unfinished.items() if name in faults}
        self._summaries = {key: value for key, value in self._summaries.items() if key.removeprefix("fault ") in faults}

    def replay(self, fault: str) -> dict[str, Any] | None:
        """Return the replay of a fault as JSON for the page, or None if the fault is unknown."""
        record = self._find(fault)
        return None if record is None else record.replay()

    def replays(self) -> Mapping[str, Any]:
        """Return the replays of all faults by id, for a report."""
        return {fault: self.replay(fault) for fault in self._replays}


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
) -> str:
    """Return the HTML of a report. Several recordings represent the runs of a scenario.

    The page opens with the replay of `fault`, by default the last one. With a `status` it shows the outcome of a test
    or scenario: the `message`, the `thresholds` as in result.json, and a `comparison` with an earlier run. For an
    `external` cluster the page shows no znodes.
    """
    values: dict[str, Any] = {}
    replays: dict[str, Any] = {}
    for run, recording in enumerate(recordings, 1):
        several = len(recordings) > 1
        for key, value in recording.values.items():
            if several and key.startswith("fault "):
                values[f"fault {run}-{key.removeprefix('fault ')}"] = {**value, "run": run}
            else:
                values[key] = value
        replays |= {f"{run}-{fault}" if several else fault: replay for fault, replay in recording.replays().items()}
    # The page expects every field, even if it is empty.
    outcome = {
        "status": status,
        "message": message,
        "thresholds": thresholds,
        "comparison": comparison,
    }
    return _page(
        title, {"title": title, "values": values, "replays": replays, "fault": fault, "external": external, **outcome}
    )


def _page(title: str, data: Mapping[str, Any]) -> str:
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
