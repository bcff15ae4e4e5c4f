"""Finds scenario files, imports them, and selects the scenarios that a user has named."""

import importlib.util
import re
import sys
import unicodedata
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.scenario.assertions import ExplainingLoader
from brokerdemo.scenario.declare import DECLARED, Scenario
from brokerdemo.scenario.mistakes import explain
from coordination.text_files import TextFileError, read_text

_PACKAGE = Path(__file__).resolve().parent
BUILT_IN_PLACES = (_PACKAGE.parent.parent / "scenarios", _PACKAGE / "scenarios")
"""The built-in scenarios are at the repository root in a checkout, and inside this package when installed."""


def load_file(path: Path) -> list[Scenario]:
    """Import a file and return its scenarios in order. Raise ClusterError if the import fails."""
    name = f"brokerdemo_scenarios.{path.stem}_{abs(hash(str(path.resolve()))):x}"
    loader: Any = ExplainingLoader(name, str(path))  # typeshed still demands `load_module`, which Python has removed
    spec = importlib.util.spec_from_file_location(name, path, loader=loader)
    assert spec is not None, path
    module = importlib.util.module_from_spec(spec)
    sys.modules[name] = module  # dataclasses and pickle look up the module by name
    declarations: list[Scenario] = []
    vars(module)[DECLARED] = declarations
    try:
        loader.exec_module(module)
    except Exception as error:
        del sys.modules[name]
        raise ClusterError(
            Code.SCENARIO_BROKEN, f"{path} cannot be loaded", explain(error, path), f"correct {path}"
        ) from error
    kept = [value for value in vars(module).values() if isinstance(value, Scenario) and value.file.name == path.name]
    kept = list({id(declared): declared for declared in kept}.values())  # a scenario may have an alias
    names = [declared.name for declared in (*kept, *(it for it in declarations if it not in kept))]
    if repeated := [name for name in names if names.count(name) > 1]:
        what, why = f"{path} declares {repeated[0]} more than once", "one declaration would hide the other"
        do = "give each its own name, or declare one with vary={'session_timeout': ['1s', '3s']}"
        raise ClusterError(Code.SCENARIO_BROKEN, what, why, do)
    if unreachable := names[len(kept) :]:
        what, why = f"{path} declares {unreachable[0]}, which would not run", "no global variable of the file holds it"
        raise ClusterError(Code.SCENARIO_BROKEN, what, why, "declare it at the top level, with @scenario outermost")
    return kept


def files() -> list[Path]:
    """Return the scenario files in ./scenarios and the built-in ones. A local file shadows a built-in of its name."""
    by_name: dict[str, Path] = {}
    for place in (Path.cwd() / "scenarios", *BUILT_IN_PLACES):
        for path in sorted(place.glob("*.py")):
            if is_scenario_file(path):
                by_name.setdefault(path.stem, path)
    return list(by_name.values())


def is_scenario_file(path: Path) -> bool:
    """Return True if the name of a file in a `scenarios` directory marks it as neither private nor a pytest file."""
    return not path.name.startswith(("_", "test_")) and path.name != "conftest.py"


def find_all(words: Sequence[str]) -> list[Scenario]:
    """Return the scenarios that these words select. Raise ClusterError if no report could tell two of them apart."""
    by_name: dict[str, Scenario] = {}
    for found in (found for word in words for found in find(word)):
        if first := by_name.get(found.name):
            what = f"both {first.file} and {found.file} have a scenario {found.name}"
            raise ClusterError(Code.USAGE, what, "", "rename one of them, or run one with --repeat")
        by_name[found.name] = found
    return list(by_name.values())


def find(word: str) -> list[Scenario]:
    """Return the scenario with this name, or else all scenarios in the file with this name or path.

    `FILE.py::NAME` selects one scenario of a file. A scenario in ./scenarios shadows a built-in one. Raise ClusterError
    if nothing is found.
    """
    file, _, name = word.rpartition("::")
    if file.endswith(".py"):
        return _one_of_file(file, name)
    if Path(word).suffix == ".py":
        return _all_of_file(word)
    return _by_name(word)


def _one_of_file(file: str, name: str) -> list[Scenario]:
    in_file = find(file)
    if scenarios := [declared for declared in in_file if declared.name == _identifier(name)]:
        return scenarios
    names = ", ".join(declared.name for declared in in_file)
    raise ClusterError(Code.NOT_FOUND, f"{file} has no scenario {name!r}", f"it has {names}")


def _all_of_file(file: str) -> list[Scenario]:
    if not Path(file).is_file():
        raise ClusterError(Code.NOT_FOUND, f"there is no file {file}", "", "brokerdemo scenario list")
    scenarios = load_file(Path(file))
    if not scenarios:
        do = "put @scenario(...) above an async function"
        raise ClusterError(Code.SCENARIO_BROKEN, f"{file} declares no scenario", "", do)
    return scenarios


def _by_name(word: str) -> list[Scenario]:
    """Search the known files. Importing a file runs its code, so only those whose name or text fits are imported."""
    known, name = files(), _identifier(word)
    named_file = [path for path in known if _identifier(path.stem) == name]
    defining = [path for path in known if re.search(rf"\bdef\s+{re.escape(name)}\b", _identifier(_source(path)))]
    mentioning = [] if named_file else [path for path in known if name in _identifier(_source(path))]
    local = Path.cwd() / "scenarios"
    candidates = sorted(
        {*named_file, *defining, *mentioning}, key=lambda p: (p.parent != local, p not in named_file, p)
    )
    for path in candidates:
        if scenarios := [declared for declared in load_file(path) if declared.name == name]:
            _check_is_only(name, path, others=[other for other in defining if other.parent == path.parent])
            return scenarios
    if named_file:
        return find(str(named_file[0]))
    raise ClusterError(
        Code.NOT_FOUND,
        f"there is no scenario {word!r}",
        f"there are {', '.join(path.stem for path in known) or 'none here'}",
        "brokerdemo scenario list, or give a file: brokerdemo scenario run ./my_scenario.py",
    )


def _check_is_only(name: str, path: Path, others: Sequence[Path]) -> None:
    """Raise ClusterError if another file beside `path` has a scenario of this name, which would silently not run."""
    for other in others:
        if other != path and name in [declared.name for declared in load_file(other)]:
            what = f"both {path.name} and {other.name} have a scenario {name}"
            raise ClusterError(Code.USAGE, what, "", f"rename one, or write {path}::{name}")


def selector_of(declared: Scenario) -> str:
    """Return the shortest word with which `find` selects only this scenario: its name, its file, or `FILE::NAME`."""
    has_siblings = sum(isinstance(value, Scenario) for value in declared.story.__globals__.values()) > 1
    if declared.file.stem == declared.name and declared.file.resolve() in map(Path.resolve, files()):
        return declared.name
    return f"{declared.file}::{declared.name}" if has_siblings else str(declared.file)


def _identifier(text: str) -> str:
    """Normalize text as Python normalizes identifiers (NFKC). macOS may store accents in file names decomposed."""
    return unicodedata.normalize("NFKC", text)


def _source(path: Path) -> str:
    """Return the text of a file, or "" if it is unreadable: one broken file must not hide the scenarios in others."""
    try:
        return read_text(path, errors="replace")
    except TextFileError:
        return ""
