"""The current version beside the last two releases: rolling upgrades, and commands against their running clusters."""

import json
import os
import subprocess
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import NewTopic
from kazoo.client import KazooClient

from coordination.testing import apache, server
from coordination.testing.process import Process
from tests.kafka_clients.transient_errors import ask_admin
from tests.upgrade.released_code import PATIENCE_S, committed_records, python
from tests.upgrade.released_code import released as released

from .stored_data import ROOT


class Brokers:
    """Three broker processes, each of which runs either a release or the current version."""

    def __init__(self, connect: str, directory: Path, source: Path) -> None:
        self._connect = connect
        self._directory = directory
        self._ports = dict(zip((1, 2, 3), apache.free_ports(3), strict=True))
        self.bootstrap = ",".join(f"127.0.0.1:{port}" for port in self._ports.values())
        self._running: dict[int, Process] = {}
        for broker in self._ports:
            self.replace(broker, source)
        self._await_all()

    def _await_all(self) -> None:
        """Wait until all three brokers have registered."""
        all_there = threading.Event()
        client = KazooClient(self._connect)
        client.start(PATIENCE_S)
        client.ensure_path("/workers")
        client.ChildrenWatch("/workers", lambda names: all_there.set() if len(names) == len(self._ports) else None)
        assert all_there.wait(PATIENCE_S)
        client.stop()
        client.close()

    def take_down(self, broker: int) -> None:
        if broker in self._running:
            self._running.pop(broker).stop()

    def replace(self, broker: int, source: Path) -> None:
        self.take_down(broker)
        about = ("--id", str(broker), "--port", str(self._ports[broker]), "--data", str(self._directory / str(broker)))
        words = python(source, "-m", "brokerdemo", "broker", "--connect", self._connect, *about)
        if source == ROOT:  # the released brokers must be able to read a registration with a second listener
            words += ["--advertise", "DOCKER://host.docker.internal"]
        self._running[broker] = Process(words, self._directory / f"{broker}.out")
        self._running[broker].start()

    def stop(self) -> None:
        for process in self._running.values():
            process.stop()


@pytest.fixture
def brokers(released: Path, tmp_path: Path) -> Iterator[Brokers]:
    with server.serve() as coordination, ExitStack() as stack:
        running = Brokers(coordination.connect, tmp_path, released)
        stack.callback(running.stop)
        yield running


def create(brokers: Brokers, topic: NewTopic) -> None:
    """Create a topic as soon as there is a controller that has seen the registrations of all brokers."""
    unknown_broker = [KafkaError.INVALID_REPLICATION_FACTOR, KafkaError.INVALID_REPLICA_ASSIGNMENT]
    ask_admin(brokers.bootstrap, lambda admin: admin.create_topics([topic]), also=unknown_broker)


def test_rolling_upgrade_of_brokers(brokers: Brokers, released: Path) -> None:
    """Each write needs all three replicas, so it succeeds only once the replaced broker is back in the ISR."""
    create(brokers, NewTopic("orders", 3, 3, config={"min.insync.replicas": "3"}))
    about = {"bootstrap.servers": brokers.bootstrap, "delivery.timeout.ms": PATIENCE_S * 1000}
    producer = Producer({**about, "enable.idempotence": True})
    transactions = Producer({**about, "transactional.id": "t"})
    transactions.init_transactions(PATIENCE_S)
    written: list[str] = []
    for step, (broker, source) in enumerate([(1, ROOT), (2, ROOT), (3, ROOT), (1, released)]):
        brokers.replace(broker, source)
        for number in range(50):
            producer.produce("orders", f"{step} {number}", partition=number % 3)
        assert producer.flush(PATIENCE_S) == 0
        for end in (transactions.abort_transaction, transactions.commit_transaction):
            transactions.begin_transaction()
            transactions.produce("orders", f"{step} {end.__name__}", partition=step % 3)
            transactions.flush(PATIENCE_S)
            end(PATIENCE_S)
        written += [f"{step} {number}" for number in range(50)] + [f"{step} commit_transaction"]
    assert sorted(committed_records(brokers.bootstrap, len(written))) == sorted(written)


@pytest.mark.long
@pytest.mark.parametrize("upgraded", ["leader", "follower"])
def test_a_compacted_topic_moves_during_a_rolling_upgrade(brokers: Brokers, released: Path, upgraded: str) -> None:
    """Broker 2 gets a replica back of which it has kept an old log, with a key that has been deleted since."""
    leader, follower = (ROOT, released) if upgraded == "leader" else (released, ROOT)
    config = {"cleanup.policy": "compact", "segment.bytes": "200", "delete.retention.ms": "0"}
    config |= {"min.cleanable.dirty.ratio": "0.01", "reassign.delay.ms": "600000"}
    create(brokers, NewTopic("prices", 1, replica_assignment=[[1, 2]], config=config))
    producer = Producer({"bootstrap.servers": brokers.bootstrap, "delivery.timeout.ms": PATIENCE_S * 1000})

    def write(key: str, value: str | None) -> None:
        producer.produce("prices", value, key)
        assert producer.flush(PATIENCE_S) == 0

    def move(*replicas: int) -> None:
        plan = {"version": 1, "partitions": [{"topic": "prices", "partition": 0, "replicas": replicas}]}
        words = ("reassign", "apply", "-", "--bootstrap", brokers.bootstrap, "--within", f"{PATIENCE_S}s")
        subprocess.run(python(ROOT, "-m", "brokerdemo", *words), input=json.dumps(plan), text=True, check=True)

    brokers.replace(1, leader)
    write("silver", "old")
    write("gold", "old")
    brokers.take_down(2)
    move(1, 3)
    write("silver", None)
    for price in range(10):
        write("gold", str(price))
    brokers.take_down(3)  # so that broker 2 keeps its log, which might be needed
    brokers.replace(2, follower)
    move(1, 2)
    move(2)
    for broker in (1, 2, 3):
        brokers.replace(broker, ROOT)
    write("end", "")
    assert latest_values(brokers.bootstrap, "prices") == {b"gold": b"9"}


def latest_values(bootstrap: str, topic: str) -> dict[bytes, bytes]:
    """Return the value of each key that a compacted topic has before the key `end`."""
    values = {}
    with closing(Consumer({"bootstrap.servers": bootstrap, "group.id": "g", "enable.auto.commit": False})) as consumer:
        consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
        while (message := consumer.poll(PATIENCE_S)).key() != b"end":
            values[message.key()] = message.value()
    return {key: value for key, value in values.items() if value is not None}


@pytest.mark.long
def test_rolling_upgrade_of_an_ensemble(released: Path) -> None:
    def old(config: Path) -> list[str]:
        return python(released, "-m", "coordination", "serve", "--config", str(config))

    with apache.ensemble(3, tick_time_ms=500, program=old) as ensemble:
        client = KazooClient(ensemble.connect, timeout=20)
        client.start(PATIENCE_S)
        client.create("/mine", b"", ephemeral=True)
        for step, (member, program) in enumerate(
            [(0, server.member_command), (1, server.member_command), (2, server.member_command), (0, old)]
        ):
            ensemble.members[member].replace(program)
            client.retry(client.create, f"/{step}", b"%d" % step)
        for member in ensemble.members:
            reader = KazooClient(member.connect)
            reader.start(PATIENCE_S)
            reader.sync("/")
            assert {"mine", "0", "1", "2", "3"} <= set(reader.get_children("/")), member.port
            reader.stop()
            reader.close()
        client.stop()
        client.close()


REPAIRS = "kill 2; reset --yes; status --check"
ALL_COMMANDS = """
    status; status --json; doctor; topics create orders -p 2 --rf 2; topics list; topics describe orders;
    topics alter orders --partitions 3; produce orders; consume orders --exit -g shop; groups list;
    groups describe shop; config set topic:orders retention=1h; config get topic:orders;
    config unset topic:orders retention.ms; kill 2; timeline; timeline --verbose; timeline --json;
    restart dead; pause 3; resume 3; cut 1 2; slow 3 5ms; on Produce:after:drop; heal; restart 1;
    restart all --rolling; restart 2 --json; add; reassign plan; elect; remove 4 --drain; events; logs 1; kill 3;
    reset --heal-only; scenario run ./drill.py --on default; topics delete orders; kill 1; reset --yes; status --check
"""
SCENARIO = """
from brokerdemo.scenario import scenario

@scenario(brokers=3, topics={}, repeat=1, settings={"reassign.delay": "2s"})
async def drill(cluster):
    await cluster.restart(1)
    await cluster.recovered(await cluster.kill(2))
"""


@pytest.mark.timeout(400)
@pytest.mark.parametrize(
    "commands", [pytest.param(REPAIRS, id="repairs"), pytest.param(ALL_COMMANDS, id="all", marks=pytest.mark.long)]
)
def test_commands_work_on_a_running_cluster_of_a_release(commands: str, released: Path, tmp_path: Path) -> None:
    def run(source: Path, command: str) -> str:
        done = subprocess.run(
            python(source, "-m", "brokerdemo", *command.split()), input="a record\n", text=True, capture_output=True,
            cwd=tmp_path, env=os.environ | {"BROKERDEMO_HOME": str(tmp_path / "home")}, timeout=2 * PATIENCE_S,
        )  # fmt: skip
        return f"{command.strip()}: {done.stdout}{done.stderr}" if done.returncode else ""

    (tmp_path / "drill.py").write_text(SCENARIO)
    try:
        assert not run(released, "up -d -n 3 --base-port auto --session-timeout 6s --load 0 --wait 90s")
        failures = "".join(run(ROOT, command) for command in [*commands.split(";"), "down --yes"])
        assert not failures, failures
    finally:
        run(ROOT, "down --all --force")
