"""Tests for deriving an external cluster's events from Metadata responses, including stale ones."""

import re
from typing import Any

import pytest

from bench.kafka_peer import SASL_CLIENT
from brokerdemo.cluster.external.commands import ExternalOptions
from brokerdemo.cluster.external.metadata import StateFromMetadata
from brokerdemo.common.errors import ClusterError
from brokerdemo.kafka.api.metadata import (
    MetadataResponse,
    MetadataResponseBroker,
    MetadataResponsePartition,
    MetadataResponseTopic,
)
from brokerdemo.observe.event_line import sentence
from brokerdemo.observe.model.cluster_model import ClusterModel


def answer(brokers: list[int], leader: int, epoch: int, isr: list[int], topic: str = "t") -> MetadataResponse:
    partition = MetadataResponsePartition(
        partition_index=0, leader_id=leader, leader_epoch=epoch, replica_nodes=[1, 2, 3], isr_nodes=isr
    )
    return MetadataResponse(
        brokers=[MetadataResponseBroker(node_id=broker, host="h", port=9000 + broker) for broker in brokers],
        topics=[MetadataResponseTopic(name=topic, partitions=[partition])],
    )


def test_the_death_of_a_leader() -> None:
    seen = StateFromMetadata()
    seen.followed = {"t", "u"}

    def take(*args: Any, **kwargs: Any) -> list[tuple[str, int | None]]:
        return [(event["event"], event.get("broker")) for event in seen.apply(answer(*args, **kwargs), 0)]

    first = take([1, 2, 3], 1, 4, [1, 2, 3])
    followers = [("follower_started", 2), ("follower_started", 3), ("isr_changed", None)]
    created = [("assignment_written", None), ("leader_started", 1), *followers]
    assert first == [*(("broker_registered", broker) for broker in (1, 2, 3)), *created]
    assert take([1, 2, 3], 1, 4, [1, 2, 3]) == []

    seen.away.add(1)
    changed = take([1, 2, 3], 2, 5, [2, 3])
    assert changed == [("broker_lost", 1), ("assignment_written", None), ("leader_started", 2), ("isr_changed", None)]
    assert take([1, 2, 3], 1, 4, [1, 2, 3]) == [], "a broker that has not heard of it yet"
    assert (seen.state.partitions["t", 0].leader, seen.state.partitions["t", 0].leader_epoch) == (2, 5)
    assert seen.live == {2, 3}

    seen.away.discard(1)
    assert take([1, 2, 3], 2, 5, [2, 3]) == [("broker_registered", 1)]
    assert take([1, 2, 3], -1, 6, [2])[1:] == [("partition_offline", None)]
    assert take([1, 2, 3], 1, 0, [1], topic="u") == [("topic_deleted", None), *created]


def following(*topics):
    seen = StateFromMetadata()
    seen.followed = set(topics)
    return seen, ClusterModel(seen.apply(answer([1, 2, 3], 1, 0, [1, 2, 3]), 1))


@pytest.mark.parametrize(("topics", "is_writable"), [(["t"], False), ([], True)])
def test_an_offline_partition_with_an_empty_isr_is_an_outage_only_in_a_topic_of_the_run(topics, is_writable):
    seen, model = following(*topics)
    for event in seen.apply(answer([2, 3], -1, 1, []), 2):
        model.apply(event)
    assert model.outages.is_writable == is_writable


def test_the_election_of_a_controller_is_no_later_than_the_removal_of_its_predecessor():
    seen, _model = following("t")
    seen.controller_is(1, 1, 1)
    seen.away.add(1)
    seen.apply(answer([2, 3], 2, 1, [2, 3]), 8)
    assert seen.controller_is(2, 2, 31)["t_ns"] == 8
    assert seen.controller_is(3, 3, 50)["t_ns"] == 50


def test_events_name_no_znode():
    seen, _model = following("t")
    events = [seen.controller_is(101, 1, 1), *seen.apply(answer([2, 3, 4], 2, 1, [2, 3]), 2)]
    assert [sentence(event) for event in events[:4]] == [
        "node 101 is the controller",
        "broker 1 is no longer listed in the metadata",
        "broker 4 is listed in the metadata",
        "new metadata for t/0",
    ]


def test_a_jaas_login_is_converted_for_librdkafka(tmp_path):
    (tmp_path / "client.properties").write_text(SASL_CLIENT)
    settings = ExternalOptions(bootstrap="h:1", client_config=str(tmp_path / "client.properties")).client_settings
    assert (settings["sasl.username"], settings["sasl.password"]) == ("tester", "for-tests")
    assert "sasl.jaas.config" not in settings


def test_a_killed_broker_is_back_once_it_is_listed_again():
    seen, _model = following("t")
    seen.away.add(1)
    seen.apply(answer([2, 3], 2, 1, [2, 3]), 2)
    seen.apply(answer([1, 2, 3], 2, 1, [2, 3]), 3)
    assert (seen.live, seen.away) == ({1, 2, 3}, set())


@pytest.mark.parametrize(
    ("options", "says"),
    [
        ({"bootstrap": "localhost"}, "'localhost' is not HOST:PORT"),
        ({"bootstrap": "h:1", "kill": "docker kill kafka"}, "has no {broker}"),
    ],
)
def test_invalid_options_are_rejected(options: dict[str, str], says: str) -> None:
    with pytest.raises(ClusterError, match=re.escape(says)):
        ExternalOptions(**options)
