"""The coordination service of a history: its server processes and their disks. It starts and kills them."""

import math
import os
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest import mock

import outcome
import trio

from coordination import cli
from coordination.exception_groups import leaves
from coordination.server import main
from coordination.server.ensemble_member import INITIALIZE
from coordination.server.server_config import Config
from coordination.server.server_log import ServerLog
from coordination.storage.errors import LogDamagedError, StorageError
from coordination.storage.log_file import log_files
from coordination.zab.membership import Address, Configuration, Member
from tests.simulation.hooks import before_each_call
from tests.simulation.system.disk import INJECTED
from tests.simulation.system.file_seams import unobserved
from tests.simulation.system.kernel import kernel
from tests.simulation.system.network import network
from tests.simulation.system.trio_process import TrioProcess

from .commits import Commits
from .parameters import TICK_MS, ServiceParameters
from .server_disk import DATA, ServerDisk

CLIENT_PORT, QUORUM_PORT, ELECTION_PORT = 2181, 2888, 3888
RESTART_S = 0.3
PARSER = cli.build_parser()
FIXED_SETTINGS = {
    "cnxTimeout": 2000,
    "maxClientCnxns": 0,
    "maxSessionTimeout": 40_000,
    "minSessionTimeout": 100,
    "reconfigEnabled": "true",
    "skipACL": "yes",  # so that any client may reconfigure
    "tickTime": TICK_MS,
}
ALARMING_EVENTS = (
    *("answers_out_of_order", "digest_mismatch", "duplicate_myid", "log_gap", "member_violation", "protocol_violation"),
    *("request_malformed", "revalidation_unasked", "snapshot_passed_over", "election_connection_refused"),
    *("configuration_not_saved", "purge_failed", "snapshot_failed"),
)
"""The entries of a server's log that fail a history, unless they report an injected disk error."""


def host_of(server_id: int) -> str:
    return f"server {server_id}"


def ip_of(server_id: int) -> str:
    return f"127.0.1.{server_id}"


def member_of(server_id: int, *, observes: bool) -> Member:
    quorum, election, client = (Address(ip_of(server_id), port) for port in (QUORUM_PORT, ELECTION_PORT, CLIENT_PORT))
    return Member(server_id, quorum, election, observes, client)


class ServerProcess(TrioProcess):
    """One incarnation of a server. `server` is None until it has recovered its data."""

    def __init__(self, service: Service, server_id: int) -> None:
        super().__init__(host_of(server_id), host_of(server_id), self._main)
        self.id = server_id
        self.disk = service.disks[server_id]
        self.send_buffer_bytes = service.parameters.send_buffer_bytes
        self.server: main._Server | None = None
        self.had_disk_error = self.is_stopping = False
        self._send_signal, self.signals = trio.open_memory_channel[str](math.inf)
        self._service = service

    @property
    def serves(self) -> bool:
        server = self.server
        return self.is_alive and server is not None and (server._member is None or server._member.peer.serves)

    @property
    def leads(self) -> bool:
        return self.serves and self.server._loop._replication.decides_writes

    def terminate(self) -> None:
        self.is_stopping = True
        self.call_soon(lambda: self._send_signal.send_nowait("SIGTERM"))

    async def _main(self) -> None:
        """Do what `main.run` does, which cannot be called here because it starts a run loop of its own."""
        await trio.sleep(kernel.random.uniform(0.005, 0.05))
        config, server_log, ports = self._service.read_config(self.id), _TracedLog(), ExitStack()
        listeners = main.open_listeners(config, server_log, ports)
        await main._serve(config, listeners, main.open_member_listeners(config, ports), {}, None, server_log)

    def exited(self, result: outcome.Outcome) -> None:
        """Fail the history unless the exit has a cause. Restart a server that was not asked to stop."""
        errors = list(leaves(result.error)) if isinstance(result, outcome.Error) else []
        kernel.note(self.name, f"exits{''.join(f': {error}' for error in errors)}")
        for error in errors:
            is_injected = self.had_disk_error and isinstance(error, StorageError) and INJECTED in str(error)
            if not is_injected and not self._repair_after_power_cut(error):
                super().exited(result)
        if not self.is_stopping:
            kernel.call_later(RESTART_S, self._service.start, self.id)

    def _repair_after_power_cut(self, error: BaseException) -> bool:
        """Cut the newest log file at a hole, as the error advises after a power cut. Return False for other errors.

        The server leaves this to an operator, because it cannot know that the records after the hole were not synced.
        """
        if not isinstance(error, LogDamagedError) or self.id not in self._service.unrecovered:
            return False
        if [error.path] != [path for _, path in log_files(error.path.parent)[-1:]]:
            return False
        kernel.situations["an operator cuts a log at a hole"] += 1
        with unobserved():
            self.disk.install(str(error.path.relative_to(self.disk.path)), error.path.read_bytes()[: error.offset])
        return True


class _TracedLog(ServerLog):
    """A server's log, which leads to the trace."""

    def write(self, event: str, **fields: Any) -> None:
        shown = {name: hex(value) if name.endswith(("zxid", "_id")) else value for name, value in fields.items()}
        text = " ".join([event, *(f"{name}={value}" for name, value in shown.items())]).replace(f"{os.getcwd()}/", "")
        if fields.get("removed") != 0:  # most purges
            kernel.note(kernel.current.name, text)
        if event in ALARMING_EVENTS and INJECTED not in text:
            kernel.fail(f"{kernel.current.name} logged {text}")


class Service:
    """The machines of the coordination service. `servers` has the latest process of each, whether it is alive or not.

    Attributes:
        address: The connect string for clients.
        may_lose_disk: True if an empty member abstains, so that three voters survive the loss of one disk.
        unrecovered: The servers that have lost power, and have not read their data since.
    """

    def __init__(self, parameters: ServiceParameters) -> None:
        parameters.apply_limits()
        kernel.note("history", str(parameters))
        self.parameters = parameters
        ids = range(1, parameters.voters + parameters.observers + 1)
        self.address = ",".join(f"{ip_of(each)}:{CLIENT_PORT}" for each in ids)
        self.commits = Commits(
            Configuration({each: member_of(each, observes=each > parameters.voters) for each in ids})
        )
        self.disks = {each: ServerDisk(Path(f"server{each}"), parameters.sync_s) for each in ids}
        self.servers: dict[int, ServerProcess] = {}
        self.unrecovered: set[int] = set()
        self.may_lose_disk = self.is_ensemble and parameters.settings["db.autocreate"] == "false"
        self.has_lost_disk = False
        before_each_call(main._Server, "start", self._recovered)
        for each in ids:
            network.hosts[ip_of(each)] = host_of(each)
            self._configure(each)
            self.disks[each].install(f"{DATA}/{INITIALIZE}", b"")
            self.servers[each] = ServerProcess(self, each)

    def _recovered(self, server: main._Server, *_arguments: object) -> None:
        kernel.current.server = server
        self.unrecovered.discard(kernel.current.id)

    @property
    def is_ensemble(self) -> bool:
        return self.parameters.voters > 1

    def some_server(self) -> int:
        """Return the id of a random server. A leader is three times as likely as another."""
        return kernel.random.choices(list(self.servers), [1 + 2 * each.leads for each in self.servers.values()])[0]

    def _configure(self, server_id: int) -> None:
        """Write a zoo.cfg that lists the current members. A server that is not one of them is added as an observer."""
        disk = self.disks[server_id]
        members = {server_id: member_of(server_id, observes=True), **self.commits.configuration.members}
        settings = {"dataDir": disk.path / DATA, **FIXED_SETTINGS, **self.parameters.settings}
        lines = [*(f"{key}={value}" for key, value in settings.items()), *map(str, members.values())]
        disk.install("zoo.cfg", "\n".join(lines).encode())
        disk.install(f"{DATA}/myid", b"%d" % server_id)

    def read_config(self, server_id: int) -> Config:
        """Return the settings with which `coordination serve` would run a server."""
        with unobserved(), mock.patch.object(cli, "run", lambda config, *_, **_options: config):
            options = PARSER.parse_args(["serve", "--config", str(self.disks[server_id].path / "zoo.cfg")])
            if not isinstance(config := options.run(options), Config) and self.commits.was_removed(server_id):
                self._configure(server_id)  # its own line is missing
                config = options.run(options)
        assert isinstance(config, Config), f"server {server_id} rejects its settings"
        storage = replace(config.storage, purge_interval_h=self.parameters.purge_interval_s / 3600)
        return replace(config, storage=storage)

    def start(self, server_id: int) -> None:
        """Start a server, unless it is running."""
        if not self.servers[server_id].is_alive:
            kernel.note(host_of(server_id), "starts")
            self.servers[server_id] = ServerProcess(self, server_id)

    def kill(self, server: ServerProcess) -> None:
        if server.is_alive:
            kernel.note(server.name, "is killed")
            server.kill()

    def cut_power(self, server: ServerProcess) -> None:
        """Stop a server's machine. Its peers get no FIN."""
        kernel.note(server.name, "loses power")
        for socket in list(server.sockets):
            socket.vanish()
        server.kill()
        server.disk.lose_power()
        self.unrecovered.add(server.id)

    def replace_disk(self, server: ServerProcess) -> None:
        self.cut_power(server)
        kernel.note(server.name, "gets an empty disk")
        server.disk.wipe()
        self.has_lost_disk = True
        self._configure(server.id)
