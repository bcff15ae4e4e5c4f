"""Tests that importing `coordination` is cheap and starts no thread, and that all public names resolve."""

import subprocess
import sys

import pytest

import coordination

CHEAP = """
import sys, threading
import coordination
heavy = {"trio", "kazoo", "structlog", "typer", "asyncio", "ssl"} & set(sys.modules)
coordination.NoNodeError
assert not heavy and threading.active_count() == 1, (heavy, threading.enumerate())
coordination.connect
assert threading.active_count() == 1, threading.enumerate()
"""


@pytest.mark.processes
def test_importing_is_cheap_and_starts_no_thread() -> None:
    ran = subprocess.run([sys.executable, "-c", CHEAP], capture_output=True, text=True, timeout=30, check=False)
    assert ran.stderr == ""


@pytest.mark.parametrize("name", coordination.__all__)
def test_every_public_name_resolves(name: str) -> None:
    assert getattr(coordination, name).__name__ == name
    assert name in dir(coordination)


def test_an_unknown_name_raises_attribute_error() -> None:
    with pytest.raises(AttributeError, match="no attribute 'conect'"):
        coordination.conect  # noqa: B018
