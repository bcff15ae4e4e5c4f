"""Runs seeds on all cores, each in a forked child, and prints one line for each. Exits with 1 if a seed fails.

A seed has a history of brokers or of servers, and a short one of recipes. The latter gets a line if it fails, or with
--only recipes or --verbose. After several seeds, stderr shows how often each rare situation has occurred.
"""

import argparse
import gc
import io
import json
import os
import random
import resource
import signal
import sys
import tempfile
import traceback
from collections import Counter
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from types import FrameType

from . import breakages
from .ensemble import breakages as server_breakages
from .recipes import breakages as recipe_breakages
from .system import seams
from .system.kernel import START_S, kernel

BREAKAGES = breakages.BREAKAGES | server_breakages.BREAKAGES | recipe_breakages.BREAKAGES
KINDS = BROKERS, SERVERS, RECIPES = "brokers", "servers", "recipes"
"""The kinds of histories: a whole cluster, the coordination servers with raw clients, or programs that use recipes."""
MODULES = {BROKERS: ".history", SERVERS: ".ensemble.history", RECIPES: ".recipes.history"}
LAST_EVENTS = 40
# A history takes a few seconds. This limit only ends one in which a process loops without yielding, or spins.
CPU_LIMIT_S = 60
PYTHON = os.path.relpath(sys.executable)


def kind_of(seed: int) -> str:
    """Return the kind of the history that a seed has besides that of the recipes."""
    return SERVERS if random.Random(f"kind {seed}").random() < 1 / 3 else BROKERS


def parse_seeds(text: str) -> list[int]:
    seeds = []
    for part in text.split(","):
        first, _, last = part.partition("-")
        if not first.isdecimal() or not (last or first).isdecimal() or int(last or first) < int(first):
            raise argparse.ArgumentTypeError(f"{part!r} is neither a seed nor a range of seeds, such as 1-200")
        seeds += range(int(first), int(last or first) + 1)
    return seeds


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.simulation", description=__doc__)
    parser.add_argument("seeds", type=parse_seeds, help="for example 17, 1-200 or 3,5,10-20")
    parser.add_argument("--verbose", action="store_true", help="print every event")
    parser.add_argument("--first", action="store_true", help="stop at the first seed that fails")
    parser.add_argument("--jobs", type=int, default=os.cpu_count() or 1, help="how many seeds run at once")
    parser.add_argument("--breakage", choices=BREAKAGES, help="run with a known bug, to test the simulation")
    parser.add_argument("--only", choices=KINDS, help="run only the histories of this kind")
    options = parser.parse_args()
    options.histories = [
        (seed, kind) for seed in options.seeds for kind in (kind_of(seed), RECIPES) if options.only in (None, kind)
    ]
    if not options.histories:
        parser.error(f"none of these seeds is a history of {options.only}; give more seeds")
    return options


def compile_codecs() -> None:
    """Generate the codecs of the Kafka messages now, so that not every child has to."""
    from brokerdemo.broker.serving.connection import HANDLERS
    from brokerdemo.kafka.message_codec import reader, writer

    for api in HANDLERS:
        for compiler in (reader, writer):
            for message in (api.request, api.response):
                compiler(message, api.last_version, api.flexible(api.last_version))


def report_of(seed: int, kind: str, options: argparse.Namespace) -> str:
    """Describe the history that has just run."""
    lines = list(kernel.trace) if options.verbose else []
    summary = f"trace={kernel.checksum:08x} events={len(kernel.trace)} seconds={kernel.now - START_S:.1f}"
    if kernel.excused:
        summary += f" excused={','.join(kernel.excused)}"
    if not kernel.failure:
        return "\n".join([*lines, f"seed {seed} ok {summary}"])
    reason, *details = kernel.failure.splitlines()
    lines.append(f"seed {seed} FAILED {summary}: {reason}")
    if not options.verbose:
        details += ["last events:", *kernel.trace[-LAST_EVENTS:]]
    breakage = f" --breakage {options.breakage}" if options.breakage else ""
    details.append(f"replay: {PYTHON} -m tests.simulation {seed} --only {kind}{breakage} --verbose")
    return "\n".join([*lines, *(f"    {line}" for line in details)])


def run_in_child(seed: int, kind: str, report: Path, options: argparse.Namespace) -> None:
    """Run one history, write its report and exit, without running the finalizers of the simulated processes."""

    def finish() -> None:
        kernel.current = None
        report.write_text(json.dumps([report_of(seed, kind, options), kernel.situations]))
        os._exit(1 if kernel.failure else 0)

    def give_up(_signal: int, frame: FrameType | None) -> None:
        kernel.fail(f"no end after {CPU_LIMIT_S} s of CPU time\n{''.join(traceback.format_stack(frame))}")
        finish()

    sys.stderr = io.StringIO()  # a broker that gives up also prints its reason, which the trace has already
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    signal.signal(signal.SIGPROF, give_up)
    signal.setitimer(signal.ITIMER_PROF, CPU_LIMIT_S)
    try:
        os.chdir(report.parent)  # so that the directory's random name is in no message
        import_module(MODULES[kind], __package__).simulate(seed)
    except BaseException:
        kernel.fail(f"the simulation crashed\n{traceback.format_exc()}")
    finally:
        finish()


def run_all(options: argparse.Namespace) -> Iterator[tuple[bool, str, dict[str, int]]]:
    """Yield whether each history has passed, its report and its rare situations, in the order of the seeds."""
    memory = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None
    unstarted = list(enumerate(options.histories))[::-1]
    running: dict[int, tuple[int, tempfile.TemporaryDirectory[str]]] = {}
    results: dict[int, tuple[bool, str, dict[str, int]]] = {}
    try:
        for position in range(len(options.histories)):
            while position not in results:
                while unstarted and len(running) < max(1, options.jobs):
                    index, (seed, kind) = unstarted.pop()
                    directory = tempfile.TemporaryDirectory(prefix="simulation-", dir=memory)
                    if (pid := os.fork()) == 0:
                        run_in_child(seed, kind, Path(directory.name, "report"), options)
                    running[pid] = index, directory
                pid, status = os.wait()
                index, directory = running.pop(pid)
                with directory:
                    report = Path(directory.name, "report")
                    died = "seed {} FAILED: the process of its {} ended with the status {}".format(
                        *options.histories[index], status
                    )
                    results[index] = status == 0, *(json.loads(report.read_text()) if report.exists() else (died, {}))
            yield results.pop(position)
    finally:
        for pid, (_, directory) in running.items():
            os.kill(pid, signal.SIGKILL)
            os.waitpid(pid, 0)
            directory.cleanup()


def main() -> int:
    options = parse_options()
    if os.environ.get("PYTHONHASHSEED") != "0":  # the hashes of strings decide the order of sets
        os.execve(sys.executable, sys.orig_argv, {**os.environ, "PYTHONHASHSEED": "0"})
    gc.disable()  # a collection would finalize objects at moments that depend on more than the seed
    _, open_files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(10_000, open_files_max % (1 << 63)), open_files_max))
    if options.breakage:
        BREAKAGES[options.breakage].install()
    seams.install()
    from . import situations

    for module in MODULES.values():  # once for all children
        import_module(module, __package__)
    if any(kind == BROKERS for _, kind in options.histories):
        compile_codecs()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the children are ended too
    failures, counts = 0, Counter[str]()
    for (_, kind), (has_passed, report, occurred) in zip(options.histories, run_all(options), strict=True):
        counts.update(occurred)
        if kind != RECIPES or options.only or options.verbose or not has_passed:
            print(report, flush=True)
        failures += not has_passed
        if failures and options.first:
            break
    if len(options.seeds) > 1:
        print(situations.table(counts), file=sys.stderr)
    if failures:
        print(
            "stopped" if options.first else f"{failures} of {len(options.histories)} histories failed", file=sys.stderr
        )
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
