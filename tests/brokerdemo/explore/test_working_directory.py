"""A command keeps working in an empty directory."""

import shlex

import pytest

from brokerdemo.explore.working_directory import with_absolute_paths


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("python app.py orders", "python ~/app.py orders"),
        ("python 'app.py' --config=app.py", "python ~/app.py --config=~/app.py"),
        ("java -cp python:missing Main", "java -cp ~/python:missing Main"),
        ("cd . && python app.py", "cd ~/. && python app.py"),
    ],
)
def test_paths_in_a_command_survive_the_change_of_directory(tmp_path, command, expected):
    origin = tmp_path / "my project"
    (origin / "python").mkdir(parents=True)
    (origin / "app.py").touch()
    words = shlex.split(with_absolute_paths(command, origin))
    assert [word.replace(str(origin), "~") for word in words] == expected.split()
