"""Tests for parsing connect strings and applying their chroot."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coordination.connect_string import parse
from coordination.errors import LocalProtocolError

GOOD = [
    ("localhost", (("localhost", 2181),), ""),
    ("2182", (("localhost", 2182),), ""),
    ("2182/app", (("localhost", 2182),), "/app"),
    ("localhost:2182", (("localhost", 2182),), ""),
    ("a:1,b:2,c", (("a", 1), ("b", 2), ("c", 2181)), ""),
    (" a:1 , b:2 ", (("a", 1), ("b", 2)), ""),
    ("[::1]:2181,[fe80::1]", (("::1", 2181), ("fe80::1", 2181)), ""),
    ("a:1/app", (("a", 1),), "/app"),
    ("a:1,b:2/app/x", (("a", 1), ("b", 2)), "/app/x"),
    ("a:1/", (("a", 1),), ""),
]
BAD = ["", "/app", ",", "a:b", "a:0", "a:65536", ":2181", "::1", "[::1", "[::1]x", "a:1/app/", "a:1//x", "a:1/../x"]


@pytest.mark.parametrize(("text", "addresses", "chroot"), GOOD)
def test_valid_connect_strings(text: str, addresses: tuple[tuple[str, int], ...], chroot: str) -> None:
    found = parse(text)
    assert (found.addresses, found.chroot) == (addresses, chroot)


@pytest.mark.parametrize("text", BAD)
def test_invalid_connect_strings_give_a_reason(text: str) -> None:
    with pytest.raises(LocalProtocolError) as raised:
        parse(text)
    assert len(str(raised.value)) > 20


@given(st.lists(st.text("abc", min_size=1), max_size=4).map(lambda names: "/" + "/".join(names)))
def test_client_path_reverses_server_path(path: str) -> None:
    for text in ("h", "h/app", "h/app/a"):
        where = parse(text)
        assert where.client_path(where.server_path(path)) == path
        assert where.server_path(path).startswith(where.chroot or "/")


def test_a_path_outside_the_chroot_is_left_alone() -> None:
    assert parse("h/app").client_path("/zookeeper/config") == "/zookeeper/config"
    assert parse("h/app").client_path("/apple") == "/apple"
