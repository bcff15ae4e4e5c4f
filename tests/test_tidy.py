"""The rules of the code's structure as tests: which package may import which, and which packages do no I/O.

The table is the architecture. A new import between packages is a design decision: change the table and say why in
ARCHITECTURE.md.
"""

import ast
import functools
import importlib
import re
import sys
from collections.abc import Iterator
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parent.parent

# A package may import itself and the packages listed. The longest matching prefix names a module's package.
MAY_IMPORT: dict[str, set[str]] = {
    "coordination": {"coordination.client", "coordination.errors", "coordination.secret"},
    "coordination.__main__": {"coordination.cli"},
    "coordination.cli": {"coordination.properties", "coordination.server", "coordination.tools"},
    "coordination.connect_string": {"coordination.errors", "coordination.paths"},
    "coordination.durable_file": {"coordination.faults"},
    "coordination.durations": set(),
    "coordination.errors": set(),
    "coordination.faults": set(),
    "coordination.moved_modules": set(),
    "coordination.paths": {"coordination.errors"},
    "coordination.ports": set(),
    "coordination.properties": set(),
    "coordination.secret": set(),
    "coordination.text_files": {"coordination.durable_file"},
    "coordination.tls": {"coordination.secret"},
    "coordination.wire": {"coordination.errors"},
    "coordination.auth": {"coordination.errors", "coordination.secret", "coordination.wire"},
    "coordination.tree": {"coordination.errors", "coordination.wire"},
    "coordination.processors": {
        "coordination.errors",
        "coordination.paths",
        "coordination.wire",
        "coordination.auth",
        "coordination.tree",
    },
    "coordination.storage": {"coordination.durable_file", "coordination.faults"},
    "coordination.zab": {"coordination.errors", "coordination.wire"},
    "coordination.server": {
        "coordination.durable_file",
        "coordination.errors",
        "coordination.faults",
        "coordination.wire",
        "coordination.auth",
        "coordination.secret",
        "coordination.tree",
        "coordination.ports",
        "coordination.processors",
        "coordination.properties",
        "coordination.storage",
        "coordination.tls",
        "coordination.zab",
    },
    "coordination.client": {
        "coordination.auth",
        "coordination.connect_string",
        "coordination.errors",
        "coordination.faults",
        "coordination.paths",
        "coordination.secret",
        "coordination.wire",
    },
    "coordination.recipes": {
        "coordination.client",
        "coordination.errors",
        "coordination.moved_modules",
        "coordination.paths",
    },
    "coordination.discovery": {
        "coordination.client",
        "coordination.errors",
        "coordination.moved_modules",
        "coordination.paths",
        "coordination.recipes",
    },
    "coordination.testing": {
        "coordination.client",
        "coordination.moved_modules",
        "coordination.secret",
        "coordination.wire",
    },
    "coordination.tools": {
        "coordination",  # and recipes, discovery: only for their commands, because kazoo and trio start slowly
        "coordination.recipes",
        "coordination.discovery",
        "coordination.connect_string",
        "coordination.durable_file",
        "coordination.durations",
        "coordination.errors",
        "coordination.paths",
        "coordination.wire",
        "coordination.auth",
        "coordination.tree",
        "coordination.properties",
        "coordination.storage",
        "coordination.tls",
    },
    "brokerdemo": {"brokerdemo.version"},
    "brokerdemo.__main__": {"brokerdemo.broker", "brokerdemo.cli", "brokerdemo.cluster", "coordination.__main__"},
    "brokerdemo.version": set(),
    "brokerdemo.durations": {"coordination.durations"},
    "brokerdemo.znode_value": set(),
    "brokerdemo.znodes": {"brokerdemo.znode_value"},
    "brokerdemo.internal_topics": set(),
    "brokerdemo.controller": {"brokerdemo.internal_topics", "brokerdemo.znodes"},
    "brokerdemo.kafka": {"brokerdemo.durations", "coordination.moved_modules"},
    "brokerdemo.replication": {"brokerdemo.kafka", "brokerdemo.znodes"},
    "brokerdemo.coordinator_records": {"brokerdemo.kafka"},
    "brokerdemo.group_coordinator": {
        "brokerdemo.coordinator_records",
        "brokerdemo.internal_topics",
        "brokerdemo.kafka",
    },
    "brokerdemo.transaction_coordinator": {
        "brokerdemo.coordinator_records",
        "brokerdemo.internal_topics",
        "brokerdemo.kafka",
    },
    "brokerdemo.storage": {
        "brokerdemo.kafka",
        "brokerdemo.replication",
        "coordination.durable_file",
        "coordination.faults",
        "coordination.storage",
    },
    "brokerdemo.observe": {"brokerdemo.internal_topics", "brokerdemo.kafka"},
    "brokerdemo.migrations": {
        "brokerdemo.znode_value",
        "brokerdemo.znodes",
        "coordination",
        "coordination.durable_file",
        "coordination.storage",  # how a newer format is rejected
    },
    "brokerdemo.broker": {
        "brokerdemo.durations",
        "brokerdemo.migrations",
        "brokerdemo.znodes",
        "brokerdemo.client",  # brokers ask each other
        "brokerdemo.controller",
        "brokerdemo.group_coordinator",
        "brokerdemo.coordinator_records",
        "brokerdemo.kafka",
        "brokerdemo.internal_topics",
        "brokerdemo.replication",
        "brokerdemo.storage",
        "brokerdemo.transaction_coordinator",
        "brokerdemo.observe",
        "coordination",
        "coordination.durable_file",
        "coordination.faults",
        "coordination.ports",
        "coordination.storage",  # the lock on a data directory
    },
    "brokerdemo.client": {
        "brokerdemo.internal_topics",
        "brokerdemo.kafka",
        "coordination.auth",  # the user in a `sasl.jaas.config`
        "coordination.faults",
    },
    "brokerdemo.prober": {"brokerdemo.client", "brokerdemo.kafka"},
    "brokerdemo.cluster": {
        "brokerdemo",
        "brokerdemo.client",  # finds the coordinators of groups
        "brokerdemo.kafka",  # validates request faults
        "brokerdemo.durations",
        "brokerdemo.znodes",
        "brokerdemo.controller",
        "brokerdemo.observe",
        "brokerdemo.internal_topics",
        "brokerdemo.broker",
        "brokerdemo.prober",
        "coordination",
        "coordination.__main__",
        "coordination.durable_file",
        "coordination.faults",
        "coordination.ports",
    },
    "brokerdemo.dashboard": {"brokerdemo.cluster", "brokerdemo.observe", "brokerdemo.internal_topics"},
    "brokerdemo.external": {
        "brokerdemo.internal_topics",
        "coordination.properties",
        "brokerdemo.client",
        "brokerdemo.cluster",
        "brokerdemo.kafka",
        "brokerdemo.observe",
        "brokerdemo.prober",
    },
    "brokerdemo.scenario": {
        "brokerdemo",
        "brokerdemo.durations",
        "brokerdemo.observe",
        "brokerdemo.certify",  # `watch()` judges the clients of a test
        "brokerdemo.cluster",
        "brokerdemo.broker",  # reads the tally of a request fault
        "brokerdemo.dashboard",
        "brokerdemo.external",
        "brokerdemo.kafka",  # the checker reads the logs of the brokers
        "brokerdemo.client",  # what a test has left in topics and groups is found like this, and in znodes
        "brokerdemo.internal_topics",
        "brokerdemo.scenario.brokers_fixture",
        "brokerdemo.scenario.synchronous_cluster",
        "brokerdemo.znodes",
        "coordination",
        "coordination.durable_file",
    },
    "brokerdemo.scenario.brokers_fixture": {
        "brokerdemo.cluster",
        "brokerdemo.external",
        "brokerdemo.scenario",
        "brokerdemo.scenario.synchronous_cluster",
        "brokerdemo.durations",
        "coordination.testing",  # the `zookeeper` fixture is its server
    },
    "brokerdemo.scenario.synchronous_cluster": {
        "brokerdemo.certify",  # judges the clients of a test
        "brokerdemo.cluster",
        "brokerdemo.external",
        "brokerdemo.scenario",
        "brokerdemo.durations",
    },
    "brokerdemo.certify": {
        "brokerdemo.client",  # writes the feed, and reads topics back
        "brokerdemo.durations",
        "brokerdemo.kafka",
        "brokerdemo.cluster",
        "brokerdemo.scenario",
        "brokerdemo.external",  # parses addresses
    },
    "brokerdemo.explore": {
        "brokerdemo.certify",  # runs the program, and matches its outputs to its inputs
        "brokerdemo.client",
        "brokerdemo.cluster",
        "brokerdemo.external",
        "brokerdemo.kafka",
        "brokerdemo.observe",
        "brokerdemo.scenario",
    },
    "brokerdemo.exercise": {
        "brokerdemo.cluster",
        "brokerdemo.scenario",  # a check has the methods of a scenario
        "coordination",
        "coordination.discovery",  # programs of students may use both, and must not load them with clocks of their own
        "coordination.recipes",
        "coordination.testing",  # programs of students use a server of their own
        "coordination.client",  # the referee expires the session of its victim
        "coordination.wire",  # a proxy records their requests
        "coordination.errors",
        "brokerdemo.observe",  # a failed check is drawn as a sequence diagram
    },
    "brokerdemo.cli": {
        "brokerdemo",
        "brokerdemo.certify",
        "brokerdemo.exercise",
        "brokerdemo.explore",
        "brokerdemo.external",
        "brokerdemo.client",
        "brokerdemo.controller",  # `reassign plan` places replicas as the controller does
        "brokerdemo.durations",
        "brokerdemo.observe",
        "brokerdemo.cluster",
        "brokerdemo.kafka",  # `produce` and `consume` read and write records
        "brokerdemo.dashboard",
        "brokerdemo.scenario",
        "brokerdemo.znodes",  # `produce` and `consume` know which names a topic can have
        "coordination.__main__",  # `brokerdemo zk` is `coordination cli`
        "coordination.tools",  # `run` guards a process group as `coordination lock` does
    },
}
ANY_MAY_IMPORT = {"coordination.text_files"}  # the one reader of users' files

SANS_IO = (
    "coordination.connect_string",
    "coordination.errors",
    "coordination.paths",
    "coordination.secret",
    "coordination.wire",
    "coordination.auth",
    "coordination.tree",
    "coordination.processors",
    "coordination.zab",
    "brokerdemo.znode_value",
    "brokerdemo.znodes",
    "brokerdemo.controller",
    "brokerdemo.group_coordinator",
    "brokerdemo.coordinator_records",
    "brokerdemo.kafka",
    "brokerdemo.replication",
    "brokerdemo.client.consumer",
    "brokerdemo.client.partitions",
    "brokerdemo.client.producer",
    "brokerdemo.certify.advice",
    "brokerdemo.certify.expectations",
    "brokerdemo.certify.findings",
    "brokerdemo.certify.history",
    "brokerdemo.certify.matching",
    "brokerdemo.certify.reads",
    "brokerdemo.certify.records",
    "brokerdemo.explore.known_bugs",
    "brokerdemo.explore.points",
    "brokerdemo.explore.reference",
    "brokerdemo.explore.trace",
    "brokerdemo.explore.verdict",
    "brokerdemo.transaction_coordinator",
    "brokerdemo.prober.history",
    "brokerdemo.prober.producer",
)
WORLD = {"asyncio", "kazoo", "logging", "os", "random", "secrets", "select", "socket", "structlog", "subprocess"} | {
    "threading",
    "time",
    "trio",
    "uuid",
}


def modules() -> Iterator[tuple[str, Path]]:
    for package in ("coordination", "brokerdemo"):
        for path in sorted((ROOT / package).rglob("*.py")):
            parts = path.relative_to(ROOT).with_suffix("").parts
            yield ".".join(parts[:-1] if parts[-1] == "__init__" else parts), path


MODULES = dict(modules())


def package_of(module: str) -> str:
    found = [package for package in MAY_IMPORT if module == package or module.startswith(package + ".")]
    return max(found, key=len)


@functools.cache
def parsed(module: str) -> ast.Module:
    return ast.parse(MODULES[module].read_text())


def imports_of(module: str) -> Iterator[tuple[str, int]]:
    """Every absolute module a file imports, at any depth, with its line."""
    package = module if MODULES[module].name == "__init__.py" else module.rpartition(".")[0]
    for node in ast.walk(parsed(module)):
        if isinstance(node, ast.Import):
            for alias in node.names:
                yield alias.name, node.lineno
        elif isinstance(node, ast.ImportFrom):
            base = node.module or ""
            if node.level:
                anchor = package.split(".")[: len(package.split(".")) - node.level + 1]
                base = ".".join([*anchor, base] if base else anchor)
            for alias in node.names:
                inner = f"{base}.{alias.name}"
                yield (inner if inner in MODULES else base), node.lineno


@functools.cache
def arrows() -> set[tuple[str, str, int]]:
    """Module, what it imports of this project, and the line."""
    return {
        (module, target, line)
        for module in MODULES
        for target, line in imports_of(module)
        if target.split(".")[0] in ("coordination", "brokerdemo")
    }


def test_imports_point_downwards() -> None:
    wrong = [
        f"{MODULES[module].relative_to(ROOT)}:{line} imports {target}: {package_of(module)} may not import it"
        for module, target, line in sorted(arrows())
        if package_of(target) not in {package_of(module), *MAY_IMPORT[package_of(module)], *ANY_MAY_IMPORT}
    ]
    assert wrong == []


def test_every_allowed_import_is_used() -> None:
    used = {(package_of(module), package_of(target)) for module, target, _ in arrows()}
    unused = [f"{package} -> {target}" for package in MAY_IMPORT for target in sorted(MAY_IMPORT[package])]
    assert [arrow for arrow in unused if tuple(arrow.split(" -> ")) not in used] == []


def test_modules_do_not_import_each_other_in_a_circle() -> None:
    graph: dict[str, set[str]] = {module: set() for module in MODULES}
    for module, target, _ in arrows():
        if target in MODULES and target != module:
            graph[module].add(target)
    try:
        tuple(TopologicalSorter(graph).static_order())
    except CycleError as error:
        pytest.fail(" -> ".join(error.args[1]))


def test_sans_io_packages_do_no_io() -> None:
    wrong = [
        f"{MODULES[module].relative_to(ROOT)}:{line} imports {target}"
        for module in MODULES
        if module.startswith(SANS_IO)
        for target, line in imports_of(module)
        if target.split(".")[0] in WORLD
    ]
    assert wrong == []


def test_a_handler_is_in_the_file_named_like_that_of_its_messages() -> None:
    handlers = importlib.import_module("brokerdemo.broker.listener").HANDLERS
    files = {
        api.name: {api.request.__module__.rpartition(".")[2], handler.__module__.rpartition(".")[2]}
        for api, handler in handlers.items()
    }
    assert files["Produce"] == {"produce"}
    assert {name: both for name, both in files.items() if len(both) > 1} == {}


def test_every_module_has_a_docstring() -> None:
    assert [module for module in MODULES if not ast.get_docstring(parsed(module))] == []


def test_prose_names_only_files_that_exist() -> None:
    folders = ("coordination", "brokerdemo", "scenarios", "exercises", "examples", "tests", "bench")
    paths = [path.parts for folder in folders for path in (ROOT / folder).rglob("*.py")]
    existing = {"/".join(parts[start:]) for parts in paths for start in range(len(parts))}
    prose = {path: ast.get_docstring(parsed(module)) or "" for module, path in MODULES.items()}
    prose |= {path: path.read_text() for path in (*ROOT.glob("*.md"), *ROOT.glob("docs/*.md"))}
    for page in ("tutorial.md", "certify.md", "teaching.md"):
        del prose[ROOT / "docs" / page]  # their readers write files of their own
    named = [(path, name) for path, text in prose.items() for name in re.findall(r"\b(?:\w+/)*\w+\.py\b", text)]
    assert [f"{path.relative_to(ROOT)} names {name}" for path, name in named if name not in existing] == []


def test_the_folders_of_the_tests_mirror_the_packages() -> None:
    folders = {
        test.parent for package in ("coordination", "brokerdemo") for test in ROOT.glob(f"tests/{package}/*/*.py")
    }
    assert {".".join(folder.parts[-2:]) for folder in folders} - MODULES.keys() == set()


def test_the_table_names_real_packages() -> None:
    assert [p for p in MAY_IMPORT if not any(m == p or m.startswith(p + ".") for m in MODULES)] == []


def test_asserts_are_on() -> None:
    """Invariants are asserts; the suite must not run under -O."""
    assert sys.flags.optimize == 0
