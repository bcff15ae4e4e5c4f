"""Measures the time of a scenario's run, and that of the demo's commands beside a trivial typer command.

    python -m bench.startup [--against DIR] [--rounds 3] [--only runs|commands]

The scenario is that of the README. A single run is the whole `scenario run`. A repeated run is what each further run
adds to that. CPU time is that of the whole machine, so keep the machine idle.

A command's own time is its wall time without what it reports to have waited for the cluster, as `kill` does. The floor
is a program with one typer command that does nothing.

With `--against`, the `.venv` of another checkout takes turns with this one, and each figure gets its ratio.
"""

import argparse
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

import psutil

from bench.load import spread

FURTHER_RUNS = 3
SCENARIO = """
from brokerdemo.scenario import Cluster, scenario

@scenario(load="100/s", thresholds={"writable_ms": "max<1000", "acked_lost": "count==0"})
async def failover(cluster: Cluster) -> None:
    await cluster.writable(await cluster.kill("master"))
"""
FLOOR = """
import typer

app = typer.Typer(rich_markup_mode=None)
app.command("nothing")(lambda: None)
app()
"""
QUERIES = ("status", "zk ls /workers", "config get", "topics list", "timeline", "events", "--help")
CHANGES = ("kill 2", "restart 2", "config set reassign.delay.ms=9000")


class Times(NamedTuple):
    wall_ms: float
    cpu_ms: float


def busy_ms() -> float:
    times = psutil.cpu_times()
    return (times.user + times.nice + times.system) * 1000


class Checkout:
    """Runs the commands of one installation in a directory of its own, and collects their times by name."""

    def __init__(self, binaries: Path, directory: Path) -> None:
        self._binaries, self._directory = binaries, directory
        self.ms: dict[str, list[float]] = defaultdict(list)
        (directory / "failover.py").write_text(SCENARIO)

    def _time(self, program: str, *arguments: str) -> Times:
        environment = os.environ | {"BROKERDEMO_HOME": str(self._directory)}
        command = [str(self._binaries / program), *arguments]
        began_s, began_cpu_ms = time.monotonic(), busy_ms()
        subprocess.run(command, cwd=self._directory, env=environment, capture_output=True, check=True)
        return Times((time.monotonic() - began_s) * 1000, busy_ms() - began_cpu_ms)

    def brokerdemo(self, line: str) -> Times:
        return self._time("brokerdemo", *line.split())

    def measure_runs(self) -> None:
        single = self.brokerdemo("scenario run failover.py")
        several = self.brokerdemo(f"scenario run failover.py --repeat {1 + FURTHER_RUNS}")
        self.ms["single run"].append(single.wall_ms)
        self.ms["single run, CPU"].append(single.cpu_ms)
        self.ms["repeated run"].append((several.wall_ms - single.wall_ms) / FURTHER_RUNS)
        self.ms["repeated run, CPU"].append((several.cpu_ms - single.cpu_ms) / FURTHER_RUNS)

    def measure_command(self, line: str) -> None:
        self.ms["floor"].append(self._time("python", "-c", FLOOR).wall_ms)
        self.ms[line].append(self.brokerdemo(line).wall_ms)

    @contextmanager
    def cluster(self) -> Iterator[None]:
        self.ms["up -d"].append(self.brokerdemo("up -d -n 5 --base-port auto").wall_ms)
        try:
            yield
        finally:
            self.measure_command("down")

    def measure_commands(self) -> None:
        with self.cluster():
            for line in (*CHANGES, *QUERIES):
                self.measure_command(line)


def rows(ours: Checkout, others: Sequence[Checkout]) -> Iterator[str]:
    for name, values in ours.ms.items():
        median = statistics.median(values)
        row = f"{name:<36}{spread(values):>22} ms"
        is_command = name in (*QUERIES, *CHANGES, "down")
        row += f"  {median / statistics.median(ours.ms['floor']):.2f} x floor" if is_command else " " * 14
        for other in others:
            row += f"  {median / statistics.median(other.ms[name]):.2f} x {spread(other.ms[name])} ms"
        yield row.rstrip()


def main(argv: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--against", type=Path, metavar="DIR", help="another checkout, with a .venv")
    parser.add_argument("--rounds", type=int, default=3, help="measurements of each kind (default: 3)")
    parser.add_argument("--only", choices=["runs", "commands"])
    options = parser.parse_args(argv)
    binaries = [Path(sys.executable).parent, *([options.against.absolute() / ".venv/bin"] if options.against else [])]
    with ExitStack() as stack:
        checkouts = [Checkout(each, Path(stack.enter_context(tempfile.TemporaryDirectory()))) for each in binaries]
        for checkout in checkouts * options.rounds:
            if options.only != "commands":
                checkout.measure_runs()
            if options.only != "runs":
                checkout.measure_commands()
    print(*rows(checkouts[0], checkouts[1:]), sep="\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
