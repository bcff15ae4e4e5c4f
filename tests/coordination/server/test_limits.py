"""The limits of a running server, its handling of invalid frames and records, and the absence of secrets in
its output.
"""

import socket
import struct
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from coordination.auth.acl import generate_digest
from coordination.auth.sasl import client_response
from coordination.secret import Secret
from coordination.testing.apache import ask
from coordination.testing.raw_client import RawClient
from coordination.testing.server import Server
from coordination.wire import opcodes, requests
from coordination.wire.client_connection import Reply
from coordination.wire.jute import get_buffer
from coordination.wire.records import OPEN_ACL, ConnectRequest
from coordination.wire.replies import decode_header, frame
from tests.coordination import forked_server
from tests.coordination.forked_server import ForkedServer

from .conftest import assert_unharmed, options, plain, rss_bytes, server_log, to_the_end

pytestmark = pytest.mark.processes

QUOTA_EXCEEDED = -125


@pytest.mark.parametrize("key", ["maxClientCnxns", "maxCnxns"])
def test_a_connection_beyond_the_limit_is_closed_and_logged(tmp_path: Path, key: str) -> None:
    with forked_server.serve(options=options(tmp_path, **{key: "2"})) as running:
        with RawClient(running.port) as one, RawClient(running.port) as two, RawClient(running.port) as three:
            assert one.session is not None
            assert two.session is not None
            assert three.session is None
            assert one.error_codes(requests.CloseSession(1)) == [0]
            assert one.receive() is None  # the server has closed it, which frees a slot
            with RawClient(running.port) as again:
                assert again.session is not None
                again.error_codes(requests.Ping(opcodes.XID_PING))  # after this reply, the rejection has been logged
        rejections = [line for line in server_log(running) if line["event"] == "connection_refused"]
        assert len(rejections) == 1
        assert key in rejections[0]["reason"]


def has_ipv6() -> bool:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


@pytest.fixture(scope="module")
def dual_stack(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ForkedServer]:
    """A server that listens on IPv4 and IPv6, and allows two connections per host."""
    settings = options(tmp_path_factory.mktemp("dual"), maxClientCnxns="2")
    with forked_server.serve(options=[*settings, "--host", "::", "--4lw", "cons"]) as running:
        yield running


@pytest.mark.skipif(not has_ipv6(), reason="this machine has no IPv6")
@pytest.mark.parametrize(
    ("host", "other", "shown"),
    [("127.0.0.1", "::1", "/127.0.0.1:"), ("::1", "127.0.0.1", "/[0:0:0:0:0:0:0:1]:")],
)
def test_connections_are_counted_by_address_in_any_spelling(
    dual_stack: ForkedServer, host: str, other: str, shown: str
) -> None:
    """An IPv6 socket reports 127.0.0.1 as ::ffff:127.0.0.1, and Java formats ::1 as 0:0:0:0:0:0:0:1."""
    with (
        RawClient(dual_stack.port, host=host) as one,
        RawClient(dual_stack.port, host=host) as two,
        RawClient(dual_stack.port, host=host) as three,
    ):
        assert one.session is not None
        assert two.session is not None
        assert three.session is None
        with socket.create_connection((other, dual_stack.port), 10) as sock, sock.makefile() as answer:
            sock.sendall(b"cons")
            assert answer.read().count(shown) == 2
        for client in (one, two):  # wait until the server has freed the slots, for the next test
            assert client.error_codes(requests.CloseSession(1)) == [0]
            assert client.receive() is None


@pytest.fixture(scope="module")
def strict(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ForkedServer]:
    """A server that enforces quotas, and pauses reading when more than one txn is in flight."""
    settings = options(tmp_path_factory.mktemp("strict"), globalOutstandingLimit="1", enforceQuota="true")
    with forked_server.serve(options=[*settings, "--4lw", "all"]) as running:
        yield running


def test_a_small_outstanding_limit_loses_no_request(strict: ForkedServer) -> None:
    with RawClient(strict.port) as one, RawClient(strict.port) as two:
        many = [requests.Create(n, opcodes.CREATE, f"/n{n}", b"", OPEN_ACL, 0) for n in range(300)]
        for client in (one, two):
            client.send(*many)
        codes = []
        for client in (one, two):
            replies = [client.receive() for _ in many]
            codes += [each.err for each in replies if isinstance(each, Reply)]
        assert sorted(codes) == [-110] * 300 + [0] * 300
        assert one.error_codes(requests.Ping(opcodes.XID_PING)) == [0]


def test_a_write_beyond_a_hard_quota_is_rejected(strict: ForkedServer) -> None:
    with RawClient(strict.port) as client:

        def create(path: str, data: bytes = b"") -> int:
            return client.error_codes(requests.Create(1, opcodes.CREATE, path, data, OPEN_ACL, 0))[0]

        for path in ("/q", "/zookeeper/quota/q"):
            assert create(path) == 0
        assert create("/zookeeper/quota/q/zookeeper_limits", b"count=1,bytes=-1=;countHardLimit=2") == 0
        assert create("/zookeeper/quota/q/zookeeper_stats", b"count=0,bytes=0") == 0
        assert [create("/q/1"), create("/q/2")] == [0, QUOTA_EXCEEDED]
        client.error_codes(requests.Ping(opcodes.XID_PING))  # after this reply, the rejection has been logged
        told = [line for line in server_log(strict) if line["event"] == "quota_exceeded"]
        assert told[0]["path"] == "/q"
        assert "zk_q_quota_exceeded_error_per_namespace\t1\n" in ask(strict.port, "mntr")


JAAS = 'Server { org.apache.zookeeper.server.auth.DigestLoginModule required user_bob="planted-jaas"; };'


def test_no_secret_is_written_anywhere(tmp_path: Path) -> None:
    """Passwords from settings, clients and sessions never appear in any output (CVE-2026-24308)."""
    (tmp_path / "jaas.conf").write_text(JAAS)
    digest = generate_digest("super:planted-super")
    (tmp_path / "props").write_text(
        f"zookeeper.DigestAuthenticationProvider.superDigest={digest}\n"
        f"java.security.auth.login.config={tmp_path / 'jaas.conf'}\n"
        f"zookeeper.ssl.keyStore.password=planted-store\nzookeeper.log.dir={tmp_path}\nzookeeper.log.threshold=DEBUG\n"
        "zookeeper.no.such.password=planted-unknown\n"
    )
    sasl = "org.apache.zookeeper.server.auth.SASLAuthenticationProvider"
    more = ["--props", str(tmp_path / "props"), "--4lw", "all"]
    with forked_server.serve(options=[*options(tmp_path, authProvider__1=sasl), *more]) as running:
        passwords = []
        for scheme, credential in (
            ("digest", b"super:planted-super"),
            ("sasl", b"planted-sasl"),
            ("digest", b"a:planted-a"),
        ):
            with RawClient(running.port) as client:
                assert client.session is not None
                passwords.append(client.session.password)
                client.error_codes(requests.Auth(opcodes.XID_AUTH, scheme, credential))
        for password in (b"planted-jaas", b"planted-guess"):
            with RawClient(running.port) as client:
                challenge = get_buffer(client.call(requests.Sasl(1, b"")).body, 0, 1 << 20)[0] or b""
                assert challenge
                response, _ = client_response(challenge, user="bob", password=Secret(password), cnonce="c" * 16)
                client.error_codes(requests.Sasl(2, response))
        words = []
        for word in (b"conf", b"envi", b"cons", b"dump", b"mntr", b"stat"):
            with socket.create_connection(("127.0.0.1", running.port), 10) as sock:
                sock.sendall(word)
                words.append(b"".join(iter(lambda sock=sock: sock.recv(65536), b"")))  # type: ignore[misc]
        written = running.output.read_bytes() + (tmp_path / "zookeeper.log").read_bytes() + b"".join(words)
        assert b"auth_failed" in written
        assert b"no.such.password" in written  # the key is logged, without its value
        hidden = [b"planted", digest.partition(":")[2].encode(), challenge]
        for secret in [*hidden, *(each.hex().encode() for each in passwords), *passwords]:
            assert secret not in written


# --- other protocols and invalid lengths


@pytest.mark.parametrize(
    ("said", "reason"),
    [
        (b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n", "HTTP"),
        (b"\x16\x03\x01\x02\x00\x01\x00", "TLS"),
        (struct.pack(">i", -1), "-1"),
        (struct.pack(">i", 0x7FFFFFFF) + b"x" * 100_000, "2147483647"),
        (struct.pack(">i", 3) + b"abc", "at least 24 bytes"),
    ],
)
def test_an_invalid_frame_ends_the_connection_and_is_logged(abused: Server, said: bytes, reason: str) -> None:
    with RawClient(abused.port, 60_000) as other, ExitStack() as stack:
        before, lines = rss_bytes(abused), len(server_log(abused))
        sock = plain(abused, stack)
        sock.sendall(said)
        assert to_the_end(sock) == b""
        assert_unharmed(other)
        (told,) = (line for line in server_log(abused)[lines:] if line["event"] == "protocol_violation")
        assert reason in told["reason"]
        assert rss_bytes(abused) - before < 8 << 20


def test_a_wrong_count_in_a_record_allocates_no_memory(abused: Server) -> None:
    with RawClient(abused.port) as client:
        before = rss_bytes(abused)
        for count in (0x7FFFFFFF, -2, 0x10000000):
            body = struct.pack(">qi", 0, count)  # a setWatches that claims `count` paths
            client.sock.sendall(frame(struct.pack(">ii", -8, opcodes.SET_WATCHES) + body))
            answer = client.frame()
            assert answer is not None
            assert decode_header(answer, 0, len(answer))[0].err == -5
        assert_unharmed(client)
        assert rss_bytes(abused) - before < 8 << 20


def test_frames_that_arrive_byte_by_byte(abused: Server) -> None:
    with ExitStack() as stack:
        sock = plain(abused, stack)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        said = frame(ConnectRequest(0, 0, 10_000, 0, bytes(16), read_only=False).encode())
        said += requests.encode(requests.Create(1, opcodes.CREATE, "/slow", b"", OPEN_ACL, 0))
        said += requests.encode(requests.CloseSession(2))
        for n in range(len(said)):
            sock.sendall(said[n : n + 1])
        answers = to_the_end(sock)
        assert decode_header(answers, 41 + 4, len(answers))[0].err == 0


def test_log_lines_about_invalid_frames_are_limited(abused: Server) -> None:
    with RawClient(abused.port, 60_000) as client:
        before = abused.output.stat().st_size
        nonsense = frame(struct.pack(">iii", 1, opcodes.GET_DATA, 0x7FFFFFFF)) * 1000
        for _ in range(5):
            client.sock.sendall(nonsense)
            for _ in range(1000):
                answer = client.frame()
                assert answer is not None
                assert decode_header(answer, 0, len(answer))[0].err == -5
        assert abused.output.stat().st_size - before < 200_000  # one line per request would take 800,000 bytes
        assert_unharmed(client)


# --- the last reply before a close


def test_the_reply_to_close_session_arrives_before_a_clean_end(abused: Server) -> None:
    with RawClient(abused.port) as client:
        assert client.error_codes(requests.CloseSession(1)) == [0]
        client.sock.sendall(requests.encode(requests.Ping(opcodes.XID_PING)) * 1000)
        assert to_the_end(client.sock) == b""
        client.sock.sendall(b"more")
        assert to_the_end(client.sock) == b""


def test_a_client_with_an_expired_session_is_told_so(abused: Server) -> None:
    with ExitStack() as stack:
        sock = plain(abused, stack)
        hello = frame(ConnectRequest(0, 0, 10_000, 0x1234, bytes(16), read_only=False).encode())
        sock.sendall(hello + requests.encode(requests.Ping(opcodes.XID_PING)) * 20_000)
        said = to_the_end(sock)
        assert len(said) == 4 + 37
        assert struct.unpack(">iq", said[8:20]) == (0, 0)  # timeout 0, session 0: expired


def test_the_reply_to_a_failed_authentication_arrives_before_the_end(abused: Server) -> None:
    with RawClient(abused.port) as client:
        client.sock.sendall(
            requests.encode(requests.Auth(opcodes.XID_AUTH, "nonsense", b"x"))
            + requests.encode(requests.Ping(opcodes.XID_PING)) * 20_000
        )
        said = to_the_end(client.sock)
        assert decode_header(said, 4, len(said))[0].err == -115
