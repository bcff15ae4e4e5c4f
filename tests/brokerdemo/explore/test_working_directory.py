"""A command keeps working in an empty directory."""

import shlex

import pytest

from brokerdemo.explore.working_directory import FileWatcher, with_absolute_paths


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


def test_a_scan_notices_new_and_written_files(tmp_path):
    watcher, file = FileWatcher(tmp_path), tmp_path / "state/file"
    assert (watcher.is_due, watcher.has_changed()) == (True, False)
    file.parent.mkdir()
    for text in ("", "more"):
        file.write_text(text)
        assert (watcher.has_changed(), watcher.has_changed()) == (True, False)
