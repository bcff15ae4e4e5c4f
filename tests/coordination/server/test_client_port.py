"""The client port: the work that it does to send the output of one turn of the server loop."""

from unittest.mock import Mock

import pytest

from coordination.processors.context import Settings
from coordination.processors.pipeline import Pipeline
from coordination.server.client_port import ClientPort
from coordination.server.client_sockets import CONNECTIONS_MIN, Broadcast
from coordination.server.server_config import ClientPortSettings
from coordination.server.server_log import ServerLog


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
