"""Build example messages from their schemas."""

from collections.abc import Iterator
from types import NoneType
from typing import Annotated, Any, get_args, get_origin

from brokerdemo.kafka.schema import Records, RecordsOrSlice, Uuid

OWN_TAGS = (10_000, 10_001, 10_002)  # of the fields that Kafka lacks


def without_none(annotation: Any) -> tuple[Any, bool]:
    arguments = get_args(annotation)
    return (arguments[0], True) if NoneType in arguments else (annotation, False)


def wire_type(annotation: Any) -> Any:
    """Return the type of a field without the mark of a key: `str` for `TopicName`."""
    if len(getattr(annotation, "__metadata__", ())) < 2:
        return annotation
    return str if annotation.__origin__ is str else Annotated[annotation.__origin__, annotation.__metadata__[0]]


def example(annotation: Any, version: int, numbers: Iterator[int], *, full: bool) -> Any:
    """Return an example value of a type: with every field filled in if `full`, otherwise as empty as possible."""
    annotation = wire_type(without_none(annotation)[0])
    if get_origin(annotation) is list:
        return [example(get_args(annotation)[0], version, numbers, full=full) for _ in range(2 if full else 0)]
    if hasattr(annotation, "__fields__"):
        values = {}
        for name, field in annotation.__fields__.items():
            if field.since <= version <= field.until:
                _, nullable = without_none(field.type)
                absent = nullable and field.nullable_since <= version and not full
                values[name] = None if absent else example(field.type, version, numbers, full=full)
                if field.tag in OWN_TAGS or (field.tag is not None and not full):
                    values[name] = field.default
        return annotation(**values)
    number = next(numbers) % 100
    if annotation in (Records, RecordsOrSlice):
        return memoryview(b"r" * number)
    return {bool: full, str: f"name-{number}" if full else "", bytes: b"b" * number, Uuid: bytes([number] * 16)}.get(
        annotation, number
    )


def error_codes(message: Any) -> Iterator[int]:
    """Yield the error codes of a response that are not NONE."""
    for name in message.__fields__:
        value = getattr(message, name)
        if name.endswith("error_code") and value:
            yield value
        for inner in value if isinstance(value, list) else [value]:
            if hasattr(inner, "__fields__"):
                yield from error_codes(inner)
