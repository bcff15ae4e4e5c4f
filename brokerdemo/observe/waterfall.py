"""Draws the waterfall chart of a fault, as text or as SVG, with one bar for each stage of the recovery.

`fault_chart` provides the contents. A bar's length is proportional to its stage's duration; a bar that would be too
short to see is drawn as a tick.
"""

import math
import textwrap
from collections.abc import Callable, Iterable
from html import escape

from brokerdemo.durations import readable_ms
from brokerdemo.observe.events import JSON
from brokerdemo.observe.fault_chart import Chart, Stage, chart_of
from brokerdemo.observe.visible_text import visible_lines

Paint = Callable[[str, str], str]
"""A function that colours a text for a role: good, bad, warn, accent, strong, dim, or empty for none."""
MARGIN = "  "
STAMP_W, LABEL_W = 10, 11
BAR_MIN_W, BAR_MAX_W = 14, 44
LINES_MAX = 23
"""Explanations that would not fit on a terminal of 24 lines are left out."""

_ROLES = {"detected": "warn", "controller": "accent", "reassigned": "accent", "writable": "warn"}


def render(
    fault: JSON, *, width: int = 100, paint: Paint = lambda text, role: text, unicode: bool = True, brief: bool = False
) -> list[str]:
    """Render a fault report as lines of text. They fit into `width` columns, which must be at least 80.

    With `brief`, the chart is followed only by the verdict and the next step, without explanations.
    """
    chart = chart_of(fault)
    before_bar = STAMP_W + len(MARGIN) + LABEL_W
    beside_details = width - before_bar - len(MARGIN) - max((len(one.detail) for one in chart.stages), default=0)
    bar_w = max(BAR_MIN_W, min(BAR_MAX_W, (max(width, 80) - before_bar - 6) // 2, beside_details))
    detail_w = max(20, width - (before_bar + bar_w + len(MARGIN)))

    def row(stamp: str, label: str, bar: str, detail: str, role: str, detail_role: str, stamp_role: str = "") -> str:
        left = paint(stamp.rjust(STAMP_W), stamp_role or role) + MARGIN + paint(label.ljust(LABEL_W), role)
        return left + bar + MARGIN + paint(detail, detail_role)

    def stage_row(stage: Stage) -> str:
        detail = cut(stage.detail, detail_w, unicode)
        if not stage.applies:
            return row("-", stage.label, " " * bar_w, detail, "dim", "dim")
        if stage.end_ms is None:
            return row("?", stage.label.upper(), " " * bar_w, detail, "bad", "bad")
        role = _ROLES.get(stage.name, "good")
        drawn = paint(bar(stage.start_ms, stage.end_ms, chart.total_ms, bar_w, unicode=unicode), role)
        stamp = f"{'+' if stage.end_ms else ''}{readable_ms(stage.end_ms)}"
        return row(stamp, stage.label.upper(), drawn, detail, role, "", "strong")

    def wrapped(texts: Iterable[str], role: str, indent: str = "") -> list[str]:
        lines = (textwrap.wrap(text, width, initial_indent=indent, subsequent_indent=MARGIN) for text in texts)
        return [paint(line, role) for paragraph in lines for line in paragraph]

    tag = f"fault {chart.fault}"
    headline = cut(chart.headline, width - len(tag) - len(MARGIN), unicode)
    gap = max(len(MARGIN), min(width, before_bar + bar_w + 40) - len(headline) - len(tag))
    lines = [paint(headline, "strong") + " " * gap + paint(tag, "dim")]
    if not chart.harmless:
        signal = row("0.0 ms", chart.did, paint(_tick(unicode).ljust(bar_w), "bad"), chart.process, "dim", "")
        lines += ["", signal, *map(stage_row, chart.stages), ""]
    lines += wrapped([chart.cut_short], "warn")
    if "strike" not in fault or not chart.harmless:
        lines += wrapped([chart.result], _role(chart))
    lines += wrapped(chart.facts, "") + wrapped(chart.effects, "bad" if chart.hurt else "good")
    timeline = f"brokerdemo timeline {chart.fault}"
    next_step = _next([*chart.repair, timeline if brief else f"{timeline} --svg {chart.fault}.svg"], width)
    next_step = [] if chart.is_over else next_step
    shares = [f"{name} {share:.0%}" for name, share in chart.shares if chart.recovered and not chart.cut_short]
    remarks = [*chart.remarks, *([f"time spent on {', '.join(shares)}"] if len(shares) > 1 else [])]
    for remark in remarks if chart.harmless or not brief else ():
        paragraph = wrapped([remark], "accent", MARGIN)
        if len(lines) + len(paragraph) + len(next_step) <= LINES_MAX:
            lines += paragraph
    return lines + next_step


def _role(chart: Chart) -> str:
    """Return the colour role of the result."""
    if chart.recovered:
        return "good"
    return "warn" if chart.harmless and not chart.has_outage else "bad"


def bar(start_ms: float, end_ms: float, total_ms: float, width: int, *, unicode: bool = True) -> str:
    """Draw the bar from `start_ms` to `end_ms` on a line of `width` cells that represents `total_ms`."""
    if total_ms <= 0:
        return " " * width
    # Round each boundary the same way for both adjacent bars, so that they neither overlap nor leave a gap.
    first, last = (int(ms / total_ms * width + 0.5) for ms in (start_ms, end_ms))
    if first == last:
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
    space = text.rfind(" ", room // 2, room + 1)
    return text[: room if space < 0 else space] + mark


def _next(commands: list[str], width: int) -> list[str]:
    """Return the suggested next commands, on one line if they fit."""
    joined = MARGIN + "next: " + "     ".join(commands)
    if len(joined) <= width:
        return [joined]
    return [MARGIN + ("      " if n else "next: ") + command for n, command in enumerate(commands)]


# --- as SVG

LEFT, PLOT, RIGHT = 215, 395, 20
"""The widths in pixels of the labels on the left, of the plot area, and of the right margin."""
CHARACTER, TITLE_CHARACTER = 7.9, 9.1
"""The width of a character in pixels, in the body text and in the title."""
ROW = 34
TOP = 70

_STYLE = """
  svg { color-scheme: light dark; }
  text { font: 13px ui-monospace, SFMono-Regular, Menlo, Consolas, monospace; fill: #1f2328; }
  .paper { fill: #ffffff; } .title { font-weight: 700; font-size: 15px; } .dim { fill: #59636e; }
  .grid { stroke: #d1d9e0; stroke-width: 1; } .signal { stroke: #b3261e; stroke-width: 2; }
  .detected, .writable, .warn { fill: #9a5b00; } .controller { fill: #0b57d0; } .reassigned { fill: #6f42c1; }
  .serving, .first_ack { fill: #116329; }
  .bad { fill: #b3261e; font-weight: 700; } .good { fill: #116329; font-weight: 700; }
  @media (prefers-color-scheme: dark) {
    text { fill: #e6edf3; } .paper { fill: #0d1117; } .dim { fill: #9198a1; } .grid { stroke: #3d444d; }
    .signal { stroke: #ff8a80; } .detected, .writable, .warn { fill: #f0b429; } .controller { fill: #79b8ff; }
    .reassigned { fill: #c297ff; } .serving, .first_ack, .good { fill: #57d37c; } .bad { fill: #ff8a80; }
  }
""".strip("\n")


def draw(fault: JSON) -> str:
    """Render a fault report as an SVG document. It has no scripts, fonts or links, so a README can embed it."""
    chart = chart_of(fault)
    notes = [*filter(None, [chart.cut_short]), *chart.facts, *chart.effects, *chart.remarks]
    # Make the drawing wide enough for its longest text, because SVG text does not wrap.
    detail_w = max((len(stage.detail) for stage in chart.stages), default=0) * CHARACTER
    note_w = max(map(len, [chart.result, *notes])) * CHARACTER
    title_w = (len(chart.headline) + 2) * TITLE_CHARACTER + len(f"fault {chart.fault}") * CHARACTER
    width = round(max(LEFT + PLOT + 14 + detail_w, note_w + RIGHT, title_w + RIGHT) + RIGHT)
    bottom = TOP + ROW * len(chart.stages) + 14
    result_y = bottom + 42
    height = result_y + 20 * len(notes) + 20
    body = [
        f'<rect class="paper" width="{width}" height="{height}"/>',
        _text(20, 30, chart.headline, "title"),
        _text(width - RIGHT, 30, f"fault {chart.fault}", "dim", anchor="end"),
        *_axis(chart, bottom),
        f'<line class="signal" x1="{LEFT}" y1="{TOP - 18}" x2="{LEFT}" y2="{bottom}"/>',
        *(line for number, stage in enumerate(chart.stages) for line in _row(stage, chart, TOP + ROW * number)),
        _text(20, result_y, chart.result, _role(chart)),
        *(_text(20, result_y + 22 + 20 * n, note, "dim") for n, note in enumerate(notes)),
    ]
    seen = [f"{s.label} not seen" if s.end_ms is None else f"{s.label} {readable_ms(s.end_ms)}" for s in chart.stages]
    return visible_lines(
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}" height="{height}" '
        f'role="img" aria-labelledby="t d">\n<title id="t">{_escaped(chart.headline)}</title>\n'
        f'<desc id="d">{_escaped(chart.result)}. {_escaped(", ".join(seen))}.</desc>\n<style>\n{_STYLE}\n</style>\n'
        + "\n".join(body)
        + "\n</svg>\n"
    )


def _axis(chart: Chart, bottom: int) -> list[str]:
    """Draw the time axis, with 3 to 6 grid lines at multiples of 1, 2 or 5 times a power of ten."""
    step, count = 0.0, 0
    if chart.total_ms > 0:
        power = 10 ** math.floor(math.log10(chart.total_ms / 5))
        step = next(power * factor for factor in (1, 2, 5, 10) if chart.total_ms / (power * factor) <= 5)
        count = int(chart.total_ms / step + 1e-9)
    drawn = []
    for ms in (step * number for number in range(count + 1)):
        x = LEFT + (PLOT * ms / chart.total_ms if ms else 0)
        drawn.append(f'<line class="grid" x1="{x:.1f}" y1="{TOP - 18}" x2="{x:.1f}" y2="{bottom}"/>')
        drawn.append(
            _text(x, bottom + 16, f"{ms / 1000:g} s" if step >= 1000 else f"{ms:g} ms", "dim", anchor="middle")
        )
    return drawn


def _row(stage: Stage, chart: Chart, y: int) -> list[str]:
    stamp, look = "-", "dim"
    if stage.applies:
        stamp, look = ("?", "bad") if stage.end_ms is None else (f"+{readable_ms(stage.end_ms)}", stage.name)
    row = [_text(105, y + 4, stamp, look, anchor="end"), _text(117, y + 4, stage.label.upper(), look)]
    if stage.applies and stage.end_ms is not None and chart.total_ms:
        x = LEFT + PLOT * stage.start_ms / chart.total_ms
        width = max(2.0, PLOT * stage.took_ms / chart.total_ms)
        row.append(f'<rect class="{stage.name}" x="{x:.1f}" y="{y - 9}" width="{width:.1f}" height="18" rx="2"/>')
    return [*row, _text(LEFT + PLOT + 14, y + 4, stage.detail, "dim")]


def _text(x: float, y: float, text: str, look: str, *, anchor: str = "start") -> str:
    return f'<text x="{x:.1f}" y="{y:.1f}" class="{look}" text-anchor="{anchor}">{_escaped(text)}</text>'


def _escaped(text: str) -> str:
    return escape(text, quote=False)
