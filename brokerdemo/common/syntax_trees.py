"""Finds the syntax tree of a user's function, so that its calls can be read before it runs."""

import ast
import functools
import inspect
import linecache
from typing import Any

Definition = ast.FunctionDef | ast.AsyncFunctionDef


def definition_of(function: Any) -> Definition | None:
    """Return the `def` statement of a function, or None if its source is not available."""
    code = getattr(inspect.unwrap(function), "__code__", None)
    if code is None:
        return None
    for node in nodes_of(code.co_filename):
        if isinstance(node, Definition) and node.name == code.co_name:
            first_line = min(part.lineno for part in (node, *node.decorator_list))
            if first_line == code.co_firstlineno:
                return node
    return None


def nodes_of(filename: str) -> tuple[ast.AST, ...]:
    """Return all nodes of a source file, or none if it cannot be read or parsed."""
    linecache.checkcache(filename)
    return _parse("".join(linecache.getlines(filename)))


@functools.lru_cache(maxsize=64)
def _parse(source: str) -> tuple[ast.AST, ...]:
    try:
        return tuple(ast.walk(ast.parse(source)))
    except SyntaxError, ValueError:
        return ()


def is_method_call(node: ast.AST, name: str) -> bool:
    """Return True if the node is a call such as `anything.name(...)`."""
    return isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute) and node.func.attr == name
