"""Follows reassignments for the `reassign` commands: how far the copies are, and what keeps them from ending.

The supervisor of a cluster on this host knows both. Any other cluster is asked through Kafka's API.
"""

import time
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from typing import Final

import trio

from brokerdemo.cli import screen
from brokerdemo.cli import shared_options as opt
from brokerdemo.cluster.control_socket import verbs
from brokerdemo.cluster.waiting import Obstacle
from brokerdemo.common.copy_progress import Meter, Pace, Progress, Route, describe
from brokerdemo.common.errors import ClusterError
from brokerdemo.common.events import partition_name
from brokerdemo.common.plurals import plural, some
from brokerdemo.common.process_names import processes_are
from brokerdemo.common.suggestions import suggest
from brokerdemo.common.topic_partition import PartitionKey, TopicPartition
from brokerdemo.kafka.api.metadata import (
    DESCRIBE_LOG_DIRS,
    DescribableLogDirTopic,
    DescribeLogDirsRequest,
    MetadataResponsePartition,
)
from brokerdemo.kafka.api.reassignments import OngoingPartitionReassignment
from brokerdemo.kafka.client.admin import AdminClient
from brokerdemo.kafka.errors import KafkaError
lazy from brokerdemo.cluster.replies import Status

SIZES_WITHIN_S: Final = 2.0
RATE_WITHIN_S: Final = 1.0
"""For how long `reassign status` watches the copies of an external cluster, to get their rates."""

type Moving = Mapping[PartitionKey, OngoingPartitionReassignment]


def local_status(*, brief: bool = False) -> Status | None:
    """Return the status of the selected cluster of this host, or None if there is none."""
    try:
        return opt.client().call(verbs.status(brief=brief))
    except ClusterError:
        return None


def hindrances(partitions: Iterable[PartitionKey]) -> tuple[Obstacle | None, list[str]]:
    """Ask the supervisor of this host for the obstacle to some moves, and for their waits for a repair or a check."""
    reply = opt.client().call(verbs.obstacle(to="moves", partitions=[partition_name(*where) for where in partitions]))
    return reply["obstacle"] and Obstacle(*reply["obstacle"]), reply.get("waits", [])


class Gauge:
    """Measures the copies of a cluster. `is_local` is True for the selected cluster of this host."""

    def __init__(self, admin: AdminClient, *, is_local: bool) -> None:
        self._admin = admin
        self._meter = Meter()
        status = local_status(brief=True) if is_local else None
        self.has_supervisor = status is not None and all(broker.get("local") for broker in status["brokers"])
        """True if a supervisor on this host runs all brokers."""

    async def read(self, moving: Moving) -> Progress | None:
        """Return the progress, or None if nothing is being copied."""
        if self.has_supervisor:
            status = local_status(brief=True)
            return status.get("copying") if status else None
        _, partitions = await self._admin.cluster()
        routes = [
            Route(partition_name(*where), partition.leader_id if partition.leader_id >= 0 else None, broker)
            for where in sorted(moving.keys() & partitions.keys())
            for broker in moving[where].adding_replicas
            if broker not in (partition := partitions[where]).isr_nodes
        ]
        sizes = await self._sizes(self._meter.logs_to_measure(routes))
        return self._meter.measure(time.monotonic(), routes, sizes) if routes else None

    async def read_with_rates(self, moving: Moving) -> Progress | None:
        progress = await self.read(moving)
        if progress is None or progress["bytes_per_s"] is not None:
            return progress
        await trio.sleep(RATE_WITHIN_S)
        return await self.read(moving)

    async def _sizes(self, logs: Iterable[tuple[str, int]]) -> dict[tuple[str, int], int]:
        """Ask the brokers for the sizes of logs. A broker that is silent, or denies the request, is left out."""
        by_broker: dict[int, list[TopicPartition]] = defaultdict(list)
        for name, broker in logs:
            by_broker[broker].append(TopicPartition.parse(name))
        sizes: dict[tuple[str, int], int] = {}

        async def ask(broker: int) -> None:
            with suppress(KafkaError):
                for name, size in (await self._sizes_on(broker, by_broker[broker])).items():
                    sizes[name, broker] = size

        with trio.move_on_after(SIZES_WITHIN_S):
            async with trio.open_nursery() as nursery:
                for broker in by_broker:
                    nursery.start_soon(ask, broker)
        return sizes

    async def _sizes_on(self, broker: int, partitions: Iterable[TopicPartition]) -> dict[str, int]:
        numbers: dict[str, list[int]] = defaultdict(list)
        for topic, number in partitions:
            numbers[topic].append(number)
        topics = [DescribableLogDirTopic(topic=topic, partitions=numbers[topic]) for topic in numbers]
        response = await self._admin.ask(DESCRIBE_LOG_DIRS, DescribeLogDirsRequest(topics=topics), broker=broker)
        return {
            partition_name(topic.name, partition.partition_index): partition.partition_size
            for directory in response.results
            for topic in directory.topics
            for partition in topic.partitions
            if not partition.is_future_key
        }


class Follower:
    """Follows the reassignment of some partitions, and prints its progress and what it is waiting for."""

    def __init__(self, admin: AdminClient, partitions: Collection[PartitionKey], *, is_local: bool) -> None:
        self._admin = admin
        self._gauge = Gauge(admin, is_local=is_local)
        self._pace = Pace()
        self._partitions = set(partitions)
        self._seen_live: set[int] = set()
        self._said = ""
        self._waits: list[str] = []
        self.obstacle: Obstacle | None = None
        """What keeps the moves from ending by themselves."""

    async def check(self) -> str:
        """Return what the moves are waiting for, or an empty string once they are complete."""
        moving = {where: move for where, move in (await self._admin.moving()).items() if where in self._partitions}
        if not moving:
            return ""
        self.obstacle = await self._find_obstacle(moving)
        if self._pace.is_due(time.monotonic()):
            progress = await self._gauge.read(moving)
            line = describe(progress) if progress else f"{plural(len(moving), 'partition')} not yet in sync"
            self._say("; ".join(self._waits) or line)
        return f"the replicas of {some(partition_name(*where) for where in sorted(moving))} to be in sync"

    def _say(self, line: str) -> None:
        if line != self._said:
            screen.say(f"  {line}")
        self._said = line

    async def _find_obstacle(self, moving: Moving) -> Obstacle | None:
        if self._gauge.has_supervisor:
            obstacle, self._waits = hindrances(moving)
            return obstacle
        metadata, partitions = await self._admin.cluster()
        live = {broker.node_id for broker in metadata.brokers}
        self._seen_live |= live
        absent: set[int] = set()
        for where in moving.keys() & partitions.keys():
            absent |= _needed_and_absent(partitions[where], moving[where], live)
        if down := absent - self._seen_live:  # a broker that has just left may be restarting
            return Obstacle(f"{processes_are(down)} needed, but not live", suggest("status"))
        return None


def _needed_and_absent(
    partition: MetadataResponsePartition, move: OngoingPartitionReassignment, live: set[int]
) -> set[int]:
    """Return the brokers that are not live, and without which the reassignment of a partition cannot finish."""
    isr = set(partition.isr_nodes)
    if partition.leader_id < 0:
        # Kafka 4 empties the ISR of an offline partition, and waits for one of the replicas that it had.
        candidates = isr or set(move.replicas) - set(move.adding_replicas)
        return set() if candidates <= live or isr & live else candidates - live
    if copying := set(move.adding_replicas) - isr:
        return copying - live
    behind = set(move.replicas) - set(move.removing_replicas) - isr
    return set() if behind & live else behind
