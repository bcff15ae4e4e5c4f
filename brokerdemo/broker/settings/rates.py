"""Parses transfer rates as people write them, such as `10MB/s`, `1.5 GiB/s` and `100Mbit/s`."""

import re
lazy from fractions import Fraction

from brokerdemo.broker.settings.rejected import shortened
from brokerdemo.broker.znodes import UNTHROTTLED

_RATE = re.compile(
    r"(?P<number>\d{1,19}(\.\d{1,9})?) ?(?P<prefix>([kmg]i?)?)(?P<unit>b|bytes?|bits?|)(?P<per>/s|/sec|ps|)",
    re.IGNORECASE | re.ASCII,
)
_FACTORS = {"": 1, "k": 10**3, "m": 10**6, "g": 10**9, "ki": 1 << 10, "mi": 1 << 20, "gi": 1 << 30}
_NO_LIMIT = ("-1", "none", "off", "unlimited")


def parse_rate(text: str) -> int:
    """Return a rate in bytes per second, which is also the unit of a plain number. No limit is `UNTHROTTLED`.

    Raise ValueError, with a message that says what to write, if the text is invalid or ambiguous.
    """
    if text.strip().lower() in _NO_LIMIT:
        return UNTHROTTLED
    match = _RATE.fullmatch(text.strip())
    if match is None:
        raise ValueError(f"{shortened(text)!r} is not a rate; use one like 10MB/s, 512KiB/s or 100Mbit/s, or none")
    number, prefix, unit = match["number"], match["prefix"], match["unit"]
    is_in_bits = unit.lower().startswith("bit") or (unit + match["per"] == "bps" and not text.islower())
    is_in_bytes = unit == "B" or unit.lower().startswith("byte") or prefix.lower().endswith("i") or not prefix + unit
    if not is_in_bits and not is_in_bytes:
        amount = number + prefix.upper()
        raise ValueError(f"{text!r} may mean bytes or bits; use {amount}B/s or {amount}bit/s")
    rate = int(Fraction(number) * _FACTORS[prefix.lower()] / (8 if is_in_bits else 1))
    if not 0 < rate < 1 << 63:
        raise ValueError(f"{text!r} is out of bounds; use at least 1B/s, or none for no limit")
    return rate
