"""The leader's state for each learner, and the choice of how to synchronise it: DIFF, TRUNC or SNAP.

ZooKeeper counterparts: LearnerHandler with its syncFollower, and the committedLog of ZKDatabase.
"""

from collections import deque
from collections.abc import Iterable, Iterator
from enum import Enum, auto
from itertools import islice
from typing import NamedTuple

from coordination.zab import packets
from coordination.zab.peer_output import Outgoing, Txn


class Phase(Enum):
    """The Zab phase of a leader, or of its connection to one learner."""

    DISCOVERY = auto()
    SYNCHRONISATION = auto()
    BROADCAST = auto()


class StateSummary(NamedTuple):
    """How recent a member's history is. Summaries are compared field by field, and the larger one is more recent."""

    current_epoch: int
    last_zxid: int


class LearnerHandler:
    """The leader's state for one connected learner."""

    def __init__(self, connection: int, out: Outgoing, now_ms: int) -> None:
        self.connection = connection
        self._out = out
        self.phase = Phase.DISCOVERY
        self.server_id = 0
        self.observes = False
        self.heard_ms = now_ms
        self.summary: StateSummary | None = None
        """The learner's currentEpoch and last zxid, from its ACKEPOCH; None until then."""
        self.receives = False
        """True once the learner receives every new proposal and commit."""
        self.held: list[bytes] | None = None
        """Packets that are held back while a snapshot is being sent; None at other times."""
        self.confirmed_zxid = 0
        """The zxid up to which the learner has confirmed the txns. A follower confirms with acks.

        An observer sends no acks. It confirms by echoing the zxid of a PING, which was queued behind the earlier txns.
        """
        self.unanswered_pings: deque[int] = deque()
        """The round of each PING that the learner has not answered yet. It answers them in order."""
        self.answered_ping_round = 0
        self._awaited_zxid = 0
        self._awaited_since_ms = now_ms

    def __repr__(self) -> str:
        return f"<learner {self.server_id} {self.phase.name.lower()}>"

    def measure_lag_ms(self, last_zxid: int, now_ms: int) -> int:
        """Return how long the leader has waited for the learner to confirm a sampled proposal.

        Once that proposal is confirmed, the latest one, `last_zxid`, becomes the sample.

        ZooKeeper counterpart: LearnerHandler.SyncLimitCheck.
        """
        if self.confirmed_zxid >= self._awaited_zxid:
            self._awaited_zxid, self._awaited_since_ms = last_zxid, now_ms
        return now_ms - self._awaited_since_ms

    def send(self, encoded: bytes) -> None:
        if self.held is None:
            self._out.send.append((self.connection, encoded))
        else:
            self.held.append(encoded)

    def release(self) -> None:
        """Send the packets that were held back during the snapshot transfer."""
        held, self.held = self.held or [], None
        self.send(b"".join(held))


TXNS_MAX = 10_000
"""Default size of the committed log. ZooKeeper's 500 (`commitLogCount`) last only 50 ms in a busy ensemble."""
BYTES_MAX = 16 << 20
"""The limit of the committed log's size. A DIFF must stay well below the leader's `BACKLOG_BYTES_MAX`."""


class CommittedLog:
    """An in-memory window of the most recent committed txns, used to send a DIFF to a learner that lags slightly."""

    def __init__(self, last_zxid: int = 0, *, txns_max: int = TXNS_MAX) -> None:
        self._txns: deque[Txn] = deque()
        self._bytes = 0
        self._txns_max = txns_max
        self.last_zxid = last_zxid
        """The zxid of the latest committed txn, even if that txn is not in the window."""

    def __len__(self) -> int:
        return len(self._txns)

    @property
    def first_zxid(self) -> int:
        return self._txns[0].zxid if self._txns else self.last_zxid

    def extend(self, txns: Iterable[Txn]) -> None:
        """Append committed txns in zxid order, and evict the oldest txns beyond the size limits."""
        kept, last_zxid = self._txns, self.last_zxid
        for txn in txns:
            zxid, payload = txn
            assert zxid > last_zxid, f"0x{zxid:x} was committed after 0x{last_zxid:x}"
            last_zxid = zxid
            kept.append(txn)
            self._bytes += len(payload)
        self.last_zxid = last_zxid
        while len(kept) > self._txns_max or self._bytes > BYTES_MAX:
            self._bytes -= len(kept.popleft().payload)

    def add(self, zxid: int, payload: bytes) -> None:
        """Append a txn that is replayed at startup.

        A repeated zxid is skipped: ZooKeeper may log an error txn with the zxid of its predecessor.
        """
        if zxid > self.last_zxid:
            self.extend([Txn(zxid, payload)])

    def truncate(self, after_zxid: int) -> None:
        """Remove all txns after `after_zxid`."""
        while self._txns and self._txns[-1].zxid > after_zxid:
            self._bytes -= len(self._txns.pop().payload)
        self.last_zxid = min(self.last_zxid, after_zxid)

    def restart(self, last_zxid: int) -> None:
        """Clear the window, because a snapshot at `last_zxid` has replaced the log."""
        self._txns.clear()
        self._bytes = 0
        self.last_zxid = last_zxid

    def after(self, zxid: int) -> Iterator[Txn]:
        """Return all txns in the window after `zxid`."""
        count = 0
        for txn in reversed(self._txns):
            if txn.zxid <= zxid:
                break
            count += 1
        return islice(self._txns, len(self._txns) - count, None)

    def last_at_or_before(self, zxid: int) -> int | None:
        """Return the highest zxid in the window that is at most `zxid`, or None if there is none."""
        return next((txn.zxid for txn in reversed(self._txns) if txn.zxid <= zxid), None)


COUNTER_MASK = 0xFFFFFFFF
"""The low half of a zxid, which counts the txns of an epoch. The high half is the epoch."""


class SyncPlan(NamedTuple):
    """How the leader synchronises a learner.

    The leader sends a packet with this `type` (DIFF, TRUNC or SNAP) and `zxid`, followed by the committed `txns`.
    """

    type: int
    zxid: int
    txns: Iterable[Txn]


def plan_sync(learner_zxid: int, log: CommittedLog, last_zxid: int) -> SyncPlan:
    """Choose DIFF, TRUNC or SNAP for a learner whose log ends at `learner_zxid`. `last_zxid` is the leader's.

    A zxid with counter 0 marks the start of an epoch, not a txn, so it never needs a TRUNC.
    """
    newest, is_txn = log.last_zxid, learner_zxid & COUNTER_MASK != 0
    if learner_zxid == last_zxid:
        return SyncPlan(packets.DIFF, last_zxid, ())
    if learner_zxid > newest and is_txn:
        return SyncPlan(packets.TRUNC, newest, ())
    if log.first_zxid <= learner_zxid <= newest and (not is_txn or log.last_at_or_before(learner_zxid) == learner_zxid):
        return SyncPlan(packets.DIFF, newest, log.after(learner_zxid))
    # The learner is too far behind, or has a txn from a previous leader that is not in this leader's history.
    return SyncPlan(packets.SNAP, last_zxid, ())
