"""The command `exercise`: interactive exercises in which a student predicts a failure and then fixes it."""

import os
import random
import re
import shutil
import tempfile
import textwrap
from pathlib import Path
from typing import Annotated, Any

import typer
from typer.core import TyperGroup

from brokerdemo.cli import screen
from brokerdemo.cli import shared_options as opt
from brokerdemo.cli.app import cleaning_up_first
from brokerdemo.cli.down import stop_cluster
from brokerdemo.cluster import state_dir
from brokerdemo.cluster.processes import launcher
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.plurals import noun_for, plural
from brokerdemo.common.suggestions import SELECTION, suggest
from brokerdemo.exercise import texts
from brokerdemo.exercise.markdown import wrapped
from brokerdemo.exercise.progress import TRIES_BEFORE_SOLUTION, ProgressFile, class_report
from brokerdemo.exercise.texts import Exercise
from brokerdemo.observe import sequence_diagram
lazy from brokerdemo.exercise import judge
lazy from brokerdemo.exercise import two_leaders as experiment

WIDTH_MAX = 100
OUTPUT_LINES_SHOWN = 10
OUTPUT_BYTES_SHOWN = 1000


class _Group(TyperGroup):
    """A command group with a default subcommand: `exercise 7` is short for `exercise begin 7`."""

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        if args[0] not in self.commands:
            args = ["begin", *args]
        return super().resolve_command(ctx, args)


def add(app: typer.Typer) -> None:
    exercise = typer.Typer(
        cls=_Group,
        invoke_without_command=True,
        rich_markup_mode=None,
        epilog=opt.examples(
            "brokerdemo exercise             # list the exercises and your progress",
            "brokerdemo exercise 7           # start exercise 7",
            "brokerdemo exercise check       # check your solution",
        ),
    )
    exercise.callback()(list_)
    for command in (begin, check, hint, solution, mark, report, sheet, two_leaders):
        exercise.command()(command)
    exercise.command("test")(prove)
    app.add_typer(exercise, name="exercise", description="Learn about failures with self-checking exercises.")


Word = Annotated[
    str, typer.Argument(metavar="[N]", description="Exercise number or name (default: the one you started last).")
]


def list_(ctx: typer.Context) -> None:
    """List the exercises and the student's progress from ./progress.ndjson, unless a subcommand is given."""
    if ctx.invoked_subcommand is not None:
        return
    progress, every = ProgressFile(), texts.exercises()
    titles = {exercise: _title(exercise) for exercise in every}
    width = max(map(len, titles.values()))
    for exercise in every:
        state = progress.of(exercise.name).state
        marked = screen.look().paint(state, "good" if state == "passed" else "")
        screen.out(f"{exercise.number:>3}  {titles[exercise]:<{width if state else 0}}  {marked}".rstrip())
    following = next((exercise for exercise in every if not progress.of(exercise.name).passed), None)
    if following is not None:
        screen.say()
        screen.say(f"next: brokerdemo exercise {following.number}")


def _title(exercise: Exercise) -> str:
    """Return an exercise's title, or warn and return its name if its text cannot be read."""
    try:
        return exercise.title
    except ClusterError as error:
        screen.warn(error.what)
        return exercise.name


def begin(
    number: Annotated[str, typer.Argument(metavar="N", description="Exercise number or name.")],
    seed: Annotated[
        str,
        typer.Option(
            "--seed", metavar="S", description="Seed that selects the variant of the exercise (default: random)."
        ),
    ] = "",
) -> None:
    """Start an exercise.

    Asks for your prediction, sets up the files and the cluster, and shows the task. Your progress is saved in
    ./progress.ndjson.
    """
    exercise, progress, chosen = texts.find(number), ProgressFile(), _seed(seed)
    screen.out(screen.look().paint(f"{exercise.number}. {exercise.title}", "strong"))
    _show(exercise.question)
    _predict(exercise, progress)
    progress.add(exercise.name, "began", seed=chosen)
    if exercise.start and exercise.file:
        _copy(exercise.start, exercise.file)
    _start_cluster(exercise, chosen)
    _show(exercise.text("Task"))
    screen.say()
    screen.say("check it: brokerdemo exercise check     get a hint: brokerdemo exercise hint")


def _predict(exercise: Exercise, progress: ProgressFile) -> None:
    """Prompt for the student's prediction and record it. Skip the prompt if there already is one, or at EOF."""
    letters = list(texts.LETTERS[: len(exercise.choices)])
    _show("\n".join(f"{letter}. {choice.text}" for letter, choice in zip(letters, exercise.choices, strict=True)))
    if (before := progress.of(exercise.name).prediction) is not None:
        screen.out(f"You predicted: {before['choice']}")
        return
    while True:
        try:
            answer = input(f"\nYour prediction (a-{letters[-1]}): ").strip().lower().removesuffix(".")
        except EOFError:
            screen.out()
            return
        if answer in letters:
            choice = exercise.choices[letters.index(answer)]
            progress.add(exercise.name, "predicted", choice=choice.text, right=choice.is_right)
            return


def _copy(start: Path, file: Path) -> None:
    """Copy the exercise's starter file to the current directory, without overwriting an existing file."""
    screen.say()
    try:
        with start.open("rb") as source, file.open("xb") as target:
            shutil.copyfileobj(source, target)
        screen.say(f"{file} is in this folder now.")
    except FileExistsError:
        screen.say(f"{file} was here already, and stays as it is. Delete it to begin again.")


def _start_cluster(exercise: Exercise, seed: int) -> None:
    """Stop the cluster of any previous exercise, and start a cluster for this one if it needs one."""
    for old in state_dir.running():
        if re.fullmatch(r"exercise-\d+", old):
            screen.say()
            screen.say("Stopping the cluster of the previous exercise.")
            stop_cluster(old, force=True)
    options = judge.cluster_of(exercise)
    if options is None:
        return
    screen.say()
    screen.say(f"Starting a cluster with {plural(options.brokers, 'broker')} ...")
    for _step in launcher.start(options):
        pass
    judge.set_up(exercise, seed, options.name)
    if state_dir.running() != [options.name]:
        screen.say(f"Another cluster is also running. First run: export BROKERDEMO_CLUSTER={options.name}")


def check(
    number: Word = "",
    seed: Annotated[
        str, typer.Option("--seed", metavar="S", description="Seed for reproducing an earlier check (default: random).")
    ] = "",
) -> None:
    """Check your solution.

    Exits with code 10 if the check fails.
    """
    exercise, progress = _chosen(number)
    file, begin_it = exercise.file or Path(os.devnull), f"brokerdemo exercise {exercise.number}"
    if not file.exists():
        raise ClusterError(Code.NOT_FOUND, f"there is no {file} in this folder", "", begin_it)
    options = judge.cluster_of(exercise)
    if options is not None and options.name not in state_dir.running():
        raise ClusterError(Code.NOT_FOUND, f"the cluster of exercise {exercise.number} is not running", "", begin_it)
    output = file.with_suffix(".out") if exercise.file else file
    page = file.with_suffix(".check.html")
    if exercise.file:
        output.unlink(missing_ok=True)
        page.unlink(missing_ok=True)
    screen.say("Checking ...")
    with cleaning_up_first("\nStopped; nothing was judged."):
        verdict = judge.check(
            exercise, _seed(seed), file=file, output=output, report=lambda text: screen.say(f"  {text}")
        )
    progress.add(exercise.name, "checked", verdict=verdict.name, seed=verdict.seed)
    _show_end_of(output)
    look = screen.look()
    if not verdict.passed:
        _show(verdict.sentence, mark=look.paint("FAILED", "bad") + "  ")
        if verdict.steps:
            screen.out()
            for line in sequence_diagram.render(
                verdict.steps, width=look.width, paint=look.paint, unicode=look.unicode
            ):
                screen.out(line)
            section = sequence_diagram.Section(f"Failed with seed {verdict.seed}", verdict.sentence, verdict.more_steps)
            page.write_text(sequence_diagram.page(f"{exercise.number}. {exercise.title}", [section]), encoding="utf-8")
            screen.say()
            screen.say(f"        full diagram: {page}")
        if exercise.file:
            screen.say(f"        reproduce it: brokerdemo exercise check --seed {verdict.seed}")
        raise typer.Exit(Code.THRESHOLD)
    _show(verdict.sentence, mark=look.paint("PASSED", "good") + "  ")
    _explain(exercise, progress)
    screen.say()
    stop = f"     stop the cluster: {suggest('down')}" if options else ""
    screen.say(f"next: brokerdemo exercise{stop}")


def _show_end_of(output: Path) -> None:
    """Print the last lines of the output of the student's program."""
    printed = output.read_bytes()[-OUTPUT_BYTES_SHOWN:].decode(errors="replace") if output.exists() else ""
    if printed:
        screen.say(f"Your program printed this at the end ({output} has all of it):")
        for line in printed.splitlines()[-OUTPUT_LINES_SHOWN:]:
            screen.say(f"  {line}")


def _explain(exercise: Exercise, progress: ProgressFile) -> None:
    """Print the student's prediction, the right answer and the explanation."""
    prediction = progress.of(exercise.name).prediction
    if prediction is not None:
        _show(f"You predicted: {prediction['choice']}. " + ("That was right." if prediction["right"] else ""))
    if prediction is None or not prediction["right"]:
        _show("The answer: " + next(choice.text for choice in exercise.choices if choice.is_right) + ".")
    _show(exercise.text("Explanation"))


def hint(number: Word = "") -> None:
    """Show the next hint."""
    exercise, progress = _chosen(number)
    if not exercise.hints:
        screen.out("This exercise has no hints.")
    given = len(progress.of(exercise.name).all("hinted"))
    if given < len(exercise.hints):
        progress.add(exercise.name, "hinted")
    for number_, shown in enumerate(exercise.hints[: given + 1], 1):
        _show(f"Hint {number_} of {len(exercise.hints)}. {shown}")


def solution(number: Word = "") -> None:
    """Show the solution.

    It is available after you pass, or after three attempts.
    """
    exercise, progress = _chosen(number)
    if not progress.of(exercise.name).may_see_solution:
        what = f"the solution is shown after a pass, or after {TRIES_BEFORE_SOLUTION} tries"
        raise ClusterError(Code.CONFLICT, what, "", "brokerdemo exercise hint")
    progress.add(exercise.name, "solution")
    screen.document(texts.read(exercise.solution))
    _explain(exercise, progress)


def mark(
    number: Annotated[str, typer.Argument(metavar="N", description="Exercise number or name.")],
    folder: Annotated[
        Path, typer.Argument(metavar="FOLDER", description="Directory with one subdirectory or file per student.")
    ],
    seeds: Annotated[
        str, typer.Option("--seeds", metavar="N", description="Number of seeds to check each submission with.")
    ] = "3",
) -> None:
    """Grade a directory of student submissions."""
    exercise, count = texts.find(number), opt.whole(seeds, "--seeds", 1)
    if exercise.file is None:
        what = f"exercise {exercise.number} is solved in the shell, so there is no file to mark"
        raise ClusterError(Code.USAGE, what, "", "brokerdemo exercise report */progress.ndjson")
    if not folder.is_dir() or not (answers := judge.submissions(folder, exercise.file)):
        why = f"a submission is a subfolder with {exercise.file} in it, or a file NAME{exercise.file.suffix}"
        raise ClusterError(Code.NOT_FOUND, f"there are no submissions in {folder}", why, "")
    with cleaning_up_first("\nStopped."):
        rows = [(student, *_marks(exercise, student, file, count)) for student, file in answers.items()]
    screen.print_table(("SUBMISSION", "RESULT", "SEEDS PASSED", "FIRST FAILURE"), rows, right=(2,))


def _marks(exercise: Exercise, student: str, file: Path | None, seeds: int) -> tuple[str, str, str]:
    """Check one submission with seeds 1 to `seeds`, and return the cells for its row in the results table."""
    if file is None:
        return "missing", "-", f"there is no {exercise.file}"
    screen.say(f"Checking {student} ...")
    verdicts = []
    for seed in range(1, seeds + 1):
        with tempfile.TemporaryDirectory() as scratch:
            try:
                verdicts.append(judge.check(exercise, seed, file=file, output=Path(scratch, "output")))
            except ClusterError as error:
                return "not judged", "-", error.what
    failures = [verdict for verdict in verdicts if not verdict.passed]
    passed = f"{seeds - len(failures)} of {seeds}"
    if not failures:
        return "passed", passed, ""
    return (
        "FAILED",
        passed,
        textwrap.shorten(f"{failures[0].name} (seed {failures[0].seed}): {failures[0].sentence}", 90),
    )


def report(
    files: Annotated[list[Path], typer.Argument(metavar="FILE...", description="The students' progress.ndjson files.")],
) -> None:
    """Summarize the progress of a class.

    Shows where students are stuck, and their most common wrong predictions.
    """
    students = [ProgressFile(file) for file in files]
    header = ("EXERCISE", "BEGAN", "PASSED", "FAILED CHECKS", "FAILED MOSTLY WITH", "WRONG PREDICTION")
    screen.print_table(header, class_report(students), right=(1, 2, 3))


def sheet(
    names: Annotated[
        list[str] | None, typer.Argument(metavar="[N]...", description="Exercise numbers or names (default: all).")
    ] = None,
) -> None:
    """Print the questions as an HTML handout."""
    screen.document(texts.page([texts.find(name) for name in names] if names else texts.exercises()))


def two_leaders(
    acks: Annotated[str, typer.Option("--acks", metavar="1|all", description="The producer's acks setting.")] = "1",
) -> None:
    """Demonstrate data loss with an isolated leader.

    Cuts off the leader of demo/0 in the running cluster while a client writes, and counts the acknowledged records
    that are lost.
    """
    if acks not in ("1", "all"):
        raise opt.usage(f"--acks {acks!r} is neither 1 nor all", opt.corrected("--acks", acks, "all"))
    with cleaning_up_first("\nStopped."):
        count = experiment.run(state_dir.select(), acks, screen.say)
    are = noun_for(count.lost, "is", "are")
    screen.out(f"acks={acks}: {count.lost} of {plural(count.acknowledged, 'acknowledged record')} {are} lost.")


def prove(
    names: Annotated[list[str], typer.Argument(metavar="N...", description="Exercise numbers or names.")],
    seeds: Annotated[
        str, typer.Option("--seeds", metavar="N", description="Number of seeds to check each answer with.")
    ] = "3",
) -> None:
    """Validate exercises (for exercise authors).

    Verifies that the starter file and the known wrong answers fail, and that the correct answers pass.
    """
    failed = False
    with tempfile.TemporaryDirectory() as folder, cleaning_up_first("\nStopped."):
        for exercise in [texts.find(name) for name in names]:
            for proof in judge.prove(exercise, range(1, opt.whole(seeds, "--seeds", 1) + 1), Path(folder, "output")):
                failed = failed or not proof.holds
                result = screen.look().paint("ok  ", "good") if proof.holds else screen.look().paint("BAD ", "bad")
                screen.out(
                    f"{result} {exercise.name}  {proof.answer}  seed {proof.verdict.seed}: {proof.verdict.sentence}"
                )
    raise typer.Exit(Code.THRESHOLD if failed else Code.OK)


def _chosen(word: str) -> tuple[Exercise, ProgressFile]:
    """Return the exercise with this number or name (default: the last one started), and the student's progress."""
    progress = ProgressFile()
    if not word and not progress.names():
        raise ClusterError(Code.USAGE, "no exercise has been started in this folder", "", "brokerdemo exercise 1")
    return texts.find(word or progress.names()[-1]), progress


def _seed(text: str) -> int:
    seed = opt.whole_if_given(text, "--seed")
    return random.randrange(1, 1000) if seed is None else seed


def _show(text: str, *, mark: str = "") -> None:
    """Print a blank line and then `text`, wrapped to the terminal width. `mark` is an 8-column prefix."""
    indent = " " * 8 if mark else ""
    lines = wrapped(text, min(screen.look().width, WIDTH_MAX) - len(indent))
    # The texts come from Markdown files, so their commands lack the user's cluster.
    options = ["--cluster", cluster] if (cluster := SELECTION.get().cluster) else []
    screen.document("\n" + mark + screen.typeable(f"\n{indent}".join(lines), *options))
