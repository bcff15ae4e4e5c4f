"""Escapes control characters, so that untrusted text such as a client id cannot move the cursor or forge a line.

The escapes are those of JSON, such as `\\u001b`. The functions are therefore safe to apply to a line of JSON, and they
make any text valid in XML, which cannot contain control characters.
"""

from collections.abc import Iterable

_BREAKS = {0x09: "\\t", 0x0A: "\\n"}
_CONTROL = {
    code: f"\\u{code:04x}"
    for codes in (
        range(0x20),
        range(0x7F, 0xA0),
        range(0x2028, 0x202F),  # line separators and bidirectional controls
        range(0x2066, 0x206A),
        range(0xD800, 0xE000),  # surrogates, from names that are not UTF-8; they cannot be encoded
        range(0xFDD0, 0xFDF0),  # non-characters
        range(0xFFFE, 0x10000),
    )
    for code in codes
    if code not in _BREAKS
}
_IN_A_LINE = {**_CONTROL, **_BREAKS}


def visible_line(text: str) -> str:
    """Escape all control characters, including newlines and tabs, so that the text stays on one line."""
    return text if text.isprintable() else text.translate(_IN_A_LINE)


def visible_lines(text: str) -> str:
    """Escape all control characters except newlines and tabs."""
    return text if text.isprintable() else text.translate(_CONTROL)


def displayed(lines: Iterable[str]) -> str:
    """Join the lines of a report. Each is escaped, so their authors need not know which text is a user's."""
    return "\n".join(map(visible_line, lines))
