"""Tests that this server and Apache ZooKeeper give the same replies for authentication and ACLs.

Each test runs a list of steps against both servers and compares the results. Session ids and times are ignored, and
zxids are compared only for being zero or not.
"""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest

from coordination.auth.acl import generate_digest
from coordination.auth.sasl import client_response
from coordination.secret import Secret
from coordination.testing import apache, server
from coordination.testing.raw_client import RawClient
from coordination.wire import opcodes, requests
from coordination.wire.client_connection import Reply
from coordination.wire.jute import get_buffer, get_string, get_vector, unpack_int
from coordination.wire.opcodes import PERM_ALL, PERM_CREATE, PERM_READ
from coordination.wire.records import OPEN_ACL, READ_ACL, Acl, get_acls
from coordination.wire.replies import WatcherEvent

pytestmark = pytest.mark.peers

JAAS = """Server {
    org.apache.zookeeper.server.auth.DigestLoginModule required
    user_super="super_secret"
    user_bob="b";
};"""
SETTINGS = {"authProvider.1": "org.apache.zookeeper.server.auth.SASLAuthenticationProvider"}
PROPERTIES = {
    "zookeeper.DigestAuthenticationProvider.superDigest": generate_digest("super:secret"),
    "zookeeper.extendedTypesEnabled": "true",
    "zookeeper.enforceQuota": "true",
}
EXTRA = {
    "default": {},
    "sasl required": {"zookeeper.sessionRequireClientSASLAuth": "true"},
    "digest required": {"zookeeper.enforce.auth.enabled": "true", "zookeeper.enforce.auth.schemes": "digest"},
    "failed sasl may stay": {"zookeeper.allowSaslFailedClients": "true"},
    "skipACL": {"zookeeper.skipACL": "yes"},
    "SHA-256": {
        "zookeeper.DigestAuthenticationProvider.digestAlg": "SHA-256",
        "zookeeper.DigestAuthenticationProvider.superDigest": generate_digest("super:secret", "SHA-256"),
    },
    "any sasl user": {"zookeeper.letAnySaslUserDoX": "readers"},
    "sasl super user": {"zookeeper.superUser": "bob"},
}


@contextmanager
def both(tmp_path: Path, extra: dict[str, str]) -> Iterator[list[int]]:
    """Start both servers with the same settings, and yield their ports."""
    reason = apache.why_unavailable()
    if reason:
        pytest.skip(reason)
    jaas = tmp_path / "jaas.conf"
    jaas.write_text(JAAS)
    properties = {**PROPERTIES, "java.security.auth.login.config": str(jaas), **extra}
    (tmp_path / "props").write_text("".join(f"{key}={value}\n" for key, value in properties.items()))
    (tmp_path / "zoo.cfg").write_text("".join(f"{key}={value}\n" for key, value in SETTINGS.items()))
    options = ["--config", str(tmp_path / "zoo.cfg"), "--props", str(tmp_path / "props")]
    with ExitStack() as stack:
        ours = stack.enter_context(server.serve(options=options))
        flags = [f"-D{key}={value}" for key, value in properties.items()]
        real = stack.enter_context(apache.standalone(settings=SETTINGS, jvm=[*apache.QUICK_JVM, *flags]))
        yield [ours.port, int(real.connect.rpartition(":")[2])]


class Client(RawClient):
    """A raw client that converts replies to values that can be compared between servers."""

    def ask(self, request: requests.Request) -> list[Any]:
        """Send a request, and return the watch events before its reply and the reply, or "closed" on disconnect."""
        try:
            self.send(request)
        except OSError:
            return ["closed"]
        out: list[Any] = []
        while isinstance(event := self.receive(), WatcherEvent):
            out.append((event.type, event.path))
        if event is None:
            return [*out, "closed"]
        assert isinstance(event, Reply)
        return [*out, (request.opcode, event.zxid == 0, event.err, _body(request, event.err, event.body, 0))]

    def sasl(self, user: str, password: bytes) -> list[Any]:
        first = self.call(requests.Sasl(0, b""))
        challenge = get_buffer(first.body, 0, len(first.body))[0] if first.body else None
        if not challenge:
            return [first.err, challenge]
        names = [part.partition(b"=")[0] for part in challenge.split(b",")]
        response, proof = client_response(challenge, user=user, password=Secret(password), cnonce="c" * 20)
        last = self.call(requests.Sasl(0, response))
        token = get_buffer(last.body, 0, len(last.body))[0] if last.body else b"no body"
        return [sorted(names), last.zxid == 0, last.err, token == proof if token else token]


def _body(request: requests.Request, err: int, data: bytes, pos: int) -> Any:
    if err or pos == len(data):
        return data[pos:]
    if isinstance(request, requests.GetAcl):
        return get_acls(data, pos, len(data))[0]
    if isinstance(request, requests.WhoAmI):
        return sorted(get_vector(data, pos, len(data), _info)[0])  # Apache ZooKeeper's order is arbitrary
    if isinstance(request, requests.GetData):
        return get_buffer(data, pos, len(data))[0]
    if isinstance(request, (requests.Multi, requests.MultiRead)):
        return data[pos:] if request.operations and isinstance(request, requests.MultiRead) else _codes(data[pos:])
    return None


def _codes(multi: bytes) -> list[int]:
    return [unpack_int(multi, at)[0] for at in (0, 5)]


def _info(buf: bytes, pos: int, end: int) -> tuple[tuple[str, str], int]:
    scheme, pos = get_string(buf, pos, end)
    user, pos = get_string(buf, pos, end)
    return (scheme, user), pos


def compare(tmp_path: Path, extra: dict[str, str], story: Any) -> None:
    with both(tmp_path, extra) as ports:
        told = []
        for port in ports:
            with ExitStack() as stack:

                def client(port: int = port, stack: ExitStack = stack) -> Client:
                    made = Client(port)
                    stack.callback(made.close)
                    return made

                told.append([(what, got) for what, got in story(client)])
        for ours, real in zip(*told, strict=True):
            assert ours == real


def create(path: str, *acl: Acl, data: bytes = b"", flags: int = 0) -> requests.Create:
    return requests.Create(5, opcodes.CREATE, path, data, acl, flags)


def auth(scheme: str, credential: bytes) -> requests.Auth:
    return requests.Auth(opcodes.XID_AUTH, scheme, credential)


MINE = Acl(PERM_ALL, "auth", "")
ALICE = Acl(PERM_ALL, "digest", generate_digest("alice:a"))
READERS = Acl(PERM_READ, "world", "anyone")

ACLS: list[tuple[Acl, ...]] = [
    (),
    OPEN_ACL,
    READ_ACL,
    (MINE,),
    (MINE, MINE),
    (ALICE, MINE),
    (ALICE, ALICE),
    (Acl(PERM_ALL, "world", "everyone"),),
    (Acl(0, "world", "anyone"),),
    (Acl(63, "world", "anyone"),),
    (Acl(PERM_ALL, "super", ""),),
    (Acl(PERM_ALL, "nonsense", "x"),),
    (Acl(PERM_ALL, "", ""),),
    *((Acl(PERM_ALL, "digest", id_),) for id_ in ("a:b", "a", "a:", ":b", "a:b:", "a:b:c", "", ":")),
    *((Acl(PERM_ALL, "sasl", id_),) for id_ in ("bob", "bob@R", "a/b@R", "a/b/c@R", "a@b@c", "a/b/c", "")),
    *((Acl(PERM_ALL, "x509", id_),) for id_ in ("CN=a", "a")),
    *(
        (Acl(PERM_ALL, "ip", id_),)
        for id_ in ("127.0.0.1", "127.0.0.0/8", "10.0.0.0/8", "0.0.0.0/0", "1.2.3.4/33", "1.2.3", "1.2.3.256", "/8", "")
    ),
]


def acl_story(client: Any) -> Iterator[tuple[str, Any]]:
    """Create every ACL with and without digest authentication, then read and use it as its owner and as others."""
    alice, nobody, root = client(), client(), client()
    yield "nobody asks who it is", nobody.ask(requests.WhoAmI(1))
    yield "alice", alice.ask(auth("digest", b"alice:a"))
    yield "alice again", alice.ask(auth("digest", b"alice:a"))
    yield "alice is also carol", alice.ask(auth("digest", b"carol:c"))
    yield "ip", alice.ask(auth("ip", b""))
    yield "root", root.ask(auth("digest", b"super:secret"))
    yield "who is alice", alice.ask(requests.WhoAmI(1))
    yield "who is root", root.ask(requests.WhoAmI(1))
    for number, acl in enumerate(ACLS):
        for name, who in (("a", alice), ("n", nobody), ("r", root)):
            path = f"/{name}{number}"
            said = (name, acl)
            yield f"create {said}", who.ask(create(path, *acl))
            for other_name, other in (("a", alice), ("n", nobody), ("r", root)):
                yield f"{other_name} reads {said}", other.ask(requests.GetData(2, path, False))
                got = other.ask(requests.GetAcl(3, path))
                # `auth` expands to several identities, which Apache ZooKeeper lists in arbitrary order
                yield f"{other_name} acl {said}", [sorted(got[0][3]) if got[0][2] == 0 else got]
                yield f"{other_name} writes {said}", other.ask(requests.SetData(4, path, b"x", -1))
                yield f"{other_name} creates {said}", other.ask(create(f"{path}/{other_name}", *OPEN_ACL))
                yield f"{other_name} checks {said}", other.ask(requests.Multi(6, [requests.CheckVersion(0, path, -1)]))
            for other_name, other in (("n", nobody), ("a", alice)):
                yield f"{other_name} deletes a child {said}", other.ask(requests.Delete(7, f"{path}/a", -1))
                yield f"{other_name} sets acl {said}", other.ask(requests.SetAcl(8, path, (READERS,), -1))
    for path in ("/", "/zookeeper", "/zookeeper/quota", "/zookeeper/config"):
        yield f"acl of {path}", nobody.ask(requests.GetAcl(3, path))
        yield f"nobody writes {path}", nobody.ask(requests.SetData(4, path, b"", -1))
    yield "nobody may not even see", nobody.ask(requests.GetData(2, "/absent", False))


def rejections_story(client: Any) -> Iterator[tuple[str, Any]]:
    for scheme, credential in (
        ("nonsense", b"x"),
        ("", b""),
        ("world", b"anyone"),
        ("auth", b""),
        ("super", b""),
        ("sasl", b"bob:b"),
        ("x509", b""),
        ("digest", b""),
        ("digest", b"alone"),
        ("digest", b"\xff\xfe:x"),
        ("digest", b"a:b:c"),
    ):
        one = client()
        yield f"auth {scheme} {credential!r}", one.ask(auth(scheme, credential))
        yield f"after {scheme} {credential!r}", one.ask(requests.GetAcl(3, "/"))
    for user, password in (("bob", b"b"), ("bob", b"wrong"), ("nobody", b"b"), ("super", b"super_secret")):
        one = client()
        yield f"sasl {user} {password!r}", one.sasl(user, password)
        yield f"who after {user} {password!r}", one.ask(requests.WhoAmI(1))
        yield f"create after {user} {password!r}", one.ask(create(f"/{user}-{password.decode()}", MINE))
    one = client()
    yield "ping first", one.ask(requests.Ping(opcodes.XID_PING))
    yield "then whoAmI", one.ask(requests.WhoAmI(1))
    two = client()
    yield "digest", two.ask(auth("digest", b"alice:a"))
    yield "then create", two.ask(create("/two", MINE))
    yield "acl", two.ask(requests.GetAcl(3, "/two"))
    yield "then super", two.ask(auth("digest", b"super:secret"))
    yield "then acl", two.ask(requests.GetAcl(3, "/two"))
    yield "for readers", two.ask(create("/readers", Acl(PERM_ALL, "sasl", "readers")))
    three = client()
    yield "sasl bob", three.sasl("bob", b"b")
    yield "readers", three.ask(requests.GetData(1, "/readers", False))
    yield "alice's", three.ask(requests.GetData(1, "/two", False))


def watches_story(client: Any) -> Iterator[tuple[str, Any]]:
    alice, nobody = client(), client()
    alice.ask(auth("digest", b"alice:a"))
    for path, acl in (("/w", OPEN_ACL), ("/w/open", OPEN_ACL), ("/w/secret", (ALICE,))):
        yield f"create {path}", alice.ask(create(path, *acl))
    yield "recursive", nobody.ask(requests.AddWatch(1, "/w", opcodes.MODE_PERSISTENT_RECURSIVE))
    yield "persistent", nobody.ask(requests.AddWatch(1, "/w/secret", opcodes.MODE_PERSISTENT))
    yield "may not set one by reading", nobody.ask(requests.GetData(1, "/w/secret", True))
    yield "nor by exists", nobody.ask(requests.Exists(1, "/w/secret", True))
    yield "one shot", nobody.ask(requests.GetData(1, "/w/open", True))
    for path in ("/w/open", "/w/secret"):
        alice.ask(requests.SetData(1, path, b"1", -1))
        alice.ask(create(f"{path}/child", ALICE))
        alice.ask(create(f"{path}/free", *OPEN_ACL))
        alice.ask(requests.Delete(1, f"{path}/child", -1))
        alice.ask(requests.Delete(1, f"{path}/free", -1))
        yield f"heard of {path}", nobody.ask(requests.Sync(2, "/"))
    alice.ask(requests.SetAcl(1, "/w/open", (ALICE, Acl(PERM_CREATE, "world", "anyone")), -1))
    alice.ask(requests.SetData(1, "/w/open", b"2", -1))
    yield "closed meanwhile", nobody.ask(requests.Sync(2, "/"))
    alice.ask(requests.Delete(1, "/w/open", -1))
    yield "gone", nobody.ask(requests.Sync(2, "/"))


def quota_story(client: Any) -> Iterator[tuple[str, Any]]:
    one = client()

    def sums(of: str) -> list[Any]:
        got: list[Any] = one.ask(requests.GetData(9, f"/zookeeper/quota{of}/zookeeper_stats", False))
        return got

    for path in ("/q", "/q/in", "/zookeeper/quota/q"):
        yield f"create {path}", one.ask(create(path, *OPEN_ACL, data=b"12"))
    limits = "/zookeeper/quota/q/zookeeper_limits"
    yield "limits", one.ask(create(limits, *OPEN_ACL, data=b"count=4,bytes=10=;byteHardLimit=20;countHardLimit=-1"))
    yield "before the sums", one.ask(create("/q/a", *OPEN_ACL))
    yield "sums", one.ask(create("/zookeeper/quota/q/zookeeper_stats", *OPEN_ACL, data=b"count=0,bytes=0"))
    yield "counted", sums("/q")
    yield "soft", one.ask(create("/q/b", *OPEN_ACL, data=b"x" * 12))
    yield "counted", sums("/q")
    yield "hard", one.ask(create("/q/c", *OPEN_ACL, data=b"x" * 10))
    yield "hard by set", one.ask(requests.SetData(4, "/q/b", b"x" * 17, -1))
    yield "just fits", one.ask(requests.SetData(4, "/q/b", b"x" * 16, -1))
    yield "counted", sums("/q")
    yield "less is always right", one.ask(requests.SetData(4, "/q/b", b"", -1))
    yield "wrong version and too much", one.ask(requests.SetData(4, "/q/b", b"x" * 30, 77))
    yield "exists and too much", one.ask(create("/q/b", *OPEN_ACL, data=b"x" * 30))
    yield "multi", one.ask(requests.Multi(4, [create("/q/d", *OPEN_ACL, data=b"x" * 30)]))
    yield "counted", sums("/q")
    yield "delete", one.ask(requests.Delete(4, "/q/b", -1))
    yield "counted", sums("/q")
    yield "count limit", one.ask(requests.SetData(4, limits, b"count=-1,bytes=-1=;countHardLimit=3", -1))
    yield "full", one.ask(create("/q/e", *OPEN_ACL))
    yield "sequence", one.ask(create("/q/e", *OPEN_ACL, flags=opcodes.PERSISTENT_SEQUENTIAL))
    for nonsense in (b"nonsense", b"count=x", b"count=", b"", b"count=1", b"bytes=0,count=3"):
        yield f"limits {nonsense!r}", one.ask(requests.SetData(4, limits, nonsense, -1))
        yield f"create under {nonsense!r}", one.ask(create("/q/f", *OPEN_ACL, data=b"f"))
        yield f"delete under {nonsense!r}", one.ask(requests.Delete(4, "/q/f", -1))
        yield f"set under {nonsense!r}", one.ask(requests.SetData(4, "/q/in", nonsense, -1))
        yield f"counted under {nonsense!r}", sums("/q")
    yield "lifted", one.ask(requests.Delete(4, limits, -1))
    yield "free", one.ask(create("/q/g", *OPEN_ACL, data=b"x" * 100))
    yield "not counted", sums("/q")


def test_quotas(tmp_path: Path) -> None:
    compare(tmp_path, {}, quota_story)


@pytest.mark.parametrize("extra", ["default", "skipACL", "SHA-256"])
def test_acls(tmp_path: Path, extra: str) -> None:
    compare(tmp_path, EXTRA[extra], acl_story)


@pytest.mark.parametrize("extra", EXTRA)
def test_authentication(tmp_path: Path, extra: str) -> None:
    compare(tmp_path, EXTRA[extra], rejections_story)


def test_watches(tmp_path: Path) -> None:
    compare(tmp_path, {}, watches_story)
