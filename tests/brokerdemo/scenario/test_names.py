"""Users' names of tests, scenarios and files stay what they are."""

import unicodedata
from pathlib import Path
from xml.etree import ElementTree

import pytest

from brokerdemo.harness.evidence_folder import folder_for
from tests.brokerdemo.scenario.test_runs import run


def test_each_test_has_a_folder_of_its_own_also_in_the_next_run(tmp_path: Path) -> None:
    tests = ["test_shop.py::test_rule[a<b]", "test_shop.py::test_rule[a>b]", "a" + "注文" * 90, "b" + "注文" * 90, ".."]
    folders = [folder_for(test, tmp_path) for test in tests]
    assert folders[0].name == "test_shop.py-test_rule-a-b"
    assert sorted(folders) == sorted(tmp_path.iterdir())
    assert [folder_for(test, tmp_path) for test in reversed(tests)] == folders[::-1]


def test_scenarios_with_any_name_run_and_share_one_junit_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("BROKERDEMO_HOME", str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path)
    story = "from brokerdemo.scenario import scenario\n@scenario(brokers=1, topics={{}})\nasync def {}(cluster): {}\n"
    Path("scenarios").mkdir()
    Path("scenarios/other.py").write_bytes("# für später".encode("cp1252"))
    Path("scenarios/mine.py").write_text(story.format("réplica", "pass"), "utf-8")
    Path("anna's story.py").write_text(story.format("注文", "assert False"), "utf-8")
    code, out, err = run(unicodedata.normalize("NFD", "réplica"), "anna's story.py", "--junit", "new/folder/junit.xml")
    assert code == 10, out + err
    suites = ElementTree.parse("new/folder/junit.xml").getroot()
    assert [(one.get("name"), one.get("failures")) for one in suites] == [
        ("brokerdemo.réplica", "0"),
        ("brokerdemo.注文", "1"),
    ]
    assert """anna'"'"'s story.py' --seed 42""" in out
