"""The report directories of failed tests."""

from pathlib import Path

from brokerdemo.harness.evidence_folder import folder_for


def test_each_test_has_a_folder_of_its_own_also_in_the_next_run(tmp_path: Path) -> None:
    tests = ["test_shop.py::test_rule[a<b]", "test_shop.py::test_rule[a>b]", "a" + "注文" * 90, "b" + "注文" * 90, ".."]
    folders = [folder_for(test, tmp_path) for test in tests]
    assert folders[0].name == "test_shop.py-test_rule-a-b"
    assert sorted(folders) == sorted(tmp_path.iterdir())
    assert [folder_for(test, tmp_path) for test in reversed(tests)] == folders[::-1]
