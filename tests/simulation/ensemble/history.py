"""A history without brokers: start the servers and their clients, inject bursts of faults, and check the recovery."""

import random
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial

import trio

from coordination.server.ensemble_member import INITIALIZE
from coordination.wire.requests import Reconfig, SetData
from tests.simulation.director import direct, expect
from tests.simulation.impairments import impaired, paused, public_methods
from tests.simulation.parameters import LOADS
from tests.simulation.situations import count_calls
from tests.simulation.system.kernel import Load, kernel
from tests.simulation.system.network import CUT, LinkFault, Socket, network
from tests.simulation.system.trio_process import TrioProcess, until

from .clients import MOVE_CHANCE, PATHS, SESSION_S, Client, contend_for_lock
from .faults import ServerFaults
from .invariants import ServerInvariants
from .moments import MOMENTS, NEWLEADER_ACK, Moments
from .parameters import TICK_MS, ServiceParameters
from .server_disk import DATA
from .service import ELECTION_PORT, QUORUM_PORT, ServerProcess, Service, member_of
from .situations import CALLS

# A member may need initLimit to notice that an attempt has failed, and cnxTimeout for a connection.
RECOVER_WITHIN_S = 20
ELECT_WITHIN_S = 0.8
"""For a connected quorum, from the time at which it has noticed that it has no leader."""
RECONNECT_WITHIN_S = 6
"""The limit for an election whose connections silently drop data: cnxTimeout, plus initLimit for two rounds."""
Action = Callable[[int], Awaitable[None]]


def simulate(seed: int) -> None:
    """Run the history of a seed, with the servers' data in the current directory. The result is in `kernel`."""
    kernel.random.seed(seed)
    rng = random.Random(f"service {seed}")
    parameters = ServiceParameters.draw(rng, voters=rng.choice((1, 3, 3, 3, 3, 3, 5, 5)))
    direct(lambda: History(Service(parameters)).run())


async def _attempt(condition: Callable[[], object]) -> None:
    """Wait for a step of a steered fault. The history continues if the step does not occur."""
    with trio.move_on_after(2 * SESSION_S):
        await until(condition)


def _connections(server: ServerProcess, port: int) -> list[Socket]:
    """Return a server's connections to and from `port`."""
    return [each for each in server.sockets if each.remote is not None and port in (each.port, each.remote.port)]


class History:
    """The course of one history, and the checks at its end."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._commits = service.commits
        self._random = rng = kernel.random
        self._faults = ServerFaults(service, SESSION_S)
        self._moments = Moments()
        ServerInvariants(service)
        count_calls(CALLS)
        network.has_small_buffers = rng.random() < 0.3
        self._clients = [Client(service, f"client {number}", rng.choice((0.08, 0.25))) for number in (1, 2, 3)]
        self._contenders = [
            TrioProcess(name, name, partial(contend_for_lock, service))
            for name in rng.choice(((), (), (), ("contender 1", "contender 2")))
        ]

    async def run(self) -> None:
        await trio.sleep(self._random.choice((0, 0.5, 1)))
        # The service must recover after each burst, because a later fault could repair what an earlier one has broken.
        for _ in range(self._random.randint(1, 2)):
            await self._inject_faults()
            await self._expect_recovery()
        if len(self._commits.configuration.voters) == 5 and self._random.random() < 0.4:
            await self._truncate_below_snapshot()
            await self._expect_recovery()
        if "zab.leader.BACKLOG_BYTES_MAX" in self._service.parameters.limits:
            # During a burst, other faults usually keep the clients from writing that much.
            await self._write_much_during_pause(self._random.choice(list(self._service.servers)))
            await self._expect_recovery()
        await self._check_sessions()
        if self._service.is_ensemble:
            await self._expect("all trees are equal", self._problems_of_trees)
            await self._check_election_with_silent_connections()
            await self._check_election_beside_hung_members()
        await self._expect("all trees are equal", self._problems_of_trees)
        for server in list(self._service.servers.values()):
            self._random.choice((self._service.kill, self._service.cut_power))(server)
            self._service.start(server.id)
        await self._expect("all trees are equal after a restart", self._problems_of_trees)

    # --- faults

    async def _inject_faults(self) -> None:
        """Run overlapping faults of only a few kinds (swarm testing), at random times and at chosen moments."""
        rng, faults = self._random, self._faults
        actions = public_methods(faults)
        # Some actions are listed more than once, because they alone lead to some code paths.
        actions += [self._pause_client, faults.crash_between_file_operations]
        actions += [self._write_much_during_pause, self._move_behind_slow_link] * 2
        actions += [self._reconfigure, self._cut_off_while_idle, faults.hang_disk_of_writer_thread] * 4
        actions = rng.sample(actions, rng.randint(2, 5))
        kernel.load = rng.choice(LOADS)
        async with trio.open_nursery() as nursery, trio.open_nursery() as aiming:
            for moment in (NEWLEADER_ACK, *rng.sample(MOMENTS, 3)):
                aiming.start_soon(self._aim, nursery, moment, rng.choice((actions, [faults.kill, faults.cut_power])))
            for _ in range(rng.randint(2, 6)):
                self._start(nursery, rng.choice(actions), self._service.some_server())
                await trio.sleep(rng.expovariate(1 / rng.choice((0.01, 0.1, 0.6))) * SESSION_S)
            await trio.sleep(SESSION_S)  # most moments occur only during the recovery
            aiming.cancel_scope.cancel()
        kernel.load = Load()

    async def _aim(self, nursery: trio.Nursery, moment: str, actions: list[Action]) -> None:
        """At some occurrences of a moment, reset the connection or start an action on one of its ends."""
        while True:
            socket = await self._moments.next(moment)
            if (choice := self._random.random()) < 0.3:
                kernel.note("history", f"resets a connection of {socket.process.name} at {moment}")
                socket.reset()
            elif choice < 0.6:
                await trio.sleep(self._random.choice((0, 0, 0.0003, 0.003)))
                server = self._random.choice((socket, socket.remote)).process
                self._start(nursery, self._random.choice(actions), server.id, f" at {moment}")
            if choice < 0.6 and self._random.random() < 0.6:
                return

    def _start(self, nursery: trio.Nursery, action: Action, server_id: int, moment: str = "") -> None:
        kernel.note("history", f"{action.__name__.lstrip('_')}({server_id}){moment}")
        nursery.start_soon(action, server_id)

    async def _pause_client(self, _server_id: int) -> None:
        with paused(self._random.choice([*self._clients, *self._contenders])):
            await trio.sleep(self._random.uniform(0.5, 1.5) * SESSION_S)

    async def _write_much_during_pause(self, server_id: int) -> None:
        """Pause a server for less than syncLimit, while a client writes more than a low backlog limit."""
        self._random.choice(self._clients).planned += [SetData(0, path, bytes(1000), -1) for path in PATHS * 3]
        with paused(self._service.servers[server_id]):
            await trio.sleep(0.35)

    async def _move_behind_slow_link(self, server_id: int) -> None:
        """Delay what a member forwards to its leader, while the clients often move to other members."""
        server, leader = self._service.servers[server_id], await self._leader()
        with impaired(LinkFault(server.host, leader.host, 0.15)):
            for client in self._clients:
                client.move_chance = 0.6
            await trio.sleep(SESSION_S)
        for client in self._clients:
            client.move_chance = MOVE_CHANCE

    async def _cut_off_while_idle(self, server_id: int) -> None:
        """Pause the clients soon after a member is cut off. Its log is then ahead when it returns, and gets a TRUNC."""
        with ExitStack() as pauses:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._faults.cut_off_from_members, server_id)
                await trio.sleep(self._random.uniform(0.1, 0.4))
                pauses.enter_context(self._idle())
            await trio.sleep(0.4)

    async def _truncate_below_snapshot(self) -> None:
        """Steer a member towards a TRUNC below its snapshot, which takes too many steps to occur by chance.

        A deposed leader rejoins in an epoch without txns, so its SNAP has the zxid of that epoch's start. It then logs
        a txn that only its leader has too. The other three voters elect a leader whose last txn is older than the SNAP.
        The member may restart on the way, when its snapshot is ahead of its log or when it has that one txn.
        """
        kernel.note("history", "steers towards a TRUNC below a snapshot")
        member, epoch = await self._leader(), max(self._commits.epoch_starts)
        with ExitStack() as pauses:
            with self._partition(member):
                await _attempt(lambda: self._commits.tree.last_zxid >> 32 > epoch)
                pauses.enter_context(self._idle())
                await trio.sleep(0.05)  # for the txns in flight
                self._reset_quorum_connections(await self._leader())
                await trio.sleep(0.05)
                leader = await self._leader()
            await _attempt(lambda: member.serves)
            member = self._maybe_restart(member)
            await _attempt(lambda: member.serves)
        with ExitStack() as pauses:
            with self._partition(member, leader):
                await trio.sleep(0.3)
                pauses.enter_context(self._idle())
                await _attempt(lambda: not leader.serves)
                member = self._maybe_restart(member)
                await self._leader()
            await _attempt(lambda: member.serves)

    def _maybe_restart(self, server: ServerProcess) -> ServerProcess:
        if self._random.random() < 0.5:
            self._service.kill(server)
            self._service.start(server.id)
        return self._service.servers[server.id]

    def _reset_quorum_connections(self, server: ServerProcess) -> None:
        for socket in _connections(server, QUORUM_PORT):
            socket.reset()

    async def _leader(self) -> ServerProcess:
        """Wait for a leader, and return it. Return another server if there is none in time."""
        servers = self._service.servers.values()
        await _attempt(lambda: any(each.leads for each in servers))
        return max(servers, key=lambda each: each.leads)

    def _partition(self, *minority: ServerProcess) -> AbstractContextManager[None]:
        others = [each.host for each in self._service.servers.values() if each not in minority]
        links = [(each.host, other) for each in minority for other in others]
        return impaired(*(LinkFault(*ends, CUT) for link in links for ends in (link, link[::-1])))

    @contextmanager
    def _idle(self) -> Iterator[None]:
        with ExitStack() as pauses:
            for client in (*self._clients, *self._contenders):
                pauses.enter_context(paused(client))
            yield

    async def _reconfigure(self, server_id: int) -> None:
        """Have a client ask to add or remove a member, or to change its role."""
        service = self._service
        if not service.is_ensemble or not (serving := [each for each in service.servers.values() if each.serves]):
            return
        current = serving[0].server._member.peer.configuration
        if server_id in current.voters and len(current.voters) <= (3 if service.may_lose_disk else 2):
            return
        if server_id in current.members and self._random.random() < 0.3:
            request = Reconfig(0, None, str(server_id), None, current.version)
        else:
            member = member_of(server_id, observes=server_id not in current.observers)
            request = Reconfig(0, str(member), None, None, current.version)
        self._random.choice(self._clients).planned.append(request)

    # --- checks

    async def _expect(self, goal: str, problems: Callable[[], Iterator[str]]) -> None:
        await expect(goal, problems, RECOVER_WITHIN_S)

    async def _expect_recovery(self) -> None:
        began_s = kernel.now

        def problems() -> Iterator[str]:
            yield from self._problems_of_roles()
            yield from (f"{client.name} gets no reply" for client in self._clients if client.answered_s < began_s)

        await self._expect("the service recovers", problems)

    async def _check_sessions(self) -> None:
        """Check that reads alone keep a session open, and that the sessions of dead clients expire."""
        reader, *others = self._clients
        reader.is_writing = False
        await self._expect_recovery()
        for process in (*others, *self._contenders):
            process.kill()
        session_id = reader.session.session_id
        await trio.sleep(1.3 * SESSION_S)
        await self._expect(
            "the sessions of dead clients expire",
            lambda: (f"session {each:#x} is open" for each in self._commits.sessions if each != session_id),
        )
        if session_id not in self._commits.sessions:
            kernel.fail(f"the session of {reader.name} has expired, although it kept reading")

    async def _check_election_with_silent_connections(self) -> None:
        """Hang a minority, and check that the others elect a leader although some of their connections drop all data.

        Afterwards, reset the connections that are still silent, because the next check assumes a connected quorum.
        """

        def silent(server: ServerProcess) -> list[Socket]:
            return [each for each in _connections(server, ELECTION_PORT) if each.is_silent or each.remote.is_silent]

        voters = [self._service.servers[each] for each in sorted(self._commits.configuration.voters, reverse=True)]
        if not any(map(silent, voters)):
            return
        voters.sort(key=lambda each: len(silent(each)))
        hung, healthy = voters[: (len(voters) - 1) // 2], voters[(len(voters) - 1) // 2 :]
        leader, epoch = await self._leader(), max(self._commits.epoch_starts)

        def problems() -> Iterator[str]:
            if max(self._commits.epoch_starts) == epoch:
                yield "there is no new epoch"
            yield from (f"{server.name} does not serve" for server in healthy if not server.serves)

        with ExitStack() as pauses:
            for server in hung:
                pauses.enter_context(paused(server))
            self._reset_quorum_connections(leader)
            await expect("a quorum with silent connections elects a leader", problems, RECONNECT_WITHIN_S)
        for server in self._service.servers.values():
            for socket in silent(server):
                socket.reset()
        await self._expect("all trees are equal", self._problems_of_trees)

    async def _check_election_beside_hung_members(self) -> None:
        """Hang a minority, and check that the others serve again within ELECT_WITHIN_S of losing their leader.

        A leader that hangs is noticed after syncLimit. Only a member that hangs in the middle of the election may cost
        initLimit as well, because it may have won already.
        """
        rng, settings = self._random, self._service.parameters.settings
        voters = [self._service.servers[each] for each in sorted(self._commits.configuration.voters, reverse=True)]
        if rng.random() < 0.3:  # otherwise those hang whose votes would win, because nobody writes any more
            rng.shuffle(voters)
        leader = await self._leader()
        if rng.random() < 0.7:
            voters.sort(key=lambda each: each is leader)
        hung, healthy = voters[: (len(voters) - 1) // 2], voters[(len(voters) - 1) // 2 :]
        for server in (each for each in hung if each is not leader):
            self._reset_quorum_connections(server)  # it votes while the others still follow
        await trio.sleep(0.5)
        await self._expect("the members have rejoined", self._problems_of_roles)
        leader, epoch = await self._leader(), max(self._commits.epoch_starts)
        is_voting = rng.random() < 0.3
        with ExitStack() as pauses:
            if is_voting:
                self._reset_quorum_connections(leader)
                await trio.sleep(rng.uniform(0, 0.003))
            for server in hung:
                pauses.enter_context(paused(server))
            if not is_voting and leader not in hung:
                await trio.sleep(rng.uniform(0.3, 1))
                self._reset_quorum_connections(leader)
            ticks = settings["initLimit"] if is_voting else settings["syncLimit"] if leader in hung else 0
            await trio.sleep(ticks * TICK_MS / 1000 + ELECT_WITHIN_S)
            if max(self._commits.epoch_starts) == epoch or not all(each.serves for each in healthy):
                kernel.fail(f"{[each.name for each in healthy]} are a connected quorum, but have no leader in time")

    def _problems_of_roles(self) -> Iterator[str]:
        members = [self._service.servers[each] for each in self._commits.configuration.members]
        yield from (f"{server.name} does not serve" for server in members if not server.serves)
        if (leaders := sum(server.leads for server in members)) != 1:
            yield f"there are {leaders} leaders"

    def _problems_of_trees(self) -> Iterator[str]:
        yield from self._problems_of_roles()
        commits = self._commits
        for server in map(self._service.servers.get, commits.configuration.members):
            pipeline, member = server.server._loop._pipeline, server.server._member
            if commits.last_txn(pipeline.tree.last_zxid) != commits.tree.last_zxid:
                yield f"{server.name} is at {pipeline.tree.last_zxid:#x}, not at {commits.tree.last_zxid:#x}"
            if member is not None and member.peer.configuration.members != commits.configuration.members:
                yield f"{server.name} has the configuration {member.peer.configuration}"
            if self._service.may_lose_disk and (server.disk.path / DATA / INITIALIZE).exists():
                yield f"{server.name} keeps the file {INITIALIZE}, so it would vote after losing its data"
            yield from (
                f"on {server.name}, {each}"
                for each in commits.differences(pipeline.tree, pipeline.sessions.committed_timeouts())
            )
