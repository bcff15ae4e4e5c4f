"""Deletes the logs of partitions that were moved to other brokers, or deleted, while this broker was down.

The replica manager deletes only the logs that it has open. A log that moved away is kept until its partition is fully
replicated elsewhere. Until then it may be the last copy, which an operator can recover by assigning the partition to
this broker again and requesting an unclean election.

Kafka counterpart: LogManager.isStrayKraftReplica and ReplicaManager.deleteStrayReplicas.
"""

from contextlib import suppress
from pathlib import Path

import trio

import coordination
from brokerdemo.broker import znodes
from brokerdemo.broker.membership.registration import OUTCOME_UNKNOWN
from brokerdemo.broker.metadata.metadata_cache import MetadataCache, PartitionMetadata
from brokerdemo.broker.replication.replica_manager import ReplicaManager
from brokerdemo.broker.storage.log_directory import LogDirectory, holds_only_log_files
from brokerdemo.broker.storage.power_cuts import log_directories
from brokerdemo.kafka.errors import KafkaError

INTERVAL_S = 1.0


async def delete_stray_logs(zk: coordination.Client, replicas: ReplicaManager) -> None:
    """Return when every log in the data directory is open or deleted. A disk error stops the broker."""
    await replicas.metadata.until(lambda: replicas.metadata.complete, float("inf"))
    try:
        unopened = await trio.to_thread.run_sync(log_directories, Path(replicas.data_dir))
        while unopened := [path for path in unopened if _partition_of(path) not in replicas.replicas and path.exists()]:
            await trio.sleep(INTERVAL_S)
            for path in unopened:
                with suppress(*OUTCOME_UNKNOWN):
                    await _delete_if_stray(zk, replicas, path)
    except (KafkaError, OSError) as error:
        replicas.disk_failed(f"the stray logs in {replicas.data_dir} were not deleted: {error}")


async def _delete_if_stray(zk: coordination.Client, replicas: ReplicaManager, path: Path) -> None:
    topic, number = where = _partition_of(path)
    metadata = replicas.metadata
    # The cache also lacks a topic whose znode is malformed, and all topics if /topics itself was deleted by mistake.
    is_deleted = topic not in metadata.topics and await _is_deleted(zk, topic)
    if where in replicas.replicas or not holds_only_log_files(path):
        return
    topic_id = LogDirectory(str(path), b"").stored_topic_id()
    if metadata.names.get(topic_id or b"", topic) != topic:
        return  # a user's copy of a log, or that of a topic whose name differs only in case
    if (cached := metadata.topics.get(topic)) is None:
        is_stray = is_deleted
    elif (partition := cached.partitions.get(number)) is None or topic_id != cached.topic_id:
        is_stray = topic_id != cached.topic_id  # the topic was recreated
    else:
        is_stray = replicas.broker_id not in partition.replicas and _is_fully_replicated(partition, metadata)
    if is_stray:
        replicas.before_shortening(topic, number, topic_id or b"")
        LogDirectory(str(path), b"").discard()
        replicas.channel.log("info", "stray_log_deleted", topic=topic, partition=number)


async def _is_deleted(zk: coordination.Client, topic: str) -> bool:
    """Return True if the topic does not exist in a cluster that has had topics."""
    try:
        znodes.check_topic_name(topic)
    except ValueError:
        return False
    topics = await zk.exists(znodes.TOPICS)
    return topics is not None and topics.cversion > 0 and await zk.exists(znodes.topic_path(topic)) is None


def _is_fully_replicated(partition: PartitionMetadata, metadata: MetadataCache) -> bool:
    """Return True if all replicas are in sync, and none has died or restarted since it joined the ISR."""
    in_sync = partition.state.broker_epochs if partition.state is not None else {}
    return all(broker in in_sync and in_sync[broker] == metadata.epochs.get(broker) for broker in partition.replicas)


def _partition_of(path: Path) -> tuple[str, int]:
    topic, _, number = path.name.rpartition("-")
    return topic, int(number)
