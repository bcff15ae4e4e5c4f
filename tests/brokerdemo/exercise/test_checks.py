"""The `exercise` commands and the referee, on selected answers. A long test checks all sample answers."""

import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from brokerdemo.exercise import judge
from brokerdemo.exercise.program import describe, function_of, load
from brokerdemo.exercise.texts import exercises, find

LOCK = find("7")
Run = Callable[..., subprocess.CompletedProcess[str]]


@pytest.fixture
def run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, run_command: Run) -> Run:
    """Run `brokerdemo exercise ...` in `tmp_path`."""
    monkeypatch.chdir(tmp_path)
    return partial(run_command, "exercise")


@pytest.mark.processes
def test_a_student_predicts_fails_and_passes(run: Run, tmp_path: Path) -> None:
    begun = run("14", stdin="x\na\n")
    assert "controller.py is in this folder" in begun.stderr
    assert "after 3 tries" in run("solution").stderr
    tried = run("check", "--seed", "4")
    assert tried.returncode == 10, tried
    assert "they are lost" in tried.stdout
    shutil.copyfile(find("14").solution, tmp_path / "controller.py")
    passed = run("check", "--seed", "4")
    assert passed.returncode == 0, passed
    assert "You predicted: Yes. Somebody has to" in " ".join(passed.stdout.split())
    assert "def choose" in run("solution").stdout
    assert "stays as it is" in run("14").stderr
    did = [json.loads(line)["did"] for line in (tmp_path / "progress.ndjson").read_text().splitlines()]
    assert did == ["predicted", "began", "checked", "checked", "solution", "began"]
    reported = run("report", "progress.ndjson").stdout
    assert "lost (1)" in reported
    assert "Somebody has to" in reported


@pytest.mark.long
def test_a_failed_check_draws_what_happened(run: Run, tmp_path: Path) -> None:
    shutil.copyfile(LOCK.start, tmp_path / "lock.py")
    failed = run("check", "7", "--seed", "4")
    assert failed.returncode == 10, failed
    assert "is paused" in failed.stderr  # the progress
    story = r"already sold.*server.*read stock.*! is paused.*! its session expires.*! resumes.*write stock"
    assert re.search(story, " ".join(failed.stdout.split())), failed.stdout
    assert "its session expires" in (tmp_path / "lock.check.html").read_text()


@pytest.mark.long_except(2)
@pytest.mark.processes
@pytest.mark.parametrize(
    "answer",
    [
        "03_tree/wrong/number_by_hand.txt",
        "04_watch/wrong/reads_twice.py",
        pytest.param("06_herd/wrong/unsorted.py", marks=pytest.mark.long),
        "07_lock/wrong/never_releases.py",
        pytest.param("08_orders/wrong/reads_before_claiming.py", marks=pytest.mark.long),
        pytest.param("09_master/wrong/no_second_create.py", marks=pytest.mark.long),
        pytest.param("09_master/wrong/crashes_when_it_loses.py", marks=pytest.mark.long),
        "10_election/wrong/session_id.py",
        pytest.param("13_copier/wrong/notes_first.py", marks=pytest.mark.long),
    ],
)
def test_the_referee_forces_the_race_that_an_answer_has(answer: str, tmp_path: Path) -> None:
    exercise = find(answer.partition("/")[0])
    (folder := tmp_path / "Distributed Systems").mkdir()
    file = Path(shutil.copy(exercise.directory.parent / answer, folder))
    verdict = judge.check(exercise, 1, file=file, output=folder / "output")
    assert file.read_text().startswith(f"# {verdict.name}: "), verdict.sentence
    if answer.endswith("session_id.py"):
        assert "Both numbers are session ids" in verdict.sentence


@pytest.mark.long
@pytest.mark.parametrize(
    ("answer", "cause", "step"),
    [
        ("07_lock/wrong/clock_as_token.py", "the clocks differ", r"its clock is [12]0 minutes behind that of Buyer 3"),
        ("07_lock/wrong/persistent.py", "created `/lock` without `ephemeral=True`", "create /lock"),
        ("07_lock/wrong/longer_timeout.py", "a session with a timeout of 60 s", r"create /lock \(ephemeral\)"),
        ("08_orders/wrong/note_that_stays.py", "without `ephemeral=True`", r"create /\S+"),
        ("10_election/wrong/first_come_forever.py", "without `ephemeral=True`", r"create /\S+"),
        ("13_copier/wrong/new_id_at_each_start.py", "has another `transactional.id`", "Produce: write the copies"),
    ],
)
def test_a_verdict_names_the_cause_and_its_diagram_shows_it(
    answer: str, cause: str, step: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("BROKERDEMO_HOME", str(tmp_path / "home"))
    exercise = find(answer.partition("/")[0])
    verdict = judge.check(exercise, 1, file=exercise.directory.parent / answer, output=tmp_path / "output")
    assert cause in verdict.sentence
    assert any(re.fullmatch(step, reported.text) for reported in verdict.steps), verdict.steps


@pytest.mark.long
def test_a_copier_that_never_commits_is_told_so(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("BROKERDEMO_HOME", str(tmp_path / "home"))
    (file := tmp_path / "copier.py").write_text(find("13").solution.read_text().replace("commit_transaction", "flush"))
    verdict = judge.check(find("13"), 1, file=file, output=tmp_path / "output")
    assert "Its transaction `copier` stays open" in verdict.sentence


@pytest.mark.long
@pytest.mark.parametrize(
    ("statement", "delay_s"),
    [
        pytest.param("async with", 0.05, id="sets its watch late"),
        pytest.param("while True:", 1, id="is rarely contended"),
    ],
)
def test_a_slow_lock_that_misses_a_release_is_told_so(statement: str, delay_s: float, tmp_path: Path) -> None:
    answer = (LOCK.directory / "wrong" / "waits_for_an_event.py").read_text()
    slow_answer = re.sub(rf"( +){statement}", rf"\1await trio.sleep({delay_s})\n\g<0>", answer)
    assert slow_answer != answer
    (file := tmp_path / "lock.py").write_text("import trio\n" + slow_answer)
    verdict = judge.check(LOCK, 1, file=file, output=tmp_path / "output")
    assert verdict.name == "missed_release", verdict.sentence


POLLING_LOCK = """
import trio
import coordination

async def exclusively(zk, buy):
    async with coordination.connect(zk.hosts, session_timeout_ms=2_000) as own:  # expires during the last pause
        while True:
            try:
                _path, stat = await own.create2("/lock", ephemeral=True)
                break
            except coordination.NodeExistsError:
                await trio.sleep(0.02)
        await buy(token=stat.czxid)
"""


@pytest.mark.long
def test_a_polling_lock_with_a_short_session_of_its_own_passes(tmp_path: Path) -> None:
    (file := tmp_path / "lock.py").write_text(POLLING_LOCK)
    verdict = judge.check(LOCK, 1, file=file, output=tmp_path / "output")
    assert verdict.passed, verdict.sentence


STEALING_LOCK = """
import trio
import coordination

async def exclusively(zk, buy):
    async with coordination.connect(zk.hosts, session_timeout_ms=150):  # expires, but does not own the lock
        first_seen = {}
        while True:
            try:
                _path, stat = await zk.create2("/lock", ephemeral=True)
                break
            except coordination.NodeExistsError:
                holder, now = await zk.exists("/lock"), trio.current_time()
                if holder and now - first_seen.setdefault(holder.czxid, now) > 1:
                    await zk.delete("/lock")
                await trio.sleep(0.05)
        if await buy(token=stat.czxid):
            await zk.delete("/lock")
"""


@pytest.mark.long
def test_the_expiry_of_an_unrelated_session_does_not_excuse_a_stolen_lock(tmp_path: Path) -> None:
    (file := tmp_path / "lock.py").write_text(STEALING_LOCK)
    verdict = judge.check(LOCK, 1, file=file, output=tmp_path / "output")
    assert verdict.name == "together", verdict.sentence


@pytest.mark.long
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("number", range(1, 16))
def test_every_sample_answer_gets_its_verdict(number: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("BROKERDEMO_HOME", str(tmp_path / "home"))
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    proofs = judge.prove(find(str(number)), range(1, 2), tmp_path / "output")
    assert [(proof.answer, proof.verdict.sentence) for proof in proofs if not proof.holds] == []


@pytest.mark.long
def test_the_diagram_of_a_master_shows_its_assignments_and_its_watch(tmp_path: Path) -> None:
    file = find("9").directory / "wrong" / "divides_once.py"
    texts = [step.text for step in judge.check(find("9"), 1, file=file, output=tmp_path / "output").steps]
    assert any(re.fullmatch(r"set /assignments -> (\d: [a-g]+(, )?)+", text) for text in texts), texts
    assert texts[-1] == "is the master, without a watch on /workers"


SEED_CHECK = """
from brokerdemo.exercise.texts import Failed

async def check(trial):
    if f"seed{trial.seed}" not in trial.file.read_text():
        raise Failed("absent")
"""


@pytest.fixture
def own_exercise(tmp_path: Path) -> Path:
    """The directory of exercise 99, whose check starts no process: an answer passes seed 1 if it contains `seed1`."""
    directory = tmp_path / "exercises" / "99_seeds"
    (directory / "wrong").mkdir(parents=True)
    files = {
        "exercise.md": "# Seeds\n\n## Verdicts\n\n- passed: Found.\n- absent: Not found.\n",
        "check.py": SEED_CHECK,
        "start.py": "",
        "solution.py": "# seed1 seed2",
        "wrong/empty.py": "# absent: it names no seed",
    }
    for name, text in files.items():
        (directory / name).write_text(text)
    return directory


@pytest.mark.usefixtures("own_exercise")
def test_mark_fails_a_submission_that_fails_any_seed(run: Run, tmp_path: Path) -> None:
    for name, text in {"ann/week/seeds.py": "seed1 seed2", "bob/notes.txt": "", "cy.py": "seed1"}.items():
        (file := tmp_path / "class" / name).parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
    rows = run("mark", "99", "class", "--seeds", "2").stdout.splitlines()[1:]
    assert [" ".join(row.split()) for row in rows] == [
        "ann passed 2 of 2",
        "bob missing - there is no seeds.py",
        "cy.py FAILED 1 of 2 absent (seed 2): Not found.",
    ]


@pytest.mark.parametrize(
    ("file", "text", "bad_answers"),
    [
        ("solution.py", "# seed1 seed2", []),
        ("solution.py", "# seed1", ["solution.py"]),
        ("start.py", "# seed2", ["start.py"]),
        ("wrong/empty.py", "# absent: it passes with seed1", ["empty.py"]),
    ],
)
def test_exercise_test_fails_if_a_sample_answer_gets_another_verdict(
    file: str, text: str, bad_answers: list[str], own_exercise: Path, run: Run
) -> None:
    (own_exercise / file).write_text(text)
    tested = run("test", "99", "--seeds", "2")
    rows = [line.split() for line in tested.stdout.splitlines()]
    assert len(rows) == 6, tested  # three answers, with two seeds each
    assert [row[2] for row in rows if row[0] == "BAD"] == bad_answers
    assert tested.returncode == (10 if bad_answers else 0)


def test_begin_records_the_given_seed(run: Run, own_exercise: Path, tmp_path: Path) -> None:
    (own_exercise / "exercise.md").write_text("# Seeds\n\n## Question\n\n- [x] Yes\n")
    run("begin", "99", "--seed", "4000")
    assert json.loads((tmp_path / "progress.ndjson").read_text())["seed"] == 4000


@pytest.mark.long
def test_a_folder_of_submissions_is_marked(run: Run, tmp_path: Path) -> None:
    for folder in ("ann/week 11", "bob"):
        (tmp_path / folder).mkdir(parents=True)
    postponed = "from __future__ import annotations\nimport dataclasses\n@dataclasses.dataclass\nclass A:\n    a: int\n"
    (tmp_path / "ann/week 11/controller.py").write_text(postponed + find("14").solution.read_text())
    shutil.copyfile(find("14").start, tmp_path / "cy.py")
    rows = [line.split()[:6] for line in run("mark", "14", ".", "--seeds", "2").stdout.splitlines()[1:]]
    assert rows == [
        ["ann", "passed", "2", "of", "2"],
        ["bob", "missing", "-", "there", "is", "no"],
        ["cy.py", "FAILED", "0", "of", "2", "lost"],
    ]


@pytest.mark.processes
def test_a_long_line_of_output_is_cut_and_a_missing_await_is_explained(run: Run, tmp_path: Path) -> None:
    program = "import trio\ndef choose(replicas, isr, live):\n    trio.sleep(1)\n    print('x' * 100_000, end='')\n"
    (tmp_path / "controller.py").write_text(program)
    failed = run("check", "14")
    assert len(failed.stderr) < 2000
    assert "Line 3 calls `sleep` without `await`" in " ".join(failed.stdout.split())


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


@pytest.mark.long
@pytest.mark.parametrize(
    ("number", "body", "verdict", "sentence"),
    [
        ("14", "while True: pass", "stuck", "stuck at line 2: while True: pass"),
        ("7", "await zk.exists('/lock')", "stuck", "sold anything for 10 s."),  # it is not stuck at that line
        ("14", "while True: print('x' * 999)", "crashed", "printed more than 4 MB"),
    ],
)
def test_a_program_that_never_finishes_is_stopped(
    number: str, body: str, verdict: str, sentence: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("brokerdemo.exercise.referee.WITHIN_S", 2)
    definition = {"7": "async def exclusively(zk, buy)", "14": "def choose(replicas, isr, live)"}[number]
    file = tmp_path / "program.py"
    file.write_text(f"{definition}:\n    {body}\n")
    found = judge.check(find(number), 1, file=file, output=tmp_path / "output")
    assert (found.name, found.sentence[-len(sentence) :]) == (verdict, sentence)


def test_every_exercise_is_in_the_package() -> None:
    assert [exercise.number for exercise in exercises()] == list(range(1, 16))


@pytest.mark.long
def test_a_starting_process_is_not_reported_as_exited(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """SIGUSR1, which asks a process for its current line, would kill one that has not installed its handler yet."""
    monkeypatch.setattr("brokerdemo.exercise.referee.WITHIN_S", 0)
    file = tmp_path / "lock.py"
    file.write_text("import time\nasync def exclusively(zk, buy):\n    time.sleep(600)\n")
    assert judge.check(LOCK, 1, file=file, output=tmp_path / "output").name == "stuck"
