"""Every command, option, Python name, setting and event field of a release still exists, with compatible arguments.

surface.txt lists them. Removing a line from it breaks the promise of backward compatibility.
"""

from pathlib import Path

import pytest

from .surface import surface

RELEASED = set(Path(__file__).with_name("surface.txt").read_text().splitlines())
NEEDS = "required "


@pytest.fixture(scope="module")
def today() -> set[str]:
    return surface()


def test_nothing_that_was_released_is_missing(today: set[str]) -> None:
    assert sorted(line for line in RELEASED - today if not line.startswith(NEEDS)) == []


def test_no_released_call_has_a_new_required_parameter(today: set[str]) -> None:
    """Only a new command or function may have new required parameters."""
    demands = {line for line in today - RELEASED if line.startswith(NEEDS)}
    broken = [line for line in demands if _callable(line) in RELEASED]
    assert sorted(broken) == []


def _callable(line: str) -> str:
    """Return the surface line of the function or command that a `required ...` line belongs to."""
    what = line.removeprefix(NEEDS)
    return what.partition("(")[0] if what.startswith("python") else what.rpartition(" ")[0]
