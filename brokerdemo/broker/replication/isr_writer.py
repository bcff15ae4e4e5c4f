"""Writes ISR changes and the other reports of replicas to the partitions' state znodes, with compare-and-set.

* Each write is reported to its replica as written or not written. After a failure the state is read again, and the
  replica then decides what to write next (`replication.partition.WriteStatus`).
* A write also checks the version of the topic's znode. Otherwise a leader that has not yet seen a reassignment finish
  could add a broker that has already deleted its log.
* And it checks the version of /topics, which counts the deleted topics. The versions of a recreated topic start at 0
  again, so a delayed write could otherwise replace one of its states.
* Changes that arise together share a multi. If it is rejected, none was applied. Those that need the failed operation
  have failed, and each of the others is written on its own.

Kafka counterpart: ZkIsrManager, AlterPartitionManager.
"""

from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import NamedTuple

import trio

import coordination
from brokerdemo.broker import znodes
from brokerdemo.broker.core.replication.partition import IsrChange
from brokerdemo.broker.membership.registration import OUTCOME_UNKNOWN
from brokerdemo.broker.metadata.controller_context import side_by_side
from brokerdemo.broker.replication.replica import Replica, Replicas
from brokerdemo.broker.znode_value import ZnodeValueError
from brokerdemo.broker.znodes import PartitionState

# How long a rejected write waits for this broker's watch to read the topic's new assignment.
ASSIGNMENT_READ_S = 1.0
# A restarted broker joins thousands of ISRs at once. A multi of this size holds about 200 of these changes.
MULTI_BYTES = 64 * 1024
# The session's other requests must not queue behind all multis.
MULTIS_IN_FLIGHT = 16


class _Write(NamedTuple):
    """An ISR change or log end report, with the operations that it needs in a multi."""

    replica: Replica
    change: IsrChange
    checks: tuple[coordination.Check, ...]
    set: coordination.Set
    decided_s: float
    isr_before: tuple[int, ...]


def _in_multis(writes: list[_Write]) -> Iterator[list[_Write]]:
    start = size_bytes = 0
    for end, write in enumerate(writes, 1):
        size_bytes += len(write.set.path) + len(write.set.value)
        if size_bytes >= MULTI_BYTES or end == len(writes):
            yield writes[start:end]
            start, size_bytes = end, 0


async def _existing_topics(zk: coordination.Client, writes: list[_Write]) -> set[bytes]:
    """Return the ids of those topics of the writes that still exist. Read one partition state of each to find out."""
    existing: set[bytes] = set()

    async def read(write: _Write) -> None:
        with suppress(coordination.NoNodeError, ZnodeValueError):
            value, _ = await zk.get(write.set.path)
            if PartitionState.decode(value, write.set.path).topic_id == write.change.state.topic_id:
                existing.add(write.replica.topic_id)

    one_per_topic = {write.replica.topic_id: write for write in writes}
    await side_by_side([partial(read, write) for write in one_per_topic.values()])
    return existing


class IsrWriter:
    """The writer of one broker process. It accepts changes at any time, and writes them while `run` is active."""

    def __init__(self, manager: Replicas) -> None:
        self._manager = manager
        self._in_flight = trio.Semaphore(MULTIS_IN_FLIGHT)
        self._queued: list[_Write] = []
        self._zk: coordination.Client | None = None
        self._nursery: trio.Nursery | None = None

    async def run(self, zk: coordination.Client) -> None:
        """Perform writes on the session `zk` until cancelled."""
        async with trio.open_nursery() as nursery:
            self._zk, self._nursery = zk, nursery
            try:
                # Retry the changes that could not be written without a session.
                self._manager.check_followers()
                await trio.sleep_forever()
            finally:
                self._zk = self._nursery = None

    def write(self, replica: Replica, change: IsrChange) -> None:
        """Start writing the change in the background. The outcome is reported to the replica."""
        topic = self._manager.metadata.topics.get(replica.topic)
        if self._nursery is None or self._zk is None or topic is None:
            # The next session reads the states again and retries the change.
            replica.partition.isr_not_written(change)
            return
        if not self._queued:
            self._nursery.start_soon(self._write_queued, self._zk)
        check = coordination.Check(znodes.topic_path(replica.topic), topic.version)
        write = coordination.Set(znodes.state_path(*replica.where), change.state.encode(), change.version)
        self._queued.append(_Write(replica, change, (check,), write, trio.current_time(), replica.partition.isr))

    async def _write_queued(self, zk: coordination.Client) -> None:
        writes, self._queued = self._queued, []
        # In this order, the reads show that each topic existed after /topics had reached this version.
        topics = await zk.exists(znodes.TOPICS)
        existing = await _existing_topics(zk, writes)
        guarded: list[_Write] = []
        outdated: list[_Write] = []
        for write in writes:
            if topics is not None and write.replica.topic_id in existing:
                no_deletion = coordination.Check(znodes.TOPICS, topics.version)
                guarded.append(write._replace(checks=(*write.checks, no_deletion)))
            else:
                outdated.append(write)
        async with trio.open_nursery() as nursery:
            self._start_rechecks(zk, outdated, nursery)
            await side_by_side([partial(self._write, zk, multi) for multi in _in_multis(guarded)])

    async def _write(self, zk: coordination.Client, writes: list[_Write]) -> None:
        checks = list(dict.fromkeys(check for write in writes for check in write.checks))
        operations: list[coordination.Check | coordination.Set] = [*checks, *(write.set for write in writes)]
        try:
            async with self._in_flight:
                await zk.multi(operations)
        except (coordination.MultiError, *OUTCOME_UNKNOWN) as error:
            rejected = operations[error.index] if isinstance(error, coordination.MultiError) else None
            failed = []
            async with trio.open_nursery() as nursery:
                for write in writes:
                    if rejected is None or rejected in (*write.checks, write.set):
                        failed.append(write)
                    else:
                        nursery.start_soon(self._write, zk, [write])
                self._start_rechecks(zk, failed, nursery)
            return
        with self._manager.channel.batch():
            for write in writes:
                self._written(write)

    def _written(self, write: _Write) -> None:
        replica, state = write.replica, write.change.state
        self._manager.isr_written(replica, write.change)
        if (counters := self._manager.counters) is not None:
            counters.isr_write_ended(write.isr_before, state.isr, is_written=True)
        if state.leader != znodes.NO_LEADER and not write.change.keeps_isr:
            self._manager.channel.emit(
                {
                    "event": "isr_changed",
                    "topic": replica.topic,
                    "partition": replica.number,
                    "isr": list(state.isr),
                    "leader": state.leader,
                    "leader_epoch": state.leader_epoch,
                    "state_version": write.change.version + 1,
                    "high_watermark": replica.partition.high_watermark,
                    "log_end_offset": replica.log.log_end_offset,
                    "size_bytes": replica.log.size_bytes,
                    "write_ms": round((trio.current_time() - write.decided_s) * 1000, 3),
                }
            )

    def _start_rechecks(self, zk: coordination.Client, writes: list[_Write], nursery: trio.Nursery) -> None:
        """Report writes that were rejected or whose outcome is unknown, and reload their states topic by topic."""
        by_topic: dict[str, list[_Write]] = {}
        for write in writes:
            write.replica.partition.isr_not_written(write.change)
            if (counters := self._manager.counters) is not None:
                counters.isr_write_ended(write.isr_before, write.change.state.isr, is_written=False)
            by_topic.setdefault(write.replica.topic, []).append(write)
        for name, of_topic in by_topic.items():
            for batch in _in_multis(of_topic):
                nursery.start_soon(self._recheck, zk, name, batch)

    async def _recheck(self, zk: coordination.Client, name: str, writes: list[_Write]) -> None:
        metadata = self._manager.metadata
        topic_stat = await zk.exists(znodes.topic_path(name))
        items = await zk.get_many([write.set.path for write in writes])

        def is_read() -> bool:
            topic = metadata.topics.get(name)
            return topic is None or topic_stat is None or topic.version >= topic_stat.version

        await metadata.until(is_read, ASSIGNMENT_READ_S)
        for write, item in zip(writes, items, strict=True):
            if item is not None:
                self._reload(write, *item)

    def _reload(self, write: _Write, value: bytes, stat: coordination.Stat) -> None:
        replica = write.replica
        try:
            state = PartitionState.decode(value, write.set.path)
        except ZnodeValueError:
            return
        partition = self._manager.metadata.partition(replica.topic, replica.number)
        if partition is not None and self._manager.replicas.get(replica.where) is replica:
            where = replica.topic, replica.topic_id, replica.number
            self._manager.become_leader_or_follower(*where, partition.assignment, state, stat.version)
