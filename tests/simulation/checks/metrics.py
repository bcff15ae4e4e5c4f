"""Compares the brokers' Prometheus series with the committed znodes."""

from collections import Counter
from collections.abc import Iterator

from tests.samples import samples_of
from tests.simulation.cluster import Cluster


def problems_of_metrics(cluster: Cluster) -> Iterator[str]:
    """Yield each gauge whose sum over the brokers is not that of a healthy cluster with the stored partitions."""
    sums = Counter[str]()
    for broker in cluster.brokers.values():
        for (name, *_labels), value in samples_of(broker.metrics.rows()).items():
            sums[name] += value
    partitions = cluster.stored.partitions.values()
    replicas = sum(len(partition.assignment.replicas) for partition in partitions)
    expected = {
        "kafka_server_replicamanager_partitioncount": replicas,
        "kafka_server_replicamanager_leadercount": len(partitions),
        "kafka_server_replicamanager_underreplicatedpartitions": 0,
        "kafka_server_replicamanager_underminisrpartitioncount": 0,
        "kafka_server_replicamanager_reassigningpartitions": 0,
        "kafka_cluster_partition_insyncreplicascount": replicas,
        "kafka_controller_kafkacontroller_activecontrollercount": 1,
        "kafka_controller_kafkacontroller_activebrokercount": len(cluster.brokers),
        "kafka_controller_kafkacontroller_fencedbrokercount": 0,
        "kafka_controller_kafkacontroller_globalpartitioncount": len(partitions),
        "kafka_controller_kafkacontroller_offlinepartitionscount": 0,
    }
    for name, value in expected.items():
        if sums[name] != value:
            yield f"the sum of {name} is {sums[name]} instead of {value}"
