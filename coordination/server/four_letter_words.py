"""The replies to four letter words (`srvr`, `mntr`, `ruok`, ...) and to the admin server's commands.

Keys and formats match ZooKeeper 3.9 line for line, because monitoring tools parse them.

ZooKeeper counterparts: FourLetterCommands and the package server.command; Commands and CommandResponse.
"""

import re
import time
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

from coordination.server.server_metrics import monitor
from coordination.server.server_stats import VERSION_LINE, ServerStats
from coordination.wire.records import java_hex
from coordination.wire.server_connection import FourLetterWord
from coordination.zab.leader_election import ServerState
from coordination.zab.quorum_peer import QuorumPeer

_ANSWERED_ALWAYS = ("envi", "gtmk", "ruok", "stmk")
NOT_SERVING = "This ZooKeeper instance is not currently serving requests\n"
REJECTED = "{word} is not executed because it is not in the whitelist.\n"


class FourLetterWords:
    def __init__(self, stats: ServerStats) -> None:
        self._stats = stats
        self._texts: dict[str, Callable[[], str]] = {
            "conf": self._conf,
            "cons": lambda: "".join(f"{_line(fields, brief=False)}\n" for _, fields in stats.connections()) + "\n",
            "crst": self._crst,
            "dirs": self._dirs,
            "dump": self._dump,
            "envi": lambda: "Environment:\n" + "".join(f"{key}={value}\n" for key, value in stats.environment()),
            "gtmk": lambda: str(stats.trace_mask),
            "hash": lambda: "".join(f"{each.zxid:x}: {each.signed}\n" for each in stats.digests()),
            "isro": lambda: "ro" if stats.mode == "read-only" else "rw",
            "mntr": lambda: "".join(f"zk_{key}\t{value}\n" for key, value in monitor(stats)),
            "ruok": lambda: "imok",
            "srst": self._srst,
            "srvr": lambda: f"Zookeeper version: {VERSION_LINE}\n{self._statistics()}",
            "stat": self._stat,
            "wchc": self._wchc,
            "wchp": self._wchp,
            "wchs": self._wchs,
        }

    def answer(self, word: FourLetterWord) -> str:
        """Return the reply to a four letter word, or a rejection if the word is not in the whitelist."""
        name = word.word
        if name not in self._stats.config.words:
            return REJECTED.format(word=name)
        if name == "stmk":
            self._stats.trace_mask = int.from_bytes(word.argument[:8], "big", signed=True)
            return str(self._stats.trace_mask)
        if not self._stats.mode and name not in _ANSWERED_ALWAYS:
            return "null" if name == "isro" else NOT_SERVING
        return self._texts[name]()

    def _stat(self) -> str:
        clients = "".join(f"{_line(fields, brief=True)}\n" for _, fields in self._stats.connections())
        return f"Zookeeper version: {VERSION_LINE}\nClients:\n{clients}\n{self._statistics()}"

    def _statistics(self) -> str:
        stats = self._stats
        pipeline = stats.pipeline
        leader = None if stats.peer is None else stats.peer.leader
        return (
            f"Latency min/avg/max: {stats.latency_min_ms}/{stats.latency_average_ms}/{stats.latency_max_ms}\n"
            f"Received: {pipeline.counters.received}\n"
            f"Sent: {stats.packets_sent}\n"
            f"Connections: {stats.port.connection_count}\n"
            f"Outstanding: {pipeline.outstanding}\n"
            f"Zxid: 0x{pipeline.tree.last_zxid:x}\n"
            f"Mode: {stats.mode}\n"
            f"Node count: {stats.node_count}\n"
            + ("" if leader is None else "Proposal sizes last/min/max: {}/{}/{}\n".format(*leader.proposal_sizes))
        )

    def _conf(self) -> str:
        stats = self._stats
        config, settings = stats.config, stats.config.pipeline
        lines = {
            "clientPort": stats.client_port,
            "secureClientPort": stats.secure_client_port,
            "dataDir": stats.directory("data") or "",
            "dataDirSize": stats.directory_bytes("data"),
            "dataLogDir": stats.directory("log") or "",
            "dataLogSize": stats.directory_bytes("log"),
            "tickTime": settings.tick_time_ms,
            "maxClientCnxns": config.client_port.connections_per_host_max,
            "minSessionTimeout": settings.min_session_timeout_ms,
            "maxSessionTimeout": settings.max_session_timeout_ms,
            "clientPortListenBacklog": config.listen_backlog,
            "serverId": settings.server_id,
        }
        own = "".join(f"{key}={value}\n" for key, value in lines.items())
        return own + _ensemble_lines(stats.peer)

    def _dirs(self) -> str:
        stats = self._stats
        return f"datadir_size: {stats.directory_bytes('data')}\nlogdir_size: {stats.directory_bytes('log')}\n"

    def _srst(self) -> str:
        self._stats.reset_statistics()
        return "Server stats reset.\n"

    def _crst(self) -> str:
        self._stats.reset_connection_statistics()
        return "Connection stats reset.\n"

    def _dump(self) -> str:
        return "".join(f"{line}\n" for line in self._dump_lines())

    def _dump_lines(self) -> Iterator[str]:
        stats = self._stats
        sessions, connections = stats.sessions_by_expiry(), stats.connections_by_expiry()
        yield "SessionTracker dump:"
        yield f"Session Sets ({len(sessions)})/({sum(map(len, sessions.values()))}):"
        for at_ms, ids in sessions.items():
            yield f"{len(ids)} expire at {_date(stats.wall_ms(at_ms))}:"
            yield from (f"\t{java_hex(each)}" for each in ids)
        ephemerals = stats.ephemerals()
        yield "ephemeral nodes dump:"
        yield f"Sessions with Ephemerals ({len(ephemerals)}):"
        for owner, paths in ephemerals.items():
            yield f"{java_hex(owner)}:"
            yield from (f"\t{path}" for path in paths)
        yield "Connections dump:"
        yield f"Connections Sets ({len(connections)})/({sum(map(len, connections.values()))}):"
        for at_ms, clients in connections.items():
            yield f"{len(clients)} expire at {_date(stats.wall_ms(at_ms))}:"
            for client in clients:
                yield f"\tip: /{client.address} sessionId: {java_hex(client.connection.session_id)}"

    def _wchs(self) -> str:
        connections, paths, watches = self._stats.watches()
        return f"{connections} connections watching {paths} paths\nTotal watches:{watches}\n"

    def _wchc(self) -> str:
        paths = self._stats.watched_paths()
        return "".join(f"{java_hex(each)}\n" + "".join(f"\t{path}\n" for path in paths[each]) for each in paths) + "\n"

    def _wchp(self) -> str:
        sessions = self._stats.watching_sessions()
        return (
            "".join(f"{path}\n" + "".join(f"\t{java_hex(each)}\n" for each in sessions[path]) for path in sessions)
            + "\n"
        )


def _ensemble_lines(peer: QuorumPeer | None) -> str:
    """Return the additional lines that `conf` prints on an ensemble member."""
    if peer is None:
        return ""
    own = peer.configuration.members.get(peer.my_id)  # None after removal by a reconfig; it serves until restarted
    lines = {
        "initLimit": peer.timing.init_limit,
        "syncLimit": peer.timing.sync_limit,
        "electionAlg": 3,
        "electionPort": -1 if own is None else own.election_address.port,
        "quorumPort": -1 if own is None else own.quorum_address.port,
        "peerType": int(peer.observes),
    }
    return "".join(f"{key}={value}\n" for key, value in lines.items()) + f"membership: \n{peer.configuration}\n"


def _line(fields: dict[str, Any], *, brief: bool) -> str:
    line = " /{remote_socket_address}[{interest_ops:x}](queued={outstanding_requests},"
    line += "recved={packets_received},sent={packets_sent}"
    if not brief and fields["session_id"]:
        line += ",sid={session},lop={last_operation},est={established},to={session_timeout}"
        if fields["last_cxid"] >= 0:
            line += ",lcxid=0x{last_cxid:x}"
        line += ",lzxid={zxid},lresp={last_response_time},llat={last_latency}"
        line += ",minlat={min_latency},avglat={avg_latency},maxlat={max_latency}"
    return line.format(**fields, session=java_hex(fields["session_id"]), zxid=java_hex(fields["last_zxid"])) + ")"


def _date(wall_ms: int) -> str:
    return time.strftime("%a %b %d %H:%M:%S %Z %Y", time.localtime(wall_ms / 1000))


# --- admin server commands: dicts with ZooKeeper's field names. The `restore` command is not implemented.

type Fields = dict[str, Any]

ACTIONS: Final = (
    ("connection_stat_reset", "crst"),
    ("observer_connection_stat_reset", "orst"),
    ("set_trace_mask", "stmk"),
    ("snapshot", "snap"),
    ("stat_reset", "srst"),
)
"""The commands that modify state. Callers must check the admin token first (CVE-2025-58457).

Each entry lists the names of one command. The first is the primary name, which appears in listings and replies.
"""
SNAPSHOT: Final = "snapshot"
_NUMBER = re.compile(r"[+-]?[0-9]{1,40}")
_BRIEF = ("remote_socket_address", "interest_ops", "outstanding_requests", "packets_received", "packets_sent")
"""The connection fields that the `stats` command includes."""
_NOT_MEASURED = {"last_buffer_size": -1, "min_buffer_size": -1, "max_buffer_size": -1}


def answer(name: str, fields: Fields) -> Fields:
    """Return `fields` plus the `command` and `error` fields that every reply has."""
    return {**fields, "command": name, "error": fields.get("error")}


def query(stats: ServerStats, name: str) -> Fields:
    """Run the read-only command with this primary name, and return its reply."""
    return answer(name, next(fields for names, fields in QUERIES.items() if names[0] == name)(stats))


def act(stats: ServerStats, name: str, arguments: Mapping[str, str]) -> Fields:
    """Run the state-changing command with this primary name. `snapshot` is slow, so the caller handles it."""
    if name == "stat_reset":
        stats.reset_statistics()
    elif name == "connection_stat_reset":
        stats.reset_connection_statistics()
    elif name == "set_trace_mask":
        return answer(name, _set_trace_mask(stats, arguments.get("traceMask")))
    else:
        assert name == "observer_connection_stat_reset"  # nothing to reset: observer statistics are not collected
    return answer(name, {})


def _set_trace_mask(stats: ServerStats, text: str | None) -> Fields:
    mask = int(text) if text is not None and _NUMBER.fullmatch(text) else None
    if mask is None or not -(1 << 63) <= mask < 1 << 63:
        got = "" if text is None else f", got {text}"
        return {"error": f"setTraceMask requires long traceMask argument{got}"}
    stats.trace_mask = mask
    return {"tracemask": mask}


def _configuration(stats: ServerStats) -> Fields:
    config, settings = stats.config, stats.config.pipeline
    return {
        "client_port": stats.client_port,
        "data_dir": str(stats.directory("data") or ""),
        "data_log_dir": str(stats.directory("log") or ""),
        "tick_time": settings.tick_time_ms,
        "max_client_cnxns": config.client_port.connections_per_host_max,
        "min_session_timeout": settings.min_session_timeout_ms,
        "max_session_timeout": settings.max_session_timeout_ms,
        "server_id": settings.server_id,
        "client_port_listen_backlog": config.listen_backlog,
    }


def _connections(stats: ServerStats, *, brief: bool = False) -> Fields:
    reply: Fields = {"connections": [], "secure_connections": []}
    for client, fields in stats.connections():
        shown = {key: fields[key] for key in _BRIEF} if brief else fields
        reply["connections" if client.tls is None else "secure_connections"].append(shown)
    return reply


def _dump(stats: ServerStats) -> Fields:
    return {
        "expiry_time_to_session_ids": _by_text(stats.sessions_by_expiry()),
        "session_id_to_ephemeral_paths": _by_text(stats.ephemerals()),
    }


def _hash(stats: ServerStats) -> Fields:
    return {"digests": [{"zxid": d.zxid, "digestVersion": d.version, "digest": d.signed} for d in stats.digests()]}


def _last_snapshot(stats: ServerStats) -> Fields:
    newest = stats.newest_snapshot()
    if newest is None:
        return {"zxid": "f" * 16, "timestamp": -1}  # -1 in Java's hexadecimal format
    zxid, modified_s = newest
    return {"zxid": f"{zxid:x}", "timestamp": modified_s}


def _read_only(stats: ServerStats) -> Fields:
    return {"read_only": stats.mode == "read-only"}


def _server_stats(stats: ServerStats) -> Fields:
    figures = dict(monitor(stats))
    same = ("packets_sent", "packets_received", "outstanding_requests", "server_state", "uptime", "auth_failed_count")
    return {
        "version": VERSION_LINE,
        **_read_only(stats),
        "server_stats": {
            **{key: figures[key] for key in (*same, "avg_latency", "max_latency", "min_latency")},
            "fsync_threshold_exceed_count": stats.writer.slow_syncs,
            "client_response_stats": _NOT_MEASURED,
            "data_dir_size": stats.directory_bytes("data"),
            "provider_null": False,
            "log_dir_size": stats.directory_bytes("log"),
            "last_processed_zxid": stats.pipeline.tree.last_zxid,
            "num_alive_client_connections": stats.port.connection_count,
            "non_mtlsremote_conn_count": figures["non_mtls_remote_conn_count"],
            "non_mtlslocal_conn_count": figures["non_mtls_local_conn_count"],
        },
        "client_response": _NOT_MEASURED,
        "node_count": stats.node_count,
    }


def _watch_summary(stats: ServerStats) -> Fields:
    return dict(zip(("num_connections", "num_paths", "num_total_watches"), stats.watches(), strict=True))


def _by_text(by_id: Mapping[int, Any]) -> Fields:
    return {str(key): value for key, value in by_id.items()}


def _leader(peer: QuorumPeer | None) -> Fields:
    if peer is None or not peer.serves:
        return {"error": "server is not initialized"}
    id_ = peer.my_id if peer.learner is None else peer.learner.leader
    return {
        "is_leader": peer.leader is not None,
        "leader_id": id_,
        "leader_ip": "" if (leader := peer.membership.find(id_)) is None else leader.quorum_address.host,
    }


def _observers(peer: QuorumPeer | None) -> Fields:
    observers = [] if peer is None or peer.leader is None else peer.leader.observers
    return {"synced_observers": len(observers), "observers": [{"sid": id_} for id_ in observers]}


def _voting_view(peer: QuorumPeer | None) -> Fields:
    members = {} if peer is None else peer.configuration.members
    return {
        "current_config": {
            str(id_): {
                "server_addresses": [str(member.quorum_address)],
                "election_addresses": [str(member.election_address)],
                "client_address": "" if member.client_address is None else str(member.client_address),
                "learner_type": "PARTICIPANT",
            }
            for id_, member in members.items()
            if not member.observes
        }
    }


def _zab_state(peer: QuorumPeer | None) -> Fields:
    if peer is None:
        return {"voting": False, "zabstate": ""}
    state = "broadcast" if peer.serves else "election" if peer.state is ServerState.LOOKING else "synchronization"
    return {"voting": not peer.observes, "zabstate": state}


QUERIES: Final[dict[tuple[str, ...], Callable[[ServerStats], Fields]]] = {
    ("configuration", "conf", "config"): _configuration,
    ("connections", "cons"): _connections,
    ("dirs",): lambda stats: {f"{kind}dir_size": stats.directory_bytes(kind) for kind in ("data", "log")},
    ("dump",): _dump,
    ("environment", "env", "envi"): lambda stats: dict(stats.environment()),
    ("get_trace_mask", "gtmk"): lambda stats: {"tracemask": stats.trace_mask},
    ("hash",): _hash,
    ("initial_configuration", "icfg"): lambda stats: {"initial_configuration": stats.config.diagnostics.text},
    ("is_read_only", "isro"): _read_only,
    ("last_snapshot", "lsnp"): _last_snapshot,
    ("leader", "lead"): lambda stats: _leader(stats.peer),
    ("monitor", "mntr"): lambda stats: dict(monitor(stats)),
    ("observers", "obsr"): lambda stats: _observers(stats.peer),
    ("ruok",): lambda stats: {},
    ("server_stats", "srvr"): _server_stats,
    ("stats", "stat"): lambda stats: {**_server_stats(stats), **_connections(stats, brief=True)},
    ("system_properties", "sysp"): lambda stats: dict(sorted(stats.config.diagnostics.properties.items())),
    ("voting_view",): lambda stats: _voting_view(stats.peer),
    ("watch_summary", "wchs"): _watch_summary,
    ("watches", "wchc"): lambda stats: {"session_id_to_watched_paths": _by_text(stats.watched_paths())},
    ("watches_by_path", "wchp"): lambda stats: {"path_to_session_ids": stats.watching_sessions()},
    ("zabstate",): lambda stats: _zab_state(stats.peer),
}
"""Maps the names of each read-only command (primary name first) to the function that builds its reply."""
PRIMARY_NAMES: Final = {name: names[0] for names in (*QUERIES, *ACTIONS) for name in names}
