"""Times commands, methods and the dashboard on a usual cluster and on one that is ten times as large (Linux only).

    python -m bench.growth                          # each dimension in turn: a few minutes
    python -m bench.growth brokers groups           # only these dimensions
    python -m bench.growth partitions --only 'kill|status' --rounds 5
    python -m bench.growth partitions --usual 1000  # 1,000 against 10,000

The usual cluster has 5 brokers, a topic of 100 partitions, 20 consumer groups, 20 znodes with settings and one with 200
unknown ones, and 20 past faults that overlap. The table has the median time of each step, and the CPU time that the
caller and all processes of the cluster have used meanwhile. It begins with the step whose time grows most. A step that
concerns all partitions or all brokers may grow tenfold with them; any other should not grow.

Commands run in this process, because the start of Python would hide their growth.
"""

import argparse
import io
import json
import os
import re
import statistics
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, redirect_stderr, redirect_stdout
from dataclasses import asdict, dataclass, replace
from functools import cache, partial
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple
from unittest.mock import patch

import psutil
import trio
from confluent_kafka import ConsumerGroupTopicPartitions, TopicPartition
from confluent_kafka.admin import AdminClient

import coordination
from bench.failover import TOPIC, CommandFailed, running
from bench.load import load_average
from brokerdemo.broker import znodes
from brokerdemo.cli import app
from brokerdemo.cluster import state_dir
from brokerdemo.cluster.control_socket import verbs
from brokerdemo.cluster.control_socket.client import ControlClient
from brokerdemo.common.durations import NS_PER_S
from brokerdemo.dashboard.live_view import LiveView
from brokerdemo.testing.harness.control import isolation
from brokerdemo.testing.harness.fixtures.synchronous_cluster import Brokers

FACTOR = 10
UNKNOWN_SETTINGS_PER_ZNODE = 10
SESSION_TIMEOUT_MS = 10_000
LOAD_PER_S = 20
SMALL = "small"
"""A topic of three partitions, for the steps that do not concern the large one."""


@dataclass(frozen=True)
class Size:
    brokers: int = 5
    partitions: int = 100
    groups: int = 20
    settings: int = 20
    faults: int = 20


class Cost(NamedTuple):
    ms: float
    cpu_ms: float


class Row(NamedTuple):
    dimension: str
    step: str
    usual: Cost
    large: Cost

    @property
    def ratio(self) -> float:
        return self.large.ms / self.usual.ms

    def __str__(self) -> str:
        pairs = zip(self.usual, self.large, strict=True)
        cells = (f"{usual:>9.1f}{large:>9.1f}{large / usual:>7.1f}" for usual, large in pairs)
        return f"{self.step:<40}{self.dimension:<11}{''.join(cells)}"


HEADING = f"{'time, ms':>69}{'CPU time, ms':>25}\n{'step':<40}{'tenfold':<11}{'    usual    large  ratio' * 2}"
Step = tuple[str, Callable[[], object]]
"""A name and an action. An action without a name prepares the next steps, and is not timed."""


def run_command(cluster: str, line: str) -> str:
    """Run a command line in this process, and return its output. Raise `CommandFailed` if it fails."""
    printed = io.TextIOWrapper(written := io.BytesIO(), write_through=True)
    with redirect_stdout(printed), redirect_stderr(printed), patch("sys.stdin", io.TextIOWrapper(io.BytesIO())):
        code = app.run(["--quiet", "--cluster", cluster, *line.split()])
    if code:
        raise CommandFailed(f"{line} ended with {code}: {written.getvalue().decode()}")
    return written.getvalue().decode()


def grow(brokers: Brokers, size: Size) -> None:
    """Give a new cluster its groups, its settings and its past faults."""
    brokers.create_topic(SMALL, partitions=3)
    admin = AdminClient({"bootstrap.servers": brokers.bootstrap, "log_level": 0})
    for group in range(size.groups):
        offsets = ConsumerGroupTopicPartitions(f"g{group}", [TopicPartition(SMALL, 0, 0)])
        while admin.alter_consumer_group_offsets([offsets])[offsets.group_id].result().topic_partitions[0].error:
            pass  # the coordinator does not know the new topic yet
    trio.run(write_settings, brokers.zookeeper, size.settings)
    with brokers.slow(1, 2, "1ms"):
        for _ in range(size.faults - 1):
            with brokers.slow(2, 3, "1ms"):
                pass
    brokers.steady()


async def write_settings(connect: str, znode_count: int) -> None:
    valid = znodes.Config({"consumer.session.timeout.ms": "50000"})
    unknown = znodes.Config({f"unknown.{n}": "1" for n in range(UNKNOWN_SETTINGS_PER_ZNODE * znode_count)})
    async with coordination.connect(connect) as zk:
        for number in range(znode_count):
            await zk.create(f"{znodes.CONFIG_GROUPS}/c{number}", valid.encode(), makepath=True)
        await zk.create(f"{znodes.CONFIG_GROUPS}/unknown", unknown.encode())


def dashboard_steps(brokers: Brokers) -> Iterator[Step]:
    place, views, seconds = state_dir.layout(brokers.name), [], count(1)
    client = ControlClient(place.socket_path)

    def refresh() -> None:
        view, now_ns = views[-1], time.monotonic_ns()
        view.status = client.call(verbs.status())
        view.add_sample(client.call(verbs.sample()), now_ns, now_ns + next(seconds) * NS_PER_S)
        view.summary(now_ns)
        view.recording.summaries()

    yield "dashboard: start", lambda: views.append(LiveView(state_dir.recorded_events(place)))
    yield "dashboard: first state", lambda: json.dumps(views[-1].values)
    yield "dashboard: refresh", refresh


READING = (
    *("status", "status --json", "zk ls /workers", "config get", "events", "timeline", "logs 1"),
    *("topics list", f"topics describe {SMALL}", f"topics describe {TOPIC}", f"produce {SMALL}", f"consume {SMALL} -e"),
    *("groups list", "groups describe g0", "groups reset-offsets g0 --to beginning"),
    *("reassign plan", "reassign status", "reassign cancel", "elect"),
)
CHANGING = (
    ("config set reassign.delay.ms=60000", "config unset reassign.delay.ms"),
    ("topics create new -p 3", "topics alter new -p 4", "topics delete new -y"),
    ("pause 2 --no-wait", "resume 2"),
    ("cut 1 2", "slow 2 3 1ms", "disk 3 slow 1ms", f"on Produce:before:drop --topic {SMALL}", "heal"),
    ("kill 2", "restart dead"),
    ("kill controller", "restart dead"),
    ("restart 1-3 --rolling",),
    ("topics rebalance",),
    ("reset --heal-only",),
)
"""Each of these series of commands leaves the cluster as it was."""


def command_steps(brokers: Brokers, directory: Path) -> Iterator[Step]:
    run = partial(run_command, brokers.name)
    for line in READING:
        yield line, partial(run, line)
    for series in CHANGING:
        yield "", partial(brokers.steady, leaders=False)
        for line in series:
            yield line, partial(run, line)
    yield "", lambda: (directory / "plan").write_text(run("reassign plan"))
    yield "reassign apply", partial(run, f"reassign apply {directory / 'plan'}")
    yield "add", partial(run, "add --yes")
    yield "remove --drain", lambda: run(f"remove {max(brokers.brokers)} --drain")


def method_steps(brokers: Brokers) -> Iterator[Step]:
    cluster, faults, snapshots = brokers.aio, [], []
    yield "", brokers.steady
    yield "Cluster.refresh", partial(trio.run, cluster.refresh)
    yield "Cluster.steady", brokers.steady
    yield "Cluster.in_sync", brokers.in_sync
    yield "Cluster.check", brokers.check
    yield "Cluster.create_topic", partial(brokers.create_topic, "new", partitions=3)
    yield "Cluster.configure", partial(brokers.configure, "topic:new", {"retention.ms": "60000"})
    yield "Cluster.delete_topic", partial(brokers.delete_topic, "new")
    yield "Cluster.kill", lambda: faults.append(brokers.kill("controller"))
    yield "Cluster.writable", lambda: brokers.writable(faults[-1])
    yield "Cluster.heal", brokers.heal
    yield "Cluster.replicated", lambda: brokers.replicated(faults[-1])
    yield "Cluster.restart", partial(brokers.restart, 2)
    yield "", brokers.steady
    yield "fixture: snapshot", lambda: snapshots.append(trio.run(isolation.snapshot, cluster))
    yield "fixture: heal", lambda: trio.run(isolation.heal, cluster, snapshots[-1])
    yield "fixture: restore", lambda: trio.run(partial(isolation.restore, cluster, snapshots[-1], keep_records=True))


def cpu_s_by_pid(zygote: psutil.Process) -> dict[int, float]:
    """Return the CPU time of the cluster's processes. Their clocks are more precise than the ticks in /proc."""
    used = {}
    for child in zygote.children():
        try:
            used[child.pid] = time.clock_gettime(~child.pid << 3 | time.CLOCK_PROCESS_CPUTIME_ID)
        except OSError:
            continue  # it has just exited
    return used


def cost_of(action: Callable[[], object], zygote: psutil.Process) -> Cost:
    before = cpu_s_by_pid(zygote)
    began_s, began_cpu_s = time.perf_counter(), time.process_time()
    action()
    took_s, used_s = time.perf_counter() - began_s, time.process_time() - began_cpu_s
    used_s += sum(after_s - before.get(pid, 0) for pid, after_s in cpu_s_by_pid(zygote).items())
    return Cost(1000 * took_s, 1000 * used_s)


def measure(size: Size, rounds: int, only: str) -> dict[str, Cost]:
    """Return the median cost of each step in a new cluster. `only` is a regular expression for the steps' names."""
    costs: dict[str, list[Cost]] = defaultdict(list)
    with ExitStack() as stack:
        options = {"partitions": size.partitions, "load_per_s": LOAD_PER_S, "session_timeout_ms": SESSION_TIMEOUT_MS}
        cluster = stack.enter_context(running(size.brokers, **options))  # type: ignore[arg-type]
        brokers, directory = Brokers(cluster.name), Path(stack.enter_context(TemporaryDirectory()))
        brokers.configure("cluster", {"leader.imbalance.check.interval.seconds": "1"})
        grow(brokers, size)
        zygote = psutil.Process(cluster.status()["supervisor"]["zygote_pid"])
        for steps in (dashboard_steps, partial(command_steps, directory=directory), method_steps):
            for name, action in selected([step for _ in range(rounds) for step in steps(brokers)], only):
                costs[name].append(cost_of(action, zygote))
    costs.pop("", None)
    return {name: Cost(*map(statistics.median, zip(*each, strict=True))) for name, each in costs.items()}


def selected(steps: list[Step], only: str) -> Iterator[Step]:
    """Yield the steps whose names match, each after the preparation that directly precedes it."""
    for (name_before, before), (name, action) in zip([steps[-1], *steps], steps, strict=False):
        if name and re.search(only, name):
            if not name_before:
                yield "", before
            yield name, action


def compare(dimension: str, usual: Size, measured: Callable[[Size], dict[str, Cost]]) -> Iterator[Row]:
    large = replace(usual, **{dimension: FACTOR * getattr(usual, dimension)})
    of_usual, of_large = measured(usual), measured(large)
    return (Row(dimension, step, of_usual[step], of_large[step]) for step in of_usual)


def main(argv: list[str] | None = None) -> int:
    known = list(asdict(Size()))
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("dimensions", nargs="*", metavar="DIMENSION", help=f"some of {', '.join(known)} (default: all)")
    parser.add_argument("--usual", type=int, help="the usual size in these dimensions")
    parser.add_argument("--only", default="", metavar="REGEX", help="only these steps; name those that undo them too")
    parser.add_argument("--rounds", type=int, default=3, help="how often each step is timed (default: 3)")
    options = parser.parse_args(argv)
    if unknown := set(options.dimensions) - set(known):
        parser.error(f"{', '.join(sorted(unknown))}: the dimensions are {', '.join(known)}")
    dimensions = options.dimensions or known
    usual = Size(**dict.fromkeys(dimensions, options.usual)) if options.usual else Size()
    measured = cache(partial(measure, rounds=options.rounds, only=options.only))
    rows = [row for dimension in dimensions for row in compare(dimension, usual, measured)]
    print(f"load average {load_average():.2f}, {os.cpu_count()} cores, {usual}")
    print(HEADING)
    print(*sorted(rows, key=lambda row: -row.ratio), sep="\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
