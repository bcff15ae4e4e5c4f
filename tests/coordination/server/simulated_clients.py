"""Simulated clients for the simulated ensemble, served by the real request pipeline.

A client sends random batches of pipelined requests, moves to another member in the middle of a batch, and reconnects
before its previous attempt was answered. Meanwhile members are killed, partitioned and paused. The simulation checks:

* Replies arrive in request order, and each one matches its request.
* A client reads its own writes on the same connection, and never sees an older state than it has already seen.
* The session of a live client never expires.
"""

from collections.abc import Callable
from typing import Any

from coordination.processors.connection import Connection
from coordination.processors.context import Settings
from coordination.processors.pipeline import Pipeline
from coordination.server.ensemble_member import MemberPipeline
from coordination.tree.data_tree import DataTree
from coordination.wire import opcodes, replies, requests
from coordination.wire.client_connection import ClientConnection, Reply
from coordination.wire.records import OPEN_ACL, ConnectRequest, ConnectResponse
from coordination.zab.peer_output import Delivery, PeerOutput
from coordination.zab.quorum_peer import QuorumPeer
from tests.coordination.zab.simulated_ensemble import Simulation
from tests.coordination.zab.simulated_member import SimulatedMember, Violation

WALL_MS = 1_700_000_000_000
SESSION_TIMEOUT_MS = 1500
MISTAKES = ("answers_out_of_order", "revalidation_unasked")
"""The log events that a member writes when another member's replies arrive out of order."""


class ServingMember(SimulatedMember):
    """A simulated member with a real `Pipeline`, so that it can serve clients."""

    pipeline: Pipeline
    served: MemberPipeline
    held: list[Callable[[], None]] | None = None
    """While the member is paused, the events that will run when it resumes; otherwise None."""
    _now_ms = 0

    def start(self, now_ms: int) -> None:
        self._now_ms, self.held = now_ms, None
        self.pipeline = Pipeline(Settings(server_id=self.id, min_session_timeout_ms=100), WALL_MS + now_ms)
        self.connections: dict[Connection, Socket] = {}
        super().start(now_ms)
        assert self.peer is not None
        self.served = MemberPipeline(self.peer, self.pipeline)
        self.pipeline.ensemble.stop_serving()

    def set_clock(self, now_ms: int) -> None:
        self._now_ms = now_ms
        self.pipeline.set_clock(now_ms, WALL_MS + now_ms)

    def _load(self) -> None:
        super()._load()
        self.set_clock(self._now_ms)
        empty = DataTree()
        self.pipeline.load({}, empty.acl_table(), empty.dump(), 0)
        for _, payload in self.tree.txns:
            self.pipeline.replay(payload)
        self.pipeline.finish_recovery()

    def deliver(self, delivery: Delivery) -> None:
        super().deliver(delivery)
        self.served.deliver(delivery)

    def decide_requests(self) -> None:
        self.served.decide_requests()


class Socket:
    """A simulated client connection. It delivers bytes in order, after a random delay."""

    def __init__(self, client: "SimulatedClient", member: ServingMember) -> None:
        self.client = client
        self.member = member
        self.life = member.life
        self.protocol = ClientConnection()
        self.connection: Connection | None = None
        self.arrives_ms = [0, 0]
        self.is_open = True
        self.version: int | None = None
        """The version of the client's znode after its last write on this connection."""


class SimulatedClient:
    """A client that writes only to its own znode, so that it can predict what it must read."""

    def __init__(self, simulation: "ServingSimulation", number: int) -> None:
        self.simulation = simulation
        self.random = simulation.random
        self.path = f"/client{number}"
        self.session: ConnectResponse | None = None
        self.socket: Socket | None = None
        self.tried: SimulatedMember | None = None
        """The member that this client last tried to connect to."""
        self.last_zxid = 0
        self.version = -1
        """The highest version of its znode that this client has seen."""
        self.answered = 0
        self.names = 0
        self.heard_ms = 0

    # --- sending

    def act(self) -> None:
        """Send requests or reconnect, and schedule the next action."""
        socket, chance = self.socket, self.random.random()
        now_ms = self.simulation.now_ms
        if socket is None or now_ms - self.heard_ms > SESSION_TIMEOUT_MS // 3 or chance < 0.1:
            self.connect()
        elif socket.protocol.connected:
            self.simulation.send(socket, self._pipeline(socket))
        self.simulation.after(self.random.choice((1, 3, 20, 100)), self.act)

    def connect(self) -> None:
        """Move to another member. The old connection may close late, and requests may precede the ConnectResponse."""
        old, self.heard_ms = self.socket, self.simulation.now_ms
        if old is not None:
            self.simulation.after(self.random.choice((0, 0, 50)), lambda: self.simulation.hang_up(old))
        # Like a real client, do not retry the same member, which may be paused.
        member = self.random.choice([each for each in self.simulation.members.values() if each is not self.tried])
        self.tried = member
        assert isinstance(member, ServingMember)
        self.socket = None
        if member.peer is None:
            return
        socket = self.socket = Socket(self, member)
        session_id, password = (self.session.session_id, self.session.password) if self.session else (0, bytes(16))
        hello = ConnectRequest(0, self.last_zxid, SESSION_TIMEOUT_MS, session_id, password)
        behind = self._pipeline(socket) if self.session and self.random.random() < 0.5 else b""
        self.simulation.send(socket, socket.protocol.connect(hello) + behind)

    def _pipeline(self, socket: Socket) -> bytes:
        return b"".join(socket.protocol.request(self._request()) for _ in range(self.random.randint(1, 5)))

    def _request(self) -> requests.Request:
        if self.version < 0:
            return requests.Create(0, opcodes.CREATE, self.path, b"", OPEN_ACL, 0)
        kind = self.random.randrange(6)
        if kind == 0:
            return requests.Sync(0, self.path)
        if kind == 1:
            return requests.GetData(0, self.path, False)
        if kind == 2:
            self.names += 1
            return requests.Create(0, opcodes.CREATE, f"{self.path}/{self.names}", b"", OPEN_ACL, opcodes.EPHEMERAL)
        if kind == 3:
            return requests.Delete(0, f"{self.path}/none", -1)
        return requests.SetData(0, self.path, bytes(self.random.randint(0, 1000)), -1)

    # --- receiving

    def receive(self, socket: Socket, data: bytes) -> None:
        for event in socket.protocol.receive_data(data):
            if socket is not self.socket:
                continue  # the client has abandoned this connection
            self.heard_ms = self.simulation.now_ms
            if isinstance(event, ConnectResponse):
                if not event.session_id:
                    raise Violation(f"the session of {self.path} has expired, and its client lives")
                self.session = event
            elif isinstance(event, Reply):
                self.last_zxid = max(self.last_zxid, event.zxid)
                self._check(socket, event)
                self.answered += 1

    def _check(self, socket: Socket, answer: Reply) -> None:
        request, expected = answer.request, 0
        if isinstance(request, requests.Delete):
            expected = -101
        elif isinstance(request, requests.Create) and request.path == self.path and answer.err == -110:
            expected = -110  # an earlier attempt succeeded, but its reply was lost
        if answer.err != expected:
            raise Violation(f"{request!r} was answered with {answer.err}")
        if isinstance(request, requests.Create):
            if not answer.err and answer.decode(replies.path) != request.path:
                raise Violation(f"{request!r} got the answer of another request: {answer.body!r}")
            self.version = max(self.version, 0)
        elif isinstance(request, requests.SetData):
            stat = answer.decode(replies.stat)
            if stat.data_length != len(request.data or b"") or stat.mzxid != answer.zxid:
                raise Violation(f"{request!r} got the answer of another request: {stat}")
            self._see(stat.version)
            socket.version = stat.version
        elif isinstance(request, requests.GetData):
            _, stat = answer.decode(replies.data)
            self._see(stat.version)
            if socket.version not in (None, stat.version):
                raise Violation(f"{self.path} has version {stat.version} behind the write of version {socket.version}")

    def _see(self, version: int) -> None:
        if version < self.version:
            raise Violation(f"{self.path} has version {version}, and its client has seen {self.version}")
        self.version = version


class ServingSimulation(Simulation):
    def __init__(self, seed: int, members: int = 3, clients: int = 4, **settings: Any) -> None:
        super().__init__(seed, members, **settings)
        crash_share = self.members[1].crash_share
        for id_ in self.members:
            member = ServingMember(id_, self.configuration, self.timing, self.promises, self.random)
            member.crash_share = crash_share
            self.members[id_] = member
        self.clients = [SimulatedClient(self, number) for number in range(clients)]
        for client in self.clients:
            self.after(self.random.randint(500, 1500), client.act)

    def _load(self) -> None:
        """Generate no synthetic load: the simulated clients do the writing."""

    # --- members

    def _event(self, member: SimulatedMember, delay_ms: int, act: Callable[[QuorumPeer], None]) -> None:
        assert isinstance(member, ServingMember)
        life = member.life

        def happen() -> None:
            if member.peer is None or member.life != life:
                return
            if member.held is not None:
                member.held.append(happen)
                return
            member.set_clock(self.now_ms)
            act(member.peer)
            self._carry_out(member)

        self.after(delay_ms, happen)

    def _pause(self, member: SimulatedMember) -> None:
        assert isinstance(member, ServingMember)
        if member.held is not None or member.peer is None:
            return
        life, member.held = member.life, []

        def resume() -> None:
            if member.life == life and member.held is not None:
                held, member.held = member.held, None
                for happen in held:
                    happen()

        self.after(self.random.choice((50, 400, 3000)), resume)

    def _tick(self, member: SimulatedMember, life: int) -> None:
        assert isinstance(member, ServingMember)
        if member.peer is None or member.life != life:
            return
        if member.held is not None:
            member.held.append(lambda: self._tick(member, life))
            return
        member.set_clock(self.now_ms)
        member.pipeline.tick()
        member.served.tick()
        super()._tick(member, life)

    def _deliver_notification(self, sender: int, receiver: int) -> None:
        member = self.members[receiver]
        assert isinstance(member, ServingMember)
        if member.held is not None:
            self.after(50, lambda: self._deliver_notification(sender, receiver))
        else:
            super()._deliver_notification(sender, receiver)

    def _fault(self) -> None:
        if not self._faults_end and self.random.random() < 0.5:
            self._pause(self.random.choice(list(self.members.values())))
        super()._fault()

    def _crash(self, member: SimulatedMember) -> None:
        assert isinstance(member, ServingMember)
        if member.peer is not None:
            for socket in member.connections.values():
                self._disconnect(socket)
        super()._crash(member)

    def _carry_out(self, member: SimulatedMember) -> None:
        """Run the member's pending work, like one turn of the server loop."""
        assert isinstance(member, ServingMember)
        while member.peer is not None:
            member.decide_requests()
            member.served.replicate(member.pipeline.take_txns())
            super()._carry_out(member)
            output = member.pipeline.take()
            if mistakes := [each for each in output.log_events if each.name in MISTAKES]:
                raise Violation(f"member {member.id} was misled by another one: {mistakes}")
            for connection in output.to_send:
                self._reply(member, connection)
            if not member.pipeline.is_ready and member.peer is not None and not member.peer.output.is_ready:
                return

    def _carry_out_one(self, member: SimulatedMember, output: PeerOutput) -> None:
        """Combine a turn's packets for each connection, so that the receiver reads them in one turn."""
        together: dict[int, bytes] = {}
        for connection, data in output.send:
            together[connection] = together.get(connection, b"") + data
        output.send[:] = together.items()
        super()._carry_out_one(member, output)

    # --- clients

    def send(self, socket: Socket, data: bytes) -> None:
        """Send bytes from a client to the member that it is connected to."""
        member = socket.member

        def arrive(_: QuorumPeer) -> None:
            if socket.connection is None:
                self._event_count += 1
                socket.connection = member.pipeline.opened(self._event_count, "127.0.0.1")
                member.connections[socket.connection] = socket
            if socket.connection in member.connections:
                member.pipeline.receive(socket.connection, data)

        if member.life == socket.life and socket.is_open:
            self._event(member, self._arrival_ms(socket, 0), arrive)

    def hang_up(self, socket: Socket) -> None:
        """Close a connection from the client's side."""

        def close(_: QuorumPeer) -> None:
            if socket.connection is not None and socket.member.connections.pop(socket.connection, None):
                socket.member.pipeline.closed(socket.connection)

        if member_lives := socket.member.life == socket.life:
            self._event(socket.member, self._arrival_ms(socket, 0), close)
        socket.is_open = socket.is_open and member_lives

    def _reply(self, member: ServingMember, connection: Connection) -> None:
        """Send a connection's output to its client, as `ClientPort` does."""
        socket = member.connections.get(connection)
        if socket is None:
            return
        while True:
            data = b"".join(connection.out)
            connection.out.clear()
            if data:
                self.after(self._arrival_ms(socket, 1), lambda data=data: socket.client.receive(socket, data))  # type: ignore[misc]
            if connection.stalled and not connection.waiting:
                member.pipeline.resume(connection)
            if not connection.out:
                break
        if connection.closing:
            del member.connections[connection]
            member.pipeline.closed(connection)
            self._disconnect(socket)

    def _disconnect(self, socket: Socket) -> None:
        def end() -> None:
            socket.is_open = False
            if socket.client.socket is socket:
                socket.client.socket = None

        self.after(self._arrival_ms(socket, 1), end)

    def _arrival_ms(self, socket: Socket, direction: int) -> int:
        """Return a random delay for the next bytes, long enough that they do not overtake earlier ones."""
        arrives_ms = max(socket.arrives_ms[direction], self.now_ms + self._delay_ms())
        socket.arrives_ms[direction] = arrives_ms
        return arrives_ms - self.now_ms
