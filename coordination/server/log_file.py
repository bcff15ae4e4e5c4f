"""A file of the server's log, or of its audit log. `server_log` imports this module only if there is such a file."""

import json
import logging.handlers
import os
from functools import partial
from pathlib import Path
from typing import Any


class LogFile(logging.handlers.RotatingFileHandler):
    """A log file that other users cannot read, with at most `count` older ones: `name.1`, `name.2`, and so on."""

    terminator = ""

    def __init__(self, path: Path, bytes_max: int, count: int) -> None:
        """Open the file for appending, creating it if necessary. Raises `OSError`."""
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        super().__init__(path, maxBytes=bytes_max, backupCount=max(count, 1))  # with 0, the file would grow forever
        if count == 0:
            self.rotator = lambda full, _older: os.unlink(full)
        self._lost = 0
        logging.getLogger(__name__).addHandler(self)  # keeps the file open until `logging` closes it at exit

    def write(self, text: str) -> None:
        """Write a line, after the number of those that have been lost, for example on a full disk. Raises `OSError`."""
        if self._lost:
            text = json.dumps({"level": "warning", "event": "log_lines_lost", "count": self._lost}) + "\n" + text
        self._lost += 1
        self.flush()  # a line that did not fit on the disk is still in the buffer, and must be completed first
        self.emit(logging.makeLogRecord({"msg": text}))
        self._lost = 0

    def handleError(self, record: logging.LogRecord) -> None:  # noqa: N802
        if not self.stream:  # the rotation has failed, so the line is not in a buffer
            raise

    def _open(self) -> Any:
        return open(self.baseFilename, "a", encoding="ascii", opener=partial(os.open, mode=0o640))
