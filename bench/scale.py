"""Measures how the coordination server's CPU time and memory grow with the number of znodes and sessions.

    python -m bench.scale                      # up to 1,000,000 znodes and 10,000 sessions: some minutes
    python -m bench.scale --quick              # up to 100,000 and 1,000
    python -m bench.scale --svg docs/scale.svg # also draws the curves

Apache ZooKeeper is not measured, because the subject is the shape of the curves. Reads and writes are spread over the
whole tree. The server's CPU time per operation is printed next to the rate, because other load affects it least.
"""

import argparse
import json
import random
import resource
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path

from matplotlib import rc_context
from matplotlib.figure import Figure

from bench import load
from coordination.testing import process
from coordination.testing.raw_client import RawClient, create
from coordination.testing.server import Server
from coordination.wire.opcodes import XID_PING
from coordination.wire.records import STAT_BYTES
from coordination.wire.requests import GetData, Ping, Request, SetData, encode

VALUE_BYTES = 100
PER_DIRECTORY = 1000
FILL_WINDOW = 500
PATHS_IN_CYCLE = 20
CLIENTS, WINDOW = 10, 20
PING_EVERY = 1000  # idle sessions are pinged after this many new sessions
NEVER = 10**9


@dataclass(frozen=True)
class Point:
    """The rate and the server's CPU time per operation, measured with `size` znodes or sessions."""

    size: int
    per_second: float
    cpu_us: float


@dataclass
class Report:
    load_average: float
    curves: dict[str, list[Point]] = field(default_factory=dict)
    figures: dict[str, float] = field(default_factory=dict)


def path_of(number: int) -> str:
    return f"/scale/{number // PER_DIRECTORY:04}/{number % PER_DIRECTORY:04}"


def fill(port: int, begin: int, end: int) -> float:
    """Create the znodes from `begin` to `end`, and return the seconds it took."""
    client = load.connect(port, 120.0)
    began = time.perf_counter()
    if begin == 0:
        load.write_znode(client, "/scale", b"")
    creates: list[Request] = []
    for number in range(begin, end):
        if number % PER_DIRECTORY == 0:
            creates.append(create(f"/scale/{number // PER_DIRECTORY:04}"))
        creates.append(create(path_of(number), b"v" * VALUE_BYTES))
    for at in range(0, len(creates), FILL_WINDOW):
        codes = client.error_codes(*creates[at : at + FILL_WINDOW])
        if any(codes):
            raise load.Failed(f"a create failed: error {next(filter(None, codes))}")
    took = time.perf_counter() - began
    client.end_session()
    return took


def workload(kind: str, znodes: int) -> load.Workload:
    """Return a workload of reads (`get`) or writes (`set`) on random znodes across the tree."""
    chosen = random.Random(znodes).choices(range(znodes), k=PATHS_IN_CYCLE)
    if kind == "get":
        frames = [encode(GetData(1, path_of(each), False)) for each in chosen]
        reply = load.REPLY_HEADER_BYTES + 4 + VALUE_BYTES + STAT_BYTES
    else:
        frames = [encode(SetData(1, path_of(each), b"w" * VALUE_BYTES, -1)) for each in chosen]
        reply = load.REPLY_HEADER_BYTES + STAT_BYTES
    return load.Workload(kind, tuple(frames), (reply,) * len(frames))


def measure(server: Server, kind: str, znodes: int, size: int, seconds: float) -> Point:
    """Measure three times and return the best, because a disturbance only makes a measurement slower."""
    points = []
    for _ in range(3):
        used_s = load.cpu_s(server.pid)
        rate = load.run(server.port, workload(kind, znodes), CLIENTS, WINDOW, seconds)
        used_s = load.cpu_s(server.pid) - used_s
        # Include the requests with which the generator validates the replies: the server worked on those too.
        done = rate.per_second * seconds + CLIENTS * PATHS_IN_CYCLE
        points.append(Point(size, rate.per_second, used_s * 1e6 / done))
    return min(points, key=lambda point: point.cpu_us)


def sizes_up_to(most: int) -> list[int]:
    return [size for size in (1, 100, 10_000, 100_000, 300_000, 1_000_000) if size < most] + [most]


def tree_curves(server: Server, most: int, seconds: float, report: Report, say: Callable[[str], None]) -> None:
    fresh = load.rss_mib(server.pid)
    held = 0
    for size in sizes_up_to(most):
        used_s = load.cpu_s(server.pid)
        took = fill(server.port, held, size)
        used_s = load.cpu_s(server.pid) - used_s
        made, held = size - held, size
        if made >= 1000:
            report.curves.setdefault("create", []).append(Point(size, made / took, used_s * 1e6 / made))
        for kind in ("get", "set"):
            point = measure(server, kind, size, size, seconds)
            report.curves.setdefault(kind, []).append(point)
            say(f"{kind:<8}{size:>10,} znodes   {point.per_second:>10,.0f}/s {point.cpu_us:>8.1f} us cpu each")
    report.figures["bytes per znode"] = (load.rss_mib(server.pid) - fresh) * (1 << 20) / most


def session_curves(
    server: Server, most: int, znodes: int, seconds: float, report: Report, say: Callable[[str], None]
) -> None:
    before = load.rss_mib(server.pid)
    idle: list[RawClient] = []
    try:
        for size in [size for size in (1, 100, 1000, 3000) if size < most] + [most]:
            while len(idle) < size:
                idle.append(load.connect(server.port))
                if len(idle) % PING_EVERY == 0:
                    ping(idle)
            for kind in ("get", "set"):
                point = measure(server, kind, znodes, size, seconds)
                report.curves.setdefault(f"{kind} beside sessions", []).append(point)
                say(f"{kind:<8}{size:>10,} sessions {point.per_second:>10,.0f}/s {point.cpu_us:>8.1f} us cpu each")
            ping(idle)
        report.figures["MiB for the idle sessions"] = load.rss_mib(server.pid) - before
    finally:
        for client in idle:
            client.close()


def ping(clients: list[RawClient]) -> None:
    """Keep idle sessions alive."""
    for client in clients:
        client.send(Ping(XID_PING))
    for client in clients:
        client.receive()


def pauses(server: Server, until: Callable[[], bool]) -> Iterator[float]:
    """Read a znode repeatedly until `until()` is true, at least once, and yield the latency of each read in ms."""
    client = load.connect(server.port)
    count = 0
    while not count or count % 100 or not until():
        begin = time.perf_counter()
        client.call(GetData(0, path_of(0), False))
        yield (time.perf_counter() - begin) * 1000
        count += 1
    client.end_session()


def lines(server: Server, event: str) -> list[dict[str, object]]:
    said = (line for line in server.output.read_text().splitlines() if f'"{event}"' in line)
    return [json.loads(line) for line in said]


def start_s(server: Server) -> float:
    begin = time.perf_counter()
    server.serve()
    return time.perf_counter() - begin


def restarts(directory: Path, seconds: float, report: Report) -> None:
    """Measure a restart from the log, read latency while a snapshot is written, and a restart from that snapshot."""
    (directory / "often.cfg").write_text("maxClientCnxns=0\nsnapCount=1000\n")
    server = Server(directory / "data", directory / "often.out", ["--config", str(directory / "often.cfg")])
    report.figures["s to start from the log alone"] = start_s(server)
    try:
        during = sorted(pauses(server, lambda: bool(lines(server, "snapshot_written"))))
        end = time.perf_counter() + 5 * seconds
        beside = sorted(pauses(server, lambda: time.perf_counter() > end))
        for name, took in (("while a snapshot is written", during), ("without", beside)):
            report.figures[f"ms of a blocking get {name}: p99"] = load.percentile(took, 99)
            report.figures[f"ms of a blocking get {name}: longest"] = took[-1]
        (written,) = lines(server, "snapshot_written")
        report.figures["s to write the snapshot"] = float(str(written["took_ms"])) / 1000
    finally:
        server.stop()
    report.figures["s to start from the snapshot"] = start_s(server)
    try:
        report.figures["MiB after loading"] = load.rss_mib(server.pid)
    finally:
        server.stop()


def run(znodes: int, sessions: int, seconds: float, say: Callable[[str], None]) -> Report:
    report = Report(load.load_average())
    process.READY_TIMEOUT_S = 300.0
    with tempfile.TemporaryDirectory(prefix="bench-scale-") as scratch, ExitStack() as stack:
        directory = Path(scratch)
        (directory / "never.cfg").write_text(f"maxClientCnxns=0\nsnapCount={NEVER}\n")
        server = Server(directory / "data", directory / "never.out", ["--config", str(directory / "never.cfg")])
        stack.callback(server.stop)
        server.serve()
        say(f"load average {report.load_average:.2f}")
        tree_curves(server, znodes, seconds, report, say)
        session_curves(server, sessions, znodes, seconds, report, say)
        server.stop()
        restarts(directory, seconds, report)
    for name, figure in report.figures.items():
        say(f"{name:<56}{figure:>10,.1f}")
    return report


def curves(title: str, panels: Mapping[str, Mapping[str, Sequence[tuple[int, float]]]]) -> Figure:
    """Draw named curves of (size, value) in panels side by side. A panel's name says what the size counts."""
    figure = Figure(figsize=(9, 3.4), layout="constrained")
    figure.suptitle(title)
    for axes, (size_of, by_name) in zip(figure.subplots(1, len(panels), sharey=True), panels.items(), strict=True):
        for name, points in by_name.items():
            axes.semilogx(*zip(*points, strict=True), "o-", label=name)
        axes.set_xlabel(size_of)
        axes.grid(alpha=0.3)
        axes.legend()
    figure.axes[0].set_ylim(bottom=0)
    return figure


def save_svg(figure: Figure, path: Path) -> None:
    """Save a figure with its labels as text, which a screen reader and a search can find."""
    with rc_context({"svg.fonttype": "none"}):
        figure.savefig(path, format="svg")


def picture(report: Report) -> Figure:
    """Draw CPU time per operation against size, with one panel for znodes and one for sessions."""
    panels: dict[str, dict[str, list[tuple[int, float]]]] = {"znodes": {}, "sessions": {}}
    for name, points in report.curves.items():
        operation, _, beside = name.partition(" beside ")
        panels[beside or "znodes"][operation] = [(point.size, point.cpu_us) for point in points]
    return curves("Processor time of the server per operation, us", panels)


def main(argv: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n\n")[0])
    parser.add_argument("--quick", action="store_true", help="a tenth of the znodes and sessions")
    parser.add_argument("--znodes", type=int, default=1_000_000)
    parser.add_argument("--sessions", type=int, default=10_000)
    parser.add_argument("--seconds", type=float, default=1.0, help="duration of each measurement")
    parser.add_argument("--svg", type=Path, help="draw the curves into this file")
    options = parser.parse_args(argv)
    znodes, sessions = options.znodes, options.sessions
    if options.quick:
        znodes, sessions = znodes // 10, sessions // 10
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if hard < sessions + 100:
        sessions = hard - 100
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, min(hard, sessions + 100)), hard))
    report = run(znodes, sessions, options.seconds, lambda text: print(text, flush=True))
    if options.svg is not None:
        save_svg(picture(report), options.svg)
    return 0


if __name__ == "__main__":
    sys.exit(main())
