"""A broker answers from memory while no znode changes, and never from a cache that is behind."""

from contextlib import ExitStack

import pytest

from bench.every_request import LEADER, NAME, Client
from brokerdemo.common.internal_topics import OFFSETS_TOPIC
from brokerdemo.kafka.api.configs import ConfigResource
from brokerdemo.scenario import Brokers

DELAY_MS = 200
OTHER = 2
TOPIC = {"resource_type": ConfigResource.TOPIC, "resource_name": NAME}


def retention(client: Client) -> str:
    response = client.send("DescribeConfigs", resources={**TOPIC, "configuration_keys": None})
    return next(config.value for config in response.results[0].configs if config.name == "retention.bytes")


def offset(client: Client) -> int:
    response = client.send("OffsetFetch", groups={"group_id": NAME, "topics": {"name": NAME, "partition_indexes": [0]}})
    return response.groups[0].topics[0].partitions[0].committed_offset


@pytest.mark.long
@pytest.mark.brokers(n=3, session_timeout="10s")
def test_a_broker_behind_a_slow_link_waits_only_after_a_change(brokers: Brokers) -> None:
    with ExitStack() as stack:
        client = Client(brokers.bootstrap, stack, internal_topics=[OFFSETS_TOPIC])
        stack.enter_context(brokers.slow(LEADER, "coordination", f"{DELAY_MS}ms"))
        for _ in range(5):
            assert (retention(client), offset(client)) == ("-1", 0)
        assert min(client.times_ms["DescribeConfigs"]) < DELAY_MS
        assert min(client.times_ms["OffsetFetch"]) < DELAY_MS

        client.send("AlterConfigs", OTHER, resources={**TOPIC, "configs": {"name": "retention.bytes", "value": "5"}})
        assert retention(client) == "5"
        client.send("DeleteTopics", OTHER, topics={"name": NAME})
        assert offset(client) == -1
