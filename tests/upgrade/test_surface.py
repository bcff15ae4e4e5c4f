"""Every command, option, Python name, setting and event field of a release still exists, with compatible arguments.

surface.txt lists them. Removing a line from it breaks the promise of backward compatibility.
"""

from collections import Counter
from pathlib import Path

import pytest

from .surface import REQUIRED, next_release, surface

RELEASED = set(Path(__file__).with_name("surface.txt").read_text().splitlines())


@pytest.fixture(scope="module")
def today() -> set[str]:
    return surface()


def test_nothing_that_was_released_is_missing(today: set[str]) -> None:
    assert sorted(line for line in RELEASED - today if not line.startswith(REQUIRED)) == []


def test_no_released_call_has_a_new_required_parameter(today: set[str]) -> None:
    """Only a new function may have new required parameters."""
    demands = {line for line in today - RELEASED if line.startswith(f"{REQUIRED}python ")}
    assert sorted(line for line in demands if line.removeprefix(REQUIRED).partition("(")[0] in RELEASED) == []


def test_no_released_command_has_more_required_arguments(today: set[str]) -> None:
    """Arguments are counted, because their names appear only in the help."""
    assert sorted((_required_arguments(today) - _required_arguments(RELEASED)).keys() & RELEASED) == []


def test_the_next_release_keeps_all_names_and_adds_only_public_ones() -> None:
    public, internal = "python coordination.connect", "python brokerdemo.znodes.PartitionState"
    module, removed = "module coordination.recipes.lock", "python brokerdemo.znodes.removed"
    assert {public, internal, module} <= RELEASED
    lines = next_release(RELEASED - {public, internal, module} | {removed})
    assert {public, internal, module, removed} & lines == {public, removed}


def _required_arguments(lines: set[str]) -> Counter[str]:
    """Count the required arguments of each command, keyed by the command's own line in the surface."""
    required = (line.removeprefix(REQUIRED) for line in lines if line.startswith(f"{REQUIRED}command "))
    return Counter(line.rpartition(" ")[0] for line in required)
