"""TLS on a broker's socket, with a peer that reads and writes in pieces of any size."""

import os
import select
import socket
import ssl
import threading
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
import trio
import trustme

from brokerdemo.broker.serving.sasl_tls_connection import SecureConnection, SecureSocket, Security
from brokerdemo.broker.settings.startup import USERS
from brokerdemo.kafka.sasl import (
    PLAIN,
    SASL_AUTHENTICATE,
    SASL_HANDSHAKE,
    SaslAuthenticateRequest,
    SaslHandshakeRequest,
)
from brokerdemo.kafka.server_connection import Request

HOST = "localhost"
PATIENCE_S = 20


@pytest.fixture(scope="module")
def authority() -> trustme.CA:
    return trustme.CA()


def wait_readable(broker: SecureSocket) -> None:
    assert select.select([broker], [], [], PATIENCE_S)[0]


def wait_writable(broker: SecureSocket) -> None:
    assert select.select([], [broker], [], PATIENCE_S)[1]


def test_data_sent_with_the_handshake_and_a_slow_reader(authority: trustme.CA, tmp_path: Path) -> None:
    server, client = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.create_default_context()
    authority.issue_cert(HOST).configure_cert(server)
    authority.configure_trust(client)
    ours, theirs = socket.socketpair()
    log = tmp_path / "log"
    log.write_bytes(os.urandom(3_000_000))
    sent = os.urandom(1_000_000) + log.read_bytes()
    received = bytearray()

    def peer() -> None:
        with client.wrap_socket(theirs, server_hostname=HOST) as secured:
            secured.sendall(b"at once")
            while data := secured.recv(50_000):
                received.extend(data)
                if len(received) == len(sent):
                    break

    thread = threading.Thread(target=peer)
    thread.start()
    ours.setblocking(False)
    with SecureSocket(ours.detach(), server) as broker:
        while not broker.shake_hands():
            wait_readable(broker)
            broker.receive()
        part, question = bytearray(3), b""
        while question != b"at once":
            if not broker.may_have_more:
                wait_readable(broker)  # it would wait for ever for what came with the handshake
            try:
                question += part[: broker.recv_into(part)]
            except BlockingIOError:
                pass
        at = 0
        with log.open("rb") as file:
            while at < len(sent):
                try:
                    if at < 1_000_000:
                        at += broker.send(memoryview(sent)[at:1_000_000])
                    else:
                        at += broker.send_file(file.fileno(), at - 1_000_000, 500_000)
                except BlockingIOError:
                    wait_writable(broker)
        thread.join()
    assert received == sent


@pytest.mark.parametrize(("password", "principal"), [(b"secret", "User:alice"), (b"wrong", "User:ANONYMOUS")])
async def test_a_connection_keeps_its_principal(
    tmp_path: Path, nursery: trio.Nursery, password: bytes, principal: str
) -> None:
    (tmp_path / USERS).write_text("alice:secret\n")
    client: Any = SimpleNamespace(send=lambda data, flags: len(data))
    connection = SecureConnection(client, "127.0.0.1:1", Security(Mock(), str(tmp_path)), nursery, "SASL_PLAINTEXT")
    connection._handle(Request(SASL_HANDSHAKE, 1, 1, "shop", SaslHandshakeRequest(mechanism=PLAIN)))
    assert connection.principal == "User:ANONYMOUS"
    token = SaslAuthenticateRequest(auth_bytes=b"\0alice\0" + password)
    connection._handle(Request(SASL_AUTHENTICATE, 1, 2, "shop", token))
    assert connection.principal == principal
