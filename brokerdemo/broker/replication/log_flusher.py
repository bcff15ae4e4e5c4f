"""Syncs logs to disk as required by `flush.messages` and `flush.ms`, and before segments are deleted.

One thread syncs all logs that are due. Records that arrive meanwhile share the next sync (group commit), and the event
loop never waits for the disk.

Kafka counterparts: UnifiedLog.flush, which runs in the request thread, and LogManager.flushDirtyLogs.
"""

import math
from collections.abc import Callable
from pathlib import Path

import trio

from brokerdemo.broker.membership.data_directory import syncing
from brokerdemo.broker.replication.replica import Replica
from brokerdemo.broker.storage.log_validator import NO_LIMIT_MS
from brokerdemo.broker.storage.power_cuts import sync_files


class LogFlusher:
    """The broker's background task that syncs logs. It calls `on_flushed` with each replica after its sync."""

    def __init__(self, data_dir: Path, on_flushed: Callable[[Replica], None]) -> None:
        self._data_dir = data_dir
        self._on_flushed = on_flushed
        self._due_s: dict[Replica, float] = {}
        self._sleep = trio.CancelScope()

    def schedule(self, replica: Replica, *, at_once: bool = False) -> None:
        """Schedule the next sync of a replica's log. Call it after an append, a deletion or a change of settings."""
        log = replica.log
        if log.files.rejection:
            return
        if at_once or log.is_flush_due or log.has_deferred_deletion:
            due_s = trio.current_time()
        elif log.settings.flush_ms != NO_LIMIT_MS and log.flushed_offset < log.log_end_offset:
            due_s = trio.current_time() + log.settings.flush_ms / 1000
        else:
            return
        self._due_s[replica] = min(due_s, self._due_s.get(replica, due_s))
        self._sleep.deadline = min(due_s, self._sleep.deadline)

    async def run(self) -> None:
        """Run until cancelled, or until a sync fails.

        A failed sync is never repeated: the kernel may have dropped the pages, and the next sync would succeed.
        """
        while True:
            self._sleep = trio.move_on_at(min(self._due_s.values(), default=math.inf))
            with self._sleep:
                await trio.sleep_forever()
            now_s = trio.current_time()
            flushes = {replica: replica.log.begin_flush() for replica, at_s in self._due_s.items() if at_s <= now_s}
            for replica in flushes:
                del self._due_s[replica]
            try:
                with syncing(self._data_dir):
                    paths = [path for flush in flushes.values() for path in flush.paths]
                    await trio.to_thread.run_sync(sync_files, paths)
                for replica, flush in flushes.items():
                    replica.log.finish_flush(flush)
                    self._on_flushed(replica)
            except OSError as error:
                for replica in flushes:
                    replica.log.files.rejection = str(replica.log.files.failure(error))
                return
