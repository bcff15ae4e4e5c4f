"""The actions that the Zab core asks its caller to perform: sends, disk writes and deliveries.

`EnsembleMember` executes a `PeerOutput` in field order, and reports each completed write by its index. Actions that
depend on a write are queued here until that report, so the caller cannot run them too early.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

from coordination.zab.leader_election import Notification
from coordination.zab.membership import Configuration
from coordination.zab.packets import AuthInfo, ForwardedRequest


class Txn(NamedTuple):
    """An entry of the transaction log."""

    zxid: int
    payload: bytes


# --- writes


class AppendTxns(NamedTuple):
    """Append these txns to the transaction log."""

    txns: list[Txn]


class SaveAcceptedEpoch(NamedTuple):
    epoch: int


class SaveCurrentEpoch(NamedTuple):
    epoch: int


class TruncateLog(NamedTuple):
    """Remove the txns after `zxid` from the log, and reload the tree."""

    zxid: int


class InstallSnapshot(NamedTuple):
    """Store this snapshot, delete the log and all other snapshots, and load the tree from the snapshot."""

    zxid: int
    content: bytes


type Write = AppendTxns | SaveAcceptedEpoch | SaveCurrentEpoch | TruncateLog | InstallSnapshot


# --- deliveries


class Leading(NamedTuple):
    """This member is now the leader. Its first txn will have the zxid `(epoch << 32) + 1`."""

    epoch: int


class Following(NamedTuple):
    """This member has synchronised with the leader and now serves clients, as a follower or an observer."""

    leader: int
    epoch: int


class Looking(NamedTuple):
    """This member has stopped leading or following, and no longer serves clients.

    `tail` holds the txns that were logged but not delivered as committed. They now count as part of this member's
    history, unless the next leader truncates them.
    """

    tail: list[Txn]
    reason: str


class ConfigurationChanged(NamedTuple):
    """A new configuration has been committed and is now active."""

    configuration: Configuration


class HungUp(NamedTuple):
    """This member closed a quorum connection for the given reason.

    `violation` is True if the peer broke the protocol. Otherwise the peer was too slow, has reconnected, or has an
    incompatible history or epoch, all of which can happen in normal operation.
    """

    reason: str
    violation: bool


class Synchronised(NamedTuple):
    """Committed txns received during synchronisation. The preceding snapshot may already contain some of them."""

    txns: list[Txn]


class Committed(NamedTuple):
    txns: list[Txn]


class Revalidated(NamedTuple):
    """The leader's reply to a learner's request to revalidate a session."""

    session_id: int
    valid: bool


class Synced(NamedTuple):
    """The oldest `sync` of this member's clients has completed: all txns committed before it have been delivered."""


type Delivery = (
    Leading | Following | Looking | ConfigurationChanged | HungUp | Synchronised | Committed | Revalidated | Synced
)


# --- messages from learners to their leader


class RequestReceived(NamedTuple):
    """The learner on `connection` forwarded a client request: a write, a `sync` or a session creation."""

    connection: int
    request: ForwardedRequest
    authinfo: AuthInfo | None


class RevalidateReceived(NamedTuple):
    """The learner on `connection` asks whether the session of a reconnecting client is still valid."""

    connection: int
    session_id: int
    timeout_ms: int


class SessionsHeard(NamedTuple):
    """A learner's sessions that were active since its previous report, as (session id, timeout in ms) pairs."""

    connection: int
    sessions: list[tuple[int, int]]


type LearnerRequest = RequestReceived | RevalidateReceived | SessionsHeard


class PeerOutput(NamedTuple):
    """A batch of actions for the caller to execute, in field order."""

    notify: list[tuple[int, Notification]]
    """(server id, notification) pairs to send. A notification replaces an unsent one for the same member."""
    connect: int | None
    """The id of the leader to connect to. Report the result with `leader_connected` or `leader_unreachable`."""
    send: list[tuple[int, bytes]]
    """(connection, bytes) pairs to send over the quorum port."""
    write: list[Write]
    write_index: int
    """The index of the last write. Pass it to `Outgoing.persisted` once all writes up to it are on disk."""
    deliver: list[Delivery]
    snapshots: list[int]
    """Connections that need a snapshot of the current tree. Call `snapshot_sent` after each transfer."""
    close: list[int]
    """Quorum connections to close. Data that their sockets have not accepted yet is discarded."""


class RejectedError(Exception):
    """The peer follows the protocol, but its epoch or history is incompatible with this member's."""


@dataclass(slots=True)
class _Waiter:
    """A callback that runs once the write with this index is on disk."""

    write_index: int
    callback: Callable[[], None]


class Outgoing:
    """Accumulates the next `PeerOutput`, and queues callbacks that must wait for disk writes."""

    def __init__(
        self, *, accepted_epoch: int = 0, current_epoch: int = 0, last_zxid: int = 0, snapshot_zxid: int = 0
    ) -> None:
        self.accepted_epoch = accepted_epoch
        self.current_epoch = current_epoch
        self.last_zxid = last_zxid
        """The last zxid in the log. Like the two epochs, it includes writes that have not reached the disk yet."""
        self.snapshot_zxid = snapshot_zxid
        """The zxid of the snapshot found at startup or received from a leader. The log cannot be truncated below it."""
        self.notify: list[tuple[int, Notification]] = []
        self.connect: int | None = None
        self.send: list[tuple[int, bytes]] = []
        self.deliver: list[Delivery] = []
        self.snapshots: list[int] = []
        self.close: list[int] = []
        self.requests: list[LearnerRequest] = []
        """Messages from learners, in arrival order. They are taken separately, before the txns that they produce."""
        self._writes: list[Write] = []
        self._write_index = 0
        self._persisted_index = 0
        self._waiting: deque[_Waiter] = deque()

    def send_notification(self, member: int, notification: Notification) -> None:
        self.notify.append((member, notification))

    def write(self, write: Write) -> None:
        if type(write) is AppendTxns:
            self.last_zxid = write.txns[-1].zxid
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

    def once_persisted(self, callback: Callable[[], None]) -> None:
        """Call `callback` once all writes issued so far are on disk, or immediately if none is pending."""
        if self._persisted_index == self._write_index:
            callback()
        else:
            self._waiting.append(_Waiter(self._write_index, callback))

    def persisted(self, index: int) -> None:
        """Record that all writes up to `index` are on disk, and run the callbacks that were waiting for them.

        For txns, the callback is `Leader._acked_by_myself` on a leader and `Learner._ack` on a learner.
        """
        assert index >= self._persisted_index, "writes are reported in their order"
        self._persisted_index = index
        while self._waiting and self._waiting[0].write_index <= index:
            self._waiting.popleft().callback()

    def forget_waiting(self) -> None:
        """Discard the callbacks that wait for disk writes. Called when this member stops leading or following."""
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
