"""Converts samples of the logs and clients, and the exact offsets in events, to the values that the page shows.

    log TOPIC/P N         [start, end, high watermark, epochs]   the replica on broker N; `start` may be None
    truncated TOPIC/P N   [from, to]                             the offsets that it has just removed
    stable TOPIC/P N      an offset                              its last stable offset, while a transaction is open
    group ID              a `GroupSample`                        each member has a `letter`, which it keeps
    producer ID           a `ProducerSample`
    demo ID               a `DemoClient`

An offset that was not observed has no value.
"""

from collections.abc import Mapping
from copy import copy
from itertools import count, product
from string import ascii_uppercase
from typing import Final, Self

from brokerdemo.dashboard.page_state import Values
from brokerdemo.durations import NS_PER_S
from brokerdemo.internal_topics import OWN_TOPICS
from brokerdemo.observe.event_types import Event, FollowerStarted, LeaderStarted, LogTruncated
from brokerdemo.observe.events import partition_of
from brokerdemo.observe.model.state import is_evidence
from brokerdemo.observe.samples import DemoClient, GroupSample, Sample

CURRENT_NS: Final = NS_PER_S
"""A replay starts from the latest sample only if that was taken at most this long before the fault."""
TRUNCATION_SHOWN_NS: Final = 45 * NS_PER_S
LETTERS_MAX: Final = 10_000

Letters = dict[tuple[str, str], str]
"""The letter of each consumer, by group and member id. The live view and all replays share them."""


class SampleValues:
    """The page's `values` for the logs and the clients. Its methods return the changed ones, and None if deleted."""

    def __init__(self, letters: Letters | None = None) -> None:
        self.values: Values = {}
        self._letters = {} if letters is None else letters
        self._sampled_ns = 0
        self._exact_ns: dict[str, int] = {}
        """The times of the values that events have set. An earlier sample does not replace them."""

    def at_fault(self, t_ns: int) -> Self:
        """Return the values from which a fault's replay starts, without the effects of earlier faults."""
        if t_ns - self._sampled_ns > CURRENT_NS:
            self.values, self._exact_ns = {}, {}
        other = self.copy()
        for key, value in self.values.items():
            if key.startswith("truncated "):
                del other.values[key], other._exact_ns[key]
            elif key.startswith("producer "):
                other.values[key] = {**value, "longest_gap": None}
        return other

    def copy(self) -> Self:
        other = copy(self)
        other.values, other._exact_ns = dict(self.values), dict(self._exact_ns)
        return other

    def apply(self, event: Event) -> Values:
        """Apply an event that has a sample or exact offsets. Ignore any other."""
        if not is_evidence(event):
            return {}
        match event["event"]:
            case "brokers_sampled":
                return self.replace(event, event["t_ns"])
            case "leader_started" | "follower_started" if "log_end_offset" in event:
                return self._set_log(event, event["log_end_offset"])
            case "log_truncated":
                return self._set_log(event, event["from_offset"])
        return {}

    def replace(self, sample: Sample, t_ns: int, demo_clients: Mapping[str, DemoClient] | None = None) -> Values:
        """Replace the values with those of a sample that was requested at `t_ns`."""
        new: Values = {}
        read_ns = {str(logs["broker"]): logs["t_ns"] for logs in sample["logs"]}
        for logs in sample["logs"]:
            new |= {f"log {name} {logs['broker']}": log for name, log in logs["partitions"].items()}
            new |= {f"stable {name} {logs['broker']}": offset for name, offset in logs.get("stable", {}).items()}
        for key, exact_ns in list(self._exact_ns.items()):
            if key.startswith("truncated "):
                is_kept = t_ns - exact_ns < TRUNCATION_SHOWN_NS
            else:
                is_kept = exact_ns > read_ns.get(key.rpartition(" ")[2], t_ns)
            if is_kept:
                new[key] = self.values[key]
            else:
                del self._exact_ns[key]
        new |= {f"group {name}": self._with_letters(name, group) for name, group in sample["groups"].items()}
        new |= {f"producer {name}": producer for name, producer in sample["producers"].items()}
        new |= {f"demo {name}": client for name, client in (demo_clients or {}).items()}
        old, self.values, self._sampled_ns = self.values, new, t_ns
        return dict.fromkeys(old.keys() - new.keys()) | {key: one for key, one in new.items() if old.get(key) != one}

    def _set_log(self, event: LeaderStarted | FollowerStarted | LogTruncated, end: int) -> Values:
        if event["topic"] in OWN_TOPICS:
            return {}
        replica = f"{partition_of(event)} {event['broker']}"
        start, _end, _high_watermark, epochs = self.values.get(f"log {replica}", (None, 0, 0, []))
        epochs = [entry for entry in epochs if entry[1] < end]
        if event["event"] == "leader_started":
            epochs = [*(entry for entry in epochs if entry[0] < event["leader_epoch"]), [event["leader_epoch"], end]]
        changes: Values = {f"log {replica}": [start and min(start, end), end, event["high_watermark"], epochs]}
        if event["event"] == "log_truncated":
            changes[f"truncated {replica}"] = [end, event["to_offset"]]
        self.values |= changes
        self._exact_ns |= dict.fromkeys(changes, event["t_ns"])
        return changes

    def _with_letters(self, name: str, group: GroupSample) -> Values:
        """Return a group whose members are labelled A, B and so on. A new member gets a letter that was not in use."""
        known = self.values[f"group {name}"]["members"] if f"group {name}" in self.values else []
        taken = {self._letters.get((name, member["member_id"])) for member in (*known, *group["members"])}
        names = ("".join(word) for length in count(1) for word in product(ascii_uppercase, repeat=length))
        free = (letter for letter in names if letter not in taken)
        members = []
        for member in sorted(group["members"], key=lambda member: member["client_id"]):
            key = name, member["member_id"]
            self._letters[key] = self._letters.pop(key, "") or next(free)  # the least recently seen comes first
            members.append({**member, "letter": self._letters[key]})
        while len(self._letters) > LETTERS_MAX:
            del self._letters[next(iter(self._letters))]
        return {**group, "members": members}
