"""Renders the subset of Markdown that exercises use (paragraphs, lists, code, emphasis) as text or as HTML."""

import functools
import re
import textwrap
from collections.abc import Iterator
from typing import Literal, NamedTuple

lazy from markdown_it import MarkdownIt
lazy from markdown_it.rules_inline import StateInline

_NOT_EMPHASIS = re.compile(r"_+|(?<=[\w)])\*+(?=[\w(])")
"""Matches what CommonMark would take for emphasis in `__consumer_offsets__` or `2*3*4`."""


class Block(NamedTuple):
    """A paragraph, a list item with its `marker`, or a code block. `lines` are its lines in the source, from 0."""

    kind: Literal["paragraph", "item", "code"]
    text: str
    lines: range
    marker: str = ""


@functools.cache
def _parser() -> MarkdownIt:
    parser = MarkdownIt("zero").enable(["list", "code", "fence", "backticks", "emphasis"])
    parser.inline.ruler.before("emphasis", "not_emphasis", _keep_as_text)
    return parser


def _keep_as_text(state: StateInline, _silent: bool) -> bool:
    if match := _NOT_EMPHASIS.match(state.src, state.pos):
        state.pending += match[0]
        state.pos = match.end()
    return match is not None


def blocks(markdown: str) -> Iterator[Block]:
    marker = ""
    for token in _parser().parse(markdown):
        lines = range(*token.map or (0, 0))
        if token.type == "list_item_open":
            marker = token.info + token.markup
        elif token.type in ("fence", "code_block"):
            yield Block("code", token.content.strip("\n"), lines)
        elif token.type == "inline":
            yield Block("item" if marker else "paragraph", " ".join(token.content.split()), lines, marker)
            marker = ""


def wrapped(markdown: str, width: int) -> Iterator[str]:
    """Yield the lines of a text for a terminal. Paragraphs and list items are wrapped; code is not."""
    previous = None
    for block in blocks(markdown):
        if previous and not previous == block.kind == "item":
            yield ""
        previous = block.kind
        if block.kind == "code":
            yield from textwrap.indent(block.text, "    ").split("\n")
        else:
            marker = block.marker and f"{block.marker} "
            text = marker + _without_emphasis(block.text)
            yield from textwrap.wrap(text, width, subsequent_indent=" " * len(marker), break_on_hyphens=False)


def _without_emphasis(text: str) -> str:
    """Remove the stars around emphasised words. Code spans keep their backticks."""
    tokens = _parser().parseInline(text)[0].children or ()
    return "".join(f"`{token.content}`" if token.type == "code_inline" else token.content for token in tokens)


def to_html(markdown: str) -> str:
    return str(_parser().render(markdown))


def inline_html(text: str) -> str:
    """Convert one line of Markdown, with code spans and emphasis, to HTML."""
    return str(_parser().renderInline(text))
