"""Recognising client libraries, their settings and their known bugs."""

import pytest

from brokerdemo.judge.known_bugs import known_bug
from tests.brokerdemo.judge.clients import MESSAGE_TOO_LARGE, NOT_ENOUGH_REPLICAS, TRANSACTION, Clients


@pytest.fixture
def clients():
    return Clients()


def as_aiokafka(clients):
    clients.ask("Metadata", version=5)
    clients.ask("Produce", version=7)


@pytest.mark.parametrize(
    ("software", "is_known"),
    [
        ("librdkafka 2.16.0", True),
        ("confluent-kafka-python 2.16.2-rdkafka-2.16.0", True),
        ("confluent-kafka-go 2.16.0", True),
        ("confluent-kafka-javascript 1.9.0-librdkafka-2.16.0", True),
        ("rdkafka-ruby 0.25.0-librdkafka-2.16.0", True),
        ("librdkafka 9.0.0", False),
        ("librdkafka 0.11.0", False),
        ("kgo 2.16.0", False),
        ("", False),
    ],
)
def test_a_known_bug_needs_its_library_in_a_version_that_has_it(clients, software, is_known):
    clients.software = software
    clients.strike("OffsetFetch:before:NOT_COORDINATOR")
    assert ("5586" in known_bug(clients.history, ["stuck"], "")) is is_known


@pytest.mark.parametrize("api", ["OffsetFetch", "Fetch"])
def test_a_known_bug_needs_its_symptom_and_its_requests(clients, api):
    clients.software = "librdkafka 2.16.0"
    clients.strike("OffsetFetch:before:NOT_COORDINATOR")
    assert not known_bug(clients.history, ["lost", "stuck"], "")
    clients.now_ms += 1
    clients.ask(api)
    assert not known_bug(clients.history, ["stuck"], "")


def test_a_hang_of_confluent_kafka_python_is_no_bug_of_kafka_python(clients):
    clients.software = "confluent-kafka-python 3.0.0-rdkafka-3.0.0"
    clients.strike("EndTxn:after:kill_broker", transactional_id="billing")
    assert not known_bug(clients.history, ["stuck"], "")


@pytest.mark.parametrize(("is_aiokafka", "commits"), [(True, True), (True, False), (False, True)])
def test_aiokafka_is_recognised_by_its_requests(clients, is_aiokafka, commits):
    if is_aiokafka:
        as_aiokafka(clients)
    clients.strike("Produce:before:MESSAGE_TOO_LARGE", transactional_id="billing")
    clients.write("invoices", "a", header=TRANSACTION, error=MESSAGE_TOO_LARGE)
    clients.end_transaction(commits=commits, transactional_id="billing")
    assert bool(known_bug(clients.history, ["lost"], "")) is (is_aiokafka and commits)


@pytest.mark.parametrize(
    ("software", "setting", "spelling"),
    [
        ("librdkafka 2.16.0", "retries", "acks=1, and only their leader had them\n"),
        ("sarama 1.62.0", "Producer.Retry.Max", "(in sarama: Producer.RequiredAcks = WaitForAll)"),
        ("kafka-python 3.0.12", "retries", "(in kafka-python: acks='all')"),
        ("", "request_timeout_ms", "(in aiokafka: acks='all')"),
    ],
)
def test_advice_names_a_setting_that_the_library_has(clients, software, setting, spelling):
    clients.software = software
    as_aiokafka(clients)
    clients.write("invoices", "a", acks=1, stored=False)
    clients.write("invoices", "b", acks=1, error=NOT_ENOUGH_REPLICAS)
    clients.findings()
    assert (clients.settings, spelling in clients.advice) == (["acks=all", setting], True)
