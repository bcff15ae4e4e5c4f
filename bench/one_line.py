"""Runs `certify` on services that use various clients and frameworks, here and on Apache Kafka 4.4.

    python -m bench.one_line [--on 4.4 like-kafka] [--services NAME ...] [-- OPTION OF CERTIFY ...]

A relay should fail here if it fails in any fault of `bench.like_kafka`, which counts the outputs independently. For
the services of `bench.shapes`, the table has the truth of the same run, and whether the verdict agrees with it.
docs/performance.md has the results.
"""

import argparse
import json
import os
import shlex
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from bench import kafka_peer, like_kafka, relays, shapes
from bench.shapes import truth

SYSTEMS = ("4.4", "like-kafka")
RELAYS = (
    "sarama_relay",
    "kafka_go_relay",
    "kafkajs_relay",
    "franz_deadline_5s_relay",
    "sarama_20_retries",
    "sarama_careful_relay",
    "kafka_go_careful_relay",
    "kafkajs_careful_relay",
    "franz_careful_relay",
)


class Shape(NamedTuple):
    """A program of `bench.shapes`, its truth, and the options that a new user would give to `certify`."""

    program: str
    truth: truth.Truth
    options: str
    variants: tuple[str, ...] = ("healthy", "lossy")


_TOPICS = "--reads NAME-in --writes NAME-out"
_ORDERS = f"{_TOPICS} --feed-from orders.jsonl"
_PAYMENTS = "--reads NAME-payments --feed-from payments_by_id.txt"
SHAPES = {
    "spring": Shape("spring", truth.invoices, f"{_ORDERS} --header __TypeId__=billing.Order"),
    "filter": Shape("streams_filter", truth.large_orders, _ORDERS),
    "count": Shape("streams_count", truth.totals, f"{_TOPICS} --feed-from orders_by_customer.txt -K :"),
    "join": Shape("streams_join", truth.paid_orders, f"{_TOPICS} --feed-from orders_by_id.txt {_PAYMENTS} -K :"),
    "avro": Shape("avro", truth.avro_invoices, f"{_ORDERS} --encode 'PYTHON python/schemas.py'"),
    "idempotent": Shape("idempotent", truth.invoices, _ORDERS),
    # All five ids are billed before the first fault, so a lossy variant would have nothing to lose.
    "fixed_ids": Shape("idempotent", truth.invoices, f"{_TOPICS} --feed-from fixed_orders.jsonl", ("healthy",)),
    "sink": Shape("sink", truth.rows, "--reads NAME-in --feed-from orders.jsonl --check 'PYTHON python/check_sink.py'"),
}
VARIANTS = {f"{name}_{variant}": (shape, variant) for name, shape in SHAPES.items() for variant in shape.variants}


def certify(words: Sequence[str], directory: Path) -> tuple[str, str]:
    """Return the verdict of `certify`, and a summary with the faults that failed. The table goes to stderr."""
    line = [sys.executable, "-m", "brokerdemo", "certify", *words, "--json"]
    result = json.loads(subprocess.run(line, cwd=directory, stdout=subprocess.PIPE).stdout)
    if "error" in result:
        return "error", result["error"]["what"]
    failures = [
        f"{fault['fault']} ({fault['lost']} lost)".removesuffix(" (None lost)")
        for fault in result["faults"]
        if not fault["survived"]
    ]
    return result["verdict"], ", ".join([result["verdict"], *failures])


def certify_relay(name: str, options: Sequence[str], directory: Path) -> list[str]:
    """Return the cells of a relay's row: its verdict, and no truth."""
    command = f"{shlex.join(relays.command_of(name))} {{bootstrap}} {name}"
    if like_kafka.SERVICES[name].reads_topic:
        words = [command, f"--reads={name}-in"]
    else:  # it takes its orders from stdin
        os.mkfifo(directory / "orders")
        words = [f"{command} <> orders", "--feed-command=cat 1<> orders"]
    _, summary = certify([*words, f"--writes={name}-out", *options], directory)
    return [summary, "", ""]


def certify_shape(name: str, options: Sequence[str], directory: Path) -> list[str]:
    """Return the cells of the row of a service in `VARIANTS`: its verdict, the truth, and whether they agree."""
    shape, variant = VARIANTS[name]
    command = shapes.install(shape.program, name, variant, directory)
    words = [
        word.replace("PYTHON", shlex.quote(sys.executable)) for word in shlex.split(shape.options.replace("NAME", name))
    ]
    with truth.Witness(name, directory) as witness:
        verdict, summary = certify([witness.wrap(command), *words, *options], directory)
    missing, expected = shape.truth(witness.seen)
    if not expected or verdict not in ("passed", "failed"):
        agreement = "undecided"
    else:
        agreement = "yes" if (verdict == "failed") == bool(missing) else "NO"
    return [summary, f"{missing} of {expected} missing", agreement]


def main(argv: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--on", nargs="+", choices=SYSTEMS, default=SYSTEMS)
    names, default = [*like_kafka.SERVICES, *VARIANTS], [*RELAYS, *VARIANTS]
    parser.add_argument(
        "--services", nargs="+", choices=names, default=default, metavar="NAME", help=", ".join(default)
    )
    parser.add_argument("options", nargs="*", metavar="OPTION", help="for certify, such as --fault output_outage")
    arguments = parser.parse_args(argv)
    print("| system | service | verdict | truth | they agree | seconds |\n|---|---|---|---|---|---|")
    for system in arguments.on:
        with ExitStack() as stack:
            options = [*arguments.options]
            if system == "4.4":
                kafka = stack.enter_context(kafka_peer.with_kraft())
                external = {"bootstrap": kafka.bootstrap, **stack.enter_context(kafka.shell_commands())}
                options += [f"--{option}={value}" for option, value in external.items()]
            for name in arguments.services:
                began_s = time.monotonic()
                with tempfile.TemporaryDirectory() as directory:
                    cells = (certify_shape if name in VARIANTS else certify_relay)(name, options, Path(directory))
                print(f"| {system} | {name} | {' | '.join(cells)} | {time.monotonic() - began_s:.0f} |", flush=True)
    return 0


if __name__ == "__main__":
    raise SystemExit(main())
