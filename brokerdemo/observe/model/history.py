"""The entries of a cluster's history: the changes of its state and its outages, and some other events."""

from collections.abc import Sequence
from typing import Final, NamedTuple

from brokerdemo.common.event_types import BaseEvent
from brokerdemo.observe.model.entities import Change
from brokerdemo.observe.model.outages import OutageChange, Stall

_OCCURRENCES: Final = {
    "alert_changed",
    "broker_lost",
    "controller_resigned",
    "disk_failed",
    "group_stood_still",
    "log_damaged",
    "log_discarded",
    "log_repaired",
    "log_truncated",
    "process_exited",
    "records_given_up",
    "registration_ended",
    "session_expired",
    "session_given_up",
    "unclean_election",
    "stop_began",
    "broker_continued",
}


class Occurrence(NamedTuple):
    """An event that belongs into the history even if it changes no state, such as a truncation or a rebalance."""

    evidence: BaseEvent


type Entry = Change | OutageChange | Stall | Occurrence


def time_of(entry: Entry) -> int:
    """Return the time of an entry's event."""
    return entry.evidence["t_ns"]


def entries_of(event: BaseEvent, changes: Sequence[Change], outages: Sequence[OutageChange | Stall]) -> list[Entry]:
    """Return what an event adds to the history, given what it has changed in the state and in the outages."""
    occurrences = [Occurrence(event)] if event["event"] in _OCCURRENCES else []
    return [*occurrences, *changes, *outages]
