"""The leader's side of Zab: discovery, synchronisation and broadcast.

    discovery        a quorum connects (FOLLOWERINFO); the leader picks a higher epoch than any of theirs (LEADERINFO)
    synchronisation  a quorum accepts the epoch (ACKEPOCH) and persists the leader's history (ACK of NEWLEADER)
    broadcast        each txn is proposed to all followers, and committed once a quorum has it on disk

ZooKeeper counterparts: Leader and LearnerHandler.
"""

from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import NamedTuple

from coordination.errors import RemoteProtocolError
from coordination.zab import packets
from coordination.zab.learner_handler import COUNTER_MASK, CommittedLog, LearnerHandler, Phase, StateSummary, plan_sync
from coordination.zab.membership import RECONFIG, TXN_TYPE, Configuration, Membership, Timing, configuration_of
from coordination.zab.packets import Packet, encode
from coordination.zab.peer_output import (
    AppendTxns,
    Committed,
    ConfigurationChanged,
    HungUp,
    Leading,
    Outgoing,
    RejectedError,
    RequestReceived,
    RevalidateReceived,
    SaveAcceptedEpoch,
    SaveCurrentEpoch,
    SessionsHeard,
    Synced,
    Txn,
)

COUNTER_MAX = 0xF0000000
"""The leader steps down once the zxid counter exceeds this value.

The check runs once per tick, so the limit leaves a margin of about 268 million txns before the counter overflows.
"""
BACKLOG_BYTES_MAX = 128 << 20
"""The leader drops a learner if more than this is queued for it, in addition to the proposals in flight."""


class _PendingSync(NamedTuple):
    """A `sync`. It is answered once `zxid` is committed, and a quorum has shown that it still follows this leader.

    Otherwise a leader that has been replaced without noticing would pass off its state as current.
    """

    zxid: int
    learner: LearnerHandler | None
    """The learner that forwarded it, or None if it is from a client of the leader."""
    ping_round: int
    """The first round of pings that is sent after its arrival."""


class Leader:
    def __init__(
        self,
        my_id: int,
        membership: Membership,
        log: CommittedLog,
        out: Outgoing,
        timing: Timing,
        now_ms: int,
        *,
        close: Callable[[int], None],
        unsent_bytes: Callable[[int], int],
        reconfig_enabled: bool = False,
    ) -> None:
        """Start discovery. The leader adopts its whole log, including txns that were never committed.

        `close` closes a learner's connection, and discards any bytes that still arrive on it. `unsent_bytes`
        returns the size of a connection's send buffer.
        """
        self._my_id = my_id
        self._membership = membership
        self._log = log
        self._out = out
        self._timing = timing
        self._close = close
        self._unsent_bytes = unsent_bytes
        self.phase = Phase.DISCOVERY
        self.learners: dict[int, LearnerHandler] = {}
        self.epoch = 0
        self._accepted_epochs = {my_id: out.accepted_epoch}
        self._summary = StateSummary(out.current_epoch, out.last_zxid)
        self._epoch_accepted_by: set[int] = set()
        self.epoch_is_current = False
        self._synced = {my_id}
        """Ids of the members that have this leader's history on disk."""
        self.last_zxid = out.last_zxid
        """The zxid of the latest proposal."""
        self.outstanding: deque[Txn] = deque()
        self._acked = {my_id: out.last_zxid}
        """The highest zxid that each member has acked, by server id. Members ack in zxid order."""
        self._syncs: deque[_PendingSync] = deque()
        self._began_ms = now_ms
        self._ping_at_ms = now_ms
        self._ping_round = 0
        self.proposal_sizes = -1, -1, -1
        """The size in bytes of the latest, the smallest and the largest proposal; -1 before the first one."""
        self._reconfig_enabled = reconfig_enabled
        self.ended: str | None = None
        """The reason why this leader must step down, or None while it can lead."""
        self._discover()

    # --- connections

    def connected(self, connection: int, now_ms: int) -> None:
        self.learners[connection] = LearnerHandler(connection, self._out, now_ms)

    def disconnected(self, connection: int) -> None:
        """Remove a learner. Its earlier acks still count, because those txns remain on its disk."""
        self.learners.pop(connection, None)
        self._check_quorum()

    def _disconnect(self, learner: LearnerHandler, reason: str) -> None:
        self._out.deliver.append(HungUp(f"{learner!r} {reason}", violation=False))
        self._close(learner.connection)
        self.disconnected(learner.connection)

    # --- packets

    def receive(self, connection: int, received: Iterable[Packet], now_ms: int) -> None:
        """Handle packets from one learner.

        Raises `RemoteProtocolError` or `RejectedError` if the caller must close the connection.
        """
        learner = self.learners.get(connection)
        if learner is None:
            return
        learner.heard_ms = now_ms
        acked = 0
        for packet in received:
            if packet.type == packets.ACK and learner.phase is Phase.BROADCAST:
                acked = max(acked, packet.zxid)
            elif learner.phase is Phase.DISCOVERY:
                self._receive_discovery(learner, packet)
            elif learner.phase is Phase.SYNCHRONISATION:
                self._receive_newleader_ack(learner, packet)
            else:
                self._receive_broadcast(learner, packet)
        learner.confirmed_zxid = max(learner.confirmed_zxid, acked)
        if acked > self._acked.get(learner.server_id, 0):
            self._acked[learner.server_id] = acked
            self._commit()

    def _receive_discovery(self, learner: LearnerHandler, packet: Packet) -> None:
        if packet.type in (packets.FOLLOWERINFO, packets.OBSERVERINFO):
            server_id = learner.server_id = packets.decode_learner_info(packet.data)
            learner.observes = packet.type == packets.OBSERVERINFO
            for other in list(self.learners.values()):
                if other is not learner and other.server_id == server_id and not other.observes:
                    # A late ack on the old connection could count for a txn that the follower is about to truncate.
                    self._disconnect(other, "has opened a new connection")
            accepted_epoch = packet.zxid >> 32
            self._accepted_epochs[server_id] = max(accepted_epoch, self._accepted_epochs.get(server_id, 0))
            if self.epoch and accepted_epoch > self.epoch and server_id in self._membership.voters:
                self.ended = f"{learner!r} has accepted the epoch {accepted_epoch}, which is newer than {self.epoch}"
            elif self.epoch:
                self._send_leaderinfo(learner)
            else:
                self._discover()
        elif packet.type == packets.ACKEPOCH and self.epoch:
            if packet.data is None or len(packet.data) < 4:
                raise RemoteProtocolError("an ACKEPOCH without an epoch")
            current_epoch = int.from_bytes(packet.data[:4], "big", signed=True)
            learner.summary = StateSummary(current_epoch, packet.zxid)
            if self.epoch_is_current:
                self._synchronise(learner)
                return
            if learner.summary > self._summary:
                # The learner may hold committed txns that this leader lacks. Once a quorum has accepted the epoch, this
                # check is no longer needed.
                raise RejectedError(f"{learner!r} has a newer history than its leader")
            # Two kinds of ack do not count towards the quorum. Epoch -1: the learner had already accepted this epoch,
            # perhaps from another leader. zxid -1: the learner has lost its database.
            if current_epoch != -1 and packet.zxid != -1:
                self._epoch_accepted_by.add(learner.server_id)
            self._establish_epoch()
        else:
            raise RemoteProtocolError(f"{packet!r} came from {learner!r}")

    def _discover(self) -> None:
        """Choose the new epoch once a quorum has reported its accepted epochs."""
        if not self.epoch and self._membership.has_quorum(self._accepted_epochs):
            self.epoch = max(self._accepted_epochs.values()) + 1
            self._out.write(SaveAcceptedEpoch(self.epoch))
            self._out.once_persisted(self._announce_epoch)

    def _announce_epoch(self) -> None:
        self._epoch_accepted_by.add(self._my_id)
        self.phase = Phase.SYNCHRONISATION
        for learner in self.learners.values():
            if learner.server_id:
                self._send_leaderinfo(learner)
        self._establish_epoch()

    def _send_leaderinfo(self, learner: LearnerHandler) -> None:
        if self.phase is not Phase.DISCOVERY:  # during discovery the epoch is not on disk yet
            version = packets.PROTOCOL_VERSION.to_bytes(4, "big")
            learner.send(encode(packets.LEADERINFO, self.epoch << 32, version))

    def _establish_epoch(self) -> None:
        """Persist the new epoch as currentEpoch once a quorum has promised to follow no older leader."""
        if self._out.current_epoch != self.epoch and self._membership.has_quorum(self._epoch_accepted_by):
            self._out.write(SaveCurrentEpoch(self.epoch))
            self._out.once_persisted(self._begin_synchronisation)

    def _begin_synchronisation(self) -> None:
        self.epoch_is_current = True
        if self._reconfig_enabled and self._membership.newest.version == 0:
            # Give the configuration a version, so that it supersedes the file of a joining member, which may list only
            # some of the members.
            self._membership.proposed = replace(self._membership.committed, version=self.epoch << 32)
        for learner in list(self.learners.values()):
            if learner.summary is not None:
                self._synchronise(learner)
        self._begin_broadcast()

    # --- synchronisation

    def _synchronise(self, learner: LearnerHandler) -> None:
        """Send a learner the history that it lacks.

        From now on the learner also receives every new proposal and commit, so it cannot miss a txn.
        """
        assert learner.summary is not None
        learner.phase = Phase.SYNCHRONISATION
        learner.receives = True
        self._acked.pop(learner.server_id, None)  # a TRUNC may remove txns that the learner acked earlier
        committed = self._log.last_zxid
        last_zxid = self.epoch << 32 if self.phase is Phase.BROADCAST and committed >> 32 < self.epoch else committed
        plan = plan_sync(learner.summary.last_zxid, self._log, last_zxid)
        learner.send(encode(plan.type, plan.zxid))
        if plan.type == packets.SNAP:
            learner.held = []
            self._out.snapshots.append(learner.connection)
        parts: list[bytes] = []
        for zxid, payload in plan.txns:
            parts += (encode(packets.PROPOSAL, zxid, payload), encode(packets.COMMIT, zxid))
        if not learner.observes:
            parts += [encode(packets.PROPOSAL, zxid, payload) for zxid, payload in self.outstanding]
        learner.send(b"".join(parts))
        if plan.type != packets.SNAP:
            self._send_newleader(learner)

    def snapshot_sent(self, connection: int) -> None:
        """Continue a learner's synchronisation after its snapshot has been sent.

        The snapshot is fuzzy: it may contain txns that were committed during the transfer. Their packets are sent
        before NEWLEADER, because the learner tolerates duplicate txns only until then.
        """
        learner = self.learners.get(connection)
        if learner is not None and learner.held is not None:
            learner.release()
            self._send_newleader(learner)

    def _send_newleader(self, learner: LearnerHandler) -> None:
        learner.confirmed_zxid = max(self.last_zxid, self.epoch << 32)  # the ack of NEWLEADER covers the history
        learner.send(encode(packets.NEWLEADER, self.epoch << 32, str(self._membership.newest).encode()))

    def _receive_newleader_ack(self, learner: LearnerHandler, packet: Packet) -> None:
        if packet.type != packets.ACK or packet.zxid != self.epoch << 32:
            raise RemoteProtocolError(f"{packet!r} came from {learner!r} before it had acked NEWLEADER")
        self._synced.add(learner.server_id)
        learner.phase = Phase.BROADCAST
        if self.phase is Phase.BROADCAST:
            learner.send(encode(packets.UPTODATE, -1))
        else:
            self._begin_broadcast()

    def _begin_broadcast(self) -> None:
        if self.phase is Phase.SYNCHRONISATION and self._membership.has_quorum(self._synced):
            self.phase = Phase.BROADCAST
            self.last_zxid = self.epoch << 32
            if self._membership.activate():
                self._out.deliver.append(ConfigurationChanged(self._membership.committed))
            if self._my_id not in self._membership.committed.voters:  # no member would join it any more
                self.ended = "this member is not a voter in the new configuration"
            self._out.deliver.append(Leading(self.epoch))
            for learner in self.learners.values():
                if learner.phase is Phase.BROADCAST:
                    learner.send(encode(packets.UPTODATE, -1))

    # --- broadcast

    def propose(self, payloads: list[bytes]) -> None:
        """Propose txns to the followers and append them to the log. Their zxids must follow `last_zxid` in order."""
        first = self.last_zxid + 1
        self.last_zxid += len(payloads)
        sizes = list(map(len, payloads))
        _, smallest, largest = self.proposal_sizes
        smallest = min(sizes) if smallest < 0 else min(smallest, *sizes)
        self.proposal_sizes = sizes[-1], smallest, max(largest, *sizes)
        for payload in payloads:
            if payload[TXN_TYPE] == RECONFIG:
                self._membership.proposed = configuration_of(payload)
        txns = [Txn(zxid, payload) for zxid, payload in enumerate(payloads, first)]
        self.outstanding += txns
        encoded = packets.encode_proposals(packets.PROPOSAL, first, payloads)
        for learner in self.learners.values():
            if learner.receives and not learner.observes:
                learner.send(encoded)
        self._out.write(AppendTxns(txns))
        last = self.last_zxid
        self._out.once_persisted(lambda: self._acked_by_myself(last))

    def _acked_by_myself(self, zxid: int) -> None:
        self._acked[self._my_id] = zxid
        self._commit()

    def _commit(self) -> None:
        """Commit all outstanding proposals up to the highest zxid that a quorum has acked."""
        if not self.outstanding:
            return
        first = self.outstanding[0].zxid
        candidates = sorted({zxid for zxid in self._acked.values() if zxid >= first}, reverse=True)
        for zxid in candidates:
            if self._membership.has_quorum([id_ for id_, acked in self._acked.items() if acked >= zxid], zxid):
                break
        else:
            return
        zxid = min(zxid, self.outstanding[-1].zxid)
        self._answer_syncs(zxid)
        while first <= zxid:
            # Split the commits at each pending `sync`, so that its reply keeps its place among the txns.
            last = min(zxid, max(first, self._syncs[0].zxid)) if self._syncs else zxid
            if (proposed := self._membership.proposed) is not None and first <= proposed.version <= last:
                last = max(first, proposed.version - 1)
                if first == proposed.version:
                    self._commit_reconfig(proposed)
                    self._answer_syncs(zxid)
                    first += 1
                    continue
            self._commit_through(first, last)
            self._answer_syncs(zxid)
            first = last + 1

    def _commit_reconfig(self, configuration: Configuration) -> None:
        """Commit a reconfig txn and activate its configuration. Step down if this member is no longer a voter."""
        txn = self.outstanding.popleft()
        self._log.extend([txn])
        self._out.deliver.append(Committed([txn]))
        self._membership.activate()
        self._out.deliver.append(ConfigurationChanged(configuration))
        leader = self._my_id
        if leader not in configuration.voters:
            leader = max(configuration.voters, key=lambda id_: self._acked.get(id_, 0))
            self.ended = "this member is not a voter in the new configuration"
        designated = leader.to_bytes(8, "big", signed=True)
        for learner in self.learners.values():
            if learner.receives and learner.observes:
                learner.send(encode(packets.INFORMANDACTIVATE, txn.zxid, designated + txn.payload))
            elif learner.receives:
                learner.send(encode(packets.COMMITANDACTIVATE, txn.zxid, designated))

    def _commit_through(self, first: int, last: int) -> None:
        txns = [self.outstanding.popleft() for _ in range(last - first + 1)]
        self._log.extend(txns)
        self._out.deliver.append(Committed(txns))
        commits = packets.encode_each(packets.COMMIT, [txn.zxid for txn in txns])
        informs = b""
        for learner in self.learners.values():
            if learner.receives and learner.observes:
                informs = informs or packets.encode_proposals(packets.INFORM, first, [txn.payload for txn in txns])
                learner.send(informs)
            elif learner.receives:
                learner.send(commits)

    def sync(self, connection: int | None, zxid: int) -> None:
        """Queue a `sync`. The reply follows the commit of `zxid` and precedes any later commit.

        `zxid` is the latest proposal at the time the `sync` arrived. The pipelines rely on this order. `connection` is
        that of the learner that forwarded it. If it is None, the reply is delivered here as `Synced`.
        """
        learner = None if connection is None else self.learners.get(connection)
        if connection is None or learner is not None:
            self._syncs.append(_PendingSync(zxid, learner, self._ping_round + 1))
            self._answer_syncs()

    def _answer_syncs(self, acked_zxid: int = 0) -> None:
        """Answer the syncs that are due. A quorum has just acked `acked_zxid`, which confirms all earlier syncs."""
        while self._syncs:
            zxid, learner, ping_round = self._syncs[0]
            if self.outstanding and zxid >= self.outstanding[0].zxid:
                return
            following = {each.server_id for each in self.learners.values() if each.answered_ping_round >= ping_round}
            following |= {self._my_id} if learner is None else {self._my_id, learner.server_id}
            if acked_zxid <= zxid and not self._membership.has_quorum(following):
                if ping_round > self._ping_round:
                    self._ping(each for each in self.learners.values() if not each.observes)
                return
            self._syncs.popleft()
            if learner is None:
                self._out.deliver.append(Synced())
            elif learner.connection in self.learners:
                learner.send(encode(packets.SYNC, 0))

    def _receive_broadcast(self, learner: LearnerHandler, packet: Packet) -> None:
        connection = learner.connection
        if packet.type == packets.REQUEST:
            request = packets.decode_request(packet.data)
            self._out.requests.append(RequestReceived(connection, request, packet.authinfo))
        elif packet.type == packets.PING:
            if learner.observes:
                learner.confirmed_zxid = max(learner.confirmed_zxid, packet.zxid)
            self._out.requests.append(SessionsHeard(connection, packets.decode_sessions(packet.data)))
            if learner.unanswered_pings:
                learner.answered_ping_round = learner.unanswered_pings.popleft()
                self._answer_syncs()
        elif packet.type == packets.REVALIDATE:
            ((session_id, timeout_ms),) = packets.decode_sessions(packet.data)
            self._out.requests.append(RevalidateReceived(connection, session_id, timeout_ms))
        else:
            raise RemoteProtocolError(f"{packet!r} came from {learner!r}")

    def revalidated(self, connection: int, session_id: int, *, valid: bool) -> None:
        """Tell a learner whether a session is still valid, in reply to its REVALIDATE."""
        learner = self.learners.get(connection)
        if learner is not None:
            learner.send(encode(packets.REVALIDATE, -1, packets.encode_validity(session_id, valid=valid)))

    # --- time

    def tick(self, now_ms: int) -> None:
        timing = self._timing
        if self.phase is not Phase.BROADCAST:
            if now_ms >= self._began_ms + timing.init_ms:
                self.ended = f"no quorum of followers within initLimit ({timing.init_ms} ms)"
            return
        if now_ms < self._ping_at_ms:
            return
        self._ping_at_ms = now_ms + timing.ping_ms
        for learner in list(self.learners.values()):
            if reason := self._reason_to_drop(learner, now_ms):
                self._disconnect(learner, reason)
        self._ping(self.learners.values())
        self._check_quorum()
        if self.last_zxid & COUNTER_MASK > COUNTER_MAX:
            self.ended = "the zxids of this epoch are used up"

    def _ping(self, learners: Iterable[LearnerHandler]) -> None:
        self._ping_round += 1
        for learner in learners:
            if learner.phase is Phase.BROADCAST:
                learner.unanswered_pings.append(self._ping_round)
                learner.send(encode(packets.PING, self.last_zxid))

    def _reason_to_drop(self, learner: LearnerHandler, now_ms: int) -> str | None:
        """Return why a learner is too slow to keep, or None. Its clients read stale data, and its backlog grows."""
        timeout_ms = self._timing.sync_ms if learner.phase is Phase.BROADCAST else self._timing.init_ms
        if now_ms >= learner.heard_ms + timeout_ms:
            return f"has sent nothing for {timeout_ms} ms"
        if learner.phase is Phase.BROADCAST and learner.measure_lag_ms(self.last_zxid, now_ms) >= timeout_ms:
            return f"has not confirmed a txn within syncLimit ({timeout_ms} ms)"
        backlog = self._unsent_bytes(learner.connection) + sum(map(len, learner.held or ()))
        if backlog > BACKLOG_BYTES_MAX + sum(len(txn.payload) for txn in self.outstanding):
            return f"has a backlog of {backlog} bytes"
        return None

    def next_deadline(self) -> int:
        return self._ping_at_ms if self.phase is Phase.BROADCAST else self._began_ms + self._timing.init_ms

    def _check_quorum(self) -> None:
        """Step down if the leader and its synced followers no longer form a quorum.

        Nothing could be committed, and a returning follower would not join a leader that has no quorum.
        """
        if self.phase is Phase.BROADCAST and not self._membership.has_quorum({self._my_id, *self.followers}):
            self.ended = "no quorum of followers is left"

    @property
    def synced_members(self) -> set[int]:
        """The ids of this leader and of all learners that are in sync with it."""
        return {self._my_id, *self.followers, *self.observers}

    @property
    def observers(self) -> list[int]:
        """The ids of the observers that are in sync with this leader."""
        return [each.server_id for each in self.learners.values() if each.phase is Phase.BROADCAST and each.observes]

    @property
    def pending_syncs(self) -> int:
        return len(self._syncs)

    def uptime_ms(self, now_ms: int) -> int:
        """Return the time since this member was elected."""
        return now_ms - self._began_ms

    @property
    def followers(self) -> list[int]:
        """The ids of the followers that are in sync with this leader and receive its proposals."""
        return [
            each.server_id for each in self.learners.values() if each.phase is Phase.BROADCAST and not each.observes
        ]
