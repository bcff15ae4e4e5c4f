"""The server's entry point: opens the ports, recovers the data, and serves until SIGTERM or SIGINT.

* The ports are bound before the txn log is replayed, but clients are accepted only afterwards.
* As soon as clients are served, the server notifies systemd and writes `ready <port>` to `ready_fd`.
* SIGTERM and SIGINT stop the server with exit code 0. The txn log is synced, and sessions survive the restart.

ZooKeeper counterpart: ZooKeeperServerMain.
"""

import os
import signal
import socket
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, suppress

import trio

from coordination.exception_groups import first_leaf
from coordination.processors.audit import AUDIT, INVOKED, SERVER_START, SERVER_STOP, SUCCESS
from coordination.processors.pipeline import Pipeline
from coordination.properties import ALL_ADDRESSES, ALL_ADDRESSES_IPV6, ConfigError, is_loopback
from coordination.server.admin_config import user_name
from coordination.server.client_listeners import (
    PortTakenError,
    listen_on_each,
    open_listeners,
    report_reach,
)
from coordination.server.client_port import ClientPort
from coordination.server.client_sockets import Listener
from coordination.server.config_diagnostics import KEYS_NAMED_MAX, Diagnostics
from coordination.server.ensemble_member import EnsembleMember
from coordination.server.four_letter_words import FourLetterWords
from coordination.server.group_commit import LogWriter
from coordination.server.member_ports import open_member_listeners
from coordination.server.server_config import Config
from coordination.server.server_log import ServerLog
from coordination.server.server_loop import ServerLoop, Standalone
from coordination.server.server_stats import ServerStats, StorageStats
from coordination.server.snapshots_and_recovery import (
    Snapshotter,
    collector_off,
    open_store,
    recover,
    tune_collector,
)
from coordination.server.start_checks import check_start, ports_of
from coordination.storage.errors import DataDamagedError, LogWriteError, StorageError
from coordination.storage.txn_log import MemoryLog
from coordination.storage.txn_snap_log import TxnSnapLog
from coordination.zab.learner_handler import CommittedLog
from coordination.zab.membership import Address
lazy from coordination.server.admin_server import start_admin_ports

EXIT_OK, EXIT_SETTINGS, EXIT_STORAGE, EXIT_PORT = 0, 2, 5, 6


def run(config: Config, server_log: ServerLog, *, ready_fd: int | None = None) -> int:
    """Serve until SIGTERM or SIGINT, and return an exit code. Must run in the main thread, to receive signals."""
    assert __debug__, "invariants are asserts: do not run the server with -O"
    try:
        check_start(config)
        with ExitStack() as ports:
            listeners = open_listeners(config, server_log, ports)
            member_listeners = open_member_listeners(config, ports)
            admin_listeners = open_admin_ports(config, ports)
            return trio.run(_serve, config, listeners, member_listeners, admin_listeners, ready_fd, server_log)
    except PortTakenError as error:
        print(error, file=sys.stderr)
        return EXIT_PORT
    except (StorageError, ConfigError, KeyboardInterrupt, BaseExceptionGroup) as failure:
        reason = first_leaf(failure)
        if isinstance(reason, KeyboardInterrupt):  # SIGINT came before `_end_at_signal` could receive it
            return EXIT_OK
        if isinstance(reason, ConfigError):
            print(f"Cannot use the settings: {reason.located(config.places)}", file=sys.stderr)
            return EXIT_SETTINGS
        if not isinstance(reason, StorageError):
            raise
        # A write that cannot be made durable stops the server. It has not been acknowledged to any client.
        if isinstance(reason, LogWriteError):
            server_log.write("log_write_failed", what=str(reason))
        else:
            server_log.write("storage_failed", what=str(reason), is_damaged=isinstance(reason, DataDamagedError))
        print(reason, file=sys.stderr)
        return EXIT_STORAGE


def open_admin_ports(config: Config, ports: ExitStack) -> list[tuple[str, socket.socket]]:
    """Open the listening sockets of the admin server ("admin") and /metrics ("metrics"), if they are enabled.

    Raises `PortTakenError` if a port cannot be bound.
    """
    enabled: list[tuple[str, Sequence[str], int]] = []
    if config.admin is not None:
        enabled.append(("admin", [config.admin.host], config.admin.port))
    if config.metrics is not None:
        enabled.append(("metrics", config.metrics.hosts, config.metrics.port))
    return [(name, sock) for name, hosts, port in enabled for sock in listen_on_each(hosts, port, ports)]


async def _serve(
    config: Config,
    listeners: list[Listener],
    member_listeners: list[socket.socket],
    admin_listeners: list[tuple[str, socket.socket]],
    ready_fd: int | None,
    server_log: ServerLog,
) -> int:
    _log_ignored_settings(config.diagnostics, server_log)
    server = _Server(config, listeners, server_log)
    try:
        async with trio.open_nursery() as nursery:
            # Install the handler before reporting `ready`, because the parent may send SIGTERM right away.
            await nursery.start(_end_at_signal, nursery.cancel_scope)
            await server.start(nursery, member_listeners, admin_listeners)
            notify_systemd("READY=1")
            if ready_fd is not None:
                os.write(ready_fd, f"ready {server.port_numbers[0]}\n".encode())
                os.close(ready_fd)
    finally:
        if config.audit is not None:
            server_log.write(AUDIT, user=user_name(), operation=SERVER_STOP, result=INVOKED)
        server.close()
    return EXIT_OK


class _Server:
    """Creates and connects the components of one server. The constructor recovers the data from disk."""

    def __init__(self, config: Config, listeners: list[Listener], server_log: ServerLog) -> None:
        self._config, self._listeners, self._server_log = config, listeners, server_log
        self.port_numbers = [each.sock.getsockname()[1] for each in listeners]
        storage_stats = StorageStats()
        pipeline = Pipeline(config.pipeline, time.time_ns() // 1_000_000)
        pipeline.set_clock(int(trio.current_time() * 1000), time.time_ns() // 1_000_000)
        ensemble = config.ensemble
        committed_log = CommittedLog(txns_max=0 if ensemble is None else ensemble.committed_txns_max)
        self._store: TxnSnapLog | None = None
        if config.data_dir is not None:
            self._store = open_store(config)
            with collector_off():
                recover(pipeline, self._store, server_log, storage_stats, committed_log.add)
            committed_log.last_zxid = self._store.log.last_zxid
        tune_collector()
        self._log_writer = LogWriter(
            MemoryLog() if self._store is None else self._store.log,
            sync=config.storage.force_sync,
            slow_sync_ms=config.storage.slow_sync_ms,
            on_slow_sync=lambda took_ms: server_log.write("slow_sync", took_ms=took_ms),
        )
        self._port = ClientPort(pipeline, listeners, server_log, config.client_port)
        self._stats = ServerStats(
            config,
            pipeline,
            self._port,
            self._log_writer,
            storage_stats,
            client_port=-1 if config.port is None else self.port_numbers[0],
            secure_client_port=-1 if config.secure_port is None else self.port_numbers[-1],
        )
        self._snapshotter: Snapshotter | None = None
        self._member: EnsembleMember | None = None
        if self._store is not None:
            self._snapshotter = Snapshotter(pipeline, self._store, self._log_writer, server_log, storage_stats, config)
            if ensemble is not None:
                self._member = EnsembleMember(
                    config,
                    ensemble,
                    pipeline,
                    self._store,
                    committed_log,
                    self._log_writer,
                    self._snapshotter,
                    server_log,
                    storage_stats,
                )
                self._stats.peer, self._stats.elections = self._member.peer, self._member.elections
        self._loop = ServerLoop(
            pipeline,
            self._port,
            self._log_writer,
            self._member or Standalone(pipeline, self._log_writer),
            server_log,
            FourLetterWords(self._stats),
            self._snapshotter,
            config.outstanding_max,
        )

    def close(self) -> None:
        """Sync the txn log and release the data directory."""
        self._log_writer.close()
        if self._store is not None:
            self._store.close()

    async def start(
        self,
        nursery: trio.Nursery,
        member_listeners: list[socket.socket],
        admin_listeners: list[tuple[str, socket.socket]],
    ) -> None:
        """Start the server's tasks in `nursery`, and return once clients are being served."""
        config, server_log, member, snapshotter = self._config, self._server_log, self._member, self._snapshotter
        if snapshotter is not None:
            nursery.start_soon(snapshotter.run)
            if config.storage.purge_interval_h > 0:
                nursery.start_soon(snapshotter.purge_every, config.storage.purge_interval_h)
        if admin_listeners:
            take_snapshot = None if snapshotter is None else snapshotter.take_snapshot
            start_admin_ports(nursery, config, admin_listeners, self._stats, take_snapshot, server_log)
        report_reach(self._listeners, config, server_log)
        if config.port is not None and config.port_unification:
            server_log.write("serving_tls", host=config.hosts[0], port=self.port_numbers[0])
        if config.secure_port is not None:
            server_log.write("serving_tls", host=config.secure_hosts[0], port=self.port_numbers[-1])
        if config.audit is not None:
            server_log.write(AUDIT, user=user_name(), operation=SERVER_START, result=SUCCESS)
        if member is not None:
            member.start(member_listeners, self._port.poller, nursery, self._loop.wake)
        nursery.start_soon(self._loop.run)
        if member is not None:
            await member.first_served.wait()
        data = str(config.data_dir or "in memory")
        server_log.write("serving", host=config.hosts[0], port=self.port_numbers[0], data=data)


def notify_systemd(state: str) -> None:
    """Send `state` to systemd (sd_notify), if NOTIFY_SOCKET is set."""
    address = os.environ.get("NOTIFY_SOCKET", "")
    if address:
        with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
            manager.sendto(state.encode(), f"\0{address[1:]}" if address.startswith("@") else address)


def _first(items: Sequence[str]) -> list[str]:
    """Return the first keys or warnings, and a count of the others."""
    others = len(items) - KEYS_NAMED_MAX
    return [*items[:KEYS_NAMED_MAX], f"and {others:,} more"] if others > 0 else list(items)


def _log_ignored_settings(diagnostics: Diagnostics, server_log: ServerLog) -> None:
    for key in _first(diagnostics.unknown_keys):
        server_log.write("config_unknown_key", key=key)
    for warning in _first(diagnostics.warnings):
        server_log.write("config_without_effect", what=warning)
    if diagnostics.keys_without_effect:
        server_log.write("config_keys_without_effect", keys=_first(diagnostics.keys_without_effect))


async def _end_at_signal(scope: trio.CancelScope, task_status: trio.TaskStatus[None]) -> None:
    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
        task_status.started()
        async for _ in signals:
            scope.cancel()
            return


def check(config: Config) -> Iterator[str]:
    """Yield the report of `coordination serve --check zoo.cfg`: the addresses, the settings and any warnings.

    Raises `ConfigError` if the checks that precede a start fail.
    """
    try:
        check_start(config)
    except (PortTakenError, StorageError) as error:
        raise ConfigError(str(error)) from None
    yield "addresses:"
    yield from (f"  {port.purpose}: {_address(port.host, port.number)}" for port in ports_of(config))
    if config.port is not None and config.host_is_default and all(map(is_loopback, config.hosts)):
        yield f"  (clientPortAddress={ALL_ADDRESSES} lets other machines connect)"
    diagnostics = config.diagnostics
    yield "settings in effect, with their defaults:"
    yield from (f"  {key}={value}" for key, value in sorted(diagnostics.effective.items()))
    if diagnostics.keys_without_effect:
        yield "without effect here, as this server works in another way:"
        yield from (f"  {key}" for key in _first(diagnostics.keys_without_effect))
    if diagnostics.unknown_keys:
        yield "unknown, and ignored:"
        yield from (f"  {key}" for key in _first(diagnostics.unknown_keys))
    if diagnostics.warnings:
        yield "warnings:"
        yield from (f"  {warning}" for warning in _first(diagnostics.warnings))


def _address(host: str, port: int) -> str:
    address = Address(host, port)
    if is_loopback(host):
        return f"{address} (only this machine)"
    if host in (ALL_ADDRESSES, ALL_ADDRESSES_IPV6):
        return f"{address} (every address)"
    return str(address)
