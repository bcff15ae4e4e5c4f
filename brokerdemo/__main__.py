"""The entry point of `brokerdemo` and `python -m brokerdemo`. Dispatches on the command before any slow import.

`brokerdemo broker` runs a single broker, and does not import the CLI's libraries. All other commands are handled by
`brokerdemo.cli`. For `up` and `run`, the zygote process is spawned first, so that its imports overlap with the CLI's.
So is the fork server for `scenario run`.
"""

import gc
import importlib
import os
import signal
import sys
from collections.abc import Sequence

lazy from brokerdemo.broker.main import run
lazy from brokerdemo.broker.settings.startup import parse
lazy from brokerdemo.cli import app
lazy from brokerdemo.cluster import state_dir
lazy from brokerdemo.cluster.processes import fork_server, launcher
lazy from coordination.__main__ import prepare

# Commands are short-lived and import a lot. With the default threshold, garbage collection takes a tenth of their time.
GC_THRESHOLD = 50_000


def main(argv: Sequence[str] | None = None) -> int:
    """Run one command and return its exit code (see `brokerdemo.common.errors.Code`)."""
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        # Until the CLI installs its own handler, let Ctrl-C exit silently instead of printing an import traceback.
        signal.signal(signal.SIGINT, signal.SIG_DFL)
    prepare()
    gc.set_threshold(GC_THRESHOLD)
    args = list(sys.argv[1:] if argv is None else argv)
    if not __debug__:
        print(
            "error: brokerdemo does not run under -O\n  its invariants are asserts\n  try: without -O", file=sys.stderr
        )
        return 7
    command = args[0] if args else ""
    if command == "broker":
        options, log_level = parse(args[1:], state_dir.home)
        return run(options, log_level)
    if command in ("up", "run") and not {"-h", "--help", "--print-config"} & set(args):
        launcher.spawn_early()
    if argv is None and _starts_scenario_clusters(args):
        fork_server.start_early()
        importlib.import_module("brokerdemo.cli.scenario_run")  # now, so that `app.run` freezes its modules too
    try:
        return app.run(args, owns_process=argv is None)
    finally:
        # If the command failed before using the early zygote, discard it so that a later `main` call cannot reuse it.
        launcher.abandon_early()


def _starts_scenario_clusters(args: Sequence[str]) -> bool:
    options = {word.partition("=")[0] for word in args}
    return list(args[:2]) == ["scenario", "run"] and options.isdisjoint({"-h", "--help", "--on", "--bootstrap"})


if __name__ == "__main__":
    if os.path.dirname(os.path.dirname(__file__)) == sys.path[0]:
        # Running from a checkout that may not be installed. Child processes (-P) need it on PYTHONPATH.
        os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, [sys.path[0], os.environ.get("PYTHONPATH")]))
    raise SystemExit(main())
