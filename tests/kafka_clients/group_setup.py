"""A source of records and a choice of group ids for the tests of consumer groups."""

import itertools
import threading

from confluent_kafka import Producer

from brokerdemo.common.internal_topics import partition_of

from .client_process import PATIENCE_S

PARTITIONS = 4
OFFSETS_PARTITIONS = 8
PAUSE_S = 0.025


class Source:
    """A thread that produces 0, 1, 2 ... to all partitions, round-robin. `sent` counts the records."""

    def __init__(self, bootstrap: str, topic: str) -> None:
        self.sent = self.unsent = 0
        self._topic = topic
        self._stop = threading.Event()
        self._producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True, "log_level": 0})
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def _run(self) -> None:
        while not self._stop.is_set():
            self._producer.produce(self._topic, str(self.sent).encode(), partition=self.sent % PARTITIONS)
            self.sent += 1
            self._producer.poll(PAUSE_S)

    def finish(self) -> None:
        self._stop.set()
        self._thread.join()
        self.unsent = self._producer.flush(PATIENCE_S)


def group_in_partition_0(name: str) -> str:
    names = (f"{name}-{number}" for number in itertools.count())
    return next(name for name in names if partition_of(name, OFFSETS_PARTITIONS) == 0)
