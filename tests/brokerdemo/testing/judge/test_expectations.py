"""Which consumer group is the service, and how its commits compare with its outputs."""

import pytest

from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.testing.judge.expectations import WrongExpectationError
from tests.brokerdemo.testing.judge.clients import TRANSACTION, Clients
from tests.brokerdemo.testing.judge.examples import invoices


@pytest.fixture
def clients():
    clients = Clients()
    clients.expect()
    clients.feed(*range(100, 110))
    return clients


def read_by(clients, *groups, begin=0):
    for group in groups:
        clients.join(group)
        clients.read(begin, 10, group)


def comparison(clients):
    return clients.findings().comparisons[0]


@pytest.mark.parametrize(
    ("topics", "groups", "error"),
    [
        ("", "", r"\(read: nothing\)"),
        ("b a", "", r"\(read: a, b\)"),
        ("orders", "", r"\(groups: none\)"),
        ("", "audit mail", r"\(groups: audit, mail\)"),
    ],
)
def test_a_wrong_expectation_lists_the_topics_and_groups_in_use(clients, topics, groups, error):
    clients.expect(group="billing")
    clients.ask(
        "Fetch", fetched=[{"topic": topic, "partition": 0, "offset": 0, "next_offset": 1} for topic in topics.split()]
    )
    read_by(clients, *groups.split())
    clients.write("invoices", *invoices([0]))
    with pytest.raises(WrongExpectationError, match=error):
        clients.findings()


def test_of_groups_without_a_safe_commit_the_one_with_the_most_early_commits_is_the_service(clients):
    read_by(clients, "audit", "billing", "mail")
    clients.commit(1, "audit")
    clients.commit(2, "billing")
    clients.write("invoices", *invoices([0, 1]))
    assert str(comparison(clients)).endswith("the group billing, and not audit or mail")


@pytest.mark.parametrize(("shared", "rivals"), [(3, ["audit"]), (2, [])])
def test_a_group_must_have_been_present_for_half_as_many_outputs_as_any_other(clients, shared, rivals):
    read_by(clients, "billing", "audit")
    for number in range(6):
        clients.write("invoices", *invoices([number]))
        clients.commit(number + 1)
        if number < shared:
            clients.step("heartbeat", "audit")
    assert list(comparison(clients).rivals) == rivals


def test_a_commit_from_before_the_history_puts_no_record_at_risk_when_its_response_is_late():
    clients = Clients(start_ms=1000)
    clients.expect()
    clients.feed(*range(100, 110))
    clients.commit(2, asked_ns=900 * NS_PER_MS, connection="of the previous run")
    read_by(clients, "billing")
    for number in range(10):
        clients.write("invoices", *invoices([number]))
        clients.commit(number + 1)
    result = comparison(clients)
    assert (result.at_risk, result.safe) == ([], 10)


def test_no_record_lies_before_a_start_at_the_first_offset(clients):
    read_by(clients, "billing")
    clients.write("invoices", *invoices([1, 2]))
    assert comparison(clients).before_start == ()


@pytest.mark.parametrize("commits", [False, True])
def test_a_record_that_a_new_group_skipped_is_gone_once_and_was_never_committed(clients, commits):
    read_by(clients, "billing")
    clients.write("invoices", *invoices([0]))
    clients.commit(commits * 1)
    clients.now_ms += 1
    read_by(clients, "random", begin=2)
    clients.write("invoices", *invoices([2]))
    clients.step("heartbeat", "random")
    assert [(violation.record.offset, violation.committed_ns) for violation in comparison(clients).gone] == [(1, 0)]


def test_inputs_that_share_a_key_may_have_one_output_each_in_one_transaction(clients):
    clients.segments["orders"].clear()
    for key in (b"ann", b"ann", b"bob", b"bob"):
        clients.write("orders", "buy", key=key, client_id="prober")
    read_by(clients, "billing")
    for sequence, key in enumerate((b"ann", b"ann", b"bob", b"bob")):
        clients.write("invoices", "paid", key=key, header=TRANSACTION | {"base_sequence": sequence})
    clients.commit(4, producer=[7, 0])
    clients.end_transaction(commits=True)
    result = comparison(clients)
    assert result.safe == 4
    assert result.sight.each_write is True
