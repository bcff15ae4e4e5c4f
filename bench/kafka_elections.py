"""Measures how long Apache Kafka 4.4 takes to replace a dead broker that has many partitions.

Kafka would first wait for the broker's session to expire. So the broker is unregistered at once, as the supervisor
closes the session of a dead broker here. The time runs from that request until every new leader answers ListOffsets.
"""

import socket
import struct
import time
from collections import defaultdict
from collections.abc import Mapping

from confluent_kafka.admin import AdminClient, NewPartitions, NewTopic

from bench import kafka_peer
from bench.cluster_scale import answer_to
from bench.failover import TOPIC
from bench.load import cpu_s
from brokerdemo.kafka.api.list_offsets import LIST_OFFSETS, ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic
from brokerdemo.kafka.client_connection import ClientConnection

VICTIM = 2
UNREGISTER_BROKER = 64
EARLIEST = -2
PARTITIONS_PER_CREATION = 2000
TIMEOUT_S = 600
POLL_S = 0.05
IDLE_FOR_S = 10
IDLE_CORES_MAX = 1.5
"""Kafka counts as idle if it uses fewer cores. With 10,000 partitions and no clients, it uses about 1.1."""


def leaders_after_kill_ms(brokers: int, partitions: int) -> float:
    """Start a cluster, kill a broker, and return the ms until its partitions have leaders."""
    with kafka_peer.with_kraft(separate_controller=True, count=brokers, jvm=kafka_peer.JVM) as kafka:
        admin = AdminClient({"bootstrap.servers": kafka.bootstrap, "log_level": 0})
        addresses = {
            id_: (broker.host, broker.port) for id_, broker in admin.list_topics(timeout=TIMEOUT_S).brokers.items()
        }
        replicas = _create_topic(kafka, admin, addresses, partitions)
        kafka.nodes[VICTIM].kill()
        began_s = time.perf_counter()
        _unregister(next(address for broker, address in addresses.items() if broker != VICTIM))
        _wait_until_led(addresses, {number: ids[1] for number, ids in replicas.items() if ids[0] == VICTIM})
        return (time.perf_counter() - began_s) * 1000


def _create_topic(
    kafka: kafka_peer.Kafka, admin: AdminClient, addresses: Mapping[int, tuple[str, int]], partitions: int
) -> dict[int, list[int]]:
    """Create the topic in steps, because Kafka limits each request. Return its replicas once all are in sync."""
    first, *later = [*range(PARTITIONS_PER_CREATION, partitions, PARTITIONS_PER_CREATION), partitions]
    admin.create_topics([NewTopic(TOPIC, first, 3)], request_timeout=TIMEOUT_S)[TOPIC].result()
    for count in later:
        admin.create_partitions([NewPartitions(TOPIC, count)], request_timeout=TIMEOUT_S)[TOPIC].result()
    while True:
        listed = admin.list_topics(TOPIC, timeout=TIMEOUT_S).topics[TOPIC].partitions
        _wait_until_led(addresses, {number: partition.leader for number, partition in listed.items()})
        _wait_until_idle([node.pid for node in kafka.nodes.values()])
        listed = admin.list_topics(TOPIC, timeout=TIMEOUT_S).topics[TOPIC].partitions
        is_settled = all(
            partition.leader == partition.replicas[0] and len(partition.isrs) == 3 for partition in listed.values()
        )
        if len(listed) == partitions and is_settled:
            return {number: partition.replicas for number, partition in listed.items()}


def _wait_until_idle(pids: list[int]) -> None:
    """Wait until Kafka uses little CPU time, as a sign that all followers have created their logs.

    The ISR does not show that, because a follower is in the ISR of an empty partition from the start.
    """
    deadline_s = time.monotonic() + TIMEOUT_S
    while time.monotonic() < deadline_s:
        before_s = sum(map(cpu_s, pids))
        time.sleep(IDLE_FOR_S)
        if sum(map(cpu_s, pids)) - before_s < IDLE_CORES_MAX * IDLE_FOR_S:
            return
    raise TimeoutError(f"Kafka is still busy {TIMEOUT_S} s after the topic was created")


def _unregister(address: tuple[str, int]) -> None:
    # Version 0 of the request: a header without a client id, and the broker id. Both end with no tagged fields.
    request = struct.pack(">hhihbib", UNREGISTER_BROKER, 0, 1, -1, 0, VICTIM, 0)
    with socket.create_connection(address, TIMEOUT_S) as connected:
        response = answer_to(connected, struct.pack(">i", len(request)) + request)
    _size, _correlation_id, _tags, _throttle_ms, error = struct.unpack_from(">iibih", response)
    if error:
        raise RuntimeError(f"Kafka did not unregister broker {VICTIM}: error {error}")


def _wait_until_led(addresses: Mapping[int, tuple[str, int]], leaders: Mapping[int, int]) -> None:
    """Wait until each partition is served by its broker in `leaders`."""
    unserved = defaultdict(list)
    for number, leader in leaders.items():
        unserved[leader].append(number)
    deadline_s = time.monotonic() + TIMEOUT_S
    for leader, numbers in unserved.items():
        protocol = ClientConnection("bench")
        with socket.create_connection(addresses[leader], TIMEOUT_S) as connected:
            while numbers := _not_led(connected, protocol, numbers):
                if time.monotonic() > deadline_s:
                    raise TimeoutError(f"broker {leader} does not lead {len(numbers)} of its partitions")
                time.sleep(POLL_S)


def _not_led(connected: socket.socket, protocol: ClientConnection, numbers: list[int]) -> list[int]:
    asked = [ListOffsetsPartition(partition_index=number, timestamp=EARLIEST) for number in numbers]
    request = ListOffsetsRequest(topics=[ListOffsetsTopic(name=TOPIC, partitions=asked)])
    (response,) = protocol.receive(answer_to(connected, protocol.request(LIST_OFFSETS, request)))
    return [result.partition_index for result in response.topics[0].partitions if result.error_code]
