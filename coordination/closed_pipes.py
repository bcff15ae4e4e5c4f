"""Lets a command finish after the reader of its output has gone, as in `coordination doctor data | head -1`.

Python raises BrokenPipeError from whichever write comes next, even in an argument parser or at exit. The command would
then lose its exit code, which may be a verdict. So output to a closed pipe is discarded instead. A command that only
streams output calls `check_reader` to stop early.
"""

import errno
import io
import os
import stat
import sys
from typing import Any, TextIO


class _Pipe(io.FileIO):
    has_reader = True

    def write(self, data: Any, /) -> int:
        try:
            return super().write(data)
        except BrokenPipeError:
            self.has_reader = False
            return len(data)


_pipes: dict[TextIO, _Pipe] = {}


def tolerate() -> None:
    """Make stdout and stderr discard what their readers no longer take. Keep a stream that the caller has replaced."""
    for name, stream in (("stdout", sys.__stdout__), ("stderr", sys.__stderr__)):
        if stream is None or stream is not getattr(sys, name):
            continue
        mode = os.fstat(stream.fileno()).st_mode
        if stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode):
            stream.flush()
            pipe = _Pipe(stream.fileno(), "w", closefd=False)
            flushes_lines = stream.line_buffering or stream.write_through  # the latter with `python -u`
            tolerant = io.TextIOWrapper(io.BufferedWriter(pipe), stream.encoding, stream.errors, None, flushes_lines)
            _pipes[tolerant] = pipe
            setattr(sys, name, tolerant)


def has_reader(stream: TextIO) -> bool:
    """Return False once output to stdout or stderr has been discarded."""
    return stream not in _pipes or _pipes[stream].has_reader


def check_reader(stream: TextIO) -> None:
    """Raise BrokenPipeError once output to stdout or stderr has been discarded."""
    if not has_reader(stream):
        raise BrokenPipeError(errno.EPIPE, os.strerror(errno.EPIPE))
