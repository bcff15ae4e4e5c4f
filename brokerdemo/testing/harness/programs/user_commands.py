"""Calls the user's functions and commands that deliver, encode and decode a record."""

import inspect
import os
import subprocess
import traceback
from collections.abc import Callable
from urllib.error import HTTPError

import trio

from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.redaction import shown_command, shown_output
from brokerdemo.testing.harness.programs.program import CHECK_WITHIN_S, parse_command
from brokerdemo.testing.judge.identifiers import Decode, Message, is_binary

TOPIC_VARIABLE = "BROKERDEMO_TOPIC"


async def failure_of(function: Callable[..., object], *arguments: object) -> str:
    """Call a user's function in a thread. Return its error if it raises one or returns False, and otherwise ""."""

    def call() -> str:
        try:
            result = function(*arguments)
        except HTTPError as error:
            with error:  # it holds the open response
                return _last_line_of(error)
        except Exception as error:
            return _last_line_of(error)
        if inspect.iscoroutine(result):
            result.close()
            raise ClusterError(Code.USAGE, "the feed and the check cannot be async", "", "call asyncio.run() in them")
        return "it returned False" if result is False else ""

    return await trio.to_thread.run_sync(call, abandon_on_cancel=True)


def encoded(encode: str | Callable[[bytes], bytes], topic: str, value: bytes) -> bytes:
    """Return the bytes that the user's encoder makes of a value. Raises ClusterError (usage)."""
    try:
        result = _filtered(encode, topic, value) if isinstance(encode, str) else encode(value)
        if not isinstance(result, bytes):
            raise TypeError(f"it returned {type(result).__name__} instead of bytes")
    except Exception as error:
        do = "it gets the text of one input, and must give the bytes to write"
        raise ClusterError(Code.USAGE, f"the encoder failed on {value[:60]!r}", _last_line_of(error), do) from None
    return result


def decoder(command: str) -> Decode | None:
    """Return a function that decodes a value with a command, if any. A text that the command rejects stays as it is."""

    def decode(message: Message) -> bytes | None:
        try:
            return _filtered(command, message.topic, message.value or b"").strip()
        except subprocess.SubprocessError:
            if is_binary(message.value):
                raise
            return message.value

    return decode if command else None


def _filtered(command: str, topic: str, data: bytes) -> bytes:
    """Return what a command prints for some data on its stdin. Raises SubprocessError and OSError."""
    environment = {**os.environ, TOPIC_VARIABLE: topic}
    try:
        done = subprocess.run(
            parse_command(command), input=data, capture_output=True, env=environment, timeout=CHECK_WITHIN_S
        )
    except subprocess.TimeoutExpired:  # its message has the whole command
        raise subprocess.TimeoutExpired(shown_command(command), CHECK_WITHIN_S) from None
    except OSError as error:
        raise OSError(error.errno, error.strerror, shown_command(command)) from None
    if done.returncode:
        last_line = shown_output(done.stderr.decode(errors="replace").strip().rpartition("\n")[2], command)
        raise subprocess.SubprocessError(f"exit code {done.returncode}: {last_line or 'it printed no error'}")
    return done.stdout


def _last_line_of(error: Exception) -> str:
    return "".join(traceback.format_exception_only(error)).strip()
