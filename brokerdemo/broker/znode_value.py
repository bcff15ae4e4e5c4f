"""Reads and writes the JSON values of the cluster's znodes, with errors that name the znode and the field."""

import enum
import json
from collections.abc import Callable, Iterable, Mapping
from dataclasses import MISSING, dataclass, field, fields
from functools import lru_cache, wraps
from typing import Any, ClassVar, Self, cast

VALUE_VERSION = 1


class ZnodeValueError(ValueError):
    """A znode's value is invalid. `key` names the offending field, or is "" if the whole value is at fault."""

    def __init__(self, znode: str, key: str, value: object, reason: str) -> None:
        self.znode = znode
        self.key = key
        self.value = value
        self.reason = reason
        where = f"{znode} {key}={value!r}" if key else f"{znode} {value!r}"
        super().__init__(f"cannot use {where}: {reason}")

    @property
    def of_later_release(self) -> bool:
        """True if the value was rejected only because a later release wrote it in a newer format."""
        return self.key == "version" and isinstance(self.value, int) and self.value > VALUE_VERSION


def to_json(extra: Mapping[str, object], **known: object) -> bytes:
    overlap = extra.keys() & known.keys()
    assert not overlap, f"known fields {sorted(overlap)} among the unknown ones"
    return json.dumps({"version": VALUE_VERSION, **known, **extra}, separators=(",", ":")).encode()


def non_empty(**optional: object) -> dict[str, object]:
    """Return the optional fields that are stored: those that are not None, 0 or empty."""
    return {key: value for key, value in optional.items() if value}


def cached_by_value[Decode: Callable[..., object]](size: int) -> Callable[[Decode], Decode]:
    """Cache the `decode(cls, value, znode)` of an immutable record by `value` alone. `znode` only appears in errors."""

    def decorate(decode: Decode) -> Decode:
        cached = lru_cache(size)(decode)

        @wraps(decode)
        def decode_cached(cls: type, value: bytes, *args: str, **kwargs: str) -> object:
            try:
                return cached(cls, value)
            except ZnodeValueError:
                pass
            return decode(cls, value, *args, **kwargs)  # raises again, with the znode's path

        return cast("Decode", decode_cached)

    return decorate


def _from_json(znode: str, value: bytes) -> object:
    try:
        return json.loads(value)
    except ValueError as error:  # UnicodeDecodeError is one too
        raise ZnodeValueError(znode, "", value[:80], f"not JSON: {error}") from None
    except RecursionError:
        raise ZnodeValueError(znode, "", value[:80], "not JSON: nested too deep") from None


class Reader:
    """Extracts and validates the fields of one JSON object. `rest()` returns the fields that were not taken."""

    def __init__(self, znode: str, value: object, prefix: str = "") -> None:
        self._znode = znode
        self._prefix = prefix
        top = isinstance(value, bytes)
        if isinstance(value, bytes):
            value = _from_json(znode, value)
        if not isinstance(value, dict):
            raise ZnodeValueError(znode, prefix.rstrip("."), value, "expected a JSON object")
        self._fields: dict[str, object] = dict(value)
        if top:
            version = self._fields.pop("version", VALUE_VERSION)
            if version != VALUE_VERSION or isinstance(version, bool):
                raise ZnodeValueError(znode, "version", version, f"only version {VALUE_VERSION} is known here")

    def __contains__(self, key: str) -> bool:
        return key in self._fields

    def take(self, key: str, default: object = MISSING) -> object:
        value = self._fields.pop(key, default)
        if value is MISSING:
            raise ZnodeValueError(self._znode, self._prefix + key, None, "the field is missing")
        return value

    def whole(self, key: str, minimum: int, default: object = MISSING) -> int:
        value = self.take(key, default)
        if not isinstance(value, int) or isinstance(value, bool) or value < minimum:
            raise ZnodeValueError(self._znode, self._prefix + key, value, f"expected an integer of at least {minimum}")
        return value

    def text(self, key: str, default: object = MISSING) -> str:
        value = self.take(key, default)
        if not isinstance(value, str):
            raise ZnodeValueError(self._znode, self._prefix + key, value, "expected a string")
        return value

    def choice[Choice: enum.StrEnum](self, key: str, choices: type[Choice]) -> Choice:
        if (value := self.text(key)) not in choices:
            raise ZnodeValueError(self._znode, self._prefix + key, value, f"expected one of {', '.join(choices)}")
        return choices(value)

    def flag(self, key: str) -> bool:
        value = self.take(key, False)
        if not isinstance(value, bool):
            raise ZnodeValueError(self._znode, self._prefix + key, value, "expected true or false")
        return value

    def ids(self, key: str, default: object = MISSING) -> tuple[int, ...]:
        value = self.take(key, default)
        if not isinstance(value, Iterable) or isinstance(value, str | bytes):
            raise ZnodeValueError(self._znode, self._prefix + key, value, "expected a list of broker ids")
        found: list[int] = []
        for item in value:
            if not isinstance(item, int) or isinstance(item, bool) or item < 0:
                raise ZnodeValueError(self._znode, self._prefix + key, item, "a broker id is a whole number from 0 up")
            if item in found:
                raise ZnodeValueError(self._znode, self._prefix + key, item, "the broker is listed twice")
            found.append(item)
        return tuple(found)

    def objects(self, key: str, default: object = MISSING) -> dict[str, object]:
        value = self.take(key, default)
        if not isinstance(value, dict):
            raise ZnodeValueError(self._znode, self._prefix + key, value, "expected a JSON object")
        return value

    def items(self, key: str, wanted: str, default: object = MISSING) -> list[Reader]:
        """Take a list of objects and return a `Reader` for each. `wanted` describes them in an error message."""
        value = self.take(key, default)
        if not isinstance(value, list):
            raise ZnodeValueError(self._znode, self._prefix + key, value, f"expected a list of {wanted}")
        return [Reader(self._znode, item, f"{key}[{index}].") for index, item in enumerate(value)]

    def rest(self) -> dict[str, object]:
        return self._fields


@dataclass(frozen=True, slots=True)
class FlatRecord:
    """The base of a value with only strings and whole numbers from 0 up. A field with a default may be missing."""

    ZNODE: ClassVar[str]
    extra: Mapping[str, object] = field(default_factory=dict, kw_only=True)

    def encode(self) -> bytes:
        return to_json(self.extra, **{own.name: getattr(self, own.name) for own in fields(self) if own.name != "extra"})

    @classmethod
    def decode(cls, value: bytes, znode: str = "") -> Self:
        read = Reader(znode or cls.ZNODE, value)
        known: dict[str, Any] = {
            own.name: read.text(own.name, own.default) if own.type is str else read.whole(own.name, 0, own.default)
            for own in fields(cls)
            if own.name != "extra"
        }
        return cls(**known, extra=read.rest())
