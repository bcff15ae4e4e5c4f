"""The sockets of the quorum port and the election port."""

import select
import socket
from contextlib import closing
from unittest.mock import Mock

import pytest

from coordination.server.client_sockets import Poller
from coordination.server.member_ports import ElectionPort, MemberSockets, QuorumPort
from coordination.server.server_log import ServerLog
from coordination.zab.leader_election import Opening
from tests.coordination.zab.scripted_peers import looking, synchronise

BACKLOG_BYTES = 32 << 20


def test_closing_a_quorum_connection_discards_its_backlog():
    """A dropped learner may never read again, so the leader cannot wait until the backlog has been sent."""
    with closing(Poller()) as poller, socket.create_server(("127.0.0.1", 0)) as listener:
        sockets = MemberSockets(poller, None, lambda: None, None, ServerLog("off"))
        port = QuorumPort(looking(3), listener, sockets)
        with socket.create_connection(listener.getsockname(), timeout=5) as learner:
            sockets.receive([(listener.fileno(), 0)])
            port.send([(1, bytes(BACKLOG_BYTES))])
            unsent_bytes = port.unsent_bytes(1)
            assert unsent_bytes > 0
            port.close(1)
            with learner.makefile("rb") as stream:
                assert len(stream.read()) == BACKLOG_BYTES - unsent_bytes


@pytest.mark.parametrize(
    ("meanwhile", "is_replaced"),
    [("nothing", True), ("a new round", True), ("an answer", False), ("a new epoch", False)],
)
def test_an_election_connection_that_stays_silent_is_replaced(meanwhile, is_replaced):
    """If a firewall drops everything on it, the member would never hear from the leader that it has to join."""
    peer, timeout_ms = looking(1), 5000
    vote = peer.election.notification()
    with closing(Poller()) as poller, socket.create_server(("127.0.0.1", 0)) as listener:
        sockets = MemberSockets(poller, None, lambda: None, None, ServerLog("off"))
        sockets.connect = Mock()
        port = ElectionPort(peer, listener, sockets, ServerLog("off"), timeout_ms)
        with socket.create_connection(listener.getsockname(), timeout=5) as other:
            other.sendall(Opening(2, "h:12").encode())
            while peer.missing_voters:
                sockets.receive(poller.ready())
            port.notify(2, vote)
            if meanwhile == "an answer":
                other.sendall(vote.encode())
                select.select([poller], [], [])
                sockets.receive(poller.ready())
            elif meanwhile == "a new epoch":
                synchronise(peer)
            if meanwhile in ("a new round", "a new epoch"):
                peer.end_role("a test")
            peer.now_ms += timeout_ms
            port.notify(2, peer.election.notification())
            assert sockets.connect.called == is_replaced
            for connection in list(port._connections.values()):
                connection.close()
