"""Renders the subset of Markdown that exercises use (paragraphs, lists, code, emphasis) as text or as HTML.

It is deliberately stricter than CommonMark about emphasis, because questions contain arithmetic such as `2*3*4`.
"""

import html
import re
import textwrap
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Literal

_FENCE = re.compile(r" {0,3}(```|~~~)")
_MARKER = re.compile(r" {0,3}([-*+]|\d+[.)]|[a-z]\.)\s+")
_INTERRUPTS = re.compile(r"[-*+]|1[.)]")
"""The list markers that can interrupt a paragraph. Other markers, such as `8.`, are read as the end of a sentence."""
_INLINE = re.compile(r"`([^`]+)`|(?<![\w*)])(\*\*?)(?=[^\s*])([^*]*[^\s*])\2(?![\w*(])")


@dataclass
class Block:
    """A paragraph, a list item with its `marker`, or a code block."""

    kind: Literal["paragraph", "item", "code"]
    text: str
    marker: str = ""
    indent: int = 0


def lines_of(markdown: str) -> Iterator[tuple[str, bool]]:
    """Yield each line, and whether it is inside a code fence. The fences themselves become empty lines."""
    fence = ""
    for line in markdown.expandtabs(4).split("\n"):
        if (match := _FENCE.match(line)) and fence in ("", match[1]):
            fence = "" if fence else match[1]
            yield "", False
        else:
            yield line.rstrip(), bool(fence)


def blocks(markdown: str) -> list[Block]:
    result: list[Block] = []
    blank_lines = 1
    for line, is_fenced in lines_of(markdown):
        last = result[-1] if result else Block("paragraph", "")
        marker = _MARKER.match(line)
        if not line:
            blank_lines += 1
            continue
        if is_fenced or (line.startswith("    ") and (blank_lines or last.kind == "code")):
            code = line if is_fenced else line[4:]
            if last.kind == "code":
                last.text += "\n" * (blank_lines + 1) + code
            else:
                result.append(Block("code", code))
        elif marker and (blank_lines or last.kind != "paragraph" or _INTERRUPTS.fullmatch(marker[1])):
            indent = len(line) - len(line.lstrip())
            if last.kind == "item" and not blank_lines and indent > last.indent and marker[1].endswith("."):
                last.text += " " + line.strip()  # a continuation line that only looks like a marker, such as "8."
            else:
                result.append(Block("item", line[marker.end() :], marker[1], indent))
        elif blank_lines or last.kind == "code":
            result.append(Block("paragraph", line.strip()))
        else:
            last.text += " " + line.strip()
        blank_lines = 0
    return result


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
            text = marker + _without_emphasis(" ".join(block.text.split()))
            yield from textwrap.wrap(text, width, subsequent_indent=" " * len(marker), break_on_hyphens=False)


def _without_emphasis(text: str) -> str:
    """Remove the stars around emphasised words. Code spans keep their backticks."""
    return _INLINE.sub(lambda match: match[0] if match[1] else match[3], text)


def to_html(text: list[Block]) -> str:
    return "\n".join(
        f"<pre>{html.escape(block.text)}</pre>"
        if block.kind == "code"
        else f"<p>{inline_html(f'{block.marker} {block.text}'.lstrip())}</p>"
        for block in text
    )


def inline_html(text: str) -> str:
    """Convert one line of Markdown, with code spans and emphasis, to HTML."""

    def element(match: re.Match[str]) -> str:
        if match[1]:
            return f"<code>{match[1]}</code>"
        tag = "em" if match[2] == "*" else "strong"
        return f"<{tag}>{_INLINE.sub(element, match[3])}</{tag}>"

    return _INLINE.sub(element, html.escape(text, quote=False))
