"""Measures the copies of reassignments while there are any, for `status` and for the event `replicas_copying`.

It reads the sizes of the brokers' files, which no fault can hide. The logs of brokers on other hosts are not measured.
"""

import os
import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

import trio

from brokerdemo.cluster.coordination_client import CoordinationClient
from brokerdemo.cluster.processes.broker_processes import LocalBrokers
from brokerdemo.common.copy_progress import Meter, Progress, Route
from brokerdemo.common.event_types import BaseEvent, FollowerStarted, ReplicasCopying, is_a
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.observe.model.cluster_model import Update
from brokerdemo.observe.model.entities import NO_LEADER, PartitionChange

QUIET_S: Final = 0.8
"""Most copies are over sooner. Measuring would only slow them down."""
FIRST_RATE_S: Final = 0.2
READ_PAUSE_S: Final = 0.25
INTERVAL_S: Final = 1.0
COPIES_IN_EVENT: Final = 3


class CopyWatch:
    """Follows the copies of one cluster. `listen` must see every event."""

    def __init__(self, brokers: LocalBrokers, coordination: CoordinationClient) -> None:
        self._brokers = brokers
        self._coordination = coordination
        self._has_unknown_replica = trio.Event()
        self._has_copies = trio.Event()
        self._emitted: Progress | None = None
        self._has_emitted = trio.lowlevel.ParkingLot()
        self._meter = Meter()
        self._measuring = trio.Lock()

    def listen(self, event: BaseEvent, update: Update) -> None:
        for change in update.changes:
            if not isinstance(change, PartitionChange) or change.after is None:
                continue
            if change.after.adding:
                self._has_copies.set()
            elif is_a(event, FollowerStarted) and event["broker"] not in change.after.replicas:
                self._has_unknown_replica.set()

    async def discover(self) -> None:
        """Read the znodes when a new replica appears. A move that a Kafka client has begun causes no other event."""
        while True:
            await self._has_unknown_replica.wait()
            self._has_unknown_replica = trio.Event()
            await self._coordination.read_or_last_known()
            await trio.sleep(READ_PAUSE_S + self._coordination.reread_pause_s)

    async def run(self) -> None:
        """Emit the progress once a second, if it has changed."""
        while True:
            await self._has_copies.wait()
            self._has_copies = trio.Event()
            await trio.sleep(QUIET_S)
            await self.measure()
            await trio.sleep(FIRST_RATE_S)
            while progress := await self.measure():
                if progress != self._emitted:
                    brief: Progress = {**progress, "copies": progress["copies"][:COPIES_IN_EVENT]}
                    self._brokers.log.emit(ReplicasCopying(event="replicas_copying", progress=brief))
                    self._emitted = progress
                    self._has_emitted.unpark_all()
                await trio.sleep(INTERVAL_S)

    async def next_progress(self) -> Progress:
        """Wait for the next event, and return its progress."""
        await self._has_emitted.park()
        assert self._emitted is not None
        return self._emitted

    async def measure(self) -> Progress | None:
        """Return the present progress, or None if nothing is being copied."""
        async with self._measuring:
            routes = [
                Route(str(key), None if partition.leader == NO_LEADER else partition.leader, broker)
                for key, partition in self._brokers.log.model.state.partitions.items()
                for broker in partition.adding
                if broker not in partition.isr
            ]
            if not routes:
                self._meter = Meter()
                return None
            routes.sort(key=lambda route: TopicPartition.parse(route.partition))
            data_dirs = {broker_id: broker.data_dir for broker_id, broker in self._brokers.by_id.items()}
            sizes = await trio.to_thread.run_sync(_sizes, self._meter.logs_to_measure(routes), data_dirs)
            return self._meter.measure(time.monotonic(), routes, sizes)


def _sizes(logs: Iterable[tuple[str, int]], data_dirs: Mapping[int, Path]) -> dict[tuple[str, int], int]:
    sizes = {}
    for partition, broker in logs:
        if broker in data_dirs:
            topic, number = TopicPartition.parse(partition)
            with suppress(OSError):
                sizes[partition, broker] = _size(data_dirs[broker] / f"{topic}-{number}")
    return sizes


def _size(log_directory: Path) -> int:
    """Return the bytes in a log's segments. A new replica has no directory until it has a record."""
    if not log_directory.exists():
        return 0
    with os.scandir(log_directory) as files:
        return sum(file.stat().st_size for file in files if file.name.endswith(".log"))
