"""Requests of groups and offsets get the responses of Apache Kafka 4, those in group_requests.txt."""

import pytest

from coordination.testing import apache
from tests.peers import group_requests
from tests.peers.group_requests import Responses

DIFFERENCES = {
    "ConsumerGroupHeartbeat: no topics": "member_epoch=first+0",
    "DescribeGroups: rebalancing": "member_assignment=b''), (member_id=id2",
    "JoinGroup: dead follower, static": "COORDINATOR_NOT_AVAILABLE",
    "OffsetCommit: unknown member, unknown topic": "'nothing' partitions=[(partition_index=0 error_code=UNKNOWN_MEMBER",
    "OffsetCommit: wrong broker, unknown topic": "NOT_COORDINATOR",
    "TxnOffsetCommit: wrong broker, unknown topic": "NOT_COORDINATOR",
    "FindCoordinator: no keys": "key=''",
    "OffsetFetch: no groups": "group_id=''",
    "OffsetFetch: pending, after OffsetDelete": "UNSTABLE_OFFSET_COMMIT",
}
"""The cases that differ with `--like-kafka`, and a part of our response. The reference gives the reasons."""


def assert_as_recorded(responses: Responses) -> None:
    recorded = group_requests.recorded()
    for case, by_version in responses.items():
        for version, text in by_version.items():
            if case in DIFFERENCES:
                assert text != recorded[case][version], f"{case} no longer differs"
                assert DIFFERENCES[case] in text, f"{case}, version {version}"
            else:
                assert text == recorded[case][version], f"{case}, version {version}"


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
