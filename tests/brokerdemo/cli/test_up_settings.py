"""Parsing of brokerdemo.toml, and the numeric limits of `up` and other commands."""

from collections.abc import Callable
from pathlib import Path

import pytest

from brokerdemo.cli.up_settings import OPTIONS, find_settings, parse_settings
from brokerdemo.cluster.processes import launcher
from brokerdemo.cluster.up_options import TopicSpec, UpOptions
from brokerdemo.common.errors import ClusterError
from tests.brokerdemo.cli.conftest import Cli

Read = Callable[..., UpOptions]


@pytest.fixture
def read(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Read:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", "/home/anna")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))

    def read(text: str, encoding: str = "utf-8") -> UpOptions:
        Path("brokerdemo.toml").write_bytes(text.encode(encoding))
        return parse_settings(find_settings({name.replace("-", "_"): None for name in OPTIONS}))

    return read


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_file_means_the_same_in_every_encoding(encoding: str, read: Read) -> None:
    lines = ["brokers = 3", "seed = 1", "[up]", "seed = 2", 'data = "~/Übung"', 'racks = "a, b"', 'topic = "x:1, y:2"']
    options = read("\r\n".join(lines), encoding)
    assert (options.brokers, options.seed, options.data, options.racks) == (3, 2, "/home/anna/Übung", ("a", "b"))
    assert options.topics == (TopicSpec(name="x", partitions=1), TopicSpec(name="y", partitions=2))


def test_a_value_in_windows_1252_is_refused(read: Read) -> None:
    with pytest.raises(ClusterError, match=r"brokerdemo\.toml:2: not valid UTF-8"):
        read('# für Anna\ndata = "Übung"', "cp1252")


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("seed = 1\nbrokers = ", "line 2"),
        ("brokres = 3\n[up]\nseed = 1", "'brokres' is not a setting"),
        ("like-kafka = true\nlike_kafka = false", "'like-kafka' is set twice"),
        ('brokers = 2\nbroker-ids = "1-3"', "is 2, but broker-ids names 3"),
        ("up = 3", "'up' is not a setting"),
        ("brokers = 3.5", "brokers: '3.5' is not a whole number"),
        ('topic = "t:00"', "topic: 't:00' is not a topic"),
        ("[name]", "'name' is a table"),
        ("racks = " + "[" * 5000, "nested too deeply"),
        ("seed = " + "9" * 5000, "too large"),
        ("seed = 0o" + "7" * 6000, "too large"),
        ("seed = 1\n[set" + " . 'a'.\"b\".c" * 500 + "]", ":2: a key has more than 16 parts"),
        ("set = " + "{a.b.c.d.e.f.g.h = " * 200 + "1" + "}" * 200, "nested too deeply"),
        (f"[set.{'a' * 1000}]\nb = 1", "too large"),
    ],
    ids=lambda value: value[:20],
)
def test_errors_name_the_file(text: str, says: str, read: Read) -> None:
    with pytest.raises(ClusterError, match=r"brokerdemo\.toml") as rejected:
        read(text)
    assert (rejected.value.code, says in str(rejected.value)) == (2, True), rejected.value


@pytest.mark.parametrize(
    ("line", "says"),
    [
        ("up -n 99999999999999", "between 1 and 200"),
        ("up --broker-ids 1-999999,1-999999", "between 1 and 200"),
        ("up --coordination 3 --observers 1000", "the limit is 90"),
        ("up --topic a:6000:1 --topic b:6000:1", "the limit is 10,000"),
        ("up --tls --base-port 65000", "leaves no room"),
        ("add 1000", "above the limit of 200"),
        ("topics create t -r 99999", "above the limit of 32,767"),
        ("topics alter t -p 99999999999", "above the limit of"),
        ("consume t --from 99999999999999999999", "above the limit of"),
        ("consume t --from ²", "expected beginning, end"),
        ("logs --tail " + "9" * 5000, "above the limit of"),
    ],
    ids=lambda value: value[:30],
)
def test_a_number_beyond_its_limit_is_refused_before_anything_starts(
    line: str, says: str, cli: Cli, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(launcher, "spawn_early", lambda: None)
    monkeypatch.setattr(launcher, "start", lambda options: pytest.fail("a cluster was started"))
    ran = cli(line)
    assert (ran.code, says in ran.err) == (2, True), ran.err
