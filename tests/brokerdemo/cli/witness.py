"""An independent witness of a cluster, which records continuously. It imports nothing from brokerdemo.

* It writes to every partition of one topic, ten times a second, with `acks=all`. A stock producer stays on a dead
  connection for seconds, so each write is a Produce request of its own to the leader that the znodes name.
* A stock consumer reads that topic in a group.
* A stock ZooKeeper client for each coordination server watches the znodes.

All times are seconds on the monotonic clock, which the cluster's events use too.
"""

import asyncio
import json
import math
import struct
import threading
import time
from collections import defaultdict
from contextlib import suppress
from functools import partial
from itertools import count, pairwise
from typing import NamedTuple

import crc32c
from confluent_kafka import Consumer, TopicPartition
from kazoo.client import KazooClient

WRITE_EVERY_S = 0.1
WRITE_WITHIN_S = 1.5
BROKERS_MAX = 8


class Write(NamedTuple):
    sent: float
    acked: float
    offset: int


class Version(NamedTuple):
    """A value of a znode, and when the witness first saw it. The value is None while the znode does not exist."""

    seen: float
    zxid: float
    value: dict | None
    number: int = 0


class Witness:
    def __init__(self, connect: str, topic: str, partitions: int) -> None:
        self.topic = topic
        self.partitions = [f"{topic}/{number}" for number in range(partitions)]
        self.writes: dict[str, dict[bytes, Write]] = {name: {} for name in self.partitions}
        """The acknowledged writes to each partition, by their values."""
        self.reads: dict[str, list[float]] = defaultdict(list)
        self.znodes: dict[str, list[Version]] = defaultdict(lambda: [Version(0.0, 0, None)])
        self._addresses: dict[int, tuple[str, int]] = {}
        self._lock = threading.Lock()
        self._stopped = threading.Event()
        self._stopped_at = math.inf
        retry = {"max_tries": -1, "max_delay": 0.1}
        self._clients = [KazooClient(host, timeout=60, connection_retry=retry) for host in connect.split(",")]
        workers = [f"/workers/{broker}" for broker in range(1, BROKERS_MAX + 1)]
        for zk in self._clients:
            zk.start(timeout=60)
            for path in ("/master", f"/topics/{topic}", *workers, *map(state_path, self.partitions)):
                zk.DataWatch(path, partial(self._on_znode, path, [0]))
        with self._lock:
            for versions in self.znodes.values():
                if len(versions) > 1:  # the record begins with the values that the watches have found
                    versions[:2] = [versions[1]._replace(seen=0.0)]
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
        for zk in self._clients:
            zk.stop()
            zk.close()

    # --- recording

    def _on_znode(self, path: str, last_zxid: list[int], data: bytes | None, stat) -> None:
        """Record a version, unless another client has seen it first. A deletion follows this client's last version."""
        last_zxid[0] = stat.mzxid if stat else last_zxid[0]
        value, number = json.loads(data) if data else None, stat.version if stat else 0
        version = Version(time.monotonic(), last_zxid[0] + (stat is None) / 2, value, number)
        with self._lock:
            if version.zxid <= self.znodes[path][-1].zxid:
                return
            if path.startswith(("/workers", "/master")) and version.value and self.znodes[path][-1].value:
                self.znodes[path].append(version._replace(value=None))  # it was deleted and created between two reads
            self.znodes[path].append(version)
            if path.startswith("/workers") and version.value:
                self._addresses[int(path.rpartition("/")[2])] = version.value["host"], version.value["port"]

    async def _write(self) -> None:
        numbers = count()

        async def write_to(name: str) -> None:
            while not self._stopped.is_set():
                leader, sent, value = self.leader(name), time.monotonic(), b"%d" % next(numbers)
                attempt = asyncio.ensure_future(_produce(self._addresses.get(leader), name, value))
                while not attempt.done() and time.monotonic() - sent < WRITE_WITHIN_S and self.leader(name) == leader:
                    await asyncio.wait([attempt], timeout=WRITE_EVERY_S)
                attempt.cancel()
                with suppress(asyncio.CancelledError, OSError, EOFError):
                    if (offset := await attempt) is not None:
                        self.writes[name][value] = Write(sent, time.monotonic(), offset)
                await asyncio.sleep(WRITE_EVERY_S)

        await asyncio.gather(*map(write_to, self.partitions))

    def _consumer(self, **settings: object) -> Consumer:
        servers = ",".join(f"{host}:{port}" for host, port in self._addresses.values())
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
        state = self.znodes[state_path(name)][-1].value
        return state["leader"] if state else -1

    def registered(self) -> list[int]:
        return [broker for broker in self._addresses if self.znodes[f"/workers/{broker}"][-1].value]

    def values(self, path: str, begin: float, end: float) -> list[dict | None]:
        """Return the values that a znode had at some time between `begin` and `end`."""
        versions = self.znodes[path]
        return [one.value for one, later in pairwise([*versions, None]) if one.seen <= end and _lasts(later, begin)]

    def missed(self, path: str, begin: float, end: float) -> list[tuple[dict, dict]]:
        """Return the values before and after each version that the watches skipped between `begin` and `end`."""
        pairs = ((one, later) for one, later in pairwise(self.znodes[path]) if one.value and later.value)
        return [(a.value, b.value) for a, b in pairs if b.number > a.number + 1 and a.seen <= end and b.seen >= begin]

    def deletions(self, path: str) -> list[float]:
        return [now.seen for before, now in pairwise(self.znodes[path]) if before.value and not now.value]

    def acks(self, name: str) -> list[float]:
        return [write.acked for write in list(self.writes[name].values())]

    def gaps(self, name: str, at_least_s: float) -> list[tuple[float, float]]:
        """Return the periods between two acknowledgements from a partition that lasted this long."""
        return [gap for gap in pairwise([*self.acks(name), self._stopped_at]) if gap[1] - gap[0] >= at_least_s]

    def lost(self) -> set[tuple[str, int]]:
        """Read the topic, and return the partition and the offset of each acknowledged record that it lacks."""
        missing = {value: (name, one.offset) for name in self.partitions for value, one in self.writes[name].items()}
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


def _lasts(successor: Version | None, until: float) -> bool:
    return successor is None or successor.seen >= until


async def _produce(address: tuple[str, int] | None, name: str, value: bytes) -> int | None:
    """Write one record with version 3 of Produce. Return its offset, or None if it is rejected."""
    if address is None:
        return None
    topic, _, number = name.encode().rpartition(b"/")
    record = bytes([0, 0, 0, 1, 2 * len(value)]) + value + b"\0"  # the lengths are one-byte zigzag varints
    now_ms = time.time_ns() // 1_000_000
    checked = struct.pack(">hiqqqhii", 0, 0, now_ms, now_ms, -1, -1, -1, 1) + bytes([2 * len(record)]) + record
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
