"""Parses and validates settings as a user writes them, such as `session.timeout=2s` or `KAFKA_NUM_PARTITIONS=3`."""

import functools
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

from brokerdemo.broker.settings.definitions import REPLICA_SELECTOR, SETTINGS, WITHOUT_EFFECT
from brokerdemo.broker.settings.group_timing import check_heartbeat_interval
from brokerdemo.broker.settings.legacy import check_legacy
from brokerdemo.broker.settings.model import BROKER, CLUSTER, Settings, Values, as_text
from brokerdemo.broker.settings.names import OTHER_NAMES, dotted, is_variable
from brokerdemo.broker.settings.pasted import SETTINGS_MAX, check_count, read_pasted
from brokerdemo.broker.settings.rejected import NAMED_MAX, Rejected, explain, list_names
from brokerdemo.broker.settings.unsupported import classify
from brokerdemo.common.durations import parse_ms
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.redaction import HIDDEN_VALUE


def parse_assignments(text: str) -> dict[str, str]:
    """Return the settings in a pasted text, as they are written. Raise a usage error if a line cannot be read."""
    pasted = read_pasted(text)
    if pasted.unreadable:
        raise unreadable_error(pasted.unreadable, ())
    return pasted.settings


def unreadable_error(unreadable: Sequence[str], rejected: Sequence[Rejected]) -> ClusterError:
    """Return the error that names the lines which cannot be read, and the invalid settings in the other lines."""
    count = len(unreadable) + len(rejected)
    if count == 1:
        return ClusterError(Code.USAGE, unreadable[0], "", "write it like num.partitions=3, or leave it out")
    lines = [*explain(rejected), *dict.fromkeys(unreadable[:NAMED_MAX])]
    if len(unreadable) > NAMED_MAX:
        lines.append(f"and {len(unreadable) - NAMED_MAX} more lines")
    return ClusterError(
        Code.USAGE, f"{count} lines cannot be used", "\n".join(lines), "correct them, or leave them out"
    )


def stored_name(name: str) -> str:
    """Return the setting for which a container's variable or Kafka's name stands. Keep any other name."""
    return _other_name(name) or (dotted(name) if dotted(name) in SETTINGS else name)


def _other_name(name: str) -> str:
    return OTHER_NAMES.get(name.replace("KAFKA_CFG_", "KAFKA_")) or OTHER_NAMES.get(dotted(name), "")


def as_texts(settings: Mapping[str, Any]) -> dict[str, str]:
    """Convert names and values to those that are stored: `session.timeout=2s` becomes `session.timeout.ms=2000`.

    Kafka's own names are kept, because the result may be sent to Apache Kafka.
    """
    config: dict[str, str] = {}
    for written, value in settings.items():
        name, text = dotted(written) if dotted(written) in SETTINGS else written, as_text(value)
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
    return [replace(setting, name=written.get(setting.name, setting.name)) for setting in rejected]


def shown_settings(settings: Mapping[str, Any]) -> dict[str, str]:
    """Return settings as the user has written them, with only those values that may be shown."""
    shown = {}
    for written, value in settings.items():
        ((name, text),) = as_texts({written: value}).items()
        shown[written] = as_text(value) if SETTINGS.shown(name, text) == text else HIDDEN_VALUE
    return shown


def shown_changes(changes: Mapping[str, str | None]) -> dict[str, str | None]:
    """Do the work of `shown_settings` for changes, in which None removes a setting."""
    return {**changes, **shown_settings({name: text for name, text in changes.items() if text})}


class Selection(NamedTuple):
    """The result of `select`."""

    config: dict[str, str]
    """The settings to validate and store."""
    note: str
    """A sentence that names all settings which have no effect, or an empty string."""


def select(scope: str, settings: Mapping[str, Any]) -> Selection:
    """Convert settings as `as_texts` does, and leave out those of Kafka's brokers and images that are ignored here.

    Raise a usage error if there are too many settings.
    """
    check_count(len(settings))
    if scope not in (CLUSTER, BROKER):
        return Selection(as_texts(settings), "")
    config = as_texts({name: value for name, value in settings.items() if not _other_name(name)})
    for other in filter(_other_name, settings):
        ((name, text),) = as_texts({stored_name(other): settings[other]}).items()
        if config.setdefault(name, text) != text:
            what = f"{other} sets {name} here, which another line sets to another value"
            raise ClusterError(Code.USAGE, what, "", "keep only one of the two")
    written = {stored_name(name): name for name in settings}
    by_remark: dict[str, list[str]] = {"": []}
    for name, text in list(config.items()):
        if _is_ignored(scope, name, text):
            del config[name]
        elif name not in WITHOUT_EFFECT:
            continue
        by_remark.setdefault(_remark(name, text), []).append(written.get(name, name))
    lists = [list_names(names) + (f" ({remark})" if remark else "") for remark, names in by_remark.items() if names]
    return Selection(config, f"these settings have no effect here: {'; '.join(lists)}" if lists else "")


def _is_ignored(scope: str, name: str, text: str) -> bool:
    """Return True if a setting is neither stored nor refused."""
    if name in SETTINGS and scope in SETTINGS[name].scopes:
        return False
    if rule := classify(name, text):
        return not rule.refusal
    if name == REPLICA_SELECTOR.name:
        return not text  # it applies only to the whole cluster, but a broker's empty value asks for nothing
    # Each image has variables of its own, and Kafka ignores the settings that it does not know.
    if not is_variable(name):
        return False
    meant = _misspelled(name)
    # An image's own variable may be named after a setting that is ignored too, as Debezium's NODE_ID is.
    rule = None if name.startswith("KAFKA_") else classify(meant, text)
    return not meant or (rule is not None and not rule.refusal)


@functools.lru_cache(maxsize=SETTINGS_MAX)  # this takes a millisecond, and a start selects its settings several times
def _misspelled(name: str) -> str:
    return SETTINGS.misspelled(name)


def _remark(name: str, text: str) -> str:
    """Return what the note says about a setting without effect: what to use instead, or what will differ."""
    if rule := classify(name, text):
        return f"use {rule.instead}" if rule.instead else rule.differs
    return "" if name in SETTINGS else "unknown"


def check_initial_settings(
    config: Mapping[str, str], defaults: Values, stored: Mapping[str, str] | None
) -> list[Rejected]:
    """Return the invalid ones among the settings of a starting cluster, whose options have chosen `defaults`.

    `stored` has the settings that the cluster has kept from an earlier start, or is None if they are not known yet.
    """
    values, rejected = SETTINGS.check(CLUSTER, config)
    rejected += check_legacy(values, Settings(start=defaults, cluster=values))
    if stored is not None:
        rejected += [
            setting for setting in check_heartbeat_interval({**stored, **config}, defaults) if setting.name in values
        ]
    return rejected
