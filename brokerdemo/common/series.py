"""The Prometheus series of `up --metrics`: their names, labels and meanings.

The brokers' names are those that Strimzi's rules for the JMX exporter give to Kafka's MBeans. The names of topics and
of lag are those of kafka_exporter. A name that ends in `_total` is a counter, and every other one is a gauge.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple


class Series(NamedTuple):
    """The labels and the meaning of the samples with one name."""

    labels: tuple[str, ...]
    meaning: str


SERIES: Final[dict[str, Series]] = {}
"""Every series of Kafka that a cluster can serve, by name."""


class Row(NamedTuple):
    """Samples that share their labels. Each value is keyed by the end of its name, and is None if it is not known."""

    prefix: str
    labels: dict[str, str]
    values: Mapping[str, float | None]


class Family:
    """Series whose names begin alike, and that have the same labels. Each keyword is the end of a name."""

    def __init__(self, prefix: str, /, *labels: str, **meanings: str) -> None:
        self._prefix, self._labels, self.names = prefix, labels, tuple(meanings)
        SERIES.update({prefix + name: Series(labels, meaning) for name, meaning in meanings.items()})

    def row(self, *labels: object, **values: float | None) -> Row:
        """Return samples with these label values. Without label values, they are the totals of the broker."""
        return Row(self._prefix, dict(zip(self._labels, map(str, labels), strict=False)), values)


# --- of each broker

REPLICA_MANAGER: Final = Family(
    "kafka_server_replicamanager_",
    partitioncount="Replicas on this broker.",
    leadercount="Partitions that it leads.",
    underreplicatedpartitions="Partitions that it leads, with an ISR smaller than the replication factor.",
    underminisrpartitioncount="Partitions that it leads, with an ISR smaller than min.insync.replicas.",
    atminisrpartitioncount="Partitions that it leads, with an ISR of exactly min.insync.replicas.",
    reassigningpartitions="Partitions that it leads, and that are being reassigned.",
    offlinereplicacount="Replicas on a failed disk. The broker then shuts down.",
    isrshrinks_total="ISR changes in which it has removed followers as the leader. The controller's do not count.",
    isrexpands_total="Followers that it has added to an ISR.",
    failedisrupdates_total="Its ISR changes that were rejected or got no reply.",
)
PARTITION: Final = Family(
    "kafka_cluster_partition_",
    *("topic", "partition"),
    replicascount="The replication factor on the leader, and 0 on a follower.",
    insyncreplicascount="The size of the ISR on the leader, and 0 on a follower.",
    underreplicated="1 on the leader if the ISR is smaller than the replication factor.",
    underminisr="1 on the leader if the ISR is smaller than min.insync.replicas.",
    atminisr="1 on the leader if the ISR has exactly min.insync.replicas.",
    laststableoffsetlag="Committed offsets that an open transaction hides from read_committed consumers.",
)
LOG: Final = Family(
    "kafka_log_log_",
    *("topic", "partition"),
    size="Bytes in the replica's segments.",
    logstartoffset="The replica's log start offset.",
    logendoffset="The replica's log end offset.",
)
LOG_MANAGER: Final = Family("kafka_log_logmanager_", offlinelogdirectorycount="1 after a failure of the disk.")
TRAFFIC: Final = Family(
    "kafka_server_brokertopicmetrics_",
    "topic",
    messagesin_total="Records appended as the leader.",
    bytesin_total="Bytes appended as the leader.",
    bytesout_total="Bytes of records sent to consumers.",
    totalproducerequests_total="Partitions in Produce requests.",
    failedproducerequests_total="Those that failed. As in Kafka, a wrong leader, size or checksum does not count.",
    totalfetchrequests_total="Partitions in Fetch responses, to consumers and followers.",
    failedfetchrequests_total="Those that failed. As in Kafka, a wrong leader, epoch or offset does not count.",
    replicationbytesin_total="Bytes of records fetched from leaders; only the total.",
    replicationbytesout_total="Bytes of records sent to followers; only the total.",
)
SERVER: Final = Family(
    "kafka_server_kafkaserver_",
    brokerstate="1 while it starts, 3 while it runs, and 6 during a controlled shutdown.",
    linux_disk_read_bytes="Bytes that the process has read from storage (Linux only).",
    linux_disk_write_bytes="Bytes that the process has written to storage (Linux only).",
)
LISTENER: Final = Family(
    "kafka_server_socket_server_metrics_", "listener", "networkProcessor", connection_count="Open connections."
)
ELECTIONS: Final = Family(
    "kafka_controller_controllerstats_", uncleanleaderelections_total="Unclean elections that it has made."
)
CONTROLLER: Final = Family(
    "kafka_controller_kafkacontroller_",
    activecontrollercount="1 if it is the controller and is not fenced, and otherwise 0.",
    activebrokercount="On the controller: registered brokers.",
    fencedbrokercount="On the controller: brokers that have joined the cluster, and are not registered.",
    globaltopiccount="On the controller: topics.",
    globalpartitioncount="On the controller: partitions.",
    offlinepartitionscount="On the controller: partitions without a leader.",
    preferredreplicaimbalancecount="On the controller: partitions that their first replica does not lead.",
)

# --- of the exporter

CLUSTER: Final = Family("kafka_", brokers="Brokers in the cluster's metadata.")
BROKER: Final = Family("kafka_broker_", "id", "address", info="1 for each of them.")
TOPIC: Final = Family("kafka_topic_", "topic", partitions="The topic's partitions.")
TOPIC_PARTITION: Final = Family(
    "kafka_topic_partition_",
    *("topic", "partition"),
    current_offset="The high watermark.",
    oldest_offset="The log start offset.",
    leader="The id of the leader.",
    leader_is_preferred="1 if the first replica leads.",
    replicas="The number of replicas.",
    in_sync_replica="The size of the ISR.",
    under_replicated_partition="1 if a replica is missing from the ISR.",
)
GROUP: Final = Family("kafka_consumergroup_", "consumergroup", members="The group's members.")
GROUP_PARTITION: Final = Family(
    "kafka_consumergroup_",
    *("consumergroup", "topic", "partition"),
    current_offset="The committed offset; -1 if the group has one only in other partitions of the topic.",
    lag="The high watermark minus the committed offset, or -1 if that offset is -1.",
)
GROUP_TOPIC: Final = Family(
    "kafka_consumergroup_",
    *("consumergroup", "topic"),
    current_offset_sum="The sum of the committed offsets.",
    lag_sum="The sum of their lags, if all are known.",
)
