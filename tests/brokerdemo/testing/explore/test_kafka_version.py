"""`explore` lists Kafka 4's transaction protocol as not tried if the program's client could have used it."""

import pytest

from brokerdemo.cluster.up_options import UpOptions
from brokerdemo.testing.explore.reports import report
from brokerdemo.testing.harness.control.cluster_spec import ClusterSpec
from tests.brokerdemo.testing.explore.simulated_pool import calibrated


@pytest.mark.parametrize(
    ("software", "end_txn_version", "kafka_version", "is_listed"),
    [
        ("apache-kafka-java 4.3.0", 4, 3, True),
        ("kgo 1.19.0", 4, 3, True),
        ("apache-kafka-java 3.9.1", 4, 3, False),
        ("confluent-kafka-python 2.12.0-rdkafka-2.12.0", 1, 3, False),
        ("apache-kafka-java 4.3.0", None, 3, False),
        ("apache-kafka-java 4.3.0", 5, 3, False),
        ("apache-kafka-java 4.3.0", 4, 4, False),
    ],
)
async def test_version_2_of_the_transaction_protocol_is_listed(software, end_txn_version, kafka_version, is_listed):
    def work(service):
        service.software = software
        if end_txn_version is not None:
            service.ask("EndTxn", producer=[7, 0], commits=False, version=end_txn_version)
        service.work()

    exploration, _ = await calibrated(work)
    exploration.cluster = ClusterSpec(UpOptions(kafka_version=kafka_version))
    not_tried = report.as_json(exploration)["not_tried"]
    assert ("Kafka 4's transaction protocol (--kafka-version 4)" in not_tried) is is_listed
