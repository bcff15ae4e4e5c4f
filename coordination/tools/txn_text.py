"""Formats transactions as lines of text and as JSON.

ZooKeeper counterparts: printTxn in TxnLogToolkit, Request.op2String.

The hashes in digest ACLs are masked by default, because dumps end up in bug reports.
"""

import json
from collections.abc import Callable
from dataclasses import dataclass, fields
from datetime import UTC, datetime
from typing import Any

from coordination.errors import BY_CODE
from coordination.tools.shell import zkcli_texts
from coordination.tree.txn import (
    CloseSessionTxn,
    CreateSessionTxn,
    ErrorTxn,
    MultiTxn,
    TxnBody,
    TxnDigest,
    TxnHeader,
)
from coordination.wire import opcodes
from coordination.wire.records import Acl, java_hex

DATA_SHOWN_CHARS = 60


@dataclass(frozen=True, slots=True)
class Show:
    """Display options: whether to show znode data in full, and whether to show the hashes in digest ACLs."""

    data: bool = False
    digests: bool = False


OPERATIONS = {
    opcodes.CREATE: "create",
    opcodes.CREATE2: "create2",
    opcodes.CREATE_CONTAINER: "createContainer",
    opcodes.CREATE_TTL: "createTTL",
    opcodes.DELETE: "delete",
    opcodes.DELETE_CONTAINER: "deleteContainer",
    opcodes.SET_DATA: "setData",
    opcodes.SET_ACL: "setACL",
    opcodes.CHECK: "check",
    opcodes.MULTI: "multi",
    opcodes.RECONFIG: "reconfig",
    opcodes.CREATE_SESSION: "createSession",
    opcodes.CLOSE_SESSION: "closeSession",
    opcodes.ERROR: "error",
}


def time_text(ms: int) -> str:
    """Format milliseconds since the Unix epoch as an ISO 8601 time in UTC."""
    try:
        return datetime.fromtimestamp(ms / 1000, UTC).strftime("%Y-%m-%dT%H:%M:%S.") + f"{ms % 1000:03d}Z"
    except OverflowError, OSError, ValueError:
        return f"{ms}ms"


def txn_line(header: TxnHeader, body: TxnBody, show: Show, digest: TxnDigest | None = None) -> str:
    """Format a txn as one line with its time, session, cxid, zxid, operation, fields and tree digest."""
    kind = OPERATIONS.get(header.type, f"type {header.type}")
    session_id = java_hex(header.client_id)
    head = f"{time_text(header.time_ms)} session {session_id} cxid 0x{header.cxid & 0xFFFFFFFF:x}"
    line = f"{head} zxid {java_hex(header.zxid)} {kind} {_body_text(body, show)}".rstrip()
    return line if digest is None else f"{line} digest {digest.version},{digest.digest}"


def txn_json(header: TxnHeader, body: TxnBody, show: Show, digest: TxnDigest | None = None) -> dict[str, object]:
    digest_field = {} if digest is None else {"digest": {"version": digest.version, "digest": digest.digest}}
    return {
        "zxid": java_hex(header.zxid),
        "time_ms": header.time_ms,
        "session": java_hex(header.client_id),
        "cxid": header.cxid,
        "type": OPERATIONS.get(header.type, str(header.type)),
        **_body_json(body, show),
        **digest_field,
    }


def paths_of(body: TxnBody) -> list[str]:
    """Return all znode paths that a txn refers to."""
    if isinstance(body, MultiTxn):
        return [path for _, part in body.parts for path in paths_of(part)]
    if isinstance(body, CloseSessionTxn):
        return body.paths or []
    if isinstance(body, (CreateSessionTxn, ErrorTxn)):
        return []
    return [body.path]


def data_text(data: bytes | None, show: Show) -> str:
    if data is None:
        return "null"
    try:
        text = json.dumps(data.decode(), ensure_ascii=False)
    except UnicodeDecodeError:
        text = f"0x{data.hex()}"
    if show.data or len(text) <= DATA_SHOWN_CHARS:
        return text
    return f"{text[:DATA_SHOWN_CHARS]}... ({len(data)} bytes)"


def masked(acl: tuple[Acl, ...], show: Show) -> tuple[Acl, ...]:
    """Return `acl` with the hashes of its digest entries replaced by `x`, unless `show.digests` is set."""
    return acl if show.digests else tuple(each.masked() for each in acl)


def acl_text(acl: tuple[Acl, ...], show: Show) -> str:
    acl = masked(acl, show)
    return ",".join(each.text() for each in acl)


def _multi_text(parts: list[tuple[int, TxnBody]], show: Show) -> str:
    return "; ".join(f"{OPERATIONS.get(kind, kind)} {_body_text(part, show)}".rstrip() for kind, part in parts)


# The formatter for each field of a txn body.
_TEXTS: dict[str, Callable[[Any, Show], str]] = {
    "path": lambda path, _: path,
    "data": data_text,
    "acl": acl_text,
    "ephemeral": lambda is_ephemeral, _: "ephemeral" if is_ephemeral else "",
    "parent_cversion": lambda cversion, _: f"parentCversion {cversion}",
    "ttl_ms": lambda ttl_ms, _: f"ttl {ttl_ms} ms",
    "version": lambda version, _: f"version {version}",
    "timeout_ms": lambda timeout_ms, _: f"{timeout_ms} ms",
    "paths": lambda paths, _: "" if paths is None else f"[{', '.join(paths)}]",
    "code": lambda code, _: f"{code} {_code_name(code)}",
    "parts": _multi_text,
}


def _body_text(body: TxnBody, show: Show) -> str:
    texts = (_TEXTS[field.name](getattr(body, field.name), show) for field in fields(body))
    return " ".join(filter(None, texts))


def _body_json(body: TxnBody, show: Show) -> dict[str, object]:
    """Return the fields of a txn body as a JSON object with the same field names."""
    values: dict[str, object] = {}
    for field in fields(body):
        value = getattr(body, field.name)
        if field.name == "data":
            values |= zkcli_texts.data_json(value)
        elif field.name == "acl":
            values["acl"] = zkcli_texts.acl_json(masked(value, show))
        elif field.name == "parts":
            values["parts"] = [
                {"type": OPERATIONS.get(kind, str(kind)), **_body_json(part, show)} for kind, part in value
            ]
        else:
            values[field.name] = value
    if isinstance(body, ErrorTxn):
        values["error"] = _code_name(body.code)
    return values


def _code_name(code: int) -> str:
    error = BY_CODE.get(code)
    return "ok" if code == 0 else error.__name__.removesuffix("Error") if error is not None else "unknown"
