"""Sets an exercise up, runs its check, and proves that the check can tell right answers from wrong ones.

`check.py` of an exercise has `async def check(trial)`, which raises `Failed` or returns values for the sentence of the
verdict `passed`. With `CLUSTER = UpOptions(...)` the student works on a cluster that stays, and `async def
set_up(cluster)` may break something in it.
"""

import os
import random
import re
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from types import ModuleType

import trio

from brokerdemo.cluster import state_dir
from brokerdemo.cluster.control_socket.client import AsyncControlClient
from brokerdemo.cluster.up_options import UpOptions
from brokerdemo.errors import ClusterError
from brokerdemo.exercise.history import History
from brokerdemo.exercise.program import load
from brokerdemo.exercise.texts import Exercise, Failed, read
from brokerdemo.harness.cluster import Cluster
from brokerdemo.harness.fresh_cluster import fresh_cluster
from brokerdemo.harness.waiting import NotInTime
from brokerdemo.observe.sequence_diagram import Message
from coordination.exception_groups import leaves

PASSED = "passed"
STEPS_SHOWN = 17
STEPS_ON_PAGE = 201


@dataclass(frozen=True)
class Trial:
    """One check of one answer. The seed decides what is broken, and in which order."""

    exercise: Exercise
    seed: int
    file: Path
    """The student's program; the commands of one who works in the shell are no part of a check."""
    output: Path
    """Where its output goes."""
    cluster: Cluster = field(repr=False)
    """The cluster that the student works on; without one, none of its methods works."""
    rng: random.Random = field(repr=False)
    report: Callable[[str], None] = field(repr=False, default=lambda _text: None)
    """Shows the progress of a long check."""
    history: History = field(repr=False, default_factory=History)
    advice: dict[str, str] = field(default_factory=dict)
    """Sentences about likely mistakes, by kind. They follow the verdict if the check fails."""


@dataclass(frozen=True)
class Verdict:
    """What a check has found."""

    name: str
    sentence: str
    seed: int
    steps: Sequence[Message] = ()
    """The few steps that led to a failure."""
    more_steps: Sequence[Message] = ()
    """A longer excerpt of the history, for a page."""

    @property
    def passed(self) -> bool:
        return self.name == PASSED


def _check_module(exercise: Exercise) -> ModuleType:
    if not (exercise.directory / "check.py").is_file():
        raise exercise.error("this file is missing, so the exercise has only its question", "check.py")
    return load(exercise.directory / "check.py")


def cluster_name(exercise: Exercise) -> str:
    return f"exercise-{exercise.number}"


def cluster_of(exercise: Exercise) -> UpOptions | None:
    """Return the options of the cluster that a student of this exercise works on, if there is one."""
    if not (exercise.directory / "check.py").is_file():
        return None
    options = getattr(_check_module(exercise), "CLUSTER", None)
    return options and replace(options, name=cluster_name(exercise), base_port=0)


def set_up(exercise: Exercise, seed: int, cluster: str) -> None:
    """Bring a cluster that has just started into the state that the exercise begins with."""
    module = _check_module(exercise)
    if hasattr(module, "set_up"):
        trio.run(module.set_up, _connected(cluster, random.Random(seed)))


def check(
    exercise: Exercise,
    seed: int,
    *,
    file: Path,
    output: Path,
    cluster: str = "",
    report: Callable[[str], None] = lambda _text: None,
) -> Verdict:
    """Judge an answer: the program in `file`, or what the student did with the cluster."""
    rng = random.Random(seed)
    connected = _connected(cluster or cluster_name(exercise), rng)
    trial = Trial(exercise, seed, file.absolute(), output, connected, rng, report)
    try:
        values = trio.run(_check_module(exercise).check, trial) or {}
    except BaseException as error:
        match _first(error):
            case Failed() as failed:
                pass
            case NotInTime() as late:
                failed = Failed("too_late", waited_for=late.waited_for)
            case ClusterError() | KeyboardInterrupt() as reason:
                raise reason from None
            case _:
                raise
        sentence = exercise.verdict(failed.verdict, **failed.values) + failed.also
        sentence = "\n\n".join([sentence, *trial.advice.values()])
        excerpts = (trial.history.excerpt(size, failed.involved) for size in (STEPS_SHOWN, STEPS_ON_PAGE))
        return Verdict(failed.verdict, sentence, seed, *excerpts)
    return Verdict(PASSED, exercise.verdict(PASSED, **values), seed)


@contextmanager
def own_cluster(options: UpOptions, rng: random.Random) -> Iterator[Cluster]:
    """Start a cluster for a check, and remove it after the block."""
    with fresh_cluster(options) as name:
        yield _connected(name, rng)


def _connected(cluster: str, rng: random.Random) -> Cluster:
    return Cluster(AsyncControlClient(state_dir.layout(cluster).socket_path), rng=rng)


def _first(error: BaseException) -> BaseException:
    """The first exception in a group, or `error` itself; a verdict comes before all others."""
    errors = leaves(error)
    return next((leaf for leaf in errors if isinstance(leaf, Failed)), errors[0])


# --- marking submissions


def submissions(folder: Path, file: Path) -> dict[str, Path | None]:
    """Return the answer of each student in a folder, by name; None for a student who has not submitted `file`.

    A student is a subfolder with `file` somewhere in it, or a single file with the same suffix.
    """
    answers: dict[str, Path | None] = {}
    for entry in sorted(folder.iterdir()):
        if entry.name.startswith((".", "__")):
            continue
        if entry.is_dir():
            answers[entry.name] = min(entry.rglob(file.name), key=lambda path: (len(path.parts), path), default=None)
        elif entry.suffix == file.suffix:
            answers[entry.name] = entry
    return answers


# --- proving an exercise


@dataclass(frozen=True)
class Proof:
    """One answer that comes with an exercise, and whether the check said what it must."""

    answer: str
    expected: tuple[str, ...]
    """Verdicts that are right; the start file may fail for any reason."""
    verdict: Verdict

    @property
    def holds(self) -> bool:
        return self.verdict.name in self.expected if self.expected else not self.verdict.passed


def prove(exercise: Exercise, seeds: range, output: Path) -> Iterator[Proof]:
    """Judge the start file, each wrong answer, each other right answer and the solution with each seed.

    The first line of a wrong answer names its verdict, or several if the seed decides: `# sold_twice: why it is wrong`.
    """
    answers: list[tuple[Path, tuple[str, ...]]] = [(exercise.start or Path(os.devnull), ())]
    for path in exercise.wrong:
        found = re.match(r"# (\w+(?:, \w+)*): ", read(path))
        if not found:
            raise exercise.error("the first line must look like `# verdict: why it is wrong`", f"wrong/{path.name}")
        answers.append((path, tuple(found[1].split(", "))))
    for path, expected in [*answers, *((path, (PASSED,)) for path in (*exercise.right, exercise.solution))]:
        for seed in seeds:
            with _prepared(exercise, seed, path, output) as cluster:
                verdict = check(exercise, seed, file=path, output=output, cluster=cluster)
            yield Proof("nothing" if path == Path(os.devnull) else path.name, expected, verdict)


@contextmanager
def _prepared(exercise: Exercise, seed: int, answer: Path, output: Path) -> Iterator[str]:
    """A cluster of its own if the exercise needs one, on which the commands of `answer` were typed."""
    options = cluster_of(exercise)
    if options is None:
        yield ""
        return
    with fresh_cluster(replace(options, name=f"proof-{os.getpid()}")) as name:
        set_up(exercise, seed, name)
        environment = {**os.environ, "BROKERDEMO_CLUSTER": name}
        if answer.suffix == ".sh":
            with output.open("ab") as file:
                subprocess.run(["sh", answer], env=environment, stdout=file, stderr=file, check=False)
        yield name
