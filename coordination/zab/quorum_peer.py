"""One member of an ensemble: it looks for a leader, then leads, follows or observes, until that ends.

Events come in with the time, and `output` has what must be done then. No event may come between an `output.take` and
the moment in which its deliveries have reached the tree. ZooKeeper counterpart: QuorumPeer.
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
        reconfig_enabled: bool = False,
        logged_configuration: Configuration | None = None,
        votes_when_empty: bool = True,
        packet_bytes_max: int = DATA_BYTES_MAX,
    ) -> None:
        """`accepted_epoch`, `current_epoch`: of the files. `log`: ends with the last txn on disk, committed or not.
        `snapshot_zxid`: of the newest snapshot on disk. `heard_sessions`: see `Learner`. `logged_configuration`: the
        newest one in the log. It may be in force, so no leader is elected without a quorum of it, too.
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
        """The time of the next event, in ms of a clock that never goes back."""
        self.serves_read_only = False
        """Clients may read though there is no leader; `EnsembleMember` decides it."""
        self._votes_when_empty = votes_when_empty
        self._packet_bytes_max = packet_bytes_max
        self._heard_sessions = heard_sessions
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
        self.looking_count = 0
        """How often it has begun to look for a leader."""
        self.election_ms: int | None = None
        """How long the last election took; None while it goes on."""
        self._election_began_ms = 0
        self._start_at_ms: int | None = None
        self._failures = 0
        """Roles in a row that ended before they served anybody."""
        self._tries = 0
        self._connect_at_ms: int | None = None
        self._readers: dict[int, PacketReader] = {}
        """By connection of the quorum port."""
        self._early: dict[int, list[bytes]] = {}
        """What learners sent that believe in this member before it knows that it leads."""

    # --- what the rest of the server asks

    @property
    def configuration(self) -> Configuration:
        """The one in force."""
        return self.membership.committed

    @property
    def observes(self) -> bool:
        """Whether it takes part without a vote: as an observer, or because the configuration does not name it."""
        member = self.configuration.members.get(self.my_id)
        return member is not None and member.observes

    @property
    def abstains(self) -> bool:
        """Whether this member must stay out of elections, because it may have lost writes that it acknowledged.

        It has never had a leader's history, and `votes_when_empty` is False (db.autocreate).
        """
        return not self._votes_when_empty and not self.output.current_epoch and not self.output.last_zxid

    @property
    def missing_voters(self) -> list[int]:
        """The members that this one cannot reach, if there is no quorum without them."""
        reached = {self.my_id, *self._connected}
        return [] if self.membership.has_quorum(reached) else sorted(self.membership.voters - reached)

    @property
    def serves(self) -> bool:
        """Whether clients can be served: there is a leader, and this member has its history."""
        if self.leader is not None:
            return self.leader.phase is LeaderPhase.BROADCAST
        return self.learner is not None and self.learner.phase is LearnerPhase.BROADCAST

    # --- roles

    def start(self) -> None:
        """Look for a leader. What was written before must be on disk first: the vote tells of it."""

        def begin() -> None:
            out = self.output
            vote = Vote(out.current_epoch, EMPTY_ZXID if self.abstains else out.last_zxid, self.my_id)
            votes = self.my_id in self.membership.voters
            if not self._electing:
                self.looking_count += 1
                self.election_ms, self._election_began_ms = None, self.now_ms
            self._electing = True
            self.election.start(self.membership, vote if votes else Vote(NO_VOTE, NO_VOTE, NO_VOTE), self.now_ms)
            self._follow_decision()

        self.output.once_persisted(begin)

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
                reconfig_enabled=self._reconfig_enabled,
            )
            early, self._early = self._early, {}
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
        for connection in self._early:
            self._close(connection)
        self._early.clear()

    def _close(self, connection: int) -> None:
        self.output.close.append(connection)
        self._readers.pop(connection, None)

    def end_role(self, reason: str) -> None:
        """Stop to lead or to follow, and look for a leader again."""
        tail: list[Txn] = []
        served = self.serves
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
        self._failures = 0 if served else self._failures + 1
        if self._failures < 2:
            self.start()
        else:  # the same vote would give the same failure at once
            pause_ms = min(FAILURE_PAUSE_MS << self._failures, FAILURE_PAUSE_MS_MAX)
            self._start_at_ms = self.now_ms + pause_ms

    # --- the election port

    def notified(self, sender: int, heard: Notification) -> None:
        """A notification came from a member."""
        if self._reconfig_enabled and self.state is ServerState.LOOKING and heard.config:
            self._adopt(heard.config)
        if self.state is ServerState.LOOKING and sender in self.membership.voters:
            if self._electing:
                self.election.receive(sender, heard, self.now_ms)
                self._follow_decision()
        elif heard.state is ServerState.LOOKING:
            self.output.notify.append((sender, self._outcome()))

    def _adopt(self, text: str) -> None:
        """Another member's configuration: if it is newer, this member was away during a reconfig."""
        if text == str(self.configuration):
            return
        found = parse_configuration(text)
        if found.version > self.configuration.version:
            self.membership.committed = found
            if self.membership.newest.version <= found.version:
                self.membership.proposed = None
            self.output.deliver.append(ConfigurationChanged(found))
            self.start()

    def _outcome(self) -> Notification:
        """The vote that won, for a member that is late. From the end of synchronisation on it has the new epoch."""
        epoch = None
        if self.leader is not None and self.leader.epoch_is_current:
            epoch = self.leader.epoch
        elif self.learner is not None and self.learner.phase is LearnerPhase.BROADCAST:
            epoch = self.learner.epoch
        return self.election.notification(self.state, epoch)

    def member_connected(self, member: int) -> None:
        """There is a connection to its election port. What was sent over an older one may be lost."""
        self._connected.add(member)
        if self._electing:
            self.output.notify.append((member, self.election.notification()))

    def member_disconnected(self, member: int) -> None:
        self._connected.discard(member)
        self.tick()

    # --- the quorum port

    def leader_connected(self, connection: int) -> None:
        """The connection that was asked for is open."""
        leader = self.election.vote.leader
        if self.learner is not None or self.state not in (ServerState.FOLLOWING, ServerState.OBSERVING):
            self.output.close.append(connection)  # it took too long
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
        """It could not be opened. A leader may need a moment until it knows that it leads."""
        if self.learner is not None or self.state not in (ServerState.FOLLOWING, ServerState.OBSERVING):
            return
        self._tries += 1
        if self._tries == CONNECT_TRIES:
            self.end_role(f"the quorum port of member {self.election.vote.leader} cannot be reached")
        else:
            self._connect_at_ms = self.now_ms + min(CONNECT_RETRY_MS << self._tries, CONNECT_RETRY_MS_MAX)

    def learner_connected(self, connection: int) -> None:
        """A learner has connected to this member's quorum port."""
        if self.leader is not None:
            self._readers[connection] = PacketReader(self._packet_bytes_max)
            self.leader.connected(connection, self.now_ms)
        elif self.state is ServerState.LOOKING:
            self._readers[connection] = PacketReader(self._packet_bytes_max)
            self._early[connection] = []
        else:
            self.output.close.append(connection)

    def disconnected(self, connection: int) -> None:
        """A connection of the quorum port has ended."""
        self._readers.pop(connection, None)
        self._early.pop(connection, None)
        if self.leader is not None:
            self.leader.disconnected(connection)
            self._end_ended_role()
        elif self.learner is not None and self.learner.connection == connection:
            self.end_role("the connection to the leader has ended")

    def receive(self, connection: int, data: bytes) -> None:
        """Bytes came over a connection of the quorum port."""
        reader = self._readers.get(connection)
        if reader is None:
            return
        if connection in self._early:
            self._early[connection].append(data)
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
        self._end_ended_role()

    def _end_ended_role(self) -> None:
        role = self.leader or self.learner
        if role is not None and role.ended is not None:
            self.end_role(role.ended)

    def snapshot_sent(self, connection: int) -> None:
        """A learner has been sent the snapshot that was asked for."""
        if self.leader is not None:
            self.leader.snapshot_sent(connection)

    # --- time

    def tick(self) -> None:
        """Time has passed."""
        if self._electing:
            self.election.tick(self.now_ms)
            self._follow_decision()
        if role := self.leader or self.learner:
            role.tick(self.now_ms)
            self._end_ended_role()
        if self._start_at_ms is not None and self.now_ms >= self._start_at_ms:
            self._start_at_ms = None
            self.start()
        elif self._connect_at_ms is not None and self.now_ms >= self._connect_at_ms:
            self._connect_at_ms = None
            self.output.connect = self.election.vote.leader

    def next_deadline(self) -> int | None:
        """When `tick` has something to do; None: an event comes first."""
        role = self.leader or self.learner
        if role is not None:
            return role.next_deadline()
        if self._electing:
            return self.election.next_deadline()
        return self._connect_at_ms if self._start_at_ms is None else self._start_at_ms
