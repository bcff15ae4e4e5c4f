"""What the clients of a cluster do, from the request logs of its brokers: for `certify`, and for a block of a test.

    with brokers.watch() as seen:
        ...
    assert seen.lost == 0

Such a block is judged at its end. What a client has sent before then and may still send again is waited for.
"""

import json
import os
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path

import trio

from brokerdemo.certify.advice import Advice, advise
from brokerdemo.certify.history import Findings, ProgramHistory
from brokerdemo.certify.records import Line, Log, TopicPartition, not_copied
from brokerdemo.cluster.errors import ClusterError, Code
from brokerdemo.cluster.state_dir import StateDir
from brokerdemo.kafka import record_batch
from brokerdemo.kafka.record_batch import BatchHeader, Record
from brokerdemo.scenario.observer import ClusterObserver
from brokerdemo.storage.segment import Segment

POLL_S = 0.05
COPIED_WITHIN_S = 1.0
"""After this time a copy is missing."""
SETTLED_WITHIN_S = 15.0
"""At the end of a block, clients have this time to bring through what they have sent."""


class RequestLogs:
    """Follows the request logs of all brokers. `expect` names the topic of the originals by that of their copies."""

    def __init__(
        self,
        cluster: ClusterObserver,
        place: StateDir,
        brokers: Iterable[int],
        *,
        expect: Mapping[str, str],
        keep: Path | None,
    ) -> None:
        self.history = ProgramHistory(time.time_ns() - time.monotonic_ns())
        self._cluster = cluster
        self._logs = [_Tail(place.broker_dir(broker) / "requests.ndjson") for broker in brokers]
        self._expect = expect
        self._keep = keep
        """The folder that gets what was read."""
        self._reported: dict[str, int] = {}

    def skip(self) -> None:
        """Leave out what is there already."""
        for log in self._logs:
            log.skip()

    async def look(self) -> None:
        """Read what has been added."""
        await trio.sleep(POLL_S)
        lines = sorted((line for log in self._logs for line in log.read()), key=lambda line: line["t_ns"])
        for line in lines:
            self.history.add(line)
        if self._keep is not None:
            append(self._keep / "requests.ndjson", lines)

    async def findings(self, *, runs: bool, waits_since_ns: int = 0) -> Findings:
        """As `ProgramHistory.findings`, with the copies that are missing."""
        missing = await self._not_copied()
        await self._cluster.refresh()
        logs = await trio.to_thread.run_sync(self._partition_logs)
        found = self.history.findings(logs, time.monotonic_ns(), runs=runs, waits_since_ns=waits_since_ns)
        found.not_copied = missing
        return found

    def _partition_logs(self) -> dict[TopicPartition, Log]:
        """The batches of every partition, as its leader has them on the disk."""
        return {partition: _batches(directory) for partition, directory in self._directories().items()}

    def _directories(self, only: str = "") -> dict[TopicPartition, Path]:
        """The log of each partition that has a leader, by default of all topics. A topic may not exist yet."""
        view = self._cluster.view
        return {
            (name, row["partition"]): Path(view.broker(row["leader"])["data_dir"]) / f"{name}-{row['partition']}"
            for topic in view.status["topics"]
            for name, row in ((topic["name"], row) for row in topic["partitions"])
            if row["leader"] >= 0 and name == (only or name)
        }

    async def _not_copied(self) -> dict[str, int]:
        """The records that were committed without a copy, by the topic of the copies; each is told once."""
        found = {}
        for copies, originals in self._expect.items():
            missing = 0
            with trio.move_on_after(COPIED_WITHIN_S):
                while True:
                    await self._cluster.refresh()
                    missing = await trio.to_thread.run_sync(self._compare, copies, originals)
                    if not missing:
                        break
                    await self.look()
            if missing > self._reported.get(copies, 0):
                found[copies] = missing - self._reported.get(copies, 0)
                self._reported[copies] = missing
        return found

    def _compare(self, copies: str, originals: str) -> int:
        history = self.history
        done = ((one, history.reads.done_ns(partition, one.offset)) for partition, _, one in self._records(originals))
        acked_ns = {partition: history.writes.acknowledged_ns(partition) for partition in self._directories(copies)}
        return not_copied(
            [(record, t_ns) for record, t_ns in done if t_ns is not None],
            # What nobody has acknowledged here was written before, or its answer was lost.
            [(record, acked_ns[partition].get(batch, 0)) for partition, batch, record in self._records(copies)],
        )

    def _records(self, topic: str) -> Iterable[tuple[TopicPartition, int, Record]]:
        """The records of a topic, with the partition and the offset of the batch. Those of transactions that are open
        or were aborted are left out."""
        for partition, directory in self._directories(topic).items():
            in_transaction: dict[int, list[tuple[TopicPartition, int, Record]]] = {}
            for path in sorted(directory.glob("*.log")):
                for header, batch in record_batch.batches(path.read_bytes()):
                    found = [(partition, header.base_offset, record) for record in record_batch.records(batch)]
                    if header.is_control:
                        ended = in_transaction.pop(header.producer_id, [])
                        found = ended if (found[0][2].key or b"")[2:4] == _COMMIT else []
                    elif header.is_transactional:
                        in_transaction.setdefault(header.producer_id, []).extend(found)
                        continue
                    yield from found


_COMMIT = b"\0\1"
"""The type in the key of a control record that commits a transaction."""


def _batches(directory: Path) -> dict[int, BatchHeader]:
    found = {}
    for path in sorted(directory.glob("*.log")):
        size = path.stat().st_size
        for _, header in Segment(os.fspath(directory), int(path.stem), size).headers(0, size):
            found[header.base_offset] = header
    return found


def append(path: Path, lines: Sequence[Line]) -> None:
    """Append these objects to a file, one a line."""
    with path.open("a", encoding="utf-8") as file:
        file.writelines(json.dumps(line) + "\n" for line in lines)


class _Tail:
    """Reads the lines that are added to a file."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._position = 0

    def skip(self) -> None:
        self._position = self._path.stat().st_size if self._path.exists() else 0

    def read(self) -> list[Line]:
        try:
            with self._path.open("rb") as file:
                file.seek(self._position)
                data = file.read()
        except FileNotFoundError:
            return []  # a broker that was added later, and has not started yet
        whole = data[: data.rfind(b"\n") + 1]
        self._position += len(whole)
        return [json.loads(line) for line in whole.splitlines()]


# --- a block of a test


class Seen:
    """What all clients did inside a block, in records. It is known at the end of the block."""

    def __init__(self) -> None:
        self._findings: Findings | None = None
        self.advice: list[Advice] = []

    def judged(self, findings: Findings, advice: list[Advice]) -> None:
        self._findings, self.advice = findings, advice

    @property
    def _known(self) -> Findings:
        if self._findings is None:
            raise RuntimeError("what clients did is known at the end of the block: assert it after `with`")
        return self._findings

    @property
    def written(self) -> int:
        """Records that were acknowledged."""
        return self._known.acked

    @property
    def read(self) -> int:
        return self._known.read

    @property
    def lost(self) -> int:
        """Records that were lost after their acknowledgement, given up, skipped, or committed without their copy."""
        return self._known.lost_records

    @property
    def stored_twice(self) -> int:
        return self._known.stored_twice

    @property
    def read_twice(self) -> int:
        return self._known.read_twice

    @property
    def longest_wait_ms(self) -> float:
        """How long a record had to wait to be written or read."""
        wait = self._known.longest_wait
        return 0.0 if wait is None else wait.ms

    def __repr__(self) -> str:
        if self._findings is None:
            return "Seen(the block has not ended)"
        why = "".join(f"; {one.setting + ': ' if one.setting else ''}{one.why}" for one in self.advice)
        return f"Seen(written={self.written}, read={self.read}, lost={self.lost}{why})"


class Watch(AbstractAsyncContextManager[Seen]):
    """Judges the clients of a cluster by what they do inside a block."""

    def __init__(self, cluster: ClusterObserver, place: StateDir, expect: Mapping[str, str] | None = None) -> None:
        self._cluster = cluster
        self._place = place
        self._expect = expect or {}
        self._seen = Seen()
        self._begin = 0

    async def __aenter__(self) -> Seen:
        await self._cluster.refresh()
        self._logs = RequestLogs(self._cluster, self._place, self._cluster.brokers, expect=self._expect, keep=None)
        self._logs.skip()
        self._logs.history.begin(time.monotonic_ns())
        self._begin = await self._cluster.now()
        return self._seen

    async def __aexit__(self, kind: type[BaseException] | None, *_error: object) -> None:
        if kind is not None:
            return  # the test has failed already
        await self._cluster.led(within="30s")  # a partition without a leader shows no records
        await self.judge(SETTLED_WITHIN_S)

    async def judge(self, settled_within_s: float) -> Seen:
        """Judge what clients have done until now, after they had time to bring through what they have sent."""
        end_ns = time.monotonic_ns()
        await self._logs.look()
        with trio.move_on_after(settled_within_s):
            while self._logs.history.unsettled(end_ns, time.monotonic_ns()):
                await self._logs.look()
        findings = await self._logs.findings(runs=True, waits_since_ns=end_ns)
        events = await self._cluster.events(since=self._begin)
        self._seen.judged(findings, advise(findings, self._logs.history, events))
        return self._seen


def parse_expect(text: str) -> tuple[str, str]:
    """`invoices=orders`: the topic of the copies, and that of the originals; ClusterError 2 otherwise."""
    copies, _, originals = text.partition("=")
    if not copies or not originals or "=" in originals:
        raise ClusterError(
            Code.USAGE, f"--expect {text!r} does not name two topics", "", "--expect invoices=orders: an invoice each"
        )
    return copies, originals
