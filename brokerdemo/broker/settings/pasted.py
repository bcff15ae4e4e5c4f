"""Reads settings that are pasted from a Compose file, a Helm chart, an env file or server.properties.

A pasted text is rarely one valid document. Several `--set` options may have different formats, and copying often loses
the indentation of the first line. So the text is first split into *entries*: a line, and the lines that continue it.
Each entry is then parsed on its own, as YAML or as a Java property. That also lets one error name every bad entry.

    environment:                        a heading, which is skipped
      KAFKA_LISTENERS: >-               a YAML entry of two lines
        INSIDE://:9092
    num.partitions=3,log.level=debug    a property, with two settings
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field

from brokerdemo.broker.settings.definitions import SETTINGS
from brokerdemo.broker.settings.names import NAME, OTHER_NAMES, is_secret, is_variable, reference_to
from brokerdemo.broker.settings.rejected import shortened
from brokerdemo.broker.settings.unsupported import is_unsupported
from brokerdemo.common.errors import ClusterError, Code
from coordination.properties import parse_properties
lazy from brokerdemo.broker.settings.yaml_entry import parse_yaml_entry

# Kafka has about 400 settings, and its sample server.properties has 7,000 characters.
SETTINGS_MAX = 1000
CHARACTERS_MAX = 200_000

_SHELL_PREFIX = r"(?:(?:export|-e)\s+)?"
_LEADING_NAME = re.compile(rf"""(?:-\s+)?{_SHELL_PREFIX}["']?({NAME})["']?(?=\s*[=:]|\s*$)""")
"""Finds the name at the start of a line in any format."""
_YAML_ENTRY = re.compile(rf"""[-?]\s|<<:|["'\[{{]|{NAME}\s*:(\s|$)""")
"""Matches the start of a list item, a key, a merge, a quoted text, a collection in brackets, or `name: value`."""
_DECORATION = re.compile(r"(?:(?:---|\.\.\.|%YAML.*|```.*|&\S+|!!\w+)(?:\s+|$))*")
"""Matches the delimiters of YAML and Markdown, and YAML's anchors and tags. They do not change the settings."""
_KEY_OF_COLLECTION = re.compile(rf"""["']?({NAME}|<<)["']?\s*:(?:\s+(?:&|!!)\S+)*(?:\s+[|>][-+]?$|\s*(?=[\[{{]|$))""")
"""Matches `name:` and its anchor, if the value follows in brackets or on the next lines."""
_HEADING = re.compile(r"env|config|properties|^data$|^x-", re.IGNORECASE)
"""Finds the keys under which files keep their settings, such as `environment` and `configurationOverrides`."""
_YAML_BLOCK = re.compile(r"\[|\{(?![{%])|-\s+(name|value):\s|\S+\s+[|>][-+\d]*$")
"""Matches the start of a collection in brackets, of a variable in Kubernetes, or of a block of text."""
_QUOTED_OR_COMMENT = re.compile(r"""(?:^|(?<=[=\s:,\[{]))("[^"]*"|'[^']*')|\s#.*""")
"""Finds a comment, or a quoted value, in which `#` begins no comment."""


@dataclass
class Pasted:
    """The contents of a pasted text."""

    settings: dict[str, str] = field(default_factory=dict)
    """The last value of each name, in the order of these values."""
    unreadable: list[str] = field(default_factory=list)
    """A message for each entry that cannot be read."""


def read_pasted(text: str) -> Pasted:
    """Read all settings in a text. Raise a usage error if the text is beyond the limits."""
    pasted = Pasted()
    for entry in _split_entries(without_comments(text)):
        try:
            for name, value in _read_entry(entry):
                pasted.settings.pop(name, None)  # the order decides between two spellings of one name
                pasted.settings[name] = value
                check_count(len(pasted.settings))
        except _UnreadableError as error:
            pasted.unreadable.append(str(error))
    return pasted


def without_comments(text: str) -> str:
    """Remove the comments, and end the lines with LF. Raise a usage error if the text is too long."""
    _check_limit(len(text), CHARACTERS_MAX, "characters")
    if re.match("\udcff\udcfe|\udcfe\udcff", text):  # how Python decodes the byte order mark in an argument
        raise ClusterError(Code.USAGE, "the settings are in UTF-16", "", "save the file as UTF-8")
    lines = re.split(r"\r\n|[\r\n]", text.removeprefix("\ufeff"))
    kept = (line for line in lines if not re.match(r"\s*(#|!(?!!(map|seq|str)\b))", line))
    return "\n".join(_QUOTED_OR_COMMENT.sub(lambda match: match[1] or "", line) for line in kept)


def check_count(settings: int) -> None:
    """Raise a usage error if there are too many settings."""
    _check_limit(settings, SETTINGS_MAX, "settings")


def _check_limit(count: int, limit: int, unit: str) -> None:
    if count > limit:
        what = f"there are more than {limit:,} {unit}, which is the limit"
        raise ClusterError(Code.USAGE, what, "", "pass only the settings of one broker")


class _UnreadableError(Exception):
    """An entry is not a setting. The message quotes only its beginning, because the rest may be a secret."""

    def __init__(self, text: str, advice: str = "") -> None:
        start = re.sub(r"^(\W*+[\w.-]*+.).+", r"\1...", shortened(text))
        super().__init__(f"{start!r} is not KEY=VALUE{advice}")


def _is_known(name: str) -> bool:
    if name.startswith("-"):  # an option of Java, such as -Djmxremote.ssl.need.client.auth
        return False
    is_applied = name in SETTINGS or f"{name}.ms" in SETTINGS or name in OTHER_NAMES
    return is_applied or name.startswith("KAFKA_") or is_unsupported(name)


def _is_heading(name: str) -> bool:
    return bool(_HEADING.search(name)) and not _is_known(name) and not is_variable(name)


# --- from lines to entries


@dataclass
class _Entry:
    """A line without its indentation, and the lines that continue it."""

    first: str
    indent: int
    rest: list[tuple[int, str]] = field(default_factory=list)
    """The indentation and the text of each further line."""

    def __post_init__(self) -> None:
        key = _KEY_OF_COLLECTION.match(self.first)
        value = self.first[key.end() :] if key else self.first
        self.awaits_value = not value
        self.open_brackets = _open_brackets(value) if value.startswith(("[", "{")) else 0
        self.is_yaml = bool(_YAML_ENTRY.match(self.first))
        # A section, such as `services:` or `environment:`, has further keys in place of a value.
        self.is_section = key is not None and not value and not _is_known(key[1]) and not is_variable(key[1])
        self.is_block = self.is_yaml and (self.is_section or bool(_YAML_BLOCK.match(self.first)))
        name = _LEADING_NAME.match(self.first)
        self.is_secret = name is not None and is_secret(name[1], self.first)

    def is_continued_by(self, line: str, indent: int) -> bool:
        """Return True if the next line belongs to this entry. Only a block can contain a line with a known name."""
        if self.open_brackets > 0 or (self.first.startswith("? ") and line.startswith(": ")):
            return True
        if self.is_block and indent > self.indent:
            # If the first line has lost its indentation, only the second shows where the block ends.
            is_next_item = self.first.startswith("- ") and bool(re.match(r"-\s+(name|value):\s", line))
            if not is_next_item and (not self.rest or indent >= self.rest[0][0]):
                return True
        name = _LEADING_NAME.match(line)
        is_setting = name is not None and (_is_known(name[1]) or (is_variable(name[1]) and name.end() < len(line)))
        if self.awaits_value and not is_setting and (indent > self.indent or line.startswith("- ")):
            return True
        if _YAML_ENTRY.match(line) or (name and _is_known(name[1])):
            return False
        if self.is_secret:
            # A secret may span lines without any mark, and no part of it must be reported as an unknown name.
            return not (name and re.fullmatch(r"[a-z]+(\.[a-z\d]+)+|[A-Z\d]+(_[A-Z\d]+)+", name[1]))
        if self.is_yaml:
            return indent > self.indent
        return (self.rest[-1][1] if self.rest else self.first).endswith("\\")

    def add(self, line: str, indent: int) -> None:
        self.rest.append((indent, line))
        if self.open_brackets:
            self.open_brackets += _open_brackets(line)

    def text(self) -> str:
        """Return the entry as a document of its own."""
        margin = min((indent for indent, _ in self.rest), default=0)
        inset = 0 if self.first.startswith("? ") else 2
        return "\n".join([self.first, *(" " * (inset + indent - margin) + line for indent, line in self.rest)])


def _open_brackets(line: str) -> int:
    bare = _QUOTED_OR_COMMENT.sub("", line)
    return bare.count("[") + bare.count("{") - bare.count("]") - bare.count("}")


def _split_entries(text: str) -> list[_Entry]:
    """Split a text into entries. Skip headings, empty lines, and the delimiters of YAML and Markdown."""
    entries: list[_Entry] = []
    for written in text.split("\n"):
        line, indent = written.strip(), len(written) - len(written.lstrip())
        bare = _DECORATION.sub("", line, count=1)
        if not bare:
            continue
        if entries and entries[-1].is_continued_by(bare, indent):
            entries[-1].add(line, indent)
            continue
        key = _KEY_OF_COLLECTION.match(bare)
        # The keys beside a merge override those in it. So only one that precedes them can be read line by line.
        is_leading_merge = key is not None and key[1] == "<<" and (not entries or entries[-1].indent < indent)
        if key and (_is_heading(key[1]) or is_leading_merge):
            bare = bare[key.end() :]
        if bare:
            entries.append(_Entry(bare, indent))
            check_count(len(entries))
    return entries


# --- from an entry to settings


def _read_entry(entry: _Entry) -> Iterator[tuple[str, str]]:
    if entry.is_section and entry.rest:
        raise _UnreadableError(
            entry.first, "; paste only the block with the broker's settings, such as `environment` or `config`"
        )
    if entry.first.startswith("<<"):
        raise _UnreadableError(entry.first, "; paste the lines that it refers to")
    return _read_yaml(entry) if entry.is_yaml else _read_property(entry)


def _read_yaml(entry: _Entry) -> Iterator[tuple[str, str]]:
    items = parse_yaml_entry(entry.text(), _is_heading)
    if items is None and entry.rest:
        raise _UnreadableError(entry.first, ", nor valid YAML")
    if items is None:
        # Take the value literally, as for `KAFKA_BROKER_ID: {{ .id }}`.
        yield from _split_line(_unquoted(entry.first.removeprefix("- ").lstrip()))
    for item in items or ():
        if isinstance(item, str):
            yield from _split_line(item)
        else:
            yield item


def _read_property(entry: _Entry) -> Iterator[tuple[str, str]]:
    lines = [entry.first, *(line for _, line in entry.rest)]
    line = re.sub(f"^{_SHELL_PREFIX}", "", "".join(line.removesuffix("\\") for line in lines))
    # Java also separates a name from its value with a colon or a space.
    name = re.match(rf"({NAME})(:|[ \t]+[^\s=])", line)
    if name and _is_known(name[1]):
        line = f"{name[1]}={parse_properties(line)[name[1]]}"
    return _split_line(line)


def _unquoted(text: str) -> str:
    return re.sub(r"""^(["'])(.*)\1$""", r"\2", text)


def _split_line(line: str) -> Iterator[tuple[str, str]]:
    """Yield the settings in `KEY=VALUE,KEY=VALUE`. A space also separates two, if a known name follows it."""
    if is_variable(line):  # Compose takes its value from the shell
        yield line, reference_to(line)
        return
    line = re.sub(rf"^({NAME}):\s", r"\1=", line)
    # The pieces alternate with their separators.
    first, *others = re.split(rf"(,\s*|(?<![\s,])\s+)(?={NAME}=)", line)
    name, equals, value = map(str.strip, first.partition("="))
    if not equals or not re.fullmatch(NAME, name):
        raise _UnreadableError(line)
    # A secret can contain anything, and some values have pairs of their own, as in `kafka=WARN,kafka.log=INFO`.
    has_pairs = "=" in value or is_secret(name, value)
    for separator, piece in zip(others[::2], others[1::2], strict=True):
        next_name, _, next_value = piece.partition("=")
        if _is_known(next_name) or (separator.startswith(",") and not has_pairs):
            yield name, _unquoted(value.strip())
            name, value = next_name, next_value
            has_pairs = "=" in value or is_secret(name, value)
        else:
            value += separator + piece
            has_pairs = True
    yield name, _unquoted(value.strip())
