"""A confluent-kafka consumer for tests that may close it during a rebalance."""

import time
from typing import Any

from confluent_kafka import Consumer

from .client_process import PATIENCE_S


class GroupMember(Consumer):
    """A consumer that leaves its group before it closes.

    If a subscribed consumer is closed while a rebalance callback is queued, librdkafka shuts its group handler down
    without waiting for the callback. A call that the callback makes at that moment is dropped without a reply, and
    blocks forever while it holds the GIL. confluent-kafka always installs a callback that makes such calls.
    """

    def __init__(self, settings: dict[str, Any]) -> None:
        super().__init__(settings)
        self._is_classic = settings.get("group.protocol", "classic") == "classic"

    def close(self) -> None:
        """Unsubscribe, run the remaining callbacks, and close. Records that arrive meanwhile are discarded."""
        self.unsubscribe()
        deadline_s = time.monotonic() + PATIENCE_S
        # A classic member finishes its rebalance before it leaves, and then forgets its id.
        while self.poll(0.01) is not None or self.assignment() or (self._is_classic and self.memberid()):
            assert time.monotonic() < deadline_s, "the consumer has not left its group"
        super().close()
