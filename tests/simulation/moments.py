"""The moments at which faults are aimed. They last about a millisecond, so a fault at a random time would miss them."""

from collections import defaultdict
from typing import Any

import trio

from brokerdemo.kafka.api.group_membership import CONSUMER_GROUP_HEARTBEAT, SYNC_GROUP
from brokerdemo.kafka.api.group_offsets import OFFSET_COMMIT, TXN_OFFSET_COMMIT
from brokerdemo.kafka.api.produce import PRODUCE
from brokerdemo.kafka.api.topics import DELETE_RECORDS
from brokerdemo.kafka.api.transactions import ADD_PARTITIONS_TO_TXN, END_TXN, INIT_PRODUCER_ID, WRITE_TXN_MARKERS

from . import coordination_server
from .cluster import BrokerProcess, Observer
from .system.kernel import kernel
from .system.network import Socket, network

ZNODE_WRITES = {
    "registration": (b'"rack"',),
    "election": (b"/master_epoch", b'"incarnation"'),
    "topic write": (b'"replicas"',),
    "controller write": (b"/master_epoch", b'"isr"'),
    "log end report": (b'"offset"',),
    "ready successor": (b'"ready"',),
    "ISR write": (b'"isr"',),
}
"""A broker has sent a write to the coordination server. Its kind is the first whose texts it contains."""
REQUESTS = {
    api.key.to_bytes(2): api.name
    for api in (
        *(PRODUCE, DELETE_RECORDS, INIT_PRODUCER_ID, ADD_PARTITIONS_TO_TXN, END_TXN, WRITE_TXN_MARKERS),
        *(OFFSET_COMMIT, TXN_OFFSET_COMMIT, SYNC_GROUP, CONSUMER_GROUP_HEARTBEAT),
    )
}
"""A broker has read a Kafka request, by API key."""
EVENTS = ("broker_fenced", "broker_registered", "broker_stopping", "controller_elected", "leader_started")
"""A broker has emitted an event."""

LOG_END_REQUEST = "log end request"
"""A broker has read its first state in which the controller asks for the ends of the logs, after a data loss."""

MOMENTS = (*ZNODE_WRITES, *REQUESTS.values(), *EVENTS)


class Moments(Observer):
    """Lets the tasks of the current process wait for a moment."""

    def __init__(self) -> None:
        self._process = kernel.current
        self._waiting: dict[str, list[trio.MemorySendChannel[int]]] = defaultdict(list)
        self._asked_for_log_ends: set[BrokerProcess] = set()
        network.send_listeners.append(self._sent)
        network.receive_listeners.append(self._received)

    async def next(self, moment: str) -> int:
        """Wait for the next occurrence of a moment, and return the id of the broker that it concerns."""
        send, receive = trio.open_memory_channel[int](1)
        self._waiting[moment].append(send)
        return await receive.receive()

    def _occurred(self, moment: str, broker: BrokerProcess) -> None:
        for send in self._waiting.pop(moment, ()):
            self._process.call_soon(lambda send=send: send.send_nowait(broker.id))

    def emitted(self, broker: BrokerProcess, event: dict[str, Any]) -> None:
        self._occurred(event["event"], broker)

    def _sent(self, socket: Socket, data: bytes) -> None:
        if not isinstance(socket.process, BrokerProcess) or socket.remote.port != coordination_server.PORT:
            return
        for moment, texts in ZNODE_WRITES.items():
            if all(text in data for text in texts):
                self._occurred(moment, socket.process)
                return

    def _received(self, socket: Socket, data: bytes) -> None:
        if not isinstance(socket.process, BrokerProcess):
            return
        if socket.port and data[4:6] in REQUESTS:
            self._occurred(REQUESTS[data[4:6]], socket.process)
        elif b'"log_ends"' in data and socket.process not in self._asked_for_log_ends:
            self._asked_for_log_ends.add(socket.process)
            self._occurred(LOG_END_REQUEST, socket.process)
