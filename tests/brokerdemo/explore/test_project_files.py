"""A command finds the project's files from an empty directory, and a setup or a feed command cannot change them."""

import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from brokerdemo.explore.project_files import PrivateCopies, missed_file, with_absolute_paths

FILES = {
    "app.cfg": "config",
    "shop.db": "rows",
    "shop.db-wal": "more rows",
    "data/notes.txt": "notes",
    "data/old/2025.txt": "archive",
    "tools/seed.py": "import words; print(words.GREETING, end='')",
    "tools/words.py": "GREETING = 'hello'",
    "setup.sh": '#!/bin/sh\ncat "$(dirname "$0")/app.cfg"',
    "../sibling/schema.sql": "schema",
}


def contents(directory):
    return {str(path.relative_to(directory)): path.read_text() for path in directory.rglob("*") if path.is_file()}


@pytest.fixture
def origin(tmp_path):
    origin = tmp_path / "home/my project"
    for name, text in FILES.items():
        (origin / name).parent.mkdir(parents=True, exist_ok=True)
        (origin / name).write_text(text)
    (origin / "setup.sh").chmod(0o755)
    (origin / "current.db").symlink_to(origin / "shop.db")
    (origin / "data/link.cfg").symlink_to("../app.cfg")
    (origin / "data/cycle").symlink_to(".")
    (origin / "python").symlink_to(sys.executable)
    return origin


@pytest.fixture
def run(origin, tmp_path):
    """Run a command with private copies. Return the files of its working directory."""

    def run(command, times=1):
        (work := tmp_path / "run/work").mkdir(parents=True)
        copies = PrivateCopies(command, origin, work, tmp_path / "run/files")
        copies.create()
        for _ in range(times):
            subprocess.run(["/bin/sh", "-c", copies.command], cwd=work, check=True)
            copies.move_changes()
        copies.remove()
        return contents(work)

    return run


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("python tools/seed.py data", "python ~/tools/seed.py data"),
        ("python 'app.cfg' --config=app.cfg", "python ~/app.cfg --config=~/app.cfg"),
        ("java -cp python:missing Main", "java -cp ~/python:missing Main"),
        ("cd . && python app.cfg", "cd ~/. && python app.cfg"),
    ],
)
def test_the_program_gets_the_originals(origin, command, expected):
    words = shlex.split(with_absolute_paths(command, origin))
    assert [word.replace(str(origin), "~") for word in words] == expected.split()


@pytest.mark.parametrize(
    ("command", "written"),
    [
        ("rm -rf ./data shop.db && mkdir data", {}),
        ("rm -rf ./* && find . -mindepth 1 -delete", {}),
        ("rm -r data/* ../sibling/schema.sql", {}),
        ("rm -r ./data && mkdir ./data && touch data/notes.txt", {"data/notes.txt": ""}),
        ("echo new >shop.db; echo new >| app.cfg", {"shop.db": "new\n", "app.cfg": "new\n"}),
        ("tee shop.db* </dev/null", {"shop.db": "", "shop.db-wal": ""}),
        ("tee current.db data/link.cfg </dev/null", {"current.db": "", "data/link.cfg": ""}),
        ("dd if=app.cfg of='shop.db'", {"shop.db": "config"}),
        ("DB_PATH=shop.db sh -c ': >\"$DB_PATH\"'", {"shop.db": ""}),
        ("mv app.cfg moved", {"moved": "config"}),
        ("cp app.cfg .", {"app.cfg": "config"}),
        ("cp app.cfg ./data/", {"data/app.cfg": "config"}),
        ("mkdir data && cd data && rm -r *", {}),
        ("true; cd data && : >../shop.db", {"shop.db": ""}),
        ("./setup.sh >out", {"out": "config"}),
        ("sh -e setup.sh >out", {"out": "config"}),
        ("env ./python -B tools/seed.py >out", {"out": "hello"}),
        ("cat ../sibling/schema.sql data/old/* - <app.cfg >out", {"out": "schemaarchiveconfig"}),
    ],
)
def test_a_setup_reads_the_project_and_writes_only_to_its_working_directory(origin, run, command, written):
    before = {path: path.read_bytes() for path in origin.parent.rglob("*") if path.is_file()}
    assert run(command) == written
    assert {path: path.read_bytes() for path in origin.parent.rglob("*") if path.is_file()} == before


def test_each_call_of_a_feed_command_writes_to_the_same_file(origin, run):
    assert run("printf ! | tee -a shop.db", times=3) == {"shop.db": "rows!!!"}
    assert (origin / "shop.db").read_text() == "rows"


def test_a_command_that_begins_with_cd_runs_in_the_project(origin, run):
    assert run("cd . && rm shop.db") == {}
    assert not (origin / "shop.db").exists()


@pytest.mark.parametrize(
    ("output", "name"),
    [
        ("FileNotFoundError: [Errno 2] No such file or directory: 'app.cfg'", "app.cfg"),
        ("python: can't open file '/run/work/tools/seed.py': [Errno 2] No such file or directory", "tools/seed.py"),
        ("ModuleNotFoundError: No module named 'tools'", "tools"),
        ("java.io.FileNotFoundException: data/notes.txt (No such file or directory)", "data/notes.txt"),
        ("open data: no such file or directory", "data"),
        ("FileNotFoundError: [Errno 2] No such file or directory: 'typo.cfg'", ""),
        ("ModuleNotFoundError: No module named 'psycopg'", ""),
        ("the data was not found", ""),
        ("KeyError: 'app.cfg'", ""),
    ],
)
def test_the_empty_directory_is_blamed_only_for_a_missing_file_that_the_project_has(origin, output, name):
    assert missed_file(output, origin, Path("/run/work")) == name
