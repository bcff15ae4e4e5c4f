"""Converts the brokers' request logs to the messages of a sequence diagram.

The diagram shows the requests around the last request fault, or the latest requests if there was no fault. Requests
that do not concern records, such as a successful heartbeat or an empty fetch, are omitted.
"""

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace

from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.common.plurals import plural, some
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.request_faults import Action, Point
from brokerdemo.kafka.request_log_entry import LogEntry, error_name
from brokerdemo.observe.sequence_diagram import Kind, Message
from brokerdemo.observe.statements.conditions import grouped

PROGRAM = "program"
ROWS_BEFORE, ROWS_AFTER = 7, 11
ENTRIES_SEARCHED = 2000
"""How many log entries before and after the fault are converted. Most of them are heartbeats and empty fetches."""
_ALWAYS_SHOWN = ("Produce", "OffsetCommit", "TxnOffsetCommit", "EndTxn", "SyncGroup", "LeaveGroup")


def request_diagram(
    entries: Iterable[LogEntry], notes: Iterable[tuple[int, str]] = (), *, one_program: bool = False
) -> list[Message]:
    """Return the diagram's messages for these log entries. Times count from the fault, or else from the first message.

    Each client id gets its own column, unless `one_program` is set. A single program has a single fault, which is shown
    from its first request on. `notes` are extra rows for the program, each with its time in ns. All of them are shown,
    also those that lie outside the requests around the fault.
    """
    note_messages = [Message(PROGRAM, "", text, Kind.NOTE, t_ns / NS_PER_MS) for t_ns, text in notes]
    messages = [*note_messages, *request_messages(_around_last_fault(entries), one_program=one_program)]
    # Every message here has a time. `or 0` is only for the type checker.
    messages.sort(key=lambda message: message.ms or 0)
    if not messages:
        return []
    # `origin` is the index of the message from which times count, and `first` that of the first message shown.
    if faults := [index for index, message in enumerate(messages) if message.marked]:
        origin = faults[0] if one_program else faults[-1]
        first = max(0, origin - ROWS_BEFORE)
    else:
        origin = first = max(0, len(messages) - ROWS_BEFORE - ROWS_AFTER)
    shown = messages[first : first + ROWS_BEFORE + ROWS_AFTER + 1]
    origin_ms = messages[origin].ms or 0
    while shown and shown[0].kind is Kind.RESPONSE:
        del shown[0]  # start with a request, so that the client's column comes first
    shown += [note for note in note_messages if note not in shown]
    shown.sort(key=lambda message: message.ms or 0)
    return [replace(message, ms=(message.ms or 0) - origin_ms) for message in shown]


def request_messages(entries: Iterable[LogEntry], *, one_program: bool = True) -> Iterator[Message]:
    """Yield the messages of all of these log entries, request by request, with their times on the monotonic clock."""
    for _, request in grouped((entry.request, entry) for entry in entries):
        yield from _messages(request, PROGRAM if one_program else request[0].client_id or "client")


def _around_last_fault(entries: Iterable[LogEntry]) -> list[LogEntry]:
    """Return the entries around the last fault, or else the latest entries, without holding all of them in memory."""
    latest: deque[LogEntry] = deque(maxlen=ENTRIES_SEARCHED)
    around: list[LogEntry] = []
    for entry in entries:
        latest.append(entry)
        if entry.struck:
            around = list(latest)
        # `around` is empty until the first fault. It then holds the entries before that fault, and those after it.
        elif 0 < len(around) < 2 * ENTRIES_SEARCHED:
            around.append(entry)
    return around or list(latest)


def _messages(entries: Sequence[LogEntry], client: str) -> Iterator[Message]:
    """Yield the messages for the entries of one request: the request, any fault, and the response."""
    api, broker = entries[0].api, f"broker {entries[0].broker}"
    point = next((Point.parse(entry.struck) for entry in entries if entry.struck), None)
    if not (point or api in _ALWAYS_SHOWN or any(map(_result, entries))):
        return
    # A drop, or a kill of either end, loses the request; or the response, if it comes after the request's effect.
    loses_request = loses_response = False
    if point is not None and point.action in (Action.DROP, Action.KILL_CLIENT, Action.KILL_BROKER):
        loses_request, loses_response = not point.after, point.after
    kind = Kind.LOST if loses_request else Kind.REQUEST
    text = max(map(_request, entries), key=len)  # not every entry of a request has its details
    yield Message(client, broker, text, kind, min(entry.arrived_ns for entry in entries) / NS_PER_MS)
    for entry in entries:
        ms = entry.t_ns / NS_PER_MS
        if entry.struck and point is not None:
            receiver, kind = (client, Kind.LOST) if loses_response else ("", Kind.NOTE)
            yield Message(broker, receiver, f"FAULT: {point.effect}", kind, ms, marked=True)
        # A response that was withheld from the client is logged too, but gets no arrow.
        elif entry.is_response:
            yield Message(broker, client, f"{api}: {_result(entry) or 'ok'}", Kind.RESPONSE, ms)


def _request(entry: LogEntry) -> str:
    """Describe a request by its API and its records or offsets, as in `Produce 4 records to invoices/0`."""
    details = [f"{plural(batch.records, 'record')} to {batch.topic}/{batch.partition}" for batch in entry.batches]
    details += [f"{commit.topic}/{commit.partition} up to offset {commit.offset - 1}" for commit in entry.committed]
    if entry.commits is not None:
        details.append("commit" if entry.commits else "abort")
    # Only the settings that can lose records are named. `acks=all` is -1, and other APIs have None.
    acks = f" (acks={entry.acks})" if entry.acks in (0, 1) else ""
    return f"{entry.api} {some(details, 2)}".rstrip() + acks


def _result(entry: LogEntry) -> str:
    """Describe the errors and the records in a response; an empty string if it has neither."""
    codes = dict.fromkeys([entry.error, *(result.error for result in entry.results)])
    # MEMBER_ID_REQUIRED is the ordinary first step of joining a group.
    texts = [error_name(code) for code in codes if code not in (ErrorCode.NONE, ErrorCode.MEMBER_ID_REQUIRED)]
    texts += [
        f"stored at {result.topic}/{result.partition} offset {result.offset}"
        for result in entry.produced
        if not result.error
    ]
    fetched = (fetch for fetch in entry.fetched if fetch.next_offset)
    texts += [f"{fetch.topic}/{fetch.partition} offsets {fetch.offset} to {fetch.next_offset - 1}" for fetch in fetched]
    redirected = (fetch for fetch in entry.fetched if fetch.read_replica is not None)
    texts += [f"read {fetch.topic}/{fetch.partition} from broker {fetch.read_replica}" for fetch in redirected]
    return some(texts, 2)
