"""Interprets a DescribeQuorum response: which KRaft controllers follow their leader, and which nodes are alive."""

from collections.abc import Mapping
from dataclasses import dataclass

from brokerdemo.kafka.api.metadata import DescribedQuorumPartition

CAUGHT_UP_WITHIN_MS = 2_000
"""The default of controller.quorum.fetch.timeout.ms."""


@dataclass(frozen=True, slots=True)
class Quorum:
    """The metadata quorum, as its leader has described it for a request that was sent at `read_s`."""

    read_s: float
    voters: frozenset[int]
    caught_up: frozenset[int]
    fetched_s: Mapping[int, float]
    """When each controller and broker last fetched, at the earliest. Empty before Kafka 3.3, which reports no times."""

    @classmethod
    def of(cls, described: DescribedQuorumPartition, read_s: float) -> Quorum:
        voters = {voter.replica_id: voter for voter in described.current_voters}
        nodes = [*described.observers, *described.current_voters]
        now_ms = max((node.last_fetch_timestamp for node in nodes), default=-1)  # the leader's own is its clock
        if now_ms < 0:
            caught_up = {n for n, voter in voters.items() if voter.log_end_offset >= described.high_watermark}
            return cls(read_s, frozenset(voters), frozenset(caught_up), {})
        caught_up = {n for n, voter in voters.items() if now_ms - voter.last_caught_up_timestamp <= CAUGHT_UP_WITHIN_MS}
        nodes.sort(key=lambda node: node.last_fetch_timestamp)  # a node with a new disk is listed twice
        fetched_s = {node.replica_id: read_s - (now_ms - node.last_fetch_timestamp) / 1000 for node in nodes}
        return cls(read_s, frozenset(voters), frozenset(caught_up), fetched_s)
