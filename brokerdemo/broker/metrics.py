"""A broker's /metrics, which reports the broker's own view from its own event loop.

A dead or paused broker is therefore silent, and a zombie reports the leaderships that it believes it has. No network
fault applies to this port, just as Kafka's JMX exporter usually stays reachable when clients cannot reach the broker.
"""

import socket
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import batched
from pathlib import Path

import trio

from brokerdemo.broker.core.metrics import Counters, leadership_row, replica_rows
from brokerdemo.broker.replication.replica import Replica
from brokerdemo.broker.serving.kafka_apis import KafkaApis
from brokerdemo.common import series
from brokerdemo.common.series import Row
lazy from brokerdemo.common import metrics_server

STARTING, RUNNING, PENDING_CONTROLLED_SHUTDOWN = 1, 3, 6  # of Kafka's BrokerState
ROWS_PER_TURN = 200  # about a millisecond, after which the broker's other tasks get a turn


class MetricsEndpoint:
    """The metrics of one broker. Creating it makes the broker count, so do that before the broker serves."""

    def __init__(self, apis: KafkaApis, is_controller: Callable[[], bool], is_stopping: Callable[[], bool]) -> None:
        self._apis, self._is_controller, self._is_stopping = apis, is_controller, is_stopping
        self._counters = Counters(apis.metadata.topics, apis.metadata.names)
        apis.counters = apis.replica_manager.counters = self._counters
        apis.metadata.removal_listeners.append(self._counters.forget)

    async def serve(self, listener: socket.socket) -> None:
        """Answer scrapes until cancelled."""

        async def collect(_headers: object) -> list[Row]:
            rows = [series.SERVER.row(**_disk_usage())]
            for turn in batched(self.rows(), ROWS_PER_TURN, strict=False):
                rows += turn
                await trio.lowlevel.checkpoint()
            return rows

        await metrics_server.serve(listener, collect)

    def rows(self) -> Iterator[Row]:
        """Yield the broker's samples. Its state may change between two rows."""
        manager = self._apis.replica_manager
        yield from self._counters.rows()
        yield from self._controller_rows()
        state = STARTING if manager.broker_epoch < 0 else RUNNING
        yield series.SERVER.row(brokerstate=PENDING_CONTROLLED_SHUTDOWN if self._is_stopping() else state)
        yield series.LOG_MANAGER.row(offlinelogdirectorycount=manager.has_failed_disk)
        yield series.REPLICA_MANAGER.row(offlinereplicacount=len(manager.replicas) if manager.has_failed_disk else 0)
        for name, connections in tuple(self._apis.connections.items()):
            yield series.LISTENER.row(name, 0, connection_count=len(connections))
        yield from replica_rows((replica.where, replica.partition) for replica in self._replicas())
        for replica in self._replicas():
            log, where, committed = replica.log, replica.where, replica.partition.high_watermark
            start, end = log.log_start_offset, log.log_end_offset
            yield series.LOG.row(*where, size=log.size_bytes, logstartoffset=start, logendoffset=end)
            yield series.PARTITION.row(*where, laststableoffsetlag=committed - log.last_stable_offset(committed))

    def _replicas(self) -> Iterator[Replica]:
        """Iterate over the replicas, and skip those that are removed meanwhile."""
        replicas = self._apis.replica_manager.replicas
        return (replicas[where] for where in tuple(replicas) if where in replicas)

    def _controller_rows(self) -> list[Row]:
        metadata, is_controller = self._apis.metadata, self._is_controller()
        role = series.CONTROLLER.row(activecontrollercount=is_controller)
        if not (is_controller and metadata.complete):
            return [role]
        sizes = series.CONTROLLER.row(
            activebrokercount=len(metadata.brokers),
            fencedbrokercount=len(metadata.absent_brokers()),
            globaltopiccount=len(metadata.topics),
        )
        partitions = (partition for topic in metadata.topics.values() for partition in topic.partitions.values())
        return [role, sizes, leadership_row([(partition.assignment, partition.state) for partition in partitions])]


def _disk_usage() -> dict[str, int]:
    """Return the bytes that this process has read from and written to storage, if the system tells them."""
    with suppress(OSError):
        usage = dict(line.split(": ") for line in Path("/proc/self/io").read_text().splitlines())
        return {f"linux_disk_{name}": int(usage[name]) for name in ("read_bytes", "write_bytes")}
    return {}
