"""Compares the reported outage and detection times with those seen by independent Kafka and ZooKeeper clients."""

import threading
import time
from collections.abc import Callable, Sequence
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self

import pytest
import trio
from confluent_kafka import Producer
from kazoo.client import KazooClient

from brokerdemo.testing.harness.observation.view import Fault

if TYPE_CHECKING:
    from brokerdemo.scenario import Brokers


PAUSE_S = 0.02
QUICK = {
    "acks": "all",
    "linger.ms": 0,
    "retry.backoff.ms": 10,
    "retry.backoff.max.ms": 50,
    "reconnect.backoff.ms": 10,
    "reconnect.backoff.max.ms": 50,
    "socket.timeout.ms": 300,
    "topic.metadata.refresh.fast.interval.ms": 20,
    "log_level": 0,
}
"""Producer settings for finding a new leader quickly."""


class Judge:
    """Writes to every partition of a topic inside a `with` block, and waits for all acknowledgements on exit.

    It uses a stock Kafka client, and a stock ZooKeeper client that watches the broker registrations. They share only
    the clock with the prober.
    """

    def __init__(self, bootstrap: str, zookeeper: str, topic: str, partitions: int) -> None:
        self._topic, self._partitions = topic, partitions
        self._producer = Producer({"bootstrap.servers": bootstrap, **QUICK})
        self._waits: list[tuple[int, int]] = []
        self._errors: list[Any] = []
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._write, daemon=True)
        self._zookeeper = KazooClient(zookeeper)
        self.seen: list[tuple[int, set[str]]] = []
        """The time and the registered broker ids at each change."""

    def __enter__(self) -> Self:
        self._zookeeper.start()
        self._zookeeper.ChildrenWatch("/workers", lambda ids: self.seen.append((time.monotonic_ns(), set(ids))))
        self._thread.start()
        while len(self._waits) < 10 * self._partitions:
            time.sleep(PAUSE_S)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._stop.set()
        self._thread.join()
        left = self._producer.flush(30)
        self._zookeeper.stop()
        self._zookeeper.close()
        if error is None:
            assert (left, self._errors) == (0, [])

    def _write(self) -> None:
        while not self._stop.is_set():
            for partition in range(self._partitions):
                self._producer.produce(
                    self._topic, b"", partition=partition, on_delivery=self._heard(time.monotonic_ns())
                )
            self._producer.poll(PAUSE_S)

    def _heard(self, due_ns: int) -> Any:
        def heard(error: Any, _message: Any) -> None:
            if error is None:
                self._waits.append((due_ns, time.monotonic_ns()))
            else:
                self._errors.append(error)

        return heard

    def longest_wait_ms(self, since_ns: int) -> float:
        """Return the longest time that a write waited for its acknowledgement after `since_ns`."""
        return max((acked - max(due, since_ns)) / 1e6 for due, acked in self._waits)

    def gone_ms(self, broker: int, since_ns: int) -> float | None:
        """Return the milliseconds from `since_ns` until the broker's registration disappeared, if it did."""
        gone = (t_ns for t_ns, ids in self.seen if t_ns > since_ns and str(broker) not in ids)
        return next(((t_ns - since_ns) / 1e6 for t_ns in gone), None)


PARTITIONS = 3
SESSION_TIMEOUT_MS = 600
MARGIN_MS = 1200
"""The tolerance for a busy machine, and for the time that each client needs to find a new leader."""
LONG_S = 2.0
"""The duration of outages that cause no failover. It exceeds the margin, so an underreported wait is detected."""

Cause = Callable[["Brokers", int, Sequence[int]], list[Fault]]
"""A function that injects faults, given the leader and the followers of a partition."""


def cut_from_clients(brokers: Brokers, leader: int, others: Sequence[int]) -> list[Fault]:
    """Cut the leader off from clients, which causes no failover."""
    with brokers.cut(leader, "clients") as fault:
        time.sleep(LONG_S)
    return [fault]


def cut_one_way(brokers: Brokers, leader: int, others: Sequence[int]) -> list[Fault]:
    with brokers.cut(leader, "coordination", one_way=True) as fault:
        brokers.recovered(fault)
    return [fault]


def slow_disk(brokers: Brokers, leader: int, others: Sequence[int]) -> list[Fault]:
    with brokers.disk(leader, "slow", "1s") as fault:
        time.sleep(LONG_S)
    return [fault]


def full_disk(brokers: Brokers, leader: int, others: Sequence[int]) -> list[Fault]:
    with brokers.disk(leader, "full") as fault:
        brokers.recovered(fault)
    return [fault]


def two_of_three(brokers: Brokers, leader: int, others: Sequence[int]) -> list[Fault]:
    """Kill both followers, so that writes are rejected until one of them is back."""
    faults = [*brokers.kill_together(*others)]
    time.sleep(LONG_S)
    return faults


def kill_while_another_hangs(brokers: Brokers, leader: int, others: Sequence[int]) -> list[Fault]:
    hung = brokers.pause(others[0])
    killed = brokers.kill(leader)
    time.sleep(LONG_S)
    return [hung, killed]


CAUSES = (cut_from_clients, cut_one_way, slow_disk, full_disk, two_of_three, kill_while_another_hangs)


@pytest.mark.long
@pytest.mark.brokers(n=3, session_timeout=f"{SESSION_TIMEOUT_MS}ms", topics={})
@pytest.mark.parametrize("cause", CAUSES)
def test_reported_times_match_those_of_independent_clients(cause: Cause, brokers: Brokers) -> None:
    topic = brokers.topic("judged", partitions=PARTITIONS)
    brokers.load("50/s")
    leader = brokers.leader(topic, 0)
    assert leader is not None
    others = [broker for broker in brokers.isr(topic, 0) if broker != leader]
    with Judge(brokers.bootstrap, brokers.zookeeper, topic, PARTITIONS) as judge:
        faults = cause(brokers, leader, others)
        brokers.heal()
        checked = brokers.check()
    assert checked.lost == 0
    since_ns = faults[0].raw["t_ns"]
    reports = [trio.run(brokers.aio.timeline, fault.id) for fault in faults]
    waited_ms = judge.longest_wait_ms(since_ns)
    told_ms = max(report["unavailable_ms"] for report in reports)
    assert told_ms == pytest.approx(waited_ms, abs=MARGIN_MS)
    for report, fault in zip(reports, faults, strict=True):
        gone_ms = judge.gone_ms(fault.target, report["t_ns"])
        detected_ms = report["stages_ms"]["detected"]
        assert (gone_ms is None) == (detected_ms is None)
        assert gone_ms == (None if detected_ms is None else pytest.approx(detected_ms, abs=MARGIN_MS))


@pytest.mark.brokers(n=3, session_timeout=f"{SESSION_TIMEOUT_MS}ms", topics={})
async def test_a_hang_is_detected_by_the_session_timeout(brokers: Brokers) -> None:
    async with brokers.aio.paused("controller") as fault:
        assert (await brokers.aio.recovered(fault)).detected_by == "session_timeout"
