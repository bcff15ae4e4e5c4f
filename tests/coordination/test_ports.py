"""Tests for `check_free`, with this system's `bind` and with a simulation of macOS's."""

import errno
import socket

import pytest

from coordination.ports import check_free


@pytest.mark.parametrize("bind_is_lenient", [False, True])
def test_a_port_is_busy_while_a_program_listens(bind_is_lenient: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = other.getsockname()[1]
        if bind_is_lenient:  # macOS allows binding one address while another program listens on all
            monkeypatch.setattr(socket.socket, "bind", lambda sock, address: None)
        with pytest.raises(OSError, match="in use") as busy:
            check_free("127.0.0.1", port)
        assert busy.value.errno == errno.EADDRINUSE
        check_free("127.0.0.1", 0)
