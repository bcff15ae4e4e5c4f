"""Which writes a leader notes as acknowledged. The supervisor reports their truncation as a loss."""

from unittest.mock import Mock, call

import pytest

from brokerdemo.broker.core.replication.producer_state_manager import RejectedBatches
from brokerdemo.broker.serving.kafka_apis import InOrder
from brokerdemo.broker.serving.request_handlers.produce import produce
from brokerdemo.broker.timers import monotonic_ms
from brokerdemo.kafka.api.produce import PRODUCE, PartitionProduceData, ProduceRequest, TopicProduceData
from brokerdemo.kafka.record_batch import Record, build
from brokerdemo.kafka.server_connection import Request
from tests.brokerdemo.broker.replication.replica_broker import Broker


@pytest.mark.parametrize(
    ("acks", "noted"),
    [(0, []), (1, [call(("t", 0), 4, range(2), 1)]), (-1, [])],
    ids=["acks=0", "acks=1", "acks=all before the follower has fetched"],
)
async def test_a_write_is_noted_only_when_its_producer_is_told_that_it_succeeded(tmp_path, nursery, acks, noted):
    broker = Broker(tmp_path, nursery)
    broker.reads(leader=1, epoch=4)
    manager = broker.replicas
    apis = Mock(replica_manager=manager, produces=InOrder(), rejected=RejectedBatches(monotonic_ms))
    apis.metadata.awaits_election.return_value = apis.verifier.has_doubts.return_value = False
    data = PartitionProduceData(index=0, records=memoryview(build([Record(b"a"), Record(b"b")])))
    body = ProduceRequest(acks=acks, timeout_ms=1000, topic_data=[TopicProduceData(name="t", partition_data=[data])])
    pending = Mock(answer=lambda response: pending.on_answer(response))

    assert produce(apis, Request(PRODUCE, 9, 0, "shop", body), pending) is None
    assert manager.replicas["t", 0].log.log_end_offset == 2
    assert apis.channel.ack_table.note.mock_calls == noted
