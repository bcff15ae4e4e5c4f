"""The changes that a request fault makes to a partition."""

from pathlib import Path
from types import SimpleNamespace

import trio

from brokerdemo.broker.serving import fault_states
from brokerdemo.common.internal_topics import OFFSETS_TOPIC
from brokerdemo.kafka.api.fetch import FetchPartition, FetchRequest, FetchTopic
from tests.brokerdemo.broker.coordinator.group_broker import Broker


async def test_offset_out_of_range_deletes_no_committed_offsets(tmp_path: Path, nursery: trio.Nursery) -> None:
    broker = Broker(tmp_path, nursery)
    broker.reads(1, 0)
    broker.commit(await broker.shard(), 5)
    replica = broker.replicas.replicas[OFFSETS_TOPIC, 0]
    apis = SimpleNamespace(replica_manager=broker.replicas, led_replica=lambda *_: replica)
    point = SimpleNamespace(action=None, error="OFFSET_OUT_OF_RANGE", request="Fetch", concerns=lambda _topic: True)
    asked = FetchPartition(partition=0, fetch_offset=0, partition_max_bytes=1)
    body = FetchRequest(max_wait_ms=0, min_bytes=1, topics=[FetchTopic(topic=OFFSETS_TOPIC, partitions=[asked])])
    assert fault_states.missing_state(apis, point, body) == "a record at its fetch offset"
    await fault_states.delete_next_record(apis, point, body)
    assert replica.log.log_start_offset == 0
