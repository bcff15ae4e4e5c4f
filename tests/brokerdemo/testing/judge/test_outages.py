"""The setting that is blamed when a program exits or stalls in an outage of 10 s."""

import pytest

from brokerdemo.common.durations import NS_PER_S
from brokerdemo.testing.judge.outages import ProgramInOutage, advise_on_outage
from tests.brokerdemo.testing.judge.clients import Clients
from tests.tables import case, cases


def advice_on(clients, began_ns, exits_after_s, output="", broker=1):
    outage = ProgramInOutage(
        history=clients.history,
        broker=broker,
        began_ns=began_ns,
        ended_ns=began_ns + 10 * NS_PER_S,
        exited_ns=exits_after_s and began_ns + round(exits_after_s * NS_PER_S),
        output=output,
    )
    return advise_on_outage(outage)


def setting(*arguments, **options):
    advice = advice_on(*arguments, **options)
    return advice and advice.setting


@pytest.mark.parametrize(
    ("exits_after_s", "acknowledged_after_ms", "blamed"),
    [
        (5, None, "delivery.timeout.ms"),
        (5, 10_000, "delivery.timeout.ms"),  # the broker has responded to a process that was gone
        (None, None, "delivery.timeout.ms"),
        (0.1, None, None),
        (11, 10_000, None),
        (None, 10_000, None),
    ],
)
def test_a_write_that_the_program_did_not_wait_for_blames_the_delivery_timeout(
    exits_after_s, acknowledged_after_ms, blamed
):
    clients = Clients()
    clients.write("invoices", 1, error=None)
    began_ns = clients.now_ns
    if acknowledged_after_ms:
        clients.now_ms += acknowledged_after_ms
        clients.ask("Produce", produced=[{"topic": "invoices", "partition": 0, "error": 0, "offset": 0}])
    assert setting(clients, began_ns, exits_after_s) == blamed


def test_the_error_of_a_full_buffer_blames_the_buffer_in_the_terms_of_the_library():
    clients = Clients()
    clients.software = "librdkafka 2.12.0"
    clients.write("invoices", 1, error=None)
    assert setting(clients, clients.now_ns, 5, "BufferError: Local: Queue full") == "queue.buffering.max.messages"


@pytest.mark.parametrize(("timeout_ms", "blamed"), [(10_000, "transaction.timeout.ms"), (60_000, None)])
def test_a_transaction_timeout_is_blamed_if_it_is_too_short(timeout_ms, blamed):
    clients = Clients()
    clients.ask("InitProducerId", transactional_id="billing", transaction_timeout_ms=timeout_ms)
    assert setting(clients, clients.now_ns, 10.3) == blamed


@cases(
    case("the session ran out", blamed="session.timeout.ms"),
    case("another broker died", dead_broker=2),
    case("an exit within the session", exits_after_s=1),
    case("a session longer than the outage", timeout_ms=45_000, exits_after_s=50),
    timeout_ms=6000,
    dead_broker=1,
    exits_after_s=10.5,
    blamed=None,
)
def test_a_session_timeout_is_blamed_if_it_ran_out_without_a_coordinator(
    timeout_ms, dead_broker, exits_after_s, blamed
):
    clients = Clients()
    clients.ask("JoinGroup", group="billing", session_timeout_ms=timeout_ms)
    assert setting(clients, clients.now_ns + 1, exits_after_s, broker=dead_broker) == blamed


@pytest.mark.parametrize(("timeout_ms", "blamed"), [(12_500, "session.timeout.ms"), (13_500, None)])
def test_a_session_may_have_begun_one_heartbeat_before_the_outage(timeout_ms, blamed):
    clients = Clients()
    clients.ask("JoinGroup", group="billing", session_timeout_ms=timeout_ms)
    assert setting(clients, clients.now_ns + 1, None) == blamed


@pytest.mark.parametrize(
    ("request_", "exits_after_s", "output", "evidence"),
    [
        ({}, 5, "", "it exited when a write to invoices/0 had waited for 5.0 s"),
        ({}, None, "", "a write to invoices/0 was given up during the outage"),
        ({}, 5, "BufferError", "the producer's buffer was full (BufferError)"),
        ({"api": "InitProducerId", "transactional_id": "t", "transaction_timeout_ms": 5000}, 5, "", "out after 5 s"),
        ({"api": "JoinGroup", "group": "billing", "session_timeout_ms": 6000}, 11, "", "than its session of 6 s"),
    ],
)
def test_the_advice_states_its_evidence(request_, exits_after_s, output, evidence):
    clients = Clients()
    clients.now_ms = 60_000
    if request_:
        clients.ask(**request_)
    else:
        clients.write("invoices", 1, error=None)
    assert evidence in advice_on(clients, clients.now_ns + 1, exits_after_s, output).why
