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

from brokerdemo.errors import Code
from brokerdemo.syntax_trees import definition_of, nodes_of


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
    if any(map(_may_run_later, before)) or not all(map(_is_declaration, rest)):
        return
    # The command loads the file again, which would repeat a call, and takes the script's arguments for its own.
    if not all(
        isinstance(statement, ast.Import | ast.ImportFrom) or _is_declaration(statement) for statement in before
    ):
        print(
            f"error: no scenario was run.\n  try: brokerdemo scenario run {shlex.quote(sys.argv[0])}", file=sys.stderr
        )
        raise SystemExit(Code.SCENARIO_BROKEN)
    sys.argv = ["brokerdemo", "scenario", "run", *sys.argv]
    runpy.run_module("brokerdemo", run_name="__main__")


def _may_run_later(statement: ast.stmt) -> bool:
    """Return True for `if __name__ == "__main__":` and `atexit.register(main)`, which can precede the scenarios."""
    is_guard = isinstance(statement, ast.If) and "__name__" in ast.unparse(statement.test)
    return is_guard or any(isinstance(node, ast.Name) and node.id == "atexit" for node in ast.walk(statement))


def _is_declaration(statement: ast.stmt) -> bool:
    """Return True for a definition, a docstring, or an assignment that calls nothing and reads no argument."""
    match statement:
        case ast.AsyncFunctionDef() | ast.FunctionDef() | ast.ClassDef():
            return len(statement.decorator_list) <= 1  # a further decorator may run the scenario
        case ast.Assign() | ast.AnnAssign() | ast.Expr():
            return not any(
                isinstance(node, ast.Call) or ast.unparse(node) == "sys.argv" for node in ast.walk(statement)
            )
    return False
