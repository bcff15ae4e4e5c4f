"""Checks whether a cluster's clients lose or duplicate records during part of a test.

with brokers.watch(reads="orders", writes="invoices", drain="60s") as seen:
    ...
assert seen.duplicates == 0
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import AbstractAsyncContextManager, suppress
from dataclasses import asdict, dataclass, field, replace
from typing import Any, Self

import trio

from brokerdemo.cluster.external.requirements import REQUEST_LOGS
from brokerdemo.common.durations import parse_ms
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.plurals import plural
from brokerdemo.common.visible_text import visible_line
from brokerdemo.kafka.client import real_time as time
from brokerdemo.kafka.request_log_entry import LogEntry
from brokerdemo.testing.harness.clients.request_log_reader import RequestLogs, TopicDeletion
from brokerdemo.testing.harness.clients.request_log_tail import request_log_sizes
from brokerdemo.testing.harness.observation import idle_calls
from brokerdemo.testing.harness.observation.observer import ClusterObserver, DefaultTimeout
from brokerdemo.testing.harness.programs.service_spec import ServiceSpec
from brokerdemo.testing.judge.advice import advise, portability_warnings
from brokerdemo.testing.judge.advice_on_waits import Event
from brokerdemo.testing.judge.expectations import Expectation, Service
from brokerdemo.testing.judge.findings import RECORDS_IN_JSON, Findings, finding
from brokerdemo.testing.judge.history import ProgramHistory
from brokerdemo.testing.judge.matching import TopicRecord
from brokerdemo.testing.judge.result import Result, opening_line, qualifications
from brokerdemo.testing.judge.suggestion import Advice
from brokerdemo.testing.judge.verdict import Evidence, Verdict
from brokerdemo.testing.judge.waits import Activity

SETTLED_WITHIN_S = 15.0
"""How long the end of a watch waits for writes that are still in flight and, without `drain`, for outputs."""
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
    async def now(cls, cluster: ClusterObserver) -> WatchStart:
        await cluster.refresh()
        positions = {} if cluster._lacks(REQUEST_LOGS) else request_log_sizes(cluster.place)
        return cls(time.monotonic_ns(), await cluster.now(), positions)

    def as_json(self) -> dict[str, Any]:
        return asdict(self)

    @classmethod
    def from_json(cls, fields: Mapping[str, Any]) -> WatchStart:
        return cls(fields["t_ns"], fields["seq"], fields["request_logs"])


@dataclass(frozen=True, slots=True)
class WatchOptions:
    """What a watch expects of the clients."""

    service: ServiceSpec = field(default_factory=ServiceSpec)
    expected: tuple[Expectation, ...] = ()
    drain_s: float | None = None

    @classmethod
    def parse(cls, expect: Mapping[str, str] | None = None, *, drain: str | None = None, **described: Any) -> Self:
        """Return the options for the arguments of `watch`. Raises ClusterError (usage).

        `described` goes to `ServiceSpec.parse`. `expect` is the other way to name inputs and outputs.
        """
        pairs = list((expect or {}).items())
        if pairs and (described.get("reads") or described.get("writes")):
            raise ClusterError(Code.USAGE, "expect names the topics a second time", "", "use only reads and writes")
        expectations(pairs, None, None)
        if pairs:  # in a chain of expectations, the topics in the middle count as outputs
            outputs = ",".join(dict(pairs)).split(",")
            reads = [topic for topic in dict.fromkeys(dict(pairs).values()) if topic not in outputs]
            described |= {"reads": reads, "writes": list(dict(pairs))}
        service = ServiceSpec.parse(**described)
        pairs = pairs or [(rule.outputs, rule.inputs) for rule in service.expectations]
        drain_s = _drain_s(drain, pairs)
        expected = expectations(pairs, service.id_field, service.group)
        return cls(service, tuple(replace(rule, covers_unread=drain_s is not None) for rule in expected), drain_s)

    def for_judge(self) -> Service:
        service = self.service
        # Without them, the plain matcher finds ids in more places of a binary record.
        identifiers = service.identifiers(lambda: range(0)) if service.id_of or service.decode else None
        return replace(service.for_judge(self.expected), identifiers=identifiers, is_alone=False)

    def opening(self, timing: str) -> str:
        """Return the first line of a watch."""
        judged_by = ["the clients' requests"]
        judged_by += [f"an output in {rule.outputs} for each record of {rule.inputs}" for rule in self.expected]
        judged_by += ["no duplicates"] if self.service.once else []
        accepted = self.service.accepted
        return opening_line(faults="those that you inject", timing=timing, judged_by=judged_by, accepted=accepted)


class Seen:
    """The result of `watch()`: what the cluster's clients wrote, read and lost inside the block.

    All counts are in records. A count is None if the watch cannot know it, as when no client wrote or read a record.

    Attributes:
        advice: Suggested fixes, each with a `setting` (possibly empty) and the evidence in `why`.
        warnings: Client behaviour that this cluster accepts but Apache Kafka rejects by default.

    Raises:
        RuntimeError: If a count or the verdict is read before the block has ended.
    """

    def __init__(self, options: WatchOptions | None = None) -> None:
        self._options = options or WatchOptions()
        self._findings: Findings | None = None
        self._is_observed = False
        self._topic_doubts: list[str] = []
        self._activity = Activity()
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

    @property
    def _known_activity(self) -> Activity:
        _ = self._known
        return self._activity

    @property
    def _evidence(self) -> Evidence:
        """The facts for the verdict. An input without an output is a stall only after the time of `drain`."""
        evidence = self._known.evidence()
        is_finished = evidence.is_finished or self._options.drain_s is None
        return replace(evidence, is_finished=is_finished, is_compared=not self._doubt)

    @property
    def _doubt(self) -> str:
        """Why the watch has seen too little for a pass, or an empty string."""
        if not self._is_observed:
            return "no client wrote or read a record: had the service started?"
        if self._topic_doubts:
            return self._topic_doubts[0]
        if self._known.unprocessed and self._options.drain_s is None:
            drain = self._options.service.written("--drain 60s", 'drain="60s"')
            return f"the service has not processed all of its input; {drain} gives it more time"
        return self._known.doubt()

    @property
    def result(self) -> Result:
        """The verdict and its counts, in the form that `certify` and `explore` have too."""
        return Result(
            verdict=self._evidence.verdict,
            lost=self.lost,
            at_risk=self.at_risk,
            duplicates=self.duplicates,
            accepted=self.accepted,
            not_covered=self.not_covered,
        )

    @property
    def verdict(self) -> str:
        """The overall result: "passed", "failed", or "not judged" if the watch has seen too little."""
        return self._evidence.verdict.value

    @property
    def accepted(self) -> tuple[str, ...]:
        """The findings that have occurred, and that `accept` names."""
        return tuple(self._evidence.accepted_findings)

    @property
    def not_covered(self) -> tuple[str, ...]:
        """What the watch could not see, so that a pass says nothing about it."""
        if not self._known.comparisons:
            topics = self._options.service.written("--reads and --writes", "`reads` and `writes`")
            return (f"unsent records and missing outputs, which need {topics}",)
        rules = [comparison.expectation for comparison in self._known.comparisons]
        compared = {rule.inputs for rule in rules}
        other_inputs = [topic for topic in self._options.service.reads if topic not in compared]
        return (
            *(f"the contents of {rule.outputs}" for rule in rules),
            *self._known.not_covered(),
            *(f"missing outputs for the records of {topic}" for topic in other_inputs),
        )

    @property
    def written(self) -> int:
        """The number of records that the brokers acknowledged."""
        return self._known_activity.acked

    @property
    def read(self) -> int:
        """The number of records that clients fetched, including repeats but not transaction markers."""
        return self._known_activity.read

    @property
    def lost(self) -> int | None:
        """The number of records that are provably missing, or None if that is unknown or nothing was seen.

        This counts records that were acknowledged but are not in the log, that a producer gave up on, that a consumer
        group skipped or could not read before retention deleted them, or that were committed without an expected
        output.
        """
        return len(self._known.gone) if self._known.shows_losses and self._is_observed else None

    @property
    def gone(self) -> int | None:
        """The same as `lost`."""
        return self.lost

    @property
    def at_risk(self) -> int | None:
        """The number of input records that were committed before their expected output was acknowledged.

        A crash at that moment would have lost them. None unless the watch knows an input and its output.
        """
        return len(self._known.at_risk) if self._known.shows_early_commits else None

    @property
    def gone_records(self) -> list[TopicRecord]:
        """The records counted in `lost`, each with its `topic`, `partition`, `offset` and `key`."""
        return self._known.gone

    @property
    def at_risk_records(self) -> list[TopicRecord]:
        """The records counted in `at_risk`, each with its `topic`, `partition`, `offset` and `key`."""
        return self._known.at_risk

    @property
    def unprocessed(self) -> int | None:
        """The number of inputs that have no output yet and are not `lost`, or None without `expect`.

        With `drain` they fail the watch, and without it the watch is not judged.
        """
        return len(self._known.unprocessed) if self._known.comparisons else None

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
        return self._known_activity.read_twice

    @property
    def longest_wait_ms(self) -> float:
        """The longest time that a record waited to be written or read, in milliseconds."""
        wait = self._known_activity.longest_wait
        return 0.0 if wait is None else wait.ms

    def lines(self) -> list[str]:
        """Format the result for people.

        Returns:
            The verdict with its counts, followed by one indented line for each finding, advice and warning.
        """
        counts = f"{self.written} written, {self.read} read" + ("" if self.lost is None else f", {self.lost} lost")
        if self.at_risk:
            counts += f", {self.at_risk} at risk"
        if self.duplicates:
            counts += f", {plural(self.duplicates, 'duplicate output')}"
        elif self.stored_twice:
            counts += f", {self.stored_twice} stored twice"
        if self.unprocessed:
            counts += f"; {plural(self.unprocessed, 'input has', 'inputs have')} no output"
        heading = f"{self.verdict}: {counts}{qualifications(self.result)}" if self._is_observed else self.verdict
        return [heading, *(f"  {note}" for note in self._notes())]

    def _notes(self) -> list[str]:
        doubts = [self._doubt] if self._doubt else []
        unprocessed = finding(self._known.unprocessed, "still without an output")
        repeated = finding(self._known.duplicates if self._options.service.once else (), "written again")
        notes = [
            *doubts,
            *self._known.lines(),
            *unprocessed,
            *repeated,
            *self._hint_at_filter(),
            *self.advice,
            *self._known.comparisons,
        ]
        return [visible_line(str(note)) for note in (*notes, *(f"warning: {warning}" for warning in self.warnings))]

    def _hint_at_filter(self) -> list[str]:
        """Return a note on inputs without an output for which the requests show no cause. A watch has no control."""
        service = self._options.service
        if self.advice or service.id_of or not any(comparison.gone for comparison in self._known.comparisons):
            return []
        how = service.written("name with --id a field that those lack", "let id_of return None for those")
        return [f"if the service drops some inputs on purpose, {how}"]

    def as_json(self) -> dict[str, Any]:
        """Convert the result for JSON output.

        Returns:
            The fields that `brokerdemo watch end --json` prints.
        """
        wait = self._known_activity.longest_wait
        return {
            "verdict": self.verdict,
            "result": self.result.as_json(),
            "written": self.written,
            "read": self.read,
            "gone_records": [record.as_json() for record in self.gone_records[:RECORDS_IN_JSON]],
            "at_risk_records": [record.as_json() for record in self.at_risk_records[:RECORDS_IN_JSON]],
            "matched": list(map(str, self._known.comparisons)),
            "stored_twice": self.stored_twice,
            "duplicates": self.duplicates,
            "read_twice": self.read_twice,
            "longest_wait_ms": self.longest_wait_ms,
            "still_waits": wait is not None and not wait.is_over,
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
        raise ClusterError(Code.USAGE, what, "", "name the input and the output topic too")
    for outputs, inputs in expect:
        if inputs in outputs.split(","):
            raise ClusterError(Code.USAGE, f"expect {outputs}={inputs} names one topic twice", "", "OUTPUT=INPUT")
    return [Expectation(outputs, inputs, id_field or None, group or None) for outputs, inputs in dict.fromkeys(expect)]


def parse_expect(text: str) -> tuple[str, str]:
    """Parse `invoices=orders` or `invoices,rejected=orders` into its two sides. Raises ClusterError if malformed."""
    outputs, _, inputs = text.partition("=")
    if not all(outputs.split(",")) or not inputs or "=" in inputs:
        do = "--expect invoices=orders: an invoice for each order"
        raise ClusterError(Code.USAGE, f"--expect {text!r} does not name two topics", "", do)
    return outputs, inputs


def follow(
    cluster: ClusterObserver,
    start: WatchStart,
    service: Service | None,
    events: Iterable[Event] = (),
    is_excluded: Callable[[LogEntry], bool] | None = None,
) -> RequestLogs:
    """Return a reader of the request logs that has read all requests since `start`. `events` are those since then."""
    deletions = [TopicDeletion(event["t_ns"], event["topic"]) for event in events if event["event"] == "topic_deleted"]
    logs = RequestLogs(
        cluster,
        service,
        start_ns=start.t_ns,
        positions=start.request_logs,
        deletions=deletions,
        is_excluded=is_excluded,
    )
    logs.history.begin(start.t_ns)
    logs.read()
    return logs


async def judge(
    cluster: ClusterObserver, start: WatchStart, seen: Seen, *, settled_within_s: float = SETTLED_WITHIN_S
) -> Seen:
    """Wait for writes in flight, and for outputs. Then store in `seen` what the clients have done since `start`.

    Raises ClusterError (usage) for a wrong expectation.
    """
    options = seen._options
    await cluster.led(within=DefaultTimeout("30s"))  # a partition without a leader shows no records
    end_ns = time.monotonic_ns()
    logs = follow(cluster, start, options.for_judge(), await cluster.events(since=start.seq))
    history = logs.history
    if not (status := cluster.view.status)["certificates"]:
        settled_within_s += status["session_timeout_ms"] / 1000  # a write may be waiting for a failover
    with trio.move_on_after(settled_within_s):
        while any(batch.first_sent_ns <= end_ns for batch in history.writes.unsettled(time.monotonic_ns())):
            await logs.look()
        await _await_markers(logs, end_ns)
    inputs_until_ns = time.monotonic_ns()
    if options.drain_s is not None:
        await _await_outputs(logs, inputs_until_ns, options.drain_s)
    elif any(rule.inputs in history.reads.topics for rule in options.expected):
        await _await_outputs(logs, inputs_until_ns, settled_within_s)
    seen._findings = await logs.findings(may_retry=lambda batch: batch.first_sent_ns > end_ns, due_ns=inputs_until_ns)
    seen._activity = history.waits.activity
    seen._is_observed = bool(history.writes.batches or history.reads.topics)
    seen._topic_doubts = _describe_unused_topics(options, history)
    seen.advice = advise(seen._findings, history, await cluster.events(since=start.seq))
    seen.warnings = portability_warnings(history)
    return seen


def _drain_s(drain: str | None, expect: Collection[tuple[str, str]]) -> float | None:
    """Parse the argument `drain`. Raises ClusterError (usage)."""
    if drain is None:
        return None
    if not expect:
        what = "drain waits for expected outputs, and there are none"
        raise ClusterError(Code.USAGE, what, "", "name the input and the output topic too")
    try:
        return parse_ms(str(drain)) / 1000
    except ValueError:
        raise ClusterError(Code.USAGE, f"drain takes a duration with a unit, not {drain!r}", "", "60s") from None


def _describe_unused_topics(options: WatchOptions, history: ProgramHistory) -> list[str]:
    """Describe the inputs of a service that no client has read, and the outputs that no client has written."""
    inputs = [*(rule.inputs for rule in options.expected), *options.service.reads]
    read = history.reads.topics
    unread = [f"no client has read a record of {topic} during the watch" for topic in inputs if topic not in read]
    if options.expected:
        return unread  # an output that is missing is a finding
    written = {topic for topic, _ in history.writes.partitions}
    unwritten = [choice for choice in options.service.writes if written.isdisjoint(choice.split(","))]
    return unread + [f"no client has written a record to {choice} during the watch" for choice in unwritten]


async def _await_markers(logs: RequestLogs, until_ns: int) -> None:
    """Wait until the logs show the end of each transaction that was committed by `until_ns`.

    A leader aborts a transaction that its coordinator has lost, but only after some seconds.
    """
    committed = [batch for batch in logs.history.writes.batches if 0 < batch.committed_ns <= until_ns]
    while committed:
        stored = await logs.partition_logs()
        committed = [batch for batch in committed if batch.partition in stored]
        committed = [batch for batch in committed if stored[batch.partition].awaits_marker(batch)]
        if committed:
            await trio.sleep(RECHECK_S)


async def _await_outputs(logs: RequestLogs, until_ns: int, within_s: float) -> None:
    """Wait until each input from before `until_ns` has its output or is lost for certain."""
    with trio.move_on_after(within_s):
        while True:
            with suppress(ClusterError):  # the service may not have read its input or created its output topic yet
                findings = await logs.preview(time.monotonic_ns(), lambda _: True, due_ns=until_ns)
                if findings.comparisons and not findings.may_be_retried and not findings.pending:
                    return
            await trio.sleep(RECHECK_S)


class NotPassed(AssertionError):
    """Raised at the end of a watch whose verdict is not "passed"."""

    def __init__(self, seen: Seen) -> None:
        super().__init__("\n".join(seen.lines()))
        self.seen = seen


class Watch(AbstractAsyncContextManager[Seen]):
    """The async context manager that `watch` returns. It may be entered and exited in different event loops.

    Entering it returns a `Seen`, which is filled in when the block ends without an exception. The arguments are those
    of `Cluster.watch`.
    """

    def __init__(self, cluster: ClusterObserver, expect: Mapping[str, str] | None = None, **arguments: Any) -> None:
        given = {name: value for name, value in arguments.items() if value is not None}
        self.seen = Seen(WatchOptions.parse(expect, is_fixture=True, **given))
        self._cluster = cluster
        self._entered = idle_calls.expect("watch", "async with")

    async def __aenter__(self) -> Seen:
        self._entered()
        self._start = await WatchStart.now(self._cluster)
        self._cluster._require(REQUEST_LOGS, "the request logs of the brokers")
        return self.seen

    async def __aexit__(self, kind: type[BaseException] | None, *_error: object) -> None:
        if kind is None:  # else the test has failed already
            await judge(self._cluster, self._start, self.seen)
            if self.seen.verdict != Verdict.PASSED:
                raise NotPassed(self.seen)
