"""Changes in the working directory of a run."""

from brokerdemo.explore.working_directory import FileWatcher


def test_a_scan_notices_new_and_written_files(tmp_path):
    watcher, file = FileWatcher(tmp_path), tmp_path / "state/file"
    assert watcher.is_due is True
    assert watcher.has_changed() is False
    file.parent.mkdir()
    for text in ("", "more"):
        file.write_text(text)
        assert watcher.has_changed() is True
        assert watcher.has_changed() is False
