"""Gives the events in a recording of an earlier release today's shape. All other code knows only that shape.

An upgrade leaves an event of today unchanged. It fills in a field only with what the recording itself implies.
"""

from collections.abc import Iterable, Iterator
from typing import Any

from brokerdemo.common.durations import NS_PER_MS


def upgraded(events: Iterable[dict[str, Any]]) -> Iterator[dict[str, Any]]:
    """Yield the events of one recording, each changed in place."""
    stalled_since_ns: dict[tuple[str, int], int] = {}
    for event in events:
        match event["event"]:
            case "records_checked":
                event.setdefault("longest_gap_ms", event["unavailable_ms"])  # the prober's queue was not told apart
                event.setdefault("waiting_ms", None)  # a check was reported only after the last wait
            case "writes_stalled":
                stalled_since_ns.setdefault((event["topic"], event["partition"]), event["since_ns"])
            case "writes_resumed":
                since_ns = stalled_since_ns.pop((event["topic"], event["partition"]), event["t_ns"])
                event.setdefault("longest_ms", (event["t_ns"] - since_ns) / NS_PER_MS)  # the whole stall is one wait
            case "brokers_sampled":
                for producer in event["producers"].values():
                    _upgrade_producer(producer)
        yield event


def _upgrade_producer(producer: dict[str, Any]) -> None:
    """Name the method of a gap that was estimated from the producer's usual pace, and list the gap under its fault."""
    if gap := producer["longest_gap"]:
        gap.setdefault("counts_from", "estimate")
        producer.setdefault("delays", {gap["fault"]: {"wait": gap, "silence": None}})
