"""Parses Java properties files such as zoo.cfg, and converts their values to numbers, flags, sizes and log levels.

Java counterpart: java.util.Properties. ZooKeeper counterpart: the parsing in QuorumPeerConfig.

A key ends at `=`, `:` or whitespace. `#` and `!` begin comments. A line that ends with an odd number of backslashes
continues on the next line. `\\t`, `\\n`, `\\r`, `\\f` and `\\uXXXX` are escapes; before any other character a
backslash is dropped. If a key occurs twice, the later value wins.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from typing import NoReturn

_LINE_END = re.compile(r"\r\n|[\r\n]")  # str.splitlines would also split at eight other characters
_BLANKS = "".join(map(chr, range(33)))  # what Java's String.trim removes
_ESCAPES = {"t": "\t", "n": "\n", "r": "\r", "f": "\f"}


def decode(data: bytes) -> str:
    """Decode a file as UTF-8, or as ISO 8859-1, which is Java's encoding, if it is not valid UTF-8."""
    try:
        return data.decode()
    except UnicodeDecodeError:
        return data.decode("latin-1")


def parse_properties(text: str) -> dict[str, str]:
    """Parse a properties file into a dict, with whitespace stripped. Invalid escapes are taken literally."""
    values: dict[str, str] = {}
    for _, _, line in _logical_lines(text):
        key, value = _split(line)
        values[_unescape(key).strip(_BLANKS)] = _unescape(value).strip(_BLANKS)
    return values


def lines_of(text: str) -> dict[str, int]:
    """Map each key to the 1-based number of the line that sets its value."""
    return {_key_of(line): first for first, _, line in _logical_lines(text)}


def without_keys(text: str, unwanted: Callable[[str], bool]) -> str:
    """Return `text` without the entries whose keys satisfy `unwanted`. Comments and other lines are kept."""
    dropped = {
        number
        for first, last, line in _logical_lines(text)
        if unwanted(_key_of(line))
        for number in range(first, last + 1)
    }
    return "\n".join(line for number, line in enumerate(_LINE_END.split(text), 1) if number not in dropped)


def _key_of(line: str) -> str:
    return _unescape(_split(line)[0]).strip(_BLANKS)


def _logical_lines(text: str) -> Iterator[tuple[int, int, str]]:
    """Yield (first line number, last line number, text) for each entry, with continuation lines joined."""
    pending, begin, number = "", 0, 0
    for number, raw in enumerate(_LINE_END.split(text), 1):
        line = raw.lstrip(" \t\f")
        if not pending:
            begin = number
            if not line or line[0] in "#!":
                continue
        line = pending + line
        if (len(line) - len(line.rstrip("\\"))) % 2:
            pending = line[:-1]
        else:
            pending = ""
            yield begin, number, line
    if pending:
        yield begin, number, pending


def _split(line: str) -> tuple[str, str]:
    """Split an entry into key and value at the first unescaped separator, dropping the whitespace around it."""
    end, size = 0, len(line)
    while end < size and line[end] not in "=: \t\f":
        end += 2 if line[end] == "\\" else 1
    rest = line[end:].lstrip(" \t\f")
    if rest[:1] in ("=", ":"):
        rest = rest[1:].lstrip(" \t\f")
    return line[:end], rest


def _unescape(text: str) -> str:
    if "\\" not in text:
        return text
    parts: list[str] = []
    at, size = 0, len(text)
    while at < size:
        letter = text[at]
        at += 1
        if letter != "\\" or at == size:
            parts.append(letter)
            continue
        letter = text[at]
        at += 1
        if letter == "u":
            digits = text[at : at + 4]
            if len(digits) == 4 and all(each in "0123456789abcdefABCDEF" for each in digits):
                parts.append(chr(int(digits, 16)))
                at += 4
                continue
        parts.append(_ESCAPES.get(letter, letter))
    return "".join(parts)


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
        return tuple(each.strip() for each in self.text(key, "").split(",") if each.strip())

    def level(self, key: str, default: str) -> str:
        raw = self.text(key, default)
        if raw.upper() not in _LEVELS:
            self._reject(key, raw, f"is not a log level. The levels are {', '.join(_LEVELS)}")
        return _LEVELS[raw.upper()]

    def _reject(self, key: str, raw: str, why: str) -> NoReturn:
        comment = " A comment needs a line of its own." if "#" in raw else ""
        raise ConfigError(f"{key}={raw} {why}. Correct it, or leave the line out for the default.{comment}")
