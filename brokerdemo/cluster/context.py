"""`ClusterContext`, which holds a cluster's options, event log, processes, faults and coordination client.

The supervisor creates one context and passes it to the startup code and to the handlers in `operations`. They import
this module; it imports none of them.
"""

import os
import random
import sys
import time
from collections.abc import Callable, Mapping
from contextlib import AbstractAsyncContextManager, suppress
from dataclasses import replace
from functools import partial
from typing import Any

from brokerdemo.broker.identity import login_with
from brokerdemo.cluster import deletions, lost_records, state_dir, targets
from brokerdemo.cluster.armed_rules import RequestFaults
from brokerdemo.cluster.background import Background
from brokerdemo.cluster.cluster_key import ClusterKey
from brokerdemo.cluster.cluster_state import ClusterState
from brokerdemo.cluster.control_socket.verbs import Targets
from brokerdemo.cluster.coordination_client import CoordinationClient, RemoteBrokers
from brokerdemo.cluster.copy_watch import CopyWatch
from brokerdemo.cluster.credentials import Credentials
from brokerdemo.cluster.damage_watch import DamageWatch
from brokerdemo.cluster.data_directories import DataDirectories
from brokerdemo.cluster.event_log import EventLog
from brokerdemo.cluster.fault_injection import FaultInjector, InjectorEvent
from brokerdemo.cluster.moves import Moves
from brokerdemo.cluster.partition_checks import PartitionChecks
from brokerdemo.cluster.processes.broker_processes import Addresses, LocalBroker, LocalBrokers
from brokerdemo.cluster.processes.child import ZygoteClient
from brokerdemo.cluster.processes.coordination_server import CoordinationServer, Ensemble
from brokerdemo.cluster.processes.demo_clients import DemoClients
from brokerdemo.cluster.processes.host import check_ports_free, start_time
from brokerdemo.cluster.processes.prober import ProberProcess
from brokerdemo.cluster.rejected_settings import RejectedSettings, SettingsEvent
from brokerdemo.cluster.replies import DownReply
from brokerdemo.cluster.sampler import Sampler
from brokerdemo.cluster.state_dir import StateDir
from brokerdemo.cluster.stops import Stops
from brokerdemo.cluster.stored_options import initial_settings
from brokerdemo.cluster.targets import Candidates, Target
from brokerdemo.cluster.up_options import UpOptions
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.event_types import (
    BrokerFenced,
    ControllerResigned,
    LogDamaged,
    LogRepaired,
    RequestFaultStruck,
    UncleanElection,
)
from brokerdemo.common.events import NO_FENCE
from brokerdemo.common.listeners import ALL_ADDRESSES, LOOPBACK, PLAINTEXT, Address, format_endpoints
from brokerdemo.kafka.access import Access
from brokerdemo.version import version
from coordination.connect_string import host_and_port
from coordination.ports import unused_ports
lazy from brokerdemo.cluster import prometheus_files
lazy from brokerdemo.kafka.client import admin

GRACE_S = 5.0
"""How long a process may take to exit after SIGTERM before it is killed."""


class ClusterContext:
    """The state that the supervisor's modules share. Tasks in `nursery` run as long as the supervisor does."""

    def __init__(
        self,
        options: UpOptions,
        paths: StateDir,
        *,
        zygote_pid: int,
        forks: ZygoteClient,
        log: EventLog,
        nursery: Background,
    ) -> None:
        self.options = options
        self.paths = paths
        self.data = DataDirectories(options, paths)
        self.key = ClusterKey(options, self.data.root)
        self.initial_access = Access()
        """The users, ACLs and authorizer with which the brokers have started."""
        self.client_login: tuple[str, str] | None = None
        """The user and the password in the generated client files. None if no password is known."""
        self.zygote_pid = zygote_pid
        self.log = log
        self.model = log.model
        self.nursery = nursery
        self.seed = options.seed if options.seed is not None else random.SystemRandom().randrange(1 << 31)
        self.rng = random.Random(self.seed)
        self.scrape_targets = prometheus_files.ScrapeTargets(paths) if options.metrics else None
        self.rejected_settings = RejectedSettings()
        self.coordination = CoordinationClient(log)
        self.credentials = Credentials(options, paths.security_dir, log, self.coordination, nursery)
        self.coordination_servers: list[CoordinationServer] = []
        """The embedded coordination servers. Empty before they are started, and with `--connect`."""
        self.ensemble: Ensemble | None = None
        """The embedded ensemble; None with a standalone server or an external service."""
        self.brokers = LocalBrokers(log, forks, certificates=options.certificates)
        self.prober = ProberProcess(self.brokers, paths.state_dir / "prober.log")
        self.faults = FaultInjector(
            self.brokers, self.coordination_servers, self.prober, nursery, session_timeout_ms=options.session_timeout_ms
        )
        self.request_faults = RequestFaults(
            paths.state_dir / "request-faults", log, forks.fault_table, self.faults, nursery
        )
        self.stops = Stops(self.brokers, self.faults, self.request_faults, nursery)
        self.remote_brokers = RemoteBrokers(self.brokers)
        self.partition_checks = PartitionChecks(log, self.coordination, self.prober)
        self.demo_clients = DemoClients(self.brokers, paths.state_dir / "demo-clients.log", nursery)
        self.sampler = Sampler(self.brokers, self.demo_clients.backlogs)
        self.copies = CopyWatch(self.brokers, self.coordination)
        self.brokers.note_unexpected_exit = self.faults.note_unexpected_exit
        log.listeners += [self.partition_checks.listen, self.sampler.listen, self.copies.listen, self.faults.listen]
        log.listeners.append(Moves(self.brokers, nursery).listen)
        log.on(InjectorEvent, self.faults.on_event)
        log.on(RequestFaultStruck, self.request_faults.on_triggered)
        log.on(SettingsEvent, self.rejected_settings.listen)
        log.on(UncleanElection, partial(lost_records.follow_elections, self.brokers, nursery))
        self.damage_watch = DamageWatch(self.brokers, self.faults, self.coordination, nursery)
        log.on(LogDamaged, self.damage_watch.on_damage_found)
        log.on(LogRepaired, partial(lost_records.follow_repairs, log))
        log.on(BrokerFenced | ControllerResigned, partial(deletions.record, self.brokers, self.faults))
        self._started_ns = time.monotonic_ns()

    @property
    def embedded(self) -> bool:
        """True if the supervisor runs the coordination service itself."""
        return self.options.connect is None

    def new_broker(self, broker_id: int, rack: str) -> LocalBroker:
        """Create a broker with the next port, and add it to this host without starting it."""
        options = self.options
        port_place = self.brokers.next_place
        directory = self.paths.broker_dir(broker_id)
        data_dir = self.data.root / "brokers" / str(broker_id) / "data"
        broker_options: dict[str, Any] = {
            "broker_id": broker_id,
            "host": options.host,
            "plaintext_host": options.plaintext_host,
            **self._addresses(port_place, options.ports_at(port_place)),
            "connect": self.brokers.connect,
            "session_timeout_ms": options.session_timeout_ms,
            "data_dir": os.fspath(data_dir),
            "rack": rack,
            "log_file": os.fspath(directory / "log.ndjson"),
            "request_log": os.fspath(directory / "requests.ndjson") if options.logs_requests else None,
            "kafka_version": options.kafka_version,
            "like_kafka": options.like_kafka,
            "fences": options.unsafe != NO_FENCE,
        }
        if options.tls or options.sasl:
            broker_options["security_dir"] = os.fspath(self.paths.security_dir)
        if self.key.present:
            broker_options["key_file"] = os.fspath(self.key.present.path)
        if options.metrics:
            broker_options["metrics_port"] = self.new_metrics_port(prometheus_files.BROKERS, broker_id)
        broker = LocalBroker(broker_id, broker_options, directory, data_dir, self.brokers, port_place)
        self.brokers.by_id[broker_id] = broker
        return broker

    def new_metrics_port(self, job: str, number: int) -> int:
        """Choose the port of a process's /metrics, among those on which no process of the cluster is to listen."""
        assert self.scrape_targets is not None
        places = range(self.brokers.next_place + len(self.options.ids))
        reserved = {port for place in places for port in self.options.ports_at(place).values()}
        reserved.update(port for broker in self.brokers.by_id.values() for port in broker.addresses.ports)
        reserved.update(self.ensemble.all_ports if self.ensemble else ())
        return self.scrape_targets.add(job, number, reserved)

    def _addresses(self, place: int, ports: dict[str, int]) -> dict[str, Any]:
        """Return the options of a broker that say where it listens, given the port of each listener."""
        return {
            "port": ports.pop(PLAINTEXT),
            "secure_port": ports.pop(self.options.secure_listener, 0),
            "listener_ports": ports,
            "advertise": format_endpoints(self.options.advertised_at(place)),
        }

    async def give_new_ports(self, broker: LocalBroker) -> None:
        """Give each listener of a broker that is not running another port. Raise ClusterError if none is free."""
        options, place = self.options, self.brokers.next_place
        while not self._are_ports_free(options.port_users({place: broker.name})):
            place += 1
        # The operating system must not choose, because a link that is cut is known by its port before the start.
        known = (
            each for broker in self.brokers.by_id.values() for each in (broker.addresses, *broker.earlier_addresses)
        )
        taken = {port for addresses in known for port in addresses.ports}
        taken.update(self.scrape_targets.ports.values() if self.scrape_targets else ())
        unused = (port for port in unused_ports(options.host) if port not in taken)
        ports = {listener: port or next(unused) for listener, port in options.ports_at(place).items()}
        broker.earlier_addresses.append(broker.addresses)
        await self._move(broker, Addresses(place, self._addresses(place, ports)))

    async def undo_new_ports(self, broker: LocalBroker, count: int) -> None:
        """Undo the last `count` calls of `give_new_ports`, unless another program has taken an old port."""
        earlier = broker.earlier_addresses[-count:]
        if earlier and self._are_ports_free(dict.fromkeys(earlier[0].ports, broker.name)):
            del broker.earlier_addresses[-count:]
            await self._move(broker, earlier[0])

    async def _move(self, broker: LocalBroker, new: Addresses) -> None:
        options = self.options
        broker.options |= new.options
        broker.place, broker.port = new.place, broker.options["port"]
        if secure := options.secure_listener:
            addresses = [
                host_and_port(*broker.start_settings.advertised()[secure]) for broker in self.brokers.by_id.values()
            ]
            self.credentials.write_client_settings(addresses, self.client_login)
        self.prober.learn_address(broker)
        await self.faults.announce_ports()

    def _are_ports_free(self, users: Mapping[int, str]) -> bool:
        try:
            check_ports_free(self.options.host, users)
        except ClusterError as error:
            if error.code != Code.CONFLICT:
                raise
            return False
        return True

    async def find_targets(self, texts: Targets, *, successors: bool = False) -> tuple[list[Target], ClusterState]:
        """Resolve target expressions. Return the selected processes and the cluster state that was used.

        With `successors`, a role that a dead broker still holds raises `VacantRoleError`.
        """
        state, _fresh = await self.coordination.read_or_last_known()
        coordinators: dict[str, int] = {}
        with suppress(ClusterError):  # `targets.find` reports an invalid expression below
            if names := targets.coordinated(texts):
                coordinators = await self._coordinators(names)
        candidates = self.candidates(state, coordinators)
        if successors:
            candidates = replace(candidates, dead=candidates.stopped)
        return targets.find(texts, candidates, self.rng), state

    def candidates(self, state: ClusterState, coordinators: Mapping[str, int] = frozendict()) -> Candidates:
        """Return the processes that target expressions can currently select."""
        brokers, coordination_leader = self.brokers.by_id, self.model.state.coordination_leader()
        return Candidates(
            brokers=tuple(sorted(brokers)),
            live=frozenset(b.broker_id for b in brokers.values() if b.alive and not b.paused and not b.doomed),
            stopped=frozenset(b.broker_id for b in brokers.values() if not b.alive or b.doomed),
            controller=state.controller.broker if state.controller else None,
            leaders={key: p.leader for key, p in state.partitions.items()},
            followers={key: tuple(b for b in p.isr if b != p.leader) for key, p in state.partitions.items()},
            coordination=tuple(server.name for server in self.coordination_servers),
            coordination_leader=coordination_leader.name if coordination_leader else None,
            coordinators=coordinators,
            remote=frozenset(self.remote_brokers.seen),
            racks={b.broker_id: b.options["rack"] for b in brokers.values() if b.options["rack"]},
        )

    def running_addresses(self) -> list[Address]:
        """Return the plaintext address of each broker that is neither dead nor paused."""
        host = LOOPBACK if self.options.plaintext_host in ALL_ADDRESSES else self.options.plaintext_host
        return [(host, broker.port) for broker in self.brokers.by_id.values() if broker.alive and not broker.paused]

    def connected_admin(self, addresses: list[Address] | None = None) -> AbstractAsyncContextManager[admin.AdminClient]:
        """Connect an admin client with the cluster's own rights, by default to the running brokers."""
        return admin.connected(addresses or self.running_addresses(), login_with(self.brokers.login_file))

    async def _coordinators(self, names: set[str]) -> dict[str, int]:
        """Look up the coordinator of each consumer group or transactional id. Unknown names are left out."""
        async with self.connected_admin() as client:
            coordinators = {name: await client.coordinator(name) for name in names}
        return {name: broker for name, broker in coordinators.items() if broker is not None}

    async def stop(
        self,
        *,
        force: bool = False,
        keep_data: bool = False,
        grace_s: float = GRACE_S,
        reason: str,
        on_step: Callable[[str, str], None] = lambda _name, _detail: None,
    ) -> DownReply:
        """Stop all processes except the supervisor, brokers first, and delete the data unless it is to be kept.

        A process gets SIGKILL after `grace_s`, or with `force` at once, even during a graceful stop. `on_step` is
        told of each process that has exited, and of a slow deletion. No process can be started after this call.
        """
        began_ns = time.monotonic_ns()
        if not self.brokers.stopping:
            self.log.emit({"event": "cluster_stopping", "reason": reason})
        self.brokers.stopping = True
        grace_s = 0 if force else grace_s
        await self.faults.heal()  # a broker that is cut off cannot close its session
        await self.prober.stop()  # first, or it would see the shutdown as an outage
        await self.demo_clients.stop(grace_s=0)
        on_stopped = partial(on_step, "stopped")
        killed = await self.brokers.stop(list(self.brokers.by_id.values()), grace_s=grace_s, on_stopped=on_stopped)
        for server in self.coordination_servers:
            if await server.stop(grace_s=grace_s):
                on_stopped("coordination server" if self.ensemble is None else server.name)
        await self.data.release(keep=keep_data, on_slow_deletion=partial(on_step, "deleting", "the data"))
        return {"cluster": self.options.name, "ms": round((time.monotonic_ns() - began_ns) / 1e6, 1), "killed": killed}

    def uptime_ms(self) -> float:
        return round((time.monotonic_ns() - self._started_ns) / 1e6, 1)

    def write_cluster_json(self) -> None:
        """Write cluster.json: the pids and addresses that commands need if the supervisor does not respond."""
        if self.brokers.stopping:
            return
        children = [
            (process.name, process.running)
            for process in (*self.brokers.by_id.values(), *self.coordination_servers, self.prober)
        ]
        processes = [
            {"name": "supervisor", "pid": os.getpid(), "start_time": start_time(os.getpid())},
            {"name": "zygote", "pid": self.zygote_pid, "start_time": start_time(self.zygote_pid)},
            *({"name": name, "pid": child.pid, "start_time": child.start_time} for name, child in children if child),
        ]
        content = {
            "name": self.options.name,
            "pid": os.getpid(),
            "start_time": start_time(os.getpid()),
            "version": version(),
            "socket": os.fspath(self.paths.socket_path),
            "connect": self.brokers.connect,
            "processes": processes,
            "data": os.fspath(self.data.root),
            "keeps_data": self.data.is_reused or not self.embedded,
            "is_temporary": self.options.ends_with_owner,
            "started_by_group": self.options.process_group,
            "topics": [[topic.name, topic.partitions, topic.rf] for topic in self.options.initial_topics],
            "topic_settings": {topic.name: topic.settings for topic in self.options.initial_topics if topic.settings},
            "topics_grow_to": self.options.topics_grow_to,
            "settings": initial_settings(self.options, self.data.stored_options),
        }
        try:
            state_dir.write_cluster_json(self.paths, content)
            if self.scrape_targets is not None:  # they change at the same moments
                self.scrape_targets.write(self.brokers.by_id)
        except OSError as error:  # the cluster works without them
            print(f"cluster.json or the targets of Prometheus are out of date: {error}", file=sys.stderr)
