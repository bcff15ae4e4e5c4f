"""The equivalent of the pytest fixture for other languages: implements the commands `run`, `reset` and `watch`.

Each command is a separate process, so the fixture's state is kept in two files in the state directory: `watch.json`
describes the open watch, and `run.ndjson` has one line per reset and per verdict, for the failure report of `run`.
"""

import json
import os
import shutil
import sysconfig
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

import trio

from brokerdemo.cluster import state_dir
from brokerdemo.cluster.control_socket.client import AsyncControlClient
from brokerdemo.errors import ClusterError, Code
from brokerdemo.harness.cluster import Cluster
from brokerdemo.harness.program import client_access
from brokerdemo.harness.waiting import NotInTime
from brokerdemo.harness.watch import Seen, WatchStart, judge
from coordination.exception_groups import first_leaf

STEADY_WITHIN = "30s"

_T = TypeVar("_T")


class ShellFixture:
    """The operations of `run`, `reset` and `watch` on a running cluster. Methods block, and raise ClusterError."""

    def __init__(self, place: state_dir.StateDir) -> None:
        self._place = place
        self._cluster = Cluster(AsyncControlClient(place.socket_path))
        self._watch_file = place.state_dir / "watch.json"
        self._journal = place.state_dir / "run.ndjson"

    # --- run

    def begin_run(self) -> dict[str, str]:
        """Wait for the steady state, and return the environment for the test runner."""
        cluster = self._cluster
        _run(partial(cluster.steady, within=STEADY_WITHIN))
        self._journal.write_text("")
        self._note("start", self._now())
        _bootstrap, for_clients = client_access(cluster)
        environment = {
            **os.environ,
            **for_clients,
            "ZOOKEEPER_CONNECT": cluster.zookeeper,
            "COORDINATION_CONNECT": cluster.zookeeper,
        }
        if shutil.which("brokerdemo") is None:  # the virtual environment is not activated
            environment["PATH"] = os.pathsep.join([*os.get_exec_path(), sysconfig.get_path("scripts")])
        return environment

    def explain(self, title: str, reports: Path) -> str:
        """Return the report of a failed run, and save it in `reports` together with the logs."""
        from brokerdemo.harness import failure_report

        entries = [json.loads(line) for line in self._journal.read_text().splitlines()]
        starts = [WatchStart.from_json(entry["start"]) for entry in entries if "start" in entry]
        # Any test may have failed, so show all faults. Records from before the last reset have been deleted, so they
        # must not be checked.
        start = replace(starts[-1], seq=starts[0].seq)
        verdicts = [entry["verdict"] for entry in entries if "verdict" in entry]
        diagnosis = _run(partial(failure_report.diagnose, self._cluster, start, verdicts))
        return failure_report.save(self._place.name, title, "", diagnosis, reports)

    def _note(self, kind: str, value: Mapping[str, Any]) -> None:
        if self._journal.exists():
            with self._journal.open("a") as file:
                file.write(json.dumps({kind: value}) + "\n")

    def _now(self) -> dict[str, Any]:
        return _run(partial(WatchStart.now, self._cluster)).as_json()

    # --- reset

    def heal(self, within: str = STEADY_WITHIN) -> None:
        """Undo all faults, and wait for the steady state."""
        _run(partial(self._cluster.heal, within=within))

    def reset(self, topics: Iterable[Sequence[Any]], within: str = STEADY_WITHIN) -> None:
        """Heal the cluster, and reset it to these empty topics, given as (name, partitions, replication factor)."""
        from brokerdemo.harness.isolation import Baseline, Topic

        self._watch_file.unlink(missing_ok=True)
        self.heal(within)
        baseline = Baseline.at_start({name: Topic(partitions, rf) for name, partitions, rf in topics})
        _run(partial(baseline.restore, self._cluster, keep_records=False))
        _run(partial(self._cluster.steady, within=within))
        if self._journal.exists():
            self._note("start", self._now())

    # --- watch

    def begin_watch(self, options: Mapping[str, Any]) -> None:
        """Start a watch, replacing any open one. `options` are keyword arguments for `judge`."""
        start = self._now()
        if not start["request_logs"]:
            what, do = "the brokers of this cluster do not log requests", "brokerdemo up --log-requests"
            raise ClusterError(Code.CONFLICT, what, "`watch` judges clients by these logs", do)
        self._cluster.watch(**options)  # validate the options before the test runs
        watch = {"supervisor": self._supervisor(), "start": start, "options": options}
        self._watch_file.write_text(json.dumps(watch))

    def end_watch(self, options: Mapping[str, Any]) -> Seen:
        """Close the watch and return the verdict on the clients. `options` override those given to `begin_watch`."""
        watch = json.loads(self._watch_file.read_text()) if self._watch_file.exists() else {}
        if watch.get("supervisor") != self._supervisor():
            why = "`watch end` and `reset` close a watch"
            raise ClusterError(Code.NOT_FOUND, "no watch is open on this cluster", why, "brokerdemo watch begin")
        seen = _run(partial(judge, self._cluster, WatchStart.from_json(watch["start"]), **watch["options"] | options))
        self._watch_file.unlink(missing_ok=True)
        self._note("verdict", seen.as_json())
        return seen

    def _supervisor(self) -> int:
        """Return the supervisor's pid, which distinguishes this cluster from an earlier one with the same name."""
        return int(state_dir.read_cluster_json(self._place).get("pid", 0))


def _run(work: Callable[[], Awaitable[_T]]) -> _T:
    try:
        return trio.run(work)
    except* NotInTime as group:
        what, _, events = str(first_leaf(group)).partition("\n")
        raise ClusterError(Code.TIMED_OUT, what, events, "brokerdemo status") from None
