"""Draws line charts with a logarithmic x axis as SVG, in panels side by side, for light and dark pages."""

from collections.abc import Iterator, Mapping, Sequence
from math import log

Curves = Mapping[str, Sequence[tuple[int, float]]]
"""The points of each curve, as (size, value), by the name of the curve."""

_PANEL_WIDTH, _HEIGHT, _LEFT, _TOP, _BOTTOM, _RIGHT = 420, 300, 56, 40, 44, 64
_GRID_LINES = 7
_STYLE = """
  text { font: 12px sans-serif; fill: #1f2328; } .title { font-size: 14px; }
  .size { font-size: 10px; text-anchor: middle; }
  .paper { fill: #ffffff; } .grid { stroke: #d1d9e0; } polyline { fill: none; stroke-width: 2; }
  .c0 { color: #0b57d0; } .c1 { color: #b3261e; } .c2 { color: #116329; }
  polyline { stroke: currentColor; } circle, .name { fill: currentColor; }
  @media (prefers-color-scheme: dark) {
    text { fill: #e6edf3; } .paper { fill: #0d1117; } .grid { stroke: #3d444d; }
    .c0 { color: #79b8ff; } .c1 { color: #ff8a80; } .c2 { color: #57d37c; } .name { fill: currentColor; }
  }
"""


def svg(title: str, panels: Mapping[str, Curves]) -> str:
    """Return an SVG document with one chart for each panel. A panel's name labels its x axis; the y axis is shared."""
    most = max(value for curves in panels.values() for points in curves.values() for _, value in points) * 1.1
    steps = (digit * 10**zeros for zeros in range(9) for digit in (1, 2, 5))
    step = next(step for step in steps if most / step <= _GRID_LINES)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {len(panels) * _PANEL_WIDTH} {_HEIGHT}">',
        f"<style>{_STYLE}</style>",
        '<rect class="paper" width="100%" height="100%"/>',
        f'<text class="title" x="{_LEFT}" y="20">{title}</text>',
    ]
    for at, (size_of, curves) in enumerate(panels.items()):
        parts += [f'<g transform="translate({at * _PANEL_WIDTH} 0)">', *_panel(size_of, curves, most, step), "</g>"]
    return "\n".join([*parts, "</svg>", ""])


def _panel(size_of: str, curves: Curves, most: float, step: int) -> Iterator[str]:
    sizes = sorted({size for points in curves.values() for size, _ in points})
    right, floor = _PANEL_WIDTH - _RIGHT, _HEIGHT - _BOTTOM

    def x(size: int) -> float:
        return _LEFT + (right - _LEFT) * log(size / sizes[0]) / (log(sizes[-1] / sizes[0]) or 1)

    def y(value: float) -> float:
        return _TOP + (floor - _TOP) * (1 - value / most)

    for size in sizes:
        yield f'<line class="grid" x1="{x(size):.0f}" x2="{x(size):.0f}" y1="{_TOP}" y2="{floor}"/>'
        yield f'<text class="size" x="{x(size):.0f}" y="{floor + 16}">{_short(size)}</text>'
    yield f'<text x="{(_LEFT + right) / 2:.0f}" y="{floor + 36}" text-anchor="middle">{size_of}</text>'
    for value in range(0, int(most) + 1, step):
        yield f'<line class="grid" x1="{_LEFT}" x2="{right}" y1="{y(value):.0f}" y2="{y(value):.0f}"/>'
        yield f'<text x="{_LEFT - 8}" y="{y(value) + 4:.0f}" text-anchor="end">{value:,}</text>'
    for number, (name, points) in enumerate(curves.items()):
        places = [(x(size), y(value)) for size, value in points]
        line = " ".join(f"{across:.1f},{down:.1f}" for across, down in places)
        yield f'<g class="c{number}"><polyline points="{line}"/>'
        yield from (f'<circle cx="{across:.1f}" cy="{down:.1f}" r="3"/>' for across, down in places)
        across, down = places[-1]
        yield f'<text class="name" x="{across + 8:.0f}" y="{down + 4:.0f}">{name}</text></g>'


def _short(size: int) -> str:
    if size >= 1_000_000:
        return f"{size // 1_000_000}M"
    return f"{size // 1000}k" if size >= 1000 else str(size)
