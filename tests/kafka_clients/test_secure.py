"""Stock clients and admin commands with TLS and SASL, including a failover."""

import asyncio
import json
import re
import shutil
import ssl
import subprocess
from pathlib import Path
from typing import Any

import pytest
from aiokafka import AIOKafkaConsumer
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from kafka import KafkaProducer

from brokerdemo.pytest_plugin.lifecycle import Lifecycle
from brokerdemo.scenario import Brokers

PATIENCE_S = 30
PASSWORD = 'a=b "c\\'

pytestmark = pytest.mark.brokers(n=3, session_timeout="8s", tls=True, sasl=f"alice:{PASSWORD},bob:secret")


def by_other_clients(settings: dict[str, str]) -> dict[str, Any]:
    """Translate librdkafka's connection settings into the arguments of kafka-python and aiokafka."""
    return {
        "bootstrap_servers": settings["bootstrap.servers"].split(","),
        "security_protocol": settings["security.protocol"],
        "sasl_plain_username": settings["sasl.username"],
        "sasl_plain_password": settings["sasl.password"],
    }


@pytest.mark.long
def test_clients_of_the_secure_port_survive_a_failover(brokers: Brokers) -> None:
    settings: dict[str, Any] = {**brokers.secure_settings, "log_level": 0}
    assert (settings["security.protocol"], settings["sasl.password"]) == ("SASL_SSL", PASSWORD)
    topic = brokers.topic("orders", partitions=1)

    confluent = Producer(settings)
    told = {f"{broker.host}:{broker.port}" for broker in confluent.list_topics(timeout=PATIENCE_S).brokers.values()}
    assert told == set(settings["bootstrap.servers"].split(","))
    confluent.produce(topic, b"x" * 300_000)
    assert confluent.flush(PATIENCE_S) == 0
    authority = settings["ssl.ca.location"]
    python = KafkaProducer(**by_other_clients(settings), ssl_cafile=authority, sasl_mechanism="SCRAM-SHA-512")
    python.send(topic, b"kafka-python").get(PATIENCE_S)
    python.close()

    brokers.recovered(brokers.kill(f"leader:{topic}/0"))
    confluent.produce(topic, b"librdkafka")
    assert confluent.flush(PATIENCE_S) == 0

    async def consume() -> list[bytes]:
        context = ssl.create_default_context(cafile=authority)
        own = by_other_clients(settings)
        consumer = AIOKafkaConsumer(
            topic, **own, ssl_context=context, sasl_mechanism="PLAIN", auto_offset_reset="earliest"
        )
        await consumer.start()
        try:
            return [(await asyncio.wait_for(consumer.getone(), PATIENCE_S)).value for _ in range(3)]
        finally:
            await consumer.stop()

    assert asyncio.run(consume()) == [b"x" * 300_000, b"kafka-python", b"librdkafka"]


@pytest.mark.long
def test_commands_for_administrators_log_in(brokers: Brokers, tmp_path: Path, run_command: Any) -> None:
    file = tmp_path / "client.properties"
    file.write_text("".join(f"{key}={value}\n" for key, value in brokers.secure_settings.items()))

    def run(line: str) -> str:
        done = run_command(*line.split(), "-F", file)
        assert done.returncode == 0, done.stderr
        return done.stdout

    assert "demo" in run("groups reset-offsets billing --to end --topic demo")
    run("topics create bills -p 2 -r 2 -c segment.ms=5000")
    run("config set topic:bills retention.ms=7000")
    bills = json.loads(run("topics describe bills --json"))
    assert (len(bills["partitions"]), bills["config"]) == (2, {"segment.ms": "5000", "retention.ms": "7000"})
    assert run("config get topic:bills retention.ms") == "7000\n"
    assert brokers.secure_settings["bootstrap.servers"].split(",")[0] in run("config get broker:1 advertised.listeners")
    assert "bills" in run("topics list")
    run("topics delete bills -y")
    assert "bills" not in run("topics list")


@pytest.mark.parametrize(
    "wrong",
    [{"sasl.password": "guess"}, {"sasl.username": "nobody"}, {"sasl.mechanism": "PLAIN", "sasl.password": "?"}],
)
def test_a_wrong_password_is_rejected(brokers: Brokers, wrong: dict[str, str], tmp_path) -> None:
    errors: list[Any] = []
    settings: dict[str, Any] = {**brokers.secure_settings, **wrong, "group.id": "g", "log_level": 0}
    consumer = Consumer({**settings, "error_cb": errors.append})
    with pytest.raises(KafkaException):
        consumer.get_watermark_offsets(TopicPartition("demo", 0), timeout=1)
    brokers.until(lambda: consumer.poll(0) is None and "wrong user or password" in str(errors), within="60s")
    consumer.close()
    assert brokers.event("login_rejected", client_id="rdkafka")["reason"].endswith("wrong user or password")
    report = Lifecycle(brokers).explain("wrong password", tmp_path, "it has failed")
    assert "rejected the login of client rdkafka: " in report
    assert "no client had been rejected" not in report


@pytest.mark.parametrize(("mechanism", "nth"), [("PLAIN", 1), ("SCRAM-SHA-256", 2)])
def test_an_injected_authentication_failure_passes(brokers: Brokers, mechanism: str, nth: int) -> None:
    errors: list[Any] = []
    settings: dict[str, Any] = {**brokers.secure_settings, "sasl.mechanism": mechanism, "log_level": 0}
    with brokers.watch() as watched, brokers.on("SaslAuthenticate", nth=nth).error("SASL_AUTHENTICATION_FAILED"):
        producer = Producer({**settings, "error_cb": errors.append})
        producer.produce("demo", b"x")
        assert producer.flush(PATIENCE_S) == 0
    assert "_AUTHENTICATION" in [error.name() for error in errors]
    assert not watched.warnings
    assert brokers.event("login_rejected")["reason"].startswith("the injected fault SaslAuthenticate")


@pytest.mark.skipif(not shutil.which("kcat"), reason="there is no kcat: apt install kcat")
@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-256"])
def test_kcat_authenticates(brokers: Brokers, mechanism: str) -> None:
    """kcat usually has a librdkafka before 2.6.1, which needs SaslHandshake 0 to be listed and repeats its nonce."""
    settings = {**brokers.secure_settings, "sasl.mechanism": mechanism}
    options = [word for name, value in settings.items() for word in ("-X", f"{name}={value}")]
    with pytest.raises(AssertionError, match="no client wrote or read"), brokers.watch() as watched:
        listed = subprocess.run(["kcat", *options, "-L", "-m", str(PATIENCE_S)], capture_output=True, text=True)
    assert (listed.returncode, "3 brokers" in listed.stdout) == (0, True), listed.stderr
    version = re.search(r"librdkafka (\d+)\.(\d+)\.(\d+)", subprocess.check_output(["kcat", "-V"], text=True))
    repeats_nonce = mechanism != "PLAIN" and tuple(map(int, version.groups())) <= (2, 6, 0)
    assert ["repeats its nonce" in str(warning) for warning in watched.warnings] == [True] * repeats_nonce
