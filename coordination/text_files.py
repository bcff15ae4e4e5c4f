"""Reads and rewrites the text that users supply: settings, scripts, plans and standard input.

Editors and shells save the same text in many forms. Every function here accepts UTF-8 with or without a byte order mark
(BOM), UTF-16 and UTF-32 as PowerShell writes them, Windows line endings, and a missing final newline. Every problem is
raised as a `TextFileError` that names the file and, if known, the line. Messages never quote the text, which may be
secret.
"""

import codecs
import json
import math
import os
import re
from collections.abc import Iterator
from typing import Any, BinaryIO, NamedTuple

from coordination.durable_file import replace_file

FILE_BYTES_MAX = 64 << 20
SETTINGS_BYTES_MAX = 1 << 20
SETTINGS_LINES_MAX = 10_000
LINE_BYTES_MAX = 64 << 20
JSON_DEPTH_MAX = 400  # leaves room for the recursion of whatever prints or copies the value

WINDOWS = "cp1252"
"""The fallback encoding for most formats, which Notepad and Excel call ANSI."""
JAVA = "latin-1"
"""The fallback encoding for Java properties files."""

_CHUNK_BYTES = 1 << 16
# UTF-32 must come first, because its little-endian BOM starts with the UTF-16 one.
_BOMS = {
    codecs.BOM_UTF32_LE: "utf-32-le",
    codecs.BOM_UTF32_BE: "utf-32-be",
    codecs.BOM_UTF16_LE: "utf-16-le",
    codecs.BOM_UTF16_BE: "utf-16-be",
    codecs.BOM_UTF8: "utf-8",
}

_Path = str | os.PathLike[str]


class TextFileError(ValueError):
    """A file or stream cannot be read or parsed.

    The message is `name:line: reason`, or `name: reason` without a line.
    """

    def __init__(self, name: _Path, reason: str, line: int | None = None) -> None:
        super().__init__(name, reason, line)
        self.name, self.reason, self.line = os.fspath(name), reason, line

    def __str__(self) -> str:
        return f"{self.name}: {self.reason}" if self.line is None else f"{self.name}:{self.line}: {self.reason}"


def read_text(path: _Path, *, legacy: str = WINDOWS, bytes_max: int = FILE_BYTES_MAX) -> str:
    """Return a file's text, without a BOM and with `\\n` at the end of every line, including the last.

    A file that is neither marked by a BOM nor valid UTF-8 is decoded as `legacy`. Raises `TextFileError` if the file
    cannot be opened, is larger than `bytes_max`, or is not text.
    """
    return decode(read_bytes(path, bytes_max=bytes_max), path, legacy=legacy)


def read_settings(path: _Path, *, legacy: str = JAVA) -> str:
    """Read a file of settings, such as zoo.cfg, as `read_text` does. Its limits are lower, because parsing is slow."""
    text = read_text(path, legacy=legacy, bytes_max=SETTINGS_BYTES_MAX)
    if text.count("\n") > SETTINGS_LINES_MAX:
        raise TextFileError(path, f"longer than the limit of {SETTINGS_LINES_MAX:,} lines. Is it the right file?")
    return text


def read_stream(stream: BinaryIO, name: str = "stdin", *, bytes_max: int = FILE_BYTES_MAX) -> str:
    """Read a stream such as `sys.stdin.buffer` to the end, and decode it in the same way as `read_text`."""
    return decode(_read_at_most(stream, name, bytes_max), name)


def read_bytes(path: _Path, *, bytes_max: int = FILE_BYTES_MAX) -> bytes:
    """Return the bytes of a file that may be binary, such as a key store.

    Raises `TextFileError` if the file cannot be read or is larger than `bytes_max`.
    """
    if "\0" in os.fspath(path):
        raise TextFileError(repr(os.fspath(path)), "a file name cannot contain NUL")
    try:
        with open(path, "rb") as file:
            return _read_at_most(file, path, bytes_max)
    except OSError as error:
        raise TextFileError(path, error.strerror or str(error)) from error


def without_bom(data: bytes) -> bytes:
    """Convert data that starts with a BOM to plain UTF-8, and return other data unchanged. Used for secrets and PEM."""
    bom = next(filter(data.startswith, _BOMS), None)
    return data if bom is None else data[len(bom) :].decode(_BOMS[bom], "replace").encode()


def _read_at_most(stream: BinaryIO, name: _Path, bytes_max: int) -> bytes:
    data = bytearray()
    for chunk in _chunks(stream):  # the size of a pipe or a device is not known in advance
        data += chunk
        if len(data) > bytes_max:
            raise TextFileError(name, f"larger than the limit of {bytes_max:,} bytes. Is it the right file?")
    return bytes(data)


def _chunks(stream: BinaryIO) -> Iterator[bytes]:
    """Yield chunks of a stream as they arrive. This prefers `read1`, because `read` waits for a full chunk."""
    read = getattr(stream, "read1", stream.read)
    while chunk := read(_CHUNK_BYTES):
        yield chunk


def decode(data: bytes, name: _Path, *, legacy: str = WINDOWS) -> str:
    """Decode a file's bytes in the same way as `read_text`. `name` is used in error messages."""
    return _normalize(_decode(data, name, legacy).replace("\r\n", "\n").replace("\r", "\n"), name)


class Records(NamedTuple):
    """The result of `read_records`. `conversion` describes what was not UTF-8, and is empty if everything was."""

    text: str
    conversion: str


def read_records(path: _Path) -> Records:
    """Read a file of records as `read_text` does, but change as little of it as possible.

    Records may come from several sources, so a line of valid UTF-8 is kept even if other lines are not. A carriage
    return within a line is left to the caller.
    """
    data = read_bytes(path)
    if _encoding_of(data, WINDOWS).name in ("utf-8", WINDOWS):
        _normalize(data.decode(JAVA), path)  # rejects NUL, so that no single line is taken for UTF-16
        lines = [line.removeprefix(codecs.BOM_UTF8) for line in data.splitlines(keepends=True)]
        texts = [_decode(line, path, WINDOWS, first_line=number) for number, line in enumerate(lines, 1)]
        legacy = [number for number, line in enumerate(lines, 1) if texts[number - 1].encode() != line]
        text, conversion = "".join(texts), ""
        if legacy:
            count = "1 line" if len(legacy) == 1 else f"{len(legacy)} lines"
            conversion = f"{count} (the first is line {legacy[0]}) read as Windows-1252 and converted to UTF-8"
    else:
        text, conversion = _decode(data, path, WINDOWS), "its UTF-16 or UTF-32 text was converted to UTF-8"
    return Records(re.sub(r"(?<!\r)\r+\n", "\n", _normalize(text, path)), conversion)


def _decode(data: bytes, name: _Path, legacy: str, first_line: int = 1) -> str:
    bom, encoding = _encoding_of(data, legacy)
    try:
        return data[len(bom) :].decode(encoding)
    except UnicodeDecodeError as error:
        line = first_line + error.object[: error.start].decode(encoding).count("\n")
        expected = encoding if encoding != legacy else "utf-8"
        raise TextFileError(name, f"not valid {expected.upper()} text. Save the file as UTF-8.", line) from None


def _normalize(text: str, name: _Path) -> str:
    """Remove BOMs, which files joined with `cat` have on later lines too, and end the last line. Reject NUL."""
    text = text.replace("\n\ufeff", "\n").lstrip("\ufeff")
    if (nul := text.find("\0")) >= 0:
        reason = "has a NUL character: the file is binary, or a part of it is UTF-16. Save it as UTF-8 text."
        raise TextFileError(name, reason, text.count("\n", 0, nul) + 1)
    return text if not text or text.endswith("\n") else text + "\n"


class _Encoding(NamedTuple):
    bom: bytes
    name: str


def _encoding_of(data: bytes, legacy: str) -> _Encoding:
    for bom, name in _BOMS.items():
        if data.startswith(bom):
            return _Encoding(bom, name)
    # UTF-16 without a BOM: every format here begins with ASCII, so every other byte is zero.
    even, odd = data[0:4:2], data[1:4:2]
    if odd and all(even) and not any(odd):
        return _Encoding(b"", "utf-16-le")
    if odd and all(odd) and not any(even):
        return _Encoding(b"", "utf-16-be")
    try:
        data.decode()
    except UnicodeDecodeError:
        return _Encoding(b"", legacy)
    return _Encoding(b"", "utf-8")


def rewrite(path: _Path, text: str, *, legacy: str = WINDOWS, like: _Path | None = None) -> None:
    """Replace a user's file atomically and durably, keeping its encoding, BOM, line endings, mode and owner.

    `text` must use `\\n` line endings. If `path` is a symbolic link, its target is replaced. With `like`, the
    properties are copied from that file instead, as for a backup. The text is written as UTF-8 if there is no file to
    copy from, or if the legacy encoding cannot represent it. Raises `OSError`, or `TextFileError` if the old file
    cannot be read.
    """
    model = like or path
    if not os.path.exists(model):
        replace_file(os.path.realpath(path), text)
        return
    old = read_bytes(model)
    bom, encoding = _encoding_of(old, legacy)
    if "\r\n".encode(encoding) in old:
        text = text.replace("\n", "\r\n")
    try:
        content = bom + text.encode(encoding)
    except UnicodeEncodeError:
        content = text.encode()
    replace_file(os.path.realpath(path), content, like=os.stat(model))


def append_line(path: _Path, line: str, *, legacy: str = WINDOWS) -> None:
    """Append a line to a file in the file's own encoding, adding a missing final newline first.

    This rewrites the whole file, and raises the same errors as `rewrite`.
    """
    old = read_text(path, legacy=legacy) if os.path.exists(path) else ""
    rewrite(path, f"{old}{line}\n", legacy=legacy)


class LineSplitter:
    """Splits a stream into lines as its chunks arrive, with bounded memory and without I/O.

    Lines are bytes, because records and znode values need not be text. A stream that starts with a UTF-16 or UTF-32 BOM
    is converted to UTF-8. Any other stream is passed through, minus its line endings and a UTF-8 BOM. With `binary`,
    only the LF that ends each line is removed.
    """

    def __init__(self, name: str = "stdin", *, line_bytes_max: int = LINE_BYTES_MAX, binary: bool = False) -> None:
        self._name = name
        self._line_bytes_max = line_bytes_max
        self._binary = binary
        self._head = None if binary else b""  # the first bytes, until it is known whether they are a BOM
        self._decoder: codecs.IncrementalDecoder | None = None
        self._unfinished = bytearray()
        self.lines_read = 0
        """The number of lines yielded so far."""

    @property
    def is_converting(self) -> bool:
        """True if the stream starts with a UTF-16 or UTF-32 BOM, and is being converted to UTF-8."""
        return self._decoder is not None

    def feed(self, chunk: bytes) -> Iterator[bytes]:
        """Yield the lines that `chunk` completes, without their line endings. An empty chunk ends the stream.

        A line that is too long or cannot be decoded raises `TextFileError`, after the preceding lines have been
        yielded.
        """
        data, damaged = self._as_utf8(chunk)
        *lines, rest = data.split(b"\n")
        if not chunk and not damaged and (rest or (self._unfinished and not lines)):
            lines, rest = [*lines, rest], b""
        if lines and self._unfinished:
            lines[0] = bytes(self._unfinished) + lines[0]
            self._unfinished.clear()
        self._unfinished += rest
        for line in lines:
            if not self._binary:
                line = line.removesuffix(b"\r")
            if len(line) > self._line_bytes_max:
                raise self._too_long()
            self.lines_read += 1
            yield line
        if len(self._unfinished) > self._line_bytes_max + len(b"\r"):
            raise self._too_long()
        if damaged:
            reason = "the input starts as UTF-16 or UTF-32, but this line is invalid. Convert it to UTF-8."
            raise TextFileError(self._name, reason, self.lines_read + 1)

    def _as_utf8(self, chunk: bytes) -> tuple[bytes, bool]:
        """Convert as much of `chunk` as possible to UTF-8. Return the bytes, and whether invalid data follows them."""
        final = not chunk
        if self._head is not None:
            chunk = self._head + chunk
            if not final and any(bom.startswith(chunk) and bom != chunk for bom in _BOMS):
                self._head = chunk
                return b"", False
            self._head = None
            if bom := next(filter(chunk.startswith, _BOMS), b""):
                chunk = chunk[len(bom) :]
                if bom != codecs.BOM_UTF8:
                    self._decoder = codecs.getincrementaldecoder(_BOMS[bom])()
        if self._decoder is None:
            return chunk, False
        try:
            return self._decoder.decode(chunk, final).encode(), False
        except UnicodeDecodeError as error:
            return error.object[: error.start].decode(error.encoding).encode(), True

    def _too_long(self) -> TextFileError:
        reason = f"the line is longer than the limit of {self._line_bytes_max:,} bytes"
        return TextFileError(self._name, reason, self.lines_read + 1)


def read_lines(stream: BinaryIO, name: str = "stdin", *, line_bytes_max: int = LINE_BYTES_MAX) -> Iterator[bytes]:
    """Yield each line of a blocking stream such as `sys.stdin.buffer` as soon as it is complete. See `LineSplitter`."""
    splitter = LineSplitter(name, line_bytes_max=line_bytes_max)
    for chunk in _chunks(stream):
        yield from splitter.feed(chunk)
    yield from splitter.feed(b"")


def parse_json(text: str | bytes, name: _Path, *, line: int | None = None) -> Any:
    """Parse user-supplied JSON strictly, so that the result can be serialized as JSON again.

    Unlike `json.loads`, this rejects NaN, infinities and more than `JSON_DEPTH_MAX` levels of nesting, and raises only
    `TextFileError`. For a file with one value per line, pass the line number in `line`.
    """
    too_deep = TextFileError(name, f"JSON is nested deeper than the limit of {JSON_DEPTH_MAX} levels", line)
    try:
        value = json.loads(text, parse_constant=_finite, parse_float=_finite)
    except json.JSONDecodeError as error:
        raise TextFileError(name, f"not JSON: {error.msg} (column {error.colno})", line or error.lineno) from None
    except UnicodeDecodeError:
        raise TextFileError(name, "not JSON: not valid UTF-8 text", line) from None
    except ValueError:  # from `_finite`, or an integer with thousands of digits
        raise TextFileError(name, "a number is NaN, infinite or too large for JSON", line) from None
    except RecursionError:
        raise too_deep from None
    level = [value]
    for _ in range(JSON_DEPTH_MAX + 1):
        if not (containers := [each for each in level if isinstance(each, dict | list)]):
            return value
        level = [item for each in containers for item in (each.values() if isinstance(each, dict) else each)]
    raise too_deep


def _finite(number: str) -> float:
    if not math.isfinite(value := float(number)):
        raise ValueError(number)
    return value
