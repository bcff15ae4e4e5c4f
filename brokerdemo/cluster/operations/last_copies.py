"""Keeps `remove` from deleting the last in-sync copy of a partition, and `kill` that of the znodes.

A partition is safe if a broker that stays is running and in its ISR. `remove` first moves the other partitions to such
a broker. It checks again after it has stopped its brokers, because an ISR can shrink at any time.
"""

from collections.abc import Collection
from contextlib import suppress

import coordination
from brokerdemo.broker import znodes
from brokerdemo.broker.core.controller.placement import replace_brokers
from brokerdemo.broker.storage.log_directory import is_log_directory
from brokerdemo.cluster import obstacles
from brokerdemo.cluster.cluster_state import ClusterState
from brokerdemo.cluster.context import ClusterContext
from brokerdemo.cluster.control_socket.server import Request
from brokerdemo.cluster.operations.conditions import SLOW_READ_S, wait_for_state
from brokerdemo.cluster.operations.drain import GRACE_S
from brokerdemo.cluster.waiting import Obstacle, Timeout
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.events import in_display_order
from brokerdemo.common.internal_topics import PROBER_TOPIC
from brokerdemo.common.plurals import plural, some
from brokerdemo.common.suggestions import suggest
from brokerdemo.common.topic_partition import PartitionKey, TopicPartition


async def move_away(context: ClusterContext, ids: frozenset[int], request: Request, timeout: Timeout) -> None:
    """Give each partition an in-sync replica on another broker. Raise ClusterError if that is impossible or late."""
    is_reported = False

    async def check(state: ClusterState) -> str:
        nonlocal is_reported
        if not (keys := _endangered(context, state, ids)):
            return ""
        moves = _plan(context, state, ids, keys)
        if not is_reported:
            request.step("moving", f"the last in-sync copy of {plural(len(keys), 'partition')}")
            is_reported = True
        if moves:
            with suppress(ClusterError, coordination.NodeExistsError):  # the next check repeats the request
                async with context.coordination.client("remove") as zk:
                    await zk.create(znodes.REASSIGN_PARTITIONS, znodes.ReassignRequest(moves).encode())
        return f"another in-sync replica of {_names(keys)}"

    def find_obstacle() -> Obstacle | None:
        endangered = _endangered(context, context.coordination.last_known, ids)
        return obstacles.of_controller(context) or obstacles.of_moves(context, endangered)

    if not await check(await context.coordination.read()):
        return
    if unmet := await wait_for_state(context, check, timeout, find_obstacle, grace_s=GRACE_S):
        do = f"{suggest('status', '--wide')}, then run the same command again"
        raise unmet.error("the last copies have not moved", do, "no broker was stopped")


async def check_none_left(context: ClusterContext, ids: frozenset[int]) -> None:
    """Raise ClusterError (CONFLICT) unless the data of these brokers, which have exited, can be deleted."""
    state, is_fresh = await context.coordination.read_or_last_known(SLOW_READ_S)
    if not is_fresh:
        why = "the coordination service does not answer, so the ISRs are unknown"
    elif keys := _endangered(context, state, ids):
        why = f"meanwhile, no other broker is left in sync for {_names(keys)}"
    else:
        return
    do = f"{suggest('restart', _listed(ids))}, then run the same command again"
    raise ClusterError(Code.CONFLICT, "the brokers were stopped, but not removed", why, do)


def check_znodes_survive(context: ClusterContext, emptied: Collection[str]) -> None:
    """Raise ClusterError unless the ensemble can restore these coordination servers after they lose their disks."""
    ensemble = context.ensemble
    if ensemble is None:
        raise ClusterError(
            Code.USAGE,
            "the only coordination server cannot lose its disk; nothing was killed",
            "no other server has a copy of the znodes, and the brokers would refuse a service without their topics",
            f"start a cluster with --coordination 3, then: {suggest('kill', 'coordination:2', '--lose-disk')}",
        )
    if not ensemble.can_restore(emptied):
        left = some(ensemble.holders(emptied)) or "none"
        raise ClusterError(
            Code.CONFLICT,
            f"this could delete the last copy of committed writes in {some(emptied)}; nothing was killed",
            f"only a majority of the voters is certain to have them all, and those left with their data are: {left}",
            suggest("status"),
        )


def _endangered(context: ClusterContext, state: ClusterState, ids: frozenset[int]) -> list[TopicPartition]:
    """Return the partitions that these brokers hold, and that no other running broker has in sync."""
    running = _running(context, state)
    return [
        key
        for key, partition in state.partitions.items()
        if key.topic != PROBER_TOPIC
        and partition.isr  # a partition that has never had a leader has no records
        and not running.intersection(partition.isr) - ids - state.stale_isr.get(key, set())
        and any(broker in running or _has_log(context, broker, key) for broker in ids.intersection(partition.replicas))
    ]


def _running(context: ClusterContext, state: ClusterState) -> set[int]:
    """Return the registered brokers, without those of this host that have exited or are about to."""
    local = context.brokers.by_id
    gone = {broker.broker_id for broker in local.values() if not broker.alive or broker.doomed}
    return state.workers.keys() - gone - context.model.state.removed


def _has_log(context: ClusterContext, broker: int, key: TopicPartition) -> bool:
    local = context.brokers.by_id.get(broker)
    return local is not None and is_log_directory(local.data_dir / f"{key.topic}-{key.partition}")


def _plan(
    context: ClusterContext, state: ClusterState, ids: frozenset[int], keys: list[TopicPartition]
) -> dict[PartitionKey, tuple[int, ...]]:
    """Return the moves that these partitions need. Raise ClusterError (CONFLICT) if one cannot be copied."""
    paused = {broker.broker_id for broker in context.brokers.by_id.values() if broker.paused}
    working = _running(context, state) - paused
    if uncopyable := [key for key in keys if working.isdisjoint(state.partitions[key].isr)]:
        holders = {broker for key in uncopyable for broker in state.partitions[key].replicas}
        repairs = obstacles.repairs(context, sorted(holders - working)) or [suggest("status")]
        raise _refusal(ids, uncopyable, "no in-sync replica is running, so the records cannot be copied", repairs)
    racks = {broker: rack for broker, rack in state.racks.items() if broker in working - ids}
    # The others have a replica that is catching up.
    stranded: dict[PartitionKey, tuple[int, ...]] = {
        key: target for key in keys if racks.keys().isdisjoint(target := state.partitions[key].target)
    }
    if stranded and not racks:
        raise _refusal(ids, keys, "no other broker is running that could take the records", [suggest("add")])
    # A move that is in progress is superseded, also if it goes to a broker that has died.
    gone = {broker for target in stranded.values() for broker in target}
    return dict(replace_brokers(stranded, racks, gone).assignments) if stranded else {}


def _refusal(ids: frozenset[int], keys: list[TopicPartition], why: str, repairs: list[str]) -> ClusterError:
    do = [*repairs, f"or to lose those records: {suggest('remove', _listed(ids), '--lose-data')}"]
    what = f"this could delete the last copy of records of {_names(keys)}; no broker was removed"
    return ClusterError(Code.CONFLICT, what, why, "\n".join(do))


def _names(keys: list[TopicPartition]) -> str:
    return some(in_display_order(map(str, keys)))


def _listed(ids: frozenset[int]) -> str:
    return ",".join(map(str, sorted(ids)))
