"""The prober adds partitions for new brokers, although faults interrupt its request."""

from itertools import pairwise
from types import SimpleNamespace

import pytest
import trio
from trio.testing import MockClock

from brokerdemo.cluster.prober import main
from brokerdemo.cluster.prober.history import AckedBatches, Reading
from brokerdemo.cluster.prober.main import Prober
from brokerdemo.kafka import record_batch
from brokerdemo.kafka.client.admin import AdminClient
from brokerdemo.kafka.errors import ErrorCode, KafkaError


async def test_the_prober_uses_partitions_whose_creation_was_not_confirmed(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    errors, grown = [ErrorCode.BROKER_NOT_AVAILABLE, ErrorCode.INVALID_PARTITIONS], []

    async def create_partitions(*_arguments: object) -> None:
        raise KafkaError(errors.pop(0))

    monkeypatch.setattr(AdminClient, "create_partitions", create_partitions)
    await Prober._grow(SimpleNamespace(_connections=None, _producer=SimpleNamespace(topic="t", grow=grown.append)), 6)
    assert (errors, grown) == ([], [6])


async def test_reading_many_batches_back_leaves_time_for_the_writes():
    one = record_batch.build([record_batch.Record(b"1")])
    data = b"".join(offset.to_bytes(8) + bytes(one[8:]) for offset in range(1000))
    response = SimpleNamespace(responses=[SimpleNamespace(partitions=[SimpleNamespace(error_code=0, records=data)])])
    turns = []

    async def request(*_):
        return response

    async def write():
        while True:
            turns.append(reading.next_offset)
            await trio.lowlevel.checkpoint()

    history = AckedBatches("t/0")
    history.acknowledge(999, 1, 0, 0, 0)
    reading = Reading(history, 0)
    reader = main._PartitionReader(SimpleNamespace(topic="t"), 0, None)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(write)
        await reader._fetch(SimpleNamespace(request=request), reading)
        nursery.cancel_scope.cancel()
    assert max(after - before for before, after in pairwise([0, *turns, 1000])) <= 100
