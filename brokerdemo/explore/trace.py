"""The requests that a program sent during one run, taken from the brokers' request logs."""

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Any

from brokerdemo.kafka.client_ids import is_internal_client

Line = Mapping[str, Any]


class Trace:
    """The request log lines of one run of a program, in chronological order."""

    def __init__(self, lines: Iterable[Line] = ()) -> None:
        self.lines: list[Line] = []
        self.strike: Line | None = None
        self.progress_ns = 0
        """When the program last had a write acknowledged, or fetched or committed a new offset."""
        self._reached: set[tuple[str, str, int, int]] = set()
        self.extend(lines)

    def extend(self, lines: Iterable[Line]) -> None:
        for line in lines:
            if not is_internal_client(line["client_id"]):
                self.lines.append(line)
                if "struck" in line:
                    self.strike = self.strike or line
                if self._is_progress(line):
                    self.progress_ns = line["t_ns"]

    def _is_progress(self, line: Line) -> bool:
        reached = {
            (kind, one["topic"], one["partition"], one[field])
            for kind, field in (("fetched", "next_offset"), ("committed", "offset"))
            for one in line.get(kind, ())
            if field in one and not one["error"]
        }
        is_new = not reached <= self._reached
        self._reached |= reached
        is_written = line.get("acks") == 0 or any(not one["error"] for one in line.get("produced", ()))
        return is_new or is_written or "struck" in line

    def requests(self, name: str) -> list[Line]:
        """Return one log line per request of this type: the arrival line for Produce, the response line otherwise."""
        field = "batches" if name == "Produce" else "asked_ns"
        return [line for line in self.lines if line["api"] == name and field in line]

    def after_strike(self, name: str) -> list[Line]:
        """Return the requests of this type that arrived after the fault was triggered."""
        struck_ns = self.strike["t_ns"] if self.strike else 0
        return [line for line in self.requests(name) if line.get("asked_ns", line["t_ns"]) > struck_ns]

    def values(self, field: str, since_ns: int = 0) -> set[str]:
        """Return the distinct values of a log field, such as `group` or `transactional_id`, since `since_ns`."""
        return {line[field] for line in self.lines if line.get(field) and line["t_ns"] >= since_ns}

    @property
    def produces_by_topic(self) -> Counter[str]:
        """The number of Produce requests for each topic."""
        return Counter(topic for line in self.requests("Produce") for topic in {b["topic"] for b in line["batches"]})

    def fetches(self, topic: str, since_ns: int = 0) -> list[Line]:
        """Return the per-partition results of the successful fetches from a topic."""
        return [
            one
            for line in self.requests("Fetch")
            if line["t_ns"] >= since_ns
            for one in line["fetched"]
            if one["topic"] == topic and not one["error"]
        ]

    def starts_at_end(self, topic: str) -> bool:
        """Return whether the program has skipped the records of a topic, as `auto.offset.reset=latest` does."""
        fetches = self.fetches(topic)
        return any(one["offset"] > 0 for one in fetches) and not any("next_offset" in one for one in fetches)

    def read_to(self, topic: str, since_ns: int) -> int:
        """Return the sum of the program's next fetch offsets over all partitions of a topic."""
        positions = {one["partition"]: one.get("next_offset", one["offset"]) for one in self.fetches(topic, since_ns)}
        return sum(positions.values())

    @property
    def libraries(self) -> set[str]:
        """The software names that the clients reported, or the client id of a client that reported none."""
        return {line.get("software") or line["client_id"] or "" for line in self.lines}
