"""Parses durations such as `250ms`, `1.5s`, `1 s` and `1m30s` into milliseconds.

A number without a unit means milliseconds, as in ZooKeeper's and Kafka's settings. Such a number is rejected below 100:
3 probably means seconds, and a timeout that is wrong by a factor of 1000 looks like a broken cluster.
"""

import re

_UNIT_MS = {"ms": 1, "s": 1_000, "m": 60_000, "h": 3_600_000}
_NUMBER = re.compile(r"\d+(?:\.\d*)?|\.\d+", re.ASCII)
_PART = re.compile(rf"({_NUMBER.pattern})\s*(ms|s|m|h)\s*", re.ASCII)
_BARE_MS_MIN = 100
_MS_MAX = 1 << 50


def parse_ms(text: str | float, *, bare: str = "") -> int:
    """Parse a duration and return whole milliseconds. Raise ValueError if `text` is not a valid duration.

    If `bare` is given, it is the unit of numbers without one, and small numbers are accepted.
    """
    written = str(text).strip()
    if _NUMBER.fullmatch(written):
        if not bare and 0 < float(written) < _BARE_MS_MIN:
            raise ValueError(f"{written!r} has no unit: write {written}ms or {written}s")
        written += bare or "ms"
    if not re.fullmatch(f"({_PART.pattern})+", written, re.ASCII):
        raise ValueError(f"{written!r} is not a duration: write it like 250ms, 2s or 1m")
    total_ms = sum(float(number) * _UNIT_MS[unit] for number, unit in _PART.findall(written))
    if total_ms > _MS_MAX:
        raise ValueError(f"{written[:20]!r} is too long for a duration")
    return round(total_ms)
