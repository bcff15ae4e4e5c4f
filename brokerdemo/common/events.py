"""Functions that match events, and that name and describe what is in them."""

from collections.abc import Iterable, Mapping
from typing import Any, Final

from brokerdemo.common.internal_topics import OWN_TOPICS
from brokerdemo.common.plurals import some

JSON = Mapping[str, Any]
"""A JSON object that has no more specific type, such as a line read from a recorded event log."""

EVERY: Final = ("event", "t_ns", "source")
"""The fields that every event has. The supervisor adds `seq`."""


def matches(event: Mapping[str, Any], pattern: Mapping[str, Any]) -> bool:
    """Return True if the event has every field of `pattern` with the same value.

    A list in the pattern also matches each of its items: `{"broker": [1, 2]}` matches an event about broker 2.
    """
    for field, wanted in pattern.items():
        if field not in event:
            return False
        value = event[field]
        if value != wanted and not (isinstance(wanted, list) and value in wanted):
            return False
    return True


def describe_rejection(rejection: JSON) -> str:
    """Say which value a broker has rejected, and why. `rejection` has the fields of the event `config_rejected`."""
    znode, key, value, reason = (rejection[field] for field in ("znode", "key", "value", "reason"))
    if znode.startswith("/config/") and key in ("", "config"):
        detail = f"{key}: {reason}" if key else reason
        return f'{znode} does not have the form {{"config":{{"NAME":"VALUE"}}}} ({detail})'
    if not key:
        return f"{znode}: {reason}"
    is_missing = value == repr(None)
    return f"{key}{'' if is_missing else f'={value!r}'} in {znode}: {reason}"


def partition_name(topic: str, partition: int) -> str:
    """Return a partition's name in the form `topic/number`."""
    return f"{topic}/{partition}"


def partition_of(event: JSON) -> str:
    """Return the name of the partition that an event is about."""
    return partition_name(event["topic"], event["partition"])


def is_internal(partition: str) -> bool:
    """Return True if a partition, named `topic/number`, belongs to a topic that brokerdemo itself writes."""
    return partition.rpartition("/")[0] in OWN_TOPICS


def in_display_order(partitions: Iterable[str]) -> list[str]:
    """Sort the names of partitions: the user's before internal ones, and `demo/2` before `demo/10`."""

    def key(name: str) -> tuple[bool, str, int]:
        topic, _, number = name.rpartition("/")
        return is_internal(name), topic, int(number) if number.isdigit() else 0

    return sorted(partitions, key=key)


def describe_given_up(records: Iterable[JSON]) -> list[str]:
    """Return a sentence for each cause of lost records, with the partitions and their offsets."""
    by_cause: dict[str, dict[str, dict[str, None]]] = {}
    for lost in records:
        # `last` is None if only a broker on another host knows where the records ended.
        offsets = (
            f"from offset {lost['first']} on" if lost["last"] is None else f"offsets {lost['first']} to {lost['last']}"
        )
        by_cause.setdefault(lost["cause"], {}).setdefault(lost["partition"], {})[offsets] = None
    sentences = []
    for cause, ranges in by_cause.items():
        texts = (f"{name} {' and '.join(ranges[name])}" for name in in_display_order(ranges))
        sentences.append(f"{cause} gave up records: {some(texts, 6)}")
    return sentences


NO_FENCE: Final = "no-fence"
UNSAFE: Final = {NO_FENCE: "Leaders that cannot hear the coordination service go on: records can be lost"}
"""The warning for each value of `up --unsafe`."""
UNCLEAN_ELECTIONS: Final = "unclean.leader.election.enable"
