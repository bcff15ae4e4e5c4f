"""Compares an ensemble of three coordination servers with one of Apache ZooKeeper.

    python -m bench.ensemble             # a few minutes; the comparison needs Java and Maven
    python -m bench.ensemble --quick     # fewer and shorter rounds
    python -m bench.ensemble --no-peer   # without Apache ZooKeeper
    python -m bench.ensemble --json      # one JSON object

It measures the time from `kill -9` of the leader to the next write through a surviving member, pipelined reads and
durable writes through a follower and through the leader, the time from the start to the first write, and memory. All
members and the load generator share one machine and its disk.
"""

import argparse
import json
import statistics
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack

from bench import load
from coordination.testing import apache
from coordination.testing.raw_client import create
from coordination.testing.server import member_command

OURS, PEER = "ours", "zookeeper"
SURVIVOR_TIMEOUT_S = 30.0


def failover_ms(ensemble: apache.Ensemble) -> float:
    """Kill the leader, and return the ms until a write through one of the surviving members succeeds."""
    leader = ensemble.leader()
    survivors = [member for member in ensemble.members if member is not leader]
    began = time.perf_counter()
    leader.kill()
    while time.perf_counter() - began < SURVIVOR_TIMEOUT_S:
        for member in survivors:
            try:
                client = load.connect(member.port)
            except OSError, EOFError, load.Failed:
                continue
            try:
                if client.error_codes(create(f"/after-{time.monotonic_ns()}")) == [0]:
                    took_ms = (time.perf_counter() - began) * 1000
                    leader.restart()
                    return took_ms
            except OSError, EOFError:
                continue
            finally:
                client.close()
    raise load.Failed("no survivor took a write")


def measure(rounds: int, seconds: float, kills: int, *, with_peer: bool) -> dict[str, dict[str, list[float]]]:
    """Return the measured values, one for each round, by measurement and by server."""
    found: dict[str, dict[str, list[float]]] = {}

    def add(name: str, server: str, value: float) -> None:
        found.setdefault(name, {}).setdefault(server, []).append(round(value, 1))

    programs = {OURS: member_command, **({PEER: apache.java_command} if with_peer else {})}
    with ExitStack() as stack:
        ensembles: dict[str, apache.Ensemble] = {}
        for server, program in programs.items():
            began = time.perf_counter()
            ensembles[server] = stack.enter_context(apache.ensemble(3, program=program))
            load.prepare(ensembles[server].leader().port)
            add("start to the first write, ms", server, (time.perf_counter() - began) * 1000)
        for _ in range(rounds):
            for server, ensemble in ensembles.items():
                leader = ensemble.leader()
                follower = next(member for member in ensemble.members if member is not leader)
                for place, member in (("leader", leader), ("follower", follower)):
                    for kind, workload in (("reads", load.reads()), ("writes", load.writes())):
                        rate = load.run(member.port, workload, clients=10, window=20, seconds=seconds)
                        add(f"{kind}/s at a {place}", server, rate.per_second)
        for server, ensemble in ensembles.items():
            add("memory of a member, MiB", server, max(load.rss_mib(member.pid) for member in ensemble.members))
        for _ in range(kills):
            for server, ensemble in ensembles.items():
                add("kill -9 of the leader to the next write, ms", server, failover_ms(ensemble))
    return found


def main(argv: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.ensemble", description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--quick", action="store_true", help="fewer and shorter rounds")
    parser.add_argument("--tiny", action="store_true", help="minimal sizes, as a smoke test")
    parser.add_argument("--no-peer", action="store_true", help="do not measure Apache ZooKeeper")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args(argv)
    say: Callable[[str], None] = lambda text: print(text, file=sys.stderr, flush=True)  # noqa: E731
    missing = "not asked for" if options.no_peer else apache.why_unavailable()
    rounds, seconds, kills = (1, 0.2, 1) if options.tiny else (2, 1.0, 5) if options.quick else (5, 3.0, 15)
    if missing and not options.no_peer:
        say(f"without Apache ZooKeeper: {missing}")
    found = measure(rounds, seconds, kills, with_peer=missing is None)
    medians = {
        name: {server: statistics.median(values) for server, values in by_server.items()}
        for name, by_server in found.items()
    }
    if options.json:
        load_average = load.load_average()
        print(
            json.dumps(
                {
                    "schema": "brokerdemo.bench.ensemble/1",
                    "medians": medians,
                    "values": found,
                    "peer_missing_because": missing,
                    "load_average": load_average,
                }
            )
        )
        return 0
    print(f"{'median of n':<46}{'n':>4}{OURS:>12}{PEER:>12}")
    for name, by_server in medians.items():
        peer = f"{by_server[PEER]:>12.1f}" if PEER in by_server else f"{'-':>12}"
        print(f"{name:<46}{len(found[name][OURS]):>4}{by_server[OURS]:>12.1f}{peer}")
    print(f"load average {load.load_average():.1f}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
