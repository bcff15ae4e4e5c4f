"""Learns from Prometheus which series an expression selects.

Prometheus 2 has no request that parses an expression. But it sends the label matchers of each selector to its remote
storage. So a Prometheus without data evaluates each expression once, and this process poses as that storage.
"""

import json
import threading
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import cramjam

from brokerdemo.testing.harness.alerts.prometheus import LOOPBACK, running


def of_each(expressions: list[str]) -> Iterator[tuple[str, list[str]]]:
    """Yield each expression with its selectors, such as `up{job="kafka"}`."""
    asked: set[str] = set()

    class Storage(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            request = bytes(cramjam.snappy.decompress_raw(self.rfile.read(int(self.headers["Content-Length"]))))
            asked.update(_selector_of(query) for number, query in _fields(request) if number == 1)
            self.wfile.write(b"HTTP/1.0 404 No series\r\n\r\n")

    with ThreadingHTTPServer((LOOPBACK, 0), Storage) as storage, ExitStack() as stack:
        threading.Thread(target=storage.serve_forever, args=[0.02], daemon=True).start()
        stack.callback(storage.shutdown)
        remote = {"url": f"http://{LOOPBACK}:{storage.server_port}/", "read_recent": True}
        ask = stack.enter_context(running({"remote_read": [remote]}))
        for expression in expressions:
            with suppress(OSError):  # it selects before it evaluates, and the run reports a rule that fails
                ask("query", {"query": expression})
            yield expression, sorted(asked)
            asked.clear()


def _selector_of(query: bytes) -> str:
    """Format the matchers in a `Query` of the remote read protocol. Each has an operator, a label and a value."""
    name, conditions = "", []
    for matcher in (dict(_fields(value)) for number, value in _fields(query) if number == 3):
        label, value = matcher[2].decode(), matcher.get(3, b"").decode()
        operator = ("=", "!=", "=~", "!~")[matcher.get(1, 0)]
        if (label, operator) == ("__name__", "=") and value.replace(":", "_").isidentifier():
            name = value
        else:
            label = label if label.isidentifier() else json.dumps(label)
            conditions.append(f"{label}{operator}{json.dumps(value, ensure_ascii=False)}")
    return f"{name}{{{','.join(conditions)}}}" if conditions else name


def _fields(message: bytes) -> Iterator[tuple[int, Any]]:
    """Yield the number and the value of each field of a protobuf message that has only varints and strings."""
    stream = iter(message)
    for tag in stream:  # a field number below 16 takes one byte
        value = 0
        for place, byte in enumerate(stream):
            value |= (byte & 0x7F) << 7 * place
            if byte < 0x80:
                break
        has_length = tag & 7 == 2
        yield tag >> 3, bytes(next(stream) for _ in range(value)) if has_length else value
