"""A count of a standalone server's commits, in memory that it shares with clients that are forked from its parent.

The server increments the count when it starts, and before it applies txns, so before any client can learn of them. A
client reads the count before it sends a `sync`. For as long as the count then stays the same, another `sync` could
deliver no watch event, and need not be sent. This holds through any pause, cut or crash, and involves no timeout.

The count is 0 if no server keeps it, as with an ensemble or an external service.
"""

import mmap


class CommitCount:
    """The count of one family of processes, of which at most one at a time may be a standalone server."""

    _word: memoryview | None = None

    def share(self) -> None:
        """Start a new count for the processes that this one forks from now on."""
        self._word = memoryview(mmap.mmap(-1, mmap.PAGESIZE)).cast("Q")

    def increment(self) -> None:
        if self._word is not None:
            self._word[0] += 1

    def read(self) -> int:
        return 0 if self._word is None else self._word[0]


commit_count = CommitCount()
