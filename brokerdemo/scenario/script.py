"""Makes `python FILE` run the scenarios of a file that only declares them.

Such a script would otherwise exit with 0 in silence, which a CI job takes for a pass. A script that does anything after
its first scenario is left alone, because it may run the scenarios itself.
"""

import ast
import runpy
import shlex
import sys
from collections.abc import Callable
from types import FrameType

from brokerdemo.common.errors import Code
from brokerdemo.common.syntax_trees import definition_of, nodes_of


def run_if_only_declared(story: Callable[..., object], caller: FrameType) -> None:
    """Exit through `brokerdemo scenario run FILE` if `caller` is a main script that cannot run `story` itself."""
    is_main_script = caller.f_code.co_name == "<module>" and caller.f_globals.get("__name__") == "__main__"
    if not is_main_script or sys.flags.inspect:
        return
    module, definition = next(iter(nodes_of(caller.f_code.co_filename)), None), definition_of(story)
    if not isinstance(module, ast.Module) or definition is None or definition not in module.body:
        return
    first = module.body.index(definition)
    before, rest = module.body[:first], module.body[first:]
    if any(map(_may_run_scenarios, before)) or not all(map(_is_declaration, rest)):
        return
    # The command loads the file again, which would repeat a call, and takes the script's arguments for its own.
    if not all(_is_import(statement) or _is_declaration(statement) for statement in before):
        print(
            f"error: no scenario was run.\n  try: brokerdemo scenario run {shlex.quote(sys.argv[0])}", file=sys.stderr
        )
        raise SystemExit(Code.SCENARIO_BROKEN)
    sys.argv = ["brokerdemo", "scenario", "run", *sys.argv]
    runpy.run_module("brokerdemo", run_name="__main__")


def _may_run_scenarios(statement: ast.stmt) -> bool:
    """Return True for a statement that may run the scenarios below it.

    That needs `atexit`, or else a condition, which keeps the file from repeating it when it is loaded again.
    """
    if isinstance(statement, ast.If) and not _is_import(statement):
        return True
    comparisons = (node for node in ast.walk(statement) if isinstance(node, ast.Compare))
    return "atexit" in _names_in(statement) or any("__name__" in _names_in(node) for node in comparisons)


def _is_import(statement: ast.stmt) -> bool:
    if isinstance(statement, ast.If):
        return "TYPE_CHECKING" in _names_in(statement.test)
    return isinstance(statement, ast.Import | ast.ImportFrom)


def _names_in(node: ast.AST) -> set[object]:
    """Return the variables, attributes and imported modules that a piece of code names."""
    return {getattr(inner, field, None) for inner in ast.walk(node) for field in ("id", "attr", "name", "module")}


def _is_declaration(statement: ast.stmt) -> bool:
    """Return True for a definition, a docstring, or an assignment that calls nothing and reads no argument."""
    match statement:
        case ast.AsyncFunctionDef() | ast.FunctionDef() | ast.ClassDef():
            return len(statement.decorator_list) <= 1  # a further decorator may run the scenario
        case ast.Assign() | ast.AnnAssign() | ast.TypeAlias() | ast.Expr():
            has_call = any(isinstance(node, ast.Call) for node in ast.walk(statement))
            return not has_call and "argv" not in _names_in(statement)
    return False
