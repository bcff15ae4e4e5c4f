"""Declares each option of a service once: its name and type in Python, its flag, and their documentation.

The arguments of the fixtures and of the marker `explore`, the flags of the commands, and the names that `--resume`
stores derive from these declarations. `ServiceSpec.parse` gives the values their meaning.
"""

# ruff: noqa: UP037 - `Message` is quoted, so that reading the annotations for `--help` does not import the judge

from collections.abc import Callable, Iterable, Sequence
from typing import Annotated, NamedTuple, TypedDict

from brokerdemo.testing.judge.verdict import ACCEPTABLE
lazy from brokerdemo.testing.judge.identifiers import Message

INPUT, VERDICT, MATCHING = "Topics and Input", "Verdict", "Matching"
"""The sections of a command's help."""


class Flag(NamedTuple):
    """How an option is written on the command line."""

    name: str
    metavar: str
    section: str
    does: str
    default: str | bool | tuple[()] = ""
    """False for a flag without a value, and `()` for one that can be repeated."""
    short: str = ""


class _OfEveryTool(TypedDict, total=False):
    reads: Annotated[
        str | Sequence[str],
        Flag("--reads", "TOPIC[:PARTS]", INPUT, "Create the service's input, and feed it. Repeatable.", ()),
    ]
    """The input topic of the service. Each of its records must get an output. Of a list of topics, as for a join, only
    the first needs outputs, but the service is not judged unless a record of each is read."""
    writes: Annotated[
        str | Sequence[str],
        Flag("--writes", "TOPIC[,DLQ]", INPUT, "Create its output, and count the records. Repeatable.", ()),
    ]
    """The output topic, or a list of topics that each need an output for every input. `"invoices,rejected"` accepts an
    output in either topic."""
    id_of: Annotated[
        str | Sequence[str] | Callable[["Message"], object],
        Flag("--id", "[TOPIC=]PLACE", MATCHING, "A record's id: key, value, header:NAME or field:PATH.", ()),
    ]
    """A function that returns the id of an input or an output, which is compared as text. None means that an input
    needs no output, and a list that an output covers several inputs. A text or a list of texts names a place, as `--id`
    does: `"key"`, `"header:order"` or `"invoices=field:order.id"`."""
    id_field: Annotated[str, Flag("--id-field", "NAME", MATCHING, "JSON field that links an output to its input.")]
    """The JSON field that links an output to its input. Inferred by default."""
    decode: Annotated[
        str | Callable[["Message"], object],
        Flag("--decode", "COMMAND", MATCHING, "Command that turns a record's value into text."),
    ]
    """Turns the value of each input and output into text, or into data that is treated as JSON."""
    group: Annotated[str, Flag("--group", "NAME", MATCHING, "Consumer group of the service.")]
    """The service's consumer group. Inferred by default."""
    once: Annotated[bool, Flag("--once", "", VERDICT, "Fail if a record is written twice.", default=False)]
    """Fail if a record is written twice."""
    accept: Annotated[
        str | Sequence[str], Flag("--accept", "NAME", VERDICT, f"Tolerate {', '.join(ACCEPTABLE)}. Repeatable.", ())
    ]
    """The findings that do not fail the test: `"lost"`, `"at-risk"`, `"crashed"` or `"stuck"`."""


class WatchedOptions(_OfEveryTool, total=False, closed=True):
    """The options of a service that the user runs and feeds, and that `watch` only observes."""


class DrivenOptions(_OfEveryTool, total=False, closed=True):
    """The options of a service that `certify` or `explore` runs and feeds."""

    feed: Annotated[
        str | Callable[[bytes], object],
        Flag("--feed-command", "COMMAND", INPUT, "Command that delivers the record on its stdin."),
    ]
    """Delivers one record in the place of our producer. A command gets it on stdin. A function gets it as bytes, and
    rejects it by raising an exception or returning False."""
    key_delimiter: Annotated[
        str, Flag("--key-delimiter", "TEXT", INPUT, "Split each line into key and value at TEXT.", short="-K")
    ]
    """Splits each record into its key and its value."""
    encode: Annotated[
        str | Callable[[bytes], bytes],
        Flag("--encode", "COMMAND", INPUT, "Command that turns an input's text into bytes."),
    ]
    """Turns the value of each input into the bytes to write. A command gets it on stdin."""
    check: Annotated[
        str | Callable[[list[bytes]], object] | Callable[[list["Message"], list["Message"]], object],
        Flag("--check", "COMMAND", VERDICT, "Command that verifies a run (exit 0 = ok)."),
    ]
    """Verifies the service's effects after it has stopped. A function fails by raising an exception or returning False.
    If it needs two arguments, it gets the inputs and the outputs as lists of `Message`, and otherwise the list of
    accepted records as bytes. A command gets files, as `--check` does."""
    filters: Annotated[
        bool, Flag("--filter", "", VERDICT, "Declare that the service drops some inputs.", default=False)
    ]
    """Declare that the service drops some inputs. Only the default `records`, plain numbers, need that."""


def flags_of(options: type) -> dict[str, Flag]:
    """Return the flag of each of `WatchedOptions` or `DrivenOptions`, by its name in Python."""
    return {name: annotation.__metadata__[0] for name, annotation in options.__annotations__.items()}


def refuse_unknown(names: Iterable[str], options: type, function: str) -> None:
    """Raise TypeError, as a function without `**options` would, if a name is not among the options."""
    if unknown := [name for name in names if name not in options.__annotations__]:
        raise TypeError(f"{function}() got an unexpected keyword argument {unknown[0]!r}")
