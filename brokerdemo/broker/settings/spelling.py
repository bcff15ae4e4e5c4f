"""Recognizes the values that a setting accepts here, although Apache Kafka rejects the way they are written."""

from brokerdemo.broker.settings.definitions import GROUP_MIGRATION_POLICY, LOG_LEVEL, SETTINGS
from brokerdemo.kafka.api.configs import ConfigType


def kafka_spelling(name: str, text: str) -> str | None:
    """Return how Kafka needs a valid value to be written, such as `zstd` for `ZSTD`; or None if it takes `text`."""
    if name not in SETTINGS or name in (LOG_LEVEL.name, GROUP_MIGRATION_POLICY.name):
        return None
    parse = SETTINGS[name].parse
    try:
        canonical = str(parse(text))
    except ValueError:
        return None
    if parse.type in (ConfigType.INT, ConfigType.LONG, ConfigType.DOUBLE):
        return canonical if "_" in text else None
    if parse.type is ConfigType.BOOLEAN:
        return None  # Kafka ignores their case too
    # Kafka compares the choices of a string or a list exactly.
    words, choices = {word.strip() for word in text.split(",")}, set(canonical.split(","))
    differs_in_case = words != choices and {word.lower() for word in words} == {word.lower() for word in choices}
    return canonical if differs_in_case else None
