"""Finds the fixtures that a test is going to get with `request.getfixturevalue`.

`brokers` must choose its cluster before the test's body asks for a service of `session_brokers`, and pytest does not
know of such a request in advance. So the names are taken from the test's parameters and from the strings in its code.
A name that is computed is missed, and the plugin then fails the test.
"""

import inspect
from collections.abc import Iterable, Iterator
from types import CodeType
from typing import Any

import pytest


def may_request(request: pytest.FixtureRequest, wanted: str) -> bool:
    """Return True if a test depends on the fixture `wanted`, or names a fixture that does."""
    parameters = list(_strings(getattr(getattr(request.node, "callspec", None), "params", {}).values()))
    return wanted in _closure(request, [*request.fixturenames, *_names_in(request.function, parameters)], parameters)


def depends_on(request: pytest.FixtureRequest, fixture: Any, wanted: str) -> bool:
    """Return True if the definition of a fixture depends on the fixture `wanted`."""
    return wanted in _closure(request, [fixture.argname], [])


def _closure(request: pytest.FixtureRequest, pending: list[str], parameters: list[str]) -> set[str]:
    seen: set[str] = set()
    while pending:
        if (name := pending.pop()) not in seen:
            seen.add(name)
            for fixture in _definitions(request, name):
                pending += [*fixture.argnames, *_names_in(fixture.func, parameters)]
    return seen


def _definitions(request: pytest.FixtureRequest, name: str) -> list[Any]:
    """Return the definition of a fixture that the test sees, and those that it extends. Pytest has no API for that."""
    manager: Any = getattr(request.session, "_fixturemanager", None)
    test = getattr(request, "_pyfuncitem", request.node)
    node = test if pytest.version_tuple[:2] >= (8, 1) else test.nodeid
    visible = list(manager.getfixturedefs(name, node) or ()) if manager else []
    return visible if visible and name in visible[-1].argnames else visible[-1:]


def _names_in(function: Any, parameters: list[str]) -> list[str]:
    """Return the strings that a user's function could pass to `getfixturevalue`, if it calls that."""
    code = getattr(inspect.unwrap(function), "__code__", None)
    if code is None or str(function.__module__).startswith(f"{__package__}.") or not _requests_by_name(code):
        return []
    return [*_strings(code.co_consts), *parameters]


def _requests_by_name(code: CodeType) -> bool:
    nested = (constant for constant in code.co_consts if isinstance(constant, CodeType))
    return "getfixturevalue" in code.co_names or any(map(_requests_by_name, nested))


def _strings(values: Iterable[object]) -> Iterator[str]:
    for value in values:
        if isinstance(value, str):
            yield value
        elif isinstance(value, CodeType):
            yield from _strings(value.co_consts)
        elif isinstance(value, tuple | list | frozenset):
            yield from _strings(value)
