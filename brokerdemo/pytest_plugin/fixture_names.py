"""Reads from a function's source which names it may pass to `request.getfixturevalue`.

Each argument is traced back through the function's variables to literals and to the test's parameters. Other strings
do not count: a test whose consumer group is called "shop" does not request the fixture `shop`. Only where the trace
ends without a source, as in `map(request.getfixturevalue, names)`, is every string a candidate.
"""

import ast
import inspect
import itertools
from collections.abc import Iterable, Iterator, Mapping
from types import CodeType
from typing import Any

from brokerdemo.common.syntax_trees import Definition, definition_of

_METHOD = "getfixturevalue"
_ANY = sentinel("_ANY")
type _Path = tuple[object, ...]
"""The fields and indexes that select a part of a value: `cases[0].service` has the path `(0, "service")` in `cases`."""


def requested_names(function: Any, parameters: Mapping[str, object]) -> set[str]:
    """Return the names that a function may request, given the known values of its arguments."""
    code = getattr(inspect.unwrap(function), "__code__", None)
    if code is None or not _uses_method(code):
        return set()
    all_strings = _selected([code, parameters], ())
    if (definition := definition_of(function)) is None:
        return all_strings
    nodes = list(ast.walk(definition))
    uses = [node for node in nodes if isinstance(node, ast.Attribute) and node.attr == _METHOD]
    calls = [node for node in nodes if isinstance(node, ast.Call) and node.func in uses]
    if not calls or len(calls) < len(uses):
        return all_strings
    arguments = [argument for call in calls for argument in (*call.args, *call.keywords)]
    return _Trace(definition, parameters, all_strings).of_all(arguments)


def _uses_method(code: CodeType) -> bool:
    nested = (constant for constant in code.co_consts if isinstance(constant, CodeType))
    return _METHOD in code.co_names or any(map(_uses_method, nested))


class _Trace:
    """Finds the strings that can reach an expression of one function."""

    def __init__(self, function: Definition, parameters: Mapping[str, object], all_strings: set[str]) -> None:
        self._parameters = parameters
        self._all_strings = all_strings
        self._arguments = {node.arg for node in ast.walk(function.args) if isinstance(node, ast.arg)}
        self._nodes = [node for statement in function.body for node in ast.walk(statement)]
        self._in_progress: set[str] = set()

    def of_all(self, nodes: Iterable[ast.AST], path: _Path = ()) -> set[str]:
        return {text for node in nodes for text in self._of(node, path)}

    def _of(self, node: ast.AST, path: _Path = ()) -> set[str]:
        match node:
            case ast.Constant(value=str(text)):
                return {text}
            case ast.Name(id=name):
                return self._of_variable(name, path)
            case ast.Attribute(value=whole, attr=field):
                return self._of(whole, (field, *path))
            case ast.Subscript(value=whole, slice=index):
                return self._of(whole, () if isinstance(index, ast.Slice) else (self._value_of(index), *path))
            case ast.Call(func=ast.Name(id="getattr"), args=[whole, name_of_field, *default]):
                return self._of(whole, (self._value_of(name_of_field), *path)) or self.of_all(default, path)
            case ast.Tuple(elts=items) | ast.List(elts=items) if not any(isinstance(i, ast.Starred) for i in items):
                return self._of_items(list(enumerate(items)), path)
            case ast.Dict(keys=keys, values=values) if path and path[0] in set(map(self._value_of, keys)) - {_ANY}:
                return self._of_items(list(zip(map(self._value_of, keys), values, strict=True)), path)
            case ast.IfExp(body=body, orelse=orelse):
                return self.of_all([body, orelse], path)
            case ast.JoinedStr() | ast.BinOp(op=ast.Add()) if not path or isinstance(node, ast.JoinedStr):
                parts = [self._of(part) for part in ast.iter_child_nodes(node) if isinstance(part, ast.expr)]
                return set(map("".join, itertools.product(*parts)))
        # Any part of any operand may be the result, as in `sorted(names)` and `name or "shop"`.
        return self.of_all(ast.iter_child_nodes(node), (_ANY,))

    def _of_items(self, items: list[tuple[object, ast.expr]], path: _Path) -> set[str]:
        chosen = [item for key, item in items if (key,) == path[:1]]
        return self.of_all(chosen or [item for _, item in items], path[1:])

    def _value_of(self, index: ast.expr | None) -> object:
        """Return the value of an index that is a literal or a parameter, and otherwise `_ANY`."""
        value = self._parameters.get(index.id) if isinstance(index, ast.Name) else getattr(index, "value", None)
        return value if isinstance(value, str | int) else _ANY

    def _of_variable(self, name: str, path: _Path) -> set[str]:
        if name in self._in_progress:  # as in `name = name or "shop"`
            return set()
        self._in_progress.add(name)
        strings = {text for node in self._nodes for text in self._stored_by(node, name, path)}
        self._in_progress.remove(name)
        if name in self._parameters:
            return strings | _selected(self._parameters[name], path)
        if name in self._arguments - {"self"}:  # another fixture, which may pass on any parameter
            return strings | _selected(self._parameters, ())
        return strings

    def _stored_by(self, node: ast.AST, name: str, path: _Path) -> Iterator[str]:
        """Yield the strings that a node can put into a variable."""
        match node:
            case ast.Assign(targets=targets, value=source):
                for target in targets:
                    yield from self._unpacked(target, source, (), name, path)
            case (
                ast.AnnAssign(target=target, value=ast.expr() as source)
                | ast.AugAssign(target=target, value=source)
                | ast.NamedExpr(target=target, value=source)
                | ast.withitem(optional_vars=ast.expr() as target, context_expr=source)
            ):
                yield from self._unpacked(target, source, (), name, path)
            case ast.For() | ast.AsyncFor() | ast.comprehension():
                yield from self._unpacked(node.target, node.iter, (_ANY,), name, path)
            case ast.Expr(ast.Call(func=ast.Attribute(value=ast.Name(id=changed))) as call) if changed == name:
                if name not in self._arguments:  # as in `names.append("shop")`
                    yield from self._of(call)
            case ast.arg(arg=bound) | ast.FunctionDef(name=bound) | ast.MatchAs(name=str(bound)) if bound == name:
                yield from self._all_strings  # the trace does not follow nested functions and patterns

    def _unpacked(self, target: ast.expr, source: ast.expr, within: _Path, name: str, path: _Path) -> Iterator[str]:
        """Yield the strings that a variable gets when `target` is assigned the part `within` of `source`."""
        match target:
            case ast.Name(id=assigned) if assigned == name:
                yield from self._of(source, (*within, *path))
            case ast.Tuple(elts=parts) | ast.List(elts=parts) if not any(isinstance(p, ast.Starred) for p in parts):
                for index, part in enumerate(parts):
                    yield from self._unpacked(part, source, (*within, index), name, path)
            case _ if any(isinstance(node, ast.Name) and node.id == name for node in ast.walk(target)):
                yield from self._of(source)  # as in `self.service = "shop"`


def _selected(value: object, path: _Path, depth: int = 8) -> set[str]:
    """Return the strings in the part of a value that a path selects, or in all parts if there is no such part."""
    if isinstance(value, str):
        return {value}
    parts: dict[Any, object] = {}
    if isinstance(value, CodeType):
        parts = dict(enumerate(value.co_consts))
    elif isinstance(value, tuple | list | set | frozenset):
        parts = dict(enumerate(value)) | dict(zip(getattr(value, "_fields", ()), value, strict=False))
    elif isinstance(value, dict):
        parts = value
    elif path and isinstance(path[0], str):
        parts = {path[0]: inspect.getattr_static(value, path[0], None)}  # this runs none of the user's code
    chosen = [parts[path[0]]] if path and path[0] in parts else parts.values()
    # The depth is limited because a parameter can contain itself.
    return {text for part in chosen if depth for text in _selected(part, path[1:], depth - 1)}
