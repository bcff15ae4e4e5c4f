"""The client ports of a real server process: TLS and plain clients, certificate reloading, and rejected clients."""

import io
import json
import os
import select
import socket
import ssl
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
import trustme
from kazoo.client import KazooClient

from coordination.server.client_listeners import report_reach
from coordination.server.client_sockets import Listener
from coordination.server.server_config import build
from coordination.server.server_log import ServerLog
from coordination.testing.raw_client import RawClient
from coordination.testing.server import Server, serve
from coordination.wire import replies, requests
from coordination.wire.records import ConnectRequest
from coordination.wire.replies import frame

from .configurations import IN_MEMORY
from .conftest import other_authority

AUTHORITY = trustme.CA()


def write_identity(path: Path, *names: str) -> None:
    """Atomically replace the server's certificate, as certificate renewal tools do."""
    new = path.with_suffix(".new")
    AUTHORITY.issue_cert(*names).private_key_and_cert_chain_pem.write_to_path(new)
    new.rename(path)


@contextmanager
def running(tmp_path: Path, **keys: str) -> Iterator[Server]:
    write_identity(tmp_path / "server.pem", "localhost", "127.0.0.1")
    AUTHORITY.cert_pem.write_to_path(tmp_path / "ca.pem")
    settings = {
        "ssl.keyStore.location": str(tmp_path / "server.pem"),
        "ssl.trustStore.location": str(tmp_path / "ca.pem"),
        "4lw.commands.whitelist": "*",
    }
    settings |= {key.replace("_", "."): value for key, value in keys.items()}
    config = tmp_path / "zoo.cfg"
    config.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
    with serve(options=["--config", str(config)]) as server:
        yield server


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("unified")


@pytest.fixture(scope="module")
def server(directory: Path) -> Iterator[Server]:
    """A server with port unification and certificate reloading, which allows two concurrent handshakes."""
    settings = {"client_certReload": "true", "netty_server_outstandingHandshake_limit": "2"}
    with running(directory, client_portUnification="true", **settings) as unified:
        yield unified


def client_context() -> ssl.SSLContext:
    context = ssl.create_default_context()
    AUTHORITY.configure_trust(context)
    AUTHORITY.issue_cert("127.0.0.1", common_name="ann").configure_cert(context)
    return context


def ask(sock: socket.socket, word: bytes) -> bytes:
    with sock:
        sock.sendall(word)
        return b"".join(iter(lambda: sock.recv(65536), b""))


def connect(server: Server, context: ssl.SSLContext | None = None) -> socket.socket:
    sock = socket.create_connection(("127.0.0.1", server.port), 10)
    return sock if context is None else context.wrap_socket(sock, server_hostname="127.0.0.1")


def end_of(sock: socket.socket) -> bool:
    """Return True if the server has closed the connection."""
    try:
        return sock.recv(1) == b""
    except ConnectionError, ssl.SSLError:
        return True


def facts(server: Server, event: str) -> list[dict[str, Any]]:
    found = (json.loads(line) for line in server.output.read_text().splitlines() if line.startswith("{"))
    return [each for each in found if each["event"] == event]


@pytest.mark.processes
def test_port_unification_accepts_tls_and_plain_clients(server: Server) -> None:
    assert ask(connect(server), b"ruok") == b"imok"
    assert ask(connect(server, client_context()), b"ruok") == b"imok"
    assert facts(server, "serving_tls")[0]["port"] == server.port


@pytest.mark.processes
def test_new_clients_get_new_certificates(server: Server, directory: Path) -> None:
    context = client_context()

    def shown() -> bytes | None:
        with connect(server, context) as sock:
            assert isinstance(sock, ssl.SSLSocket)
            return sock.getpeercert(binary_form=True)

    first = shown()
    (directory / "server.pem").write_text("no certificate")
    while not facts(server, "tls_reload_failed"):
        assert shown() == first
    write_identity(directory / "server.pem", "localhost", "127.0.0.1")
    while not facts(server, "tls_reloaded"):
        shown()
    assert shown() != first
    assert len(facts(server, "tls_reload_failed")) == 1


@pytest.mark.processes
def test_handshakes_in_progress_are_limited(server: Server) -> None:
    held = [connect(server) for _ in range(3)]
    for sock in held:
        sock.sendall(b"\x16\x03\x01")
    turned_away, *_ = select.select(held, [], [], 10)[0]
    with turned_away:
        assert end_of(turned_away)
    held.remove(turned_away)
    figures = ask(connect(server), b"mntr")
    assert b"zk_outstanding_tls_handshake\t2\n" in figures
    assert b"zk_tls_handshake_exceeded\t1\n" in figures
    held.pop().close()
    while b"zk_outstanding_tls_handshake\t2\n" in ask(connect(server), b"mntr"):
        pass
    assert ask(connect(server, client_context()), b"ruok") == b"imok"
    held.pop().close()


@pytest.mark.processes
def test_changes_are_written_to_the_audit_log(tmp_path: Path) -> None:
    with running(tmp_path, audit_enable="true", log_dir=str(tmp_path / "logs")) as server:
        client = KazooClient(server.connect, timeout=10)
        client.start(10)
        client.create("/a", b"x", ephemeral=True)
        client.stop()
        client.close()
    lines = [json.loads(line) for line in (tmp_path / "logs" / "zookeeper_audit.log").read_text().splitlines()]
    assert [(each["operation"], each.get("znode"), each["result"]) for each in lines] == [
        ("serverStart", None, "success"),
        ("create", "/a", "success"),
        ("ephemeralZNodeDeletionOnSessionCloseOrExpire", "/a", "success"),
        ("serverStop", None, "invoked"),
    ]
    assert lines[1]["ip"] == lines[1]["user"] == "127.0.0.1"
    assert "audit" not in {
        json.loads(line)["event"] for line in (tmp_path / "logs" / "zookeeper.log").read_text().splitlines()
    }


def test_a_missing_data_directory_is_rejected_without_autocreate(tmp_path: Path) -> None:
    from coordination.cli import main

    config = tmp_path / "zoo.cfg"
    config.write_text(f"# nothing\ndataDir={tmp_path / 'data'}\nclientPort=0\ndatadir.autocreate=false\n")
    assert main(["serve", "--config", str(config)]) == 2
    assert not (tmp_path / "data").exists()


@pytest.mark.parametrize(
    ("host", "settings", "tls", "events"),
    [
        ("127.0.0.1", {}, False, ["loopback_only"]),
        ("127.0.0.1", {"clientPortAddress": "127.0.0.1"}, False, []),
        ("0.0.0.0", {"clientPortAddress": "0.0.0.0"}, False, ["client_port_open"]),
        ("0.0.0.0", {"clientPortAddress": "0.0.0.0"}, True, []),
        ("0.0.0.0", {"enforce.auth.enabled": "true", "enforce.auth.schemes": "digest"}, False, []),
    ],
)
def test_a_loopback_only_or_unprotected_port_is_logged(
    host: str, settings: dict[str, str], tls: bool, events: list[str]
) -> None:
    config = build({"clientPort": "2181", "clientPortAddress": host, **settings} if settings else {}, {}, IN_MEMORY)
    bound = cast("socket.socket", SimpleNamespace(getsockname=lambda: (host, 2181)))  # a fake: no port is opened
    said = io.StringIO()
    report_reach([Listener(bound, cast("Any", object()) if tls else None)], config, ServerLog(stream=said))
    assert [json.loads(line)["event"] for line in said.getvalue().splitlines()] == events


@pytest.mark.processes
def test_the_secure_port_identifies_clients_by_their_certificates(tmp_path: Path) -> None:
    with running(tmp_path, secureClientPort="0") as server:
        port = facts(server, "serving_tls")[0]["port"]
        ask(connect(server), b"srst")  # the handshakes are counted after a reset too
        with socket.create_connection(("127.0.0.1", port), 10) as plain:
            plain.sendall(frame(ConnectRequest(0, 0, 4000, 0, bytes(16)).encode()))
            while plain.recv(100):  # possibly a TLS alert, then EOF
                pass
        stranger = ssl.create_default_context()
        AUTHORITY.configure_trust(stranger)
        other_authority().issue_cert("localhost").configure_cert(stranger)
        with suppress(ssl.SSLError), RawClient(port, tls=stranger) as rejected:
            assert rejected.session is None
        with RawClient(port, tls=client_context()) as client:
            address, certificate = client.call(requests.WhoAmI(0)).decode(replies.identities)
            assert address == ("ip", "127.0.0.1")
            assert certificate[0] == "x509"
            assert certificate[1].startswith("CN=ann,")
            os.write(client.sock.fileno(), b"\x17\x03\x03\x00\x20" + bytes(32))  # a TLS record that cannot be decrypted
            assert end_of(client.sock)
        with pytest.raises((ssl.SSLError, ConnectionError)):
            connect(server, client_context())  # the plain port
        assert b"zk_unsuccessful_handshake\t2\n" in ask(connect(server), b"mntr")  # the first two clients
        assert "TLS handshake came to the plain client port" in facts(server, "protocol_violation")[0]["reason"]
