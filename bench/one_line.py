"""Runs the short form of `certify` on services of `bench.like_kafka`, here and on Apache Kafka 4.3.

    python -m bench.one_line [--on 4.3 like-kafka] [--services NAME ...]

A service should fail here if it fails in any fault of `bench.like_kafka`, which counts the outputs independently.
docs/certify.md has the results.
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

from bench import kafka_peer, like_kafka, relays

SYSTEMS = ("4.3", "like-kafka")
SERVICES = (
    "sarama_relay", "kafka_go_relay", "kafkajs_relay", "franz_deadline_5s_relay", "sarama_20_retries",
    "sarama_careful_relay", "kafka_go_careful_relay", "kafkajs_careful_relay", "franz_careful_relay",
)  # fmt: skip


def certify(name: str, options: Sequence[str]) -> str:
    """Return the verdict on a service, with the faults that it has not survived. The table goes to stderr."""
    command = f"{shlex.join(relays.command_of(name))} {{bootstrap}} {name}"
    with tempfile.TemporaryDirectory() as directory:
        if like_kafka.SERVICES[name].reads_topic:
            words = [command, f"--reads={name}-in"]
        else:  # it takes its orders from stdin
            os.mkfifo(f"{directory}/orders")
            words = [f"{command} <> orders", "--feed-command=cat 1<> orders"]
        line = [sys.executable, "-m", "brokerdemo", "certify", *words, f"--writes={name}-out", "--json", *options]
        result = json.loads(subprocess.run(line, cwd=directory, stdout=subprocess.PIPE).stdout)
    if "error" in result:
        return result["error"]["what"]
    failures = [f"{one['fault']} ({one['lost']} lost)" for one in result["faults"] if not one["survived"]]
    return ", ".join([result["verdict"], *failures])


def main(argv: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--on", nargs="+", choices=SYSTEMS, default=SYSTEMS)
    parser.add_argument("--services", nargs="+", default=SERVICES, metavar="NAME")
    arguments = parser.parse_args(argv)
    print("| system | service | verdict | seconds |\n|---|---|---|---|")
    for system in arguments.on:
        with ExitStack() as stack:
            options = {}
            if system == "4.3":
                kafka = stack.enter_context(kafka_peer.with_kraft())
                options = {"bootstrap": kafka.bootstrap, **stack.enter_context(kafka.shell_commands())}
            for name in arguments.services:
                began_s = time.monotonic()
                verdict = certify(name, [f"--{option}={value}" for option, value in options.items()])
                print(f"| {system} | {name} | {verdict} | {time.monotonic() - began_s:.0f} |", flush=True)
    return 0


if __name__ == "__main__":
    raise SystemExit(main())
