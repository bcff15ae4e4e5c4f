"""Draws the waterfall chart of a fault, as text or as SVG, with one bar for each stage of the recovery.

`fault_chart` provides the contents. A bar's length is proportional to its stage's duration; a bar that would be too
short to see is drawn as a tick.
"""

import math
import textwrap
from collections.abc import Callable
from html import escape

from brokerdemo.observe.events import JSON
from brokerdemo.observe.fault_chart import Chart, Stage, chart_of
from brokerdemo.observe.visible_text import visible_lines

Paint = Callable[[str, str], str]
"""A function that colours a text for a role: good, bad, warn, accent, strong, dim, or empty for none."""
MARGIN = "  "
STAMP_W, LABEL_W = 10, 11
BAR_MIN_W, BAR_MAX_W = 14, 44

_ROLES = {"detected": "warn", "controller": "accent", "reassigned": "accent", "writable": "warn"}


def render(
    fault: JSON, *, width: int = 100, paint: Paint = lambda text, role: text, unicode: bool = True, brief: bool = False
) -> list[str]:
    """Render a fault report as lines of text. They fit into `width` columns, which must be at least 80.

    With `brief`, the chart is followed only by the result and the next step, without explanations.
    """
    chart = chart_of(fault)
    stamp_w = max(STAMP_W, len(f"+{chart.total_ms:.1f} ms"))
    before_bar = stamp_w + len(MARGIN) + LABEL_W
    beside_details = width - before_bar - len(MARGIN) - max(len(stage.detail) for stage in chart.stages)
    bar_w = max(BAR_MIN_W, min(BAR_MAX_W, (max(width, 80) - before_bar - 6) // 2, beside_details))
    detail_w = max(20, width - (before_bar + bar_w + len(MARGIN)))

    def row(stamp: str, label: str, bar: str, detail: str, role: str, detail_role: str, stamp_role: str = "") -> str:
        left = paint(stamp.rjust(stamp_w), stamp_role or role) + MARGIN + paint(label.ljust(LABEL_W), role)
        return left + bar + MARGIN + paint(detail, detail_role)

    def stage_row(stage: Stage) -> str:
        detail = cut(stage.detail, detail_w, unicode)
        if not stage.applies:
            return row("-", stage.label, " " * bar_w, detail, "dim", "dim")
        if stage.end_ms is None:
            return row("?", stage.label.upper(), " " * bar_w, detail, "bad", "bad")
        role = _ROLES.get(stage.name, "good")
        drawn = paint(bar(stage.start_ms, stage.end_ms, chart.total_ms, bar_w, unicode=unicode), role)
        stamp = f"{'+' if stage.end_ms else ''}{stage.end_ms:.1f} ms"
        return row(stamp, stage.label.upper(), drawn, detail, role, "", "strong")

    tag = f"fault {chart.fault}"
    gap = max(2, min(width, before_bar + bar_w + 40) - len(chart.headline) - len(tag))
    title = paint(chart.headline, "strong") + " " * gap + paint(tag, "dim")
    clients = [paint(line, "bad" if chart.hurt else "good") for line in textwrap.wrap(chart.clients, width)]
    timeline = f"brokerdemo timeline {chart.fault}"
    next_step = _next([*chart.repair, timeline if brief else f"{timeline} --svg {chart.fault}.svg"], width)
    moments = [MARGIN + line for line in _moment_lines(chart)]
    remarks = [
        MARGIN + paint(line, "accent") for text in chart.remarks for line in textwrap.wrap(text, width - len(MARGIN))
    ]
    if chart.harmless:
        summary = [paint(line, "bad" if chart.outage else "good") for line in textwrap.wrap(chart.result, width)]
        if chart.outage or chart.total_ms:
            summary += moments
        if len(summary) == 1 and len("   ".join([chart.result, *chart.remarks])) <= width:
            summary = ["   ".join([*summary, *chart.remarks])]
        else:
            summary += remarks
        if "strike" in fault:
            summary = textwrap.wrap(" ".join(chart.remarks), width)
        return [title, *summary, *clients, *(() if chart.is_over else next_step)]
    drawing = [
        title,
        "",
        row("0.0 ms", chart.did, paint(_tick(unicode).ljust(bar_w), "bad"), chart.process, "dim", ""),
        *map(stage_row, chart.stages),
        paint(" " * before_bar + "0" + f"{chart.total_ms:.1f} ms".rjust(bar_w - 1), "dim"),
        "",
        *([*moments, ""] if moments else []),
    ]
    if brief:
        role = "good" if chart.recovered and not chart.hurt else "bad"
        return [*drawing, *(paint(line, role) for line in textwrap.wrap(chart.outcome, width)), *next_step]
    return [
        *drawing,
        *_result(chart, width, paint),
        *clients,
        *remarks,
        *(MARGIN + paint("still degraded: ", "warn") + text for text in chart.degraded),
        *next_step,
    ]


def _moment_lines(chart: Chart) -> list[str]:
    name_w = max((len(name) for name, _when in chart.moments), default=0)
    return [f"{name:<{name_w}}  {when}" for name, when in chart.moments]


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


def _result(chart: Chart, width: int, paint: Paint) -> list[str]:
    """Return the total recovery time and each activity's share of it, on one line if they fit."""
    if not chart.recovered:
        return [paint(line, "bad") for line in textwrap.wrap(chart.result, width)]
    result, spent = paint(chart.result, "good"), "   ".join(f"{name} {share:.0%}" for name, share in chart.shares)
    if len(chart.shares) < 2:
        return [result]
    if len(chart.result) + 5 + len(spent) <= width:
        return [result + "     " + spent]
    return [result, *textwrap.wrap(spent.replace("   ", "  "), width, initial_indent=MARGIN, subsequent_indent=MARGIN)]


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
  .detected, .writable { fill: #9a5b00; } .controller { fill: #0b57d0; } .reassigned { fill: #6f42c1; }
  .serving, .first_ack { fill: #116329; }
  .bad { fill: #b3261e; font-weight: 700; } .good { fill: #116329; font-weight: 700; }
  @media (prefers-color-scheme: dark) {
    text { fill: #e6edf3; } .paper { fill: #0d1117; } .dim { fill: #9198a1; } .grid { stroke: #3d444d; }
    .signal { stroke: #ff8a80; } .detected, .writable { fill: #f0b429; } .controller { fill: #79b8ff; }
    .reassigned { fill: #c297ff; } .serving, .first_ack, .good { fill: #57d37c; } .bad { fill: #ff8a80; }
  }
""".strip("\n")


def draw(fault: JSON) -> str:
    """Render a fault report as an SVG document. It has no scripts, fonts or links, so a README can embed it."""
    chart = chart_of(fault)
    notes = [
        *(f"{name}: {when}" for name, when in chart.moments),
        *([chart.clients] if chart.clients else []),
        *chart.remarks,
    ]
    notes += [f"still degraded: {text}" for text in chart.degraded]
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
        _text(
            20, result_y, chart.result, "good" if chart.recovered or (chart.harmless and not chart.outage) else "bad"
        ),
        *(_text(20, result_y + 22 + 20 * n, note, "dim") for n, note in enumerate(notes)),
    ]
    seen = [f"{s.label} not seen" if s.end_ms is None else f"{s.label} {s.end_ms:.1f} ms" for s in chart.stages]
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
        drawn.append(_text(x, bottom + 16, f"{ms:g} ms" if ms else "0", "dim", anchor="middle"))
    return drawn


def _row(stage: Stage, chart: Chart, y: int) -> list[str]:
    stamp, look = "-", "dim"
    if stage.applies:
        stamp, look = ("?", "bad") if stage.end_ms is None else (f"+{stage.end_ms:.1f} ms", stage.name)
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
