"""Tests for reading and rewriting text in the encodings and line endings that editors and shells produce."""

import codecs
import io
import json
import os

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coordination import text_files
from coordination.text_files import LineSplitter, TextFileError

TEXT = "dataDir=/var/lib/zürich\nclientPort=2181\n"
CRLF = TEXT.replace("\n", "\r\n")
FORMS = {
    "utf-8": TEXT.encode(),
    "crlf": CRLF.encode(),
    "bom": codecs.BOM_UTF8 + CRLF.encode(),
    "powershell": codecs.BOM_UTF16_LE + CRLF.encode("utf-16-le"),
    "utf-16-be": codecs.BOM_UTF16_BE + TEXT.encode("utf-16-be"),
    "utf-16-without-bom": TEXT.encode("utf-16-le"),
    "utf-32": codecs.BOM_UTF32_LE + TEXT.encode("utf-32-le"),
    "ansi": CRLF.encode("cp1252"),
}
IRREGULAR_FORMS = {
    "no-final-newline": TEXT.rstrip().encode(),
    "cr": TEXT.replace("\n", "\r").encode(),
    "joined": b"".join(line.encode("utf-8-sig") for line in TEXT.splitlines(keepends=True)),
}


@pytest.fixture
def file(tmp_path):
    return tmp_path / "zoo.cfg"


@pytest.mark.parametrize("form", FORMS | IRREGULAR_FORMS)
def test_every_form_gives_the_same_text(file, form):
    file.write_bytes((FORMS | IRREGULAR_FORMS)[form])
    assert text_files.read_text(file) == TEXT
    assert text_files.read_stream(io.BytesIO(file.read_bytes())) == TEXT


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (None, "zoo.cfg: No such file"),
        (b"a\nb\n\x81", "zoo.cfg:3: not valid UTF-8"),
        (b"a=1\n" + "b=2".encode("utf-16-le"), "zoo.cfg:2: has a NUL"),
        ("a\nb".encode("utf-16")[:-1], "zoo.cfg:2: not valid UTF-16"),
        (b"x" * 101, "zoo.cfg: larger than the limit of 100 bytes"),
    ],
)
def test_errors_name_the_file_and_the_line(file, content, message):
    if content is not None:
        file.write_bytes(content)
    with pytest.raises(TextFileError, match=message):
        text_files.read_text(file, bytes_max=100)


def test_an_endless_file_is_refused():
    with pytest.raises(TextFileError, match="larger than"):
        text_files.read_text("/dev/zero", bytes_max=1 << 20)


@pytest.mark.parametrize("mode", [0o600, 0o664])
@pytest.mark.parametrize("form", FORMS)
def test_rewriting_keeps_encoding_line_ends_mode_and_links(file, form, mode):
    file.write_bytes(FORMS[form])
    file.chmod(mode)
    link, backup = file.with_name("link"), file.with_name("backup")
    link.symlink_to(file)
    text_files.rewrite(link, "ü\n")
    assert text_files.read_text(file) == "ü\n"
    text_files.rewrite(backup, TEXT, like=link)
    assert backup.read_bytes() == FORMS[form]
    assert [each.stat().st_mode & 0o777 for each in (file, backup)] == [mode, mode]


@pytest.mark.parametrize("old", [None, "é".encode(), "é".encode("utf-16"), "é\r\n".encode("cp1252")])
def test_append_line_adds_a_missing_final_newline(file, old):
    if old is not None:
        file.write_bytes(old)
    text_files.append_line(file, "日本")
    assert text_files.read_text(file) == ("é\n日本\n" if old else "日本\n")


@given(
    st.lists(st.text("aü😀\u0a0a", max_size=4)),
    st.sampled_from(["utf-8", "utf-8-sig", "utf-16", "utf-32"]),
    st.sampled_from(["\n", "\r\n"]),
    st.sampled_from(["", "last"]),
    st.integers(1, 9),
)
def test_lines_do_not_depend_on_encoding_or_chunks(lines, encoding, end, last, size):
    data = ("".join(line + end for line in lines) + last).encode(encoding)
    splitter = LineSplitter(line_bytes_max=16)
    chunks = [data[at : at + size] for at in range(0, len(data), size)]
    split = [line.decode() for chunk in [*chunks, b""] for line in splitter.feed(chunk)]
    assert split == lines + ([last] if last else [])


@pytest.mark.parametrize("data", [b"\xff", b"\xef\xbb", b"a\0b\0", b"\x80\r\x81"])
def test_binary_lines_stay_as_they_are(data):
    assert list(text_files.read_lines(io.BytesIO(data))) == [data]


@pytest.mark.parametrize("data", [b"ok\n12345\n", b"ok\n123456", "ok\n".encode("utf-16") + b"\0\xdca\0"])
def test_the_lines_before_a_bad_line_are_delivered(data):
    lines = LineSplitter(line_bytes_max=4).feed(data)
    assert next(lines) == b"ok"
    with pytest.raises(TextFileError, match="stdin:2: "):
        next(lines)


def test_a_line_is_delivered_while_its_pipe_is_open():
    read_end, write_end = os.pipe()
    with open(read_end, "rb") as reader, open(write_end, "wb", buffering=0) as writer:
        writer.write(b"\n")
        assert next(text_files.read_lines(reader)) == b""


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('{\n"a": }', "plan:2: not JSON"),
        ("[NaN]", "NaN"),
        ("-1e999", "infinite"),
        ("9" * 5000, "too large"),
        ("[" * 401 + "]" * 401, "deeper"),
        ("[" * 100_000, "deeper"),
        (b'"\xff"', "UTF-8"),
    ],
    ids=lambda value: repr(value)[:12],
)
def test_json_that_cannot_be_reserialized_is_rejected(text, message):
    with pytest.raises(TextFileError, match=message):
        text_files.parse_json(text, "plan")


def test_json_at_the_depth_limit_can_be_reserialized():
    text = "[" * 400 + "1.5" + "]" * 400
    assert "".join(json.dumps(text_files.parse_json(text, "plan"), indent=1).split()) == text
