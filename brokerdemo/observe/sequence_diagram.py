"""Sequence diagrams of messages between processes, as text for terminals and as SVG for pages.

    program   broker 2
       │────────▶│       Produce invoices/0: 4 records
       │  ✗──────│     ! it takes effect, and the response is lost

Participants become columns in the order in which they first appear, and numbered ones such as `broker 2` in the order
of their numbers. Time runs downwards, one message per row.
"""

import base64
import string
import textwrap
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from html import escape

from brokerdemo.common.visible_text import visible_line
from brokerdemo.observe.waterfall import Paint, cut, unpainted


class Kind(Enum):
    """How a message is drawn."""

    REQUEST = auto()
    RESPONSE = auto()
    LOST = auto()
    """A message that is lost before it reaches its receiver."""
    NOTE = auto()
    """A note about something that happens at the sender. It has no receiver."""


@dataclass(frozen=True, slots=True)
class Message:
    """One row of a sequence diagram.

    `ms` is its time from any common origin; `marked` highlights a fault or its effect.
    """

    sender: str
    receiver: str
    text: str
    kind: Kind = Kind.REQUEST
    ms: float | None = None
    marked: bool = False


def _participants(messages: Iterable[Message]) -> list[str]:
    """Return the columns in the order of their first appearance, but `broker 2` before `broker 10`."""
    names = list(dict.fromkeys(name for message in messages for name in (message.sender, message.receiver) if name))
    stems = [name.rstrip(string.digits) for name in names]
    return sorted(names, key=lambda name: (stems.index(name.rstrip(string.digits)), len(name), name))


def _time(message: Message) -> str:
    # Some notes have no time, such as the result of a run or the mark for rows that were left out.
    return "" if message.ms is None else f"{round(message.ms):+} ms"


# --- as text

_COLUMN_MAX = 16
_TEXT_MIN = 15


def render(
    messages: Sequence[Message], *, width: int = 100, paint: Paint = unpainted, unicode: bool = True
) -> list[str]:
    """Return the diagram as lines. The arrows are on the left, and the text of each message is beside its arrow."""
    names = _participants(messages)
    if not names:
        return []
    step = min(_COLUMN_MAX, max(len(name) for name in names) + 2)
    time_width = max(len(_time(message)) for message in messages)
    position = {name: index * step + step // 2 for index, name in enumerate(names)}
    lifelines = "".join(("│" if unicode else "|").rjust(step // 2 + 1).ljust(step) for _ in names)
    # The continuation of a wrapped text has 5 spaces: one after the time, and four after the lifelines.
    text_width = max(_TEXT_MIN, width - time_width - len(lifelines) - 5)
    header = "".join(cut(visible_line(name), step - 1, unicode).center(step) for name in names)
    lines = [paint(f"{'':{time_width}} {header}".rstrip(), "strong")]
    for message in messages:
        role = "bad" if message.marked else "dim" if message.kind is Kind.RESPONSE else ""
        text, *rest = textwrap.wrap(visible_line(message.text), text_width, max_lines=5, placeholder=" ...") or [""]
        row = f"{_arrow(message, position, lifelines, unicode)}{'!' if message.marked else ' '} {text}".rstrip()
        lines.append(f"{paint(_time(message).rjust(time_width), 'dim')} {paint(row, role)}")
        lines += [f"{'':{time_width}} {lifelines}    {paint(more, role)}" for more in rest]
    return lines


def _arrow(message: Message, position: dict[str, int], lifelines: str, unicode: bool) -> str:
    """Draw a message over the `lifelines`. `position` has the column of each participant's lifeline."""
    solid, dotted, right, left, cross, note = "─╌▶◀✗●" if unicode else "-.><x*"
    cells = list(lifelines)
    start = position[message.sender]
    end = position.get(message.receiver, start)
    if message.kind is Kind.NOTE or start == end:
        cells[start] = note
        return "".join(cells)
    direction = 1 if end > start else -1
    # A lost message ends visibly short of its receiver, if there is room for that.
    tip = end - direction * (3 if message.kind is Kind.LOST and abs(end - start) > 4 else 1)
    for column in range(start + direction, tip, direction):
        cells[column] = dotted if message.kind is Kind.RESPONSE else solid
    cells[tip] = cross if message.kind is Kind.LOST else right if direction > 0 else left
    return "".join(cells)


# --- as SVG

# In pixels: the width of a character of the 13 px font, the height of a row, and the y of the first row. `_TEXT_MAX` is
# in characters. The other numbers in `draw` and `_shape` are margins and sizes in pixels.
_CHARACTER, _ROW, _TOP, _TEXT_MAX = 7.9, 26, 58, 110
_STYLE = """
  svg { color-scheme: light dark; color: #1f2328; }
  text { font: 13px ui-monospace, SFMono-Regular, Menlo, Consolas, monospace; fill: currentColor; }
  .paper { fill: #ffffff; } .name { font-weight: 700; } .life { stroke: #d1d9e0; stroke-width: 2; }
  path, circle { stroke: currentColor; stroke-width: 1.5; fill: none; } circle { fill: currentColor; }
  .dim { color: #59636e; } .marked { color: #b3261e; } .marked text { font-weight: 700; }
  @media (prefers-color-scheme: dark) {
    svg { color: #e6edf3; } .paper { fill: #0d1117; } .life { stroke: #3d444d; }
    .dim { color: #9198a1; } .marked { color: #ff8a80; }
  }
""".strip("\n")


def draw(messages: Sequence[Message], title: str = "Sequence diagram") -> str:
    """Return the diagram as an SVG document without scripts, fonts or links."""
    names = _participants(messages)
    step = max([90.0, *((len(name) + 2) * _CHARACTER for name in names)])
    left = 20 + _CHARACTER * max((len(_time(message)) for message in messages), default=0)
    position = {name: left + (index + 0.5) * step for index, name in enumerate(names)}
    text_x = left + step * len(names)
    texts = [cut(visible_line(message.text), _TEXT_MAX, unicode=True) for message in messages]
    width = round(text_x + _CHARACTER * max(map(len, texts), default=0) + 20)
    height = _TOP + _ROW * len(messages)
    parts = [f'<rect class="paper" width="{width}" height="{height}"/>']
    for name, x in position.items():
        parts.append(f'<text class="name" x="{x:.0f}" y="26" text-anchor="middle">{_escape(name)}</text>')
        parts.append(f'<line class="life" x1="{x:.0f}" y1="36" x2="{x:.0f}" y2="{height - 10}"/>')
    for row, (message, text) in enumerate(zip(messages, texts, strict=True)):
        y = _TOP + row * _ROW
        style = "marked" if message.marked else "dim" if message.kind is Kind.RESPONSE else ""
        parts.append(
            f'<g class="{style}"><text x="{left:.0f}" y="{y + 4}" text-anchor="end">{_time(message)}</text>'
            f'{_shape(message, position, y)}<text x="{text_x:.0f}" y="{y + 4}">{_escape(text)}</text></g>'
        )
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}" height="{height}" '
        f'role="img">\n<title>{_escape(title)}</title>\n<style>\n{_STYLE}\n</style>\n' + "\n".join(parts) + "\n</svg>\n"
    )


def _shape(message: Message, position: dict[str, float], y: int) -> str:
    """Return the SVG for a message at the height `y`: a dot for a note, or a line with an arrowhead or a cross."""
    start = position[message.sender]
    end = position.get(message.receiver, start)
    if message.kind is Kind.NOTE or start == end:
        return f'<circle cx="{start:.0f}" cy="{y}" r="4"/>'
    # `back` leads from the tip towards the sender, by the length of an arrowhead. A cross is three times as far back.
    back = -8 if end > start else 8
    if message.kind is Kind.LOST:
        end += 3 * back
        tip = f"M{end - 5:.0f} {y - 5}l10 10m0 -10l-10 10"
    else:
        tip = f"M{end + back:.0f} {y - 4}L{end:.0f} {y}l{back} 4"
    dashes = ' stroke-dasharray="4 3"' if message.kind is Kind.RESPONSE else ""
    return f'<path d="M{start:.0f} {y}H{end:.0f}"{dashes}/><path d="{tip}"/>'


def _escape(text: str) -> str:
    return escape(visible_line(text))


@dataclass(frozen=True, slots=True)
class Section:
    """A section of an HTML page: a heading, preformatted text, and a diagram if there are `messages`."""

    heading: str
    text: str = ""
    messages: Sequence[Message] = ()
    link: tuple[str, str] | None = None
    """The text and the URL of a link below the heading."""


_PAGE_STYLE = """
  :root { color-scheme: light dark; }
  body { font: 16px system-ui, sans-serif; max-width: 76rem; margin: 2rem auto; padding: 0 1rem; }
  body { background: light-dark(#ffffff, #0d1117); color: light-dark(#1f2328, #e6edf3); }
  h1, h2 { overflow-wrap: anywhere; } h1 { font-size: 1.4rem; font-weight: 400; }
  h2 { font-size: 1.1rem; margin-top: 2.5rem; }
  pre { font-size: 13px; white-space: pre-wrap; overflow-wrap: anywhere; } img { max-width: 100%; }
"""


def page(title: str, sections: Iterable[Section], verdict: str = "") -> str:
    """Return a self-contained HTML page with these sections, and with the `verdict` after its title."""
    heading = _escape(title) + (f": <b>{_escape(verdict)}</b>" if verdict else "")
    parts = []
    for section in sections:
        parts.append(f"<h2>{_escape(section.heading)}</h2>")
        if section.link:
            parts.append(f'<p><a href="{_escape(section.link[1])}">{_escape(section.link[0])}</a></p>')
        if section.text:
            parts.append("<pre>" + "\n".join(map(_escape, section.text.split("\n"))) + "</pre>")
        if section.messages:
            description = _escape("Sequence diagram: " + "; ".join(message.text for message in section.messages))
            # Embedding the diagram as an image isolates its styles from those of the page.
            image = base64.b64encode(draw(section.messages).encode()).decode()
            parts.append(f'<img src="data:image/svg+xml;base64,{image}" alt="{description}">')
    return (
        '<!doctype html>\n<html lang="en">\n<head>\n<meta charset="utf-8">\n'
        '<meta name="viewport" content="width=device-width, initial-scale=1">\n<link rel="icon" href="data:,">\n'
        f"<title>{_escape(title)}</title>\n<style>{_PAGE_STYLE}</style>\n</head>\n<body>\n<main>\n"
        f"<h1>{heading}</h1>\n" + "\n".join(parts) + "\n</main>\n</body>\n</html>\n"
    )
