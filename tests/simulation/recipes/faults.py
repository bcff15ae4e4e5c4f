"""The faults of the programs that use recipes. Each public method takes the number of a program."""

from collections.abc import Callable
from contextlib import ExitStack

import trio

from coordination.wire import opcodes
from tests.simulation.impairments import Impairments, impaired, paused
from tests.simulation.system.kernel import kernel
from tests.simulation.system.network import ANY_HOST, CUT, LinkFault, Socket, network

from .program import Program
from .world import Stage, World

NOTICE_S = 0.005
"""The time that a resumed process gets to run its timers: a few turns of its event loop."""
WRITES = (opcodes.MULTI, opcodes.CREATE2, opcodes.CREATE_CONTAINER)


def cut(world: World, source: str, target: str, duration_s: float) -> None:
    """Cut a link at this very moment, from any process, and heal it later."""
    fault = ExitStack()
    fault.enter_context(world.disturbed())
    fault.enter_context(impaired(LinkFault(source, target, CUT)))
    kernel.call_later(duration_s, fault.close)


class ProgramFaults(Impairments):
    """The faults of one history. It also aims faults at the writes of calls that are about to be cancelled."""

    def __init__(self, world: World, programs: list[Program], restart: Callable[[int], None]) -> None:
        super().__init__(world.parameters.session_s)
        self._world = world
        self._programs = programs
        self._restart = restart
        network.send_listeners.append(self._sent)

    async def cut_off(self, number: int) -> None:
        await self._impair_link(self._programs[number].host, [ANY_HOST], CUT)

    async def slow_down_link(self, number: int) -> None:
        await self._impair_link(
            self._programs[number].host, [ANY_HOST], self._random.choice((0.05, 0.2)) * self._session_s
        )

    async def reset_connection(self, number: int) -> None:
        """Reset the connection a few times, each time while a request is probably in flight."""
        program = self._programs[number]

        def reset(socket: Socket, _data: bytes) -> None:
            if socket.process is program and self._random.random() < 0.2:
                kernel.call_later(self._random.uniform(0, 2 * self._world.parameters.latency_s), socket.reset)

        network.send_listeners.append(reset)
        await self._wait()
        network.send_listeners.remove(reset)

    async def black_hole_connection(self, number: int) -> None:
        for socket in self._programs[number].sockets:
            socket.is_silent = socket.remote is not None
        await trio.sleep(self._session_s)  # until the client has noticed

    async def pause(self, number: int) -> None:
        if not (program := self._programs[number]).is_paused:
            program.is_paused = True
            with paused(program):
                await self._wait()
            await trio.sleep(NOTICE_S)
            program.is_paused = False
            for listener in self._world.resume_listeners:
                listener()

    async def kill(self, number: int) -> None:
        if (program := self._programs[number]).is_alive:
            program.note("is killed")
            program.kill()
            await self._wait()
            self._restart(number)

    def _sent(self, socket: Socket, data: bytes) -> None:
        """Hold back a write or its reply, and cancel the call. It gives up before it knows the write's outcome."""
        program = socket.process
        if not isinstance(program, Program) or program.cancel_at_write is None or self._world.stage is not Stage.ACTIVE:
            return
        if int.from_bytes(data[8:12]) in WRITES and self._random.random() < 0.5:
            scope, program.cancel_at_write = program.cancel_at_write, None
            program.call_soon(scope.cancel)
            duration_s = self._random.uniform(1.1, 1.8) + 6 * self._world.parameters.latency_s
            if self._random.random() < 0.3:
                self._keep_write_on_disk(socket, duration_s)
            else:
                ends = self._random.choice(((program.host, ANY_HOST), (ANY_HOST, program.host)))
                cut(self._world, *ends, duration_s)
            kernel.situations["a call is cancelled while its write is held back"] += 1

    def _keep_write_on_disk(self, socket: Socket, duration_s: float) -> None:
        """Reset the connection after `duration_s`, and let the write wait for the disks until the client is back."""
        world, hangs_s = self._world, duration_s + 3 * self._world.parameters.reaction_s
        fault = ExitStack()
        fault.enter_context(world.disturbed())
        kernel.call_later(hangs_s, fault.close)
        kernel.call_later(duration_s, socket.reset)
        for server in world.service.servers.values():
            if server.serves:
                server.server._log_writer._threaded = True  # so that it answers reads while it syncs
        for disk in world.service.disks.values():
            disk.hangs_until_s = max(disk.hangs_until_s, kernel.now + hangs_s)
