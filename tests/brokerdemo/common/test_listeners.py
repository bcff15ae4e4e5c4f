"""The syntax of advertised addresses, and the ports and addresses that follow from `--advertise`."""

from typing import Any

import pytest

from brokerdemo.broker.settings.startup import StartSettings
from brokerdemo.cluster.up_options import UpOptions
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.listeners import format_endpoints, parse_endpoints


@pytest.mark.parametrize(
    ("text", "endpoints"),
    [
        ("", {}),
        ("kafka_1", {"PLAINTEXT": ("kafka_1", 0)}),
        ("localhost:32768", {"PLAINTEXT": ("localhost", 32768)}),
        ("::1", {"PLAINTEXT": ("::1", 0)}),
        ("fe80::1%eth0", {"PLAINTEXT": ("fe80::1%eth0", 0)}),
        ("cafe:9092", {"PLAINTEXT": ("cafe", 9092)}),
        ("PLAINTEXT://a:1, host://[::1]:2,B://b", {"PLAINTEXT": ("a", 1), "HOST": ("::1", 2), "B": ("b", 0)}),
    ],
)
def test_addresses_are_parsed_and_formatted(text: str, endpoints: dict[str, tuple[str, int]]) -> None:
    assert parse_endpoints(text) == endpoints
    assert parse_endpoints(format_endpoints(endpoints)) == endpoints


@pytest.mark.parametrize(
    ("advertise", "reason"),
    [
        ("localhost:port", "is not an address"),
        ("HOST://:9092", "is not an address"),
        ("localhost:0", "no valid port"),
        ("localhost:65536", "no valid port"),
        ("HOST://localhost:65535", "ports end at 65535"),
        ("a,b", "PLAINTEXT has two addresses"),
        ("SSL://localhost", "there is no SSL listener"),
        ("HOST://localhost:19094", "share port 19094"),
        ("localhost:32768,EXTERNAL://a", "give it a name"),
    ],
)
def test_up_rejects_an_unusable_address(advertise: str, reason: str) -> None:
    with pytest.raises(ClusterError, match=reason) as raised:
        UpOptions(brokers=3, advertise=advertise)
    assert raised.value.code == Code.USAGE


@pytest.mark.parametrize(
    ("options", "ports", "advertised"),
    [
        ({"advertise": "kafka"}, {"PLAINTEXT": 19093}, "PLAINTEXT://kafka"),
        ({"advertise": "kafka:19092"}, {"PLAINTEXT": 19093}, "PLAINTEXT://kafka:19093"),
        ({"advertise": "A://a:5000,B://b"}, {"PLAINTEXT": 19093, "A": 5001, "B": 0}, "A://a:5001,B://b"),
        ({"advertise": "a:5000"}, {"PLAINTEXT": 0, "EXTERNAL": 19093}, "EXTERNAL://a:5001"),
        ({"advertise": "a:5000", "base_port": 0}, {"PLAINTEXT": 0, "EXTERNAL": 5001}, "EXTERNAL://a:5001"),
        ({"advertise": "a:5000", "connect": "zk"}, {"PLAINTEXT": 19093}, "PLAINTEXT://a:5001"),
        (
            {"advertise": "a:5000", "tls": True},
            {"PLAINTEXT": 0, "EXTERNAL": 19093, "SSL": 20093},
            "EXTERNAL://a:5001,SSL://a",
        ),
    ],
)
def test_the_ports_of_the_second_broker(options: dict[str, Any], ports: dict[str, int], advertised: str) -> None:
    up = UpOptions(**options)
    assert (up.ports_at(1), format_endpoints(up.advertised_at(1))) == (ports, advertised)


def test_a_changed_setting_replaces_only_the_listeners_that_it_names() -> None:
    start = StartSettings(broker_id=1, port=9092, advertise="kafka,A://a:1,B://b:2")
    assert start.advertised("B://c:3,A://d") == {"PLAINTEXT": ("kafka", 9092), "A": ("d", 1), "B": ("c", 3)}
