"""Situations that random faults reach too rarely. A history may provoke one at its end, in the idle cluster."""

from brokerdemo.common.internal_topics import TRANSACTIONS_TOPIC
from brokerdemo.kafka.api import transactions
from brokerdemo.kafka.api.group_membership import TRANSACTION
from brokerdemo.kafka.api.produce import PRODUCE

from .clients.client import Client, Coordinator, Leader
from .cluster import Cluster
from .impairments import paused
from .operations import create_topic, delete_topics
from .parameters import IDLE, SCRATCH
from .system.kernel import kernel

TRANSACTION_TIMEOUT_MS = 900_000


async def recreate_topic_with_fewer_partitions(cluster: Cluster) -> None:
    """Recreate a topic while a broker is paused. No state of the new topic tells it to drop its surplus replicas."""
    assignments = cluster.stored.topics[SCRATCH].partitions
    with paused(cluster.brokers[kernel.random.choice(assignments[max(assignments)].replicas)]):
        await delete_topics(cluster, [SCRATCH])
        await create_topic(cluster, SCRATCH, partitions=1, factor=2)


async def leave_hanging_transaction(cluster: Cluster) -> None:
    """Write in a transaction, and delete its coordinator's records. Only the partition's leader can abort it then."""
    client, output = Client(cluster, "abandoned"), Leader(IDLE, 0)
    coordinator = Coordinator(TRANSACTION, client.name)
    init = transactions.InitProducerIdRequest(
        transactional_id=client.name, transaction_timeout_ms=TRANSACTION_TIMEOUT_MS
    )
    response = await client.call(coordinator, transactions.INIT_PRODUCER_ID, init)
    producer = {"producer_id": response.producer_id, "producer_epoch": response.producer_epoch}
    topic = transactions.AddPartitionsToTxnTopic(name=output.topic, partitions=[output.partition])
    add = transactions.AddPartitionsToTxnRequest(transactional_id=client.name, topics=[topic], **producer)
    await client.call(coordinator, transactions.ADD_PARTITIONS_TO_TXN, add)
    batch = client.batch([b"abandoned"], is_transactional=True, base_sequence=0, **producer)
    await client.call(output, PRODUCE, client.produce_request({output: batch}, transactional_id=client.name))
    await delete_topics(cluster, [TRANSACTIONS_TOPIC])


RARE_CASES = (recreate_topic_with_fewer_partitions, leave_hanging_transaction)
