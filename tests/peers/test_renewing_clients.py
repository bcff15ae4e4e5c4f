"""Stock Java, librdkafka and franz-go clients renew their tokens, and survive a kill, with the generated settings."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from brokerdemo.scenario import Brokers
from brokerdemo.testing.harness.programs.program import client_access
from coordination.testing import apache

HERE = Path(__file__).parent
WITHIN = "90s"
LIBRDKAFKA = """
import itertools, os, sys, time
from confluent_kafka import Producer

with open(os.environ["KAFKA_CLIENT_PROPERTIES"]) as file:
    settings = dict(line.rstrip("\\n").split("=", 1) for line in file)
producer = Producer({**settings, "client.id": "renewing"})
for number in itertools.count():
    producer.produce(sys.argv[1], str(number), on_delivery=lambda error, _: print(error or number, flush=True))
    producer.flush()
    time.sleep(0.05)
"""
CLUSTER = {
    "n": 3,
    "session_timeout": "8s",
    "tls": True,
    "sasl": 'shop:a=b "c\\+%',
    # librdkafka gets a new token after 80% of the lifetime, but up to a second late, and re-authenticates after 90%.
    # With the old token it would do that again within a second, which brokers refuse.
    "settings": {"oauth.token.lifetime": "15s", "ssl.client.auth": "required"},
}
pytestmark = pytest.mark.peers


def command_of(client: str, environment: dict[str, str], directory: Path) -> list[str | Path]:
    if client == "librdkafka":
        return [sys.executable, "-c", LIBRDKAFKA]
    if not shutil.which(client):
        pytest.skip(f"there is no {client}")
    if client == "go":
        build = shutil.copytree(HERE / "renewing_go", directory / "go")
        subprocess.run(["go", "build", "-mod=mod", "-buildvcs=false"], cwd=build, check=True)
        return [build / "renewing"]
    libraries = [
        ("org.apache.kafka", "kafka-clients", "4.4.0"),
        ("com.fasterxml.jackson.core", "jackson-databind", "2.21.7"),  # Kafka's OAuth code needs these two
        ("org.bitbucket.b_c", "jose4j", "0.9.6"),
        ("org.slf4j", "slf4j-nop", "1.7.36"),
    ]
    jars = apache.fetch(apache.cache_dir().with_name("kafka-clients-with-oauth-4.4.0"), libraries)
    source, settings = HERE / "RenewingClient.java", environment["KAFKA_JAVA_CLIENT_PROPERTIES"]
    return ["java", *apache.QUICK_JVM, "-cp", f"{jars}/*", source, settings]


@pytest.mark.parametrize(
    "client",
    [
        pytest.param(client, marks=pytest.mark.brokers(**CLUSTER, oauth=oauth), id=f"{client}-{oauth}")
        for oauth, clients in (("endpoint", ["java", "librdkafka", "go"]), ("unsigned", ["java", "librdkafka"]))
        for client in clients
    ],
)
def test_a_client_renews_its_token_and_survives_a_kill(brokers: Brokers, client: str, tmp_path: Path) -> None:
    topic = brokers.topic("orders", partitions=1)
    environment = client_access(brokers.aio)[1]
    start = brokers.now()
    output = tmp_path / "acknowledged"

    def has_renewed_at(broker: int | None, times: int) -> bool:
        assert process.poll() is None, "the client has exited"
        return any(login["broker"] == broker and login["renewals"] >= times for login in brokers.logins())

    command = [*command_of(client, environment, tmp_path), topic]
    with output.open("w") as file, subprocess.Popen(command, env=os.environ | environment, stdout=file) as process:
        try:
            leader = brokers.leader(topic, 0)
            brokers.until(lambda: has_renewed_at(leader, 2), within=WITHIN)
            brokers.recovered(brokers.kill(leader))
            successor = brokers.leader(topic, 0)
            brokers.until(lambda: has_renewed_at(successor, 1), within=WITHIN)
            before = len(output.read_text().split())
            brokers.until(lambda: len(output.read_text().split()) > before + 5, within=WITHIN)
        finally:
            process.kill()
    numbers = output.read_text().splitlines()
    assert numbers == [str(number) for number in range(len(numbers))]
    events = brokers.events(since=start)
    tokens = {
        event["fingerprint"] for event in events if event["event"] == "logged_in" and event["credential"] == "token"
    }
    assert len(tokens) >= 3
    assert [event for event in events if event["event"] == "login_rejected"] == []
