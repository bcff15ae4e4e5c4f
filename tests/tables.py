"""Tables of test cases in which each row and each value has a name.

@cases(
    case("a short wait", idle_ms=900, is_due=False),
    case("before any fetch", has_fetched=False, is_due=False),
    has_fetched=True,
    idle_ms=5000,
)
def test_input_is_due(has_fetched, idle_ms, is_due): ...
"""

from typing import Any

import pytest

Case = tuple[str, dict[str, Any]]


def case(name: str, /, **arguments: Any) -> Case:
    return name, arguments


def cases(*rows: Case, **defaults: Any) -> pytest.MarkDecorator:
    """Run a test once for each row. A row must give each argument that has no default."""
    names = list(dict.fromkeys([*defaults, *(name for _, arguments in rows for name in arguments)]))
    values = [tuple((defaults | arguments)[name] for name in names) for _, arguments in rows]
    return pytest.mark.parametrize(names, values, ids=[name for name, _ in rows])
