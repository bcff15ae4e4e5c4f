"""The invariants of the servers. They are judged by what the disks have synced, and not by what a server believes."""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable
from pathlib import Path

from coordination.processors.context import LEADER, LEARNER, Context
from coordination.processors.ensemble_role import EnsembleRole
from coordination.processors.final import Final
from coordination.processors.proposals import Proposals
from coordination.server import ensemble_member
from coordination.server.server_loop import ServerLoop, Standalone
from coordination.storage.log_file import ZXID
from coordination.storage.snapshot import SnapshotWriter
from coordination.storage.txn_log import TxnLog
from coordination.storage.txn_snap_log import ACCEPTED_EPOCH, CURRENT_EPOCH, TxnSnapLog
from coordination.tree.txn import HEADER
from coordination.zab import leader as leader_module
from coordination.zab.leader import Leader
from coordination.zab.leader_election import LeaderElection, Vote
from coordination.zab.learner_handler import LearnerHandler, Phase
from coordination.zab.membership import Configuration
from coordination.zab.quorum_peer import QuorumPeer
from tests.simulation.hooks import before_each_call
from tests.simulation.system.kernel import kernel

from .server_disk import ServerDisk
from .service import Service

NOTIFICATIONS_PER_S_MAX = 500


class ServerInvariants:
    """Feeds the service's `Commits`, and checks these invariants:

    * A server applies a txn only when a quorum has synced it, and applies all txns in the same order.
    * A leader synchronises its learners only when a quorum has synced its epoch as acceptedEpoch.
    * A learner saves that epoch as currentEpoch only when it has synced the leader's history.
    * A member begins to serve only when it has synced the epoch as currentEpoch, and its log has no abandoned txn.
    * It then has exactly the znodes and sessions that its last zxid stands for, and serves only while it has a role.
    * A snapshot holds only committed txns.
    * A member's vote covers its newest snapshot, also if that is ahead of its log.
    * It does not truncate its log below a snapshot that it has received, which may hold txns that never committed.
    * A leader keeps no learner that has not synced a txn after twice syncLimit, or whose backlog stays over the limit.
    * Members do not answer each other's election notifications without end.
    """

    def __init__(self, service: Service) -> None:
        self._service = service
        self._commits = service.commits
        self._committed_at_pings: dict[LearnerHandler, list[int]] = defaultdict(list)
        self._over_limit: set[LearnerHandler] = set()
        self._uncommitted_in: dict[SnapshotWriter, int] = {}
        self._received_snapshots: set[tuple[int, int]] = set()  # server id and zxid
        self._notifications = Counter[tuple[int, int, int]]()  # by sender, receiver and second
        before_each_call(QuorumPeer, "notified", self._notified)
        before_each_call(Proposals, "take", self._proposing)
        before_each_call(Final, "commit", self._applying)
        before_each_call(Leader, "_begin_synchronisation", self._synchronising)
        before_each_call(Leader, "tick", self._ticking)
        before_each_call(ensemble_member, "write_epoch", self._saving_epoch)
        before_each_call(EnsembleRole, "_begin", self._beginning_role)
        before_each_call(TxnSnapLog, "begin_snapshot", self._taking_snapshot)
        before_each_call(QuorumPeer, "__init__", self._starting_peer)
        before_each_call(LeaderElection, "start", self._voting)
        before_each_call(TxnSnapLog, "install_snapshot", self._installing_snapshot)
        before_each_call(TxnLog, "truncate", self._truncating)
        before_each_call(SnapshotWriter, "next_slice", self._copying_znodes)
        before_each_call(SnapshotWriter, "finish", self._finishing_snapshot)
        before_each_call(ServerLoop, "run", self._starting_loop)
        before_each_call(ServerLoop, "_turn", self._turning)

    def _notified(self, peer: QuorumPeer, sender: int, _notification: object) -> None:
        key = sender, peer.my_id, int(kernel.now)
        self._notifications[key] += 1
        if self._notifications[key] > NOTIFICATIONS_PER_S_MAX:
            kernel.fail(f"server {sender} floods {kernel.current.name} with election notifications")

    def _proposing(self, proposals: Proposals) -> None:
        for payload in proposals._payloads:
            self._commits.propose(ZXID.unpack_from(payload)[0], payload)

    def _applying(self, final: Final, up_to: int) -> None:
        commits, name, previous = self._commits, kernel.current.name, final._tree.last_zxid
        for header in (each.header for each in final._proposals.outstanding if each.header.zxid <= up_to):
            zxid, before = header.zxid, commits.configuration
            if commits.commit(zxid):
                self._expect_txn_on_quorum(zxid, before, commits.configuration)
            if not commits.payloads[zxid].startswith(HEADER.pack(*header)):
                kernel.fail(f"{name} applies another txn as {zxid:#x}")
            if commits.last_txn(zxid - 1) != commits.last_txn(previous):
                kernel.fail(f"{name} applies {zxid:#x} after {previous:#x}")
            previous = zxid

    def _synchronising(self, leader: Leader) -> None:
        self._commits.begin_epoch(leader.epoch, leader._log.last_zxid)
        self._expect_epoch_on_quorum(ACCEPTED_EPOCH, leader.epoch, leader._membership.committed)

    def _saving_epoch(self, _directory: Path, name: str, epoch: int) -> None:
        zxid = self._commits.epoch_starts.get(epoch)  # a leader saves it before the epoch begins
        if name == CURRENT_EPOCH and zxid and not self._has_txn(zxid)(kernel.current.disk):
            kernel.fail(f"{kernel.current.name} saves {name} {epoch} before it has synced the txn {zxid:#x}")

    def _beginning_role(self, role: EnsembleRole, _name: str, zxid: int) -> None:
        server, epoch = kernel.current, zxid >> 32
        if not server.disk.has_synced_epoch(CURRENT_EPOCH, epoch):
            kernel.fail(f"{server.name} serves in epoch {epoch}, which it has not synced as {CURRENT_EPOCH}")
        if self._commits.commit(zxid):  # the leader's history includes txns that no earlier leader has committed
            self._expect_txn_on_quorum(self._commits.tree.last_zxid, self._commits.configuration)
        logs = server.disk.synced_logs()
        for old, payload in self._commits.payloads.items():
            if old < zxid and not self._commits.is_committed(old) and payload in logs:
                kernel.fail(f"{server.name} serves in epoch {epoch}, but its log still has the abandoned txn {old:#x}")
        self._check_state(role._context)

    def _taking_snapshot(self, _store: TxnSnapLog, zxid: int, *_content: object) -> None:
        if not self._commits.is_committed(self._commits.last_txn(zxid)):
            kernel.fail(f"{kernel.current.name} takes a snapshot of {zxid:#x}, which is not committed")

    def _voting(self, _election: LeaderElection, _membership: object, vote: Vote, _now_ms: int) -> None:
        snapshot_zxid = kernel.current.disk.newest_snapshot_zxid()
        if 0 <= vote.zxid < self._commits.last_txn(snapshot_zxid):
            kernel.fail(f"{kernel.current.name} votes with {vote.zxid:#x}, but has a snapshot of {snapshot_zxid:#x}")

    def _starting_peer(self, _peer: QuorumPeer, *_arguments: object, snapshot_zxid: int, **_options: object) -> None:
        """Check the bound of later truncations at a restart, because few histories go on to such a TRUNC."""
        server = kernel.current
        newest_zxid = server.disk.newest_snapshot_zxid()
        if snapshot_zxid < newest_zxid and (server.id, newest_zxid) in self._received_snapshots:
            kernel.fail(f"{server.name} restarts without knowing of a leader's snapshot of {newest_zxid:#x}")

    def _installing_snapshot(self, _store: TxnSnapLog, zxid: int, _content: bytes) -> None:
        self._received_snapshots.add((kernel.current.id, zxid))

    def _truncating(self, _log: TxnLog, zxid: int) -> None:
        server = kernel.current
        snapshot_zxid = server.disk.newest_snapshot_zxid()
        if 0 < zxid < snapshot_zxid and (server.id, snapshot_zxid) in self._received_snapshots:
            kernel.fail(
                f"{server.name} truncates its log to {zxid:#x}, below a leader's snapshot of {snapshot_zxid:#x}"
            )

    def _copying_znodes(self, snapshot: SnapshotWriter, *_count: int) -> None:
        if snapshot.zxid:  # the snapshot of an empty tree precedes the server loop
            zxid = kernel.current.server._loop._pipeline.tree.last_zxid
            if not self._commits.is_committed(self._commits.last_txn(zxid)):
                self._uncommitted_in[snapshot] = zxid

    def _finishing_snapshot(self, snapshot: SnapshotWriter) -> None:
        if zxid := self._uncommitted_in.get(snapshot):
            kernel.fail(f"{kernel.current.name} finishes a snapshot with {zxid:#x}, which was not committed")

    def _starting_loop(self, loop: ServerLoop) -> None:
        if isinstance(loop._replication, Standalone):
            if self._commits.commit(zxid := loop._pipeline.tree.last_zxid):
                self._expect_txn_on_quorum(zxid, self._commits.configuration)
            if zxid < self._commits.tree.last_zxid:
                kernel.fail(f"{kernel.current.name} has lost the txns after {zxid:#x}")
            self._check_state(loop._pipeline._context)

    def _check_state(self, context: Context) -> None:
        name, zxid = kernel.current.name, context.tree.last_zxid
        if not self._commits.is_committed(self._commits.last_txn(zxid)):
            kernel.fail(f"{name} serves the txn {zxid:#x}, which is not committed")
        elif differences := self._commits.differences(context.tree, context.sessions.by_id):
            kernel.fail(f"{name} serves a wrong state at {zxid:#x}: {differences[0]}")

    def _turning(self, loop: ServerLoop, _ready: object) -> None:
        has_role = kernel.current.serves or loop._replication.is_ready  # its end may not have been delivered yet
        if not has_role and loop._pipeline._context.role in (LEADER, LEARNER):
            kernel.fail(f"{kernel.current.name} serves clients, although it neither leads nor follows")

    def _ticking(self, leader: Leader, now_ms: int) -> None:
        """Check the learners at each ping. Time is counted in pings, because the leader may be paused or blocked."""
        if leader.phase is not Phase.BROADCAST or now_ms < leader.next_deadline():
            return
        lag_pings_max = 2 * leader._timing.sync_ms // leader._timing.ping_ms + 3
        backlog_max = leader_module.BACKLOG_BYTES_MAX + sum(len(txn.payload) for txn in leader.outstanding)
        connections = kernel.current.server._member._quorum_port._connections
        for learner in leader.learners.values():
            if learner in self._over_limit:
                kernel.fail(f"{kernel.current.name} keeps {learner!r}, whose backlog was over the limit")
            unsent = connections[learner.connection]._unsent if learner.connection in connections else ()
            if sum(map(len, (*unsent, *(learner.held or ())))) > backlog_max:
                self._over_limit.add(learner)
            if learner.phase is Phase.BROADCAST:
                zxids = self._committed_at_pings[learner]
                zxids.append(self._commits.last_txn(leader._log.last_zxid))
                zxid = zxids.pop(0) if len(zxids) > lag_pings_max else 0
                if zxid and not self._has_txn(zxid)(self._service.disks[learner.server_id]):
                    kernel.fail(f"{kernel.current.name} keeps {learner!r}, which has not synced {zxid:#x} in time")

    def _has_txn(self, zxid: int) -> Callable[[ServerDisk], bool]:
        return lambda disk: disk.has_synced_txn(zxid, self._commits.payloads[zxid])

    def _expect_txn_on_quorum(self, zxid: int, *configurations: Configuration) -> None:
        self._expect_on_quorum(f"the txn {zxid:#x}", self._has_txn(zxid), configurations)

    def _expect_epoch_on_quorum(self, name: str, epoch: int, *configurations: Configuration) -> None:
        self._expect_on_quorum(f"{name} {epoch}", lambda disk: disk.has_synced_epoch(name, epoch), configurations)

    def _expect_on_quorum(
        self, subject: str, is_synced: Callable[[ServerDisk], bool], configurations: Iterable[Configuration]
    ) -> None:
        ids = [server_id for server_id, disk in self._service.disks.items() if is_synced(disk)]
        if not all(configuration.has_quorum(ids) for configuration in configurations):
            kernel.fail(f"{kernel.current.name} relies on {subject}, which only the servers {ids} have synced")
