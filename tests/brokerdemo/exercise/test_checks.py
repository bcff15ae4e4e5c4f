"""A student's way through the commands. `brokerdemo exercise test` proves every answer of every exercise."""

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from brokerdemo.exercise import judge
from brokerdemo.exercise.program import describe, function_of, load
from brokerdemo.exercise.texts import exercises, find

LOCK = find("7")


def run(folder: Path, *words: str, typed: str = "") -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "brokerdemo", "exercise", *words]
    return subprocess.run(command, cwd=folder, input=typed, capture_output=True, text=True, timeout=60)


def test_a_student_predicts_fails_and_passes(tmp_path: Path) -> None:
    begun = run(tmp_path, "14", typed="x\na\n")
    assert "controller.py is in this folder" in begun.stderr
    assert "after 3 tries" in run(tmp_path, "solution").stderr
    tried = run(tmp_path, "check", "--seed", "4")
    assert tried.returncode == 10, tried
    assert "they are lost" in tried.stdout
    shutil.copyfile(find("14").solution, tmp_path / "controller.py")
    passed = run(tmp_path, "check", "--seed", "4")
    assert passed.returncode == 0, passed
    assert "You predicted: Yes. Somebody has to" in " ".join(passed.stdout.split())
    assert "def choose" in run(tmp_path, "solution").stdout
    assert "stays as it is" in run(tmp_path, "14").stderr
    did = [json.loads(line)["did"] for line in (tmp_path / "progress.ndjson").read_text().splitlines()]
    assert did == ["predicted", "began", "checked", "checked", "solution", "began"]
    reported = run(tmp_path, "report", "progress.ndjson").stdout
    assert "lost (1)" in reported
    assert "Somebody has to" in reported


def test_the_lock_of_most_courses_sells_an_item_twice(tmp_path: Path) -> None:
    assert LOCK.start is not None
    verdict = judge.check(LOCK, 4, file=LOCK.start, output=tmp_path / "output")
    assert verdict.name == "sold_twice_after_hang"


@pytest.mark.parametrize(
    ("program", "sentence"),
    [
        ("def exclusively(zk, buy):\n    pass\n", "has to begin with `async def`"),
        ("async def exclusive(zk, buy):\n    pass\n", "lock.py has no function `exclusively`"),
        ("async def exclusively(zk, buy):\n    by()\n", "name 'by' is not defined (lock.py, line 2)"),
        ("async def exclusively(zk, buy)\n", "expected ':' (lock.py, line 1)"),
    ],
)
async def test_an_error_of_the_program_is_named(program: str, sentence: str, tmp_path: Path) -> None:
    file = tmp_path / "lock.py"
    file.write_text(program)
    with pytest.raises(Exception) as caught:  # noqa: PT011
        await function_of(load(file), "exclusively")(None, None)
    assert sentence in describe(caught.value, str(file))


@pytest.mark.parametrize(
    ("body", "verdict", "sentence"),
    [
        ("while True: pass", "stuck", "line 2 and does not go on: while True: pass"),
        ("while True: print('x' * 999)", "crashed", "printed more than 4 MB"),
    ],
)
def test_a_program_without_an_end_is_stopped(
    body: str, verdict: str, sentence: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("brokerdemo.exercise.processes.WITHIN_S", 2)
    file = tmp_path / "lock.py"
    file.write_text(f"async def exclusively(zk, buy):\n    {body}\n")
    found = judge.check(LOCK, 1, file=file, output=tmp_path / "output")
    assert (found.name, found.sentence[-len(sentence) :]) == (verdict, sentence)


def test_every_exercise_is_in_the_package() -> None:
    assert [one.number for one in exercises()] == list(range(1, 16))


def test_a_program_that_is_still_starting_is_not_taken_for_ended(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The signal that asks a stuck program for its line would kill a process that has no handler for it yet."""
    monkeypatch.setattr("brokerdemo.exercise.processes.WITHIN_S", 0)
    file = tmp_path / "lock.py"
    file.write_text("async def exclusively(zk, buy):\n    while True: pass\n")
    assert judge.check(LOCK, 1, file=file, output=tmp_path / "output").name == "stuck"
