"""The data directories of a cluster, and the rules for when they are reused, moved aside or deleted.

Only `down` deletes records, and only those in the state directory. `up` starts with an empty cluster unless `--data` or
`down --keep-data` says otherwise, so it moves the data of a crashed cluster to `previous-N` in the state directory. A
start that fails puts everything back.
"""

import itertools
import os
import shlex
import shutil
from contextlib import suppress
from pathlib import Path

import trio

from brokerdemo.cluster import state_dir
from brokerdemo.cluster.state_dir import StateDir
from brokerdemo.cluster.up_options import DEFAULT_BASE_PORT, UpOptions
from brokerdemo.errors import ClusterError, Code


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
        self.is_reused = bool(options.data) or paths.keep_mark.exists()
        """True if the cluster starts with the existing data in `root`."""
        self.is_started = False
        """True once `up` has reported success. Until then, stopping the cluster restores the earlier directories."""
        self._crashed = state_dir.read_cluster_json(paths)
        self._existing = self._directories(self.root)
        self._previous: Path | None = None
        self._is_prepared = False

    @staticmethod
    def _directories(root: Path) -> list[Path]:
        return [*root.glob("coordination"), *root.glob("brokers/*/data")]

    def stored_brokers(self) -> list[int]:
        """Return the ids of the brokers whose existing data this cluster reuses."""
        return _broker_ids(self._existing) if self.is_reused else []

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

        Raises ClusterError if `root` cannot be written.
        """
        try:
            self.root.mkdir(mode=0o700, parents=True, exist_ok=True)
            (self.root / ".writable").touch()
            (self.root / ".writable").unlink()
            warning = self._move_aside() if self._existing and not self.is_reused else ""
        except OSError as error:
            what = f"the data directory {self.root} cannot be used"
            raise ClusterError(Code.ENVIRONMENT, what, str(error.strerror), "brokerdemo up --data ./data") from None
        self._is_prepared = True
        if not self.is_reused:
            shutil.rmtree(self.root / "brokers", ignore_errors=True)  # only logs are left in it
            for log in self.root.glob("coordination*.log"):
                log.unlink()
        return warning

    def _move_aside(self) -> str:
        candidates = (self.root / f"previous-{number}" for number in itertools.count(1))
        self._previous = previous = next(path for path in candidates if not path.exists())
        for directory in self._existing:
            os.renames(directory, previous / directory.relative_to(self.root))
        # cluster.json describes another directory if a cluster with --data has run in the meantime.
        known = self._crashed.get("up_options") if self._crashed.get("data") == os.fspath(self.root) else None
        options = known or up_arguments(self._options, _broker_ids(self._existing))
        reopen = shlex.join(["brokerdemo", "up", *options, "--data", os.fspath(previous)])
        return f"the data of the last cluster was moved aside. To reopen it, stop this cluster and run: {reopen}"

    async def release(self, *, keep: bool) -> None:
        """Delete or keep the data, and remove cluster.json. Call this after all processes have exited."""
        if self.is_started and self._options.data is None and not keep:
            # This can take minutes. Meanwhile `down` pings the supervisor, and `--force` needs its pid in cluster.json.
            with suppress(OSError):
                await trio.to_thread.run_sync(self._paths.remove_data)
        with suppress(OSError):
            self._paths.cluster_json.unlink()
        with suppress(OSError):  # on a full or read-only disk the data stays, and the next start moves it aside
            if not self.is_started:
                self._undo_start()
            elif self._options.data is None and keep:
                self._paths.keep_mark.touch()

    def _undo_start(self) -> None:
        kept = self._existing if self.is_reused else []
        # An old or external coordination service may have moved replicas to a new broker already.
        is_new = not self.is_reused or (self._options.connect is None and self.root / "coordination" not in kept)
        if self._is_prepared and is_new:
            for directory in set(self._directories(self.root)) - set(kept):
                shutil.rmtree(directory)
        self._is_prepared = False  # a signal may stop the cluster a second time
        if self._previous is not None:
            for directory in self._directories(self._previous):
                os.renames(directory, self.root / directory.relative_to(self._previous))
        if self._crashed:
            state_dir.write_cluster_json(self._paths, self._crashed)


def _broker_ids(directories: list[Path]) -> list[int]:
    return sorted(int(path.parent.name) for path in directories if path.name == "data" and path.parent.name.isdecimal())


def up_arguments(options: UpOptions, broker_ids: list[int]) -> list[str]:
    """Return the arguments of `up`, except `--data`, that reopen the data of a cluster with these options."""
    consecutive = broker_ids == list(range(1, len(broker_ids) + 1))
    values = {
        "--name": options.name != state_dir.DEFAULT_NAME and options.name,
        "-n": consecutive and len(broker_ids),
        "--broker-ids": not consecutive and ",".join(map(str, broker_ids)),
        "--connect": options.connect,
        "--coordination": options.coordination > 1 and options.coordination,
        "--observers": options.observers,
        "--base-port": options.base_port != DEFAULT_BASE_PORT and (options.base_port or "auto"),
    }
    flags = ["-d", "--like-kafka"] if options.like_kafka else ["-d"]
    return [*flags, *(word for name, value in values.items() if value for word in (name, str(value)))]
