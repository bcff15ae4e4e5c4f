"""Definitions of live settings: name, default, validator and scopes of each, and which znode's value wins.

Kafka counterpart: ConfigDef, and the precedence of DynamicBrokerConfig. The settings themselves are in `settings`.
The first place that holds a value decides:

    of a topic     /config/topics/<t>, then the value that the broker uses for every topic
    of a group     /config/groups/<g>, then /config/cluster, the default
    of a broker    /config/brokers/<id>, /config/cluster, the option the broker was started with, the default
"""

import difflib
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Generic, TypeVar

from brokerdemo import znodes
from brokerdemo.internal_topics import INTERNAL_TOPICS
from brokerdemo.kafka.api.configs import ConfigType

T = TypeVar("T")
N = TypeVar("N", int, float)
Value = str | int | float | bool
Values = Mapping[str, Value]
"""Checked values by the name of their setting."""

CLUSTER, BROKER, TOPIC, GROUP = "cluster", "broker", "topic", "group"
INT32_MAX = 2**31 - 1


@dataclass(frozen=True, slots=True)
class Validator(Generic[T]):
    """Turns the text of a setting into its value, or raises ValueError with what to write instead."""

    parse: Callable[[str], T]
    type: ConfigType

    def __call__(self, text: str) -> T:
        return self.parse(text)


@dataclass(frozen=True, slots=True)
class Setting(Generic[T]):
    """One live setting.

    `does` is the sentence that `brokerdemo config get` prints; a setting without one is only known to Kafka's clients.
    `broker_setting` names the setting that holds the default for all topics, where Kafka gave it another name
    (`retention.ms` and `log.retention.ms`).
    """

    name: str
    default: T
    parse: Validator[T]
    scopes: frozenset[str]
    does: str
    broker_setting: str


@dataclass(frozen=True, slots=True)
class Rejected:
    """A setting that cannot be used as it is written. `hint` is the nearest name of a setting, or empty."""

    name: str
    value: str
    reason: str
    hint: str = ""


class ConfigDef:
    """A table of settings."""

    def __init__(self) -> None:
        self._settings: dict[str, Setting[Any]] = {}

    def define(
        self,
        name: str,
        default: T,
        parse: Validator[T],
        scopes: Iterable[str],
        does: str,
        *,
        broker_setting: str = "",
    ) -> Setting[T]:
        """Add a setting to the table, and one for its `broker_setting` if there is none."""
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
        """The settings for people, by name."""
        return (setting for setting in self.all() if setting.does)

    def all(self) -> list[Setting[Any]]:
        """Also those that only Kafka's clients look for."""
        return sorted(self._settings.values(), key=lambda setting: setting.name)

    def nearest(self, name: str, scope: str) -> str:
        """The setting of this scope whose name resembles `name` most; empty when none does."""
        known = [setting.name for setting in self if scope in setting.scopes]
        return next(iter(difflib.get_close_matches(name, known, 1, cutoff=0.5)), "")

    def check(self, scope: str, config: Mapping[str, str]) -> tuple[dict[str, Value], list[Rejected]]:
        """Split the text settings of one znode into values that can be used and settings that cannot."""
        values: dict[str, Value] = {}
        rejected: list[Rejected] = []
        for name, text in config.items():
            setting = self._settings.get(name)
            if setting is None:
                near = self.nearest(name, scope)
                reason = "there is no such setting" + (f"; did you mean {near}?" if near else "")
                rejected.append(Rejected(name, text, reason, near))
            elif scope not in setting.scopes:
                where = f"for a {scope}, only for a {' or '.join(sorted(setting.scopes))}"
                if not setting.scopes:
                    where = "while the broker runs"
                rejected.append(Rejected(name, text, f"it cannot be set {where}"))
            else:
                try:
                    values[name] = setting.parse(text)
                except ValueError as error:
                    rejected.append(Rejected(name, text, str(error), name))
        return values, rejected


@dataclass(frozen=True, slots=True)
class Settings:
    """The values in force in one broker: `settings.get(LOG_LEVEL)`, `settings.get(MIN_INSYNC_REPLICAS, "orders")`.

    `start` holds the settings that the broker was started with, the others hold what the /config znodes say.
    """

    start: Values = field(default_factory=dict)
    cluster: Values = field(default_factory=dict)
    broker: Values = field(default_factory=dict)
    topics: Mapping[str, Values] = field(default_factory=dict)
    groups: Mapping[str, Values] = field(default_factory=dict)

    def get(self, setting: Setting[T], topic: str = "") -> T:
        """The value in force, for one topic or for the broker itself. For a setting of groups, `topic` is the group."""
        value: T = self.find(setting, topic)[0]
        return value

    def find(self, setting: Setting[Any], topic: str = "") -> tuple[Any, str]:
        """The value in force and the scope it was set for: topic, broker, cluster, start or default."""
        _, value, scope = next(self.sources(setting, topic))
        return value, scope

    def sources(self, setting: Setting[Any], topic: str = "") -> Iterator[tuple[str, Any, str]]:
        """Every place that has a value, the one in force first: name of the setting there, value, and scope."""
        own_scope, by_name = (GROUP, self.groups) if GROUP in setting.scopes else (TOPIC, self.topics)
        if topic and setting.name in by_name.get(topic, {}):
            yield setting.name, by_name[topic][setting.name], own_scope
        for scope, values in ((BROKER, self.broker), (CLUSTER, self.cluster), ("start", self.start)):
            if setting.broker_setting in values:
                yield setting.broker_setting, values[setting.broker_setting], scope
        yield setting.broker_setting, setting.default, "default"

    @classmethod
    def of(cls, start: Values, by_znode: Mapping[str, Values], broker_id: int) -> "Settings":
        """The settings of one broker, out of the checked values of each /config znode."""
        prefix = znodes.CONFIG_TOPICS + "/"
        topics = {path.removeprefix(prefix): values for path, values in by_znode.items() if path.startswith(prefix)}
        return cls(
            start,
            by_znode.get(znodes.CONFIG_CLUSTER, {}),
            by_znode.get(znodes.broker_config_path(broker_id), {}),
            # Coordinators keep the newest record of each key, which administrators know as compaction.
            topics | {name: {"cleanup.policy": "compact", **topics.get(name, {})} for name in INTERNAL_TOPICS},
            {group: values for path, values in by_znode.items() if (group := znodes.group_of_config(path))},
        )


# --- validators


def integer(minimum: int, maximum: int) -> Validator[int]:
    """Whole numbers from `minimum` to `maximum`."""
    kind = ConfigType.INT if maximum <= INT32_MAX else ConfigType.LONG
    return Validator(_number(int, "a whole number", minimum, maximum), kind)


def decimal(minimum: float, maximum: float) -> Validator[float]:
    """Numbers from `minimum` to `maximum`."""
    return Validator(_number(float, "a number", minimum, maximum), ConfigType.DOUBLE)


def _number(read: Callable[[str], N], name: str, minimum: N, maximum: N) -> Callable[[str], N]:
    def parse(text: str) -> N:
        try:
            value = read(text)
        except ValueError:
            raise ValueError(f"{text!r} is not {name}; use {minimum} to {maximum}") from None
        if not minimum <= value <= maximum:
            raise ValueError(f"{value} is out of bounds; use {minimum} to {maximum}")
        return value

    return parse


def one_of(*choices: str) -> Validator[str]:
    """One of these words, in lower or upper case."""
    by_lower_case = {choice.lower(): choice for choice in choices}

    def parse(text: str) -> str:
        if text.lower() not in by_lower_case:
            raise ValueError(f"{text!r} is not a choice; use {', '.join(choices)}")
        return by_lower_case[text.lower()]

    return Validator(parse, ConfigType.STRING)


def list_of(*choices: str) -> Validator[str]:
    """Any of these words with commas between them, in lower or upper case."""
    one = one_of(*choices)

    def parse(text: str) -> str:
        return ",".join(dict.fromkeys(one(word.strip()) for word in text.split(",") if text))

    return Validator(parse, ConfigType.LIST)


def _boolean(text: str) -> bool:
    if text.lower() not in ("true", "false"):
        raise ValueError(f"{text!r} is not a boolean; use true or false")
    return text.lower() == "true"


boolean = Validator(_boolean, ConfigType.BOOLEAN)
"""`true` or `false`, in lower or upper case."""


def only(value: T, missing: str = "other values") -> Validator[T]:
    """This one value, where Kafka has others. `missing` names what they would need, in the plural."""

    def parse(text: str) -> T:
        if text.lower() != as_text(value).lower():
            raise ValueError(f"{missing} are not supported; leave this setting at its default")
        return value

    types = {bool: ConfigType.BOOLEAN, int: ConfigType.LONG if value == 2**63 - 1 else ConfigType.INT}
    return Validator(parse, types.get(type(value), ConfigType.STRING))


def short_text(length_max: int) -> Validator[str]:
    """At most `length_max` printable characters."""

    def parse(text: str) -> str:
        if len(text) > length_max or not text.isprintable():
            raise ValueError(f"use at most {length_max} printable characters")
        return text

    return Validator(parse, ConfigType.STRING)


def _version(text: str) -> str:
    if not re.fullmatch(r"\d+(\.\d+)+(-IV\d+)?", text):
        raise ValueError(f"{text!r} is not a version of Kafka; use one like 3.9")
    return text


version = Validator(_version, ConfigType.STRING)
"""A version of Apache Kafka."""


def as_text(value: object) -> str:
    """A value as it stands in a znode: Kafka writes `true` and `false`."""
    return ("true" if value else "false") if isinstance(value, bool) else str(value)
