"""State directory of a cluster: its files, its control socket and its lock.

The files are in `$BROKERDEMO_HOME/clusters/NAME/`, or under `$XDG_STATE_HOME`. The control socket is in /tmp, in a
directory of its user, and its name ends with a hash of the first path: the path of a unix socket has at most 107 bytes
(103 on macOS), which a test's temporary directory exceeds. It does not depend on $XDG_RUNTIME_DIR or $TMPDIR, which
differ between the terminals of one user. Both directories have mode 0700.

A cluster runs exactly while a supervisor holds its lock (flock). A pid would prove nothing, because pids are reused. If
the state directory was deleted, lock and all, the cluster runs as long as its control socket accepts connections.
"""

import fcntl
import hashlib
import json
import os
import re
import shlex
import socket
import stat
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from brokerdemo.errors import ClusterError, Code

DEFAULT_NAME = "default"
SOCKET_PATH_MAX_BYTES = 103  # macOS; Linux has 107
POLL_S = 0.02
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,40}")


@dataclass(frozen=True, slots=True)
class StateDir:
    """The paths of one cluster. Nothing is created until `prepare`."""

    name: str
    state_dir: Path
    socket_path: Path

    @property
    def lock(self) -> Path:
        return self.state_dir / "lock"

    @property
    def owner_lock(self) -> Path:
        return self.state_dir / "owner"

    @property
    def cluster_json(self) -> Path:
        return self.state_dir / "cluster.json"

    @property
    def events(self) -> Path:
        return self.state_dir / "events.ndjson"

    @property
    def dashboard(self) -> Path:
        """Port and token of the dashboard, which holds a lock on this file while it serves."""
        return self.state_dir / "dashboard.json"

    @property
    def supervisor_log(self) -> Path:
        return self.state_dir / "supervisor.log"

    @property
    def runs(self) -> Path:
        return self.state_dir / "runs"

    def broker_dir(self, broker: int) -> Path:
        """The directory for the logs of a broker, and for its data without `--data`."""
        return self.state_dir / "brokers" / str(broker)

    @property
    def security_dir(self) -> Path:
        """Certificates and passwords of the brokers' secure ports, and ready settings for their clients."""
        return self.state_dir / "security"

    @property
    def coordination_dir(self) -> Path:
        return self.state_dir / "coordination"

    @property
    def keep_mark(self) -> Path:
        """Exists if the next `up` is to use the data that is there."""
        return self.state_dir / "KEEP"

    def remove_data(self) -> None:
        """Remove the data of the brokers and of the coordination server."""
        import shutil  # most commands do without it

        for data in (self.coordination_dir, *(self.state_dir / "brokers").glob("*/data")):
            shutil.rmtree(data, ignore_errors=True)
        self.keep_mark.unlink(missing_ok=True)

    def prepare(self) -> None:
        """Create the state and socket directories; raise ClusterError if one cannot be used."""
        for directory in (self.state_dir, self.socket_path.parent):
            try:
                directory.mkdir(mode=0o700, parents=True, exist_ok=True)
                check_private(directory)
            except OSError as error:
                raise unwritable(directory, error) from None


def unwritable(directory: Path, error: OSError) -> ClusterError:
    """Return the error for a state directory that cannot be written."""
    do = "export BROKERDEMO_HOME=DIRECTORY, with a directory that you can write to"
    return ClusterError(Code.ENVIRONMENT, f"{directory} cannot be written", str(error.strerror), do)


def check_private(directory: Path) -> None:
    """Make `directory` accessible to this user only; ClusterError 7 if it belongs to another user.

    The owner of a directory can replace the socket in it.
    """
    info = os.lstat(directory)
    if not stat.S_ISDIR(info.st_mode) or info.st_uid != os.getuid():
        raise ClusterError(
            Code.ENVIRONMENT,
            f"{directory} is not a directory of yours",
            f"it belongs to uid {info.st_uid}, and commands must not trust a socket in it",
            "remove it, or set BROKERDEMO_HOME to a directory of your own",
        )
    if stat.S_IMODE(info.st_mode) & 0o077:
        os.chmod(directory, 0o700)


def home() -> Path:
    """Return the directory that holds `clusters/`. Raise ClusterError if the user has no home directory."""
    if own := os.environ.get("BROKERDEMO_HOME"):
        return Path(os.path.expanduser(own)).absolute()
    if state := os.environ.get("XDG_STATE_HOME"):
        return Path(state) / "brokerdemo"
    try:
        return Path.home() / ".local" / "state" / "brokerdemo"
    except RuntimeError:
        what, why = "this user has no home directory", "the state of clusters is kept there"
        raise ClusterError(Code.ENVIRONMENT, what, why, "export BROKERDEMO_HOME=DIRECTORY") from None


def layout(name: str = DEFAULT_NAME) -> StateDir:
    """The paths of the cluster `name`; ClusterError 2 if the name cannot be a file name."""
    if not _NAME.fullmatch(name):
        raise ClusterError(
            Code.USAGE,
            f"{name!r} cannot be the name of a cluster",
            "it names a directory and a socket",
            "use up to 41 letters, digits, dots, dashes and underscores",
        )
    base = home()
    mark = hashlib.sha256(os.path.realpath(base).encode()).hexdigest()[:8]
    path = Path(f"/tmp/brokerdemo-{os.getuid()}/{name}-{mark}.sock")
    assert len(os.fsencode(path)) <= SOCKET_PATH_MAX_BYTES, path
    return StateDir(name, base / "clusters" / name, path)


def is_running(place: StateDir) -> bool:
    """Return True if the cluster has a supervisor."""
    return is_locked(place.lock) if os.path.exists(place.lock) else _accepts_connections(place.socket_path)


def _accepts_connections(socket_path: Path) -> bool:
    with socket.socket(socket.AF_UNIX) as probe:
        probe.setblocking(False)
        return probe.connect_ex(os.fspath(socket_path)) == 0


def is_locked(path: Path) -> bool:
    """Return True if a process holds an exclusive flock on the file."""
    try:
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    except OSError:
        return False
    try:
        # A shared lock, so that two commands do not take each other for a supervisor.
        fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    finally:
        os.close(fd)
    return False


def wait_released(place: StateDir) -> None:
    """Wait until the supervisor has ended; it answers `down` a moment earlier."""
    try:
        fd = os.open(place.lock, os.O_RDONLY | os.O_CLOEXEC)
    except OSError:
        while is_running(place):  # the state directory was deleted
            time.sleep(POLL_S)
        return
    try:
        fcntl.flock(fd, fcntl.LOCK_SH)
    finally:
        os.close(fd)


@contextmanager
def own(place: StateDir) -> Iterator[None]:
    """Own a cluster that is started with `ends_with_owner`: it ends with this block, and with this process.

    The kernel releases the lock however the process ends. It is a POSIX lock, because those do not pass to a forked
    child, which may live longer.
    """
    place.prepare()
    fd = os.open(place.owner_lock, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.lockf(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        yield
    finally:
        os.close(fd)


def wait_owner(place: StateDir) -> None:
    """Wait until nobody owns the cluster."""
    with open(place.owner_lock, "r+b") as file:
        fcntl.lockf(file, fcntl.LOCK_EX)


def known() -> list[str]:
    """Names of the clusters that have a state directory, running or not, sorted."""
    try:
        names = sorted(entry.name for entry in os.scandir(home() / "clusters") if entry.is_dir())
    except OSError:
        return []
    return [name for name in names if _NAME.fullmatch(name)]


def running() -> list[str]:
    """Return the names of the clusters that run, sorted."""
    example = layout().socket_path
    suffix = example.name.removeprefix(DEFAULT_NAME)
    with_socket = (path.name.removesuffix(suffix) for path in example.parent.glob(f"*{suffix}"))
    return [name for name in sorted({*known(), *filter(_NAME.fullmatch, with_socket)}) if is_running(layout(name))]


def select(name: str | None = None) -> StateDir:
    """The cluster `name`, else `$BROKERDEMO_CLUSTER`, else the one called `default`, else the only one that runs.

    Tests and scenarios start clusters with other names, beside the one that their user watches. ClusterError 3 if the
    cluster does not run, or if several run and none is named.
    """
    named = name or os.environ.get("BROKERDEMO_CLUSTER")
    if named:
        place = layout(named)
        if is_running(place):
            return _as_started(place)
        raise not_running(place)
    alive = running()
    if DEFAULT_NAME in alive or len(alive) == 1:
        return _as_started(layout(DEFAULT_NAME if DEFAULT_NAME in alive else alive[0]))
    if not alive:
        raise not_running(layout())
    raise ClusterError(
        Code.NOT_FOUND,
        f"{len(alive)} clusters are running: {', '.join(alive)}",
        "this command cannot tell which one you mean",
        f"name it: --cluster {alive[0]}, or set BROKERDEMO_CLUSTER",
    )


def _as_started(place: StateDir) -> StateDir:
    """With the control socket that the supervisor has named: an earlier version has it elsewhere."""
    path = read_cluster_json(place).get("socket")
    return replace(place, socket_path=Path(path)) if path else place


def recorded_events(place: StateDir) -> list[dict[str, Any]]:
    """The events that the cluster's supervisor has written so far; empty if there are none."""
    try:
        lines = place.events.read_bytes().splitlines()
    except OSError:
        return []
    events = []
    for line in lines:
        try:
            events.append(json.loads(line))
        except ValueError:
            continue  # half a line: the supervisor is writing it, or was killed
    return events


def not_running(place: StateDir) -> ClusterError:
    """Return the error for a cluster that does not run. After a crash it has the command that reopens the data."""
    why, do = "none of that name was started, or it was stopped", "brokerdemo up -n 5 -d"
    if os.path.exists(place.cluster_json):
        # `down` removes cluster.json, so a supervisor that left one was killed.
        why = "its supervisor was killed; the processes of the cluster ended with it"
        crashed = read_cluster_json(place)
        if data := crashed.get("data"):
            why += ", and its data is still there"
            do = shlex.join(["brokerdemo", "up", *crashed["up_options"], "--data", data])
    return ClusterError(Code.NOT_FOUND, f'no running cluster named "{place.name}"', why, do)


def already_running(place: StateDir) -> ClusterError:
    """The error for a second `up` of the same name."""
    known = read_cluster_json(place)
    pid = f" (supervisor pid {known['pid']})" if "pid" in known else ""
    return ClusterError(
        Code.CONFLICT,
        f'cluster "{place.name}" is already running{pid}',
        "one supervisor per name holds the lock",
        "brokerdemo status, brokerdemo down, or another one: brokerdemo up --name two --base-port auto",
    )


def read_cluster_json(place: StateDir) -> dict[str, Any]:
    """The content of cluster.json; empty if there is none or it is damaged."""
    try:
        found = json.loads(place.cluster_json.read_text())
    except (OSError, ValueError):
        return {}
    return found if isinstance(found, dict) else {}


def write_cluster_json(place: StateDir, content: dict[str, Any]) -> None:
    """Replace cluster.json. Raises OSError."""
    from coordination.durable_file import replace_file  # only the supervisor needs it

    replace_file(place.cluster_json, json.dumps(content), sync=False, mode=0o600)
