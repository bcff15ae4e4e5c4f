"""Parsing and rendering of `exercise.md`, and the completeness of the built-in exercises' texts."""

import re
from collections import Counter

import pytest

from brokerdemo.common.errors import ClusterError
from brokerdemo.exercise.markdown import inline_html, wrapped
from brokerdemo.exercise.texts import COMMON, Exercise, exercises, page

EXERCISES = exercises()


@pytest.mark.parametrize("shipped", EXERCISES, ids=lambda shipped: shipped.name)
def test_an_exercise_is_complete(shipped: Exercise) -> None:
    assert sum(choice.is_right for choice in shipped.choices) == 1
    assert len(shipped.choices) >= 3
    assert len(shipped.hints) >= 2
    assert all(len(line) <= 100 for line in (shipped.directory / "exercise.md").read_text().splitlines())
    for section in ("Task", "Explanation"):
        assert shipped.text(section)
    assert shipped.solution.exists()
    assert shipped.wrong


@pytest.mark.parametrize("shipped", EXERCISES, ids=lambda shipped: shipped.name)
def test_each_verdict_has_a_sentence(shipped: Exercise) -> None:
    sentences = set(re.findall(r"^- (\w+): ", shipped.text("Verdicts"), re.MULTILINE)) | set(COMMON)
    check = (shipped.directory / "check.py").read_text()
    named = {*re.findall(r'Failed\(\s*"(\w+)"', check), *re.findall(r'until\(.*, "(\w+)"', check), "passed"}
    for path in shipped.wrong:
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


def test_no_letter_is_the_right_answer_much_more_often_than_another() -> None:
    letters = Counter([choice.is_right for choice in shipped.choices].index(True) for shipped in EXERCISES)
    assert max(letters.values()) <= len(EXERCISES) / 3


@pytest.mark.parametrize("line", ["8. And so", "one. And so", "a. And so"])
def test_the_end_of_a_sentence_is_not_a_list(line: str) -> None:
    assert list(wrapped(f"See exercise\n{line}\n\n- see\n  {line}", 80)) == [
        f"See exercise {line}",
        "",
        f"- see {line}",
    ]


@pytest.mark.parametrize(
    ("text", "html"),
    [
        *(
            (text, text)
            for text in ("2 * 3 * 4", "2*3*4", "(n-1)*(f+1)*(2)", "2**3 or 3**2", "*.py and *.md", "__init__")
        ),
        ("`n*f*2` < *this*", "<code>n*f*2</code> &lt; <em>this</em>"),
        ("**all `x`**.", "<strong>all <code>x</code></strong>."),
    ],
)
def test_only_emphasis_becomes_emphasis(text: str, html: str) -> None:
    assert inline_html(text) == html


MINE = """# Café
## Question
Who?
```
if a:
## Task
```
- [ ] Nobody
- [x] The first
## Hints
1. Look.
2. Look again.
## Verdicts
- passed: Good, {name}.
"""


def mine(folder, content: bytes) -> Exercise:
    (folder / "20_mine").mkdir()
    (folder / "20_mine/exercise.md").write_bytes(content)
    return Exercise(folder / "20_mine")


@pytest.mark.parametrize(
    "content",
    [
        MINE.replace("[x]", "[X]").replace("[ ]", "[]").encode(),
        MINE.replace("\n- ", "\n* ").replace("\n", "\r\n").encode("utf-16"),
        MINE.replace("\n- ", "\n  + ").replace("1. ", "1) ").replace("2. ", "2) ").rstrip().encode("utf-8-sig"),
        MINE.replace("## Question", "##QUESTION:").replace("- [ ]", "1. [ ]").replace("- [x]", "2. [x]").encode(),
    ],
    ids=["capitals", "utf-16", "indented", "numbered"],
)
def test_an_exercise_is_read_as_teachers_write_it(content: bytes, tmp_path) -> None:
    own = mine(tmp_path, content)
    assert (own.title, own.choices) == ("Café", [("Nobody", False), ("The first", True)])
    assert (own.hints, own.verdict("passed", name="you")) == (["Look.", "Look again."], "Good, you.")
    assert "<pre><code>if a:\n## Task\n</code></pre>" in page([own])
    assert "b. The first" in page([own])


@pytest.mark.parametrize(
    ("content", "reason"),
    [(MINE.replace("[x]", "[ ]"), "before the right one"), (MINE, "can use no values"), ("\0\0\1", "binary")],
)
def test_a_mistake_in_an_exercise_names_its_file(content: str, reason: str, tmp_path) -> None:
    own = mine(tmp_path, content.encode())
    with pytest.raises(ClusterError, match=f"20_mine/exercise.md.*{reason}"):
        page([own]) + own.verdict("passed")


def test_a_terminal_shows_no_stars_around_emphasised_words() -> None:
    assert list(wrapped("An *ephemeral\nznode*, `*x*`, **2**: 2*3*4", 80)) == ["An ephemeral znode, `*x*`, 2: 2*3*4"]
