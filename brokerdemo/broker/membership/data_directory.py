"""Checks a broker's data directory: which cluster and broker it belongs to, and whether it has lost no records.

Without that proof, the controller does not elect a restarted broker right away (`controller/log_recovery.py`). The
proof has three parts:

* The previous process synced its logs and stopped cleanly, or the machine has not rebooted since, so the page cache
  still holds its writes. `last-run.json` records which. After a failed sync, neither holds.
* That process was the last one to run under this broker id, according to /data_directories/<id>. This rules out an
  empty directory and an old backup.
* No log ends before its summary says, or before its checkpointed high watermark. This detects a log that was deleted,
  truncated or restored from a backup by hand.

Kafka accepts only a clean stop as proof. `Continuity.clean_since` applies that stricter rule, for `--like-kafka`.

A false alarm only delays elections, so the steps are ordered such that a crash errs on that side.

Kafka counterparts: CleanShutdownFileHandler and the previous broker epoch of KIP-966; meta.properties.
"""

import ctypes
import json
import os
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, replace
from functools import partial
from pathlib import Path
from typing import NamedTuple

import trio

import coordination
from brokerdemo.broker import migrations, znodes
from brokerdemo.broker.storage import power_cuts
from brokerdemo.broker.storage.checksums import LogSummary
from brokerdemo.broker.storage.log_directory import (
    HIGH_WATERMARKS,
    SUMMARIES,
    LogDirectory,
    read_offsets,
    remove_discarded,
    write_offsets,
)
from brokerdemo.broker.storage.log_validator import LogSettings
from brokerdemo.broker.storage.partition_log import PartitionLog
from brokerdemo.broker.znode_value import ZnodeValueError
from brokerdemo.broker.znodes import THIS_REGISTRATION
from brokerdemo.kafka.errors import KafkaError
from coordination.durable_file import replace_file

LAST_RUN_FILE = "last-run.json"
OWNER_FILE = "owner"
LOCK_FILE = ".lock"
# A process may be killed before it records itself in the znode, so the file also lists its predecessors.
INCARNATIONS_KEPT = 16


class ForeignDirectoryError(Exception):
    """The data directory holds the records of another cluster, or belongs to another broker id."""


@dataclass(frozen=True, slots=True)
class LastRun:
    """The contents of `last-run.json`.

    `incarnations` lists the most recent broker processes that used the directory with no data loss between them.
    """

    incarnations: list[str]
    page_cache: str
    """Identifies the boot of the machine and this copy of the files. Empty if it is unknown."""
    stopped_cleanly: bool = False

    @classmethod
    def read(cls, directory: Path) -> LastRun | None:
        """Read the file, or return None if it is missing (a new directory, or one from an earlier release).

        A damaged file yields a value that proves nothing.
        """
        try:
            fields = json.loads((directory / LAST_RUN_FILE).read_bytes())
            return cls(list(fields["incarnations"]), fields["page_cache"], fields["stopped_cleanly"] is True)
        except FileNotFoundError:
            return None
        except ValueError, KeyError, TypeError:
            return cls([], "")

    def write(self, directory: Path) -> None:
        replace_file(directory / LAST_RUN_FILE, json.dumps(asdict(self)) + "\n")


class Continuity(NamedTuple):
    """The values of `Worker.intact_since` and `Worker.clean_since` for a broker's next registration."""

    intact_since: int = THIS_REGISTRATION
    clean_since: int = THIS_REGISTRATION


class DataDirectory:
    """The data directory of one broker process. All methods raise `OSError` if the disk fails."""

    def __init__(self, path: Path, broker_id: int, incarnation: str) -> None:
        self._path = path
        self._broker_id = broker_id
        self._znode = znodes.data_directory_path(broker_id)
        self._incarnation = incarnation
        self._run: LastRun | None = None
        self._not_crashed = [incarnation]
        """This process, and the previous one if that has stopped cleanly."""
        self.possible_loss = ""
        """Why the broker may have lost records before its latest registration; empty if it has not, or is new."""

    async def join(self, zk: coordination.Client) -> str:
        """Create the cluster's base znodes and, on the first call, check and repair the logs. Return the cluster id.

        Raise `ForeignDirectoryError`, without changing anything, if the directory belongs to another cluster or broker.
        """
        await migrations.retrying(zk, partial(self._check_cluster, zk))
        await migrations.retrying(zk, partial(self._check_broker, zk))
        await migrations.make_parents(zk)
        cluster_id = await migrations.retrying(zk, partial(migrations.make_cluster_id, zk))
        await trio.to_thread.run_sync(self._open, cluster_id)
        return cluster_id

    async def _check_cluster(self, zk: coordination.Client) -> None:
        if stored_id := migrations.stored_cluster_id(self._path):
            is_own = stored_id == await migrations.read_cluster_id(zk)
        else:
            # Earlier releases stored no id. Their logs cannot be from a cluster that never had a topic.
            topics = await zk.exists(znodes.TOPICS)
            is_own = topics is not None and topics.cversion > 0
        if not is_own and holds_records(self._path):
            raise ForeignDirectoryError(
                f"{self._path} holds the records of another cluster than the one in this coordination service, and "
                "joining would discard them. Use the coordination service that belongs to this data, or give the "
                "broker an empty directory with --data or --temporary"
            )

    async def _check_broker(self, zk: coordination.Client) -> None:
        stored_id = migrations.stored_broker_id(self._path)
        owners = await self._claimants(zk) if stored_id is None else {stored_id}
        if owners and self._broker_id not in owners:
            owner = min(owners)
            raise ForeignDirectoryError(
                f"{self._path} belongs to broker {owner}, and broker {self._broker_id} would discard its records. "
                f"Start it with --id {owner}, or give broker {self._broker_id} an empty directory"
            )

    async def _claimants(self, zk: coordination.Client) -> set[int]:
        """Return the brokers whose latest process has claimed this directory. Earlier releases stored no broker id."""
        last = LastRun.read(self._path)
        if last is None or await zk.exists(znodes.DATA_DIRECTORIES) is None:
            return set()
        claimants = set()
        for broker in znodes.parse_ids(await zk.children(znodes.DATA_DIRECTORIES)):
            with suppress(coordination.NoNodeError, ZnodeValueError):
                value, _ = await zk.get(znodes.data_directory_path(broker))
                if znodes.DataDirectory.decode(value).incarnation in last.incarnations:
                    claimants.add(broker)
        return claimants

    def _open(self, cluster_id: str) -> None:
        if self._run is not None:
            migrations.store_ids(self._path, cluster_id, self._broker_id)
            return
        last = LastRun.read(self._path)
        page_cache = self._page_cache()
        if last is not None and not last.stopped_cleanly and not (page_cache and page_cache == last.page_cache):
            self.possible_loss = "a sync failed, or after an unclean stop the machine lost power or files were copied"
            for path in power_cuts.summary_paths(self._path):
                path.unlink()  # also those of the logs that the power cut has left without files
            for directory in power_cuts.log_directories(self._path):
                if not last.incarnations:  # `syncing` has emptied the file
                    power_cuts.rewrite_unsynced(directory)
                power_cuts.repair_log(directory)
        checkpoint, short_logs = self._check_high_watermarks()
        if short_logs:
            self.possible_loss = self.possible_loss or f"committed records of {short_logs[0]} are missing"
        self.possible_loss = self.possible_loss or self._check_summaries()
        if last is None or self.possible_loss:
            with syncing(self._path):
                power_cuts.sync_logs(self._path)
        earlier = [] if last is None or self.possible_loss else last.incarnations[-INCARNATIONS_KEPT:]
        if last is not None and last.stopped_cleanly:
            self._not_crashed += earlier[-1:]
        migrations.store_ids(self._path, cluster_id, self._broker_id)
        run = LastRun([*earlier, self._incarnation], self._page_cache())
        run.write(self._path)
        self._run = run
        if short_logs:
            # last, because the old file is the evidence of the loss
            write_offsets(str(self._path / HIGH_WATERMARKS), checkpoint)
        for path in power_cuts.summary_paths(self._path):
            if not (self._path / path.name).exists():  # its partition may never be opened again
                path.unlink()
        # The checkpoint leaves a user's copy of a log out, but a power cut may have emptied it.
        listed = [self._path / f"{topic}-{number}" for topic, number, _ in checkpoint]
        self._summarise_logs(power_cuts.log_directories(self._path) if self.possible_loss else listed)

    def _summarise_logs(self, directories: Iterable[Path]) -> None:
        """Open each log that has no summary, as after a power cut or an upgrade, so that it gets one.

        That reads the whole log, which must not happen in the event loop of a registered broker.
        """
        for directory in directories:
            files = LogDirectory(str(directory), b"")
            if not os.path.exists(files.summary_path) and (topic_id := files.stored_topic_id()) is not None:
                topic, _, number = directory.name.rpartition("-")
                with suppress(KafkaError):  # the replica manager meets the same error, and reports it
                    PartitionLog.open(self._path, topic, int(number), topic_id, LogSettings()).close()

    def _check_summaries(self) -> str:
        """Describe a log that ends before its summary says. Return "" if there is none."""
        for path in power_cuts.summary_paths(self._path):
            summary = LogSummary.read(str(path))
            if summary and power_cuts.stored_end_offset(self._path / path.name) < summary.end_offset:
                return f"the last records of {'/'.join(path.name.rsplit('-', 1))} are missing"
        return ""

    def _check_high_watermarks(self) -> tuple[dict[tuple[str, int, bytes], int], list[str]]:
        """Return the high watermark checkpoint, capped at each log's end, and the names of the logs that were short."""
        try:
            checkpoint = read_offsets(str(self._path / HIGH_WATERMARKS))
        except ValueError:
            return {}, []  # the replica manager reports it
        short_logs = []
        for (topic, number, topic_id), offset in checkpoint.items():
            if offset and (end := power_cuts.stored_end_offset(self._path / f"{topic}-{number}")) < offset:
                short_logs.append(f"{topic}/{number}")
                checkpoint[topic, number, topic_id] = end
        return checkpoint, short_logs

    def _page_cache(self) -> str:
        """Return an id that changes when the machine restarts, and when the directory is replaced by a copy."""
        with suppress(FileNotFoundError):
            if boot := boot_id():
                return f"{boot} {(self._path / migrations.VERSION_FILE).stat().st_ctime_ns}"
        return ""

    async def continuity(self, zk: coordination.Client) -> Continuity:
        """Return the broker epochs since which no data was lost, and since which all stops were clean."""
        assert self._run is not None, "the broker has joined"
        try:
            value, _ = await migrations.retrying(zk, partial(zk.get, self._znode))
            last = znodes.DataDirectory.decode(value, self._znode)
        except coordination.NoNodeError, ZnodeValueError:
            return Continuity()
        if last.incarnation in self._run.incarnations:
            self.possible_loss = ""
            if last.incarnation not in self._not_crashed:
                return Continuity(last.intact_since)
            return Continuity(last.intact_since, last.clean_since or last.intact_since)  # 0 without `--like-kafka`
        self.possible_loss = self.possible_loss or "its data directory is not the one that it last used"
        return Continuity()

    async def claim(self, zk: coordination.Client, worker: znodes.Worker, broker_epoch: int) -> None:
        """Record that this process serves from this directory. Call it after registering, before opening any log."""
        intact_since, clean_since = (
            broker_epoch if since == THIS_REGISTRATION else since for since in (worker.intact_since, worker.clean_since)
        )
        value = znodes.DataDirectory(self._incarnation, intact_since, clean_since=clean_since).encode()

        async def write() -> None:
            try:
                await zk.set(self._znode, value)
            except coordination.NoNodeError:
                await zk.create(self._znode, value, makepath=True)

        await migrations.retrying(zk, write)

    def close(self) -> None:
        """Sync all logs and record a clean shutdown. The logs must be closed. This call blocks."""
        if self._run is not None and LastRun.read(self._path) == self._run:  # unless the directory was wiped meanwhile
            with syncing(self._path):
                power_cuts.sync_logs(self._path)
            replace(self._run, stopped_cleanly=True).write(self._path)


@contextmanager
def syncing(path: Path) -> Iterator[None]:
    """Guard a sync of logs in the data directory `path`: if it fails, the next start repairs them as after a power cut.

    An error before the fsync, such as an injected disk fault, loses nothing. `last-run.json` is emptied rather than
    replaced, which needs no free space.
    """
    try:
        yield
    except power_cuts.SyncError:
        with suppress(OSError):
            os.truncate(path / LAST_RUN_FILE, 0)
        raise


def holds_records(path: Path) -> bool:
    """Return True if a data directory contains a log. A log's directory is created only with its first record."""
    return bool(power_cuts.log_directories(path))


def delete_own_files(path: Path) -> None:
    """Delete what a stopped broker has written, and the directory unless it has a user's files."""
    if not path.is_dir():
        return
    # These go first, so that an interrupted deletion cannot pass for a directory that has lost nothing.
    for name in (LAST_RUN_FILE, OWNER_FILE, HIGH_WATERMARKS, migrations.VERSION_FILE, LOCK_FILE):
        (path / name).unlink(missing_ok=True)
        (path / f".{name}.tmp").unlink(missing_ok=True)
    for name in {log.name for log in (*power_cuts.log_directories(path), *power_cuts.summary_paths(path))}:
        LogDirectory(str(path / name), b"").discard()
    remove_discarded(path)
    with suppress(OSError):
        (path / SUMMARIES).rmdir()
    with suppress(OSError):
        path.rmdir()


def simulate_power_cut(path: Path) -> None:
    """Discard a dead broker's unsynced data, as a power cut could."""
    last = LastRun.read(path)
    if last is not None and not last.stopped_cleanly:
        replace(last, page_cache="").write(path)
        for directory in power_cuts.log_directories(path):
            power_cuts.discard_unsynced(directory)


def boot_id() -> str:
    """Return the kernel's boot id, or "" on a system that has none."""
    with suppress(OSError):
        return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    with suppress(OSError, AttributeError):  # macOS
        text, size = ctypes.create_string_buffer(64), ctypes.c_size_t(64)
        if (
            ctypes.CDLL(None).sysctlbyname(b"kern.bootsessionuuid", text, ctypes.byref(size), None, ctypes.c_size_t())
            == 0
        ):
            return text.value.decode()
    return ""
