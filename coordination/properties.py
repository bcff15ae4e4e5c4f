"""Parses Java properties files such as zoo.cfg, and converts their values to numbers, flags, sizes and log levels.

Java counterpart: java.util.Properties. ZooKeeper counterpart: the parsing in QuorumPeerConfig.

A key ends at `=`, `:` or whitespace. `#` and `!` begin comments. A line that ends with an odd number of backslashes
continues on the next line. `\\t`, `\\n`, `\\r`, `\\f` and `\\uXXXX` are escapes; before any other character a
backslash is dropped. If a key occurs twice, the later value wins.
"""

import re
from bisect import bisect
from collections.abc import Callable, Mapping
from typing import NoReturn

_ENTRY = re.compile(r"^[ \t\f]*+(?:\\\n[ \t\f]*+)*+(?![#!])((?:[^\\\n]|\\.?)++)\n?", re.MULTILINE | re.DOTALL)
"""Matches a line that is neither blank nor a comment, with the lines that continue it."""
_KEY_AND_VALUE = re.compile(r"((?:[^\\=: \t\f]|\\.)*+)[ \t\f]*[=:]?(.*)")
_ESCAPE = re.compile(r"\\(u[0-9a-fA-F]{4}|.?)")
_BLANKS = "".join(map(chr, range(33)))  # what Java's String.trim removes
_ESCAPES = {"t": "\t", "n": "\n", "r": "\r", "f": "\f"}


def parse_properties(text: str) -> dict[str, str]:
    """Parse a text whose lines end with LF, with whitespace stripped. Invalid escapes are taken literally."""
    return dict(map(_key_and_value, _ENTRY.finditer(text)))


def lines_of(text: str) -> dict[str, int]:
    """Map each key to the 1-based number of the line that sets its value."""
    starts = [newline.end() for newline in re.finditer("\n", text)]
    return {_key_and_value(entry)[0]: bisect(starts, entry.start(1)) + 1 for entry in _ENTRY.finditer(text)}


def without_keys(text: str, unwanted: Callable[[str], bool]) -> str:
    """Return `text` without the entries whose keys satisfy `unwanted`. Comments and other lines are kept."""
    return _ENTRY.sub(lambda entry: "" if unwanted(_key_and_value(entry)[0]) else entry[0], text)


def _key_and_value(entry: re.Match[str]) -> tuple[str, str]:
    parts = _KEY_AND_VALUE.match(re.sub(r"\\\n[ \t\f]*", "", entry[1]))
    assert parts is not None
    key, value = (_ESCAPE.sub(_unescaped, part).strip(_BLANKS) for part in parts.groups())
    return key, value


def _unescaped(escape: re.Match[str]) -> str:
    code = escape[1]
    return chr(int(code[1:], 16)) if len(code) > 1 else _ESCAPES.get(code, code)


JAVA_INT_MAX = (1 << 31) - 1
PORT_MAX = 65535
ALL_ADDRESSES = "0.0.0.0"
ALL_ADDRESSES_IPV6 = "::"  # includes IPv4
_UNITS = {"": 1, "B": 1, "K": 1 << 10, "KB": 1 << 10, "M": 1 << 20, "MB": 1 << 20, "G": 1 << 30, "GB": 1 << 30}
_INTEGER = re.compile(r"[+-]?([0-9]{1,40}|0[xX][0-9a-fA-F]{1,32})")  # hexadecimal, as in Integer.getInteger
_LEADING_KEY = re.compile(r"[\w.-]*\w")
# Maps the level names of log4j and logback to this project's.
_LEVELS = {
    "ALL": "debug",
    "TRACE": "debug",
    "DEBUG": "debug",
    "INFO": "info",
    "WARN": "warning",
    "WARNING": "warning",
    "ERROR": "error",
    "FATAL": "error",
    "OFF": "off",
}


def is_loopback(host: str) -> bool:
    """Return whether `host` is a loopback address or `localhost`. Host names are not resolved."""
    return host.startswith("127.") or host.lower() in ("localhost", "::1", "[::1]")


class ConfigError(Exception):
    """The configuration is invalid. The message starts with the offending key, if any, and suggests a fix."""

    def located(self, places: Mapping[str, str]) -> str:
        """Return the message, prefixed with the location of its key. `places` maps each key to `file:line`."""
        message = str(self)
        key = _LEADING_KEY.match(message)
        place = "" if key is None else places.get(key[0].removeprefix("zookeeper."), "")
        return f"{place}: {message}" if place else message


def items_of(text: str) -> tuple[str, ...]:
    """Return the items of a comma-separated list."""
    return tuple(each.strip() for each in text.split(",") if each.strip())


class ConfigReader:
    """Reads typed values from a mapping of settings. Every method raises `ConfigError` for an invalid value.

    The error quotes the value, so do not use this class for keys that may hold a secret.
    """

    def __init__(self, values: Mapping[str, str]) -> None:
        self._values = values
        self.read: set[str] = set()
        """The keys that have been looked up so far."""
        self.effective: dict[str, str] = {}
        """The value or default of each key that has been read, unless it is empty."""

    def has(self, key: str) -> bool:
        self.read.add(key)
        return key in self._values

    def text(self, key: str, default: str) -> str:
        self.read.add(key)
        value = self._values.get(key, default)
        if value:
            self.effective[key] = value
        return value

    def integer(self, key: str, default: int, *, at_least: int = -(1 << 31), at_most: int = JAVA_INT_MAX) -> int:
        raw = self.text(key, str(default))
        if not _INTEGER.fullmatch(raw):
            self._reject(key, raw, "is not a whole number")
        number = int(raw, 16 if "x" in raw.lower() else 10)
        if number < at_least:
            self._reject(key, raw, f"is below {at_least}")
        if number > at_most:
            self._reject(key, raw, f"is above {at_most}")
        return number

    def port(self, key: str, default: int) -> int:
        """Return a port number from 0 to 65535, where 0 lets the system choose."""
        return self.integer(key, default, at_least=0, at_most=PORT_MAX)

    def host(self, key: str, default: str) -> str:
        """Return a host name or IP address, without the brackets that may surround an IPv6 address."""
        return self.text(key, default).removeprefix("[").removesuffix("]") or default

    def flag(self, key: str, default: bool) -> bool:
        raw = self.text(key, "yes" if default else "no").lower()
        if raw in ("yes", "true"):
            return True
        if raw not in ("no", "false"):
            self._reject(key, raw, "is neither yes nor no (nor true, false)")
        return False

    def size(self, key: str, default: str) -> int:
        """Return a size in bytes, parsed from a value such as `256MB`, `64K` or `1000`."""
        raw = self.text(key, default).upper()
        digits = raw.rstrip("BKMG ")
        unit = raw[len(digits) :].strip()
        if not digits.isdecimal() or len(digits) > 40 or unit not in _UNITS or int(digits) == 0:
            self._reject(key, raw, "is not a size such as 256MB")
        return int(digits) * _UNITS[unit]

    def names(self, key: str) -> tuple[str, ...]:
        """Return the items of a comma-separated list."""
        return items_of(self.text(key, ""))

    def level(self, key: str, default: str) -> str:
        raw = self.text(key, default)
        if raw.upper() not in _LEVELS:
            self._reject(key, raw, f"is not a log level. The levels are {', '.join(_LEVELS)}")
        return _LEVELS[raw.upper()]

    def _reject(self, key: str, raw: str, why: str) -> NoReturn:
        comment = " A comment needs a line of its own." if "#" in raw else ""
        raise ConfigError(f"{key}={raw} {why}. Correct it, or leave the line out for the default.{comment}")
