"""Settings of the admin server, /metrics, the server log and the audit log.

Settings that enable HTTPS are rejected, because the admin server and /metrics support only plain HTTP.

ZooKeeper counterparts: the settings of JettyAdminServer and PrometheusMetricsProvider, and logback.xml.
"""

import os
import pwd
from dataclasses import dataclass
from pathlib import Path

from coordination.properties import ConfigError, ConfigReader, is_loopback

PROMETHEUS = "org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider"
_OTHER_PROVIDERS = (
    "org.apache.zookeeper.metrics.impl.DefaultMetricsProvider",
    "org.apache.zookeeper.metrics.impl.NullMetricsProvider",
)
IDLE_TIMEOUT_MS = 30_000
AUDIT_LOGGER = "org.apache.zookeeper.audit.Slf4jAuditLogger"


@dataclass(frozen=True, slots=True)
class AdminSettings:
    host: str = "127.0.0.1"
    port: int = 8080
    command_url: str = "/commands"
    idle_timeout_ms: int = IDLE_TIMEOUT_MS
    allowed_hosts: tuple[str, ...] = ()
    """Host names accepted in the Host header, in addition to localhost and the server's own addresses."""
    token_file: Path | None = None
    """The file that holds the bearer token. Without it, all commands that modify state are rejected."""
    snapshot_enabled: bool = True
    snapshot_every_us: int = 300_000
    """The minimum interval between `snapshot` commands.

    The key's name says ms, but ZooKeeper 3.9 reads microseconds.
    """


@dataclass(frozen=True, slots=True)
class MetricsSettings:
    hosts: tuple[str, ...] = ("127.0.0.1",)
    port: int = 7000
    allowed_hosts: tuple[str, ...] | None = None
    """Additional host names accepted in the Host header, or None if metricsProvider.allowedHosts is not set."""

    def allowed_hosts_on(self, address: str) -> tuple[str, ...] | None:
        """Return the additional names that the listener on an address accepts, or None if it accepts any name.

        The check protects a loopback address, which a web page could reach through the operator's browser. On any
        other address the header is checked only if metricsProvider.allowedHosts is set.
        """
        return () if self.allowed_hosts is None and is_loopback(address) else self.allowed_hosts


@dataclass(frozen=True, slots=True)
class LogSettings:
    """Settings of the server log. The keys are named as in ZooKeeper's logback.xml."""

    level: str = "info"
    """The minimum level written to the log file (log.threshold)."""
    console_level: str | None = None
    """The minimum level written to stderr. If None, it is --log-level, or "error" when there is a log file."""
    file: Path | None = None
    file_bytes_max: int = 256 << 20
    file_count: int = 20
    """The number of rotated log files to keep."""


@dataclass(frozen=True, slots=True)
class AuditSettings:
    file: Path | None = None
    """The audit log file. If None, audit entries are written to the server log."""
    file_bytes_max: int = 10 << 20
    file_count: int = 10


def admin_settings(reader: ConfigReader) -> AdminSettings | None:
    """Return the settings of the admin server, or None if it is disabled."""
    enabled = reader.flag("admin.enableServer", False)
    for key in ("admin.forceHttps", "admin.portUnification", "admin.needClientAuth"):
        if reader.flag(key, False) and enabled:
            raise ConfigError(
                f"{key}=true, but the admin server supports only plain HTTP. Remove the line, and use a TLS proxy."
            )
    token_file, url = reader.text("admin.tokenFile", ""), reader.text("admin.commandURL", "/commands").rstrip("/")
    settings = AdminSettings(
        host=reader.host("admin.serverAddress", "127.0.0.1"),
        port=reader.port("admin.serverPort", 8080),
        command_url=url,
        idle_timeout_ms=reader.integer("admin.idleTimeout", IDLE_TIMEOUT_MS, at_least=1),
        allowed_hosts=reader.names("admin.allowedHosts"),
        token_file=Path(token_file) if token_file else None,
        snapshot_enabled=reader.flag("admin.snapshot.enabled", True),
        snapshot_every_us=reader.integer("admin.rateLimiterIntervalInMS", 300_000, at_least=0),
    )
    if enabled and not url.startswith("/"):
        raise ConfigError(f"admin.commandURL={url or '/'} must begin with / and a name, such as /commands.")
    return settings if enabled else None


def listen_hosts(reader: ConfigReader, key: str, default: tuple[str, ...]) -> tuple[str, ...]:
    """Return the address that a key sets, or else the default addresses."""
    host = reader.host(key, default[0])
    return (host,) if reader.has(key) else default


def metrics_settings(reader: ConfigReader, default_hosts: tuple[str, ...]) -> MetricsSettings | None:
    """Return the settings of /metrics, or None if it is disabled."""
    allowed_hosts = "metricsProvider.allowedHosts"
    provider = reader.text("metricsProvider.className", _OTHER_PROVIDERS[0])
    settings = MetricsSettings(
        hosts=listen_hosts(reader, "metricsProvider.httpHost", default_hosts),
        port=reader.port("metricsProvider.httpPort", 7000),
        allowed_hosts=reader.names(allowed_hosts) if reader.has(allowed_hosts) else None,
    )
    https = reader.has("metricsProvider.httpsPort")
    if provider == PROMETHEUS:
        if https:
            raise ConfigError(
                "metricsProvider.httpsPort is set, but metrics are served only over plain HTTP. "
                "Set metricsProvider.httpPort, and use a TLS proxy if you need HTTPS."
            )
        return settings
    if provider not in _OTHER_PROVIDERS:
        known = ", ".join((PROMETHEUS, *_OTHER_PROVIDERS))
        raise ConfigError(f"metricsProvider.className={provider}: this server loads no classes. Use one of {known}.")
    return None


def _log_file(reader: ConfigReader, key: str, default: str) -> Path | None:
    directory = reader.text("log.dir", "")
    name = reader.text(key, "") or (default if directory else "")
    return Path(directory, name) if name else None


def log_settings(reader: ConfigReader) -> LogSettings:
    return LogSettings(
        level=reader.level("log.threshold", "INFO"),
        console_level=reader.level("console.threshold", "INFO") if reader.has("console.threshold") else None,
        file=_log_file(reader, "log.file", "zookeeper.log"),
        file_bytes_max=reader.size("log.maxfilesize", "256MB"),
        file_count=reader.integer("log.maxbackupindex", 20, at_least=0, at_most=10_000),
    )


def user_name() -> str:
    try:
        return pwd.getpwuid(os.getuid()).pw_name
    except KeyError:
        return "?"


def audit_settings(reader: ConfigReader) -> AuditSettings | None:
    """Return the settings of the audit log, or None if it is disabled.

    As in ZooKeeper's logback.xml, the default file is zookeeper_audit.log in log.dir.
    """
    enabled = reader.flag("audit.enable", False)
    logger = reader.text("audit.impl.class", AUDIT_LOGGER)
    if enabled and logger != AUDIT_LOGGER:
        raise ConfigError(f"audit.impl.class={logger}: this server loads no classes. Use {AUDIT_LOGGER}.")
    settings = AuditSettings(
        file=_log_file(reader, "auditlog.file", "zookeeper_audit.log"),
        file_bytes_max=reader.size("auditlog.maxfilesize", "10MB"),
        file_count=reader.integer("auditlog.maxbackupindex", 10, at_least=0, at_most=10_000),
    )
    return settings if enabled else None
