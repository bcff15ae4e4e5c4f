"""The types that describe a dynamic setting (name, default, validator, scopes), and the precedence of scopes.

The settings themselves are in `definitions`. The first place that has a value wins:

    topic     /config/topics/<t>, then the broker's value for all topics
    group     /config/groups/<g>, /config/cluster, the default
    broker    /config/brokers/<id>, /config/cluster, the broker's startup option, the default

Kafka counterpart: ConfigDef, and the precedence of DynamicBrokerConfig.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any
lazy import difflib

from brokerdemo.broker import znodes
from brokerdemo.broker.settings.names import OTHER_NAMES, dotted
from brokerdemo.broker.settings.rejected import EXPLAINED_MAX, Rejected, shortened
from brokerdemo.broker.settings.unsupported import beyond_bounds, classify, exact_names
from brokerdemo.common.internal_topics import INTERNAL_TOPICS
from brokerdemo.common.redaction import is_plain, shown_value
from brokerdemo.kafka.api.configs import ConfigType
from brokerdemo.kafka.schema import INT32_MAX, INT64_MAX

type Value = str | int | float | bool
type Values = Mapping[str, Value]
"""Validated values, by setting name."""

CLUSTER, BROKER, TOPIC, GROUP = "cluster", "broker", "topic", "group"

_UNKNOWN = "there is no such setting"

COARSER_UNITS = {
    "log.retention.minutes": ("log.retention.ms", 60_000),
    "log.retention.hours": ("log.retention.ms", 3_600_000),
    "log.roll.hours": ("log.roll.ms", 3_600_000),
    "log.roll.jitter.hours": ("log.roll.jitter.ms", 3_600_000),
}
"""Settings that stand for one in milliseconds, with its name and the factor. As in Kafka, the finest unit wins."""


@dataclass(frozen=True, slots=True)
class Validator[T]:
    """Parses the text of a setting. Raises ValueError with a message that says which values are allowed."""

    parse: Callable[[str], T]
    type: ConfigType
    is_fixed: bool = False
    """True if only the default is accepted, so that trying another value does not help."""

    def __call__(self, text: str) -> T:
        return self.parse(text)


@dataclass(frozen=True, slots=True)
class Setting[T]:
    """The definition of one dynamic setting.

    `does` is the description that `brokerdemo config get` prints; a setting without one is visible only to Kafka
    clients. `broker_setting` names the broker-level default, such as `log.retention.ms` for `retention.ms`.
    """

    name: str
    default: T
    parse: Validator[T]
    scopes: frozenset[str]
    does: str
    broker_setting: str


class ConfigDef:
    """A registry of setting definitions, by name."""

    def __init__(self) -> None:
        self._settings: dict[str, Setting[Any]] = {}

    def define[T](
        self,
        name: str,
        default: T,
        parse: Validator[T],
        scopes: Iterable[str],
        does: str,
        *,
        broker_setting: str = "",
    ) -> Setting[T]:
        """Register and return a setting. Also register its `broker_setting` if that is not defined yet."""
        assert name not in self._settings, f"{name} is defined twice"
        setting = Setting(name, default, parse, frozenset(scopes), does, broker_setting or name)
        self._settings[name] = setting
        if setting.broker_setting not in self._settings:
            self.define(setting.broker_setting, default, parse, (CLUSTER, BROKER), "")
        return setting

    def __getitem__(self, name: str) -> Setting[Any]:
        return self._settings[name]

    def __contains__(self, name: str) -> bool:
        return name in self._settings

    def __iter__(self) -> Iterator[Setting[Any]]:
        """Iterate over the documented settings, sorted by name."""
        return (setting for setting in self.all() if setting.does)

    def all(self) -> list[Setting[Any]]:
        """Return all settings sorted by name, including the undocumented ones that only Kafka clients ask for."""
        return sorted(self._settings.values(), key=lambda setting: setting.name)

    def nearest(self, name: str, scope: str) -> str:
        """Return the name of the setting in `scope` that is most similar to `name`, or "" if none is close."""
        return _closest(name, (setting.name for setting in self.all() if scope in setting.scopes), 0.65)

    def misspelled(self, name: str) -> str:
        """Return the known name, whether applied or not, of which an unknown `name` is a near miss, or ""."""
        # `auto.create.topics` and `auto.create.topics.enable` have a similarity of 0.84.
        return _closest(name, self._settings, 0.83) or _closest(
            name, [*exact_names(), *filter(str.islower, OTHER_NAMES)], 0.83
        )

    def check(self, scope: str, config: Mapping[str, str]) -> tuple[dict[str, Value], list[Rejected]]:
        """Validate the settings of one znode. Return the parsed values and the rejected settings."""
        values: dict[str, Value] = {}
        rejected: list[Rejected] = []
        for name, text in config.items():
            setting = self._settings.get(name)
            if setting is None or scope not in setting.scopes:
                # The search for a similar name is slow, so skip it for the settings that no message explains.
                why = self._why_not_settable(name, text, scope, suggest=len(rejected) < EXPLAINED_MAX)
                rejected.append(Rejected(name, self.shown(name, text), *why))
                continue
            try:
                if refusal := beyond_bounds(name, text):
                    raise ValueError(refusal)
                values[name] = setting.parse(text)
            except ValueError as error:
                rejected.append(_invalid_value(setting, text, str(error)))
        return values, rejected

    def shown(self, name: str, text: str) -> str:
        """Return what may be shown of a value: a valid one, or a plain one that is invalid for a known setting."""
        if name not in self:
            return shown_value(text)
        try:
            self[name].parse(text)
        except ValueError:
            return _shown_if_invalid(text)
        return text if self[name].scopes else shown_value(text)

    def _why_not_settable(self, name: str, text: str, scope: str, *, suggest: bool) -> tuple[str, str]:
        """Return why `scope` has no setting `name`, and the name to use there instead, if there is one."""
        setting, rule = self._settings.get(name), classify(name, text)
        instead = f"; use {rule.instead}" if rule and rule.instead else ""
        if rule and rule.refusal:
            return f"{rule.refusal}{instead}", ""
        if rule and setting is None:
            kind = name.removeprefix("group.").partition(".")[0]
            subject = f"{kind} groups are" if kind in ("share", "streams") else "this setting of Apache Kafka is"
            return f"{subject} not supported{instead}", ""
        if ours := OTHER_NAMES.get(name):
            return f"it has another name here; use {ours}", ours if scope in self[ours].scopes else ""
        if setting is None:
            return self._why_unknown(name, scope) if suggest else (_UNKNOWN, "")
        if not setting.scopes:
            advice = instead or "; leave it out"
            return f"it is read-only, because brokerdemo configures how its brokers start{advice}", ""
        reason = f"it cannot be set for a {scope}, only for a {' or '.join(sorted(setting.scopes))}{instead}"
        default_name = COARSER_UNITS[name][0] if name in COARSER_UNITS else setting.broker_setting
        for synonym in self._settings.values():
            if synonym.broker_setting == default_name and scope in synonym.scopes:
                return f"{reason}; use {synonym.name}", synonym.name
        return reason, ""

    def _why_unknown(self, name: str, scope: str) -> tuple[str, str]:
        near = self.nearest(name, scope)
        meant = self.misspelled(name) if scope in (CLUSTER, BROKER) else ""
        is_applied = meant in self and bool(self[meant].scopes) and bool(near)
        if meant in OTHER_NAMES:
            return f"{_UNKNOWN}; did you mean {meant}?", meant
        if meant and not is_applied:
            return f"{_UNKNOWN}; did you mean {meant}, which does not apply here?", ""
        return _UNKNOWN + (f"; did you mean {near}?" if near else ""), near


def _closest(name: str, known: Iterable[str], similarity_min: float) -> str:
    wanted = dotted(shortened(name)).lower().replace("_", ".")
    wanted = re.sub(r"^k[afk]{2,5}\.(cfg\.)?", "", wanted)  # the prefix may be misspelled too, as in KAKFA_
    return next(iter(difflib.get_close_matches(wanted, known, 1, similarity_min)), "")


def _shown_if_invalid(text: str) -> str:
    return text if is_plain(text) else shown_value(text)


def _invalid_value(setting: Setting[Any], text: str, reason: str) -> Rejected:
    name, hint, shown = setting.name, "" if setting.parse.is_fixed else setting.name, _shown_if_invalid(text)
    if re.search(r"\$[{(]|\{\{", text):
        return Rejected(name, shown, "its value comes from a variable or a template; write the value itself", hint)
    if (rule := classify(name, text)) and rule.refusal:
        return Rejected(name, shown, rule.refusal)
    if shown != text:
        reason = re.sub(r"""['"].*['"]""", "its value", reason)  # a validator quotes what it rejects
    return Rejected(name, shown, reason, hint)


@dataclass(frozen=True, slots=True)
class Settings:
    """A snapshot of one broker's settings, read as in `settings.get(MIN_INSYNC_REPLICAS, "orders")`.

    `start` holds the broker's startup values. The other fields hold the contents of the /config znodes.
    """

    start: Values = field(default_factory=dict)
    cluster: Values = field(default_factory=dict)
    broker: Values = field(default_factory=dict)
    topics: Mapping[str, Values] = field(default_factory=dict)
    groups: Mapping[str, Values] = field(default_factory=dict)
    described: dict[object, Any] = field(default_factory=dict, init=False, compare=False, repr=False)
    """What DescribeConfigs has derived from this snapshot."""

    def get[T](self, setting: Setting[T], topic: str = "") -> T:
        """Return the effective value for the broker, or for `topic`. For a group setting, `topic` is the group id."""
        value: T = self.find(setting, topic)[0]
        return value

    def find(self, setting: Setting[Any], topic: str = "") -> tuple[Any, str]:
        """Return the effective value and the scope that it comes from: topic, group, broker, cluster, start
        or default.
        """
        _, value, scope = next(self.sources(setting, topic))
        return value, scope

    def is_set(self, setting: Setting[Any]) -> bool:
        """Return True if the broker's value comes from a znode or a startup option, and not from the definition."""
        return self.find(setting)[1] != "default"

    def sources(self, setting: Setting[Any], topic: str = "") -> Iterator[tuple[str, Any, str]]:
        """Yield (setting name, value, scope) for every scope that has a value, highest precedence first."""
        own_scope, by_name = (GROUP, self.groups) if GROUP in setting.scopes else (TOPIC, self.topics)
        if topic and setting.name in by_name.get(topic, {}):
            yield setting.name, by_name[topic][setting.name], own_scope
        for scope, values in ((BROKER, self.broker), (CLUSTER, self.cluster), ("start", self.start)):
            if setting.broker_setting in values:
                yield setting.broker_setting, values[setting.broker_setting], scope
        yield setting.broker_setting, setting.default, "default"

    @classmethod
    def of(cls, start: Values, by_znode: Mapping[str, Values], broker_id: int) -> Settings:
        """Build one broker's settings from its startup values and the validated values of each /config znode."""
        settings = cls(start, topics=dict.fromkeys(INTERNAL_TOPICS, _INTERNAL_TOPIC_DEFAULTS))
        for path, values in by_znode.items():
            settings = settings.with_znode(path, values, broker_id)
        return settings

    def with_znode(self, path: str, values: Values, broker_id: int) -> Settings:
        """Return a copy in which the /config znode at `path` has `values`. Another broker's znode changes nothing."""
        parent, _, name = path.rpartition("/")
        if path == znodes.CONFIG_CLUSTER:
            return replace(self, cluster=_with_milliseconds(values))
        if path == znodes.broker_config_path(broker_id):
            return replace(self, broker=_with_milliseconds(values))
        if parent == znodes.CONFIG_TOPICS:
            defaults = _INTERNAL_TOPIC_DEFAULTS if name in INTERNAL_TOPICS else {}
            return replace(self, topics=_with_entry(self.topics, name, {**defaults, **values}))
        if group := znodes.group_of_config(path):
            return replace(self, groups=_with_entry(self.groups, group, values))
        return self


# Coordinators compact their topics themselves, so report the policy that administrators expect.
_INTERNAL_TOPIC_DEFAULTS: Values = {"cleanup.policy": "compact"}


def _with_entry(by_name: Mapping[str, Values], name: str, values: Values) -> dict[str, Values]:
    """Return a copy of `by_name` in which `name` has `values`, or is left out if there are none."""
    result = {**by_name, name: values}
    if not values:
        del result[name]
    return result


def _with_milliseconds(values: Values) -> Values:
    """Add the settings in milliseconds that `values` gives only in a coarser unit."""
    result = dict(values)
    for name, (in_ms, unit_ms) in COARSER_UNITS.items():
        if name in values:
            result.setdefault(in_ms, max(-1, int(values[name]) * unit_ms))
    return result


# --- validators


def integer(minimum: int, maximum: int) -> Validator[int]:
    """Return a validator for integers from `minimum` to `maximum`."""
    kind = ConfigType.INT if maximum <= INT32_MAX else ConfigType.LONG
    return Validator(_number(int, "a whole number", minimum, maximum), kind)


def decimal(minimum: float, maximum: float) -> Validator[float]:
    """Return a validator for floating-point numbers from `minimum` to `maximum`."""
    return Validator(_number(float, "a number", minimum, maximum), ConfigType.DOUBLE)


def _number[N: (int, float)](read: Callable[[str], N], name: str, minimum: N, maximum: N) -> Callable[[str], N]:
    def parse(text: str) -> N:
        try:
            value = read(text)
        except ValueError:
            raise ValueError(f"{shortened(text)!r} is not {name}; use {minimum} to {maximum}") from None
        if not minimum <= value <= maximum:
            raise ValueError(f"{shortened(str(value))} is out of bounds; use {minimum} to {maximum}")
        return value

    return parse


def one_of(*choices: str) -> Validator[str]:
    """Return a validator that accepts one of `choices`, ignoring case."""
    by_lower_case = {choice.lower(): choice for choice in choices}

    def parse(text: str) -> str:
        if text.lower() not in by_lower_case:
            raise ValueError(f"{shortened(text)!r} is not a choice; use {', '.join(filter(None, choices))}")
        return by_lower_case[text.lower()]

    return Validator(parse, ConfigType.STRING)


def list_of(*choices: str) -> Validator[str]:
    """Return a validator for a comma-separated list of `choices`, ignoring case."""
    choice = one_of(*choices)

    def parse(text: str) -> str:
        return ",".join(dict.fromkeys(choice(word.strip()) for word in text.split(",") if text))

    return Validator(parse, ConfigType.LIST)


def _boolean(text: str) -> bool:
    if text.lower() not in ("true", "false"):
        raise ValueError(f"{shortened(text)!r} is not a boolean; use true or false")
    return text.lower() == "true"


boolean = Validator(_boolean, ConfigType.BOOLEAN)
"""A validator that accepts `true` or `false`, ignoring case."""


def only[T](value: T, missing: str = "other values") -> Validator[T]:
    """Return a validator that accepts only `value`. `missing` names the unsupported feature, in the plural."""

    def parse(text: str) -> T:
        if text.lower() != as_text(value).lower():
            raise ValueError(f"{missing} are not supported; leave this setting at its default")
        return value

    types = {bool: ConfigType.BOOLEAN, int: ConfigType.LONG if value == INT64_MAX else ConfigType.INT}
    return Validator(parse, types.get(type(value), ConfigType.STRING), is_fixed=True)


def short_text(length_max: int) -> Validator[str]:
    """Return a validator for text of at most `length_max` printable characters."""

    def parse(text: str) -> str:
        if len(text) > length_max or not text.isprintable():
            raise ValueError(f"use at most {length_max} printable characters")
        return text

    return Validator(parse, ConfigType.STRING)


def _replica_list(text: str) -> str:
    entries = [entry.strip() for entry in text.split(",") if entry.strip()]
    if entries == ["*"]:
        return "*"
    if not all(re.fullmatch(r"[0-9]{1,10}:[0-9]{1,10}", entry) for entry in entries):
        raise ValueError(f"{shortened(text)!r} is not a list of replicas; use PARTITION:BROKER,... or * for all")
    return ",".join(":".join(str(int(number)) for number in entry.split(":")) for entry in entries)


replica_list = Validator(_replica_list, ConfigType.LIST)
"""A validator for some replicas of a topic, such as `0:1,0:2`, or `*`."""


def _principals(text: str) -> str:
    names = [name.strip() for name in text.split(";") if name.strip()]
    if not all(re.fullmatch(r"User:((?!,\s*User:).)+", name) for name in names):
        raise ValueError("use User:NAME, and a semicolon between two of them")
    return ";".join(names)


principals = Validator(_principals, ConfigType.STRING)
"""A validator for a list such as `User:admin;User:ANONYMOUS`."""


def _version(text: str) -> str:
    if not re.fullmatch(r"\d+(\.\d+)+(-IV\d+)?", text):
        raise ValueError(f"{shortened(text)!r} is not a version of Kafka; use one like 3.9")
    if re.match(r"0\.(\d|10)\b", text):
        raise ValueError("records are always stored in the format of Kafka 0.11 and later")
    return text


version = Validator(_version, ConfigType.STRING)
"""A validator for the version of a message format, such as `3.9` or `3.0-IV1`."""


def as_text(value: object) -> str:
    """Format a value for a znode. Booleans become `true` and `false`, as in Kafka."""
    return ("true" if value else "false") if isinstance(value, bool) else str(value)
