"""The files in the directory of some results. One command at a time writes there, and it destroys nothing."""

import fcntl
import json
import re
import shutil
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

from brokerdemo.cluster import state_dir
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.scenario import exports, html_report
from brokerdemo.scenario.result import Result, write_json
from brokerdemo.scenario.runner import RunOptions

SIGNATURES: Final = {
    "result.json": rb'"schema": "brokerdemo\.(result|experiment)/',
    "junit.xml": rb'<testsuites( />|><testsuite name="brokerdemo\.)',
    "events.ndjson": rb'\A\{"run": \d+, ',
    "report.html": rb"<head>\n<meta [^>]* content=.default-src 'none'; script-src 'unsafe-inline'; style-src",
    "runs.csv": rb"\A" + ",".join(exports.CSV_START).encode(),
}
"""The files of a result, each with a pattern that its beginning matches."""


@contextmanager
def claimed(directories: Sequence[Path], junit: Path | None) -> Iterator[Path | None]:
    """Keep other commands from these places. Move earlier results into the state directory, and yield where they are.

    Raises ClusterError if a place is in use, cannot be written, or has a file that no scenario has written.
    """
    with ExitStack() as stack:
        try:
            has_junit = junit is not None and junit.is_file()
            if junit and (has_junit or not junit.exists()):  # it may be a device
                _lock(junit, junit, stack)
            for directory in directories:
                lock = directory / ".brokerdemo.lock"
                _lock(lock, directory, stack)
                stack.callback(lock.unlink, missing_ok=True)
            earlier = {path: path.relative_to(directories[0]) for it in directories for path in _earlier_results(it)}
            aside = _set_aside(earlier, junit if has_junit else None)
        except OSError as error:
            raise ClusterError(Code.ENVIRONMENT, f"{error.filename} cannot be written", str(error.strerror)) from None
        yield aside


def _lock(file: Path, place: Path, stack: ExitStack) -> None:
    file.parent.mkdir(mode=0o777 if file == place else 0o700, parents=True, exist_ok=True)
    lock = stack.enter_context(file.open("ab"))
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        what = f"another run is writing its results to {place}"
        raise ClusterError(Code.CONFLICT, what, "", "give each run its own --out and --junit") from None
    except OSError:
        pass  # a network drive may have no locks


def _earlier_results(directory: Path) -> Iterator[Path]:
    """Yield what a scenario has written. Raise ClusterError for another file that has the name of a result's file."""
    for name, signature in SIGNATURES.items():
        with suppress(FileNotFoundError), (directory / name).open("rb") as file:
            if (start := file.read(1024)) and not re.search(signature, start):
                why = "the results of the scenario have a file of this name, and would replace it"
                what = f"{directory / name} was not written by a scenario"
                raise ClusterError(Code.CONFLICT, what, why, f"--out {directory / 'results'}")
            yield from [directory / name] if start else []
    with suppress(FileNotFoundError, ValueError):
        for row in json.loads((directory / "result.json").read_bytes()).get("results", ()):
            yield from _earlier_results(directory / Path(row["directory"]).name)
        yield from directory.glob("logs-run[0-9]*")


def _set_aside(earlier: dict[Path, Path], junit: Path | None) -> Path | None:
    """Move each earlier path to its relative place in a new directory, and copy a JUnit file that has results there."""
    junit = junit if junit and b"<testsuite " in junit.read_bytes() else None
    if not (earlier or junit):
        return None
    (state_dir.home() / "runs").mkdir(mode=0o700, parents=True, exist_ok=True)
    aside = Path(tempfile.mkdtemp(prefix="replaced-", dir=state_dir.home() / "runs"))
    if junit:
        shutil.copyfile(junit, aside / f"earlier-{junit.name}")
    for path, place in earlier.items():
        (aside / place).parent.mkdir(parents=True, exist_ok=True)
        shutil.move(path, aside / place)
        with suppress(OSError):  # unless it has other files
            path.parent.rmdir()
    return aside


def save(directory: Path, results: Sequence[Result]) -> None:
    """Write each result.json. Several results each have a subdirectory."""
    if len(results) > 1:
        with results[0].writing(directory / "result.json"):
            write_json(directory, exports.experiment_json(directory, results))
    for result in results:
        result.write()


def finish(directory: Path, results: Sequence[Result], options: RunOptions) -> None:
    """Write all files. One that cannot be written is noted in `Result.unwritten`."""
    save(directory, results)
    texts = {directory / "junit.xml": exports.junit(*results), directory / "runs.csv": exports.runs_csv(results)}
    if len(results) > 1:
        texts[directory / "report.html"] = html_report.of_experiment(results, options)
    texts |= {it.directory / "report.html": html_report.of_result(it, options) for it in results if not it.checkout}
    for path, text in texts.items():
        with results[0].writing(path):
            path.write_text(text, encoding="utf-8")
