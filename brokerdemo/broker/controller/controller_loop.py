"""The controller's I/O: once a broker has won the election, it watches, reads, plans and writes.

`controller_election` elects the controller, and `brokerdemo.broker.core.controller.controller` makes the decisions.

* Every write checks the version of /master_epoch. If the check fails, another controller has been elected: this one
  resigns and becomes a candidate again.
* After a connection loss the outcome of a write is unknown, so the loop reads everything again.
* A new controller first elects leaders from its broker's metadata, if that is up to date, and then reads everything.
* A watch event only triggers a read. Plans are based on the data read afterwards.
* In a large failover, the controller lets its own broker apply the states that it leads before it plans more.
* A fenced broker plans and writes nothing.

Kafka counterpart: ControllerEventManager.
"""

import time
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial

import trio

import coordination
from brokerdemo.broker import znodes
from brokerdemo.broker.config.live_settings import LiveSettings
from brokerdemo.broker.controller.lost_brokers import LostBrokers
from brokerdemo.broker.core.controller.controller import FEW_PARTITIONS, Controller
from brokerdemo.broker.core.controller.model import ControllerView, Multi, Plan, Set
from brokerdemo.broker.election.controller_election import ControllerElection
from brokerdemo.broker.election.controller_epoch import ControllerEpochs
from brokerdemo.broker.event_channel import Channel
from brokerdemo.broker.membership.fence import Fence
from brokerdemo.broker.membership.registration import OUTCOME_UNKNOWN
from brokerdemo.broker.metadata.controller_context import ControllerContext, translate
from brokerdemo.broker.metadata.metadata_cache import MetadataCache
from brokerdemo.broker.settings.definitions import controller_settings
from brokerdemo.broker.znode_value import ZnodeValueError
from brokerdemo.broker.znodes import PartitionState, Worker
lazy from brokerdemo.broker.core.metrics import Counters, unclean_elections
lazy from brokerdemo.common.event_types import ControllerElected

# A single rejected write means that another client wrote in between. Repeated rejections have a cause that the plan
# cannot see, such as a foreign znode under a topic being deleted. The loop then logs a warning and retries with
# backoff.
REJECTIONS_AT_ONCE = 3
PAUSE_FIRST_S = 0.05
PAUSE_MAX_S = 5.0
# A plan may visit every partition, so ISR changes made by leaders are batched for this long per partition in the
# cluster. That keeps planning cheap while thousands of changes arrive.
ISR_CHANGES_DELAY_S = 0.0001
# The longest wait for this broker to apply the partition states of a plan, for each of its multis.
APPLY_WITHIN_S = 0.2
# How long a new controller waits for its broker's metadata to be up to date. After that, it reads the znodes itself.
METADATA_WITHIN_S = 0.01
# How long a new controller leaves the CPU to the leaders that it has elected, before it reads everything.
TAKE_OVER_S = 0.03

type Decide = Callable[[ControllerView, int], Plan]
"""`Controller.step` or `Controller.elect`."""


class ControllerLoop:
    """Runs for controller during one session, and acts as the controller whenever this broker is elected."""

    def __init__(
        self,
        zk: coordination.Client,
        *,
        broker_id: int,
        worker: Worker,
        channel: Channel,
        fence: Fence,
        live: LiveSettings,
        metadata: MetadataCache,
        cached_view: Callable[[], ControllerView | None],
        counters: Counters | None = None,
    ) -> None:
        self._zk, self._counters = zk, counters
        self._broker_id = broker_id
        epochs = ControllerEpochs(zk, metadata.partitions_of, self._rejected)
        self._election = ControllerElection(zk, broker_id, worker, epochs, self._rejected)
        self._channel = channel
        self._fence = fence
        self._live = live
        self._metadata = metadata
        self._cached_view = cached_view
        self._unread: dict[Callable[[], Awaitable[None]], None] = {}  # the pending reads, as an ordered set
        self._unread_topics: set[str] = set()
        self._changed = trio.Event()
        self._state_changed = trio.Event()
        self._unapplied: set[tuple[str, int]] = set()  # those of the last plan that this broker leads and has not read
        self._applied = trio.Event()
        self._deposed = ""  # the reason, once this controller has been deposed
        self._deleted_znode: str | None = None
        self._context: ControllerContext | None = None  # set while this broker is the controller
        self.reason_to_end = "its session ended"

    @property
    def is_active(self) -> bool:
        """True while this broker acts as the controller. A fenced one does not."""
        return self._context is not None and not self._deposed and not self._fence.fenced

    async def run(self) -> None:
        """Run until cancelled. Raise `SessionExpiredError` if the session expires."""
        while True:
            epoch, version = await self._election.win()
            await self._fence.until_lifted()
            elected: ControllerElected = {
                "event": "controller_elected",
                "broker": self._channel.broker_id,
                "controller_epoch": epoch,
            }
            if self._election.vacant_since_ns is not None:
                elected["vacant_ms"] = round((time.monotonic_ns() - self._election.vacant_since_ns) / 1e6, 3)
            self._channel.emit(elected)
            self._deposed, self._deleted_znode = "", None
            try:
                await self._be_controller(epoch, version)
            finally:
                self._context = None
                reason = self._deposed or self.reason_to_end
                self._channel.emit(
                    {
                        "event": "controller_resigned",
                        "broker": self._channel.broker_id,
                        "controller_epoch": epoch,
                        "reason": reason,
                        "deleted_znode": self._deleted_znode,
                    }
                )
            await self._election.resign()

    async def _be_controller(self, epoch: int, version: int) -> None:
        """Act as the controller until deposed. `version` is the data version of /master_epoch."""
        controller = Controller(self._broker_id, epoch, waits_for_handover=self._metadata.takes_shortcuts)
        context = self._context = ControllerContext(self._zk, self._rejected, self._metadata.partitions_of, version)
        lost = LostBrokers(self._zk, version)
        self._unread, self._unread_topics = {}, set()
        await self._elect_from_metadata(controller, context)
        if not self._deposed:
            await context.read_everything()
            await self._write_first_plans(controller.step, context)
        if self._deposed:
            return
        async with trio.open_nursery() as nursery:
            # The first plans have not waited for the watches. Each watch starts by delivering the current state, so no
            # change is missed.
            nursery.start_soon(self._watch_master)
            nursery.start_soon(self._watch_workers, nursery, context)
            nursery.start_soon(self._watch_children, znodes.DELETE_TOPICS, context.read_requests)
            nursery.start_soon(self._watch_children, znodes.STOPPING, context.read_requests)
            nursery.start_soon(self._watch_children, znodes.DATA_DIRECTORIES, context.read_joined)
            nursery.start_soon(self._watch_children, znodes.DRAINING, context.read_draining)
            nursery.start_soon(self._watch_request, znodes.REASSIGN_PARTITIONS, context)
            nursery.start_soon(self._watch_request, znodes.PREFERRED_REPLICA_ELECTION, context)
            nursery.start_soon(self._watch_topics, context)
            nursery.start_soon(self._watch_settings)
            nursery.start_soon(self._watch_states, context)
            controller.replacement.remember_lost(await lost.since_ms())
            nursery.start_soon(lost.run)
            while True:
                await self._read_changes(context)
                if not await self._write_plans(controller, context):
                    nursery.cancel_scope.cancel()
                    return
                lost.keep(controller.replacement.lost_since_ms.keys())
                deadline_ms = controller.next_deadline() if self._is_registered(context) else None
                with trio.move_on_at(float("inf") if deadline_ms is None else deadline_ms / 1000):
                    await self._changed.wait()

    async def _elect_from_metadata(self, controller: Controller, context: ControllerContext) -> None:
        """Elect leaders without a read, and again for each broker that leaves while they take over."""
        metadata = self._metadata
        while metadata.complete:
            await self._fence.until_lifted()
            await metadata.until(lambda: self._cached_view() is not None, METADATA_WITHIN_S)
            view = self._cached_view()
            if view is None:
                return
            context.adopt(view)
            if not await self._write_first_plans(controller.elect, context):
                return
            if not await metadata.until(lambda: metadata.epochs != context.view.live, TAKE_OVER_S):
                return

    async def _write_first_plans(self, decide: Decide, context: ControllerContext) -> bool:
        """Write plans without watches, until no election is left. Return False if a plan is empty or fails."""
        while True:
            plan = self._plan(decide, context)
            written = await self._write_plan(plan, context)
            if not written or written < len(plan.multis):
                return False
            if not plan.has_more_elections:
                return True
            # Otherwise this would keep removing a broker that has registered meanwhile from the ISRs, to which the
            # leaders keep adding it.
            self._unread[context.read_workers] = None
            await self._read_changes(context)

    def _is_registered(self, context: ControllerContext) -> bool:
        """Return False if this broker's own registration is gone. It is then about to fence itself, and to resign."""
        return self._broker_id in context.view.brokers

    def _plan(self, decide: Decide, context: ControllerContext) -> Plan:
        if not self._is_registered(context):
            return Plan()
        view = replace(context.view, settings=controller_settings(self._live.present))
        # Round instead of truncating: at a deadline of 33.154 s the clock may read 33153.9999 ms, and a simulated
        # clock would then never reach the deadline.
        return decide(view, round(trio.current_time() * 1000))

    def _read_soon(self, read: Callable[[], Awaitable[None]]) -> None:
        """Queue `read` for the main loop, which runs it and then plans again."""
        self._unread[read] = None
        self._changed.set()

    def _read_topic_soon(self, name: str) -> None:
        self._unread_topics.add(name)
        self._changed.set()

    async def _watch_workers(self, nursery: trio.Nursery, context: ControllerContext) -> None:
        """Watch the list of registered brokers and each registration, because a broker's rack can change."""
        watched: set[str] = set()

        async def update_workers() -> None:
            listed = set(znodes.parse_ids(names or ()))
            if changes.is_caught_up and listed <= context.view.brokers.keys():
                context.keep_workers(listed)  # brokers have only left, so their elections need no further read
            else:
                await context.read_workers()

        async with self._zk.watch_children(znodes.WORKERS) as changes:
            async for names in changes:
                self._read_soon(update_workers)
                for name in sorted(set(names or ()) - watched):
                    watched.add(name)
                    nursery.start_soon(self._watch_worker, name, context)

    async def _watch_worker(self, name: str, context: ControllerContext) -> None:
        async with self._zk.watch_exists(f"{znodes.WORKERS}/{name}") as changes:
            async for stat in changes:
                # The watch on /workers reports deletions. A second read would delay the leader elections.
                if stat is not None and stat.mzxid != context.worker_mzxids.get(name):
                    self._read_soon(context.read_workers)

    async def _watch_topics(self, context: ControllerContext) -> None:
        scopes: dict[str, trio.CancelScope] = {}
        async with trio.open_nursery() as nursery, self._zk.watch_children(znodes.TOPICS) as changes:
            async for names in changes:
                present = set(names or ())
                for name in sorted(present - scopes.keys()):
                    scopes[name] = trio.CancelScope()
                    nursery.start_soon(self._watch_topic, name, scopes[name], context)
                for name in scopes.keys() - present:
                    scopes.pop(name).cancel()
                    self._read_topic_soon(name)
                for name in context.view.topics.keys() - present:  # it may have been deleted before it was watched
                    self._read_topic_soon(name)

    async def _watch_topic(self, name: str, scope: trio.CancelScope, context: ControllerContext) -> None:
        with scope:
            async with self._zk.watch_exists(znodes.topic_path(name)) as changes:
                async for stat in changes:
                    known = context.topic_stats.get(name)
                    if stat is not None and (known is None or stat.mzxid != known.mzxid):
                        self._read_topic_soon(name)

    async def _watch_children(self, path: str, read: Callable[[], Awaitable[None]]) -> None:
        async with self._zk.watch_children(path) as changes:
            async for _ in changes:
                self._read_soon(read)

    async def _watch_request(self, path: str, context: ControllerContext) -> None:
        async with self._zk.watch_exists(path) as changes:
            async for stat in changes:
                if stat is not None:
                    self._read_soon(context.read_requests)

    async def _watch_settings(self) -> None:
        while True:
            changed = self._live.changed
            self._changed.set()
            await changed.wait()

    async def _watch_states(self, context: ControllerContext) -> None:
        while True:
            await self._state_changed.wait()
            await trio.sleep(ISR_CHANGES_DELAY_S * sum(len(topic.states) for topic in context.view.topics.values()))
            self._state_changed = trio.Event()
            self._changed.set()

    async def _watch_master(self) -> None:
        async with self._zk.watch_exists(znodes.MASTER) as changes:
            async for stat in changes:
                if stat is None or stat.ephemeral_owner != self._zk.session_id:
                    self._deposed = f"{znodes.MASTER} was deleted"
                    self._deleted_znode = znodes.MASTER
                    self._changed.set()
                    return

    def state_read(self, topic: str, partition: int, state: PartitionState, version: int) -> None:
        """Take note of a partition state read by the broker's metadata watch, such as a leader's ISR change."""
        self._unapplied.discard((topic, partition))
        if not self._unapplied:
            self._applied.set()
        if self._context is None or not self._context.state_read(topic, partition, state, version):
            return
        if state.ready_successor is None:
            self._state_changed.set()
        else:
            self._changed.set()  # without the delay of ISR changes, because the leader holds writes until the election

    async def _read_changes(self, context: ControllerContext) -> None:
        await self._fence.until_lifted()
        self._changed = trio.Event()
        while self._unread or self._unread_topics:
            reads, self._unread = self._unread, {}
            topics, self._unread_topics = self._unread_topics, set()
            for read in reads:
                await read()
            await context.read_topics(sorted(topics))

    async def _write_plans(self, controller: Controller, context: ControllerContext) -> bool:
        """Plan and write until nothing is left to do. Return False if this controller has been deposed."""
        rejections = 0
        while True:
            plan = self._plan(controller.step, context)
            written = await self._write_plan(plan, context)
            if self._deposed or not plan.multis:
                return not self._deposed
            if written:
                rejections = 0
            if written < len(plan.multis):
                rejections += 1
            if rejections > REJECTIONS_AT_ONCE:
                self._channel.log("warning", "plan_refused_again", times=rejections)
                # Any change in the cluster ends the backoff, so that a failing plan never delays a failover.
                with trio.move_on_after(min(PAUSE_FIRST_S * 2 ** (rejections - REJECTIONS_AT_ONCE), PAUSE_MAX_S)):
                    await self._changed.wait()
            await self._read_changes(context)

    async def _write_plan(self, plan: Plan, context: ControllerContext) -> int:
        """Report a plan's events, and write its multis until one fails. Return the number of those that succeeded."""
        with self._channel.batch():
            for fact in plan.facts:
                self._channel.emit(fact)
        leaders = _leaders_set_by(plan)
        self._unapplied = {where for where, leader in leaders.items() if leader == self._broker_id}
        self._applied, is_large = trio.Event(), len(leaders) > FEW_PARTITIONS
        for index, multi in enumerate(plan.multis):
            is_written = await self._write(multi, context)
            if self._deposed or not is_written:
                return index
        if is_large and self._unapplied:
            # Otherwise the partitions that this broker now leads would be served last, after all further plans.
            with trio.move_on_after(APPLY_WITHIN_S * len(plan.multis)):
                await self._applied.wait()
        return len(plan.multis)

    async def _write(self, multi: Multi, context: ControllerContext) -> bool:
        """Write one multi. Brokers learn of the new partition states through their own watches (`state_watch`).

        Return False if it was rejected or its outcome is unknown. The rest of the plan must then be discarded.
        """
        unclean = unclean_elections(multi, context.view) if self._counters else 0  # while the view has the old states
        try:
            results = await self._zk.multi([translate(operation) for operation in multi.operations])
        except coordination.MultiError as rejected:
            if rejected.index == 0:
                self._deposed = f"another controller was elected: {znodes.MASTER_EPOCH} moved on"
            else:
                self._channel.log("info", "plan_refused", index=rejected.index, error=str(rejected.error))
                self._unread[partial(context.read_after_rejection, multi.operations)] = None
            return False
        except OUTCOME_UNKNOWN:
            self._unread[context.read_everything] = None
            return False
        if self._counters:
            self._counters.unclean_elections += unclean
        zxid = max((r.mzxid for r in results if isinstance(r, coordination.Stat)), default=None)
        if not context.wrote(multi.operations, results):
            # The multi has deleted a request, or znodes of the topics that are marked for deletion.
            self._unread[context.read_requests] = None
            self._unread_topics |= context.view.deletions
        with self._channel.batch():
            for fact in multi.facts:
                if fact["event"] == "assignment_written" and zxid is not None:
                    fact = fact | {"zxid": zxid}
                self._channel.emit(fact)
        return True

    def _rejected(self, error: ZnodeValueError) -> None:
        shown = error.value if isinstance(error.value, str | int | float) else repr(error.value)
        self._channel.emit(
            {
                "event": "config_rejected",
                "broker": self._channel.broker_id,
                "znode": error.znode,
                "key": error.key,
                "value": shown,
                "reason": error.reason,
            }
        )


def _leaders_set_by(plan: Plan) -> dict[tuple[str, int], int]:
    """Return the leader of each partition whose existing state a plan changes."""
    writes = (operation for multi in plan.multis for operation in multi.operations if isinstance(operation, Set))
    states = ((znodes.partition_of_state_path(write.path), write) for write in writes)
    return {where: PartitionState.decode(write.value, write.path).leader for where, write in states if where}
