"""Measures the time of a scenario's run, and that of the demo's commands beside a trivial typer command.

    python -m bench.startup [--against DIR] [--rounds 3] [--only runs|commands]

The scenario is that of the README. A single run is the whole `scenario run`. A repeated run lasts from the end of one
run to the end of the next. CPU time is that of the whole machine, so keep the machine idle.

The floor is a program with one typer command that does nothing. It runs just before each command, and a command's
ratio to it is the median of those pairs. `kill`, `restart` and `down` also wait for the cluster, so a second ratio
compares the CPU time of the command's own process.

With `--against`, the `.venv` of another checkout takes turns with this one, and each figure gets its median ratio.
"""

import argparse
import operator
import os
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

import psutil

from bench.load import spread

REPEAT = 4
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
    own_cpu_ms: float
    """Of the programs that this process has waited for, which does not include a running cluster."""

    @classmethod
    def now(cls) -> Times:
        machine, children = psutil.cpu_times(), resource.getrusage(resource.RUSAGE_CHILDREN)
        busy_s, own_s = machine.user + machine.nice + machine.system, children.ru_utime + children.ru_stime
        return cls(time.monotonic() * 1000, busy_s * 1000, own_s * 1000)

    def since(self, earlier: Times) -> Times:
        return Times(*map(operator.sub, self, earlier, strict=True))


class Checkout:
    """Runs the commands of one installation in a directory of its own, and collects their times by name."""

    def __init__(self, binaries: Path, directory: Path) -> None:
        self._binaries, self._directory = binaries, directory
        self.ms: dict[str, list[float]] = defaultdict(list)
        self._floors: dict[str, list[tuple[float, float]]] = defaultdict(list)
        """The wall times and the CPU times of each command, as multiples of the floor's."""
        (directory / "failover.py").write_text(SCENARIO)

    def _output(self, program: str, *arguments: str) -> Iterator[str]:
        """Run a program, and yield each line that it prints."""
        environment = os.environ | {"BROKERDEMO_HOME": str(self._directory)}
        command = [str(self._binaries / program), *arguments]
        with subprocess.Popen(
            command, cwd=self._directory, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        ) as process:
            yield from process.stdout or ()
        if process.returncode:
            raise subprocess.CalledProcessError(process.returncode, command)

    def _time(self, program: str, *arguments: str) -> Times:
        began = Times.now()
        list(self._output(program, *arguments))
        return Times.now().since(began)

    def brokerdemo(self, line: str) -> Times:
        return self._time("brokerdemo", *line.split())

    def _note(self, name: str, times: Times) -> None:
        self.ms[name].append(times.wall_ms)
        self.ms[f"{name}, CPU"].append(times.cpu_ms)

    def measure_runs(self) -> None:
        self._note("single run", self.brokerdemo("scenario run failover.py"))
        lines = self._output("brokerdemo", "scenario", "run", "failover.py", "--repeat", str(REPEAT))
        ends = [Times.now() for line in lines if line.startswith("  run ")]
        for previous, end in pairwise(ends):
            self._note("repeated run", end.since(previous))

    def measure_command(self, line: str) -> None:
        floor, command = self._time("python", "-c", FLOOR), self.brokerdemo(line)
        self.ms["floor"].append(floor.wall_ms)
        self.ms[line].append(command.wall_ms)
        self._floors[line].append((command.wall_ms / floor.wall_ms, command.own_cpu_ms / floor.own_cpu_ms))

    def against_floor(self, name: str) -> str:
        if name not in self._floors:
            return ""
        wall, cpu = map(statistics.median, zip(*self._floors[name], strict=True))
        return f"{wall:.2f} x floor, CPU {cpu:.2f}"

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
        row = f"{name:<34}{spread(values):>20} ms  {ours.against_floor(name):<22}"
        for other in others:
            ratio = statistics.median(map(operator.truediv, values, other.ms[name], strict=True))
            row += f"  {ratio:.2f} x {spread(other.ms[name])} ms"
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
