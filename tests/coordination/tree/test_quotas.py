"""Quotas: parsing, the nearest limit, usage after every change, and rejections."""

from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from coordination.errors import KeeperError, MarshallingError, QuotaExceededError, from_code
from coordination.processors.context import Settings
from coordination.tree import quotas
from coordination.tree.data_tree import DataTree
from coordination.tree.quotas import Exceeded, encode, exceeded, limits_path, nearest, parse, usage_path
from coordination.tree.txn import ErrorTxn, MultiTxn
from coordination.wire import opcodes, requests
from coordination.wire.records import OPEN_ACL, STAT_BYTES, get_stat
from coordination.wire.requests import Create, Delete, Multi, SetData
from tests.coordination.processors.conftest import Machine
from tests.coordination.tree.invariants import check_invariants
from tests.example_counts import at_most

from .conftest import Server


@pytest.mark.parametrize(
    ("data", "numbers"),
    [
        (b"", {}),
        (b"count=5,bytes=-1", {"count": 5, "bytes": -1}),
        (
            b"count=4,bytes=5=;byteHardLimit=10;countHardLimit=6",
            {"count": 4, "bytes": 5, "byteHardLimit": 10, "countHardLimit": 6},
        ),
        (b"count=1,;,bytes=2", {"count": 1, "bytes": 2}),
        (b"count=+007,bytes=-00", {"count": 7, "bytes": 0}),
        (b"count=" + b"0" * 9000 + b"3", {"count": 3}),
        (b"count=9223372036854775807,bytes=-9223372036854775808", {"count": (1 << 63) - 1, "bytes": -(1 << 63)}),
    ],
)
def test_quota_data_is_parsed(data: bytes, numbers: dict[str, int]) -> None:
    assert parse(data) == numbers


@pytest.mark.parametrize(
    "data",
    [
        *(b"nonsense", b"count=", b"count=x", b",count=1", b"=", b"count=1 ,bytes=2", b"\xff", None),
        *(b"count=9223372036854775808", b"count=-9223372036854775809", b"bytes=" + b"9" * 9000),
    ],
)
def test_invalid_numbers_are_rejected(data: bytes | None) -> None:
    with pytest.raises(MarshallingError):
        parse(data)


@pytest.mark.parametrize(
    ("numbers", "data"),
    [
        ({}, b"count=-1,bytes=-1"),
        ({"count": 5}, b"count=5,bytes=-1"),
        (
            {"countHardLimit": 6, "byteHardLimit": 10, "bytes": 5},
            b"count=-1,bytes=5=;byteHardLimit=10;countHardLimit=6",
        ),
    ],
)
def test_quota_data_is_encoded(numbers: dict[str, int], data: bytes) -> None:
    assert encode(numbers) == data


@settings(max_examples=at_most(50))
@given(
    st.dictionaries(
        st.sampled_from(["count", "bytes", "countHardLimit", "byteHardLimit", "x"]), st.integers(-1, 1 << 62)
    )
)
def test_parse_reverts_encode(numbers: dict[str, int]) -> None:
    assert parse(encode(numbers)) == {"count": -1, "bytes": -1} | numbers


@pytest.mark.parametrize(
    ("limits", "count", "size", "found"),
    [
        (b"count=5,bytes=-1", 1, 0, []),
        (b"count=3,bytes=-1", 1, 0, [Exceeded("/a", "count", 3, 4, False)]),
        (b"count=-1,bytes=-1=;countHardLimit=3", 1, 0, [Exceeded("/a", "count", 3, 4, True)]),
        (b"count=2,bytes=-1=;countHardLimit=9", 1, 0, []),  # the hard limit overrides the soft one
        (b"count=1,bytes=1", 0, 0, []),  # a quantity that does not change is not checked
        (b"count=1,bytes=20", 0, -5, []),
        (b"count=9,bytes=14", 1, 5, [Exceeded("/a", "bytes", 14, 15, False)]),
        (
            b"count=3,bytes=1=;byteHardLimit=14",
            1,
            5,
            [Exceeded("/a", "count", 3, 4, False), Exceeded("/a", "bytes", 14, 15, True)],
        ),
        (b"count=0,bytes=-1", 1, 0, [Exceeded("/a", "count", 0, 4, False)]),
    ],
)
def test_limits(limits: bytes, count: int, size: int, found: list[Exceeded]) -> None:
    assert exceeded("/a", limits, b"count=3,bytes=10", count, size) == found


@pytest.mark.parametrize(
    ("path", "limited"),
    [("/a", "/a"), ("/a/b", "/a"), ("/a/b/c/d/e", "/a/b/c"), ("/ab", None), ("/", None), ("/zookeeper/quota/a", None)],
)
def test_the_nearest_limit_applies(path: str, limited: str | None) -> None:
    assert nearest({"/a", "/a/b/c"}, path) == limited


class LimitedServer(Server):
    """A test server with quotas, which commits every txn immediately."""

    def __init__(self) -> None:
        super().__init__(Settings(enforce_quota=True))

    def do(self, request: Create | SetData | Delete | Multi) -> None:
        body = self.decide(request)
        self.apply()
        for part in (part for _, part in body.parts) if isinstance(body, MultiTxn) else ():
            if isinstance(part, ErrorTxn) and part.code:
                raise from_code(part.code)

    def reports(self) -> list[dict[str, Any]]:
        return [event.fields for event in self.context.responses.take()[1]]

    def create(self, path: str, data: bytes = b"") -> None:
        self.do(Create(1, opcodes.CREATE, path, data, OPEN_ACL, 0))

    def limit(self, path: str, limits: bytes) -> None:
        at = quotas.QUOTA_ROOT
        for name in path.split("/")[1:]:
            at += "/" + name
            if at not in self.tree.nodes:
                self.create(at)
        self.create(limits_path(path), limits)
        self.create(usage_path(path), b"count=0,bytes=0")

    def sums(self, path: str) -> dict[str, int]:
        return parse(self.tree.nodes[usage_path(path)].data)


def test_usage_starts_with_the_present_znodes_and_follows_every_change() -> None:
    server = LimitedServer()
    for path, data in (("/a", b"1"), ("/a/b", b"22"), ("/other", b"333")):
        server.create(path, data)
    server.limit("/a", b"count=100,bytes=100")
    assert server.sums("/a") == {"count": 2, "bytes": 3}
    server.create("/a/c", b"4444")
    server.create("/other/x", b"1")
    assert server.sums("/a") == {"count": 3, "bytes": 7}
    server.do(SetData(1, "/a/c", b"", -1))
    assert server.sums("/a") == {"count": 3, "bytes": 3}
    server.do(Delete(1, "/a/b", -1))
    assert server.sums("/a") == {"count": 2, "bytes": 1}
    assert not server.reports()


def test_limits_of_the_root_are_stored_and_ignored() -> None:
    server = LimitedServer()
    server.limit("", b"count=1,bytes=1,countHardLimit=1")
    server.create("/a", b"22")
    assert server.tree.limited == set()


def test_the_stat_of_the_usage_znode_has_its_length() -> None:
    server = LimitedServer()
    server.create("/a")
    server.limit("/a", b"count=100,bytes=-1")
    node = server.tree.nodes[usage_path("/a")]
    for number in range(12):
        server.create(f"/a/{number}", b"x" * number)
        assert node.data is not None
        assert int.from_bytes(node.stat[52:56], "big") == len(node.data)


def test_a_hard_limit_rejects_and_a_soft_limit_is_reported() -> None:
    server = LimitedServer()
    server.create("/a")
    server.limit("/a", b"count=2,bytes=-1=;byteHardLimit=10")
    server.create("/a/1", b"12345")
    server.create("/a/2")
    assert server.reports() == [Exceeded("/a", "count", 2, 3, False)._asdict()]
    with pytest.raises(QuotaExceededError):
        server.create("/a/3", b"123456")
    with pytest.raises(QuotaExceededError):
        server.do(SetData(1, "/a/1", b"x" * 11, -1))
    server.do(SetData(1, "/a/1", b"x" * 10, -1))
    assert server.sums("/a") == {"count": 3, "bytes": 10}


def test_a_multi_is_rejected_as_a_whole() -> None:
    server = LimitedServer()
    server.create("/a")
    server.limit("/a", b"count=-1,bytes=-1=;countHardLimit=1")
    parts = [Create(0, opcodes.CREATE, path, b"", OPEN_ACL, 0) for path in ("/free", "/a/full")]
    with pytest.raises(QuotaExceededError):
        server.do(Multi(1, list(parts)))
    assert "/free" not in server.tree.nodes
    assert len(server.proposals.changes) == 0


def test_unreadable_limits_reject_writes_and_unreadable_usage_is_counted_again() -> None:
    server = LimitedServer()
    server.create("/a", b"12")
    server.limit("/a", b"count=5,bytes=-1")
    server.do(SetData(1, usage_path("/a"), b"nonsense", -1))
    server.do(SetData(1, limits_path("/a"), b"", -1))
    server.create("/a/1", b"3")
    assert server.sums("/a") == {"count": 2, "bytes": 3}
    server.do(SetData(1, limits_path("/a"), b"nonsense", -1))
    with pytest.raises(MarshallingError):
        server.create("/a/2")


def test_after_a_limit_is_deleted_the_one_above_applies() -> None:
    server = LimitedServer()
    server.create("/a")
    server.create("/a/b")
    server.limit("/a", b"count=-1,bytes=-1=;countHardLimit=3")
    server.limit("/a/b", b"count=-1,bytes=-1=;countHardLimit=1")
    with pytest.raises(QuotaExceededError):
        server.create("/a/b/c")
    server.do(Delete(1, limits_path("/a/b"), -1))
    server.create("/a/b/c")
    assert server.sums("/a")["count"] == 3
    with pytest.raises(QuotaExceededError):
        server.create("/a/b/d")


PATHS = ["/a", "/a/b", "/a/b/c", "/a/d", "/e"]
STEPS = st.lists(st.tuples(st.sampled_from("cds"), st.sampled_from(PATHS), st.binary(max_size=4)), max_size=30)


@settings(max_examples=at_most(50))
@given(STEPS, st.integers(0, 30), st.sampled_from(["/a", "/a/b"]))
def test_usage_is_always_that_of_the_subtree(steps: list[tuple[str, str, bytes]], when: int, limited: str) -> None:
    """The stored usage also matches the subtree after a snapshot has been written and loaded."""
    server = LimitedServer()
    for number, (what, path, data) in enumerate([*steps, ("c", "/e/last", b"")]):
        if number == when:
            server.limit(limited, b"count=1000,bytes=1000")
        try:
            if what == "c":
                server.create(path, data)
            elif what == "d":
                server.do(Delete(1, path, -1))
            else:
                server.do(SetData(1, path, data, -1))
        except KeeperError:
            continue
        if number >= when:
            inside = [
                node.data or b""
                for path, node in server.tree.nodes.items()
                if path == limited or path.startswith(limited + "/")
            ]
            assert server.sums(limited) == {"count": len(inside), "bytes": sum(map(len, inside))}
    loaded = DataTree()
    loaded.load(
        server.tree.acl_table(),
        list(server.tree.dump()),
        server.tree.last_zxid,
    )
    assert {path: node.data for path, node in loaded.nodes.items()} == {
        path: node.data for path, node in server.tree.nodes.items()
    }
    assert loaded.limited == server.tree.limited
    check_invariants(loaded)


@pytest.mark.parametrize(("limits", "sums"), [(None, b""), (b"nonsense", b""), (b"count=9", None), (b"count=9", b"x")])
def test_an_unreadable_quota_rejects_the_write(limits: bytes | None, sums: bytes | None) -> None:
    """As in Apache ZooKeeper, null quota data is an error, not the same as an empty string."""
    with pytest.raises(MarshallingError):
        exceeded("/a", limits, sums, 1, 0)


def test_limits_must_be_readable_even_without_a_usage_znode() -> None:
    server = LimitedServer()
    server.create("/a")
    server.limit("/a", b"nonsense")
    server.do(Delete(1, usage_path("/a"), -1))
    with pytest.raises(MarshallingError):
        server.create("/a/b")
    server.do(Delete(1, limits_path("/a"), -1))
    server.create("/a/b")


def test_the_reply_to_a_create_has_the_stat_of_the_given_data() -> None:
    """The server immediately overwrites a new usage znode's data, but the reply must describe the data as sent."""
    machine = Machine()
    client = machine.client()
    given = b"count=0,bytes=0"
    for path, data in (("/q", b"x" * 50), ("/zookeeper/quota/q", b""), (usage_path("/q"), given)):
        answer = client.call(requests.Create(1, opcodes.CREATE2, path, data, OPEN_ACL, 0))
    stat, _ = get_stat(answer.body, len(answer.body) - STAT_BYTES, len(answer.body))
    assert stat.data_length == len(given)
    assert machine.pipeline.tree.get(usage_path("/q")).data == b"count=1,bytes=50"
