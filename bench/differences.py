"""Runs the same faults here and on Apache Kafka, and reports what a stock client experiences.

    python -m bench.differences [EXPERIMENT ...] [--on ours like-kafka 4.4 3.9] [--seconds 30]

Each experiment gets a new cluster of three brokers with default settings. `like-kafka` is our cluster with
`--like-kafka`. docs/differences.md has the results.

The client refreshes its metadata every 0.5 s and gives up on a request after 2 s, so that the gaps show the cluster and
not the client's default timeouts. Kafka 4's brokers are also its controllers, except in the experiments that take down
two brokers. The topic of the experiment with a stale replica has two replicas and `min.insync.replicas=1` on all
systems.
"""

import argparse
import json
import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass, field
from itertools import pairwise

import trio
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from bench import kafka_peer
from brokerdemo.cluster.event_log import EventLog
from brokerdemo.cluster.external.commands import ExternalOptions
from brokerdemo.cluster.external.observer import Observer
from brokerdemo.common.errors import Code
from coordination.testing import apache

TOPIC = GROUP = "orders"
SYSTEMS = ("ours", "like-kafka", "4.4", "3.9")
OUR_OPTIONS = {"ours": [], "like-kafka": ["--like-kafka"]}
INTERVAL_S = 0.05
STOPPED_S = 3
"""A client that has had no acknowledgement for this long at the end of an experiment counts as stopped."""
CLIENT = {"log_level": 0, "topic.metadata.refresh.interval.ms": 500, "socket.timeout.ms": 2000}
"""With its defaults, librdkafka would wait for a paused broker for a minute, whatever the cluster does."""

Act = Callable[[str, int | str], object]
"""Applies `kill`, `stop`, `pause`, `resume`, `start` or `restart` to a broker id, or to `coordination`."""


@dataclass(frozen=True)
class Experiment:
    """A series of faults, each with the role of its target. The `third` broker is the controller, if any broker is."""

    steps: Sequence[tuple[str, str]]
    replicas: int = 3
    topic_config: Mapping[str, str] = field(default_factory=dict)

    @property
    def roles(self) -> set[str]:
        return {role for _action, role in self.steps}


EXPERIMENTS = {
    "stop_leader": Experiment([("stop", "leader")]),
    "kill_leader": Experiment([("kill", "leader")]),
    "pause_leader": Experiment([("pause", "leader")]),
    "pause_follower": Experiment([("pause", "follower")]),
    "kill_controller": Experiment([("kill", "third")], replicas=2),
    "kill_coordinator": Experiment([("kill", "coordinator")]),
    "stop_one_of_two": Experiment([("stop", "follower")], replicas=2),
    "kill_two_of_three": Experiment([("kill", "leader"), ("kill", "follower")]),
    "restart_killed_leader": Experiment([("kill", "leader"), ("start", "leader")]),
    "kill_last_in_sync": Experiment(
        [("stop", "follower"), ("kill", "leader"), ("start", "follower")],
        replicas=2,
        topic_config={"min.insync.replicas": "1"},
    ),
    "pause_zookeeper": Experiment([("pause", "coordination")]),
}


@contextmanager
def _ours(up_options: Sequence[str]) -> Iterator[tuple[str, Act]]:
    name = f"differences-{os.getpid()}"
    commands = {"kill": "kill --no-wait", "stop": "kill --signal TERM", "pause": "pause --no-wait", "start": "restart"}
    commands["restart"] = "restart --down-for 5s"  # about as long as a broker of Kafka takes to start

    def call(*words: object) -> bytes:
        command = [sys.executable, "-m", "brokerdemo", "--cluster", name, *map(str, words)]
        done = subprocess.run(command, check=False, capture_output=True)
        if (words[0], done.returncode) != ("restart", Code.TIMED_OUT):  # it has started, but has no leader to follow
            done.check_returncode()
        return done.stdout

    call("up", "-d", "--name", name, "-n", 3, "--base-port", "auto", "--topic", "none", *up_options)
    try:
        bootstrap = json.loads(call("status", "--json"))["bootstrap"]
        yield bootstrap, lambda action, target: call(*commands.get(action, action).split(), target)
    finally:
        call("down", "--force")


@contextmanager
def _kafka(version: str, separate_controller: bool) -> Iterator[tuple[str, Act]]:
    is_kraft = version != "3.9"
    cluster = (
        kafka_peer.with_kraft(separate_controller=separate_controller) if is_kraft else kafka_peer.with_zookeeper()
    )
    with cluster as kafka:
        processes = {"coordination": kafka.zookeeper, **kafka.nodes}

        def act(action: str, target: int | str) -> None:
            for method in ("stop", "start") if action == "restart" else (action,):
                getattr(processes[target], method)()

        yield kafka.bootstrap, act


def cluster_of(system: str, *, separate_controller: bool = False) -> AbstractContextManager[tuple[str, Act]]:
    """Return a context manager that runs three brokers of one of `SYSTEMS`, and yields their addresses and an `Act`."""
    if system in OUR_OPTIONS:
        return _ours(OUR_OPTIONS[system])
    return _kafka(system, separate_controller)


async def controller_of(bootstrap: str) -> int:
    """Return the controller's id. In KRaft mode, a stock client's metadata names a random broker instead."""
    async with trio.open_nursery() as nursery:
        observer = Observer(ExternalOptions(bootstrap=bootstrap), EventLog(), nursery)
        await observer.begin(bootstrap)
        nursery.cancel_scope.cancel()
    return observer.metadata.state.controller.broker


def _write(client: dict, acknowledge: Callable[[], None], done: threading.Event) -> None:
    producer = Producer({**client, "acks": "all"})
    while not done.wait(INTERVAL_S):
        producer.produce(TOPIC, b"order", on_delivery=lambda error, _message: error or acknowledge())
        producer.poll(0)
    producer.purge()
    producer.flush(0)


def _commit(client: dict, acknowledge: Callable[[], None], done: threading.Event) -> None:
    consumer = Consumer({**client, "group.id": GROUP, "enable.auto.commit": False})
    while not done.wait(INTERVAL_S):
        with suppress(KafkaException):
            consumer.commit(offsets=[TopicPartition(TOPIC, 0, 0)], asynchronous=False)
            acknowledge()
    consumer.close()


def _observe(experiment: Experiment, bootstrap: str, act: Act, seconds: float) -> str:
    """Apply the faults while a client writes or commits, and describe the gaps between its acknowledgements."""
    client = {**CLIENT, "bootstrap.servers": bootstrap}
    admin, controller = (
        AdminClient({"bootstrap.servers": bootstrap, "log_level": 0}),
        trio.run(controller_of, bootstrap),
    )
    brokers = sorted((1, 2, 3), key=lambda broker: broker == controller)
    targets = {**dict(zip(("leader", "follower", "third"), brokers, strict=True)), "coordination": "coordination"}
    replicas = brokers[: experiment.replicas]
    topic = NewTopic(TOPIC, 1, replica_assignment=[replicas], config=dict(experiment.topic_config))
    admin.create_topics([topic])[TOPIC].result()
    acks_s: list[float] = []
    is_warm, done = threading.Event(), threading.Event()

    def acknowledge() -> None:
        acks_s.append(time.monotonic())
        if acks_s[-1] - acks_s[0] > 1:
            is_warm.set()

    with ThreadPoolExecutor() as pool:
        running = pool.submit(_commit if "coordinator" in experiment.roles else _write, client, acknowledge, done)
        try:
            if not is_warm.wait(60):
                raise TimeoutError("the client had no acknowledgements before the fault")
            if "coordinator" in experiment.roles:
                targets["coordinator"] = admin.describe_consumer_groups([GROUP])[GROUP].result().coordinator.id
            began_s = time.monotonic()
            for action, role in experiment.steps:
                act(action, targets[role])
            time.sleep(seconds)  # the length of the observation
            ended_s = time.monotonic()
        finally:
            done.set()
        running.result()
    if ended_s - acks_s[-1] > STOPPED_S:
        return "stops"
    gap_s = max(later - earlier for earlier, later in pairwise(acks_s) if later > began_s)
    if experiment.replicas < len(brokers):
        now = admin.list_topics(TOPIC, timeout=30).topics[TOPIC].partitions[0].replicas
        if set(now) != set(replicas):
            return f"{gap_s:.1f} s, and a replica moves"
    return f"{gap_s:.1f} s"


def outcome(experiment: Experiment, system: str, seconds: float) -> str:
    """Run an experiment on a new cluster, and return the table's cell. It is `-` if there is nothing to run."""
    if system == "4.4" and "coordination" in experiment.roles:
        return "-"
    if system not in OUR_OPTIONS and apache.why_unavailable():
        return "needs Java and Maven"
    # If Kafka's brokers were also its controllers, the loss of two would leave these without a quorum.
    with cluster_of(system, separate_controller=len(experiment.roles) > 1) as (bootstrap, act):
        return _observe(experiment, bootstrap, act, seconds)


def main(argv: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("experiments", nargs="*", metavar="EXPERIMENT", help=", ".join(EXPERIMENTS))
    parser.add_argument("--on", nargs="+", choices=SYSTEMS, default=SYSTEMS)
    parser.add_argument("--seconds", type=float, default=30, help="how long to observe after the last fault")
    options = parser.parse_args(argv)
    if unknown := set(options.experiments) - EXPERIMENTS.keys():
        parser.error(f"there is no experiment {min(unknown)}")
    print(f"| experiment | {' | '.join(options.on)} |\n{'|---' * (len(options.on) + 1)}|")
    for name in options.experiments or EXPERIMENTS:
        cells = [outcome(EXPERIMENTS[name], system, options.seconds) for system in options.on]
        print(f"| {name} | {' | '.join(cells)} |", flush=True)
    return 0


if __name__ == "__main__":
    raise SystemExit(main())
