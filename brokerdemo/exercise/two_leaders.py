"""An experiment for a lecture: a client writes while the leader of its partition is cut off and replaced.

Without fencing (`up --unsafe no-fence`) the old leader keeps acknowledging records that the new leader never gets.
"""

import itertools
import random
import uuid
from collections.abc import Callable
from importlib.util import find_spec
from typing import Any, NamedTuple

import trio
lazy from confluent_kafka import Producer

from brokerdemo.cluster.control_socket.client import AsyncControlClient
from brokerdemo.cluster.state_dir import StateDir
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.suggestions import suggest
from brokerdemo.kafka.client.client_config import parse_bootstrap
from brokerdemo.testing.harness.control.cluster import Cluster
from brokerdemo.testing.harness.observation.topic_reader import read_all
from brokerdemo.testing.harness.observation.waiting import NotInTime
from coordination.exception_groups import first_leaf

WRITE_EVERY_S = 0.005
TWO_LEADERS_S = 1
WITHIN_S = 60


class Count(NamedTuple):
    acknowledged: int
    lost: int


def run(place: StateDir, acks: str, report: Callable[[str], None]) -> Count:
    """Write to demo/0 while its leader is cut off, then read it back and count the lost records.

    Raise `ClusterError` if the cluster is not healthy or confluent-kafka is not installed.
    """
    cluster = Cluster(AsyncControlClient(place.socket_path), rng=random.Random())
    try:
        return trio.run(_run, cluster, "demo", acks, report)
    except (NotInTime, BaseExceptionGroup, LookupError) as error:
        reason = first_leaf(error)
        if not isinstance(reason, NotInTime | LookupError):
            raise reason from None
        what = "the experiment needs a healthy cluster in which demo/0 has three replicas"
        do = f"{suggest('down')}, then {suggest('up', '-n', '3', '-d', '--unsafe', 'no-fence')}"
        raise ClusterError(Code.CONFLICT, what, str(reason).partition("\n")[0], do) from None


async def _run(cluster: Cluster, topic: str, acks: str, report: Callable[[str], None]) -> Count:
    if find_spec("confluent_kafka") is None:
        raise ClusterError(Code.ENVIRONMENT, "this experiment needs a Kafka client", "", "pip install confluent-kafka")
    await cluster.steady(within=f"{WITHIN_S}s", leaders=False)
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "log_level": 0, "acks": acks, "linger.ms": 0})
    prefix = uuid.uuid4().hex
    acknowledged: set[bytes] = set()
    is_writing = trio.Event()

    def delivered(error: object, record: Any) -> None:
        if error is None:
            acknowledged.add(record.value())
            is_writing.set()

    async def write() -> None:
        for number in itertools.count():
            producer.produce(topic, f"{prefix} {number}".encode(), partition=0, on_delivery=delivered)
            producer.poll(0)
            await trio.sleep(WRITE_EVERY_S)

    old = cluster.view.leader(topic, 0)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(write)
        with trio.move_on_after(WITHIN_S):
            await is_writing.wait()
        async with cluster.cut(f"leader:{topic}/0", "coordination") as fault:
            report(f"Broker {old} leads {topic}/0, and is cut off from the coordination service.")
            await cluster.until(lambda view: view.leader(topic, 0) not in (old, None), within=f"{WITHIN_S}s")
            report(f"Broker {cluster.view.leader(topic, 0)} is the new leader. Broker {old} does not know it.")
            await trio.sleep(TWO_LEADERS_S)
        nursery.cancel_scope.cancel()
    report(f"The link is healed. Broker {old} becomes a follower, and truncates its diverging records.")
    await cluster.steady(within=f"{WITHIN_S}s", leaders=False)
    producer.flush(WITHIN_S)
    count = Count(len(acknowledged), len(acknowledged - await _read(cluster, topic)))
    figures = {"acks": acks, "acked": count.acknowledged, "lost": count.lost}
    await cluster.emit({"event": "client_checked", "fault": fault.id, **figures})  # for the dashboard
    return count


async def _read(cluster: Cluster, topic: str) -> set[bytes | None]:
    """Return the values of all records in a topic."""
    with trio.move_on_after(WITHIN_S):
        return {record.value for _, record in await read_all(parse_bootstrap(cluster.bootstrap), topic)}
    raise ClusterError(Code.TIMED_OUT, f"{topic} could not be read to its end", "", suggest("status"))
