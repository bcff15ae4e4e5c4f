"""The phase in which one fault lasts, and clients and an operator must finish their work regardless.

The bursts show that the cluster recovers once the faults have stopped. They cannot find work that never finishes while
a fault lasts, such as a series of round trips within a fixed deadline.
"""

from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from itertools import product
from unittest.mock import patch

import trio

from brokerdemo.broker.replication import replica_fetcher
from brokerdemo.broker.settings.definitions import OFFSETS_COMMIT_TIMEOUT_MS, REPLICA_LAG_TIME_MAX_MS

from . import operations
from .clients.client import Client
from .clients.ledger import Ledger
from .clients.regions import REGIONS, commit_and_fetch_offsets, run_transactions
from .clients.workload import Workload
from .cluster import Cluster, host_of
from .director import expect
from .impairments import impaired
from .system.kernel import kernel
from .system.network import CUT, LinkFault, network
from .system.trio_process import until

FINISH_WITHIN_S = 120
"""The limit for each piece of work. With the lowest `LIMITS`, a controller reads one znode per round trip."""
LATENCIES = (0.03, 0.06, 0.1)
"""The one-way delays of a slow link, in session timeouts. The reference of `slow` promises progress up to the last."""
LATENCY_PER_LAG_MAX = 0.1
"""The highest delay between brokers, in `replica.lag.time.max.ms` and in `offsets.commit.timeout.ms`.

A much slower follower cannot stay in sync, or makes every commit time out.
"""
REFENCE_AFTER = 10
"""How often a broker behind a crawling link is fenced again, in session timeouts."""
PARTITION_BYTES_MAX = replica_fetcher.PARTITION_BYTES_MAX
"""The product's value, before a seed lowers it."""


class Degradation:
    """One phase. `_lost` has the broker that the fault has made useless, if any."""

    def __init__(self, cluster: Cluster, ledger: Ledger, workload: Workload) -> None:
        self._cluster = cluster
        self._stored = cluster.stored
        self._ledger = ledger
        self._workload = workload
        self._session_s = cluster.parameters.session_s
        self._random = kernel.random
        self._lost: set[int] = set()

    async def run(self) -> None:
        """Degrade a healthy cluster, require each kind of work to finish, and end the fault."""
        name = self._cluster.parameters.degradation
        if self._cluster.service.is_ensemble and self._random.random() < 0.5:
            name = "dead_member"
        kernel.note("history", f"degrades the cluster: {name}")
        self._ledger.is_degraded = True
        with getattr(self, f"_{name}")(self._some_broker()):
            await self._finish("a move", self._move)
            await self._finish("an election", self._replace_leader)
            await self._finish("the creation of topics", self._create_topics)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._finish, "a commit for many topics", self._commit_offsets)
                nursery.start_soon(self._finish, "a commit and an abort", self._run_transactions)
                nursery.start_soon(self._expect, "the workload", self._problems_of_workload())
            await self._finish("the deletion of topics", self._delete_topics)
        self._ledger.is_degraded = False

    def _some_broker(self) -> int:
        return self._random.choice((self._stored.master.broker, self._random.choice(list(self._cluster.brokers))))

    @property
    def _usable(self) -> list[int]:
        return [broker_id for broker_id in self._cluster.brokers if broker_id not in self._lost]

    # --- the faults

    def _slow_link_to_coordination(self, broker_id: int) -> AbstractContextManager[None]:
        brokers = self._random.choice(([broker_id], list(self._cluster.brokers), list(self._cluster.brokers)))
        servers = [server.host for server in self._cluster.service.servers.values()]
        return _slow_links(map(host_of, brokers), servers, self._random.choice(LATENCIES) * self._session_s)

    def _crawling_link(self, broker_id: int) -> AbstractContextManager[None]:
        """Make a round trip long enough to fence the broker, but too short to end its session."""
        self._lost.add(broker_id)
        servers = [server.host for server in self._cluster.service.servers.values()]
        kernel.call_later(REFENCE_AFTER * self._session_s, self._keep_fenced, broker_id, servers)
        return _slow_links([host_of(broker_id)], servers, self._random.choice((0.35, 0.4, 0.45)) * self._session_s)

    def _keep_fenced(self, broker_id: int, servers: list[str]) -> None:
        """Fence the broker again if it has lifted its fence despite the slow link, by cutting the link briefly.

        Such a broker serves, but an offset commit takes four round trips, which the clients' timeouts do not allow.
        """
        if not self._ledger.is_degraded:
            return
        if not self._cluster.brokers[broker_id].broker._fence.fenced:
            for fault in (LinkFault(server, host_of(broker_id), CUT) for server in servers):
                network.add_fault(fault)
                kernel.call_later(self._session_s, network.remove_fault, fault)
        kernel.call_later(REFENCE_AFTER * self._session_s, self._keep_fenced, broker_id, servers)

    @contextmanager
    def _slow_links_between_brokers(self, broker_id: int) -> Iterator[None]:
        """Slow the links, and lift the seed's fetch limit: with one batch per round trip, no follower keeps up."""
        hosts = [host_of(each) for each in self._cluster.brokers]
        settings = self._cluster.brokers[broker_id].broker._live.present
        lag_s = min(settings.get(REPLICA_LAG_TIME_MAX_MS), settings.get(OFFSETS_COMMIT_TIMEOUT_MS)) / 1000
        delay_s = min(self._random.choice(LATENCIES) * self._session_s, LATENCY_PER_LAG_MAX * lag_s)
        with (
            patch.object(replica_fetcher, "PARTITION_BYTES_MAX", PARTITION_BYTES_MAX),
            _slow_links(self._random.choice(([host_of(broker_id)], hosts)), hosts, delay_s),
        ):
            yield

    @contextmanager
    def _slow_disk(self, broker_id: int, session_timeouts: float = 0.01) -> Iterator[None]:
        disk = self._cluster.disks[broker_id]
        disk.write_s = session_timeouts * self._session_s
        kernel.note(host_of(broker_id), f"needs {disk.write_s:.3f} s for each write")
        yield
        disk.write_s = 0.0

    def _crawling_disk(self, broker_id: int) -> AbstractContextManager[None]:
        """Make each write long enough to fence the broker."""
        self._lost.add(broker_id)
        return self._slow_disk(broker_id, self._random.choice((0.8, 1.0, 1.5)))

    @contextmanager
    def _dead_broker(self, broker_id: int) -> Iterator[None]:
        self._lost.add(broker_id)
        self._cluster.kill(self._cluster.brokers[broker_id])
        yield
        self._cluster.start(broker_id)

    @contextmanager
    def _dead_member(self, _broker_id: int) -> Iterator[None]:
        service = self._cluster.service
        server_id = service.some_server()
        service.kill(service.servers[server_id])
        yield
        service.start(server_id)

    # --- the work

    async def _finish(self, work: str, function: Callable[[], Awaitable[None]]) -> None:
        with trio.move_on_after(FINISH_WITHIN_S):
            await function()
            kernel.note("history", f"{work} finishes in the degraded cluster")
            return
        kernel.fail(f"{work} did not finish within {FINISH_WITHIN_S} s in the degraded cluster")

    async def _expect(self, work: str, problems: Callable[[], Iterator[str]]) -> None:
        await expect(f"{work} finishes in the degraded cluster", problems, FINISH_WITHIN_S)

    async def _move(self) -> None:
        """Move one partition, and each one that has too few usable replicas to accept writes."""
        usable, partitions = self._usable, list(self._stored.partitions.values())
        chosen = self._random.choice(partitions)
        for partition in partitions:
            if partition is chosen or len(set(partition.assignment.target) - self._lost) < 2:
                replicas = self._random.sample(usable, min(len(usable), operations.REPLICATION_FACTOR))
                await operations.move(self._cluster, partition.topic, {partition.key[1]: replicas})
                await until(lambda key=partition.key: not self._stored.partitions[key].assignment.moving)

    async def _replace_leader(self) -> None:
        """Kill a leader, and start it again once it leads no partition."""
        leaders = {each.state.leader for each in self._stored.partitions.values() if each.state is not None}
        victim = self._random.choice([each for each in self._usable if each in leaders] or self._usable)
        self._cluster.kill(self._cluster.brokers[victim])
        await until(
            lambda: all(not each.state or each.state.leader != victim for each in self._stored.partitions.values())
        )
        self._cluster.start(victim)

    async def _create_topics(self) -> None:
        async with trio.open_nursery() as nursery:
            for name in REGIONS:
                nursery.start_soon(partial(operations.create_topic, self._cluster, name, 1, operations.DEFAULT))

    async def _delete_topics(self) -> None:
        await operations.delete_topics(self._cluster, REGIONS)

    async def _commit_offsets(self) -> None:
        await commit_and_fetch_offsets(Client(self._cluster, "regions"))

    async def _run_transactions(self) -> None:
        await run_transactions(Client(self._cluster, "regions"))

    def _problems_of_workload(self) -> Callable[[], Iterator[str]]:
        """Return a function that yields the producers and groups that have made no progress since this call."""
        ledger = self._ledger
        sent = {where: len(names) for where, names in ledger.sent.items()}
        positions = {subscription: ledger.positions[subscription] for subscription in self._workload.subscriptions()}

        def problems() -> Iterator[str]:
            for where, count in sent.items():
                if ledger.acknowledged_s.keys().isdisjoint(ledger.sent[where][count:]):
                    yield f"no new record for {where} is acknowledged"
            for (group, where), position in positions.items():
                if ledger.positions[group, where] == position < ledger.log_of(where).end:
                    yield f"group {group} stays at offset {position} of {where}"

        return problems


def _slow_links(sources: Iterable[str], targets: Iterable[str], delay_s: float) -> AbstractContextManager[None]:
    links = {link for one, other in product(sources, targets) if one != other for link in ((one, other), (other, one))}
    return impaired(*(LinkFault(source, target, delay_s) for source, target in sorted(links)))
