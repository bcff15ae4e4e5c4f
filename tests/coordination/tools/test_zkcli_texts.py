"""Compares the shell's output formats with those of Apache ZooKeeper 3.9."""

import pytest

from coordination import errors
from coordination.paths import why_invalid
from coordination.tools.commands import Exit
from coordination.tools.shell import zkcli_texts
from coordination.tools.shell.shell import split_line
from coordination.tools.shell.verbs_read import client_config
from coordination.wire.records import Acl, Stat

PATHS = {
    "/": "",
    "/a": "",
    "/a/b.c/..d": "",
    "": "Path length must be > 0",
    "a": "Path must start with / character",
    "/a/": "Path must not end with / character",
    "//": "Path must not end with / character",
    "/a//b": 'Invalid path string "/a//b" caused by empty node name specified @3',
    "/a/./b": 'Invalid path string "/a/./b" caused by relative paths not allowed @3',
    "/a/../b": 'Invalid path string "/a/../b" caused by relative paths not allowed @4',
    "/a/..": 'Invalid path string "/a/.." caused by relative paths not allowed @4',
    "/a\x00": 'Invalid path string "/a\x00" caused by null character not allowed @2',
    "/a\x01b": 'Invalid path string "/a\x01b" caused by invalid character @2',
    "/\uf000": 'Invalid path string "/\uf000" caused by invalid character @1',
}


@pytest.mark.parametrize(("path", "fault"), PATHS.items())
def test_invalid_path_messages(path: str, fault: str) -> None:
    assert why_invalid(path) == fault


@pytest.mark.parametrize("kind", errors.BY_CODE.values())
def test_every_error_has_a_message_and_an_exit_code(kind: type[errors.KeeperError]) -> None:
    error = kind("/a")
    assert "Unknown error" not in zkcli_texts.keeper_error(error) or kind.code in (-12, -122)
    assert zkcli_texts.exit_code(error) in (Exit.NO_NODE, Exit.REJECTED, Exit.NO_ANSWER)


def test_acls_are_parsed_and_formatted() -> None:
    acl, complaints = zkcli_texts.parse_acl("world:anyone:cdrwa,digest:u:h=:r,ip:10.0.0.0/8:w")
    assert acl == (Acl(31, "world", "anyone"), Acl(1, "digest", "u:h="), Acl(2, "ip", "10.0.0.0/8"))
    assert complaints == []
    assert zkcli_texts.acl_lines(acl[:1]) == "'world,'anyone\n: cdrwa"


def test_a_stat(monkeypatch: pytest.MonkeyPatch) -> None:
    stat = Stat(2, 3, 0, 1_000, 4, 5, 6, -(1 << 63), 7, 8, 9)
    lines = zkcli_texts.stat_lines(stat).splitlines()
    assert lines[0] == "cZxid = 0x2"
    assert lines[1].startswith("ctime = Thu Jan 01 ")
    assert lines[8] == "ephemeralOwner = 0x8000000000000000"
    assert zkcli_texts.stat_json(stat)["mZxid"] == "0x3"


def test_an_out_of_range_date_is_still_printed() -> None:
    assert zkcli_texts.java_date(1 << 90) == f"{1 << 90} ms since 1970"


def test_a_hex_dump() -> None:
    dump = zkcli_texts.hex_dump(b"hello\x00" + bytes(range(0x41, 0x50)))
    assert dump.splitlines()[1:] == [
        "         |  0  1  2  3  4  5  6  7  8  9  a  b  c  d  e  f |",
        "+--------+-------------------------------------------------+----------------+",
        "|00000000| 68 65 6c 6c 6f 00 41 42 43 44 45 46 47 48 49 4a |hello.ABCDEFGHIJ|",
        "|00000010| 4b 4c 4d 4e 4f                                  |KLMNO           |",
        "+--------+-------------------------------------------------+----------------+",
    ]
    assert zkcli_texts.hex_dump(b"") == ""


LINES = {
    "ls /": ["ls", "/"],
    "  create   /a  x ": ["create", "/a", "x"],
    'create "/with space" "a b"': ["create", "/with space", "a b"],
    "create /a 'it is'": ["create", "/a", "it is"],
    'create /a ""': ["create", "/a", ""],
    'set /a {"k":1}': ["set", "/a", '{"k":1}'],
    "": [],
    "   ": [],
}


@pytest.mark.parametrize(("line", "found"), LINES.items())
def test_lines_are_split_like_zkcli(line: str, found: list[str]) -> None:
    assert split_line(line) == found


def test_client_config_string() -> None:
    text = "server.1=a:2888:3888:participant;10.0.0.1:2181\nserver.2=b:2888:3888;2182\nversion=100000003"
    assert client_config(text) == "100000003 10.0.0.1:2181,0.0.0.0:2182"
    assert client_config("server.1=a:1:2:participant\nserver.2=b:1:2:observer\nversion=1") == "1 ,"
    assert client_config("") == " "
