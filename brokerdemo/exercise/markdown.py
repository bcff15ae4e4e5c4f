"""The small part of Markdown that exercises use: paragraphs, lists, code and emphasis, for a terminal or a page.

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
"""The markers that begin a list inside a paragraph. Any other, such as `8.`, is the end of a sentence there."""
_INLINE = re.compile(r"`([^`]+)`|(?<![\w*)])(\*\*?)(?=[^\s*])([^*]*[^\s*])\2(?![\w*(])")


@dataclass
class Block:
    """A paragraph, an item of a list with its `marker`, or lines of code."""

    kind: Literal["paragraph", "item", "code"]
    text: str
    marker: str = ""
    indent: int = 0


def lines_of(markdown: str) -> Iterator[tuple[str, bool]]:
    """Yield each line, and whether it is fenced code. The fences themselves become empty lines."""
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
                last.text += " " + line.strip()  # an item's next line that begins with the end of a sentence
            else:
                result.append(Block("item", line[marker.end() :], marker[1], indent))
        elif blank_lines or last.kind == "code":
            result.append(Block("paragraph", line.strip()))
        else:
            last.text += " " + line.strip()
        blank_lines = 0
    return result


def wrapped(markdown: str, width: int) -> Iterator[str]:
    """Yield the lines of a text for a terminal. Code keeps its lines; paragraphs and items are filled."""
    previous = None
    for block in blocks(markdown):
        if previous and not previous == block.kind == "item":
            yield ""
        previous = block.kind
        if block.kind == "code":
            yield from textwrap.indent(block.text, "    ").split("\n")
        else:
            marker = block.marker and f"{block.marker} "
            text = marker + " ".join(block.text.split())
            yield from textwrap.wrap(text, width, subsequent_indent=" " * len(marker), break_on_hyphens=False)


def to_html(text: list[Block]) -> str:
    return "\n".join(
        f"<pre>{html.escape(block.text)}</pre>"
        if block.kind == "code"
        else f"<p>{inline_html(f'{block.marker} {block.text}'.lstrip())}</p>"
        for block in text
    )


def inline_html(text: str) -> str:
    """Return one line as HTML, with its code spans and its emphasis."""

    def element(match: re.Match[str]) -> str:
        if match[1]:
            return f"<code>{match[1]}</code>"
        tag = "em" if match[2] == "*" else "strong"
        return f"<{tag}>{_INLINE.sub(element, match[3])}</{tag}>"

    return _INLINE.sub(element, html.escape(text, quote=False))
