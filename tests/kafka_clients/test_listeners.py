"""A stock client on a second listener, behind forwarded ports as in Testcontainers."""

import json
import socket
import socketserver
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Any

import pytest
from confluent_kafka import Producer

from brokerdemo.kafka.client.client_config import parse_bootstrap
from brokerdemo.scenario import Brokers
from tests.kafka_clients.transient_errors import ask

PATIENCE_S = 30


@contextmanager
def published(port: int) -> Iterator[int]:
    """Forward a free port to `port`, as `docker run -p` does, and yield it."""

    def copy(source: socket.socket, target: socket.socket) -> None:
        with suppress(OSError):
            while data := source.recv(65536):
                target.sendall(data)
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)

    def forward(client: socket.socket, *_: Any) -> None:
        with suppress(OSError), socket.create_connection(("127.0.0.1", port)) as broker:
            threading.Thread(target=copy, args=(broker, client), daemon=True).start()
            copy(client, broker)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), forward) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()


@pytest.mark.brokers(n=3, session_timeout="8s", advertise="HOST://127.0.0.1")
def test_a_client_stays_on_its_published_ports_through_faults(brokers: Brokers, run_command: Any) -> None:
    topic, own_ports = brokers.topic("orders", partitions=1), brokers.listeners["HOST"]
    with ExitStack() as stack:
        mapped = [f"127.0.0.1:{stack.enter_context(published(port))}" for _, port in parse_bootstrap(own_ports)]
        for broker, address in enumerate(mapped, 1):
            brokers.configure(f"broker:{broker}", {"advertised.listeners": f"HOST://{address}"})
        assert brokers.listeners == {"HOST": ",".join(mapped)}
        producer = Producer({"bootstrap.servers": mapped[0], "client.id": "outside", "log_level": 0})
        errors: list[Any] = []

        def write() -> None:
            producer.produce(topic, b"x", on_delivery=lambda error, _: errors.append(error))
            assert producer.flush(PATIENCE_S) == 0

        with brokers.on("Produce", client="outside").error("MESSAGE_TOO_LARGE"):
            write()
        leader = brokers.leader(topic, 0)
        brokers.recovered(brokers.kill(leader))
        write()
        brokers.restart(leader)
        assert [error and error.name() for error in errors] == ["MSG_SIZE_TOO_LARGE", None]
        told = ask(lambda: producer.list_topics(timeout=PATIENCE_S)).brokers.values()
        assert {f"{broker.host}:{broker.port}" for broker in told} <= set(mapped)

    wrong = run_command(
        "config", "set", "broker:1", "advertised.listeners=TYPO://a:1", "--cluster", brokers.aio.place.name
    )
    assert (wrong.returncode, "no listener TYPO, only PLAINTEXT, HOST" in wrong.stderr) == (2, True)
    for broker in brokers.brokers:
        done = run_command(
            "config", "unset", f"broker:{broker}", "advertised.listeners", "--cluster", brokers.aio.place.name
        )
        assert done.returncode == 0, done.stderr
    status = json.loads(run_command("status", "--json", "--cluster", brokers.aio.place.name).stdout)
    assert status["listeners"] == {"HOST": own_ports}  # the restarted broker has kept its port
