"""The files in the directory of some results. They replace those of an earlier run, and never anything else."""

import re
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.scenario import exports, html_report
from brokerdemo.scenario.result import Result, write_json

_SIGNATURES: Final = {
    "result.json": rb'"schema": "brokerdemo\.(result|experiment)/',
    "junit.xml": rb'<testsuites( />|><testsuite name="brokerdemo\.)',
    "events.ndjson": rb'\A\{"run": \d+, ',
    "report.html": rb"<head>\n<meta [^>]* content=.default-src 'none'; script-src 'unsafe-inline'; style-src",
    "runs.csv": rb"\A" + ",".join(exports.CSV_START).encode(),
}
"""The files of a result, each with a pattern that its beginning matches."""


def begin(directory: Path, results: Sequence[Result]) -> None:
    """Write the status `running` before anything can fail, and delete what an earlier run has left.

    Raises ClusterError if that is impossible, or would replace a file that no scenario has written.
    """
    places = dict.fromkeys([directory, *(result.directory for result in results)])
    try:
        for place in places:
            _check_replaceable(place)
        for place in places:
            for name in _SIGNATURES.keys() - {"result.json"}:
                (place / name).unlink(missing_ok=True)
        _write_results(directory, results)
    except OSError as error:
        raise ClusterError(Code.ENVIRONMENT, f"{directory} cannot be written", str(error), "--out elsewhere") from None


def finish(directory: Path, results: Sequence[Result]) -> None:
    """Write all files. Several results each have a subdirectory."""
    _write_results(directory, results)
    _write_text(directory / "junit.xml", exports.junit(*results))
    _write_text(directory / "runs.csv", exports.runs_csv(results))
    if len(results) > 1:
        _write_text(directory / "report.html", html_report.of_experiment(results))
    for result in results:
        if not result.checkout:
            page = html_report.of_result(result, has_picture=result.soak is not None)
            _write_text(result.directory / "report.html", page)


def _write_results(directory: Path, results: Sequence[Result]) -> None:
    if len(results) > 1:
        write_json(directory, exports.experiment_json(directory, results))
    for result in results:
        result.write()


def _write_text(path: Path, text: str) -> None:
    path.write_text(text, encoding="utf-8")


def _check_replaceable(directory: Path) -> None:
    for name, signature in _SIGNATURES.items():
        with suppress(FileNotFoundError), (directory / name).open("rb") as file:
            if (start := file.read(1024)) and not re.search(signature, start):
                why = "the results of the scenario have a file of this name, and would replace it"
                what = f"{directory / name} was not written by a scenario"
                raise ClusterError(Code.CONFLICT, what, why, f"--out {directory / 'results'}")
