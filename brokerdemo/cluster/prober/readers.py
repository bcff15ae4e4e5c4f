"""The prober's readers: a consumer group that reads the load, each member with its own connections.

They run in the prober's process, and so read on between the runs of a soak.
"""

import secrets
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final, TypedDict

import trio

from brokerdemo.cluster.prober.deliveries import Delivered, Deliveries
from brokerdemo.cluster.prober.producer import ScheduledProducer
from brokerdemo.common.errors import ClusterError
from brokerdemo.common.plurals import plural
from brokerdemo.kafka.client.connection import Connections
from brokerdemo.kafka.client.consumer import Begin, Place
from brokerdemo.kafka.client.group_member import GroupMember
from brokerdemo.kafka.client.incremental_member import IncrementalMember
from brokerdemo.kafka.client.timings import QUICK, STOCK
from brokerdemo.kafka.errors import KafkaError
from brokerdemo.kafka.record_batch import Record
from coordination import exception_groups

GROUP: Final = "brokerdemo-readers"
_MEMBERS: Final = {"classic": GroupMember, "consumer": IncrementalMember}


class ReadersReply(TypedDict, total=False):
    """The reply to a request for the readers."""

    group: str
    problem: str
    """Why the request has not succeeded."""
    caught_up_ms: list[float]
    longest_wait_ms: float
    delivered: Delivered


class Readers:
    """A group that reads what `producer` writes. Its public coroutines are the actions of the request `readers`."""

    def __init__(
        self,
        producer: ScheduledProducer,
        connections: Connections,
        nursery: trio.Nursery,
        *,
        group: str,
        protocol: str,
        has_stock_timings: bool,
    ) -> None:
        self.group = group
        self._producer = producer
        self._connections = connections
        self._nursery = nursery
        self._member_class = _MEMBERS[protocol]
        self._timings = STOCK if has_stock_timings else QUICK
        self._deliveries = Deliveries(secrets.token_hex(4).encode())
        self._members: dict[GroupMember, trio.CancelScope] = {}
        self._failure = ""
        self._progress = trio.lowlevel.ParkingLot()

    async def serve(self, action: str, arguments: Mapping[str, Any]) -> ReadersReply:
        actions: list[Any] = [self.start, self.add, self.kill, self.stop, self.catch_up, self.waits, self.end_period]
        reply: ReadersReply = await {method.__name__: method for method in actions}[action](**arguments)
        return reply

    async def start(self, count: int, within_ms: float) -> ReadersReply:
        """Start readers until there are `count`, and wait until each reads its share. Only then do records count."""
        while len(self._members) < count:
            await self.add()
        if not await self._until(self._is_balanced, within_ms):
            return {"problem": self._failure or f"they have not got their partitions within {within_ms / 1000:g} s"}
        self._producer.deliveries = self._deliveries
        return {}

    async def add(self) -> ReadersReply:
        await self._nursery.start(self._run_member)
        return {}

    async def kill(self) -> ReadersReply:
        """End the reader with the most partitions as a crash would: it neither commits nor leaves the group."""
        if not self._members:
            return {"problem": "no reader is left"}
        self._members.pop(max(self._members, key=lambda member: len(member.partitions))).cancel()
        return {}

    async def stop(self) -> ReadersReply:
        while self._members:
            await self.kill()
        self._producer.deliveries = None
        return {}

    async def catch_up(self, within_ms: float, faults: Sequence[tuple[int, int, int | None]] = ()) -> ReadersReply:
        """Wait until all records that are due now have been read, and return `caught_up_ms` for each of the faults."""
        if problem := await self._read_all(self._deliveries.written, within_ms):
            return {"problem": problem}
        return {"caught_up_ms": [self._deliveries.caught_up_ms(*fault) for fault in faults]}

    async def waits(self, began_ns: int, ended_ns: int) -> ReadersReply:
        return {"longest_wait_ms": self._deliveries.longest_wait_ms(began_ns, ended_ns)}

    async def end_period(self, within_ms: float) -> ReadersReply:
        """Wait as `catch_up` does, and return the figures since the last call."""
        written = self._deliveries.written
        problem = await self._read_all(written, within_ms)
        return {"problem": problem, "delivered": self._deliveries.end_period(written, time.monotonic_ns())}

    async def _read_all(self, written: dict[int, int], within_ms: float) -> str:
        if await self._until(lambda: not self._deliveries.unread(written), within_ms):
            return ""
        unread = plural(self._deliveries.unread(written), "record")
        return self._failure or f"they had not read {unread} after {within_ms / 1000:g} s"

    async def _until(self, holds: Callable[[], bool], within_ms: float) -> bool:
        with trio.move_on_after(within_ms / 1000):
            while not (holds() or self._failure):
                await self._progress.park()
        return holds() and not self._failure

    def _is_balanced(self) -> bool:
        partitions = len(self._producer.histories)
        shares = [len(member.consumer.positions) for member in self._members if member.consumer]
        return len(shares) == len(self._members) and sum(shares) == partitions and max(shares) - min(shares) <= 1

    async def _run_member(self, *, task_status: trio.TaskStatus[None]) -> None:
        try:
            async with trio.open_nursery() as nursery:
                connections = self._connections.another(nursery)
                topic, begin = self._producer.topic, Begin(Place.START)
                member = self._member_class(self.group, topic, begin, connections, nursery, self._timings)
                self._members[member] = nursery.cancel_scope
                task_status.started()
                await member.run(self._deliver, to_end=False, leaves=False)
        except* (KafkaError, ClusterError) as errors:
            self._failure = f"a reader has failed: {exception_groups.leaves(errors)[0]}"
            self._progress.unpark_all()

    def _deliver(self, _broker: int, records: Iterator[tuple[int, Record]]) -> None:
        self._deliveries.read(records, time.monotonic_ns())
        self._progress.unpark_all()
