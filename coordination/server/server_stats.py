"""Statistics of the running server: counters, latencies, connections, sessions and watches.

The four letter words, the admin commands and /metrics all report these values. They are computed on demand, and contain
no secrets.

ZooKeeper counterparts: ServerStats, ZooKeeperServerConf, Environment and ServerCnxn.getConnectionInfo.
"""

import os
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, field
from pathlib import Path
from typing import Any

from coordination.processors.pipeline import Pipeline
from coordination.processors.session_tracker import expiry_ms
from coordination.processors.stats import Histogram
from coordination.server.admin_config import user_name
from coordination.server.client_port import ClientPort
from coordination.server.client_sockets import Client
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
"""The reported version. It starts with the compatible ZooKeeper release, because clients and probes parse it."""
TRACE_MASK = 0b1_0011_0010
"""ZooKeeper's default trace mask (CLIENT_REQUEST, SERVER_PACKET, SESSION, WARNING). It has no effect here."""

_MODES = {ServerState.LEADING: "leader", ServerState.FOLLOWING: "follower", ServerState.OBSERVING: "observer"}
# The abbreviations that ZooKeeper's FinalRequestProcessor uses for the last operation of a connection.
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
    """The number of txns replayed during recovery."""
    txns_load_ms: Histogram = field(default_factory=Histogram)
    snapshot_ms: Histogram = field(default_factory=Histogram)
    snapshot_errors: int = 0


@dataclass(slots=True)
class ElectionStats:
    """The durations of an ensemble member's elections, and of the outages around them."""

    election_ms: Histogram = field(default_factory=Histogram)
    unavailable_ms: Histogram = field(default_factory=Histogram)
    """The time from losing the previous role until clients are served again."""
    leader_unavailable_ms: Histogram = field(default_factory=Histogram)
    """Like `unavailable_ms`, but recorded only when this member becomes the leader."""


@dataclass(eq=False, repr=False)
class ServerStats:
    """The sources of statistics. The two port numbers are the ones actually bound, or -1 if disabled."""

    config: Config
    pipeline: Pipeline
    port: ClientPort
    writer: LogWriter
    storage: StorageStats
    _: KW_ONLY
    client_port: int
    secure_client_port: int
    peer: QuorumPeer | None = None
    """The server's `QuorumPeer`, or None for a standalone server."""
    elections: ElectionStats = field(default_factory=ElectionStats)
    trace_mask: int = TRACE_MASK

    def __post_init__(self) -> None:
        self._begin = time.monotonic()

    # --- the server

    @property
    def mode(self) -> str:
        """The `Mode:` value of `srvr`, or "" while an ensemble member is not serving clients."""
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
        """The number of replies and watch events sent. Replies are counted as requests received minus outstanding."""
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
        self.port.traffic.reset()
        self.storage.snapshot_errors = 0
        for name in ("init_ms", "snapshot_load_ms", "txns_loaded", "txns_load_ms", "snapshot_ms"):
            setattr(self.storage, name, Histogram())

    def reset_connection_statistics(self) -> None:
        for client in self.port.clients:
            client.connection.reset_statistics()

    # --- files and environment

    def directory(self, kind: str) -> Path | None:
        """Return the snapshot directory ("data") or the txn log directory ("log"), or None for an in-memory server."""
        config = self.config
        root = (config.data_log_dir if kind == "log" else None) or config.data_dir
        return None if root is None else root.absolute() / VERSION_DIRECTORY

    def directory_bytes(self, kind: str) -> int:
        directory, size = self.directory(kind), 0
        try:
            entries = list(os.scandir(directory)) if directory else []
        except OSError:
            return 0
        for entry in entries:
            with suppress(OSError):  # the file was deleted meanwhile
                size += entry.stat().st_size
        return size

    def newest_snapshot(self) -> tuple[int, int] | None:
        """Return the zxid and the modification time (Unix seconds) of the latest snapshot, or None if there is none."""
        directory = self.directory("data")
        try:
            snapshots = snapshot_files(directory) if directory else []
            if not snapshots:
                return None
            zxid, path = snapshots[0]
            return zxid, int(path.stat().st_mtime)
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
        """Yield each client with the statistics that `cons` reports, keyed by the admin server's field names."""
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
                    "established": self.wall_ms(connection.opened_ms),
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
        """Return the session ids grouped by expiry time, in ms on the server's clock."""
        by_expiry: dict[int, list[int]] = {}
        for session in self.pipeline.sessions.by_id.values():
            by_expiry.setdefault(expiry_ms(session), []).append(session.id)
        return dict(sorted(by_expiry.items()))

    def connections_by_expiry(self) -> dict[int, list[Client]]:
        """Return the clients grouped by deadline: their session's expiry, or else their ConnectRequest timeout."""
        by_expiry: dict[int, list[Client]] = {}
        for client in self.port.clients:
            session = client.connection.session
            if session is None:
                at_ms = client.connection.opened_ms + self.port.settings.sessionless_ms
            else:
                at_ms = expiry_ms(session)
            by_expiry.setdefault(at_ms, []).append(client)
        return dict(sorted(by_expiry.items()))

    def wall_ms(self, at_ms: int) -> int:
        """Convert a time on the server's monotonic clock to Unix time in ms."""
        return self.pipeline.wall_ms + at_ms - self.pipeline.now_ms

    def ephemerals(self) -> dict[int, list[str]]:
        """Return the paths of all ephemeral znodes, grouped by session id."""
        return {owner: list(paths) for owner, paths in self.pipeline.tree.ephemerals.items()}

    def digests(self) -> list[ZxidDigest]:
        """Return the tree digests recorded at every 128th zxid; empty if `digest.enabled` is false."""
        return [] if self.pipeline.digest is None else self.pipeline.digest.history()

    # --- data and exists watches; like ZooKeeper, the reports omit child watches

    def watched_paths(self) -> dict[int, list[str]]:
        """Return the watched paths, grouped by session id."""
        watches = self.pipeline.watches.data.by_watcher()
        return {connection.session_id: paths for connection, paths in watches.items()}

    def watching_sessions(self) -> dict[str, list[int]]:
        """Return the ids of the watching sessions, grouped by path."""
        watches = self.pipeline.watches.data.by_path()
        return {path: [each.session_id for each in connections] for path, connections in watches.items()}

    def watches(self) -> tuple[int, int, int]:
        """Return the numbers of watching connections, of watched paths and of watches."""
        table = self.pipeline.watches.data
        return table.watchers, table.paths, len(table)


def _outstanding(client: Client) -> int:
    connection = client.connection
    if isinstance(connection.last_received, FourLetterWord):
        return connection.outstanding + 1
    return connection.outstanding


def _memory() -> list[tuple[str, int]]:
    """Return the machine's free, max and total memory in bytes. ZooKeeper reports its Java heap under these names."""
    try:
        page = os.sysconf("SC_PAGE_SIZE")
        total = os.sysconf("SC_PHYS_PAGES") * page
        return [("free", os.sysconf("SC_AVPHYS_PAGES") * page), ("max", total), ("total", total)]
    except OSError, ValueError:
        return []
