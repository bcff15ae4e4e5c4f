"""Makes a failed `assert` in a scenario's file show the values of its operands, as pytest does."""

import ast
import reprlib
from importlib.machinery import SourceFileLoader
from importlib.util import decode_source
from types import CodeType, ModuleType

# These names are not valid Python identifiers, so they cannot clash with the names in the user's file.
_CLASS, _VARIABLE = "@Operands", "@operands"
_short = reprlib.Repr(maxstring=80, maxother=80, maxlist=12, maxtuple=12, maxset=12, maxdict=12)


class Operands:
    """Records the operands of an `assert` without a message, and serves as its message.

    For example, a failed `assert lost == 0` gets the message `lost is 3`.
    """

    def __init__(self) -> None:
        self._values: dict[str, object] = {}

    def __call__(self, source: str, value: object) -> object:
        self._values[source] = value
        return value

    def __str__(self) -> str:
        return " and ".join(f"{source} is {_short.repr(value)}" for source, value in self._values.items())


class ExplainingLoader(SourceFileLoader):
    """Loads a file in which `assert a < b` has become `assert operands("a", a) < operands("b", b), operands`."""

    def get_code(self, fullname: str) -> CodeType:
        tree = _Rewriter().visit(ast.parse(decode_source(self.get_data(self.path)), self.path))
        return compile(ast.fix_missing_locations(tree), self.path, "exec", dont_inherit=True)

    def exec_module(self, module: ModuleType) -> None:
        setattr(module, _CLASS, Operands)
        super().exec_module(module)


class _Rewriter(ast.NodeTransformer):
    def visit_Assert(self, node: ast.Assert) -> ast.stmt | list[ast.stmt]:
        if node.msg is not None:
            return node
        begin = ast.Assign([ast.Name(_VARIABLE, ast.Store())], ast.Call(ast.Name(_CLASS, ast.Load()), [], []))
        node.test, node.msg = _recording(node.test), ast.Name(_VARIABLE, ast.Load())
        return [ast.copy_location(begin, node), node]


def _recording(node: ast.expr) -> ast.expr:
    """Return an expression with the same value, which also records the operands of comparisons, `and`, `or`, `not`."""
    match node:
        case ast.Constant():
            pass
        case ast.Compare():
            node.left, node.comparators = _recording(node.left), [*map(_recording, node.comparators)]
        case ast.BoolOp():
            node.values = [*map(_recording, node.values)]
        case ast.UnaryOp():
            node.operand = _recording(node.operand)
        case _:
            return ast.Call(ast.Name(_VARIABLE, ast.Load()), [ast.Constant(ast.unparse(node)), node], [])
    return node
