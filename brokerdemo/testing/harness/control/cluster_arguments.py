"""The arguments with which the `brokers` marker and `@scenario` describe a cluster.

They are the options of `brokerdemo up`, with underscores and Python values, and go through the same parsers. So a new
option of `up` is also an argument of both, unless it is listed in `CHOSEN_BY_HARNESS`.
"""

from collections.abc import Collection, Mapping
from typing import Any, Final

from brokerdemo.broker.settings.assignments import shown_settings
from brokerdemo.cluster.up_options import TopicSpec, UpOptions, up_options
from brokerdemo.common.errors import ClusterError
from brokerdemo.common.redaction import HIDDEN_VALUE

CHOSEN_BY_HARNESS: Final = ("name", "connect", "base_port", "data", "wait", "log_requests")
"""The options of `up` that say where and how a cluster runs. A temporary cluster must not collide with another."""
_OPTIONS: Final = up_options()
FIELDS: Final = {
    name: field
    for field, option in _OPTIONS.items()
    if (name := "topics" if field == "topics" else option.name.replace("-", "_")) not in CHOSEN_BY_HARNESS
    and field != "settings"  # both have their own argument `settings`, a mapping
}
"""The field of `UpOptions` that each argument sets."""
_WITH_ALIASES: Final = {"n": "brokers", **FIELDS}


class InvalidArguments(ValueError):
    """An argument has an invalid value, or several conflict. `named` shows them as in a call."""

    def __init__(self, arguments: Mapping[str, Any], reason: str) -> None:
        self.named, self.reason = describe(arguments), reason
        super().__init__(f"{self.named}: {reason}")


def check_names(arguments: Collection[str], others: Collection[str] = ()) -> None:
    """Raise ValueError unless each argument describes a cluster, or is one of the caller's `others`."""
    known = dict.fromkeys([*others, *_WITH_ALIASES])
    for name in arguments:
        if name in CHOSEN_BY_HARNESS:
            raise ValueError(f"has no argument {name!r}: that option of `up` does not apply to a temporary cluster")
        if name not in known:
            raise ValueError(f"has no argument {name!r}; it has {', '.join(known)}")


def options_of(arguments: Mapping[str, Any]) -> UpOptions:
    """Return the options of a cluster on free ports. Arguments that are not options of `up` are left to the caller.

    Raises:
        InvalidArguments: If a value is invalid, or conflicts with another.
    """
    values = {name: _parse(name, value) for name, value in arguments.items() if name in _WITH_ALIASES}
    result = _combine(values)
    if isinstance(result, UpOptions):
        return result
    involved = [name for name in values if _combine({k: v for k, v in values.items() if k != name}) != result]
    raise InvalidArguments({name: arguments[name] for name in involved or values}, result)


def describe(arguments: Mapping[str, Any]) -> str:
    """Format arguments as in a call, without the values of secret ones."""
    secret = {name for name, field in FIELDS.items() if _OPTIONS[field].secret}
    settings = {str(name): value for name, value in dict(arguments.get("settings") or {}).items()}
    if HIDDEN_VALUE in shown_settings(settings).values():
        secret.add("settings")
    return ", ".join(f"{name}={'...' if name in secret else repr(value)}" for name, value in arguments.items())


def _combine(values: Mapping[str, Any]) -> UpOptions | str:
    """Return the options that have these parsed values, or the reason why they are invalid."""
    try:
        return UpOptions(base_port=0, **{_WITH_ALIASES[name]: value for name, value in values.items()})
    except ClusterError as error:
        return reason_of(error)


def _parse(name: str, value: Any) -> Any:
    field = _WITH_ALIASES[name]
    option = _OPTIONS[field]
    if option.is_flag and not (value and isinstance(value, str)):
        return bool(value)
    if value is None:
        return UpOptions.__dataclass_fields__[field].default  # None if it depends on other options
    if value is False:
        return getattr(UpOptions(), field)
    if field == "seed" and isinstance(value, int | float | str):
        return value  # `random.Random` takes more than the command line does
    try:
        if field == "topics":
            return _topics(value)
        if field == "racks" and not isinstance(value, str | list | tuple):
            raise ValueError("give the names of the racks, as in ['a', 'b', 'c']")
        return option.read(",".join(map(str, value)) if isinstance(value, list | tuple | range) else str(value))
    except (ValueError, ClusterError) as error:
        raise InvalidArguments({name: value}, reason_of(error)) from None


def _topics(topics: Any) -> tuple[TopicSpec, ...]:
    try:
        return tuple(TopicSpec.parse(f"{name}:{partitions}:{rf}") for name, (partitions, rf) in topics.items())
    except AttributeError, TypeError, ValueError, ClusterError:
        raise ValueError("give each topic a valid name, partitions and replicas, as in {'orders': (6, 3)}") from None


def reason_of(error: Exception) -> str:
    """Return the message of an error without its advice, which is a command line."""
    return "; ".join(filter(None, (error.what, error.why))) if isinstance(error, ClusterError) else str(error)
