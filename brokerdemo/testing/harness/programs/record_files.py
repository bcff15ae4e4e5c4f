"""Writes records to the files that a user's check gets in `$BROKERDEMO_INPUTS` and `$BROKERDEMO_OUTPUTS`."""

import base64
import json
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from brokerdemo.testing.judge.identifiers import is_binary
from brokerdemo.testing.judge.matching import ID_TAG, TopicRecord


def save_records(records: Iterable[TopicRecord], path: Path) -> Path:
    """Write one line of JSON for each record, and return the path."""
    with path.open("w", encoding="utf-8") as file:
        for topic, partition, offset, key, value, headers in records:
            position = {"partition": partition, "offset": offset} if partition >= 0 else {}
            contents = {"key": _as_json(key), "value": _as_json(value)}
            named = {name: _as_json(data) for name, data in headers if name != ID_TAG}
            print(json.dumps({"topic": topic, **position, **contents, "headers": named}), file=file)
    return path


def _as_json(data: bytes | None) -> str | dict[str, str] | None:
    if data is None:
        return None
    if not is_binary(data):
        with suppress(UnicodeDecodeError):
            return data.decode()
    return {"base64": base64.b64encode(data).decode()}
