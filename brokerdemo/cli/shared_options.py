"""Options that several commands share, and the functions that read their values.

Options arrive as text and are converted here, because typer's own conversions import a validation library that takes
longer than most commands.
"""

import re
import shlex
import sys
from collections.abc import Sequence
from typing import Annotated

import typer

from brokerdemo.cli import screen
from brokerdemo.cluster.control_socket.client import ControlClient
from brokerdemo.durations import parse_ms
from brokerdemo.errors import ClusterError, Code

LAPTOP_BROKERS_MAX = 50
INT32_MAX = (1 << 31) - 1
INT64_MAX = (1 << 63) - 1
_DIGITS_MAX = 1000  # `int` raises for several thousand

client = ControlClient.find
"""The supervisor of the cluster that `state_dir.select` finds."""


def complete_targets(incomplete: str) -> list[str]:
    """The valid targets for the shell's completion; none if the cluster does not answer within 50 ms."""
    try:
        found = client(timeout_s=0.05).call("targets")["targets"]
    except ClusterError:
        return []
    return [target for target in found if target.startswith(incomplete)]


Json = Annotated[bool, typer.Option("--json", help="One JSON object (or one per line, for streams).")]
Targets = Annotated[
    list[str],
    typer.Argument(
        metavar="TARGET",
        help="3, 1-3, controller, leader, leader:TOPIC/0, follower:TOPIC/0, random, coordination, all;"
        " !controller excludes one.",
        show_default=False,
        autocompletion=complete_targets,
    ),
]
Within = Annotated[str, typer.Option("--within", metavar="DURATION", help="Exit 5 if it takes longer.")]
ManyBrokers = Annotated[bool, typer.Option("-y", "--yes", help=f"Do not ask above {LAPTOP_BROKERS_MAX} brokers.")]
Bootstrap = Annotated[
    str, typer.Option("-b", "--bootstrap", metavar="HOST:PORT,...", help="Any Kafka cluster, in place of this one.")
]
ClientConfig = Annotated[
    str, typer.Option("-F", "--client-config", metavar="FILE", help="A client.properties, for TLS and SASL.")
]


def duration_ms(text: str, option: str) -> int | None:
    """An option's duration in milliseconds, None when it was not given; ClusterError 2 when it cannot be read."""
    if not text:
        return None
    try:
        return parse_ms(text)
    except ValueError as error:
        right = "1500ms"
        if text.isdecimal():  # somebody who waits for 3 means seconds
            right = f"{text}s" if option.startswith("--") and option != "--jitter" else f"{text}ms"
        raise usage(f"{option}: {error}", corrected(option, text, right)) from None


def whole(text: str, option: str, least: int = 0, most: int | None = None) -> int:
    """Return an option's whole number. Raise ClusterError if it is not one, or is out of range."""
    if text.isdecimal() and (len(text) > _DIGITS_MAX or (most is not None and int(text) > most)):
        shown, most = text if len(text) <= 40 else f"{text[:20]}...", most or INT64_MAX
        raise usage(f"{option} {shown} is above the limit of {most:,}", corrected(option, text, str(most)))
    if not text.isdecimal() or int(text) < least:
        what = f"{option} {text!r} is not a whole number" + (f" of at least {least}" if least else "")
        raise usage(what, corrected(option, text, str(max(5, least))))
    return int(text)


def whole_if_given(text: str, option: str, least: int = 0, most: int | None = None) -> int | None:
    """Return `whole`, or None for an option that was not given."""
    return whole(text, option, least, most) if text else None


def corrected(option: str, wrong: str, right: str) -> str:
    """The command line of this process with a value corrected, for the last line of an error.

    `option` is its option, or the name of an argument, which stands at the end.
    """
    words = sys.argv[1:]
    for place in reversed(range(len(words))):
        follows_option = words[place - 1] == option or re.fullmatch(r"-\w", words[place - 1])
        if words[place] == f"{option}={wrong}":
            words[place] = f"{option}={right}"
        elif words[place] == wrong and (follows_option or not option.startswith("--")):
            words[place] = right
        else:
            continue
        break
    return command(*words)


def pairs(words: Sequence[str], example: str) -> dict[str, str]:
    """`KEY=VALUE` words as a dict; ClusterError 2 names a word without a key or a value."""
    found: dict[str, str] = {}
    for word in words:
        key, equals, value = word.partition("=")
        if not equals or not key:
            raise usage(f"{word!r} is not KEY=VALUE", example)
        found[key.strip()] = value
    return found


def confirm(question: str, do: str) -> None:
    """Ask on a terminal, and end the command unless the answer is yes. `do` is the command that does not ask."""
    if screen.look().interactive and input(f"{question} [y/N] ").strip().lower() not in ("y", "yes"):
        raise ClusterError(Code.INTERRUPTED, "nothing was changed", "", do)


def confirm_many_brokers(total: int) -> None:
    """Ask on a terminal before a cluster gets more brokers than a laptop can run."""
    if total > LAPTOP_BROKERS_MAX:
        question = f"{total} brokers may be too many for a laptop: each is a process. Start them?"
        confirm(question, command(*sys.argv[1:], "--yes"))


def command(*words: object) -> str:
    """Return a command line to suggest, with users' text quoted for the shell."""
    return shlex.join(["brokerdemo", *map(str, words)])


def usage(what: str, do: str) -> ClusterError:
    return ClusterError(Code.USAGE, what, "", do)


def examples(*lines: str) -> str:
    """The examples at the end of a command's help."""
    # The backspace on a line of its own keeps the formatter from joining the lines.
    return screen.typeable("\n".join(["\b", "Examples:", *(f"  {line}" for line in lines)]))
