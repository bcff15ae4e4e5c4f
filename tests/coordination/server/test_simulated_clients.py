"""Random pipelines of clients that move between the members of an ensemble; and that they find each rule broken."""

from collections.abc import Callable

import pytest

from coordination.errors import InternalError, RemoteProtocolError
from coordination.processors.forwarding import Forwarding
from coordination.zab.leader import Leader
from tests.coordination.server.simulated_clients import ServingSimulation
from tests.coordination.zab.simulated_member import Violation


def run_seeds(seeds: range) -> int:
    """Return how many requests were answered, all of them correctly."""
    answered = 0
    for seed in seeds:
        simulation = ServingSimulation(seed)
        simulation.run()
        answered += sum(client.answered for client in simulation.clients)
    return answered


def test_every_reply_is_right() -> None:
    assert run_seeds(range(4)) > 150


# --- rules broken on purpose

Patch = Callable[[pytest.MonkeyPatch], None]


def xids_of_clients_sent_on(patch: pytest.MonkeyPatch) -> None:
    """A txn of the client's last member answers another request."""
    send = Forwarding.send

    def plain(self: Forwarding, connection, session_id, xid, opcode, record, identities=None) -> None:  # type: ignore[no-untyped-def]
        self._first_cxid, self._count = 0, xid - 1
        send(self, connection, session_id, xid, opcode, record, identities)

    patch.setattr(Forwarding, "send", plain)


def sync_answered_behind_later_writes(patch: pytest.MonkeyPatch) -> None:
    sync = Leader.sync
    patch.setattr(Leader, "sync", lambda self, connection, zxid: sync(self, connection, self.last_zxid))


def requests_handled_before_the_session_is_confirmed(patch: pytest.MonkeyPatch) -> None:
    patch.setattr("coordination.processors.pipeline.REVALIDATING", "never")


BUGS: dict[Patch, int] = {
    xids_of_clients_sent_on: 0,
    sync_answered_behind_later_writes: 0,
    requests_handled_before_the_session_is_confirmed: 0,
}
"""With a seed that finds it soon."""


@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug.__name__)
def test_a_broken_rule_is_found(bug: Patch, monkeypatch: pytest.MonkeyPatch) -> None:
    bug(monkeypatch)
    with pytest.raises((Violation, InternalError, RemoteProtocolError, AssertionError)):
        run_seeds(range(BUGS[bug], BUGS[bug] + 30))
