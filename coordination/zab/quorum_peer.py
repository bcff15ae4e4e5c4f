"""The state machine of one ensemble member: it elects a leader, then leads, follows or observes until the next
election.

The caller sets `now_ms`, reports an event, and executes the actions in `output`. After `output.take()`, it must apply
the deliveries to the tree before it reports another event.

ZooKeeper counterpart: QuorumPeer.
"""

from collections.abc import Callable, Iterable

from coordination.errors import RemoteProtocolError
from coordination.zab.leader import Leader
from coordination.zab.leader_election import EMPTY_ZXID, NO_VOTE, LeaderElection, Notification, ServerState, Vote
from coordination.zab.learner import Learner, SnapshotNeededError
from coordination.zab.learner import Phase as LearnerPhase
from coordination.zab.learner_handler import CommittedLog
from coordination.zab.learner_handler import Phase as LeaderPhase
from coordination.zab.membership import Configuration, Membership, Timing, parse_configuration
from coordination.zab.packets import DATA_BYTES_MAX, PacketReader
from coordination.zab.peer_output import ConfigurationChanged, HungUp, Looking, Outgoing, RejectedError, Txn

FAILURE_PAUSE_MS, FAILURE_PAUSE_MS_MAX = 10, 1000
CONNECT_TRIES = 8
EARLY_VOTE_MS = 200
"""How long a vote that arrives before an election stays valid. The sender of an older one may hang by now."""
CONNECT_RETRY_MS, CONNECT_RETRY_MS_MAX = 10, 200


class QuorumPeer:
    def __init__(
        self,
        my_id: int,
        configuration: Configuration,
        timing: Timing,
        *,
        accepted_epoch: int,
        current_epoch: int,
        log: CommittedLog,
        snapshot_zxid: int = 0,
        heard_sessions: Callable[[], Iterable[tuple[int, int]]] = tuple,
        unsent_bytes: Callable[[int], int] = lambda connection: 0,
        reconfig_enabled: bool = False,
        logged_configuration: Configuration | None = None,
        votes_when_empty: bool = True,
        packet_bytes_max: int = DATA_BYTES_MAX,
    ) -> None:
        """Create a member from its persisted state. Call `start` to begin the first election.

        `accepted_epoch` and `current_epoch` come from the epoch files. `log` ends with the last txn on disk, committed
        or not. `snapshot_zxid` belongs to the latest snapshot on disk. See `Learner` for `heard_sessions`, and
        `Leader` for `unsent_bytes`. `logged_configuration` is the latest configuration in the log. It may have been
        committed, so an election needs a quorum of that configuration too.
        """
        self.my_id = my_id
        self.membership = Membership(configuration)
        if logged_configuration is not None and logged_configuration.version > configuration.version:
            self.membership.proposed = logged_configuration
        self.timing = timing
        self.log = log
        self.state = ServerState.LOOKING
        self.leader: Leader | None = None
        self.learner: Learner | None = None
        self.now_ms = 0
        """The current time in ms on a monotonic clock. The caller updates it before it reports an event."""
        self.serves_read_only = False
        """True while the server runs in read-only mode without a leader. Set by `EnsembleMember`."""
        self._votes_when_empty = votes_when_empty
        self._packet_bytes_max = packet_bytes_max
        self._heard_sessions = heard_sessions
        self._unsent_bytes = unsent_bytes
        self._reconfig_enabled = reconfig_enabled
        self.output = Outgoing(
            accepted_epoch=accepted_epoch,
            current_epoch=current_epoch,
            last_zxid=log.last_zxid,
            snapshot_zxid=snapshot_zxid,
        )
        self._snapshot_epoch = 0
        self._connected: set[int] = set()
        self.election = LeaderElection(my_id, self.output.send_notification, self._connected.__contains__)
        self._electing = False
        self._early_votes: dict[int, tuple[Notification, int]] = {}
        """The votes since the last election and their times, by sender. Apache ZooKeeper is slow to repeat a vote."""
        self.looking_count = 0
        """The number of times that this member has entered the LOOKING state."""
        self.election_ms: int | None = None
        """The duration of the last election, or None while an election is running."""
        self._election_began_ms = 0
        self._start_at_ms: int | None = None
        self._failures = 0
        """The number of consecutive attempts to lead or follow that ended before clients were served."""
        self._tries = 0
        self._connect_at_ms: int | None = None
        self._readers: dict[int, PacketReader] = {}
        """The packet reader of each quorum connection."""
        self._early_data: dict[int, list[bytes]] = {}
        """Data from learners that connected before this member knew that it had won the election, by connection."""

    # --- state

    @property
    def configuration(self) -> Configuration:
        """The committed configuration."""
        return self.membership.committed

    @property
    def observes(self) -> bool:
        """True if the committed configuration lists this member as an observer."""
        member = self.configuration.members.get(self.my_id)
        return member is not None and member.observes

    @property
    def abstains(self) -> bool:
        """True if this member must not vote, because it may have lost writes that it acknowledged.

        This is the case if it has never synchronised with a leader and `votes_when_empty` (db.autocreate) is False.
        """
        return not self._votes_when_empty and not self.output.current_epoch and not self.output.last_zxid

    @property
    def missing_voters(self) -> list[int]:
        """The ids of the unreachable voters, or an empty list if the reachable ones form a quorum."""
        reached = {self.my_id, *self._connected}
        return [] if self.membership.has_quorum(reached) else sorted(self.membership.voters - reached)

    @property
    def serves(self) -> bool:
        """True if this member can serve clients: it is an established leader, or is in sync with one."""
        if self.leader is not None:
            return self.leader.phase is LeaderPhase.BROADCAST
        return self.learner is not None and self.learner.phase is LearnerPhase.BROADCAST

    # --- roles

    def start(self) -> None:
        """Start an election as soon as all pending writes are on disk, since the vote must describe durable state."""

        def begin() -> None:
            if self.state is not ServerState.LOOKING:
                return  # an election that waited for the same write has been decided at once, by the early votes
            out = self.output
            vote = Vote(out.current_epoch, EMPTY_ZXID if self.abstains else out.last_zxid, self.my_id)
            votes = self.my_id in self.membership.voters
            self._enter_election()
            self.election.start(self.membership, vote if votes else Vote(NO_VOTE, NO_VOTE, NO_VOTE), self.now_ms)
            early_votes, self._early_votes = self._early_votes, {}
            for sender, (notification, received_ms) in early_votes.items():
                is_recent = self.now_ms - received_ms <= EARLY_VOTE_MS
                if is_recent and sender in self.membership.voters and self.election.decided is None:
                    self.election.receive(sender, notification, self.now_ms)
            self._follow_decision()

        self._start_at_ms = None  # a new configuration may cut the backoff short
        self.output.once_persisted(begin)

    def _enter_election(self) -> None:
        if not self._electing:
            self.looking_count += 1
            self.election_ms, self._election_began_ms = None, self.now_ms
        self._electing = True

    def _follow_decision(self) -> None:
        decided = self.election.decided
        if not self._electing or decided is None:
            return
        self._electing = False
        self.election_ms = self.now_ms - self._election_began_ms
        if decided.leader == self.my_id:
            self.state = ServerState.LEADING
            self.leader = Leader(
                self.my_id,
                self.membership,
                self.log,
                self.output,
                self.timing,
                self.now_ms,
                close=self._close,
                unsent_bytes=self._unsent_bytes,
                reconfig_enabled=self._reconfig_enabled,
            )
            early, self._early_data = self._early_data, {}
            for connection, received in early.items():
                self.leader.connected(connection, self.now_ms)
                for data in received:
                    self.receive(connection, data)
        else:
            self.state = ServerState.OBSERVING if self.observes else ServerState.FOLLOWING
            self._close_early()
            self._tries = 0
            self.output.connect = decided.leader

    def _close_early(self) -> None:
        for connection in self._early_data:
            self._close(connection)
        self._early_data.clear()

    def _close(self, connection: int) -> None:
        self.output.close.append(connection)
        self._readers.pop(connection, None)

    def end_role(self, reason: str) -> None:
        """Stop leading or following, and start a new election."""
        self._failures = 0 if self.serves else self._failures + 1
        self._leave_role(reason)
        if self._failures < 2:
            self.start()
        else:  # back off: an immediate election would probably fail in the same way
            pause_ms = min(FAILURE_PAUSE_MS << self._failures, FAILURE_PAUSE_MS_MAX)
            self._start_at_ms = self.now_ms + pause_ms

    def _leave_role(self, reason: str) -> None:
        tail: list[Txn] = []
        if self.leader is not None:
            tail = list(self.leader.outstanding)
            for connection in self.leader.learners:
                self._close(connection)
        elif self.learner is not None:
            tail = self.learner.tail
            self._close(self.learner.connection)
        self.leader = self.learner = None
        self._connect_at_ms = None
        self.output.connect = None
        self.state = ServerState.LOOKING
        self.output.forget_waiting()
        self.log.extend(tail)
        self.output.deliver.append(Looking(tail, reason))

    # --- the election port

    def notified(self, sender: int, notification: Notification) -> None:
        """Handle an election notification from another member."""
        if notification.state is ServerState.LOOKING:
            self._reconsider_decision(sender, notification)
        if self._reconfig_enabled and self.state is ServerState.LOOKING and notification.config:
            self._adopt(notification.config)
        self._early_votes.pop(sender, None)
        if not self._electing and notification.state is ServerState.LOOKING:
            self._early_votes[sender] = notification, self.now_ms
        if self.state is ServerState.LOOKING:
            # A non-voter gets no answer until there is a result. It would answer the answer, and so on without end.
            if self._electing and sender in self.membership.voters:
                self.election.receive(sender, notification, self.now_ms)
                self._follow_decision()
        elif notification.state is ServerState.LOOKING:
            self.output.notify.append((sender, self._outcome()))

    def _reconsider_decision(self, sender: int, notification: Notification) -> None:
        """Leave a role that is still in discovery, if a changed vote shows that the elected member will not lead.

        This member would otherwise wait for its followers or its leader until initLimit.
        """
        election = self.election
        if self.learner is not None and not self.learner.epoch and election.is_withdrawal(sender, notification):
            self.end_role(f"the elected member {sender} has changed its vote")
        elif self.leader is not None and not self.leader.epoch_is_current:
            if election.count_late_vote(sender, notification):
                return
            reason = f"member {sender} has changed its vote, and no quorum of votes is left"
            if self.leader.epoch:  # the election must wait until that epoch is on disk
                self.end_role(reason)
            else:
                self._leave_role(reason)
                self._enter_election()
                election.resume(self.now_ms)

    def _adopt(self, text: str) -> None:
        """Adopt another member's configuration if it is newer, which means that this member missed a reconfig."""
        if text == str(self.configuration):
            return
        received = parse_configuration(text)
        if received.version > self.configuration.version:
            self.membership.committed = received
            if self.membership.newest.version <= received.version:
                self.membership.proposed = None
            self.output.deliver.append(ConfigurationChanged(received))
            self.start()

    def _outcome(self) -> Notification:
        """Return a notification with the election's result, for a member that is still LOOKING.

        Once this member has established the new epoch, the notification carries that epoch.
        """
        epoch = None
        if self.leader is not None and self.leader.epoch_is_current:
            epoch = self.leader.epoch
        elif self.learner is not None and self.learner.phase is LearnerPhase.BROADCAST:
            epoch = self.learner.epoch
        return self.election.notification(self.state, epoch)

    def member_connected(self, member: int) -> None:
        """Handle a new election connection. Resend the vote, which may have been lost with the previous connection."""
        self._connected.add(member)
        if self._electing:
            self.output.notify.append((member, self.election.notification()))

    def member_disconnected(self, member: int) -> None:
        self._connected.discard(member)
        self._early_votes.pop(member, None)
        self.tick()

    # --- the quorum port

    def leader_connected(self, connection: int) -> None:
        """Start following over the connection that `PeerOutput.connect` requested."""
        leader = self.election.vote.leader
        if self.learner is not None or self.state not in (ServerState.FOLLOWING, ServerState.OBSERVING):
            self.output.close.append(connection)  # the attempt was abandoned meanwhile
            return
        self._readers[connection] = PacketReader(self._packet_bytes_max)
        self.learner = Learner(
            self.my_id,
            leader,
            connection,
            self.membership,
            self.log,
            self.output,
            self.timing,
            self.now_ms,
            observes=self.observes,
            heard_sessions=self._heard_sessions,
            snapshot_epoch=self._snapshot_epoch,
            abstains=self.abstains,
        )

    def leader_unreachable(self) -> None:
        """Handle a failed connection to the leader.

        Retry with backoff, as the leader may still be finishing its election.
        """
        if self.learner is not None or self.state not in (ServerState.FOLLOWING, ServerState.OBSERVING):
            return
        self._tries += 1
        if self._tries == CONNECT_TRIES:
            self.end_role(f"the quorum port of member {self.election.vote.leader} cannot be reached")
        else:
            self._connect_at_ms = self.now_ms + min(CONNECT_RETRY_MS << self._tries, CONNECT_RETRY_MS_MAX)

    def learner_connected(self, connection: int) -> None:
        """Handle an incoming connection on this member's quorum port."""
        if self.leader is not None:
            self._readers[connection] = PacketReader(self._packet_bytes_max)
            self.leader.connected(connection, self.now_ms)
        elif self.state is ServerState.LOOKING:
            self._readers[connection] = PacketReader(self._packet_bytes_max)
            self._early_data[connection] = []
        else:
            self.output.close.append(connection)

    def disconnected(self, connection: int) -> None:
        """Handle the loss of a quorum connection."""
        self._readers.pop(connection, None)
        self._early_data.pop(connection, None)
        if self.leader is not None:
            self.leader.disconnected(connection)
            self._check_role_ended()
        elif self.learner is not None and self.learner.connection == connection:
            self.end_role("the connection to the leader has ended")

    def receive(self, connection: int, data: bytes) -> None:
        """Handle bytes received on a quorum connection."""
        reader = self._readers.get(connection)
        if reader is None:
            return
        if connection in self._early_data:
            self._early_data[connection].append(data)
            return
        try:
            received = reader.receive_data(data)
            if self.leader is not None:
                self.leader.receive(connection, received, self.now_ms)
            elif self.learner is not None:
                self.learner.receive(received, self.now_ms)
        except (RemoteProtocolError, RejectedError) as error:
            self.output.deliver.append(HungUp(str(error), isinstance(error, RemoteProtocolError)))
            if self.leader is not None:
                self._close(connection)
                self.leader.disconnected(connection)
            else:
                if isinstance(error, SnapshotNeededError):
                    self._snapshot_epoch = error.epoch
                self.end_role(str(error))
        self._check_role_ended()

    def _check_role_ended(self) -> None:
        role = self.leader or self.learner
        if role is not None and role.ended is not None:
            self.end_role(role.ended)

    def snapshot_sent(self, connection: int) -> None:
        """Report that a snapshot requested by `PeerOutput.snapshots` has been sent."""
        if self.leader is not None:
            self.leader.snapshot_sent(connection)

    # --- time

    def tick(self) -> None:
        """Handle the timeouts and retries that are due at `now_ms`."""
        if self._electing:
            self.election.tick(self.now_ms)
            self._follow_decision()
        if role := self.leader or self.learner:
            role.tick(self.now_ms)
            self._check_role_ended()
        if self._start_at_ms is not None and self.now_ms >= self._start_at_ms:
            self.start()
        elif self._connect_at_ms is not None and self.now_ms >= self._connect_at_ms:
            self._connect_at_ms = None
            self.output.connect = self.election.vote.leader

    def next_deadline(self) -> int | None:
        """Return the time at which `tick` must next be called, or None if no timer is running."""
        role = self.leader or self.learner
        if role is not None:
            return role.next_deadline()
        if self._electing:
            return self.election.next_deadline()
        return self._connect_at_ms if self._start_at_ms is None else self._start_at_ms
