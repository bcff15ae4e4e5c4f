"""Mutation testing: `python -m tests.mutants MODULE.py...` prints the mutants that no cluster-free test kills.

It needs `pip install mutmut==3.10.0`, and uses only mutmut's operators, because `mutmut run` skips properties, field
defaults and tables. Each mutant runs in a forked process. Killed mutants are remembered in `CACHE` until their
function changes, so delete that file after you have removed or weakened a test.

Answer a survivor with a test, or delete the code that it shows to be redundant. Some survivors change nothing for
users, such as `<=` for `<` on a nanosecond clock.
"""

import ast
import gc
import hashlib
import importlib
import inspect
import os
import re
import signal
import sys
from collections import Counter, defaultdict
from functools import partial
from glob import glob
from multiprocessing import RawValue
from pathlib import Path
from types import CodeType, FunctionType, ModuleType

import libcst
import pytest
from libcst.metadata import MetadataWrapper, PositionProvider
from mutmut.mutation.mutators import mutation_operators

EXPLORE_TESTS = ["baseline", "causes", "controls", "moments", "outcomes", "points", "process_faults", "run", "states"]
EXPLORE_TESTS += ["long_waits", "not_tried", "outages", "shapes", "timed_commit", "transcripts", "waits", "zookeeper*"]
TESTS = ["tests/brokerdemo/testing/judge", "tests/brokerdemo/testing/certify/test_outcome.py"]
TESTS += [file for name in EXPLORE_TESTS for file in sorted(glob(f"tests/brokerdemo/testing/explore/test_{name}.py"))]
OPTIONS = ["-xq", "--noconftest", "--assert=plain", "--tb=no", "--capture=no", "--timeout=0", "-pno:logging"]
OPTIONS += ["--disable-plugin-autoload", "-ptrio", "-ptimeout", "-pno:cacheprovider", "-pno:unraisableexception"]
OPTIONS += ["--ignore=tests/brokerdemo/testing/judge/test_reference_model.py"]  # it needs more than CPU_SECONDS_MAX
CACHE = Path(".pytest_cache/killed-mutants")
CPU_SECONDS_MAX = 0.6
"""A test that needs more is taken to loop forever. The slowest one takes a quarter of this."""
IMPORTED_AGAIN = re.compile(r"tests\.|brokerdemo\.testing\.")
WORDING = re.compile(r"[a-z][,:;]? [a-z]")


def mutations(source):
    """Yield the first and last line of each mutation, and their new text. Skip messages and dataclass options."""
    lines, wrapper = source.splitlines(keepends=True), MetadataWrapper(libcst.parse_module(source))
    for node, span in wrapper.resolve(PositionProvider).items():
        is_wording = isinstance(node, libcst.SimpleString) and WORDING.search(node.value)
        if is_wording or lines[span.start.line - 1].startswith("@dataclass"):
            continue
        for mutated in (new for kind, _, apply in mutation_operators if isinstance(node, kind) for new in apply(node)):
            before, after = lines[span.start.line - 1][: span.start.column], lines[span.end.line - 1][span.end.column :]
            yield span.start.line, span.end.line, before + wrapper.module.code_for_node(mutated) + after


def passes(test, *arguments):
    """Return whether `test` returns in a forked process without an exception."""
    if pid := os.fork():
        return os.waitpid(pid, 0)[1] == 0
    try:
        for stream in (1, 2):
            os.dup2(os.open(os.devnull, os.O_WRONLY), stream)
        test(*arguments)
        os._exit(0)
    finally:
        os._exit(1)


def without_cluster(items):
    """Return the tests that this runner can execute: synchronous ones that need no cluster and no `tmp_path`."""
    synchronous = (item for item in items if not inspect.iscoroutinefunction(item.function))
    return [item for item in synchronous if not {"explore", "tmp_path"}.intersection(item.fixturenames)]


def location(code):
    return code.co_filename, code.co_firstlineno, code.co_name


def code_objects(code):
    return [
        code,
        *(inner for constant in code.co_consts if isinstance(constant, CodeType) for inner in code_objects(constant)),
    ]


class Mutants:
    """A pytest plugin that runs the tests once to see which lines each covers, and then again for each mutant."""

    def __init__(self, paths):
        self.paths = paths
        self.covering = {str(path.resolve()): defaultdict(set) for path in paths}
        self.running = RawValue("i")
        """The index of the current test, shared with the forked process."""

    def pytest_addoption(self, parser):
        parser.addini("brokers_like_kafka", "set in pyproject.toml for our own plugin, which is not loaded")

    def pytest_runtestloop(self, session):
        assert not session.testsfailed, "the tests cannot be collected"
        self.session, self.items = session, without_cluster(session.items)
        functions = (candidate for candidate in gc.get_objects() if type(candidate) is FunctionType)
        self.functions = {location(function.__code__): function for function in functions}
        sys.settrace(self.trace)
        self.run(range(len(self.items)), seconds_max=0)
        sys.settrace(None)
        gc.disable()
        CACHE.parent.mkdir(exist_ok=True)
        with CACHE.open("a+", buffering=1) as cache:
            for path in self.paths:
                print(f"{path}: {dict(Counter(self.try_mutants(path, cache)))}", flush=True)
        return True

    def trace(self, frame, _event, _argument):
        if (lines := self.covering.get(frame.f_code.co_filename)) is None:
            return None
        lines[frame.f_lineno].add(self.running.value)
        return self.trace

    def run(self, indexes, seconds_max=CPU_SECONDS_MAX):
        for index in indexes:
            self.running.value, item = index, self.items[index]
            signal.setitimer(signal.ITIMER_PROF, seconds_max)
            item._initrequest()
            item.ihook.pytest_runtest_setup(item=item)
            item.runtest()
            item.ihook.pytest_runtest_teardown(item=item, nextitem=None)

    def try_mutants(self, path, cache):
        """Yield "killed" or "survived" for each mutant of a module, and print the survivors."""
        source, covering = path.read_text(), self.covering[str(path.resolve())]
        lines, killed, last_kills = source.splitlines(keepends=True), set(CACHE.read_text().split()), Counter()
        statements = [node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.stmt)]
        assert passes(self.import_and_run, path, source, set().union(*covering.values())), "fails without a mutation"
        for number, (first, last, text) in enumerate(mutations(source)):
            enclosing = [
                statement for statement in statements if statement.lineno <= first <= statement.end_lineno
            ]  # outermost first
            functions = (node for node in enclosing if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef))
            function = next((function for function in functions if function.body[0].lineno <= first), None)
            begin, end = (function.lineno, function.end_lineno) if function else (first, last + 1)
            key = hashlib.sha1(repr((path, lines[begin - 1 : end], first - begin, text)).encode()).hexdigest()
            if key in killed:
                yield "killed"
                continue
            covered = range(enclosing[-1].lineno, last + 1) if function else list(covering)
            tests = set().union(*(covering[line] for line in covered))
            tests = sorted(tests, key=lambda index: (last_kills[index], path.stem not in self.items[index].path.stem))
            mutant = "".join([*lines[: first - 1], text, *lines[last:]])
            if passes(partial(self.patch_and_run, function) if function else self.import_and_run, path, mutant, tests):
                print(f"{path}:{first}: {key} {' '.join(text.split())}", flush=True)
                yield "survived"
            else:
                last_kills[self.running.value] = -number  # a test that has just killed a mutant runs first
                print(key, file=cache)
                yield "killed"

    def patch_and_run(self, function, path, mutant, tests):
        """Replace the code of one function, which is much faster than importing the tests again."""
        where = str(path.resolve()), min(node.lineno for node in (function, *function.decorator_list)), function.name
        codes = code_objects(compile(mutant, where[0], "exec"))
        self.functions[where].__code__ = next(code for code in codes if location(code) == where)
        self.run(tests)

    def import_and_run(self, path, mutant, tests):
        """Collect the tests again, for a mutant of code that runs at import time, such as a table or a default."""
        for name in [name for name in sys.modules if IMPORTED_AGAIN.match(name)]:
            del sys.modules[name]
        name = ".".join(path.with_suffix("").parts)
        package = importlib.import_module(name.rpartition(".")[0])
        module = sys.modules[name] = vars(package)[path.stem] = ModuleType(name)
        exec(compile(mutant, path, "exec"), vars(module))
        for file in dict.fromkeys(self.items[index].path for index in tests):
            indexes = [index for index, item in enumerate(self.items) if item.path == file]
            self.running.value = indexes[0]
            signal.setitimer(signal.ITIMER_PROF, 10 * CPU_SECONDS_MAX)
            self.items[indexes[0] : indexes[-1] + 1] = without_cluster(self.session.perform_collect([str(file)]))
            assert not self.session.testsfailed
            self.run(indexes)


if __name__ == "__main__":
    sys.exit(pytest.main([*OPTIONS, *TESTS], [Mutants([Path(argument) for argument in sys.argv[1:]])]))
