"""Chooses the code of both sides of `--against` by one rule, and runs a scenario in the other checkout.

That checkout may have another release of brokerdemo, so only the command line and result.json are used. One process
executes all its commands, because a new process for each run would be slower than our own runs in its first moments.
"""

import json
import os
import select
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, suppress
from importlib import metadata
from pathlib import Path
from typing import Any, Final

from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.observe.metrics import BUILT_IN
from brokerdemo.scenario.declare import Scenario
from brokerdemo.scenario.discovery import BUILT_IN_PLACES
from brokerdemo.scenario.result import PACKAGE
from brokerdemo.scenario.run import INTERRUPTED, Run, Trouble
from brokerdemo.scenario.runner import SESSIONS_PER_WAIT, Runner, RunOptions
from brokerdemo.scenario.thresholds import for_group
from brokerdemo.scenario.variants import secret_values, vary_words

_SERVE: Final = """
import json, os, signal, sys, time
commands, replies = os.fdopen(int(sys.argv[1])), os.fdopen(int(sys.argv[2]), "w", buffering=1)
if worker := os.fork():
    commands.close(), replies.close()
    os.read(0, 1)
    os.kill(worker, signal.SIGTERM)
    deadline = time.monotonic() + 2
    while time.monotonic() < deadline and not os.waitpid(worker, os.WNOHANG)[0]:
        time.sleep(0.02)
    os.killpg(0, signal.SIGKILL)
os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
for descriptor in sys.argv[1:]:
    os.set_inheritable(int(descriptor), False)
from brokerdemo.__main__ import main
import brokerdemo
print(json.dumps(os.path.dirname(brokerdemo.__file__)), file=replies)
for line in commands:
    main(json.loads(line))
    sys.stdout.flush()
    files = (getattr(module, "__dict__", {}).get("__file__") for module in list(sys.modules.values()))
    print(json.dumps([file for file in files if isinstance(file, str)]), file=replies)
"""
"""The program of that process. Its worker answers each command with the files of the modules that it has imported.

The worker's parent only waits for stdin, which closes however we end, and then ends the process group. So even a
worker that hangs goes, and its cluster ends with it.
"""
_IN_PLACE_OF: Final = """
__file__ = {twin!r}
with open({ours!r}, "rb") as _file:
    exec(compile(_file.read(), {ours!r}, "exec"))
"""
"""A scenario file that runs ours as if it were in the other checkout, so that paths beside it lead there."""
_LINES_SHOWN: Final = 8
LOAD_WITHIN_S = 30.0
"""For the other checkout to import brokerdemo, and again to import a scenario's file."""
AROUND_STORY_S = 60.0
"""For it to start, heal and measure a cluster."""


class Checkout:
    """One side of a comparison, and the code that it runs.

    Its brokerdemo is the package in its top directory, or else that of its `.venv`, or else the running one. Its top
    directory, the directories that were installed from either side, their `src` and its counterparts of `sys.path` come
    first for imports, also in the programs that a scenario starts.
    """

    def __init__(self, root: Path, other_root: Path) -> None:
        self.root, self._other_root = root, other_root
        self._venv = root / ".venv" if (root / ".venv" / "bin" / "brokerdemo").exists() else None
        self.python = str(self._venv / "bin" / "python") if self._venv else sys.executable
        self._checked: set[str] = set()

    def place_of(self, path: Path) -> Path | None:
        """Return where this side would have a file of the other side, or None if the file is no part of that."""
        path = path.resolve()
        is_nested = self._other_root in self.root.parents
        is_foreign = path.is_relative_to(Path(sys.prefix).resolve()) or (is_nested and path.is_relative_to(self.root))
        if is_foreign or not path.is_relative_to(self._other_root):
            return None
        return self.root / path.relative_to(self._other_root)

    def twin_of(self, path: Path) -> Path | None:
        """Return what this side has in the place of a file or directory of the other side, if anything."""
        place = self.place_of(path)
        return place if place and place.exists() else None

    def _own_copy_of(self, path: Path) -> Path | None:
        """Return this side's copy of a directory that is in either side."""
        return self.twin_of(path) or (path if path.is_relative_to(self.root) else None)

    def why_mixed(self, files: Iterable[object]) -> str:
        """Name a module among the imported `files` that is the other side's instead of this one's, or return ""."""
        unchecked = {file for file in files if isinstance(file, str)} - self._checked
        self._checked |= unchecked
        for file in map(Path, sorted(unchecked)):
            if self.twin_of(file) not in (None, file.resolve()):
                return f"{self.root} has imported {file} instead of its own; give it a .venv with its own installation"
        return ""

    def environment(self) -> dict[str, str]:
        """Return our environment, changed so that imports find this side's code."""
        inherited = [Path(entry).resolve() for entry in os.environ.get("PYTHONPATH", "").split(os.pathsep) if entry]
        twins = map(self.twin_of, [*inherited, *map(Path, sys.path), PACKAGE.parent])
        projects = [self.root, *filter(None, map(self._own_copy_of, _installed_directories()))]
        sources = [path for project in projects for path in (project, project / "src")]
        paths = [*sources, *twins, *(path for path in inherited if not self.twin_of(path))]
        environment = {**os.environ, "PYTHONPATH": _search_path(path for path in paths if path and path.exists())}
        if self._venv:
            environment["PATH"] = _search_path([self._venv / "bin", *os.get_exec_path()])
            environment["VIRTUAL_ENV"] = str(self._venv)
        return environment

    def enter(self) -> None:
        """Make this process run this side's code. If that has another brokerdemo, the command starts again with it."""
        package, environment = self.root / "brokerdemo", self.environment()
        has_other_package = (package / "__main__.py").exists() and package.resolve() != PACKAGE
        has_other_venv = self._venv is not None and self._venv.resolve() != Path(sys.prefix).resolve()
        has_started_again = environment == dict(os.environ) and sys.flags.safe_path
        if (has_other_package or has_other_venv) and not has_started_again:
            print(f"starting again with the brokerdemo of {self.root}", file=sys.stderr, flush=True)
            try:
                os.execve(self.python, [self.python, "-P", "-m", "brokerdemo", *sys.argv[1:]], environment)
            except OSError as error:
                raise ClusterError(Code.ENVIRONMENT, f"{self.python} cannot be started", str(error.strerror)) from None
        os.environ.update(environment)
        sys.path[:0] = environment["PYTHONPATH"].split(os.pathsep)


def _installed_directories() -> Iterator[Path]:
    """Yield the directories from which packages were installed. Their commands would run that copy on both sides."""
    for origin in (distribution.origin for distribution in metadata.distributions()):
        if origin is not None and hasattr(origin, "dir_info"):
            yield Path.from_uri(origin.url).resolve()


def _search_path(entries: Iterable[object]) -> str:
    return os.pathsep.join(dict.fromkeys(map(str, entries)))


def both_sides(against: Path) -> tuple[Checkout, Checkout]:
    """Return ours and the baseline. Our top is the nearest directory that looks like its top, or the current one."""
    if not against.is_dir():
        do = shlex.join(["git", "worktree", "add", "--detach", str(against), "main"])
        raise ClusterError(Code.NOT_FOUND, f"--against {against} is not a directory", "", do)
    theirs, here = against.resolve(), Path.cwd().resolve()
    marks = [mark for mark in (".git", "pyproject.toml") if (theirs / mark).exists()]
    ours = next((top for mark in marks for top in (here, *here.parents) if (top / mark).exists()), here)
    return Checkout(ours, theirs), Checkout(theirs, ours)


class Baseline:
    """The process that executes commands in the other checkout."""

    def __init__(self, directory: Path) -> None:
        self.name = str(directory)
        self.ours, self.theirs = both_sides(directory)
        self._stack = ExitStack()
        self.package = ""
        """The directory from which it imports brokerdemo, while it is open."""

    def open(self) -> None:
        """Start the process, unless it is running. Raise ClusterError if it cannot import brokerdemo."""
        if self.package:
            return
        self._output = self._stack.enter_context(tempfile.TemporaryFile("a+", errors="replace"))  # noqa: SIM115
        (their_commands, commands), (replies, their_replies) = os.pipe(), os.pipe()
        self._commands = self._stack.enter_context(os.fdopen(commands, "wb", buffering=0))
        self._replies = self._stack.enter_context(os.fdopen(replies))
        python = self.theirs.python
        try:
            process = subprocess.Popen(
                [python, "-P", "-c", _SERVE, str(their_commands), str(their_replies)],
                cwd=self.theirs.twin_of(Path.cwd()) or self.theirs.root,
                env=self.theirs.environment(),
                stdin=subprocess.PIPE,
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
        self._stack.callback(process.communicate, b"\n")  # a child that a scenario has forked may keep the pipe open
        self.package = self.reply() if self.answers(LOAD_WITHIN_S) else ""
        if not self.package:
            why = self.last_lines() or f"it has not answered within {LOAD_WITHIN_S:g} s"
            raise ClusterError(Code.ENVIRONMENT, f"brokerdemo cannot be imported in {self.name}", why)

    def close(self) -> None:
        """End the process, and any cluster that it has."""
        self.package = ""
        self._stack.close()

    def send(self, words: list[str]) -> None:
        """Have its brokerdemo begin a command."""
        self._output.seek(0)  # the process shares this position
        self._output.truncate()
        with suppress(BrokenPipeError):  # the caller finds no result, and shows the output
            self._commands.write(json.dumps(words).encode() + b"\n")

    def answers(self, within_s: float) -> bool:
        """Wait until `reply` would not block. Return False if that takes too long."""
        replies = select.poll()
        replies.register(self._replies, select.POLLIN)
        return bool(replies.poll(within_s * 1000))

    def reply(self) -> Any:
        """Return its next answer, which is empty if it has died."""
        return json.loads(self._replies.readline() or '""')

    def last_lines(self) -> str:
        self._output.seek(0)
        return "\n".join(self._output.read().splitlines()[-_LINES_SHOWN:])


class CheckoutRunner(Runner):
    """Makes the runs of a scenario in another checkout. If that lacks the scenario's file, it runs ours."""

    def __init__(
        self, baseline: Baseline, scenario: Scenario, options: RunOptions, repeat: int, directory: Path
    ) -> None:
        super().__init__(scenario, options, repeat, directory)
        self._baseline = baseline
        self._file = baseline.theirs.twin_of(scenario.file) or scenario.file.resolve()
        self.result.checkout = baseline.name
        self.result.environment |= {"file": str(self._file), "package": None, "brokerdemo": None}

    @property
    def has_stopped(self) -> bool:
        """True also if the process, which all variants share, has been ended."""
        return super().has_stopped or not self._baseline.package

    def open(self) -> None:
        baseline, file = self._baseline, self.result.scenario.file
        baseline.open()
        if Path(baseline.package).resolve() == PACKAGE and baseline.theirs.root != baseline.ours.root:
            self._check_has_own_code()
        self.result.environment["package"] = baseline.package
        place = baseline.theirs.place_of(file)
        if place and not place.exists():
            source = _IN_PLACE_OF.format(twin=str(place), ours=str(self._file))
            self._file = self.result.directory.resolve() / file.name
            self._file.write_text(source, encoding="utf-8")

    def _check_has_own_code(self) -> None:
        """Raise ClusterError if a checkout that uses our brokerdemo would run nothing but our code."""
        name, why = self._baseline.name, "so there is nothing to compare with"
        if self._file.parent in BUILT_IN_PLACES:
            what = f"{name} has no brokerdemo of its own, and {self.result.scenario.name} is a built-in scenario"
            raise ClusterError(Code.USAGE, what, why, "run a scenario that uses your own code")
        if not any(map(self._baseline.theirs.twin_of, Path.cwd().glob("[!.]*"))):
            what = f"{name} has neither this directory's files nor a brokerdemo of its own"
            raise ClusterError(Code.USAGE, what, why, "name the top directory of another checkout of this project")

    def close(self) -> None:
        self._baseline.close()

    def run(self, number: int) -> Run:
        result = self.result
        result.runs.append(Run(number, result.seed, trouble=INTERRUPTED))
        directory = result.directory.resolve() / "latest"
        shutil.rmtree(directory, ignore_errors=True)
        problem = self._execute(number, directory)
        (directory / "junit.xml").unlink(missing_ok=True)  # CI would take its verdicts for ours
        try:
            theirs = json.loads((directory / "result.json").read_text(encoding="utf-8"))
            result.environment["brokerdemo"] = theirs["environment"]["brokerdemo"]
            run = Run.from_json(theirs["runs"][0])
        except OSError, ValueError, LookupError:
            run = Run(number, result.seed)
            problem = problem or f"its brokerdemo has not run the scenario\n{self._baseline.last_lines()}"
        if run.trouble and run.story_ms >= result.scenario.timeout_ms:
            problem = problem or run.trouble.message  # each further run would hang as long
        if problem:
            run = Run(number, result.seed, trouble=Trouble("could_not_run", "setup", problem))
        # The other checkout may have further metrics, and lack some of ours.
        known = {*BUILT_IN, *result.scenario.metrics, *(it.metric for it in result.scenario.thresholds)}
        run.samples = {metric: samples for metric, samples in run.samples.items() if metric in known}
        run.missing = {metric: reasons for metric, reasons in run.missing.items() if metric in known}
        result.runs[-1] = run
        return run

    def _execute(self, number: int, directory: Path) -> str:
        """Have a run made. Return why it cannot count, or an empty string."""
        baseline, scenario = self._baseline, self.result.scenario
        baseline.send(["scenario", "run", *self._words(number), "--out", str(directory)])
        waits_ms = SESSIONS_PER_WAIT * scenario.session_timeout_ms * scenario.brokers
        run_within_s = AROUND_STORY_S + (scenario.timeout_ms + waits_ms) / 1000
        # The directory appears once the file has been imported.
        if not baseline.answers(LOAD_WITHIN_S) and not (directory.exists() and baseline.answers(run_within_s)):
            step = "made its run" if directory.exists() else f"imported {self._file}"
            waited_s = LOAD_WITHIN_S + run_within_s * directory.exists()
            hang = f"the baseline hangs: it has not {step} within {waited_s:.0f} s\n{baseline.last_lines()}"
            baseline.close()
            return hang
        our_files = [getattr(module, "__dict__", {}).get("__file__") for module in list(sys.modules.values())]
        their_files = baseline.reply()
        return baseline.theirs.why_mixed(their_files) or baseline.ours.why_mixed(our_files)

    def _words(self, number: int) -> Iterator[str]:
        scenario = self.result.scenario
        yield f"{self._file}::{scenario.name}"
        yield from ("--seed", str(self.result.seed), "--only-run", str(number))
        yield from vary_words([{**scenario.variant, **secret_values(scenario)}])
        if any(threshold.metric == "writable_share" for threshold in scenario.thresholds):
            yield from ("--threshold", "writable_share:rate>=0")  # it is measured only for a threshold
        # A release without readers refuses these, and so cannot stand in for one that has them.
        if scenario.readers:
            yield from ("--threshold", "peak_lag:max>=0")
        for group in dict.fromkeys(threshold.group for threshold in scenario.thresholds if threshold.group):
            yield from ("--threshold", f"{for_group('peak_lag', group)}:max>=0")
        yield from (f"--accept={finding}" for finding in sorted(self._options.accept))
        yield from self._options.passed_on
