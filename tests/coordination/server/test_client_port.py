"""The client port: the work that it does to send the output of one turn of the server loop."""

import socket
from contextlib import closing
from unittest.mock import Mock

import pytest

from coordination.processors.context import Settings
from coordination.processors.pipeline import Pipeline
from coordination.processors.session_tracker import password_of
from coordination.server.client_port import ClientPort
from coordination.server.client_sockets import CONNECTIONS_MIN, READABLE, Broadcast, Listener
from coordination.server.server_config import ClientPortSettings
from coordination.server.server_log import ServerLog
from coordination.wire.records import ConnectRequest
from coordination.wire.replies import frame
from coordination.wire.requests import GetData, encode


@pytest.mark.parametrize(("writers", "broadcasts"), [(CONNECTIONS_MIN - 1, 0), (CONNECTIONS_MIN, 1)])
def test_a_writer_counts_once_towards_a_parallel_send(
    monkeypatch: pytest.MonkeyPatch, writers: int, broadcasts: int
) -> None:
    """The pipeline lists a writer twice: when its request arrives, and when its txn is committed."""
    send = Mock(return_value=0)
    monkeypatch.setattr(Broadcast, "send", send)
    pipeline = Pipeline(Settings(), 0)
    port = ClientPort(pipeline, [], ServerLog("off"), ClientPortSettings())
    port.send([pipeline.opened(key, "127.0.0.1") for key in range(writers)] * 2)
    port.close()
    assert send.call_count == broadcasts


def test_a_client_that_waits_for_the_revalidation_of_its_session_does_not_keep_the_loop_busy() -> None:
    pipeline = Pipeline(Settings(), 0)
    pipeline.ensemble.follow(0)
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.create_connection(listener.getsockname()) as client,
        closing(ClientPort(pipeline, [Listener(listener)], ServerLog("off"), ClientPortSettings())) as port,
    ):
        listener.setblocking(False)
        client.sendall(frame(ConnectRequest(0, 0, 4000, 7, password_of(7)).encode()) + encode(GetData(1, "/", False)))
        while not pipeline.counters.received:
            port.receive([(listener.fileno(), READABLE), *port.poller.ready()])
        port.serve_next()
        assert not port.fair_queue
        pipeline.ensemble.sessions.revalidated(7, valid=True)
        port.send(pipeline.take().to_send)
        assert pipeline.counters.reads == 1
