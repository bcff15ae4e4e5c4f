"""Finds the records that an operation gives up, by comparing the log files of this host's brokers.

An unclean election gives up the records that only the former in-sync replicas have. Deleting or damaging a broker's
data gives up the records that no other replica has. Either is reported as a `records_given_up` event, as are the
damaged records that a broker has given up.
"""

from collections.abc import AsyncIterator, Collection, Iterable, Mapping
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path

import trio

from brokerdemo.broker.storage.segment import DamagedLogError, Segment
from brokerdemo.cluster.background import Background
from brokerdemo.cluster.cluster_state import ClusterState
from brokerdemo.cluster.event_log import EventLog
from brokerdemo.cluster.processes.broker_processes import LocalBrokers
from brokerdemo.common.event_types import GivenUp, LogRepaired, LogTruncated, Lost, UncleanElection, is_a
from brokerdemo.common.events import partition_of
from brokerdemo.common.internal_topics import OWN_TOPICS
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.kafka.record_batch import CorruptBatchError


@asynccontextmanager
async def reporting_losses(
    brokers: LocalBrokers, damaged: Collection[int], state: ClusterState, cause: str
) -> AsyncIterator[list[GivenUp]]:
    """Report the records that are lost when the body of the `async with` deletes data of the `damaged` brokers.

    A record is lost if no other replica has it. The brokers must have exited. The yielded list is empty at first, and
    is filled when the body has ended.
    """
    here = brokers.by_id
    safe = {b for b in state.workers if b not in damaged and (b not in here or here[b].alive)}
    logs = {
        key: _directories(brokers, key, partition.replicas)
        for key, partition in state.partitions.items()
        if safe.isdisjoint(partition.isr) and not set(damaged).isdisjoint(partition.replicas)
    }
    before = await trio.to_thread.run_sync(_stored_offsets, logs)
    given_up: list[GivenUp] = []
    yield given_up
    for key, after in (await trio.to_thread.run_sync(_stored_offsets, logs)).items():
        if lost := range(max(before[key].start, after.stop), before[key].stop):
            given_up.append({"partition": str(key), "first": lost[0], "last": lost[-1], "cause": cause})
    if given_up:
        brokers.log.emit({"event": "records_given_up", "records": given_up})


def follow_elections(brokers: LocalBrokers, nursery: Background, event: UncleanElection) -> None:
    """Report the records that an unclean election gives up. This is a listener of the event log."""
    if event["leader"] in brokers.by_id:
        nursery.start_soon(_report_election, brokers, event)


def follow_repairs(log: EventLog, event: LogRepaired) -> None:
    """Report the damaged records that an unclean election has given up. This is a listener of the event log."""
    name, ranges = partition_of(event), event["given_up"]
    if not ranges:
        return
    cause = "the unclean election after damage"
    given_up = [GivenUp(partition=name, first=first, last=last, cause=cause) for first, last in ranges]
    log.emit({"event": "records_given_up", "records": given_up, "elected": name})
    # Several replicas may give up the same records. A range may also have transaction markers, or gaps of compaction.
    new = [(first, last) for first, last in ranges if not log.model.state.losses.count_among(name, first, last + 1)]
    if new and event["topic"] not in OWN_TOPICS:
        lost = [Lost(partition=name, first=first, last=last, is_exact=False, acks=[]) for first, last in new]
        log.emit({"event": "records_lost", "records": lost})


async def _report_election(brokers: LocalBrokers, election: UncleanElection) -> None:
    key = TopicPartition(election["topic"], election["partition"])
    state, compared = brokers.log.model.state, election["isr"]
    # By Kafka's rule, the last ISR may be just a leader that has lost its disk, while other replicas have the records.
    if is_like_kafka := state.is_like_kafka and key in state.partitions:
        compared = [broker for broker in state.partitions[key].replicas if broker != election["leader"]]
    (leader,), others = _directories(brokers, key, [election["leader"]]), _directories(brokers, key, compared)
    first = await trio.to_thread.run_sync(partial(_end_before_epoch, leader, election["leader_epoch"]))
    end = (await trio.to_thread.run_sync(_stored_offsets, {key: others}))[key].stop
    if is_like_kafka:
        end = max([end, *_ends_before_truncations(brokers, key, since=election["seq"])])
    last = end - 1 if len(others) == len(compared) else None  # a log on another host cannot be read
    given_up: list[GivenUp] = []
    if last is None or last >= first:
        cause = f"the unclean election of broker {election['leader']}"
        given_up.append({"partition": str(key), "first": first, "last": last, "cause": cause})
    brokers.log.emit({"event": "records_given_up", "records": given_up, "elected": str(key)})


def _ends_before_truncations(brokers: LocalBrokers, key: TopicPartition, *, since: int) -> list[int]:
    """Return where the logs of live followers ended, if they have already truncated them to match the new leader."""
    truncations = (event for event in brokers.log.kept(since) if is_a(event, LogTruncated))
    return [event["to_offset"] for event in truncations if (event["topic"], event["partition"]) == key]


def _directories(brokers: LocalBrokers, key: TopicPartition, replicas: Iterable[int]) -> list[Path]:
    """Return the log directories of those replicas of a partition that are on this host."""
    return [
        brokers.by_id[broker].data_dir / f"{key.topic}-{key.partition}"
        for broker in replicas
        if broker in brokers.by_id
    ]


def _segments(directory: Path) -> list[Segment]:
    files = sorted(file for file in directory.glob("*.log") if file.stem.isdigit())
    return [Segment(str(directory), int(file.stem), file.stat().st_size) for file in files]


def _stored_offsets(logs: Mapping[TopicPartition, list[Path]]) -> dict[TopicPartition, range]:
    """Return for each partition the offsets that the longest of its logs holds."""
    longest = dict.fromkeys(logs, range(0))
    for key, directories in logs.items():
        for directory in directories:
            with suppress(OSError, DamagedLogError):  # a live broker has just deleted a segment
                if segments := _segments(directory):
                    offsets = range(segments[0].base_offset, segments[-1].stored_end_offset())
                    longest[key] = max(longest[key], offsets, key=lambda offsets: offsets.stop)
    return longest


def _end_before_epoch(directory: Path, leader_epoch: int) -> int:
    """Return the offset after the last record in a log whose leader epoch is lower than `leader_epoch`.

    This was the log end offset when the leader was elected, even if it has appended more records since.
    """
    end_offset = 0
    with suppress(OSError, CorruptBatchError, DamagedLogError):
        for segment in reversed(_segments(directory)):
            headers = (header for _position, header in segment.open().headers(0, segment.size_bytes))
            ends = [header.last_offset + 1 for header in headers if header.partition_leader_epoch < leader_epoch]
            if ends:
                return ends[-1]
            end_offset = segment.base_offset
    return end_offset
