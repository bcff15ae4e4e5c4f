"""Stores the options of a cluster beside its data, for `up --reopen`.

The file has the text of each option as a user would write it, so a later release reads it with its usual parsers. Only
its owner can read it, because it may have the password of `--sasl`.
"""

import json
from pathlib import Path

from brokerdemo.cluster.state_dir import OPTIONS_FILE
from brokerdemo.cluster.up_options import TopicSpec, UpOptions, up_options
from brokerdemo.common.errors import ClusterError, Code

# `name` and `data` say where the file is. The settings of `set` are in the znodes, and may have been changed there.
_NOT_STORED = ("name", "data", "set", "wait")


def encode(options: UpOptions, racks: dict[int, str]) -> str:
    """Return the file for a cluster that was started with `options`. `racks` has the rack of each of its brokers."""
    values = {option.name: getattr(options, field) for field, option in up_options().items()}
    values["brokers"], values["broker-ids"] = len(racks), tuple(racks)
    if list(racks.values()) != list(round_robin_racks(options, list(racks)).values()):
        values["racks"] = tuple(racks.values())
    # After a `remove`, a topic may have more replicas than there are brokers, which `up` would reject.
    most = None if options.connect else len(racks)
    values["topic"] = tuple(_topic_text(topic, most) for topic in options.initial_topics) or "none"
    return json.dumps({name: _text(value) for name, value in values.items() if name not in _NOT_STORED}, indent=1)


def round_robin_racks(options: UpOptions, brokers: list[int]) -> dict[int, str]:
    """Return the rack that `up` gives to each of these brokers."""
    racks = options.racks or ("",)
    return {broker: racks[place % len(racks)] for place, broker in enumerate(brokers)}


def _topic_text(topic: TopicSpec, replicas_max: int | None) -> str:
    return f"{topic.name}:{topic.partitions}:{min(topic.rf, replicas_max or topic.rf)}"


def _text(value: object) -> str:
    if isinstance(value, tuple):
        return ",".join(map(str, value))
    if isinstance(value, bool):
        return str(value).lower()
    return "" if value is None else str(value)


def read(data_root: Path) -> dict[str, str]:
    """Return the text of each stored option, by name. Raise ClusterError if the file is missing or invalid."""
    path, do = data_root / OPTIONS_FILE, "leave out --reopen, and give the options that the cluster had"
    try:
        stored = json.loads(path.read_bytes())
    except FileNotFoundError:
        raise ClusterError(Code.NOT_FOUND, f"{data_root} has no stored options", f"{path} is missing", do) from None
    except OSError as error:
        raise ClusterError(Code.ENVIRONMENT, f"{path} cannot be read", str(error.strerror), do) from None
    except ValueError:
        stored = None
    if not isinstance(stored, dict) or not all(isinstance(text, str) for text in stored.values()):
        raise ClusterError(Code.USAGE, f"{path} is damaged", "it must be a JSON object of strings", do)
    if unknown := stored.keys() - {option.name for option in up_options().values()}:
        raise ClusterError(Code.USAGE, f"{path} has the unknown option {min(unknown)!r}", "", do)
    return stored
