"""The file `progress.ndjson`, which records a student's predictions, hints and verdicts. It is never uploaded.

Each line is a JSON object with `at`, `exercise` and `did`. `did` is `began` (with `seed`), `predicted` (with `choice`
and `right`), `hinted`, `checked` (with `verdict` and `seed`) or `solution`.
"""

import json
import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Any

from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.plurals import plural
from coordination.text_files import TextFileError, parse_json, read_text, rewrite

FILE = Path("progress.ndjson")
PASSED = "passed"
TRIES_BEFORE_SOLUTION = 3
_FIELDS: dict[str, dict[str, type]] = {"predicted": {"choice": str, "right": int}, "checked": {"verdict": str}}


@dataclass(frozen=True)
class Done:
    """The entries of one student's progress file for one exercise."""

    lines: Sequence[Mapping[str, Any]]

    def all(self, did: str) -> list[Mapping[str, Any]]:
        return [line for line in self.lines if line["did"] == did]

    @property
    def prediction(self) -> Mapping[str, Any] | None:
        return next(iter(self.all("predicted")), None)

    @property
    def verdicts(self) -> list[str]:
        return [line["verdict"] for line in self.all("checked")]

    @property
    def passed(self) -> bool:
        return PASSED in self.verdicts

    @property
    def failures(self) -> list[str]:
        """The verdicts of the failed checks before the first one that passed."""
        return self.verdicts[: self.verdicts.index(PASSED)] if self.passed else self.verdicts

    @property
    def may_see_solution(self) -> bool:
        return self.passed or len(self.verdicts) >= TRIES_BEFORE_SOLUTION

    @property
    def state(self) -> str:
        if self.passed:
            return "passed"
        if self.verdicts:
            return plural(len(self.verdicts), "try", "tries")
        return "begun" if self.lines else ""


class ProgressFile:
    """A progress file. Raises `ClusterError` if it cannot be read, or if a line is not an entry."""

    def __init__(self, file: Path = FILE) -> None:
        self._file = file
        self._lines: list[Mapping[str, Any]] = []
        try:
            text = read_text(file) if file.exists() or file != FILE else ""
            for number, line in enumerate(text.split("\n"), 1):
                # Earlier releases could append an entry to a last line that lacked its newline.
                entries = re.split(r'(?<=\})(?=\{"at")', line) if line.strip() else []
                self._lines += [_entry(entry, file, number) for entry in entries]
        except TextFileError as error:
            do = "correct the file, or move it away: brokerdemo exercise creates a new one"
            raise ClusterError(Code.USAGE, f"{file} is not a progress file", str(error), do) from None

    def names(self) -> list[str]:
        """Return the names of the exercises that the student has started, the most recently used one last."""
        return list(dict.fromkeys(line["exercise"] for line in reversed(self._lines)))[::-1]

    def of(self, exercise: str) -> Done:
        return Done([line for line in self._lines if line["exercise"] == exercise])

    def add(self, exercise: str, did: str, **more: object) -> None:
        line = {"at": datetime.now().isoformat(timespec="seconds"), "exercise": exercise, "did": did, **more}
        try:
            self._file.touch()
            rewrite(self._file, read_text(self._file) + json.dumps(line, ensure_ascii=False) + "\n")
        except OSError as error:
            do = "work in a folder of your own"
            raise ClusterError(Code.ENVIRONMENT, f"{self._file} cannot be written", str(error.strerror), do) from None
        self._lines.append(line)


def _entry(text: str, file: Path, number: int) -> Mapping[str, Any]:
    """Parse one entry of the progress file, and validate the fields that the commands read."""
    entry = parse_json(text, file, line=number)
    if not isinstance(entry, dict):
        raise TextFileError(file, "not a JSON object", number)
    for name, kind in {"exercise": str, "did": str, **_FIELDS.get(str(entry.get("did")), {})}.items():
        if not isinstance(entry.get(name), kind):
            raise TextFileError(file, f"the field '{name}' is missing or has the wrong type", number)
    return entry


def class_report(students: Sequence[ProgressFile]) -> Iterator[tuple[str, int, int, str, str, str]]:
    """Yield a row for each exercise that at least one student has started.

    The columns are the exercise, the number of students who started it, the number who passed, the failed checks per
    student, the most frequent failing verdict, and the most frequent wrong prediction.
    """
    for name in sorted({name for student in students for name in student.names()}):
        done = [student.of(name) for student in students if name in student.names()]
        wrong = Counter(
            exercise.prediction["choice"]
            for exercise in done
            if exercise.prediction and not exercise.prediction["right"]
        )
        failures = Counter(verdict for exercise in done for verdict in exercise.failures)
        passed, tries = sum(exercise.passed for exercise in done), f"{failures.total() / len(done):.1f} each"
        yield name, len(done), passed, tries, _most_frequent(failures), _most_frequent(wrong)


def _most_frequent(counts: Counter[str]) -> str:
    return next((f"{text} ({times})" for text, times in counts.most_common(1)), "")
