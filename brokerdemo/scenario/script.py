"""Makes `python FILE` run the scenarios of a file that only declares them.

Such a script would otherwise exit with 0 in silence, which a CI job takes for a pass. A script that does anything after
its first scenario is left alone, because it may run the scenarios itself.
"""

import ast
import runpy
import sys
from collections.abc import Callable

from brokerdemo.syntax_trees import Definition, definition_of, nodes_of


def run_if_only_declared(story: Callable[..., object]) -> None:
    """Exit through `brokerdemo scenario run FILE` if `story` is declared by a main script that does nothing else."""
    script = getattr(sys.modules["__main__"], "__file__", None) if story.__module__ == "__main__" else None
    if script is None or sys.flags.inspect or not _only_declares(script, definition_of(story)):
        return
    sys.argv = ["brokerdemo", "scenario", "run", *sys.argv]
    runpy.run_module("brokerdemo", run_name="__main__")


def _only_declares(script: str, definition: Definition | None) -> bool:
    """Return True if no code of the script can use a scenario, of which `definition` is the first."""
    module = next(iter(nodes_of(script)), None)
    if not isinstance(module, ast.Module) or definition is None or definition not in module.body:
        return False
    # `if __name__ == "__main__":` or `atexit.register(main)` can also stand above the scenarios.
    names = {node.id for node in ast.walk(module) if isinstance(node, ast.Name)}
    is_guarded = any(
        isinstance(statement, ast.If) and "__name__" in ast.unparse(statement.test) for statement in module.body
    )
    if is_guarded or "atexit" in names:
        return False
    return all(map(_is_declaration, module.body[module.body.index(definition) :]))


def _is_declaration(statement: ast.stmt) -> bool:
    """Return True for an import, a definition, a docstring or an assignment that calls nothing."""
    match statement:
        case ast.AsyncFunctionDef() | ast.FunctionDef() | ast.ClassDef():
            return len(statement.decorator_list) <= 1  # a further decorator may run the scenario
        case ast.Import() | ast.ImportFrom() | ast.Assign() | ast.AnnAssign() | ast.Expr():
            return not any(isinstance(node, ast.Call) for node in ast.walk(statement))
    return False
