"""The embedded coordination server, or an ensemble of them: processes that are started again whenever they end.

Each runs `coordination serve` on its own data directory and always on the same port, so sessions survive its death. The
server writes to an inherited pipe: its log, and one line once it serves clients. What a member of an ensemble logs of
an election becomes an event.
"""

import errno
import json
import os
import random
import signal
import time
from collections.abc import Iterator, Mapping
from itertools import islice
from pathlib import Path
from typing import Any, Final, Literal, cast

import trio

from brokerdemo.cluster.processes.broker_processes import LocalBrokers
from brokerdemo.cluster.processes.child import Child, Process, read_lines
from brokerdemo.cluster.processes.host import log_tail
from brokerdemo.cluster.targets import COORDINATION, Coordination
from brokerdemo.errors import ClusterError, Code
from brokerdemo.observe.event_types import ELECTION_EVENTS, CoordinationStarted, ElectionEvent
from coordination.ports import check_free

QUORUM_PORTS, ELECTION_PORTS = 100, 200
"""What is added to a member's client port."""
OWN_PORTS = 13_000, 19_000
"""Between the default ports of the coordination servers and those of the brokers."""
TICK_MS, SYNC_TICKS, INIT_TICKS = 100, 10, 100
"""A member that hangs is given up after a second, before the sessions of the brokers end."""
READY_WITHIN_S = 10
EXIT_STORAGE, EXIT_PORT = 5, 6
"""The exit codes of `coordination serve` after a write that failed, and for a port that is in use."""
PAUSE_AFTER_DISK_ERROR_S, PAUSE_MAX_S = 0.5, 2.0
"""A server whose disk is broken ends at its first write. It is tried again until the disk is healed."""
RESTARTS_MAX = 5
"""After this many restarts in a row that failed otherwise, it stays down until `brokerdemo restart coordination`."""
_ROLES: Final[Mapping[str, Literal["leader", "follower", "observer"]]] = {
    "leading": "leader",
    "following": "follower",
    "observing": "observer",
}


class Ensemble:
    """The ports and settings of an embedded ensemble of coordination servers: `up --coordination 3`.

    Each member is a process like a single coordination server, with a zoo.cfg in its data directory.
    """

    def __init__(self, host: str, client_ports: list[int], *, observers: int = 0) -> None:
        """The last `observers` members have no vote. Port 0 lets the system choose all three ports of a member."""
        self._host = "127.0.0.1" if host in ("0.0.0.0", "::") else host
        self._bind = host
        free = _free_ports(self._host)
        self._ports: dict[Coordination, tuple[int, ...]] = {
            member(number): (port, port + QUORUM_PORTS, port + ELECTION_PORTS) if port else tuple(islice(free, 3))
            for number, port in enumerate(client_ports, 1)
        }
        self._voters = len(client_ports) - observers

    @property
    def names(self) -> list[Coordination]:
        return list(self._ports)

    def port(self, name: Coordination) -> int:
        """The client port of a member."""
        return self._ports[name][0]

    def ports(self, name: Coordination) -> list[int]:
        """Its client port, its quorum port and its election port."""
        return list(self._ports[name])

    @property
    def all_ports(self) -> list[int]:
        return [port for ports in self._ports.values() for port in ports]

    @property
    def connect(self) -> str:
        return self.connect_without(None)

    def connect_without(self, member: Coordination | None) -> str:
        """The connect string of the other members."""
        return ",".join(f"{self._host}:{self.port(name)}" for name in self._ports if name != member)

    def write_config(self, name: Coordination, data_dir: Path) -> Path:
        """Write zoo.cfg and myid of a member into its data directory; return the path of zoo.cfg."""
        settings = {
            "dataDir": data_dir,
            "clientPort": self.port(name),
            "clientPortAddress": self._bind,
            "tickTime": TICK_MS,
            "initLimit": INIT_TICKS,
            "syncLimit": SYNC_TICKS,
            "minSessionTimeout": 100,
            "maxSessionTimeout": 60_000,
            "maxClientCnxns": 0,
            "4lw.commands.whitelist": "*",
        }
        settings |= {
            f"server.{number}": f"{self._host}:{quorum}:{election}{'' if number <= self._voters else ':observer'}"
            for number, (_, quorum, election) in enumerate(self._ports.values(), 1)
        }
        (data_dir / "myid").write_text(f"{self.names.index(name) + 1}\n")
        config = data_dir / "zoo.cfg"
        config.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
        return config


def member(number: int) -> Coordination:
    """The target that names a member."""
    return f"{COORDINATION}:{number}"


def _free_ports(host: str) -> Iterator[int]:
    """Yield unused ports, each once. The members must know each other's ports before they listen on them.

    A port that the system chooses could meanwhile go to a connection of any program. These are too low for that.
    """
    candidates = range(*OWN_PORTS)
    for port in random.sample(candidates, len(candidates)):
        try:
            check_free(host, port)
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
        else:
            yield port


class CoordinationServer(Process):
    """The process, its port and its data directory."""

    def __init__(
        self,
        brokers: LocalBrokers,
        *,
        bind: str,
        port: int,
        data_dir: Path,
        log: Path,
        name: Coordination = COORDINATION,
        ensemble: Ensemble | None = None,
    ) -> None:
        """`name`: the target by which users name the process. `ensemble`: the one that it is a member of, if any."""
        super().__init__(name)
        self.port = port
        self._ensemble = ensemble
        self.ready_ms: float | None = None
        """How long the last start took."""
        self.role: Literal["", "looking", "leader", "follower", "observer"] = ""
        """Its role among the members of an ensemble, by its last word."""
        self.epoch = 0
        """That of the leader that it last followed or was."""
        self._brokers = brokers
        self._bind = bind
        self._data_dir = data_dir
        self._log = log
        self._starting = trio.Lock()
        self._ready_port: int | None = None
        self._disk_failed = False
        """Whether the last process ended because of its disk."""

    @property
    def leads(self) -> bool:
        return self.alive and self.role == "leader"

    @property
    def ports(self) -> list[int]:
        """All ports on which it accepts connections."""
        return [self.port] if self._ensemble is None else self._ensemble.ports(self.name)

    @property
    def connect(self) -> str:
        """The connect string of the service for clients on this host."""
        if self._ensemble is not None:
            return self._ensemble.connect
        return f"{'127.0.0.1' if self._bind in ('0.0.0.0', '::') else self._bind}:{self.port}"

    def argv(self) -> list[str]:
        """Its command line. Experiments use session timeouts from 100 ms to 60 s."""
        if self._ensemble is not None:
            return ["serve", "--config", os.fspath(self._ensemble.write_config(self.name, self._data_dir))]
        return [
            "serve", "--host", self._bind, "--port", str(self.port), "--data", os.fspath(self._data_dir),
            "--min-session-timeout", "100ms", "--max-session-timeout", "60s", "--4lw", "all",
        ]  # fmt: skip

    async def start(self, nursery: trio.Nursery, *, again: bool = False) -> None:
        """Start the process, unless it runs, and wait until it serves clients.

        ClusterError 7 when it ends first or takes more than 10 s; 4 when the cluster is being stopped.
        """
        async with self._starting:
            if not self.alive:
                await self._start(nursery, again=again)

    async def _start(self, nursery: trio.Nursery, *, again: bool) -> None:
        self._brokers.check_not_stopping()
        began_ns = time.monotonic_ns()
        self._data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
        options = {"argv": self.argv()}
        ready_read, ready_write = os.pipe()
        try:
            with trio.CancelScope(shield=True):  # a child that was forked must be known
                self.child = child = await self._brokers.forks.fork(
                    "coordination", self.name, options, ready_write, self._log
                )
        except ClusterError:
            os.close(ready_read)
            raise
        finally:
            os.close(ready_write)
        self._brokers.log.emit({"event": "process_started", "process": self.name, "pid": child.pid, "port": self.port})
        if self._brokers.stopping:
            child.send(signal.SIGKILL)  # `stop` may have looked for a child before there was one
        answered = trio.Event()
        nursery.start_soon(self._read, ready_read, answered)
        with trio.move_on_after(READY_WITHIN_S):
            await answered.wait()
        if self._ready_port is None:
            child.send(signal.SIGKILL)
            code = await self._end(child)
            raise ClusterError(
                Code.CONFLICT if code == EXIT_PORT else Code.ENVIRONMENT,
                f"the coordination server did not start (exit code {code})",
                log_tail(self._log) or "it logged nothing",
                f"read {self._log}",
            )
        self.port = self._ready_port
        self.ready_ms = (time.monotonic_ns() - began_ns) / 1e6
        nursery.start_soon(self._watch_end, child, nursery)
        self._brokers.connect = self.connect
        self._brokers.service_up.set()
        started = CoordinationStarted(
            event="coordination_started", connect=self.connect, mode="embedded", ms=round(self.ready_ms, 3)
        )
        if again:
            started["restart"] = True
        if self._ensemble is not None:
            started["process"] = self.name
        self._brokers.log.emit(started)

    async def _read(self, fd: int, answered: trio.Event) -> None:
        """Read what the process writes until it ends. `answered` is set when it serves clients, or has ended."""
        self._ready_port = None

        def handle(line: bytes) -> None:
            if line.startswith(b"ready "):
                self._ready_port = int(line[6:])
                answered.set()
            else:
                self._report_election(json.loads(line))

        try:
            await read_lines(trio.lowlevel.FdStream(fd), handle)
        finally:
            answered.set()

    def _report_election(self, logged: dict[str, Any]) -> None:
        """Make an event of a log line about an election."""
        name = f"coordination_{logged['event']}"
        if self._ensemble is None or name not in ELECTION_EVENTS:
            return
        event: dict[str, Any] = {"event": name, "t_ns": logged["t_ns"], "source": self.name, "process": self.name}
        if "leader" in logged:
            event["leader"] = member(logged["leader"])
        if "zxid" in logged:
            event["zxid"] = int(logged["zxid"], 16)
        event |= {field: logged[field] for field in ("epoch", "round", "reason") if field in logged}
        self.role = _ROLES.get(logged["event"], "looking")
        self.epoch = event["epoch"] if self.role != "looking" else self.epoch
        self._brokers.log.append(cast("ElectionEvent", event))

    async def stop(self, *, grace_s: float) -> bool:
        """Stop the process (`Child.stop`) and wait for a start that is under way; whether there was one to stop."""
        was_alive = self.alive
        if self.running is not None:
            await self.running.stop(grace_s=grace_s)
        async with self._starting:
            if self.running is not None:
                await self.running.stop(grace_s=0)
        return was_alive

    async def _watch_end(self, child: Child, nursery: trio.Nursery) -> None:
        await child.wait_ended()
        if self._ensemble is None:  # the other members of an ensemble go on
            self._brokers.service_up = trio.Event()
        await self._end(child)
        if not self._brokers.stopping:
            nursery.start_soon(self._restart, nursery)

    async def _end(self, child: Child) -> int | None:
        """Wait for the end of the process and report it. Returns its exit code."""
        await child.wait_ended()
        code = await child.wait_reaped()
        child.close()
        self._disk_failed = code == EXIT_STORAGE
        self._brokers.log.emit(child.exit_event(self.name))
        return code

    async def _restart(self, nursery: trio.Nursery) -> None:
        failed, pause_s = 0, PAUSE_AFTER_DISK_ERROR_S
        while failed < RESTARTS_MAX and not self._brokers.stopping:
            if self._disk_failed:
                await trio.sleep(pause_s)
                pause_s = min(2 * pause_s, PAUSE_MAX_S)
            try:
                await self.start(nursery, again=True)
            except OSError:  # its directory or its zoo.cfg cannot be written
                self._disk_failed = True
            except ClusterError:
                failed += not self._disk_failed
            else:
                return
