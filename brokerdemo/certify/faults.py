"""The faults of a certification that concern the cluster.

A fault is a context manager: it is in force inside its block, and repaired after it. The block begins when the cluster
serves clients again, so a program that does not resume its work then has itself to blame.
"""

from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass
from typing import TypeAlias

import trio

from brokerdemo.client.admin import AdminClient
from brokerdemo.external.commands import parse_bootstrap
from brokerdemo.harness.cluster import Cluster
from brokerdemo.harness.topic_reader import connected
from brokerdemo.harness.view import Fault as InjectedFault
from brokerdemo.judge.records import SentBatch, TopicPartition

REJECTED_S = 3.0
WITHIN = "60s"
"""How long the cluster itself may take for a step, on a machine that is overloaded."""


@dataclass(frozen=True, slots=True)
class Used:
    """What the program uses of the cluster."""

    partition: TopicPartition
    """The partition that it last wrote to, or last read if it does not write."""
    coordinator: int
    """The coordinator of its consumer group; -1 if it has none."""
    weakest_write: SentBatch | None
    """Its last batch among those that asked for the fewest acknowledgements."""
    inputs: tuple[TopicPartition, ...] = ()
    """The partitions that it reads, in other topics than that of `partition`."""

    @property
    def leader(self) -> str:
        return "leader:{}/{}".format(*self.partition)


Fault: TypeAlias = Callable[[Cluster, Used], AbstractAsyncContextManager[None]]


@asynccontextmanager
async def _dead(cluster: Cluster, kill: InjectedFault) -> AsyncIterator[None]:
    await cluster.recovered(kill, within=WITHIN)
    yield
    await cluster.restart(kill.target, within=WITHIN)


async def separate_output_leader(cluster: Cluster, used: Used) -> bool:
    """Move the leadership of the output partition off the group coordinator and the leader of the matching input.

    If one broker has several of these roles and hangs, the program has nothing to write or cannot commit, so a bug in
    its handling of slow writes stays hidden. Records with equal keys usually keep their partition number. Return
    True if the leadership was moved.
    """
    view, (topic, number) = await cluster.refresh(), used.partition
    inputs = [(name, index) for name, index in used.inputs if index == number % len(view.topic(name))]
    busy = {used.coordinator, *(view.leader(*partition) for partition in inputs)}
    free = [broker for broker in view.isr(topic, number) if broker not in busy]
    if used.weakest_write is None or view.leader(topic, number) not in busy or not free:
        return False
    replicas = sorted(view.replicas(topic, number), key=lambda broker: broker != free[0])
    async with connected(parse_bootstrap(cluster.bootstrap)) as (connections, _):
        admin = AdminClient(connections)

        async def has_moved() -> bool:
            await admin.elect([used.partition])
            return (await cluster.refresh()).leader(topic, number) == free[0]

        await admin.move({used.partition: replicas})
        await cluster.until(has_moved, f"broker {free[0]} to lead {topic}/{number}", within=WITHIN)
    await cluster.steady(within=WITHIN)
    return True


@asynccontextmanager
async def kill_leader(cluster: Cluster, used: Used) -> AsyncIterator[None]:
    """The leader of a partition dies (kill -9)."""
    async with _dead(cluster, await cluster.kill(used.leader)):
        yield


@asynccontextmanager
async def kill_leader_ahead(cluster: Cluster, used: Used) -> AsyncIterator[None]:
    """A leader dies with records that its followers do not have yet."""
    if (batch := used.weakest_write) is None:
        kill = await cluster.kill(used.leader)  # a consumer never sees such records
    else:
        write = cluster.on("Produce", topic=batch.partition[0], client=batch.client_id or "")
        async with write.kill_leader_ahead() as armed:
            kill = await cluster.struck(armed, within="20s")
    async with _dead(cluster, kill):
        yield


@asynccontextmanager
async def pause_leader(cluster: Cluster, used: Used) -> AsyncIterator[None]:
    """A leader hangs and keeps its connections."""
    async with cluster.paused(used.leader) as fault:
        await cluster.recovered(fault, within=WITHIN)
        yield


@asynccontextmanager
async def cut_leader(cluster: Cluster, used: Used) -> AsyncIterator[None]:
    """A leader is cut off: nothing reaches it, and nothing comes from it."""
    async with cluster.cut(used.leader) as fault:
        await cluster.recovered(fault, within=WITHIN)
        yield


@asynccontextmanager
async def kill_two_brokers(cluster: Cluster, used: Used) -> AsyncIterator[None]:
    """All brokers but one die, and writes are rejected for 3 s."""
    _leader, *others = sorted(cluster.live, key=lambda broker: broker != cluster.leader(*used.partition))
    await cluster.kill_together(*others)
    await trio.sleep(REJECTED_S)
    await cluster.restart(",".join(map(str, others)), within=WITHIN)
    yield


@asynccontextmanager
async def rolling_restart(cluster: Cluster, used: Used) -> AsyncIterator[None]:
    """Every broker restarts, one after the other, as for an upgrade."""
    await cluster.restart("all", rolling=True, within=WITHIN)
    yield


@asynccontextmanager
async def kill_coordinator(cluster: Cluster, used: Used) -> AsyncIterator[None]:
    """The coordinator of its consumer group dies."""
    async with _dead(cluster, await cluster.kill(used.coordinator)):
        yield


_FAULTS = (
    kill_leader, kill_leader_ahead, pause_leader, cut_leader, kill_two_brokers, rolling_restart, kill_coordinator,
)  # fmt: skip
FAULTS: Mapping[str, Fault] = {fault.__name__: fault for fault in _FAULTS}
REPAIRED_AFTER_S = {
    "kill_leader": 10.0,
    "kill_leader_ahead": 10.0,
    "pause_leader": 9.0,
    "cut_leader": 1.0,
    "kill_coordinator": 10.0,
}
"""A fault is repaired when the program has resumed its work, or this long after the failover; others end by themselves.

Most clients wait 30 s or more for a silent broker. One long silence shows what a program does when its own timeouts
expire, so the second one is short.
"""
KILL_PROGRAM, SECOND_INSTANCE, STOP_PROGRAM = "kill_program", "second_instance", "stop_program"
TITLES = {
    **{name: " ".join((fault.__doc__ or "").split()) for name, fault in FAULTS.items()},
    KILL_PROGRAM: "The program itself dies (kill -9) and is started again.",
    SECOND_INSTANCE: "A second instance joins its consumer group, and later leaves (SIGTERM).",
    STOP_PROGRAM: "The program is told to end (SIGTERM).",
}
"""All faults in their order."""
