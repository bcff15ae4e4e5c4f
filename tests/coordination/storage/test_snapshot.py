"""Snapshot files: exact bytes, incremental writing, corruption, compression and fuzzy snapshots."""

import errno
import gzip
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from zlib import adler32

import cramjam
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from coordination.storage import snapshot
from coordination.storage.errors import NewerFormatError, SnapshotDamagedError, StorageError
from coordination.storage.snapshot import (
    OPEN_ACL_ID,
    PersistedStat,
    Snapshot,
    SnapshotNode,
    SnapshotWriter,
    remove_temporaries,
    snapshot_files,
)
from coordination.tree.data_tree import DataTree
from coordination.tree.txn import CloseSessionTxn, CreateTxn, DeleteTxn, SetAclTxn, SetDataTxn, TxnBody, TxnHeader
from coordination.wire import opcodes
from coordination.wire.records import OPEN_ACL, READ_ACL, Acl
from tests.coordination.storage.conftest import overwrite
from tests.coordination.tree.invariants import check_invariants
from tests.example_counts import at_most

pytestmark = pytest.mark.usefixtures("no_syncs")

STAT: PersistedStat = (1, 2, 3, 4, 5, 6, 7, 8, 9)
NODES: list[SnapshotNode] = [
    ("/", b"", OPEN_ACL_ID, (0,) * 9),
    ("/a", b"data", OPEN_ACL_ID, STAT),
    ("/a/ü", None, 1, (1 << 62, -1, 0, 0, -1, 0, 0, -(1 << 63), 0)),
    ("/b", bytes(1000), 1, STAT),
]
ACLS = {1: [(31, "digest", "bob:hash"), (1, "world", "anyone")]}
SESSIONS = {0x1000_0000_0000_0001: 10_000, -5: 400}


def written(directory: Path, zxid: int = 5) -> Path:
    return SnapshotWriter(directory, zxid, SESSIONS, ACLS, NODES).write_all()


def test_written_and_read_back(tmp_path: Path) -> None:
    path = written(tmp_path, 0x5F)
    assert path.name == "snapshot.5f"
    with Snapshot(path) as found:
        assert (found.zxid, found.sessions, list(found.nodes())) == (0x5F, SESSIONS, NODES)
        assert found.acls[1] == ACLS[1]
        assert list(found.nodes()) == NODES, "a second time"


def test_bytes_on_disk_are_zookeepers(tmp_path: Path) -> None:
    """The layout of FileSnap.serialize: header, sessions, ACL cache, znodes up to "/", then the Adler-32 and "/"."""
    path = SnapshotWriter(tmp_path, 0, {7: 9}, {}, [("/", b"x", OPEN_ACL_ID, STAT)]).write_all()
    body = b"ZKSN" + (2).to_bytes(4, "big") + b"\xff" * 8
    body += (1).to_bytes(4, "big") + (7).to_bytes(8, "big") + (9).to_bytes(4, "big")
    closed = (1).to_bytes(8, "big") + (1).to_bytes(4, "big") + bytes(4) + b"\0\0\0\5world\0\0\0\6anyone"
    body += (1).to_bytes(4, "big") + closed
    body += b"\0\0\0\0" + b"\0\0\0\1x" + b"\xff" * 8
    body += b"".join(
        field.to_bytes(width, "big") for field, width in zip(STAT, (8, 8, 8, 8, 4, 4, 4, 8, 8), strict=True)
    )
    body += b"\0\0\0\1/"
    assert path.read_bytes() == body + adler32(body).to_bytes(8, "big") + b"\0\0\0\1/"


def test_an_acl_newer_than_the_table_is_closed_until_its_txn_is_replayed(tmp_path: Path) -> None:
    acls = {1: [(31, "world", "anyone")], 4: [(1, "ip", "::1")]}
    nodes: list[SnapshotNode] = [("/", b"", 9, STAT), ("/known", b"", 4, STAT)]
    with Snapshot(SnapshotWriter(tmp_path, 1, {}, acls, nodes).write_all()) as found:
        root, known = found.nodes()
        assert found.acls[root[2]] == [(0, "world", "anyone")]
        assert known[2] == 4


def test_slices_are_bounded_and_znodes_are_read_lazily(tmp_path: Path) -> None:
    drawn: list[str] = []

    def nodes() -> Any:
        for i in range(1000):
            drawn.append(str(i))
            yield ("/" if i == 0 else f"/n{i}", b"", OPEN_ACL_ID, STAT)

    writer = SnapshotWriter(tmp_path, 1, {}, {}, nodes())
    assert drawn == []
    head = writer.next_slice(100)
    assert head is not None
    writer.write(head)
    for i in range(1, 11):
        chunk = writer.next_slice(100)
        assert chunk is not None
        assert len(drawn) == i * 100
        writer.write(chunk)
    assert writer.next_slice(100) is None
    assert snapshot_files(tmp_path) == [], "nothing has the name before it is whole"
    writer.finish()
    assert [zxid for zxid, _ in snapshot_files(tmp_path)] == [1]


def test_a_torn_snapshot_is_rejected(tmp_path: Path) -> None:
    path = written(tmp_path)
    whole = path.read_bytes()
    for cut in range(1, 400, 7):
        overwrite(path, whole[:-cut])
        with pytest.raises(SnapshotDamagedError, match="cannot be used"):
            Snapshot(path)


VERSION_BYTES = range(4, 8)


def test_every_flipped_bit_is_noticed(tmp_path: Path) -> None:
    path = SnapshotWriter(tmp_path, 5, SESSIONS, ACLS, NODES[:3]).write_all()
    whole = path.read_bytes()
    for position in range(len(whole)):
        for bit in (0, 3, 7):
            overwrite(path, whole[:position] + bytes([whole[position] ^ 1 << bit]) + whole[position + 1 :])
            with pytest.raises(NewerFormatError if position in VERSION_BYTES else SnapshotDamagedError):
                Snapshot(path)


def test_what_zookeeper_appends_is_covered_by_the_last_seal(tmp_path: Path) -> None:
    """Version 3.9 appends the tree's digest and the last processed zxid, each with its own seal."""
    path = written(tmp_path)
    data = path.read_bytes()
    for extra in ((5).to_bytes(8, "big") + (2).to_bytes(4, "big") + (99).to_bytes(8, "big"), (5).to_bytes(8, "big")):
        data += extra
        data += adler32(data).to_bytes(8, "big") + b"\0\0\0\1/"
    path.write_bytes(data)
    with Snapshot(path) as found:
        assert list(found.nodes()) == NODES
    path.write_bytes(data[:-14] + bytes([data[-14] ^ 1]) + data[-13:])
    with pytest.raises(SnapshotDamagedError, match="checksum"):
        Snapshot(path)


def test_gzip(tmp_path: Path) -> None:
    plain = written(tmp_path)
    packed = tmp_path / "snapshot.6.gz"
    packed.write_bytes(gzip.compress(plain.read_bytes()))
    with Snapshot(packed) as found:
        assert (found.zxid, list(found.nodes())) == (6, NODES)
    packed.write_bytes(packed.read_bytes()[:-20])
    with pytest.raises(SnapshotDamagedError, match="unpacked"):
        Snapshot(packed)


def test_snappy(tmp_path: Path) -> None:
    plain = written(tmp_path).read_bytes()
    blocks = [bytes(cramjam.snappy.compress_raw(plain[at : at + 50])) for at in range(0, len(plain), 50)]
    header = b"\x82SNAPPY\0" + (1).to_bytes(4, "big") * 2
    packed = tmp_path / "snapshot.6.snappy"
    packed.write_bytes(header + b"".join(len(block).to_bytes(4, "big") + block for block in blocks))
    with Snapshot(packed) as found:
        assert list(found.nodes()) == NODES
    packed.write_bytes(packed.read_bytes()[:-1])
    with pytest.raises(SnapshotDamagedError, match="unpacked"):
        Snapshot(packed)


@given(
    nodes=st.lists(
        st.tuples(
            st.text(st.characters(exclude_characters="/", exclude_categories=["Cs"]), min_size=1).map("/".__add__),
            st.none() | st.binary(max_size=300),
            st.sampled_from([OPEN_ACL_ID, 1]),
            st.tuples(*([st.integers(-(1 << 31), (1 << 31) - 1)] * 9)),
        ),
        max_size=20,
    ),
    sessions=st.dictionaries(st.integers(-(1 << 63), (1 << 63) - 1), st.integers(0, 1 << 30), max_size=5),
    slice_nodes=st.integers(1, 7),
)
@settings(max_examples=at_most(25), deadline=None)
def test_arbitrary_znodes_round_trip(
    tmp_path_factory: pytest.TempPathFactory,
    nodes: list[SnapshotNode],
    sessions: dict[int, int],
    slice_nodes: int,
) -> None:
    writer = SnapshotWriter(tmp_path_factory.mktemp("snap"), 1, sessions, ACLS, nodes)
    while (chunk := writer.next_slice(slice_nodes)) is not None:
        writer.write(chunk)
    with Snapshot(writer.finish()) as found:
        assert (found.sessions, list(found.nodes())) == (sessions, nodes)


def test_a_full_disk_leaves_nothing_behind(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    writer = SnapshotWriter(tmp_path, 5, SESSIONS, ACLS, NODES)

    def full(*_: object) -> int:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(os, "write", full)
    with pytest.raises(StorageError, match=r"No space left.*log still holds everything"):
        writer.write_all()
    assert list(tmp_path.iterdir()) == []


def test_dirty_pages_do_not_pile_up(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot, "_SYNC_EVERY_BYTES", 1000)
    synced: list[int] = []
    monkeypatch.setattr(snapshot, "datasync", synced.append)
    writer = SnapshotWriter(tmp_path, 5, {}, {}, [("/", bytes(400), OPEN_ACL_ID, STAT)] * 10)
    while (chunk := writer.next_slice(1)) is not None:
        writer.write(chunk)
    assert len(synced) == 3
    writer.abort()


def test_leftovers_of_a_crash_are_removed(tmp_path: Path) -> None:
    writer = SnapshotWriter(tmp_path, 5, {}, {}, NODES)
    writer.write(writer.next_slice() or b"")
    os.close(writer._fd)  # simulates the crash
    assert [path.name for path in remove_temporaries(tmp_path)] == [".snapshot.5.tmp"]
    assert list(tmp_path.iterdir()) == []


# --- the digest after the first seal, and compression

DIGEST = (0x60, (1 << 64) - 2, 2)


@pytest.mark.parametrize("compression", ["", "gz"])
def test_the_digest_is_taken_after_the_last_znode_was_read(tmp_path: Path, compression: str) -> None:
    drawn: list[str] = []

    def nodes() -> Iterator[SnapshotNode]:
        for node in NODES:
            drawn.append(node[0])
            yield node

    def digest() -> tuple[int, int, int]:
        assert drawn == [node[0] for node in NODES]
        return DIGEST

    writer = SnapshotWriter(tmp_path, 0x5F, SESSIONS, ACLS, nodes(), digest, compression)
    path = writer.write_all()
    assert path.name == "snapshot.5f" + (".gz" if compression else "")
    with Snapshot(path) as found:
        assert found.digest is None, "not known before the znodes are read"
        assert (found.sessions, list(found.nodes())) == (SESSIONS, NODES)
        assert found.digest == DIGEST


def test_the_bytes_behind_the_first_seal_are_zookeepers(tmp_path: Path) -> None:
    """Matches DataTree.serializeZxidDigest and serializeLastProcessedZxid, each followed by a checksum of all
    before.
    """
    plain = SnapshotWriter(tmp_path, 5, SESSIONS, ACLS, NODES).write_all().read_bytes()
    body = SnapshotWriter(tmp_path, 6, SESSIONS, ACLS, NODES, lambda: DIGEST).write_all().read_bytes()
    assert body.startswith(plain)
    for part in (b"\0" * 7 + b"\x60" + b"\0\0\0\2" + b"\xff" * 7 + b"\xfe", b"\0" * 7 + b"\x60"):
        plain += part
        plain += adler32(plain).to_bytes(8, "big") + b"\0\0\0\1/"
    assert body == plain


@pytest.mark.parametrize(
    ("tail", "expected"),
    [
        (b"", None),
        ((9).to_bytes(8, "big"), None),
        ((9).to_bytes(8, "big") + (2).to_bytes(4, "big") + (7).to_bytes(8, "big"), (9, 7, 2)),
        ((9).to_bytes(8, "big") + (1).to_bytes(4, "big") + b"\0\0\0\4beef", None),
    ],
    ids=["nothing", "last zxid only", "digest only", "a digest as text"],
)
def test_what_else_may_follow_the_seal(tmp_path: Path, tail: bytes, expected: tuple[int, int, int] | None) -> None:
    path = written(tmp_path)
    content = path.read_bytes() + tail
    path.write_bytes(content + adler32(content).to_bytes(8, "big") + b"\0\0\0\1/")
    with Snapshot(path) as found:
        assert list(found.nodes()) == NODES
        assert found.digest == expected


TYPES: dict[type[Any], int] = {
    CreateTxn: opcodes.CREATE,
    DeleteTxn: opcodes.DELETE,
    SetDataTxn: opcodes.SET_DATA,
    SetAclTxn: opcodes.SET_ACL,
    CloseSessionTxn: opcodes.CLOSE_SESSION,
}
BOBS_ACL = (Acl(31, "digest", "bob:x"),)


class Server:
    """A data tree, together with the list of txns that built it."""

    def __init__(self) -> None:
        self.tree = DataTree()
        self.txns: list[tuple[TxnHeader, TxnBody]] = []

    def do(self, body: TxnBody, session: int = 7) -> None:
        zxid = len(self.txns) + 1
        header = TxnHeader(session, 0, zxid, 1_700_000_000_000 + zxid, TYPES[type(body)])
        self.txns.append((header, body))
        self.tree.apply(header, body, [])

    def random_step(self, pick: int) -> None:
        """Apply one valid txn selected by the number `pick`, or nothing if that txn is not possible."""
        paths = [path for path in self.tree.nodes if not path.startswith("/zookeeper")]
        pick, which = divmod(pick, 8)
        path = paths[pick % len(paths)]
        node = self.tree.nodes[path]
        session = 1 + pick % 3
        if which <= 2 and not node.owner:
            child = ("" if path == "/" else path) + f"/{pick % 5}"
            if child not in self.tree.nodes:
                acl = (OPEN_ACL, READ_ACL, BOBS_ACL)[pick % 3]
                self.do(CreateTxn(child, b"%d" % pick, acl, which == 2, node.creations + 1), session)
        elif which <= 4:
            self.do(SetDataTxn(path, b"%d" % pick, node.version + 1))
        elif which == 5:
            self.do(SetAclTxn(path, (Acl(1 + pick % 31, "ip", "::1"),), node.aversion + 1))
        elif which == 6 and path != "/" and not node.children:
            self.do(DeleteTxn(path))
        elif which == 7:
            self.do(CloseSessionTxn(list(self.tree.ephemerals.get(session, ()))), session)


def everything(tree: DataTree) -> tuple[list[Any], dict[int, set[str]]]:
    """Return the tree's full state for comparison, with ACLs in place of their numbers, which differ between trees."""
    check_invariants(tree)
    acls = tree.acl_table()
    nodes = sorted((path, data, acls.get(number, OPEN_ACL), stat) for path, data, number, stat in tree.dump())
    return nodes, {owner: set(paths) for owner, paths in tree.ephemerals.items() if paths}


def begin(directory: Path, tree: DataTree, sessions: dict[int, int]) -> SnapshotWriter:
    return SnapshotWriter(directory, tree.last_zxid, sessions, tree.acl_table(), tree.dump())


def finish(writer: SnapshotWriter) -> Path:
    while (chunk := writer.next_slice(3)) is not None:
        writer.write(chunk)
    return writer.finish()


def test_an_unchanging_tree_round_trips(tmp_path: Path) -> None:
    server = Server()
    for pick in range(0, 4000, 7):
        server.random_step(pick)
    tree = DataTree()
    with Snapshot(finish(begin(tmp_path, server.tree, {1: 400}))) as snapshot:
        tree.load(snapshot.acls, snapshot.nodes(), snapshot.zxid)
        assert snapshot.sessions == {1: 400}
    assert everything(tree) == everything(server.tree)
    assert tree.last_zxid == server.tree.last_zxid
    assert {path: node.stat for path, node in tree.nodes.items()} == {
        path: node.stat for path, node in server.tree.nodes.items()
    }


@given(
    st.lists(st.integers(0, 1 << 16), max_size=40), st.lists(st.lists(st.integers(0, 1 << 16), max_size=6), max_size=12)
)
@settings(max_examples=at_most(80), deadline=None)
def test_a_fuzzy_snapshot_and_the_log_give_the_tree(
    tmp_path_factory: Any, before: list[int], meanwhile: list[list[int]]
) -> None:
    """Txns are applied between the snapshot's slices. Replaying them on the snapshot must yield the same tree."""
    server = Server()
    for pick in before:
        server.random_step(pick)
    writer = begin(tmp_path_factory.mktemp("snap"), server.tree, {})
    for picks in meanwhile:
        for pick in picks:
            server.random_step(pick)
        chunk = writer.next_slice(1)
        if chunk is None:
            break
        writer.write(chunk)
    tree = DataTree()
    with Snapshot(finish(writer)) as snapshot:
        tree.load(snapshot.acls, snapshot.nodes(), snapshot.zxid)
    for header, body in server.txns[snapshot.zxid :]:
        tree.apply(header, body, [])
    assert everything(tree) == everything(server.tree)
