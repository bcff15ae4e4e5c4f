"""Declares the cluster options of `up` and `run`, and reads them from the command line, environment and TOML files."""

import inspect
import os
import re
import textwrap
from collections.abc import Callable, Collection, Iterator, Mapping
from pathlib import Path
from typing import Annotated, Any, NamedTuple
lazy import difflib
lazy import tomllib

import typer

from brokerdemo.broker.settings.like_kafka import LIKE_KAFKA_OPTIONS
from brokerdemo.cli import screen
from brokerdemo.cli import shared_options as opt
from brokerdemo.cluster import state_dir, stored_options
from brokerdemo.cluster.up_options import BROKERS_MAX, UpOption, UpOptions, up_options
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
_NEGATABLE = ("certificates", "like-kafka", "metrics")
_CLEARABLE = ("advertise", "racks", "unsafe")
"""The options whose empty value removes a stored one. Another empty value is probably a variable that is not set."""
_VARIABLES = {name: "BROKERDEMO_" + name.replace("-", "_").upper() for name in OPTIONS}
_REPLACES = {
    "brokers": ("broker-ids",),
    "broker-ids": ("brokers",),
    "connect": ("coordination", "observers", "coordination-host"),
}
"""The options that contradict each of these, and that it overrides if their source has a lower precedence."""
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
    kind: Any = bool if option.is_flag else list[str] if option.name in _REPEATABLE else str
    annotation = Annotated[kind | None, command_line_option(option.name, own_default)]
    name = option.name.replace("-", "_")
    return inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=None, annotation=annotation)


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
    options = UpOptions(**parse_fields(settings))
    count = settings.get("brokers", Setting("", "default"))
    if count.value and count.origin != "default" and options.brokers != len(options.ids):
        what = f"{_place('brokers', count.origin)} is {options.brokers}, but broker-ids names {len(options.ids)}"
        raise opt.usage(what, "leave one of them out")
    timeout = settings.get("session-timeout")
    if timeout and timeout.origin == "--session-timeout" and parse_ms(timeout.value) != options.session_timeout_ms:
        raise opt.usage("--session-timeout contradicts the session timeout in --set", "leave one of them out")
    return options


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


def find_settings(
    given: Given, defaults: Mapping[str, str] = frozendict(), *, fixed: Collection[str] = (), reopen: bool = False
) -> dict[str, Setting]:
    """Return each option's value, from the first source that has it.

    The sources are the command line, the environment, ./brokerdemo.toml, the user's config file, the command's own
    defaults, the options that are stored with the data on which the cluster starts, and the defaults of `up`.

    Args:
        given: The command line.
        defaults: The command's own defaults.
        fixed: The options among these defaults that only the command line overrides.
        reopen: Let the stored options override the environment and the files, and require that there are some.
    """
    if empty := [name for name in OPTIONS if given.get(name.replace("-", "_")) == "" and name not in _CLEARABLE]:
        raise opt.usage(f"--{empty[0]} is empty", "give it a value, or leave it out")
    typed, *others = _sources(given)
    others = [{name: setting for name, setting in source.items() if name not in fixed} for source in others]
    others.append({name: Setting(text, "default") for name, text in defaults.items()})
    written = _merged(typed, *others)
    stored = _stored_settings(written, reopen=reopen)
    if reopen:
        others = [{name: setting for name, setting in source.items() if name != "set"} for source in others]
        chosen = _merged(typed, _without_other_mode(stored, typed), *others)
    else:
        chosen = _merged(typed, *others, _without_other_mode(stored, written))
    if "broker-ids" in stored and "broker-ids" not in chosen:
        chosen |= _numbered(chosen["brokers"], stored["broker-ids"])
    settings = {name: Setting(option.default, "default") for name, option in OPTIONS.items()}
    if _is_like_kafka(chosen):
        settings |= {name: Setting(value, "like-kafka") for name, value in LIKE_KAFKA_OPTIONS.items()}
    return settings | chosen


def _stored_settings(written: Mapping[str, Setting], *, reopen: bool) -> dict[str, Setting]:
    """Return the options that are stored with the data on which a cluster would start, if there are any."""
    where = parse_fields({name: written[name] for name in written.keys() & {"name", "data"}})
    place = state_dir.layout(where.get("name", state_dir.DEFAULT_NAME))
    root = Path(where.get("data", place.state_dir))
    if not (reopen or place.reuses_data(where.get("data"))):
        return {}
    stored = stored_options.read(root, is_required=reopen)
    stored.pop("set", None)  # the znodes have these settings, and they may have been changed there
    if not reopen:
        stored.pop("unsafe", None)  # nobody should get that without asking for it
    settings = {name: Setting(text, os.fspath(root / state_dir.OPTIONS_FILE)) for name, text in stored.items()}
    if stored.get("connect"):
        settings = {name: settings[name] for name in settings.keys() - _REPLACES["connect"]}
    if reopen:  # with `data`, the data of a crashed cluster in the state directory is not moved aside
        settings["data"] = Setting(os.fspath(root), "--reopen")
    return settings


def _without_other_mode(stored: dict[str, Setting], written: Mapping[str, Setting]) -> dict[str, Setting]:
    """Leave out the stored options whose defaults `like-kafka` chooses, if the user has switched it on or off."""
    if _is_like_kafka(stored) == _is_like_kafka({**stored, **written}):
        return stored
    return {name: setting for name, setting in stored.items() if name not in LIKE_KAFKA_OPTIONS}


def _numbered(count: Setting, stored_ids: Setting) -> dict[str, Setting]:
    """Return the `broker-ids` of so many brokers on stored data: its own brokers first, then the lowest free ids."""
    wanted = parse_fields({"brokers": count, "broker-ids": stored_ids})
    if "broker_ids" not in wanted or wanted["brokers"] > BROKERS_MAX:
        return {}
    ids = list(dict.fromkeys([*wanted["broker_ids"], *range(1, BROKERS_MAX + 1)]))[: wanted["brokers"]]
    return {"broker-ids": Setting(_text("broker-ids", ids), count.origin)}


def written_settings(given: Given) -> dict[str, Setting]:
    """Return the options that the user has written, each from the source with the highest precedence."""
    return _merged(*_sources(given))


def _sources(given: Given) -> list[dict[str, Setting]]:
    """Return the options of the command line, of the environment and of each file, in the order of their precedence."""
    flags = {name: given.get(name.replace("-", "_")) for name in OPTIONS}
    flags = {name: flag for name, flag in flags.items() if flag or flag is False or (flag == "" and name in _CLEARABLE)}
    typed = {name: Setting(_text(name, flag), f"--{name}") for name, flag in flags.items()}
    config_home = Path(os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config"))
    paths = [Path("brokerdemo.toml"), config_home / "brokerdemo/config.toml"]
    return [typed, _read_environment(), *(_read_file(path.absolute()) for path in paths if os.path.lexists(path))]


def _merged(*sources: Mapping[str, Setting]) -> dict[str, Setting]:
    """Return each option from the first source that has it."""
    chosen: dict[str, Setting] = {}
    for source in reversed(sources):
        replaced = {other for name, setting in source.items() if setting.value for other in _REPLACES.get(name, ())}
        chosen = {name: chosen[name] for name in chosen.keys() - replaced} | dict(source)
    if found := [source["set"] for source in sources if "set" in source]:
        # Precedence applies to each key, so that one --set does not discard the other settings of a file.
        assignments = _text("set", [setting.value for setting in reversed(found) if setting.value])
        # The text is printed and saved, and a comment may have a password.
        chosen["set"] = Setting(without_comments(assignments), ", ".join(setting.origin for setting in found))
    return chosen


def _is_like_kafka(chosen: Mapping[str, Setting]) -> bool:
    switch = {name: setting for name, setting in chosen.items() if name == "like-kafka"}
    return bool(parse_fields(switch).get("like_kafka"))


def chosen_behaviour(**flags: str | bool | list[str] | None) -> dict[str, Setting]:
    """Return those options for the brokers' behaviour that the user has set. `parse_fields` parses the result.

    This is for `certify`, `explore` and `scenario run`, which ignore most of the environment and of the config files.
    They look for `like-kafka`, `set` and `kafka-version` where `up` does. They take `session-timeout` and
    `certificates` from the command line, and from the other sources only to override `like-kafka`.

    Args:
        **flags: The values of the command's own options, such as `like_kafka=True` or `set=["num.partitions=3"]`.

    Raises:
        ClusterError: If a file or a value is invalid. The message says where.
    """
    written = written_settings(flags)
    from_anywhere = {"like-kafka", "set", "kafka-version", *(LIKE_KAFKA_OPTIONS if _is_like_kafka(written) else ())}
    chosen = {
        name: setting
        for name, setting in written.items()
        if setting.value and (name in from_anywhere or setting.origin == f"--{name}")
    }
    parse_fields(written)
    return chosen


def _read_environment() -> dict[str, Setting]:
    """Return the options in the environment. Raise ClusterError for a variable whose name is nearly that of one."""
    for variable in sorted(os.environ.keys() - _VARIABLES.values()):
        prefix, _, name = variable.lower().replace("_", "-").partition("-")
        is_ours = prefix == "brokerdemo" and not os.environ[variable].startswith("tcp://")  # as of a Kubernetes service
        if is_ours and (meant := difflib.get_close_matches(name, OPTIONS, cutoff=0.85)):
            raise opt.usage(f"${variable} is not an option of `up`", f"rename it to {_VARIABLES[meant[0]]}")
    return {name: Setting(os.environ[key], f"${key}") for name, key in _VARIABLES.items() if key in os.environ}


def _read_file(path: Path) -> dict[str, Setting]:
    """Return the options in a TOML file."""
    try:
        text = read_settings(path)
        if long_key := re.search(_LONG_KEY, text):
            line = text.count("\n", 0, long_key.start()) + 1
            raise TextFileError(path, f"a key has more than {_KEY_PARTS_MAX} parts", line)
        document = tomllib.loads(text)
        table = document.pop("up") if isinstance(document.get("up"), dict) else {}
        return _merged(_options_in(table, path), _options_in(document, path))
    except TextFileError as error:
        raise opt.usage(str(error), _CORRECT_FILE) from None
    except tomllib.TOMLDecodeError as error:
        raise ClusterError(Code.USAGE, f"{path} is not valid TOML", str(error), _CORRECT_FILE) from None
    except ValueError, RecursionError:
        raise opt.usage(f"{path}: a key or a value is too large or nested too deeply", _CORRECT_FILE) from None


def _options_in(table: dict[str, Any], path: Path) -> dict[str, Setting]:
    """Return the options at the top level of a TOML file, or in its `[up]` table."""
    values = {}
    for key, value in table.items():
        name = key.replace("_", "-")
        if name not in OPTIONS:
            what, why = f"{path}: {key!r} is not a setting of `up`", f"there are {', '.join(OPTIONS)}"
            raise ClusterError(Code.USAGE, what, why, _CORRECT_FILE)
        if isinstance(value, dict) and name != "set":
            raise opt.usage(f"{path}: {key!r} is a table, and must be a value", _CORRECT_FILE)
        if name in values:
            raise opt.usage(f"{path}: {name!r} is set twice", _CORRECT_FILE)
        text = _text(name, list(_assignments(value)) if isinstance(value, dict) else value)
        values[name] = Setting(text, os.fspath(path))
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
