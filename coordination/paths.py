"""Functions for validating, splitting and joining znode paths.

ZooKeeper counterparts: PathUtils, ZKUtil.

A valid path is absolute, and has no empty, `.` or `..` component and no trailing slash. The forbidden characters are
the same as in PathUtils.validatePath.
"""

import re

from coordination.errors import BadArgumentsError

SEQUENCE_DIGITS = 10

# `_VALID` is the fast check. `_FAULT` runs only after that fails, to find the reason.
# Characters beyond U+FFFF are invalid because Java's validatePath sees their surrogates.
_BAD = "\x00-\x1f\x7f-\x9f\ud800-\uf8ff\ufff0-\uffff\U00010000-\U0010ffff"
_VALID = re.compile(rf"/|(?:/(?!\.{{1,2}}(?:/|\Z))[^/{_BAD}]+)+")
_FAULT = re.compile(
    r"(?P<null_character_not_allowed>\0)|(?P<empty_node_name_specified>(?<=/)/)|"
    rf"(?P<relative_paths_not_allowed>(?<=/)\.{{1,2}}(?=/|\Z))|(?P<invalid_character>[{_BAD}])"
)


def is_valid(path: str) -> bool:
    return _VALID.fullmatch(path) is not None


def why_invalid(path: str) -> str:
    """Return ZooKeeper's error message for an invalid path, or an empty string if `path` is valid."""
    if is_valid(path):
        return ""
    if not path:
        return "Path length must be > 0"
    if path[0] != "/":
        return "Path must start with / character"
    if path[-1] == "/":
        return "Path must not end with / character"
    fault = _FAULT.search(path)
    assert fault is not None
    assert fault.lastgroup is not None
    return f'Invalid path string "{path}" caused by {fault.lastgroup.replace("_", " ")} @{fault.end() - 1}'


def validate(path: str) -> str:
    """Return `path` unchanged. Raise BadArgumentsError if it is not a valid znode path."""
    if _VALID.fullmatch(path) is None:
        raise BadArgumentsError(path, why_invalid(path))
    return path


def parent_of(path: str) -> str:
    """Return the path of the parent. The parent of the root is the root."""
    return path[: path.rfind("/")] or "/"


def name_of(path: str) -> str:
    """Return the last component of a path, or an empty string for the root."""
    return path[path.rfind("/") + 1 :]


def join(parent: str, name: str) -> str:
    return f"/{name}" if parent == "/" else f"{parent}/{name}"


def with_sequence(path: str, number: int) -> str:
    """Append a ten-digit sequence number to `path`. A negative number, after an overflow, is formatted as in Java."""
    return f"{path}{number:0{SEQUENCE_DIGITS}d}"


def is_under(path: str, top: str) -> bool:
    """Return whether `path` is `top` or one of its descendants."""
    return path == top or top == "/" or path.startswith(top + "/")
