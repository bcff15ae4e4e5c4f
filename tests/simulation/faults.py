"""The faults. Each public method of `Faults` takes a broker id, and returns when it has undone what it can."""

from functools import partial

import trio

from .clients.workload import Workload
from .cluster import Cluster, host_of
from .ensemble.faults import ServerFaults
from .impairments import Impairments, paused, public_methods
from .system.kernel import Load, kernel
from .system.network import ANY_HOST, CUT, LinkFault
from .system.trio_process import until

STOP_WITHIN_S = 10
CRASH_TRIGGERS = (
    ("", ""),
    ("create", ".log"),
    ("create", ".snapshot"),
    ("rename", ".swap"),
    ("rename", ".swap"),
    ("rename", "-delete"),
    ("rename", ".log"),
    ("truncate", ""),
)
"""The calls with which a series of file operations begins, and the ends of their paths. An empty text matches all."""


class Faults(Impairments):
    """The faults of one history."""

    def __init__(self, cluster: Cluster, workload: Workload) -> None:
        super().__init__(cluster.parameters.session_s)
        self._cluster = cluster
        self._workload = workload
        self._server_faults = ServerFaults(cluster.service, self._session_s)
        self._server_hosts = [server.host for server in cluster.service.servers.values()]

    def _another(self, broker_id: int) -> int:
        return self._random.choice([other for other in self._cluster.brokers if other != broker_id])

    # --- processes

    async def kill(self, broker_id: int) -> None:
        self._cluster.kill(self._cluster.brokers[broker_id])
        await self._wait()
        self._cluster.start(broker_id)

    async def kill_all(self, _broker_id: int) -> None:
        async with trio.open_nursery() as nursery:
            for broker_id in self._cluster.brokers:
                nursery.start_soon(self.kill, broker_id)

    async def restart(self, broker_id: int) -> None:
        broker = self._cluster.brokers[broker_id]
        broker.terminate()
        with trio.move_on_after(STOP_WITHIN_S):
            await until(lambda: not broker.is_alive)
        self._cluster.kill(broker)
        self._cluster.start(broker_id)

    async def pause(self, broker_id: int) -> None:
        with paused(self._cluster.brokers[broker_id]):
            await self._wait()

    async def pause_until_expiry(self, broker_id: int) -> None:
        with paused(self._cluster.brokers[broker_id]):
            await trio.sleep(1.2 * self._session_s)

    async def starve(self, broker_id: int) -> None:
        """Let a broker run only for an instant between pauses, each of which almost costs it its session."""
        for _ in range(3):
            with paused(self._cluster.brokers[broker_id]):
                await trio.sleep(self._random.uniform(0.67, 0.75) * self._session_s)
            await trio.sleep(self._random.uniform(0, 0.0015))
            if broker_id not in self._cluster.brokers:
                return

    async def overload_machine(self, _broker_id: int) -> None:
        kernel.load = Load(0.5, self._session_s / 50)
        await self._wait()
        kernel.load = self._cluster.parameters.load

    async def kill_member(self, _broker_id: int) -> None:
        if members := self._workload.members:
            name = self._random.choice(list(members))
            members[name].kill()
            self._workload.start_member(name)

    async def pause_member(self, _broker_id: int) -> None:
        if members := self._workload.members:
            with paused(self._random.choice(list(members.values()))):
                await trio.sleep(self._random.uniform(1, 5) * self._session_s)

    # --- disks

    async def cut_power(self, broker_id: int, *, is_disk_lost: bool = False) -> None:
        self._cluster.cut_power(self._cluster.brokers[broker_id], is_disk_lost=is_disk_lost)
        await self._impair(LinkFault(ANY_HOST, host_of(broker_id), CUT))
        self._cluster.start(broker_id)

    async def cut_power_to_all(self, _broker_id: int) -> None:
        async with trio.open_nursery() as nursery:
            for broker_id in self._cluster.brokers:
                nursery.start_soon(self.cut_power, broker_id)

    async def lose_disk(self, broker_id: int) -> None:
        await self.cut_power(broker_id, is_disk_lost=True)

    async def fail_disk_call(self, broker_id: int) -> None:
        """Fail one call to a broker's disk. Logs are opened and read mostly after a restart, so sometimes kill it."""
        disk = self._cluster.disks[broker_id]
        disk.failing_call = self._random.choice(("open", "read", "write"))
        if self._random.random() < 0.5:
            await self.kill(broker_id)
        await self._wait()
        disk.failing_call = ""

    async def fill_disk(self, broker_id: int) -> None:
        disk = self._cluster.disks[broker_id]
        disk.is_full = True
        await self._wait()
        disk.is_full = False

    async def fill_disk_between_file_operations(self, _broker_id: int) -> None:
        """Fill the disk of the first broker that gets to some point in a series of file operations."""
        disks = {each: self._cluster.disks[each] for each in self._cluster.brokers}

        def fill(broker_id: int) -> None:
            disks[broker_id].is_full = True

        if filled := await self._crash_first(disks, self._random.choice(CRASH_TRIGGERS), fill):
            await self._wait()
            disks[filled].is_full = False

    async def crash_between_file_operations(self, _broker_id: int) -> None:
        """Kill the first broker that gets to some point in a series of file operations, or cut its power there."""
        cluster = self._cluster
        stop = self._random.choice((cluster.kill, cluster.cut_power))

        def crash(broker_id: int) -> None:
            broker = cluster.brokers[broker_id]
            for observer in cluster.observers:
                observer.crashing(broker)
            stop(broker)

        disks = {each: cluster.disks[each] for each in cluster.brokers}
        if crashed := await self._crash_first(disks, self._random.choice(CRASH_TRIGGERS), crash):
            await self._impair(LinkFault(ANY_HOST, host_of(crashed), CUT))
            cluster.start(crashed)

    # --- the coordination service

    async def expire_session(self, broker_id: int) -> None:
        self._cluster.close_session(self._cluster.brokers[broker_id])

    async def pause_coordination(self, _broker_id: int) -> None:
        await self._server_faults.pause(self._cluster.service.some_server())

    async def fail_coordination(self, broker_id: int) -> None:
        """Inject any fault into a coordination server. Sometimes kill a broker too, which must fail over meanwhile."""
        faults = self._server_faults
        fault = self._random.choice((faults.kill, self._random.choice(public_methods(faults))))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(fault, self._cluster.service.some_server())
            if self._random.random() < 0.3:
                await self.kill(broker_id)

    # --- the network

    async def isolate(self, broker_id: int) -> None:
        await self._impair_link(host_of(broker_id), [ANY_HOST], CUT)

    async def cut_link_to_broker(self, broker_id: int) -> None:
        await self._impair_link(host_of(broker_id), [host_of(self._another(broker_id))], CUT)

    async def cut_link_to_coordination(self, broker_id: int) -> None:
        await self._impair_link(host_of(broker_id), self._server_hosts, CUT)

    async def slow_down_link_to_broker(self, broker_id: int) -> None:
        delay_s = self._random.choice((0.02, 0.1, 0.4)) * self._session_s
        await self._impair_link(host_of(broker_id), [host_of(self._another(broker_id))], delay_s, rounds=2)

    async def slow_down_link_to_coordination(self, broker_id: int) -> None:
        delay_s = self._random.choice((0.02, 0.06, 0.12)) * self._session_s
        await self._impair_link(host_of(broker_id), self._server_hosts, delay_s, rounds=4)

    async def churn_behind_slow_link(self, broker_id: int) -> None:
        """Keep the other brokers leaving and joining ISRs, while this one's ISR writes queue behind a slow link."""
        delay_s = self._random.choice((0.02, 0.05, 0.1)) * self._session_s
        slow_links = [LinkFault(host_of(broker_id), host, delay_s) for host in self._server_hosts]
        async with trio.open_nursery() as nursery:
            nursery.start_soon(partial(self._impair, *slow_links, rounds=6))
            for _ in range(6):
                await self.expire_session(self._another(broker_id))
                await trio.sleep(self._random.uniform(0, 6) * delay_s)

    async def reset_connections(self, broker_id: int) -> None:
        for socket in self._some_connections(self._cluster.brokers[broker_id]):
            socket.reset()

    async def black_hole_connections(self, broker_id: int) -> None:
        """Drop everything on some connections for ever, as a firewall does when it has forgotten them."""
        for socket in self._some_connections(self._cluster.brokers[broker_id]):
            socket.is_silent = True
