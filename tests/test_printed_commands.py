"""A suggested command is valid, names the user's cluster, and can be pasted into a shell whatever its paths contain."""

import ast
import re
import shlex
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
import typer

import brokerdemo
from brokerdemo.cli import COMMANDS
from brokerdemo.common.suggestions import Selection, suggest
from coordination import errors
from coordination.cli import main
from coordination.tools.shell.hints import Hints
from coordination.tools.shell.shell import split_line
from tests.docs.command_lines import check_parses

NAMES = ["my data", "bob's (old) data", 'a "$b" `c` \\ *; d\'s']


def words_of(command: str) -> list[str]:
    """Return the arguments that a shell passes to a command."""
    return subprocess.check_output(["sh", "-c", f"printf '%s\\n' {command}"], text=True).splitlines()


@pytest.mark.processes
@pytest.mark.parametrize("name", NAMES)
@pytest.mark.parametrize(
    ("words", "file", "suggestion"),
    [
        ("log dump {}", "other", "ls"),
        ("doctor {}/version-2", "version-2/log.1", "coordination doctor"),
    ],
)
def test_a_directory_is_one_word(tmp_path: Path, capfd, name: str, words: str, file: str, suggestion: str) -> None:
    directory = tmp_path / name
    (directory / file).parent.mkdir(parents=True)
    (directory / file).write_bytes(b"this is not a transaction log")
    main([word.replace("{}", str(directory)) for word in words.split()])
    (command,) = re.findall(rf"\b{suggestion} .*", "".join(capfd.readouterr()))
    (argument,) = words_of(command)[len(suggestion.split()) :]
    assert Path(argument).is_relative_to(directory)


@pytest.mark.processes
@pytest.mark.parametrize("name", NAMES)
def test_a_znode_is_one_word(name: str) -> None:
    command = Hints(client=None).for_error(errors.NotEmptyError(path=f"/{name}"), ["delete"]).partition(": ")[2]
    assert words_of(command) == ["deleteall", f"/{name}"]
    assert '"' in name or split_line(command) == ["deleteall", f"/{name}"]  # zkCli has no escapes


@pytest.mark.processes
@pytest.mark.parametrize("name", NAMES)
def test_an_argument_of_a_suggestion_is_one_word(name: str) -> None:
    assert words_of(suggest("up", "--data", Path(name))) == ["brokerdemo", "up", "--data", name]


# --- the suggestions in the source

PACKAGE = Path(brokerdemo.__file__).parent
WITHOUT_SELECTION = ("broker", "dashboard", "pytest_plugin")
"""These packages run in processes that know nothing of a command's options."""
ON_A_CLUSTER = COMMANDS.keys() - {"certify", "doctor", "exercise", "explore", "run", "scenario", "version"}
NO_SUGGESTIONS = {("cli/app.py", "brokerdemo up"), ("cluster/operations/settings.py", "brokerdemo up")}
"""The examples of the main help, and the name of a setting's source."""


def nodes_in(node: ast.AST, is_in_function: bool = False) -> Iterator[tuple[ast.AST, bool]]:
    """Yield each node, and whether it is in a function. Skip docstrings, and `add`, which has a command's help."""
    for child in ast.iter_child_nodes(node):
        match child:
            case ast.Expr(ast.Constant()) | ast.FunctionDef("add", ast.arguments(args=[ast.arg("app")])):
                continue
        yield child, is_in_function
        yield from nodes_in(child, is_in_function or isinstance(child, ast.FunctionDef | ast.AsyncFunctionDef))


@pytest.fixture(scope="module")
def source() -> list[tuple[str, ast.AST, bool]]:
    names = (path.relative_to(PACKAGE) for path in PACKAGE.rglob("*.py"))
    trees = {name: ast.parse((PACKAGE / name).read_text()) for name in names if name.parts[0] not in WITHOUT_SELECTION}
    return [(name.as_posix(), *found) for name, tree in trees.items() for found in nodes_in(tree)]


def is_suggestion(node: ast.AST) -> bool:
    return isinstance(node, ast.Call) and isinstance(node.func, ast.Name) and node.func.id == "suggest"


def test_no_command_for_a_cluster_is_written_as_text(source) -> None:
    """Use `suggest`. A command that lacks the user's --cluster would act on another cluster."""
    command = re.compile(rf"\bbrokerdemo (?:{'|'.join(ON_A_CLUSTER)})(?![\w'])")
    texts = ((name, str(node.value)) for name, node, _ in source if isinstance(node, ast.Constant))
    assert {(name, found[0]) for name, text in texts if (found := command.search(text))} == NO_SUGGESTIONS


def test_no_suggestion_is_made_before_the_options_are_known(source) -> None:
    assert [name for name, node, is_in_function in source if is_suggestion(node) and not is_in_function] == []


@pytest.mark.parametrize("selection", [Selection("two"), Selection("", "localhost:1", "my file")], ids=["named", "any"])
def test_every_suggestion_parses(source, selection: Selection) -> None:
    """A computed argument is replaced by 1. A command whose name or options are computed is left out."""
    checked = 0
    for call in (node for _, node, _ in source if is_suggestion(node)):
        words = [str(word.value) if isinstance(word, ast.Constant) else "1" for word in call.args]
        has_computed_option = any(ast.unparse(word).startswith("f'--") for word in call.args)
        if words[0] != "1" and not has_computed_option and not any(isinstance(w, ast.Starred) for w in call.args):
            checked += 1
            try:
                check_parses(shlex.split(selection.command(*words)))
            except typer.Exit:
                assert "--help" in words
    assert checked > 150
