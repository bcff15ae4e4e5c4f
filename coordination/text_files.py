"""Reads and rewrites the text that users supply: settings, scripts, plans and standard input.

Text is UTF-8, or UTF-16 if a byte order mark (BOM) says so, as in the files of Notepad and PowerShell. No encoding is
guessed. Every problem is raised as a `TextFileError` that names the file and, if known, the line. Messages never quote
the text, which may be secret.
"""

import codecs
import json
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, BinaryIO

lazy import webencodings

from coordination.durable_file import replace_file

FILE_BYTES_MAX = 64 << 20
SETTINGS_BYTES_MAX = 1 << 20
SETTINGS_LINES_MAX = 10_000

_KEEP_BYTES = "surrogateescape"
_KEPT_BYTE_OUTSIDE_COMMENT = re.compile(r"^(?![ \t]*(#|!|//)).*[\udc80-\udcff]", re.MULTILINE)
_NOT_UTF8 = "not valid UTF-8; it may be Windows-1252 (ANSI) or Latin-1. Save the file as UTF-8."
_HAS_NUL = "has a NUL character, so it is binary, UTF-32, or UTF-16 without a byte order mark. Save it as UTF-8."

type _Path = str | os.PathLike[str]


class TextFileError(ValueError):
    """A file or stream cannot be read or parsed. The message is `name:line: reason`, or `name: reason`."""

    def __init__(self, name: _Path, reason: str, line: int | None = None) -> None:
        super().__init__(name, reason, line)
        self.name, self.reason, self.line = os.fspath(name), reason, line

    def __str__(self) -> str:
        return f"{self.name}: {self.reason}" if self.line is None else f"{self.name}:{self.line}: {self.reason}"


def read_bytes(path: _Path, *, bytes_max: int = FILE_BYTES_MAX) -> bytes:
    """Return the bytes of a file. Raises `TextFileError` if it cannot be read or is larger than `bytes_max`."""
    if "\0" in os.fspath(path):
        raise TextFileError(repr(os.fspath(path)), "a file name cannot contain NUL")
    try:
        with open(path, "rb") as file:
            return read_stream(file, path, bytes_max=bytes_max)
    except OSError as error:
        raise TextFileError(path, error.strerror or str(error)) from error


def read_stream(stream: BinaryIO, name: _Path, *, bytes_max: int) -> bytes:
    """Read a stream to its end. Raises `TextFileError` if it is larger than `bytes_max`."""
    data = stream.read(bytes_max + 1)
    if len(data) > bytes_max:
        raise TextFileError(name, f"larger than the limit of {bytes_max:,} bytes. Is it the right file?")
    return data


def decode(data: bytes, name: _Path, errors: str = "strict") -> str:
    """Return a file's text without BOMs, which files that were joined with `cat` have on later lines too."""
    try:
        text = webencodings.decode(data, "utf-8", errors)[0]
    except UnicodeDecodeError as error:
        if error.encoding != "utf-8":
            raise TextFileError(name, "begins as UTF-16, but not all of it is. Save the file as UTF-8.") from None
        raise TextFileError(name, _HAS_NUL if 0 in data else _NOT_UTF8, data.count(b"\n", 0, error.end) + 1) from None
    if "\0" in text:
        raise TextFileError(name, _HAS_NUL, text.count("\n", 0, text.index("\0")) + 1)
    return text.replace("\n\ufeff", "\n").lstrip("\ufeff")


def read_text(path: _Path, *, errors: str = "strict", bytes_max: int = FILE_BYTES_MAX) -> str:
    """Return a file's text, with `\\n` at the end of every line. Raises `TextFileError`."""
    text = re.sub(r"\r\n?", "\n", decode(read_bytes(path, bytes_max=bytes_max), path, errors))
    return text and text.removesuffix("\n") + "\n"


def read_settings(path: _Path) -> str:
    """Read a file of settings, such as zoo.cfg, as `read_text` does. Its limits are lower, because parsing is slow.

    A line that is a comment may have any encoding. Its bytes are kept as surrogates, which `rewrite` restores.
    """
    text = read_text(path, errors=_KEEP_BYTES, bytes_max=SETTINGS_BYTES_MAX)
    if text.count("\n") > SETTINGS_LINES_MAX:
        raise TextFileError(path, f"longer than the limit of {SETTINGS_LINES_MAX:,} lines. Is it the right file?")
    if invalid := _KEPT_BYTE_OUTSIDE_COMMENT.search(text):
        raise TextFileError(path, _NOT_UTF8, text.count("\n", 0, invalid.start()) + 1)
    return text


def without_bom(data: bytes) -> bytes:
    """Convert data that starts with a BOM to plain UTF-8, and return other data unchanged. Used for secrets and PEM."""
    text, encoding = webencodings.decode(data, "utf-8", "replace")
    return data.removeprefix(codecs.BOM_UTF8) if encoding.name == "utf-8" else text.encode()


def rewrite(path: _Path, text: str) -> None:
    """Replace a user's file atomically and durably, keeping its encoding, line endings, mode and owner.

    `text` must end its lines with `\\n`. A symbolic link is followed. Raises `OSError` or `TextFileError`.
    """
    old, encoding = webencodings.decode(read_bytes(path), "utf-8", "replace")
    if "\r\n" in old:
        text = text.replace("\n", "\r\n")
    bom = "" if encoding.name == "utf-8" else "\ufeff"
    replace_file(os.path.realpath(path), webencodings.encode(bom + text, encoding, _KEEP_BYTES), like=os.stat(path))


class LineSplitter:
    """Splits standard input into lines as its chunks arrive, with bounded memory and without I/O.

    Lines are bytes, because records and znode values need not be UTF-8. They lose their line endings and a BOM, and
    UTF-16 becomes UTF-8. With `binary`, only the LF that ends each line is removed.
    """

    def __init__(self, line_bytes_max: int = FILE_BYTES_MAX, *, binary: bool = False) -> None:
        self._line_bytes_max = line_bytes_max
        self._too_long = f"the line is longer than the limit of {line_bytes_max:,} bytes"
        self._binary = binary
        self._decoder = webencodings.IncrementalDecoder("utf-8", _KEEP_BYTES)
        self._unfinished = bytearray()
        self._number = 1  # of the next line

    @property
    def is_utf16(self) -> bool:
        return self._decoder.encoding is not None and self._decoder.encoding.name != "utf-8"

    def feed(self, chunk: bytes) -> Iterator[bytes]:
        """Yield the lines that `chunk` completes, or raise `TextFileError` at one. An empty chunk ends the input."""
        *lines, rest = (chunk if self._binary else self._as_utf8(chunk)).split(b"\n")
        if not chunk and (rest or self._unfinished):
            lines.append(rest)
        if lines:
            lines[0] = bytes(self._unfinished) + lines[0]
            self._unfinished.clear()
        self._unfinished += rest
        for line in lines:
            if not self._binary:
                line = line.removesuffix(b"\r").removeprefix(codecs.BOM_UTF8)
                if 0 in line:
                    raise self._error(_HAS_NUL)
            if len(line) > self._line_bytes_max:
                raise self._error(self._too_long)
            self._number += 1
            yield line
        if len(self._unfinished) > self._line_bytes_max + len(b"\r"):
            raise self._error(self._too_long)

    def _as_utf8(self, chunk: bytes) -> bytes:
        # The decoder waits for three bytes to look for a BOM, which would hold back a first line such as `a`.
        is_short_line = self._decoder.encoding is None and len(chunk) < 3 and chunk.endswith(b"\n")
        try:
            return self._decoder.decode(chunk, final=is_short_line or not chunk).encode(errors=_KEEP_BYTES)
        except UnicodeDecodeError:
            raise self._error("begins as UTF-16, but this line or a later one is not. Save it as UTF-8.") from None

    def _error(self, reason: str) -> TextFileError:
        return TextFileError("stdin", reason, self._number)


def parse_json(text: str | bytes, name: _Path, *, line: int | None = None) -> Any:
    """Call `json.loads`, and raise only `TextFileError`. For a file with one value per line, pass the `line`."""
    with json_errors(name, line):
        return json.loads(text)


@contextmanager
def json_errors(name: _Path, line: int | None = None) -> Iterator[None]:
    """Turn the errors of a JSON decoder into `TextFileError`."""
    try:
        yield
    except json.JSONDecodeError as error:
        raise TextFileError(name, f"not JSON: {error.msg} (column {error.colno})", line or error.lineno) from None
    except UnicodeDecodeError:
        raise TextFileError(name, _NOT_UTF8, line) from None
    except ValueError, RecursionError:
        raise TextFileError(name, "its JSON is nested too deeply, or has a number that is too large", line) from None
