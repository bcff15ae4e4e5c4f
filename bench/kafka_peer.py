"""Runs Apache Kafka on loopback, for comparison in benchmarks. It needs Java and Maven.

The brokers run in ZooKeeper mode, with Kafka's default heap and settings.
"""

import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient

from coordination.testing import apache
from coordination.testing.process import Process

VERSION = "3.9.2"
LIBRARIES = (
    ("org.apache.kafka", "kafka_2.13", VERSION),
    ("org.apache.kafka", "kafka-tools", VERSION),
    ("org.slf4j", "slf4j-nop", "1.7.36"),
)
JVM = ("-server", "-Xms1g", "-Xmx1g", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20")
READY_TIMEOUT_S = 60
LOOK_EVERY_S = 0.2


def class_path() -> str:
    """Return the Java class path of the broker and Kafka's tools. The first call downloads them."""
    return f"{apache.fetch(apache.cache_dir().with_name(f'kafka-with-tools-{VERSION}'), LIBRARIES)}/*"


@contextmanager
def kafka(brokers: int) -> Iterator[tuple[str, list[int]]]:
    """Run an Apache Kafka cluster during the block, and yield its bootstrap servers and the pids of its brokers."""
    ports = apache.free_ports(brokers)
    with tempfile.TemporaryDirectory(prefix="kafka-") as scratch, ExitStack() as stack:
        zoo = stack.enter_context(apache.standalone())
        started = []
        for number, port in enumerate(ports, 1):
            config = Path(scratch, f"{number}.properties")
            settings = {
                "broker.id": number,
                "listeners": f"PLAINTEXT://127.0.0.1:{port}",
                "log.dirs": Path(scratch, str(number)),
                "zookeeper.connect": zoo.connect,
            }
            config.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
            command = ["java", *JVM, "-cp", class_path(), "kafka.Kafka", str(config)]
            broker = Process(command, config.with_suffix(".out"))
            broker.start()
            stack.callback(broker.stop)
            started.append(broker)
        bootstrap = ",".join(f"127.0.0.1:{port}" for port in ports)
        admin = AdminClient({"bootstrap.servers": bootstrap, "log_level": 0})
        for _ in range(int(READY_TIMEOUT_S / LOOK_EVERY_S)):
            if any(broker.ended_within(0) for broker in started):
                break
            if _live(admin) == brokers:
                yield bootstrap, [broker.pid for broker in started]
                return
            started[0].ended_within(LOOK_EVERY_S)
        raise started[0].died("Apache Kafka was not ready in time")


def _live(admin: AdminClient) -> int:
    """Return the number of brokers in the cluster's metadata, or 0 if it does not respond."""
    try:
        return len(admin.list_topics(timeout=LOOK_EVERY_S).brokers)
    except KafkaException:
        return 0
