"""The controller in a cluster of real brokers: its election, fencing, and handling of failures and requests."""

from typing import Any

import pytest

import coordination
from brokerdemo.broker import znodes
from brokerdemo.broker.controller import controller_loop
from brokerdemo.broker.membership import controlled_shutdown
from brokerdemo.broker.znodes import Config, MasterEpoch, ReassignRequest, ReplicaAssignment, Topic, TopicRequest


async def test_one_controller_and_its_successor(cluster: Any) -> None:
    """Each controller epoch has one controller, and a controller that stops hands over its leaderships first."""
    await cluster.up(1, 2, 3)
    first = await cluster.events.first(event="controller_elected")
    await cluster.topic("t", (1, 2, 3), (2, 3, 1), (3, 1, 2))
    since = len(cluster.events.heard)
    gone = first["broker"]
    await cluster.brokers[gone].stopped()
    second = await cluster.events.first(since, event="controller_elected")
    assert (second["controller_epoch"], second["broker"] != gone) == (2, True)
    for partition in range(3):
        event, epoch = ("leader_started", 1) if partition + 1 == gone else ("isr_applied", 0)
        led = await cluster.events.first(since, event=event, partition=partition)
        state = await cluster.state("t", partition)
        assert (led["broker"], led["leader_epoch"]) == (state.leader, state.leader_epoch)
        assert (state.leader_epoch, state.controller_epoch) == (epoch, 1), "written by the controller that stopped"
        assert gone not in state.isr
    plans = cluster.events.all(since, event="assignment_planned")[:2]  # the smaller ISRs, and then the new leader
    assert [(plan["moves"], plan["lower_bound"], len(plan["partitions"])) for plan in plans] == [(0, 0, 2), (0, 0, 1)]
    assert (await cluster.events.first(since, event="assignment_written"))["zxid"] > 0
    elected = cluster.events.all(event="controller_elected")
    assert len({e["controller_epoch"] for e in elected}) == len(elected)


async def test_a_stale_controllers_multi_is_rejected(cluster: Any) -> None:
    """After /master_epoch changes, the controller's next multi is rejected. It resigns and runs again."""
    await cluster.up(1, 2)
    await cluster.topic("t", (1, 2))
    before = await cluster.events.first(event="controller_elected")
    _, stat = await cluster.zk.get(znodes.MASTER_EPOCH)
    since = len(cluster.events.heard)
    await cluster.zk.set(znodes.MASTER_EPOCH, MasterEpoch(7).encode(), stat.version)
    # Give the controller something to write, so that it hits the fence.
    await cluster.zk.create(znodes.topic_path("u"), Topic("u", {0: ReplicaAssignment((2, 1))}).encode())
    resigned = await cluster.events.first(since, event="controller_resigned")
    assert resigned["broker"] == before["broker"]
    assert "another controller" in resigned["reason"]
    again = await cluster.events.first(since, event="controller_elected")
    assert again["controller_epoch"] == 8
    await cluster.events.first(since, event="leader_started", topic="u")
    assert (await cluster.state("u", 0)).controller_epoch == 8


async def test_a_controller_whose_master_is_gone_resigns(cluster: Any) -> None:
    await cluster.up(1, 2)
    await cluster.events.first(event="controller_elected")
    since = len(cluster.events.heard)
    await cluster.zk.delete(znodes.MASTER)
    await cluster.events.first(since, event="controller_resigned")
    assert (await cluster.events.first(since, event="controller_elected"))["controller_epoch"] == 2


async def test_a_partition_is_offline_until_an_isr_member_returns(cluster: Any) -> None:
    await cluster.up(1, 2, 3)
    await cluster.zk.set(znodes.CONFIG_CLUSTER, Config({"leader.imbalance.check.interval.seconds": "0"}).encode())
    await cluster.topic("t", (1, 2))
    await cluster.brokers[1].stopped()
    before = await cluster.becomes("t", 0, lambda s: s.leader == 2)
    since = len(cluster.events.heard)
    await cluster.brokers[2].stopped()
    offline = await cluster.events.first(since, event="partition_offline")
    assert (offline["topic"], offline["partition"], offline["isr"]) == ("t", 0, [2])
    state = await cluster.state("t", 0)
    assert (state.leader, state.isr) == (-1, (2,)), "the last ISR is kept"
    await cluster.up(1)
    await cluster.up(2)
    state = await cluster.becomes("t", 0, lambda s: s.leader == 1)
    assert set(state.isr) == {1, 2}

    # Use the controller's writes: a broker may see only the last of several states in quick succession.
    def leaders() -> list[int]:
        written = [c for e in cluster.events.all(event="assignment_written") for c in e["changes"]]
        return [leader for _, _, leader, leader_epoch in written if leader_epoch > before.leader_epoch]

    await cluster.events.until(lambda: len(leaders()) == 4, "four writes")
    # Both return with empty directories, so the controller asks for their log ends in a second write.
    assert leaders() == [-1, -1, 2, 1], "1 is not in the last ISR and must not lead first"


async def test_a_topic_is_placed_deleted_and_recreated(cluster: Any) -> None:
    await cluster.up(1, 2, 3)
    await cluster.zk.create(znodes.topic_path("t"), Topic("one", {}, TopicRequest(3, 2)).encode())
    for partition in range(3):
        await cluster.events.first(event="leader_started", topic="t", partition=partition, leader_epoch=0)
    since = len(cluster.events.heard)
    await cluster.zk.create(znodes.delete_topic_path("t"))
    await cluster.events.first(since, event="topic_deleted")
    assert await cluster.zk.exists(znodes.topic_path("t")) is None
    assert await cluster.zk.children(znodes.DELETE_TOPICS) == []
    await cluster.zk.create(znodes.topic_path("t"), Topic("two", {0: ReplicaAssignment((2,))}).encode())
    again = await cluster.events.first(since, event="leader_started", topic="t")
    assert (again["broker"], again["leader_epoch"]) == (2, 1)


async def test_an_atomically_recreated_topic_is_a_new_topic(cluster: Any) -> None:
    """The new znode has the same name and version as the old one, so only its zxid reveals the change."""
    await cluster.up(1, 2)
    await cluster.topic("t", (1, 2))
    for path in (znodes.state_path("t", 0), znodes.partition_path("t", 0), znodes.partitions_path("t")):
        await cluster.zk.delete(path)
    since = len(cluster.events.heard)
    path = znodes.topic_path("t")
    again = Topic("another", {0: ReplicaAssignment((2, 1))})
    await cluster.zk.multi([coordination.Delete(path), coordination.Create(path, again.encode())])
    led = await cluster.events.first(since, event="leader_started", topic="t")
    assert (led["broker"], led["leader_epoch"]) == (2, 0)


async def test_a_requested_move(cluster: Any) -> None:
    await cluster.up(1, 2, 3)
    await cluster.topic("t", (1, 2))
    since = len(cluster.events.heard)
    await cluster.zk.create(znodes.REASSIGN_PARTITIONS, ReassignRequest({("t", 0): (3, 2)}).encode())
    led = await cluster.events.first(since, event="leader_started", broker=3)
    await cluster.becomes("t", 0, lambda s: set(s.isr) == {2, 3})
    assert cluster.events.all(since, event="assignment_planned")[0]["moves"] == 1
    assert led["leader_epoch"] > 0


async def test_an_unreadable_topic_does_not_affect_others(cluster: Any) -> None:
    await cluster.up(1, 2)
    await cluster.topic("good", (1, 2))
    since = len(cluster.events.heard)
    await cluster.zk.create(znodes.topic_path("bad"), b"not json")
    rejected = await cluster.events.first(since, event="config_rejected", znode=znodes.topic_path("bad"))
    assert "not JSON" in rejected["reason"]
    await cluster.topic("other", (2, 1))
    await cluster.zk.set(znodes.topic_path("bad"), Topic("mended", {0: ReplicaAssignment((1, 2))}).encode())
    await cluster.events.first(since, event="leader_started", topic="bad")


async def test_a_restart_of_the_coordination_server_moves_nothing(own_cluster: Any, own: Any) -> None:
    """Sessions, registrations and leaders are unchanged after the coordination server is killed and restarted."""
    cluster = own_cluster
    await cluster.up(1, 2, 3, session_timeout_ms=10_000)  # the restart blocks the brokers' event loop
    await cluster.topic("t", (1, 2, 3), (2, 3, 1))
    await cluster.events.first(event="controller_elected")
    workers = {b: (await cluster.zk.exists(znodes.worker_path(b))).czxid for b in (1, 2, 3)}
    states = [await cluster.state("t", p) for p in (0, 1)]
    since = len(cluster.events.heard)
    own.kill()
    own.restart()
    await cluster.zk.wait_for(coordination.ConnectionState.CONNECTED)
    assert {b: (await cluster.zk.exists(znodes.worker_path(b))).czxid for b in (1, 2, 3)} == workers
    # The cluster still works after the restart: a new topic gets a leader.
    await cluster.topic("after", (3, 1))
    assert [await cluster.state("t", p) for p in (0, 1)] == states
    moved = {"controller_elected", "controller_resigned", "broker_lost", "broker_registered"}
    assert [e for e in cluster.events.heard[since:] if e["event"] in moved] == []
    assert cluster.events.all(since, event="leader_started", topic="t") == []


async def test_a_blocked_deletion_does_not_block_elections(cluster: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """A foreign znode under a partition makes the topic's deletion fail until it is removed. Elections continue."""
    monkeypatch.setattr(controller_loop, "PAUSE_MAX_S", 0.2)
    monkeypatch.setattr(controlled_shutdown, "HAND_OVER_S", 0.2)  # a topic that is being deleted is never handed over
    await cluster.up(1, 2, 3)
    await cluster.topic("t", (1, 2), (2, 1))
    await cluster.topic("u", (1, 2, 3))
    foreign = znodes.partition_path("t", 0) + "/foreign"
    await cluster.zk.create(foreign)
    await cluster.zk.create(znodes.delete_topic_path("t"))
    await cluster.brokers[1].stopped()
    await cluster.becomes("u", 0, lambda s: s.leader == 2)
    assert await cluster.zk.exists(znodes.topic_path("t")) is not None
    await cluster.zk.delete(foreign)
    await cluster.events.first(event="topic_deleted", topic="t")
