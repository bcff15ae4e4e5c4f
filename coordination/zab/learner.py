"""The learner's side of Zab: a follower or an observer, for the lifetime of one connection to the leader.

The history that the leader sends is buffered in memory, and written to disk only when NEWLEADER marks it as complete.
An interrupted synchronisation therefore changes neither the disk nor the tree.

ZooKeeper counterparts: Learner, Follower, Observer.
"""

from collections import deque
from collections.abc import Callable, Iterable
from enum import Enum, auto
from functools import partial

from coordination.errors import RemoteProtocolError
from coordination.zab import packets
from coordination.zab.learner_handler import CommittedLog
from coordination.zab.membership import RECONFIG, TXN_TYPE, Membership, Timing, configuration_of, parse_configuration
from coordination.zab.packets import AuthInfo, ForwardedRequest, Packet, encode
from coordination.zab.peer_output import (
    AppendTxns,
    Committed,
    ConfigurationChanged,
    Following,
    InstallSnapshot,
    Outgoing,
    RejectedError,
    Revalidated,
    SaveAcceptedEpoch,
    SaveCurrentEpoch,
    Synced,
    Synchronised,
    TruncateLog,
    Txn,
)


class Phase(Enum):
    DISCOVERY = auto()
    """Waiting for the leader's epoch (LEADERINFO)."""
    HISTORY = auto()
    """Receiving the leader's history, which ends with NEWLEADER."""
    WRITING = auto()
    """Writing the leader's history to disk."""
    ACKED = auto()
    """NEWLEADER has been acked; waiting for UPTODATE."""
    BROADCAST = auto()


_UNTIL_NEWLEADER = (Phase.DISCOVERY, Phase.HISTORY)


class SnapshotNeededError(RejectedError):
    """The leader sent a TRUNC to a zxid before this member's snapshot, so a new snapshot is needed.

    A leader sends its history before a quorum has it. If it then dies, the next leader may lack the latest txns. A log
    can be truncated, but a snapshot that contains those txns cannot. This member therefore reconnects and reports zxid
    0, to which every leader replies with a snapshot. It reports 0 only to the leader of this epoch, which has already
    seen its real zxid, and it keeps its data until the new snapshot has arrived.
    """

    def __init__(self, epoch: int, snapshot_zxid: int) -> None:
        super().__init__(f"the log cannot be truncated below the snapshot 0x{snapshot_zxid:x}; a new one is needed")
        self.epoch = epoch


class Learner:
    def __init__(
        self,
        my_id: int,
        leader: int,
        connection: int,
        membership: Membership,
        log: CommittedLog,
        out: Outgoing,
        timing: Timing,
        now_ms: int,
        *,
        observes: bool = False,
        heard_sessions: Callable[[], Iterable[tuple[int, int]]] = tuple,
        snapshot_epoch: int = 0,
        abstains: bool = False,
    ) -> None:
        """Send FOLLOWERINFO or OBSERVERINFO over `connection`, a new connection to the leader's quorum port.

        `heard_sessions` returns the id and timeout in ms of each session that was active since the previous call. See
        `SnapshotNeededError` for `snapshot_epoch`, and `QuorumPeer.abstains` for `abstains`.
        """
        self._my_id = my_id
        self.leader = leader
        self.connection = connection
        self.observes = observes
        self.phase = Phase.DISCOVERY
        self.epoch = 0
        self._membership = membership
        self._log = log
        self._out = out
        self._timing = timing
        self._heard_sessions = heard_sessions
        self._snapshot_epoch = snapshot_epoch
        self._abstains = abstains
        self._sync: Packet | None = None
        """The DIFF, TRUNC or SNAP packet that started the synchronisation."""
        self._proposed: deque[Txn] = deque()
        self._committed: deque[Txn] = deque()
        """Committed txns that have not been delivered yet. Delivery waits until they are on this member's disk."""
        self._persisted_zxid = out.last_zxid
        self._syncs: deque[int] = deque()
        """For each undelivered SYNC reply, the zxid of the last commit that preceded it."""
        self.proposals_received = self.commits_received = 0
        self._heard_ms = now_ms
        self._began_ms = now_ms
        self.ended: str | None = None
        """The reason why this member must stop following, or None while it can continue."""
        type_ = packets.OBSERVERINFO if observes else packets.FOLLOWERINFO
        self._send(encode(type_, out.accepted_epoch << 32, packets.encode_learner_info(my_id)))

    def _send(self, encoded: bytes) -> None:
        self._out.send.append((self.connection, encoded))

    @property
    def tail(self) -> list[Txn]:
        """The txns that were logged, or are being logged, but have not been delivered as committed."""
        return [] if self.phase in _UNTIL_NEWLEADER else [*self._committed, *self._proposed]

    # --- discovery and synchronisation

    def receive(self, received: Iterable[Packet], now_ms: int) -> None:
        """Handle packets from the leader.

        Raises `RemoteProtocolError` or `RejectedError` if this member must stop following.
        """
        self._heard_ms = now_ms
        pending = deque(received)
        while pending and self.phase in _UNTIL_NEWLEADER:
            if self.phase is Phase.DISCOVERY:
                self._accept_epoch(pending.popleft())
            else:
                self._receive_history(pending.popleft())
        if pending:
            self._receive_broadcast(pending)

    def _accept_epoch(self, packet: Packet) -> None:
        if packet.type != packets.LEADERINFO:
            raise RemoteProtocolError(f"{packet!r} came where LEADERINFO was expected")
        out, epoch = self._out, packet.zxid >> 32
        if epoch < out.accepted_epoch:
            raise RejectedError(f"the leader's epoch {epoch} is older than {out.accepted_epoch}, accepted before")
        # Reply with epoch -1 if this ack must not count towards the leader's quorum: either this member has already
        # accepted the epoch, or its disk was wiped and it cannot vouch for the leader's history.
        current_epoch = out.current_epoch if epoch > out.accepted_epoch and not self._abstains else -1
        self.epoch = epoch
        self.phase = Phase.HISTORY
        if epoch > out.accepted_epoch:
            out.write(SaveAcceptedEpoch(epoch))
        last_zxid = 0 if epoch == self._snapshot_epoch else out.last_zxid
        summary = encode(packets.ACKEPOCH, last_zxid, current_epoch.to_bytes(4, "big", signed=True))
        out.once_persisted(lambda: self._send(summary))

    def _receive_history(self, packet: Packet) -> None:
        type_ = packet.type
        if self._sync is None:
            if type_ not in (packets.DIFF, packets.TRUNC, packets.SNAP):
                raise RemoteProtocolError(f"{packet!r} came where DIFF, TRUNC or SNAP was expected")
            if type_ == packets.TRUNC and packet.zxid < self._out.snapshot_zxid:
                raise SnapshotNeededError(self.epoch, self._out.snapshot_zxid)
            self._sync = packet
        elif type_ == packets.PROPOSAL:
            self._proposed.append(_txn(packet))
        elif type_ in (packets.COMMIT, packets.COMMITANDACTIVATE):
            self._commit(packet.zxid)
        elif type_ in (packets.INFORM, packets.INFORMANDACTIVATE):
            self._committed.append(_txn(packet))
        elif type_ == packets.NEWLEADER:  # carries the leader's latest configuration
            self._apply_configuration(packet.data)
            self._apply_history(self._sync)
        else:
            raise RemoteProtocolError(f"{packet!r} came before NEWLEADER")

    def _apply_configuration(self, data: bytes | None) -> None:
        """Adopt the leader's latest configuration, discarding a local proposal that is not in the leader's history."""
        newest = parse_configuration(data.decode()) if data else self._membership.committed
        self._membership.proposed = newest if newest.version > self._membership.committed.version else None

    def _apply_history(self, sync: Packet) -> None:
        """Write the received history to disk, then write currentEpoch, then ack NEWLEADER."""
        out, log = self._out, self._log
        txns = [*self._committed, *self._proposed]
        end = sync.zxid if sync.type == packets.SNAP else min(sync.zxid, out.last_zxid)
        if txns and txns[0].zxid <= (end if sync.type != packets.DIFF else out.last_zxid):
            raise RemoteProtocolError(f"the leader's history resumes at 0x{txns[0].zxid:x}, which is already logged")
        self.phase = Phase.WRITING
        if sync.type == packets.TRUNC and end < out.last_zxid:
            log.truncate(end)
            out.write(TruncateLog(end))
        elif sync.type == packets.SNAP:
            assert sync.data is not None
            log.restart(end)
            out.write(InstallSnapshot(end, sync.data))
        if txns:
            out.write(AppendTxns(txns))
        out.write(SaveCurrentEpoch(self.epoch))
        committed = list(self._committed)
        self._committed.clear()
        if committed:
            log.extend(committed)
            out.deliver.append(Synchronised(committed))
        open_zxids = [txn.zxid for txn in self._proposed]
        out.once_persisted(lambda: self._ack_history(open_zxids))

    def _ack_history(self, open_zxids: list[int]) -> None:
        self.phase = Phase.ACKED
        self._send(encode(packets.ACK, self.epoch << 32))
        if open_zxids:
            self._ack(open_zxids)

    # --- broadcast

    def _receive_broadcast(self, received: Iterable[Packet]) -> None:
        txns: list[Txn] = []
        pings: list[int] = []
        proposal, commit, inform = packets.PROPOSAL, packets.COMMIT, packets.INFORM
        proposed, committed = self._proposed, self._committed
        for packet in received:
            type_ = packet.type
            if type_ == proposal:
                txn = _txn(packet)
                txns.append(txn)
                proposed.append(txn)
                if txn.payload[TXN_TYPE] == RECONFIG:
                    self._membership.proposed = configuration_of(txn.payload)
            elif type_ == commit:
                self._commit(packet.zxid)
            elif type_ == inform:
                txn = _txn(packet)
                txns.append(txn)
                committed.append(txn)
            elif type_ == packets.COMMITANDACTIVATE:
                self._commit(packet.zxid)
                self._activate(packet)
            elif type_ == packets.INFORMANDACTIVATE:
                self._activate(packet)
                txn = _txn(packet)
                txns.append(txn)
                committed.append(txn)
            elif type_ == packets.PING:
                if self.phase is Phase.BROADCAST:  # the leader expects no reply before UPTODATE
                    pings.append(packet.zxid)
            elif type_ == packets.SYNC:
                self._syncs.append(committed[-1].zxid if committed else 0)
                self._deliver()
            elif type_ == packets.REVALIDATE:
                self._out.deliver.append(Revalidated(*packets.decode_validity(packet.data)))
            elif type_ == packets.UPTODATE and self.phase is Phase.ACKED:
                self._deliver()
                self.phase = Phase.BROADCAST
                newest = self._membership.newest
                if self._is_committed(newest.version) and self._membership.activate():
                    self._out.deliver.append(ConfigurationChanged(newest))
                self._out.deliver.append(Following(self.leader, self.epoch))
            else:
                raise RemoteProtocolError(f"{packet!r} came in the phase {self.phase.name.lower()}")
        if txns:
            if self.observes:
                self.commits_received += len(txns)
            else:
                self.proposals_received += len(txns)
            if txns[0].zxid <= self._out.last_zxid:
                raise RemoteProtocolError(f"the txn 0x{txns[0].zxid:x} came after 0x{self._out.last_zxid:x}")
            self._out.write(AppendTxns(txns))
            zxids = [txn.zxid for txn in txns]
            self._out.once_persisted(lambda: self._ack(zxids))
        for zxid in pings:
            if self.observes:  # the reply is an observer's only ack, so it must reveal a disk that hangs
                self._out.once_persisted(partial(self._answer_ping, zxid))
            else:
                self._answer_ping(zxid)
        self._deliver()

    def _answer_ping(self, zxid: int) -> None:
        self._send(encode(packets.PING, zxid, packets.encode_sessions(self._heard_sessions())))

    def _is_committed(self, zxid: int) -> bool:
        """Return True if the leader has committed its history up to `zxid`. Valid once UPTODATE has arrived."""
        if self._proposed:
            return zxid < self._proposed[0].zxid
        last_zxid = self._committed[-1].zxid if self._committed else self._log.last_zxid
        return zxid <= max(last_zxid, self.epoch << 32)

    def _commit(self, zxid: int) -> None:
        if not self._proposed or self._proposed[0].zxid != zxid:
            raise RemoteProtocolError(f"the txn 0x{zxid:x} was committed, but is not the oldest pending proposal")
        self._committed.append(self._proposed.popleft())
        self.commits_received += 1

    def _activate(self, packet: Packet) -> None:
        """Activate a committed configuration. Stop following if it changes the leader or this member's role."""
        data = packet.data or b""
        if packet.type == packets.INFORMANDACTIVATE:
            self._membership.proposed = configuration_of(data[8:])
        if self._membership.activate():
            self._out.deliver.append(ConfigurationChanged(self._membership.committed))
        if int.from_bytes(data[:8], "big", signed=True) != self.leader:
            self.ended = "the new configuration has another leader"
        elif (self._my_id in self._membership.committed.observers) != self.observes:
            self.ended = "this member has another role in the new configuration"

    def _ack(self, zxids: list[int]) -> None:
        """Ack txns that have reached the disk (observers send no acks), and deliver those that are committed."""
        self._persisted_zxid = zxids[-1]
        if not self.observes:
            self._send(packets.encode_each(packets.ACK, zxids))
        self._deliver()

    def _deliver(self) -> None:
        """Deliver the txns that are both committed and on disk, interleaved with SYNC replies in the leader's order."""
        if self.phase is Phase.WRITING:
            return
        committed, syncs, deliver = self._committed, self._syncs, self._out.deliver
        while committed or syncs:
            limit = min(syncs[0], self._persisted_zxid) if syncs else self._persisted_zxid
            txns: list[Txn] = []
            while committed and committed[0].zxid <= limit:
                txns.append(committed.popleft())
            if txns:
                self._log.extend(txns)
                deliver.append(Committed(txns))
            if not syncs or (committed and committed[0].zxid <= syncs[0]):
                break
            syncs.popleft()
            deliver.append(Synced())

    # --- requests of this member's clients

    def forward(self, session_id: int, cxid: int, opcode: int, record: bytes, authinfo: AuthInfo | None) -> None:
        """Forward a client's request to the leader. `authinfo` holds the client's identities."""
        request = ForwardedRequest(session_id, cxid, opcode, record)
        self._send(encode(packets.REQUEST, -1, request.encode(), authinfo))

    def revalidate(self, session_id: int, timeout_ms: int) -> None:
        """Ask the leader whether a session is still valid. The reply is delivered as `Revalidated`."""
        self._send(encode(packets.REVALIDATE, -1, packets.encode_sessions([(session_id, timeout_ms)])))

    # --- time

    def tick(self, now_ms: int) -> None:
        if now_ms < self.next_deadline():
            return
        if self.phase is Phase.BROADCAST:
            self.ended = f"no packet from the leader within syncLimit ({self._timing.sync_ms} ms)"
        else:
            self.ended = f"not synchronised with the leader within initLimit ({self._timing.init_ms} ms)"

    def next_deadline(self) -> int:
        if self.phase is Phase.BROADCAST:
            return self._heard_ms + self._timing.sync_ms
        return max(self._began_ms, self._heard_ms) + self._timing.init_ms


def _txn(packet: Packet) -> Txn:
    if packet.data is None:
        raise RemoteProtocolError(f"{packet!r} holds no txn")
    payload = packet.data[8:] if packet.type == packets.INFORMANDACTIVATE else packet.data
    return tuple.__new__(Txn, (packet.zxid, payload))  # faster than the constructor
