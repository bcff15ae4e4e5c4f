"""Stock producers that write in different patterns, and measure their own waits. They use nothing of brokerdemo."""

import threading
import time
from itertools import count
from typing import NamedTuple

from confluent_kafka import Producer

PATTERNS = ("steady", "bursty", "idle", "ending", "blocking")
TICK_S = 0.05
WITHIN_S = 20


class Delivery(NamedTuple):
    created: float
    acked: float


class Writer:
    """A producer of demo/0 whose client id is its pattern. Set `fault_began` to make the `ending` one end soon."""

    def __init__(self, bootstrap: str, pattern: str) -> None:
        self.pattern = pattern
        self.deliveries: list[Delivery] = []
        self.fault_began = float("inf")
        self._delivered, self._stopped = threading.Condition(), threading.Event()
        self._thread = threading.Thread(target=self._run, args=[bootstrap])
        self._thread.start()

    def stop(self) -> None:
        self._stopped.set()
        self._thread.join()

    def wait_for_record_after(self, t: float) -> None:
        with self._delivered:
            assert self._delivered.wait_for(lambda: any(delivery.created > t for delivery in self.deliveries), WITHIN_S)

    def _run(self, bootstrap: str) -> None:
        producer = Producer({"bootstrap.servers": bootstrap, "client.id": self.pattern, "log_level": 0})
        for tick in count():
            if self._stopped.is_set() or (self.pattern == "ending" and time.monotonic() > self.fault_began + 0.7):
                break
            for _ in range({"bursty": 0 if tick % 25 else 30, "idle": int(not tick)}.get(self.pattern, 1)):
                self._send(producer)
            if self.pattern == "blocking" or not tick:
                producer.flush(WITHIN_S)
            producer.poll(0)
            self._stopped.wait(TICK_S)
        producer.flush(WITHIN_S)

    def _send(self, producer: Producer) -> None:
        created = time.monotonic()

        def note(error: object, _message: object) -> None:
            with self._delivered:
                self.deliveries += [] if error else [Delivery(created, time.monotonic())]
                self._delivered.notify_all()

        producer.produce("demo", b"paid", partition=0, on_delivery=note)
