"""The controlled shutdown: a broker hands over its leaderships before it leaves the cluster.

The request to the controller is the ephemeral znode /admin/stopping/<id>, which disappears with the session. The
broker keeps the partitions that no other broker can lead.

No record that was written with acks=1 is lost, even if the controller does not answer or all brokers stop together:

1. The broker takes no more such records, and its followers copy those that they lack.
2. It hands over each partition to a successor that has them (`core/replication/handover.py`).
3. From the ISRs of the remaining partitions, it removes the followers that still lack any. If that leaves no follower,
   the partition waits for this broker's return.

With `--like-kafka`, the controller elects other leaders at once, and the first and the last step are left out. A
broker that has led any partition then keeps responding for as long as Kafka's does, unless all brokers are stopping.

Kafka counterpart: KafkaServer.controlledShutdown.
"""

from functools import partial

import trio

import coordination
from brokerdemo.broker import znodes
from brokerdemo.broker.replication.replica_manager import ReplicaManager
from brokerdemo.broker.settings.like_kafka import SHUTDOWN_DELAY_S

# How long a stopping broker waits for all its in-sync followers, before one that has caught up is enough.
COPY_S = 0.2
# How long it then waits for the controller to elect other leaders.
HAND_OVER_S = 2.0
HAND_OVER_LOOK_S = 0.1
# How long it then keeps running to redirect producers to the new leaders.
TELL_CLIENTS_S = 0.3
# How long it finally waits until the followers that lack records have copied them, or have left the ISRs.
LEAVE_S = 1.0


async def hand_over(zk: coordination.Client | None, replicas: ReplicaManager) -> None:
    """Give up this broker's leaderships, as far as that is possible. `zk` is None if the broker is unregistered."""
    metadata = replicas.metadata
    if not replicas.leads:
        return
    # With the shortcuts, new requests are now held. Accepted ones are still acknowledged while the controller plans.
    replicas.stopping = True
    if metadata.takes_shortcuts:
        # The successor may be about to stop too, and the next election can choose any member of the ISR.
        await metadata.until(lambda: replicas.lacking_unreplicated().isdisjoint(metadata.brokers), COPY_S)
    if zk is not None:
        await _ask_for_elections(zk, replicas)
    if metadata.takes_shortcuts:
        if not replicas.has_failed_disk:  # no partition may come to depend on that disk
            replicas.remove_lacking_followers()
        await metadata.until(lambda: not replicas.lacking_unreplicated(), LEAVE_S)


async def _ask_for_elections(zk: coordination.Client, replicas: ReplicaManager) -> None:
    """Ask the controller to elect other leaders, and wait until it has."""
    led = replicas.leads
    with trio.move_on_after(HAND_OVER_S) as timeout:
        try:
            await zk.create(znodes.stopping_path(replicas.broker_id), b"", ephemeral=True)
            handed_over = False
            while not handed_over:
                # Brokers that are also stopping cannot take over.
                stopping = {znodes.parse_id(name) for name in await zk.children(znodes.STOPPING)}
                handed_over = await replicas.metadata.until(partial(_leads_alone, replicas, stopping), HAND_OVER_LOOK_S)
            all_are_stopping = partial(_all_are_stopping, replicas, stopping)
            if not replicas.metadata.takes_shortcuts:
                timeout.deadline += SHUTDOWN_DELAY_S
                await replicas.metadata.until(all_are_stopping, SHUTDOWN_DELAY_S)
            elif replicas.leads != led:
                # A client that only sees its connection close may take a second to look for the new leader.
                await replicas.metadata.until(all_are_stopping, TELL_CLIENTS_S)
        except coordination.CoordinationError as error:
            replicas.channel.log("info", "hand_over_given_up", reason=str(error))


def _all_are_stopping(replicas: ReplicaManager, stopping: set[int | None]) -> bool:
    """Return True if no broker is left to which a client could be redirected."""
    return replicas.metadata.brokers.keys() <= stopping


def _leads_alone(replicas: ReplicaManager, stopping: set[int | None]) -> bool:
    """Return True if no remaining leadership can be handed over: all other ISR members are stopping too."""
    led = [replicas.replicas[where].partition for where in replicas.leads]
    return not any(member != replicas.broker_id and member not in stopping for p in led for member in p.isr)
