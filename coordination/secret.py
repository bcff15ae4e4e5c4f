"""A wrapper that keeps passwords out of logs and tracebacks."""

import hmac


class Secret:
    """A byte string, such as a password, that is masked when printed.

    `repr`, `str` and `format` show `Secret(***)`. Pickling and copying raise TypeError. Comparing two secrets takes
    constant time.

    Args:
        value: The bytes to protect.
    """

    __slots__ = ("_value",)

    def __init__(self, value: bytes) -> None:
        self._value = bytes(value)

    def reveal(self) -> bytes:
        """Return the wrapped bytes."""
        return self._value

    def __repr__(self) -> str:
        return "Secret(***)"

    __str__ = __repr__

    def __format__(self, spec: str) -> str:
        return repr(self)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Secret) and hmac.compare_digest(self._value, other._value)

    def __hash__(self) -> int:
        return hash(self._value)

    def __reduce__(self) -> str:
        raise TypeError("a Secret cannot be pickled or copied; call reveal() and send the bytes over a private channel")
