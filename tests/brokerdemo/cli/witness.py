"""An independent witness of a cluster: a stock Kafka client and a stock ZooKeeper client. It imports no brokerdemo."""

import json
import time
from dataclasses import dataclass
from itertools import count

from confluent_kafka import Consumer, Producer, TopicPartition
from kazoo.client import KazooClient
from kazoo.exceptions import NoNodeError

WRITE_WITHIN_S = 4
POLL_S = 0.2


@dataclass(frozen=True)
class Znodes:
    """What the znodes say: the controller, the epoch of each registered broker, and each partition by name."""

    controller: int | None
    workers: dict[int, int]
    leaders: dict[str, int]
    isrs: dict[str, set[int]]
    replicas: dict[str, set[int]]


class Witness:
    """Reads the znodes of a cluster, and writes to every partition of one topic."""

    def __init__(self, connect: str, topic: str) -> None:
        self._topic = topic
        self._numbers = count()
        self._addresses: dict[int, str] = {}
        self.acknowledged: dict[bytes, tuple[str, int]] = {}
        """The partition and the offset of each acknowledged record."""
        self.zk = KazooClient(connect, timeout=60)
        self.zk.start(timeout=60)

    def close(self) -> None:
        self.zk.stop()
        self.zk.close()

    def _value(self, path: str) -> dict:
        return json.loads(self.zk.retry(self.zk.get, path)[0])

    def znodes(self) -> Znodes:
        workers, controller = {}, None
        try:
            for name in self.zk.retry(self.zk.get_children, "/workers"):
                value, stat = self.zk.retry(self.zk.get, f"/workers/{name}")
                workers[int(name)] = stat.czxid
                self._addresses[int(name)] = "{host}:{port}".format(**json.loads(value))
            controller = self._value("/master")["broker"]
        except NoNodeError:
            pass
        assigned = self._value(f"/topics/{self._topic}")["partitions"]
        states = {f"{self._topic}/{p}": self._value(f"/topics/{self._topic}/partitions/{p}/state") for p in assigned}
        return Znodes(
            controller,
            workers,
            {name: state["leader"] for name, state in states.items()},
            {name: set(state["isr"]) for name, state in states.items()},
            {f"{self._topic}/{p}": set(one["replicas"]) for p, one in assigned.items()},
        )

    def quiet_znodes(self, quiet_s: float, within_s: float = 60) -> Znodes:
        """Return the znodes once they have not changed for `quiet_s`, which is longer than the cluster's timers."""
        began = changed = time.monotonic()
        znodes = self.znodes()
        while time.monotonic() - changed < quiet_s:
            assert time.monotonic() - began < within_s, "the znodes keep changing"
            time.sleep(POLL_S)
            if (now := self.znodes()) != znodes:
                znodes, changed = now, time.monotonic()
        return znodes

    def _settings(self, znodes: Znodes) -> dict[str, object]:
        servers = ",".join(self._addresses[broker] for broker in znodes.workers or self._addresses)
        return {"bootstrap.servers": servers, "enable.sparse.connections": False, "log_level": 0}

    def unwritable(self, znodes: Znodes) -> set[str]:
        """Write a record to every partition with a new client, and return the partitions that acknowledge none."""
        failed = set(znodes.leaders)

        def on_delivery(error, message) -> None:
            if error is None:
                name = f"{self._topic}/{message.partition()}"
                failed.remove(name)
                self.acknowledged[message.value()] = name, message.offset()

        # A response waits for all partitions of its request and for earlier responses, so each gets its own client.
        settings = self._settings(znodes) | {"acks": "all", "linger.ms": 0, "retry.backoff.max.ms": 200}
        producers = [Producer(settings) for _ in znodes.leaders]
        for number, producer in enumerate(producers):
            producer.produce(self._topic, b"%d" % next(self._numbers), partition=number, on_delivery=on_delivery)
        deadline = time.monotonic() + WRITE_WITHIN_S
        for producer in producers:
            producer.flush(max(0.05, deadline - time.monotonic()))
        for producer in producers:
            producer.purge(blocking=False)
        return failed

    def lost(self, znodes: Znodes) -> set[tuple[str, int]]:
        """Read the topic, and return the partition and the offset of each acknowledged record that it lacks."""
        settings = {"group.id": "witness", "enable.auto.commit": False, "enable.partition.eof": True}
        consumer = Consumer(self._settings(znodes) | settings | {"fetch.wait.max.ms": 50})
        consumer.assign([TopicPartition(self._topic, number, 0) for number in range(len(znodes.leaders))])
        missing, ended = dict(self.acknowledged), set()
        while len(ended) < len(znodes.leaders):
            message = consumer.poll(30)
            assert message is not None, "the topic cannot be read"
            if message.error():
                ended.add(message.partition())
            else:
                missing.pop(message.value(), None)
        consumer.close()
        return set(missing.values())
