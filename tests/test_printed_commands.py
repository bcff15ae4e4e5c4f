"""A suggested command can be pasted into a shell, whatever characters its paths contain."""

import re
import subprocess
from pathlib import Path

import pytest

from coordination import errors
from coordination.cli import main
from coordination.tools.shell.hints import Hints
from coordination.tools.shell.shell import split_line

pytestmark = pytest.mark.processes

NAMES = ["my data", "bob's (old) data", 'a "$b" `c` \\ *; d\'s']


def words_of(command: str) -> list[str]:
    """Return the arguments that a shell passes to a command."""
    return subprocess.check_output(["sh", "-c", f"printf '%s\\n' {command}"], text=True).splitlines()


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


@pytest.mark.parametrize("name", NAMES)
def test_a_znode_is_one_word(name: str) -> None:
    command = Hints(client=None).for_error(errors.NotEmptyError(path=f"/{name}"), ["delete"]).partition(": ")[2]
    assert words_of(command) == ["deleteall", f"/{name}"]
    assert '"' in name or split_line(command) == ["deleteall", f"/{name}"]  # zkCli has no escapes
