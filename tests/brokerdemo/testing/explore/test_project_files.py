"""A command finds the project's files from an empty directory, and a setup or a feed command cannot change them."""

import shlex
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest

from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.testing.explore.running.project_files import with_absolute_paths
from brokerdemo.testing.explore.running.run_files import RunFiles
from brokerdemo.testing.harness.programs import tree_size

FILES = {
    "app.cfg": "config",
    "shop.db": "rows",
    "shop.db-wal": "more rows",
    "data/notes.txt": "notes",
    "data/old/2025.txt": "archive",
    "tools/seed.py": "import words; print(words.GREETING, end='')",
    "tools/words.py": "GREETING = 'hello'",
    "tools/reset.sh": "up=.; rm -r $up$up/data/*; : >$up$up/app.cfg",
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
    """Run a setup, a feed command and a program. Return the files of their working directory."""

    def run(setup, feed="", program="", times=1):
        (work := tmp_path / "run/work").mkdir(parents=True)
        files = RunFiles(origin, work, tmp_path / "run/files", helpers=(setup, feed), programs=(program,))
        files.create()
        assert [path for path in tmp_path.glob("run/**/*") if path.resolve().is_relative_to(origin.parent)] == []
        subprocess.run(["/bin/sh", "-c", files.for_helper(setup)], cwd=work, check=True)
        files.share()
        for _ in range(times):
            subprocess.run(["/bin/sh", "-c", files.for_helper(feed)], cwd=work, check=True)
            files.move_changes()
        subprocess.run(["/bin/sh", "-c", files.for_program(program)], cwd=work, check=True)
        files.remove()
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


@pytest.mark.processes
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
        ("mkdir out && cd tools && sh reset.sh", {}),
        ("true && cd . && rm -r data app.cfg", {}),
        ("true;cd . && rm -r data app.cfg", {}),
        ("true && (cd . && rm -r data app.cfg)", {}),
        ("env -C ./tools sh reset.sh", {}),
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


@pytest.mark.processes
def test_each_call_of_a_feed_command_writes_to_the_same_file(origin, run):
    assert run("", "printf ! | tee -a shop.db", times=3) == {"shop.db": "rows!!!"}
    assert (origin / "shop.db").read_text() == "rows"


@pytest.mark.processes
@pytest.mark.parametrize(
    ("setup", "feed", "program", "seen"),
    [
        (": > app.cfg", "printf new >> app.cfg", "cat app.cfg", "new"),
        ("", "printf ! >> app.cfg", "cat ./app.cfg", "config!"),
        ("", "printf ! | tee -a data/notes.txt", "cat data/notes.txt", "notes!"),
        ("rm -r ./data && mkdir data", "touch data/new", "ls ./data", "new\n"),
        ("rm data/notes.txt", "touch data/old/$((1 + 1))", "ls ./data/old", "2\n2025.txt\n"),
        ("rm app.cfg", "", "test ! -e app.cfg", ""),
        ("cat app.cfg", "", "printf ! >> app.cfg; cat app.cfg", "config!"),
        ("printf new > ../sibling/schema.sql", "", "cat ../sibling/schema.sql", "new"),
        ("name=app; printf new > $name.cfg", "", "cat app.cfg", "new"),
        ("env -C ./tools sh reset.sh", "", "cat app.cfg; ls ./data", ""),
        ("echo 'printf new' | tee setup.sh", "", "./setup.sh", "new"),
        ("cat tools/seed.py", "", f"{sys.executable} -B tools/seed.py", "hello"),
        ("printf new > shop.db", "", "cat app.cfg", "config"),
    ],
)
def test_all_commands_get_the_same_file_for_one_name(origin, run, setup, feed, program, seen):
    (origin / "python").unlink()
    before = contents(origin.parent)
    assert run(setup, feed, f"({program}) >out")["out"] == seen
    assert contents(origin.parent) == before


@pytest.mark.processes
def test_a_shared_file_stays_in_the_working_directory_as_evidence(run):
    assert run(": > app.cfg", program="printf new >> app.cfg") == {"app.cfg": "new"}


@pytest.mark.processes
def test_sqlite_reads_the_rows_in_the_write_ahead_log_of_a_copy(origin, run, monkeypatch):
    monkeypatch.setattr(tree_size, "BYTES_MAX", 1)
    count = "import sys, sqlite3; print(*sqlite3.connect(sys.argv[1]).execute('select * from t'))"
    with closing(sqlite3.connect(origin / "open.db")) as database:
        database.executescript("pragma journal_mode=wal; create table t(n); insert into t values (7)")
        assert run(f'./python -c "{count}" open.db >out; rm open.db*')["out"] == "(7,)\n"


def test_large_neighbours_and_hidden_directories_are_not_copied(origin, tmp_path, monkeypatch):
    monkeypatch.setattr(tree_size, "BYTES_MAX", 1000)
    (origin / "data/old/dump").write_bytes(bytes(2000))
    (origin / ".git").mkdir()
    files = RunFiles(origin, tmp_path / "work", tmp_path / "files", helpers=["cat app.cfg"], programs=[])
    files.create()
    copied = {path.name for path in (tmp_path / "files").rglob("*")}
    assert files.left_out == [origin / "data"]
    assert copied & {"words.py", "data", ".git"} == {"words.py"}


@pytest.mark.processes
@pytest.mark.parametrize(
    ("setup", "feed"),
    [(": > app.cfg", ""), ("rm app.cfg", ""), ("rm ./data/notes.txt ./data -r", ""), ("", "date >> app.cfg")],
)
def test_a_helper_must_not_change_a_file_of_which_the_program_gets_the_original(run, setup, feed):
    with pytest.raises(ClusterError, match="means two files") as raised:
        run(setup, feed, "cd . && cat ./app.cfg && ls data")
    assert raised.value.code == Code.USAGE


@pytest.mark.processes
def test_a_helper_may_read_a_file_of_which_the_program_gets_the_original(run):
    assert run("cat app.cfg > seen", "cat app.cfg >> seen", "cd . && cat ./app.cfg") == {"seen": "configconfig"}


@pytest.mark.processes
def test_a_command_that_begins_with_cd_runs_in_the_project(origin, run):
    assert run("cd . && rm shop.db") == {}
    assert not (origin / "shop.db").exists()
