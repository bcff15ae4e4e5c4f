"""A simulated Kafka cluster with consumer groups."""

from types import SimpleNamespace as Message

from brokerdemo.common.internal_topics import OFFSETS_TOPIC
from brokerdemo.kafka.api.groups import LIST_GROUPS
from brokerdemo.kafka.api.metadata import METADATA
from brokerdemo.kafka.client.admin import AdminClient
from brokerdemo.kafka.client.connection import Connections
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from tests.brokerdemo.cluster.external.fake_kafka import FakeKafka


class KafkaWithGroups(FakeKafka):
    """Broker 2 has the only replica of the offsets topic, and so coordinates all groups."""

    def __init__(self, nursery, monkeypatch):
        super().__init__(nursery, monkeypatch)
        self.add_topic("orders", [1], retention_ms="1")
        self.add_topic(OFFSETS_TOPIC, [2])
        self.group_ids, self.listing_error, self.topic_errors, self.moves_coordinator = {"billing"}, 0, {}, False
        self.admin = AdminClient(Connections([("kafka", 1)], "test", nursery))
        self.admin.remove_group = self.remove_group

    async def remove_group(self, name):
        if name == "forbidden":
            raise KafkaError(ErrorCode.GROUP_AUTHORIZATION_FAILED, "")
        self.group_ids.remove(name)

    def respond(self, broker, api, request):
        if api is LIST_GROUPS:
            (offsets,) = self.topics[OFFSETS_TOPIC]
            listed = [
                Message(group_id=name, protocol_type="consumer") for name in self.group_ids if broker == offsets.leader
            ]
            if self.moves_coordinator:
                offsets.leader = 1
            return Message(error_code=self.listing_error, groups=listed)
        response = super().respond(broker, api, request)
        for topic in response.topics if api is METADATA else ():
            if topic.name in self.topic_errors:
                topic.error_code, topic.partitions = self.topic_errors[topic.name], []
        return response
