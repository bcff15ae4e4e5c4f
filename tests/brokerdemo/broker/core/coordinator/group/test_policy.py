"""The cluster's settings choose the protocols and assignors of groups, and whether a group may migrate."""

import pytest

from brokerdemo.broker.core.coordinator.group.classic_group import ClassicGroup
from brokerdemo.broker.settings.definitions import SETTINGS
from brokerdemo.broker.settings.group_timing import group_policy
from brokerdemo.broker.settings.model import CLUSTER, Settings
from brokerdemo.kafka.errors import ErrorCode
from tests.brokerdemo.broker.core.coordinator.group.classic_consumers import ClassicConsumer

from .consumer_members import Consumer, Coordinator

MIGRATION = "group.consumer.migration.policy"


def coordinator_with(name: str, text: str) -> Coordinator:
    values, rejected = SETTINGS.check(CLUSTER, {name: text})
    assert rejected == []
    coordinator = Coordinator(orders=4)
    coordinator.cluster.policy = group_policy(Settings(cluster=values))
    return coordinator


@pytest.mark.parametrize(
    ("protocols", "error"), [("classic", ErrorCode.UNSUPPORTED_VERSION), ("classic, consumer,streams", ErrorCode.NONE)]
)
def test_the_consumer_protocol_can_be_disabled(protocols: str, error: ErrorCode) -> None:
    coordinator = coordinator_with("group.coordinator.rebalance.protocols", protocols)
    assert Consumer(coordinator, "new", "orders").beat() is error


@pytest.mark.parametrize("assignors", ["range,uniform", "org.apache.kafka.coordinator.group.assignor.RangeAssignor"])
def test_the_first_assignor_is_the_default(assignors: str) -> None:
    coordinator = coordinator_with("group.consumer.assignors", assignors)
    Consumer(coordinator, "new", "orders").beat()
    assert coordinator.group.describe().assignor_name == "range"


def test_an_assignor_that_is_not_listed_is_rejected() -> None:
    coordinator = coordinator_with("group.consumer.assignors", "range")
    assert Consumer(coordinator, "new", "orders", assignor="uniform").beat() is ErrorCode.UNSUPPORTED_ASSIGNOR


@pytest.mark.parametrize(
    ("policy", "error"),
    [
        ("UPGRADE", ErrorCode.NONE),
        ("downgrade", ErrorCode.GROUP_ID_NOT_FOUND),
        ("disabled", ErrorCode.GROUP_ID_NOT_FOUND),
    ],
)
def test_a_classic_group_is_upgraded_only_if_the_policy_allows(policy: str, error: ErrorCode) -> None:
    coordinator = coordinator_with(MIGRATION, policy)
    classic = ClassicConsumer(coordinator, "old")
    classic.join()
    classic.sync([classic.member_id])
    assert Consumer(coordinator, "new", "orders").beat() is error


@pytest.mark.parametrize(("policy", "is_downgraded"), [("downgrade", True), ("upgrade", False)])
def test_a_group_is_downgraded_only_if_the_policy_allows(policy: str, is_downgraded: bool) -> None:
    coordinator = coordinator_with(MIGRATION, policy)
    new, classic = Consumer(coordinator, "new", "orders"), ClassicConsumer(coordinator, "old")
    new.beat()
    classic.join()
    new.leave()
    assert isinstance(classic.group, ClassicGroup) is is_downgraded
    classic.join()
    classic.sync([classic.member_id])
    assert classic.numbers == [0, 1, 2, 3]


def test_without_migration_a_classic_member_cannot_join_a_consumer_group() -> None:
    coordinator = coordinator_with(MIGRATION, "disabled")
    assert Consumer(coordinator, "new", "orders").beat() is ErrorCode.NONE
    joined = ClassicConsumer(coordinator, "old").join()
    assert joined is not None
    assert joined.error_code == ErrorCode.INCONSISTENT_GROUP_PROTOCOL
