"""Collects the events of one `restart` command, and derives its replay.

A broker restarts in half a second, which is too fast to watch. The replay has a caption for each step of each broker,
and none for the elections and ISR changes that make up those steps.
"""

from collections.abc import Sequence
from typing import Any, Final

from brokerdemo.dashboard.captions import READING_S, Caption, losses_in, title_of
from brokerdemo.dashboard.fault_record import EVENTS_PER_FAULT_MAX
from brokerdemo.dashboard.page_state import Values, page_ms
from brokerdemo.dashboard.replay import Frame, Start, applied, in_order, steps
from brokerdemo.dashboard.restarts import Step, progress_of
from brokerdemo.observe import event_types as ev
from brokerdemo.observe.event_types import BaseEvent, is_a
from brokerdemo.observe.statements.wording import explain

REPEATED_S: Final = 0.8
"""How long the replay pauses at a step that it has shown for an earlier broker."""


class RestartRecord:
    """The events of one restart, and the cluster as it was before them."""

    def __init__(self, began: ev.StopBegan, start: Start) -> None:
        self.id = began["stop"]
        self._start = start
        self._events: list[BaseEvent] = [began]
        self._awaited = set(began["brokers"])
        self._is_followed = False

    def feed(self, event: BaseEvent) -> None:
        """Add an event. After a fault, the replay of that fault shows the rest of the restart."""
        self._is_followed |= is_a(event, ev.FaultInjected | ev.ClusterStopping) or event.get("stop", self.id) != self.id
        if self._is_followed:
            return
        if len(self._events) < EVENTS_PER_FAULT_MAX:
            self._events.append(event)
        if is_a(event, ev.StopBegan):
            self._awaited.update(event["brokers"])
        elif is_a(event, ev.BrokerInSync):
            self._awaited.discard(event["broker"])

    @property
    def is_complete(self) -> bool:
        """True if all brokers are in sync again. No event says whether a rolling restart goes on with another."""
        return not self._awaited

    def replay(self) -> dict[str, Any]:
        """Return the replay as JSON for the page."""
        t0_ns, before = self._events[0]["t_ns"], self._start.values()
        frames = applied(self._start, in_order(self._events, t0_ns)).frames
        captions = _captions(frames, before)
        last = max(captions)
        shown = [frame._replace(caption=captions.get(number)) for number, frame in enumerate(frames[: last + 1])]
        return {
            "fault": self.id,
            "t0_ms": page_ms(t0_ns),
            "acks": [],
            "waited_ms": None,
            "before": before,
            "gap_ms": 0.0,
            "steps": steps(t0_ns, [frame for frame in shown if frame.changes or frame.caption]),
        }


def _captions(frames: Sequence[Frame], before: Values) -> dict[int, Caption]:
    """Return a caption for each step and each loss, by the number of its frame."""
    values = {key: value for key, value in before.items() if key.startswith("restart ")}
    captions: dict[int, Caption] = {}
    shown: list[Step] = []
    for number, frame in enumerate(frames):
        values = {key: value for key, value in (values | frame.changes).items() if key.startswith("restart ") and value}
        if (progress := progress_of(values)) is None:
            continue
        if [progress.step] != shown[-1:]:
            label = f"broker {progress.brokers[0]}" if progress.step is Step.STOPPING else ""
            stands_s = REPEATED_S if progress.step in shown else READING_S
            captions[number] = Caption(progress, progress.title, progress.detail, label, stands_s)
            shown.append(progress.step)
        elif progress.step is Step.HANDOVER and any(key.startswith("partition ") for key in frame.changes):
            captions[number] = captions.pop(max(captions))  # the replay pauses once all new leaders serve
    numbers = {id(frame.event): number for number, frame in enumerate(frames)}
    for event, lost in losses_in([frame.event for frame in frames]):
        captions[numbers[id(event)]] = Caption(lost, title_of(lost), explain(lost), "lost", READING_S)
    return captions
