"""Reads the records of `--feed-from`: the lines of a text file, the values of a JSON file, or the files of a folder."""

import json
import os
import re
from collections.abc import Iterator, Sequence
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from brokerdemo.plurals import plural, some
from coordination.text_files import TextFileError, read_bytes, read_records

NUMBER = "{n}"
FOLDER_BYTES_MAX = 512 << 20
HOW_BINARY = "to feed bytes unchanged, name a folder with one file for each record"
SKIPPED_SHOWN = 20
_SYSTEM_FILE = re.compile(
    r"\..*|(eh)?thumbs(_vista)?\.db|desktop\.ini|icon\r|~\$.*|.*[:\uf03a]zone\.identifier", re.IGNORECASE
)
_JSON_STRING = re.compile(r'"(?:[^"\\]|\\.)*+"?')
_JSON_VALUE_START = re.compile(r"[^\s,]")

Template = tuple[bytes | None, bytes]
"""The key and the value of a record."""


class Contents(NamedTuple):
    templates: list[Template]
    warnings: list[str]


def read_folder(path: Path, key_delimiter: str) -> Contents:
    """Return one record for each file, sorted by name. Raises `TextFileError`."""
    try:
        entries = {
            entry: entry.is_file() and not _SYSTEM_FILE.fullmatch(entry.name) for entry in sorted(path.iterdir())
        }
        files = [entry for entry, is_record in entries.items() if is_record]
        total_bytes = sum(file.stat().st_size for file in files)
    except OSError as error:
        raise TextFileError(path, error.strerror or str(error)) from error
    if total_bytes > FOLDER_BYTES_MAX:
        raise TextFileError(path, f"its files have {total_bytes:,} bytes, and the limit is {FOLDER_BYTES_MAX:,}")
    skipped = [entry.name + ("/" if entry.is_dir() else "") for entry, is_record in entries.items() if not is_record]
    note = f"skipped subfolders, hidden files and system files: {some(skipped, SKIPPED_SHOWN)}"
    if skipped and not files:
        raise TextFileError(path, f"has no records; {note}")
    templates = [(_split(os.fsencode(file.name), key_delimiter, file, None)[0], read_bytes(file)) for file in files]
    return Contents(templates, [f"{path}: {note}"] if skipped else [])


def read_file(path: Path, key_delimiter: str) -> Contents:
    """Return one record for each line or, if JSON spans lines, for each of its values. Raises `TextFileError`.

    Invalid JSON is an error only in a file that is named `.json`. Any other file may hold malformed lines on purpose.
    """
    text, conversion = read_records(path)
    warnings = [f"{path}: {conversion}; {HOW_BINARY}"] if conversion else []
    if "\r" in text and _is_cr_a_line_ending(text):
        text = text.replace("\r", "\n")
    elif "\r" in text:
        warnings.append(f"{path}: a carriage return within a line is part of its record")
    lines = {number: line for number, line in enumerate(text.split("\n"), 1) if line.strip()}
    is_named_json = path.suffix.lower() == ".json"
    if _has_json_across_lines(list(lines.values()), key_delimiter, is_named_json=is_named_json):
        try:
            if key_delimiter:
                raise TextFileError(path, "has JSON that spans several lines, but with -K each line is a record")
            values = list(_json_values(text, path))
        except TextFileError as error:
            if is_named_json:
                raise
            warnings.append(f"{error}; each line is fed as it is")
        else:
            warnings.append(f"{path} is indented JSON, and gives {plural(len(values), 'record')}")
            return Contents([(None, value.encode()) for value in values], warnings)
    if len(lines) == 1 and not key_delimiter and text.lstrip().startswith("[") and _is_json(text):
        warnings.append(f"{path} is a JSON array on one line, which is one record; indent it to feed its elements")
    templates = {number: _split(line.encode(), key_delimiter, path, number) for number, line in lines.items()}
    others = [number for number, (_, value) in templates.items() if not _is_json(value.decode(errors="replace"))]
    if others and len(others) < len(templates) / 2 and any(value.startswith(b'{"') for _, value in templates.values()):
        warnings.append(f"{path}:{others[0]}: this line is not JSON, unlike most others, and is fed as it is")
    return Contents(list(templates.values()), warnings)


def _split(line: bytes, key_delimiter: str, path: Path, number: int | None) -> Template:
    if not key_delimiter:
        return None, line
    key, delimiter, value = line.partition(os.fsencode(key_delimiter))
    if not delimiter:
        raise TextFileError(path, f"has no {key_delimiter!r} between a key and a value", number)
    return key, value


def _is_cr_a_line_ending(text: str) -> bool:
    """Return False if lone carriage returns may be data, as in HL7: line feeds separate records that are not JSON."""
    with_cr = (line for line in text.split("\n") if "\r" in line)
    return "\n" not in text.strip() or all(_is_json(part) for line in with_cr for part in line.split("\r"))


def _parsable(text: str) -> str:
    """Replace `{n}` with a number of the same length, so that positions stay valid."""
    return text.replace(NUMBER, "1" * len(NUMBER))


def _is_json(text: str) -> bool:
    try:
        json.loads(_parsable(text))
    except (ValueError, RecursionError):
        return False
    return True


def _has_json_across_lines(lines: Sequence[str], key_delimiter: str, *, is_named_json: bool) -> bool:
    """Return True if a line opens a JSON array or object that later lines continue, whether it is valid or not.

    A malformed record among complete ones, such as `{"id":`, is not continued. Users feed those on purpose.
    """
    depths = [_unclosed_brackets(line) for line in lines]
    last_closing = max((index for index, depth in enumerate(depths) if depth < 0), default=-1)
    for index, (line, following) in enumerate(pairwise(lines)):
        value = line.partition(key_delimiter)[2] if key_delimiter else line
        begins_like_json = any(_parsable(text).lstrip().startswith(("[", "{")) for text in (line, value))
        if depths[index] > 0 and (begins_like_json or is_named_json):
            is_inner_line = following[0].isspace() or following.rstrip().endswith(",") or line.strip() == "["
            if index < last_closing or is_inner_line:
                return True
    return False


def _unclosed_brackets(line: str) -> int:
    bare = _JSON_STRING.sub("", line)
    return bare.count("[") + bare.count("{") - bare.count("]") - bare.count("}")


def _json_values(text: str, path: Path) -> Iterator[str]:
    """Yield the text of each value in a series of JSON values. An array that spans lines yields its elements."""
    parsable, decoder = _parsable(text), json.JSONDecoder()

    def spans(start: int, stop: int) -> Iterator[tuple[int, int]]:
        while match := _JSON_VALUE_START.search(parsable, start, stop):
            _, start = decoder.raw_decode(parsable, match.start())
            yield match.start(), start

    try:
        for start, end in spans(0, len(text)):
            is_list_of_records = text[start] == "[" and "\n" in text[start:end]
            for value_start, value_end in spans(start + 1, end - 1) if is_list_of_records else [(start, end)]:
                yield text[value_start:value_end]
    except json.JSONDecodeError as error:
        line = min(error.lineno, text.rstrip().count("\n") + 1)
        raise TextFileError(path, f"not JSON: {error.msg} (column {error.colno})", line) from None
    except (ValueError, RecursionError):
        raise TextFileError(path, "its JSON is nested too deeply, or has a number that is too large") from None
