"""Checks JSON against the event types at run time, because mypy cannot check the keywords that brokers emit."""

from types import UnionType
from typing import Any, Literal, Union, get_args, get_origin, get_type_hints, is_typeddict

from brokerdemo.common.event_types import Event, name_of

EVENT_TYPES = {name_of(event_type): event_type for event_type in get_args(Event)}


def has_type(value: Any, expected: Any) -> bool:
    """Return True if a decoded JSON value has this type. A TypedDict allows only the fields that it declares."""
    origin, arguments = get_origin(expected), get_args(expected)
    if is_typeddict(expected):
        fields = get_type_hints(expected)
        has_keys = isinstance(value, dict) and expected.__required_keys__ <= value.keys() <= fields.keys()
        return has_keys and all(has_type(item, fields[key]) for key, item in value.items())
    if origin in (Union, UnionType):
        return any(has_type(value, option) for option in arguments)
    if origin is Literal:
        return value in arguments
    if origin is list:
        return isinstance(value, list) and all(has_type(item, arguments[0]) for item in value)
    if origin is tuple:
        return (
            isinstance(value, list)
            and len(value) == len(arguments)
            and all(map(has_type, value, arguments, strict=True))
        )
    if origin is dict:
        return isinstance(value, dict) and all(has_type(item, arguments[1]) for item in value.values())
    return expected is Any or isinstance(value, int | float if expected is float else expected)
