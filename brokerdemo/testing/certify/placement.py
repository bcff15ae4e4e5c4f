"""Moves replicas before a fault, so that the fault meets traffic.

With three replicas on three brokers, a dead broker is in every ISR. No input becomes readable until it is replaced, so
a service would sit the outage out with nothing to write or commit.
"""

from collections.abc import AsyncIterator, Collection, Mapping
from contextlib import asynccontextmanager

from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.kafka.client.admin import AdminClient
from brokerdemo.observe.model.settings import MIN_ISR
from brokerdemo.testing.certify.faults import WITHIN, Used
from brokerdemo.testing.harness.control.cluster import Cluster
from brokerdemo.testing.harness.observation.view import View


async def separate_output_leader(cluster: Cluster, admin: AdminClient, used: Used) -> bool:
    """Move the leadership of the output partition off the group coordinator and the leader of the matching input.

    If one broker has several of these roles and hangs, the program has nothing to write or cannot commit, so a bug in
    its handling of slow writes stays hidden. Records with equal keys usually keep their partition number. Return
    True if the leadership was moved.
    """
    view = await cluster.refresh()
    topic, number = used.partition
    if not used.is_output:
        return False
    matching_inputs = [
        position for position in used.inputs if position.partition == number % len(view.topic(position.topic))
    ]
    busy = {used.coordinator, *(view.leader(*partition) for partition in matching_inputs)}
    if cluster._lacks("coordination"):
        busy.add(view.controller)  # the loss of Kafka's active controller would add an election of the quorum
    successor = next((broker for broker in view.isr(topic, number) if broker not in busy), None)
    if view.leader(topic, number) not in busy or successor is None:
        return False

    async def has_moved() -> bool:
        await admin.elect([used.partition])
        return (await cluster.refresh()).leader(topic, number) == successor

    # An election prefers the first replica.
    others = [broker for broker in view.replicas(topic, number) if broker != successor]
    await _reassign(cluster, admin, {used.partition: [successor, *others]})
    await cluster.until(has_moved, f"broker {successor} to lead {used.partition}", within=WITHIN)
    await cluster.steady(within=WITHIN, leaders=False)
    return True


@asynccontextmanager
async def kept_off(cluster: Cluster, admin: AdminClient, broker: int, topics: Collection[str]) -> AsyncIterator[bool]:
    """Take a broker out of the replicas of some topics for the time of the block. Yield True if it had any.

    Another broker takes its place. If there is none, a partition has one replica less, unless it then rejects writes.
    """
    view = await cluster.refresh()
    min_isr = await admin.topic_setting(topics, MIN_ISR) if topics else {}
    during, after = {}, {}
    for key in (TopicPartition(topic, number) for topic in topics for number in view.topic(topic)):
        replicas = view.replicas(*key)
        others = [other for other in replicas if other != broker]
        spare = [other for other in view.live if other not in replicas][:1]
        needed_for_writes = min(len(replicas), int(min_isr.get(key.topic, 1)))
        if broker in replicas and len(others + spare) >= needed_for_writes:
            during[key] = others + spare
            # The broker returns as the last replica, so that no preferred election moves a leadership back to it.
            after[key] = [*others, broker]
    await _reassign(cluster, admin, during)
    yield bool(during)
    await _reassign(cluster, admin, after)


async def _reassign(cluster: Cluster, admin: AdminClient, replicas: Mapping[TopicPartition, list[int]]) -> None:
    """Reassign partitions, and wait until their new replicas are in sync. Raises KafkaError and NotInTime."""

    def is_done(view: View) -> bool:
        return all({*view.replicas(*key)} == {*view.isr(*key)} == {*wanted} for key, wanted in replicas.items())

    if replicas:
        errors = await admin.move(dict(replicas.items()))
        for error in errors.values():
            raise error
        await cluster.until(is_done, "the reassignment of the program's partitions", within=WITHIN)
