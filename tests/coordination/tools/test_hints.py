"""The command in each hint of the shell succeeds when it is typed."""

import shlex
import socket

import pytest

from brokerdemo.broker import znodes
from coordination.tools.shell.hints import KAFKA_ZNODES
from coordination.tools.shell.zkcli_client import Client
from coordination.wire import opcodes

from .conftest import Run

pytestmark = pytest.mark.processes

# The commands that prepare an error, the command that fails, and the command of its hint. All are inside a chroot.
HINTS = [
    ("", "create /a/b", "create /a"),
    ("create /a", "create /a/b/c/d", "create /a/b"),
    ("create /a", "get /a/b/c", "ls /a"),
    ("", "deleteall '/a b/c'", "ls /"),
    ("create '/a b'", "create '/a b'", "set '/a b' DATA"),
    ("create /a; create /a/b", "delete /a", "deleteall /a"),
    ("create /a", "set -v 7 /a x", "stat /a"),
    ("create /a x world:anyone:r", "create /a/b", "getAcl /a"),
    ("create /a x world:anyone:rc; create /a/b", "delete /a/b", "getAcl /a"),
    ("create /a x world:anyone:r", "set /a y", "getAcl /a"),
    ("", "setquota -n 1 /a/b", "create /a"),
    ("", "listquota /a/b", "create /a"),
    ("", "ls /brokers/ids", "ls /"),
    ("create /master_epoch; create /workers", "ls -s /brokers/ids", "ls -s /workers"),
    ("create /master_epoch; create /workers", "get /brokers/ids/7", "ls /workers"),
    ("create /master_epoch; create /master", "get /controller", "get /master"),
    ("create /master_epoch; create /topics; create /topics/a", "get /brokers/topics/a", "get /topics/a"),
]


def hint_of(stderr: str) -> str:
    return stderr.partition("  try: ")[2].partition("    authenticate")[0].strip()


@pytest.mark.parametrize(("setup", "failing", "suggested"), HINTS)
def test_a_hint_can_be_typed(setup: str, failing: str, suggested: str, run: Run, zk, top: str) -> None:
    options = ["-c", zk.connect + top]
    assert run("cli", *options, stdin=setup.replace("; ", "\n")).code == 0
    assert hint_of(run("cli", *options, stdin=failing).err).endswith(f": {suggested}")
    hint = hint_of(run("cli", *options, *shlex.split(failing)).err)
    assert hint.endswith(f": coordination cli {' '.join(options)} {suggested}")
    assert run("cli", *options, *shlex.split(suggested)).code == 0


def test_a_hint_names_the_holder_of_an_ephemeral_znode(run: Run, zk, top: str, client: Client) -> None:
    def hint(lines: str) -> str:
        return hint_of(run("cli", "-c", zk.connect + top, stdin=lines).err)

    client.create(f"{top}/master", b"", flags=opcodes.EPHEMERAL)
    session, holds = f"session {client.session_id:#x}", "holds this ephemeral znode until its session ends"
    assert hint("create -e /master") == f"{session} {holds}; show it: get -s /master"
    assert hint("create /master/a/b") == "/master is ephemeral, so it cannot have children"
    assert hint("create -e /mine\nredo 0").startswith(f"this session {holds}")
    for path in znodes.MASTER_EPOCH, znodes.WORKERS:
        client.create(top + path, b"")
    client.create(top + znodes.worker_path(3), b"", flags=opcodes.EPHEMERAL)
    assert hint("create -e /master").startswith(f"broker 3 ({session}) {holds}")


def test_a_hint_names_the_quota_of_an_ancestor(cli: Run, top: str) -> None:
    ran = cli(stdin=f"create {top}/a\nsetquota -n 5 {top}\nlistquota {top}/a")
    assert hint_of(ran.err) == f"show the limits of {top}: listquota {top}"


def test_a_hint_creates_a_missing_chroot(run: Run, zk, top: str) -> None:
    command = hint_of(run("cli", "-c", f"{zk.connect}{top}/app", "ls", "/").err).rpartition(": coordination ")[2]
    assert run(*shlex.split(command)).code == 0
    assert run("cli", "-c", f"{zk.connect}{top}/app", "ls", "/").code == 0


def test_a_hint_offers_no_acl_that_cannot_be_read_and_no_password(cli: Run, top: str) -> None:
    assert cli(stdin=f"addauth digest ann:secret\ncreate {top}/a x auth::cdrwa").code == 0
    assert cli(stdin=f"get {top}/a").err.endswith("try: authenticate: addauth digest USER:PASSWORD\n")
    assert cli("get", f"{top}/a").err.endswith(" --auth digest:USER:PASSWORD get ...\n")
    for option in ["--auth", "digest:ann:secret"], ["--auth=digest:ann:secret"]:
        assert cli(*option, "get", f"{top}/a/b").err.endswith(f"digest:USER:PASSWORD ls {top}/a\n")


def test_a_hint_names_the_server_that_does_not_answer(run: Run) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{closed.getsockname()[1]}"
        ran = run("cli", "--connect-timeout", "1ms", "-c", address, "ls", "/")
    assert hint_of(ran.err).endswith(f"coordination 4lw srvr {address}")


def test_the_counterparts_of_kafkas_znodes_are_those_of_a_cluster() -> None:
    assert set(KAFKA_ZNODES.values()) <= {value for value in vars(znodes).values() if isinstance(value, str)}
