"""The recipes for shell scripts: `coordination lock`, `elect`, `party`, `queue`, `counter` and `barrier`.

Each command is a function that runs a recipe and returns the exit code. What they share stands first.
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
from coordination.durations import parse_ms
from coordination.recipes import Barrier, Counter, Election, Lock, Party, Queue
from coordination.recipes.base import beside
from coordination.text_files import TextFileError
from coordination.tools.commands import DEFAULT_CONNECT, Exit, Parser, add_tls_options, fail, tls_context
from coordination.tools.process_group import PASSED_ON, run_group
from coordination.tools.shell import zkcli_texts

TERMINATION_MAX_S = 5.0
EXIT_TIMEOUT = 1  # as flock(1)


class CannotRunError(coordination.CoordinationError):
    """The command given after `--` cannot be started."""


def parser(name: str, description: str, examples: str) -> Parser:
    made = Parser(f"coordination {name}", description, f"examples:\n{examples}")
    default = os.environ.get("COORDINATION_CONNECT", DEFAULT_CONNECT)
    made.add_argument("-c", "--connect", metavar="HOST:PORT,.../CHROOT", default=default, help=f"default {default}")
    made.add_argument("--session-timeout", type=seconds, default=10.0, metavar="10s")
    made.add_argument("--json", action="store_true", help="results as JSON, one object per line")
    made.add_argument(
        "--auth", action="append", default=[], metavar="SCHEME:CREDENTIAL", type=_credential, help="digest:ann:secret"
    )
    made.add_argument(
        "--sasl", metavar="USER:PASSWORD", default=os.environ.get("COORDINATION_SASL"),
        help="default $COORDINATION_SASL, which no list of processes shows",
    )  # fmt: skip
    add_tls_options(made)
    return made


def seconds(text: str) -> float:
    """A duration in seconds, which is also the unit of a number without one."""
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
        raise argparse.ArgumentTypeError(f"{text!r} is no credential; write digest:USER:PASSWORD")
    return scheme, credential


def run(options: argparse.Namespace, work: Callable[[coordination.Client], Awaitable[int]]) -> int:
    """The exit code of `work`, or the one that tells what went wrong."""

    ended_by = 0

    async def main(tls: ssl.SSLContext | None) -> int:
        timeout_ms = round(options.session_timeout * 1000)
        user, _, password = (options.sasl or "").partition(":")
        with trio.CancelScope() as scope:

            async def wait_for_signal() -> None:
                nonlocal ended_by
                with trio.open_signal_receiver(*PASSED_ON) as received:
                    ended_by = await anext(received)
                    scope.cancel()  # leaves all blocks, so that nothing stays behind until the session timeout

            async with (
                beside(wait_for_signal),
                coordination.connect(
                    options.connect,
                    session_timeout_ms=timeout_ms,
                    connect_timeout_ms=timeout_ms,
                    auth=options.auth,
                    tls=tls,
                    sasl=(user, password) if user else None,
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
    """One result, at once: as fields with --json, and as text otherwise."""
    print(json.dumps(fields) if options.json else text, flush=True)


async def run_while(
    zk: coordination.Client,
    held: AbstractAsyncContextManager[object],
    command: list[str],
    token: Callable[[], int | str] = str,
) -> int:
    """Runs `command` in the block of `held`, and returns its exit status.

    The command finds `token()` in COORDINATION_FENCING_TOKEN, and is ended when the block is. During an outage that
    happens before the session may be over: by then another host may run the same command.
    """
    termination_s = min(TERMINATION_MAX_S, zk.session_timeout_ms / 3000)
    async with held:
        environ = {**os.environ, "COORDINATION_FENCING_TOKEN": str(token())}
        with zk.while_connected(ends_on=coordination.ConnectionState.LOST, margin_ms=termination_s * 1000):
            try:
                return await run_group(command, environ, termination_s)
            except OSError as error:
                raise CannotRunError(f"cannot run {command[0]}: {error.strerror}") from None
        raise coordination.SessionExpiredError("", "the connection was lost for too long, so the command was ended")


def add_command(made: Parser, what: str) -> None:
    made.add_argument("command", nargs=argparse.REMAINDER, metavar="-- COMMAND", help=what)


def command_of(options: argparse.Namespace) -> list[str]:
    """The words after `--`."""
    words: list[str] = options.command
    return words[1:] if words[:1] == ["--"] else words


def identity() -> bytes:
    """What other people see of this program in the znodes."""
    return f"{socket.gethostname()}:{os.getpid()}".encode()


def show_bytes(options: argparse.Namespace, value: bytes) -> None:
    """A value on a line of its own, its bytes unchanged; with --json as text."""
    if options.json:
        print(json.dumps({"value": value.decode(errors="backslashreplace")}), flush=True)
    else:
        sys.stdout.flush()
        sys.stdout.buffer.write(value + b"\n")
        sys.stdout.buffer.flush()


_LOCK = """\
  coordination lock /locks/backup -- ./backup.sh
  coordination lock --timeout 1s /locks/backup -- ./backup.sh || echo "another host does it"

The command finds the fencing token in COORDINATION_FENCING_TOKEN, and gets SIGTERM if the session is lost.
exit codes: the command's own; 1 not locked in time, 2 usage, 5 no answer or session lost"""


def lock(argv: list[str]) -> int:
    """`coordination lock PATH -- COMMAND`: runs a command while this program holds a lock, like flock(1)."""
    made = parser("lock", "Run a command while holding a lock.", _LOCK)
    made.add_argument("--timeout", type=seconds, default=math.inf, metavar="5s", help="0s: do not wait")
    made.add_argument("path", help="the lock's znode; it is created")
    add_command(made, "what to run")
    options = made.parse_args(argv)
    command = command_of(options)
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
  coordination elect /scheduler -- ./scheduler     # waits until it leads, then runs
  coordination elect /scheduler                    # who leads?

exit codes: the command's own; 2 usage, 3 there is no leader, 5 no answer or session lost"""


def elect(argv: list[str]) -> int:
    """`coordination elect PATH [-- COMMAND]`: runs a command on one of many hosts, and on the next one if that dies."""
    made = parser("elect", "Run a command as the leader, or say who leads.", _ELECT)
    made.add_argument("--name", default=identity().decode(), help="what others see; default %(default)s")
    made.add_argument("path", help="the election's znode; it is created")
    add_command(made, "what to run once elected")
    options = made.parse_args(argv)
    command = command_of(options)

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
  coordination party /workers                             # one member per line
  coordination party --watch /workers                     # all on one line, again after each change
  coordination party --name host7 /workers -- ./worker    # a member while the command runs"""


def party(argv: list[str]) -> int:
    """`coordination party PATH [-- COMMAND]`: who is there, and being there while a command runs."""
    made = parser("party", "List the members of a group, or be one of them.", _PARTY)
    made.add_argument("--name", default=identity().decode(), help="what others see; default %(default)s")
    made.add_argument("--watch", action="store_true", help="list again after each change")
    made.add_argument("path", help="the group's znode")
    add_command(made, "runs as a member")
    options = made.parse_args(argv)
    command = command_of(options)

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
  coordination queue take /jobs                # waits for an item, removes and prints it
  coordination queue take --timeout 1s /jobs   # exit code 3 if none comes
  coordination queue peek /jobs                # the first item, which stays

exit codes: 0 done, 2 usage, 3 the queue is empty, 5 no answer"""


def queue(argv: list[str]) -> int:
    """`coordination queue put|take|peek|ls PATH`: a queue for shell scripts."""
    made = parser("queue", "Put items into a queue, and take them out once each.", _QUEUE)
    made.add_argument("--timeout", type=seconds, default=math.inf, metavar="5s", help="take: how long to wait")
    made.add_argument("action", choices=("put", "take", "peek", "ls"))
    made.add_argument("path", help="the queue's znode")
    made.add_argument("items", nargs="*", metavar="ITEM", help="put: what to add")
    options = made.parse_args(argv)
    if bool(options.items) != (options.action == "put"):
        made.error("put needs items" if options.action == "put" else f"{options.action} takes no items")

    async def work(zk: coordination.Client) -> int:
        queue = Queue(zk, options.path)
        for item in options.items:
            await queue.offer(os.fsencode(item))
        if options.action == "take":
            with trio.move_on_after(options.timeout):
                show_bytes(options, await queue.take())
                return 0
            return Exit.NO_NODE
        if options.action != "put":
            items = await queue.items()
            for item in items[:1] if options.action == "peek" else items:
                show_bytes(options, item)
            if options.action == "peek" and not items:
                return Exit.NO_NODE
        return 0

    return run(options, work)


_COUNTER = """\
  coordination counter /builds        # prints the number
  coordination counter /builds 1      # adds 1 and prints the new number"""


def counter(argv: list[str]) -> int:
    """`coordination counter PATH [NUMBER]`: a number that many scripts count up."""
    made = parser("counter", "Print a shared number, or add to it.", _COUNTER)
    made.add_argument("path", help="the counter's znode")
    made.add_argument("number", nargs="?", type=int, default=0, help="what to add")
    options = made.parse_args(argv)

    async def work(zk: coordination.Client) -> int:
        counter = Counter(zk, options.path)
        value = await (counter.add(options.number) if options.number else counter.get())
        print_result(options, {"value": value}, str(value))
        return 0

    return run(options, work)


_BARRIER = """\
  coordination barrier create /deploy && ./deploy.sh && coordination barrier remove /deploy
  coordination barrier wait /deploy && ./start.sh

exit codes: 0 done, 2 usage, 3 there was no barrier to remove, 4 it existed already, 5 no answer"""


def barrier(argv: list[str]) -> int:
    """`coordination barrier create|remove|wait PATH`: holds scripts back until another one lets them go."""
    made = parser("barrier", "Hold scripts back until a barrier is removed.", _BARRIER)
    made.add_argument("action", choices=("create", "remove", "wait"))
    made.add_argument("path", help="the barrier's znode")
    options = made.parse_args(argv)

    async def work(zk: coordination.Client) -> int:
        barrier = Barrier(zk, options.path)
        if options.action == "create":
            return 0 if await barrier.create() else Exit.REJECTED
        if options.action == "remove":
            return 0 if await barrier.remove() else Exit.NO_NODE
        await barrier.wait()
        return 0

    return run(options, work)
