"""A group member that uses the consumer protocol (KIP-848), in which heartbeats carry the assignments.

Kafka counterpart: ConsumerMembershipManager.
"""

import uuid
from typing import override

from brokerdemo.kafka.api.group_membership import (
    CONSUMER_GROUP_HEARTBEAT,
    JOIN,
    LEAVE,
    ConsumerGroupHeartbeatRequest,
    TopicPartitions,
)
from brokerdemo.kafka.client.connection import Connection
from brokerdemo.kafka.client.group_member import GroupMember
from brokerdemo.kafka.errors import ErrorCode, KafkaError


class IncrementalMember(GroupMember):
    """Keeps reading the partitions that a rebalance leaves with it. Its `_generation` is the member epoch."""

    _owned: list[TopicPartitions]
    """The assignment that the next heartbeat confirms."""

    @override
    async def _enter_generation(self, coordinator: Connection) -> None:
        if CONSUMER_GROUP_HEARTBEAT.key not in coordinator.versions:
            raise KafkaError(ErrorCode.UNSUPPORTED_VERSION, "the brokers do not offer the consumer protocol")
        self._member_id = self._member_id or str(uuid.uuid4())
        self._generation, self._owned, self._last_positions = JOIN, [], {}
        await self._send_heartbeat(coordinator)

    @override
    async def _send_heartbeat(self, coordinator: Connection) -> float:
        # A request with all fields gets the assignment again, so a lost response needs no special care.
        request = ConsumerGroupHeartbeatRequest(
            group_id=self._group,
            member_id=self._member_id,
            member_epoch=self._generation,
            rebalance_timeout_ms=round(self._timings.rebalance_s * 1000),
            subscribed_topic_names=[self._topic],
            topic_partitions=self._owned,
        )
        response = await coordinator.request(CONSUMER_GROUP_HEARTBEAT, request, timeout_s=self._timings.session_s)
        self._check(response.error_code)
        self._generation = response.member_epoch
        assignment = response.assignment.topic_partitions if response.assignment else self._owned
        assigned = _numbers(assignment)
        if self.consumer is not None and assigned == self.partitions == _numbers(self._owned):
            return response.heartbeat_interval_ms / 1000
        if self.consumer is not None and not set(_numbers(self._owned)) <= set(assigned):
            # The next owner starts at the committed offsets, as soon as a heartbeat has confirmed the revocation.
            self._read(self.consumer.topic_id, [number for number in self.partitions if number in assigned])
            await self._commit(coordinator)
        await self._take_over(coordinator, assigned)
        self._owned = assignment
        return 0

    @override
    async def _send_leave(self, coordinator: Connection) -> int:
        request = ConsumerGroupHeartbeatRequest(group_id=self._group, member_id=self._member_id, member_epoch=LEAVE)
        return (await coordinator.request(CONSUMER_GROUP_HEARTBEAT, request)).error_code


def _numbers(assignment: list[TopicPartitions]) -> list[int]:
    return sorted(number for topic in assignment for number in topic.partitions)
