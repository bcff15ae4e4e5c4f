"""A feed is read from a file, written to a topic, and read back."""

import pytest

from brokerdemo.client import admin
from brokerdemo.errors import ClusterError
from brokerdemo.external.commands import parse_bootstrap
from brokerdemo.harness.feed import Feed
from brokerdemo.harness.topic_reader import committed_offsets, committed_records


@pytest.mark.brokers(n=1, topics={})
async def test_a_feed_is_written_and_read_back(brokers, tmp_path):
    (tmp_path / "orders.txt").write_text('anna:{"id": {n}}\r\n\r\nk{n}:é', encoding="utf-16")
    await brokers.aio.create_topic("orders", partitions=1, rf=1)
    addresses = parse_bootstrap(brokers.aio.bootstrap)
    await Feed.read(tmp_path / "orders.txt", ":").write(addresses, "orders", records=3)
    assert [(record.key, record.value) for record in await committed_records(addresses, "orders")] == [
        (b"anna", b'{"id": 100001}'),
        (b"k100002", "é".encode()),
        (b"anna", b'{"id": 100003}'),
    ]
    assert await committed_offsets(addresses, "billing") == {}
    async with admin.connected(addresses) as client:
        await client.commit("billing", {("orders", 0): 2})
    assert await committed_offsets(addresses, "billing") == {("orders", 0): 2}


@pytest.mark.parametrize(("text", "error"), [("a:1\nb\n", "orders.txt:2: has no ':'"), ("\n", "has no records")])
def test_an_unusable_file_is_rejected(tmp_path, text, error):
    (tmp_path / "orders.txt").write_text(text)
    with pytest.raises(ClusterError, match=error):
        Feed.read(tmp_path / "orders.txt", ":")


def values_of(path, key_delimiter=""):
    feed = Feed.read(path, key_delimiter)
    return [feed.record(index)[1] for index in range(len(feed.templates))], " ".join(feed.warnings)


def test_only_lines_that_are_not_utf_8_are_converted_and_with_a_warning(tmp_path):
    (path := tmp_path / "orders.txt").write_bytes("Zoë\r\na\rb\n".encode())
    assert values_of(path) == (["Zoë".encode(), b"a\rb"], "")
    path.write_bytes("Zoë\n".encode() + "José\n".encode("latin-1"))
    values, warning = values_of(path)
    assert (values, "1 line (the first is line 2)" in warning) == (["Zoë".encode(), "José".encode()], True)
    path.write_text("Zoë", encoding="utf-16")
    assert "UTF-16" in values_of(path)[1]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (
            '[\n  {"id": {n}, "x": 1.10},\n  {\n    "id": [2]\n  }\n]\n',
            ['{"id": 100001, "x": 1.10}', '{\n    "id": [2]\n  }'],
        ),
        ('{\n  "id": 1\n}\n{\n  "id": 2\n}\n', ['{\n  "id": 1\n}', '{\n  "id": 2\n}']),
        ("[1, 2]\n[3]\n", ["[1, 2]", "[3]"]),
        ("[1, 2]\n", ["[1, 2]"]),
        ("[warning] a\n[error] b\n", ["[warning] a", "[error] b"]),
    ],
)
def test_indented_json_is_one_record_for_each_value(tmp_path, text, expected):
    (path := tmp_path / "orders.json").write_text(text)
    assert values_of(path)[0] == [value.encode() for value in expected]


def test_the_files_of_a_folder_are_fed_unchanged(tmp_path):
    values = {"anna=1.bin": b"\x00\xff{n}\r\n", "bert=2.bin": b"", ".DS_Store": b"x"}
    for name, value in values.items():
        (tmp_path / name).write_bytes(value)
    records = Feed.read(tmp_path, "=").records("orders", 1, 2)
    assert [(record.key, record.value) for record in records] == [(b"anna", b"\x00\xff{n}\r\n"), (b"bert", b"")]
