"""Errors that a user can act on, and the exit codes of the commands.

They are plain values: the supervisor raises them, the control socket carries them and the command line prints them.
"""

import enum
import errno
from collections.abc import Mapping
from typing import Any


class Code(enum.IntEnum):
    """Exit codes of every command."""

    OK = 0
    BUG = 1
    USAGE = 2
    NOT_FOUND = 3
    CONFLICT = 4
    TIMED_OUT = 5
    UNHEALTHY = 6
    ENVIRONMENT = 7
    THRESHOLD = 10
    SCENARIO_BROKEN = 11
    INTERRUPTED = 130


class ClusterError(Exception):
    """An error with what happened, why, and what the user can do; `str()` has one line for each."""

    def __init__(
        self, code: int, what: str, why: str = "", do: str = "", *, result: Mapping[str, Any] | None = None
    ) -> None:
        self.code = int(code)
        self.what = what
        self.why = why
        self.do = do
        self.result = None if result is None else dict(result)
        """A partial result, such as the stages of a recovery that took too long."""
        super().__init__("\n  ".join(part for part in (what, why, f"try: {do}" if do else "") if part))

    def to_json(self) -> dict[str, Any]:
        """The error as the control socket carries it."""
        payload: dict[str, Any] = {"code": self.code, "what": self.what, "why": self.why, "do": self.do}
        if self.result is not None:
            payload["result"] = self.result
        return payload

    @classmethod
    def from_json(cls, said: Mapping[str, Any]) -> "ClusterError":
        """The error that `to_json` has written; missing parts are empty."""
        return cls(
            int(said.get("code", Code.BUG)),
            str(said.get("what", "an error without a text")),
            str(said.get("why", "")),
            str(said.get("do", "")),
            result=said.get("result"),
        )


_ENVIRONMENT_ERRORS = {
    errno.ENOSPC: "free some space",
    errno.EDQUOT: "free some space",
    errno.EFBIG: "raise the limit: ulimit -f",
    errno.EROFS: "use a directory that you can write to",
    errno.EACCES: "check the permissions",
    errno.EMFILE: "raise the limit: ulimit -n",
}
"""What to do about the errors of the operating system that are not our bugs."""


def cause(error: BaseException) -> ClusterError | None:
    """Return the first error that a user can act on in an exception or exception group, or None if it is a bug."""
    if isinstance(error, ClusterError):
        return error
    if isinstance(error, OSError) and error.errno in _ENVIRONMENT_ERRORS:
        what = f"{error.filename}: {error.strerror}" if error.filename else str(error.strerror)
        return ClusterError(Code.ENVIRONMENT, what, "", _ENVIRONMENT_ERRORS[error.errno])
    if isinstance(error, BaseExceptionGroup):
        return next((found for inner in error.exceptions if (found := cause(inner)) is not None), None)
    return None
