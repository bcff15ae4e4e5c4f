"""Requests of groups and offsets get the responses of Apache Kafka 4, those in group_requests.txt."""

import pytest

from coordination.testing import apache
from tests.peers import group_requests
from tests.peers.group_requests import assert_as_recorded


@pytest.mark.peers
@pytest.mark.timeout(600)
def test_apache_kafka_gives_the_recorded_responses() -> None:
    if reason := apache.why_unavailable():
        pytest.skip(reason)
    with group_requests.apache_kafka() as cluster:
        assert group_requests.responses_of(cluster) == group_requests.recorded()


@pytest.mark.long
def test_like_kafka_gives_the_recorded_responses_also_with_a_dead_follower() -> None:
    with group_requests.like_kafka() as cluster:
        responses = group_requests.responses_of(cluster)
    assert responses.keys() == group_requests.recorded().keys()
    assert_as_recorded(responses)
