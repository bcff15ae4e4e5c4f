"""Reads the name of a setting in a container's spelling, and recognizes the settings that hold secrets."""

import re

NAME = r"[\w.-]+"
"""A regular expression for the name of a setting, in any spelling."""
_SECRET_NAME = re.compile(r"pas+w|passphrase|secret|credential|jaas|(\bpass|\bpwd|key|token|license|user\.info)$")
_SECRET_IN_VALUE = re.compile(r"(password|secret|token)\w{0,99}\s*=|://[^\s/@:]*:[^\s/@]*@", re.IGNORECASE)

OTHER_NAMES = frozendict(
    {
        "broker.session.timeout.ms": "session.timeout.ms",
        "zookeeper.session.timeout.ms": "session.timeout.ms",
        "KAFKA_LOG_RETENTION_CHECK_INTERVALS_MS": "log.retention.check.interval.ms",
        "KAFKA_MAX_MESSAGE_BYTES": "message.max.bytes",
        "KAFKA_SEGMENT_BYTES": "log.segment.bytes",
    }
)
"""The names that Kafka, or Bitnami's image, has for some of our settings."""


def dotted(name: str) -> str:
    """Return `num.partitions` for `KAFKA_NUM_PARTITIONS` or `KAFKA_CFG_NUM_PARTITIONS`. Keep any other kind of name."""
    if not name.startswith("KAFKA_"):
        return name
    return name.removeprefix("KAFKA_").removeprefix("CFG_").lower().replace("_", ".")


def is_variable(name: str) -> bool:
    """Return True for the name of a container's variable, such as `KAFKA_HEAP_OPTS` or `TZ`."""
    return re.fullmatch(rf"KAFKA_{NAME}|_?[A-Z][A-Z\d_]+", name) is not None


def reference_to(variable: str) -> str:
    """Return the value of a variable that is set elsewhere, such as in the shell that runs Compose."""
    return f"${{{variable}}}"


def is_secret(name: str, text: str) -> bool:
    """Return True if a setting is named like a secret, or if its value contains one, as `-Dpassword=x` does.

    This decides how a pasted text is read, and what is refused. It misses secrets, so `redaction` does not rely on it.
    """
    return bool(_SECRET_NAME.search(name.lower().replace("_", ".")) or _SECRET_IN_VALUE.search(text))
