"""Runs Apache Kafka on loopback, for benchmarks and for `make peers`. It needs Java and Maven.

Kafka 3.9 runs with Apache ZooKeeper, and Kafka 4.4 in KRaft mode. Both have Kafka's default settings, and the JVM's
usual compilers. The variable KAFKA_VERSION selects another version for KRaft mode, such as 4.3.0.
"""

import os
import shlex
import signal
import socket
import socketserver
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient

from brokerdemo.cluster.external.commands import COMMANDS
from coordination.testing import apache
from coordination.testing.process import Process

VERSION = "3.9.2"
KRAFT_VERSION = os.environ.get("KAFKA_VERSION", "4.4.0")
JVM = ("-server", "-Xms1g", "-Xmx1g", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20")
"""The options with which Kafka's own scripts start a broker."""
SMALL_JVM = ("-XX:+UseSerialGC", "-Xmx512m")
"""The options for comparisons of behaviour, which do not depend on speed."""
READY_TIMEOUT_S = 180
LOOK_EVERY_S = 0.2
SEPARATE_CONTROLLER = 101
CLUSTER_ID = "YnJva2VyZGVtby1wZWVycw"
_PLAIN = "org.apache.kafka.common.security.plain.PlainLoginModule required"
SASL_CLIENT = f"""security.protocol=SASL_PLAINTEXT
sasl.mechanism=PLAIN
sasl.jaas.config={_PLAIN} username="tester" password="for-tests";
"""
"""The client.properties for `Kafka.sasl_bootstrap`."""
_SEND_COMMAND = """import socket, sys
with socket.socket(socket.AF_UNIX) as control:
    control.connect(sys.argv[1])
    control.sendall(" ".join(sys.argv[2:]).encode() + b"\\n")
    sys.exit(control.recv(2) != b"ok")
"""


def class_path(version: str = KRAFT_VERSION) -> str:
    """Return the Java class path of the broker and Kafka's tools. The first call downloads them."""
    libraries = (
        ("org.apache.kafka", "kafka_2.13", version),
        ("org.apache.kafka", "kafka-tools", version),
        ("org.slf4j", "slf4j-nop", "1.7.36"),
    )
    return f"{apache.fetch(apache.cache_dir().with_name(f'kafka-with-tools-{version}'), libraries)}/*"


@dataclass
class Kafka:
    """A running Apache Kafka cluster. `nodes` are its brokers and its separate controller, by id."""

    directory: Path
    bootstrap: str
    sasl_bootstrap: str = ""
    zookeeper: Process | None = None
    nodes: dict[int, Process] = field(default_factory=dict)

    def add_node(self, node: int, java: Sequence[str], settings: Mapping[str, object]) -> Path:
        """Configure a node without starting it, and return its configuration file."""
        config = self.directory / f"{node}.properties"
        settings = {"log.dirs": self.directory / str(node), **settings}
        config.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
        self.nodes[node] = Process([*java, "kafka.Kafka", str(config)], config.with_suffix(".out"))
        return config

    def start(self, stack: ExitStack) -> None:
        """Start the nodes, which `stack` kills, and wait until all brokers are in the metadata and listen."""
        for process in self.nodes.values():
            process.start()
            stack.callback(process.kill)
        admin = AdminClient({"bootstrap.servers": self.bootstrap, "log_level": 0})
        deadline = time.monotonic() + READY_TIMEOUT_S
        addresses = self.bootstrap.split(",")
        while _live(admin) < len(addresses) or not all(map(_accepts, addresses)):
            for process in self.nodes.values():
                if process.ended_within(LOOK_EVERY_S / len(self.nodes)) or time.monotonic() > deadline:
                    raise process.died("Apache Kafka was not ready in time")

    @contextmanager
    def shell_commands(self) -> Iterator[dict[str, str]]:
        """Yield the commands for `--kill`, `--stop`, `--restart`, `--pause` and `--resume`.

        They ask this process to act, so that a restarted broker remains its child and ends with the cluster. They
        also accept the actions `term`, which does not wait for the exit, and `start`, which leaves a process alone.
        """
        nodes = self.nodes

        class Handler(socketserver.StreamRequestHandler):
            def handle(self) -> None:
                action, node = self.rfile.readline().decode().split()
                process = nodes[int(node)]
                if action == "term":
                    process.signal(signal.SIGTERM)
                elif action != "start" or not process.is_running:
                    for method in ("stop", "start") if action == "restart" else (action,):
                        getattr(process, method)()
                self.wfile.write(b"ok")

        script, address = self.directory / "control.py", str(self.directory / "control")
        script.write_text(_SEND_COMMAND)
        command = shlex.join([sys.executable, "-S", str(script), address])
        with socketserver.ThreadingUnixStreamServer(address, Handler) as server:
            threading.Thread(target=server.serve_forever).start()
            try:
                yield {action: f"{command} {action} {{broker}}" for action in COMMANDS}
            finally:
                server.shutdown()


@contextmanager
def with_zookeeper(brokers: int = 3) -> Iterator[Kafka]:
    """Run Kafka 3.9 and one ZooKeeper server during the block."""
    java = ["java", *SMALL_JVM, "-cp", class_path(VERSION)]
    with tempfile.TemporaryDirectory(prefix="kafka-") as scratch, ExitStack() as stack:
        zoo = stack.enter_context(apache.standalone())
        addresses = [f"127.0.0.1:{port}" for port in apache.free_ports(brokers)]
        cluster = Kafka(Path(scratch), ",".join(addresses), zookeeper=zoo.members[0])
        for node, address in enumerate(addresses, 1):
            settings = {"broker.id": node, "listeners": f"PLAINTEXT://{address}", "zookeeper.connect": zoo.connect}
            cluster.add_node(node, java, settings)
        cluster.start(stack)
        yield cluster


@contextmanager
def with_kraft(
    *,
    separate_controller: bool = False,
    has_acls: bool = False,
    count: int = 3,
    jvm: Sequence[str] = SMALL_JVM,
    settings: Mapping[str, str] | None = None,
    racks: Sequence[str] = (),
) -> Iterator[Kafka]:
    """Run `count` brokers of Kafka 4 during the block. By default, each of them is also a controller.

    With `has_acls`, the SASL user may do only what an ACL allows.
    """
    java = ["java", *jvm, "-cp", class_path(KRAFT_VERSION)]
    brokers = tuple(range(1, count + 1))
    voters = (SEPARATE_CONTROLLER,) if separate_controller else brokers
    unused = (f"127.0.0.1:{port}" for port in apache.free_ports(3 * count))
    plain, sasl, quorum = ({node: next(unused) for node in nodes} for nodes in (brokers, brokers, voters))
    listeners = {"PLAINTEXT": plain, "SASL_PLAINTEXT": sasl, "CONTROLLER": quorum}
    roles = {"broker": brokers, "controller": voters}
    with tempfile.TemporaryDirectory(prefix="kafka-") as scratch, ExitStack() as stack:
        cluster = Kafka(Path(scratch), ",".join(plain.values()), ",".join(sasl.values()))
        for node in {*brokers, *voters}:
            own = {
                **(settings or {}),
                "node.id": node,
                "process.roles": ",".join(role for role, nodes in roles.items() if node in nodes),
                "listeners": ",".join(f"{name}://{at[node]}" for name, at in listeners.items() if node in at),
                "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,"
                "SASL_PLAINTEXT:SASL_PLAINTEXT",
                "controller.listener.names": "CONTROLLER",
                "controller.quorum.voters": ",".join(f"{voter}@{address}" for voter, address in quorum.items()),
                "sasl.enabled.mechanisms": "PLAIN",
                "listener.name.sasl_plaintext.plain.sasl.jaas.config": f'{_PLAIN} user_tester="for-tests";',
            }
            if racks and node in brokers:
                own["broker.rack"] = racks[(node - 1) % len(racks)]
            if has_acls:
                own["authorizer.class.name"] = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
                own["super.users"] = "User:ANONYMOUS"
            config = cluster.add_node(node, java, own)
            format_storage = [*java, "kafka.tools.StorageTool", "format", "-t", CLUSTER_ID, "-c", str(config)]
            subprocess.run(format_storage, check=True, stdout=subprocess.DEVNULL)
        cluster.start(stack)
        yield cluster


@contextmanager
def kafka(brokers: int) -> Iterator[tuple[str, list[int]]]:
    """Run Kafka 4 with its default heap, and yield its bootstrap servers and the pids of its brokers."""
    with with_kraft(count=brokers, jvm=JVM) as cluster:
        yield cluster.bootstrap, [broker.pid for broker in cluster.nodes.values()]


def _accepts(address: str) -> bool:
    """Return True if a broker has opened its port, which it does only after it appears in the metadata."""
    host, _, port = address.rpartition(":")
    with socket.socket() as probe:
        return probe.connect_ex((host, int(port))) == 0


def _live(admin: AdminClient) -> int:
    """Return the number of brokers in the cluster's metadata, or 0 if it does not respond."""
    try:
        return len(admin.list_topics(timeout=LOOK_EVERY_S).brokers)
    except KafkaException:
        return 0
