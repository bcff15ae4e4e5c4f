"""Runs a scenario in another checkout, for `--against`.

That checkout may have another release of brokerdemo, so only the command line and result.json are used. One process
executes all its commands, because a new process for each run would be slower than our own runs in its first moments.
"""

import json
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

import brokerdemo
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.observe.metrics import BUILT_IN
from brokerdemo.scenario.declare import Scenario
from brokerdemo.scenario.discovery import BUILT_IN_PLACES
from brokerdemo.scenario.run import INTERRUPTED, Run, Trouble
from brokerdemo.scenario.runner import CLEAN_UP_WITHIN_S, Runner, RunOptions

_SERVE: Final = """
import json, os, sys
from brokerdemo.__main__ import main
import brokerdemo
commands, replies = os.fdopen(int(sys.argv[1])), os.fdopen(int(sys.argv[2]), "w", buffering=1)
for descriptor in sys.argv[1:]:
    os.set_inheritable(int(descriptor), False)
print(json.dumps(os.path.dirname(brokerdemo.__file__)), file=replies)
for line in commands:
    main(json.loads(line))
    sys.stdout.flush()
    files = (getattr(module, "__dict__", {}).get("__file__") for module in list(sys.modules.values()))
    print(json.dumps([file for file in files if isinstance(file, str)]), file=replies)
"""
"""The program of that process. It answers each command with the files of the modules that it has imported."""
_IN_PLACE_OF: Final = """
__file__ = {twin!r}
with open({ours!r}, "rb") as _file:
    exec(compile(_file.read(), {ours!r}, "exec"))
"""
"""A scenario file that runs ours as if it were in the other checkout, so that paths beside it lead there."""
_LINES_SHOWN: Final = 8


class Checkout:
    """Another copy of the project in which the command runs, and the process that executes commands there."""

    def __init__(self, directory: Path) -> None:
        if not directory.is_dir():
            do = "create it, as with: git worktree add ../main main"
            raise ClusterError(Code.NOT_FOUND, f"--against {directory} is not a directory", "", do)
        self.name, self._root = str(directory), directory.resolve()
        self._our_root = _root_like(self._root)
        scripts = self._root / ".venv" / "bin"
        self._scripts = scripts if (scripts / "brokerdemo").exists() else None
        self._stack = ExitStack()
        self._process: subprocess.Popen[bytes] | None = None
        self._imported: set[str] = set()
        self.package = ""
        """The directory from which it imports brokerdemo, once it has been opened."""

    @property
    def is_ours(self) -> bool:
        """True for `--against .`, which shows how much equal code differs."""
        return self._root == self._our_root

    def place_of(self, path: Path) -> Path | None:
        """Return where the other checkout would have one of our files, or None if the file is no part of ours."""
        path = path.resolve()
        is_nested = self._root.is_relative_to(self._our_root) and not self.is_ours
        is_foreign = path.is_relative_to(Path(sys.prefix).resolve()) or (is_nested and path.is_relative_to(self._root))
        if is_foreign or not path.is_relative_to(self._our_root):
            return None
        return self._root / path.relative_to(self._our_root)

    def twin_of(self, path: Path) -> Path | None:
        """Return what the other checkout has in the place of one of our files or directories, if anything."""
        place = self.place_of(path)
        return place if place and place.exists() else None

    def open(self) -> None:
        """Start the process, unless it is running. Raise ClusterError if it cannot import brokerdemo."""
        if self._process is not None:
            return
        self._output = self._stack.enter_context(tempfile.TemporaryFile("a+", errors="replace"))  # noqa: SIM115
        (their_commands, commands), (replies, their_replies) = os.pipe(), os.pipe()
        self._commands = self._stack.enter_context(os.fdopen(commands, "wb", buffering=0))
        self._replies = self._stack.enter_context(os.fdopen(replies))
        python = str(self._scripts / "python") if self._scripts else sys.executable
        try:
            self._process = subprocess.Popen(
                [python, "-P", "-c", _SERVE, str(their_commands), str(their_replies)],
                cwd=self.twin_of(Path.cwd()) or self._root,
                env=self._environment(),
                stdin=subprocess.DEVNULL,
                stdout=self._output,
                stderr=self._output,
                pass_fds=(their_commands, their_replies),
                start_new_session=True,  # Ctrl-C is passed on by `close`, so that it arrives only once
            )
        except OSError as error:
            raise ClusterError(Code.ENVIRONMENT, f"{python} cannot be started", str(error.strerror)) from None
        finally:
            os.close(their_commands)
            os.close(their_replies)
        if not (greeting := self._replies.readline()):
            raise ClusterError(Code.ENVIRONMENT, f"brokerdemo cannot be imported in {self.name}", self.last_lines())
        self.package = json.loads(greeting)

    def close(self) -> None:
        """End the process, which first stops any cluster that it has."""
        process, self._process = self._process, None
        if process is not None:
            self._commands.close()
            process.send_signal(signal.SIGTERM)
            with suppress(subprocess.TimeoutExpired):
                process.wait(CLEAN_UP_WITHIN_S)
            process.kill()  # its cluster ends with it
            process.wait()
        self._stack.close()

    def execute(self, words: list[str]) -> Path | None:
        """Execute a command of its brokerdemo. Return a module of ours that it has imported instead of its own."""
        self._output.truncate(0)
        with suppress(BrokenPipeError):  # the caller finds no result, and shows the output
            self._commands.write(json.dumps(words).encode() + b"\n")
        imported = set(json.loads(self._replies.readline() or "[]")) - self._imported
        self._imported |= imported
        ours = (Path(file) for file in sorted(imported) if self.twin_of(Path(file)) not in (None, Path(file).resolve()))
        return next(ours, None)

    def last_lines(self) -> str:
        self._output.seek(0)
        return "\n".join(self._output.read().splitlines()[-_LINES_SHOWN:])

    def _environment(self) -> dict[str, str]:
        """Return our environment, changed so that imports find the other checkout's code instead of ours."""
        inherited = [Path(entry) for entry in os.environ.get("PYTHONPATH", "").split(os.pathsep) if entry]
        # An installed project is our code, even in a copy of our virtual environment. These paths come before it.
        ours = [*map(Path, sys.path), self._our_root, self._our_root / "src", Path(brokerdemo.__file__).parent.parent]
        paths = [*(self.twin_of(path) or path.resolve() for path in inherited), *filter(None, map(self.twin_of, ours))]
        if (self._root / "brokerdemo" / "__main__.py").exists():
            paths.insert(0, self._root)
        environment = {**os.environ, "PYTHONPATH": os.pathsep.join(dict.fromkeys(map(str, paths)))}
        if self._scripts:
            environment["PATH"] = os.pathsep.join([str(self._scripts), os.environ.get("PATH", os.defpath)])
            environment["VIRTUAL_ENV"] = str(self._scripts.parent)
        return environment


def _root_like(other_root: Path) -> Path:
    """Return our directory that corresponds to the other: the top of the repository if that is one, or the current."""
    here = Path.cwd().resolve()
    tops = (directory for directory in (here, *here.parents) if (directory / ".git").exists())
    return next(tops, here) if (other_root / ".git").exists() else here


class CheckoutRunner(Runner):
    """Makes the runs of a scenario in another checkout. If that lacks the scenario's file, it runs ours."""

    def __init__(
        self, checkout: Checkout, scenario: Scenario, options: RunOptions, repeat: int, directory: Path
    ) -> None:
        super().__init__(scenario, options, repeat, directory)
        self._checkout = checkout
        self._file = checkout.twin_of(scenario.file) or scenario.file.resolve()
        self.result.checkout = checkout.name

    def open(self) -> None:
        checkout, scenario = self._checkout, self.result.scenario
        checkout.open()
        our_package = Path(brokerdemo.__file__).resolve().parent
        if Path(checkout.package).resolve() == our_package and not checkout.is_ours:
            self._check_has_own_code()
        self.result.environment |= {"file": str(self._file), "package": checkout.package}
        place = checkout.place_of(scenario.file)
        if place and not place.exists():
            source = _IN_PLACE_OF.format(twin=str(place), ours=str(self._file))
            self._file = self.result.directory.resolve() / scenario.file.name
            self._file.write_text(source, encoding="utf-8")

    def _check_has_own_code(self) -> None:
        """Raise ClusterError if a checkout that uses our brokerdemo would run nothing but our code."""
        name, why = self._checkout.name, "so there is nothing to compare with"
        if self._file.parent in BUILT_IN_PLACES:
            what = f"{name} has no brokerdemo of its own, and {self.result.scenario.name} is a built-in scenario"
            raise ClusterError(Code.USAGE, what, why, "run a scenario that uses your own code")
        if not any(map(self._checkout.twin_of, Path.cwd().glob("[!.]*"))):
            what = f"{name} has neither this directory's files nor a brokerdemo of its own"
            raise ClusterError(Code.USAGE, what, why, "name the top directory of another checkout of this project")

    def close(self) -> None:
        self._checkout.close()

    def run(self, number: int) -> Run:
        result = self.result
        result.runs.append(Run(number, result.seed, trouble=INTERRUPTED))
        directory = result.directory.resolve() / "latest"
        (directory / "result.json").unlink(missing_ok=True)
        our_module = self._checkout.execute(["scenario", "run", *self._words(number), "--out", str(directory)])
        try:
            theirs = json.loads((directory / "result.json").read_text(encoding="utf-8"))
            run = Run.from_json(theirs["runs"][0])
            result.environment["brokerdemo"] = theirs["environment"]["brokerdemo"]
        except OSError, ValueError, LookupError:
            message = f"its brokerdemo has not run the scenario\n{self._checkout.last_lines()}"
            run = Run(number, result.seed, trouble=Trouble("could_not_run", "setup", message))
        if our_module:
            message = f"it has imported our {our_module} instead of its own; give it a .venv with its own installation"
            run = Run(number, result.seed, trouble=Trouble("could_not_run", "setup", message))
        # The other checkout may have further metrics, and lack some of ours.
        known = {*BUILT_IN, *result.scenario.metrics}
        run.samples = {metric: samples for metric, samples in run.samples.items() if metric in known}
        run.missing = {metric: reasons for metric, reasons in run.missing.items() if metric in known}
        result.runs[-1] = run
        return run

    def _words(self, number: int) -> Iterator[str]:
        scenario = self.result.scenario
        yield f"{self._file}::{scenario.name}"
        yield from ("--seed", str(self.result.seed), "--only-run", str(number))
        for name, value in scenario.variant.items():
            yield from ("--vary", f"{name}={value}")
        if any(threshold.metric == "writable_share" for threshold in scenario.thresholds):
            yield from ("--threshold", "writable_share:rate>=0")  # it is measured only for a threshold
        yield from self._options.passed_on
