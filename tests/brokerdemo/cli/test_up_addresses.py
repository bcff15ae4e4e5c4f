"""`up` prints only addresses that work, or says why they may not."""

import json
import socket
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from coordination.ports import unused_ports
from tests.brokerdemo.cli.conftest import Cli, stop_all_clusters
from tests.brokerdemo.cluster.ports import are_free

pytestmark = pytest.mark.processes

UP = "up -d -n 1 --load 0 --topic none --json"


@pytest.fixture(autouse=True)
def stop_clusters(home: Path) -> Iterator[None]:
    yield
    stop_all_clusters()


def up(cli: Cli, options: str) -> dict:
    ran = cli(f"{UP} {options}")
    assert ran.code == 0, ran.err
    return json.loads(ran.out.splitlines()[-1])


def test_an_advertised_port_on_which_nothing_listens_is_explained(cli: Cli) -> None:
    # The coordination server takes the port before. Below the ephemeral ports, no connection takes one meanwhile.
    listening = next(port for port in unused_ports("127.0.0.1") if are_free(range(port - 1, port + 2)))
    advertised = listening + 1
    (warning,) = up(cli, f"--base-port {listening} --advertise PLAINTEXT://localhost:{advertised}")["warnings"]
    assert f"listens on port {listening}" in warning
    assert warning.endswith(f"--base-port {advertised}")


def test_a_stored_address_is_printed_and_explained(cli: Cli, tmp_path: Path) -> None:
    options = f"--base-port auto --data {tmp_path}/data --advertise HOST://localhost"
    assert up(cli, options)["warnings"] == []
    assert cli("config set broker:1 advertised.listeners=HOST://127.0.0.1:32768").code == 0
    assert cli("down").code == 0
    again = up(cli, options)
    assert again["listeners"] == {"HOST": "127.0.0.1:32768"}
    assert [text.endswith("config unset broker:1 advertised.listeners") for text in again["warnings"]] == [True]


@pytest.mark.parametrize(("host", "is_refused"), [("127.0.0.1", False), ("0.0.0.0", True)])
def test_unclean_elections_that_would_have_no_effect_are_refused(cli: Cli, host: str, is_refused: bool) -> None:
    up(cli, f"--base-port auto --host {host} --advertise 127.0.0.1,OTHER://kafka.test")
    ran = cli("config set cluster unclean.leader.election.enable=true")
    assert (ran.code == 2, "loopback" in ran.err) == (is_refused, is_refused)


def listens(host: str, port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((host, port)) == 0


@pytest.mark.skipif(sys.platform == "darwin", reason="macOS has only one loopback address")
@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ("", {"plaintext"}),
        ("--coordination 3", {"plaintext"}),
        ("--coordination 3 --coordination-host 127.0.0.2", {"plaintext", "coordination"}),
        ("--sasl ann:secret --advertise OTHER://localhost", {"secure"}),
        ("--sasl ann:secret --advertise OTHER://127.0.0.2 --open-plaintext", {"secure", "plaintext", "added"}),
    ],
)
def test_only_what_was_asked_for_listens_on_the_host(cli: Cli, options: str, expected: set[str]) -> None:
    cluster = up(cli, f"--base-port auto --host 127.0.0.2 {options}")
    broker = cluster["brokers"][0]
    addresses = {"plaintext": f"{broker['host']}:{broker['port']}", "coordination": cluster["connect"]}
    if cluster["client_settings"]:
        addresses["secure"] = Path(cluster["client_settings"]).read_text().split()[0].partition("=")[2]
        addresses["added"] = cluster["listeners"]["OTHER"]
    ports = {name: int(address.rpartition(":")[2]) for name, address in addresses.items()}
    assert {name for name, port in ports.items() if listens("127.0.0.2", port)} == expected
    assert all(listens("127.0.0.1", ports[name]) for name in ports.keys() - expected)
    assert any("--open-plaintext" in warning for warning in cluster["warnings"]) is (expected == {"secure"})
    assert cli("topics create orders -r 1").code == 0


def test_a_plaintext_listener_beside_a_login_must_be_asked_for(cli: Cli) -> None:
    ran = cli("up --print-config --host 127.0.0.2 --sasl ann:secret --advertise OTHER://127.0.0.2")
    assert (ran.code, "add --open-plaintext" in ran.err) == (2, True)


@pytest.mark.parametrize(("given", "suggested"), [("4.3", 4), ("3.9.1", 3)])
def test_a_full_kafka_version_is_answered_with_its_major_version(cli: Cli, given: str, suggested: int) -> None:
    ran = cli(f"up --kafka-version {given}")
    assert (ran.code, f"up --kafka-version {suggested}\n" in ran.err) == (2, True), ran.err
