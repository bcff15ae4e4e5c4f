"""What a member of an ensemble wants done: things to send, to write, to deliver; and what waits for the disk.

`EnsembleMember` carries a `PeerOutput` out in the order of its fields, and reports each write by its index. What may
happen only when something is on disk waits here for that report, so nobody can break the order of persistence.
"""

from collections import deque
from collections.abc import Callable
from typing import NamedTuple

from coordination.zab.leader_election import Notification
from coordination.zab.membership import Configuration
from coordination.zab.packets import AuthInfo, ForwardedRequest

Txn = tuple[int, bytes]
"""zxid and payload of a log entry."""


# --- writes


class AppendTxns(NamedTuple):
    """Write these after the log's end."""

    txns: list[Txn]


class SaveAcceptedEpoch(NamedTuple):
    epoch: int


class SaveCurrentEpoch(NamedTuple):
    epoch: int


class TruncateLog(NamedTuple):
    """Cut the log after this txn, and load the tree again up to there."""

    zxid: int


class InstallSnapshot(NamedTuple):
    """Keep this snapshot, remove the log and every older snapshot, and load the tree from it."""

    zxid: int
    content: bytes


Write = AppendTxns | SaveAcceptedEpoch | SaveCurrentEpoch | TruncateLog | InstallSnapshot


# --- deliveries


class Leading(NamedTuple):
    """This member leads: its next txn has the zxid after `epoch` << 32."""

    epoch: int


class Following(NamedTuple):
    """This member has the leader's history and serves clients, as a follower or as an observer."""

    leader: int
    epoch: int


class Looking(NamedTuple):
    """The role is over: no client is served. `tail`: txns that are in the log and were not delivered as committed.
    They are history from here on, unless the next leader has them cut off.
    """

    tail: list[Txn]
    reason: str


class ConfigurationChanged(NamedTuple):
    """This configuration is in force now."""

    configuration: Configuration


class HungUp(NamedTuple):
    """This member ended a connection of the quorum port, and why. `violation`: the other side does not keep to the
    protocol; otherwise its history or its epoch does not allow it to take part like this, which is no fault.
    """

    reason: str
    violation: bool


class Synchronised(NamedTuple):
    """Committed txns that came with the leader's history. Some may be in the snapshot before them already."""

    txns: list[Txn]


class Committed(NamedTuple):
    txns: list[Txn]


class Revalidated(NamedTuple):
    """The leader's answer to a learner."""

    session_id: int
    valid: bool


class Synced(NamedTuple):
    """The oldest `sync` that this learner forwarded is done: what was committed before it has been delivered."""


Delivery = (
    Leading | Following | Looking | ConfigurationChanged | HungUp | Synchronised | Committed | Revalidated | Synced
)


# --- what learners ask their leader


class RequestReceived(NamedTuple):
    """A client of the learner on `connection` wants a write, or a session."""

    connection: int
    request: ForwardedRequest
    authinfo: AuthInfo | None


class RevalidateReceived(NamedTuple):
    """A client has come to the learner on `connection` with this session: does it live?"""

    connection: int
    session_id: int
    timeout_ms: int


class SessionsHeard(NamedTuple):
    """A learner's clients that were heard since its last report: (session id, timeout in ms)."""

    connection: int
    sessions: list[tuple[int, int]]


LearnerRequest = RequestReceived | RevalidateReceived | SessionsHeard


class PeerOutput(NamedTuple):
    """What must be done now, in this order."""

    notify: list[tuple[int, Notification]]
    """To the election port of each member; a newer one takes the place of one that was not sent."""
    connect: int | None
    """The leader whose quorum port to connect to; `leader_connected` or `leader_unreachable` answers."""
    send: list[tuple[int, bytes]]
    """To connections of the quorum port."""
    write: list[Write]
    write_index: int
    """Of the newest write: `persisted` is told it when everything up to there is on disk."""
    deliver: list[Delivery]
    snapshots: list[int]
    """Connections that get a snapshot of the tree as it is now or later; then `snapshot_sent` is told."""
    close: list[int]
    """Connections of the quorum port, once what was sent before is out."""


class RejectedError(Exception):
    """The other side keeps to the protocol, and this member may not go on with it."""


class Outgoing:
    """Collects a `PeerOutput`, and keeps what waits for the disk."""

    def __init__(
        self, *, accepted_epoch: int = 0, current_epoch: int = 0, last_zxid: int = 0, snapshot_zxid: int = 0
    ) -> None:
        self.accepted_epoch = accepted_epoch
        self.current_epoch = current_epoch
        self.last_zxid = last_zxid
        """These three are on disk once the writes under way are done; `last_zxid` is that of the log."""
        self.snapshot_zxid = snapshot_zxid
        """The log cannot be cut before it: that of the newest snapshot at the start, or of one from a leader."""
        self.notify: list[tuple[int, Notification]] = []
        self.connect: int | None = None
        self.send: list[tuple[int, bytes]] = []
        self.deliver: list[Delivery] = []
        self.snapshots: list[int] = []
        self.close: list[int] = []
        self.requests: list[LearnerRequest] = []
        """What learners have asked this leader, in order. It is taken on its own, before the txns that come of it."""
        self._writes: list[Write] = []
        self._write_index = 0
        self._persisted_index = 0
        self._waiting: deque[tuple[int, Callable[[], None]]] = deque()

    def send_notification(self, member: int, notification: Notification) -> None:
        self.notify.append((member, notification))

    def write(self, write: Write) -> None:
        if type(write) is AppendTxns:
            self.last_zxid = write.txns[-1][0]
        elif type(write) is SaveAcceptedEpoch:
            self.accepted_epoch = write.epoch
        elif type(write) is SaveCurrentEpoch:
            self.current_epoch = write.epoch
        elif type(write) is TruncateLog or type(write) is InstallSnapshot:
            self.last_zxid = write.zxid
            if type(write) is InstallSnapshot:
                self.snapshot_zxid = write.zxid
        self._writes.append(write)
        self._write_index += 1

    def once_persisted(self, act: Callable[[], None]) -> None:
        """Do this when everything that was written so far is on disk; at once, if it is."""
        if self._persisted_index == self._write_index:
            act()
        else:
            self._waiting.append((self._write_index, act))

    def persisted(self, index: int) -> None:
        """Everything up to the write with this index is on disk: do what has waited for it.

        For txns that is `Leader._acked_by_myself` on a leader and `Learner._ack` on a learner.
        """
        assert index >= self._persisted_index, "writes are reported in their order"
        self._persisted_index = index
        while self._waiting and self._waiting[0][0] <= index:
            _, act = self._waiting.popleft()
            act()

    def forget_waiting(self) -> None:
        """The role is over: what it wanted to do once something is on disk is not done any more."""
        self._waiting.clear()

    @property
    def is_ready(self) -> bool:
        return bool(
            self.send
            or self.deliver
            or self._writes
            or self.notify
            or self.close
            or self.snapshots
            or self.connect is not None
        )

    def take(self) -> PeerOutput:
        output = PeerOutput(
            self.notify,
            self.connect,
            self.send,
            self._writes,
            self._write_index,
            self.deliver,
            self.snapshots,
            self.close,
        )
        self.notify, self.connect, self.send, self._writes = [], None, [], []
        self.deliver, self.snapshots, self.close = [], [], []
        return output

    def take_requests(self) -> list[LearnerRequest]:
        requests, self.requests = self.requests, []
        return requests
