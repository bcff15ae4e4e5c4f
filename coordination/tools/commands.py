"""The table of tool commands, and their shared argument parser, exit codes, error output and TLS options.

Health checks and scripts run these tools, so they must start within milliseconds. That is why they do not use typer,
and why a command's module is imported only when it runs.
"""

import argparse
import errno
import getpass
import io
import json
import os
import re
import sys
from argparse import Namespace
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from importlib import import_module
from itertools import chain
from typing import Any, NoReturn
lazy import ssl

from coordination.durations import parse_ms
from coordination.properties import JAVA_INT_MAX, PORT_MAX, parse_properties
from coordination.text_files import LineSplitter, TextFileError, read_bytes, read_settings, without_bom
lazy from coordination import tls
lazy from coordination.auth.acl import DIGEST_ALGORITHMS, generate_digest
lazy from coordination.storage.errors import DirectoryLockedError, StorageError

# Maps each command to its entry point and its summary. An entry point takes argv and returns the exit code.
COMMANDS = {
    "cli": ("coordination.tools.shell.terminal:run", "run zkCli.sh commands, or open an interactive shell"),
    "4lw": ("coordination.tools.send_four_letter_word:run", "send a four letter word (ruok, srvr, mntr, ...)"),
    "digest": ("coordination.tools.commands:digest", "hash a user name and password for a digest ACL"),
    "log": ("coordination.tools.log_command:run", "dump, verify or truncate transaction logs"),
    "snapshot": ("coordination.tools.snapshot_command:run", "dump, verify, compare or convert snapshots"),
    "lock": ("coordination.tools.recipe_commands:lock", "run a command while holding a distributed lock"),
    "elect": ("coordination.tools.recipe_commands:elect", "run a command as elected leader, or print the leader"),
    "queue": ("coordination.tools.recipe_commands:queue", "add items to a distributed queue, or consume them"),
    "barrier": ("coordination.tools.recipe_commands:barrier", "create, remove or wait for a barrier"),
    "counter": ("coordination.tools.recipe_commands:counter", "read or increment a shared counter"),
    "party": ("coordination.tools.recipe_commands:party", "list the members of a group, or join it"),
    "discovery": ("coordination.tools.discovery_command:run", "register and look up services, also over DNS and HTTP"),
    "doctor": ("coordination.tools.doctor:run", "check a data directory for problems"),
}

DEFAULT_CONNECT = "localhost:2181"
CONNECT_HELP = f"connect string, HOST:PORT[,...][/CHROOT] (default: $COORDINATION_CONNECT or {DEFAULT_CONNECT})"
AUTH_HELP = "authenticate, for example with digest:USER:PASSWORD; may be repeated"
NO_ROOM = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)


class Exit:
    """The exit codes that all tools share. An uncaught exception exits with 1."""

    OK = 0
    USAGE = 2
    NO_NODE = 3  # the znode does not exist
    REJECTED = 4  # the server rejected the request
    NO_ANSWER = 5  # no server could be reached, or the session ended
    DAMAGED = 6  # a file is corrupt, or a server is not serving
    ENVIRONMENT = 7  # a problem with the disk or with file permissions
    INTERRUPTED = 130


class Parser(argparse.ArgumentParser):
    """An argument parser that reports errors with a hint, and also as JSON if --json was given."""

    def __init__(self, prog: str, description: str, epilog: str = "") -> None:
        super().__init__(
            prog=prog,
            description=description,
            epilog=epilog,
            formatter_class=argparse.RawDescriptionHelpFormatter,
            allow_abbrev=False,
        )
        # A usage error can occur before --json is parsed, so the raw arguments are searched for it.
        self._as_json = False

    def parse_known_args(self, args: Sequence[str] | None = None, namespace: Any = None) -> Any:  # type: ignore[override]
        self._as_json = self._as_json or "--json" in (args or ())
        return super().parse_known_args(args, namespace)

    def parse_known_intermixed_args(self, args: Sequence[str] | None = None, namespace: Any = None) -> Any:  # type: ignore[override]
        self._as_json = "--json" in (args or ())
        return super().parse_known_intermixed_args(args, namespace)

    def parse_in_any_order(
        self, args: Sequence[str], command_follows: Callable[[list[str]], bool] = lambda _positionals: False
    ) -> Namespace:
        """Parse arguments whose options may stand anywhere before `--` or before a command to run.

        The command begins once `command_follows` accepts the positional arguments. Its words are stored in `command`.
        `parse_intermixed_args` supports neither a command nor subcommands, and ignores a leading `--`.
        """
        own: list[str] = []
        of_subcommand: list[str] = []
        positionals: list[str] = []
        words = list(args)
        while words and words[0] != "--" and (is_option(words[0]) or not command_follows(positionals)):
            word = words.pop(0)
            if not is_option(word):
                positionals.append(word)
                continue
            name = word.partition("=")[0] if word.startswith("--") else word[:2]
            action = self._option_string_actions.get(name)
            options = of_subcommand if positionals and (action is None or action.dest == "help") else own
            options.append(word)
            if word == name and (action is None or action.nargs != 0):
                options.append(words.pop(0) if words else "--")  # argparse reports the missing value
        if words and not command_follows(positionals):
            del words[0]  # a `--` that protects positional arguments
            while words and not command_follows(positionals):
                positionals.append(words.pop(0))
        separator = ["--"] if any(word.startswith("-") for word in positionals[1:]) else []
        parsed = self.parse_args([*own, *positionals[:1], *of_subcommand, *separator, *positionals[1:]])
        parsed.command = words[1:] if words[:1] == ["--"] else words
        return parsed

    def check_actions(self, parsed: Namespace, actions: Mapping[str, Collection[str]]) -> None:
        """Refuse an option that the chosen action would not use. `actions` has the actions of each such option."""
        for name, users in actions.items():
            option = self._option_string_actions[name]
            if parsed.action not in users and getattr(parsed, option.dest) != option.default:
                self.error(f"{name} applies only to {' and '.join(users)}, not to {parsed.action}")

    def error(self, message: str) -> NoReturn:
        raise SystemExit(fail(message, f"{self.prog} --help", as_json=self._as_json))


def is_option(word: str) -> bool:
    """Return True if argparse takes `word` for an option: not a negative number, a lone `-` or a text with spaces."""
    return word.startswith("-") and not re.fullmatch(r"-\d*\.?\d*", word) and " " not in word.partition("=")[0]


def fail(message: str, hint: str = "", exit_code: int = Exit.USAGE, as_json: bool = False) -> int:
    """Print an error to stderr, and with `as_json` also to stdout as JSON. Return the exit code."""
    if as_json:
        print(json.dumps({"error": {"message": message, "hint": hint, "exit_code": exit_code}}))
    sys.stderr.write(f"error: {message}\n")
    if hint:
        sys.stderr.write(f"  try: {hint}\n")
    return exit_code


def duration_ms(text: str, bare: str = "") -> int:
    """Parse a duration into milliseconds. Raise ValueError if it is invalid or too large for a session timeout."""
    milliseconds = parse_ms(text, bare=bare)
    if milliseconds > JAVA_INT_MAX:
        raise ValueError(f'"{text}" is longer than {JAVA_INT_MAX}ms, the maximum session timeout')
    return milliseconds


def port_number(text: str) -> int:
    """Parse a listening port from 0 to 65535, for argparse."""
    if not (text.isascii() and text.isdigit() and int(text[:9]) <= PORT_MAX):
        raise argparse.ArgumentTypeError(f"{text!r} is not a port; a port is a number from 0 to 65535")
    return int(text)


def add_tls_options(parser: argparse.ArgumentParser) -> None:
    option = parser.add_argument_group("TLS options").add_argument
    option("--tls", action="store_true", help="connect with TLS (to the server's secureClientPort)")
    option("--tls-ca", metavar="FILE", help="CA certificates to trust, in PEM format (default: the system's CAs)")
    option("--tls-cert", metavar="FILE", help="client certificate, in PEM format")
    option("--tls-key", metavar="FILE", help="client private key, if it is not in the certificate file")
    option("--tls-no-hostname", action="store_true", help="do not verify the host name in the server's certificate")


def tls_context(options: Namespace) -> ssl.SSLContext | None:
    """Build an SSLContext from the --tls options, or return None if TLS is off.

    Raises `TextFileError` if a certificate or key file is invalid.
    """
    if options.tls_key and not options.tls_cert:
        raise TextFileError(options.tls_key, "--tls-key needs the certificate of this key in --tls-cert")
    if not (options.tls or options.tls_ca or options.tls_cert or options.tls_no_hostname):
        return None
    files = filter(None, (options.tls_ca, options.tls_cert, options.tls_key))
    pem = {name: without_bom(read_bytes(name)).decode("ascii", "ignore") for name in files}  # ssl's errors name no file
    try:
        context = ssl.create_default_context(cadata=(pem[options.tls_ca] or "\n") if options.tls_ca else None)
    except ssl.SSLError:
        raise TextFileError(options.tls_ca, "--tls-ca needs certificates in PEM, and the file has none") from None
    if options.tls_no_hostname:
        context.check_hostname = False
    if options.tls_cert:
        try:
            context.load_cert_chain(options.tls_cert, options.tls_key)
        except OSError as error:
            where = options.tls_key or "the same file"
            reason = f"--tls-cert needs a certificate in PEM, with its private key in {where} ({error.strerror})"
            raise TextFileError(options.tls_cert, reason) from None
    return context


def stdin_lines() -> Iterator[str]:
    """Yield the lines of stdin as they arrive. Raise `TextFileError` if a line is too long or cannot be decoded.

    Values and passwords need not be UTF-8, so invalid bytes are kept as surrogates, as in argv.
    """
    if not isinstance(sys.stdin, io.TextIOWrapper):  # replaced by a program that calls `run`
        return (line.rstrip("\r\n") for line in sys.stdin or ())
    splitter, chunks = LineSplitter(), chain(iter(sys.stdin.buffer.read1, b""), [b""])
    return (os.fsdecode(line) for chunk in chunks for line in splitter.feed(chunk))


def context_of_file(path: str) -> ssl.SSLContext | None:
    """Build an SSLContext from a zkCli `-client-configuration` file.

    Return None unless the file sets `zookeeper.client.secure=true`. Raise ValueError or OSError if the file, or one
    that it refers to, is invalid.
    """
    properties = parse_properties(read_settings(path))
    values = {key.removeprefix("zookeeper."): value for key, value in properties.items()}
    secure = values.get("client.secure", "" if values.keys() & tls.KEYS else "false").lower()
    if secure not in ("true", "false"):
        raise ValueError(f"{path}: set zookeeper.client.secure to true for TLS, or to false")
    if secure == "false":
        return None
    try:
        settings = tls.settings_from(values)
        if settings.trust_store is None:
            raise ValueError(f"{path} has no zookeeper.ssl.trustStore.location to verify the server with")
        return tls.client_context(settings)
    except tls.TlsError as error:
        raise ValueError(f"{path}: {error}") from None


def run(name: str, argv: list[str]) -> int:
    """Run a command of `COMMANDS` and return its exit code."""
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors="backslashreplace")  # for a terminal that cannot show a character
    if isinstance(sys.stdin, io.TextIOWrapper):
        sys.stdin.reconfigure(errors="surrogateescape")  # values and passwords need not be UTF-8, as in argv
    module, _, function = COMMANDS[name][0].partition(":")
    command = getattr(import_module(module), function)
    try:
        code: int = command(argv)
        sys.stdout.flush()
    except KeyboardInterrupt:
        return Exit.INTERRUPTED
    except TextFileError as error:
        return fail(str(error), as_json="--json" in argv)
    except BrokenPipeError:
        # The reader of a dump, such as `head`, has seen enough.
        _write_no_more()
        return 0
    except OSError as error:
        if error.errno not in (*NO_ROOM, errno.EIO):
            raise
        _write_no_more()
        sys.stderr.write(f"error: the output could not be written: {error.strerror}\n  try: free some space: df .\n")
        return Exit.ENVIRONMENT
    return code


def run_on_files(action: Callable[[Namespace], int], options: Namespace, help_hint: str) -> int:
    """Run an action of `log` or `snapshot`, and convert its exceptions to messages and exit codes."""
    try:
        return action(options)
    except FileNotFoundError as error:
        return fail(f"{error.filename}: no such file or directory", as_json=options.json)
    except DirectoryLockedError as error:
        return fail(str(error), exit_code=Exit.REJECTED, as_json=options.json)
    except (StorageError, OSError, ValueError) as error:
        if isinstance(error, OSError) and error.errno in (*NO_ROOM, errno.EPIPE):
            raise  # an output error, not a problem with the files being read
        return fail(str(error), help_hint, Exit.DAMAGED, options.json)


def _write_no_more() -> None:
    """Redirect stdout to /dev/null, so that its remaining buffer is discarded at exit."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


_DIGEST = """\
examples:
  coordination digest alice:secret           # alice:EaHz...=
  coordination digest - < file-with-user-and-password
  coordination cli setAcl /app "digest:$(coordination digest alice:secret):cdrwa"
  echo "zookeeper.DigestAuthenticationProvider.superDigest=$(coordination digest super:secret)" >> server.props"""


def digest(argv: list[str]) -> int:
    """Run `coordination digest`, which hashes a user name and password for a digest ACL or superDigest.

    The credentials may come from stdin, which keeps them out of `ps`. ZooKeeper counterpart: the main method of
    DigestAuthenticationProvider.
    """
    description = "Hash a user name and password for use in a digest ACL or the superDigest setting."
    parser = Parser("coordination digest", description, _DIGEST)
    parser.add_argument(
        "text",
        nargs="?",
        default="-",
        metavar="USER:PASSWORD",
        help="credentials to hash; if omitted or '-', prompt for them or read them from stdin",
    )
    parser.add_argument(
        "--algorithm",
        default="SHA1",
        metavar="NAME",
        help="hash algorithm; must match the server's digestAlg property (default: SHA1)",
    )
    parser.add_argument("--json", action="store_true", help="print the result as JSON")
    options = parser.parse_args(argv)
    text: str = options.text
    if text == "-":
        text = getpass.getpass("USER:PASSWORD ") if sys.stdin.isatty() else next(stdin_lines(), "")
    if ":" not in text:
        return fail(
            "expected USER:PASSWORD, but found no colon", "coordination digest alice:secret", as_json=options.json
        )
    if options.algorithm.upper() not in DIGEST_ALGORITHMS:
        known = ", ".join(DIGEST_ALGORITHMS)
        return fail(f"{options.algorithm} is not a digest algorithm", f"one of {known}", as_json=options.json)
    hashed = generate_digest(text, options.algorithm)
    print(json.dumps({"id": hashed, "acl": f"digest:{hashed}:cdrwa"}) if options.json else hashed)
    return Exit.OK
