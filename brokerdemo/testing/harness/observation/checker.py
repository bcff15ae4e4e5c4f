"""Checks the invariants of the replicated log, which must hold after any sequence of faults.

The prober checks what a client can see: acknowledged records are stored once and in order, and no offset ever holds two
different records. This module adds the checks that need the brokers' events and log files. Jepsen calls this a checker.
"""

from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

from brokerdemo.cluster.replies import Status
from brokerdemo.common.event_types import BaseEvent, LeaderStarted, RecordsChecked, TopicDeleted, is_a
from brokerdemo.common.plurals import plural
from brokerdemo.kafka import record_batch

SHOWN_MAX = 5


def problems_of(checked: RecordsChecked, status: Status, events: Iterable[BaseEvent]) -> list[str]:
    """Return a message for each violated invariant. `checked` is the prober's `records_checked` event."""
    problems = [*checked.get("problems", ()), *leaders_of_one_epoch(events)]
    if checked["unreadable"]:
        problems.append(f"{plural(checked['unreadable'], 'acknowledged record')} cannot be read")
    rows = {row["id"]: row for row in status["brokers"]}
    (topic,) = (topic for topic in (*status["topics"], *status["internal_topics"]) if topic["name"] == checked["topic"])
    for row, end_offset in zip(topic["partitions"], checked["end_offsets"], strict=True):
        name = f"{topic['name']}-{row['partition']}"
        logs = {b: Path(data_dir) / name for b in row["isr"] if (data_dir := rows[b].get("data_dir"))}
        if logs:  # an external cluster does not expose its log directories
            problems += differing_replicas(logs, end_offset)
    return problems


def leaders_of_one_epoch(events: Iterable[BaseEvent]) -> list[str]:
    """Return a message for each leader epoch in which two different brokers led the same partition."""
    leaders: dict[str, dict[tuple[int, int], int]] = {}  # by topic, then by partition and leader epoch
    problems = []
    for event in events:
        if is_a(event, TopicDeleted):
            # A recreated topic starts again at epoch 0.
            leaders.pop(event["topic"], None)
        elif is_a(event, LeaderStarted):
            topic, partition, epoch = event["topic"], event["partition"], event["leader_epoch"]
            first = leaders.setdefault(topic, {}).setdefault((partition, epoch), event["broker"])
            if first != event["broker"]:
                problems.append(f"{topic}/{partition}: brokers {first} and {event['broker']} both led at epoch {epoch}")
    return problems


def differing_replicas(logs: Mapping[int, Path], end_offset: int) -> list[str]:
    """Return a message for each replica that differs from the first one below `end_offset`.

    `logs` maps broker ids to the log directories of one partition, which may be written to concurrently. `end_offset`
    must not exceed the high watermark. Batches are compared byte for byte, starting at the first offset that all
    replicas have: segment boundaries may differ, and retention may have deleted more on one broker.
    """
    batches = {broker: _batches(directory) for broker, directory in logs.items()}
    start = max((min(hashes, default=end_offset) for hashes in batches.values()), default=end_offset)
    relevant = {b: {o: data for o, data in hashes.items() if start <= o < end_offset} for b, hashes in batches.items()}
    first, *others = sorted(relevant)
    problems = []
    for other in others:
        if relevant[other] != relevant[first]:
            differing = sorted(o for o, _ in relevant[first].items() ^ relevant[other].items())
            problems.append(
                f"{logs[first].name}: brokers {first} and {other} differ at offset {differing[0]}, below {end_offset}"
            )
    return problems


def _batches(directory: Path) -> dict[int, int]:
    """Return a hash of each record batch in a log directory, keyed by base offset."""
    hashes = {}
    for segment in sorted(directory.glob("*.log")):
        try:
            data = segment.read_bytes()
        except FileNotFoundError:
            continue  # retention has just deleted it
        for header, batch in record_batch.batches(data):
            hashes[header.base_offset] = hash(bytes(batch))
    return hashes


def shown(problems: Sequence[str]) -> str:
    """Format the first `SHOWN_MAX` problems, one per line, followed by the number of omitted ones."""
    more = len(problems) - SHOWN_MAX
    return "\n".join([*problems[:SHOWN_MAX], *([f"and {more} more"] if more > 0 else [])])
