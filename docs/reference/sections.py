"""Formats the generated parts of the manual. Each function in `SECTIONS` yields Markdown paragraphs."""

import enum
import re
import textwrap
from collections.abc import Callable, Iterable, Iterator
from importlib import import_module
from pkgutil import resolve_name
from typing import Any, get_args, is_typeddict

import typer

from brokerdemo.broker.settings.definitions import SETTINGS
from brokerdemo.broker.settings.model import as_text
from brokerdemo.cli import app
from brokerdemo.cluster.up_options import UpOptions, up_options
from brokerdemo.common import event_types
from brokerdemo.common.series import SERIES
from brokerdemo.observe.metrics import BUILT_IN
from brokerdemo.testing.harness.control.cluster_arguments import FIELDS
from docs.reference.source import Class, Docstring, Field, Function, module, read_class, read_function

WIDTH = 100
MISSING = "(undocumented)"
"""Replaces the docstring of a public name that has none. A test fails if it appears on a page."""

INTERNAL = {
    "Cluster": "awaited unique_topics watches",
    "ClusterError": "from_json to_json",
    "Scenario": (
        "arguments cluster_prefix cluster_text declared_protocol declared_readers has_default_timeout kind_of"
        " replaced_externally spec topic_flags up_fields with_behaviour"
    ),
    "Seen": "is_known",
    "SelectedRequest": "blocking client group nth owner request times topic",
    "StateChanges": "end publish",
    "WatchStream": "recheck",
    "ZooKeeper": "behind_proxy for_test",
    "ZooKeeperFault": "in_progress pid trigger",
}
"""Members without a leading underscore that only brokerdemo itself uses, by class."""

SHARED_BASES = ("Grant",)
"""Base classes that are not exported, but have their own entry because several public classes inherit from them."""


# --- Markdown


def one_line(text: str) -> str:
    return " ".join(text.split())


def code(text: str) -> str:
    return f"`{text}`" if text else ""


def wrap(text: str, bullet: str = "") -> str:
    return textwrap.fill(
        one_line(text),
        WIDTH,
        initial_indent=bullet,
        subsequent_indent=" " * len(bullet),
        break_long_words=False,
        break_on_hyphens=False,
    )


def table(header: Iterable[str], rows: Iterable[Iterable[str]]) -> str:
    """Return a table without its empty columns, or an empty string if there are no rows."""
    columns = [column for column in zip(header, *rows, strict=True) if any(column[1:])]
    rows = [[one_line(cell).replace("|", r"\|") for cell in row] for row in zip(*columns, strict=True)]
    lines = [f"| {' | '.join(row)} |" for row in rows]
    if lines:
        lines.insert(1, "|---" * len(columns) + "|")
    return "\n".join(lines)


def paragraphs(text: str) -> Iterator[str]:
    """Yield the paragraphs and lists of a text, wrapped again. Examples and tables keep their lines."""
    for paragraph in text.split("\n\n"):
        if paragraph.startswith(("    ", "|")):
            yield paragraph
        elif paragraph.startswith("\b\n"):  # click's mark for lines that must not be wrapped
            yield textwrap.indent(paragraph.removeprefix("\b\n"), "    ")
        elif paragraph.startswith("* "):
            yield "\n".join(wrap(item, "* ") for item in paragraph[2:].split("\n* "))
        else:
            yield wrap(paragraph)


def prose(doc: Docstring) -> Iterator[str]:
    """Yield the text of a docstring, followed by its arguments, result and errors as a list."""
    yield from paragraphs(doc.text or MISSING)
    items = [f"`{name}`: {text}" for name, text in doc.items("Args")]
    items += [f"**{kind}:** {doc.sections[kind]}" for kind in ("Returns", "Yields") if kind in doc.sections]
    items += [f"**Raises** `{error}`: {text}" for error, text in doc.items("Raises")]
    yield "\n".join(wrap(item, "* ") for item in items)


def signature(function: Function, name: str) -> str:
    """Return a code block that shows how a function is called."""
    keyword, returns = "await " if function.is_async else "", function.returns
    if managers := [text for text in function.decorators if text.endswith("contextmanager")]:
        keyword = "async with " if "async" in managers[0] else "with "
        returns = returns.partition("[")[2].removesuffix("]")  # the type that the iterator yields
    suffix = "" if returns in ("", "None") else f" as {returns}" if managers else f" -> {returns}"
    text = f"{keyword}{name}({', '.join(function.parameters)}){suffix}"
    if len(text) > WIDTH:
        text = "\n".join([f"{keyword}{name}(", *(f"    {item}," for item in function.parameters), f"){suffix}"])
    return f"```py\n{text}\n```"


# --- Python API


def is_ours(cls: type) -> bool:
    return cls.__module__.startswith(("brokerdemo.", "coordination."))


def inherited(cls: type, is_separate: Callable[[type], bool]) -> list[Class]:
    """Return a class and its ancestors in this project, nearest first, except those that have their own entry."""
    own = read_class(cls)
    bases = [base for base in own.bases if is_ours(base) and not is_separate(base)]
    return [own, *(ancestor for base in bases for ancestor in inherited(base, is_separate))]


def describe_class(cls: type, siblings: Iterable[type]) -> Iterator[str]:
    def is_separate(base: type) -> bool:
        return base in siblings or base.__name__ in SHARED_BASES

    name, lineage = cls.__name__, inherited(cls, is_separate)
    yield f"## class {name}"
    constructors = [entry.constructor for entry in inherited(cls, lambda _: False) if entry.constructor]
    if constructors and "Args" in lineage[0].doc.sections:
        yield signature(constructors[0], name)
    yield from prose(lineage[0].doc)
    for base in lineage[0].bases:
        if is_separate(base):
            yield f"Subclass of [`{base.__name__}`](#class-{base.__name__.lower()})."
        elif issubclass(base, Exception):
            yield f"Subclass of `{base.__name__}`."

    seen = {"of", *INTERNAL.get(name, "").split()}  # `of` builds a result from the supervisor's JSON
    if name == "Brokers":  # its docstring refers to `Cluster` for the members that it wraps
        seen |= {"view", *dir(resolve_name("brokerdemo.scenario:Cluster"))}
    fields, methods = {}, {}
    for entry in lineage:
        fields |= {item.name: item for item in entry.fields if item.name not in seen}
        methods |= {item.name: item for item in entry.methods if item.name not in seen}
        seen |= {*fields, *methods}
    header = ("member", "type", "value") if issubclass(cls, enum.Enum) else ("attribute", "type", "default")
    rows = [(code(item.name), code(item.type), code(item.default), item.doc or MISSING) for item in fields.values()]
    yield table((*header, "description"), rows)
    for method in methods.values():
        yield f"### {name}.{method.name}"
        yield signature(method, method.name)
        yield from prose(method.doc)


def exports(package: str, *others: str) -> Iterator[str]:
    """Describe the names that a package exports, and `module:Class` for each further type that they return.

    The exceptions of `coordination.errors` are left to `keeper_errors`.
    """
    exported = [getattr(import_module(package), name) for name in import_module(package).__all__]
    values = [*exported, *map(resolve_name, others)]
    values = [value for value in values if value.__module__ != "coordination.errors"]
    functions = [read_function(value) for value in values if not isinstance(value, type)]
    classes = sorted((value for value in values if isinstance(value, type)), key=lambda cls: cls.__name__)
    links = [f"[`{function.name}`](#function-{function.name})" for function in functions]
    yield wrap(", ".join(links + [f"[`{cls.__name__}`](#class-{cls.__name__.lower()})" for cls in classes]))
    for function in functions:
        yield f"## function {function.name}"
        yield signature(function, function.name)
        yield from prose(function.doc)
    for cls in classes:
        yield from describe_class(cls, classes)


def keeper_errors() -> Iterator[str]:
    package = import_module("coordination")
    errors = [getattr(package, name) for name in package.__all__ if name.endswith("Error")]
    rows = []
    for error in sorted(errors, key=lambda error: (issubclass(error, package.KeeperError), len(error.__mro__))):
        doc = read_class(error).doc
        attributes = [f"`{name}`: {text}" for name, text in doc.items("Attributes")]
        number = str(getattr(error, "code", "") or "")
        rows.append(
            (code(error.__name__), code(error.__base__.__name__), number, " ".join([doc.text or MISSING, *attributes]))
        )
    yield table(("exception", "subclass of", "`code`", "meaning"), rows)


# --- Commands


def commands_of(command: Any, name: str) -> Iterator[tuple[str, Any]]:
    """Yield the full name and the click object of each command in a group and its subgroups."""
    if not hasattr(command, "commands"):
        yield name, command
        return
    for subname, subcommand in command.commands.items():
        yield from commands_of(subcommand, f"{name} {subname}")


def commands() -> Iterator[str]:
    """Describe the commands whose docstring continues after a form feed, where `--help` ends.

    Each entry of the `Args` section names an option or an argument, and is shown after that parameter's help.
    """
    for name, command in sorted(commands_of(typer.main.get_command(app.build(None)), "brokerdemo")):
        summary, _, details = (command.help or "").partition("\f")
        if not details:
            continue
        doc = Docstring(details)
        yield f"## {name}"
        yield from paragraphs(summary.strip())
        yield from paragraphs(doc.text)
        helps = {spelling: parameter.help for parameter in command.params for spelling in spellings(parameter)}
        for parameter, text in doc.items("Args"):
            yield wrap(f"**`{parameter}`**: {helps[parameter]} {text}")


def spellings(parameter: Any) -> list[str]:
    """Return the names of an option, such as `--brokers` and `-n`, or the name of an argument, such as `TARGET`."""
    if parameter.param_type_name == "argument":
        return [(parameter.metavar or parameter.name.upper()).strip("[].")]
    return [*parameter.opts, *parameter.secondary_opts]


# --- pytest


def fixtures() -> Iterator[str]:
    source = module(import_module("brokerdemo.pytest_plugin.fixtures").__name__)
    for name, node in source.nodes.items():
        decorators = " ".join(map(source.text, node.decorator_list))
        if "fixture" in decorators and not name.startswith("_"):
            yield f"## fixture {name}"
            yield from prose(source.function(node).doc)
            yield f"Scope: {'session' if 'session' in decorators else 'function'}."


def marker_brokers() -> Iterator[str]:
    start = read_function(resolve_name("brokerdemo.pytest_plugin.clusters:Clusters.start"))
    descriptions = dict(start.doc.items("Args"))
    parts = [re.split(r": | = ", parameter) for parameter in start.parameters if not parameter.startswith("**")]
    rows = [(code(name), code(kind), code(default), descriptions.get(name, MISSING)) for name, kind, default in parts]
    for name, field in FIELDS.items():
        if name not in descriptions:
            option, default = up_options()[field], getattr(UpOptions(), field)
            does = re.sub(r" \(default: .*\)", "", option.does)
            rows.append((code(name), f"as `up --{option.name}`", code(repr(default)), does))
    yield table(("argument", "type", "default", "description"), rows)


def marker_explore() -> Iterator[str]:
    options = read_class(resolve_name("brokerdemo.pytest_plugin.explored_run:Options")).fields
    rows = [(code(item.name), code(item.type), code(item.default), item.doc or MISSING) for item in options]
    yield table(("argument", "type", "default", "description"), rows)


class OptionRecorder:
    """Takes the place of pytest's option parser, and records the options that a plugin adds."""

    def __init__(self) -> None:
        self.rows: list[tuple[str, str]] = []

    def getgroup(self, *_: str) -> OptionRecorder:
        return self

    def addoption(self, name: str, **option: Any) -> None:
        self.rows.append((code(f"{name} {option.get('metavar', '')}".strip()), option["help"]))

    def addini(self, name: str, description: str, **option: Any) -> None:
        self.rows.append((f"`{name}` (in pytest's configuration)", f"{description} (default: {option['default']})"))


def pytest_options() -> Iterator[str]:
    recorder = OptionRecorder()
    for plugin in ("plugin", "explore_marker"):
        import_module(f"brokerdemo.pytest_plugin.{plugin}").pytest_addoption(recorder)
    yield table(("option", "description"), sorted(recorder.rows))


# --- JSON

EVENT_BASES = (event_types.Stamped, event_types.Attributable)
EVENTS = {source: get_args(union) for source, union in event_types.BY_SOURCE.items()}


def keys_of(typed_dict: type) -> Iterator[tuple[Field, list[type]]]:
    """Yield each key of a TypedDict, with the TypedDicts in its type. The keys that all events share are omitted."""
    own = read_class(typed_dict)
    names = module(typed_dict.__module__).names
    for base in own.bases:
        if is_typeddict(base) and base not in EVENT_BASES:
            yield from keys_of(base)
    for key in own.fields:
        yield key, [names[name] for name in re.findall(r"\w+", key.type) if is_typeddict(names.get(name))]


def keys_table(typed_dict: type) -> str:
    rows = []
    for key, nested in keys_of(typed_dict):
        if key.name == "event":
            continue
        optional = re.fullmatch(r"NotRequired\[(.*)\]", key.type)
        kind = code(
            re.sub(r"Literal\[(.*?)\]", lambda m: m[1].replace(",", " |"), optional[1] if optional else key.type)
        )
        if nested:
            kind = f"[{kind}](json.md#object-{nested[0].__name__.lower()})"
        rows.append((code(key.name + ("?" if optional else "")), kind, key.doc))
    return table(("field", "type", "description"), rows)


def events() -> Iterator[str]:
    for source, types in EVENTS.items():
        yield f"## Events of the {source}"
        for event in types:
            yield f"### {event_types.name_of(event)}"
            yield from prose(read_class(event).doc)
            yield keys_table(event)


def objects(*roots: str) -> Iterator[str]:
    """Describe the TypedDicts named `module:Class`, and all that are nested in them or in events."""
    pending = [*map(resolve_name, roots)]
    pending += [
        nested for types in EVENTS.values() for event in types for _, inner in keys_of(event) for nested in inner
    ]
    by_name = {}
    while pending:
        if (typed_dict := pending.pop()).__name__ not in by_name:
            by_name[typed_dict.__name__] = typed_dict
            pending += [nested for _, inner in keys_of(typed_dict) for nested in inner]
    for name, typed_dict in sorted(by_name.items()):
        yield f"### object {name}"
        yield from prose(read_class(typed_dict).doc)
        yield keys_table(typed_dict)


# --- tables on other pages


def settings() -> Iterator[str]:
    rows = [
        (
            code(item.name),
            code(as_text(item.default)) or "none",
            ", ".join(sorted(item.scopes)) or "read-only",
            item.does,
        )
        for item in SETTINGS
    ]
    yield table(("setting", "default", "scopes", "description"), rows)


def metrics() -> Iterator[str]:
    rows = [(code(name), metric.begins, metric.ends, metric.missing) for name, metric in BUILT_IN.items()]
    yield table(("metric", "begins with", "ends when", "has no value if"), rows)


def series() -> Iterator[str]:
    rows = [(code(name), ", ".join(item.labels), item.meaning) for name, item in SERIES.items()]
    yield table(("series", "labels", "value"), rows)


SECTIONS: dict[str, Callable[..., Iterator[str]]] = {
    section.__name__: section
    for section in (
        commands,
        events,
        exports,
        fixtures,
        keeper_errors,
        marker_brokers,
        marker_explore,
        metrics,
        objects,
        pytest_options,
        series,
        settings,
    )
}
