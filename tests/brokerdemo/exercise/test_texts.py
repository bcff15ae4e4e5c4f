"""What the texts of all exercises have, so that no check ends without a sentence."""

import re

import pytest

from brokerdemo.exercise.texts import COMMON, Exercise, exercises, page, wrapped

EXERCISES = exercises()


@pytest.mark.parametrize("one", EXERCISES, ids=lambda one: one.name)
def test_an_exercise_is_complete(one: Exercise) -> None:
    assert sum(choice.is_right for choice in one.choices) == 1
    assert len(one.choices) >= 3
    assert len(one.hints) >= 2
    for section in ("Task", "Explanation"):
        assert one.text(section)
    assert one.solution.exists()
    assert one.wrong


@pytest.mark.parametrize("one", EXERCISES, ids=lambda one: one.name)
def test_each_verdict_has_a_sentence(one: Exercise) -> None:
    sentences = set(re.findall(r"^- (\w+): ", one.text("Verdicts"), re.MULTILINE)) | set(COMMON)
    check = (one.directory / "check.py").read_text()
    named = {*re.findall(r'Failed\(\s*"(\w+)"', check), *re.findall(r'until\(.*, "(\w+)"', check), "passed"}
    for path in one.wrong:
        found = re.match(r"# (\w+(?:, \w+)*): \S", path.read_text())
        assert found, f"{path} has to begin with its verdict"
        named |= set(found[1].split(", "))
    assert named <= sentences


def test_text_fits_the_terminal_and_code_keeps_its_lines() -> None:
    text = "A paragraph that is\nwrapped.\n\n    code  stays\n\n- an item that\n  goes on\n- another"
    assert list(wrapped(text, 20)) == [
        *("A paragraph that is", "wrapped.", "", "    code  stays", ""),
        *("- an item that goes", "  on", "- another"),
    ]


def test_the_sheet_has_every_question_and_no_markup_of_its_texts() -> None:
    sheet = page(EXERCISES)
    assert sheet.count("<section>") == len(EXERCISES)
    assert "`" not in sheet
