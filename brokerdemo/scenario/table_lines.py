"""Draws the table of some results for the terminal, with a bar of each row's stages."""

from collections.abc import Iterator, Sequence
from typing import Final

from brokerdemo.observe.waterfall import Paint
from brokerdemo.scenario.failover_stages import STAGES, Stages
from brokerdemo.scenario.table import Column, Table

_GLYPHS: Final = {True: "░▒▓█·", False: ":+=#."}
"""A character for each stage, with and without Unicode."""
_ROLES: Final = {"passed": "good", "failed": "bad", "not judged": "warn", "could not run": "bad", "stopped": "warn"}
_BAR_MIN, _BAR_MAX = 12, 40
_GAP: Final = "  "


def lines(table: Table, paint: Paint, *, width: int, unicode: bool) -> Iterator[str]:
    """Yield the lines of a table. If it has several scenarios, each gets a heading, and its own scale for the bars."""
    groups = table.by_scenario()
    columns = [*(Column(name, is_text=True) for name in table.label_names), *table.columns]
    heads = list(zip(*map(_heading, columns), strict=True))
    all_cells = [*heads, *([*row.labels, *row.cells] for row in table.rows)]
    widths = [max(map(len, column)) for column in zip(*all_cells, strict=True)]
    bar_width = min(_BAR_MAX, max(_BAR_MIN, width - sum(widths) - len(_GAP) * (len(widths) + 1)))

    def padded(cells: Sequence[str]) -> list[str]:
        return [
            cell.ljust(size) if column.is_text else cell.rjust(size)
            for cell, size, column in zip(cells, widths, columns, strict=True)
        ]

    has_stages = any(row.stages for row in table.rows)
    yield _line(padded(heads[0]))
    yield _line([*padded(heads[1]), "stages" if has_stages else ""])
    for name, rows in groups.items():
        if len(groups) > 1:
            yield paint(name, "strong")
        longest_ms = max(sum(row.stages.values()) if row.stages else 0 for row in rows)
        for row in rows:
            cells = padded([*row.labels, *row.cells])
            if table.columns[-1].is_text:  # the verdict
                cells[-1] = paint(cells[-1], _ROLES.get(row.cells[-1], ""))
            yield _line([*cells, _bar(row.stages, bar_width / longest_ms, unicode) if row.stages else ""])
    if has_stages:
        yield paint(_legend(unicode, has_several_scales=len(groups) > 1), "dim")
    yield from (paint(_line([note]), "warn") for note in table.notes)


def _heading(column: Column) -> tuple[str, str]:
    """Return the two lines above a column. A name that stands alone goes into the lower one."""
    return (column.name, column.aggregation) if column.aggregation else ("", column.name)


def _legend(unicode: bool, *, has_several_scales: bool) -> str:
    stages = (f"{glyph} {stage}" for glyph, stage in zip(_GLYPHS[unicode], STAGES, strict=True))
    return _line(["stages:", *stages, "(a scale for each scenario)" if has_several_scales else ""])


def _line(cells: Sequence[str]) -> str:
    return _GAP.join(["", *cells]).rstrip()


def _bar(stages: Stages, per_ms: float, unicode: bool) -> str:
    bar, ended_ms = "", 0.0
    for glyph, stage in zip(_GLYPHS[unicode], STAGES, strict=True):
        ended_ms += stages[stage]
        bar += glyph * (round(ended_ms * per_ms) - len(bar))
    return bar
