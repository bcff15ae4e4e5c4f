"""Compares the locks and queues of `coordination.recipes` with kazoo's, on the same coordination server.

    python -m bench.recipes                  # about seven minutes
    python -m bench.recipes --quick --json

A handover is one release of a lock and its grant to the next client, while all other clients wait. `herd` is
`SimpleLock`, where a release wakes all waiters; `Lock` wakes one. One client fills the queues with 100-byte items and
empties them. The figures are medians over the rounds. All clients run in this process, on the server's machine.
"""

import argparse
import json
import os
import statistics
import sys
import threading
import time
from collections.abc import Callable
from contextlib import AsyncExitStack
from uuid import uuid4

import trio
from kazoo.client import KazooClient

import coordination
from bench.load import load_average, spread
from coordination.recipes import Lock, LockingQueue, Queue, SimpleLock
from coordination.testing.server import serve

ITEM = b"x" * 100
Measure = Callable[[str], float]  # takes a connect string, and returns a rate per second


def our_handovers(kind: type[Lock | SimpleLock], clients: int, handovers: int) -> Measure:
    async def measure(hosts: str) -> float:
        path, times_s = f"/{uuid4().hex}", list[float]()

        async def contend(zk: coordination.Client) -> None:
            while len(times_s) < clients + handovers:
                async with kind(zk, path):
                    times_s.append(time.perf_counter())

        async with AsyncExitStack() as stack:
            all_zk = [await stack.enter_async_context(coordination.connect(hosts)) for _ in range(clients)]
            async with trio.open_nursery() as nursery:
                for zk in all_zk:
                    nursery.start_soon(contend, zk)
        return rate(times_s, clients, handovers)

    return lambda hosts: trio.run(measure, hosts)


def kazoo_handovers(clients: int, handovers: int) -> Measure:
    def measure(hosts: str) -> float:
        path, times_s, connected = f"/{uuid4().hex}", list[float](), threading.Barrier(clients)

        def contend(number: int) -> None:
            zk = KazooClient(hosts)
            zk.start()
            connected.wait()
            lock = zk.Lock(path, str(number))
            while len(times_s) < clients + handovers:
                with lock:
                    times_s.append(time.perf_counter())
            zk.stop()
            zk.close()

        threads = [threading.Thread(target=contend, args=(number,)) for number in range(clients)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        return rate(times_s, clients, handovers)

    return measure


def rate(times_s: list[float], clients: int, handovers: int) -> float:
    """Return the handovers per second, ignoring the first `clients` grants, when not all clients are waiting yet."""
    return handovers / (times_s[clients + handovers - 1] - times_s[clients - 1])


def our_queue(kind: type[Queue | LockingQueue], items: int, *, take: bool) -> Measure:
    async def measure(hosts: str) -> float:
        async with coordination.connect(hosts) as zk:
            queue = kind(zk, f"/{uuid4().hex}")
            began_s = time.perf_counter()
            for _ in range(items):
                await queue.offer(ITEM)
            if take:
                began_s = time.perf_counter()
                for _ in range(items):
                    if isinstance(queue, LockingQueue):
                        async with queue.take():
                            pass
                    else:
                        await queue.take()
            return items / (time.perf_counter() - began_s)

    return lambda hosts: trio.run(measure, hosts)


def kazoo_queue(name: str, items: int, *, take: bool) -> Measure:
    def measure(hosts: str) -> float:
        zk = KazooClient(hosts)
        zk.start()
        queue = getattr(zk, name)(f"/{uuid4().hex}")
        began_s = time.perf_counter()
        for _ in range(items):
            queue.put(ITEM)
        if take:
            began_s = time.perf_counter()
            for _ in range(items):
                assert queue.get() == ITEM
                if name == "LockingQueue":
                    queue.consume()
        took_s = time.perf_counter() - began_s
        zk.stop()
        zk.close()
        return items / took_s

    return measure


def lines(clients: int, handovers: int, items: int) -> list[tuple[str, str, dict[str, Measure]]]:
    """Return the measurements to run: name, unit, and a function for each implementation."""
    found: list[tuple[str, str, dict[str, Measure]]] = []
    for count in (clients, clients * 5):
        both = {"ours": our_handovers(Lock, count, handovers), "kazoo": kazoo_handovers(count, handovers)}
        found.append((f"lock, {count} clients", "handovers/s", both))
        found.append((f"herd, {count} clients", "handovers/s", {"ours": our_handovers(SimpleLock, count, handovers)}))
    for name, kind in (("Queue", Queue), ("LockingQueue", LockingQueue)):
        for take in (False, True):
            both = {"ours": our_queue(kind, items, take=take), "kazoo": kazoo_queue(name, items, take=take)}
            found.append((f"{name} {'take' if take else 'put'}", "items/s", both))
    return found


def main(argv: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--quick", action="store_true", help="fewer and shorter rounds")
    parser.add_argument("--tiny", action="store_true", help="minimal sizes, as a smoke test")
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--only", default="", metavar="PREFIX", help="only the lines that begin with it, such as lock")
    options = parser.parse_args(argv)
    rounds = 1 if options.tiny else 3 if options.quick else 7
    sizes = (2, 3, 5) if options.tiny else (10, 100, 200) if options.quick else (10, 500, 1000)
    results = []
    with serve() as server:
        for name, unit, contenders in lines(*sizes):
            if not name.startswith(options.only):
                continue
            values: dict[str, list[float]] = {who: [] for who in contenders}
            for _ in range(rounds):
                for who, measure in contenders.items():
                    values[who].append(measure(server.connect))
            medians = {who: round(statistics.median(rates), 1) for who, rates in values.items()}
            results.append({"name": name, "unit": unit, "medians": medians, "n": rounds})
            if not options.json:
                shown = "   ".join(f"{who} {spread(rates)}" for who, rates in values.items())
                print(f"{name:<24}{unit:<14}{shown}", flush=True)
    load = {"load_average": load_average(), "cores": os.cpu_count()}
    if options.json:
        print(json.dumps({"schema": "brokerdemo.bench.recipes/1", **load, "lines": results}))
    else:
        print(f"n = {rounds}, load average {load['load_average']:.2f}, {load['cores']} cores")
    return 0


if __name__ == "__main__":
    sys.exit(main())
