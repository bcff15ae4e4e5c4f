"""Tests for reading and rewriting text in the encodings and line endings that editors and shells produce."""

import codecs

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


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (None, "zoo.cfg: No such file"),
        (b"a\nb\n\x81", "zoo.cfg:3: not valid UTF-8"),
        (b"a=1\n" + "b=2".encode("utf-16-le"), "zoo.cfg:2: has a NUL"),
        ("a\nb".encode("utf-16")[:-1], "zoo.cfg: begins as UTF-16"),
        (TEXT.encode("cp1252"), "zoo.cfg:1: not valid UTF-8; it may be Windows-1252 .* Save the file as UTF-8"),
        (TEXT.encode("utf-16-le"), "zoo.cfg:1: .* UTF-16 without a byte order mark"),
        ("a=1".encode("utf-16-be"), "zoo.cfg:1: .* UTF-16 without a byte order mark"),
        ("a=1".encode("utf-32"), "zoo.cfg:1: .* UTF-32"),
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
    (link := file.with_name("link")).symlink_to(file)
    text_files.rewrite(link, "ü\n")
    assert text_files.read_text(file) == "ü\n"
    text_files.rewrite(link, TEXT)
    assert (file.read_bytes(), file.stat().st_mode & 0o777) == (FORMS[form].removeprefix(codecs.BOM_UTF8), mode)


def test_only_a_comment_in_a_file_of_settings_may_be_latin_1(file):
    file.write_bytes(content := "# Zürich\r\na=1\r\n".encode("latin-1"))
    text_files.rewrite(file, text_files.read_settings(file))
    assert file.read_bytes() == content
    file.write_bytes(content + TEXT.encode("latin-1"))
    with pytest.raises(TextFileError, match=r"zoo\.cfg:3: not valid UTF-8"):
        text_files.read_settings(file)


@given(
    st.lists(st.text("aü😀\u0a0a", max_size=4)),
    st.sampled_from(["utf-8", "utf-8-sig", "utf-16"]),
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


@pytest.mark.parametrize("data", [b"\xff", b"\xef\xbb", b"\x80\r\x81"])
def test_lines_that_are_not_utf_8_stay_as_they_are(data):
    splitter = LineSplitter()
    assert [*splitter.feed(data), *splitter.feed(b"")] == [data]


@pytest.mark.parametrize("data", [b"ok\n12345\n", b"ok\n123456", b"ok\n" + "é\n".encode("utf-16-le")])
def test_the_lines_before_a_bad_line_are_delivered(data):
    lines = LineSplitter(line_bytes_max=4).feed(data)
    assert next(lines) == b"ok"
    with pytest.raises(TextFileError, match="stdin:2: "):
        next(lines)


def test_a_short_first_line_is_delivered_at_once():
    assert list(LineSplitter().feed(b"a\n")) == [b"a"]


@pytest.mark.parametrize(
    ("text", "message"),
    [('{\n"a": }', "plan:2: not JSON"), ("9" * 5000, "too large"), ("[" * 100_000, "deeply"), (b'"\xff"', "UTF-8")],
    ids=lambda value: repr(value)[:12],
)
def test_invalid_json_is_named(text, message):
    with pytest.raises(TextFileError, match=message):
        text_files.parse_json(text, "plan")
