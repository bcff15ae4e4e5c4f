"""Tests for the supervisor's view of the cluster: user topics and rejected settings."""

from typing import Any

from brokerdemo.broker.znodes import TopicRequest
from brokerdemo.cluster.cluster_state import ClusterState
from brokerdemo.cluster.rejected_settings import RejectedSettings
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.observe.model.entities import Partition
from tests.work import calls_in


def test_topics_of_users_may_begin_with_underscores() -> None:
    names = ["orders", "__mine", "__consumer_offsets", "__transaction_state", "__prober"]
    offline = Partition(replicas=(1,), leader=-1, leader_epoch=0, isr=(1,))
    state = ClusterState(topics=names, partitions={(name, 0): offline for name in names})
    assert [topic["name"] for topic in state.topics_json()] == names[:2]
    assert [topic["name"] for topic in state.topics_json(internal=True)] == names[2:]


def test_a_topic_that_awaits_its_placement_has_the_requested_number_of_partitions() -> None:
    led = Partition(replicas=(1,), leader=1, leader_epoch=0, isr=(1,))
    state = ClusterState(partitions={TopicPartition("old", 0): led}, unplaced={"new": TopicRequest(6, 3)})
    assert state.partition_counts() == {"old": 1, "new": 6}


# --- rejected settings


def rejected(broker: int, znode: str, key: str = "", **more: Any) -> dict[str, Any]:
    place = {"broker": broker, "znode": znode, "key": key}
    return {"event": "config_rejected", **place, "value": "x", "reason": "r", **more}


def where(settings: RejectedSettings, unreadable: set[str] | None = None) -> list[tuple[int, str, str]]:
    return [(rejected["broker"], rejected["znode"], rejected["key"]) for rejected in settings.now(unreadable)]


def test_the_work_for_rejected_settings_is_proportional_to_their_number() -> None:
    def reject(count: int) -> None:
        settings = RejectedSettings()
        for number in range(count):
            settings.listen(rejected(1, "/config/cluster", f"unknown.{number}", mzxid=8))
        assert len(settings.now(None)) == count

    assert calls_in(reject, 800) <= 8 * calls_in(reject, 100)


def test_every_rejected_key_of_the_latest_version_is_listed() -> None:
    settings = RejectedSettings()
    settings.listen(rejected(1, "/config/cluster", "old", mzxid=7))
    settings.listen(rejected(1, "/config/cluster", "a", mzxid=8))
    settings.listen(rejected(1, "/config/cluster", "b", mzxid=8))
    assert where(settings) == [(1, "/config/cluster", "a"), (1, "/config/cluster", "b")]
    settings.listen({"event": "config_applied", "broker": 1, "znode": "/config/cluster", "mzxid": 8})
    assert len(where(settings)) == 2, "the other settings of that version"
    settings.listen({"event": "config_applied", "broker": 1, "znode": "/config/cluster", "mzxid": 9})
    assert where(settings) == []


def test_a_restart_clears_the_rejections_of_that_broker() -> None:
    settings = RejectedSettings()
    for broker in (1, 2):
        settings.listen(rejected(broker, "/config/cluster", "a", mzxid=8))
    settings.listen({"event": "process_started", "broker": 1})
    settings.listen({"event": "process_started", "process": "coordination"})
    assert where(settings) == [(2, "/config/cluster", "a")]


def test_a_corrupt_znode_is_listed_while_it_is_corrupt() -> None:
    settings = RejectedSettings()
    settings.listen(rejected(1, "/topics/bad"))
    settings.listen(rejected(1, "/admin/reassign_partitions"))
    assert where(settings, {"/topics/bad"}) == [(1, "/topics/bad", "")]
    assert where(settings, None) == [(1, "/topics/bad", "")]  # the znodes cannot be read, so keep the last state
    assert where(settings, set()) == []


def test_corrupt_master_epoch_is_listed_until_the_next_election() -> None:
    settings = RejectedSettings()
    settings.listen(rejected(2, "/master_epoch"))
    assert where(settings, set()) == [(2, "/master_epoch", "")]
    settings.listen({"event": "controller_elected", "broker": 2, "controller_epoch": 4})
    assert where(settings, set()) == []
