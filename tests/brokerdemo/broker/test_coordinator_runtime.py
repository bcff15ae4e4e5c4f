"""A coordinator's log: what it may delete, and when its state may be used."""

from pathlib import Path

import trio
from trio.testing import wait_all_tasks_blocked

from brokerdemo.internal_topics import OFFSETS_TOPIC
from tests.brokerdemo.broker.test_group_coordinator_service import SEGMENT_BYTES, Broker


async def test_compaction_deletes_nothing_before_the_copies_are_synced(tmp_path: Path, nursery: trio.Nursery) -> None:
    broker = Broker(tmp_path, nursery)
    broker.reads(1, 0)
    shard, log = await broker.shard(), broker.replicas.replicas[OFFSETS_TOPIC, 0].log
    broker.commit(shard, 5, "idle")
    earlier_flush = log.begin_flush()
    while log.size_bytes < 3 * SEGMENT_BYTES:
        broker.commit(shard, 1)
    await wait_all_tasks_blocked()
    log.finish_flush(earlier_flush)
    assert log.log_start_offset == 0
    nursery.start_soon(broker.replicas.run)
    with trio.fail_after(20):
        while log.has_deferred_deletion:
            await wait_all_tasks_blocked(0.01)
    assert 0 < log.log_start_offset < log.flushed_offset == log.log_end_offset
