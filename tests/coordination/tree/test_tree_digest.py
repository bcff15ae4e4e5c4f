"""The tree digest: its calculation, and its verification during recovery.

tests/coordination/tree/test_data_tree.py checks the digest after each txn, and tests/differential compares it with
ZooKeeper's.
"""

from collections.abc import Sequence

import pytest

from coordination.tree.data_tree import DataTree
from coordination.tree.tree_digest import HISTORY_EVERY, TreeDigest, ZxidDigest, digest_of, znode_digest
from coordination.tree.txn import (
    CloseSessionTxn,
    CreateTtlTxn,
    CreateTxn,
    DeleteTxn,
    ErrorTxn,
    SetAclTxn,
    SetDataTxn,
    TxnBody,
    TxnDigest,
    TxnHeader,
    decode_entry,
    encode,
)
from coordination.wire import opcodes
from coordination.wire.records import OPEN_ACL, READ_ACL

STAT = (0x11, 0x12, 0x13, 1_700_000_000_000, 1_700_000_000_001, 3, 4, 5, 0x1000_0000_0000_0001)
SESSION = 7
BODIES: Sequence[tuple[int, TxnBody]] = [
    (opcodes.CREATE, CreateTxn("/a", b"1", OPEN_ACL, False, 1)),
    (opcodes.CREATE_TTL, CreateTtlTxn("/a/ttl", None, OPEN_ACL, 1, 5000)),
    (opcodes.CREATE, CreateTxn("/a/e", b"", OPEN_ACL, True, 2)),
    (opcodes.SET_DATA, SetDataTxn("/a", b"2", 1)),
    (opcodes.SET_ACL, SetAclTxn("/a", READ_ACL, 1)),
    (opcodes.ERROR, ErrorTxn(-101)),
    (opcodes.CLOSE_SESSION, CloseSessionTxn(["/a/e"])),
    (opcodes.DELETE_CONTAINER, DeleteTxn("/a/ttl")),
    (opcodes.CREATE, CreateTxn("/zookeeper/x", b"", OPEN_ACL, False, 3)),
    (opcodes.SET_DATA, SetDataTxn("/zookeeper/x", b"y", 1)),
]
TXNS = [(TxnHeader(SESSION, 1, zxid, 1000 + zxid, type_), body) for zxid, (type_, body) in enumerate(BODIES, 1)]


def grown(count: int) -> DataTree:
    tree = DataTree()
    for header, body in TXNS[:count]:
        tree.apply(header, body, [])
    return tree


def digests() -> list[int]:
    """Return the tree's digest before the first txn, and after each txn."""
    return [digest_of(grown(count).nodes.items()) for count in range(len(TXNS) + 1)]


def loaded(count: int, promised: ZxidDigest | None) -> tuple[DataTree, TreeDigest]:
    """Return a tree and its digest, as if loaded from a snapshot taken after `count` txns."""
    source, tree = grown(count), DataTree()
    tree.load(source.acl_table(), source.dump(), count)
    digest = TreeDigest(tree)
    digest.snapshot_loaded(count, promised)
    return tree, digest


def replay(tree: DataTree, digest: TreeDigest, first: int, logged: dict[int, int | None]) -> None:
    """Replay the txns from number `first` on. `logged` overrides the logged digests of some txns."""
    right = digests()
    for header, body in TXNS[first - 1 :]:
        zxid = header.zxid
        value = logged.get(zxid, right[zxid])
        digest.before_replay(header, body)
        tree.apply(header, body, [])
        digest.after_replay(zxid, None if value is None else TxnDigest(2, value))


# --- one znode


def test_the_digest_of_a_znode_is_zookeepers() -> None:
    """The expected value is the crc32 of the fields, packed independently of the code under test."""
    assert znode_digest("/a", b"data", STAT) == 0xD5975E5B
    assert znode_digest("/a", None, STAT) == znode_digest("/a", b"", STAT)


@pytest.mark.parametrize("place", range(len(STAT)))
def test_every_field_of_the_stat_changes_the_digest(place: int) -> None:
    other = (*STAT[:place], STAT[place] + 1, *STAT[place + 1 :])
    assert znode_digest("/a", b"", other) != znode_digest("/a", b"", STAT)


def test_znodes_below_zookeeper_do_not_change_the_digest() -> None:
    assert znode_digest("/zookeeper/quota", b"x", STAT) == 0
    assert znode_digest("/zookeeper", b"x", STAT) != 0
    assert znode_digest("/", b"x", STAT) == znode_digest("", b"x", STAT)


# --- serving


def test_the_precalculated_digest_is_that_of_the_tree() -> None:
    tree = DataTree()
    digest = TreeDigest(tree)
    assert digest.finish_recovery() == []
    behind = [digest.precalculate(header, body) for header, body in TXNS]
    assert digest.latest() == ZxidDigest(0, digests()[0])
    for (header, body), entry, expected in zip(TXNS, behind, digests()[1:], strict=True):
        tree.apply(header, body, [])
        digest.applied(header.zxid)
        assert digest.latest() == ZxidDigest(header.zxid, expected)
        logged = decode_entry(encode(header, body) + entry)[2]
        assert logged == (None if type(body) is ErrorTxn else TxnDigest(2, expected))


def test_the_history_has_committed_txns_only() -> None:
    digest = TreeDigest(DataTree())
    digest.finish_recovery()
    body = SetDataTxn("/", b"x", 1)
    for zxid in range(1, 2 * HISTORY_EVERY + 1):
        digest.precalculate(TxnHeader(1, 1, zxid, zxid, opcodes.SET_DATA), body)
    digest.applied(2 * HISTORY_EVERY - 1)
    assert [each.zxid for each in digest.history()] == [HISTORY_EVERY]


def test_recent_znodes_are_forgotten() -> None:
    tree = DataTree()
    digest = TreeDigest(tree)
    digest.finish_recovery()
    for zxid in range(1, 10_001):
        header, body = TxnHeader(1, 1, zxid, zxid, 1), CreateTxn(f"/{zxid}", b"", OPEN_ACL, False, zxid)
        digest.precalculate(header, body)
        tree.apply(header, body, [])
        digest.applied(zxid)
    assert len(digest._recent) < 5000
    assert digest.latest().digest == digest_of(tree.nodes.items())


# --- recovery


@pytest.mark.parametrize("at", range(len(TXNS) + 1))
def test_a_correct_log_has_no_mismatch(at: int) -> None:
    tree, digest = loaded(at, ZxidDigest(at, digests()[at]))
    replay(tree, digest, at + 1, {})
    assert digest.finish_recovery() == []
    assert digest.latest() == ZxidDigest(len(TXNS), digests()[-1])


def test_a_wrong_digest_is_reported_and_the_recovery_goes_on() -> None:
    tree, digest = loaded(0, None)
    replay(tree, digest, 1, {3: 99, 5: 98})
    [(name, fields)] = digest.finish_recovery()
    assert name == "digest_mismatch"
    assert fields == {"zxid": 3, "expected": 99, "found": digests()[3], "mismatches": 2}
    assert digest.latest().digest == digests()[-1]


def test_the_digest_of_a_snapshot_is_compared() -> None:
    _, digest = loaded(4, ZxidDigest(4, 1))
    assert digest.first_mismatch == (4, 1, digests()[4])


def test_a_fuzzy_snapshot_is_compared_at_the_zxid_of_its_digest() -> None:
    """The snapshot is named after zxid 2, but contains the txns up to 5."""
    source, tree = grown(5), DataTree()
    tree.load(source.acl_table(), source.dump(), 2)
    digest = TreeDigest(tree)
    digest.snapshot_loaded(2, ZxidDigest(5, digests()[5]))
    replay(tree, digest, 3, {})
    assert digest.mismatches == 0
    assert digest.finish_recovery() == []
    assert digest.latest().digest == digests()[-1]


@pytest.mark.parametrize("contained", range(2, len(TXNS)))
@pytest.mark.parametrize(("wrong", "mismatches"), [({}, 0), ({len(TXNS): 99}, 1)])
def test_a_fuzzy_snapshot_without_a_digest_is_compared_from_the_first_match(
    contained: int, wrong: dict[int, int | None], mismatches: int
) -> None:
    """A snapshot that a leader has sent has no digest. This one is named after zxid 1, but contains later txns."""
    source, tree = grown(contained), DataTree()
    tree.load(source.acl_table(), source.dump(), 1)
    digest = TreeDigest(tree)
    digest.snapshot_loaded(1, None)
    replay(tree, digest, 2, wrong)
    assert digest.mismatches == mismatches


def test_a_snapshot_without_a_digest_that_never_matches_is_reported() -> None:
    tree, digest = loaded(2, None)
    replay(tree, digest, 3, dict.fromkeys(range(len(TXNS) + 1), 99))
    assert [(name, fields["zxid"]) for name, fields in digest.finish_recovery()] == [("digest_mismatch", 3)]


def test_a_log_that_ends_before_the_digest_of_the_snapshot() -> None:
    tree, digest = loaded(2, ZxidDigest(99, 1))
    replay(tree, digest, 3, {})
    assert digest.finish_recovery() == [("snapshot_ahead_of_log", {"zxid": 99, "log_zxid": len(TXNS)})]
    assert digest.latest().digest == digests()[-1]


@pytest.mark.parametrize("promised", [None, ZxidDigest(0, 5), ZxidDigest(1, 5)], ids=["none", "empty", "of before"])
def test_a_snapshot_without_a_usable_digest(promised: ZxidDigest | None) -> None:
    tree, digest = loaded(2, promised)
    replay(tree, digest, 3, dict.fromkeys(range(1, 8)))  # digests were enabled late, so the first txns have none
    assert digest.finish_recovery() == []


def test_a_digest_of_another_version_is_not_compared() -> None:
    tree, digest = loaded(0, None)
    header, body = TXNS[0]
    tree.apply(header, body, [])
    digest.after_replay(1, TxnDigest(3, 1))
    assert digest.mismatches == 0


def test_the_signed_digest_is_javas() -> None:
    assert ZxidDigest(1, (1 << 64) - 5).signed == -5
    assert ZxidDigest(1, 5).signed == 5


def test_closing_a_session_spares_its_znode_that_txns_in_flight_gave_to_another() -> None:
    tree = grown(3)
    digest = TreeDigest(tree)
    digest.finish_recovery()
    in_flight = [
        (TxnHeader(SESSION, 1, 4, 1004, opcodes.DELETE), DeleteTxn("/a/e")),
        (TxnHeader(SESSION + 1, 1, 5, 1005, opcodes.CREATE), CreateTxn("/a/e", b"", OPEN_ACL, True, 3)),
        (TxnHeader(SESSION, 1, 6, 1006, opcodes.CLOSE_SESSION), CloseSessionTxn([])),
    ]
    for header, body in in_flight:
        digest.precalculate(header, body)
    for header, body in in_flight:
        tree.apply(header, body, [])
    digest.applied(6)
    assert "/a/e" in tree.nodes
    assert digest.latest().digest == digest_of(tree.nodes.items())
