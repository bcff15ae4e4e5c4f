"""Measures what an open dashboard costs a producer at full speed, and how responsive the page stays (Linux only).

    python -m bench.dashboard             # about five minutes; needs Chromium

The cluster has five brokers, 1,000 partitions and 100 consumer groups with committed offsets for ten partitions each.
One client writes records of 1 KiB to ten partitions as fast as it can. Periods with and without an open page alternate,
and the browser shares the machine's cores. The page's delay is the longest time between two of its 100 ms timers,
less those 100 ms.
"""

import argparse
import json
import os
import shutil
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager

from confluent_kafka import ConsumerGroupTopicPartitions, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from playwright.sync_api import Browser, sync_playwright

from bench.failover import running
from bench.load import load_average

BROKERS, PARTITIONS, GROUPS, WRITTEN = 5, 1_000, 100, 10
TOPIC = "bulk"
RETENTION = {"retention.bytes": str(16 << 20), "segment.bytes": str(16 << 20)}
DELAYS = """() => {
  let last = performance.now();
  window.longestDelayMs = 0;
  setInterval(() => {
    longestDelayMs = Math.max(longestDelayMs, performance.now() - last - 100);
    last = performance.now();
  }, 100);
}"""


def prepare(bootstrap: str, partitions: int, groups: int) -> None:
    """Create the topic and the groups."""
    admin = AdminClient({"bootstrap.servers": bootstrap, "log_level": 0})
    admin.create_topics([NewTopic(TOPIC, partitions, 3, config=RETENTION)])[TOPIC].result()
    for group in range(groups):
        offsets = [TopicPartition(TOPIC, (group * WRITTEN + n) % partitions, 0) for n in range(WRITTEN)]
        for done in admin.alter_consumer_group_offsets([ConsumerGroupTopicPartitions(f"g{group}", offsets)]).values():
            done.result()


def records_per_s(producer: Producer, seconds: float) -> float:
    """Write as fast as possible for this long, and return the rate of acknowledged records."""
    began, count, value = time.monotonic(), 0, bytes(1024)
    while time.monotonic() - began < seconds:
        try:
            producer.produce(TOPIC, value, partition=count % WRITTEN)
            count += 1
        except BufferError:
            producer.poll(0.01)
    producer.flush()
    return count / (time.monotonic() - began)


@contextmanager
def served(cluster: str) -> Iterator[str]:
    """Run a cluster's dashboard, and yield its URL."""
    command = [sys.executable, "-m", "brokerdemo", "--cluster", cluster, "dashboard", "--no-open", "--json", "--port=0"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as process:
        try:
            yield json.loads(process.stdout.readline())["url"]  # type: ignore[union-attr]
        finally:
            process.terminate()


def with_page(browser: Browser, url: str, producer: Producer, seconds: float) -> tuple[float, float]:
    """Return the producer's rate while a page is open, and that page's longest delay in ms."""
    with browser.new_page(viewport={"width": 1280, "height": 720}) as page:
        page.goto(url)
        page.locator(".groups li").first.wait_for()
        time.sleep(1)  # the browser is still busy with the first frames
        page.evaluate(DELAYS)
        result = records_per_s(producer, seconds), page.evaluate("longestDelayMs")
    time.sleep(1)  # so that both kinds of period follow a pause, and the page's process has exited
    return result


def main(argv: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--rounds", type=int, default=20, help="pairs of periods (default: 20)")
    parser.add_argument("--tiny", action="store_true", help="only shows that it runs")
    options = parser.parse_args(argv)
    partitions, groups, rounds, seconds = (10, 2, 1, 0.2) if options.tiny else (PARTITIONS, GROUPS, options.rounds, 4.0)
    if (chromium := shutil.which("chromium")) is None:
        sys.exit("Chromium was not found; install it with: apt install chromium")
    with running(BROKERS, load_per_s=20) as cluster, served(cluster.name) as url, sync_playwright() as playwright:
        cluster.run("config", "set", "cluster", "log.retention.check.interval.ms=1000")
        prepare(cluster.bootstrap(), partitions, groups)
        browser = playwright.chromium.launch(executable_path=chromium, args=["--no-sandbox"] * (os.getuid() == 0))
        settings = {"enable.idempotence": True, "queue.buffering.max.kbytes": 16_384, "log_level": 0}
        producer = Producer({"bootstrap.servers": cluster.bootstrap(), **settings})
        records_per_s(producer, seconds)
        results = [
            (records_per_s(producer, seconds), *with_page(browser, url, producer, seconds)) for _ in range(rounds)
        ]
        browser.close()
    ratios = sorted(with_it / without for without, with_it, _ in results)
    print(f"load average {load_average():.2f}, {os.cpu_count()} cores, {partitions} partitions, {groups} groups")
    print(f"without a page    {statistics.median(result[0] for result in results):8.0f} records/s")
    print(f"with a page       {statistics.median(ratios):8.2f} of that (from {ratios[0]:.2f} to {ratios[-1]:.2f})")
    print(f"the page's delay  {max(result[2] for result in results):8.0f} ms at most")
    return 0


if __name__ == "__main__":
    sys.exit(main())
