"""Migrates data stored by earlier releases to the current formats, when a broker starts.

`meta.properties` holds the version of a data directory. Releases up to d5367be wrote no such file, which counts as
version 0. They cannot detect a newer version either, but they do reject a directory whose `owner` is not a file. A
migration to a format that they would misread must therefore turn `owner` into a directory.

`meta.properties` also holds the ids of the cluster and the broker that the data belongs to. Data from an earlier
release gets them when its broker first joins. From version 2 on, the file ends with a checksum. If that is wrong, the
file counts as missing, and so every migration must leave alone what it has already migrated.

The format version in /master_epoch applies to the whole cluster. No broker of any release becomes the controller if it
does not know that version.

Kafka counterpart: BrokerMetadataCheckpoint.
"""

import re
import uuid
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path

import coordination
from brokerdemo.broker import znodes
from brokerdemo.broker.storage import power_cuts
from brokerdemo.broker.storage.checksums import read_file, verified, with_checksum
from brokerdemo.broker.storage.log_directory import HIGH_WATERMARKS, OFFSET_FILE, LogDirectory
from brokerdemo.broker.znode_value import VALUE_VERSION, ZnodeValueError
from brokerdemo.broker.znodes import ClusterId, Config, MasterEpoch
from coordination.durable_file import replace_file
from coordination.storage.errors import StorageError, check_version

VERSION_FILE = "meta.properties"
_CHECKSUMS_SINCE = 2
_CHECKSUM_LINE = re.compile(rb"^[0-9a-f]{8}$", re.MULTILINE)
_OFFSET_WITHOUT_CHECKSUM = re.compile(rb"0\n1\n(\d+)\n")
_OFFSETS_WITHOUT_CHECKSUM = re.compile(rb"0\n\d+\n([\w.-]+ \d+ \d+( [\w-]{22})?\n)*")


def migrate(directory: Path) -> None:
    """Run the pending migrations of a data directory. If they are interrupted, the next start repeats them all.

    Raise `StorageError` if the directory is from a newer release or cannot be written.
    """
    path = directory / VERSION_FILE
    try:
        found = _version(path)
        check_version(path, found, VERSION)
        if found < VERSION:
            for migration in MIGRATIONS[found:]:
                migration(directory)
            _write_properties(path, {"version": str(VERSION)}, sync=False)
    except OSError as error:
        raise StorageError(f"cannot migrate {directory} to the format of this release: {error}") from error


def _version(path: Path) -> int:
    text = _properties(path).get("version", "")
    return int(text) if text.isdecimal() else 0


def _properties(path: Path) -> dict[str, str]:
    """Return the properties in the file, or none if it is missing or damaged."""
    data = read_file(str(path))
    lines = data.decode(errors="replace").splitlines()
    properties = dict(line.split("=", 1) for line in lines if "=" in line)
    has_checksum = properties.get("version") == str(_CHECKSUMS_SINCE) or _CHECKSUM_LINE.search(data)
    return {} if has_checksum and verified(data) is None else properties


def _write_properties(path: Path, changes: dict[str, str], *, sync: bool) -> None:
    properties = {"version": str(VERSION)} | _properties(path) | changes
    lines = "".join(f"{key}={value}\n" for key, value in properties.items())
    replace_file(path, with_checksum(lines.encode()), sync=sync)


def stored_cluster_id(directory: Path) -> str:
    """Return the id of the cluster that a data directory belongs to; empty if it has none yet."""
    return _properties(directory / VERSION_FILE).get("cluster.id", "")


def stored_broker_id(directory: Path) -> int | None:
    """Return the id of the broker that a data directory belongs to; None if it has none yet."""
    text = _properties(directory / VERSION_FILE).get("broker.id", "")
    return int(text) if text.isdecimal() else None


def store_ids(directory: Path, cluster_id: str, broker_id: int) -> None:
    if (stored_cluster_id(directory), stored_broker_id(directory)) != (cluster_id, broker_id):
        _write_properties(directory / VERSION_FILE, {"cluster.id": cluster_id, "broker.id": str(broker_id)}, sync=True)


def _let_logs_keep_their_clean_offsets(directory: Path) -> None:
    """Split the shared cleaner-offset-checkpoint file into one file per log directory."""
    old = directory / "cleaner-offset-checkpoint"
    if not old.exists():
        return
    for line in old.read_text(errors="replace").splitlines()[2:]:
        match line.split(" "):
            case topic, partition, offset if (directory / f"{topic}-{partition}").is_dir():
                replace_file(directory / f"{topic}-{partition}" / old.name, f"0\n1\n{offset}\n", sync=False)
    old.unlink()


def _add_checksums(directory: Path) -> None:
    """Give each checkpoint of offsets a checksum, after correcting the offsets that would now pass for damage."""
    for log in power_cuts.log_directories(directory):
        files, stored = LogDirectory(str(log), b""), power_cuts.stored_offsets(log)
        for path in (files.start_path, files.clean_path, files.recovery_point_path):
            if (found := _OFFSET_WITHOUT_CHECKSUM.fullmatch(read_file(path))) is None:
                continue
            offset = int(found[1])
            if path == files.recovery_point_path:
                offset = min(offset, stored.stop)
            elif path == files.start_path and not stored.start <= offset <= stored.stop:
                # Series 0.2 kept that offset when a log lost its end, and so hid the records that were appended
                # afterwards. Nothing tells them from the deleted ones, so all become readable.
                offset = stored.start
            replace_file(path, with_checksum(OFFSET_FILE % offset))
    if _OFFSETS_WITHOUT_CHECKSUM.fullmatch(content := read_file(str(directory / HIGH_WATERMARKS))):
        replace_file(directory / HIGH_WATERMARKS, with_checksum(content))


MIGRATIONS: tuple[Callable[[Path], None], ...] = (_let_logs_keep_their_clean_offsets, _add_checksums)
"""The migrations in order: entry N upgrades a data directory from version N to N + 1."""
VERSION = len(MIGRATIONS)


async def make_parents(zk: coordination.Client) -> None:
    """Create the missing parent znodes: all of them in a new cluster, or the newer ones after an upgrade.

    Brokers of earlier releases ignore znodes that they do not know. Raise `NewerFormatError` if a later release has
    changed the cluster's format.
    """
    await retrying(zk, lambda: _check_version(zk))
    await retrying(zk, lambda: _make_missing(zk))


async def retrying[T](zk: coordination.Client, call: Callable[[], Awaitable[T]]) -> T:
    """Await `call`, retrying after each connection loss or timeout. It must be idempotent."""
    while True:
        try:
            return await call()
        except coordination.ConnectionLossError, coordination.OperationTimeoutError:
            await zk.wait_for(coordination.ConnectionState.CONNECTED)


async def read_cluster_id(zk: coordination.Client) -> str:
    """Return the cluster id; empty if the coordination service holds no cluster yet.

    Earlier releases derived the id for their clients from the creation of /topics, and their clusters keep that id.
    """
    with suppress(coordination.NoNodeError, ZnodeValueError):
        return ClusterId.decode((await zk.get(znodes.CLUSTER_ID))[0]).id
    stat = await zk.exists(znodes.TOPICS)
    return "" if stat is None else str(uuid.uuid5(uuid.NAMESPACE_OID, f"{stat.ctime_ms}-{stat.czxid}"))


async def make_cluster_id(zk: coordination.Client) -> str:
    """Return the cluster id, and create its znode if there is none. Call it after `make_parents`."""
    cluster_id = await read_cluster_id(zk)
    if await zk.exists(znodes.CLUSTER_ID) is None:
        with suppress(coordination.NodeExistsError):  # another broker has derived the same id
            await zk.create(znodes.CLUSTER_ID, ClusterId(cluster_id).encode())
    return cluster_id


async def _check_version(zk: coordination.Client) -> None:
    try:
        MasterEpoch.decode((await zk.get(znodes.MASTER_EPOCH))[0])
    except coordination.NoNodeError:
        pass
    except ZnodeValueError as error:
        # Any other invalid value is a user's mistake, which the controller candidates report.
        if error.key == "version" and isinstance(error.value, int):
            check_version(znodes.MASTER_EPOCH, error.value, VALUE_VERSION)


async def _make_missing(zk: coordination.Client) -> None:
    # The newest parent is created last, so if it exists, all the others do.
    *parents, newest = znodes.PERSISTENT_PARENTS
    if await zk.exists(newest) is not None:
        return
    missing = [
        *map(coordination.Create, parents),
        coordination.Create(znodes.CONFIG_CLUSTER, Config().encode()),
        coordination.Create(znodes.MASTER_EPOCH, MasterEpoch(0).encode()),
        coordination.Create(newest),
    ]
    while missing:
        try:
            await zk.multi(missing)
            return
        except coordination.MultiError as failed:
            if not isinstance(failed.error, coordination.NodeExistsError):
                raise failed.error from None
            del missing[failed.index]
