"""Converts and validates settings as a user writes them, such as `session.timeout=2s`."""

from collections.abc import Mapping
from typing import Any

from brokerdemo.durations import parse_ms
from brokerdemo.settings.definitions import SETTINGS
from brokerdemo.settings.legacy import check_legacy
from brokerdemo.settings.model import CLUSTER, Rejected, Settings, Values, as_text


def as_texts(settings: Mapping[str, Any]) -> dict[str, str]:
    """Convert values to strings, and durations to ms: `session.timeout=2s` becomes `session.timeout.ms=2000`."""
    config: dict[str, str] = {}
    for name, value in settings.items():
        in_ms = name if name.endswith(".ms") else f"{name}.ms"
        text = as_text(value)
        if in_ms in SETTINGS and not text.lstrip("-").isdigit():
            try:
                name, text = in_ms, str(parse_ms(text))
            except ValueError:
                pass  # validation reports the invalid value later
        config[name] = text
    return config


def as_changes(settings: Mapping[str, Any]) -> dict[str, str | None]:
    """Convert settings as `as_texts` does, but keep None, which removes a setting."""
    removed = dict.fromkeys(name for name, value in settings.items() if value is None)
    return removed | as_texts({name: value for name, value in settings.items() if value is not None})


def check_initial_settings(settings: Mapping[str, str], defaults: Values) -> list[Rejected]:
    """Return the invalid ones among the cluster settings of a new cluster, whose options have chosen `defaults`."""
    values, rejected = SETTINGS.check(CLUSTER, as_texts(settings))
    return rejected + check_legacy(values, Settings(start=defaults, cluster=values))
