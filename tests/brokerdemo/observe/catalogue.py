"""Checks events against their types. The product itself ignores events and fields that it does not know."""

from collections.abc import Mapping
from typing import Any, get_args

from brokerdemo.common.event_types import Event, LostBy, name_of
from brokerdemo.common.events import EVERY

CATALOGUE = {name_of(event_type): event_type for event_type in get_args(Event)}
"""The type of each event, by its name."""


def problems(event: Mapping[str, Any]) -> list[str]:
    """Return a message for each way in which an event violates its type."""
    name = event.get("event")
    messages = [f"no field {field!r}" for field in EVERY if field not in event]
    if not isinstance(event.get("t_ns", 0), int):
        messages.append("t_ns is not a whole number of nanoseconds")
    if name not in CATALOGUE:
        return [*messages, f"unknown event {name!r}"]
    messages += [f"{name}: no field {field!r}" for field in sorted(CATALOGUE[name].__required_keys__ - event.keys())]
    if name == "broker_lost" and event.get("by") not in get_args(LostBy):
        messages.append(f"broker_lost: by {event.get('by')!r} is unknown")
    return messages
