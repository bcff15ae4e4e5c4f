"""The checks of files and addresses that precede every start. `coordination serve --check` runs the same ones.

They change no file and accept no connection, because the server that is to be replaced may still be running. For the
same reason, a port that is in use and a directory that is locked are left to the start itself.
"""

import errno
import os
from collections.abc import Iterator
from itertools import combinations
from pathlib import Path
from typing import NamedTuple

from coordination.properties import ALL_ADDRESSES, ALL_ADDRESSES_IPV6, ConfigError
from coordination.server.client_listeners import PortTakenError, listen, load_certificates
from coordination.server.member_ports import address_hint, listen_host
from coordination.server.server_config import Config
from coordination.server.server_log import ServerLog
from coordination.server.tls_socket import load_member_certificates
from coordination.storage.directory_lock import LOCK_FILE
from coordination.storage.errors import StorageError
from coordination.storage.txn_log import VERSION_DIRECTORY
from coordination.storage.txn_snap_log import ACCEPTED_EPOCH, CURRENT_EPOCH, check_file_names, read_epoch


class Port(NamedTuple):
    """An address on which the server listens, with the advice for a failure to bind it."""

    purpose: str
    host: str
    number: int
    hint: str = ""


def ports_of(config: Config) -> Iterator[Port]:
    if config.port is not None:
        kind = "clients, with or without TLS" if config.port_unification else "clients"
        yield from (Port(kind, host, config.port) for host in config.hosts)
    if config.secure_port is not None:
        yield from (Port("clients with TLS", host, config.secure_port) for host in config.secure_hosts)
    if (ensemble := config.ensemble) is not None:
        own = ensemble.configuration.members[ensemble.my_id]
        for name, address in (("quorum port", own.quorum_address), ("election port", own.election_address)):
            yield Port(f"other members, {name}", listen_host(ensemble, address), address.port, address_hint(own.id))
    if config.admin is not None:
        yield Port("admin server", config.admin.host, config.admin.port)
    if config.metrics is not None:
        yield from (Port("/metrics", host, config.metrics.port) for host in config.metrics.hosts)


def check_start(config: Config) -> None:
    """Raise `ConfigError`, `StorageError` or `PortTakenError` if a server cannot start with these settings."""
    load_certificates(config, ServerLog("off"))
    if config.ensemble is not None and config.ensemble.tls is not None:
        load_member_certificates(config.ensemble.tls.certificates, ServerLog("off"))
    _check_admin_ports(config)
    for file in filter(None, (config.log.file, config.audit.file if config.audit else None)):
        if why := _why_not_writable(file):
            raise ConfigError(f"the log file {file} cannot be opened: {why}. Check log.dir, or --log-file.")
    if config.data_dir is not None:
        _check_directories(config, config.data_dir, config.data_log_dir or config.data_dir)
    bound = [(port, _bound_address(port)) for port in ports_of(config)]
    for (one, address), (other, other_address) in combinations(bound, 2):
        overlaps = address == other_address or {address, other_address} & {ALL_ADDRESSES, ALL_ADDRESSES_IPV6}
        if overlaps and one.number == other.number != 0 and one.purpose != other.purpose:
            raise ConfigError(f"port {one.number} is set for both {one.purpose} and {other.purpose}. Change one.")


def _bound_address(port: Port) -> str:
    """Bind a port for a moment, and return the IP address of its host."""
    try:
        trial = listen(port.host, port.number, hint=port.hint, is_trial=True)
    except PortTakenError as error:
        if not isinstance(error.__cause__, OSError) or error.__cause__.errno != errno.EADDRINUSE:
            raise
        trial = listen(port.host, 0, is_trial=True)
    with trial:
        return str(trial.getsockname()[0])


def _check_admin_ports(config: Config) -> None:
    if config.admin is None and config.metrics is None:
        return
    try:
        from coordination.server.admin_server import read_token  # imported late, because it slows down startup
    except ImportError as error:
        raise ConfigError(
            f"the admin server and /metrics need the extra `admin`, and {error.name} is not installed. "
            "Run: pip install starlette 'hypercorn[trio]' prometheus-client (the packages of brokerdemo[admin]), "
            "or leave admin.enableServer and metricsProvider.className out."
        ) from None
    if config.admin is not None and config.admin.token_file is not None:
        read_token(config.admin.token_file)


def _check_directories(config: Config, data_dir: Path, log_dir: Path) -> None:
    for directory in (data_dir, log_dir):
        files = directory / VERSION_DIRECTORY
        if why := _why_not_writable(directory / LOCK_FILE) or _why_not_writable(files / "log"):
            raise StorageError(
                f"cannot use the data directory {directory}: {why}. "
                "Give a directory this user can write to with --data (dataDir in zoo.cfg)."
            )
        if not config.storage.directory_autocreate and not files.is_dir():
            raise ConfigError(
                f"datadir.autocreate=false and there is no {files}. "
                "Create it, mount the right file system, or remove the line."
            )
    check_file_names(data_dir, log_dir)
    for name in (ACCEPTED_EPOCH, CURRENT_EPOCH) if config.ensemble is not None else ():
        read_epoch(data_dir / VERSION_DIRECTORY, name)


def _why_not_writable(file: Path) -> str:
    """Return why a file cannot be written, after its missing directories have been created; or "" if it can."""
    path = file.absolute()
    try:
        os.lstat(path)
    except OSError as error:
        if error.errno != errno.ENOENT:
            return os.strerror(error.errno or errno.EIO)
    nearest = next(each for each in (path, *path.parents) if os.path.lexists(each))
    if nearest.is_dir() == (nearest == path):
        return f"{nearest} is {'a' if nearest == path else 'not a'} directory"
    wanted = os.W_OK if nearest == path else os.W_OK | os.X_OK
    return "" if os.access(nearest, wanted) else f"this user cannot write to {nearest}"
