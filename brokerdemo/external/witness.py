"""Observes what one of the user's commands does to the brokers, which need not be what the command was meant to do.

Kafka's protocol reveals neither a broker's pid nor its epoch, and the metadata lists a dead broker until its session
expires. So the witness connects to every broker before the command runs, and keeps sending requests. A connection
ends when its broker's process exits, and falls silent when the process is paused or its machine is gone.
"""

from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field

import trio

from brokerdemo.client.connection import ConnectionEnded, Connections
from brokerdemo.external.commands import ExternalOptions
from brokerdemo.external.metadata import StateFromMetadata
from brokerdemo.kafka.api.metadata import METADATA, MetadataRequest

POLL_S = 0.05
CONNECT_WITHIN_S = 5.0
_PING = MetadataRequest(topics=[])


@dataclass(slots=True)
class Contact:
    """What the witness has seen of a broker that responded before the command."""

    answered_s: float = field(default_factory=trio.current_time)
    """When the latest request that it has answered was sent."""
    has_disconnected: bool = False
    """True if the connection from before the command has ended."""
    was_unreachable: bool = False
    """True if a new connection has failed after that. The disconnection alone could be a proxy's doing."""
    was_unlisted: bool = False
    """True if the cluster has dropped it from the metadata."""

    @property
    def has_left(self) -> bool:
        return self.has_disconnected or self.was_unlisted


class Witness:
    """The contacts with the brokers during one command. `contacts` lacks the brokers that were down before it."""

    def __init__(self, connections: Connections, metadata: StateFromMetadata) -> None:
        self.contacts: dict[int, Contact] = {}
        self.on_exit: Callable[[int], None] = lambda broker: None
        """Called when the connection to a broker ends."""
        self._connections = connections
        self._metadata = metadata

    def has_answered(self, brokers: Iterable[int], since_s: float) -> bool:
        """Return True if each of these brokers has answered a request that was sent after `since_s`."""
        return all(self.contacts[broker].answered_s >= since_s for broker in brokers)

    def silence_s(self, broker: int) -> float:
        """Return for how long a broker has not answered."""
        return trio.current_time() - self.contacts[broker].answered_s

    async def _watch(self, broker: int, connected: trio.Event) -> None:
        with trio.move_on_after(CONNECT_WITHIN_S), suppress(ConnectionEnded):
            connection = await self._connections.to_broker(broker)
            await connection.request(METADATA, _PING)
            self.contacts[broker] = Contact()
        connected.set()
        if (contact := self.contacts.get(broker)) is None:
            return
        with suppress(ConnectionEnded):
            while True:
                await trio.sleep(POLL_S)
                sent_s = trio.current_time()
                await connection.request(METADATA, _PING, timeout_s=float("inf"))
                contact.answered_s = sent_s
        contact.has_disconnected = True
        self.on_exit(broker)
        while True:
            sent_s = trio.current_time()
            try:
                await (await self._connections.to_broker(broker)).request(METADATA, _PING)
                contact.answered_s = sent_s
            except ConnectionEnded:
                contact.was_unreachable = True
            await trio.sleep(POLL_S)

    async def _watch_metadata(self) -> None:
        while True:
            for broker in self.contacts.keys() - self._metadata.listed:
                self.contacts[broker].was_unlisted = True
            await trio.sleep(POLL_S)


@asynccontextmanager
async def witnessing(
    options: ExternalOptions, metadata: StateFromMetadata, parent: trio.Nursery
) -> AsyncIterator[Witness]:
    """Connect to the brokers that are believed to run, and observe them during the block.

    The witness runs in `parent`, so that it continues while a cancelled block finishes a shielded command.
    """

    async def open_nursery(task_status: trio.TaskStatus[trio.Nursery]) -> None:
        async with trio.open_nursery() as nursery:
            task_status.started(nursery)
            await trio.sleep_forever()

    nursery = await parent.start(open_nursery)
    assert isinstance(nursery, trio.Nursery)
    try:
        connections = Connections([], "brokerdemo", nursery, options.login)
        witness, connected = Witness(connections, metadata), []
        for broker in metadata.live - metadata.away:
            connections.learn_address(broker, metadata.addresses[broker])
            connected.append(trio.Event())
            nursery.start_soon(witness._watch, broker, connected[-1])
        for event in connected:
            await event.wait()
        nursery.start_soon(witness._watch_metadata)
        yield witness
    finally:
        nursery.cancel_scope.cancel()
