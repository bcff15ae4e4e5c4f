"""Finds the work that a cluster is failing to finish, for `status`."""

import os
import time
from collections import defaultdict
from collections.abc import Container, Iterator, Mapping
from contextlib import suppress
from pathlib import Path

from brokerdemo.cluster.cluster_state import ClusterState
from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.observe.model.cluster_model import ClusterModel
from brokerdemo.observe.statements.conditions import grouped
from brokerdemo.observe.statements.types import (
    NO_PROGRESS_S,
    KeepsFencing,
    PartitionsAre,
    PartitionState,
    Processes,
    TopicUnplaced,
)

# This many fencings count as repeated if they fall within this many session timeouts, or within `NO_PROGRESS_S`.
REPEATED_FENCINGS = 3
FENCING_WINDOW_TIMEOUTS = 5


def topics_without_partitions(state: ClusterState) -> Iterator[TopicUnplaced]:
    """Yield the topics that were requested, and that the controller has not placed."""
    for name, request in sorted(state.unplaced.items()):
        yield TopicUnplaced(name, request.replication_factor, len(state.racks))


def stalled_moves(
    state: ClusterState, live: Container[int], data_dirs: Mapping[int, Path], *, has_throttles: bool = False
) -> list[PartitionsAre]:
    """Return the reassignments that make no progress. `data_dirs` has the directories of this host's brokers.

    A throttled copy pauses for as long as its rate demands, so its pauses show nothing. `has_throttles` is True if a
    setting may throttle any copy.
    """
    moving = sorted(key for key, partition in state.partitions.items() if partition.moving)
    watched = {key: {} if has_throttles or key in state.throttled else data_dirs for key in moving}
    stalls = grouped((_stall(state, key, live, watched[key]), str(key)) for key in moving)
    return [PartitionsAre(names, *stall) for stall, names in stalls]


def _stall(
    state: ClusterState, key: TopicPartition, live: Container[int], data_dirs: Mapping[int, Path]
) -> tuple[PartitionState, Processes] | None:
    (topic, number), partition = key, state.partitions[key]
    copying = [broker for broker in partition.adding if broker not in partition.isr]
    if partition.leader < 0:
        return PartitionState.MOVE_LACKS_LEADER, ()
    if key in state.damaged and not state.damaged[key].has_whole_member:
        return PartitionState.MOVE_AWAITS_REPAIR, tuple(sorted(state.damaged[key].damaged))
    if down := [broker for broker in copying if broker not in live]:
        return PartitionState.MOVE_LACKS_BROKER, (down[0],)
    if not data_dirs.keys() >= set(copying):
        return None  # the copy is throttled, or its broker is on another host
    written_s = [_last_write_s(data_dirs[broker] / f"{topic}-{number}") for broker in copying]
    if time.time() - max([state.assigned_ms.get(topic, 0) / 1000, *written_s]) < NO_PROGRESS_S:
        return None
    if copying:
        return PartitionState.MOVE_COPIES_NOTHING, (copying[0],)
    behind = [broker for broker in partition.target if broker not in partition.isr]
    return (PartitionState.MOVE_AWAITS_ISR, (behind[0],)) if behind else None


def _last_write_s(log_directory: Path) -> float:
    """Return when a file of the log was last written, in seconds since the Unix epoch; 0 if there is none."""
    with suppress(OSError), os.scandir(log_directory) as files:
        return max((file.stat().st_mtime for file in files), default=0)
    return 0


def repeated_fencing(model: ClusterModel, session_timeout_ms: int) -> Iterator[KeepsFencing]:
    """Yield the brokers that keep fencing themselves since the last fault began or ended. They often look live."""
    window_ms = max(FENCING_WINDOW_TIMEOUTS * session_timeout_ms, NO_PROGRESS_S * 1000)
    reasons = defaultdict[int, list[str]](list)
    since_ns = time.monotonic_ns() - window_ms * NS_PER_MS
    for fenced in model.fencings:
        if fenced["t_ns"] >= since_ns:
            reasons[fenced["broker"]].append(fenced["reason"])
    for broker in sorted(reasons):
        if len(reasons[broker]) >= REPEATED_FENCINGS:
            yield KeepsFencing(broker, reasons[broker][-1])
