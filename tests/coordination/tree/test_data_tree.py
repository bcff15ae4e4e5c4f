"""A model-based test of `Prep` and the data tree against a dict of paths, and tests of fuzzy snapshot replay.

Hypothesis chooses the operations and delays some commits. Validation must give the same results either way.
"""

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Never

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from coordination.auth.acl import Identity
from coordination.auth.authentication import AuthSettings
from coordination.errors import KeeperError
from coordination.processors.context import Settings
from coordination.processors.prep import next_version
from coordination.processors.proposals import ChangeRecord
from coordination.tree.data_tree import Change, DataTree
from coordination.tree.tree_digest import DIGEST_VERSION, digest_of
from coordination.tree.txn import CloseSessionTxn, CreateTxn, ErrorTxn, TxnHeader, decode_entry
from coordination.tree.znode import kind_of, owner_of_ttl, ttl_of_owner
from coordination.wire import opcodes
from coordination.wire.opcodes import EVENT_DELETED
from coordination.wire.records import OPEN_ACL, STAT, Acl, Stat
from coordination.wire.requests import CheckVersion, Create, Delete, Multi, SetData, WriteOperation
from tests.coordination.tree.invariants import check_invariants
from tests.example_counts import at_most

from .conftest import Server

NAMES = ["a", "b", "c"]
PATHS = st.lists(st.sampled_from(NAMES), min_size=1, max_size=3).map(lambda names: "/" + "/".join(names))
FLAGS = st.sampled_from([opcodes.PERSISTENT, opcodes.EPHEMERAL, opcodes.PERSISTENT_SEQUENTIAL, opcodes.CONTAINER])
SESSIONS = st.sampled_from([11, 22])
VERSIONS = st.sampled_from([-1, 0, 1, 2])


@dataclass
class Twin:
    """The model's counterpart of a znode."""

    data: bytes
    owner: int
    czxid: int
    mzxid: int
    pzxid: int
    version: int = 0
    created: int = 0
    children: set[str] = field(default_factory=set)


def parent(path: str) -> str:
    return path.rsplit("/", 1)[0] or "/"


class TreeAgainstADict(RuleBasedStateMachine):
    def __init__(self) -> None:
        super().__init__()
        self.server = Server(Settings(digest_enabled=True))
        self.tree, self.digest = self.server.tree, self.server.context.digest
        self.digest.finish_recovery()
        self.model = {"/": Twin(b"", 0, 0, 0, 0)}
        self.multi: list[WriteOperation] = []
        self.payloads: list[bytes] = []

    # --- deciding and applying

    @property
    def zxid(self) -> int:
        """The zxid that the next txn will get."""
        return self.server.proposals.last_zxid + 1

    def attempt(self, session: int, operation: WriteOperation) -> None:
        """Submit one request, and check that `Prep` succeeds or fails as the model predicts."""
        expected = self.model_code(session, operation, self.model)
        zxid, code = self.zxid, 0
        try:
            self.server.decide(operation, session)
        except KeeperError as error:
            code = error.code
            self.server.proposals.add(None, session, 1, operation.opcode, ErrorTxn(code))
        assert code == expected, operation
        if not code:
            self.model_apply(session, operation, self.model, zxid)

    @rule(session=SESSIONS, path=PATHS, data=st.binary(max_size=3), flags=FLAGS)
    def create(self, session: int, path: str, data: bytes, flags: int) -> None:
        opcode = opcodes.CREATE_CONTAINER if flags == opcodes.CONTAINER else opcodes.CREATE2
        self.attempt(session, Create(0, opcode, path, data, OPEN_ACL, flags))

    @rule(session=SESSIONS, path=PATHS, version=VERSIONS)
    def delete(self, session: int, path: str, version: int) -> None:
        self.attempt(session, Delete(0, path, version))

    @rule(session=SESSIONS, path=PATHS, data=st.binary(max_size=3), version=VERSIONS)
    def set_data(self, session: int, path: str, data: bytes, version: int) -> None:
        self.attempt(session, SetData(0, path, data, version))

    @rule(path=PATHS, version=VERSIONS)
    def add_check(self, path: str, version: int) -> None:
        self.multi.append(CheckVersion(0, path, version))

    @rule(path=PATHS, data=st.binary(max_size=3))
    def add_set(self, path: str, data: bytes) -> None:
        self.multi.append(SetData(0, path, data, -1))

    @rule(path=PATHS, flags=FLAGS)
    def add_create(self, path: str, flags: int) -> None:
        opcode = opcodes.CREATE_CONTAINER if flags == opcodes.CONTAINER else opcodes.CREATE
        self.multi.append(Create(0, opcode, path, b"m", OPEN_ACL, flags))

    @rule(path=PATHS)
    def add_delete(self, path: str) -> None:
        self.multi.append(Delete(0, path, -1))

    @precondition(lambda self: self.multi)
    @rule(session=SESSIONS)
    def commit_multi(self, session: int) -> None:
        """Submit a multi. The model applies it to a copy, which it keeps only if all operations succeed."""
        operations, self.multi = self.multi, []
        trial = {path: Twin(**{**vars(node), "children": set(node.children)}) for path, node in self.model.items()}
        codes = []
        for operation in operations:
            codes.append(self.model_code(session, operation, trial))
            if codes[-1]:
                break
            self.model_apply(session, operation, trial, self.zxid)
        body = self.server.decide(Multi(1, operations), session)
        said = [part.code for _, part in body.parts if isinstance(part, ErrorTxn)]
        if codes[-1]:
            assert said == [0] * (len(codes) - 1) + [codes[-1]] + [-2] * (len(operations) - len(codes))
        else:
            assert said == []
            self.model = trial

    @rule(session=SESSIONS)
    def close_session(self, session: int) -> None:
        zxid = self.zxid
        body = self.server.close_session(session)
        owned = {path for path, node in self.model.items() if node.owner == session}
        assert body.paths is not None
        assert set(body.paths) == owned
        for path in owned:
            self.model_apply(session, Delete(0, path, -1), self.model, zxid)

    @rule(count=st.integers(1, 5))
    def apply(self, count: int) -> None:
        """Commit up to `count` of the txns in flight, which were logged with their digests."""
        self.payloads += self.server.proposals.take()
        self.server.context.wall_ms += 1
        for payload in self.payloads[:count]:
            header, _, digest = decode_entry(payload)
            self.server.apply(1)
            counted = digest_of(self.tree.nodes.items())
            assert self.digest.latest() == (header.zxid, counted, DIGEST_VERSION)
            assert digest == (None if header.type == opcodes.ERROR else (DIGEST_VERSION, counted))
        del self.payloads[:count]

    @invariant()
    def once_all_is_applied_both_are_the_same(self) -> None:
        check_invariants(self.tree)
        if self.server.proposals.outstanding:
            return
        changes = self.server.proposals.changes
        assert (len(changes), changes._created, changes._by_path) == (0, {}, {})
        found = {path: node for path, node in self.tree.nodes.items() if not path.startswith("/zookeeper")}
        assert set(found) == set(self.model)
        for path, twin in self.model.items():
            node, stat = found[path], Stat(*STAT.unpack(found[path].stat))
            children = set(node.children or ()) - {"zookeeper"}
            extra = 1 if path == "/" else 0  # /zookeeper itself, which no txn created
            assert children == twin.children
            assert (node.data, stat.version, stat.czxid, stat.mzxid, stat.pzxid) == (
                twin.data,
                twin.version,
                twin.czxid,
                twin.mzxid,
                twin.pzxid,
            )
            assert stat.cversion == 2 * twin.created - len(twin.children) - extra
            assert stat.num_children == len(twin.children) + extra
            assert stat.ephemeral_owner == (max(0, twin.owner))
        twin_tree = DataTree()
        twin_tree.load(self.tree.acl_table(), list(self.tree.dump()), self.tree.last_zxid)
        assert {p: n.stat for p, n in twin_tree.nodes.items()} == {p: n.stat for p, n in self.tree.nodes.items()}

    # --- the model

    def model_path(self, operation: WriteOperation, model: dict[str, Twin]) -> str:
        if isinstance(operation, Create) and operation.flags == opcodes.PERSISTENT_SEQUENTIAL:
            above = model.get(parent(operation.path))
            return f"{operation.path}{above.created if above else 0:010d}"
        return operation.path

    def model_code(self, session: int, operation: WriteOperation, model: dict[str, Twin]) -> int:
        path = self.model_path(operation, model)
        above, node = model.get(parent(path)), model.get(path)
        if isinstance(operation, Create):
            if above is None:
                return -101
            if node is not None:
                return -110
            return -108 if above.owner > 0 else 0
        if isinstance(operation, Delete) and above is None:
            return -101
        if node is None:
            return -101
        assert isinstance(operation, (Delete, SetData, CheckVersion))
        if operation.version not in (-1, node.version):
            return -103
        return -111 if isinstance(operation, Delete) and node.children else 0

    def model_apply(self, session: int, operation: WriteOperation, model: dict[str, Twin], zxid: int) -> None:
        path = self.model_path(operation, model)
        above, name = model[parent(path)], path.rsplit("/", 1)[1]
        if isinstance(operation, Create):
            owner = {opcodes.EPHEMERAL: session, opcodes.CONTAINER: -1}.get(operation.flags, 0)
            model[path] = Twin(operation.data or b"", owner, zxid, zxid, zxid)
            above.created += 1
            above.pzxid = zxid
            above.children.add(name)
        elif isinstance(operation, Delete):
            del model[path]
            above.children.remove(name)
            above.pzxid = zxid
        elif isinstance(operation, SetData):
            model[path].data = operation.data or b""
            model[path].version += 1
            model[path].mzxid = zxid


TreeAgainstADict.TestCase.settings = settings(max_examples=at_most(40), stateful_step_count=30, deadline=None)
TestTreeAgainstADict = TreeAgainstADict.TestCase


def test_applying_a_txn_twice_changes_nothing() -> None:
    """Replay must be idempotent, because a fuzzy snapshot may already contain the effect of a replayed txn."""
    steps: list[WriteOperation] = [
        Create(0, 1, "/a", b"1", OPEN_ACL, 0),
        Create(0, 1, "/a/b", b"2", OPEN_ACL, opcodes.EPHEMERAL),
        SetData(0, "/a", b"3", -1),
        Delete(0, "/a/b", -1),
        Create(0, 1, "/a/c", b"4", OPEN_ACL, 0),
    ]
    server = Server()
    for step in steps:
        server.decide(step)
    server.apply()
    tree = server.tree
    before = {path: node.stat for path, node in tree.nodes.items()}
    for header, body in server.txns[2:]:
        tree.apply(header, body, [])
    assert {path: node.stat for path, node in tree.nodes.items()} == before
    check_invariants(tree)


def test_owners() -> None:
    assert kind_of(0) == "plain"
    assert kind_of(-(1 << 63)) == "container"
    assert kind_of(0x1000026A63600CA) == "ephemeral"
    assert kind_of(owner_of_ttl(5000)) == "ttl"
    assert ttl_of_owner(owner_of_ttl(5000)) == 5000


def test_versions_skip_minus_one() -> None:
    """Versions skip -1 when they wrap around, because -1 means "any version" (ZOOKEEPER-4743)."""
    assert next_version(0x7FFFFFFF, -1, "/a") == -0x80000000
    assert next_version(-2, -1, "/a") == 0


class NotWalked(deque[ChangeRecord]):
    def __iter__(self) -> Iterator[Never]:
        raise AssertionError("looked through")


def test_no_decision_iterates_over_all_outstanding_changes() -> None:
    """Such a scan would be quadratic when one batch closes 10,000 sessions or rejects as many multis."""
    server = Server()
    server.proposals.changes._queue = NotWalked()
    for path, session in (("/kept", 22), ("/mine", 11), ("/mine too", 11)):
        server.decide(Create(1, opcodes.CREATE, path, b"", OPEN_ACL, opcodes.EPHEMERAL), session)
    rejected = server.decide(Multi(1, [Delete(1, "/mine", -1), Delete(1, "/none", -1)]))
    assert [opcode for opcode, _ in rejected.parts] == [opcodes.ERROR] * 2
    assert server.close_session(11).paths == ["/mine", "/mine too"]


def test_the_end_of_a_session_needs_one_change_record_for_all_ephemerals() -> None:
    """A session can own 100,000 ephemerals, and all clients wait while it is closed."""
    server = Server()
    changes = server.proposals.changes

    def create(path: str, session: int, flags: int = opcodes.EPHEMERAL) -> None:
        server.decide(Create(1, opcodes.CREATE, path, b"", OPEN_ACL, flags), session)

    create("/a", 11, opcodes.PERSISTENT)
    create("/b", 11, opcodes.PERSISTENT)
    for number in range(100):
        create(f"/a/{number}", 11)
        create(f"/b/{number}", 11)
    create("/b/other", 22)
    server.apply()
    assert len(server.close_session(11).paths or ()) == 200
    assert len(changes) == 3  # one record for all ephemerals, and one per parent
    server.decide(Delete(1, "/a", -1))  # it has no children now
    create("/b/0", 22)
    assert server.close_session(22).paths == ["/b/other", "/b/0"]
    server.apply(1)
    assert "/b/1" not in changes._by_path
    assert "/b/0" in changes._by_path  # the record of the later txn remains


def test_the_end_of_a_session_over_a_fuzzy_snapshot() -> None:
    """A fuzzy tree may lack znodes that the txn lists, have newer znodes at those paths, or have other ephemerals."""
    tree = DataTree()
    planted = (("/a", 0), ("/a/gone", 11), ("/a/later", 22), ("/a/full", 0), ("/a/full/x", 22), ("/a/left", 11))
    for zxid, (path, owner) in enumerate(planted, 1):
        body = CreateTxn(path, b"v", (Acl(31, "digest", f"{path}:x"),), bool(owner), -1)
        tree.apply(TxnHeader(owner or 11, 1, zxid, 1000, opcodes.CREATE), body, [])
    changes: list[Change] = []
    names = ["/a/gone", "/a/never", "/none/below", "/a/later", "/a/full", "/a/full/x"]
    tree.apply(TxnHeader(11, 1, 9, 1000, opcodes.CLOSE_SESSION), CloseSessionTxn(names), changes)
    assert {path for path in tree.nodes if not path.startswith("/zookeeper")} == {"/", "/a"}
    assert [change.path for change in changes] == ["/a/gone", "/a/later", "/a/full", "/a/left"]
    assert {(change.type, change.parent_acl) for change in changes} == {(EVENT_DELETED, tree.nodes["/a"].acl)}
    assert tree.ephemerals == {}
    assert tree.nodes["/a"].pzxid == 9
    check_invariants(tree)


def test_a_znode_without_its_acl_in_a_fuzzy_snapshot_permits_nothing() -> None:
    mine = (Acl(31, "digest", "me:x"),)
    stat, root = (7, 7, 1, 1, 0, 0, 0, 0, 7), (0,) * 9
    tree = DataTree()
    tree.load({}, [("/", b"", -1, root), ("/zookeeper", b"", -1, root), ("/late", b"v", 4, stat)], 5)
    check_invariants(tree)
    access = AuthSettings().access_control()
    assert not access.allows(tree.get("/late").acl, 31, (Identity("digest", "me:x"),))
    tree.replay(TxnHeader(11, 1, 7, 1, opcodes.CREATE), CreateTxn("/late", b"v", mine, False, 1))
    assert tree.get("/late").acl == mine
    check_invariants(tree)
