"""Finds the fixtures that a test is going to get with `request.getfixturevalue`.

`brokers` must choose its cluster before the test's body asks for a service of `session_brokers`, and pytest does not
know of such a request in advance. So the names are taken from the arguments of those calls, if they are literals or
parameters of the test. A name that is computed is missed, and the plugin then fails the test.
"""

import ast
from collections.abc import Iterator, Mapping
from typing import Any

import pytest

from brokerdemo.syntax_trees import definition_of, is_method_call


def may_request(request: pytest.FixtureRequest, wanted: str) -> bool:
    """Return True if a test depends on the fixture `wanted`, or requests a fixture that does."""
    parameters = getattr(getattr(request.node, "callspec", None), "params", {})
    return wanted in _closure(request, [*request.fixturenames, *_names_in(request.function, parameters)], parameters)


def depends_on(request: pytest.FixtureRequest, fixture: Any, wanted: str) -> bool:
    """Return True if the definition of a fixture depends on the fixture `wanted`."""
    return wanted in _closure(request, [fixture.argname], {})


def _closure(request: pytest.FixtureRequest, pending: list[str], parameters: Mapping[str, object]) -> set[str]:
    seen: set[str] = set()
    while pending:
        if (name := pending.pop()) not in seen:
            seen.add(name)
            for fixture in _definitions(request, name):
                values = {**parameters, "request.param": parameters.get(name)}
                pending += [*fixture.argnames, *_names_in(fixture.func, values)]
    return seen


def _definitions(request: pytest.FixtureRequest, name: str) -> list[Any]:
    """Return the definition of a fixture that the test sees, and those that it extends. Pytest has no API for that."""
    manager: Any = getattr(request.session, "_fixturemanager", None)
    test = getattr(request, "_pyfuncitem", request.node)
    node = test if pytest.version_tuple[:2] >= (8, 1) else test.nodeid
    visible = list(manager.getfixturedefs(name, node) or ()) if manager else []
    return visible if visible and name in visible[-1].argnames else visible[-1:]


def _names_in(function: Any, parameters: Mapping[str, object]) -> Iterator[str]:
    """Yield the names that a user's function passes to `getfixturevalue`."""
    is_ours = str(getattr(function, "__module__", "")).startswith(f"{__package__}.")
    if is_ours or (definition := definition_of(function)) is None:
        return
    for node in ast.walk(definition):
        if isinstance(node, ast.Call) and is_method_call(node, "getfixturevalue"):
            for argument in (*node.args, *(keyword.value for keyword in node.keywords)):
                yield from _strings(argument, definition, parameters)


def _strings(expression: ast.expr, function: ast.AST, parameters: Mapping[str, object]) -> Iterator[str]:
    """Yield the strings that an expression stands for, as far as the function and its parameters show them."""
    match expression:
        case ast.Constant(value=str(text)):
            yield text
        case ast.Tuple(elts=parts) | ast.List(elts=parts):
            for part in parts:
                yield from _strings(part, function, parameters)
        case ast.IfExp(body=body, orelse=orelse):
            yield from _strings(ast.Tuple([body, orelse]), function, parameters)
        case _ if (name := ast.unparse(expression)) in parameters:
            value = parameters[name]
            yield from (one for one in (value if isinstance(value, tuple | list) else [value]) if isinstance(one, str))
        case ast.Name(id=name):
            # Examples: `name = "shop"`, and `for name in ("shop", "mailer")`.
            for source in _sources(name, function):
                yield from _strings(source, ast.Pass(), parameters)


def _sources(name: str, function: ast.AST) -> Iterator[ast.expr]:
    """Yield the expressions that a function assigns to a variable, or over which that variable loops."""
    for node in ast.walk(function):
        match node:
            case (
                ast.Assign(targets=[ast.Name(id=target)], value=source)
                | ast.For(target=ast.Name(id=target), iter=source)
                | ast.comprehension(target=ast.Name(id=target), iter=source)
            ) if target == name:
                yield source
