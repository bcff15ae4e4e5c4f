"""Runs the brokers of this host, receives their events, and closes the sessions of brokers that have died.

A `LocalBroker` lives as long as the supervisor and keeps its id, ports and data directory across restarts. Each of its
processes is a `_Incarnation`.

Death certificates work as follows. A broker sends the id and password of its session to the supervisor. Once the zygote
reports that the process has exited, the supervisor closes that session, so that failover need not wait for the session
timeout. Certificates are kept in memory only, dropped after use, and never logged.

A fault can ask for a longer outage, such as that of Apache Kafka. The supervisor then uses the certificate to keep the
session alive for that long, whatever the session timeout, and closes it afterwards.
"""

import json
import socket
import sys
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import trio

import coordination
from brokerdemo.broker.membership.data_directory import delete_own_files, simulate_power_cut
from brokerdemo.broker.settings.startup import StartSettings
from brokerdemo.cluster.background import Background
from brokerdemo.cluster.event_log import EventLog
from brokerdemo.cluster.processes import exits
from brokerdemo.cluster.processes.child import Child, Process, ZygoteClient, read_lines
from brokerdemo.cluster.replies import BrokerExit
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.event_types import DiskFailed, Event, FaultInjected, LostBy, ProcessExited
from brokerdemo.common.samples import BrokerSample, CursorSample, Writes
from brokerdemo.common.suggestions import suggest
from brokerdemo.faults.active import lasting_fault
from brokerdemo.faults.kinds import LoseDisk, kind_of
from coordination.client.close_session import extend_session

RETRY_AFTER_S = 0.2
EXTENDED_TIMEOUT_MS = 10_000
"""The session timeout with which a dead broker's session is kept alive. It is renewed every `RETRY_AFTER_S`."""

_from_json = json.JSONDecoder().raw_decode  # for a short line, it takes half as long as `json.loads`


class _Incarnation:
    """The state of one incarnation of a broker."""

    def __init__(self, child: Child, channel: socket.socket) -> None:
        self.child = child
        self.channel = channel
        self.certificate: tuple[int, coordination.Secret] | None = None
        """The id and password of the broker's session; None once the supervisor has begun to close that session."""
        self.outage_ms = 0
        """How long the broker's session is kept alive after its death, if a fault has asked for that."""
        self.closing = False
        """True if the supervisor is closing the broker's session, or has closed it."""
        self.shuts_down = False
        """True if the broker has begun a controlled shutdown, in which it closes its own session."""
        self.was_unregistered_by_client = False
        """True if a client has deleted or overwritten the broker's znode, and the broker has not registered again."""
        self.loss_reported = False
        """True once a controller has reported `broker_lost` for this incarnation."""
        self.disk_failed: DiskFailed | None = None
        self.exit: BrokerExit | None = None
        """Why the process has ended, unless it runs or the supervisor has ended it."""

    def lost_by(self) -> LostBy:
        """Return what ended this incarnation's session, as far as the supervisor knows."""
        if (self.child.asked_to_stop and not self.child.stopped) or self.shuts_down:
            return "goodbye"
        if self.closing:
            return "certificate"
        return "unknown" if self.was_unregistered_by_client else "session_timeout"


class Addresses(NamedTuple):
    """Where a broker listens: its `LocalBroker.place`, and those of its options that hold addresses."""

    place: int
    options: Mapping[str, Any]

    @property
    def ports(self) -> list[int]:
        ports = self.options["port"], self.options["secure_port"], *self.options["listener_ports"].values()
        return [port for port in ports if port]


class LocalBroker(Process):
    """A broker of this host and its current process."""

    def __init__(
        self,
        broker_id: int,
        options: dict[str, Any],
        directory: Path,
        data_dir: Path,
        brokers: LocalBrokers,
        place: int = 0,
    ) -> None:
        super().__init__(f"broker {broker_id}")
        self.broker_id = broker_id
        self.options = options
        self.directory = directory
        self.data_dir = data_dir
        self.place = place
        """The offset of this broker's ports from those of the first broker: 2 for port 19094 if the first has 19092."""
        self.port: int = options["port"]
        self.earlier_addresses: list[Addresses] = []
        """The addresses that it had before each `restart --new-port`, oldest first."""
        self.registered_ns: int | None = None
        """When the broker's current process last registered; None if it has not yet."""
        self.change = trio.Lock()
        """Held by the command that restarts or removes this broker (`LocalBrokers.changing`)."""
        self.changed_by: str | None = None
        """The name of the command that holds the lock `change`."""
        self._brokers = brokers
        self._run: _Incarnation | None = None
        self._previous: _Incarnation | None = None
        """The previous incarnation, until a controller has reported it as lost."""
        self._forking = trio.Lock()

    @property
    def registered(self) -> bool:
        """Whether the broker's current process is registered and not fenced."""
        known = self._brokers.log.model.state.broker(self.broker_id)
        return self.alive and self.registered_ns is not None and known.is_registered and not known.is_fenced

    @property
    def disk_faults(self) -> list[FaultInjected]:
        """The injected faults that make the broker's next write to its disk fail."""
        return [
            fault for fault in self._brokers.log.model.state.faults.of(self.broker_id) if kind_of(fault).ends_process
        ]

    @property
    def exit(self) -> BrokerExit | None:
        """Why the broker has ended by itself; None if it runs, or a command has stopped it."""
        return self._run.exit if self._run else None

    @property
    def stderr_log(self) -> Path:
        return self.directory / "stderr"

    @property
    def start_settings(self) -> StartSettings:
        """The settings with which the broker starts. They include the ports that the operating system has chosen."""
        return StartSettings(**{**self.options, "port": self.port})

    @property
    def addresses(self) -> Addresses:
        options = {name: self.options[name] for name in ("secure_port", "listener_ports", "advertise")}
        return Addresses(self.place, options | {"port": self.port})

    async def start(self, nursery: Background) -> Child:
        """Fork the broker's process and monitor it in `nursery`.

        Raises ClusterError if the broker is already running, the cluster is stopping, or the zygote has exited.
        """
        # Shielded, because a cancellation during the fork would leave an untracked process.
        with trio.CancelScope(shield=True):
            async with self._forking:
                child = await self._start(nursery)
        return child

    async def _start(self, nursery: Background) -> Child:
        self._brokers.check_not_stopping()
        if self.alive:
            raise ClusterError(Code.CONFLICT, f"{self.name} is already running", "", suggest("restart", self.broker_id))
        for directory in (self.data_dir.parent, self.data_dir, self.directory):
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        child, channel = await self._brokers.forks.fork_with_socket(
            "broker", self.broker_id, {**self.options, "port": self.port}, self.stderr_log
        )
        self._brokers.log.catch_up()  # the exit of the previous process may still wait to be recorded
        self._previous = self._run if self._run is not None and not self._run.loss_reported else None
        run = self._run = _Incarnation(child, channel)
        child.on_outside_signal = lambda is_stopped, t_ns: self._brokers.note_outside_signal(self, is_stopped, t_ns)
        self.child = child
        self.registered_ns = None
        self._brokers.log.emit(
            {
                "event": "process_started",
                "process": self.name,
                "broker": self.broker_id,
                "pid": child.pid,
                "port": self.port,
            }
        )
        stream = trio.SocketStream(trio.socket.from_stdlib_socket(channel))
        handle = partial(self._handle_line, run, nursery)
        nursery.start_soon(read_lines, stream, partial(self._brokers.log.backlog.receive, nursery.start_soon, handle))
        nursery.start_soon(self._watch_end, run, nursery)
        return child

    async def stop(self, *, grace_s: float) -> bool:
        """Stop the broker as `Child.stop` does, and return True if it had to be killed."""
        async with self._forking:  # let a fork that is in progress finish first
            child = self.running
        if child is None:
            return False
        return await child.stop(grace_s=grace_s)

    def remove_data(self) -> None:
        """Delete the broker's files. The broker then restarts with a new owner id and no replicas."""
        assert not self.alive
        delete_own_files(self.data_dir)

    async def damage_data(self, damage: str) -> None:
        """Wait for the killed broker to exit, then delete its data (`lose-disk`) or its unsynced writes
        (`power-cut`).
        """
        assert self.child is not None
        await self.child.wait_ended()
        apply = self.remove_data if damage == LoseDisk.key else partial(simulate_power_cut, self.data_dir)
        await trio.to_thread.run_sync(apply)

    # --- handling the broker's exit

    def delay_failover(self, outage_ms: int) -> None:
        """Keep the broker registered for `outage_ms` after its imminent death, unless it is restarted sooner."""
        if self._run is not None:
            self._run.outage_ms = outage_ms

    async def _watch_end(self, run: _Incarnation, nursery: Background) -> None:
        ended_ns = await run.child.wait_ended()
        if run is self._run:
            self._brokers.log.backlog.in_turn(partial(self._brokers.note_unexpected_exit, self, ended_ns))
        nursery.start_soon(self._report_end, run)
        # Close the session in the task that the exit woke, because any delay here adds to the failover time.
        await self._close_session(run)
        self._brokers.log.catch_up()

    async def _report_end(self, run: _Incarnation) -> None:
        exited = run.child.exit_event(self.name)
        if not run.child.doomed:
            run.exit = self.explain(exited)
        self._brokers.log.backlog.in_turn(partial(self._brokers.log.emit, exited | {"broker": self.broker_id}))

    def explain(self, exited: ProcessExited) -> BrokerExit:
        """Return why the broker's latest process has ended."""
        return exits.explained(exited, self._run.disk_failed if self._run else None, self.data_dir, self.stderr_log)

    async def _close_session(self, run: _Incarnation) -> None:
        """Close the session of a dead broker, using the id and password that the broker handed over.

        The coordination server then deletes /workers/<id>, which the controller watches.
        """
        certificate, run.certificate = run.certificate, None
        if certificate is None or not (self._brokers.certificates or run.outage_ms):
            return
        session_id, password = certificate
        if run.outage_ms:
            await self._keep_session(run, session_id, password)
        began_ns = time.monotonic_ns()
        while True:
            run.closing = True
            outcome = coordination.CloseOutcome.UNREACHABLE
            try:
                outcome = await coordination.close_session(self._brokers.connect, session_id, password)
            except Exception as error:  # a server that speaks another protocol must not end the supervisor
                print(f"certificate of {self.name}: {error!r}", file=sys.stderr, flush=True)
            if outcome is not coordination.CloseOutcome.UNREACHABLE:
                break
            # A restarted service resets the session's timeout, so closing the session is still worth a retry.
            run.closing = False
            await self._brokers.wait_for_service(RETRY_AFTER_S)
        done_ns = time.monotonic_ns()
        if outcome is not coordination.CloseOutcome.CLOSED:
            run.closing = False
            if run.child.asked_to_stop:
                return  # the broker has closed its session itself, as it does after SIGTERM
        self._brokers.log.emit(
            {
                "event": "session_closed",
                "t_ns": done_ns,
                "broker": self.broker_id,
                "certainty": "proven",
                "outcome": outcome.value,
                "ms": round((done_ns - began_ns) / 1e6, 3),
            }
        )

    async def _keep_session(self, run: _Incarnation, session_id: int, password: coordination.Secret) -> None:
        with trio.move_on_after(run.outage_ms / 1000):
            while run is self._run and not self._brokers.stopping:
                await extend_session(self._brokers.connect, session_id, password, EXTENDED_TIMEOUT_MS)
                await trio.sleep(RETRY_AFTER_S)

    def lost_by(self) -> LostBy:
        """Return why this broker's latest registration has ended, such as `session_timeout`.

        If the broker has been restarted and has not registered yet, that registration was its previous incarnation's.
        """
        run = self._previous if self._previous is not None and self.registered_ns is None else self._run
        return "unknown" if run is None else run.lost_by()

    def note_loss(self) -> LostBy:
        """Record that a controller has reported this broker as lost, and return what ended its session."""
        if self._run is None:
            return "unknown"
        if self._previous is not None and not self._may_have_lost_session(self._run):
            previous, self._previous = self._previous, None
            return previous.lost_by()  # the broker was restarted, so the report is about its previous incarnation
        if not self.alive or self._run.shuts_down:
            self._run.loss_reported = True
        return self._run.lost_by()

    def _may_have_lost_session(self, run: _Incarnation) -> bool:
        """Return True if a loss can be that of the current incarnation, although that of the previous is unreported.

        Example: the controller is killed, which no controller reports. It is restarted, and a minute later cut off.
        """
        if not self.alive:
            return True
        is_leaving = run.shuts_down or self._brokers.log.model.may_be_silent(self.broker_id)
        return self.registered_ns is not None and is_leaving

    # --- the broker's event channel

    def request_sample(self, logs_max: int | None) -> None:
        """Ask the broker's process for a sample, which `LocalBrokers.receive_sample` will get."""
        if self._run is not None:
            with suppress(OSError):  # the process has just exited
                self._run.channel.send(json.dumps({"do": "sample", "logs_max": logs_max}).encode() + b"\n")

    def _handle_line(self, run: _Incarnation, nursery: Background, line: bytes) -> None:
        try:
            message, _end = _from_json(line.decode())
            if "certificate" in message:
                certificate = message["certificate"]
                password = coordination.Secret(bytes.fromhex(certificate["password"]))
                run.certificate = int(certificate["session_id"]), password
                if not run.child.alive:  # it died before this line was read
                    nursery.start_soon(self._close_session, run)
                return
            if "sample" in message:
                self._brokers.receive_sample(self.broker_id, message["sample"])
                return
            if "last_writes" in message:
                self._brokers.receive_writes(message["last_writes"], message["cursors"])
                return
            if not (isinstance(message["event"], str) and isinstance(message["t_ns"], int)):
                raise TypeError
        except ValueError, KeyError, TypeError:
            # Do not log the line: it may contain a password.
            print(f"{self.name} sent {len(line)} bytes that are not an event", file=sys.stderr)
            return
        self._handle_event(run, message, line)

    def _handle_event(self, run: _Incarnation, event: Event, line: bytes) -> None:
        match event["event"]:
            case "broker_stopping":
                run.shuts_down = True
            case "disk_failed":
                run.disk_failed = event
            case "broker_fenced":
                run.was_unregistered_by_client = event.get("has_session", False)
            case "broker_registered" if run is self._run:
                run.was_unregistered_by_client = False
                self.registered_ns, self.port = event["t_ns"], event.get("port") or self.port
                self.options["secure_port"] = event.get("secure_port", 0)
                self.options["listener_ports"] = event.get("listener_ports", {})
            case "broker_lost":
                self._brokers.add_cause_of_loss(event)
                self._brokers.log.append(event)  # without the line, which lacks the cause
                return
        self._brokers.log.append(event, line)


class LocalBrokers:
    """All brokers of this host, and what they share: the event log, the zygote, the coordination service."""

    def __init__(self, log: EventLog, forks: ZygoteClient, *, certificates: bool) -> None:
        self.log = log
        self.forks = forks
        self.certificates = certificates
        self.connect = ""
        """The connect string of the coordination service."""
        self.login_file: str | None = None
        """The file of the key with which our Kafka clients log in. None if the cluster has no authorizer."""
        self.by_id: dict[int, LocalBroker] = {}
        self.drains = Counter[int]()
        """For each broker, the number of commands that are draining it."""
        self.stopping = False
        """True once the cluster is stopping. No process may be started after that."""
        self.note_unexpected_exit: Callable[[LocalBroker, int], None]
        """A callback set by `ClusterContext`.

        It records the fault before a controller can report the broker as lost.
        """
        self.receive_sample: Callable[[int, BrokerSample | None], None]
        """A callback set by `Sampler`, which gets a broker's id and its sample."""
        self.receive_writes: Callable[[list[Writes], list[CursorSample]], None]
        """Another one, which gets the last counts of a broker that shuts down."""
        self.note_outside_signal: Callable[[LocalBroker, bool, int], None]
        """A callback set by `Stops`, which gets a broker and the arguments of its `Child.on_outside_signal`."""
        self.service_up = trio.Event()

    @property
    def next_place(self) -> int:
        """The `place` of the next broker, whose ports follow the highest ones in use."""
        return max((broker.place for broker in self.by_id.values()), default=-1) + 1

    def check_not_stopping(self) -> None:
        """Raise ClusterError (CONFLICT) if the cluster is stopping."""
        if self.stopping:
            raise ClusterError(Code.CONFLICT, "the cluster is being stopped", "", suggest("up"))

    async def wait_for_service(self, at_most_s: float) -> None:
        """Wait up to `at_most_s` for the embedded server to be ready again. An external service takes the full time."""
        with trio.move_on_after(at_most_s):
            while self.service_up.is_set():  # the server is unreachable, but its exit has not been detected yet
                await self.log.wait_change()
            await self.service_up.wait()

    def add_cause_of_loss(self, event: Event) -> None:
        """Fill in the field `by` of a `broker_lost` event. Only the lost broker's host knows what ended its session."""
        if event["event"] == "broker_lost":
            lost = self.by_id.get(event.get("broker", -1))
            if lost is not None:
                lost_by = lost.note_loss()
                if event.get("by") not in ("bounced", "goodbye"):
                    event["by"] = self._if_plausible(lost, lost_by)
            event.setdefault("by", "unknown")

    def report_registration_ended(self, broker_id: int) -> None:
        """Emit `registration_ended` for a broker that has left /workers, if it runs on this host."""
        if (broker := self.by_id.get(broker_id)) is not None and not self.stopping:
            by = self._if_plausible(broker, broker.lost_by())
            self.log.emit({"event": "registration_ended", "broker": broker_id, "by": by})

    def _if_plausible(self, broker: LocalBroker, by: LostBy) -> LostBy:
        """Return `by`, but blame a session timeout only if the broker may have missed heartbeats.

        The coordination service does not say why an ephemeral znode is gone, and a client may have deleted it.
        """
        is_silent = not broker.alive or self.log.model.may_be_silent(broker.broker_id)
        return "unknown" if by == "session_timeout" and not is_silent else by

    @asynccontextmanager
    async def changing(
        self, broker_ids: Iterable[int], command: str, within_s: float
    ) -> AsyncIterator[list[LocalBroker]]:
        """Lock these brokers, so that no other command stops or starts them. Yield those that were not removed.

        Keep the block short: a command that would end a long wait may need these locks.

        Raises ClusterError (CONFLICT) if a lock is not free within `within_s`. Locks are taken in the order of the
        broker ids, so two commands cannot deadlock.
        """
        async with AsyncExitStack() as stack:
            brokers = [self.by_id[broker_id] for broker_id in sorted(self.by_id.keys() & broker_ids)]
            for broker in brokers:
                with trio.move_on_after(within_s) as waiting:
                    await stack.enter_async_context(broker.change)
                if waiting.cancelled_caught:
                    raise being_changed(broker)
                broker.changed_by = command
                stack.callback(setattr, broker, "changed_by", None)
            yield [broker for broker in brokers if self.by_id.get(broker.broker_id) is broker]

    async def stop(
        self, brokers: Iterable[LocalBroker], *, grace_s: float, on_stopped: Callable[[str], None]
    ) -> list[int]:
        """Stop these brokers concurrently, and return the ids of those that had to be killed after `grace_s`.

        `on_stopped` is called with the name of each broker that has exited.
        """
        killed: list[int] = []

        async def stop(broker: LocalBroker) -> None:
            was_alive = broker.alive
            if await broker.stop(grace_s=grace_s) and grace_s > 0:
                killed.append(broker.broker_id)
            if was_alive:
                on_stopped(broker.name)

        async with trio.open_nursery() as nursery:
            for broker in brokers:
                nursery.start_soon(stop, broker)
        return sorted(killed)


def being_changed(broker: LocalBroker) -> ClusterError:
    """Return the error for a broker that another command is currently stopping or starting."""
    return ClusterError(
        Code.CONFLICT,
        f"{broker.name} is being changed by another command ({broker.changed_by})",
        "only one command at a time can stop or start a broker",
        "try again when the other command has finished",
    )


def start_failed(broker: LocalBroker, exited: ProcessExited) -> ClusterError:
    """Return the error for a broker that exited while it was starting."""
    code, signum = exited.get("code"), exited.get("signal")
    if signum is not None or code == 0:
        how = signum or "stopped"
        return ClusterError(
            Code.CONFLICT,
            f"{broker.name} ended while starting ({how})",
            "another command or process sent it a signal",
            suggest("restart", broker.broker_id),
        )
    ended = broker.explain(exited)
    why = ended["why"]
    if disk_faults := broker.disk_faults:
        what = f"{broker.name} cannot start: {lasting_fault(disk_faults[0])}"
        heal = suggest("heal", *(fault["fault"] for fault in disk_faults))
        return ClusterError(Code.ENVIRONMENT, what, why, f"{heal}\n{suggest('restart', broker.broker_id)}")
    if ended["cause"] != "error":
        again = f"{suggest('restart', broker.broker_id)}, once that is repaired"
        return ClusterError(Code.ENVIRONMENT, f"{broker.name} ended while starting", why, again)
    is_id_taken = code == Code.CONFLICT and "another cluster" not in why
    return ClusterError(
        Code(code) if code in (Code.CONFLICT, Code.ENVIRONMENT) else Code.BUG,
        f"{broker.name} ended while starting (exit code {code})",
        why,
        "use other ids (--broker-ids) or ports (--base-port auto)" if is_id_taken else f"read {broker.directory}",
    )
