"""Reads a file's link count without reading its timestamps, which would slow down the next sync.

Since Linux 6.13, the first write after a process has read a file's timestamps gets a new, fine-grained mtime. With an
`fstat` after each sync, every write would therefore dirty the inode, and ext4 without a journal writes a dirty inode in
each fdatasync. `statx` can ask for the link count alone, but not every build of Python has `os.statx`.
"""

import ctypes
import os

_statx = getattr(ctypes.CDLL(None), "statx", None)
_AT_EMPTY_PATH = 0x1000
_STATX_NLINK = 0x4
_StatxWords = ctypes.c_uint32 * 64  # struct statx, which has the same layout on every architecture
_STX_MASK, _STX_NLINK = 0, 4  # the indexes of two of its fields


def link_count(fd: int) -> int:
    """Return the number of names of an open file, which is 0 once it is deleted. Use `fstat` if `statx` fails."""
    if _statx is not None:
        words = _StatxWords()
        if _statx(fd, b"", _AT_EMPTY_PATH, _STATX_NLINK, words) == 0 and words[_STX_MASK] & _STATX_NLINK:
            return int(words[_STX_NLINK])
    return os.fstat(fd).st_nlink
