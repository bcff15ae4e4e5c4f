"""Measures what the verification of logs costs, and how long a large log takes to start, check and repair.

    python -m bench.damage           # two minutes
    python -m bench.damage --quick

confluent-kafka reads one partition from two clusters in turn. The one with `--like-kafka` does not verify a consumer's
batches. Then a follower is killed and restarted, and a bit is flipped at the end of its log, which only its background
check can find.
"""

import argparse
import os
import statistics
import sys
import time
from pathlib import Path

from confluent_kafka.admin import AdminClient, NewTopic

from bench.failover import Cluster, running
from bench.load import load_average, spread
from bench.throughput import consume, produce

RECORD_BYTES = (1024, 100)
PATIENCE_S = 600


def fill(cluster: Cluster, topic: str, records: int, record_bytes: int) -> None:
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap(), "log_level": 0})
    admin.create_topics([NewTopic(topic, 1, replica_assignment=[[1, 2, 3]])])[topic].result()
    produce(cluster.bootstrap(), topic, records, bytes(record_bytes))


def read_s(bootstrap: str, topic: str, records: int) -> float:
    began_s = time.perf_counter()
    consume(bootstrap, topic, records)
    return time.perf_counter() - began_s


def restart_ms(cluster: Cluster) -> float:
    """Kill broker 3, and return how long it then takes to start and to join all its ISRs."""
    cluster.run("kill", "3")
    began_s = time.perf_counter()
    cluster.run("restart", "3")
    return (time.perf_counter() - began_s) * 1000


def repair_s(cluster: Cluster, topic: str) -> tuple[float, float]:
    """Damage the log of broker 3. Return the time until it has noticed, and the further time until it is whole."""
    (data_dir,) = (broker["data_dir"] for broker in cluster.status()["brokers"] if broker["id"] == 3)
    path = max(Path(data_dir, f"{topic}-0").glob("*.log"), key=lambda path: path.stat().st_size)
    with path.open("r+b") as file:
        file.seek(-100, os.SEEK_END)
        file.write(b"\xff")
    damaged_ns = time.monotonic_ns()
    while time.monotonic_ns() - damaged_ns < PATIENCE_S * 1e9:
        times_ns = {event["event"]: event["t_ns"] for event in cluster.events()}
        if "log_repaired" in times_ns:
            found_ns = times_ns["log_damaged"]
            return (found_ns - damaged_ns) / 1e9, (times_ns["log_repaired"] - found_ns) / 1e9
        time.sleep(1)
    raise TimeoutError(f"the damage was not repaired within {PATIENCE_S} s")


def main(argv: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--quick", action="store_true", help="one short round")
    rounds, records = (1, 5000) if parser.parse_args(argv).quick else (9, 500_000)
    print(f"load average {load_average():.2f}, medians of {rounds} rounds")
    with running(3) as verifying:
        empty_ms = [restart_ms(verifying) for _ in range(rounds)]
        with running(3, like_kafka=True) as trusting:
            for record_bytes in RECORD_BYTES:
                topic, clusters = f"of-{record_bytes}", (trusting, verifying)
                for cluster in clusters:
                    fill(cluster, topic, records, record_bytes)
                addresses = [cluster.bootstrap() for cluster in clusters]
                times_s = [[read_s(address, topic, records) for address in addresses] for _ in range(rounds)]
                ratios = [unverified_s / verified_s for unverified_s, verified_s in times_s]
                print(f"throughput with verification, records of {record_bytes} bytes: {spread(ratios, 2)}")
        full_ms = [restart_ms(verifying) for _ in range(rounds)]
        ratio = statistics.median(full_ms) / statistics.median(empty_ms)
        print(f"time of a restart with the records, relative to one without: {ratio:.2f}")
        found_s, repaired_s = repair_s(verifying, f"of-{RECORD_BYTES[0]}")
        megabytes = records * RECORD_BYTES[0] / 1e6
        print(f"a log of {megabytes:.0f} MB: damage found after {found_s:.1f} s, repaired {repaired_s:.1f} s later")
    return 0


if __name__ == "__main__":
    sys.exit(main())
