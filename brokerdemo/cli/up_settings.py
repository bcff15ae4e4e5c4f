"""Declares the cluster options of `up` and `run`, and reads them from the command line, environment and TOML files."""

import inspect
import os
import re
import textwrap
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Annotated, Any, NamedTuple
lazy import tomllib

import typer

from brokerdemo.broker.settings.like_kafka import LIKE_KAFKA_OPTIONS
from brokerdemo.cli import screen
from brokerdemo.cli import shared_options as opt
from brokerdemo.cluster.up_options import KAFKA_VERSIONS, UpOption, UpOptions, up_options
from brokerdemo.common.durations import parse_ms
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.suggestions import suggest
lazy from brokerdemo.broker.settings.assignments import as_written, check_initial_settings, select, unreadable_error
lazy from brokerdemo.broker.settings.model import CLUSTER
lazy from brokerdemo.broker.settings.pasted import read_pasted, without_comments
lazy from coordination.text_files import TextFileError, read_settings

OPTIONS = {option.name: option for option in up_options().values()}
"""The cluster options by name. Each can be set on the command line, in the environment or in a file."""
_REPEATABLE = ("topic", "set")
_NEGATABLE = ("certificates", "like-kafka")
_CORRECT_FILE = "correct the file, or move it away"
_PREFIX_CHARACTERS_MAX = 200
_KEY_PARTS_MAX = 16
_LONG_KEY = rf"""(?:\.[ \t]*+(?:[\w-]++|"(?:[^"\\\n]|\\.)*+"|'[^'\n]*+')[ \t]*+){{{_KEY_PARTS_MAX}}}"""
"""Finds a dotted key with too many parts, for which tomllib needs the square of their number in time and memory."""

type Given = Mapping[str, str | bool | list[str] | None]
"""The option values as typer passes them to a command, keyed by parameter name."""


def with_up_options[Command: Callable[..., None]](
    own_defaults: Mapping[str, str] | None = None,
) -> Callable[[Command], Command]:
    """Return a decorator that adds the options of `up` to a command, which receives them in its `**given`.

    `own_defaults` has the text that `--help` shows for each default in which the command differs from `up`.
    """

    def decorate(command: Command) -> Command:
        # typer derives the options from the function's signature, so replace the signature.
        declared = inspect.signature(command).parameters.values()
        own = [parameter for parameter in declared if parameter.kind is not parameter.VAR_KEYWORD]
        added = [_parameter(option, (own_defaults or {}).get(name, "")) for name, option in OPTIONS.items()]
        vars(command)["__signature__"] = inspect.Signature(sorted([*added, *own], key=lambda parameter: parameter.kind))
        return command

    return decorate


def _parameter(option: UpOption, own_default: str) -> inspect.Parameter:
    kind, default = str, ""  # type: Any, Any
    if option.is_flag:
        kind, default = bool | None, None
    elif option.name in _REPEATABLE:
        kind, default = list[str] | None, None
    annotation = Annotated[kind, command_line_option(option.name, own_default)]
    name = option.name.replace("-", "_")
    return inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=default, annotation=annotation)


def command_line_option(name: str, own_default: str = "") -> Any:
    """Return the typer declaration of an option of `up`, such as `like-kafka`. A flag's value is None if not given."""
    option = OPTIONS[name]
    flags = [f"--{name}/--no-{name}" if name in _NEGATABLE else f"--{name}"]
    if option.short:
        flags.insert(0, option.short)
    if name == "wait":
        flags.append("--within")  # the name that all other commands use
    does = re.sub(r"( \(default: .*\))?\.$", f" (default: {own_default}).", option.does) if own_default else option.does
    return typer.Option(*flags, metavar=option.metavar or None, description=does, show_default=False)


class Setting(NamedTuple):
    """The value of an option, and where it was set: a flag, an environment variable, a file or the default."""

    value: str
    origin: str


def parse_settings(settings: Mapping[str, Setting]) -> UpOptions:
    """Parse the result of `find_settings`. Raise ClusterError for an invalid value, naming where it was set."""
    return UpOptions(**parse_fields(settings))


def warn_of_ignored_settings(options: UpOptions) -> None:
    """Print the note about the settings of `--set` that have no effect, if there are any."""
    if options.settings and (note := options.selected_settings.note):
        screen.warn(note)


def parse_fields(settings: Mapping[str, Setting]) -> dict[str, Any]:
    """Parse some options into arguments for `UpOptions`. Raise ClusterError like `parse_settings`."""
    values: dict[str, Any] = {}
    _check_readable(settings)
    for field, option in up_options().items():
        if (setting := settings.get(option.name)) is None:
            continue
        text = setting.value or option.default
        origin = _place(option.name, setting.origin)
        try:
            if option.read is parse_ms:
                values[field] = opt.duration_ms(text, origin)
            elif text:
                values[field] = option.read(text)
        except ValueError as error:
            example = suggest("up", f"--{option.name}", option.default or option.metavar)
            raise opt.usage(f"{origin}: {error}", f"{option.name} = true" if option.is_flag else example) from None
        except ClusterError as error:
            what = error.what.removeprefix(f"{origin}: ")
            raise ClusterError(error.code, f"{origin}: {what}", error.why, error.do) from None
    return values


def _check_readable(settings: Mapping[str, Setting]) -> None:
    """Raise ClusterError if `set` has an unreadable line. Name the invalid settings too, to save another attempt."""
    text, origin = settings.get("set", Setting("", ""))
    if not text:
        return
    pasted = read_pasted(text)
    if pasted.unreadable:
        options = parse_settings({name: settings[name] for name in settings.keys() & {"like-kafka", "kafka-version"}})
        invalid = check_initial_settings(select(CLUSTER, pasted.settings).config, options.default_settings, stored={})
        error = unreadable_error(pasted.unreadable, as_written(invalid, pasted.settings))
        raise ClusterError(error.code, f"{_place('set', origin)}: {error.what}", error.why, error.do)


def _place(name: str, origin: str) -> str:
    """Return where an option was set, for the beginning of an error."""
    return origin if origin.startswith(("--", "$")) else f"{origin}: {name}"


def find_settings(given: Given, defaults: Mapping[str, str] | None = None) -> dict[str, Setting]:
    """Return each option's value, by precedence: command line, environment, ./brokerdemo.toml, user config, default."""
    chosen = _chosen_settings(given, _read_files())
    settings = {
        name: Setting((defaults or {}).get(name, option.default), "default") for name, option in OPTIONS.items()
    }
    if _is_like_kafka(chosen):
        settings |= {name: Setting(value, "like-kafka") for name, value in LIKE_KAFKA_OPTIONS.items()}
    return settings | chosen


def _chosen_settings(given: Given, files: Mapping[Path, Mapping[str, str]]) -> dict[str, Setting]:
    """Return the options that the user has set, each from the source with the highest precedence."""
    chosen = {}
    for name in OPTIONS:
        flag, variable = given.get(name.replace("-", "_")), "BROKERDEMO_" + name.replace("-", "_").upper()
        sources = [
            (f"--{name}", _text(name, flag) if flag or flag is False else None),
            (f"${variable}", os.environ.get(variable)),
            *((str(path), values.get(name)) for path, values in files.items()),
        ]
        found = [Setting(value, origin) for origin, value in sources if value is not None]
        if name == "set" and found:
            # Precedence applies to each key, so that one --set does not discard the other settings of a file.
            assignments = _text(name, [source.value for source in reversed(found) if source.value])
            # The text is printed and saved, and a comment may have a password.
            chosen[name] = Setting(without_comments(assignments), ", ".join(source.origin for source in found))
        elif found:
            chosen[name] = found[0]
    return chosen


def _is_like_kafka(chosen: Mapping[str, Setting]) -> bool:
    switch = {name: setting for name, setting in chosen.items() if name == "like-kafka"}
    return bool(parse_fields(switch).get("like_kafka"))


def chosen_behaviour(**flags: str | bool | list[str] | None) -> dict[str, Setting]:
    """Return those options for the brokers' behaviour that the user has set. `parse_fields` parses the result.

    This is for `certify`, `explore` and `scenario run`, which ignore most of the environment and of the config files.
    They look for `like-kafka`, `set` and `kafka-version` where `up` does. They take `session-timeout` and
    `certificates` from the command line, and from the other sources only to override `like-kafka`.

    An invalid config file does not stop these commands. It is ignored with a warning.

    Args:
        **flags: The values of the command's own options, such as `like_kafka=True` or `set=["num.partitions=3"]`.

    Raises:
        ClusterError: If a value is invalid. The message says where it was set.
    """
    try:
        chosen = _chosen_settings(flags, _read_files())
    except ClusterError as error:
        chosen = _chosen_settings(flags, {})
        if "kafka-version" not in chosen:
            screen.warn(f"{error.what}, so no Kafka version is read from a file, nor any other option")
    from_anywhere = {"like-kafka", "set", "kafka-version", *(LIKE_KAFKA_OPTIONS if _is_like_kafka(chosen) else ())}
    chosen = {
        name: setting
        for name, setting in chosen.items()
        if setting.value and (name in from_anywhere or setting.origin == f"--{name}")
    }
    version = chosen.get("kafka-version")
    if version and version.value not in map(str, KAFKA_VERSIONS):
        what = f"{version.origin}: {version.value!r} is not a Kafka version that can be chosen"
        raise opt.usage(what, "use the major version, 3 or 4")
    parse_fields(chosen)
    return chosen


def _read_files() -> dict[Path, dict[str, str]]:
    """Return the options in ./brokerdemo.toml and in the user's config file, in the order of their precedence."""
    config_home = Path(os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config"))
    paths = [Path("brokerdemo.toml"), config_home / "brokerdemo/config.toml"]
    return {path.absolute(): _read_file(path.absolute()) for path in paths if os.path.isfile(path)}


def _read_file(path: Path) -> dict[str, str]:
    """Return the options in a TOML file."""
    try:
        text = read_settings(path)
        if long_key := re.search(_LONG_KEY, text):
            line = text.count("\n", 0, long_key.start()) + 1
            raise TextFileError(path, f"a key has more than {_KEY_PARTS_MAX} parts", line)
        return _options_in(tomllib.loads(text), path)
    except TextFileError as error:
        raise opt.usage(str(error), _CORRECT_FILE) from None
    except tomllib.TOMLDecodeError as error:
        raise ClusterError(Code.USAGE, f"{path} is not valid TOML", str(error), _CORRECT_FILE) from None
    except ValueError, RecursionError:
        raise opt.usage(f"{path}: a key or a value is too large or nested too deeply", _CORRECT_FILE) from None


def _options_in(document: dict[str, Any], path: Path) -> dict[str, str]:
    """Return the options of a TOML document. Values in its `[up]` table override top-level ones.

    An unknown key is an error, except at the top level of a file with an `[up]` table, where it causes a warning.
    """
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
            raise ClusterError(Code.USAGE, what, why, _CORRECT_FILE)
        if isinstance(value, dict) and name != "set":
            raise opt.usage(f"{path}: {key!r} is a table, and must be a value", _CORRECT_FILE)
        values[name] = _text(name, list(_assignments(value)) if isinstance(value, dict) else value)
    return values


def _assignments(table: Mapping[str, object], prefix: str = "") -> Iterator[str]:
    """Yield `KEY=VALUE` for each entry of a `[set]` table. TOML reads `num.partitions = 3` as a nested table."""
    if len(prefix) > _PREFIX_CHARACTERS_MAX:
        raise ValueError(prefix)  # it would be repeated for each entry
    for key, value in table.items():
        if isinstance(value, dict):
            yield from _assignments(value, f"{prefix}{key}.")
        else:
            yield f"{prefix}{key}={_text(key, value)}"


def _text(name: str, value: object) -> str:
    """Convert the value of an option to the text that its parser reads."""
    if isinstance(value, list) and name == "set" and len(value) > 1:
        # An indented text would continue the last line of the text before it.
        return "\n".join(textwrap.dedent(str(text)) for text in value)
    if isinstance(value, list):
        return ",".join(map(str, value))
    return str(value).lower() if isinstance(value, bool) else str(value)
