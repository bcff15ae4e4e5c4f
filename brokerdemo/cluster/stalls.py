"""Describes the work that a cluster is failing to finish, in sentences for `status`."""

import os
import time
from collections import defaultdict
from collections.abc import Container, Iterator, Mapping
from contextlib import suppress
from pathlib import Path

from brokerdemo.cluster.cluster_state import ClusterState
from brokerdemo.durations import NS_PER_MS
from brokerdemo.observe.events import some
from brokerdemo.observe.model.cluster_model import ClusterModel
from brokerdemo.observe.model.entities import BrokerChange, ConditionChange
from brokerdemo.topic_partition import TopicPartition

NO_PROGRESS_S = 10
# This many fencings count as repeated if they fall within this many session timeouts, or within `NO_PROGRESS_S`.
REPEATED_FENCINGS = 3
FENCING_WINDOW_TIMEOUTS = 5


def topics_without_partitions(state: ClusterState) -> Iterator[str]:
    """Describe the topics that were requested, and that the controller has not placed."""
    for name, request in sorted(state.unplaced.items()):
        why = "the controller has not placed it yet"
        if request.replication_factor > len(state.racks):
            why = f"it needs {request.replication_factor} brokers, and {len(state.racks)} can take replicas"
        yield f"topic {name} has no partitions: {why}"


def stalled_moves(state: ClusterState, live: Container[int], data_dirs: Mapping[int, Path]) -> Iterator[str]:
    """Describe the reassignments that make no progress. `data_dirs` has the directories of this host's brokers."""
    stalled = defaultdict(list)
    for key, partition in sorted(state.partitions.items()):
        if partition.moving and (why := _why_stalled(state, key, live, data_dirs)):
            stalled[why].append(str(key))
    for why, names in stalled.items():
        yield f"the reassignment of {some(names)} makes no progress: {why}"


def _why_stalled(state: ClusterState, key: TopicPartition, live: Container[int], data_dirs: Mapping[int, Path]) -> str:
    (topic, number), partition = key, state.partitions[key]
    copying = [broker for broker in partition.adding if broker not in partition.isr]
    if partition.leader < 0:
        return "there is no leader to copy from"
    if down := [broker for broker in copying if broker not in live]:
        return f"broker {down[0]} is not live"
    if not data_dirs.keys() >= set(copying):
        return ""  # the progress of a broker on another host is unknown
    written_s = [_last_write_s(data_dirs[broker] / f"{topic}-{number}") for broker in copying]
    if time.time() - max([state.assigned_ms.get(topic, 0) / 1000, *written_s]) < NO_PROGRESS_S:
        return ""
    if copying:
        return f"broker {copying[0]} has copied nothing for more than {NO_PROGRESS_S} s"
    behind = [broker for broker in partition.target if broker not in partition.isr]
    return f"broker {behind[0]} is not in sync" if behind else ""


def _last_write_s(log_directory: Path) -> float:
    """Return when a file of the log was last written, in seconds since the Unix epoch; 0 if there is none."""
    with suppress(OSError), os.scandir(log_directory) as files:
        return max((file.stat().st_mtime for file in files), default=0)
    return 0


def repeated_fencing(model: ClusterModel, session_timeout_ms: int) -> Iterator[str]:
    """Describe the brokers that keep fencing themselves since the last fault began or ended. They often look live."""
    window_ms = max(FENCING_WINDOW_TIMEOUTS * session_timeout_ms, NO_PROGRESS_S * 1000)
    reasons = defaultdict[int, list[str]](list)
    for change in model.changes_since(time.monotonic_ns() - window_ms * NS_PER_MS):
        if isinstance(change, BrokerChange) and change.evidence["event"] == "broker_fenced":
            reasons[change.broker].append(change.evidence["reason"])
        elif isinstance(change, ConditionChange) and change.evidence["event"] in ("fault_injected", "fault_healed"):
            reasons.clear()
    for broker in sorted(reasons):
        if len(reasons[broker]) >= REPEATED_FENCINGS:
            yield f"broker {broker} keeps fencing itself: {reasons[broker][-1]}"
