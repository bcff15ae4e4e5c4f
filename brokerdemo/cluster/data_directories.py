"""The data directories of a cluster, and the rules for when they are reused, moved aside or deleted.

A stop deletes records only if they are in the state directory and were never kept with `down --keep-data`. `up` starts
with an empty cluster unless it has `--data` or kept data, so it moves the data of a crashed cluster to `previous-N` in
the state directory. A start that fails puts everything back.
"""

import itertools
import os
import shutil
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import trio

from brokerdemo.cluster import state_dir, stored_data, stored_options
from brokerdemo.cluster.state_dir import FILES_OF_DATA, GIVEN_ACCESS_FILE, KEY_FILE, OPTIONS_FILE, StateDir
from brokerdemo.cluster.up_options import UpOptions
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.suggestions import suggest
from coordination.durable_file import replace_file

SLOW_DELETION_S = 1.0


class DataDirectories:
    """Manages the data directories of a cluster from before it starts until it has stopped.

    Create this object before changing any file: it records the existing directories, so that a failed start can restore
    them.
    """

    def __init__(self, options: UpOptions, paths: StateDir) -> None:
        self._options = options
        self._paths = paths
        self.root = Path(options.data) if options.data else paths.state_dir
        """The directory that contains `coordination/` and `brokers/ID/data/`."""
        self.is_reused = paths.reuses_data(options.data)
        """True if the cluster starts with the existing data in `root`."""
        self.is_started = False
        """True once `up` has reported success. Until then, stopping the cluster restores the earlier directories."""
        self.stored_brokers = stored_data.stored_brokers(self.root) if self.is_reused else []
        """The ids of the brokers whose existing data this cluster reuses."""
        self.stored_options: dict[str, str] = {}
        """The options that the data had before this start, once it is prepared."""
        self._crashed = state_dir.read_cluster_json(paths)
        self._existing = _directories(self.root)
        self._previous: Path | None = None
        self._earlier_options: bytes | None = None
        self._is_prepared = False

    def check_not_in_use(self) -> None:
        """Raise ClusterError if another process has locked a directory that this cluster needs."""
        locks = [self.root / f"brokers/{broker}/data/.lock" for broker in self._options.ids]
        if self._options.connect is None:
            locks += [self.root / "coordination/coordination.lock", *self.root.glob("coordination/*/coordination.lock")]
        for lock in filter(state_dir.is_locked, locks):
            holder = lock.read_text(errors="replace").strip()
            raise ClusterError(
                Code.CONFLICT,
                f"the data directory {self.root} is in use" + (f" by pid {holder}" if holder.isdigit() else ""),
                "two clusters on one directory would destroy its data",
                "stop the other cluster, or choose another directory with --data",
            )

    def prepare(self) -> str:
        """Make `root` ready for the start. Return a warning if the data of an earlier cluster was moved aside.

        Raises ClusterError if `root` cannot be written, or if the options do not fit its data.
        """
        if self.is_reused:
            stored_data.check(self.root, self._options)
            self.stored_options = stored_options.read(self.root)
        try:
            self.root.mkdir(mode=0o700, parents=True, exist_ok=True)
            warning = self._move_aside() if self._existing and not self.is_reused else ""
            with suppress(FileNotFoundError):
                self._earlier_options = (self.root / OPTIONS_FILE).read_bytes()
            if not self.is_reused:
                shutil.rmtree(self.root / "brokers", ignore_errors=True)  # only logs are left in it
                for log in self.root.glob("coordination*.log"):
                    log.unlink()
            (self.root / "brokers").mkdir(mode=0o700, exist_ok=True)
            racks = stored_options.round_robin_racks(self._options, list(self._options.ids))
            self._write_options(stored_options.encode(self._options, racks, self.stored_options, is_starting=True))
        except OSError as error:
            what = f"the data directory {self.root} cannot be used"
            raise ClusterError(Code.ENVIRONMENT, what, str(error.strerror), suggest("up", "--data", "./data")) from None
        self._is_prepared = True
        return warning

    def store_brokers(self, racks: dict[int, str]) -> None:
        """Update the stored options after a change of the brokers or users. `racks` has the rack of each broker."""
        try:
            self._write_options(stored_options.encode(self._options, racks, self.stored_options))
        except OSError as error:  # the cluster works without it
            print(f"{OPTIONS_FILE} is out of date: {error}", file=sys.stderr)

    def _write_options(self, content: str | bytes) -> None:
        replace_file(self.root / OPTIONS_FILE, content, sync=False, mode=0o600)

    def _move_aside(self) -> str:
        candidates = (self.root / f"previous-{number}" for number in itertools.count(1))
        self._previous = previous = next(path for path in candidates if not path.exists())
        previous.mkdir(mode=0o700)
        _move(self.root, previous)
        reopen = state_dir.reopen_command(self._paths, previous)
        return f"the data of the last cluster was moved aside. To reopen it, stop this cluster and run: {reopen}"

    async def release(self, *, keep: bool, on_slow_deletion: Callable[[], None]) -> None:
        """Delete or keep the data, and remove cluster.json. Call this after all processes have exited."""
        keep = keep or self._paths.keep_mark.exists()
        if self.is_started and self._options.data is None and not keep:
            # This can take minutes. Meanwhile `down` pings the supervisor, and `--force` needs its pid in cluster.json.
            await self._delete(on_slow_deletion)
        with suppress(OSError):
            self._paths.cluster_json.unlink()
        with suppress(OSError):  # on a full or read-only disk the data stays, and the next start moves it aside
            if not self.is_started:
                self._undo_start()
            elif self._options.data is None and keep:
                self._paths.keep_mark.touch()

    async def _delete(self, on_slow: Callable[[], None]) -> None:
        async def report_if_slow() -> None:
            await trio.sleep(SLOW_DELETION_S)
            on_slow()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(report_if_slow)
            with suppress(OSError):
                await trio.to_thread.run_sync(self._paths.remove_data)
            nursery.cancel_scope.cancel()

    def _undo_start(self) -> None:
        kept = self._existing if self.is_reused else []
        # An old or external coordination service may have moved replicas to a new broker already.
        is_new = not self.is_reused or (self._options.connect is None and self.root / "coordination" not in kept)
        if self._is_prepared and is_new:
            for directory in set(_directories(self.root)) - set(kept):
                shutil.rmtree(directory)
            if not kept:
                (self.root / OPTIONS_FILE).unlink(missing_ok=True)
            if not kept and self._options.connect is None:  # otherwise the znodes outlive this start
                (self.root / KEY_FILE).unlink(missing_ok=True)
                (self.root / GIVEN_ACCESS_FILE).unlink(missing_ok=True)
        if self._earlier_options is not None:
            self._write_options(self._earlier_options)
        self._is_prepared = False  # a signal may stop the cluster a second time
        if self._previous is not None:
            _move(self._previous, self.root)
        if self._crashed:
            state_dir.write_cluster_json(self._paths, self._crashed)


def _directories(root: Path) -> list[Path]:
    return [*root.glob("coordination"), *root.glob("brokers/*/data")]


def _move(source: Path, target: Path) -> None:
    """Move a cluster's data, options and key to another directory. Remove the directories that become empty."""
    for path in [*_directories(source), *(file for name in FILES_OF_DATA for file in source.glob(name))]:
        os.renames(path, target / path.relative_to(source))
