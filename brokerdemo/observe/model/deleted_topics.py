"""Remembers the topics that were deleted recently."""

from typing import Final, NamedTuple

DELETIONS_MAX: Final = 1_000


class _Deletion(NamedTuple):
    t_ns: int
    last_leader_epoch: int


class DeletedTopics(dict[str, _Deletion]):
    """The latest deletion of each recently deleted topic. It keeps late events from bringing a topic back.

    Example: broker 1 begins to lead orders/0 just before the controller deletes the topic, or before broker 1 has
    learned of that, and its event arrives last. A new topic of that name would start at a higher leader epoch.
    """

    def add(self, topic: str, t_ns: int, last_leader_epoch: int) -> None:
        """Record a deletion, and forget the oldest one if there are too many."""
        # `pop` makes the topic the newest entry. The earlier epoch can be the higher one: `last_leader_epoch` is
        # `UNKNOWN_EPOCH` if a read of the znodes has removed the topic's partitions before this deletion is reported.
        if (earlier := self.pop(topic, None)) is not None:
            last_leader_epoch = max(last_leader_epoch, earlier.last_leader_epoch)
        self[topic] = _Deletion(t_ns, last_leader_epoch)
        if len(self) > DELETIONS_MAX:
            del self[next(iter(self))]

    def was_deleted_after(self, topic: str, t_ns: int) -> bool:
        return topic in self and t_ns <= self[topic].t_ns

    def had_epoch(self, topic: str, leader_epoch: int) -> bool:
        """Return True if a leader epoch belongs to a deleted topic, and so not to a new one of the same name."""
        return topic in self and leader_epoch <= self[topic].last_leader_epoch
