"""Changes in the working directory of a run."""

import subprocess
import sys

import pytest

from brokerdemo.testing.explore.running.working_directory import FileWatcher, files_open_outside


def test_a_scan_notices_new_and_written_files(tmp_path):
    watcher, file = FileWatcher(tmp_path), tmp_path / "state/file"
    assert watcher.is_due is True
    assert watcher.has_changed() is False
    file.parent.mkdir()
    for text in ("", "more"):
        file.write_text(text)
        assert watcher.has_changed() is True
        assert watcher.has_changed() is False


@pytest.mark.processes
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells the mode of an open file")
def test_only_files_that_the_group_writes_outside_its_directory_are_named(tmp_path):
    (work := tmp_path / "work").mkdir()
    (tmp_path / "input").touch()
    script = "exec 3>inside 4>>../state 5<../input; echo; read line"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL}
    with subprocess.Popen(["sh", "-c", script], cwd=work, process_group=0, **pipes) as program:
        program.stdout.readline()
        with (tmp_path / "of another group").open("w"):
            assert files_open_outside(program.pid, work) == [str(tmp_path / "state")]
