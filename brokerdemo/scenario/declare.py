"""The decorator `@scenario(...)`, the files that use it, and what a scenario needs of its cluster.

A wrong declaration fails when its file is imported. Nothing here runs a cluster, so listing scenarios is cheap.
"""

import dis
import importlib.util
import inspect
import re
import sys
import unicodedata
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from types import CodeType, FunctionType
from typing import TYPE_CHECKING, Any, Final

from brokerdemo.cluster.up_options import TopicSpec, parse_load
from brokerdemo.durations import parse_ms
from brokerdemo.errors import ClusterError, Code
from brokerdemo.external.commands import ExternalOptions, only_here
from brokerdemo.observe.metrics import BUILT_IN, Kind
from brokerdemo.scenario.thresholds import Threshold, parse_all
from coordination.text_files import TextFileError, read_text

if TYPE_CHECKING:
    from brokerdemo.harness.cluster import Cluster

Story = Callable[["Cluster"], Awaitable[None]]


@dataclass(frozen=True, slots=True)
class Scenario:
    """An async function (`story`), the cluster that it needs and the thresholds that judge its runs."""

    name: str
    story: Story
    brokers: int
    topics: tuple[TopicSpec, ...]
    session_timeout_ms: int
    certificates: bool
    load_per_s: int
    coordination: int
    thresholds: tuple[Threshold, ...]
    metrics: Mapping[str, Kind]
    repeat: int
    seed: int
    timeout_ms: int
    file: Path
    settings: Mapping[str, str] = field(default_factory=dict)
    away: int = 1

    @property
    def doc(self) -> str:
        """The docstring of the function, without its indentation."""
        return inspect.getdoc(self.story) or ""

    @property
    def title(self) -> str:
        """The first paragraph of the docstring."""
        return " ".join(self.doc.split("\n\n")[0].split())

    @property
    def cluster_prefix(self) -> str:
        """The name as the beginning of a cluster's name, which is short ASCII."""
        return re.sub(r"[^A-Za-z0-9_]", "", unicodedata.normalize("NFKD", self.name)).lstrip("_")[:20] or "scenario"

    @property
    def topic_flags(self) -> list[str]:
        """The topics as `up --topic` takes them."""
        return [f"{topic.name}:{topic.partitions}:{topic.rf}" for topic in self.topics]

    def kind_of(self, metric: str) -> Kind:
        """The kind of a declared or built-in metric; KeyError for any other."""
        return self.metrics[metric] if metric in self.metrics else BUILT_IN[metric].kind

    async def __call__(self, cluster: "Cluster") -> None:
        """Run the function on a running cluster."""
        await self.story(cluster)


def scenario(
    *,
    brokers: int = 5,
    topics: Mapping[str, tuple[int, int]] | None = None,
    session_timeout: str = "1500ms",
    certificates: bool = True,
    load: str = "0",
    coordination: int = 1,
    thresholds: Mapping[str, str | Sequence[str]] | None = None,
    metrics: Mapping[str, Kind] | None = None,
    repeat: int = 1,
    seed: int = 42,
    timeout: str = "30s",
    settings: Mapping[str, str] | None = None,
    away: int = 1,
) -> Callable[[Story], Scenario]:
    """Make an async function a scenario.

    `topics` maps names to (partitions, replication factor); the default is `demo` with 6 partitions. `session_timeout`
    and `timeout` are durations like `1500ms`; the second one limits a single run. With `certificates=False` the
    supervisor does not close the sessions of dead brokers, so every death is detected by the session timeout. `load`
    is the rate of the prober's writes, like `200/s`; without it the run does not measure what clients see.
    `coordination` is the number of coordination servers; 3 are an ensemble.
    `thresholds` maps metrics to one or more expressions, `metrics` declares the scenario's own metrics with their
    kinds. `settings` are set for the cluster before the function is called. `away` is how many brokers it
    takes away at the same time, which a cluster that runs elsewhere must survive. Raises ThresholdError,
    ClusterError or ValueError.
    """
    if brokers < 1:
        raise ValueError(f"brokers={brokers}: a scenario needs at least one broker")
    own = dict(metrics or {})
    if clash := sorted(own.keys() & BUILT_IN.keys()):
        raise ValueError(f"metrics: {', '.join(clash)} is measured by every run already; choose another name")
    wanted = {"demo": (6, min(3, brokers))} if topics is None else topics

    def declare(story: Story) -> Scenario:
        if not inspect.iscoroutinefunction(story):
            raise ValueError(f"{getattr(story, '__name__', story)!r} must be an async function that takes a Cluster")
        return Scenario(
            name=story.__name__,
            story=story,
            brokers=brokers,
            topics=tuple(TopicSpec(name=name, partitions=count, rf=rf) for name, (count, rf) in wanted.items()),
            session_timeout_ms=parse_ms(session_timeout),
            certificates=certificates,
            load_per_s=parse_load(load),
            coordination=coordination,
            thresholds=parse_all(thresholds or {}, metrics=own),
            metrics=own,
            repeat=repeat,
            seed=seed,
            timeout_ms=parse_ms(timeout),
            file=Path(inspect.getsourcefile(story) or "?"),
            settings=dict(settings or {}),
            away=away,
        )

    return declare


# --- files of scenarios


def load_file(path: Path) -> list[Scenario]:
    """The scenarios a file declares, in order. ClusterError (11) when it cannot be imported, with the reason."""
    name = f"brokerdemo_scenarios.{path.stem}_{abs(hash(str(path.resolve()))):x}"
    spec = importlib.util.spec_from_file_location(name, path)
    assert spec is not None, path
    assert spec.loader is not None, path
    module = importlib.util.module_from_spec(spec)
    sys.modules[name] = module  # dataclasses and pickling look their module up
    try:
        spec.loader.exec_module(module)
    except Exception as error:
        del sys.modules[name]
        raise ClusterError(
            Code.SCENARIO_BROKEN, f"{path} cannot be loaded", f"{type(error).__name__}: {error}", f"correct {path}"
        ) from error
    return [value for value in vars(module).values() if isinstance(value, Scenario) and value.file.name == path.name]


def files() -> list[Path]:
    """The files in ./scenarios, and those that come with this project. Of two with one name, the first counts."""
    package = Path(__file__).resolve().parent
    found: dict[str, Path] = {}
    # The last folder is there in an installed package, the one before it in a checkout.
    for place in (Path.cwd() / "scenarios", package.parent.parent / "scenarios", package / "scenarios"):
        for path in sorted(place.glob("*.py")):
            if is_scenario_file(path):
                found.setdefault(path.stem, path)
    return list(found.values())


def is_scenario_file(path: Path) -> bool:
    """Whether a Python file in a folder of scenarios may declare some, by its name."""
    return not path.name.startswith(("_", "test_")) and path.name != "conftest.py"


def find(word: str) -> list[Scenario]:
    """The scenarios in a file, or the one with this name; ClusterError (3) with the known names."""
    path = Path(word)
    if path.suffix == ".py":
        if not path.is_file():
            raise ClusterError(Code.NOT_FOUND, f"there is no file {word}", "", "brokerdemo scenario list")
        found = load_file(path)
        if not found:
            raise ClusterError(
                Code.SCENARIO_BROKEN, f"{word} declares no scenario", "", "put @scenario(...) above an async function"
            )
        return found
    known = files()
    name = _identifier(word)
    for candidate in sorted(known, key=lambda p: _identifier(p.stem) != name):
        is_named = _identifier(candidate.stem) == name
        for one in load_file(candidate) if is_named or name in _identifier(_source(candidate)) else []:
            if one.name == name or is_named:
                return [one]
    raise ClusterError(
        Code.NOT_FOUND,
        f"there is no scenario {word!r}",
        f"there are {', '.join(path.stem for path in known) or 'none here'}",
        "brokerdemo scenario list, or give a file: brokerdemo scenario run ./my_story.py",
    )


def _identifier(text: str) -> str:
    """Normalize text as Python does in names. File names on macOS may have accents as characters of their own."""
    return unicodedata.normalize("NFKC", text)


def _source(path: Path) -> str:
    """Return the text of a file, or "" if it is unreadable: one broken file must not hide the scenarios in others."""
    try:
        return read_text(path)
    except TextFileError:
        return ""


# --- what a cluster that runs elsewhere must have
#
# Some faults are impossible there, and others need commands of the user. That must be told before the first fault. So
# the methods that a function calls are looked up, and those of the functions in its module that it refers to. What is
# only found at run time is rejected then.

_CLUSTERS: Final = ("cluster", "brokers", "aio")
"""The names of a cluster in scenarios and tests."""
_IMPOSSIBLE: Final = {
    "cut": "faults of the network",
    "slow": "faults of the network",
    "begin": "faults of the network or of disks",
    "disk": "faults of disks",
    "terminate": "SIGTERM for a broker",
    "zookeeper": "a coordination service",
    "on": "request faults",
    "watch": "brokers that log what clients ask",
    "clean": "a broker with an empty disk",
    "lose_disk": "a broker with an empty disk",
    "power_cut": "a power cut",
}
_COMMANDS: Final = {
    "kill": ("kill", "restart"),
    "kill_together": ("kill", "restart"),
    "restart": ("restart",),
    "pause": ("pause", "resume"),
    "paused": ("pause", "resume"),
}


def why_impossible(function: Any, elsewhere: ExternalOptions) -> ClusterError | None:
    """The error (11) for what a scenario or a test needs and this cluster does not have; None if it can run."""
    words = set(_words(function, set()))
    for word, what in _IMPOSSIBLE.items():
        if word in words:
            return only_here(what)
    if any(word.startswith("coordination") for word in words):
        return only_here("coordination servers")
    try:
        elsewhere.need(*dict.fromkeys(command for word in _COMMANDS if word in words for command in _COMMANDS[word]))
    except ClusterError as error:
        return error
    return None


def _words(value: Any, seen: set[int]) -> Iterator[str]:
    """What a function asks of a cluster, and what the functions do that it refers to."""
    value = getattr(value, "__wrapped__", value)
    if id(value) in seen:
        return
    seen.add(id(value))
    if isinstance(value, dict):
        value = list(value.values())
    if isinstance(value, tuple | list | set | frozenset):
        for one in value:
            yield from _words(one, seen)
    elif isinstance(value, FunctionType):
        yield from _in_code(value.__code__)
        for name in value.__code__.co_names:
            found = value.__globals__.get(name)
            if getattr(found, "__module__", value.__module__) == value.__module__:
                yield from _words(found, seen)


def _in_code(code: CodeType) -> Iterator[str]:
    before = ""
    for one in dis.get_instructions(code):
        if one.opname in ("LOAD_ATTR", "LOAD_METHOD") and before in _CLUSTERS:
            yield str(one.argval)
        # Newer versions of Python load two variables at once.
        before = one.argval[-1] if isinstance(one.argval, tuple) and one.argval else str(one.argval)
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _in_code(constant)
        elif isinstance(constant, str) and re.fullmatch(r"coordination(-leader|-follower|:\d)?", constant):
            yield constant
        elif isinstance(constant, tuple):  # the names of keyword arguments
            yield from (name for name in ("clean", "lose_disk", "power_cut") if name in constant)
