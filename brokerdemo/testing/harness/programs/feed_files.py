"""Reads the records of `--feed-from`: the lines of a text file, the values of a JSON file, or the files of a folder."""

import json
import os
import re
from collections.abc import Iterator
from itertools import chain
from pathlib import Path
from typing import NamedTuple

from brokerdemo.common.plurals import some
from coordination.text_files import TextFileError, decode, json_errors, parse_json, read_bytes

NUMBER = "{n}"
FOLDER_BYTES_MAX = 512 << 20
HOW_BINARY = "to feed bytes unchanged, name a folder with one file for each record"
SKIPPED_SHOWN = 20
_SYSTEM_FILE = re.compile(
    r"\..*|(eh)?thumbs(_vista)?\.db|desktop\.ini|icon\r|~\$.*|.*[:\uf03a]zone\.identifier", re.IGNORECASE
)
_JSON_OBJECT_START = re.compile(rb"\s*\{(?!n\})")
_JSON_VALUE_START = re.compile(r"[^\s,]")

type Template = tuple[bytes | None, bytes]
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
    """Return one record for each line, or for each value of a JSON document. Raises `TextFileError`.

    Invalid JSON is an error only in a file that is named `.json`. Any other file may hold malformed lines on purpose.
    """
    text = decode(read_bytes(path), path)
    # Beside LF, a lone CR may be data, as in HL7.
    text = re.sub(r"(?<!\r)\r+(\n|\Z)" if "\n" in text.rstrip() else r"\r\n?", "\n", text)
    is_named_json = path.suffix.lower() == ".json"
    if not key_delimiter:
        try:
            values = _json_values(text, path)
        except TextFileError:
            if is_named_json:
                raise
        else:
            has_cr_between_objects = "\r" in text and text.startswith("{")
            is_indented = any("\n" in value for value in values)
            if is_named_json or has_cr_between_objects or is_indented:
                return Contents([(None, record.encode()) for record in _json_records(values, path)], [])
    lines = {number: line for number, line in enumerate(text.split("\n"), 1) if line.strip()}
    templates = {number: _split(line.encode(), key_delimiter, path, number) for number, line in lines.items()}
    warnings = [f"{path}: a carriage return within a line is part of its record"] if "\r" in text else []
    parts = filter(None, chain.from_iterable(templates.values()))
    is_meant_as_json = is_named_json or any(map(_JSON_OBJECT_START.match, parts))
    if is_meant_as_json:
        try:
            for number, (_, value) in templates.items():
                parse_json(_parsable(value.decode()), path, line=number)
        except TextFileError as error:
            if is_named_json:
                raise TextFileError(path, f"{error.reason}; with -K each line is a record", error.line) from None
            warnings.append(f"{error}; each line is fed as it is")
    return Contents(list(templates.values()), warnings)


def _split(line: bytes, key_delimiter: str, path: Path, number: int | None) -> Template:
    if not key_delimiter:
        return None, line
    key, delimiter, value = line.partition(os.fsencode(key_delimiter))
    if not delimiter:
        raise TextFileError(path, f"has no {key_delimiter!r} between a key and a value", number)
    return key, value


def _parsable(text: str) -> str:
    """Replace `{n}` with a number of the same length, so that positions stay valid."""
    return text.replace(NUMBER, "1" * len(NUMBER))


def _json_values(text: str, path: Path) -> list[str]:
    """Split a series of JSON values into their texts, which are fed as they are written."""
    parsable, decoder = _parsable(text.rstrip()), json.JSONDecoder()
    values, end = [], 0
    with json_errors(path):
        while start := _JSON_VALUE_START.search(parsable, end):
            _, end = decoder.raw_decode(parsable, start.start())
            values.append(text[start.start() : end])
    return values


def _json_records(values: list[str], path: Path) -> Iterator[str]:
    """Yield the values. An array yields its elements, unless it is one line among others."""
    for value in values:
        is_list_of_records = value.startswith("[") and (len(values) == 1 or "\n" in value)
        yield from _json_values(value[1:-1], path) if is_list_of_records else [value]
