"""An undo is read back, and never takes what a snapshot could not read for something new."""

import pytest

from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.internal_topics import OFFSETS_TOPIC
from brokerdemo.kafka.client.undo import Journal, Snapshot
from brokerdemo.kafka.errors import ErrorCode
from tests.brokerdemo.cluster.external.fake_kafka import FakeKafka
from tests.brokerdemo.kafka.client.kafka_with_groups import KafkaWithGroups


@pytest.fixture
async def kafka(nursery, monkeypatch):
    return KafkaWithGroups(nursery, monkeypatch)


async def restore(kafka, before):
    steps = []
    await before.changes_until(await Snapshot.read(kafka.admin)).undo(kafka.admin, steps.append)
    await before.remove_new_groups(kafka.admin, steps.append)
    return steps


HIDDEN_OFFSETS = {OFFSETS_TOPIC: ErrorCode.TOPIC_AUTHORIZATION_FAILED}


@pytest.mark.parametrize(
    ("command", "listing_error", "topic_errors", "reason"),
    [
        ("kill 2", 0, {}, "broker 2 does not respond"),
        ("stop 2", 0, {}, "__consumer_offsets/0 is offline"),
        ("pause 2", 0, {}, "__consumer_offsets/0 is offline"),
        ("stop 2", 0, HIDDEN_OFFSETS, "broker 2 is down"),
        ("nothing 2", ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, {}, "still loading"),
        ("nothing 2", ErrorCode.CLUSTER_AUTHORIZATION_FAILED, {}, "may not"),
    ],
)
async def test_a_group_that_could_not_be_listed_is_not_new(
    kafka, autojump_clock, command, listing_error, topic_errors, reason
):
    kafka.listing_error, kafka.topic_errors = listing_error, topic_errors
    await kafka.execute(command)
    before = await Snapshot.read(kafka.admin)
    kafka.listing_error = 0
    kafka._unfence(2)
    (remark,) = await restore(kafka, before)
    assert kafka.group_ids == {"billing"}
    assert "billing" in remark
    assert reason in remark


async def test_a_group_that_moves_during_the_listing_is_found(kafka, autojump_clock):
    kafka.moves_coordinator = True
    assert (await Snapshot.read(kafka.admin)).groups == {"billing"}


@pytest.mark.parametrize("topic_errors", [{}, HIDDEN_OFFSETS])
async def test_new_groups_are_deleted_as_far_as_permitted(kafka, autojump_clock, topic_errors):
    kafka.topic_errors = topic_errors
    await kafka.stop(3)
    before = await Snapshot.read(kafka.admin)
    kafka.group_ids |= {"forbidden", "new"}
    assert await restore(kafka, before) == [
        "left the group forbidden: GROUP_AUTHORIZATION_FAILED",
        "deleted the group new",
    ]


@pytest.mark.parametrize("topic_errors", [{}, {"orders": ErrorCode.LEADER_NOT_AVAILABLE}])
async def test_a_topic_that_could_not_be_read_stays_with_its_settings(kafka, autojump_clock, topic_errors):
    kafka.hidden_topics, kafka.topic_errors = {"orders"}, topic_errors
    before = await Snapshot.read(kafka.admin)
    kafka.hidden_topics, kafka.topic_errors = set(), {}
    (remark,) = await restore(kafka, before)
    assert remark.startswith("did not check the settings of topic:orders")


async def test_a_removed_secret_is_reported(kafka, autojump_clock):
    kafka.settings["cluster"] = {"a.password": "secret"}
    before = await Snapshot.read(kafka.admin)
    kafka.settings["cluster"] = {}
    assert await restore(kafka, before) == ["did not restore a.password of cluster: the cluster hid its earlier value"]


async def test_an_undo_without_effect_names_everything_that_differs(kafka, autojump_clock):
    async def ignore(*_):
        pass

    before = await Snapshot.read(kafka.admin)
    kafka.add_topic("new", [1])
    kafka.settings |= {"topic:orders": {"retention.ms": "2"}, "cluster": {"a.password": "secret"}}
    kafka.admin.change_settings = kafka.admin.delete_topic = ignore
    with pytest.raises(ClusterError) as raised:
        await restore(kafka, before)
    assert raised.value.what.split("; ") == [
        "the topic new is not deleted: the cluster still lists it",
        "cluster: a.password is a hidden value instead of unset",
        "topic:orders: retention.ms is 2 instead of 1",
    ]


async def test_the_read_back_waits_for_a_slow_cluster(kafka, autojump_clock, monkeypatch):
    monkeypatch.setattr(f"{FakeKafka.__module__}.PROPAGATION_S", 8)
    await Journal(settings={"topic:orders": {"retention.ms": "5"}}).undo(kafka.admin)
    assert kafka.settings["topic:orders"] == {"retention.ms": "5"}


async def test_a_change_that_was_not_noted_is_reported_and_left(kafka, autojump_clock):
    journal = Journal()
    journal.note_settings("topic:orders", ["min.insync.replicas"], {"retention.ms": "7"})
    await journal.undo(kafka.admin)
    assert journal.remarks == [
        "left a change of topic:orders that the run has not noted: retention.ms is 1 instead of 7"
    ]


async def test_a_topic_that_the_supervisor_no_longer_has_needs_no_undo(kafka, autojump_clock):
    async def missing(scope):
        raise ClusterError(Code.NOT_FOUND, "no topic orders")

    kafka.admin.own_settings = missing
    await Journal(settings={"topic:orders": {"retention.ms": "5"}}).undo(kafka.admin)
