"""Fast leader election: members exchange votes in notifications until a quorum agrees on one.

The election only makes it likely that a suitable leader is chosen. Discovery and synchronisation guarantee that each
epoch has one leader, and that this leader has every committed txn.

ZooKeeper counterparts: FastLeaderElection, and the messages of QuorumCnxManager.
"""

from collections.abc import Callable, Iterable
from enum import IntEnum
from struct import Struct
from typing import NamedTuple

from coordination.errors import RemoteProtocolError
from coordination.zab.membership import Configuration, Membership

PROTOCOL_VERSION = -65536
PROTOCOL_VERSION_ADDRESSES = -65535  # several addresses, separated by "|"
ADDRESS_BYTES_MAX = 2048
NOTIFICATION_BYTES_MAX = 524_288
NOTIFICATION_VERSION = 2

_OPENING = Struct(">qqi")
_NOTIFICATION = Struct(">iqqqqii")
_LENGTH = Struct(">i")


class ServerState(IntEnum):
    """The role of a member. ZooKeeper counterpart: QuorumPeer.ServerState."""

    LOOKING = 0
    FOLLOWING = 1
    LEADING = 2
    OBSERVING = 3


class Opening(NamedTuple):
    """The first message on an election connection: the sender's id and the address of its election port."""

    server_id: int
    address: str

    def encode(self) -> bytes:
        text = self.address.encode()
        return _OPENING.pack(PROTOCOL_VERSION, self.server_id, len(text)) + text


def decode_opening(data: bytes) -> tuple[Opening, int] | None:
    """Decode the first message of an election connection.

    Returns the message and its size in bytes, or None if `data` is incomplete. Raises `RemoteProtocolError` if the
    message is malformed.
    """
    if len(data) < _OPENING.size:
        return None
    version, server_id, length = _OPENING.unpack_from(data)
    if version not in (PROTOCOL_VERSION, PROTOCOL_VERSION_ADDRESSES):
        raise RemoteProtocolError(f"a member opened an election connection in the unknown version {version}")
    if not 0 < length <= ADDRESS_BYTES_MAX:
        raise RemoteProtocolError(f"a member opened an election connection with an address of {length} bytes")
    end = _OPENING.size + length
    if len(data) < end:
        return None
    try:
        text = data[_OPENING.size : end].decode()
    except UnicodeDecodeError:
        raise RemoteProtocolError("the address of an election port is not UTF-8") from None
    return Opening(server_id, text.partition("|")[0]), end


class Notification(NamedTuple):
    """A member's vote and its state. `round` is the election round (electionEpoch or logicalclock in ZooKeeper)."""

    state: ServerState
    leader: int
    zxid: int
    round: int
    peer_epoch: int
    config: str = ""
    """The text of the sender's configuration."""

    def encode(self) -> bytes:
        text = self.config.encode()
        fields = self.state, self.leader, self.zxid, self.round, self.peer_epoch
        body = _NOTIFICATION.pack(*fields, NOTIFICATION_VERSION, len(text)) + text
        return _LENGTH.pack(len(body)) + body


def decode_notification(body: bytes) -> Notification:
    """Decode a notification whose length prefix has been removed."""
    if len(body) < _NOTIFICATION.size:
        raise RemoteProtocolError(f"a notification of {len(body)} bytes; releases before 3.5 are not supported")
    state, leader, zxid, round_, epoch, _, length = _NOTIFICATION.unpack_from(body)
    text = body[_NOTIFICATION.size :]
    if length != len(text):
        raise RemoteProtocolError(f"a notification declares {length} bytes of configuration but has {len(text)}")
    try:
        return Notification(ServerState(state), leader, zxid, round_, epoch, text.decode())
    except ValueError as error:  # an unknown state, or invalid UTF-8
        raise RemoteProtocolError(f"a notification cannot be read: {error}") from None


class NotificationReader:
    """Splits the byte stream of an election connection into notifications. Starts after the `Opening` message."""

    def __init__(self) -> None:
        self._buffer = b""

    def receive_data(self, data: bytes) -> list[Notification]:
        """Buffer `data` and return all complete notifications. Raises `RemoteProtocolError` on malformed input."""
        data = self._buffer + data
        notifications: list[Notification] = []
        pos = 0
        while len(data) - pos >= _LENGTH.size:
            (length,) = _LENGTH.unpack_from(data, pos)
            if not 0 < length <= NOTIFICATION_BYTES_MAX:
                raise RemoteProtocolError(f"a notification of {length} bytes; the limit is {NOTIFICATION_BYTES_MAX}")
            end = pos + _LENGTH.size + length
            if end > len(data):
                break
            notifications.append(decode_notification(data[pos + _LENGTH.size : end]))
            pos = end
        self._buffer = data[pos:]
        return notifications


FINALIZE_WAIT_MS = 200
"""How long to wait for a better vote after a quorum agrees (finalizeWait in ZooKeeper)."""
RESEND_MS, RESEND_MS_MAX = 200, 1000
"""The backoff of resends, which also reconnect to voters and poll for a result. ZooKeeper backs off to a minute."""
NO_VOTE = -(1 << 63)
"""The value that a non-voting member puts in every field of its vote."""
EMPTY_ZXID = -1
"""The zxid in the vote of a member that abstains, because its database is unexpectedly empty."""


class Vote(NamedTuple):
    """A vote for a leader. Votes are compared field by field, and the larger one wins."""

    peer_epoch: int
    zxid: int
    leader: int


def _vote_of(notification: Notification) -> Vote:
    return Vote(notification.peer_epoch, notification.zxid, notification.leader)


class _ReceivedVote(NamedTuple):
    """The latest vote received from another member, with that member's election round and state."""

    vote: Vote
    round: int
    state: ServerState

    def supports(self, vote: Vote) -> bool:
        """Return True if this member agrees with `vote`. Once it follows or leads, the zxid no longer matters."""
        if self.state is ServerState.LOOKING:
            return self.vote == vote
        return self.vote.leader == vote.leader and self.vote.peer_epoch == vote.peer_epoch


class LeaderElection:
    """One member's side of leader election. The same object is reused for successive elections."""

    def __init__(
        self,
        my_id: int,
        notify: Callable[[int, Notification], None],
        is_connected: Callable[[int], bool] = lambda member: True,
    ) -> None:
        """Create an idle election; call `start` to begin voting.

        `notify` sends a notification to a member. `is_connected` reports whether a member's election port is reachable.
        """
        self._my_id = my_id
        self._notify = notify
        self._is_connected = is_connected
        self.round = 0
        self.vote = Vote(NO_VOTE, NO_VOTE, NO_VOTE)
        """This member's current vote; after an election, the winning vote."""
        self.decided: Vote | None = None
        self._first_vote = self.vote
        self._membership = Membership(Configuration({}))
        self._votes: dict[int, _ReceivedVote] = {}
        self._out_of_election: dict[int, _ReceivedVote] = {}
        """Votes of members that are already following or leading, from any round (outofelection in ZooKeeper)."""
        self._agreed_ms: int | None = None
        self._resend_at_ms = 0
        self._resend_after_ms = RESEND_MS

    def start(self, membership: Membership, vote: Vote, now_ms: int) -> None:
        """Begin a new election with this member's own vote."""
        self._membership = membership
        self.round += 1
        self.decided = None
        self._first_vote = self.vote = vote
        self._votes.clear()
        self._out_of_election.clear()
        self._resend_after_ms = RESEND_MS
        self._notify_all(now_ms)
        self._count(now_ms)

    def notification(self, state: ServerState = ServerState.LOOKING, peer_epoch: int | None = None) -> Notification:
        """Return this member's vote as a notification. `peer_epoch`, if given, replaces the epoch of the vote."""
        epoch = self.vote.peer_epoch if peer_epoch is None else peer_epoch
        return Notification(state, self.vote.leader, self.vote.zxid, self.round, epoch, str(self._membership.committed))

    def receive(self, sender: int, notification: Notification, now_ms: int) -> None:
        """Handle a notification from a voter while this member is LOOKING."""
        if notification.zxid == EMPTY_ZXID or notification.leader not in self._membership.voters:
            return
        vote = _vote_of(notification)
        if notification.state is ServerState.LOOKING:
            self._out_of_election.pop(sender, None)  # the sender no longer follows its previous leader
            if not self._abstains:
                self._receive_vote(sender, _ReceivedVote(vote, notification.round, notification.state), now_ms)
        elif notification.state is not ServerState.OBSERVING:
            self._receive_outcome(sender, _ReceivedVote(vote, notification.round, notification.state))

    def count_late_vote(self, sender: int, notification: Notification) -> bool:
        """Count a vote that arrives after this member has won. Return False if it no longer has a quorum of votes."""
        vote = _vote_of(notification)
        if (notification.round, vote) == (self.round, self.vote):
            self._votes[sender] = _ReceivedVote(vote, notification.round, notification.state)
        elif self._votes.pop(sender, None) is not None:
            supporters = {id_ for id_, received in self._votes.items() if received.supports(self.vote)}
            return self._membership.has_quorum({self._my_id, *supporters})
        return True

    def is_withdrawal(self, sender: int, notification: Notification) -> bool:
        """Return True if the elected member itself has moved on to a better candidate, or to a later round."""
        return sender == self.vote.leader and (notification.round, _vote_of(notification)) > (self.round, self.vote)

    def resume(self, now_ms: int) -> None:
        """Withdraw the decision, and continue its round.

        A new round would reset every vote, so two candidates that cannot reach each other could take turns to win.
        """
        self.decided = None
        self._notify_all(now_ms)

    @property
    def _abstains(self) -> bool:
        return self._first_vote.zxid == EMPTY_ZXID

    def _receive_vote(self, sender: int, received: _ReceivedVote, now_ms: int) -> None:
        if received.round < self.round:
            self._notify(sender, self.notification())
            return
        if received.round > self.round:
            self.round = received.round
            self._votes.clear()
            self.vote = max(self._first_vote, self._eligible(received.vote))
            self._notify_all(now_ms)
        elif self._eligible(received.vote) > self.vote:
            self.vote = received.vote
            self._notify_all(now_ms)
        elif received != self._votes.get(sender):  # the sender may have discarded our vote before it began to look
            self._notify(sender, self.notification())
        self._votes[sender] = received
        self._count(now_ms)

    def _eligible(self, vote: Vote) -> Vote:
        """Return `vote`, or the lowest possible vote if its candidate has weight 0 and therefore cannot lead."""
        return vote if self._membership.weight(vote.leader) else Vote(NO_VOTE, NO_VOTE, NO_VOTE)

    def _count(self, now_ms: int) -> None:
        """Count the votes, and decide the election if a quorum agrees with this member.

        If a connected voter could still send a better vote, start the finalize wait instead.
        """
        voters = self._membership.voters
        same = {id_ for id_, received in self._votes.items() if received.vote == self.vote}
        if self._my_id in voters and not self._abstains:
            same.add(self._my_id)
        if not self._membership.has_quorum(same):
            self._agreed_ms = None
        elif all(id_ in same or not self._is_connected(id_) for id_ in voters):
            self.decided = self.vote
        elif self._agreed_ms is None:
            self._agreed_ms = now_ms

    def _receive_outcome(self, sender: int, received: _ReceivedVote) -> None:
        """Handle a vote from a member that is already following or leading.

        This member joins that leader if a quorum supports it and the leader itself reports LEADING.
        """
        if received.round == self.round:
            self._votes[sender] = received
            if self._is_outcome(self._votes, received, self.round):
                self.vote = self.decided = received.vote
                return
        self._out_of_election[sender] = received
        if self._is_outcome(self._out_of_election, received, received.round):
            self.round = received.round
            self.vote = self.decided = received.vote

    def _is_outcome(self, votes: dict[int, _ReceivedVote], received: _ReceivedVote, round_: int) -> bool:
        vote, leader = received.vote, received.vote.leader
        same = {id_ for id_, other in votes.items() if other.supports(vote)}
        if votes is self._votes and self.vote == vote:
            same.add(self._my_id)
        if leader == self._my_id:  # votes of other rounds predate this member's restart
            return round_ == self.round and self._membership.has_quorum(same)
        # A reconfig that only this member has logged must not keep it out. The leader's history will replace it.
        is_leading = leader in votes and votes[leader].state is ServerState.LEADING
        return is_leading and self._membership.committed.has_quorum(same)

    def _notify_all(self, now_ms: int, skipped: Iterable[int] = ()) -> None:
        self._agreed_ms = None
        self._resend_at_ms = now_ms + self._resend_after_ms
        message = self.notification()
        for id_ in sorted(self._membership.voters - {self._my_id, *skipped}):
            self._notify(id_, message)

    def tick(self, now_ms: int) -> None:
        if self.decided is not None:
            return
        if self._agreed_ms is not None:
            if now_ms >= self._agreed_ms + FINALIZE_WAIT_MS:
                self.decided = self.vote
            else:
                self._count(now_ms)  # a member that we were waiting for may have disconnected
        elif now_ms >= self._resend_at_ms:
            self._resend(now_ms)

    def _resend(self, now_ms: int) -> None:
        """Repeat this member's vote, except to the connected voters that share it while no voter reports a result.

        An Apache ZooKeeper member reconnects to the others only after a silence, which regular resends would prevent.
        """
        self._resend_after_ms = min(2 * self._resend_after_ms, RESEND_MS_MAX)
        agreeing = {id_ for id_, other in self._votes.items() if other.vote == self.vote and self._is_connected(id_)}
        self._notify_all(now_ms, skipped=() if self._out_of_election else agreeing)

    def next_deadline(self) -> int:
        return self._resend_at_ms if self._agreed_ms is None else self._agreed_ms + FINALIZE_WAIT_MS
