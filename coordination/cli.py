"""The `coordination` command: `serve`, plus the subcommands in `coordination.tools`.

It uses argparse and lazy imports because the server's startup time adds to that of every cluster.
"""

import argparse
import sys
from dataclasses import replace
from pathlib import Path
from typing import Any

from coordination.text_files import TextFileError, read_settings, read_text
from coordination.tools.commands import COMMANDS, Exit, duration_ms, port_number
from coordination.tools.commands import run as run_tool
lazy from coordination.properties import ConfigError, lines_of, parse_properties
lazy from coordination.server.ensemble_config import version_of
lazy from coordination.server.main import check, run
lazy from coordination.server.server_config import ALL_WORDS, build
lazy from coordination.server.server_log import open_server_log

_SERVE_EPILOG = """\
examples:
  coordination serve --in-memory
  coordination serve --data ./data --port 2181 --4lw all
  coordination serve --config zoo.cfg"""


def milliseconds(text: str) -> int:
    """Parse a positive duration for argparse and return milliseconds. A number without a unit is milliseconds."""
    try:
        value = duration_ms(text, bare="ms")
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None
    if not value:
        raise argparse.ArgumentTypeError(f"{text!r} must be more than zero")
    return value


def _words(text: str) -> str:
    if unknown := {word.strip() for word in text.split(",")} - {*ALL_WORDS, "all", "*", ""}:
        raise argparse.ArgumentTypeError(f"{min(unknown)!r} is not one of {', '.join(sorted(ALL_WORDS))}")
    return text


def build_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="coordination",
        description="Run a ZooKeeper-compatible server, or work with any ZooKeeper server and its data files.",
        epilog="Run 'coordination COMMAND --help' for more information on a command.",
    )
    commands = parser.add_subparsers(title="commands", dest="command", required=True, metavar="COMMAND")
    serve = commands.add_parser(
        "serve",
        help="run a server in the foreground",
        description="Run a ZooKeeper-compatible server in the foreground until it receives SIGTERM.\n"
        "Command-line options override the settings in zoo.cfg.",
        epilog=_SERVE_EPILOG,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    option = serve.add_argument
    file, data = serve.add_mutually_exclusive_group().add_argument, serve.add_mutually_exclusive_group().add_argument
    file("--config", type=Path, metavar="FILE", help="read settings from this zoo.cfg (Apache ZooKeeper's format)")
    file("--check", type=Path, metavar="FILE", help="validate this zoo.cfg, print the effective settings and exit")
    option("--props", type=Path, metavar="FILE", help="read key=value properties, as Java takes with -D, from FILE")
    option("--host", help="address to listen on (default: 127.0.0.1)")
    option("--port", type=port_number, help="client port; 0 picks a free port (default: 2181)")
    data("--data", type=Path, metavar="DIR", help="directory for transaction logs and snapshots")
    data("--in-memory", action="store_true", help="keep data in memory only; it is lost when the server stops")
    option("--ready-fd", type=int, metavar="FD", help="write 'ready PORT' to this file descriptor once serving")
    option("--log-fd", type=int, metavar="FD", help="also write the server's log to this file descriptor")
    option(
        "--4lw",
        dest="words",
        type=_words,
        metavar="WORDS",
        help="comma-separated four letter words to enable, or 'all' (default: srvr)",
    )
    for name, text in (
        ("tick-time", "length of a tick, such as 500ms (default: 2s)"),
        ("min-session-timeout", "shortest session timeout granted to clients (default: 2 ticks)"),
        ("max-session-timeout", "longest session timeout granted to clients (default: 20 ticks)"),
    ):
        option(f"--{name}", dest=f"{name.replace('-', '_')}_ms", type=milliseconds, metavar="DURATION", help=text)
    option(
        "--log-level",
        choices=("debug", "info", "warning", "error"),
        help="lowest level of messages to log (default: info)",
    )
    option("--log-file", type=Path, metavar="FILE", help="also log to FILE as JSON lines; see log.maxfilesize")
    serve.set_defaults(run=_serve)
    for name, (_, what) in COMMANDS.items():
        commands.add_parser(name, help=what, add_help=False)
    return parser


def _serve(options: argparse.Namespace) -> int:
    given: dict[str, Any] = vars(options)
    places: dict[str, str] = {}
    config_file: Path | None = options.check or options.config

    def read(file: Path) -> dict[str, str]:
        text = read_settings(file)
        for key, line in lines_of(text).items():
            places.setdefault(_plain(key), f"{file}:{line}")  # the first one wins
        return parse_properties(text)

    try:
        zoo_cfg = read(config_file) if config_file else {}
        dynamic_file = zoo_cfg.get("dynamicConfigFile")
        dynamic = read(Path(dynamic_file)) if dynamic_file else None
        if dynamic is not None and dynamic_file and (version := version_of(dynamic_file)):
            dynamic["version"] = version
        properties = read(options.props) if options.props else {}
        settings = {_plain(key): value for key, value in properties.items()} | zoo_cfg
        my_id = _my_id(options.data) or _my_id(settings.get("dataDir"))
        jaas_file = settings.get("java.security.auth.login.config")
        jaas_text = read_settings(jaas_file) if jaas_file else None
        config = build(zoo_cfg, properties, given, jaas_text=jaas_text, dynamic=dynamic, my_id=my_id, places=places)
        config = replace(config, file=config_file)
        if options.check:
            print("\n".join(check(config)))
            return 0
        server_log = open_server_log(config.log, options.log_level or "info", config.audit, fd=options.log_fd)
    except (OSError, TextFileError) as error:
        hint = " Check the paths given, and those inside the files." if isinstance(error.__cause__, OSError) else ""
        sentence = str(error) if str(error).endswith((".", "?")) else f"{error}."
        print(f"Cannot read the settings: {sentence}{hint}", file=sys.stderr)
        return Exit.USAGE
    except ConfigError as error:
        print(f"Cannot use the settings: {error.located(places)}", file=sys.stderr)
        return Exit.USAGE
    return run(config, server_log, ready_fd=options.ready_fd)


def _plain(key: str) -> str:
    """Return the key in zoo.cfg for a property, such as `snapCount` for `-Dzookeeper.snapCount`."""
    return key.removeprefix("-D").removeprefix("zookeeper.")


def _my_id(data_dir: str | Path | None) -> str | None:
    """Return the first line of the `myid` file in `data_dir`, or None if there is no such file."""
    file = None if data_dir is None else Path(data_dir, "myid")
    return read_text(file).partition("\n")[0].strip() if file is not None and file.is_file() else None


def _with_directories(words: list[str]) -> list[str]:
    """Rewrite the arguments of `doctor`, replacing a zoo.cfg path with the data and log directories that it sets."""
    file = next((word for word in words if not word.startswith("-") and Path(word).is_file()), None)
    if file is None:
        return words
    try:
        settings = parse_properties(read_settings(file))
    except TextFileError:
        return words  # not a zoo.cfg; `doctor` will report that it is not a directory
    if "dataDir" not in settings:
        return words
    logs = ["--log-dir", settings["dataLogDir"]] if settings.get("dataLogDir") and "--log-dir" not in words else []
    at = words.index(file)
    return [*words[:at], settings["dataDir"], *logs, *words[at + 1 :]]


def main(argv: list[str] | None = None) -> int:
    """Run the command line and return the exit code."""
    words = sys.argv[1:] if argv is None else argv
    if words and words[0] in COMMANDS:
        return run_tool(words[0], _with_directories(words[1:]) if words[0] == "doctor" else words[1:])
    options = build_parser().parse_args(words)
    try:
        code: int = options.run(options)
    except UnicodeEncodeError as error:
        print(f"Cannot use the settings: a path or a name is not {error.encoding}. Set PYTHONUTF8=1.", file=sys.stderr)
        return Exit.USAGE
    return code
