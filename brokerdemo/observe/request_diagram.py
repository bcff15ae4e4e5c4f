"""Converts the brokers' request logs to the messages of a sequence diagram.

The diagram shows the requests around the last request fault, or the latest requests if there was no fault. Requests
that do not concern records, such as a successful heartbeat or an empty fetch, are omitted.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

from brokerdemo.durations import NS_PER_MS
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.request_faults import Action, Point
from brokerdemo.observe.events import some
from brokerdemo.observe.sequence_diagram import Kind, Message

Line = Mapping[str, Any]
PROGRAM = "program"
ROWS_BEFORE, ROWS_AFTER = 7, 11
_ALWAYS_SHOWN = ("Produce", "OffsetCommit", "TxnOffsetCommit", "EndTxn", "SyncGroup", "LeaveGroup")


def request_diagram(
    lines: Iterable[Line], notes: Iterable[tuple[int, str]] = (), *, one_program: bool = False
) -> list[Message]:
    """Return the diagram's messages for these log lines. Times count from the fault, or else from the first message.

    Each client id gets its own column, unless `one_program` is set. `notes` are extra rows for the program, each with
    its time in ns.
    """
    requests: defaultdict[tuple[int, str, int], list[Line]] = defaultdict(list)
    for line in lines:
        requests[line["broker"], line["client"], line["correlation_id"]].append(line)
    messages = [Message(PROGRAM, "", text, Kind.NOTE, t_ns / NS_PER_MS) for t_ns, text in notes]
    for its_lines in requests.values():
        messages += _messages(its_lines, PROGRAM if one_program else its_lines[0]["client_id"] or "client")
    messages.sort(key=lambda message: message.ms or 0)
    strikes = [index for index, message in enumerate(messages) if message.marked]
    first = max(0, strikes[-1] - ROWS_BEFORE if strikes else len(messages) - ROWS_BEFORE - ROWS_AFTER)
    shown = messages[first : first + ROWS_BEFORE + ROWS_AFTER + 1]
    origin_ms = (messages[strikes[-1] if strikes else first].ms or 0) if shown else 0
    while shown and shown[0].kind is Kind.RESPONSE:
        del shown[0]  # start with a request, so that the client's column comes first
    return [replace(message, ms=(message.ms or 0) - origin_ms) for message in shown]


def _messages(lines: Sequence[Line], client: str) -> Iterator[Message]:
    """Yield the messages for one request: the request, any fault, and the response.

    Only the log line of a response has `asked_ns`.
    """
    fields = {name: value for line in lines for name, value in line.items()}
    broker, result = f"broker {fields['broker']}", _result(fields)
    if not (result or "struck" in fields or fields["api"] in _ALWAYS_SHOWN):
        return
    asked_ns = min(line.get("asked_ns", line["t_ns"]) for line in lines)
    point = Point.parse(fields["struck"]) if "struck" in fields else None
    is_lost = point is not None and point.action in (Action.DROP, Action.KILL_CLIENT, Action.KILL_BROKER)
    arrives = not is_lost or (point is not None and point.after)
    yield Message(client, broker, _request(fields), Kind.REQUEST if arrives else Kind.LOST, asked_ns / NS_PER_MS)
    for line in lines:
        ms = line["t_ns"] / NS_PER_MS
        if "struck" in line and point is not None:
            kind = Kind.LOST if is_lost and point.after else Kind.NOTE
            yield Message(broker, client if kind is Kind.LOST else "", f"FAULT: {point.effect}", kind, ms, marked=True)
        elif "asked_ns" in line:
            yield Message(broker, client, f"{fields['api']}: {result or 'ok'}", Kind.RESPONSE, ms)


def _request(fields: Line) -> str:
    details = [f"{_records(one['records'])} to {_partition(one)}" for one in fields.get("batches", ())]
    details += [f"{_partition(one)} up to offset {one['offset'] - 1}" for one in fields.get("committed", ())]
    if "commits" in fields:
        details.append("commit" if fields["commits"] else "abort")
    acks = f" (acks={fields['acks']})" if fields.get("acks", -1) != -1 else ""
    return f"{fields['api']} {some(details, 2)}".rstrip() + acks


def _result(fields: Line) -> str:
    """Describe the errors and the records in a response; an empty string if it has neither."""
    parts = [one for kind in ("produced", "fetched", "committed") for one in fields.get(kind, ())]
    codes = dict.fromkeys(one["error"] for one in (fields, *parts) if one.get("error"))
    codes.pop(ErrorCode.MEMBER_ID_REQUIRED, None)  # the ordinary first step of joining a group
    texts = [ErrorCode(code).name for code in codes]  # type: ignore[call-arg]
    texts += [
        f"stored at {_partition(one)} offset {one['offset']}" for one in fields.get("produced", ()) if not one["error"]
    ]
    texts += [
        f"{_partition(one)} offsets {one['offset']} to {one['next_offset'] - 1}"
        for one in fields.get("fetched", ())
        if "next_offset" in one
    ]
    return some(texts, 2)


def _partition(one: Line) -> str:
    return f"{one['topic']}/{one['partition']}"


def _records(count: int) -> str:
    return "1 record" if count == 1 else f"{count} records"
