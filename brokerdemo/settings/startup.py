"""The settings that a broker is started with, and how the command `brokerdemo broker` reads them.

Live settings come from the /config znodes (`settings_watch`).

Kafka counterpart: the static part of KafkaConfig.

The constructor checks every bound, and its error says what to change. The record holds no secrets and may be logged.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from brokerdemo.durations import parse_ms

# Files of `security_dir`.
CERTIFICATE, USERS = "broker.pem", "users"

# The embedded server accepts at least the minimum. A timeout of more than a day is taken for a mistake.
SESSION_TIMEOUT_MS_MIN = 100
SESSION_TIMEOUT_MS_MAX = 86_400_000


@dataclass(frozen=True, slots=True, kw_only=True)
class StartSettings:
    """Settings that do not change while the broker runs.

    `connect` is a ZooKeeper connect string (`host:port,host:port`, optionally with a chroot). `port` 0 lets the system
    choose. `data_dir` keeps the owner id between starts; None keeps nothing, so a restart is a stranger to its own
    stale registration unless `owner` is given. `channel_fd` is an inherited socket to the supervisor (NDJSON
    events out, end of file means the supervisor died). `advertised_host` is what clients are told when `host` is a
    bind address such as 0.0.0.0. `request_log` is a file for everything that clients ask (`request_log.py`).
    With `security_dir` there is a second port, which asks for TLS or SASL as the files there say. Without `fences` the
    broker goes on when it cannot hear the coordination service, which loses records.
    """

    broker_id: int
    host: str = "127.0.0.1"
    port: int = 0
    connect: str = "127.0.0.1:2181"
    session_timeout_ms: int = 10_000
    data_dir: str | None = None
    rack: str = ""
    owner: str | None = None
    channel_fd: int | None = None
    log_file: str | None = None
    advertised_host: str | None = None
    request_log: str | None = None
    secure_port: int = 0
    security_dir: str | None = None
    fences: bool = True

    def __post_init__(self) -> None:
        if self.broker_id < 0:
            raise ValueError(f"broker id {self.broker_id} is negative: ids are whole numbers from 0 up")
        if not 0 <= self.port <= 65535:
            raise ValueError(f"port {self.port} of broker {self.broker_id} is not a TCP port: use 0 to 65535")
        if not SESSION_TIMEOUT_MS_MIN <= self.session_timeout_ms <= SESSION_TIMEOUT_MS_MAX:
            raise ValueError(
                f"session timeout {self.session_timeout_ms} ms of broker {self.broker_id} is out of bounds: "
                f"use {SESSION_TIMEOUT_MS_MIN} to {SESSION_TIMEOUT_MS_MAX} ms"
            )
        if not self.connect:
            raise ValueError(f"broker {self.broker_id} has no coordination service to connect to: give host:port")


def parse(argv: Sequence[str]) -> tuple[StartSettings, str]:
    """The options of the command `brokerdemo broker`, and its log level. Exits with code 2 for a bad one."""
    import argparse  # it starts faster than the library of the command line, which this command never loads

    def milliseconds(text: str) -> int:
        try:
            return parse_ms(text)
        except ValueError as error:
            raise argparse.ArgumentTypeError(str(error)) from error

    parser = argparse.ArgumentParser(
        prog="brokerdemo broker",
        description="Run one broker in the foreground; SIGTERM ends it gracefully.",
        allow_abbrev=False,
    )
    add = parser.add_argument
    add("--id", dest="broker_id", type=int, required=True, metavar="ID", help="the broker's id, unique in the cluster")
    add("--connect", required=True, metavar="HOST:PORT,...", help="the coordination service")
    add("--host", default="127.0.0.1", help="address to bind (default %(default)s)")
    add("--port", type=int, default=0, help="Kafka port; 0 lets the system choose (default %(default)s)")
    add(
        "--advertise", dest="advertised_host", metavar="HOST",
        help="what clients are told, when --host is a bind address",
    )  # fmt: skip
    add(
        "--session-timeout", dest="session_timeout_ms", type=milliseconds, default=10_000, metavar="10s",
        help="how soon its death is noticed",
    )  # fmt: skip
    add(
        "--data", dest="data_dir", metavar="DIR",
        help="keeps the broker's owner id (and later its records) between starts",
    )  # fmt: skip
    add("--rack", default="", help="replicas are spread over racks")
    add("--log-level", default="info", choices=("debug", "info", "warning", "error"))
    arguments = vars(parser.parse_args(argv))
    log_level = arguments.pop("log_level")
    try:
        return StartSettings(**arguments), log_level
    except ValueError as error:
        parser.error(str(error))
