"""Measures the CPU time and the memory that runs use, and derives how many can be active at once."""

import os
import resource
import sys
from contextlib import suppress
from pathlib import Path
from statistics import mean

lazy import psutil

USUAL_LOAD_PER_CORE = 2
"""The load average per core that an exploration causes by itself. A higher one shows that the machine is shared."""
WAITING_JOBS_MAX = 32
"""The most runs at once if they mostly wait. More would shorten an exploration of about 60 points very little."""
WAITING_CORES_MAX = 3
"""How many cores such runs may fill. One process follows and judges all of them, and it cannot keep up with more."""
OVERBOOKING = 1.5
"""Clean runs overstate the load: they are the first on their clusters, and runs with a fault wait longer."""
CLUSTER_BYTES = 128 << 20
"""The memory of one cluster, with shared pages counted once."""
_CGROUP_FILES = (("memory.max", "memory.current"), ("memory/memory.limit_in_bytes", "memory/memory.usage_in_bytes"))
"""The files with a container's memory limit and its usage, in versions 2 and 1 of cgroups."""


def cpu_seconds() -> float:
    """Return the CPU time of this process, which runs the proxy and the judge, and of the programs that have ended."""
    times = os.times()
    return times.user + times.system + times.children_user + times.children_system


class Load:
    """Measures how busy the machine is.

    The load average covers the last minute, and so also counts an exploration that has just ended. Samples of the
    number of runnable threads show whether that load is still there.
    """

    def __init__(self, root: Path = Path("/")) -> None:
        self._path = root / "proc/loadavg"
        self._samples: list[int] = []

    def sample(self) -> None:
        """Count the runnable threads other than the calling one (Linux only)."""
        with suppress(OSError):
            runnable, _, _ = self._path.read_text().split()[3].partition("/")  # the 3 in `0.52 0.58 0.59 3/412 9876`
            self._samples.append(max(0, int(runnable) - 1))

    @property
    def per_core(self) -> float:
        """The load average or the mean of the samples, whichever is lower, divided by the number of cores."""
        average = os.getloadavg()[0]
        # Without /proc, as on macOS, there are no samples.
        return min(average, mean(self._samples or [average])) / (os.cpu_count() or 1)


def affordable_jobs(cores_per_run: float, cores: int, load_per_core: float) -> int:
    """Return how many runs can be active at once, if each keeps `cores_per_run` cores busy.

    The number is lower if `load_per_core` shows that other processes use the machine too.
    """
    if load_per_core > USUAL_LOAD_PER_CORE:
        # The factor applies twice. Other processes leave us only a part of each core. They have also prolonged the
        # clean runs, so that `cores_per_run`, their CPU time divided by their duration, was measured too low.
        cores_per_run *= (load_per_core / USUAL_LOAD_PER_CORE) ** 2
    return max(1, round(cores / max(cores_per_run, 0.01)))  # the measured CPU time may be 0


def waiting_jobs(cores_per_run: float, cores: int, load_per_core: float, program_bytes: int, free_bytes: int) -> int:
    """Return how many runs fit into the CPUs and into half of the free memory.

    `cores_per_run` includes the run's cluster. The other half of the memory is left for the machine's other work, for
    second instances, and for programs that consist of several processes.
    """
    by_cpu = affordable_jobs(cores_per_run / OVERBOOKING, min(cores, WAITING_CORES_MAX), load_per_core)
    return min(WAITING_JOBS_MAX, by_cpu, free_bytes // 2 // (CLUSTER_BYTES + program_bytes))


def program_bytes() -> int:
    """Return the peak memory of the largest process that a run has started and that has ended."""
    return resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss * (1 if sys.platform == "darwin" else 1024)


def free_bytes(root: Path = Path("/")) -> int:
    """Return the available memory, within the limit of this container if there is one."""
    amounts = [psutil.virtual_memory().available]
    for names in _CGROUP_FILES:
        with suppress(OSError, ValueError):  # the limit is `max` if there is none
            limit, usage = (int((root / "sys/fs/cgroup" / name).read_text()) for name in names)
            amounts.append(max(0, limit - usage))
    return min(amounts)
