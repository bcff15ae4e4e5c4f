"""Finds the exercises, parses their texts, and generates the question sheet.

`exercise.md` has a title and the sections Question, Task, Hints, Verdicts and Explanation. A question ends with a list
of answers, with `- [x]` before the right one. A verdict is `- name: sentence`; the check fills in each `{value}` in it.
"""

import re
import string
from collections import defaultdict
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import NamedTuple

from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.exercise.markdown import Block, blocks, inline_html, to_html
from coordination.text_files import TextFileError, read_text

LETTERS = string.ascii_lowercase
_CHOICE = re.compile(r"\[\s*([xX]?)\s*\]\s*(.*)")
_SECTION_HEADING = re.compile(r"##(?!#)\s*(.*?)[\s:#]*")
_TEXT_BYTES_MAX = 1 << 20


def read(path: Path) -> str:
    """Return the text of a student's or teacher's file. Raise `ClusterError` if it is not a text file."""
    try:
        return read_text(path, bytes_max=_TEXT_BYTES_MAX)
    except TextFileError as error:
        raise ClusterError(Code.USAGE, str(error), "", "") from None


class Choice(NamedTuple):
    """One possible answer to the multiple-choice question of an exercise."""

    text: str
    is_right: bool


@dataclass(frozen=True)
class Exercise:
    """An exercise, read from a folder such as `exercises/07_lock`."""

    directory: Path

    @property
    def name(self) -> str:
        return self.directory.name

    @property
    def number(self) -> int:
        return int(re.split(r"\D", self.name)[0])

    @property
    def start(self) -> Path | None:
        """The template file that a student starts from, or None for an exercise that is solved in the shell."""
        return next(self.directory.glob("start.*"), None)

    @property
    def file(self) -> Path | None:
        """The path of the student's copy of the template, relative to the current directory, such as `lock.py`."""
        return Path(self.name.partition("_")[2]).with_suffix(self.start.suffix) if self.start else None

    @property
    def solution(self) -> Path:
        """The file with the model solution: a program or a list of commands."""
        for path in self.directory.glob("solution.*"):
            return path
        raise self.error("there is no solution.py, solution.sh or solution.txt", "")

    @property
    def wrong(self) -> list[Path]:
        return sorted(self.directory.glob("wrong/*.*"))

    @property
    def right(self) -> list[Path]:
        """The files with correct answers other than the model solution."""
        return sorted(self.directory.glob("right/*.*"))

    def error(self, reason: str, file: str = "exercise.md") -> ClusterError:
        """Return the error for a mistake in a file of this exercise."""
        why = "The section 'Write an exercise' of docs/teaching.md describes the format."
        return ClusterError(Code.USAGE, f"{self.directory / file}: {reason}", why, "")

    @cached_property
    def _source(self) -> str:
        return read(self.directory / "exercise.md")

    @cached_property
    def _sections(self) -> dict[str, str]:
        """The text of each section, keyed by its heading in lower case."""
        code = {number for block in blocks(self._source) if block.kind == "code" for number in block.lines}
        sections, heading = defaultdict[str, str](str), ""
        for number, line in enumerate(self._source.split("\n")):
            if number not in code and (match := _SECTION_HEADING.fullmatch(line)):
                heading = match[1].lower()
            else:
                sections[heading] += f"{line}\n"
        return sections

    def text(self, section: str) -> str:
        """Return the Markdown of a section, which is empty if the section is missing."""
        return self._sections.get(section.lower(), "").strip("\n")

    @property
    def title(self) -> str:
        first_line = self._source.lstrip("\n").partition("\n")[0]
        return self.name if _SECTION_HEADING.fullmatch(first_line) else first_line.strip("# ") or self.name

    @property
    def question(self) -> str:
        """The text of the question, without the list of possible answers."""
        first_choice = next((item.lines.start for item in self._items("Question") if _CHOICE.match(item.text)), None)
        return "\n".join(self.text("Question").split("\n")[:first_choice]).strip("\n")

    @property
    def choices(self) -> list[Choice]:
        """The possible answers to the question. Raises `ClusterError` unless one is marked as right."""
        matches = (_CHOICE.fullmatch(item.text) for item in self._items("Question"))
        choices = [Choice(match[2], bool(match[1])) for match in matches if match]
        if not any(choice.is_right for choice in choices):
            raise self.error("the section '## Question' needs a list of answers, with '- [x]' before the right one")
        if len(choices) > len(LETTERS):
            raise self.error(f"a question has at most {len(LETTERS)} answers")
        return choices

    @property
    def hints(self) -> list[str]:
        hints: list[str] = []
        for block in blocks(self.text("Hints")):
            text = "\n".join(f"    {line}" for line in block.text.split("\n")) if block.kind == "code" else block.text
            if block.kind == "item" or not hints:
                hints.append(text)
            else:
                hints[-1] += f"\n\n{text}"
        return hints

    def verdict(self, name: str, /, **values: object) -> str:
        """Return the sentence of a verdict with `values` filled in. Raise `ClusterError` if the exercise lacks it."""
        items = (item.text.partition(":") for item in self._items("Verdicts"))
        sentences = COMMON | {key.strip("`* "): text.strip() for key, _, text in items}
        if name not in sentences:
            raise self.error(f"the section '## Verdicts' has no line '- {name}: ...'")
        try:
            return sentences[name].format(**values)
        except LookupError, ValueError:
            names = ", ".join(f"{{{value}}}" for value in values) or "no values"
            raise self.error(f"the verdict '{name}' can use {names}; write {{{{ and }}}} for other braces") from None

    def _items(self, section: str) -> list[Block]:
        return [block for block in blocks(self.text(section)) if block.kind == "item"]


COMMON = {
    "crashed": "Your program crashed: {error}",
    "stuck": "Your program has not done anything for 10 s.",
    "ended": "Your program exited. Its function only has to return: the check calls it again.",
    "too_late": "The check timed out while it waited for {waited_for}.",
}
"""The verdicts that any check can give."""


class Failed(Exception):
    """Raised by a check for a wrong answer. `verdict` names a sentence in `exercise.md`, and `values` fill it in.

    `also` is appended to the sentence. If `involved` names programs, the sequence diagram shows only their steps.
    """

    def __init__(self, verdict: str, *, also: str = "", involved: Collection[str] = (), **values: object) -> None:
        super().__init__(verdict, values)
        self.verdict = verdict
        self.values = values
        self.also = also
        self.involved = involved


def exercises() -> list[Exercise]:
    """Return all exercises, sorted by number. A folder in ./exercises overrides a built-in one of the same name."""
    package = Path(__file__).resolve().parent
    by_name: dict[str, Exercise] = {}
    for place in (Path.cwd() / "exercises", package.parent.parent / "exercises", package / "exercises"):
        for text in sorted(place.glob("[0-9]*_*/exercise.md")):
            by_name.setdefault(text.parent.name, Exercise(text.parent))
    return sorted(by_name.values(), key=lambda exercise: exercise.number)


def find(word: str) -> Exercise:
    """Return the exercise with this number or name. Raise `ClusterError` if there is none."""
    for exercise in exercises():
        if word in (exercise.name, str(exercise.number), exercise.name.partition("_")[2]):
            return exercise
    raise ClusterError(Code.NOT_FOUND, f"there is no exercise {word!r}", "", "brokerdemo exercise")


# --- the question sheet: one HTML page that works as slides on a screen and as a form on paper

_PAGE = """<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width">
<title>Predict first</title>
<style>
body {{ font: 12pt/1.4 system-ui, sans-serif; margin: 0 auto; max-width: 45em; }}
li {{ margin: .3em 0; padding-left: .3em; }}
.choices {{ list-style: lower-alpha; }}
li::marker {{ font-weight: bold; }}
code {{ font-size: .95em; }}
@media screen {{
  html {{ scroll-snap-type: y mandatory; font-size: 3.2vmin; }}
  body {{ font-size: inherit; }}
  section {{ min-height: 100vh; scroll-snap-align: start; }}
  section {{ display: flex; flex-direction: column; justify-content: center; }}
  section > * {{ margin: .4em 1em; }}
  .why {{ display: none; }}
}}
@media print {{
  section {{ break-inside: avoid; border-top: 1px solid; }}
  .why {{ border-bottom: 1px dotted; height: 2.5em; }}
  details {{ display: none; }}
}}
</style>
{sections}
</html>
"""
_SECTION = """<section>
<h2>{number}. {title}</h2>
{question}
<ol class="choices">{choices}</ol>
<p class="why">Because</p>
<details><summary>Answer</summary><p>{answer}</p></details>
</section>"""


def page(exercises: Iterable[Exercise]) -> str:
    return _PAGE.format(sections="\n".join(_section(exercise) for exercise in exercises))


def _section(exercise: Exercise) -> str:
    choices = exercise.choices
    right = (f"{LETTERS[index]}. {choice.text}" for index, choice in enumerate(choices) if choice.is_right)
    return _SECTION.format(
        number=exercise.number,
        title=inline_html(exercise.title),
        question=to_html(exercise.question),
        choices="".join(f"<li>{inline_html(choice.text)}</li>" for choice in choices),
        answer=inline_html("; ".join(right)),
    )
