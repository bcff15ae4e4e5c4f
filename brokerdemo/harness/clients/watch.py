"""Checks whether a cluster's clients lose or duplicate records during part of a test.

with brokers.watch(expect={"invoices": "orders"}, drain="60s") as seen:
    ...
assert seen.duplicates == 0
"""

from collections.abc import Collection, Iterable, Mapping
from contextlib import AbstractAsyncContextManager, suppress
from dataclasses import asdict, dataclass, replace
from functools import partial
from typing import Any

import trio

from brokerdemo.client import real_time as time
from brokerdemo.durations import parse_ms
from brokerdemo.errors import ClusterError, Code
from brokerdemo.external.requirements import REQUEST_LOGS
from brokerdemo.harness.clients.request_log_reader import RequestLogs, TopicDeletion
from brokerdemo.harness.clients.request_log_tail import request_log_sizes
from brokerdemo.harness.observation.observer import ClusterObserver, DefaultTimeout
from brokerdemo.judge.advice import advise, portability_warnings
from brokerdemo.judge.advice_on_waits import Event
from brokerdemo.judge.expectations import Expectation
from brokerdemo.judge.findings import Findings, finding
from brokerdemo.judge.history import ProgramHistory
from brokerdemo.judge.matching import TopicRecord
from brokerdemo.judge.suggestion import Advice
from brokerdemo.judge.verdict import Evidence, Verdict
from brokerdemo.observe.visible_text import visible_line
from brokerdemo.plurals import plural

SETTLED_WITHIN_S = 15.0
"""How long the end of a watch waits for writes that are still in flight."""
RECHECK_S = 0.3


@dataclass(frozen=True, slots=True)
class WatchStart:
    """The starting point of a watch. It can be serialised, so that another process on this host can end the watch."""

    t_ns: int
    seq: int
    """The sequence number of the most recent cluster event."""
    request_logs: Mapping[str, int]
    """The size of each request log, by its path."""

    @classmethod
    async def now(cls, cluster: ClusterObserver) -> "WatchStart":
        await cluster.refresh()
        positions = {} if cluster._lacks(REQUEST_LOGS) else request_log_sizes(cluster.place)
        return cls(time.monotonic_ns(), await cluster.now(), positions)

    def as_json(self) -> dict[str, Any]:
        return asdict(self)

    @classmethod
    def from_json(cls, fields: Mapping[str, Any]) -> "WatchStart":
        return cls(fields["t_ns"], fields["seq"], fields["request_logs"])


class Seen:
    """The result of `watch()`: what the cluster's clients wrote, read and lost inside the block.

    All counts are in records. If no client wrote or read a record, there is no verdict: `lost`, `gone` and `at_risk`
    are None, so that `assert seen.lost == 0` fails.

    Attributes:
        advice: Suggested fixes, each with a `setting` (possibly empty) and the evidence in `why`.
        warnings: Client behaviour that this cluster accepts but Apache Kafka rejects by default.

    Raises:
        RuntimeError: If a count or the verdict is read before the block has ended.
    """

    def __init__(self) -> None:
        self._findings: Findings | None = None
        self._is_observed = False
        self._unprocessed: list[TopicRecord] = []
        self._is_drained = False
        self.advice: list[Advice] = []
        self.warnings: list[Advice] = []

    @property
    def is_known(self) -> bool:
        """True once the block has ended and the results are available."""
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
        """The overall result: "passed", "failed", or "not judged" if no client wrote or read a record."""
        lost, is_observed = self._known.lost_records, self._is_observed
        is_finished = not (self._is_drained and self._unprocessed)
        return Evidence(is_triggered=True, is_finished=is_finished, is_compared=is_observed, lost=lost).verdict.value

    @property
    def written(self) -> int:
        """The number of records that the brokers acknowledged."""
        return self._known.activity.acked

    @property
    def read(self) -> int:
        """The number of records that clients fetched, including repeats but not transaction markers."""
        return self._known.activity.read

    @property
    def lost(self) -> int | None:
        """The sum of `gone` and `at_risk`, or None if no client wrote or read a record."""
        return self._count(self._known.lost_records)

    @property
    def gone(self) -> int | None:
        """The number of records that are provably missing, or None if no client wrote or read a record.

        This counts records that were acknowledged but are not in the log, that a producer gave up on, that a consumer
        group skipped or could not read before retention deleted them, or that were committed without an expected
        output.
        """
        return self._count(len(self._known.gone))

    @property
    def at_risk(self) -> int | None:
        """The number of input records that were committed before their expected output was acknowledged.

        A crash at that moment would have lost them. None if no client wrote or read a record.
        """
        return self._count(len(self._known.at_risk))

    @property
    def gone_records(self) -> list[TopicRecord]:
        """The records counted in `gone`, each with its `topic`, `partition`, `offset` and `key`."""
        return self._known.gone

    @property
    def at_risk_records(self) -> list[TopicRecord]:
        """The records counted in `at_risk`, each with its `topic`, `partition`, `offset` and `key`."""
        return self._known.at_risk

    @property
    def unprocessed(self) -> int | None:
        """The number of inputs that have no output yet and are not `lost`, or None without `expect`.

        They fail the verdict only with `drain`.
        """
        return len(self._unprocessed) if self._known.comparisons else None

    @property
    def duplicates(self) -> int | None:
        """The number of outputs that repeat an earlier output of the same input, or None without `expect`."""
        return len(self._known.duplicates) if self._known.comparisons else None

    @property
    def stored_twice(self) -> int:
        """The number of records that a producer's retry stored a second time."""
        return self._known.stored_twice

    @property
    def read_twice(self) -> int:
        """The number of records that a consumer group fetched again, for example after a rebalance.

        This is a lower bound: a record counts only if a later fetch shows that its first response had arrived.
        """
        return self._known.activity.read_twice

    @property
    def longest_wait_ms(self) -> float:
        """The longest time that a record waited to be written or read, in milliseconds."""
        wait = self._known.activity.longest_wait
        return 0.0 if wait is None else wait.ms

    def lines(self) -> list[str]:
        """Format the result for people.

        Returns:
            The verdict with its counts, followed by one indented line for each finding, advice and warning.
        """
        counts = f"{self.written} written, {self.read} read, {self.lost} lost"
        if self.duplicates:
            counts += f", {plural(self.duplicates, 'duplicate output')}"
        if self.unprocessed is None:
            counts += "; unsent records and missing outputs cannot be seen without `expect`"
        elif self.unprocessed:
            hint = "" if self._is_drained else " yet, which `drain` would wait for"
            counts += f"; {plural(self.unprocessed, 'input has', 'inputs have')} no output{hint}"
        heading = f"{self.verdict}: {counts}" if self._is_observed else self.verdict
        return [heading, *(f"  {note}" for note in self._notes())]

    def _notes(self) -> list[str]:
        unobserved = [] if self._is_observed else ["no client wrote or read a record: had the service started?"]
        unprocessed = finding(self._unprocessed, "still without an output")
        notes = [*unobserved, *self._known.lines(), *unprocessed, *self.advice, *self._known.comparisons]
        return [visible_line(str(note)) for note in (*notes, *(f"warning: {warning}" for warning in self.warnings))]

    def as_json(self) -> dict[str, Any]:
        """Convert the result for JSON output.

        Returns:
            The fields that `brokerdemo watch end --json` prints.
        """
        return {
            "verdict": self.verdict,
            **self._known.as_json(),
            "lost": self.lost,
            "gone": self.gone,
            "at_risk": self.at_risk,
            "unprocessed": self.unprocessed,
            "advice": [advice._asdict() for advice in self.advice],
            "warnings": [warning._asdict() for warning in self.warnings],
            "lines": self.lines(),
        }

    def __repr__(self) -> str:
        if self._findings is None:
            return "Seen(the block has not ended)"
        return f"Seen({'; '.join([f'written={self.written}, read={self.read}, lost={self.lost}', *self._notes()])})"


def expectations(expect: Collection[tuple[str, str]], id_field: str | None, group: str | None) -> list[Expectation]:
    """Build expectations from (output topic, input topic) pairs. Raises ClusterError for invalid combinations."""
    if not expect and (id_field or group):
        what = f"the {'id field' if id_field else 'group'} belongs to an expectation, and there is none"
        raise ClusterError(Code.USAGE, what, "", "expect invoices=orders")
    for outputs, inputs in expect:
        if inputs in outputs.split(","):
            raise ClusterError(Code.USAGE, f"expect {outputs}={inputs} names one topic twice", "", "invoices=orders")
    return [Expectation(outputs, inputs, id_field or None, group or None) for outputs, inputs in dict.fromkeys(expect)]


def parse_expect(text: str) -> tuple[str, str]:
    """Parse `invoices=orders` or `invoices,rejected=orders` into its two sides. Raises ClusterError if malformed."""
    outputs, _, inputs = text.partition("=")
    if not all(outputs.split(",")) or not inputs or "=" in inputs:
        do = "--expect invoices=orders: an invoice for each order"
        raise ClusterError(Code.USAGE, f"--expect {text!r} does not name two topics", "", do)
    return outputs, inputs


def follow(
    cluster: ClusterObserver, start: WatchStart, expected: list[Expectation], events: Iterable[Event] = ()
) -> RequestLogs:
    """Return a reader of the request logs that has read all requests since `start`. `events` are those since then."""
    deletions = [TopicDeletion(event["t_ns"], event["topic"]) for event in events if event["event"] == "topic_deleted"]
    logs = RequestLogs(cluster, expected, start_ns=start.t_ns, positions=start.request_logs, deletions=deletions)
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
    drain: str | None = None,
    settled_within_s: float = SETTLED_WITHIN_S,
    seen: Seen | None = None,
) -> Seen:
    """Wait for writes in flight, and up to `drain` for outputs. Then check what the clients have done since `start`.

    The result is stored in `seen`, if that is given. Raises ClusterError (usage) for a wrong expectation.
    """
    drain_s = _drain_s(drain, expect)
    await cluster.led(within=DefaultTimeout("30s"))  # a partition without a leader shows no records
    end_ns = time.monotonic_ns()
    expected = expectations((expect or {}).items(), id_field, group)
    expected = [replace(expectation, covers_unread=drain_s is not None) for expectation in expected]
    logs = follow(cluster, start, expected, await cluster.events(since=start.seq))
    history = logs.history
    if not (status := cluster.view.status)["certificates"]:
        settled_within_s += status["session_timeout_ms"] / 1000  # a write may be waiting for a failover
    with trio.move_on_after(settled_within_s):
        while any(batch.first_sent_ns <= end_ns for batch in history.writes.unsettled(time.monotonic_ns())):
            await logs.look()
    inputs_until_ns = time.monotonic_ns()
    if drain_s is not None:
        await _await_outputs(logs, inputs_until_ns, drain_s)
    seen = seen or Seen()
    seen._findings = await logs.findings(may_retry=lambda batch: batch.first_sent_ns > end_ns)
    seen._unprocessed, seen._is_drained = _unprocessed(seen._findings, history, inputs_until_ns), drain_s is not None
    seen._is_observed = bool(history.writes.batches or history.reads.topics)
    seen.advice = advise(seen._findings, history, await cluster.events(since=start.seq))
    seen.warnings = portability_warnings(history)
    return seen


def _drain_s(drain: str | None, expect: Mapping[str, str] | None) -> float | None:
    """Parse the argument `drain`. Raises ClusterError (usage)."""
    if drain is None:
        return None
    if not expect:
        raise ClusterError(
            Code.USAGE, "drain waits for expected outputs, and there are none", "", "expect invoices=orders"
        )
    try:
        return parse_ms(str(drain)) / 1000
    except ValueError:
        raise ClusterError(Code.USAGE, f"drain takes a duration with a unit, not {drain!r}", "", "60s") from None


async def _await_outputs(logs: RequestLogs, until_ns: int, within_s: float) -> None:
    """Wait until each input from before `until_ns` has its output or is lost for certain."""
    with trio.move_on_after(within_s):
        while True:
            with suppress(ClusterError):  # the service may not have read its input or created its output topic yet
                findings = await logs.preview(time.monotonic_ns(), may_retry=lambda _: True)
                is_final = findings.comparisons and not findings.may_be_retried
                if is_final and not _unprocessed(findings, logs.history, until_ns):
                    return
            await trio.sleep(RECHECK_S)


def _unprocessed(findings: Findings, history: ProgramHistory, until_ns: int) -> list[TopicRecord]:
    """Return the unprocessed inputs from before `until_ns`. A producer may go on writing after the block."""
    written_ns = history.reads.written_ns
    return [record for record in findings.unprocessed if written_ns(record.topic_partition, record.offset) <= until_ns]


class Watch(AbstractAsyncContextManager[Seen]):
    """An async context manager that checks the clients inside its block for lost and duplicated records.

    Entering it returns a `Seen`, which is filled in when the block ends without an exception. It may be entered and
    exited in different event loops.

    Args:
        cluster: The cluster whose clients are watched.
        expect: Maps each output topic to its input topic. Every committed input record must have an output. A key
            such as `"invoices,rejected"` accepts an output in either topic.
        id_field: The JSON field that links an output record to its input record. Inferred by default.
        group: The consumer group of the service under test. Inferred by default.
        drain: How long the end of the block waits for the output of every input, such as `"60s"`.

    Raises:
        AssertionError: At the end of the block, if `drain` is given and the verdict is not "passed".
        ClusterError: If the cluster is external, or `id_field` or `group` is given without `expect`. At the end of
            the block, if an expected topic does not exist, nobody read the input, or the two topics are swapped.
    """

    def __init__(
        self,
        cluster: ClusterObserver,
        expect: Mapping[str, str] | None = None,
        *,
        id_field: str | None = None,
        group: str | None = None,
        drain: str | None = None,
    ) -> None:
        expectations((expect or {}).items(), id_field, group)  # validate the arguments before the block runs
        self._must_pass = _drain_s(drain, expect) is not None
        self.seen = Seen()
        self._cluster = cluster
        self._judge = partial(
            judge, cluster, expect=expect, id_field=id_field, group=group, drain=drain, seen=self.seen
        )

    async def __aenter__(self) -> Seen:
        self._start = await WatchStart.now(self._cluster)
        self._cluster._require(REQUEST_LOGS, "the request logs of the brokers")
        return self.seen

    async def __aexit__(self, kind: type[BaseException] | None, *_error: object) -> None:
        if kind is None:  # else the test has failed already
            await self._judge(self._start)
            if self._must_pass and self.seen.verdict != Verdict.PASSED:
                raise AssertionError("\n".join(self.seen.lines()))
