"""Fixtures for the tool tests: a shared server, data directories, and a way to run commands in this process."""

import io
import os
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from uuid import uuid4

import pytest

from coordination.connect_string import parse
from coordination.storage.log_file import HEADER, records
from coordination.storage.snapshot import SnapshotWriter
from coordination.storage.txn_log import TxnLog
from coordination.tools import commands
from coordination.tools.shell.zkcli_client import Client
from coordination.tools.shell.zkcli_session import Event
from coordination.tree import txn
from coordination.tree.txn import SetDataTxn, TxnBody, TxnHeader
from coordination.wire import opcodes
from tests.coordination import forked_server
from tests.coordination.forked_server import ForkedServer

LINES = Path(__file__).with_name("zkcli_lines.txt")
PROPERTIES = "zookeeper.extendedTypesEnabled=true\n"
PREALLOC_BYTES = 1 << 16
SESSION = 0x1000

# --- a server


@pytest.fixture(scope="session")
def zk(tmp_path_factory: pytest.TempPathFactory, starts_processes: None) -> Iterator[ForkedServer]:
    """A server that all tests share. Each test uses its own znodes."""
    properties = tmp_path_factory.mktemp("server") / "props"
    properties.write_text(PROPERTIES)
    with forked_server.serve(options=["--props", str(properties), "--4lw", "ruok,srvr,mntr,conf,cons"]) as running:
        yield running


@pytest.fixture
def top(zk: ForkedServer) -> str:
    """The path of a new znode that only this test uses."""
    path = f"/{uuid4().hex[:8]}"
    with Client(parse(zk.connect)).start() as client:
        client.create(path, b"")
    return path


@pytest.fixture
def client(zk: ForkedServer) -> Iterator[Client]:
    with Client(parse(zk.connect)).start() as client:
        yield client


class Events(list[Event]):
    """The watch events of a client, in order."""

    def of_watches(self) -> list[Event]:
        return [each for each in self if each.type != -1]


# --- a data directory


def payload(zxid: int, body: TxnBody | None = None, type_: int = opcodes.SET_DATA) -> bytes:
    return txn.encode(
        TxnHeader(SESSION, zxid, zxid, 1_700_000_000_000 + zxid, type_), body or SetDataTxn("/a", b"x", 1)
    )


def write_log(directory: Path, *files: range) -> Path:
    """Write a log with one file for each range of zxids, and return its version-2 directory."""
    log = TxnLog.open(directory, prealloc_bytes=PREALLOC_BYTES)
    for zxids in files:
        log.append([payload(zxid) for zxid in zxids])
        log.roll()
    log.close()
    return directory / "version-2"


def without_records(path: Path, first: int, last: int) -> None:
    """Cut the records with zxids `first` to `last` out of a log file, leaving it otherwise valid."""
    before = path.read_bytes()
    ends = {zxid: stop for zxid, _, stop in records(before, HEADER.size, len(before), [])}
    path.write_bytes(before[: ends[first - 1]] + before[ends[last] :])


def write_snapshot(directory: Path, zxid: int, extra: tuple[str, ...] = ()) -> Path:
    """Write a snapshot of `/`, `/a` and the `extra` paths, and return its path."""
    stat = (1, 1, 5, 5, 0, 0, 0, 0, 1)
    nodes = [("/", b"", -1, stat), *((path, b"v", 1, stat) for path in ("/a", *extra))]
    acls = {1: [(31, "digest", "u:hash=")]}
    version = directory / "version-2"
    version.mkdir(parents=True, exist_ok=True)
    return SnapshotWriter(version, zxid, {SESSION: 4000}, acls, nodes).write_all()


def damage(path: Path, at: int, byte: int = 0x5A) -> None:
    with path.open("r+b") as file:
        file.seek(at)
        file.write(bytes([byte]))


@pytest.fixture
def data(tmp_path: Path) -> Path:
    path = tmp_path / "data"
    path.mkdir(mode=0o700)
    return path


# --- the commands


@dataclass(frozen=True)
class Ran:
    code: int
    out: str
    err: str

    @property
    def words(self) -> str:
        """The command's stderr without its `try:` hints."""
        return "".join(line for line in self.err.splitlines(True) if not line.startswith("  try: "))


Run = Callable[..., Ran]


@pytest.fixture
def run(capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Run:
    """A function that runs a tool in this process: `run("cli", "-c", ..., stdin="...")`."""

    def running(name: str, *argv: object, stdin: str | bytes = "") -> Ran:
        data = os.fsencode(stdin)
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(data)))
        capfd.readouterr()
        try:
            code = commands.run(name, [str(each) for each in argv])
        except SystemExit as exit_:
            code = exit_.code if isinstance(exit_.code, int) else 1
        out, err = capfd.readouterr()
        return Ran(code, out, err)

    return running


@pytest.fixture
def cli(run: Run, zk: ForkedServer) -> Run:
    """A function that runs one shell command against the shared server: `cli("ls", "/")`."""

    def running(*argv: object, stdin: str = "") -> Ran:
        return run("cli", "-c", zk.connect, *argv, stdin=stdin)

    return running
