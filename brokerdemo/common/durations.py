"""Time constants, and the parsing and formatting of durations such as `1500ms` and `2s`."""

from coordination.durations import parse_ms

__all__ = ["NEVER_MS", "NEVER_NS", "NS_PER_MS", "NS_PER_S", "clock", "format_ms", "ms_since", "parse_ms", "readable_ms"]

NS_PER_MS = 1_000_000
NS_PER_S = 1_000_000_000
# Deadlines that no clock reaches.
NEVER_MS = 1 << 62
NEVER_NS = 1 << 63


def ms_since(t0_ns: int, t_ns: int | None) -> float | None:
    """Return the milliseconds from `t0_ns` to `t_ns`, or None if that time has not come."""
    return None if t_ns is None else round((t_ns - t0_ns) / NS_PER_MS, 3)


def format_ms(ms: float) -> str:
    """Format a duration in the largest unit that is exact: 1500 -> `1500ms`, 2000 -> `2s`, 60000 -> `1m`."""
    whole = round(ms)
    for unit, unit_ms in (("h", 3_600_000), ("m", 60_000), ("s", 1_000)):
        if whole and whole % unit_ms == 0:
            return f"{whole // unit_ms}{unit}"
    return f"{whole}ms"


def readable_ms(ms: float) -> str:
    """Format a measured time with three significant digits: `31.4 ms`, `118 ms`, `1.65 s`, `31.9 s`."""
    if ms < 999.5:
        return f"{ms:.1f} ms" if ms < 99.95 else f"{ms:.0f} ms"
    return f"{ms / 1000:.2f} s" if ms < 9995 else f"{ms / 1000:.1f} s"


def clock(ms: float) -> str:
    """Format a duration as hours, minutes and seconds, such as `00:02:11`. The hours may exceed 24."""
    seconds = int(ms // 1000)
    return f"{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}"
