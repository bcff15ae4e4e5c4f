"""Invariants of the fence, judged by what a broker sends and receives, and not by the state of its `Fence`."""

from collections import defaultdict
from typing import Any

from brokerdemo.broker import znodes
from brokerdemo.kafka.api.fetch import FETCH
from brokerdemo.kafka.api.group_offsets import OFFSET_COMMIT, TXN_OFFSET_COMMIT
from brokerdemo.kafka.api.produce import PRODUCE
from brokerdemo.kafka.api.transactions import WRITE_TXN_MARKERS
from brokerdemo.kafka.server_connection import Request
from tests.simulation import coordination_server
from tests.simulation.clients.client import error_of
from tests.simulation.cluster import BrokerProcess, Cluster, Observer
from tests.simulation.system.kernel import Process, kernel
from tests.simulation.system.network import Socket, network

WRITES = (PRODUCE, OFFSET_COMMIT, TXN_OFFSET_COMMIT, WRITE_TXN_MARKERS)


class FenceInvariants(Observer):
    """Checks these invariants, in which the lease is two thirds of the session timeout:

    * A broker acknowledges no write and serves no consumer after it has reported that it is fenced.
    * Nor does it do so if it has received nothing from the coordination server for the duration of the lease.
    * The fence is lifted only if the broker has asked for its registration within the lease.

    With `like_kafka`, a fenced broker is meant to serve, so only the last one applies.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._lease_s = 2 / 3 * cluster.parameters.session_s + 1e-6
        self._serves_while_fenced = cluster.parameters.like_kafka
        self._fenced: set[Process] = set()
        self._heard_s: dict[Process, float] = defaultdict(float)
        self._asked_s: dict[Process, float] = defaultdict(float)
        network.send_listeners.append(self._sent)
        network.receive_listeners.append(self._received)

    def _sent(self, socket: Socket, data: bytes) -> None:
        if isinstance(socket.process, BrokerProcess) and znodes.worker_path(socket.process.id).encode() in data:
            self._asked_s[socket.process] = kernel.now

    def _received(self, socket: Socket, _data: bytes) -> None:
        if socket.remote is not None and socket.remote.port == coordination_server.PORT:
            self._heard_s[socket.process] = kernel.now

    def emitted(self, broker: BrokerProcess, event: dict[str, Any]) -> None:
        match event["event"]:
            case "broker_fenced":
                self._fenced.add(broker)
            case "broker_registered":
                self._fenced.discard(broker)
            case "broker_unfenced":
                self._fenced.discard(broker)
                if (age_s := kernel.now - self._asked_s[broker]) > self._lease_s:
                    kernel.fail(f"{broker.name} lifted its fence on the reply to a request from {age_s:.3f} s ago")

    def responded(self, broker: BrokerProcess, request: Request, response: Any) -> None:
        is_consumer_fetch = request.api is FETCH and request.body.replica.replica_id < 0
        if self._serves_while_fenced or (request.api not in WRITES and not is_consumer_fetch) or error_of(response):
            return
        if broker in self._fenced:
            kernel.fail(f"{broker.name} served {request.api.name} while it was fenced")
        if (silence_s := kernel.now - self._heard_s[broker]) > self._lease_s:
            kernel.fail(f"{broker.name} served {request.api.name} {silence_s:.3f} s after the server's last reply")
