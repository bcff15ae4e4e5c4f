"""Measures how voters and observers affect an ensemble's performance, and the replacement of a member under load.

    python -m bench.ensemble_members           # two minutes
    python -m bench.ensemble_members --tiny    # minimal sizes, as a smoke test
    python -m bench.ensemble_members --json    # one JSON object

A write waits for the disks of a quorum, so each voter makes it a little slower. An observer does not slow it down, and
receives one message for each write; a follower receives two and sends one. Every member serves reads, but here all
members share the CPUs of one machine, so the read rate does not grow.
"""

import argparse
import json
import logging
import os
import random
import statistics
import sys
import threading
import time
from collections.abc import Sequence
from dataclasses import asdict, dataclass

from bench import load
from bench.ensemble_faults import RECONFIG_SETTINGS, Admin
from coordination.testing import apache
from coordination.testing.raw_client import create
from coordination.testing.server import member_command

SHAPES = ((1, 0), (3, 0), (5, 0), (3, 1), (3, 2))
"""The ensembles to measure, as (voters, observers)."""
CLIENTS_PER_MEMBER, WINDOW = 4, 20


@dataclass(frozen=True)
class Shape:
    """The results for an ensemble with a given number of voters and observers."""

    voters: int
    observers: int
    write_ms: float
    """The median latency of sequential writes at the leader."""
    reads_per_s: float
    """The read rate, summed over all members."""
    to_follower: float | None
    to_observer: float | None
    """The number of messages that the leader sends to an observer for each write; `to_follower` likewise."""


@dataclass(frozen=True)
class Replacement:
    """The results for replacing a member that has lost its disk, while a client writes."""

    replaced_ms: float
    """The time from the kill of the old member until its replacement is a voter."""
    longest_write_ms: float


def measure(voters: int, observers: int, seconds: float, writes: int) -> Shape:
    with apache.ensemble(voters, observers=observers, program=member_command) as ensemble:
        leader = ensemble.leader()
        load.prepare(leader.port)
        before = [_messages(member) for member in ensemble.members]
        write_us = load.latencies_us(leader.port, load.writes(), writes)
        sent = [(_messages(each) - old) / writes for each, old in zip(ensemble.members, before, strict=True)]
        followers = [
            each for each, member in zip(sent[:voters], ensemble.members, strict=False) if member is not leader
        ]
        ports = [member.port for member in ensemble.members]
        rate = load.run(ports, load.reads(), len(ports) * CLIENTS_PER_MEMBER, WINDOW, seconds)
        return Shape(
            voters,
            observers,
            round(statistics.median(write_us) / 1000, 2),
            round(rate.per_second),
            round(statistics.mean(followers), 1) if followers else None,
            round(statistics.mean(sent[voters:]), 1) if observers else None,
        )


def _messages(member: apache.Member) -> int:
    """Return the number of proposals and commits that a member has received."""
    lines = dict(line.split("\t") for line in apache.ask(member.port, "mntr").splitlines())
    return sum(int(lines.get(f"zk_learner_{kind}_received_count", 0)) for kind in ("proposal", "commit"))


def replace_under_load() -> Replacement:
    with apache.ensemble(3, program=member_command, tick_time_ms=500, settings=RECONFIG_SETTINGS) as ensemble:
        leader, done = ensemble.leader(), threading.Event()
        lost = next(member for member in ensemble.members if member is not leader)
        took_ms: list[float] = []

        def write() -> None:
            with load.connect(leader.port) as client:
                while not done.is_set():
                    began = time.perf_counter()
                    if client.error_codes(create(f"/write-{len(took_ms)}")) != [0]:
                        raise load.Failed("a write failed while a follower was replaced")
                    took_ms.append((time.perf_counter() - began) * 1000)

        thread = threading.Thread(target=write)
        thread.start()
        try:
            admin = Admin(ensemble)
            began = time.perf_counter()
            admin.replace(lost, random.Random())
            replaced_ms = (time.perf_counter() - began) * 1000
            admin.client.stop()
            admin.client.close()
        finally:
            done.set()
            thread.join()
        return Replacement(round(replaced_ms), round(max(took_ms), 1))


def main(argv: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--tiny", action="store_true", help="minimal sizes, as a smoke test")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args(argv)
    shapes, seconds, writes = (SHAPES[3:4], 0.1, 20) if options.tiny else (SHAPES, 3.0, 1000)
    logging.getLogger("kazoo").setLevel(logging.CRITICAL)  # kazoo logs every lost connection
    found = []
    for voters, observers in shapes:
        print(f"{voters} voters, {observers} observers", file=sys.stderr, flush=True)
        found.append(measure(voters, observers, seconds, writes))
    replacement = replace_under_load()
    if options.json:
        print(
            json.dumps(
                {
                    "schema": "brokerdemo.bench.ensemble_members/1",
                    "shapes": [asdict(each) for each in found],
                    "replacement": asdict(replacement),
                    "processors": os.cpu_count(),
                }
            )
        )
        return 0
    print(
        f"{'voters':>6}{'observers':>11}{'write, ms':>11}{'reads/s':>10}{'messages per write: to a follower':>35}"
        f"{'to an observer':>16}"
    )
    for each in found:
        messages = (f"{value:.1f}" if value is not None else "-" for value in (each.to_follower, each.to_observer))
        follower, observer = messages
        print(
            f"{each.voters:>6}{each.observers:>11}{each.write_ms:>11.2f}{each.reads_per_s:>10.0f}{follower:>35}"
            f"{observer:>16}"
        )
    print(
        f"a follower replaced by a new machine in {replacement.replaced_ms:.0f} ms; "
        f"the longest write meanwhile took {replacement.longest_write_ms:.1f} ms"
    )
    print(f"{os.cpu_count()} processors, load average {load.load_average():.1f}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
