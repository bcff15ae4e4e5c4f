"""Simulated clients move between ensemble members under faults.

Injected bugs show that the simulation detects errors.
"""

from collections.abc import Callable

import pytest

from coordination.errors import InternalError, RemoteProtocolError
from coordination.processors.forwarding import Forwarding
from coordination.zab.leader import Leader
from tests.coordination.server.simulated_clients import ServingSimulation
from tests.coordination.zab.simulated_member import Violation


def run_seeds(seeds: range) -> int:
    """Run one simulation per seed, and return the total number of requests that were answered."""
    answered = 0
    for seed in seeds:
        simulation = ServingSimulation(seed)
        simulation.run()
        answered += sum(client.answered for client in simulation.clients)
    return answered


def test_every_reply_is_right() -> None:
    assert run_seeds(range(4)) > 150


# --- injected bugs

Patch = Callable[[pytest.MonkeyPatch], None]


def xids_of_clients_sent_on(patch: pytest.MonkeyPatch) -> None:
    """Inject a bug: forward the client's own xid, so that a txn sent via its previous member answers the
    wrong request.
    """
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
"""The injected bugs, each with the first seed to try."""


@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug.__name__)
def test_an_injected_bug_is_detected(bug: Patch, monkeypatch: pytest.MonkeyPatch) -> None:
    bug(monkeypatch)
    with pytest.raises((Violation, InternalError, RemoteProtocolError, AssertionError)):
        run_seeds(range(BUGS[bug], BUGS[bug] + 30))
