"""The I/O shell around `QuorumPeer`: connects it to the other members, the disk and the request pipeline.

In each iteration, the server loop calls `receive` with the ready sockets and `replicate` with the new txns. A
standalone server uses `Standalone` instead of `EnsembleMember`.

* The actions of a `PeerOutput` are executed in order, and a write is reported only once it is on disk.
* Txns are appended by the log writer, which may sync them in the background. All other writes are rare; they wait for
  the log writer and then run synchronously.
"""

import socket
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from operator import itemgetter
from typing import assert_never

import trio

from coordination.auth.acl import Identities, Identity
from coordination.errors import ReconfigInProcessError
from coordination.processors.pipeline import Pipeline
from coordination.properties import is_loopback
from coordination.server.client_sockets import Poller
from coordination.server.ensemble_config import EnsembleSettings, write_dynamic_configuration
from coordination.server.group_commit import LogWriter
from coordination.server.member_ports import ElectionPort, MemberSockets, QuorumPort
from coordination.server.server_config import Config
from coordination.server.server_log import ServerLog
from coordination.server.server_stats import ElectionStats, StorageStats
from coordination.server.snapshots_and_recovery import (
    Snapshotter,
    check_history,
    collector_off,
    finish_interrupted_snap,
    read_epochs,
    recover,
    snapshot_for_learner,
)
from coordination.server.tls_socket import MemberTls
from coordination.storage.txn_snap_log import ACCEPTED_EPOCH, CURRENT_EPOCH, TxnSnapLog, write_epoch
from coordination.text_files import TextFileError
from coordination.tree.data_tree import CONFIG_PATH
from coordination.wire import opcodes
from coordination.wire.requests import Reconfig
from coordination.zab.leader import Leader
from coordination.zab.leader_election import EMPTY_ZXID, Notification, ServerState
from coordination.zab.learner import Learner
from coordination.zab.learner_handler import CommittedLog
from coordination.zab.membership import Configuration, parse_configuration, reconfigure
from coordination.zab.packets import AUTHINFOS_KEPT, AuthInfo
from coordination.zab.peer_output import (
    AppendTxns,
    Committed,
    ConfigurationChanged,
    Delivery,
    Following,
    HungUp,
    InstallSnapshot,
    Leading,
    Looking,
    PeerOutput,
    RequestReceived,
    Revalidated,
    RevalidateReceived,
    SaveAcceptedEpoch,
    SaveCurrentEpoch,
    SessionsHeard,
    Synced,
    Synchronised,
    TruncateLog,
    Write,
)
from coordination.zab.quorum_peer import QuorumPeer

READ_ONLY_AFTER_MS = 2000
INITIALIZE = "initialize"
"""The name of the marker file for a new ensemble.

It lets a member with db.autocreate=false vote despite an empty database.
"""


@dataclass(slots=True)
class _PendingAppend:
    """An append to the txn log that is not yet known to be durable."""

    last_zxid: int
    write_index: int


class EnsembleMember:
    def __init__(
        self,
        config: Config,
        ensemble: EnsembleSettings,
        pipeline: Pipeline,
        store: TxnSnapLog,
        committed_log: CommittedLog,
        log_writer: LogWriter,
        snapshotter: Snapshotter,
        server_log: ServerLog,
        storage_stats: StorageStats,
    ) -> None:
        """Create the member. `committed_log` must end with the last txn on disk. Raises `StorageError`."""
        self._ensemble = ensemble
        self._pipeline = pipeline
        self._store = store
        self._log_writer = log_writer
        self._snapshotter = snapshotter
        self._server_log = server_log
        self._storage_stats = storage_stats
        reconfig_enabled = config.pipeline.reconfig_enabled
        self._config_file = config.file if reconfig_enabled else None
        """The zoo.cfg that a reconfig rewrites, or None if reconfig is disabled."""
        self._client_port = config.port
        self._client_host = "" if config.host_is_default else config.hosts[0]
        directories = () if ensemble.votes_when_empty else (store.directory, store.log.directory)
        self._initialize_files = {directory.parent / INITIALIZE for directory in directories}
        check_history(store)
        finish_interrupted_snap(store)
        accepted_epoch, current_epoch = read_epochs(store)
        logged_configuration = pipeline.tree.get(CONFIG_PATH).data if reconfig_enabled else None
        self.peer = QuorumPeer(
            ensemble.my_id,
            ensemble.configuration,
            ensemble.timing,
            accepted_epoch=accepted_epoch,
            current_epoch=current_epoch,
            log=committed_log,
            snapshot_zxid=store.newest_snapshot_zxid(),
            heard_sessions=pipeline.ensemble.take_touched_sessions,
            unsent_bytes=lambda connection: self._quorum_port.unsent_bytes(connection),
            reconfig_enabled=reconfig_enabled,
            logged_configuration=parse_configuration(logged_configuration.decode()) if logged_configuration else None,
            votes_when_empty=ensemble.votes_when_empty or any(file.exists() for file in self._initialize_files),
            packet_bytes_max=ensemble.packet_bytes_max,
        )
        self._read_only_at_ms: int | None = None
        self.first_served = trio.Event()
        """Set when this member first starts serving clients."""
        self._sockets: MemberSockets
        self._election_port: ElectionPort
        self._quorum_port: QuorumPort
        self._member_pipeline = MemberPipeline(self.peer, pipeline)
        self.elections = ElectionStats()
        self._unavailable_since_ms: int | None = pipeline.now_ms
        """The time at which this member stopped serving clients, or None while it serves them."""
        self._last_vote: tuple[int, int, int] | None = None
        self._appends: deque[_PendingAppend] = deque()

    def start(
        self, listeners: list[socket.socket], poller: Poller, nursery: trio.Nursery, on_event: Callable[[], None]
    ) -> None:
        """Start accepting connections from other members, and begin the first election. Raises `ConfigError`.

        `listeners` holds the sockets of the quorum port and the election port. See `MemberSockets` for `on_event`.
        """
        quorum_listener, election_listener = listeners
        settings = self._ensemble.tls
        tls = None if settings is None else MemberTls(settings, self.peer, self._server_log)
        for listener in listeners:
            host, port = listener.getsockname()[:2]
            if (settings is None or settings.accepts_plain) and not is_loopback(host):
                # Anyone who can reach a plain quorum port has full access, because forwarded identities are trusted.
                self._server_log.write("quorum_port_open", host=host, port=port)
        self._sockets = MemberSockets(
            poller, nursery, on_event, tls, self._server_log, keep_alive=self._ensemble.keep_alive
        )
        timeout_ms = self._ensemble.connect_timeout_ms
        self._election_port = ElectionPort(self.peer, election_listener, self._sockets, self._server_log, timeout_ms)
        self._quorum_port = QuorumPort(self.peer, quorum_listener, self._sockets)
        self._snapshotter.pause()
        self._pipeline.ensemble.stop_serving()
        self._pipeline.ensemble.allow_reconfig(self._reconfigure)
        self._show_configuration()
        self.peer.now_ms = self._pipeline.now_ms
        self._await_read_only()
        self.peer.start()
        if self.peer.abstains:
            message = (
                "db.autocreate=false and the database is empty, so this member does not vote until it has copied a "
                f"leader's data. If the ensemble is new, create {self._store.directory.parent / INITIALIZE} and restart"
            )
            self._server_log.write("empty_database", what=message)
        self._report_missing()

    @property
    def decides_writes(self) -> bool:
        return isinstance(self._member_pipeline.role, Leader)

    # --- called by the server loop

    def receive(self, ready: Iterable[tuple[int, int]]) -> None:
        """Read from the other members, and turn forwarded requests into txns for the next `replicate` call."""
        self.peer.now_ms = self._pipeline.now_ms
        self._sockets.receive(ready)
        self._member_pipeline.decide_requests()

    def replicate(self, txns: list[bytes]) -> None:
        """Propose `txns` (leader) or forward client requests (learner), then execute all pending protocol actions."""
        output = self.peer.output
        self._member_pipeline.replicate(txns)
        self._report_durable()
        while output.is_ready:
            self._process_outputs(output.take())
            self._report_durable()

    @property
    def is_ready(self) -> bool:
        """True if there is work to do even though no socket is ready."""
        return self.peer.output.is_ready or self._sockets.has_results

    def tick(self) -> None:
        self.peer.now_ms = self._pipeline.now_ms
        self.peer.tick()
        self._member_pipeline.tick()
        if self._read_only_at_ms is not None and self._pipeline.now_ms >= self._read_only_at_ms:
            self._read_only_at_ms = None
            self.peer.serves_read_only = True
            self._server_log.write("read_only")
            self._pipeline.ensemble.serve_read_only()

    def next_deadline(self) -> int | None:
        deadlines = (self.peer.next_deadline(), self._read_only_at_ms)
        return min((each for each in deadlines if each is not None), default=None)

    def _await_read_only(self) -> None:
        """Leave read-only mode and, if it is enabled, schedule it to start again unless a leader is found first."""
        self.peer.serves_read_only = False
        if self._ensemble.read_only_enabled:
            self._read_only_at_ms = self._pipeline.now_ms + max(READ_ONLY_AFTER_MS, self.peer.timing.tick_ms)

    # --- executing the protocol's output

    def _process_outputs(self, output: PeerOutput) -> None:
        for member, notification in output.notify:
            self._election_port.notify(member, notification)
        if output.connect is not None:
            self._quorum_port.connect(output.connect)
        self._quorum_port.send(output.send)
        for index, write in enumerate(output.write, output.write_index - len(output.write) + 1):
            self._write(index, write)
        for delivery in output.deliver:
            self._member_pipeline.deliver(delivery)
            if type(delivery) is not Committed:
                self._report_change(delivery)
        for connection in output.snapshots:
            self._quorum_port.send_snapshot(connection, snapshot_for_learner(self._pipeline))
        for connection in output.close:
            self._quorum_port.close(connection)
        for _, notification in output.notify:
            self._log_vote(notification)

    def _write(self, index: int, write: Write) -> None:
        if type(write) is AppendTxns:
            last_zxid = write.txns[-1].zxid
            self._appends.append(_PendingAppend(last_zxid, index))
            self._log_writer.append([txn.payload for txn in write.txns], last_zxid)
            return
        self._log_writer.flush()
        self._appends.clear()
        if type(write) is SaveAcceptedEpoch:
            write_epoch(self._store.directory, ACCEPTED_EPOCH, write.epoch)
        elif type(write) is SaveCurrentEpoch:
            write_epoch(self._store.directory, CURRENT_EPOCH, write.epoch)
        elif type(write) is TruncateLog:
            self._server_log.write("log_truncated", zxid=write.zxid)
            self._store.log.truncate(write.zxid)
            self._load(write.zxid)
        elif type(write) is InstallSnapshot:
            self._server_log.write("snapshot_received", zxid=write.zxid, size_bytes=len(write.content))
            self._store.install_snapshot(write.zxid, write.content)
            self._load(write.zxid)
        self.peer.output.persisted(index)

    def _load(self, zxid: int) -> None:
        with collector_off():
            recover(self._pipeline, self._store, self._server_log, self._storage_stats)
        self._log_writer.durable_zxid = zxid
        self._show_configuration()

    def _reconfigure(self, request: Reconfig, zxid: int) -> str:
        if self.peer.leader is None:
            raise ReconfigInProcessError
        synced = self.peer.leader.synced_members
        return str(reconfigure(self.peer.membership, synced, request, zxid, self._ensemble.voters_min))

    def _show_configuration(self) -> None:
        configuration = self.peer.configuration
        self._pipeline.ensemble.set_configuration(str(configuration), configuration.version)

    def _report_durable(self) -> None:
        appends, durable_zxid = self._appends, self._log_writer.durable_zxid
        index = 0
        while appends and appends[0].last_zxid <= durable_zxid:
            index = appends.popleft().write_index
        if index:
            self.peer.output.persisted(index)

    # --- logging and statistics

    def _report_change(self, delivery: Delivery) -> None:
        """Handle a role or configuration change: log it, and pause snapshots while no clients are served."""
        server_log = self._server_log
        match delivery:
            case Looking(tail, reason):
                server_log.write("looking", reason=reason)
                self._snapshotter.pause()  # the tail may never be committed, so no snapshot may contain it
                if self._unavailable_since_ms is None or tail:
                    self._await_read_only()
                if self._unavailable_since_ms is None:
                    self._unavailable_since_ms = self._pipeline.now_ms
                self._report_missing()
            case Leading(epoch):
                followers = self.peer.leader.followers if self.peer.leader else []
                server_log.write("leading", epoch=epoch, followers=followers)
                self._begin_to_serve()
            case Following(leader, epoch):
                server_log.write("observing" if self.peer.observes else "following", leader=leader, epoch=epoch)
                self._begin_to_serve()
            case ConfigurationChanged(configuration):
                server_log.write(
                    "configuration", version=f"{configuration.version:x}", members=sorted(configuration.members)
                )
                self._save_configuration(configuration)
                self._report_moved_ports(configuration)
            case HungUp(reason, violation):
                server_log.write("member_violation" if violation else "member_refused", reason=reason)

    def _log_vote(self, sent: Notification) -> None:
        """Log a vote once, although it is sent to every member. An election's first vote is for this member itself."""
        vote = (sent.round, sent.leader, sent.zxid)
        is_voting = sent.state is ServerState.LOOKING and not self.peer.observes and sent.zxid != EMPTY_ZXID
        if is_voting and vote != self._last_vote:
            self._last_vote = vote
            self._server_log.write("voted", leader=sent.leader, epoch=sent.peer_epoch, zxid=sent.zxid, round=sent.round)

    def _report_missing(self) -> None:
        if missing := self.peer.missing_voters:
            names = ("member " if len(missing) == 1 else "members ") + ", ".join(map(str, missing))
            self._server_log.write("waiting_for_members", members=missing, what=f"no quorum yet: waiting for {names}")

    def _report_moved_ports(self, configuration: Configuration) -> None:
        """Warn if a reconfig has changed this member's own addresses: it listens on the old ones until a restart."""
        old, new = (each.members.get(self.peer.my_id) for each in (self._ensemble.configuration, configuration))
        if old is None or new is None:
            return
        old_ports = old.quorum_address.port, old.election_address.port, self._client_port
        client_port = self._client_port if new.client_address is None else new.client_address.port
        if old_ports != (new.quorum_address.port, new.election_address.port, client_port):
            self._server_log.write(
                "restart_needed", what=f"restart this member so that it listens on the addresses in {new}"
            )

    def _save_configuration(self, configuration: Configuration) -> None:
        """Persist a new configuration. If that fails, the member learns it from the others after a restart."""
        if self._config_file is None:
            return
        try:
            write_dynamic_configuration(self._config_file, self.peer.my_id, configuration, self._client_host)
        except (OSError, TextFileError) as error:
            self._server_log.write("configuration_not_saved", what=str(error))

    def _begin_to_serve(self) -> None:
        while self._initialize_files:  # from now on an empty database means a lost disk
            with suppress(OSError):
                self._initialize_files.pop().unlink()
        if self.peer.election_ms is not None:
            self.elections.election_ms.observe(self.peer.election_ms)
        if self._unavailable_since_ms is not None:
            unavailable_ms = self._pipeline.now_ms - self._unavailable_since_ms
            self._unavailable_since_ms = None
            self.elections.unavailable_ms.observe(unavailable_ms)
            if self.decides_writes:
                self.elections.leader_unavailable_ms.observe(unavailable_ms)
        self._read_only_at_ms = None
        self.peer.serves_read_only = False
        self.first_served.set()
        self._snapshotter.resume()


class MemberPipeline:
    """Passes requests and txns between the quorum protocol and a member's request pipeline.

    On a leader, the pipeline creates txns and `Leader` replicates them. On a learner, the pipeline forwards its
    clients' writes and applies the txns that the leader commits. This class does no I/O.

    * Order is preserved: the reply to a `sync` keeps its place among the txns.
    * When the member stops leading or following, the pending work of that role is discarded.
    """

    def __init__(self, peer: QuorumPeer, pipeline: Pipeline) -> None:
        self._peer = peer
        self._pipeline = pipeline
        self.role: Leader | Learner | None = None
        """The `Leader` or `Learner` under which clients are being served.

        Deliveries lag behind the peer, so None can also mean that the role ended before its start was delivered. The
        pipeline then has that role until the `Looking` that follows.
        """
        self._syncs: list[tuple[int, int]] = []
        """Forwarded `sync` requests, as pairs of the learner's connection and the latest zxid at their arrival."""

    def decide_requests(self) -> None:
        """On a leader, process the requests received from learners. The resulting txns join the current batch."""
        pipeline, ensemble = self._pipeline, self._pipeline.ensemble
        for each in self._peer.output.take_requests():
            match each:
                case RequestReceived(connection, request, authinfo):
                    if request.opcode == opcodes.SYNC:
                        self._syncs.append((connection, pipeline.last_proposed_zxid))
                    else:
                        ensemble.learner_requests.decide(connection, *request, _identities(authinfo))
                case SessionsHeard(connection, sessions):
                    ensemble.sessions.reported(connection, sessions)
                case RevalidateReceived(connection, session_id, timeout_ms):
                    valid = ensemble.learner_requests.revalidate(connection, session_id, timeout_ms)
                    if self._peer.leader is not None:
                        self._peer.leader.revalidated(connection, session_id, valid=valid)
                case _:
                    assert_never(each)

    def replicate(self, txns: list[bytes]) -> None:
        """On a leader, propose `txns`. On a learner, forward pending client requests to the leader."""
        leader, learner = self._peer.leader, self._peer.learner
        if leader is not None and self.role is leader:
            if txns:
                leader.propose(txns)
            local_syncs = self._pipeline.ensemble.forwarding.local_syncs
            if self._syncs or local_syncs:
                for connection, zxid in sorted([*self._syncs, *((None, z) for z in local_syncs)], key=itemgetter(1)):
                    leader.sync(connection, zxid)
                local_syncs.clear()
        elif learner is not None and self.role is learner:
            requests, sessions = self._pipeline.ensemble.forwarding.take()
            for request in requests:
                learner.forward(*request)
            for session_id, timeout_ms in sessions:
                learner.revalidate(session_id, timeout_ms)
        self._syncs.clear()

    def tick(self) -> None:
        if self._peer.leader is not None:
            self._pipeline.ensemble.sessions.keep_learners(self._peer.leader.learners)

    def deliver(self, delivery: Delivery) -> None:
        """Apply one delivery from the quorum protocol to the pipeline."""
        pipeline, ensemble = self._pipeline, self._pipeline.ensemble
        match delivery:
            case Committed(txns):
                if isinstance(self.role, Leader):
                    pipeline.committed(txns[-1].zxid)
                else:
                    ensemble.apply([txn.payload for txn in txns])
            case Revalidated(session_id, valid):
                ensemble.sessions.revalidated(session_id, valid=valid)
            case Synced():
                ensemble.synced()
            case Synchronised(txns):
                for _, payload in txns:
                    pipeline.replay(payload)
            case Looking(tail, _):
                self.role = None
                if tail or not ensemble.is_read_only:  # read-only clients may stay unless the tree changes
                    ensemble.stop_serving()
                for _, payload in tail:  # logged but uncommitted: kept unless the next leader truncates them
                    pipeline.replay(payload)
            case Leading(epoch):
                ensemble.lead(epoch << 32)
                self.role = self._peer.leader
            case Following(_, epoch):
                ensemble.follow(epoch << 32)
                self.role = self._peer.learner
            case ConfigurationChanged(configuration):
                ensemble.set_configuration(str(configuration), configuration.version)


@lru_cache(maxsize=AUTHINFOS_KEPT)
def _identities(authinfo: AuthInfo | None) -> Identities:
    return tuple(Identity(*each) for each in authinfo or ())
