"""The series of topics and of lag, computed from what the brokers have told."""

from brokerdemo.cluster.lag_exporter import ClusterView, rows_of
from brokerdemo.kafka.api.list_offsets import EARLIEST, LATEST
from brokerdemo.kafka.api.metadata import (
    MetadataResponse,
    MetadataResponseBroker,
    MetadataResponsePartition,
    MetadataResponseTopic,
)
from brokerdemo.kafka.client.admin import GroupDescription
from tests.samples import samples_of

METADATA = MetadataResponse(
    brokers=[MetadataResponseBroker(node_id=1, host="localhost", port=9092)],
    topics=[
        MetadataResponseTopic(
            name="t",
            partitions=[
                MetadataResponsePartition(partition_index=0, leader_id=1, replica_nodes=[1], isr_nodes=[1]),
                MetadataResponsePartition(partition_index=1, leader_id=1, replica_nodes=[2, 1], isr_nodes=[1]),
                MetadataResponsePartition(partition_index=2, leader_id=-1, replica_nodes=[2], isr_nodes=[]),
            ],
        )
    ],
)
OFFSETS = {LATEST: {("t", 0): 10, ("t", 1): 20}, EARLIEST: {("t", 0): 3, ("t", 1): 0}}


def samples(committed: dict[tuple[str, int], int]) -> dict[tuple[str, ...], float]:
    return samples_of(rows_of(ClusterView(METADATA, {"g": GroupDescription("Empty", "", [], committed)}, OFFSETS)))


def of_partitions(found: dict[tuple[str, ...], float], name: str, *labels: str) -> list[float | None]:
    return [found.get((name, *labels, "t", number)) for number in "012"]


def test_an_offline_partition_has_neither_leader_nor_offsets():
    found = samples({})
    expected = {
        "current_offset": [10, 20, None],
        "oldest_offset": [3, 0, None],
        "leader": [1, 1, None],
        "leader_is_preferred": [1, 0, 0],
        "replicas": [1, 2, 1],
        "in_sync_replica": [1, 1, 0],
        "under_replicated_partition": [0, 1, 1],
    }
    assert {name: of_partitions(found, f"kafka_topic_partition_{name}") for name in expected} == expected
    assert found["kafka_topic_partitions", "t"] == 3
    assert [key for key in found if "g" in key] == [("kafka_consumergroup_members", "g")]


def test_a_partition_without_a_commit_has_the_lag_minus_one_and_is_left_out_of_the_sums():
    found = samples({("t", 0): 4, ("t", 1): 15, ("deleted", 0): 7})
    assert of_partitions(found, "kafka_consumergroup_current_offset", "g") == [4, 15, -1]
    assert of_partitions(found, "kafka_consumergroup_lag", "g") == [6, 5, -1]
    assert found["kafka_consumergroup_current_offset_sum", "g", "t"] == 19
    assert found["kafka_consumergroup_lag_sum", "g", "t"] == 11


def test_an_unknown_lag_is_absent_and_so_is_its_sum():
    found = samples({("t", 0): 4, ("t", 2): 1})
    assert of_partitions(found, "kafka_consumergroup_lag", "g") == [6, -1, None]
    assert ("kafka_consumergroup_lag_sum", "g", "t") not in found


def test_nothing_is_reported_if_no_broker_has_responded():
    assert list(rows_of(ClusterView())) == []
