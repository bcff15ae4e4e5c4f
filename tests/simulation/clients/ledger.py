"""What the clients were told. Each observation is checked against the earlier ones as it is entered."""

import math
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass

from tests.simulation.checks.replication_invariants import ReplicationInvariants
from tests.simulation.cluster import Cluster
from tests.simulation.system.kernel import kernel

from .client import Leader


@dataclass(eq=False)
class Commit:
    """An offset commit that was sent. Until it is acknowledged, it may take effect at any time."""

    offset: int
    sent_s: float
    acknowledged_s: float = math.inf


class Ledger:
    """The observations of all clients.

    Attributes:
        is_writing: False once the producers are to send no new records.
        records: The value that a producer or a consumer has seen at each offset.
        sent: The values that the idempotent producers have sent to each partition, in order.
        consumed: The offsets of the records that consumers have received.
        outcomes: Whether each transaction was committed, if its producer was told.
        scratch_acknowledged_s: When each value in the recreated topic was acknowledged.
        commits: The offset commits of each group and partition.
        positions: The highest offset that a member knows to be committed, for each group and partition.
    """

    def __init__(self, cluster: Cluster, replication: ReplicationInvariants) -> None:
        self.is_writing = True
        self.records: dict[Leader, dict[int, bytes]] = defaultdict(dict)
        self.sent: dict[Leader, list[bytes]] = defaultdict(list)
        self.consumed: dict[Leader, set[int]] = defaultdict(set)
        self.outcomes: dict[bytes, bool] = {}
        self.scratch_acknowledged_s: dict[bytes, float] = {}
        self.commits: dict[tuple[str, Leader], list[Commit]] = defaultdict(lambda: [Commit(-1, 0.0, 0.0)])
        self.positions: dict[tuple[str, Leader], int] = defaultdict(int)
        self._cluster = cluster
        self._replication = replication

    def fail(self, reason: str) -> None:
        """Fail the history, unless it has had a loss that is allowed, after which clients may see anything."""
        if not self._cluster.has_lost_records:
            kernel.fail(reason)

    def saw(self, client: str, where: Leader, offset: int, value: bytes) -> None:
        """Enter a record that was acknowledged with acks=all, or received by a consumer."""
        name = f"{where.topic}/{where.partition}"
        if offset >= self._replication.committed[self._cluster.stored.key_of(*where)].end:
            self.fail(f"{client} saw offset {offset} of {name}, which is not committed")
        if (earlier := self.records[where].setdefault(offset, value)) != value:
            self.fail(f"{client} saw {value} at offset {offset} of {name}, where {earlier} had been seen")

    def begin_commit(self, group: str, where: Leader, offset: int) -> Callable[[], None]:
        """Enter a commit that is about to be sent. Return the function to call when it is acknowledged."""
        commit = Commit(offset, kernel.now)
        self.commits[group, where].append(commit)

        def acknowledge() -> None:
            commit.acknowledged_s = kernel.now
            self.positions[group, where] = max(self.positions[group, where], offset)

        return acknowledge

    def fetched_offset(self, group: str, where: Leader, offset: int, asked_s: float) -> None:
        """Check that a fetched offset is from a commit that no other had superseded when the fetch was sent."""
        self.positions[group, where] = max(self.positions[group, where], offset)
        commits = self.commits[group, where]
        latest = max((each for each in commits if each.acknowledged_s <= asked_s), key=lambda each: each.sent_s)
        if not any(each.offset == offset and each.acknowledged_s >= latest.sent_s for each in commits):
            name = f"{where.topic}/{where.partition}"
            self.fail(f"group {group} has the offset {offset} for {name}, although it has committed {latest.offset}")
