"""Reads the brokers' request logs and partition logs from disk, and passes them to the judge."""

from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import trio

from brokerdemo.cluster.external.requirements import REQUEST_LOGS
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.event_types import PartitionStatus
from brokerdemo.common.suggestions import suggest
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.kafka.client import real_time as time
from brokerdemo.kafka.record_batch import CorruptBatchError
from brokerdemo.kafka.request_log_entry import LogEntry
from brokerdemo.testing.harness.clients.request_log_tail import RequestLogTail
from brokerdemo.testing.harness.observation.observer import ClusterObserver
from brokerdemo.testing.judge.expectations import Service, WrongExpectationError
from brokerdemo.testing.judge.fates import Kind
from brokerdemo.testing.judge.findings import Findings
from brokerdemo.testing.judge.history import ProgramHistory
from brokerdemo.testing.judge.judging import judge
from brokerdemo.testing.judge.observation import Observation
from brokerdemo.testing.judge.records import Convert, Log, SentBatch

POLL_S = 0.05
OUTPUT_WITHIN_S = 1.5
"""How long to wait for the output of a committed input, or for the append of a batch with `acks=0`."""


class TopicDeletion(NamedTuple):
    t_ns: int
    topic: str


class RequestLogs:
    """Follows the request logs of all brokers and judges them. `positions` and `copy` go to `RequestLogTail`.

    `deletions` are those since `start_ns`. `convert` is applied to each stored record, and the entries for which
    `is_excluded` is true are ignored. An external cluster has no request logs, so its history stays empty.
    """

    def __init__(
        self,
        cluster: ClusterObserver,
        service: Service | None = None,
        *,
        start_ns: int,
        positions: Mapping[str, int] | None = None,
        copy: Path | None = None,
        deletions: Iterable[TopicDeletion] = (),
        convert: Convert | None = None,
        is_excluded: Callable[[LogEntry], bool] | None = None,
    ) -> None:
        self.history = ProgramHistory(time.time_ns() - time.monotonic_ns(), start_ns)
        self.service = service or Service()
        self._reported: list[Findings] = []
        self._cluster = cluster
        self._convert = convert
        self._is_excluded = is_excluded
        self._deletions = sorted(deletions)
        self._logs: dict[TopicPartition, Log] = {}
        self._tail = None if cluster._lacks(REQUEST_LOGS) else RequestLogTail(cluster.place, positions, copy)

    def read(self) -> None:
        """Add the new request log entries to the history."""
        for entry in self._tail.read() if self._tail else ():
            self._apply_deletions(entry.t_ns)
            if not (self._is_excluded and self._is_excluded(entry)):
                self.history.add(entry)
        self._apply_deletions(time.monotonic_ns())

    def _apply_deletions(self, until_ns: int) -> None:
        while self._deletions and self._deletions[0].t_ns < until_ns:
            t_ns, topic = self._deletions.pop(0)
            self.history.topic_deleted(topic, t_ns)

    async def look(self) -> None:
        """Sleep for one polling interval, then read the new request log entries."""
        await trio.sleep(POLL_S)
        self.read()

    async def findings(
        self, may_retry: Callable[[SentBatch], bool], *, runs: bool = True, until_ns: int | None = None, due_ns: int = 0
    ) -> Findings:
        """Return the losses from the previous call to `until_ns` or now. Raises ClusterError for a wrong expectation.

        A batch that was never stored counts as given up, unless `may_retry` returns true for it. Pass `runs=False` if
        the program has exited, so that no late output can arrive. The inputs up to `due_ns` have had their time.
        """
        until_ns = until_ns or time.monotonic_ns()
        deadline = trio.current_time() + OUTPUT_WITHIN_S
        while True:
            is_last = trio.current_time() >= deadline
            findings = await self.preview(until_ns, may_retry, due_ns, is_time_up=True)
            is_late = runs and bool(findings.having(Kind.LOST))
            if is_last or not (is_late or any(not batch.acks for batch in findings.lost_writes)):
                break
            await trio.sleep(OUTPUT_WITHIN_S / 5)
        self._reported.append(findings)
        self.history.waits.note_open(findings.given_up, until_ns, runs=runs)
        return findings

    async def partition_logs(self) -> dict[TopicPartition, Log]:
        """Read the logs of the partitions that the clients have used, and bring the history up to date with them."""
        await self._cluster.refresh()
        self.read()
        self._logs = await trio.to_thread.run_sync(
            self._partition_logs, self.service.named_topics | self.history.topics
        )
        self.read()  # the requests that wrote the last batches of these logs
        return self._logs

    async def observe(self, until_ns: int, may_retry: Callable[[SentBatch], bool]) -> Observation:
        logs = await self.partition_logs() if self._tail else {}
        in_flight = list(filter(may_retry, self.history.writes.unsettled(until_ns)))
        return Observation(history=self.history, logs=logs, until_ns=until_ns, in_flight=in_flight)

    async def preview(
        self, until_ns: int, may_retry: Callable[[SentBatch], bool], due_ns: int = 0, *, is_time_up: bool = False
    ) -> Findings:
        """Return what `findings` would report at this moment, without marking it as reported."""
        observation = replace(await self.observe(until_ns, may_retry), due_ns=due_ns, is_time_up=is_time_up)
        return (await trio.to_thread.run_sync(judged, observation, self.service)).after(self._reported)

    def _partition_logs(self, topics: Collection[str]) -> dict[TopicPartition, Log]:
        """Read every partition of the given topics from a data directory."""
        return {
            key: self._intact_log(key, row)
            for topic in self._cluster.view.status["topics"]
            for row in topic["partitions"]
            if (key := TopicPartition(topic["name"], row["partition"])).topic in topics and row["leader"] >= 0
        }

    def _intact_log(self, key: TopicPartition, row: PartitionStatus) -> Log:
        """Read the leader's log, or that of an in-sync follower if the leader's is damaged."""
        for broker in dict.fromkeys([row["leader"], *row["isr"]]):
            with suppress(CorruptBatchError):
                return _log(
                    key, Path(self._cluster.view.broker(broker)["data_dir"]), self._logs.get(key), self._convert
                )
        why = "the log of each in-sync replica is damaged"
        raise ClusterError(Code.UNHEALTHY, f"the records of {key} cannot be judged", why, suggest("status"))


def judged(observation: Observation, service: Service) -> Findings:
    """Return the findings of the judge. Raises ClusterError (usage) for a wrong expectation."""
    try:
        return judge(observation, service)
    except WrongExpectationError as error:
        do = "check the names of the service's topics, group and id field; an expectation is OUTPUT=INPUT"
        raise ClusterError(Code.USAGE, str(error), "", do) from None


def _log(partition: TopicPartition, data_dir: Path, previous: Log | None, convert: Convert | None) -> Log:
    while True:
        paths = sorted((data_dir / f"{partition.topic}-{partition.partition}").glob("*.log"))
        with suppress(FileNotFoundError):  # retention or compaction has just replaced a segment
            starts = [int(path.stem) for path in paths] or [0]
            segments = [path.read_bytes() for path in paths]
            break
    log = Log(partition, segments, starts[0], previous, active_start=starts[-1], convert=convert)
    if convert:
        _ = log.records  # a user's decoder blocks, so it runs in this thread, and not in the event loop
    return log
