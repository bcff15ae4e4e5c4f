"""Measures a file or a directory of the user's project, to decide whether it is small enough to be copied."""

import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

FILES_MAX, BYTES_MAX = 1_000, 32 << 20
"""The limits for all the files that a run copies although no command names them."""


class Size(NamedTuple):
    files: int
    bytes: int

    @property
    def share_of_limits(self) -> float:
        """How much of the tighter limit this size takes. Above 1, it exceeds that limit."""
        return max(self.files / FILES_MAX, self.bytes / BYTES_MAX)


def is_cycle(path: Path) -> bool:
    """Return whether a path is a symbolic link to a directory that contains it."""
    return path.is_symlink() and any(Path(os.path.realpath(path)) == parent.resolve() for parent in path.parents)


def size_of(tree: Path) -> Size:
    """Return the size of a file or a directory. The count stops as soon as it exceeds the limits."""
    files, size, remaining = 0, 0, [tree]
    # Each path that is yet to be visited counts as one file, so a huge directory ends the count once it is listed.
    while remaining and Size(files + len(remaining), size).share_of_limits <= 1:
        path = remaining.pop()
        files += 1
        with suppress(OSError):
            if path.is_file():
                size += path.stat().st_size
            elif not is_cycle(path):
                remaining += path.glob("*")
    return Size(files + len(remaining), size)


def smallest_within_limits(paths: Iterable[Path]) -> tuple[list[Path], list[Path]]:
    """Return as many of the paths as the limits allow together, the smallest first, and then the others."""
    sizes = {path: size_of(path) for path in paths}
    total, fitting, others = Size(0, 0), list[Path](), list[Path]()
    for path in sorted(sizes, key=lambda path: (sizes[path].share_of_limits, path)):
        total = Size(total.files + sizes[path].files, total.bytes + sizes[path].bytes)
        (others if total.share_of_limits > 1 else fitting).append(path)
    return fitting, others
