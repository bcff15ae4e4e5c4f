"""The recipes as shell commands: `coordination lock`, `elect`, `party`, `queue`, `counter` and `barrier`.

Each command is a function that takes argv and returns the exit code.
"""

import argparse
import json
import math
import os
import socket
import ssl
import sys
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager
from typing import Any

import trio

import coordination
from coordination.closed_pipes import check_reader
from coordination.durations import parse_ms
from coordination.recipes import Barrier, Counter, Election, Lock, Party, Queue
from coordination.recipes.base import background_task, move_on_in_outage
from coordination.recipes.queue import DeliveringQueue
from coordination.text_files import TextFileError
from coordination.tools.commands import (
    AUTH_HELP,
    CONNECT_HELP,
    DEFAULT_CONNECT,
    Exit,
    Parser,
    add_tls_options,
    fail,
    tls_context,
)
from coordination.tools.process_group import PASSED_ON, run_group
from coordination.tools.shell import zkcli_texts

TERMINATION_MAX_S = 5.0
KILL_MARGIN = 1 / 30  # the fraction of the session timeout that is left for SIGKILL to take effect
EXIT_TIMEOUT = 1  # the same as flock(1)


class CannotRunError(coordination.CoordinationError):
    """The command given after `--` cannot be started."""


def new_parser(name: str, description: str, examples: str) -> Parser:
    parser = Parser(f"coordination {name}", description, f"examples:\n{examples}")
    default = os.environ.get("COORDINATION_CONNECT", DEFAULT_CONNECT)
    parser.add_argument("-c", "--connect", metavar="HOSTS", default=default, help=CONNECT_HELP)
    parser.add_argument(
        "--session-timeout", type=seconds, default=10.0, metavar="DURATION", help="session timeout (default: 10s)"
    )
    parser.add_argument("--json", action="store_true", help="print results as JSON, one object per line")
    parser.add_argument(
        "--auth", action="append", default=[], metavar="SCHEME:CREDENTIAL", type=_credential, help=AUTH_HELP
    )
    parser.add_argument(
        "--sasl",
        metavar="USER:PASSWORD",
        default=os.environ.get("COORDINATION_SASL"),
        help="authenticate with SASL DIGEST-MD5 (default: $COORDINATION_SASL, which keeps the password out of ps)",
    )
    add_tls_options(parser)
    return parser


def seconds(text: str) -> float:
    """Parse a duration for argparse and return seconds. A number without a unit is seconds."""
    try:
        value = parse_ms(text, bare="s") / 1000
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None
    if value >= 1e6:
        raise argparse.ArgumentTypeError(f"{text!r} is too long")
    return value


def _credential(text: str) -> tuple[str, str]:
    scheme, colon, credential = text.partition(":")
    if not colon:
        raise argparse.ArgumentTypeError(f"{text!r} is not a valid credential; use digest:USER:PASSWORD")
    return scheme, credential


def run(options: argparse.Namespace, work: Callable[[coordination.Client], Awaitable[int]]) -> int:
    """Connect, run `work` with the client and return its exit code. Convert errors and signals to exit codes."""

    ended_by = 0

    async def main(tls: ssl.SSLContext | None) -> int:
        timeout_ms = round(options.session_timeout * 1000)
        user, _, password = (options.sasl or "").partition(":")
        with trio.CancelScope() as scope:

            async def wait_for_signal() -> None:
                nonlocal ended_by
                with trio.open_signal_receiver(*PASSED_ON) as received:
                    ended_by = await anext(received)
                    scope.cancel()  # unwind cleanly, so that no znode lingers until the session timeout

            async with (
                background_task(wait_for_signal),
                coordination.connect(
                    options.connect,
                    session_timeout_ms=timeout_ms,
                    connect_timeout_ms=timeout_ms,
                    auth=options.auth,
                    tls=tls,
                    sasl=(user, password) if options.sasl else None,
                ) as zk,
            ):
                return await work(zk)
        return 128 + ended_by

    try:
        return trio.run(main, tls_context(options))
    except KeyboardInterrupt:
        return Exit.INTERRUPTED
    except coordination.KeeperError as error:
        hint = "coordination 4lw ruok HOST:PORT" if isinstance(error, coordination.ConnectionLossError) else ""
        code = Exit.USAGE if isinstance(error, coordination.BadArgumentsError) else zkcli_texts.exit_code(error)
        return fail(str(error), hint, code, options.json)
    except coordination.CoordinationError as error:
        return fail(str(error), as_json=options.json)
    except TextFileError as error:
        return fail(str(error), "", Exit.ENVIRONMENT, options.json)
    except OSError as error:
        return fail(error.strerror or str(error), "", Exit.ENVIRONMENT, options.json)


def print_result(options: argparse.Namespace, fields: Mapping[str, Any], text: str) -> None:
    """Print and flush one result: `fields` as JSON with --json, and `text` otherwise."""
    print(json.dumps(fields) if options.json else text, flush=True)
    check_reader(sys.stdout)


async def run_while(
    zk: coordination.Client,
    held: AbstractAsyncContextManager[object],
    command: list[str],
    token: Callable[[], int | str] = str,
) -> int:
    """Run `command` inside the context manager `held`, such as a lock, and return its exit status.

    The command receives `token()` in COORDINATION_FENCING_TOKEN, and is terminated if the block is cancelled. During an
    outage it is terminated before the session can expire, because another host may then start the same command.
    """
    termination_s = min(TERMINATION_MAX_S, zk.session_timeout_ms / 3000)
    margin_ms = termination_s * 1000 + zk.session_timeout_ms * KILL_MARGIN
    async with held:
        environ = {**os.environ, "COORDINATION_FENCING_TOKEN": str(token())}
        with zk.while_connected(ends_on=coordination.ConnectionState.LOST, margin_ms=margin_ms):
            try:
                return await run_group(command, environ, termination_s)
            except OSError as error:
                raise CannotRunError(f"cannot run {command[0]}: {error.strerror}") from None
        raise coordination.SessionExpiredError(
            "", "the connection was lost for too long, so the command was terminated"
        )


def add_command(parser: argparse.ArgumentParser, what: str) -> None:
    """Add the command to the parser's help. `Parser.parse_in_any_order` finds its words."""
    parser.add_argument("command", nargs="*", metavar="-- COMMAND", help=what)


def _add_timeout(parser: argparse.ArgumentParser, what: str) -> None:
    text = f"{what} (default: no limit)"
    parser.add_argument("--timeout", type=seconds, default=math.inf, metavar="DURATION", help=text)


def has_path(positionals: list[str]) -> bool:
    return len(positionals) == 1


def identity() -> bytes:
    """Return `hostname:pid`, which identifies this process in the znodes that it creates."""
    return f"{socket.gethostname()}:{os.getpid()}".encode()


def show_bytes(options: argparse.Namespace, value: bytes) -> None:
    """Print a znode value on its own line: as raw bytes, or with --json as a JSON object."""
    if options.json:
        print(json.dumps({"value": value.decode(errors="backslashreplace")}), flush=True)
    else:
        sys.stdout.flush()
        sys.stdout.buffer.write(value + b"\n")
        sys.stdout.buffer.flush()
    check_reader(sys.stdout)


_LOCK = """\
  coordination lock /locks/backup -- ./backup.sh
  coordination lock --timeout 1s /locks/backup -- ./backup.sh || echo "another host holds the lock"

The command receives the fencing token in $COORDINATION_FENCING_TOKEN, and SIGTERM if the session is lost.

exit codes: the command's exit code, or 1 timed out, 2 usage error, 5 server unreachable or session lost"""


def lock(argv: list[str]) -> int:
    """Run `coordination lock PATH -- COMMAND`, which holds a lock while the command runs, like flock(1)."""
    parser = new_parser("lock", "Run a command while holding a distributed lock.", _LOCK)
    _add_timeout(parser, "how long to wait for the lock; 0s fails at once if it is held")
    parser.add_argument("path", metavar="PATH", help="znode of the lock; created if missing")
    add_command(parser, "command to run")
    options = parser.parse_in_any_order(argv, command_follows=has_path)
    command = options.command
    if not command:
        return fail("there is no command to run", "coordination lock /locks/backup -- ls", as_json=options.json)

    async def work(zk: coordination.Client) -> int:
        lock = Lock(zk, options.path, identity())
        if not await lock.acquire(options.timeout * 1000):
            sys.stderr.write(f"{options.path} is locked by another program\n")
            return EXIT_TIMEOUT
        return await run_while(zk, lock.holding(), command, lambda: lock.fencing_token)

    return run(options, work)


_ELECT = """\
  coordination elect /scheduler -- ./scheduler     # wait until elected, then run ./scheduler
  coordination elect /scheduler                    # print the current leader

exit codes: the command's exit code, or 2 usage error, 3 no leader, 5 server unreachable or session lost"""


def elect(argv: list[str]) -> int:
    """Run `coordination elect PATH [-- COMMAND]`, which runs the command once elected, or prints the leader."""
    parser = new_parser(
        "elect", "Join an election and run a command once elected, or print the current leader.", _ELECT
    )
    parser.add_argument("--name", default=identity().decode(), help="name of this candidate (default: HOSTNAME:PID)")
    parser.add_argument("path", metavar="PATH", help="znode of the election; created if missing")
    add_command(parser, "command to run once elected; omit to print the leader")
    options = parser.parse_in_any_order(argv, command_follows=has_path)
    command = options.command

    async def work(zk: coordination.Client) -> int:
        election = Election(zk, options.path, os.fsencode(options.name))
        if command:
            return await run_while(zk, election, command, lambda: election.fencing_token)
        leader = await election.leader()
        if leader is None:
            return Exit.NO_NODE
        show_bytes(options, leader)
        return 0

    return run(options, work)


_PARTY = """\
  coordination party /workers                             # print one member per line
  coordination party --watch /workers                     # print a line with all members after every change
  coordination party --name host7 /workers -- ./worker    # be a member while ./worker runs"""


def party(argv: list[str]) -> int:
    """Run `coordination party PATH [-- COMMAND]`, which lists a group's members, or joins it for the command."""
    parser = new_parser("party", "List the members of a group, or join the group while a command runs.", _PARTY)
    parser.add_argument("--name", default=identity().decode(), help="name of this member (default: HOSTNAME:PID)")
    parser.add_argument("--watch", action="store_true", help="keep running, and list the members after every change")
    parser.add_argument("path", metavar="PATH", help="znode of the group")
    add_command(parser, "command to run as a member; omit to list the members")
    options = parser.parse_in_any_order(argv, command_follows=has_path)
    command = options.command

    if command and options.watch:
        parser.error("--watch lists the members, and takes no command")

    def show(members: list[bytes]) -> None:
        names = [member.decode(errors="backslashreplace") for member in members]
        if names or options.watch or options.json:
            print_result(options, {"members": names}, (" " if options.watch else "\n").join(names))

    async def work(zk: coordination.Client) -> int:
        if command:
            party = Party(zk, options.path, os.fsencode(options.name))
            return await run_while(zk, party, command)
        async with Party(zk, options.path) as party:
            if not options.watch:
                show(list(party))
                return 0
            async for members in party.changes():
                show(members)
        return 0

    return run(options, work)


_QUEUE = """\
  coordination queue put /jobs a.mp4 b.mp4
  coordination queue take /jobs                # wait for an item, remove it and print it
  coordination queue take --timeout 1s /jobs   # exit with 3 if no item arrives in time
  coordination queue peek /jobs                # print the first item without removing it

exit codes: 0 success, 2 usage error, 3 the queue is empty, 5 server unreachable"""


async def take_within(zk: coordination.Client, queue: Queue, timeout_s: float) -> bytes | None:
    """Take an item, or return None after the timeout. An item that is already there is taken at any latency."""
    deadline_s, item = trio.current_time() + timeout_s, None
    with move_on_in_outage(zk, deadline_s):
        item = await queue.poll()
    if item is None and trio.current_time() < deadline_s:
        with trio.move_on_at(deadline_s):
            item = await queue.take()
    return item


def queue(argv: list[str]) -> int:
    """Run `coordination queue put|take|peek|ls PATH`."""
    parser = new_parser("queue", "Use a distributed FIFO queue. Each item is delivered to one consumer.", _QUEUE)
    _add_timeout(parser, "how long 'take' waits for an item")
    parser.add_argument(
        "action",
        choices=("put", "take", "peek", "ls"),
        help="add items, remove and print the first item, print the first item, or print all items",
    )
    parser.add_argument("path", metavar="PATH", help="znode of the queue")
    parser.add_argument("items", nargs="*", metavar="ITEM", help="items to add with 'put'")
    options = parser.parse_in_any_order(argv)
    parser.check_actions(options, {"--timeout": ("take",)})
    if bool(options.items) != (options.action == "put"):
        parser.error("put needs items" if options.action == "put" else f"{options.action} takes no items")

    async def work(zk: coordination.Client) -> int:
        queue = DeliveringQueue(zk, options.path, lambda item: show_bytes(options, item))
        for item in options.items:
            await queue.offer(os.fsencode(item))
        if options.action == "take":
            taken = await take_within(zk, queue, options.timeout)
            return Exit.NO_NODE if taken is None else 0
        if options.action != "put":
            items = await queue.items()
            for item in items[:1] if options.action == "peek" else items:
                show_bytes(options, item)
            if options.action == "peek" and not items:
                return Exit.NO_NODE
        return 0

    return run(options, work)


_COUNTER = """\
  coordination counter /builds        # print the current value
  coordination counter /builds 1      # add 1 and print the new value"""


def counter(argv: list[str]) -> int:
    """Run `coordination counter PATH [NUMBER]`, which prints a shared counter or adds to it."""
    parser = new_parser("counter", "Print a shared counter, or add to it atomically.", _COUNTER)
    parser.add_argument("path", metavar="PATH", help="znode of the counter")
    parser.add_argument(
        "number", nargs="?", type=int, default=0, metavar="NUMBER", help="amount to add; may be negative"
    )
    options = parser.parse_in_any_order(argv)

    async def work(zk: coordination.Client) -> int:
        counter = Counter(zk, options.path)
        value = await (counter.add(options.number) if options.number else counter.get())
        print_result(options, {"value": value}, str(value))
        return 0

    return run(options, work)


_BARRIER = """\
  coordination barrier create /deploy && ./deploy.sh && coordination barrier remove /deploy
  coordination barrier wait /deploy && ./start.sh

exit codes: 0 success, 2 usage error, 3 no barrier to remove, 4 barrier already exists, 5 server unreachable"""


def barrier(argv: list[str]) -> int:
    """Run `coordination barrier create|remove|wait PATH`."""
    parser = new_parser("barrier", "Create or remove a barrier, or wait until it has been removed.", _BARRIER)
    parser.add_argument("action", choices=("create", "remove", "wait"), help="what to do with the barrier")
    parser.add_argument("path", metavar="PATH", help="znode of the barrier")
    options = parser.parse_in_any_order(argv)

    async def work(zk: coordination.Client) -> int:
        barrier = Barrier(zk, options.path)
        if options.action == "create":
            return 0 if await barrier.create() else Exit.REJECTED
        if options.action == "remove":
            return 0 if await barrier.remove() else Exit.NO_NODE
        await barrier.wait()
        return 0

    return run(options, work)
