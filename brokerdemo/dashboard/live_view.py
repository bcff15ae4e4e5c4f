"""Combines a cluster's events, samples and status into the values of the live page. It adds these keys:

headline      a `Headline`
headline_ms   the time from which its countdown counts
recent        [[time in ms, text], ...]    the latest changes, oldest first
racks         by broker id, for those that have one
remote        the ids of the brokers on other hosts
"""

from collections.abc import Iterable, Iterator, Sequence
from math import inf
from typing import Final

from brokerdemo.cluster.replies import SampleReply, Status
from brokerdemo.common.durations import NS_PER_MS, NS_PER_S
from brokerdemo.common.event_types import BaseEvent, BrokersSampled, is_a
from brokerdemo.common.events import JSON, is_internal
from brokerdemo.dashboard.headline import headline, lasting_sessions
from brokerdemo.dashboard.page_state import Values, named
from brokerdemo.dashboard.recording import Recording
from brokerdemo.dashboard.restarts import RestartProgress, Step, progress_of
from brokerdemo.dashboard.sample_values import TRUNCATION_SHOWN_NS, Letters, SampleValues
from brokerdemo.dashboard.traffic import Dated, Traffic
from brokerdemo.observe.incident import listed_changes
from brokerdemo.observe.statements import types as t
from brokerdemo.observe.statements.changes import Observed
from brokerdemo.observe.statements.wording import say

TITLE_FOR_NS: Final = 6 * NS_PER_S
"""For how long a change can be the title."""
EXPIRY_TITLE_FOR_NS: Final = 3 * NS_PER_S
"""The expiry of a session leaves the rest of that time to the rebalance."""
RECENT_MAX: Final = 5


class LiveView:
    """What the live page shows. The methods that take an input return the changed values."""

    def __init__(self, events: Iterable[JSON] = ()) -> None:
        self._letters = Letters()
        self.recording = Recording(events, self._letters)
        self._listed: tuple[tuple[int, int], list[Dated]] = (0, 0), []
        """The last result of `_changes`, after the `seq` and the number of history entries that it was derived from."""
        self.forget_polled()

    def forget_polled(self) -> None:
        """Drop the status and the samples, which become stale when nobody polls them."""
        self.status: Status | None = None
        self._sampled, self._traffic = SampleValues(self._letters), Traffic()

    def apply(self, event: BaseEvent) -> Values:
        changes = self.recording.apply(event)
        if self._sampled.values and not is_a(event, BrokersSampled):  # the polled samples are complete
            changes |= self._sampled.apply(event)
        return changes

    def add_sample(self, sample: SampleReply, requested_ns: int, now_ns: int) -> Values:
        """Apply a sample that was requested at `requested_ns`, and has arrived at `now_ns`."""
        changes = self._sampled.replace(sample, requested_ns, sample["demo_clients"])
        changes |= self._traffic.observe(self.values, now_ns)
        self.recording.advance(now_ns, sample["producers"])
        return changes | self.summary(now_ns) if self._traffic.conditions else changes  # they quote the sample

    @property
    def values(self) -> Values:
        return self.recording.values | self._sampled.values | self._traffic.rebalances.values

    def summary(self, now_ns: int) -> Values:
        """Return the headline and the other values that this module adds."""
        values, since_ns = self.values, now_ns - TRUNCATION_SHOWN_NS
        of_groups = (change for change in self._traffic.changes if change[0] >= since_ns)
        recent = sorted([*self._changes(since_ns), *of_groups], key=lambda change: change[0])
        current = [*lasting_sessions(values, now_ns), *self._traffic.conditions, *_news(recent, now_ns)]
        if stopping := tuple(int(name) for name, broker in named(values, "broker").items() if "is_stopping" in broker):
            current.append(t.ProcessChanged(stopping, t.ProcessStep.STOPPING))
        brokers = self.status["brokers"] if self.status else []
        return {
            "headline": headline(values, self.status, current, self._restart(now_ns)),
            "headline_ms": now_ns / NS_PER_MS,
            "recent": [(t_ns // NS_PER_MS, say(change, 2)) for t_ns, change in recent[-RECENT_MAX:]],
            "racks": {broker["id"]: rack for broker in brokers if (rack := broker.get("rack"))},
            "remote": [broker["id"] for broker in brokers if not broker.get("local", True)],
        }

    def _restart(self, now_ns: int) -> RestartProgress | None:
        """Return the progress of a restart. Its end is news for a while, unless a fault has disturbed it."""
        restart = progress_of(self.recording.reactions.restarts)
        if restart is None or restart.step is not Step.DONE:
            return restart
        if now_ns - restart.at_ms * NS_PER_MS > TITLE_FOR_NS:
            return None
        restarted = {absence.broker for absence in self.recording.model.stop(restart.stop).absences}
        return restart if restarted == set(restart.brokers) else None

    def _changes(self, since_ns: int) -> list[Dated]:
        """Return the changes since this time. They are derived again only after an event, or when some have aged."""
        history = self.recording.model.history_between(since_ns, inf)
        if (source := (self.recording.last_seq, len(history))) != self._listed[0]:
            self._listed = source, [*_of_users(listed_changes(history, self.recording.model.state))]
        return self._listed[1]


def _of_users(changes: Iterable[Observed]) -> Iterator[Dated]:
    """Yield the faults, and the changes of users' partitions."""
    for t_ns, change, _ in changes:
        match change:
            case t.LeaderChanged() | t.ReplicaChanged() | t.Truncated() if not is_internal(change.subjects[0]):
                yield t_ns, change
            case t.FaultBegan() | t.StopBegan() | t.FaultHealed() | t.ProcessChanged(step=t.ProcessStep.RESUMED):
                yield t_ns, change


def _news(recent: Sequence[Dated], now_ns: int) -> Iterator[t.Statement]:
    """Yield the recent changes that can still be the title, newest first."""
    for t_ns, change in reversed(recent):
        if isinstance(change, t.FaultBegan):
            return  # a fault outdates all that came before it
        if isinstance(change, t.Truncated) and change.acknowledged == 0:
            continue  # the producers send those records again, so this must not look like a loss
        lasts_ns = EXPIRY_TITLE_FOR_NS if isinstance(change, t.MemberExpired) else TITLE_FOR_NS
        if now_ns - t_ns < lasts_ns:
            yield change
