"""A server's request pipeline with authentication settings, and test clients that drive it without sockets."""

from coordination.auth.acl import generate_digest
from coordination.auth.authentication import read
from coordination.processors.connection import Connection
from coordination.processors.context import Settings
from coordination.processors.pipeline import Pipeline
from coordination.wire import opcodes, requests
from coordination.wire.client_connection import ClientConnection, Event, Reply
from coordination.wire.opcodes import PERM_ALL
from coordination.wire.records import OPEN_ACL, Acl, ConnectRequest

OK, NO_AUTH, INVALID_ACL, AUTH_FAILED, REQUIRE_SASL = 0, -102, -114, -115, -124
ALICE = Acl(PERM_ALL, "digest", generate_digest("alice:a"))


class Machine:
    """A request pipeline whose log writes complete immediately, unless the test delays them."""

    def __init__(self, properties: dict[str, str] | None = None, jaas: str | None = None) -> None:
        auth = read(properties or {}, jaas_text=jaas)
        self.pipeline = Pipeline(Settings(auth=auth, extended_types=True), 1_700_000_000_000)
        self.pipeline.set_clock(0, 1_700_000_000_000)
        self.keys = 0
        self.held = False

    def process_outputs(self) -> None:
        while not self.held and self.pipeline.take_txns():
            self.pipeline.committed(self.pipeline.last_proposed_zxid)

    def client(self, host: str = "10.0.0.1") -> Client:
        self.keys += 1
        client = Client(self, self.pipeline.opened(self.keys, host, f"{self.keys:024d}"))
        client.receive(client.protocol.connect(ConnectRequest(0, 0, 10_000, 0, bytes(16))))
        client.heard()
        return client


class Client:
    """A test client that is connected directly to the pipeline, without a socket."""

    def __init__(self, machine: Machine, connection: Connection) -> None:
        self.machine = machine
        self.connection = connection
        self.protocol = ClientConnection()

    def receive(self, data: bytes) -> None:
        """Feed bytes to the server, as if this client had sent them."""
        self.machine.pipeline.receive(self.connection, data)
        self.machine.process_outputs()

    def send(self, *wanted: requests.Request) -> None:
        self.receive(b"".join(map(self.protocol.request, wanted)))

    def heard(self) -> list[Event]:
        """Return the replies and watch events that the server has sent since the last call."""
        data = b"".join(self.connection.out)
        self.connection.out.clear()
        return self.protocol.receive_data(data)

    def ask(self, *wanted: requests.Request) -> Reply:
        """Send the requests and return the reply to the last one."""
        self.send(*wanted)
        last = self.heard()[-1]
        assert isinstance(last, Reply)
        return last

    def authenticate(self, credential: bytes, scheme: str = "digest") -> Reply:
        return self.ask(requests.Auth(opcodes.XID_AUTH, scheme, credential))

    def create(self, path: str, acl: tuple[Acl, ...] = OPEN_ACL, data: bytes = b"") -> int:
        return self.ask(requests.Create(0, opcodes.CREATE, path, data, acl, 0)).err
