"""A broker that cannot read a log stops, so that another replica can lead."""

import errno
from unittest.mock import Mock

from brokerdemo.broker import znodes
from brokerdemo.broker.storage.log_file import LogSlice
from brokerdemo.broker.storage.partition_log import PartitionLog
from brokerdemo.broker.znodes import ReplicaAssignment, Topic
from brokerdemo.common.errors import Code
from brokerdemo.common.internal_topics import TRANSACTIONS_TOPIC
from brokerdemo.kafka.record_batch import Record, build
from tests.brokerdemo.broker.conftest import Cluster


async def test_a_leader_whose_log_cannot_be_opened_is_replaced(cluster: Cluster, tmp_path, capsys) -> None:
    (tmp_path / "1").mkdir()
    (tmp_path / "1" / "t-0").write_text("not a directory")
    broken = cluster.start(1, data_dir=str(tmp_path / "1"))
    await broken.events.first(event="broker_registered")
    await cluster.up(2)
    await cluster.zk.create(znodes.topic_path("t"), Topic("id", {0: ReplicaAssignment((1, 2))}).encode())
    await cluster.events.first(event="leader_started", topic="t", broker=2)
    await broken.ended.wait()
    assert broken.code == Code.ENVIRONMENT
    assert "t-0" in capsys.readouterr().err


async def test_a_coordinator_whose_disk_fails_to_read_stops(cluster: Cluster, monkeypatch) -> None:
    open_log = PartitionLog.open

    def open_with_a_record(*arguments):
        log = open_log(*arguments)
        log.append_as_coordinator(memoryview(build([Record(b"value", b"key")])), 0)
        return log

    monkeypatch.setattr(PartitionLog, "open", open_with_a_record)
    monkeypatch.setattr(LogSlice, "read_bytes", Mock(side_effect=OSError(errno.EIO, "Input/output error")))
    await cluster.up(1)
    await cluster.topic(TRANSACTIONS_TOPIC, (1,))
    assert "Input/output error" in (await cluster.events.first(event="disk_failed"))["reason"]
