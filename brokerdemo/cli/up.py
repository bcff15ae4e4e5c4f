"""The command `up`. The cluster does not depend on its process once it is ready."""

import inspect
import os
import shlex
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Any, NamedTuple

import typer

from brokerdemo.cli import screen, up_foreground
from brokerdemo.cli import shared_options as opt
from brokerdemo.cli.app import Interrupted
from brokerdemo.cli.down import stop_cluster
from brokerdemo.cli.status import bootstrap
from brokerdemo.cluster import state_dir
from brokerdemo.cluster.errors import ClusterError, Code
from brokerdemo.cluster.processes import launcher
from brokerdemo.cluster.up_options import UpOption, UpOptions, up_options
from brokerdemo.durations import parse_ms

LAPTOP_BROKERS_MAX = 50
OPTIONS = {option.name: option for option in up_options().values()}
"""What users can set on the command line, in files and in the environment."""


def add(app: typer.Typer) -> None:
    app.command(
        epilog=opt.examples(
            "brokerdemo up                       # five brokers; d detaches, Ctrl-C stops",
            "brokerdemo up -n 3 -d               # in the background",
            "brokerdemo up --dashboard           # and a page that shows it",
            "brokerdemo up --topic orders:12:3 --session-timeout 6s",
            "brokerdemo up --load 200/s          # measure outages under more load",
            "brokerdemo up --no-certificates     # see what the session timeout costs",
            "brokerdemo up --coordination 3      # three coordination servers",
            "brokerdemo up --connect zk1:2181    # on a real ZooKeeper",
            "brokerdemo up --tls --sasl me:pw    # a second port for secure clients",
        )
    )(up)


def up(
    *,
    detach: Annotated[bool, typer.Option("-d", "--detach", help="Return once it is ready.")] = False,
    with_dashboard: Annotated[
        bool, typer.Option("--dashboard", help="Show it in the browser, as `brokerdemo dashboard` does.")
    ] = False,
    yes: Annotated[bool, typer.Option("-y", "--yes", help=f"Do not ask above {LAPTOP_BROKERS_MAX} brokers.")] = False,
    print_config: Annotated[
        bool, typer.Option("--print-config", help="Show each value and its origin; start nothing.")
    ] = False,
    as_json: opt.Json = False,
    **given: str | bool | list[str] | None,
) -> None:
    """Start a cluster; any of its processes can be killed."""
    given["name"] = given["name"] or os.environ.get("BROKERDEMO_CLUSTER")
    settings = _settings({name.replace("_", "-"): value for name, value in given.items()})
    if print_config:
        _print_config(settings, as_json)
        return
    wanted = _read(settings)
    if len(wanted.ids) > LAPTOP_BROKERS_MAX and not yes:
        question = f"{len(wanted.ids)} brokers may be too many for a laptop: each is a process. Start them?"
        opt.confirm(question, shlex.join(["brokerdemo", *sys.argv[1:], "--yes"]))
    if with_dashboard:
        from brokerdemo.cli import dashboard

        dashboard.check_installed()  # before anything is started
    raise typer.Exit(_start(wanted, detach=detach, with_dashboard=with_dashboard, as_json=as_json))


def _parameter(option: UpOption) -> inspect.Parameter:
    """The parameter of `up` that makes typer offer an option of the table."""
    kind, default = str, ""  # type: Any, Any
    flag = f"--{option.name}"
    if option.is_flag:
        kind, default = bool, False
        flag = f"--no-{option.name}" if option.default == "true" else flag
    elif option.name == "topic":
        kind, default = list[str] | None, None
    names = [option.short, flag] if option.short else [flag]
    info = typer.Option(*names, metavar=option.metavar or None, help=option.does)
    name = option.name.replace("-", "_")
    return inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=default, annotation=Annotated[kind, info])


# typer makes the options of the parameters that a function seems to have: here those of the table, then `up`'s own.
_own = [one for one in inspect.signature(up).parameters.values() if one.kind is not one.VAR_KEYWORD]
vars(up)["__signature__"] = inspect.Signature([*map(_parameter, OPTIONS.values()), *_own])


def _start(wanted: UpOptions, *, detach: bool, with_dashboard: bool, as_json: bool) -> int:
    """Start the cluster, and show its events until it ends, or leave it in the background; the exit code."""
    result: dict[str, Any] = {}

    def announce() -> None:
        if with_dashboard:
            from brokerdemo.cli import dashboard

            try:
                result["dashboard"] = dashboard.start(wanted.name)
            except ClusterError as error:  # the cluster is up all the same
                screen.warn(f"{error.what}: {error.why}")
        if as_json:
            screen.emit({**result, "bootstrap": bootstrap(result["brokers"])}, schema="brokerdemo.up/1")
        else:
            _print_ready(wanted, result, detach)

    try:
        for answer in launcher.start(wanted):
            if "step" in answer:
                try:
                    _print_step(answer["step"], as_json)
                except screen.ReaderGone:
                    if not detach:  # a detached cluster is there for other commands, too
                        raise
            else:
                result = answer["result"]
        if detach:
            announce()
            return Code.OK
        return up_foreground.watch(wanted.name, announce, as_json=as_json)
    except BaseException as end:
        # A cluster that is not ready stops by itself. Later it belongs to this terminal, and ends with this command,
        # whatever the reason.
        if not result and isinstance(end, Interrupted):
            raise Interrupted("\nStopped while starting: nothing is left running.") from None
        if result and not detach:
            with suppress(ClusterError):
                stop_cluster(wanted.name)
        raise


def _print_step(step: dict[str, Any], as_json: bool) -> None:
    if as_json:
        screen.emit({"step": step})
        return
    detail_w = min(screen.look().width, 90) - 30
    took = screen.paint_err(f"{step['ms']:.0f} ms".rjust(9), "dim")
    screen.say(f"{screen.paint_err(' ok ', 'good')} {step['name']:<14} {step['detail']:<{detail_w}}{took}")


def _print_ready(wanted: UpOptions, result: dict[str, Any], detach: bool) -> None:
    sets = "a broker that hangs is replaced after this time, and a dead one at once"
    if not wanted.certificates:
        sets = "a broker that hangs or dies is replaced after this time"
    screen.say(screen.paint_err(f'Cluster "{wanted.name}" is up', "good") + f" in {result['ms']:.0f} ms.")
    granted_ms = result["session_timeout_ms"]
    asked = f" (asked for {wanted.session_timeout_ms} ms, granted by the service)"
    screen.say(f"Session timeout {granted_ms} ms{asked if granted_ms != wanted.session_timeout_ms else ''}: {sets}.")
    flag = "" if wanted.name == state_dir.DEFAULT_NAME else f" --cluster {wanted.name}"
    addresses = bootstrap(result["brokers"][:3])
    secure = result["client_settings"]
    rows = {
        "open": result.get("dashboard"),
        "watch": f"brokerdemo status --watch{flag}     in the browser: brokerdemo dashboard{flag}",
        "break it": f"brokerdemo kill controller{flag}",
        "connect": f"ZooKeeper {result['connect']}     brokers {addresses}",
        "secure": secure and f"settings for clients in {secure}",
        "stop": f"brokerdemo down{flag}" if detach else "Ctrl-C (twice: kill)     d: detach, the cluster stays",
    }
    screen.say()
    for label, text in rows.items():
        if text:
            screen.say(f"  {screen.paint_err(label.ljust(10), 'dim')}{text}")
    screen.say()


# --- the values of the options


class Setting(NamedTuple):
    """The value of an option and its source."""

    value: str
    origin: str


def _settings(flags: Mapping[str, str | bool | list[str] | None]) -> dict[str, Setting]:
    """Every option from the first source that has it: the command line, the environment, ./brokerdemo.toml, and the
    file of the user's own."""
    config_home = Path(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config")
    files = [
        (path, _read_file(path)) for path in (Path.cwd() / "brokerdemo.toml", config_home / "brokerdemo/config.toml")
    ]
    found = {}
    for name, option in OPTIONS.items():
        flag, variable = flags[name], "BROKERDEMO_" + name.replace("-", "_").upper()
        sources = [
            (f"--{name}", _text(option.default == "false" if flag is True else flag) if flag else None),
            (f"${variable}", os.environ.get(variable)),
            *((str(path), values.get(name)) for path, values in files),
            ("default", option.default),
        ]
        found[name] = next(Setting(value, origin) for origin, value in sources if value is not None)
    return found


def _read_file(path: Path) -> dict[str, str]:
    """The settings in a file. An unknown one is an error, because a misspelt setting would be ignored silently."""
    if not path.is_file():
        return {}
    import tomllib

    try:
        table = tomllib.loads(path.read_text("utf-8"))
    except (OSError, ValueError) as error:
        raise ClusterError(Code.USAGE, f"{path} cannot be read", str(error), "correct it, or move it away") from None
    found = {}
    for key, value in table.get("up", table).items():
        name = key.replace("_", "-")
        if name not in OPTIONS:
            what, why = f"{path}: {key!r} is not a setting of `up`", f"there are {', '.join(OPTIONS)}"
            raise ClusterError(Code.USAGE, what, why, "correct it, or move the file away")
        found[name] = _text(value)
    return found


def _text(value: object) -> str:
    """A value of a file as users write it on the command line."""
    if isinstance(value, list):
        return ",".join(map(str, value))
    return str(value).lower() if isinstance(value, bool) else str(value)


def _read(settings: Mapping[str, Setting]) -> UpOptions:
    """The options as values; ClusterError 2 names the one that cannot be read, and where it comes from."""
    found: dict[str, Any] = {}
    for field, option in up_options().items():
        setting = settings[option.name]
        text = setting.value or option.default
        try:
            if option.read is parse_ms:
                found[field] = opt.duration_ms(text, setting.origin)
            elif text:
                found[field] = option.read(text)
        except ValueError as error:
            example = f"brokerdemo up --{option.name} {option.default or option.metavar}"
            raise opt.usage(
                f"{setting.origin}: {error}", f"{option.name} = true" if option.is_flag else example
            ) from None
    return UpOptions(**found)


def _print_config(settings: dict[str, Setting], as_json: bool) -> None:
    for name, option in OPTIONS.items():
        if option.secret and settings[name].value:
            settings[name] = Setting("***", settings[name].origin)
    if as_json:
        values = {name: setting._asdict() for name, setting in settings.items()}
        screen.emit({"settings": values}, schema="brokerdemo.config/1")
    else:
        screen.print_table(("SETTING", "VALUE", "FROM"), [(n, s.value or "-", s.origin) for n, s in settings.items()])
