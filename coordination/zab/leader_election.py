"""Which member leads: each tells the others its vote, in notifications, until a quorum has the same one.

ZooKeeper counterparts: FastLeaderElection, and the messages of QuorumCnxManager. The election only makes a good leader
likely; that there is one leader in an epoch, with everything that was committed, is guaranteed by discovery and
synchronisation.
"""

from collections.abc import Callable
from enum import IntEnum
from struct import Struct
from typing import NamedTuple

from coordination.errors import RemoteProtocolError
from coordination.zab.membership import Configuration, Membership

PROTOCOL_VERSION = -65536
PROTOCOL_VERSION_ADDRESSES = -65535  # several addresses, separated by a bar
ADDRESS_BYTES_MAX = 2048
NOTIFICATION_BYTES_MAX = 524_288
NOTIFICATION_VERSION = 2

_OPENING = Struct(">qqi")
_NOTIFICATION = Struct(">iqqqqii")
_LENGTH = Struct(">i")


class ServerState(IntEnum):
    """What a member does. ZooKeeper counterpart: QuorumPeer.ServerState."""

    LOOKING = 0
    FOLLOWING = 1
    LEADING = 2
    OBSERVING = 3


class Opening(NamedTuple):
    """What the opener of a connection says of itself: its id and the address of its own election port."""

    server_id: int
    address: str

    def encode(self) -> bytes:
        text = self.address.encode()
        return _OPENING.pack(PROTOCOL_VERSION, self.server_id, len(text)) + text


def decode_opening(data: bytes) -> tuple[Opening, int] | None:
    """The message and its length; None: it is not whole yet. RemoteProtocolError: it is malformed."""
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
    """A member's vote and its state. `round` counts elections (ZooKeeper: electionEpoch, logicalclock)."""

    state: ServerState
    leader: int
    zxid: int
    round: int
    peer_epoch: int
    config: str = ""
    """The text of the sender's configuration."""

    def encode(self) -> bytes:
        text = self.config.encode()
        body = _NOTIFICATION.pack(*self[:5], NOTIFICATION_VERSION, len(text)) + text
        return _LENGTH.pack(len(body)) + body


def decode_notification(body: bytes) -> Notification:
    """A notification without its length in front."""
    if len(body) < _NOTIFICATION.size:
        raise RemoteProtocolError(f"a notification of {len(body)} bytes; those of releases before 3.5 are not read")
    state, leader, zxid, round_, epoch, _, length = _NOTIFICATION.unpack_from(body)
    text = body[_NOTIFICATION.size :]
    if length != len(text):
        raise RemoteProtocolError(f"a notification with {len(text)} bytes of configuration says {length}")
    try:
        return Notification(ServerState(state), leader, zxid, round_, epoch, text.decode())
    except ValueError as error:  # a state that does not exist, a text that is not UTF-8
        raise RemoteProtocolError(f"a notification cannot be read: {error}") from None


class NotificationReader:
    """Turns the bytes of an election connection, after the opening, into notifications."""

    def __init__(self) -> None:
        self._kept = b""

    def receive_data(self, data: bytes) -> list[Notification]:
        """The notifications that are whole now. RemoteProtocolError: the bytes are not of this protocol."""
        data = self._kept + data
        found: list[Notification] = []
        pos = 0
        while len(data) - pos >= _LENGTH.size:
            (length,) = _LENGTH.unpack_from(data, pos)
            if not 0 < length <= NOTIFICATION_BYTES_MAX:
                raise RemoteProtocolError(f"a notification of {length} bytes; allowed are {NOTIFICATION_BYTES_MAX}")
            end = pos + _LENGTH.size + length
            if end > len(data):
                break
            found.append(decode_notification(data[pos + _LENGTH.size : end]))
            pos = end
        self._kept = data[pos:]
        return found


FINALIZE_WAIT_MS = 200
"""How long a better vote is waited for once a quorum agrees (ZooKeeper: finalizeWait)."""
RESEND_MS, RESEND_MS_MAX = 200, 60_000
NO_VOTE = -(1 << 63)
"""What an observer says in each field of its vote."""
EMPTY_ZXID = -1
"""The zxid in the vote of a member that abstains, because its database is unexpectedly empty."""
ABSTAINING_RESEND_MS_MAX = 1000
"""Nobody announces the outcome of an election, so a member that took no part in it has to ask."""


class Vote(NamedTuple):
    """Compared field by field: the larger vote wins."""

    peer_epoch: int
    zxid: int
    leader: int


class _Heard(NamedTuple):
    """The last vote of another member; `round` and `state` are those it came with."""

    vote: Vote
    round: int
    state: ServerState


class LeaderElection:
    """One election after the other, of one member."""

    def __init__(
        self,
        my_id: int,
        notify: Callable[[int, Notification], None],
        is_connected: Callable[[int], bool] = lambda member: True,
    ) -> None:
        """`notify` sends a notification to a member. `is_connected`: whether its election port can be reached."""
        self._my_id = my_id
        self._notify = notify
        self._is_connected = is_connected
        self.round = 0
        self.vote = Vote(NO_VOTE, NO_VOTE, NO_VOTE)
        """The present one; after an election the one that won."""
        self.decided: Vote | None = None
        self._first_vote = self.vote
        self._membership = Membership(Configuration({}))
        self._votes: dict[int, _Heard] = {}
        self._outside: dict[int, _Heard] = {}
        """From members that follow or lead already, whatever their round was."""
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
        self._outside.clear()
        self._resend_after_ms = RESEND_MS
        self._notify_all(now_ms)
        self._count(now_ms)

    def notification(self, state: ServerState = ServerState.LOOKING, peer_epoch: int | None = None) -> Notification:
        """This member's vote as a message; `peer_epoch`: that of the leader it follows."""
        epoch = self.vote.peer_epoch if peer_epoch is None else peer_epoch
        return Notification(state, self.vote.leader, self.vote.zxid, self.round, epoch, str(self._membership.committed))

    def receive(self, sender: int, heard: Notification, now_ms: int) -> None:
        """A notification from a voter came while this member looks for a leader."""
        if heard.zxid == EMPTY_ZXID or heard.leader not in self._membership.voters:
            return
        vote = Vote(heard.peer_epoch, heard.zxid, heard.leader)
        if heard.state is ServerState.LOOKING:
            self._outside.pop(sender, None)  # it has left the leader that it followed
            if not self._abstains:
                self._receive_vote(sender, _Heard(vote, heard.round, heard.state), now_ms)
        elif heard.state is not ServerState.OBSERVING:
            self._receive_outcome(sender, _Heard(vote, heard.round, heard.state))

    @property
    def _abstains(self) -> bool:
        return self._first_vote.zxid == EMPTY_ZXID

    def _receive_vote(self, sender: int, heard: _Heard, now_ms: int) -> None:
        if heard.round < self.round:
            self._notify(sender, self.notification())
            return
        if heard.round > self.round:
            self.round = heard.round
            self._votes.clear()
            self.vote = max(self._first_vote, self._eligible(heard.vote))
            self._notify_all(now_ms)
        elif self._eligible(heard.vote) > self.vote:
            self.vote = heard.vote
            self._notify_all(now_ms)
        self._votes[sender] = heard
        self._count(now_ms)

    def _eligible(self, vote: Vote) -> Vote:
        """A member of weight 0 cannot lead: a vote for it is worth less than any other."""
        return vote if self._membership.weight(vote.leader) else Vote(NO_VOTE, NO_VOTE, NO_VOTE)

    def _count(self, now_ms: int) -> None:
        """Has a quorum this member's vote? If another member may still send a better one, it is waited for."""
        voters = self._membership.voters
        same = {id_ for id_, heard in self._votes.items() if heard.vote == self.vote}
        if self._my_id in voters and not self._abstains:
            same.add(self._my_id)
        if not self._membership.has_quorum(same):
            self._agreed_ms = None
        elif all(id_ in same or not self._is_connected(id_) for id_ in voters):
            self.decided = self.vote
        elif self._agreed_ms is None:
            self._agreed_ms = now_ms

    def _receive_outcome(self, sender: int, heard: _Heard) -> None:
        """From a member that follows or leads: join if a quorum does so behind one leader, who says that it leads."""
        if heard.round == self.round:
            self._votes[sender] = heard
            if self._is_outcome(self._votes, heard, self.round):
                self.vote = self.decided = heard.vote
                return
        self._outside[sender] = heard
        if self._is_outcome(self._outside, heard, heard.round):
            self.round = heard.round
            self.vote = self.decided = heard.vote

    def _is_outcome(self, votes: dict[int, _Heard], heard: _Heard, round_: int) -> bool:
        wanted, leader = heard.vote, heard.vote.leader
        same = {
            id_
            for id_, other in votes.items()
            if other.vote == wanted
            or (other.state is not ServerState.LOOKING and other.vote[::2] == wanted[::2])  # whatever its zxid is
        }
        if votes is self._votes and self.vote == wanted:
            same.add(self._my_id)
        if not self._membership.has_quorum(same):
            return False
        if leader == self._my_id:
            return round_ == self.round  # in any other round it led before it was restarted
        says = votes.get(leader)
        return says is not None and says.state is ServerState.LEADING

    def _notify_all(self, now_ms: int) -> None:
        self._agreed_ms = None
        self._resend_at_ms = now_ms + self._resend_after_ms
        message = self.notification()
        for id_ in sorted(self._membership.voters - {self._my_id}):
            self._notify(id_, message)

    def tick(self, now_ms: int) -> None:
        if self.decided is not None:
            return
        if self._agreed_ms is not None:
            if now_ms >= self._agreed_ms + FINALIZE_WAIT_MS:
                self.decided = self.vote
            else:
                self._count(now_ms)  # a member that was waited for may be gone
        elif now_ms >= self._resend_at_ms:
            longest_ms = ABSTAINING_RESEND_MS_MAX if self._abstains else RESEND_MS_MAX
            self._resend_after_ms = min(2 * self._resend_after_ms, longest_ms)
            self._notify_all(now_ms)

    def next_deadline(self) -> int:
        return self._resend_at_ms if self._agreed_ms is None else self._agreed_ms + FINALIZE_WAIT_MS
