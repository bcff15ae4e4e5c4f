"""Combines zoo.cfg, system properties and command line options into one `Config`.

* Command line options override zoo.cfg, which overrides the properties, as in ZooKeeper. The zoo.cfg key `x.y` is
  equivalent to the property `zookeeper.x.y`, whose prefix is optional here.
* A setting whose effect would be missed is rejected, such as SASL between members, or a misspelled key. Other unknown
  keys are only logged.
* The admin server and /metrics are disabled by default. The admin server listens on loopback unless an address is
  given.
* Without an address, clients and /metrics are served on loopback, and by a member also on the address in its server.N
  line. ZooKeeper serves them on all addresses.

ZooKeeper counterparts: QuorumPeerConfig and ServerConfig.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from coordination.auth import authentication
from coordination.auth.authentication import AuthSettings
from coordination.processors.context import Settings
from coordination.properties import (
    ALL_ADDRESSES,
    ALL_ADDRESSES_IPV6,
    JAVA_INT_MAX,
    ConfigError,
    ConfigReader,
    items_of,
)
from coordination.server.admin_config import (
    AdminSettings,
    AuditSettings,
    LogSettings,
    MetricsSettings,
    admin_settings,
    audit_settings,
    listen_hosts,
    log_settings,
    metrics_settings,
    user_name,
)
from coordination.server.config_diagnostics import PROPERTY_WINS, Diagnostics, diagnose
from coordination.server.ensemble_config import EnsembleSettings, ensemble_settings, read_ensemble_lines
from coordination.server.storage_config import StorageSettings, storage_settings
from coordination.wire.jute import FRAME_BYTES_MAX
from coordination.wire.server_connection import WORDS
from coordination.zab.membership import Address, Configuration

ALL_WORDS = frozenset(word.decode() for word in WORDS)
LOOPBACK = "127.0.0.1"
_KEY_OF_OPTION = {
    "host": "clientPortAddress",
    "port": "clientPort",
    "data": "dataDir",
    "words": "4lw.commands.whitelist",
    "tick_time_ms": "tickTime",
    "min_session_timeout_ms": "minSessionTimeout",
    "max_session_timeout_ms": "maxSessionTimeout",
    "log_level": "log.threshold",
}


@dataclass(frozen=True, slots=True)
class ClientPortSettings:
    """Limits and socket options for client connections."""

    connections_per_host_max: int = 60
    """The maximum number of connections from one host (maxClientCnxns); 0 means unlimited."""
    connections_max: int = 0
    """The maximum number of connections in total (maxCnxns); 0 means unlimited."""
    sessionless_ms: int = 10_000
    """A connection that has sent no ConnectRequest after this time is closed (nio.sessionlessCnxnTimeout)."""
    handshakes_max: int = -1
    """The maximum number of concurrent TLS handshakes. Further TLS clients are rejected; -1 means unlimited."""
    keep_alive: bool = False
    """SO_KEEPALIVE on every client socket (clientTcpKeepAlive)."""


@dataclass(frozen=True, slots=True)
class Config:
    hosts: tuple[str, ...] = (LOOPBACK,)
    """The addresses of the plain client port."""
    host_is_default: bool = False
    """True if neither the settings nor the command line specify the client address."""
    port: int | None = 2181
    """The plain client port, or None if only the secure port is open."""
    secure_hosts: tuple[str, ...] = (LOOPBACK,)
    secure_port: int | None = None
    ssl: Mapping[str, str] = field(default_factory=dict, repr=False)
    """The `ssl.*` settings. They may contain passwords."""
    data_dir: Path | None = None
    """The data directory, or None for an in-memory server."""
    data_log_dir: Path | None = None
    storage: StorageSettings = field(default_factory=StorageSettings)
    pipeline: Settings = field(default_factory=Settings)
    client_port: ClientPortSettings = field(default_factory=ClientPortSettings)
    outstanding_max: int = 10_000
    """Reading from clients pauses while more than this many txns are in flight."""
    words: frozenset[str] = frozenset(("srvr",))
    """The whitelist of four letter words."""
    file: Path | None = None
    """The path of the zoo.cfg that the settings were read from."""
    ensemble: EnsembleSettings | None = None
    """The ensemble settings, or None for a standalone server."""
    listen_backlog: int = -1
    """The length of the accept queue; -1 selects the default."""
    port_unification: bool = False
    """The plain client port also accepts TLS clients."""
    certificates_reloaded: bool = False
    """Reload the key store and the trust store when their files change."""
    log: LogSettings = field(default_factory=LogSettings)
    audit: AuditSettings | None = None
    admin: AdminSettings | None = None
    metrics: MetricsSettings | None = None
    diagnostics: Diagnostics = field(default_factory=Diagnostics)
    places: Mapping[str, str] = field(default_factory=dict)
    """The file and line where each key is set, for error messages."""


def build(
    zoo_cfg: Mapping[str, str],
    properties: Mapping[str, str],
    options: Mapping[str, Any],
    *,
    jaas_text: str | None = None,
    dynamic: Mapping[str, str] | None = None,
    my_id: str | None = None,
    places: Mapping[str, str] | None = None,
) -> Config:
    """Merge the settings into a `Config`. Options that are None count as unset. Raises `ConfigError`.

    `jaas_text` is the content of the file in the property `java.security.auth.login.config`. `dynamic` holds the
    settings of the `dynamicConfigFile`, and `my_id` is the first line of the `myid` file in dataDir. `places` maps each
    key to its file and line, for error messages.
    """
    properties = {key.removeprefix("-D"): value for key, value in properties.items()}
    named = {key.removeprefix("zookeeper."): value for key, value in properties.items()}
    merged = {**named, **zoo_cfg, **(dynamic or {})}
    merged |= {key: value for key, value in named.items() if key.startswith(PROPERTY_WINS)}
    has_port = "clientPort" in merged
    _apply_options(merged, options)
    reader = ConfigReader(merged)
    reader.has("dynamicConfigFile")
    members = read_ensemble_lines(
        {**named, **zoo_cfg},
        dynamic,
        my_id=my_id,
        multi_address=named.get("multiAddress.enabled", "").lower() == "true",  # ZooKeeper reads the property only
        standalone=reader.flag("standaloneEnabled", True),
    )
    _remove_member_line(merged, None if has_port else members.client_address)
    default_hosts = _default_hosts(members.configuration, members.my_id)
    config = Config(
        ssl={key: value for key, value in merged.items() if key.startswith("ssl.")},
        log=log_settings(reader),
        audit=audit_settings(reader),
        admin=admin_settings(reader),
        metrics=metrics_settings(reader, default_hosts),
        places=dict(places or {}),
    )
    config = _with_clients(config, reader, default_hosts)
    own_host = "" if members.client_address is None else members.client_address.host
    is_unspecific = config.host_is_default or config.hosts[0] in (ALL_ADDRESSES, ALL_ADDRESSES_IPV6)
    if own_host and is_unspecific and options.get("host") is None:
        if own_host == ALL_ADDRESSES and _uses_ipv6(members.configuration):
            own_host = ALL_ADDRESSES_IPV6  # Java's 0.0.0.0 includes IPv6
        reader.effective["clientPortAddress"] = own_host
        config = replace(config, hosts=(own_host,), host_is_default=False)
    config = _with_files(config, reader)
    # ZooKeeper's default is 3000. Without a zoo.cfg, the value of ZooKeeper's sample file is used.
    tick_ms = reader.integer("tickTime", 3000 if zoo_cfg else 2000, at_least=1)
    auth = _auth_settings(
        reader, {**properties, **{f"zookeeper.{key}": value for key, value in merged.items()}}, jaas_text
    )
    config = replace(config, pipeline=_pipeline_settings(config, reader, tick_ms, auth))
    if members.configuration is not None:
        ensemble = ensemble_settings(members.my_id, members.configuration, tick_ms, reader, merged)
        leader_serves = reader.flag("leaderServes", True)
        pipeline = replace(config.pipeline, server_id=members.my_id, leader_serves=leader_serves)
        config = replace(config, ensemble=ensemble, pipeline=pipeline)
    reader.effective |= {
        "tickTime": str(config.pipeline.tick_time_ms),
        "minSessionTimeout": str(config.pipeline.min_session_timeout_ms),
        "maxSessionTimeout": str(config.pipeline.max_session_timeout_ms),
    }
    # This comes last, because a key that has not been read by now counts as unknown.
    config = replace(config, diagnostics=diagnose(reader, merged, zoo_cfg, properties, config.ensemble))
    if config.data_dir is None and config.ensemble is not None:
        raise ConfigError("a member of an ensemble needs a data directory: acknowledged writes must be durable.")
    if config.data_dir is None and not options.get("in_memory"):
        raise ConfigError("no data directory. Give --data DIR (or dataDir in zoo.cfg), or --in-memory to keep nothing.")
    return config


def _apply_options(merged: dict[str, str], options: Mapping[str, Any]) -> None:
    """Replace the keys in `merged` that the command line overrides."""
    given = {key: str(options[name]) for name, key in _KEY_OF_OPTION.items() if options.get(name) is not None}
    if options.get("in_memory"):
        given["dataDir"] = ""
    if "dataDir" in given.keys() & merged.keys() and Path(given["dataDir"]) != Path(merged["dataDir"]):
        merged.pop("dataLogDir", None)  # it holds the txns of the replaced directory
    if options.get("log_file") is not None:
        given["log.file"] = str(Path(options["log_file"]).absolute())
    if "log.threshold" in given and "console.threshold" in merged:
        given["console.threshold"] = given["log.threshold"]
    merged |= given


def _default_hosts(configuration: Configuration | None, my_id: int) -> tuple[str, ...]:
    """Return where to listen if no address is set: a member's own address, unless that is a wildcard, and loopback."""
    own_host = "" if configuration is None else configuration.members[my_id].quorum_address.host
    if own_host in ("", ALL_ADDRESSES, ALL_ADDRESSES_IPV6, "localhost", LOOPBACK):
        return (LOOPBACK,)
    return own_host, LOOPBACK


def _uses_ipv6(configuration: Configuration | None) -> bool:
    return configuration is not None and any(":" in each.quorum_address.host for each in configuration.members.values())


def _with_clients(config: Config, reader: ConfigReader, default_hosts: tuple[str, ...]) -> Config:
    """Return `config` with the settings for client ports, connection limits and request throttling."""
    secure = reader.has("secureClientPort")
    only_secure = secure and not reader.has("clientPort")
    if reader.has("secureClientPortAddress") and not secure:
        raise ConfigError("secureClientPortAddress is set without secureClientPort. Set both, or neither.")
    read_only_mode = reader.flag("readonlymode.enabled", False)
    requests_max = reader.integer("request_throttle_max_requests", 0, at_least=0) or JAVA_INT_MAX
    hosts = listen_hosts(reader, "clientPortAddress", default_hosts)
    return replace(
        config,
        hosts=hosts,
        host_is_default=not reader.has("clientPortAddress"),
        port=None if only_secure else reader.port("clientPort", 2181),
        secure_hosts=listen_hosts(reader, "secureClientPortAddress", hosts),
        secure_port=reader.port("secureClientPort", 0) if secure else None,
        listen_backlog=reader.integer("clientPortListenBacklog", -1, at_least=-1),
        port_unification=reader.flag("client.portUnification", False),
        certificates_reloaded=reader.flag("client.certReload", False),
        client_port=ClientPortSettings(
            connections_per_host_max=max(0, reader.integer("maxClientCnxns", 60)),
            connections_max=max(0, reader.integer("maxCnxns", 0)),
            sessionless_ms=reader.integer("nio.sessionlessCnxnTimeout", 10_000, at_least=1),
            handshakes_max=reader.integer("netty.server.outstandingHandshake.limit", -1, at_least=-1),
            keep_alive=reader.flag("clientTcpKeepAlive", False),
        ),
        # In ZooKeeper these two keys limit consecutive queues. Here both pause reading from clients.
        outstanding_max=min(reader.integer("globalOutstandingLimit", 10_000, at_least=1), requests_max),
        words=_words(reader.text("4lw.commands.whitelist", ""), read_only_mode=read_only_mode),
    )


def _with_files(config: Config, reader: ConfigReader) -> Config:
    """Return `config` with the settings for the txn log and snapshots."""
    data, data_log = reader.text("dataDir", ""), reader.text("dataLogDir", "")
    return replace(
        config,
        data_dir=Path(data) if data else None,
        data_log_dir=Path(data_log) if data_log else None,
        storage=storage_settings(reader),
    )


def _auth_settings(reader: ConfigReader, properties: Mapping[str, str], jaas_text: str | None) -> AuthSettings:
    speaks_tls = reader.has("secureClientPort") or reader.flag("client.portUnification", False)
    try:
        return authentication.read(properties, jaas_text=jaas_text, secure=speaks_tls)
    except authentication.AuthSettingsError as error:
        raise ConfigError(str(error)) from None


def _pipeline_settings(config: Config, reader: ConfigReader, tick_ms: int, auth: AuthSettings) -> Settings:
    min_ms = reader.integer("minSessionTimeout", -1, at_least=-1)
    max_ms = reader.integer("maxSessionTimeout", -1, at_least=-1)
    min_ms = 2 * tick_ms if min_ms == -1 else min_ms
    max_ms = 20 * tick_ms if max_ms == -1 else max_ms
    if min_ms > max_ms:
        raise ConfigError(
            f"minSessionTimeout ({min_ms} ms) is above maxSessionTimeout ({max_ms} ms); swap or widen them."
        )
    if reader.flag("emulate353TTLNodes", False):
        raise ConfigError(
            "emulate353TTLNodes=true: this server does not know the TTL znodes of ZooKeeper 3.5.3, and would delete "
            "them like ephemerals. Serve them with Apache ZooKeeper, or remove the line if there are none."
        )
    return Settings(
        tick_time_ms=tick_ms,
        min_session_timeout_ms=min_ms,
        max_session_timeout_ms=max_ms,
        frame_bytes_max=reader.integer("jute.maxbuffer", FRAME_BYTES_MAX, at_least=64),
        container_check_ms=reader.integer("znode.container.checkIntervalMs", 60_000, at_least=1),
        connect_tokens=reader.integer("connection_throttle_tokens", 0, at_least=0),
        connect_fill_ms=reader.integer("connection_throttle_fill_time", 1, at_least=1),
        connect_fill_count=reader.integer("connection_throttle_fill_count", 1, at_least=1),
        extended_types=reader.flag("extendedTypesEnabled", False),
        enforce_quota=reader.flag("enforceQuota", False),
        auth=auth,
        reconfig_enabled=reader.flag("reconfigEnabled", False),
        digest_enabled=reader.flag("digest.enabled", False),
        awaits_trace_mask="stmk" in config.words,
        container_never_used_ms=reader.integer("znode.container.maxNeverUsedIntervalMs", 0, at_least=0),
        containers_per_minute=reader.integer("znode.container.maxPerMinute", 10_000, at_least=1, at_most=60_000_000),
        audit_user=None if config.audit is None else user_name(),
    )


def _remove_member_line(merged: dict[str, str], address: Address | None) -> None:
    """Remove the `server.N` lines from `merged`. `address` has the defaults of the client address."""
    for key in [key for key in merged if key.startswith("server.")]:
        del merged[key]
    if address is not None:
        merged.setdefault("clientPort", str(address.port))
        if address.host:
            merged.setdefault("clientPortAddress", address.host)


def _words(text: str, *, read_only_mode: bool) -> frozenset[str]:
    """Parse the whitelist of four letter words.

    As in FourLetterCommands.isEnabled, `srvr` is always allowed, because zkServer.sh uses it. `isro` is allowed if
    read-only mode is enabled, because clients use it to find a writable server.
    """
    names = ["srvr", *(["isro"] if read_only_mode else []), *items_of(text)]
    if any(name in ("*", "all") for name in names):
        return ALL_WORDS
    return frozenset(names)
