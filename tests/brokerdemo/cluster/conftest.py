"""Fixtures that start real clusters on free ports, and check afterwards that no process is left.

The fixtures are synchronous, because the cluster runs in other processes and the control client blocks.
"""

import os
import select
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from brokerdemo.cluster import state_dir
from brokerdemo.cluster.control_socket.client import ControlClient
from brokerdemo.cluster.processes import fork_server, launcher
from brokerdemo.cluster.processes.host import start_time
from brokerdemo.cluster.up_options import UpOptions
from brokerdemo.common.errors import ClusterError

HAS_PROC = Path("/proc/self/stat").exists()
STAGES = ("detected", "controller", "reassigned", "serving")
Identity = tuple[int, int | None]
"""A pid and a start time, which together identify a process even if its pid is reused."""


class Cluster:
    """A running cluster, with the output of its start and a control client."""

    def __init__(self, options: UpOptions, steps: list[dict[str, Any]], result: dict[str, Any]) -> None:
        self.options = options
        self.steps = steps
        self.result = result
        self.place = state_dir.layout(options.name)
        self.client = ControlClient(self.place.socket_path, timeout_s=50)
        self.call = self.client.call

    def processes(self) -> dict[str, Identity]:
        """Return the identity of each process listed in cluster.json, by name."""
        listed = state_dir.read_cluster_json(self.place)["processes"]
        return {p["name"]: (p["pid"], start_time(p["pid"])) for p in listed}


def alive(identity: Identity) -> bool:
    """Return True if exactly this process is still running. A zombie counts as exited."""
    pid, started = identity
    if start_time(pid) != started:
        return False
    if not HAS_PROC:
        state = subprocess.run(["ps", "-o", "stat=", "-p", str(pid)], capture_output=True, text=True, check=False)
        return state.stdout.strip()[:1] not in ("", "Z")
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except FileNotFoundError, ProcessLookupError:
        return False  # it exited between the two reads


def wait_gone(identities: dict[str, Identity], within_s: float = 5) -> dict[str, Identity]:
    """Wait for these processes to exit, and return those that are still running after `within_s`."""
    deadline = time.monotonic() + within_s
    left = dict(identities)
    if not hasattr(os, "pidfd_open"):  # macOS has no pidfd, so poll
        while left and time.monotonic() < deadline:
            left = {name: identity for name, identity in left.items() if alive(identity)}
        return left
    for name, identity in identities.items():
        try:
            pidfd = os.pidfd_open(identity[0])
        except ProcessLookupError:
            del left[name]
            continue
        try:
            poll = select.poll()
            poll.register(pidfd, select.POLLIN)
            # The pid may have been reused before the pidfd was opened, so check the identity first.
            if not alive(identity) or poll.poll(max(0, (deadline - time.monotonic()) * 1000)):
                del left[name]
        finally:
            os.close(pidfd)
    return left


def children_of(zygote: int) -> dict[int, str]:
    """Return the state (R, S, T ...) of each live child of the zygote, by pid."""
    found = {}
    for directory in Path("/proc").glob("[0-9]*"):
        try:
            fields = (directory / "stat").read_text().rpartition(")")[2].split()
        except OSError:
            continue
        if int(fields[1]) == zygote and fields[0] not in "ZX":
            found[int(directory.name)] = fields[0]
    return found


def check_stages(fault: dict[str, Any], most_ms: float) -> None:
    times = [fault["stages_ms"][stage] for stage in STAGES]
    assert times == sorted(times)
    assert times[0] > 0
    assert times[-1] < most_ms
    assert fault["recovered"] is True


def states(cluster: Cluster) -> dict[int, str]:
    return {b["id"]: b["state"] for b in cluster.call("status")["brokers"]}


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Point BROKERDEMO_HOME at a new temporary directory."""
    monkeypatch.setenv("BROKERDEMO_HOME", str(tmp_path / "home"))
    monkeypatch.delenv("BROKERDEMO_CLUSTER", raising=False)
    return tmp_path / "home"


Up = Callable[..., Cluster]


class Launched:
    """Starts clusters for a test or a module, and stops them all in `end`."""

    def __init__(self) -> None:
        self._started: list[Cluster] = []

    def up(self, **options: Any) -> Cluster:
        """Start a cluster, by default with three brokers. A failed start raises ClusterError."""
        wanted = UpOptions(**{"base_port": 0, "brokers": 3, **options})
        steps = list(launcher.start(wanted, fork_server.new_zygote))
        cluster = Cluster(wanted, steps, steps[-1]["result"])
        self._started.append(cluster)
        return cluster

    def end(self) -> None:
        """Stop all clusters. Kill any process that survives, and fail the test if there was one."""
        left: dict[str, Identity] = {}
        for cluster in self._started:
            try:
                identities = cluster.processes()
            except KeyError:  # the test's own `down` has deleted cluster.json, and may still hold the lock
                identities = {}
            if state_dir.is_running(cluster.place):
                try:
                    cluster.call("down", force=True)
                except ClusterError:
                    pass
                state_dir.wait_released(cluster.place)
            left |= wait_gone(identities)
            cluster.place.socket_path.unlink(missing_ok=True)  # a killed supervisor leaves its socket behind
        for pid, _ in left.values():
            os.kill(pid, signal.SIGKILL)
        assert left == {}, "processes outlived their cluster"


@pytest.fixture
def up(home: Path) -> Iterator[Up]:
    """Yield a function that starts a cluster, such as `up(brokers=3)`. The clusters are stopped after the test."""
    launched = Launched()
    yield launched.up
    launched.end()


@contextmanager
def cluster_in(home: Path, **options: Any) -> Iterator[Cluster]:
    """Run a cluster with this home directory during a `with` block, for a module-scoped fixture."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("BROKERDEMO_HOME", str(home))
        launched = Launched()
        yield launched.up(**options)
        launched.end()


def restored(shared: Cluster) -> Cluster:
    """Undo the previous test's faults: restart dead brokers, and wait until the preferred replicas lead again."""
    found = shared.call("status")
    if dead := [b["id"] for b in found["brokers"] if b["state"] != "live"]:
        shared.call("restart", targets=dead)
    # A broker that was down for long gets replicas again one second after its return.
    while True:
        since, found = shared.call("events")["last_seq"], shared.call("status")
        if not found["replica_moves_due"] and not any(p["adding"] for t in found["topics"] for p in t["partitions"]):
            break
        shared.call("await", event={"event": "replica_moves_finished"}, since=since)
    # Leadership returns shortly after the last follower is in sync. Do not start a test in between.
    since = shared.call("events")["last_seq"]
    for topic in shared.call("status")["topics"]:
        for partition in topic["partitions"]:
            if partition["leader"] != (preferred := partition["replicas"][0]):
                where = {"topic": topic["name"], "partition": partition["partition"]}
                shared.call("await", event={"event": "leader_started", "broker": preferred, **where}, since=since)
    return shared
