"""Finds the plugin's fixtures that a test uses, including those that it will get with `request.getfixturevalue`.

`brokers` must choose its cluster before the test's body asks for a service of `session_brokers`, and pytest does not
know of such a request in advance. So the names are taken from the arguments of those calls, if they are literals or
parameters of the test. A name that is computed is missed, and the plugin then fails the test.

A name alone does not identify a fixture of the plugin, because a suite can override any of them.
"""

from collections.abc import Iterator, Mapping
from typing import Any

import pytest

from brokerdemo.pytest_plugin.fixture_names import requested_names


def is_of_plugin(test: pytest.Item, name: str) -> bool:
    """Return True if, for this test, a name means the plugin's fixture, or a suite's fixture that extends it."""
    return any(map(_is_ours, _definitions(test, name)))


def has_cluster(test: pytest.Item, *wanted: str) -> bool:
    """Return True if a test has a fixture with one of these names, and that fixture builds on a cluster of ours."""
    present = [name for name in wanted if name in getattr(test, "fixturenames", ())]
    return "_broker_clusters" in _ours_among(test, present, {})


def may_request(request: pytest.FixtureRequest, wanted: str) -> bool:
    """Return True if a test depends on the plugin's fixture `wanted`, or requests a fixture that does."""
    parameters = getattr(getattr(request.node, "callspec", None), "params", {})
    names = [*request.fixturenames, *_names_in(request.function, parameters, None)]
    return wanted in _ours_among(request.node, names, parameters)


def depends_on(request: pytest.FixtureRequest, fixture: Any, wanted: str) -> bool:
    """Return True if the definition of a fixture depends on the plugin's fixture `wanted`."""
    return wanted in _ours_among(getattr(request, "_pyfuncitem", request.node), [fixture.argname], {})


def _ours_among(test: pytest.Item, pending: list[str], parameters: Mapping[str, object]) -> Iterator[str]:
    """Yield the names of the plugin's fixtures among these fixtures and their dependencies."""
    seen: set[str] = set()
    while pending:
        name = pending.pop()
        if name not in seen:
            seen.add(name)
            for fixture in _definitions(test, name):
                pending += fixture.argnames
                if _is_ours(fixture):
                    yield name
                else:
                    pending += _names_in(fixture.func, parameters, parameters.get(name))


def _definitions(test: pytest.Item, name: str) -> Iterator[Any]:
    """Yield the definition of a fixture that the test sees, and those that it extends. Pytest has no API for that."""
    manager: Any = getattr(test.session, "_fixturemanager", None)
    # Only the test's own table shows that `parametrize` has replaced a fixture.
    visible = getattr(getattr(test, "_fixtureinfo", None), "name2fixturedefs", {}).get(name)
    if not visible and manager:
        visible = manager.getfixturedefs(name, test)
    for fixture in reversed(visible or ()):
        yield fixture
        if _is_ours(fixture) or name not in {*fixture.argnames, *requested_names(fixture.func, {})}:
            return


def _is_ours(fixture: Any) -> bool:
    return str(getattr(fixture.func, "__module__", "")).startswith(f"{__package__}.")


def _names_in(function: Any, parameters: Mapping[str, object], own_parameter: object) -> set[str]:
    """Return the names that a test or a fixture may request. It can also read parameters from its `request`."""
    request = {"param": own_parameter, "node": {"callspec": {"params": parameters}}, "config": None}
    return requested_names(function, {**parameters, "request": request})
