"""The faults of the coordination service. Each public method takes a server's id, and undoes what it can."""

import trio

from coordination.storage.txn_snap_log import CURRENT_EPOCH
from tests.simulation.impairments import Impairments, paused
from tests.simulation.system.kernel import kernel
from tests.simulation.system.network import ANY_HOST, CUT, LinkFault
from tests.simulation.system.trio_process import until

from .service import Service, host_of

STOP_WITHIN_S = 10
CRASH_TRIGGERS = (
    ("", ""),
    ("create", "Epoch.tmp"),
    ("create", ".snapshot.*"),
    ("create", ".dynamic.*"),
    ("rename", "/snapshot.*"),
    ("", "/log.*"),
    ("delete", "/log.*"),
    ("truncate", ""),
)
"""The calls with which a series of file operations begins, and the ends of their paths."""


class ServerFaults(Impairments):
    """The faults of one history. `session_s` is the unit of their durations."""

    def __init__(self, service: Service, session_s: float) -> None:
        super().__init__(session_s)
        self._service = service
        self._servers = service.servers

    def _other_hosts(self, server_id: int) -> list[str]:
        return [host_of(other) for other in self._servers if other != server_id]

    def _some_host(self, server_id: int) -> list[str]:
        return [self._random.choice(self._other_hosts(server_id) or [ANY_HOST])]

    # --- processes

    async def kill(self, server_id: int) -> None:
        self._service.kill(self._servers[server_id])
        await self._wait()
        self._service.start(server_id)

    async def kill_all(self, _server_id: int) -> None:
        async with trio.open_nursery() as nursery:
            for server_id in self._servers:
                nursery.start_soon(self.kill, server_id)

    async def restart(self, server_id: int) -> None:
        server = self._servers[server_id]
        server.terminate()
        with trio.move_on_after(STOP_WITHIN_S):
            await until(lambda: not server.is_alive)
        self._service.kill(server)
        self._service.start(server_id)

    async def pause(self, server_id: int) -> None:
        with paused(self._servers[server_id]):
            await self._wait()

    async def starve(self, server_id: int) -> None:
        """Let a server run only for an instant between pauses, each of which lasts about syncLimit."""
        for _ in range(3):
            with paused(self._servers[server_id]):
                await trio.sleep(self._random.uniform(0.2, 0.45) * self._session_s)
            await trio.sleep(self._random.uniform(0, 0.0015))

    # --- disks

    async def cut_power(self, server_id: int) -> None:
        self._service.cut_power(self._servers[server_id])
        await self._reboot(server_id)

    async def _reboot(self, server_id: int) -> None:
        await self._impair(LinkFault(ANY_HOST, host_of(server_id), CUT))
        self._service.start(server_id)

    async def cut_power_to_all(self, _server_id: int) -> None:
        async with trio.open_nursery() as nursery:
            for server_id in self._servers:
                nursery.start_soon(self.cut_power, server_id)

    async def lose_disk(self, server_id: int) -> None:
        """Replace a member's disk, once in a history, if the ensemble promises to survive that."""
        service = self._service
        all_have_data = all(disk.has_synced_epoch(CURRENT_EPOCH, 1) for disk in service.disks.values())
        if service.may_lose_disk and all_have_data and not service.has_lost_disk:
            service.replace_disk(self._servers[server_id])
            await self._reboot(server_id)

    async def fail_disk_call(self, server_id: int) -> None:
        disk = self._service.disks[server_id]
        disk.failing_call = "write"
        await self._wait()
        disk.failing_call = ""

    async def fill_disk(self, server_id: int) -> None:
        disk = self._service.disks[server_id]
        disk.is_full = True
        await self._wait()
        disk.is_full = False

    async def slow_down_disk(self, server_id: int) -> None:
        disk = self._service.disks[server_id]
        disk.sync_s = self._random.choice((0.02, 0.1)) * self._session_s
        await self._wait()
        disk.sync_s = self._service.parameters.sync_s

    async def hang_disk(self, server_id: int) -> None:
        await self._hang_disk(server_id, self._duration_s())

    async def hang_disk_of_writer_thread(self, server_id: int) -> None:
        """Prefer a learner that syncs in its writer thread, because it keeps answering pings and reads meanwhile."""
        learners = [each for each in self._servers.values() if each.serves and not each.leads]
        threaded = [each.id for each in learners if each.server._log_writer._threaded]
        await self._hang_disk(self._random.choice(threaded or [server_id]), 1.5 * self._session_s)

    async def _hang_disk(self, server_id: int, duration_s: float) -> None:
        disk = self._service.disks[server_id]
        disk.hangs_until_s = max(disk.hangs_until_s, kernel.now + duration_s)
        await trio.sleep_until(disk.hangs_until_s)

    async def crash_between_file_operations(self, server_id: int) -> None:
        """Kill the first server that gets to some point in a series of file operations, or cut its power there."""
        service = self._service
        stop = self._random.choice((service.kill, service.cut_power))
        async with trio.open_nursery() as nursery:
            if self._random.random() < 0.5:  # many series occur only after an election
                nursery.start_soon(self.cut_off_from_members, server_id)
            trigger = self._random.choice(CRASH_TRIGGERS)
            if crashed := await self._crash_first(service.disks, trigger, lambda each: stop(self._servers[each])):
                await self._reboot(crashed)

    # --- the network

    async def isolate(self, server_id: int) -> None:
        await self._impair_link(host_of(server_id), [ANY_HOST], CUT)

    async def cut_off_from_members(self, server_id: int) -> None:
        await self._impair_link(host_of(server_id), self._other_hosts(server_id), CUT)

    async def cut_link(self, server_id: int) -> None:
        await self._impair_link(host_of(server_id), self._some_host(server_id), CUT)

    async def slow_down_links(self, server_id: int) -> None:
        others = self._random.choice((self._some_host(server_id), [ANY_HOST]))
        delay_s = self._random.choice((0.005, 0.02, 0.1)) * self._session_s
        await self._impair_link(host_of(server_id), others, delay_s, rounds=2)

    async def reset_connections(self, server_id: int) -> None:
        for socket in self._some_connections(self._servers[server_id]):
            socket.reset()

    async def black_hole_connections(self, server_id: int) -> None:
        """Drop everything on some connections for ever, as a firewall does when it has forgotten them."""
        for socket in self._some_connections(self._servers[server_id]):
            socket.is_silent = True
