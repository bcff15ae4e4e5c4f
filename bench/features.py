"""Times ACLs, readers, metrics and repairs through each interface, at a usual size and at ten times that (Linux only).

    python -m bench.features                 # a few minutes
    python -m bench.features acls repairs    # only these

    acls      500 ACLs and 20 users
    readers   3 groups with one confluent-kafka consumer each, which read 10 records per second
    metrics   100 partitions, in each of which 5 groups have an offset
    repairs   a log of 20 MB

Each size gets a new cluster of three brokers. The table is that of `growth.py`, and commands run in this process too.
"""

import argparse
import json
import os
import statistics
import sys
import threading
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import psutil
from confluent_kafka import Consumer, ConsumerGroupTopicPartitions, TopicPartition
from confluent_kafka import admin as kafka_admin

from bench import growth
from bench.acls import AUTHORIZER
from bench.failover import TOPIC, Cluster
from bench.growth import FACTOR, Cost, Row, Step
from bench.kafka_client import Writer
from bench.load import load_average
from bench.scrape import scrape
from bench.throughput import produce
from brokerdemo.cluster import state_dir
from brokerdemo.cluster.up_options import TopicSpec, UpOptions
from brokerdemo.testing.harness.control.fresh_cluster import fresh_cluster
from brokerdemo.testing.harness.fixtures.synchronous_cluster import Brokers

ACLS_PER_USER, GROUPS = 25, 5
ACL = '[[acls]]\nallow = "User:user-{user}"\noperations = ["Read"]\ntopic = "topic-{topic}"\n'


class Trial:
    """One feature at one size. Its clusters and clients last as long as `stack`."""

    def __init__(self, stack: ExitStack) -> None:
        self.stack = stack
        self.directory = Path(stack.enter_context(TemporaryDirectory()))

    def start(self, partitions: int = 3, **options: Any) -> Brokers:
        topics = (TopicSpec(name=TOPIC, partitions=partitions, rf=3),)
        given = UpOptions(name=f"bench-{os.getpid()}", brokers=3, base_port=0, topics=topics, **options)
        self.brokers = Brokers(self.stack.enter_context(fresh_cluster(given)))
        self.admin = kafka_admin.AdminClient({"bootstrap.servers": self.brokers.bootstrap, "log_level": 0})
        return self.brokers

    def commands(self, *lines: str) -> Iterator[Step]:
        """Yield a step for each command line, in which DIR stands for a directory."""
        for line in lines:
            yield line, partial(growth.run_command, self.brokers.name, line.replace("DIR", str(self.directory)))


def acls(trial: Trial, count: int) -> Callable[[], Iterator[Step]]:
    users = "".join(f'user-{number} = "secret"\n' for number in range(max(1, count // ACLS_PER_USER)))
    entries = "".join(ACL.format(user=number // ACLS_PER_USER, topic=number) for number in range(count))
    (trial.directory / "all").write_text(f"[users]\n{users}{entries}")
    (trial.directory / "one").write_text(ACL.format(user=0, topic="new"))
    brokers, added = trial.start(sasl="admin:secret", settings=(*AUTHORIZER.items(),)), []
    kinds = kafka_admin.ResourceType.TOPIC, kafka_admin.ResourcePatternType.LITERAL
    allowed = "*", kafka_admin.AclOperation.READ, kafka_admin.AclPermissionType.ALLOW
    binding = kinds[0], "new", kinds[1], "User:user-0", *allowed
    admin, one, matching = trial.admin, kafka_admin.AclBinding(*binding), kafka_admin.AclBindingFilter(*binding)

    def revoke() -> None:
        with brokers.revoke("User:user-0", "Read", topic="topic-0"):
            pass

    def steps() -> Iterator[Step]:
        yield from trial.commands("config set --access DIR/all", "config get --access", "status")
        yield from trial.commands("config set --access DIR/one", "config unset --access DIR/one")
        yield from trial.commands("cut User:user-0 Read:topic:topic-0", "heal", "kill 2", "restart dead")
        yield "Cluster.allow", lambda: added.append(brokers.allow("User:user-0", "Read", topic="new"))
        yield "Cluster.remove_acls", lambda: brokers.remove_acls(added[-1])
        yield "Cluster.acls", brokers.acls
        yield "Cluster.set_user", partial(brokers.set_user, "user-0", "another")
        yield "Cluster.revoke", revoke
        yield "CreateAcls", lambda: admin.create_acls([one])[one].result()
        yield "DescribeAcls", lambda: admin.describe_acls(matching).result()
        yield "DeleteAcls", lambda: admin.delete_acls([matching])[matching].result()
        yield from trial.commands("config unset --access DIR/all")

    return steps


def readers(trial: Trial, count: int) -> Callable[[], Iterator[Step]]:
    brokers, stop, faults = trial.start(), threading.Event(), []
    trial.stack.enter_context(Writer(brokers.bootstrap, TOPIC, range(3), 10))
    reading = threading.Barrier(count + 1)

    def read(group: str) -> None:
        consumer = Consumer({"bootstrap.servers": brokers.bootstrap, "group.id": group, "log_level": 0})
        consumer.subscribe([TOPIC])
        consumer.poll()
        reading.wait()
        while not stop.is_set():
            consumer.consume(100, 0.2)
        consumer.close()

    for number in range(count):
        (thread := threading.Thread(target=read, args=(f"g{number}",))).start()
        trial.stack.callback(thread.join)
    trial.stack.callback(stop.set)
    reading.wait()

    def steps() -> Iterator[Step]:
        yield "", brokers.steady
        yield from trial.commands("kill 2", "timeline", "timeline --html DIR/page.html", "groups list", "restart dead")
        yield "", brokers.steady
        yield "Cluster.kill", lambda: faults.append(brokers.kill(3))
        yield "Cluster.writable", lambda: brokers.writable(faults[-1])
        yield "Cluster.restart", partial(brokers.restart, 3)
        yield from growth.dashboard_steps(brokers)

    return steps


def metrics(trial: Trial, partitions: int) -> Callable[[], Iterator[Step]]:
    brokers = trial.start(partitions, metrics=True)
    for group in range(GROUPS):
        committed = [TopicPartition(TOPIC, number, 0) for number in range(partitions)]
        offsets = ConsumerGroupTopicPartitions(f"g{group}", committed)
        trial.admin.alter_consumer_group_offsets([offsets])[offsets.group_id].result()

    def scrape_job(name: str) -> None:
        jobs = json.loads(state_dir.layout(brokers.name).prometheus_targets.read_text())
        scrape(next(job["targets"][0] for job in jobs if job["labels"]["job"] == name))

    def steps() -> Iterator[Step]:
        yield "a scrape of a broker", partial(scrape_job, "kafka")
        yield "a scrape of topics and lag", partial(scrape_job, "kafka-exporter")
        yield from trial.commands("kill 2", "restart dead")

    return steps


def repairs(trial: Trial, megabytes: int) -> Callable[[], Iterator[Step]]:
    brokers = trial.start(1)
    produce(brokers.bootstrap, TOPIC, 1000 * megabytes)

    def corrupt() -> None:
        with brokers.disk(f"leader:{TOPIC}/0", "corrupt", what="record") as fault:
            brokers.recovered(fault, within="120s")

    def steps() -> Iterator[Step]:
        for part in "record", "index", "segment":
            yield "", partial(brokers.steady, leaders=False)
            ((_, run),) = trial.commands(f"disk follower:{TOPIC}/0 corrupt --what {part}")
            yield f"disk corrupt --what {part}", run
        yield "", partial(brokers.steady, leaders=False)
        yield "Cluster.disk, until recovered", corrupt

    return steps


USUAL = {acls: 500, readers: 3, metrics: 100, repairs: 20}


def measure(feature: Callable[..., Callable[[], Iterator[Step]]], size: int, rounds: int) -> dict[str, Cost]:
    """Return the median cost of each step."""
    costs: dict[str, list[Cost]] = defaultdict(list)
    with ExitStack() as stack:
        trial = Trial(stack)
        steps = feature(trial, size)
        trial.brokers.configure("cluster", {"leader.imbalance.check.interval.seconds": "1"})
        zygote = psutil.Process(Cluster(trial.brokers.name).status()["supervisor"]["zygote_pid"])
        for _ in range(rounds):
            for name, action in steps():
                costs[name].append(growth.cost_of(action, zygote))
    costs.pop("", None)
    return {name: Cost(*map(statistics.median, zip(*each, strict=True))) for name, each in costs.items()}


def main(argv: list[str] | None = None) -> int:
    known = {feature.__name__: feature for feature in USUAL}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("features", nargs="*", choices=known, metavar="FEATURE", help="default: all")
    parser.add_argument("--usual", type=int, help="the usual size of these features")
    parser.add_argument("--rounds", type=int, default=3, help="how often each step is timed (default: 3)")
    options = parser.parse_args(argv)
    print(f"load average {load_average():.2f}, {os.cpu_count()} cores", growth.HEADING, sep="\n")
    for name in options.features or known:
        size = options.usual or USUAL[known[name]]
        usual, large = (measure(known[name], each, options.rounds) for each in (size, FACTOR * size))
        print(*(Row(name, step, usual[step], large[step]) for step in usual), sep="\n", flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
