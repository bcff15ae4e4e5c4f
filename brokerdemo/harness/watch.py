"""Judges the clients of a cluster by what they do between two moments, such as the two ends of a block in a test.

with brokers.watch() as seen:
    ...
assert seen.lost == 0
"""

import time
from collections.abc import Collection, Mapping
from contextlib import AbstractAsyncContextManager
from dataclasses import asdict, dataclass
from functools import partial
from typing import Any

import trio

from brokerdemo.errors import ClusterError, Code
from brokerdemo.external.commands import only_here
from brokerdemo.harness.observer import ClusterObserver
from brokerdemo.harness.request_log_reader import RequestLogs
from brokerdemo.harness.request_log_tail import request_log_sizes
from brokerdemo.judge.advice import Advice, advise, portability_warnings
from brokerdemo.judge.expectations import Expectation
from brokerdemo.judge.findings import Findings
from brokerdemo.judge.matching import TopicRecord

SETTLED_WITHIN_S = 15.0
"""At the end of a watch, clients have this time to deliver what they have sent."""
PASSED, FAILED, NOT_JUDGED = "passed", "failed", "not judged"


@dataclass(frozen=True, slots=True)
class WatchStart:
    """The moment at which a watch began. Another process on this host can end the watch."""

    t_ns: int
    seq: int
    """The number of the newest event."""
    request_logs: Mapping[str, int]
    """The size of each request log, by its path."""

    @classmethod
    async def now(cls, cluster: ClusterObserver) -> "WatchStart":
        await cluster.refresh()
        positions = {} if cluster.external else request_log_sizes(cluster.place)
        return cls(time.monotonic_ns(), await cluster.now(), positions)

    def as_json(self) -> dict[str, Any]:
        return asdict(self)

    @classmethod
    def from_json(cls, fields: Mapping[str, Any]) -> "WatchStart":
        return cls(fields["t_ns"], fields["seq"], fields["request_logs"])


class Seen:
    """What all clients did during a watch, counted in records. It is known when the watch has ended.

    If no client wrote or read a record, there is no verdict: `lost`, `gone` and `at_risk` are None.
    """

    def __init__(self) -> None:
        self._findings: Findings | None = None
        self._is_observed = False
        self.advice: list[Advice] = []
        self.warnings: list[Advice] = []
        """What the clients did that Apache Kafka would reject."""

    @property
    def is_known(self) -> bool:
        return self._findings is not None

    @property
    def _known(self) -> Findings:
        if self._findings is None:
            raise RuntimeError("what clients did is known at the end of the block: assert it after `with`")
        return self._findings

    def _count(self, records: int) -> int | None:
        return records if self._is_observed else None

    @property
    def verdict(self) -> str:
        """One of "passed", "failed" and "not judged"."""
        return NOT_JUDGED if self.lost is None else FAILED if self.lost else PASSED

    @property
    def written(self) -> int:
        """Records that were acknowledged."""
        return self._known.activity.acked

    @property
    def read(self) -> int:
        return self._known.activity.read

    @property
    def lost(self) -> int | None:
        """The sum of `gone` and `at_risk`."""
        return self._count(self._known.lost_records)

    @property
    def gone(self) -> int | None:
        """Records that were lost after their acknowledgement, given up, skipped, or committed with no output."""
        return self._count(len(self._known.gone))

    @property
    def at_risk(self) -> int | None:
        """Records that were committed before their output was acknowledged."""
        return self._count(len(self._known.at_risk))

    @property
    def gone_records(self) -> list[TopicRecord]:
        return self._known.gone

    @property
    def at_risk_records(self) -> list[TopicRecord]:
        return self._known.at_risk

    @property
    def stored_twice(self) -> int:
        return self._known.stored_twice

    @property
    def read_twice(self) -> int:
        return self._known.activity.read_twice

    @property
    def longest_wait_ms(self) -> float:
        """How long a record had to wait to be written or read."""
        wait = self._known.activity.longest_wait
        return 0.0 if wait is None else wait.ms

    def lines(self) -> list[str]:
        """Return the verdict, and below it the findings, the advice and the warnings."""
        counts = f"{self.written} written, {self.read} read, {self.lost} lost"
        return [f"{self.verdict}: {counts}" if self._is_observed else self.verdict, *(f"  {x}" for x in self._notes())]

    def _notes(self) -> list[str]:
        unobserved = [] if self._is_observed else ["no client wrote or read a record: had the service started?"]
        notes = [*unobserved, *self._known.lines(), *self.advice, *self._known.comparisons]
        return [*map(str, notes), *(f"warning: {warning}" for warning in self.warnings)]

    def as_json(self) -> dict[str, Any]:
        return {
            "verdict": self.verdict,
            **self._known.as_json(),
            "lost": self.lost,
            "gone": self.gone,
            "at_risk": self.at_risk,
            "advice": [advice._asdict() for advice in self.advice],
            "warnings": [warning._asdict() for warning in self.warnings],
            "lines": self.lines(),
        }

    def __repr__(self) -> str:
        if self._findings is None:
            return "Seen(the block has not ended)"
        return f"Seen({'; '.join([f'written={self.written}, read={self.read}, lost={self.lost}', *self._notes()])})"


def expectations(expect: Collection[tuple[str, str]], id_field: str | None, group: str | None) -> list[Expectation]:
    """Convert (outputs, inputs) pairs and their options. Raises ClusterError (usage) if they contradict each other."""
    if not expect and (id_field or group):
        what = f"the {'id field' if id_field else 'group'} belongs to an expectation, and there is none"
        raise ClusterError(Code.USAGE, what, "", "expect invoices=orders")
    for outputs, inputs in expect:
        if outputs == inputs:
            raise ClusterError(Code.USAGE, f"expect {outputs}={inputs} names one topic twice", "", "invoices=orders")
    return [Expectation(outputs, inputs, id_field or None, group or None) for outputs, inputs in dict.fromkeys(expect)]


def parse_expect(text: str) -> tuple[str, str]:
    """Split `invoices=orders` into the topic of the outputs and that of the inputs. Raises ClusterError (usage)."""
    outputs, _, inputs = text.partition("=")
    if not outputs or not inputs or "=" in inputs:
        do = "--expect invoices=orders: an invoice for each order"
        raise ClusterError(Code.USAGE, f"--expect {text!r} does not name two topics", "", do)
    return outputs, inputs


def follow(cluster: ClusterObserver, start: WatchStart, expected: list[Expectation]) -> RequestLogs:
    """Read the requests since `start`."""
    logs = RequestLogs(cluster, expected, start_ns=start.t_ns, positions=start.request_logs)
    logs.history.begin(start.t_ns)
    logs.read()
    return logs


async def judge(
    cluster: ClusterObserver,
    start: WatchStart,
    expect: Mapping[str, str] | None = None,
    *,
    id_field: str | None = None,
    group: str | None = None,
    settled_within_s: float = SETTLED_WITHIN_S,
    seen: Seen | None = None,
) -> Seen:
    """Judge what clients have done since `start`, after they had time to deliver what they have sent.

    The result is stored in `seen`, if that is given. Raises ClusterError (usage) for a wrong expectation.
    """
    await cluster.led(within="30s")  # a partition without a leader shows no records
    end_ns = time.monotonic_ns()
    logs = follow(cluster, start, expectations((expect or {}).items(), id_field, group))
    history = logs.history
    with trio.move_on_after(settled_within_s):
        while any(batch.sent_ns[0] <= end_ns for batch in history.writes.unsettled(time.monotonic_ns())):
            await logs.look()
    seen = seen or Seen()
    seen._findings = await logs.findings(may_retry=lambda batch: batch.sent_ns[0] > end_ns)
    seen._is_observed = bool(history.writes.batches or history.reads.topics)
    seen.advice = advise(seen._findings, history, await cluster.events(since=start.seq))
    seen.warnings = portability_warnings(history)
    return seen


class Watch(AbstractAsyncContextManager[Seen]):
    """Judges the clients of a cluster by what they do inside a block. Its two ends may run in different event loops."""

    def __init__(
        self,
        cluster: ClusterObserver,
        expect: Mapping[str, str] | None = None,
        *,
        id_field: str | None = None,
        group: str | None = None,
    ) -> None:
        expectations((expect or {}).items(), id_field, group)  # fail before the block
        self.seen = Seen()
        self._cluster = cluster
        self._judge = partial(judge, cluster, expect=expect, id_field=id_field, group=group, seen=self.seen)

    async def __aenter__(self) -> Seen:
        self._start = await WatchStart.now(self._cluster)
        if self._cluster.external:
            raise only_here("the request logs of the brokers")
        return self.seen

    async def __aexit__(self, kind: type[BaseException] | None, *_error: object) -> None:
        if kind is None:  # else the test has failed already
            await self._judge(self._start)
