"""`coordination 4lw WORD [HOST:PORT]`: sends a four letter word to servers and prints their replies.

ZooKeeper counterpart: FourLetterWordMain.
"""

import json
import os
import re
import socket
import ssl
import sys
from typing import NamedTuple

from coordination import connect_string
from coordination.errors import LocalProtocolError
from coordination.tools.commands import DEFAULT_CONNECT, Exit, Parser, add_tls_options, duration_ms, fail, tls_context

WORDS = {
    "conf": "print the server's configuration",
    "cons": "list all client connections with their sessions and statistics",
    "crst": "reset the statistics of all connections",
    "dirs": "print the total size of snapshots and logs, in bytes",
    "dump": "list sessions and their ephemeral znodes",
    "envi": "print the server's environment",
    "gtmk": "print the trace mask",
    "hash": "print recent digests of the data tree, by zxid",
    "isro": "print 'ro' if the server is in read-only mode, otherwise 'rw'",
    "mntr": "print monitoring metrics, one per line",
    "ruok": "print 'imok' if the server is running",
    "srst": "reset the server's statistics",
    "srvr": "print the server's version, mode, zxid and latency",
    "stat": "like srvr, and also list the connected clients",
    "stmk": "set the trace mask",
    "wchc": "list watches by session (can be expensive)",
    "wchp": "list watches by path (can be expensive)",
    "wchs": "print the number of watches",
}
_BYTES_MAX = 256 << 20
_REJECTED = "is not executed because it is not in the whitelist"
_NOT_SERVING = "This ZooKeeper instance is not currently serving requests"
_EPILOG = (
    "words:\n"
    + "".join(f"  {word}  {what}\n" for word, what in WORDS.items())
    + "\nexit codes: 0 success, 2 usage error, 4 word not whitelisted, 5 server unreachable, 6 server not serving"
)


class _Failure(NamedTuple):
    message: str
    hint: str
    exit_code: int


def ask(address: tuple[str, int], word: str, timeout_s: float, tls: ssl.SSLContext | None = None) -> str:
    """Send a four letter word and return the complete reply. Raise OSError on a network error or timeout."""
    with socket.create_connection(address, timeout_s) as plain:
        sock = plain if tls is None else tls.wrap_socket(plain, server_hostname=address[0])
        with sock:
            sock.sendall(word.encode())
            pieces = []
            size = 0
            while piece := sock.recv(1 << 16):
                pieces.append(piece)
                size += len(piece)
                if size > _BYTES_MAX:
                    raise OSError(f"the answer is longer than {_BYTES_MAX} bytes")
    return b"".join(pieces).decode(errors="replace")


def fields(word: str, answer: str) -> dict[str, object]:
    """Parse a reply's `key<tab>value` (mntr), `key=value` or `Key: value` lines into a dict."""
    parsed: dict[str, object] = {}
    separators = {"mntr": r"\t", "conf": "=", "envi": "=", "isro": None, "ruok": None}
    separator = separators.get(word, r":\s+")
    if separator is None:
        return {"answer": answer.strip()}
    for line in answer.splitlines():
        parts = re.split(separator, line.strip(), maxsplit=1)
        if len(parts) == 2 and parts[0] and not line.startswith((" ", "/")):
            parsed[parts[0]] = _typed(parts[1].strip())
    return parsed


def _typed(text: str) -> object:
    if re.fullmatch(r"-?\d{1,15}", text):
        return int(text)
    if re.fullmatch(r"-?\d+\.\d+", text):
        return float(text)
    return text


def run(argv: list[str]) -> int:
    parser = Parser("coordination 4lw", "Send a four letter word to ZooKeeper servers and print the replies.", _EPILOG)
    parser.add_argument("word", metavar="WORD", help="the command to send; see words below")
    parser.add_argument(
        "server",
        nargs="?",
        default=os.environ.get("COORDINATION_CONNECT") or DEFAULT_CONNECT,
        metavar="HOST:PORT",
        help=f"server address, or several separated by commas (default: $COORDINATION_CONNECT or {DEFAULT_CONNECT})",
    )
    parser.add_argument("--timeout", default="5s", metavar="DURATION", help="timeout for each server (default: 5s)")
    parser.add_argument("--json", action="store_true", help="print the reply and its parsed fields as JSON")
    add_tls_options(parser)
    options = parser.parse_intermixed_args(argv)
    word: str = options.word
    as_json: bool = options.json
    if not re.fullmatch(r"[a-z]{4}", word):
        return fail(f'"{word}" is not a four letter word', f"one of {' '.join(WORDS)}", as_json=as_json)
    try:
        where = connect_string.parse(options.server)
        timeout_s = duration_ms(options.timeout) / 1000
        tls = tls_context(options)
    except (LocalProtocolError, ValueError, OSError) as error:
        return fail(str(error), "coordination 4lw srvr HOST:PORT", as_json=as_json)
    answers = []
    worst = Exit.OK
    for host, port in where.addresses:
        server = f"{host}:{port}"
        try:
            answer = ask((host, port), word, timeout_s, tls)
            failure = _failure_in(word, answer)
        except (OSError, UnicodeError) as error:
            answer = ""
            failure = _Failure(
                f"{server} does not answer: {_reason(error)}", "is it up? coordination serve", Exit.NO_ANSWER
            )
        worst = worst or (failure.exit_code if failure else Exit.OK)
        if as_json:
            answers.append({"server": server, "word": word, "answer": answer, "fields": fields(word, answer)})
            if failure:
                answers[-1]["error"] = failure._asdict()
        elif answer:
            if len(where.addresses) > 1:
                print(f"== {server}")
            sys.stdout.write(answer if answer.endswith("\n") else answer + "\n")
        if failure:
            fail(*failure)
    if as_json:
        print(json.dumps(answers if len(answers) > 1 else answers[0]))
    return worst


def _reason(error: OSError | UnicodeError) -> str:
    if isinstance(error, UnicodeError):  # a label of the name is empty or longer than 63 characters
        return "that is not a host name"
    return "no answer in time" if isinstance(error, TimeoutError) else (error.strerror or str(error)).lower()


def _failure_in(word: str, answer: str) -> _Failure | None:
    """Return the failure that a reply indicates, or None if it is a normal reply."""
    if _REJECTED in answer:
        return _Failure(
            "the word is not in the server's whitelist",
            "4lw.commands.whitelist=* in zoo.cfg, or coordination serve --4lw all",
            Exit.REJECTED,
        )
    if not answer and word not in WORDS:
        # A server reads an unknown word as an invalid frame length, and closes the connection.
        return _Failure("the server does not know the word", f"one of {' '.join(WORDS)}", Exit.REJECTED)
    if not answer:
        return _Failure(
            "the server closed the connection without an answer",
            "has it reached maxClientCnxns, or is this its TLS port? --tls-ca PEM",
            Exit.DAMAGED,
        )
    if _NOT_SERVING in answer or (word == "ruok" and answer.strip() != "imok"):
        return _Failure(
            "the server is not serving requests",
            "does its ensemble have a quorum? coordination 4lw srvr on each member",
            Exit.DAMAGED,
        )
    return None
