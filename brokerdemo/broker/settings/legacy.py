"""The settings that Kafka 3 accepts and Kafka 4 rejects, as this cluster does with `legacy.configs.enable=false`.

Only new values are checked. As in an upgrade of Kafka, a topic keeps the settings that it already has.
"""

from brokerdemo.broker.settings.definitions import LEGACY_CONFIGS, SEGMENT_BYTES
from brokerdemo.broker.settings.model import Settings, Values, as_text
from brokerdemo.broker.settings.rejected import Rejected

SEGMENT_BYTES_MIN = 1 << 20
REMOVED = ("message.downconversion.enable", "message.format.version", "message.timestamp.difference.max.ms")
"""The topic settings that Kafka 4 has removed. The names of their defaults for all topics begin with `log.`."""


def is_removed(name: str, settings: Settings) -> bool:
    """Return True if a cluster with these settings no longer has the setting `name`."""
    return name.removeprefix("log.") in REMOVED and not settings.get(LEGACY_CONFIGS)


def check_legacy(values: Values, settings: Settings) -> list[Rejected]:
    """Return those of the parsed `values` that a cluster with these settings rejects because Kafka 4 does."""
    if settings.get(LEGACY_CONFIGS):
        return []
    rejected = []
    allow = f"{LEGACY_CONFIGS.name}=true allows it"
    for name, value in values.items():
        if is_removed(name, settings):
            rejected.append(Rejected(name, as_text(value), f"Kafka 4 has removed this setting; {allow}"))
        elif name.removeprefix("log.") == SEGMENT_BYTES.name and int(value) < SEGMENT_BYTES_MIN:
            reason = f"Kafka 4 requires at least {SEGMENT_BYTES_MIN}; {allow}"
            rejected.append(Rejected(name, as_text(value), reason, name))
    return rejected
