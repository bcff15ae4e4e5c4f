"""Reads the committed records of a topic from a running cluster.

These functions retry indefinitely during faults, so the caller must set a deadline.
"""

from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager, suppress

import trio

from brokerdemo.kafka.client.connection import PLAIN_PORT, Address, ConnectionEnded, Connections
from brokerdemo.kafka.client.consumer import Begin, Consumer, Place
from brokerdemo.kafka.client.event_loops import fetch_all
from brokerdemo.kafka.client.security_settings import Login
from brokerdemo.kafka.record_batch import Record
from brokerdemo.testing.judge.records import OWN_CLIENT_ID

RETRY_S = 0.05


@asynccontextmanager
async def connected(
    bootstrap: Iterable[Address], login: Login = PLAIN_PORT
) -> AsyncIterator[tuple[Connections, trio.Nursery]]:
    """Connect with a client id that verdicts ignore. The nursery is cancelled on exit."""
    async with trio.open_nursery() as nursery:
        yield Connections(bootstrap, OWN_CLIENT_ID, nursery, login), nursery
        nursery.cancel_scope.cancel()


async def partition_count(connections: Connections, topic: str) -> int:
    """Wait until a broker knows the topic, and return its number of partitions."""
    while True:
        with suppress(ConnectionEnded):
            (metadata,) = (await connections.metadata(topic)).topics
            if metadata.partitions:
                return len(metadata.partitions)
        await trio.sleep(RETRY_S)


async def read_all(bootstrap: Iterable[Address], topic: str) -> list[tuple[int, Record]]:
    """Return each committed record of a topic, with the number of its partition."""
    records: list[tuple[int, Record]] = []
    async with connected(bootstrap) as (connections, _):
        begins = dict.fromkeys(range(await partition_count(connections, topic)), Begin(Place.START))
        await fetch_all(Consumer(topic, begins, to_end=True), connections, lambda _, fetched: records.extend(fetched))
    return records
