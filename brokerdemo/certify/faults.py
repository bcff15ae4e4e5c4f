"""The broker faults that `certify` injects.

Each fault is a context manager: it is in effect inside the block and is healed afterwards. The block is entered once
the cluster serves clients again, so a program that does not resume its work from then on is at fault.
"""

from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass
from typing import TypeAlias

import trio

from brokerdemo.client.admin import AdminClient
from brokerdemo.cluster.control_socket import verbs
from brokerdemo.external.commands import parse_bootstrap
from brokerdemo.harness.control.cluster import Cluster
from brokerdemo.harness.observation.topic_reader import connected
from brokerdemo.harness.observation.view import Fault as InjectedFault
from brokerdemo.judge.records import SentBatch
from brokerdemo.kafka.request_faults import KAFKA_OUTAGE_MS
from brokerdemo.topic_partition import PartitionKey

REJECTED_S = 3.0
"""How long `kill_two_brokers` leaves too few replicas for a write with `acks=all`."""
OUTAGE_MS = KAFKA_OUTAGE_MS
WITHIN = "60s"
"""The timeout for each step of the cluster itself, such as a failover. It allows for an overloaded machine."""


@dataclass(frozen=True, slots=True)
class Used:
    """The partitions and the coordinator that the program uses, which determine the target of a fault."""

    partition: PartitionKey
    """The partition that the program last wrote to, or last read from if it does not write."""
    coordinator: int
    """The broker that coordinates the program's consumer group, or -1 if it has no group."""
    weakest_write: SentBatch | None
    """The program's last batch with `acks=0` or `acks=1`, or else its last batch; None if it has written nothing."""
    inputs: tuple[PartitionKey, ...] = ()
    """The partitions that the program reads, except those in the same topic as `partition`."""
    last_read: PartitionKey | None = None
    """The partition from which the program last got a record, or None if it has read none."""
    transaction_coordinator: int = -1
    """The broker that ended the program's last transaction, or -1."""

    @property
    def leader(self) -> str:
        """The leader of `partition` as the target of a fault, such as `leader:invoices/0`."""
        return "leader:{}/{}".format(*self.partition)


Fault: TypeAlias = Callable[[Cluster, Used], AbstractAsyncContextManager[None]]


@asynccontextmanager
async def _dead(cluster: Cluster, kill: InjectedFault) -> AsyncIterator[None]:
    """Enter the block when the cluster has recovered from a kill, and restart the killed broker after the block."""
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
    if used.weakest_write is None:
        return False  # the program has no output
    matching_inputs = [(name, index) for name, index in used.inputs if index == number % len(view.topic(name))]
    busy = {used.coordinator, *(view.leader(*partition) for partition in matching_inputs)}
    successor = next((broker for broker in view.isr(topic, number) if broker not in busy), None)
    if view.leader(topic, number) not in busy or successor is None:
        return False
    # An election prefers the first replica.
    replicas = [successor, *(broker for broker in view.replicas(topic, number) if broker != successor)]
    async with connected(parse_bootstrap(cluster.bootstrap)) as (connections, _):
        admin = AdminClient(connections)

        async def has_moved() -> bool:
            await admin.elect([used.partition])
            return (await cluster.refresh()).leader(topic, number) == successor

        await admin.move({used.partition: replicas})
        await cluster.until(has_moved, f"broker {successor} to lead {topic}/{number}", within=WITHIN)
    await cluster.steady(within=WITHIN)
    return True


@asynccontextmanager
async def kill_leader(cluster: Cluster, used: Used) -> AsyncIterator[None]:
    """Kill the leader of a partition (kill -9)."""
    async with _dead(cluster, await cluster.kill(used.leader)):
        yield


@asynccontextmanager
async def kill_leader_ahead(cluster: Cluster, used: Used) -> AsyncIterator[None]:
    """Kill a leader that has records which its followers have not fetched yet."""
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
    """Pause a leader (SIGSTOP), so that it hangs with its connections open."""
    async with cluster.paused(used.leader) as fault:
        await cluster.recovered(fault, within=WITHIN)
        yield


@asynccontextmanager
async def cut_leader(cluster: Cluster, used: Used) -> AsyncIterator[None]:
    """Cut all network links of a leader."""
    async with cluster.cut(used.leader) as fault:
        await cluster.recovered(fault, within=WITHIN)
        yield


@asynccontextmanager
async def kill_two_brokers(cluster: Cluster, used: Used) -> AsyncIterator[None]:
    """Kill all brokers but one, so that writes are rejected for 3 s."""
    # The survivor is the partition's leader, so that it is there to reject the writes.
    _survivor, *others = sorted(cluster.live, key=lambda broker: broker != cluster.leader(*used.partition))
    await cluster.kill_together(*others)
    await trio.sleep(REJECTED_S)
    await cluster.restart(",".join(map(str, others)), within=WITHIN)
    yield


@asynccontextmanager
async def rolling_restart(cluster: Cluster, used: Used) -> AsyncIterator[None]:
    """Restart the brokers one at a time, as in an upgrade."""
    await cluster.restart("all", rolling=True, within=WITHIN)
    yield


@asynccontextmanager
async def kill_coordinator(cluster: Cluster, used: Used) -> AsyncIterator[None]:
    """Kill the coordinator of the program's consumer group."""
    async with _dead(cluster, await cluster.kill(used.coordinator)):
        yield


@asynccontextmanager
async def output_outage(cluster: Cluster, used: Used) -> AsyncIterator[None]:
    """Kill the leader of an output, and replace it only after 10 s, as Apache Kafka does."""
    # The broker dies with a batch in hand, because no request would show a record that expires in the client's queue.
    write = cluster.on("Produce", topic=used.partition[0])
    async with write.kill_broker(after=False, outage=f"{OUTAGE_MS}ms") as armed:
        kill = await cluster.struck(armed, within="20s")
    async with _dead(cluster, kill):
        yield


@asynccontextmanager
async def input_outage(cluster: Cluster, used: Used) -> AsyncIterator[None]:
    """Kill the leader of an input, and replace it only after 10 s."""
    assert used.last_read is not None
    async with _dead(cluster, await _kill_for_outage(cluster, "leader:{}/{}".format(*used.last_read))):
        yield


@asynccontextmanager
async def coordinator_outage(cluster: Cluster, used: Used) -> AsyncIterator[None]:
    """Kill the coordinator of the program's group, or else of its transactions, and replace it only after 10 s."""
    coordinator = used.coordinator if used.coordinator >= 0 else used.transaction_coordinator
    async with _dead(cluster, await _kill_for_outage(cluster, coordinator)):
        yield


async def _kill_for_outage(cluster: Cluster, target: int | str) -> InjectedFault:
    """Kill a broker and keep it registered for `OUTAGE_MS`. Return at once, without waiting for its failover."""
    (kill,) = await cluster._inject(verbs.kill(targets=[target], wait=False, outage_ms=OUTAGE_MS))
    return kill


_OUTAGES = (output_outage, input_outage, coordinator_outage)
OUTAGES = tuple(fault.__name__ for fault in _OUTAGES)
"""The faults at which an exit or a stall is only a warning, unless the user has chosen `--like-kafka`."""
_FAULTS = (
    kill_leader, kill_leader_ahead, pause_leader, cut_leader, kill_two_brokers, rolling_restart, kill_coordinator,
    *_OUTAGES,
)  # fmt: skip
FAULTS: Mapping[str, Fault] = {fault.__name__: fault for fault in _FAULTS}
REPAIRED_AFTER_S = {
    "kill_leader": 10.0,
    "kill_leader_ahead": 10.0,
    "pause_leader": 9.0,
    "cut_leader": 1.0,
    "kill_coordinator": 10.0,
    **dict.fromkeys(OUTAGES, 10.0),
}
"""The longest time from the failover until each fault is healed. It is healed sooner if the program resumes its work.

Most clients wait 30 s or more for an unresponsive broker. One long outage (`pause_leader`) shows what a program does
when its own timeouts expire, so `cut_leader` can be short.
"""
KILL_PROGRAM, SECOND_INSTANCE, STOP_PROGRAM = "kill_program", "second_instance", "stop_program"
TITLES = {
    **{name: " ".join((fault.__doc__ or "").split()) for name, fault in FAULTS.items()},
    KILL_PROGRAM: "Kill the program (kill -9), and start it again.",
    SECOND_INSTANCE: "Start a second instance in the same consumer group, then stop it (SIGTERM).",
    STOP_PROGRAM: "Stop the program (SIGTERM).",
}
"""The description of every fault, in the order in which `certify` injects them."""
