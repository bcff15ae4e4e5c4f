"""Server statistics: counters, latencies, connections, sessions and watches of the running server.

ZooKeeper counterpart: ServerStats, ZooKeeperServerConf, Environment and ServerCnxn.getConnectionInfo.

The four letter words, the admin commands and /metrics all format these values. They are computed when they are asked
for. None of them is secret.
"""

import os
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from coordination.processors.pipeline import Pipeline
from coordination.processors.session_tracker import expiry_ms
from coordination.processors.stats import Histogram
from coordination.server.admin_config import user_name
from coordination.server.client_port import ClientPort
from coordination.server.client_sockets import Client, Traffic
from coordination.server.group_commit import LogWriter
from coordination.server.server_config import Config
from coordination.storage.snapshot import snapshot_files
from coordination.storage.txn_log import VERSION_DIRECTORY
from coordination.tree.tree_digest import ZxidDigest
from coordination.wire import opcodes
from coordination.wire.records import ConnectRequest
from coordination.wire.server_connection import FourLetterWord
from coordination.zab.leader_election import ServerState
from coordination.zab.quorum_peer import QuorumPeer

VERSION_LINE = "3.9.5-brokerdemo, built on 2026-11-22 00:00 UTC"
"""Clients and probes expect a version of ZooKeeper first: the release whose protocol this server speaks."""
TRACE_MASK = 0b1_0011_0010
"""ZooKeeper's default: CLIENT_REQUEST, SERVER_PACKET, SESSION and WARNING of ZooTrace. It has no effect here."""

_MODES = {ServerState.LEADING: "leader", ServerState.FOLLOWING: "follower", ServerState.OBSERVING: "observer"}
# The names of operations in FinalRequestProcessor.
_OPERATIONS = {
    opcodes.PING: "PING",
    opcodes.MULTI: "MULT",
    opcodes.MULTI_READ: "MLTR",
    opcodes.CREATE: "CREA",
    opcodes.CREATE2: "CREA",
    opcodes.CREATE_TTL: "CREA",
    opcodes.CREATE_CONTAINER: "CREA",
    opcodes.DELETE: "DELE",
    opcodes.SET_DATA: "SETD",
    opcodes.RECONFIG: "RECO",
    opcodes.SET_ACL: "SETA",
    opcodes.CLOSE_SESSION: "CLOS",
    opcodes.SYNC: "SYNC",
    opcodes.CHECK: "CHEC",
    opcodes.EXISTS: "EXIS",
    opcodes.GET_DATA: "GETD",
    opcodes.SET_WATCHES: "SETW",
    opcodes.SET_WATCHES2: "STW2",
    opcodes.ADD_WATCH: "ADDW",
    opcodes.GET_ACL: "GETA",
    opcodes.GET_CHILDREN: "GETC",
    opcodes.GET_CHILDREN2: "GETC",
    opcodes.GET_ALL_CHILDREN_NUMBER: "GETACN",
    opcodes.CHECK_WATCHES: "CHKW",
    opcodes.REMOVE_WATCHES: "REMW",
    opcodes.WHO_AM_I: "HOMI",
    opcodes.GET_EPHEMERALS: "GETE",
}


@dataclass(slots=True)
class StorageStats:
    init_ms: Histogram = field(default_factory=Histogram)
    snapshot_load_ms: Histogram = field(default_factory=Histogram)
    txns_loaded: Histogram = field(default_factory=Histogram)
    """How many txns were replayed."""
    txns_load_ms: Histogram = field(default_factory=Histogram)
    snapshot_ms: Histogram = field(default_factory=Histogram)
    snapshot_errors: int = 0


@dataclass(slots=True)
class ElectionStats:
    """How long a member of an ensemble was without a leader."""

    election_ms: Histogram = field(default_factory=Histogram)
    unavailable_ms: Histogram = field(default_factory=Histogram)
    """From the loss of the last role until clients are served again."""
    leader_unavailable_ms: Histogram = field(default_factory=Histogram)
    """The same, of the member that leads then."""


class ServerStats:
    def __init__(
        self,
        config: Config,
        pipeline: Pipeline,
        port: ClientPort,
        writer: LogWriter,
        storage: StorageStats,
        *,
        client_port: int,
        secure_client_port: int,
    ) -> None:
        """`client_port` and `secure_client_port` are the actual port numbers, -1 for none. The settings may say 0."""
        self.config = config
        self.pipeline = pipeline
        self.port = port
        self.writer = writer
        self.storage = storage
        self.client_port = client_port
        self.secure_client_port = secure_client_port
        self.peer: QuorumPeer | None = None
        """None: the server runs alone."""
        self.elections = ElectionStats()
        self.trace_mask = TRACE_MASK
        self._begin = time.monotonic()

    # --- the server

    @property
    def mode(self) -> str:
        """The word after `Mode:`; empty while a member of an ensemble serves no clients."""
        peer = self.peer
        if peer is None:
            return "standalone"
        if peer.serves:
            return _MODES[peer.state]
        return "read-only" if peer.serves_read_only else ""

    @property
    def uptime_ms(self) -> int:
        return int((time.monotonic() - self._begin) * 1000)

    @property
    def node_count(self) -> int:
        """The number of znodes, with the root counted twice, as in ZooKeeper."""
        return len(self.pipeline.tree.nodes) + 1

    @property
    def packets_sent(self) -> int:
        """The number of replies and watch events. Every request that is not outstanding has been replied to."""
        counters = self.pipeline.counters
        outstanding = sum(_outstanding(client) for client in self.port.clients)
        return max(0, counters.received - outstanding) + counters.events_sent

    @property
    def latency_min_ms(self) -> int:
        """The shortest latency of a read or write."""
        return min((each.min for each in self._latencies() if each.count), default=0)

    @property
    def latency_max_ms(self) -> int:
        return max(each.max for each in self._latencies())

    @property
    def latency_average_ms(self) -> float:
        reads, writes = self._latencies()
        return round((reads.total + writes.total) / max(reads.count + writes.count, 1), 4)

    def _latencies(self) -> tuple[Histogram, Histogram]:
        counters = self.pipeline.counters
        return counters.read_latency_ms(), counters.update_latency_ms

    def reset_statistics(self) -> None:
        self.pipeline.counters.reset()
        self.writer.reset_statistics()
        self.port.traffic = Traffic()
        self.storage.snapshot_errors = 0
        for name in ("init_ms", "snapshot_load_ms", "txns_loaded", "txns_load_ms", "snapshot_ms"):
            setattr(self.storage, name, Histogram())

    def reset_connection_statistics(self) -> None:
        for client in self.port.clients:
            client.connection.reset_statistics()

    # --- files and environment

    def directory(self, kind: str) -> Path | None:
        """The directory of the snapshots ("data") or of the txn logs ("log"); None if the server is in memory."""
        config = self.config
        top = (config.data_log_dir if kind == "log" else None) or config.data_dir
        return None if top is None else top.absolute() / VERSION_DIRECTORY

    def directory_bytes(self, kind: str) -> int:
        directory, size = self.directory(kind), 0
        try:
            entries = list(os.scandir(directory)) if directory else []
        except OSError:
            return 0
        for entry in entries:
            try:
                size += entry.stat().st_size
            except OSError:
                continue  # the file was deleted meanwhile
        return size

    def newest_snapshot(self) -> tuple[int, int] | None:
        """The zxid of the newest snapshot, and when it was written in s since 1970; None if there is none."""
        directory = self.directory("data")
        try:
            found = snapshot_files(directory) if directory else []
            return (found[0][0], int(found[0][1].stat().st_mtime)) if found else None
        except OSError:
            return None

    def environment(self) -> list[tuple[str, str]]:
        system = os.uname()
        pairs = [
            ("zookeeper.version", VERSION_LINE),
            ("host.name", system.nodename),
            # Programs that monitor Apache ZooKeeper look for this key.
            ("java.version", f"none: {sys.implementation.name} {sys.version.split()[0]}"),
            ("python.version", sys.version.split()[0]),
            ("python.implementation", sys.implementation.name),
            ("os.name", system.sysname),
            ("os.arch", system.machine),
            ("os.version", system.release),
            ("user.name", user_name()),
            ("user.home", str(Path.home())),
            ("user.dir", str(Path.cwd())),
        ]
        return pairs + [(f"os.memory.{kind}", f"{size >> 20}MB") for kind, size in _memory()]

    # --- connections and sessions

    def connections(self) -> Iterator[tuple[Client, dict[str, Any]]]:
        """Each connection with what `cons` says of it, under the names of ZooKeeper's admin server."""
        now_ms, wall_ms = self.pipeline.now_ms, self.pipeline.wall_ms
        for client in self.port.clients:
            connection = client.connection
            last, session = connection.last_received, connection.session
            answered = max(0, connection.requests_received - _outstanding(client))
            yield (
                client,
                {
                    "remote_socket_address": client.address,
                    "interest_ops": 0 if isinstance(last, FourLetterWord) else client.interest,
                    "outstanding_requests": connection.outstanding,
                    "packets_received": connection.requests_received,
                    "packets_sent": answered + connection.events_sent,
                    "session_id": 0 if session is None else session.id,
                    "last_operation": "SESS"
                    if isinstance(last, ConnectRequest)
                    else _OPERATIONS.get(getattr(last, "opcode", 0), "NA"),
                    "established": wall_ms - (now_ms - connection.opened_ms),
                    "session_timeout": 0 if session is None else session.timeout_ms,
                    "last_cxid": getattr(connection.last_request, "xid", -1),
                    "last_zxid": connection.last_zxid,
                    "last_response_time": connection.last_reply_ms,
                    "last_latency": connection.last_latency_ms,
                    "min_latency": 0,
                    "avg_latency": connection.latency_total_ms // max(answered, 1),
                    "max_latency": connection.latency_max_ms,
                },
            )

    def sessions_by_expiry(self) -> dict[int, list[int]]:
        """Session ids by the time when they expire without a new request, in ms of the server's clock."""
        found: dict[int, list[int]] = {}
        for session in self.pipeline.sessions.by_id.values():
            found.setdefault(expiry_ms(session), []).append(session.id)
        return dict(sorted(found.items()))

    def connections_by_expiry(self) -> dict[int, list[Client]]:
        """Clients by the time when their session expires, or when they must have sent a ConnectRequest."""
        found: dict[int, list[Client]] = {}
        for client in self.port.clients:
            session = client.connection.session
            if session is None:
                at_ms = client.connection.opened_ms + self.port.settings.sessionless_ms
            else:
                at_ms = expiry_ms(session)
            found.setdefault(at_ms, []).append(client)
        return dict(sorted(found.items()))

    def wall_ms(self, at_ms: int) -> int:
        """Convert a time of the server's clock to ms since 1970."""
        return self.pipeline.wall_ms + at_ms - self.pipeline.now_ms

    def ephemerals(self) -> dict[int, list[str]]:
        """The paths of the ephemerals by session id."""
        return {owner: list(paths) for owner, paths in self.pipeline.tree.ephemerals.items()}

    def digests(self) -> list[ZxidDigest]:
        """The digest of the tree at every 128th zxid; empty if `digest.enabled` is off."""
        return [] if self.pipeline.digest is None else self.pipeline.digest.history()

    # --- watches for data and existence; ZooKeeper does not show those for children

    def watched_paths(self) -> dict[int, list[str]]:
        """The watched paths by session id."""
        watches = self.pipeline.watches.data.by_watcher()
        return {connection.session_id: paths for connection, paths in watches.items()}

    def watching_sessions(self) -> dict[str, list[int]]:
        """The ids of the watching sessions by path."""
        watches = self.pipeline.watches.data.by_path()
        return {path: [each.session_id for each in connections] for path, connections in watches.items()}

    def watches(self) -> tuple[int, int, int]:
        """The number of watching connections, of watched paths, and of watches."""
        table = self.pipeline.watches.data
        return table.watchers, table.paths, len(table)


def _outstanding(client: Client) -> int:
    connection = client.connection
    return connection.outstanding + isinstance(connection.last_received, FourLetterWord)


def _memory() -> list[tuple[str, int]]:
    """The machine's memory in bytes. Java reports its heap here."""
    try:
        page = os.sysconf("SC_PAGE_SIZE")
        total = os.sysconf("SC_PHYS_PAGES") * page
        return [("free", os.sysconf("SC_AVPHYS_PAGES") * page), ("max", total), ("total", total)]
    except (OSError, ValueError):
        return []
