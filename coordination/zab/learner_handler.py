"""Learner handler: what a leader knows of one learner, and what it sends so that both have one history.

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
    """How far a leader is, or its conversation with one learner."""

    DISCOVERY = auto()
    SYNCHRONISATION = auto()
    BROADCAST = auto()


class LearnerHandler:
    """One learner, from its connection on."""

    def __init__(self, connection: int, out: Outgoing, now_ms: int) -> None:
        self.connection = connection
        self._out = out
        self.phase = Phase.DISCOVERY
        self.server_id = 0
        self.observes = False
        self.heard_ms = now_ms
        self.summary: tuple[int, int] | None = None
        """currentEpoch and last zxid, once it has accepted the new epoch."""
        self.receives = False
        """It gets every new proposal and commit."""
        self.held: list[bytes] | None = None
        """What waits until a snapshot has been sent."""

    def __repr__(self) -> str:
        return f"<learner {self.server_id} {self.phase.name.lower()}>"

    def send(self, encoded: bytes) -> None:
        if self.held is None:
            self._out.send.append((self.connection, encoded))
        else:
            self.held.append(encoded)

    def release(self) -> None:
        """The snapshot has been sent: send what waited for that."""
        held, self.held = self.held or [], None
        self.send(b"".join(held))


TXNS_MAX = 10_000
"""ZooKeeper keeps 500 (`commitLogCount`), which is a twentieth of a second of a busy ensemble."""
BYTES_MAX = 16 << 20


class CommittedLog:
    """The newest committed txns, without a gap, in memory: a learner that is a little behind gets them as a DIFF."""

    def __init__(self, last_zxid: int = 0, *, txns_max: int = TXNS_MAX) -> None:
        self._txns: deque[tuple[int, bytes]] = deque()
        self._bytes = 0
        self._txns_max = txns_max
        self.last_zxid = last_zxid
        """Of the newest txn, also where it is not kept (any more)."""

    def __len__(self) -> int:
        return len(self._txns)

    @property
    def first_zxid(self) -> int:
        return self._txns[0][0] if self._txns else self.last_zxid

    def extend(self, txns: Iterable[tuple[int, bytes]]) -> None:
        """Further committed txns: (zxid, payload), in order."""
        kept, last_zxid = self._txns, self.last_zxid
        for zxid, payload in txns:
            assert zxid > last_zxid, f"0x{zxid:x} was committed after 0x{last_zxid:x}"
            last_zxid = zxid
            kept.append((zxid, payload))
            self._bytes += len(payload)
        self.last_zxid = last_zxid
        while len(kept) > self._txns_max or self._bytes > BYTES_MAX:
            self._bytes -= len(kept.popleft()[1])

    def add(self, zxid: int, payload: bytes) -> None:
        """A txn of the log that is read at start. ZooKeeper may have logged an error txn with the zxid before it."""
        if zxid > self.last_zxid:
            self.extend([(zxid, payload)])

    def truncate(self, after_zxid: int) -> None:
        """Forget the txns after `after_zxid`."""
        while self._txns and self._txns[-1][0] > after_zxid:
            self._bytes -= len(self._txns.pop()[1])
        self.last_zxid = min(self.last_zxid, after_zxid)

    def restart(self, last_zxid: int) -> None:
        """A snapshot took the place of everything."""
        self._txns.clear()
        self._bytes = 0
        self.last_zxid = last_zxid

    def after(self, zxid: int) -> Iterator[tuple[int, bytes]]:
        """(zxid, payload) of each txn after `zxid`."""
        count = 0
        for found, _ in reversed(self._txns):
            if found <= zxid:
                break
            count += 1
        return islice(self._txns, len(self._txns) - count, None)

    def last_at_or_before(self, zxid: int) -> int | None:
        """The zxid of the newest txn that is not after `zxid`; None: it is older than what is kept."""
        return next((found for found, _ in reversed(self._txns) if found <= zxid), None)


COUNTER = 0xFFFFFFFF


class SyncPlan(NamedTuple):
    """What a leader sends to a learner first.

    `type` is DIFF, TRUNC or SNAP; `zxid` stands in that packet; `txns` follow it, all committed.
    """

    type: int
    zxid: int
    txns: Iterable[Txn]


def plan_sync(learner_zxid: int, log: CommittedLog, last_zxid: int) -> SyncPlan:
    """For a learner whose log ends with `learner_zxid`; `last_zxid`: that of the leader.

    A zxid with counter 0 stands for no txn, but for a leader that began and did nothing: there is nothing to cut.
    """
    newest, is_txn = log.last_zxid, learner_zxid & COUNTER != 0
    if learner_zxid == last_zxid:
        return SyncPlan(packets.DIFF, last_zxid, ())
    if learner_zxid > newest and is_txn:
        return SyncPlan(packets.TRUNC, newest, ())
    if log.first_zxid <= learner_zxid <= newest and (not is_txn or log.last_at_or_before(learner_zxid) == learner_zxid):
        return SyncPlan(packets.DIFF, newest, log.after(learner_zxid))
    # Too far behind, or it has a txn of a former leader that this history does not have.
    return SyncPlan(packets.SNAP, last_zxid, ())
