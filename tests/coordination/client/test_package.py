"""Tests that importing `coordination` is cheap and starts no thread, and that all public names resolve."""

import ast
import subprocess
import sys
from importlib import import_module
from pathlib import Path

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


HOMES = dict.fromkeys(coordination.__all__, "errors") | coordination._HOME


@pytest.mark.parametrize("name", coordination.__all__)
def test_every_public_name_resolves(name: str) -> None:
    assert getattr(coordination, name) is getattr(import_module(f"coordination.{HOMES[name]}"), name)


def test_type_checking_imports_match_the_runtime_names() -> None:
    tree = ast.parse(Path(coordination.__file__).read_text())
    checked = {
        alias.name: node.module.removeprefix("coordination.")
        for node in ast.walk(tree)
        if isinstance(node, ast.ImportFrom) and node.module and node.module.startswith("coordination.")
        for alias in node.names
    }
    assert checked == HOMES


def test_an_unknown_name_raises_attribute_error() -> None:
    with pytest.raises(AttributeError, match="no attribute 'conect'"):
        coordination.conect  # noqa: B018
