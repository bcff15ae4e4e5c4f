"""What the clean (fault-free) runs of a program have shown: its baseline, and the records that every run must write."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from functools import partial

from brokerdemo.durations import NS_PER_MS, NS_PER_S, format_ms
from brokerdemo.errors import ClusterError, Code
from brokerdemo.explore import timed_commit
from brokerdemo.explore.destination import DestinationObservations, DestinationPoint
from brokerdemo.explore.kafka_observations import KafkaObservations
from brokerdemo.explore.plan import Baseline, Kind, Linger, Plan, instalments, probe_index, with_margin
from brokerdemo.explore.run import Run
from brokerdemo.explore.run_states import State
from brokerdemo.explore.time_limits import QUIET_NS
from brokerdemo.explore.zookeeper.clean_runs import ZooKeeperCleanRuns
from brokerdemo.judge.content import masked
from brokerdemo.judge.expectations import Comparison, Expectation, compare_commits, outputs_in
from brokerdemo.judge.matching import Match, Matching, TopicRecord, UnknownFieldError
from brokerdemo.judge.reference import BY_CHECK, BY_COUNTING, Reference
from brokerdemo.kafka.request_faults import CONTROLLER_REQUESTS, Point
from brokerdemo.observe.events import some

PROBE_SAMPLE = 1
"""The number of the clean run that shows which requests to the destination one record causes."""
CHECK_CANNOT_FAIL = (
    "the check showed nothing, because it passes although the program was never started: "
    "state survives between runs, or the check tests too little"
)


@dataclass(slots=True)
class CleanRuns:
    plan: Plan
    id_field: str | None = None
    baseline: Baseline = field(default_factory=Baseline)
    references: list[Reference] = field(default_factory=list)
    zookeeper: ZooKeeperCleanRuns = field(default_factory=ZooKeeperCleanRuns)
    runs_in_parallel: bool = True
    """False if the program crashed while two clean runs were active at once, for example because it uses a fixed port.

    All further runs are then made one at a time.
    """
    output_delay_ns: int | None = None
    """How long the program continued to write after it had seemed finished, in the control that waits for `--within`.

    It is 0 if no further output came, and None if that control was not needed.
    """
    linger: Linger = field(default_factory=Linger)
    """The additional wait of every run. It grows when a control shows that a run has ended too soon."""
    _runs: list[Run] = field(default_factory=list)

    def new_run(self, point: Point | None, sample: int | None = None, linger_ns: int = 0) -> Run:
        """Prepare a run with a fault, or the clean run number `sample`. It lingers for at least `linger_ns`."""
        plan = self.plan.with_odd_input(point)
        if point is None and self.output_delay_ns:
            linger_ns = max(linger_ns, QUIET_NS + with_margin(self.output_delay_ns))
        linger = self.linger._replace(always_ns=max(linger_ns, self.linger.always_ns))
        destination = DestinationObservations(point if isinstance(point, DestinationPoint) else None)
        if destination.point or sample == PROBE_SAMPLE:
            destination.probe = probe_index(plan, self.baseline)
        sizes = instalments(plan, self.baseline, sample, destination.probe)
        sizes = sorted({*sizes, *timed_commit.leads_ns(plan, self.baseline, point)})
        kafka = KafkaObservations(plan, self.baseline, point, sizes, linger)
        return Run(kafka, self.zookeeper.new_run(plan, point, sample), destination)

    def learn(self, run: Run) -> bool:
        """Update the baseline from a clean run. Return False if the run must be repeated with the new baseline.

        For example, a consumer with `auto.offset.reset=latest` skips the input that was written before it started. Its
        run is repeated, and this time the input is written once the consumer is fetching.
        """
        has_failed = bool(run.crashes) or run.is_stuck
        if not self.zookeeper.learn(run.zookeeper, has_failed=has_failed, check_failed=bool(run.check_failure)):
            return False
        if has_failed:
            return True
        learned = run.learned(self.baseline)
        was_fed_too_early = learned.starts_at_end and not run.baseline.starts_at_end
        was_fed_too_late = run.state is State.EXITED and run.baseline.kind is not Kind.BATCH_JOB
        if self.plan.inputs and (was_fed_too_early or was_fed_too_late):
            self.baseline = replace(
                self.baseline, starts_at_end=learned.starts_at_end, kind=learned.kind,
                input_topics=learned.input_topics,
            )  # fmt: skip
            return False
        self.baseline = learned
        return True

    def forget_baseline(self) -> None:
        self.baseline, self.zookeeper, self.runs_in_parallel = Baseline(), ZooKeeperCleanRuns(), True

    def forget_runs(self) -> None:
        """Drop the samples, because they were ended too early."""
        self._runs, self.references, self.zookeeper.runs = [], [], []

    def problem(self, run: Run) -> ClusterError | None:
        """Return the error that makes a run unusable as a reference, or None if it is usable."""
        output = run.last_output or "it printed nothing"
        waited = f" in {run.timeout.waited_ns // NS_PER_S} s" if run.timeout else ""
        if run.crashes:
            what = f"the program ended with exit code {run.crashes[0].code} without any fault"
            do = "correct the error that its last lines show; output.txt has all of them"
        elif run.kafka.input.is_offering:
            what = f"input {len(run.kafka.input.offers.accepted) + 1} was not accepted without any fault,{waited}"
            output = _with_program_output(run.kafka.input.offers.refusal or "the feed command had not ended", run)
            do = "--feed-command gets a record on stdin and must exit with 0; let a service listen on $BROKERDEMO_PORT"
        elif not run.kafka.history.requests and not run.zookeeper.is_used:
            what = f"the program sent no request{waited}"
            do = "give it the address with {bootstrap} or $KAFKA_BOOTSTRAP_SERVERS, {zookeeper} or $ZOOKEEPER_CONNECT"
            if waited:
                do += ", or allow more time with --within"
        elif run.is_stuck and run.kafka.input.topics:
            what = f"the program did not read all of {min(run.kafka.input.topics)} without any fault,{waited}"
            do = "name its input in the first --topic, or allow more time with --within"
        elif run.is_stuck:
            what = f"the program did not end without any fault,{waited}"
            do = (
                "give a service input with --topic orders --feed 12, or allow more time with --within; "
                "test an endless producer with brokerdemo certify"
            )
        elif self.plan.has_destination and not run.destination.requests:
            what = "the program sent nothing to the proxy of --destination"
            do = "let it connect to {destination} or $BROKERDEMO_DESTINATION, which is HOST:PORT"
        elif run.check_failure:
            what, output = "the check failed without any fault", _with_program_output(run.check_failure, run)
            do = "the check has to exit with 0 if all is well"
            if run.state is State.FINISHED and run.kafka.lingering.linger.always_ns:
                idle_s = run.kafka.lingering.final_idle_ns // NS_PER_S
                do += f"; the program had been idle for {idle_s} s, and --within allows more"
        else:
            return None
        if run.missed_file:
            do = hint_for_missed_file(run.missed_file)
        return ClusterError(Code.SCENARIO_BROKEN, what, f"{output}\nsee {run.directory}", do)

    def add(self, *runs: Run) -> None:
        """Add clean runs to the samples, and choose again how each output topic is compared.

        Raises ClusterError (usage) if `--id-field` matches the records of no output topic.
        """
        self._runs += runs
        self.zookeeper.add(*(run.zookeeper for run in runs))
        self.baseline = replace(self.baseline, runs_alone=self._why_it_runs_alone())
        self.references = self.references_for(self.plan.inputs)

    def _why_it_runs_alone(self) -> str:
        if self.zookeeper.tree or self.plan.instances > 1:
            return "--instances sets the number of instances"
        if not self.runs_in_parallel:
            return "two instances cannot run at once"
        if shared := set.intersection(*(set(run.kafka.history.exclusive_ids) for run in self._runs)):
            return f"every instance uses {min(shared)}"
        return "it exits when it has done its work" if self.baseline.kind is Kind.BATCH_JOB else ""

    def references_for(self, inputs: Sequence[TopicRecord]) -> list[Reference]:
        """Return the expected records of each output topic, given the inputs at the offsets that they have in one run.

        The offsets differ between runs if a feed command writes the input, or if an odd record is inserted.
        """
        samples, internal = [run.kafka.output.findings.outputs for run in self._runs], self._internal_topics
        topics = {topic for sample in samples for topic in sample if sample[topic]} - {one.topic for one in inputs[:1]}
        references, errors = [], []
        # A record that is offered again takes another number from a counter or a database sequence.
        reference_of = partial(Reference, has_check=self.plan.has_check, may_renumber=self.plan.has_feed_command)
        for topic in sorted(topics, key=lambda name: (name in internal, name)):
            records = [sample.get(topic, []) for sample in samples]
            try:
                references.append(reference_of(topic, inputs, records, self.id_field))
            except UnknownFieldError as error:
                errors.append(error)
                references.append(reference_of(topic, inputs, records, None))
        if errors and len(errors) == len(topics):
            raise ClusterError(Code.USAGE, f"--id-field: {errors[0]}", "", "leave it out")
        return references

    def references_of(self, run: Run) -> list[Reference]:
        inputs = run.kafka.input.records
        return self.references if inputs is self.plan.inputs else self.references_for(inputs)

    def compare(self, run: Run) -> None:
        """Compare a run that has ended with the current samples, including those that were added after it began."""
        run.zookeeper.reference, run.zookeeper.baseline = self.zookeeper.tree, self.zookeeper.baseline
        run.compare(self.references_of(run), run.kafka.output.compared_ns)

    def commit_comparisons(self, run: Run) -> list[Comparison]:
        """Return for each output topic whether a clean run committed any input before its output was acknowledged.

        If a topic has as many records as there are inputs, but nothing shows which input caused which record, they are
        paired by order: the first commit of an input belongs to the first acknowledged output, and so on.
        """
        self.compare(run)
        kafka, comparisons = run.kafka, list(run.kafka.output.findings.comparisons)
        compared = {comparison.expectation.outputs for comparison in comparisons}
        for topic in sorted({reference.topic for reference in self.outputs} - compared):
            outputs, inputs = outputs_in(topic, kafka.history, kafka.output.logs), list(kafka.input.records)
            if 0 < len(outputs) == len(inputs) and inputs[0].topic in kafka.history.reads.committed_topics:
                expectation = Expectation(topic, inputs[0].topic)
                matching = Matching(BY_COUNTING, [Match(inputs, list(outputs))])
                comparisons.append(
                    compare_commits(expectation, matching, outputs, kafka.history, kafka.output.compared_ns)
                )
        return comparisons

    @property
    def runs(self) -> Sequence[Run]:
        return self._runs

    @property
    def probed_destination(self) -> DestinationObservations:
        """The requests to the destination in the clean run that has a probe record. Faults are tried at these."""
        return self._runs[PROBE_SAMPLE].destination

    # --- what each topic is for

    @property
    def consumed_topics(self) -> set[str]:
        """The topics that the program fetches from."""
        consumed = set()
        for run in self._runs:
            consumed |= run.kafka.history.reads.topics | {topic for topic, _ in run.kafka.history.positions}
        return consumed

    @property
    def _internal_topics(self) -> set[str]:
        """The undeclared topics that the program reads back, such as the repartition topics of Kafka Streams.

        An exploration can pass even if the records of these topics cannot be compared. A topic also counts as read back
        if the program only asks for its end offset, because that is all that Kafka Streams does with an empty changelog
        topic.
        """
        if not self.plan.inputs:
            return set()
        requests = (entry for run in self._runs for entry in run.kafka.history.requests)
        restored = {topic for entry in requests for topic, _ in entry.latest}
        return (self.consumed_topics | restored) - set(self.plan.topics)

    @property
    def _own_topics(self) -> set[str]:
        """The topics that do not count as outputs, because the program reads them or only writes its status there."""
        if not self.plan.inputs:
            return set()
        status_topics = {topic for run in self._runs for topic in _status_topics(run)}
        return self._internal_topics | self.consumed_topics | status_topics

    @property
    def outputs(self) -> list[Reference]:
        """The references of the topics that hold the program's results."""
        own = self._own_topics
        return [reference for reference in self.references if reference.topic not in own]

    @property
    def _declared_outputs(self) -> set[str]:
        return set(self.plan.topics) - self._own_topics

    # --- what the clean runs leave open

    @property
    def unused_topics(self) -> list[str]:
        """The declared topics that have no record: the program has neither written nor read one."""
        read = {topic for run in self._runs for topic in run.kafka.history.reads.topics}
        return [topic for topic in self.plan.topics if topic not in self.methods and topic not in read]

    @property
    def inputs_with_output(self) -> int | None:
        """The number of inputs that have a record in an output topic, or None if the outputs do not tell."""
        tied = [reference.tied_inputs for reference in self.outputs]
        if tied and not any(tied):
            return None
        return len(set[TopicRecord]().union(*filter(None, tied)))

    @property
    def outputs_written(self) -> int:
        return sum(reference.size for reference in self.outputs)

    @property
    def may_have_late_output(self) -> bool:
        """True if the clean runs of a service may have ended before it had written all of its output.

        The signs are an input that has no record in one of the output topics, or a declared topic that is empty. The
        service may be a filter, but it may also write late, for example when a time window closes.
        """
        if not self.plan.inputs or self.baseline.kind is Kind.BATCH_JOB or not self.references:
            return False
        if not self.outputs or self._declared_outputs - self.methods.keys():
            return True
        return any(reference.is_reduced for reference in self.outputs)

    @property
    def relies_on_check(self) -> bool:
        """True if only the check shows that the input was processed."""
        if not self.plan.inputs and self.zookeeper.tree:
            return False
        is_compared = any(reference.method not in ("", BY_CHECK) for reference in self.outputs)
        return self.plan.has_check and not is_compared

    @property
    def uses_kafka(self) -> bool:
        """False once the clean runs have shown that the program uses only ZooKeeper."""
        return not self.zookeeper.tree or any(run.kafka.history.requests for run in self._runs)

    @property
    def uses_controller(self) -> bool:
        return any(entry.api in CONTROLLER_REQUESTS for run in self._runs for entry in run.kafka.history.requests)

    @property
    def uses_transactions(self) -> bool:
        return any(entry.api == "EndTxn" for run in self._runs for entry in run.kafka.history.requests)

    @property
    def would_use_transactions_v2(self) -> bool:
        """True if the program's transactions would take another path on Kafka 4."""
        clients = (client for run in self._runs for client in run.kafka.history.clients.values())
        return any(client.would_use_transactions_v2 for client in clients)

    @property
    def methods(self) -> dict[str, str]:
        """The method by which each output topic is compared, or an empty string if there is none."""
        return {reference.topic: reference.method for reference in self.references}

    @property
    def doubt(self) -> str:
        """Why a missing record might not be noticed, or an empty string."""
        internal = self._internal_topics
        required = [reference for reference in self.references if reference.topic not in internal]
        if unjudged := [reference.topic for reference in required if not reference.method]:
            return f"the clean runs disagree on the records of {', '.join(unjudged)}"
        if self.plan.ordered and not any(reference.shows_order for reference in required):
            return "the order cannot be checked: no key has two outputs that can be told apart in one partition"
        if self.plan.has_check and (self.baseline.can_check_fail or (self.zookeeper.tree and not self.plan.inputs)):
            return ""
        if self.relies_on_check or any(reference.method == BY_CHECK for reference in required):
            return CHECK_CANNOT_FAIL
        declared = self._declared_outputs
        if declared & self.plan.expected_outputs and declared.isdisjoint(self.methods):
            return f"no clean run wrote to {', '.join(sorted(declared))}; name each output with --topic"
        if self.outputs:
            return ""
        if (tree := self.zookeeper.tree) and tree.unjudged:
            return f"the clean runs disagree on the znodes {some(tree.unjudged, 3)}; judge them with --check"
        if tree:
            return "" if tree.size else "it left no znode and wrote no record; judge its effects with --check"
        if self.methods:
            return f"it wrote only to topics of its own: {', '.join(self.methods)}"
        return "it wrote no record"

    @property
    def notes(self) -> list[str]:
        notes = []
        if self.baseline.kind is Kind.SOURCE:
            notes.append("the program has no input and does not exit, so a run ends when it is idle")
        if self.baseline.input_topics and not self.baseline.commits_everything:
            notes.append("the program does not commit all of its input, so a run ends when it is idle")
        if self.baseline.starts_at_end:
            notes.append("the program starts at the end of its input (auto.offset.reset=latest)")
        if not self.runs_in_parallel:
            notes.append("two instances of the program cannot run at once, so the runs take turns")
        if self.output_delay_ns:
            notes.append(f"some outputs come {self.output_delay_ns / NS_PER_S:.1f} s late, so the runs wait for them")
        elif self.output_delay_ns is not None:
            notes.append(f"no further output came in {format_ms(self.plan.within_ns / NS_PER_MS)} (--within)")
        if not self.baseline.can_check_fail:
            notes.append(f"warning: {CHECK_CANNOT_FAIL}")
        if files := sorted({file for run in self._runs for file in run.outside_files}):
            notes.append(
                f"warning: the program writes {files[0]}, so its state may leak from one run into the next; give it a "
                "relative path (Kafka Streams: state.dir=state)"
            )
        return notes + self.zookeeper.notes


def _with_program_output(text: str, run: Run) -> str:
    return f"{text}\nthe program printed:\n{run.last_output}" if run.last_output else text


def hint_for_missed_file(name: str) -> str:
    return f"{name} is in your project, but runs have an empty directory: name it by path, or begin with 'cd . && '"


def _status_topics(run: Run) -> set[str]:
    """Return the topics that hold only status records, such as "started" or heartbeats.

    A topic counts if its number of distinct records, ignoring timestamps and random ids, is at most the number of
    records that the program wrote to it before reading any input. For example, one heartbeat before the first input and
    50 identical ones later make a status topic. One "started" followed by 12 different invoices does not.
    """
    history, early = run.kafka.history, Counter[str]()
    reads_ns = (entry.t_ns for entry in history.requests if any(one.next_offset for one in entry.fetched))
    first_read_ns = next(reads_ns, 0)
    if run.kafka.input.offers.accepted and not run.kafka.input.topics:
        first_read_ns = run.kafka.input.offers.accepted[0].offered_ns
    for batch in history.writes.batches:
        if batch.sent_ns[0] < first_read_ns:
            early[batch.partition[0]] += batch.records
    contents = {topic: set(map(masked, records)) for topic, records in run.kafka.output.findings.outputs.items()}
    return {topic for topic in contents if 0 < len(contents[topic]) <= early[topic]}
