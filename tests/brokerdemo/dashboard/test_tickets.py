"""The tickets that stand in for the token in a browser's arguments."""

import pytest

from brokerdemo.dashboard.tickets import VALID_FOR_NS, Tickets, issue


def test_a_ticket_works_once():
    tickets = Tickets("token", started_ns=10)
    assert [tickets.redeem(issue("token", 20), 30) for _ in range(2)] == [True, False]


@pytest.mark.parametrize(
    ("ticket", "now_ns"),
    [
        (issue("token", 9), 30),  # an earlier run of the server may have redeemed it
        (issue("token", 20), 21 + VALID_FOR_NS),
        (issue("other", 20), 30),
        (f"0{issue('token', 20)}", 30),  # another spelling of a used ticket
        ("", 30),
        ("20.\xe4", 30),
    ],
)
def test_an_old_or_forged_ticket_is_refused(ticket, now_ns):
    assert not Tickets("token", started_ns=10).redeem(ticket, now_ns)
