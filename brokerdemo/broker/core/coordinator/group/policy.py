"""What the cluster's settings allow a group: its protocols, its assignors, and a change of protocol while it is in use.

Kafka counterparts: GroupCoordinatorConfig, ConsumerGroupMigrationPolicy.
"""

from dataclasses import dataclass

from brokerdemo.broker.core.coordinator.group.assignors import ASSIGNORS
from brokerdemo.kafka.api.group_membership import ConsumerGroupHeartbeatRequest
from brokerdemo.kafka.errors import ErrorCode, KafkaError


@dataclass(frozen=True, slots=True)
class GroupPolicy:
    """The rules for all groups of a cluster. A group without members can always change its protocol."""

    has_consumer_protocol: bool = True
    assignors: tuple[str, ...] = tuple(ASSIGNORS)
    """The assignors that a member may request. The first is the default."""
    may_upgrade: bool = True
    """Whether a classic group with members is converted for a member that uses the consumer protocol."""
    may_downgrade: bool = True
    """Whether a group is converted back when only classic members remain."""

    @property
    def allows_mixed_groups(self) -> bool:
        """True if a classic member may join a group that uses the consumer protocol."""
        return self.may_upgrade or self.may_downgrade

    def check(self, request: ConsumerGroupHeartbeatRequest) -> None:
        """Raise `KafkaError` if a heartbeat needs a protocol or an assignor that is not offered."""
        if not self.has_consumer_protocol:
            message = "the consumer protocol is not in group.coordinator.rebalance.protocols"
            raise KafkaError(ErrorCode.UNSUPPORTED_VERSION, message)
        if request.server_assignor is not None and request.server_assignor not in self.assignors:
            raise KafkaError(
                ErrorCode.UNSUPPORTED_ASSIGNOR,
                f"there is no assignor {request.server_assignor}; this coordinator has {', '.join(self.assignors)}",
            )
