"""Measures how many planted bugs `brokerdemo explore` finds, whether it passes healthy programs, and its duration.

    python -m bench.explore [--only WORD] [--repeat N] [--json]
    python -m bench.explore --against COMMIT

A program with a bug is explored until its first failure. The reported fault point is then rerun `--repeat` times, and
must fail each time. A healthy program is explored completely.

The row `examples/postgres` explores the PostgreSQL example, and then `billing.py` without its bug. It is right if both
pass, and the first takes at most 1.5 times as long as the second. It is skipped if PostgreSQL is not installed.

With `--against`, a few of the programs are explored by that commit and by this checkout in turn.
"""

import argparse
import json
import os
import shlex
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

from bench import postgres
from bench.commits import ROOT, exported

ORDERS = ("--topic", "orders:2", "--topic", "invoices:2", "--feed", "12")


def _command(module: str, variant: str) -> str:
    return shlex.join([sys.executable, "-m", f"bench.{module}", variant])


OPTIONS = {
    "programs.billing": ORDERS,
    "programs.payments": ("--topic", "payments:1"),
    "programs.ledger": (*ORDERS, "--check", _command("programs.ledger", "check")),
    "programs.shipping": (
        *ORDERS,
        "--setup",
        _command("programs.shipping", "setup"),
        "--check",
        _command("programs.shipping", "check"),
    ),
}
"""The `explore` options that provide input, by module. The other programs expect JSON with keys."""


class Program(NamedTuple):
    """A program of the corpus. `once` is true if it promises to write each record exactly once."""

    module: str
    variant: str
    has_bug: bool = True
    once: bool = False

    def __str__(self) -> str:
        return f"{self.module}/{self.variant}"


CORPUS = (
    Program("programs.billing", "healthy", has_bug=False),
    Program("programs.billing", "consumer_protocol", has_bug=False),
    Program("programs.billing", "dead_letters", has_bug=False),
    Program("programs.billing", "transactions", has_bug=False, once=True),
    Program("programs.payments", "healthy", has_bug=False, once=True),
    Program("programs.ledger", "healthy", has_bug=False),
    Program("programs.shipping", "healthy", has_bug=False),
    Program("programs.totals", "healthy", has_bug=False),
    Program("services.with_aiokafka", "healthy", has_bug=False),
    Program("services.with_kafka_python", "healthy", has_bug=False),
    Program("programs.billing", "commit_first"),
    Program("programs.billing", "auto_commit"),
    Program("programs.billing", "flush_times_out"),
    Program("programs.billing", "starts_at_end"),
    Program("programs.billing", "offsets_outside_transaction", once=True),
    Program("programs.billing", "off_by_one", once=True),
    Program("programs.billing", "no_rewind_after_abort", once=True),
    Program("programs.payments", "acks_1"),
    Program("programs.payments", "ignores_errors"),
    Program("programs.payments", "no_idempotence", once=True),
    Program("programs.payments", "resends_after_timeout", once=True),
    Program("programs.ledger", "commit_first"),
    Program("programs.ledger", "books_twice"),
    Program("programs.totals", "state_in_memory"),
    Program("programs.totals", "commits_on_revoke"),
    Program("programs.totals", "commits_on_shutdown"),
    Program("programs.totals", "few_retries"),
    Program("services.with_aiokafka", "acks_1"),
    Program("services.with_aiokafka", "fire_and_forget"),
    Program("services.with_aiokafka", "task_dies"),
    Program("services.with_kafka_python", "commit_first"),
    Program("services.with_kafka_python", "ignores_timeouts"),
)
TIMED: tuple[tuple[Program, *tuple[str, ...]], ...] = (
    (Program("programs.billing", "healthy"),),
    (Program("programs.billing", "commit_first"), "--first"),
    (Program("programs.ledger", "healthy"),),
    (Program("programs.ledger", "healthy"), "--jobs", "8"),
    (Program("programs.shipping", "healthy"),),
)
"""The explorations that `--against` compares, with their options. The ledger has a `--check`, and so takes turns."""
POSTGRES = "examples/postgres"
POSTGRES_RATIO_MAX = 1.5
"""A setup, a check and a destination may make an exploration this much slower than one from topic to topic."""


def explore(program: Program, *more: str, checkout: Path = ROOT) -> dict[str, Any]:
    """Explore a program, and return the JSON result with the exit code and the duration of the whole command."""
    command = _command(program.module, program.variant)
    with tempfile.TemporaryDirectory() as directory:
        feed = Path(directory, "orders.jsonl")
        feed.write_text("".join(f'{key}:{{"id": {{n}}, "items": 2}}\n' for key in ("anna", "bert", "carl", "dora")))
        options = [
            *OPTIONS.get(program.module, (*ORDERS, "--feed-from", str(feed), "-K", ":")),
            *["--once"] * program.once,
        ]
        return explore_command(command, [*options, *more], checkout, SHIPPING_DATABASE=f"{directory}/shipping.db")


def explore_command(command: str, options: Sequence[str], checkout: Path = ROOT, **variables: str) -> dict[str, Any]:
    """Run the `explore` of a checkout. $PYTHONPATH makes the clusters that it starts use that checkout too."""
    with tempfile.TemporaryDirectory() as home:
        start_s = time.monotonic()
        done = subprocess.run(
            [sys.executable, "-P", "-m", "brokerdemo", "explore", command, *options, "--json"],
            cwd=ROOT,
            env={**os.environ, **variables, "BROKERDEMO_HOME": home, "PYTHONPATH": str(checkout)},
            capture_output=True,
            text=True,
            check=False,
        )
    seconds = round(time.monotonic() - start_s, 1)
    return {
        "points": [],
        **json.loads(done.stdout or "{}"),
        "exit_code": done.returncode,
        "seconds": seconds,
        "text": done.stderr,
    }


def measure(program: Program, repeat: int) -> dict[str, Any]:
    result = explore(program, "--first")
    found = next((point["smallest"] for point in result["points"] if point["status"] == "failed"), None)
    again = [explore(program, "--at", found)["exit_code"] == 10 for _ in range(repeat) if found]
    return {
        "program": str(program),
        "has_bug": program.has_bug,
        "is_right": result["exit_code"] == (10 if program.has_bug else 0) and all(again),
        "found_at": found,
        "failed_again": again,
        "points": len(result["points"]),
        "seconds": result["seconds"],
        "text": result["text"],
    }


def measure_postgres(binaries: Path) -> dict[str, Any]:
    """Explore the PostgreSQL example and the corrected `billing.py` completely, and compare their durations."""
    python = shlex.quote(sys.executable)
    with postgres.server(binaries) as (address, variables):
        command = f"{python} examples/explore/postgres/archive.py {{bootstrap}} {{destination}} $BROKERDEMO_RUN"
        sink = explore_command(command, postgres.example_options(address), ROOT, **variables)
    with tempfile.TemporaryDirectory() as directory:
        source = (ROOT / "examples/explore/billing.py").read_text()
        fixed = Path(directory, "billing.py")
        fixed.write_text(source.replace("commit()\n        producer.flush()", "producer.flush()\n        commit()"))
        billing = explore_command(f"{python} {shlex.quote(str(fixed))} {{bootstrap}}", ORDERS)
    ratio = round(sink["seconds"] / billing["seconds"], 2)
    return {
        "program": POSTGRES,
        "has_bug": False,
        "is_right": sink["exit_code"] == billing["exit_code"] == 0 and ratio <= POSTGRES_RATIO_MAX,
        "found_at": None,
        "failed_again": [],
        "points": len(sink["points"]),
        "seconds": sink["seconds"],
        "billing_seconds": billing["seconds"],
        "ratio": ratio,
        "text": sink["text"] + billing["text"],
    }


def measure_all(words: Sequence[str], repeat: int) -> Iterator[dict[str, Any]]:
    """Yield the row of each program that has one of these words in its name."""
    for program in CORPUS:
        if any(word in str(program) for word in words):
            yield measure(program, repeat)
    if any(word in POSTGRES for word in words):
        if binaries := postgres.programs():
            yield measure_postgres(binaries)
        else:
            print(f"{POSTGRES} is skipped: {postgres.MISSING}", file=sys.stderr)


def compare_with(commit: str) -> None:
    """Print how long this checkout takes, relative to an earlier commit, for a whole exploration and a first bug."""
    with exported(commit) as earlier:
        for program, *options in TIMED:
            before, now = (explore(program, *options, checkout=checkout) for checkout in (earlier, ROOT))
            results = [f"{len(result['points'])} points in {result['seconds']:.0f} s" for result in (now, before)]
            ratio = now["seconds"] / before["seconds"]
            print(f"{' '.join([str(program), *options])}: {results[0]}; {commit}: {results[1]}; ratio {ratio:.2f}")


def summary(rows: Sequence[dict[str, Any]]) -> str:
    bugs, healthy = ([row for row in rows if row["has_bug"] is has_bug] for has_bug in (True, False))
    lines = []
    if bugs:
        again = [failed for row in bugs for failed in row["failed_again"]]
        found, seconds = sum(bool(row["found_at"]) for row in bugs), median(row["seconds"] for row in bugs)
        lines.append(f"bugs found: {found} of {len(bugs)}, after a median of {seconds:.0f} s")
        lines.append(f"printed points that failed again: {sum(again)} of {len(again)} runs")
    if healthy:
        passed, points = (sum(row[field] for row in healthy) for field in ("is_right", "points"))
        seconds = median(row["seconds"] for row in healthy)
        lines.append(f"healthy programs passed: {passed} of {len(healthy)}, {points} points, median {seconds:.0f} s")
    for row in rows:
        if row["program"] == POSTGRES:
            times = f"{row['seconds']:.0f} s, billing.py without its bug {row['billing_seconds']:.0f} s"
            lines.append(f"PostgreSQL example: {times}, ratio {row['ratio']:.2f} (at most {POSTGRES_RATIO_MAX})")
    return "\n".join(lines)


def main(argv: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", action="append", metavar="WORD", help="only programs with this in their name")
    parser.add_argument("--repeat", type=int, default=3, help="how often each printed point is run again (3)")
    parser.add_argument("--json", action="store_true", help="one JSON object")
    parser.add_argument("--against", metavar="COMMIT", help="compare the duration with this commit's")
    options = parser.parse_args(argv)
    if options.against:
        compare_with(options.against)
        return 0
    rows = []
    for row in measure_all(options.only or [""], options.repeat):
        rows.append(row)
        outcome = row["found_at"] or f"{row['points']} points"
        print(f"{row['program']:<48}{row['seconds']:>6.1f} s  {outcome}", file=sys.stderr)
        if not row["is_right"]:
            print(f"WRONG (failed again: {row['failed_again']})\n{row['text']}", file=sys.stderr)
    print(json.dumps({"schema": "brokerdemo.bench.explore/1", "programs": rows}) if options.json else summary(rows))
    return 0 if all(row["is_right"] for row in rows) else 1


if __name__ == "__main__":
    sys.exit(main())
