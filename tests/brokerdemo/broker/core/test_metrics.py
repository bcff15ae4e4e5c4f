"""The values of a broker's Prometheus series. The expected ones are those of Apache Kafka 4.4."""

import pytest

from brokerdemo.broker.core.metrics import Counters, leadership_row, replica_rows
from brokerdemo.broker.core.replication.partition import Partition, ReplicationSettings
from brokerdemo.broker.znodes import NO_LEADER, PartitionState, ReplicaAssignment
from brokerdemo.kafka.api.fetch import FetchableTopicResponse, FetchRequest, FetchResponse, PartitionData
from brokerdemo.kafka.api.produce import PartitionProduceResponse, ProduceResponse, TopicProduceResponse
from brokerdemo.kafka.errors import ErrorCode
from tests.samples import samples_of
from tests.tables import case, cases

THREE = ReplicaAssignment((1, 2, 3))
MANAGER, TRAFFIC = "kafka_server_replicamanager_", "kafka_server_brokertopicmetrics_"
ORDERS_ID = b"o" * 16


def replica(leader: int, isr: tuple[int, ...], assignment: ReplicaAssignment = THREE) -> Partition:
    partition = Partition(1, ReplicationSettings(min_insync_replicas=2, replica_lag_time_max_ms=1000))
    partition.apply_state(PartitionState(leader, 0, isr, 1), 0, assignment, 1, 0)
    return partition


@cases(
    case("healthy", partition=replica(1, (1, 2, 3)), sizes=(3, 3)),
    case("one follower lost", partition=replica(1, (1, 2)), sizes=(3, 2), flags={"underreplicated", "atminisr"}),
    case("both lost", partition=replica(1, (1,)), sizes=(3, 1), flags={"underreplicated", "underminisr"}),
    case("a follower reports nothing", partition=replica(2, (2,)), sizes=(0, 0)),
    case("nor does an offline replica", partition=replica(NO_LEADER, (1,)), sizes=(0, 0)),
    case("one replica", partition=replica(1, (1,), ReplicaAssignment((1,))), sizes=(1, 1), flags={"atminisr"}),
    case("a move", partition=replica(1, (1, 2, 3), ReplicaAssignment((1, 2, 3, 4), (4,), (3,))), sizes=(3, 3)),
    flags=set(),
)
def test_gauges_of_a_partition(partition, sizes, flags):
    samples = samples_of(replica_rows([(("t", 0), partition)]))
    own = {name.removeprefix("kafka_cluster_partition_"): value for (name, *where), value in samples.items() if where}
    assert (own.pop("replicascount"), own.pop("insyncreplicascount")) == sizes
    assert own == {name: name in flags for name in ("underreplicated", "underminisr", "atminisr")}


def test_gauges_of_a_broker_sum_its_partitions():
    moving = replica(1, (1, 2, 3), ReplicaAssignment((1, 2, 3, 4), (4,), (3,)))
    replicas = [moving, replica(1, (1, 2)), replica(1, (1, 3)), replica(1, (1,)), replica(2, (2,))]
    *_, totals = replica_rows((("t", number), partition) for number, partition in enumerate(replicas))
    assert totals.values == {
        "partitioncount": 5,
        "leadercount": 4,
        "reassigningpartitions": 1,
        "underreplicatedpartitions": 3,
        "underminisrpartitioncount": 1,
        "atminisrpartitioncount": 2,
    }
    (empty,) = replica_rows([])
    assert empty.values == dict.fromkeys(totals.values, 0)


def test_controller_counts_offline_partitions_but_not_new_ones():
    states = [PartitionState(leader, 0, (1, 2), 1) for leader in (1, 2, NO_LEADER)]
    assert leadership_row([(THREE, state) for state in (*states, None)]).values == {
        "globalpartitioncount": 4,
        "offlinepartitionscount": 1,
        "preferredreplicaimbalancecount": 2,
    }


@pytest.fixture
def counters():
    return Counters({"orders"}, {ORDERS_ID: "orders"})


def produced(topic: str, *errors: ErrorCode) -> ProduceResponse:
    answers = [PartitionProduceResponse(index=number, error_code=error) for number, error in enumerate(errors)]
    return ProduceResponse(responses=[TopicProduceResponse(name=topic, partition_responses=answers)])


def test_only_unexpected_errors_are_failed_produce_requests(counters):
    usual = ErrorCode.NONE, ErrorCode.NOT_LEADER_OR_FOLLOWER, ErrorCode.MESSAGE_TOO_LARGE
    counters.answered(None, produced("orders", *usual))
    assert (f"{TRAFFIC}failedproducerequests_total", "orders") not in samples_of(counters.rows())
    counters.answered(None, produced("orders", ErrorCode.NOT_ENOUGH_REPLICAS))
    samples = samples_of(counters.rows())
    assert samples[f"{TRAFFIC}totalproducerequests_total", "orders"] == 4
    assert samples[f"{TRAFFIC}failedproducerequests_total", "orders"] == 1


def test_unknown_and_deleted_topics_count_only_toward_the_totals(counters):
    for topic in ("orders", "typo"):
        counters.answered(None, produced(topic, ErrorCode.NONE))
    counters.forget(["orders"])
    samples = samples_of(counters.rows())
    assert samples[f"{TRAFFIC}totalproducerequests_total",] == 2
    assert [key for key in samples if len(key) > 1] == []


def test_bytes_for_consumers_and_for_followers_are_counted_apart(counters):
    partitions = [
        PartitionData(partition_index=0, high_watermark=1, records=b"x" * 70),
        PartitionData(partition_index=1, high_watermark=1, error_code=ErrorCode.OFFSET_OUT_OF_RANGE),
        PartitionData(partition_index=2, high_watermark=1, error_code=ErrorCode.CORRUPT_MESSAGE),
    ]
    response = FetchResponse(responses=[FetchableTopicResponse(topic_id=ORDERS_ID, partitions=partitions)])
    for replica_id in (-1, 2, 3):
        counters.answered(FetchRequest(replica_id=replica_id, max_wait_ms=0, min_bytes=0, topics=[]), response)
    samples = samples_of(counters.rows())
    assert samples[f"{TRAFFIC}bytesout_total", "orders"] == samples[f"{TRAFFIC}bytesout_total",] == 70
    assert samples[f"{TRAFFIC}replicationbytesout_total",] == 140
    assert samples[f"{TRAFFIC}totalfetchrequests_total", "orders"] == 9
    assert samples[f"{TRAFFIC}failedfetchrequests_total", "orders"] == 3


def test_isr_changes(counters):
    counters.isr_write_ended((1, 2, 3), (1,), is_written=True)
    counters.isr_write_ended((1,), (1, 2, 3), is_written=False)
    counters.isr_write_ended((1,), (1, 2, 3), is_written=True)
    for is_written in (True, False):  # a report that leaves the ISR alone
        counters.isr_write_ended((1, 2), (2, 1), is_written=is_written)
    samples = samples_of(counters.rows())
    assert [samples[f"{MANAGER}{name}_total",] for name in ("isrshrinks", "isrexpands", "failedisrupdates")] == [
        1,
        2,
        1,
    ]
