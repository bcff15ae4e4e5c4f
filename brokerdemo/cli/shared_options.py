"""Options that several commands share, and helpers that parse and validate option values.

Options are declared as strings and converted here, because typer's own conversions import a validation library that
takes longer to load than most commands take to run.
"""

import inspect
import re
import sys
from collections.abc import Callable, Sequence
from functools import wraps
from typing import Annotated, Any

import typer

from brokerdemo.cli import screen
from brokerdemo.cluster.control_socket import verbs
from brokerdemo.cluster.control_socket.client import ControlClient
from brokerdemo.common import redaction
from brokerdemo.common.durations import parse_ms
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.suggestions import SELECTION, Selection, suggest

LAPTOP_BROKERS_MAX = 50
INT32_MAX = (1 << 31) - 1
INT64_MAX = (1 << 63) - 1
_DIGITS_MAX = 1000  # `int` raises ValueError above a few thousand digits


def client(name: str | None = None, *, timeout_s: float | None = None) -> ControlClient:
    """Return a client for the selected cluster. Raise ClusterError if it is not running."""
    found = ControlClient.find(name, timeout_s=timeout_s)
    found.on_obstacle = screen.say_obstacle
    return found


def complete_targets(incomplete: str) -> list[str]:
    """Return the matching targets for shell completion, or none if the cluster does not respond within 50 ms."""
    try:
        targets = client(timeout_s=0.05).call(verbs.targets())["targets"]
    except ClusterError:
        return []
    return [target for target in targets if target.startswith(incomplete)]


def timeout(default: str) -> Any:
    """Return the `--within` option. `default` is shown in the help; the command or the supervisor applies it."""
    return typer.Option("--within", metavar="DURATION", description=f"Give up after this time (default: {default}).")


def _note_selection(parameter: typer.CallbackParam, value: str) -> str:
    SELECTION.set(SELECTION.get()._replace(**{str(parameter.name): value}))
    return value


Json = Annotated[bool, typer.Option("--json", description="Print the output as JSON.")]
Targets = Annotated[
    list[str],
    typer.Argument(
        metavar="TARGET...",
        description="A broker id (3), a range (1-3), controller (or master), worker (a broker that is not the "
        "controller), leader:TOPIC/N, follower:TOPIC/N, coordinator:GROUP, rack:NAME, leader (the broker that leads "
        "the most partitions), random, dead, all, or coordination (the coordination server)."
        " Prefix a target with ! to exclude it.",
        autocompletion=complete_targets,
    ),
]
Within = Annotated[str, timeout("30s")]
ManyBrokers = Annotated[
    bool, typer.Option("-y", "--yes", description=f"Skip the confirmation prompt above {LAPTOP_BROKERS_MAX} brokers.")
]
Bootstrap = Annotated[
    str,
    typer.Option(
        "-b",
        "--bootstrap",
        metavar="HOST:PORT,...",
        description="Connect to this Kafka cluster instead of the local one.",
        callback=_note_selection,
    ),
]
ClientConfig = Annotated[
    str,
    typer.Option(
        "-F",
        "--client-config",
        metavar="FILE",
        description="Read TLS and SASL settings from a client.properties or kcat.conf file.",
        callback=_note_selection,
    ),
]


def duration_ms(text: str, option: str) -> int | None:
    """Parse a duration option into milliseconds. Return None if it is empty; raise a usage error if it is invalid."""
    if not text:
        return None
    try:
        return parse_ms(text)
    except ValueError as error:
        right = "1500ms"
        if text.isdecimal():  # a timeout of 3 most likely means seconds
            right = f"{text}s" if option.startswith("--") and option != "--jitter" else f"{text}ms"
        raise usage(f"{option}: {error}", corrected(option, text, right)) from None


def whole(text: str, option: str, least: int = 0, most: int | None = None) -> int:
    """Parse an integer option. Raise a usage error if it is not a number or is out of range."""
    is_too_long = len(text) > _DIGITS_MAX
    if text.isdecimal() and (is_too_long or (most is not None and int(text) > most)):
        shown, most = text if len(text) <= 40 else f"{text[:20]}...", most or INT64_MAX
        raise usage(f"{option} {shown} is above the limit of {most:,}", corrected(option, text, str(most)))
    if not text.isdecimal() or int(text) < least:
        what = f"{option} {text!r} is not a whole number" + (f" of at least {least}" if least else "")
        raise usage(what, corrected(option, text, str(max(5, least))))
    return int(text)


def whole_if_given(text: str, option: str, least: int = 0, most: int | None = None) -> int | None:
    """Parse an integer option like `whole`, but return None if the option is empty."""
    return whole(text, option, least, most) if text else None


def corrected(option: str, wrong: str, right: str) -> str:
    """Return the current command line with the value `wrong` replaced by `right`, as a suggestion in an error.

    `option` is the option that has the value, or the name of a positional argument. The last match is replaced.
    """
    words = sys.argv[1:]
    if not redaction.may_repeat(words):
        return f"{option} {right}"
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


def with_arguments(*added: str) -> str:
    """Return the current command line with more arguments, as a suggestion in an error."""
    return command(*sys.argv[1:], *added) if redaction.may_repeat(sys.argv[1:]) else f"add {' '.join(added)}"


def pairs(words: Sequence[str], example: str) -> dict[str, str]:
    """Parse `KEY=VALUE` arguments into a dict. Raise a usage error that suggests `example` if one is malformed."""
    values: dict[str, str] = {}
    for word in words:
        key, equals, value = word.partition("=")
        if not equals or not key:
            raise usage(
                f"{word if redaction.is_plain(word) else redaction.shown_value(word)!r} is not KEY=VALUE", example
            )
        values[key.strip()] = value
    return values


def confirm(question: str, do: str) -> None:
    """Ask for confirmation, and raise ClusterError unless the user answers yes on a terminal.

    `do` is the command to suggest for skipping the prompt.
    """
    if not screen.look().interactive:
        raise ClusterError(Code.CONFLICT, "nothing was changed, because there is no terminal to ask", question, do)
    if input(f"{question} [y/N] ").strip().lower() not in ("y", "yes"):
        raise ClusterError(Code.INTERRUPTED, "nothing was changed", "", do)


def confirm_many_brokers(total: int) -> None:
    """Ask for confirmation if a cluster would have more brokers than a typical laptop can run."""
    if total > LAPTOP_BROKERS_MAX:
        question = f"{total} brokers may be too many for a laptop: each is a process. Start them?"
        confirm(question, with_arguments("--yes"))


def command(*words: object) -> str:
    """Return a command line with only these words, such as the typed one. `suggest` would add the user's cluster."""
    return Selection().command(*map(str, words))


def usage(what: str, do: str) -> ClusterError:
    return ClusterError(Code.USAGE, what, "", do)


def examples(*lines: str) -> str:
    """Format the "Examples" section at the end of a command's help."""
    # A line with only a backspace tells the help formatter not to rewrap the paragraph.
    return screen.typeable("\n".join(["\b", "Examples:", *(f"  {line}" for line in lines)]))


def with_option_groups(command: Callable[..., None]) -> Callable[..., None]:
    """Let a command take several options in one keyword-only parameter, whose type is a group of options.

    A group is a `NamedTuple` or a dataclass, and each of its fields has a default.
    """
    parameters = inspect.signature(command).parameters
    groups = {name: it.annotation for name, it in parameters.items() if hasattr(it.annotation, "__match_args__")}

    @wraps(command)
    def with_groups(**given: Any) -> None:
        for name, group in groups.items():
            given[name] = group(*map(given.pop, group.__match_args__))
        command(**given)

    # typer derives the options from the function's signature, so replace the signature.
    options = []
    for name, parameter in parameters.items():
        members = _options_of(groups[name]) if name in groups else [parameter]
        options += [member.replace(kind=member.KEYWORD_ONLY) for member in members]
    vars(with_groups)["__signature__"] = inspect.Signature(options)
    return with_groups


def _options_of(group: type) -> list[inspect.Parameter]:
    defaults = group()  # the signature of a dataclass lacks those that a factory makes
    return [it.replace(default=getattr(defaults, it.name)) for it in inspect.signature(group).parameters.values()]


def refuse_external(command: str) -> None:
    """Raise ClusterError if the selected cluster is an external one, on which `command` cannot work."""
    try:
        is_external = client(timeout_s=1).call(verbs.ping()).get("external")
    except ClusterError:
        return  # the command decides what to do without a running cluster
    if is_external:
        raise external_error(command)


def external_error(command: str) -> ClusterError:
    what = f"`{command}` does not work on an external cluster"
    return ClusterError(Code.CONFLICT, what, "a scenario or a test is using one", suggest("status"))
