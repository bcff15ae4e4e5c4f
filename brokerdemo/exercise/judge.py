"""Sets up an exercise, runs its check on an answer, and tests that the check tells right answers from wrong ones.

An exercise's `check.py` defines `async def check(trial)`, which raises `Failed` or returns the values for the sentence
of the verdict `passed`. If it defines `CLUSTER = UpOptions(...)`, the student works on a cluster that keeps running
between commands, and an optional `async def set_up(cluster)` may inject faults into it.
"""

import os
import random
import re
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from types import ModuleType

import trio

from brokerdemo.cluster import state_dir
from brokerdemo.cluster.control_socket.client import AsyncControlClient
from brokerdemo.cluster.up_options import UpOptions
from brokerdemo.common.errors import ClusterError
from brokerdemo.exercise.program import load
from brokerdemo.exercise.texts import Exercise, Failed, read
from brokerdemo.observe.sequence_diagram import Message
from brokerdemo.testing.harness.control.cluster import Cluster
from brokerdemo.testing.harness.control.cluster_spec import ClusterSpec, open_cluster
from brokerdemo.testing.harness.observation.waiting import NotInTime
from brokerdemo.testing.harness.zookeeper.history import History
from coordination.exception_groups import leaves

PASSED = "passed"
STEPS_SHOWN = 17
STEPS_ON_PAGE = 201


@dataclass(frozen=True)
class Trial:
    """The context of one check of one answer. The seed determines the faults and their order."""

    exercise: Exercise
    seed: int
    file: Path
    """The student's program. Unused in exercises that are solved in the shell, where the check inspects the cluster."""
    output: Path
    """The file that receives the output of the student's program."""
    cluster: Cluster = field(repr=False)
    """The cluster that the student works on. Its methods fail if the exercise has no cluster."""
    rng: random.Random = field(repr=False)
    report: Callable[[str], None] = field(repr=False, default=lambda _text: None)
    """A callback that shows the progress of a long check."""
    history: History = field(repr=False, default_factory=History)
    advice: dict[str, str] = field(default_factory=dict)
    """Hints about likely mistakes, by kind. They are appended to the verdict if the check fails."""


@dataclass(frozen=True)
class Grade:
    """The result of a check: the name of the verdict, and the sentence that explains it to the student."""

    name: str
    sentence: str
    seed: int
    steps: Sequence[Message] = ()
    """The steps that led to a failure, for the diagram in the terminal."""
    more_steps: Sequence[Message] = ()
    """A longer excerpt of the same history, for the HTML report."""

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
    """Run the exercise's `set_up` function, if it has one, on a newly started cluster."""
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
) -> Grade:
    """Run the exercise's check on the program in `file` or on the student's cluster, and return the verdict."""
    rng = random.Random(seed)
    connected = _connected(cluster or cluster_name(exercise), rng)
    trial = Trial(exercise, seed, file.absolute(), output, connected, rng, report)
    try:
        values = trio.run(_check_module(exercise).check, trial) or {}
    except BaseException as error:
        match _first_failure(error):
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
        return Grade(failed.verdict, sentence, seed, *excerpts)
    return Grade(PASSED, exercise.verdict(PASSED, **values), seed)


def own_cluster(options: UpOptions, rng: random.Random) -> AbstractContextManager[Cluster]:
    """Start a cluster for a check, and remove it after the block."""
    return open_cluster(ClusterSpec(options), Cluster, rng=rng, patience_ms=0)


def _connected(cluster: str, rng: random.Random) -> Cluster:
    return Cluster(AsyncControlClient(state_dir.layout(cluster).socket_path), rng=rng)


def _first_failure(error: BaseException) -> BaseException:
    """Return the first leaf exception of a group, preferring a `Failed`, or `error` itself if it is not a group."""
    errors = leaves(error)
    return next((leaf for leaf in errors if isinstance(leaf, Failed)), errors[0])


# --- marking submissions


def submissions(folder: Path, file: Path) -> dict[str, Path | None]:
    """Return the submitted file of each student in `folder`, by name, or None for a student who lacks `file`.

    A submission is a subfolder that contains `file` at any depth, or a single file with the same suffix.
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


# --- testing the check of an exercise


@dataclass(frozen=True)
class Proof:
    """The verdict on one of an exercise's sample answers, and the verdicts that were expected."""

    answer: str
    expected: tuple[str, ...]
    """The acceptable verdicts. Empty for the template file, which may fail for any reason."""
    verdict: Grade

    @property
    def holds(self) -> bool:
        return self.verdict.name in self.expected if self.expected else not self.verdict.passed


def prove(exercise: Exercise, seeds: range, output: Path) -> Iterator[Proof]:
    """Check the template, each wrong answer, each alternative right answer and the solution, with each seed.

    The first line of a wrong answer names its verdict, or several if the seed decides: `# sold_twice: why it is wrong`.
    """
    answers: list[tuple[Path, tuple[str, ...]]] = [(exercise.start or Path(os.devnull), ())]
    for path in exercise.wrong:
        heading = re.match(r"# (\w+(?:, \w+)*): ", read(path))
        if not heading:
            raise exercise.error("the first line must look like `# verdict: why it is wrong`", f"wrong/{path.name}")
        answers.append((path, tuple(heading[1].split(", "))))
    for path, expected in [*answers, *((path, (PASSED,)) for path in (*exercise.right, exercise.solution))]:
        for seed in seeds:
            with _prepared(exercise, seed, path, output) as cluster:
                verdict = check(exercise, seed, file=path, output=output, cluster=cluster)
            yield Proof("nothing" if path == Path(os.devnull) else path.name, expected, verdict)


@contextmanager
def _prepared(exercise: Exercise, seed: int, answer: Path, output: Path) -> Iterator[str]:
    """Start a cluster if the exercise needs one, run the commands in `answer` on it, and yield its name or ""."""
    options = cluster_of(exercise)
    if options is None:
        yield ""
        return
    name = f"proof-{os.getpid()}"
    with own_cluster(replace(options, name=name), random.Random(seed)):
        set_up(exercise, seed, name)
        environment = {**os.environ, "BROKERDEMO_CLUSTER": name}
        if answer.suffix == ".sh":
            with output.open("ab") as file:
                subprocess.run(["sh", answer], env=environment, stdout=file, stderr=file, check=False)
        yield name
