"""Declares the cluster options of `up` and `run`, and reads them from the command line, environment and TOML files."""

import inspect
import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Annotated, Any, NamedTuple, TypeVar

import typer

from brokerdemo.cli import screen
from brokerdemo.cli import shared_options as opt
from brokerdemo.cluster.up_options import KAFKA_VERSIONS, UpOption, UpOptions, up_options
from brokerdemo.durations import parse_ms
from brokerdemo.errors import ClusterError, Code

OPTIONS = {option.name: option for option in up_options().values()}
"""The cluster options by name. Each can be set on the command line, in the environment or in a file."""

Given = Mapping[str, str | bool | list[str] | None]
"""The option values as typer passes them to a command, keyed by parameter name."""
_Command = TypeVar("_Command", bound=Callable[..., None])


def with_up_options(command: _Command) -> _Command:
    """Add the options of `up` to a command, which receives them in its `**given`."""
    # typer derives the options from the function's signature, so replace the signature.
    own = [one for one in inspect.signature(command).parameters.values() if one.kind is not one.VAR_KEYWORD]
    parameters = sorted([*map(_parameter, OPTIONS.values()), *own], key=lambda one: one.kind)
    vars(command)["__signature__"] = inspect.Signature(parameters)
    return command


def _parameter(option: UpOption) -> inspect.Parameter:
    kind, default = str, ""  # type: Any, Any
    flag = f"--{option.name}"
    if option.is_flag:
        kind, default = bool, False
        flag = f"--no-{option.name}" if option.default == "true" else flag
    elif option.name == "topic":
        kind, default = list[str] | None, None
    names = [option.short, flag] if option.short else [flag]
    if option.name == "wait":
        names.append("--within")  # the name that all other commands use
    info = typer.Option(*names, metavar=option.metavar or None, help=option.does)
    name = option.name.replace("-", "_")
    return inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=default, annotation=Annotated[kind, info])


class Setting(NamedTuple):
    """The value of an option, and where it was set: a flag, an environment variable, a file or the default."""

    value: str
    origin: str


def read_options(given: Given) -> UpOptions:
    """Return the options for a new cluster. Raises ClusterError like `parse_settings`."""
    return parse_settings(find_settings(given))


def parse_settings(settings: Mapping[str, Setting]) -> UpOptions:
    """Parse the result of `find_settings`. Raise ClusterError for an invalid value, naming where it was set."""
    values: dict[str, Any] = {}
    for field, option in up_options().items():
        setting = settings[option.name]
        text = setting.value or option.default
        origin = setting.origin if setting.origin.startswith(("--", "$")) else f"{setting.origin}: {option.name}"
        try:
            if option.read is parse_ms:
                values[field] = opt.duration_ms(text, origin)
            elif text:
                values[field] = option.read(text)
        except ValueError as error:
            example = f"brokerdemo up --{option.name} {option.default or option.metavar}"
            raise opt.usage(f"{origin}: {error}", f"{option.name} = true" if option.is_flag else example) from None
        except ClusterError as error:
            what = error.what.removeprefix(f"{origin}: ")
            raise ClusterError(error.code, f"{origin}: {what}", error.why, error.do) from None
    return UpOptions(**values)


def find_settings(given: Given, defaults: Mapping[str, str] | None = None) -> dict[str, Setting]:
    """Return each option's value, by precedence: command line, environment, ./brokerdemo.toml, user config, default."""
    config_home = Path(os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config"))
    paths = [Path("brokerdemo.toml"), config_home / "brokerdemo/config.toml"]
    files = {path.absolute(): _read_file(path.absolute()) for path in paths if os.path.isfile(path)}
    settings = {}
    for name, option in OPTIONS.items():
        flag, variable = given[name.replace("-", "_")], "BROKERDEMO_" + name.replace("-", "_").upper()
        sources = [
            (f"--{name}", _text(option.default == "false" if flag is True else flag) if flag else None),
            (f"${variable}", os.environ.get(variable)),
            *((str(path), values.get(name)) for path, values in files.items()),
            ("default", (defaults or {}).get(name, option.default)),
        ]
        settings[name] = next(Setting(value, origin) for origin, value in sources if value is not None)
    return settings


def chosen_kafka_version(flag: str) -> str:
    """Return the Kafka version that the user has chosen, "3" or "4", or "" if none is set.

    This is for `certify`, `explore` and `scenario run`. They ignore the other settings of `up`, but look for the
    version where `up` does: in `flag` (the value of `--kafka-version`), then in $BROKERDEMO_KAFKA_VERSION, and then in
    brokerdemo.toml and the user's config file.

    An invalid config file does not stop these commands. It is ignored, with a warning if neither the flag nor the
    variable is set. Raise ClusterError (usage) for an unknown version; the message says where it was set.
    """
    given = dict.fromkeys((name.replace("-", "_") for name in OPTIONS), "") | {"kafka_version": flag}
    try:
        version, origin = find_settings(given, {"kafka-version": ""})["kafka-version"]
    except ClusterError as error:
        variable = "BROKERDEMO_KAFKA_VERSION"
        version, origin = (flag, "--kafka-version") if flag else (os.environ.get(variable, ""), f"${variable}")
        if not version:
            screen.warn(f"{error.what}, so no Kafka version is read from a file")
    if version and version not in map(str, KAFKA_VERSIONS):
        what = f"{origin}: {version!r} is not a Kafka version that can be chosen"
        raise opt.usage(what, "use the major version, 3 or 4")
    return version


def _read_file(path: Path) -> dict[str, str]:
    """Read the options from a TOML file. Values in its `[up]` table override top-level ones.

    An unknown key is an error, except at the top level of a file with an `[up]` table, where it causes a warning.
    """
    import tomllib

    from coordination.text_files import TextFileError, read_text

    do = "correct the file, or move it away"
    try:
        document = tomllib.loads(read_text(path))
    except TextFileError as error:
        raise opt.usage(str(error), do) from None
    except (ValueError, RecursionError) as error:
        why = str(error) if isinstance(error, tomllib.TOMLDecodeError) else "a value is too large or nested too deeply"
        raise ClusterError(Code.USAGE, f"{path} is not valid TOML", why, do) from None
    table = document.pop("up") if isinstance(document.get("up"), dict) else None
    if table is not None:
        for key in [key for key in document if key.replace("_", "-") not in OPTIONS]:
            screen.warn(f"{path}: {key!r} is not a setting of `up`, and is ignored")
            del document[key]
    values = {}
    for key, value in (*document.items(), *(table or {}).items()):
        name = key.replace("_", "-")
        if name not in OPTIONS:
            what, why = f"{path}: {key!r} is not a setting of `up`", f"there are {', '.join(OPTIONS)}"
            raise ClusterError(Code.USAGE, what, why, do)
        if isinstance(value, dict):
            raise opt.usage(f"{path}: {key!r} is a table, and must be a value", do)
        values[name] = _text(value)
    return values


def _text(value: object) -> str:
    """Convert a value to its command-line spelling."""
    if isinstance(value, list):
        return ",".join(map(str, value))
    return str(value).lower() if isinstance(value, bool) else str(value)
