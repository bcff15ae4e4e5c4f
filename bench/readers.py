"""Compares the stalls that `timeline` reports with those that stock consumers measure themselves.

    python -m bench.readers                    # every kind of fault: about 3 minutes
    python -m bench.readers kill_leader --show # some kinds, with their timelines

A producer writes 20 records a second to each of three partitions. Each library reads them as a group of its own. A
consumer's stall is the longest time between two of its records of a partition. The exit code is 1 if a reported stall
differs from that by more than 10% and 200 ms. No stall is right if that time is close to the usual one.
"""

import argparse
import asyncio
import itertools
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

GROUPS = ("confluent", "confluent-848", "aiokafka", "kafka-python")
TOPIC, PARTITIONS, SESSION_MS = "orders", 3, 6000


def produce(bootstrap: str) -> None:
    from confluent_kafka import Producer

    producer = Producer(
        {"bootstrap.servers": bootstrap, "client.id": "shop", "enable.idempotence": True, "log_level": 0}
    )
    began_s = time.monotonic()
    for number in itertools.count():
        for partition in range(PARTITIONS):
            producer.produce(TOPIC, b"paid", partition=partition)
        producer.poll(0)
        time.sleep(max(0, began_s + number / 20 - time.monotonic()))


def consume(bootstrap: str, group: str) -> None:
    """Print the time, the partition and the offset of each record."""

    def note(partition: int | None, offset: int | None) -> None:
        os.write(1, f"{time.monotonic_ns()} {partition} {offset}\n".encode())  # at once: members share a file

    settings: dict[str, Any] = {"bootstrap_servers": bootstrap, "group_id": group, "client_id": group}
    settings |= {"isolation_level": "read_committed", "session_timeout_ms": SESSION_MS, "heartbeat_interval_ms": 1000}
    if group == "aiokafka":
        from aiokafka import AIOKafkaConsumer

        async def read() -> None:
            async with AIOKafkaConsumer(TOPIC, **settings) as consumer:
                async for record in consumer:
                    note(record.partition, record.offset)

        asyncio.run(read())
    elif group == "kafka-python":
        from kafka import KafkaConsumer

        for record in KafkaConsumer(TOPIC, **settings):
            note(record.partition, record.offset)
    else:
        from confluent_kafka import Consumer

        if group == "confluent-848":
            del settings["session_timeout_ms"], settings["heartbeat_interval_ms"]
            settings["group_protocol"] = "consumer"
        consumer = Consumer({name.replace("_", "."): value for name, value in settings.items()} | {"log_level": 0})
        consumer.subscribe([TOPIC])
        while True:
            if (message := consumer.poll(1)) is not None and not message.error():
                note(message.partition(), message.offset())


class Compared(NamedTuple):
    group: str
    measured_ms: float
    usual_ms: float
    """The longest such time in the two seconds before the fault."""
    measured_again: int
    reading: dict[str, Any]

    @property
    def agrees(self) -> bool:
        if not self.reading["stalled_ms"]:
            return self.measured_ms <= 1.25 * self.usual_ms + 200
        return abs(self.reading["stalled_ms"] - self.measured_ms) <= max(200, self.measured_ms / 10)


class Lab:
    """A cluster with a producer and the groups."""

    def __init__(self, directory: Path, stack: ExitStack, *options: str) -> None:
        self.directory, self._stack, self.latest = directory, stack, ""
        self._environment = {**os.environ, "BROKERDEMO_HOME": str(directory / "home")}
        stack.callback(self.run, "down", "-y", "--force")
        timing = {"min.session.timeout": SESSION_MS, "session.timeout": SESSION_MS}
        timing |= {"min.heartbeat.interval": 1000, "heartbeat.interval": 1000}
        settings = [word for name, ms in timing.items() for word in ("--set", f"group.consumer.{name}.ms={ms}")]
        cluster = ("-n", "3", "--base-port", "auto", "--load", "0", "--topic", f"{TOPIC}:{PARTITIONS}:3")
        self.run("up", "-d", *cluster, "--session-timeout", "3s", *settings, *options)
        self.bootstrap = json.loads(self.run("status", "--json"))["bootstrap"]
        self._start("produce")
        self.add_members()

    def run(self, *words: str) -> str:
        command = [sys.executable, "-m", "brokerdemo", *words]
        done = subprocess.run(command, env=self._environment, capture_output=True, text=True, timeout=90, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def _start(self, role: str, *words: str) -> subprocess.Popen[bytes]:
        with (self.directory / f"{role}{''.join(words)}").open("a") as out:
            command = [sys.executable, "-m", "bench.readers", "--role", role, self.bootstrap, *words]
            child = subprocess.Popen(command, stdout=out, stderr=subprocess.DEVNULL, cwd=Path(__file__).parents[1])
        self._stack.callback(child.wait)
        self._stack.callback(child.kill)
        return child

    def add_members(self, size: int = 1) -> list[subprocess.Popen[bytes]]:
        """Add a member to each group, and wait until all `size` members of each have partitions, and read."""
        children = [self._start("consume", group) for group in GROUPS]
        for group in GROUPS if size > 1 else ():
            wait_until(lambda group=group: self._is_shared(group, size))
        self.wait_for_reads()
        return children

    def _is_shared(self, group: str, size: int) -> bool:
        owners = {row["member"] for row in json.loads(self.run("groups", "describe", group, "--json"))["partitions"]}
        return len(owners) == size and None not in owners

    def records(self, group: str) -> list[tuple[int, ...]]:
        lines = (self.directory / f"consume{group}").read_text().split("\n")[:-1]
        return sorted(tuple(map(int, line.split())) for line in lines)

    def wait_for_reads(self) -> None:
        """Wait until each group reads each partition, and has done so for two seconds."""
        after_ns = time.monotonic_ns()

        def has_read(group: str) -> bool:
            times = defaultdict(list)
            for t_ns, partition, _ in self.records(group):
                times[partition] += [t_ns] * (t_ns > after_ns)
            return len(times) == PARTITIONS and all(each and each[-1] - each[0] > 2e9 for each in times.values())

        wait_until(lambda: all(map(has_read, GROUPS)))

    def compare(self, kind: Callable[[Lab], str]) -> list[Compared]:
        """Cause a fault, and return what the consumers have measured and what its report says."""
        name = kind(self)
        self.wait_for_reads()
        report = json.loads(self.run("timeline", name, "--json"))
        self.latest, compared = name, []
        for group in GROUPS:
            last, seen, longest_ns, usual_ns, again = {}, set(), 0, 0, 0
            for t_ns, partition, offset in self.records(group):
                if t_ns > report["t_ns"]:
                    longest_ns = max(longest_ns, t_ns - max(last[partition], report["t_ns"]))
                    again += (partition, offset) in seen
                elif t_ns > report["t_ns"] - 2e9:
                    usual_ns = max(usual_ns, t_ns - last.get(partition, t_ns))
                last[partition] = t_ns
                seen.add((partition, offset))
            compared.append(Compared(group, longest_ns / 1e6, usual_ns / 1e6, again, report["users"]["readers"][group]))
        return compared

    def repair(self) -> None:
        """Bring back the dead brokers, and wait until the groups read."""
        if any(broker["state"] == "dead" for broker in json.loads(self.run("status", "--json"))["brokers"]):
            self.run("restart", "dead")
        self.wait_for_reads()

    def inject(self, *words: str) -> str:
        """Run a command, and return the id of its fault or stop."""
        reply = json.loads(self.run(*words, "--json"))
        return reply["report"]["stop"] if "report" in reply else reply["faults"][0]["fault"]

    @contextmanager
    def lasting(self, *words: str, seconds: float = 4) -> Iterator[str]:
        began_s = time.monotonic()
        yield self.inject(*words)
        time.sleep(max(0, began_s + seconds - time.monotonic()))
        self.run("heal")


def wait_until(is_done: Callable[[], bool]) -> None:
    deadline_s = time.monotonic() + 60
    while not is_done():
        assert time.monotonic() < deadline_s, "the consumers do not read"
        time.sleep(0.5)


def command(*words: str) -> Callable[[Lab], str]:
    return lambda lab: lab.inject(*words)


def healed(*words: str, seconds: float = 4) -> Callable[[Lab], str]:
    def kind(lab: Lab) -> str:
        with lab.lasting(*words, seconds=seconds) as name:
            return name

    return kind


def open_transaction(lab: Lab) -> str:
    from confluent_kafka import Producer

    producer = Producer({"bootstrap.servers": lab.bootstrap, "transactional.id": "t", "client.id": "t", "log_level": 0})
    producer.init_transactions(30)
    with lab.lasting("slow", "1", "2", "1ms") as name:
        producer.begin_transaction()
        producer.produce(TOPIC, b"paid", partition=0)
        producer.flush(30)
        time.sleep(3)
        producer.commit_transaction(30)
    return name


def signal_members(number: signal.Signals) -> Callable[[Lab], str]:
    """Signal a second member of each group. A harmless fault gives that a report."""

    def kind(lab: Lab) -> str:
        members = lab.add_members(size=2)
        with lab.lasting("slow", "1", "2", "1ms") as name:
            for member in members:
                member.send_signal(number)
            if number is signal.SIGSTOP:  # the rebalance for a further member waits for the stopped one
                lab.add_members(size=2)
        return name

    return kind


KINDS: dict[str, Callable[[Lab], str]] = {
    "kill_leader": command("kill", f"leader:{TOPIC}/0"),
    "kill_coordinator": command("kill", "coordinator:confluent"),
    "pause_leader": command("pause", f"leader:{TOPIC}/0", "--for", "5s"),
    "cut_from_leader": healed("cut", f"leader:{TOPIC}/0", "clients"),
    "cut_clients": healed("cut", "1-3", "clients", seconds=9),
    "cut_follower": healed("cut", f"leader:{TOPIC}/0", f"follower:{TOPIC}/0"),
    "slow_follower": healed("slow", f"leader:{TOPIC}/0", f"follower:{TOPIC}/0", "400ms"),
    "open_transaction": open_transaction,
    "rolling_restart": command("restart", "all", "--rolling"),
    "kill_consumer": signal_members(signal.SIGKILL),
    "hanging_rebalance": signal_members(signal.SIGSTOP),  # last, because it leaves two members
}


@contextmanager
def new_lab(*options: str) -> Iterator[Lab]:
    with ExitStack() as stack:
        yield Lab(Path(stack.enter_context(tempfile.TemporaryDirectory())), stack, *options)


def main() -> int:
    if sys.argv[1:2] == ["--role"]:
        {"produce": produce, "consume": consume}[sys.argv[2]](*sys.argv[3:])
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("kinds", nargs="*", choices=KINDS)
    parser.add_argument("--show", action="store_true", help="print each timeline")
    parser.add_argument("--like-kafka", action="store_true")
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the cluster is stopped
    options, all_agree = parser.parse_args(), True
    with new_lab(*["--like-kafka"] * options.like_kafka) as lab:
        for name in options.kinds or KINDS:
            for each in lab.compare(KINDS[name]):
                measured = f"{each.measured_ms:6.0f} ms measured (usually {each.usual_ms:3.0f})"
                stall = f"{measured}, {each.reading['stalled_ms']:6.0f} reported"
                again = f"read again: {each.measured_again} measured, {each.reading['read_again']} reported"
                print(f"{name:18} {each.group:14} {stall} {'ok  ' if each.agrees else 'DIFF'} {again}", flush=True)
                all_agree &= each.agrees
            if options.show:
                print(lab.run("timeline", lab.latest), flush=True)
            lab.repair()
    return 0 if all_agree else 1


if __name__ == "__main__":
    sys.exit(main())
