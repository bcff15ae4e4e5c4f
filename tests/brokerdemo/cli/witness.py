"""An independent witness of a cluster, which records continuously. It imports nothing from brokerdemo.

* It writes to every partition of one topic, ten times a second, with `acks=all`. A stock producer stays on a dead
  connection for seconds, so each write is a Produce request of its own to the leader that the znodes name. A write
  that fails is retried with its first timestamp.
* A stock consumer reads that topic in a group.
* `witness_znodes` records every version of the znodes.

All times are seconds on the monotonic clock, which the cluster's events use too.
"""

import asyncio
import math
import struct
import threading
import time
from collections import defaultdict
from contextlib import suppress
from itertools import count, pairwise
from pathlib import Path
from typing import NamedTuple

import crc32c
from confluent_kafka import Consumer, TopicPartition

from tests.brokerdemo.cli.witness_znodes import Znodes

WRITE_EVERY_S = 0.1
WRITE_WITHIN_S = 1.5
STALL_S = 0.5
BROKERS_MAX = 10


class Write(NamedTuple):
    sent: float
    acked: float
    offset: int
    leader: int


class Attempt(NamedTuple):
    """One request for a record that was `created` earlier, if this is a retry. It was answered or given up."""

    created: float
    ended: float
    is_answered: bool


class Witness:
    def __init__(self, servers: dict[str, Path], topic: str, partitions: int) -> None:
        self.topic = topic
        self.partitions = [f"{topic}/{number}" for number in range(partitions)]
        self.writes: dict[str, dict[bytes, Write]] = {name: {} for name in self.partitions}
        """The acknowledged writes to each partition, by their values."""
        self.attempts: dict[str, list[Attempt]] = defaultdict(list)
        self.reads: dict[str, list[float]] = defaultdict(list)
        self.servers = list(servers)
        self.znodes = Znodes(servers)
        self._stalls: list[tuple[float, float]] = []
        """The periods in which the witness itself did not run, and so tried no write."""
        self._stopped = threading.Event()
        self._stopped_at = math.inf
        self._threads = [
            threading.Thread(target=lambda: asyncio.run(self._write())),
            threading.Thread(target=self._read),
        ]
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        """End the record of writes and reads."""
        self._stopped_at = min(self._stopped_at, time.monotonic())
        self._stopped.set()
        for thread in self._threads:
            thread.join()

    def close(self) -> None:
        self.stop()
        self.znodes.close()

    # --- recording

    async def _write(self) -> None:
        numbers = count()

        async def write_to(name: str) -> None:
            is_retry = False
            while not self._stopped.is_set():
                leader, sent, value = self.leader(name), time.monotonic(), b"%d" % next(numbers)
                if not is_retry:
                    created, stamp_ms = sent, time.time_ns() // 1_000_000
                address, is_answered = self._address(leader), False
                attempt = asyncio.ensure_future(_produce(address, name, value, stamp_ms))
                while not attempt.done() and time.monotonic() - sent < WRITE_WITHIN_S and self.leader(name) == leader:
                    await asyncio.wait([attempt], timeout=WRITE_EVERY_S)
                attempt.cancel()
                with suppress(asyncio.CancelledError, OSError, EOFError):
                    if (offset := await attempt) is not None:
                        self.writes[name][value] = Write(sent, time.monotonic(), offset, leader)
                    is_answered = address is not None
                self.attempts[name].append(Attempt(created, time.monotonic(), is_answered))
                is_retry = value not in self.writes[name]
                await asyncio.sleep(WRITE_EVERY_S)

        async def record_stalls() -> None:
            while not self._stopped.is_set():
                due = time.monotonic() + WRITE_EVERY_S
                await asyncio.sleep(WRITE_EVERY_S)
                if (now := time.monotonic()) - due > STALL_S:
                    self._stalls.append((due, now))

        await asyncio.gather(record_stalls(), *map(write_to, self.partitions))

    def _consumer(self, **settings: object) -> Consumer:
        addresses = filter(None, map(self._address, range(1, BROKERS_MAX + 1)))
        servers = ",".join(f"{host}:{port}" for host, port in addresses)
        return Consumer({"bootstrap.servers": servers, "log_level": 0, "auto.offset.reset": "earliest", **settings})

    def _read(self) -> None:
        consumer = self._consumer(**{"group.id": "witness", "auto.commit.interval.ms": 500, "socket.timeout.ms": 2000})
        consumer.subscribe([self.topic])
        while not self._stopped.is_set():
            if (message := consumer.poll(0.1)) is not None and not message.error():
                self.reads[f"{self.topic}/{message.partition()}"].append(time.monotonic())
        consumer.close()

    # --- queries

    def leader(self, name: str) -> int:
        state = self.znodes.now(state_path(name))
        return state["leader"] if state else -1

    def _address(self, broker: int) -> tuple[str, int] | None:
        """Return the address with which a broker has last registered."""
        registrations = (
            version.value for version in reversed(self.znodes.versions.get(f"/workers/{broker}", [])) if version.value
        )
        return next(((registration["host"], registration["port"]) for registration in registrations), None)

    def stalled_s(self, begin: float, end: float) -> float:
        """Return for how long the witness itself did not run between `begin` and `end`."""
        return sum(max(0, min(end, ended) - max(begin, began)) for began, ended in self._stalls)

    def acks(self, name: str) -> list[float]:
        return [write.acked for write in list(self.writes[name].values())]

    def gaps(self, name: str, at_least_s: float) -> list[tuple[float, float]]:
        """Return the gaps between a partition's acknowledgements that last `at_least_s`, not counting stalls."""
        gaps = pairwise([*self.acks(name), self._stopped_at])
        return [(began, ended) for began, ended in gaps if ended - began - self.stalled_s(began, ended) >= at_least_s]

    def lost(self) -> set[tuple[str, int]]:
        """Read the topic, and return the partition and the offset of each acknowledged record that it lacks."""
        missing = {
            value: (name, write.offset) for name in self.partitions for value, write in self.writes[name].items()
        }
        consumer = self._consumer(**{"group.id": "audit", "enable.auto.commit": False, "enable.partition.eof": True})
        consumer.assign([TopicPartition(self.topic, number, 0) for number in range(len(self.partitions))])
        ended = set()
        while len(ended) < len(self.partitions):
            message = consumer.poll(30)
            assert message is not None, "the topic cannot be read"
            if message.error():
                ended.add(message.partition())
            else:
                missing.pop(message.value(), None)
        consumer.close()
        return set(missing.values())


def state_path(name: str) -> str:
    topic, _, number = name.rpartition("/")
    return f"/topics/{topic}/partitions/{number}/state"


async def _produce(address: tuple[str, int] | None, name: str, value: bytes, stamp_ms: int) -> int | None:
    """Write one record with version 3 of Produce. Return its offset, or None if it is rejected."""
    if address is None:
        return None
    topic, _, number = name.encode().rpartition(b"/")
    record = bytes([0, 0, 0, 1, 2 * len(value)]) + value + b"\0"  # the lengths are one-byte zigzag varints
    checked = struct.pack(">hiqqqhii", 0, 0, stamp_ms, stamp_ms, -1, -1, -1, 1) + bytes([2 * len(record)]) + record
    batch = struct.pack(">qiibI", 0, len(checked) + 9, -1, 2, crc32c.crc32c(checked)) + checked
    request = struct.pack(">hhih7shhiih", 0, 3, 1, 7, b"witness", -1, -1, 5_000, 1, len(topic)) + topic
    request += struct.pack(">iii", 1, int(number), len(batch)) + batch
    reader, writer = await asyncio.open_connection(*address)
    try:
        writer.write(struct.pack(">i", len(request)) + request)
        response = await reader.readexactly(struct.unpack(">i", await reader.readexactly(4))[0])
    finally:
        writer.transport.abort()
    error, offset = struct.unpack_from(">hq", response, 18 + len(topic))
    return None if error else offset
