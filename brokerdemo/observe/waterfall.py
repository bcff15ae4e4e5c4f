"""Draws a `Timeline` as text or as SVG.

In the chart, a bar's length is proportional to its stage's duration. A bar that would be too short is drawn as a tick.
"""

import math
import re
import textwrap
from collections.abc import Callable, Iterable, Iterator, Sequence
from html import escape

from brokerdemo.common.durations import readable_ms
from brokerdemo.common.visible_text import visible_lines
from brokerdemo.observe.fault_chart import Stage
from brokerdemo.observe.statements.types import PartitionsOut, RecordsLost, Statement
from brokerdemo.observe.statements.wording import say
from brokerdemo.observe.timeline import Line, Timeline, role_of, stamp_of
lazy from brokerdemo.faults.kinds import FoundDamage, kind_of

type Paint = Callable[[str, str], str]
"""A function that colours a text for a role: good, bad, warn, accent, strong, dim, or empty for none."""
MARGIN = "  "
STAMP_W, LABEL_W = 10, 11
BAR_MIN_W, BAR_MAX_W = 11, 44

_NO_BREAK = "\N{NO-BREAK SPACE}"
_ROLES = {
    **dict.fromkeys(("detected", "writable", "delay"), "warn"),
    **dict.fromkeys(("controller", "reassigned", "new_leader", "found", "assigned"), "accent"),
}


def unpainted(text: str, role: str) -> str:
    return text


def render(timeline: Timeline, *, width: int = 100, paint: Paint = unpainted, unicode: bool = True) -> list[str]:
    """Render a timeline as lines of text. They fit into `width` columns, which must be at least 80."""
    tag = timeline.tag
    headline = cut(timeline.headline, width - len(tag) - len(MARGIN), unicode)
    # On a wide terminal, the tag ends at column 100 instead of at the far edge, unless the headline needs the room.
    gap = max(len(MARGIN), min(width, 100) - len(headline) - len(tag))
    lines = [paint(headline, "strong") + " " * gap + paint(tag, "dim"), ""]
    if timeline.table:
        lines += [paint(timeline.table[0], "dim"), *timeline.table[1:], ""]
    for stages in timeline.charts:
        lines += [*_chart(timeline, stages, width, paint, unicode), ""]
    if timeline.loads:
        lines += [paint(timeline.loads[0], "dim"), *timeline.loads[1:], ""]
    if timeline.lines:
        lines += [*render_lines(timeline.lines, width, paint), ""]
    for result in timeline.results:
        lines += [paint(line, role_of(result)) for line in _wrap(_said(result), width)]
    return lines


def _said(result: Statement) -> str:
    """Word a result. The answers about a user's partitions name more of them than other statements do."""
    return say(result, most=5) if isinstance(result, PartitionsOut | RecordsLost) else say(result)


def render_lines(lines: Sequence[Line], width: int, paint: Paint = unpainted) -> Iterator[str]:
    """Render a list of changes in three columns: the time, the id of a fault that begins, and the change."""
    fault_w = max((len(line.fault) for line in lines), default=0)
    for stamp, fault, text in lines:
        left = f"{stamp.rjust(STAMP_W)}{MARGIN}{fault.ljust(fault_w)}{MARGIN}"
        for part in [text] if fault else _wrap(text, max(20, width - len(left))):  # scripts search for a fault's text
            yield paint(left, "strong" if fault else "dim") + paint(part, "bad" if fault else "")
            left = " " * len(left)


def _wrap(text: str, width: int) -> list[str]:
    """Break a text into lines at its spaces, but not between a number and its unit, as in `146 ms`."""
    joined = re.sub(r"(?<=\d) (?=m?s\b)", _NO_BREAK, text)
    lines = textwrap.wrap(joined, width, subsequent_indent=MARGIN, break_on_hyphens=False, break_long_words=False)
    return [re.sub(rf"(?<=\d){_NO_BREAK}(?=m?s\b)", " ", line) for line in lines]


def _total_ms(stages: Iterable[Stage]) -> float:
    # A stage that was not observed has no end. A timeline without a chart has no stages.
    return max((stage.end_ms or 0.0 for stage in stages), default=0.0)


def _chart(timeline: Timeline, stages: Sequence[Stage], width: int, paint: Paint, unicode: bool) -> Iterator[str]:
    """Yield the lines of one of a timeline's charts, each with a time, a label, a bar and a detail."""
    before_bar = STAMP_W + len(MARGIN) + LABEL_W
    # The bars get the room that the longest detail leaves, but at most half of the line. Details are cut to fit.
    beside_details = (
        width - before_bar - len(MARGIN) - max(len(stage.detail) for chart in timeline.charts for stage in chart)
    )
    # The 6 columns are a margin, so that bars at this limit are narrower than the room left for the details.
    bar_w = max(BAR_MIN_W, min(BAR_MAX_W, (max(width, 80) - before_bar - 6) // 2, beside_details))
    detail_w = max(20, width - (before_bar + bar_w + len(MARGIN)))

    def row(stamp: str, label: str, bar: str, detail: str, role: str, detail_role: str, stamp_role: str = "") -> str:
        left = paint(stamp.rjust(STAMP_W), stamp_role or role) + MARGIN + paint(label.ljust(LABEL_W), role)
        return left + bar + MARGIN + paint(cut(detail, detail_w, unicode), detail_role)

    if stages is timeline.stages and (fault := timeline.fault) and not isinstance(kind := kind_of(fault), FoundDamage):
        did = "asked" if kind.is_asked_to_stop else kind.state or kind.name
        process = f"pid {fault['pid']}" if fault.get("pid") else ""
        if "log" in fault:
            process = kind.text("{place}", fault["target"])
        yield row(stamp_of(0), did, paint(_tick(unicode).ljust(bar_w), "bad"), process, "dim", "")
    for stage in stages:
        if not stage.applies:
            yield row("-", stage.label, " " * bar_w, stage.detail, "dim", "dim")
        elif stage.end_ms is None:
            yield row("?", stage.label.upper(), " " * bar_w, stage.detail, "bad", "bad")
        else:
            role = _ROLES.get(stage.name, "good")
            drawn = paint(bar(stage.start_ms, stage.end_ms, _total_ms(stages), bar_w, unicode=unicode), role)
            yield row(stamp_of(stage.end_ms), stage.label.upper(), drawn, stage.detail, role, "", "strong")


def bar(start_ms: float, end_ms: float, total_ms: float, width: int, *, unicode: bool = True) -> str:
    """Draw the bar from `start_ms` to `end_ms` on a line of `width` cells that represents `total_ms`."""
    # No stage has taken any time, so there is no scale.
    if total_ms <= 0:
        return " " * width
    # Round each boundary the same way for both adjacent bars, so that they neither overlap nor leave a gap.
    first, last = (int(ms / total_ms * width + 0.5) for ms in (start_ms, end_ms))
    if first == last:
        # A tick at the very end would fall into the cell after the last one.
        return (" " * min(first, width - 1) + _tick(unicode)).ljust(width)
    return (" " * first + ("█" if unicode else "#") * (last - first)).ljust(width)


def _tick(unicode: bool) -> str:
    return "▏" if unicode else "|"


def cut(text: str, width: int, unicode: bool) -> str:
    """Truncate `text` to `width` characters, between words if possible, and end it with an ellipsis."""
    if len(text) <= width:
        return text
    mark = "…" if unicode else "..."
    room = width - len(mark)
    # Only a space in the second half counts, so that a long word does not cost most of the text.
    space = text.rfind(" ", room // 2, room + 1)
    return text[: room if space < 0 else space] + mark


def render_next(commands: Sequence[str], width: int) -> list[str]:
    """Return the suggested next commands, on one line if they fit."""
    joined = MARGIN + "next: " + "     ".join(commands)
    # Without commands, return no line rather than a bare "next:".
    if commands and len(joined) <= width:
        return [joined]
    return [MARGIN + ("      " if n else "next: ") + command for n, command in enumerate(commands)]


# --- as SVG

LEFT, PLOT, RIGHT = 215, 395, 20
"""The widths in pixels of the labels on the left, of the plot area, and of the right margin."""
CHARACTER, TITLE_CHARACTER = 7.9, 9.1
"""The width of a character in pixels, in the body text and in the title."""
ROW, LINE = 34, 20
"""The heights in pixels of a row of the chart, and of a line of text."""
LIST_LEFT = 155
TOP = 70

_LOOKS_LIKE = {"new_leader": "reassigned", "repaired": "in_sync", "cancelled": "warn"}
_LOOKS_LIKE |= {"found": "controller", "assigned": "reassigned", "reading": "serving", "caught_up": "in_sync"}
_STYLE = """
  svg { color-scheme: light dark; }
  text { font: 13px ui-monospace, SFMono-Regular, Menlo, Consolas, monospace; fill: #1f2328; }
  .paper { fill: #ffffff; } .title { font-weight: 700; font-size: 15px; } .dim { fill: #59636e; }
  .grid { stroke: #d1d9e0; stroke-width: 1; } .signal { stroke: #b3261e; stroke-width: 2; }
  .detected, .writable, .delay, .warn { fill: #9a5b00; } .controller { fill: #0b57d0; } .reassigned { fill: #6f42c1; }
  .serving, .first_ack, .copied, .in_sync, .deleted, .leaders { fill: #116329; }
  .bad { fill: #b3261e; font-weight: 700; } .good { fill: #116329; font-weight: 700; }
  @media (prefers-color-scheme: dark) {
    text { fill: #e6edf3; } .paper { fill: #0d1117; } .dim { fill: #9198a1; } .grid { stroke: #3d444d; }
    .signal { stroke: #ff8a80; }
    .detected, .writable, .delay, .warn { fill: #f0b429; } .controller { fill: #79b8ff; }
    .reassigned { fill: #c297ff; } .bad { fill: #ff8a80; }
    .serving, .first_ack, .copied, .in_sync, .deleted, .leaders, .good { fill: #57d37c; }
  }
""".strip("\n")


def draw(timeline: Timeline) -> str:
    """Render a timeline's charts, or else its list, as SVG without scripts, fonts or links, for a README."""
    charts = timeline.charts
    stages = [stage for chart in charts for stage in chart]
    rows = [row for table in (timeline.loads, timeline.table) if table for row in (*table, "")]
    lines = [*(Line("", "", row.replace(" ", _NO_BREAK)) for row in rows), *(() if timeline.stages else timeline.lines)]
    # A stop has no results if the cluster has no topic of a user.
    tag, (result, *notes) = timeline.tag, [*map(_said, timeline.results)] or [""]
    # Make the drawing wide enough for its longest text, because SVG text does not wrap.
    # The bare numbers in this function are paddings in pixels, except for the 2 characters after the title.
    widths = [
        *(LEFT + PLOT + 14 + len(stage.detail) * CHARACTER for stage in stages),
        *(LIST_LEFT + len(line.text) * CHARACTER for line in lines),
        *(RIGHT + len(note) * CHARACTER for note in (result, *notes)),
        RIGHT + (len(timeline.headline) + 2) * TITLE_CHARACTER + len(tag) * CHARACTER,
    ]
    drawn, top = [], TOP
    for chart in charts:
        bottom = top + ROW * len(chart) + 14
        drawn += _axis(_total_ms(chart), top - 18, bottom)
        drawn += [
            part for number, stage in enumerate(chart) for part in _row(stage, _total_ms(chart), top + ROW * number)
        ]
        top = bottom + 56
    drawn += [part for number, line in enumerate(lines) for part in _line(line, top + LINE * number)]
    result_y = top + LINE * len(lines) + 14 if lines or not charts else top - 14
    width, height = round(max(widths) + RIGHT), result_y + LINE * len(notes) + 20
    body = [
        f'<rect class="paper" width="{width}" height="{height}"/>',
        _text(20, 30, timeline.headline, "title"),
        _text(width - RIGHT, 30, tag, "dim", anchor="end"),
        *drawn,
        _text(20, result_y, result, role_of(timeline.results[0]) if result else ""),
        *(_text(20, result_y + 22 + LINE * number, note, "dim") for number, note in enumerate(notes)),
    ]
    seen = [f"{s.label} not seen" if s.end_ms is None else f"{s.label} {readable_ms(s.end_ms)}" for s in stages]
    return visible_lines(
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}" height="{height}" '
        f'role="img" aria-labelledby="t d">\n<title id="t">{_escaped(timeline.headline)}</title>\n'
        f'<desc id="d">{_escaped(result)}. {_escaped(", ".join(seen))}.</desc>\n<style>\n{_STYLE}\n</style>\n'
        + "\n".join(body)
        + "\n</svg>\n"
    )


def _axis(total_ms: float, top: int, bottom: int) -> list[str]:
    """Draw the time axis, with 3 to 6 grid lines at multiples of 1, 2 or 5 times a power of ten."""
    step, count = 0.0, 0
    # If no stage has taken any time, there is no scale, and only the line at 0 is drawn.
    if total_ms > 0:
        power = 10 ** math.floor(math.log10(total_ms / 5))
        step = next(power * factor for factor in (1, 2, 5, 10) if total_ms / (power * factor) <= 5)
        count = int(total_ms / step + 1e-9)  # keep the last line despite rounding: 0.3 / 0.1 is just below 3
    drawn = []
    for ms in (step * number for number in range(count + 1)):
        x = LEFT + (PLOT * ms / total_ms if ms else 0)
        drawn.append(f'<line class="grid" x1="{x:.1f}" y1="{top}" x2="{x:.1f}" y2="{bottom}"/>')
        label = f"{ms / 1000:g} s" if step >= 1000 else f"{ms:g} ms"
        drawn.append(_text(x, bottom + 16, label, "dim", anchor="middle"))
    return [*drawn, f'<line class="signal" x1="{LEFT}" y1="{top}" x2="{LEFT}" y2="{bottom}"/>']


def _line(line: Line, y: int) -> list[str]:
    look = "bad" if line.fault else ""
    stamp = _text(105, y, line.stamp, "dim", anchor="end")
    return [stamp, _text(117, y, line.fault, look), _text(LIST_LEFT, y, line.text, look)]


def _row(stage: Stage, total_ms: float, y: int) -> list[str]:
    """Draw one stage of the chart as SVG elements. Its time is `-` if it does not apply, and `?` if it was not seen."""
    stamp, look = "-", "dim"
    if stage.applies:
        stamp, look = ("?", "bad") if stage.end_ms is None else (f"+{readable_ms(stage.end_ms)}", stage.name)
        look = _LOOKS_LIKE.get(look, look)
    row = [_text(105, y + 4, stamp, look, anchor="end"), _text(117, y + 4, stage.label.upper(), look)]
    if stage.applies and stage.end_ms is not None and total_ms:
        x = LEFT + PLOT * stage.start_ms / total_ms
        # A very short stage is drawn 2 pixels wide, so that it stays visible.
        width = max(2.0, PLOT * (stage.end_ms - stage.start_ms) / total_ms)
        row.append(f'<rect class="{look}" x="{x:.1f}" y="{y - 9}" width="{width:.1f}" height="18" rx="2"/>')
    return [*row, _text(LEFT + PLOT + 14, y + 4, stage.detail, "dim")]


def _text(x: float, y: float, text: str, look: str, *, anchor: str = "start") -> str:
    return f'<text x="{x:.1f}" y="{y:.1f}" class="{look}" text-anchor="{anchor}">{_escaped(text)}</text>'


def _escaped(text: str) -> str:
    return escape(text, quote=False)
