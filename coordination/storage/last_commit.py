"""The zxid of a standalone server's last commit, in memory that it shares with clients that are forked from its parent.

The server stores the zxid before it applies the txns, so before any client can learn of them. A watch event precedes
every reply that has its zxid or a later one. If a client's latest reply has the stored zxid, a `sync` could therefore
deliver no further event, and need not be sent. This holds through any pause, cut or crash, and involves no timeout.

A server that has lost its data uses zxids again, so the memory also counts the starts. A client's zxid means something
only after a reply to a request that it has sent since the latest start.
"""

import mmap
from typing import NamedTuple

_STARTS, _ZXID = 0, 1


class Commit(NamedTuple):
    """`starts` is 0 if no server shares its commits, as with an ensemble or an external service."""

    zxid: int
    starts: int


class LastCommit:
    """A page that a parent shares with the processes that it forks. At most one of them may be a running server."""

    def __init__(self) -> None:
        self._words: memoryview | None = None

    def share(self) -> None:
        """Begin anew for the processes that this one forks from now on."""
        self._words = memoryview(mmap.mmap(-1, mmap.PAGESIZE)).cast("Q")

    def count_start(self) -> None:
        if self._words is not None:
            self._words[_STARTS] += 1

    def store(self, zxid: int) -> None:
        if self._words is not None:
            self._words[_ZXID] = zxid

    def read(self) -> Commit:
        """Read the zxid first, so that one of a new server never comes with the count of its predecessor."""
        return Commit(0, 0) if self._words is None else Commit(self._words[_ZXID], self._words[_STARTS])


last_commit = LastCommit()
