"""Parses and validates settings as a user writes them, such as `session.timeout=2s` or `KAFKA_NUM_PARTITIONS=3`."""

import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from typing import Any, NamedTuple

from brokerdemo.durations import parse_ms
from brokerdemo.settings.definitions import LOWER_BOUNDS, SETTINGS, WITHOUT_EFFECT
from brokerdemo.settings.group_timing import check_heartbeat_interval
from brokerdemo.settings.legacy import check_legacy
from brokerdemo.settings.model import BROKER, CLUSTER, Rejected, Settings, Values, as_text
from brokerdemo.settings.names import dotted, is_secret
from brokerdemo.settings.unsupported import classify, is_unsupported


def parse_assignments(text: str) -> dict[str, str]:
    """Parse `KEY=VALUE` pairs, of which the last wins for each key. Raise ValueError if one is malformed.

    A line break separates two pairs. So does a comma, except within a value such as `compact,delete`, and a space
    before a setting's name. A value may be quoted, and a line may be `KEY: VALUE` or `- KEY=VALUE`, as in Compose.
    """
    pairs: dict[str, str] = {}
    last = ""
    for line in _lines(text):
        for position, piece in enumerate(re.split(r",(?=\s*[\w.-]+=)", line)):
            key, equals, value = map(str.strip, piece.partition("="))
            # A secret may span lines, and no part of it must be reported as an unknown name. Other values have pairs
            # of their own, as in `KAFKA_LOG4J_LOGGERS=kafka=WARN,kafka.controller=INFO`.
            may_continue = last and (is_secret(last, pairs[last]) or (position > 0 and "=" in pairs[last]))
            if may_continue and not _is_name(key):
                pairs[last] += f",{piece}"
            elif equals and re.fullmatch(r"[\w.-]+", key):
                pairs.pop(key, None)  # the order decides between two spellings of one name
                pairs[key], last = value, key
            else:
                start = re.sub(r"([^\w.-]).+", r"\1...", piece)  # the rest may be a secret
                raise ValueError(f"{start!r} is not KEY=VALUE")
    return {key: _unquoted(value) for key, value in pairs.items()}


def _lines(text: str) -> Iterator[str]:
    """Yield the lines that are not empty, without Compose's syntax. Begin a new one at a name that follows a space."""

    def break_before_name(found: re.Match[str]) -> str:
        return f"\n{found[1]}" if _is_name(found[1]) else found[0]

    for line in filter(None, map(str.strip, text.split("\n"))):
        assignment = re.sub(r"^([\w.-]+):\s", r"\1=", _unquoted(line.removeprefix("- ").lstrip()))
        yield from re.sub(r",?\s+([\w.-]+)(?==)", break_before_name, assignment).split("\n")


def _unquoted(text: str) -> str:
    return re.sub(r"""^(["'])(.*)\1$""", r"\2", text)


def _is_name(word: str) -> bool:
    if word.startswith("-"):  # an option of Java, such as -Djmxremote.ssl.need.client.auth
        return False
    return word.startswith("KAFKA_") or word in SETTINGS or f"{word}.ms" in SETTINGS or is_unsupported(word)


def stored_name(name: str) -> str:
    """Return the name of the setting for which a container's variable stands. Keep any other name."""
    return dotted(name) if dotted(name) in SETTINGS else name


def as_texts(settings: Mapping[str, Any]) -> dict[str, str]:
    """Convert names and values to those that are stored: `session.timeout=2s` becomes `session.timeout.ms=2000`."""
    config: dict[str, str] = {}
    for written, value in settings.items():
        name, text = stored_name(written), as_text(value)
        in_ms = name if name.endswith(".ms") else f"{name}.ms"
        if in_ms in SETTINGS and not text.lstrip("-").isdigit():
            try:
                name, text = in_ms, str(parse_ms(text))
            except ValueError:
                pass  # validation reports the invalid value later
        config[name] = text
    return config


def as_changes(settings: Mapping[str, Any]) -> dict[str, str | None]:
    """Convert settings as `as_texts` does, but keep None, which removes a setting."""
    removed = dict.fromkeys(stored_name(name) for name, value in settings.items() if value is None)
    return removed | as_texts({name: value for name, value in settings.items() if value is not None})


def as_written(rejected: Iterable[Rejected], names: Iterable[str]) -> list[Rejected]:
    """Give the rejected settings the spelling that they have in `names`, so that the user can search for them."""
    written = {stored_name(name): name for name in names}
    return [replace(one, name=written.get(one.name, one.name)) for one in rejected]


class Selection(NamedTuple):
    """The result of `select`."""

    config: dict[str, str]
    """The settings to validate and store."""
    note: str
    """A sentence that names all settings which have no effect, or an empty string."""


def select(scope: str, settings: Mapping[str, Any], *, like_kafka: bool = False) -> Selection:
    """Convert settings as `as_texts` does, and leave out those of Kafka's brokers and images that are ignored here.

    `like_kafka` affects only the note.
    """
    config = as_texts(settings)
    if scope not in (CLUSTER, BROKER):
        return Selection(config, "")
    written = {stored_name(name): name for name in settings}
    by_advice: dict[str, list[str]] = {"": []}
    for name, text in list(config.items()):
        is_settable = name in SETTINGS and scope in SETTINGS[name].scopes
        if name in WITHOUT_EFFECT:
            advice = ""
        elif name in LOWER_BOUNDS and not like_kafka:
            advice = "`--like-kafka`"
        elif not is_settable and (rule := classify(name, text)) and not rule.refusal:
            advice = rule.instead
            del config[name]
        else:
            continue
        by_advice.setdefault(advice, []).append(written.get(name, name))
    lists = [", ".join(names) + (f" (use {advice})" if advice else "") for advice, names in by_advice.items() if names]
    return Selection(config, f"these settings have no effect here: {'; '.join(lists)}" if lists else "")


def check_initial_settings(
    config: Mapping[str, str], defaults: Values, stored: Mapping[str, str] | None
) -> list[Rejected]:
    """Return the invalid ones among the settings of a starting cluster, whose options have chosen `defaults`.

    `stored` has the settings that the cluster has kept from an earlier start, or is None if they are not known yet.
    """
    values, rejected = SETTINGS.check(CLUSTER, config)
    rejected += check_legacy(values, Settings(start=defaults, cluster=values))
    if stored is not None:
        rejected += [one for one in check_heartbeat_interval({**stored, **config}, defaults) if one.name in values]
    return rejected
