"""A rejection begins with the words of Apache Kafka 4.3. `--brokers-bootstrap` checks these words against Kafka."""

import pytest
from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewPartitions, NewTopic

pytestmark = pytest.mark.brokers(n=3, session_timeout="8s", topics={})
ASSIGNMENT = "The manual partition assignment includes"


def change(kind: str, name: str, key: str, operation: AlterConfigOpType = AlterConfigOpType.SET) -> ConfigResource:
    return ConfigResource(kind, name, incremental_configs=[ConfigEntry(key, "1", incremental_operation=operation)])


REJECTIONS = [
    (NewTopic("a.b", 1, 1), "Topic 'a.b' already exists."),
    (NewTopic("a_b", 1, 1), "Topic 'a_b' collides with existing topic: "),
    (NewTopic("a b", 1, 1), "Topic name is invalid: 'a b' "),
    (NewTopic("t", 0, 1), "Number of partitions was set to an invalid non-positive value."),
    (NewTopic("t", 1, 0), "Replication factor must be larger than 0, or -1 to use the default value."),
    (NewTopic("t", 1, 5), "Unable to replicate the partition 5 time(s): The target replication factor of 5 cannot be"),
    (NewTopic("t", 1, replica_assignment=[[1, 1]]), f"{ASSIGNMENT} the broker 1 more than once."),
    (NewTopic("t", 1, replica_assignment=[[9]]), f"{ASSIGNMENT} broker 9, but no such broker is registered."),
    (NewTopic("t", 2, replica_assignment=[[1], [1, 2]]), f"{ASSIGNMENT} a partition with 2 replica(s), but this is"),
    (NewTopic("t", 1, 1, config={"colour": "red"}), "Unknown topic config name: colour"),
    (NewTopic("t", 1, 1, config={"log.retention.ms": "1"}), "Unknown topic config name: log.retention.ms"),
    (NewTopic("t", 1, 1, config={"retention.ms": "x"}), "Invalid value x for configuration retention.ms: "),
    (NewPartitions("a.b", 2), "Topic already has 2 partition(s)."),
    (NewPartitions("a.b", 1), "The topic a.b currently has 2 partition(s); 1 would not be an increase."),
    (NewPartitions("a.b", 3, [[1, 2]]), f"{ASSIGNMENT} a partition with 2 replica(s), but this is"),
    (change("topic", "t", "retention.ms"), "The topic 't' does not exist."),
    (change("topic", "a.b", "retention.ms", AlterConfigOpType.APPEND), "Can't APPEND to key retention.ms because"),
    (change("group", "shop", "colour"), "Unknown group config name: colour"),
    (change("broker", "1", "broker.id"), "Cannot update these configs dynamically: [broker.id]"),
]


def test_a_rejection_begins_with_the_words_of_kafka(brokers):
    brokers.create_topic("a.b", partitions=2, rf=1)
    admin = AdminClient({"bootstrap.servers": brokers.bootstrap, "log_level": 0})
    calls = {
        NewTopic: admin.create_topics,
        NewPartitions: admin.create_partitions,
        ConfigResource: admin.incremental_alter_configs,
    }
    for request, words in REJECTIONS:
        (response,) = calls[type(request)]([request]).values()
        with pytest.raises(KafkaException) as rejected:
            response.result(30)
        assert rejected.value.args[0].str().startswith(words)
