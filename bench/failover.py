"""Measures the outage that a stock Kafka client sees during a failover, and the times of `up` and `restart`.

    python -m bench.failover                 # 10 runs of each, with and without certificates: about 5 minutes
    python -m bench.failover --quick         # 2 runs of each, with certificates
    python -m bench.failover --runs 30 --json

A client (confluent-kafka, default settings, idempotent) writes 200 records a second to one partition. The outage is the
longest time from a record's scheduled send to its acknowledgement. The next line shows when the new leaders were
serving, according to the cluster's own events. Then all records are read back. With ten runs, p99 is the maximum.
"""

import argparse
import json
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from bench.kafka_client import Writer, lost_and_duplicates
from bench.load import load_average, percentile, rss_mib
from brokerdemo.cluster.processes import fork_server, launcher
from brokerdemo.cluster.up_options import TopicSpec, UpOptions
from brokerdemo.testing.harness.control.fresh_cluster import fresh_cluster

COMMAND_TIMEOUT_S = 90
SESSION_TIMEOUT_MS = 1500
PROGRAM = (sys.executable, "-m", "brokerdemo")
TOPIC = "bench"
RATE_PER_S = 200


class CommandFailed(Exception):
    """A `brokerdemo` command failed. The message includes the command's output."""


@dataclass
class Line:
    """One line of the result table: a measurement, with its values and its budget."""

    name: str
    unit: str
    budget: float | None
    tail_budget: float | None = None
    values: list[float] = field(default_factory=list)
    detected_by: set[str] = field(default_factory=set)

    def as_json(self) -> dict[str, Any]:
        return {
            "name": self.name,
            "unit": self.unit,
            "n": len(self.values),
            "median": statistics.median(self.values) if self.values else None,
            "p99": percentile(self.values, 99) if self.values else None,
            "min": min(self.values, default=None),
            "budget": self.budget,
            "budget_p99": self.tail_budget,
            "within_budget": self.within(),
            "detected_by": sorted(self.detected_by),
        }

    def within(self) -> bool | None:
        if self.budget is None or not self.values:
            return None
        tail_holds = self.tail_budget is None or percentile(self.values, 99) < self.tail_budget
        return statistics.median(self.values) < self.budget and tail_holds

    def __str__(self) -> str:
        if not self.values:
            return f"{self.name:<44} -"
        budget = "" if self.budget is None else f"< {self.budget:g}"
        tail = "" if self.tail_budget is None else f"p99 < {self.tail_budget:g}"
        verdict = {None: "", True: "ok", False: "OVER"}[self.within()]
        return (
            f"{self.name:<44}{statistics.median(self.values):>9.0f}{percentile(self.values, 99):>9.0f}"
            f"{min(self.values):>9.0f}{self.unit:>5}{len(self.values):>5}  {budget:<8}{tail:<12}{verdict}"
        )


class Cluster:
    """A running cluster, controlled through the command line."""

    def __init__(self, name: str) -> None:
        self.name = name

    def run(self, *arguments: str) -> dict[str, Any]:
        """Run a command and return the last JSON object that it prints. Raise `CommandFailed` if it fails."""
        command = [*PROGRAM, "--quiet", "--cluster", self.name, *arguments, "--json"]
        done = subprocess.run(command, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S, check=False)
        if done.returncode:
            said = done.stderr.strip() or done.stdout.strip()
            raise CommandFailed(f"{' '.join(command[2:])} ended with {done.returncode}: {said}")
        lines = [line for line in done.stdout.splitlines() if line.startswith(("{", "["))]
        found = json.loads(lines[-1]) if lines else {}
        return found if isinstance(found, dict) else {"faults": found}

    def status(self) -> dict[str, Any]:
        return self.run("status")

    def victims(self, kind: str) -> tuple[list[int], int]:
        """Return the brokers to kill for this kind of fault, and the partition to write to.

        Wait until such brokers exist: a restarted broker gets its leaderships back only after some seconds.
        """
        while (found := _victims(self.status(), kind)) is None:
            time.sleep(0.1)
        return found

    def bootstrap(self) -> str:
        return ",".join(f"{b['host']}:{b['port']}" for b in self.status()["brokers"] if b["state"] == "live")

    def events(self) -> list[dict[str, Any]]:
        """Return the events that the supervisor still has in memory."""
        command = [*PROGRAM, "--quiet", "--cluster", self.name, "events", "--since", "0", "--json"]
        printed = subprocess.run(command, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S, check=True)
        return [json.loads(line) for line in printed.stdout.splitlines()]

    def start_ms(self) -> tuple[float, float]:
        """Return the ms from the start until all partitions had a leader, and until the first acknowledged record."""
        events: dict[str, dict[str, Any]] = {}
        while "first_ack" not in events:
            for event in self.events():
                events.setdefault(event["event"], event)
        ready = events["cluster_ready"]
        after_ready_ns: int = events["first_ack"]["t_ns"] - ready["t_ns"]
        return float(ready["ms"]), float(ready["ms"]) + after_ready_ns / 1e6


@contextmanager
def running(
    brokers: int,
    *,
    certificates: bool = True,
    load_per_s: int = 0,
    partitions: int | None = None,
    data: str | None = None,
    session_timeout_ms: int = UpOptions().session_timeout_ms,
    like_kafka: bool = False,
    new_zygote: Callable[[], launcher.Zygote] = fork_server.new_zygote,
) -> Iterator[Cluster]:
    """Start a cluster with one topic. It stops at the end of the block, or when this process exits or is killed."""
    options = UpOptions(
        name=f"bench-{os.getpid()}{'-like-kafka' if like_kafka else ''}",
        like_kafka=like_kafka,
        brokers=brokers,
        base_port=0,
        topics=(TopicSpec(name=TOPIC, partitions=partitions or brokers, rf=3),),
        certificates=certificates,
        load_per_s=load_per_s,
        data=data,
        session_timeout_ms=session_timeout_ms,
        ready_within_ms=COMMAND_TIMEOUT_S * 1000,
    )
    with fresh_cluster(options, new_zygote) as name:
        yield Cluster(name)


def measure_up(brokers: int, runs: int) -> list[Line]:
    """Start and stop a cluster `runs` times. As with `up`, each start includes its imports."""
    reported = Line(f"up -n {brokers} -d: registered and led", "ms", 1000)
    first_ack = Line("   to the first acknowledged record", "ms", 1200)
    memory = Line("   resident memory of all processes, with one client", "MiB", 450)
    shared = Line("   the same, shared pages counted once (PSS)", "MiB", None)
    for _ in range(runs):
        with running(brokers, load_per_s=20, new_zygote=launcher.spawn) as cluster:
            for line, took_ms in zip((reported, first_ack), cluster.start_ms(), strict=True):
                line.values.append(took_ms)
            pids = processes_of(int(cluster.status()["brokers"][0]["pid"]))
            memory.values.append(sum(map(rss_mib, pids)))
            shared.values.append(sum(map(pss_mib, pids)))
    return [reported, first_ack, memory, shared]


@dataclass(frozen=True)
class Fault:
    """A fault to measure: which brokers get which signal, and the budget for the client's outage."""

    name: str
    victims: str
    signal: str
    budget_ms: float
    tail_budget_ms: float | None = None


FAULTS = (
    Fault("kill -9 a leader", "leader", "KILL", 100, 500),
    Fault("kill -9 the controller, a leader, too", "leading controller", "KILL", 150),
    Fault("kill -9 controller and another leader", "both", "KILL", 150, 500),
    Fault("the controller alone", "controller", "KILL", 50),
    Fault("graceful stop of a leader", "leader", "TERM", 150),
)


def measure_faults(brokers: int, runs: int, *, certificates: bool, tiny: bool = False) -> list[Line]:
    """Inject each fault `runs` times while a client writes to one partition, with a restart after each fault."""
    how = "" if certificates else " (session timeout)"
    waits, serving = {}, {}
    faults = FAULTS if certificates and not tiny else FAULTS[:1]
    for fault in faults:
        budget = fault.budget_ms if certificates else SESSION_TIMEOUT_MS + 300
        waits[fault] = Line(f"{fault.name}{how}", "ms", budget, fault.tail_budget_ms if certificates else None)
        serving[fault] = Line("   the cluster is ready after", "ms", None)
    in_sync = Line("   restart until every ISR is full", "ms", 2000)
    records = Line("acknowledged records lost or duplicated", "", 1)
    with running(brokers, certificates=certificates) as cluster:
        for _ in range(runs):
            for fault in faults:
                targets, partition = cluster.victims(fault.victims)
                with Writer(cluster.bootstrap(), TOPIC, [partition], RATE_PER_S) as writer:
                    writer.wait_for_acks(RATE_PER_S // 4)
                    printed = cluster.run("kill", *map(str, targets), "-s", fault.signal)
                    writer.wait_for_acks(RATE_PER_S // 2)
                    done = _faults(printed)
                    began_ns = min(report["t_ns"] for report in done)
                    waits[fault].values.append(writer.longest_wait_ms(began_ns))
                    waits[fault].detected_by |= {str(report["detected_by"]) for report in done}
                    serving[fault].values.append(max(_serving_ms(report) for report in done))
                    restarted = cluster.run("restart", *map(str, targets))["restarted"]
                    in_sync.values.append(max(float(restart["in_sync_ms"]) for restart in restarted))
                records.values.append(sum(lost_and_duplicates(cluster.bootstrap(), TOPIC, writer.acked)))
    return [line for fault in faults for line in (waits[fault], serving[fault])] + [in_sync, records]


def measure_many_partitions(brokers: int, runs: int, partitions: int) -> list[Line]:
    """Kill a leader in a cluster with many partitions, and measure the outage of the slowest partition."""
    line = Line(f"kill -9 a leader, {partitions} partitions: the slowest", "ms", 1000)
    with running(brokers, partitions=partitions) as cluster:
        for _ in range(runs):
            (target,), _partition = cluster.victims("leader")
            with Writer(cluster.bootstrap(), TOPIC, range(partitions), RATE_PER_S) as writer:
                writer.wait_for_acks(3 * partitions)  # the client connects to a broker when it has a record for it
                began_ns = _faults(cluster.run("kill", str(target)))[0]["t_ns"]
                writer.wait_for_acks(2 * partitions)
                line.values.append(writer.longest_wait_ms(began_ns))
                cluster.run("restart", str(target))
    return [line]


def _faults(printed: dict[str, Any]) -> list[dict[str, Any]]:
    """Return the fault reports in the JSON output of `kill`, which differs for one target and for several."""
    found: list[dict[str, Any]] = printed.get("faults", [printed])
    return found


def _serving_ms(fault: dict[str, Any]) -> float:
    if not fault["recovered"]:
        raise CommandFailed(f"fault {fault['fault']} was not recovered from: {fault.get('notes')}")
    return float(fault["stages_ms"]["serving"])


def _victims(status: dict[str, Any], kind: str) -> tuple[list[int], int] | None:
    controller = int(status["controller"]["id"])
    (topic,) = (topic for topic in status["topics"] if topic["name"] == TOPIC)
    for partition in topic["partitions"]:
        number, leader = int(partition["partition"]), int(partition["leader"])
        if kind == "leading controller":
            if leader == controller:
                return [controller], number
        elif kind == "leader":
            if leader != controller:
                return [leader], number
        elif controller not in partition["replicas"]:
            # Kill at most one of the three replicas: two would leave fewer than min.insync.replicas.
            return [controller] if kind == "controller" else [controller, leader], number
    return None


def processes_of(broker_pid: int) -> list[int]:
    """Return the pids of all processes in a broker's cluster: the zygote and its children (Linux only)."""
    status = Path(f"/proc/{broker_pid}/status").read_text()
    parent = next(int(line.split()[1]) for line in status.splitlines() if line.startswith("PPid:"))
    children = Path(f"/proc/{parent}/task/{parent}/children").read_text().split()
    return [parent, *map(int, children)]


def pss_mib(pid: int) -> float:
    """Return the proportional set size (PSS) of a process in MiB, which splits shared pages evenly (Linux only)."""
    rollup = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
    return next(int(line.split()[1]) for line in rollup if line.startswith("Pss:")) / 1024


def main(argv: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--quick", action="store_true", help="2 runs of each fault, with death certificates only")
    parser.add_argument("--tiny", action="store_true", help="one run with three brokers, as a smoke test")
    parser.add_argument("--json", action="store_true", help="print one JSON object instead of a table")
    parser.add_argument("--runs", type=int, default=10, help="runs of each measurement (default: 10)")
    parser.add_argument("-n", "--brokers", type=int, default=5, help="number of brokers (default: 5)")
    options = parser.parse_args(argv)
    runs = 1 if options.tiny else 2 if options.quick else options.runs
    brokers = 3 if options.tiny else options.brokers
    lines: list[Line] = []

    def add(measured: list[Line]) -> None:
        lines.extend(measured)
        if not options.json:
            for line in measured:
                print(line, flush=True)

    if not options.json:
        print(f"load average {load_average():.2f}, {os.cpu_count()} cores, {brokers} brokers")
        print(f"{'':<44}{'median':>9}{'p99':>9}{'min':>9}{'':>5}{'n':>5}  budget")
    try:
        add(measure_up(brokers, runs))
        add(measure_faults(brokers, runs, certificates=True, tiny=options.tiny))
        if not options.tiny:
            add(measure_many_partitions(brokers, max(1, runs // 3), 200))
        if not (options.quick or options.tiny):
            add(measure_faults(brokers, runs, certificates=False))
    except CommandFailed as error:
        print(f"the benchmark failed: {error}", file=sys.stderr)
        return 1
    if options.json:
        result = {
            "schema": "brokerdemo.bench.failover/1",
            "brokers": brokers,
            "load_average": load_average(),
            "lines": [line.as_json() for line in lines],
        }
        print(json.dumps(result, indent=2))
    return 0


if __name__ == "__main__":
    sys.exit(main())
