"""A feed is read from a file, written to a topic, and read back."""

import pytest

from brokerdemo.common.errors import ClusterError
from brokerdemo.kafka.client import admin
from brokerdemo.kafka.client.client_config import parse_bootstrap
from brokerdemo.testing.harness.programs.feed import Feed
from tests.kafka_clients.committed import committed_offsets, committed_records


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


def test_a_carriage_return_within_a_line_is_kept(tmp_path):
    (path := tmp_path / "orders.txt").write_bytes("Zoë\r\na\rb\n".encode())
    assert values_of(path)[0] == ["Zoë".encode(), b"a\rb"]
    assert "a carriage return within a line" in values_of(path)[1]


@pytest.mark.parametrize(("encoding", "error"), [("cp1252", "2: .*Windows-1252"), ("utf-16-le", "2: .*UTF-16")])
def test_an_encoding_is_not_guessed(tmp_path, encoding, error):
    (path := tmp_path / "orders.txt").write_text("Anna\nZoë", encoding)
    with pytest.raises(ClusterError, match=f"orders.txt:{error}"):
        Feed.read(path)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (
            '[\n  {"id": {n}, "x": 1.10},\n  {\n    "id": [2]\n  }\n]\n',
            ['{"id": 100001, "x": 1.10}', '{\n    "id": [2]\n  }'],
        ),
        ('{\n  "id": 1\n}\n{\n  "id": 2\n}\n', ['{\n  "id": 1\n}', '{\n  "id": 2\n}']),
        ('{"orders": [\n  1\n]}', ['{"orders": [\n  1\n]}']),
        ('\n[{"id": "]"},\n{"id": 2}]', ['{"id": "]"}', '{"id": 2}']),
        ('{"id": 1}\n{"id":\n2}\n', ['{"id": 1}', '{"id":\n2}']),
        ("[1, 2]\n[3]\n", ["[1, 2]", "[3]"]),
        ("[1, 2]\n", ["1", "2"]),
    ],
)
def test_indented_json_is_one_record_for_each_value(tmp_path, text, expected):
    (path := tmp_path / "orders.json").write_text(text)
    assert values_of(path)[0] == [value.encode() for value in expected]


@pytest.mark.parametrize(
    ("text", "key_delimiter", "error"),
    [
        ('[\n  {"id": 1},\n  {"id": 2},\n]\n', "", r"json:[34]: not JSON"),
        ('// orders\n[\n  {"id": 1}\n]\n', "", "json:1: not JSON"),
        ('[\n{"id": 1},\n{"id": 2}\n', "", "json:3: not JSON"),
        ("{id: 1,\nname: 2}\n", "", "json:1: not JSON"),
        ('const orders = [\n  {"id": 1}\n];\n', "", "json:1: not JSON"),
        ("[\n]\n", "", "has no records"),
        ('anna:{"id": 1,\n"price": 2}\n', ":", "json:1: .* with -K each line is a record"),
    ],
)
def test_json_is_never_split_into_fragments(tmp_path, text, key_delimiter, error):
    (path := tmp_path / "orders.json").write_text(text)
    with pytest.raises(ClusterError, match=error):
        Feed.read(path, key_delimiter)


def test_a_line_that_is_not_json_among_json_lines_causes_a_warning(tmp_path):
    (path := tmp_path / "orders.jsonl").write_text('{"id": 1}\n// old\n{"id": {n}}\n')
    values, warning = values_of(path)
    assert (values[1], "jsonl:2: not JSON" in warning) == (b"// old", True)


@pytest.mark.parametrize(
    ("text", "expected"),
    [("[1, 2]\n", ["[1, 2]"]), ("1,2\n[warning] a\n", ["1,2", "[warning] a"]), ("[\n  1,\n  2\n]\n", ["1", "2"])],
)
def test_a_file_with_another_name_has_lines_unless_it_is_valid_indented_json(tmp_path, text, expected):
    (path := tmp_path / "orders.txt").write_text(text)
    assert values_of(path) == ([value.encode() for value in expected], "")


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
@pytest.mark.parametrize("endings", ["\n \n ", "\r\n \r\n \r", "\r \r \n", "\r \n \r\n", "\r\r\n \r\r\n \n"])
def test_every_form_of_a_text_file_gives_the_same_records(tmp_path, encoding, endings):
    lines = ['{"name": "Zoë"}', '{"id": 2}', '{"id": 3}']
    text = "".join(line + ending for line, ending in zip(lines, endings.split(" "), strict=True))
    (path := tmp_path / "orders.jsonl").write_bytes(text.encode(encoding))
    assert values_of(path)[0] == [line.encode() for line in lines]


def test_what_is_skipped_in_a_folder_is_named(tmp_path):
    for name in ("1.bin", "1.bin:Zone.Identifier", "Thumbs.db", "desktop.ini", "._1.bin"):
        (tmp_path / name).write_bytes(name.encode())
    (tmp_path / "old").mkdir()
    values, warning = values_of(tmp_path)
    assert values == [b"1.bin"]
    assert warning.endswith("._1.bin, 1.bin:Zone.Identifier, Thumbs.db, desktop.ini, old/")


def test_a_folder_that_is_too_large_is_not_read(tmp_path):
    for number in range(40):
        with (tmp_path / f"{number}.bin").open("wb") as sparse:
            sparse.truncate(60 << 20)
    with pytest.raises(ClusterError, match="the limit is 536,870,912"):
        Feed.read(tmp_path)


def test_the_files_of_a_folder_are_fed_unchanged(tmp_path):
    values = {"anna=1.bin": b"\x00\xff{n}\r\n", "bert=2.bin": b"", ".DS_Store": b"x"}
    for name, value in values.items():
        (tmp_path / name).write_bytes(value)
    records = Feed.read(tmp_path, "=").records("orders", 1, 2)
    assert [(record.key, record.value) for record in records] == [(b"anna", b"\x00\xff{n}\r\n"), (b"bert", b"")]


@pytest.mark.parametrize("key_delimiter", ["", "1"])
def test_malformed_json_is_fed_line_by_line_unless_the_file_is_named_json(tmp_path, key_delimiter):
    lines = ['{"id": 1}', '{"id": 12', '{"id": 13}}']
    (path := tmp_path / "orders.jsonl").write_text("\n".join(lines))
    feed = Feed.read(path, key_delimiter)
    assert [key_delimiter.encode().join(filter(None, record)).decode() for record in feed.templates] == lines
    assert "each line is fed as it is" in feed.warnings[0]
