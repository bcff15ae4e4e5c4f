"""Lists what programs may rely on: commands and options, Python names and parameters, settings, and event fields.

    python tests/upgrade/surface.py

adds the current public names to surface.txt. Run it for each release, so that later versions are compared with it.
"""

import dataclasses
import enum
import importlib
import inspect
import io
import pkgutil
import re
from collections.abc import Iterable, Iterator
from contextlib import redirect_stdout, suppress
from pathlib import Path
from typing import Any

RELEASED = Path(__file__).with_name("surface.txt")
REQUIRED = "required "

# The public Python API, as docs/reference.md describes it.
PUBLIC_MODULES = ("coordination", "coordination.discovery", "coordination.recipes", "brokerdemo.scenario")

# Internal modules that earlier releases listed. Their names in surface.txt stay checked, and no new ones are added.
INTERNAL_MODULES = (
    "coordination.testing.apache",
    "coordination.testing.ephemeral_owner",
    "coordination.testing.process",
    "coordination.testing.raw_client",
    "coordination.testing.server",
    "coordination.testing.victim",
    "brokerdemo.cluster.errors",
    "brokerdemo.cluster.targets",
    "brokerdemo.durations",
    "brokerdemo.observe.events",
    "brokerdemo.scenario.brokers_fixture",
    "brokerdemo.scenario.view",
    "brokerdemo.znodes",
)
# The same holds for the names of the submodules of these packages.
PACKAGES = ("coordination.discovery", "coordination.recipes", "brokerdemo.kafka.api")

# Programs receive instances of these classes and never construct them, so their constructors may change.
GIVEN = {
    "Brokers",
    "Change",
    "Client",
    "Cluster",
    "Clusters",
    "InstanceChange",
    "Item",
    "Member",
    "ServiceProvider",
    "StateChanges",
    "WatchStream",
}


def public_surface() -> set[str]:
    """Return one line for each public name. A required parameter has a second line, which begins with `required`."""
    return {*_brokerdemo_commands(), *_coordination_commands(), *_settings(), *_events(), *_modules(PUBLIC_MODULES)}


def surface() -> set[str]:
    """Return the lines for the public names and for the internal modules that earlier releases listed."""
    lines = public_surface() | set(_modules(INTERNAL_MODULES))
    for name in PACKAGES:
        for inner in pkgutil.iter_modules(importlib.import_module(name).__path__, f"{name}."):
            importlib.import_module(inner.name)
            lines.add(f"module {inner.name}")
    return lines


def next_release(released: set[str]) -> set[str]:
    """Return the new content of surface.txt: the released names, and the current public ones.

    A parameter that has become optional loses its `required` line, so that it cannot become required again.
    """
    current = surface()
    return public_surface() | {line for line in released if line in current or not line.startswith(REQUIRED)}


# --- commands


def _brokerdemo_commands() -> Iterator[str]:
    import typer

    from brokerdemo.cli import app

    yield from _click(typer.main.get_command(app.build(None)), "brokerdemo")


def _click(command: Any, path: str) -> Iterator[str]:
    yield f"command {path}"
    for parameter in command.params:
        takes = "" if getattr(parameter, "is_flag", False) else " VALUE"
        if parameter.param_type_name == "option":
            yield from (f"command {path} {name}{takes}" for name in (*parameter.opts, *parameter.secondary_opts))
        elif parameter.required:
            yield f"required command {path} {parameter.human_readable_name}"
    for name, inner in getattr(command, "commands", {}).items():
        yield from _click(inner, f"{path} {name}")


def _coordination_commands() -> Iterator[str]:
    """Yield the `coordination` commands and options from their help texts, because the parsers are built lazily."""
    from coordination.tools.commands import COMMANDS

    for name in ("serve", *COMMANDS):
        text = _help(name)
        yield from _options(text, f"coordination {name}")
        verbs = re.search(r"\{([a-z,_-]+)\}", text)
        for verb in verbs[1].split(",") if verbs else ():
            yield from _options(_help(name, verb), f"coordination {name} {verb}")


def _help(*words: str) -> str:
    from coordination.cli import main

    with redirect_stdout(io.StringIO()) as out, suppress(SystemExit):
        main([*words, "--help"])
    return out.getvalue()


def _options(text: str, path: str) -> Iterator[str]:
    yield f"command {path}"
    yield from (f"command {path} {option}" for option in re.findall(r"(?<![\w-])--?[a-zA-Z0-9][\w-]*", text))


# --- Python


def _modules(names: Iterable[str]) -> Iterator[str]:
    for name in names:
        yield from _module(importlib.import_module(name), name)


def _module(module: Any, path: str) -> Iterator[str]:
    # A name that has moved out of an internal module still works there if that module imports it.
    origins = ("brokerdemo.", "coordination.") if path in INTERNAL_MODULES else (f"{module.__name__}.",)
    own = [name for name, value in vars(module).items() if f"{getattr(value, '__module__', '')}.".startswith(origins)]
    for name in getattr(module, "__all__", own):
        if not name.startswith("_"):
            yield from _object(getattr(module, name), f"{path}.{name}")


def _object(value: Any, path: str) -> Iterator[str]:
    yield f"python {path}"
    if not inspect.isclass(value):
        yield from _parameters(value, path)
        return
    if issubclass(value, Exception):
        common = (Exception, BaseException, object)
        yield from (f"python {path} is a {base.__name__}" for base in value.__mro__[1:] if base not in common)
    if issubclass(value, enum.Enum):
        yield from (f"python {path}.{member.name} = {member.value!r}" for member in value)
        return
    if dataclasses.is_dataclass(value):  # programs read their fields and do not construct them
        yield from (f"python {path}.{field.name}" for field in dataclasses.fields(value))
    elif value.__name__ not in GIVEN:
        yield from _parameters(value, path)
    for name in dir(value):
        if not name.startswith("_") and not hasattr(Exception, name):
            member = inspect.getattr_static(value, name)
            yield f"python {path}.{name}"
            yield from _parameters(getattr(member, "__func__", member), f"{path}.{name}")


def _parameters(function: Any, path: str) -> Iterator[str]:
    try:
        parameters = inspect.signature(function).parameters.values() if callable(function) else ()
    except ValueError:
        return
    for place, parameter in enumerate(parameters):
        if parameter.name.startswith("_") or parameter.name == "self":
            continue
        where = "" if parameter.kind in (parameter.KEYWORD_ONLY, parameter.VAR_KEYWORD) else f" as {place}"
        yield f"python {path}({parameter.name}){where}"
        if parameter.default is parameter.empty and parameter.kind not in (
            parameter.VAR_KEYWORD,
            parameter.VAR_POSITIONAL,
        ):
            yield f"required python {path}({parameter.name})"


# --- settings and events


def _settings() -> Iterator[str]:
    from brokerdemo.broker.settings import SETTINGS

    for setting in SETTINGS:
        yield from (f"setting {scope} {setting.name}" for scope in setting.scopes)


def _events() -> Iterator[str]:
    """Yield a line for each event of `brokerdemo events --json`, and for each of its fields."""
    from brokerdemo.observe.events import CATALOGUE

    for name, kind in CATALOGUE.items():
        yield from (f"event {name} {field}" for field in ("", *kind.fields))


if __name__ == "__main__":
    lines = next_release(set(RELEASED.read_text().splitlines()))
    RELEASED.write_text("".join(f"{line}\n" for line in sorted(lines)))
