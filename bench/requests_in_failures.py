"""Measures the CPU time that each request costs a broker while another broker is dead, or while it is fenced itself.

Many requests fail or wait in these states, so their duration says little. Each is therefore recorded on a healthy
cluster, and then sent again, whatever its response is. `request_costs.py` prints the table.
"""

import os
import socket
import statistics
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import trio

import coordination
from bench.every_request import APIS, LEADER, PARTITIONS, REPLICAS, Client, build
from bench.failover import Cluster
from brokerdemo.broker import znodes
from brokerdemo.cluster.up_options import UpOptions
from brokerdemo.common.internal_topics import OFFSETS_TOPIC, TRANSACTIONS_TOPIC
from brokerdemo.kafka.client_connection import ClientConnection
from brokerdemo.testing.harness.control.fresh_cluster import fresh_cluster

RESPONSE_TIMEOUT_S = 0.6
"""A little longer than a broker holds a request for an election."""
CpuTimes = dict[str, float]
"""The median CPU time in ms, by kind of request."""


def requests_about_all(topic_ids: Mapping[str, bytes]) -> Iterator[tuple[str, bytes]]:
    """Yield the kind and the frame of the requests that name all topics. Most of them have another leader."""
    numbers = range(PARTITIONS)
    positions = [{"partition": number, "partition_max_bytes": 1000} for number in numbers]
    empty = [{"index": number, "records": b""} for number in numbers]
    bodies: dict[str, dict[str, Any]] = {
        "Metadata (all topics)": {"topics": None},
        "Metadata (all by name)": {"topics": [{"name": name} for name in topic_ids]},
        "Fetch (all partitions)": {
            "topics": [{"topic_id": id_, "partitions": positions} for id_ in topic_ids.values()]
        },
        "Produce (all partitions)": {
            "acks": 1,
            "topic_data": [{"name": name, "partition_data": empty} for name in topic_ids],
        },
        "FindCoordinator (many keys)": {"coordinator_keys": list(topic_ids)},
    }
    for kind, body in bodies.items():
        api = APIS[kind.split()[0]]
        yield kind, ClientConnection("bench").request(api, build(api.request, body))


def cpu_ms(pid: int) -> float:
    """Return the CPU time of a process's main thread, in finer steps than `bench.load.cpu_s` has (Linux only)."""
    return int(Path(f"/proc/{pid}/schedstat").read_text().split()[0]) / 1e6


def replay(frames: Mapping[str, bytes], broker: Mapping[str, Any], rounds: int) -> CpuTimes:
    """Send each request on a new connection, `rounds` times."""
    address = broker["host"], broker["port"]

    def cost_ms(frame: bytes) -> float:
        before_ms = cpu_ms(broker["pid"])
        with socket.create_connection(address, RESPONSE_TIMEOUT_S) as link:
            link.sendall(frame)
            with suppress(TimeoutError, ConnectionError):  # the broker holds the request, or disconnects its client
                link.recv(1)
        with socket.create_connection(address) as link:  # this response shows that the broker's loop is free again
            link.sendall(frames["ApiVersions"])
            link.recv(1)
        return cpu_ms(broker["pid"]) - before_ms

    # A request that is held is also charged with whatever else the broker does meanwhile.
    baseline = {f"no request, for {RESPONSE_TIMEOUT_S} s": b""}
    return {
        kind: statistics.median(map(cost_ms, [frame] * rounds)) for kind, frame in (baseline | dict(frames)).items()
    }


def kill_without_election(cluster: Cluster) -> None:
    """Kill a broker and delete its registration. The controller is paused, so the dead broker stays a leader."""
    status = cluster.status()
    controller = status["controller"]["id"]
    (victim,) = set(REPLICAS) - {LEADER, controller}
    cluster.run("pause", str(controller), "--no-wait")
    cluster.run("kill", str(victim), "--no-wait")

    async def unregister() -> None:
        async with coordination.connect(status["coordination"]["connect"]) as zk:
            await zk.delete(znodes.worker_path(victim))

    trio.run(unregister)


def fence(cluster: Cluster) -> None:
    """Cut the measured broker off from the coordination service, and wait until it has been replaced."""
    cluster.run("config", "set", "cluster", "session.timeout.ms=3000")
    cluster.run("cut", str(LEADER), "coordination")
    while cluster.status()["brokers"][0]["leads"]:
        time.sleep(0.1)


FAILURES = {"dead": kill_without_election, "fenced": fence}


def measure(
    failure: str, send_all: Callable[[Client], None], *, like_kafka: bool, topics: int, rounds: int
) -> tuple[CpuTimes, CpuTimes]:
    """Start a full cluster, and return the costs of the requests before and during one of the `FAILURES`."""
    options = UpOptions(
        name=f"bench-{failure}-{os.getpid()}",
        brokers=len(REPLICAS),
        base_port=0,
        like_kafka=like_kafka,
        certificates=False,
        session_timeout_ms=60_000,
        settings=(("group.initial.rebalance.delay.ms", "0"), ("reassign.delay.ms", "-1")),
    )
    with ExitStack() as stack:
        cluster = Cluster(stack.enter_context(fresh_cluster(options)))
        if cluster.status()["controller"]["id"] == LEADER:
            cluster.run("restart", str(LEADER))
        client = Client(cluster.bootstrap(), stack, internal_topics=(OFFSETS_TOPIC, TRANSACTIONS_TOPIC))
        client.fill(topics)
        send_all(client)
        listed = client.send("Metadata", LEADER, "(all topics)", topics=None).topics
        topic_ids = {topic.name: topic.topic_id for topic in listed if topic.name.startswith("other-")}
        frames = client.frames | dict(requests_about_all(topic_ids))
        status = cluster.status()
        broker = status["brokers"][0]
        healthy = replay(frames, broker, rounds)
        FAILURES[failure](cluster)
        failed = replay(frames, broker, rounds)
        if failure == "dead" and cluster.status()["controller"]["epoch"] != status["controller"]["epoch"]:
            raise RuntimeError("the dead broker was replaced during the measurement; use fewer rounds")
        return healthy, failed


def table(send_all: Callable[[Client], None], topics: int, rounds: int) -> Iterator[str]:
    """Yield a Markdown table, with the request that costs most in any state first."""
    columns: dict[str, CpuTimes] = {}
    for like_kafka in False, True:
        switch = " with --like-kafka" if like_kafka else ""
        for failure in FAILURES:
            healthy, failed = measure(failure, send_all, like_kafka=like_kafka, topics=topics, rounds=rounds)
            columns |= {f"healthy{switch}": healthy, f"{failure}{switch}": failed}
    yield f"| request, ms of CPU | {' | '.join(columns)} |"
    yield "|---" * (1 + len(columns)) + "|"
    rows = {kind: [column[kind] for column in columns.values()] for kind in columns["healthy"]}
    for kind, figures in sorted(rows.items(), key=lambda row: -max(row[1])):
        yield f"| {kind} | {' | '.join(f'{figure:.2f}' for figure in figures)} |"
