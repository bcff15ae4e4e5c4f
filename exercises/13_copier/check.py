"""Kills a copier at each request with which it writes or commits, restarts it, and compares the two topics.

The numbers in `in` rise within a batch, but rise and fall from batch to batch, so their size says nothing about order.
"""

import os
import sys
import tempfile
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Any

import trio

from brokerdemo.cluster.up_options import TopicSpec, UpOptions
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.plurals import plural
from brokerdemo.exercise.judge import Trial, own_cluster
from brokerdemo.exercise.program import OUTPUT_BYTES_MAX
from brokerdemo.exercise.texts import Failed
from brokerdemo.kafka.api.transactions import LIST_TRANSACTIONS, ListTransactionsRequest
from brokerdemo.kafka.client import admin
from brokerdemo.scenario import Cluster
from brokerdemo.testing.harness.control.selected_request import NotStruck
from coordination.testing.process import Process

TOPICS = (TopicSpec(name="in", partitions=1, rf=1), TopicSpec(name="out", partitions=1, rf=1))
KILLS = [
    ("Produce", True),
    ("Produce", False),
    ("OffsetCommit", False),
    ("TxnOffsetCommit", True),
    ("EndTxn", False),
    ("EndTxn", True),
]
"""The kill points: a request type, and whether the request takes effect first.

Types that are never sent are skipped.
"""
MEANINGS = {
    "Produce": "write the copies",
    "OffsetCommit": "commit the offset",
    "TxnOffsetCommit": "add the offset to the transaction",
    "EndTxn": "commit the transaction",
}
BATCH = 10
BATCHES = 1 + 2 * len(KILLS)
STUCK_S = 20
COMMITS_WITHIN_S = 0.3
POLL_S = 0.05


class Copier:
    """Runs the student's copier, writes numbers to the topic `in`, and reads its copies from the topic `out`."""

    def __init__(self, trial: Trial, brokers: str, folder: str) -> None:
        from confluent_kafka import Consumer, Producer, TopicPartition

        self.written: list[int] = []
        self.copies: list[int] = []
        self.deaths = 0
        self._trial = trial
        self._batches = iter(trial.rng.sample(range(BATCHES), BATCHES))
        host, _, port = brokers.rpartition(":")
        self._address = host, int(port)
        self._left_open: set[str] = set()
        """The transactional ids that had an open transaction when the program was last killed."""
        settings = {"bootstrap.servers": brokers, "log_level": 0}
        self._producer = Producer({**settings, "enable.idempotence": True})
        reading = {"group.id": "check", "isolation.level": "read_committed", "fetch.wait.max.ms": 20}
        self._consumer = Consumer({**settings, **reading, "enable.auto.commit": False})
        self._consumer.assign([TopicPartition("out", 0, 0)])
        script = f'cd "$1" && ulimit -f {OUTPUT_BYTES_MAX // 512} && KAFKA_BOOTSTRAP_SERVERS="$2" exec "$3" -u "$4"'
        self.process = Process(
            ["sh", "-c", script, "sh", folder, brokers, sys.executable, str(trial.file)], trial.output
        )

    def close(self) -> None:
        self.process.kill()
        self._consumer.close()

    async def restart(self) -> None:
        """Restart the program, and remove its dead member from any consumer group to avoid waiting for the timeout."""
        self.process.kill()
        self._left_open = await self._transactional_ids(ListTransactionsRequest(state_filters=["Ongoing"]))
        async with admin.connected([self._address]) as client:
            for group in await client.groups():
                await client.remove_members(group.group_id)
        self.process.start()

    async def _transactional_ids(self, request: ListTransactionsRequest) -> set[str]:
        async with admin.connected([self._address]) as client:
            listed = await client.ask(LIST_TRANSACTIONS, request, lambda _response: ())
        return {state.transactional_id for state in listed.transaction_states}

    async def _why_stuck(self) -> str:
        """Return a sentence about a transaction that stays open and hides the copies, or "" if there is none."""
        open_for_long = ListTransactionsRequest(state_filters=["Ongoing"], duration_filter=STUCK_S * 1000 // 2)
        if not (still_open := await self._transactional_ids(open_for_long)):
            return ""
        # With the same id, `init_transactions` would have aborted the transaction of the killed program.
        has_new_id = await self._transactional_ids(ListTransactionsRequest()) - self._left_open
        abandoned = still_open & self._left_open if has_new_id else set()
        name = min(abandoned or still_open)
        if not abandoned:
            self._trial.history.add("copier", "broker", "begin a transaction")
        self._trial.history.note("broker", f"the transaction of `{name}` stays open")
        return " " + self._trial.exercise.verdict("other_id" if abandoned else "not_committed", id=name)

    async def write_batch(self) -> None:
        first = next(self._batches) * BATCH
        numbers = range(first, first + BATCH)
        self._trial.history.add("check", "broker", f"write {runs(numbers)} to `in`")
        for number in numbers:
            self._producer.produce("in", b"%d" % number, partition=0)
        self.written += numbers
        await trio.to_thread.run_sync(self._producer.flush, STUCK_S)

    async def read(self) -> None:
        for record in await trio.to_thread.run_sync(self._consumer.consume, 10_000, POLL_S):
            if not record.error():
                value = record.value() or b""
                if value not in (b"%d" % number for number in self.written):
                    raise Failed("changed", value=repr(value.decode(errors="replace")[:40]))
                self.copies.append(int(value))

    async def until_copied(self, is_struck: Callable[[], object] = lambda: False) -> None:
        """Read `out` until it contains the last number, or until `is_struck()` reports that the fault was injected."""
        for _ in range(round(STUCK_S / POLL_S)):
            await self.read()
            is_running = self.process.is_running
            if is_struck() or self.written[-1] in self.copies:
                return
            if not is_running:
                raise Failed("ended", code=self.process.stop())
        left = plural(len({*self.written} - {*self.copies}), "record")
        raise Failed("stuck", seconds=STUCK_S, left=left, also=await self._why_stuck())

    async def kill_at(self, cluster: Cluster, request: str, *, after: bool) -> bool:
        """Let the program copy a batch, and kill it at this request. Return False if it does not send one."""
        selected = cluster.on(request, topic="out" if request == "Produce" else "")
        with suppress(NotStruck):
            async with selected.kill_client(self.process.pid, after=after) as fault:
                await self.write_batch()
                await self.until_copied(lambda: fault.struck)
                for _ in range(round(COMMITS_WITHIN_S / POLL_S)):
                    if not fault.struck:
                        await trio.sleep(POLL_S)
            return True
        return False

    async def compare(self, kill: str = "") -> None:
        """Let the program copy one more batch, and raise `Failed` unless `out` equals `in`.

        `kill` says at which moment the program was killed since the last comparison, if it was.
        """
        finished = len(self.written) - BATCH  # the records that it had copied before the batch in which it was killed
        await self.write_batch()
        await self.until_copied()
        written, copies = self.written, self.copies
        self._trial.history.add("broker", "check", f"`out` ends with {runs(copies[-4 * BATCH :])}")
        if copies == written:
            return
        offsets = [written.index(number) for number in copies]
        expected, actual = next((expected, actual) for expected, actual in enumerate(offsets) if actual != expected)
        killed = f"The program was killed {kill}." if kill else "The program was not killed at that point."
        jump = {"killed": killed, "expected": expected, "actual": actual}
        if missing := [number for number in written if number not in copies]:
            raise Failed("missing", missing=plural(len(missing), "record is", "records are"), first=missing[0], **jump)
        if twice := [number for number in written if copies.count(number) > 1]:
            verdict = "off_by_one" if kill and actual == finished - 1 else "twice"
            raise Failed(verdict, twice=plural(len(twice), "record is", "records are"), first=twice[0], **jump)
        raise Failed("order", first=written[expected], second=written[actual])


def runs(numbers: Any) -> str:
    """Format a sequence of numbers as ranges, such as `0-19, 10-29`."""
    spans: list[list[int]] = []
    for number in numbers:
        if spans and number == spans[-1][1] + 1:
            spans[-1][1] = number
        else:
            spans.append([number, number])
    return ", ".join(f"{first}-{last}" if first < last else f"{first}" for first, last in spans)


async def check(trial: Trial) -> dict[str, Any]:
    try:
        import confluent_kafka  # noqa: F401
    except ImportError:
        do = "pip install confluent-kafka"
        raise ClusterError(Code.ENVIRONMENT, "this exercise needs a Kafka client", "", do) from None
    options = UpOptions(name=f"copier-{os.getpid()}", brokers=1, topics=TOPICS, base_port=0)
    with own_cluster(options, trial.rng) as cluster, tempfile.TemporaryDirectory(prefix="exercise-") as folder:
        await cluster.refresh()
        with closing(Copier(trial, cluster.bootstrap, folder)) as copier:
            copier.process.start()
            await copier.compare()
            for request, after in KILLS:
                trial.history.begin_excerpt()
                moment = ""
                if await copier.kill_at(cluster, request, after=after):
                    copier.deaths += 1
                    moment = f"{'after' if after else 'before'} its {request} request took effect"
                    trial.report(f"the program is killed {moment}")
                    trial.history.add("copier", "broker", f"{request}: {MEANINGS[request]}")
                    trial.history.note("copier", f"is killed {moment}")
                    trial.history.note("copier", "is restarted")
                    await copier.restart()
                await copier.compare(moment)
    return {"copied": len(copier.written), "deaths": copier.deaths}
