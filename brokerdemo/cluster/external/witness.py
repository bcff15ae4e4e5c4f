"""Keeps sending requests to every broker of an external cluster, to see which of them respond.

Kafka's protocol reveals neither a broker's pid nor its epoch, and the metadata lists a dead broker until its session
expires. But a broker refuses connections when its process has exited, and falls silent when the process is paused or
its machine is gone.
"""

from collections.abc import Callable, Collection
from math import inf

import trio

from brokerdemo.cluster.external.observer import Observer
from brokerdemo.cluster.external.reconciler import MARGIN_S, Liveness
from brokerdemo.kafka.api.metadata import METADATA, MetadataRequest
from brokerdemo.kafka.client.connection import Connection, ConnectionEnded, Connections
from brokerdemo.kafka.client.security_settings import Login

POLL_S = 0.05
ANSWER_WITHIN_S = 5.0
_PING = MetadataRequest(topics=[])


class LivenessProbe:
    """Probes all brokers that the metadata has listed."""

    def __init__(self, login: Login, observer: Observer, nursery: trio.Nursery) -> None:
        self.on_refusal: Callable[[], None] = lambda: None
        self._connections = Connections([], "brokerdemo", nursery, login)
        self._observer = observer
        self._metadata = observer.metadata
        self._nursery = nursery
        self._answered_s: dict[int, float] = {}
        self._refused_s: dict[int, float] = {}
        self._disconnected_s: dict[int, float] = {}

    def liveness(self) -> dict[int, Liveness]:
        """Return the latest evidence of each broker, and begin to watch the new ones."""
        for broker in self._metadata.addresses.keys() - self._answered_s.keys():
            self._answered_s[broker] = self._refused_s[broker] = -inf
            self._nursery.start_soon(self._watch, broker)
        quorum = self._observer.quorum
        fetches = quorum.fetched_s if quorum and quorum.read_s > trio.current_time() - MARGIN_S else {}
        return {
            broker: Liveness(
                answered_s,
                self._refused_s[broker],
                broker in self._metadata.listed,
                fetches.get(broker, -inf) if fetches else None,
                self._disconnected_s.get(broker, -inf),
            )
            for broker, answered_s in self._answered_s.items()
        }

    async def serving(self, brokers: Collection[int]) -> set[int]:
        """Return those of these brokers that are listed, and answer a request that is sent from now on."""
        began_s = trio.current_time()
        while True:
            seen = self.liveness()
            is_known = all(max(seen[broker].answered_s, seen[broker].refused_s) > began_s for broker in brokers)
            if is_known or trio.current_time() > began_s + ANSWER_WITHIN_S:
                return {broker for broker in brokers if seen[broker].serves(began_s)}
            await trio.sleep(POLL_S / 2)

    async def _watch(self, broker: int) -> None:
        answering: Connection | None = None
        while True:
            self._connections.learn_address(broker, self._metadata.addresses[broker])
            sent_s, connection = trio.current_time(), None
            try:
                with trio.fail_after(ANSWER_WITHIN_S):
                    connection = answering or await self._connections.to_broker(broker)
                    await connection.request(METADATA, _PING)
                self._answered_s[broker], answering = sent_s, connection
            except trio.TooSlowError:
                answering = None
                if connection is not None:  # after a reboot, TCP may take minutes to notice that it is dead
                    await connection.close()
            except ConnectionEnded:
                if answering is not None:
                    answering, self._disconnected_s[broker] = None, trio.current_time()
                    continue  # a proxy may have closed it, so try a new connection at once
                self._refused_s[broker] = trio.current_time()
                self.on_refusal()
            await trio.sleep(POLL_S)
