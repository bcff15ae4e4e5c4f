"""progress.ndjson still works after an editor has saved it, and one invalid file does not stop the class report."""

import pytest

from brokerdemo.cli.exercise import report
from brokerdemo.common.errors import ClusterError
from brokerdemo.exercise.progress import ProgressFile

PASSED = '{"at": "2026-01-01T10:00:00", "exercise": "07_lock", "did": "checked", "verdict": "passed", "seed": 3}'


@pytest.mark.parametrize(
    "content",
    [PASSED.encode(), f"\r\n{PASSED}\r\n\r\n".encode("utf-16"), f"{PASSED}{PASSED}\n".encode("utf-8-sig")],
    ids=["no final newline", "utf-16", "joined by an earlier release"],
)
def test_an_entry_is_appended_to_a_file_that_an_editor_has_saved(content, tmp_path):
    (file := tmp_path / "progress.ndjson").write_bytes(content)
    ProgressFile(file).add("07_lock", "predicted", choice="a\u2028b", right=False)
    done = ProgressFile(file).of("07_lock")
    assert (done.passed, done.prediction["choice"]) == (True, "a\u2028b")


@pytest.mark.parametrize("line", ["[]", "{", '{"exercise": 7, "did": "began"}', '{"exercise": "a", "did": "checked"}'])
def test_the_report_leaves_out_no_invalid_file(line, tmp_path, capsys):
    (good := tmp_path / "good").write_text(PASSED)
    (odd := tmp_path / "odd").write_text(f"{PASSED}\n{line}\n")
    with pytest.raises(ClusterError, match=r"(?s)not a progress file.*odd:2: "):
        report([good, odd])
    assert capsys.readouterr().out == ""
