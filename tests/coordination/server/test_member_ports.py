"""The sockets of the quorum port."""

import socket
from contextlib import closing

from coordination.server.client_sockets import Poller
from coordination.server.member_ports import MemberSockets, QuorumPort
from coordination.server.server_log import ServerLog
from tests.coordination.zab.scripted_peers import looking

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
