"""The command line `coordination`: `serve`, and the commands of `coordination.tools`.

It uses argparse and imports late, because the start of a server is part of the start of a cluster.
"""

import argparse
import sys
from dataclasses import replace
from pathlib import Path
from typing import Any

from coordination.text_files import JAVA, TextFileError, read_text
from coordination.tools.commands import COMMANDS, duration_ms, port_number
from coordination.tools.commands import run as run_tool

EXIT_USAGE = 2


def milliseconds(text: str) -> int:
    """The argument type of a duration, with ms as the unit of a number without one."""
    try:
        value = duration_ms(text, bare="ms")
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None
    if not value:
        raise argparse.ArgumentTypeError(f"{text!r} must be more than zero")
    return value


def build_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="coordination", description="A coordination server that speaks ZooKeeper's protocol."
    )
    commands = parser.add_subparsers(dest="command", required=True, metavar="COMMAND")
    serve = commands.add_parser("serve", help="serve in the foreground until SIGTERM")
    serve.add_argument("--config", type=Path, metavar="zoo.cfg", help="settings as Apache ZooKeeper's")
    serve.add_argument(
        "--check", type=Path, metavar="zoo.cfg", help="print what a server would do with these settings, and end"
    )
    serve.add_argument("--props", type=Path, metavar="FILE", help="key=value lines, what Java is given as -D")
    serve.add_argument("--host", help="address to listen on (127.0.0.1)")
    serve.add_argument("--port", type=port_number, help="client port (2181); 0 lets the system choose")
    serve.add_argument("--data", type=Path, metavar="DIR", help="where the log and the snapshots lie")
    serve.add_argument("--in-memory", action="store_true", help="keep nothing")
    serve.add_argument("--ready-fd", type=int, metavar="N", help="write 'ready PORT' there once it serves")
    serve.add_argument("--log-fd", type=int, metavar="N", help="write the log there, too")
    serve.add_argument("--4lw", dest="words", metavar="all|srvr,...", help="four letter words to answer (srvr)")
    serve.add_argument("--tick-time", dest="tick_time_ms", type=milliseconds, metavar="2000ms")
    serve.add_argument("--min-session-timeout", dest="min_session_timeout_ms", type=milliseconds, metavar="4000ms")
    serve.add_argument("--max-session-timeout", dest="max_session_timeout_ms", type=milliseconds, metavar="40s")
    serve.add_argument("--log-level", choices=("debug", "info", "warning", "error"), default="info")
    serve.add_argument("--log-file", type=Path, metavar="FILE", help="JSON lines; rotates, see log.maxfilesize")
    serve.set_defaults(run=_serve)
    for name, (_, what) in COMMANDS.items():
        commands.add_parser(name, help=what, add_help=False)
    return parser


def _serve(options: argparse.Namespace) -> int:
    from coordination.properties import lines_of, parse_properties
    from coordination.server.ensemble_config import version_of
    from coordination.server.server_config import ConfigError, build

    given: dict[str, Any] = vars(options)
    places: dict[str, str] = {}
    config_file: Path | None = options.check or options.config

    def read(file: Path) -> dict[str, str]:
        text = read_text(file, legacy=JAVA)
        for key, line in lines_of(text).items():
            places.setdefault(key.removeprefix("-D").removeprefix("zookeeper."), f"{file}:{line}")  # the first one wins
        return parse_properties(text)

    try:
        zoo_cfg = read(config_file) if config_file else {}
        dynamic_file = zoo_cfg.get("dynamicConfigFile")
        dynamic = read(Path(dynamic_file)) if dynamic_file else None
        if dynamic is not None and dynamic_file and (version := version_of(dynamic_file)):
            dynamic["version"] = version
        my_id = _my_id(zoo_cfg.get("dataDir"))
        properties = read(options.props) if options.props else {}
        login = "java.security.auth.login.config"
        jaas_file = zoo_cfg.get(login) or properties.get(login) or properties.get("-D" + login)
        jaas_text = read_text(jaas_file) if jaas_file else None
        config = build(zoo_cfg, properties, given, jaas_text=jaas_text, dynamic=dynamic, my_id=my_id, places=places)
        config = replace(config, file=config_file)
        if options.check:
            from coordination.server.main import check

            report = "\n".join(check(config))
    except (OSError, TextFileError) as error:
        hint = " Check the paths given, and those inside the files." if isinstance(error.__cause__, OSError) else ""
        print(f"Cannot read the settings: {str(error).removesuffix('.')}.{hint}", file=sys.stderr)
        return EXIT_USAGE
    except ConfigError as error:
        print(f"Cannot use the settings: {error.located(places)}", file=sys.stderr)
        return EXIT_USAGE
    if options.check:
        print(report)
        return 0
    from coordination.server.main import run
    from coordination.server.server_log import open_server_log

    try:
        server_log = open_server_log(config.log, options.log_level, config.audit, fd=options.log_fd)
    except ConfigError as error:
        print(f"Cannot use the settings: {error.located(places)}", file=sys.stderr)
        return EXIT_USAGE
    return run(config, server_log, ready_fd=options.ready_fd)


def _my_id(data_dir: str | None) -> str | None:
    """Return the first line of the file `myid` of an ensemble's member, or None if there is none."""
    file = None if data_dir is None else Path(data_dir, "myid")
    return read_text(file).partition("\n")[0].strip() if file is not None and file.is_file() else None


def _with_directories(words: list[str]) -> list[str]:
    """For `doctor`: replace a zoo.cfg by the directories that it names."""
    file = next((word for word in words if not word.startswith("-") and Path(word).is_file()), None)
    if file is None:
        return words
    from coordination.properties import parse_properties

    try:
        settings = parse_properties(read_text(file, legacy=JAVA))
    except TextFileError:
        return words  # not a zoo.cfg, and `doctor` will say that it is not a directory either
    if "dataDir" not in settings:
        return words
    logs = ["--log-dir", settings["dataLogDir"]] if settings.get("dataLogDir") and "--log-dir" not in words else []
    at = words.index(file)
    return [*words[:at], settings["dataDir"], *logs, *words[at + 1 :]]


def preload() -> None:
    """Import what `serve` needs. A process that forks servers calls this first, so that they start within
    milliseconds.
    """
    import coordination.server.main  # noqa: F401


def main(argv: list[str] | None = None) -> int:
    """Run the command line and return the exit code."""
    words = sys.argv[1:] if argv is None else argv
    if words and words[0] in COMMANDS:
        return run_tool(words[0], _with_directories(words[1:]) if words[0] == "doctor" else words[1:])
    options = build_parser().parse_args(words)
    code: int = options.run(options)
    return code
