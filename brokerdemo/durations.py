"""Durations as people write them, and as they are shown to people."""

from coordination.durations import parse_ms

__all__ = ["clock", "format_ms", "parse_ms"]


def format_ms(ms: float) -> str:
    """The shortest exact spelling `parse_ms` reads back: 1500 -> `1500ms`, 2000 -> `2s`, 60000 -> `1m`."""
    whole = round(ms)
    for unit, unit_ms in (("h", 3_600_000), ("m", 60_000), ("s", 1_000)):
        if whole and whole % unit_ms == 0:
            return f"{whole // unit_ms}{unit}"
    return f"{whole}ms"


def clock(ms: float) -> str:
    """An age for humans, `00:02:11`; days are counted in hours."""
    seconds = int(ms // 1000)
    return f"{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}"
