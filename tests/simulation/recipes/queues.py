"""The workloads of the queues: every program offers items and takes them."""

import itertools
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass

from coordination.recipes import DelayQueue, LockingQueue, PriorityQueue, Queue
from tests.simulation.system.kernel import kernel
from tests.simulation.system.trio_process import until

from .holders import Holders
from .program import Program
from .workload import Step, Workload
from .world import Stage, World

BURST_MAX = 4
LONG_DELAY_S = 15
"""Longer than the faults can hold up the rollback of a cancelled offer."""


@dataclass(eq=False)
class Item:
    value: bytes
    rank: float
    """The priority. Items of equal rank are delivered in the order of their creation."""
    due_s: float
    offered_by: int
    offered_s: float
    is_acknowledged: bool = False
    is_done: bool = False
    czxid: int = 0
    has_moved: bool = False
    """True once it has been deleted or claimed. If it returns to the queue, later items may have overtaken it."""
    deleted_by: int = 0


class Fifo(Workload):
    """An item is delivered at most once, in order, and not before it is due.

    It is delivered exactly once if its offer has returned, unless the session that deleted it has ended.
    """

    kind: type[Queue | LockingQueue] = Queue
    entries = ""

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._directory = self.path + self.entries
        self._serials = itertools.count()
        self._items: dict[bytes, Item] = {}
        self._stored: dict[str, Item] = {}  # by path
        self._queues: dict[Program, Queue] = {}
        self._has_existed = False
        self._refills = 0
        self._refill_at_s = 0.0
        world.on_commit(self._committed)

    def steps(self) -> Iterable[Step]:
        return self._produce, self._consume

    async def prepare(self, operator: Program) -> None:
        if self.world.parameters.has_old_containers:
            await operator.zk.ensure_path(self._directory, container=True)

    # --- producers

    def draw_options(self, program: Program) -> dict[str, int]:
        return {}

    async def _produce(self, program: Program) -> None:
        """Offer a few items once the queue is empty, or once it has been empty for an idle period."""
        if kernel.now >= self._refill_at_s and not any(item.due_s < kernel.now + 1 for item in self._stored.values()):
            for _ in range(self.random.randint(1, BURST_MAX)):
                with program.impatient():
                    await self._offer(program)
        for _ in range(2):
            await program.linger()

    async def _offer(self, program: Program) -> None:
        options = self.draw_options(program)
        due_s = kernel.now + options.get("delay_ms", 0) / 1000
        rank = int(due_s * 1000) if "delay_ms" in options else options.get("priority", 0)
        item = Item(b"item %d" % next(self._serials), rank, due_s, program.zk.session_id, kernel.now)
        self._items[item.value] = item
        program.note(f"offers {item.value} to {self.path} {options}")
        await self.kind(program.zk, self.path).offer(item.value, **options)
        item.is_acknowledged = True

    async def intervene(self, operator: Program) -> None:
        await self._offer(operator)

    async def unblock(self, operator: Program) -> None:
        if not self._stored:
            await self._offer(operator)

    # --- consumers

    async def _consume(self, program: Program) -> None:
        queue = self._queues.setdefault(program, self.kind(program.zk, self.path))
        polls = self.world.stage is Stage.ACTIVE and self.random.random() < 0.3
        seen_zxid = program.zk._session.kazoo.last_zxid
        with program.impatient():
            if (value := await (queue.poll() if polls else queue.take())) is not None:
                self.check_delivery(program, value, seen_zxid).is_done = True
        await self.digest(program)

    async def digest(self, program: Program) -> None:
        """Work on an item. One program is slow: it often returns only when the queue has been emptied and refilled."""
        if program.host == "host 1" and self._stored and self.random.random() < 0.7:
            refills = self._refills
            await until(lambda: self._refills > refills or self.world.stage is not Stage.ACTIVE)
        elif self.random.random() < 0.5:
            await program.rest()

    def check_delivery(self, program: Program, value: bytes, seen_zxid: int) -> Item:
        """Check a delivery to a program that had seen `seen_zxid` when it asked for an item."""
        program.note(f"takes {value} from {self.path}")
        item = self._items[value]
        if item.is_done:
            self.fail(f"{value} is delivered again, to {program.name}")
        if kernel.now < item.due_s - 0.001:
            self.fail(f"{value} is delivered {item.due_s - kernel.now:.3f} s early")
        visible_zxid = item.czxid if self.kind is DelayQueue else max(item.czxid, seen_zxid)
        for other in self._stored.values():
            precedes = (other.rank, other.czxid) < (item.rank, item.czxid)
            if precedes and other.czxid <= visible_zxid and not other.has_moved:
                self.fail(f"{value} is delivered before {other.value}")
        return item

    # --- the znodes

    def _committed(self, path: str, session_id: int) -> None:
        node = self.world.node(path)
        if path == self._directory and node is None:
            kernel.situations["the server deletes the container of a queue"] += 1
            if self._has_existed or not self.world.parameters.has_old_containers:
                self.fail("its parent is deleted, which a kazoo or Java program would not expect")
            self._has_existed = True
        elif path.rpartition("/")[0] == self._directory and node is not None:
            self._refills += len(self._stored) == 1 and 0 < self._refill_at_s <= kernel.now
            item = self._stored[path] = self._items[node.data]
            kernel.situations["an item is put back"] += bool(item.czxid)
            item.czxid = item.czxid or node.czxid
        elif path in self._stored:
            item = self._stored.pop(path)
            item.has_moved, item.deleted_by = True, session_id
            if not self._stored:
                self._refill_at_s = kernel.now + self.random.choice((0, 1, 1)) * self.world.parameters.idle_s
        elif claimed := self._stored.get(path.replace("/taken/", "/entries/")):
            claimed.has_moved = True

    def may_be_lost(self, item: Item) -> bool:
        return self.world.has_ended(item.deleted_by)

    def problems(self) -> Iterator[str]:
        yield from (f"{item.value} is still in the queue" for item in self._stored.values())
        for item in self._items.values():
            if item.is_acknowledged and not item.is_done and not (item.deleted_by and self.may_be_lost(item)):
                yield f"{item.value} is lost"

    def may_remain(self, path: str) -> bool:
        return path in (self._directory, f"{self.path}/taken", *self._stored)


class Priorities(Fifo):
    kind = PriorityQueue

    def draw_options(self, program: Program) -> dict[str, int]:
        return {"priority": self.random.choice((5, 100))}


class Delays(Fifo):
    """A long delay also shows that a cancelled offer is rolled back, because no consumer can take the item first."""

    kind = DelayQueue

    def draw_options(self, program: Program) -> dict[str, int]:
        return {"delay_ms": LONG_DELAY_S * 1000 if program.cancel_at_write else self.random.choice((0, 30, 700))}

    def check_delivery(self, program: Program, value: bytes, seen_zxid: int) -> Item:
        item = super().check_delivery(program, value, seen_zxid)
        is_withdrawn = not item.is_acknowledged and not self.world.has_ended(item.offered_by)
        if is_withdrawn and kernel.now > item.offered_s + LONG_DELAY_S:
            self.fail(f"{value} is delivered long after its offer was cancelled")
        return item


class WorkFailedError(Exception):
    pass


class Claims(Priorities):
    """An item of a `LockingQueue` has one consumer at a time, and is delivered until a block finishes with it."""

    kind = LockingQueue
    entries = "/entries"

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._consumers: dict[Item, Holders] = {}
        self._processed: set[Item] = set()

    async def _consume(self, program: Program) -> None:
        seen_zxid = program.zk._session.kazoo.last_zxid
        with program.impatient(), suppress(WorkFailedError):
            async with LockingQueue(program.zk, self.path).take() as claimed:
                item = self.check_delivery(program, claimed.value, seen_zxid)
                consumers = self._consumers.setdefault(item, Holders(self.world, str(item.value)))
                with consumers.holding(program, claimed.fencing_token):
                    await self.digest(program)
                if self.random.random() < 0.2:
                    raise WorkFailedError
                self._processed.add(item)
            item.is_done = True

    def may_be_lost(self, item: Item) -> bool:
        return item in self._processed  # only the confirmation is missing
