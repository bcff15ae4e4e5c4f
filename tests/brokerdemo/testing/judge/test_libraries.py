"""The settings that advice names for each client library."""

import pytest

from brokerdemo.testing.judge.libraries import Client, Library

SARAMA_IDEMPOTENCE = "Producer.Idempotent = true, Producer.RequiredAcks = WaitForAll and Net.MaxOpenRequests = 1"
SETTINGS = f"""
Java                       | sarama                               | franz-go                    | KafkaJS
retries                    | Producer.Retry.Max                   | RecordRetries               | retry.retries
delivery.timeout.ms        | Producer.Retry.Max                   | RecordDeliveryTimeout       | retry.retries
request.timeout.ms         | Net.ReadTimeout                      | RequestTimeoutOverhead      | requestTimeout
metadata.max.age.ms        | Metadata.RefreshFrequency            | MetadataMaxAge              | metadataMaxAge
reconnect.backoff.max.ms   |                                      | RetryBackoffFn              |
acks=all                   | Producer.RequiredAcks = WaitForAll   | RequiredAcks(AllISRAcks())  | acks: -1
enable.idempotence=true    | {SARAMA_IDEMPOTENCE}                 | no DisableIdempotentWrite() | idempotent: true
enable.auto.commit=false   | Consumer.Offsets.AutoCommit.Enable   | DisableAutoCommit()         | autoCommit: false
auto.offset.reset=earliest | Consumer.Offsets.Initial             | ConsumeResetOffset          | fromBeginning: true
auto.commit.interval.ms    | Consumer.Offsets.AutoCommit.Interval | AutoCommitInterval          | autoCommitInterval
session.timeout.ms         | Consumer.Group.Session.Timeout       | SessionTimeout              | sessionTimeout
buffer.memory              | ChannelBufferSize                    | MaxBufferedRecords          |
transaction.timeout.ms     | Producer.Transaction.Timeout         | TransactionTimeout          | transactionTimeout

Java                     | librdkafka                         | aiokafka            | kafka-python
retries                  | retries                            | request_timeout_ms  | retries
delivery.timeout.ms      | delivery.timeout.ms                | request_timeout_ms  | delivery_timeout_ms
request.timeout.ms       | socket.timeout.ms                  | request_timeout_ms  | request_timeout_ms
metadata.max.age.ms      | topic.metadata.refresh.interval.ms | metadata_max_age_ms | metadata_max_age_ms
reconnect.backoff.max.ms | reconnect.backoff.max.ms           |                     | reconnect_backoff_max_ms
acks=all                 | acks=all                           | acks='all'          | acks='all'
"""


@pytest.mark.parametrize("table", SETTINGS.strip().split("\n\n"), ids=["Go and JavaScript", "C and Python"])
def test_advice_names_each_setting_as_the_library_does(table):
    names, *rows = ([cell.strip() for cell in line.split("|")] for line in table.splitlines())
    for row in rows:
        settings = [(Library(name), Library(name).setting(row[0])) for name in names]
        assert [library.spelling(setting) or setting for library, setting in settings] == row


def test_the_version_of_a_library_may_be_unknown():
    assert Library("sarama").version < (0, 1)


@pytest.mark.parametrize(
    ("software", "request_", "would"),
    [
        ("apache-kafka-java 4.0.0", ("EndTxn", 4), True),
        ("apache-kafka-java 4.0.0", ("EndTxn", 5), False),
        ("apache-kafka-java 4.0.0", ("Produce", 9), False),
        ("apache-kafka-java 3.9.1", ("EndTxn", 4), False),
        ("kgo 1.19.0", ("EndTxn", 4), True),
        ("kgo 1.18.1", ("EndTxn", 4), False),
        ("kgo unknown", ("EndTxn", 4), True),
        ("librdkafka 2.12.0", ("EndTxn", 1), False),
    ],
)
def test_a_recent_library_that_has_used_version_1_of_transactions_would_use_version_2(software, request_, would):
    assert Client(software=software, request_versions={request_}).would_use_transactions_v2 is would
