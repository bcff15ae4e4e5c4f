"""Generates input records for a user's program from line templates, and writes them to a topic."""

import codecs
import json
import os
import re
from collections.abc import Iterable
from dataclasses import dataclass
from itertools import count
from pathlib import Path

import trio

from brokerdemo.client import real_time as time
from brokerdemo.client.connection import Address
from brokerdemo.client.event_loops import ProducerLoop
from brokerdemo.client.partitions import partition_of
from brokerdemo.client.producer import Producer, Report
from brokerdemo.errors import ClusterError, Code
from brokerdemo.harness.topic_reader import connected, partition_count
from brokerdemo.judge.matching import TopicRecord
from brokerdemo.kafka.record_batch import Record
from brokerdemo.plurals import plural
from coordination.text_files import TextFileError, decode, read_bytes

NUMBER = b"{n}"
FIRST_NUMBER = 100_001
"""The first value of `{n}`. It is large so that quantities, offsets and counters in outputs do not match it."""
_HOW = 'write one record on each line, such as {"id": {n}}; with -K : a line is KEY:VALUE'
_HOW_BINARY = "to feed bytes unchanged, name a folder with one file for each record"
_JSON_VALUE_START = re.compile(r"[^\s,]")


@dataclass(frozen=True, slots=True)
class Feed:
    """A cycle of (key, value) templates from which input records are generated. `{n}` becomes a running number."""

    templates: tuple[tuple[bytes | None, bytes], ...] = ((None, NUMBER),)
    is_binary: bool = False
    """True if the values are fed unchanged, even if they contain `{n}`."""
    warnings: tuple[str, ...] = ()
    """The ways in which the records differ from the lines of their file."""

    @classmethod
    def read(cls, path: Path, key_delimiter: str = "") -> "Feed":
        """Read the templates from a text file, or binary values from the files of a folder, sorted by name.

        The part of a line or a file name before `key_delimiter` is the key. Raises ClusterError (usage).
        """
        try:
            feed = cls._of_folder(path, key_delimiter) if path.is_dir() else cls._of_file(path, key_delimiter)
            if not feed.templates:
                raise TextFileError(path, "has no records")
        except TextFileError as error:
            raise ClusterError(Code.USAGE, f"--feed-from {error}", "", f"{_HOW}; {_HOW_BINARY}") from None
        return feed

    @classmethod
    def _of_folder(cls, path: Path, key_delimiter: str) -> "Feed":
        files = sorted(file for file in path.glob("[!.]*") if file.is_file())
        keys = (_split(os.fsencode(file.name), key_delimiter, file, None)[0] for file in files)
        return cls(tuple(zip(keys, map(read_bytes, files), strict=True)), is_binary=True)

    @classmethod
    def _of_file(cls, path: Path, key_delimiter: str) -> "Feed":
        lines, converted = _utf8_lines(path)
        warnings = [f"{path}: {converted} converted to UTF-8; {_HOW_BINARY}"] if converted else []
        if not key_delimiter and (values := _indented_json(lines)):
            warnings.append(f"{path} is indented JSON, so each of its {plural(len(values), 'value')} is one record")
            lines = values
        templates = (_split(line, key_delimiter, path, number) for number, line in enumerate(lines, 1) if line.strip())
        return cls(tuple(templates), warnings=tuple(warnings))

    def record(self, index: int) -> tuple[bytes | None, bytes]:
        """Return the key and the value of a record. The first one has index 0."""
        key, value = self.templates[index % len(self.templates)]
        number = b"%d" % (FIRST_NUMBER + index)
        return key and key.replace(NUMBER, number), value if self.is_binary else value.replace(NUMBER, number)

    def records(self, topic: str, partitions: int, count: int) -> list[TopicRecord]:
        """Return the first `count` records as `write` stores them in an empty topic."""
        records, ends = [], [0] * partitions
        for index in range(count):
            key, value = self.record(index)
            partition = _partition(index, key, partitions)
            records.append(TopicRecord(topic, partition, ends[partition], key, value))
            ends[partition] += 1
        return records

    async def write(
        self,
        bootstrap: Iterable[Address],
        topic: str,
        *,
        records: int | None = None,
        per_s: float | None = None,
        first: int = 0,
    ) -> None:
        """Write `records` records to a topic, or keep writing until cancelled if `records` is None.

        Each record is written exactly once, even across faults, at no more than `per_s` records per second. `first` is
        the index of the first record. Records without a key are spread round-robin over the partitions. Raises
        ClusterError (usage) if the brokers reject a record.
        """
        async with connected(bootstrap) as (connections, nursery):
            partitions = await partition_count(connections, topic)
            producer = Producer(topic, partitions)
            sending = ProducerLoop(producer, connections, nursery, _raise_if_rejected)
            nursery.start_soon(sending.run)
            start_s = trio.current_time()
            for index in count() if records is None else range(records):
                if per_s and start_s + index / per_s > trio.current_time():
                    await trio.sleep_until(start_s + index / per_s)
                key, value = self.record(first + index)
                partition = _partition(first + index, key, partitions)
                producer.add(partition, Record(value, key, time.time_ns() // 1_000_000), time.monotonic_ns())
                sending.recheck()
                await trio.lowlevel.checkpoint()
            await sending.drain()


def _partition(index: int, key: bytes | None, partitions: int) -> int:
    return index % partitions if key is None else partition_of(key, partitions)


def _split(line: bytes, key_delimiter: str, path: Path, number: int | None) -> tuple[bytes | None, bytes]:
    if not key_delimiter:
        return None, line
    key, found, value = line.partition(os.fsencode(key_delimiter))
    if not found:
        raise TextFileError(path, f"has no {key_delimiter!r} between a key and a value", number)
    return key, value


def _utf8_lines(path: Path) -> tuple[list[bytes], str]:
    """Return the lines of a text file in UTF-8, and a description of those that had another encoding."""
    data = read_bytes(path)
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE, codecs.BOM_UTF32_BE)):
        return decode(data, path).encode().split(b"\n"), "its UTF-16 or UTF-32 text was"
    lines, converted = [], []
    for number, with_ending in enumerate(data.split(b"\n" if b"\n" in data else b"\r"), 1):
        line = with_ending.removesuffix(b"\r").removeprefix(codecs.BOM_UTF8)
        if b"\0" in line or line.decode(errors="ignore").encode() != line:
            try:
                line = decode(line, path).removesuffix("\n").encode()
            except TextFileError as error:
                raise TextFileError(path, error.reason, number) from None
            converted.append(number)
        lines.append(line)
    if not converted:
        return lines, ""
    return lines, f"{plural(len(converted), 'line')} (the first is line {converted[0]}) read as Windows-1252 and"


def _indented_json(lines: list[bytes]) -> list[bytes]:
    """Return the elements of a JSON array, or a series of JSON objects, that spans lines. Otherwise return []."""
    text = b"\n".join(lines).decode().strip()
    parsable = text.replace(NUMBER.decode(), "1" * len(NUMBER))
    values, end = [], 0
    try:
        if text.startswith("[") and "\n" in text and json.loads(parsable):
            text, parsable = text[1:-1].strip(), parsable[1:-1].strip()
        elif text.partition("\n")[0].strip() != "{":
            return []
        while end < len(text):
            begin = found.start() if (found := _JSON_VALUE_START.search(parsable, end)) else end
            _, end = json.JSONDecoder().raw_decode(parsable, begin)
            values.append(text[begin:end].encode())
    except (ValueError, RecursionError):
        return []
    return values


def _raise_if_rejected(report: Report) -> None:
    if report.event == "write_failed":
        what = f"the brokers rejected a record of the feed with {report.fields['error']}"
        raise ClusterError(Code.USAGE, what, "", "check the lines of --feed-from")
