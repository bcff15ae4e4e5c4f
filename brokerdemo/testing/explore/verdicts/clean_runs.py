"""What the clean (fault-free) runs of a program have shown: its baseline, and the records that every run must write."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from functools import partial

from brokerdemo.common.durations import NS_PER_MS, NS_PER_S, format_ms
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.plurals import plural, some
from brokerdemo.kafka.request_faults import CONTROLLER_REQUESTS, Point
from brokerdemo.testing.explore.planning.destination import DestinationObservations, DestinationPoint
from brokerdemo.testing.explore.planning.plan import (
    Baseline,
    GracePeriod,
    Kind,
    Plan,
    batch_ends,
    probe_index,
    with_margin,
)
from brokerdemo.testing.explore.planning.time_limits import QUIET_NS
from brokerdemo.testing.explore.state import timed_commit
from brokerdemo.testing.explore.state.kafka_observations import KafkaObservations
from brokerdemo.testing.explore.state.run import Run
from brokerdemo.testing.explore.state.run_states import RunState
from brokerdemo.testing.explore.zookeeper.clean_runs import ZooKeeperCleanRuns
from brokerdemo.testing.explore.zookeeper.ownership import UsualOwnership
from brokerdemo.testing.explore.zookeeper.tree import TreeReference
from brokerdemo.testing.judge.content import masked
from brokerdemo.testing.judge.fates import Kind as Fate
from brokerdemo.testing.judge.findings import Comparison
from brokerdemo.testing.judge.matching import ID_TAG, TopicRecord, UnknownFieldError
from brokerdemo.testing.judge.reference import BY_CHECK, Reference
from brokerdemo.testing.judge.verdict import SHARED_STATE

PROBE_SAMPLE = 1
"""The number of the clean run that shows which requests to the destination one record causes."""
CHECK_CANNOT_FAIL = (
    "the check showed nothing, because it passes although the program was never started: "
    "reset its state with --setup, or make it require the program's results"
)


@dataclass(slots=True)
class CleanRuns:
    """The clean runs of one program so far. New runs are prepared here, so that they use what has been learned."""

    plan: Plan
    id_field: str | None = None
    """The JSON field of `--id-field`, by which outputs are matched with their inputs."""
    may_share_state: bool = False
    """True if the user has accepted a `leak`."""
    baseline: Baseline = field(default_factory=Baseline)
    references: list[Reference] = field(default_factory=list)
    """The expected records of each topic that a clean run has written to."""
    zookeeper: ZooKeeperCleanRuns = field(default_factory=ZooKeeperCleanRuns)
    runs_in_parallel: bool = True
    """False if the program crashed while two clean runs were active at once, for example because it uses a fixed port.

    All further runs are then made one at a time.
    """
    output_delay_ns: int | None = None
    """How long the program continued to write after it had seemed finished, in the control that waits for `--within`.

    It is 0 if no further output came, and None if that control was not needed.
    """
    grace_period: GracePeriod = field(default_factory=GracePeriod)
    """The additional wait of every run. It grows when a control shows that a run has ended too soon."""
    _runs: list[Run] = field(default_factory=list)

    def new_run(self, point: Point | None, sample: int | None = None, grace_ns: int = 0) -> Run:
        """Prepare a run with a fault, or the clean run number `sample`. `grace_ns` is its minimum grace period."""
        plan = self.plan.with_odd_input(point)
        if point is None and self.output_delay_ns:  # a sample must include the late outputs
            grace_ns = max(grace_ns, QUIET_NS + with_margin(self.output_delay_ns))
        grace_period = self.grace_period._replace(always_ns=max(grace_ns, self.grace_period.always_ns))
        destination = DestinationObservations(point if isinstance(point, DestinationPoint) else None)
        # A point at the destination counts requests from the probe record on, like the clean run it is derived from.
        if destination.point or sample == PROBE_SAMPLE:
            destination.probe = probe_index(plan, self.baseline)
        sizes = batch_ends(plan, self.baseline, sample, destination.probe)
        # A kill right after a periodic commit needs further input batches, which are fed just before that commit.
        sizes_before_timed_commit = timed_commit.leads_ns(plan, self.baseline, point).keys()
        sizes = sorted({*sizes, *sizes_before_timed_commit})
        kafka = KafkaObservations(plan, self.baseline, point, sizes, grace_period)
        return Run(kafka, self.zookeeper.new_run(plan, point, sample), destination)

    def learn(self, run: Run) -> bool:
        """Update the baseline from a clean run. Return False if the run must be repeated with the new baseline.

        For example, a consumer with `auto.offset.reset=latest` skips the input that was written before it started. Its
        run is repeated, and this time the input is written once the consumer is fetching.
        """
        symptom = "crashed" if run.crashes else "stuck" if run.is_stuck else "check" if run.check_failure else ""
        if not self.zookeeper.learn(run.zookeeper, symptom):
            return False
        if run.crashes or run.is_stuck:
            return True  # it teaches nothing, and `problem_of` reports it
        learned = run.learned(self.baseline)
        # `run.baseline` is what this run was fed by. A parallel run may have updated `self.baseline` since.
        was_fed_too_early = learned.starts_at_end and not run.baseline.starts_at_end
        # A batch job has exited before it got the rest of its input.
        was_fed_too_late = run.state is RunState.EXITED and run.baseline.kind is not Kind.BATCH_JOB
        # Such a run has missed input, so its times and commits are not typical. Keep only how the program must be fed.
        if self.plan.inputs and (was_fed_too_early or was_fed_too_late):
            self.baseline = replace(
                self.baseline,
                starts_at_end=learned.starts_at_end,
                kind=learned.kind,
                input_topics=learned.input_topics,
            )
            return False
        self.baseline = learned
        return True

    def forget_baseline(self) -> None:
        """Drop all that has been learned, because the program is going to be run under other conditions."""
        self.baseline, self.zookeeper, self.runs_in_parallel = Baseline(), ZooKeeperCleanRuns(), True

    def forget_runs(self) -> None:
        """Drop the samples, because they were ended too early."""
        self._runs, self.references, self.zookeeper.runs = [], [], []

    def add(self, *runs: Run) -> None:
        """Add clean runs to the samples, and choose again how each output topic is compared.

        Raises ClusterError (usage) if `--id-field` matches the records of no output topic.
        """
        self._runs += runs
        self.zookeeper.add(*(run.zookeeper for run in runs))
        self.baseline = replace(self.baseline, runs_alone=self._why_it_runs_alone())
        self.references = self.references_for(self.plan.inputs)

    def check_description(self) -> None:
        """Raise ClusterError (usage) if the clean runs contradict `--id` or `--group`."""
        written = (records for run in self._runs for records in run.kafka.output.records.values())
        outputs = [record for records in written for record in records if record.topic in self.plan.expected_outputs]
        if self.plan.has_ids and outputs and _ids(outputs).isdisjoint(_ids(self.plan.inputs)):
            examples = (
                f"{record} has {some(_ids([record]), 1) or 'none'}" for record in (self.plan.inputs[0], outputs[0])
            )
            raise ClusterError(
                Code.USAGE, "--id: no output has the id of an input", "\n".join(examples), "leave it out"
            )
        groups = sorted({group for run in self._runs for group in run.kafka.history.reads.groups})
        if self.plan.group and self.plan.group not in groups:
            what = f"--group: the program has no group {self.plan.group!r}"
            raise ClusterError(Code.USAGE, what, f"its groups: {', '.join(groups) or 'none'}", "leave it out")

    def _why_it_runs_alone(self) -> str:
        """Return why no fault may start a second instance of the program, or an empty string if one may."""
        # A program that uses ZooKeeper runs as exactly `--instances` instances, even if that is 1.
        if self.zookeeper.tree or self.plan.instances > 1:
            return "--instances sets the number of instances"
        if not self.runs_in_parallel:
            return "two instances cannot run at once"
        # With an id that is the same in all runs, such as `transactional.id=billing`, two instances fence each other.
        if fixed_ids := set.intersection(*(set(run.kafka.history.exclusive_ids) for run in self._runs)):
            return f"every instance uses {min(fixed_ids)}"
        if self.baseline.kind is Kind.BATCH_JOB:
            return "it exits when it has done its work"
        return ""

    def references_for(self, inputs: Sequence[TopicRecord]) -> list[Reference]:
        """Return the expected records of each output topic, given the inputs at the offsets that they have in one run.

        The offsets differ between runs if a feed command writes the input, or if an odd record is inserted.
        """
        samples = [run.kafka.output.records for run in self._runs]
        written = {topic for sample in samples for topic in sample if sample[topic]}
        topics = written - {record.topic for record in inputs[:1]}  # all inputs are in one topic, which is no output
        internal = self._internal_topics
        references, errors = [], []
        # A record that is offered again takes another number from a counter or a database sequence.
        reference_of = partial(Reference, has_check=self.plan.has_check, may_renumber=self.plan.has_feed_command)
        for topic in sorted(topics, key=lambda name: (name in internal, name)):
            records = [sample.get(topic, []) for sample in samples]
            try:
                references.append(reference_of(topic, inputs, records, self.id_field))
            except UnknownFieldError as error:  # it is enough if one topic has the field
                errors.append(error)
                references.append(reference_of(topic, inputs, records, None))
        if errors and len(errors) == len(topics):
            raise ClusterError(Code.USAGE, f"--id-field: {errors[0]}", "", "leave it out")
        return references

    def references_of(self, run: Run) -> list[Reference]:
        """Return the references for a run, which are made anew if its inputs have other offsets than planned."""
        inputs = run.kafka.input.records
        return self.references if inputs is self.plan.inputs else self.references_for(inputs)

    def compare(self, run: Run) -> None:
        """Compare a run that has ended with the current samples, including those that were added after it began."""
        run.zookeeper.reference, run.zookeeper.baseline = self.zookeeper.tree, self.zookeeper.baseline
        run.compare(self.references_of(run), run.kafka.output.compared_ns)

    def commit_comparisons(self, run: Run) -> list[Comparison]:
        """Return the result of a run for each topic in which an early commit would show."""
        outputs = {reference.topic for reference in self.outputs}
        shown = (each for each in run.kafka.output.findings.comparisons if each.sight.early_commits)
        # A topic of the program's own may have as many records as there are inputs by chance.
        return [each for each in shown if each.sight.names_inputs or each.expectation.outputs in outputs]

    def inputs_at_risk(self, run: Run) -> int:
        return len({fate.record for comparison in self.commit_comparisons(run) for fate in comparison.at_risk})

    def early_commits(self) -> int | None:
        """Return the most inputs that a clean run committed before their output was safe, or None if none can tell.

        With several input topics, an output may belong to the record of another one.
        """
        for run in self._runs:
            self.compare(run)
        comparisons = [each for run in self._runs for each in self.commit_comparisons(run) if each.group or each.relays]
        is_in_doubt = any(fate.may_be is Fate.AT_RISK for each in comparisons for fate in each.fates)
        if not comparisons or is_in_doubt or self.plan.other_inputs:
            return None
        return max(map(self.inputs_at_risk, self._runs))

    @property
    def shows_duplicates(self) -> bool:
        """True if a repeated record would be noticed in every output topic."""
        return bool(self.outputs) and all(reference.shows_duplicates for reference in self.outputs)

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
        return {topic for run in self._runs for topic in run.kafka.fetched_topics}

    @property
    def _internal_topics(self) -> set[str]:
        """The undeclared topics that the program reads back, such as the repartition topics of Kafka Streams.

        An exploration can pass even if the records of these topics cannot be compared. A topic also counts as read back
        if the program only asks for its end offset, because that is all that Kafka Streams does with an empty changelog
        topic. A program without input has no such topics; see `_own_topics`.
        """
        if not self.plan.inputs:
            return set()
        requests = (entry for run in self._runs for entry in run.kafka.history.requests)
        restored = {topic for entry in requests for topic, _ in entry.latest}
        return (self.consumed_topics | restored) - set(self.plan.topics)

    @property
    def _own_topics(self) -> set[str]:
        """The topics that do not count as outputs, because the program reads them or only writes its status there.

        A program without input has none: all that it writes is its result, even if it reads that back.
        """
        if not self.plan.inputs:
            return set()
        status_topics = {topic for run in self._runs for topic in _status_topics(run)}
        return self._internal_topics | self.consumed_topics | status_topics

    @property
    def outputs(self) -> list[Reference]:
        """The references of the topics that hold the program's results."""
        own_topics = self._own_topics
        return [reference for reference in self.references if reference.topic not in own_topics]

    @property
    def _declared_outputs(self) -> set[str]:
        """The topics of `--topic` that are meant for the program's results."""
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
        if tied and not any(tied):  # there are output topics, but none of their records names its input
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
        is_service = bool(self.plan.inputs) and self.baseline.kind is not Kind.BATCH_JOB
        # Without references it wrote to no topic at all, like a sink. Only a check or its znodes can then judge it.
        if not is_service or not self.references:
            return False
        empty_declared_outputs = self._declared_outputs - self.methods.keys()
        # It has no outputs if it has so far written only to topics of its own, such as the changelog of an open window.
        if not self.outputs or empty_declared_outputs:
            return True
        return any(reference.is_reduced for reference in self.outputs)

    @property
    def relies_on_check(self) -> bool:
        """True if only the check shows that the input was processed."""
        if self._works_only_in_zookeeper:
            return False
        is_compared = any(reference.method not in ("", BY_CHECK) for reference in self.outputs)
        return self.plan.has_check and not is_compared

    @property
    def _works_only_in_zookeeper(self) -> bool:
        """True if the program uses ZooKeeper, and has no input in Kafka that it could lose."""
        return self.zookeeper.tree is not None and not self.plan.inputs

    @property
    def uses_kafka(self) -> bool:
        """False once the clean runs have shown that the program uses only ZooKeeper."""
        return not self.zookeeper.tree or any(run.kafka.history.requests for run in self._runs)

    @property
    def uses_controller(self) -> bool:
        """True if the program sends an admin request that goes to the controller, such as CreateTopics."""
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
    def shared_files(self) -> list[str]:
        """The files outside their working directories that several clean runs had open for writing."""
        runs_by_file = Counter(file for run in self._runs for file in run.outside_files)
        return sorted(file for file, runs in runs_by_file.items() if runs > 1)

    @property
    def leak(self) -> str:
        """Why state seems to pass from one run to the next, or an empty string.

        A name does not tell a log from a database, so a shared file counts only if the clean runs have other results.
        Their differences would be taken for chance, and be left out of the comparison, as with a total that goes on.
        """
        if not self.shared_files or self.id_field:  # with `--id-field`, no contents are compared anyway
            return ""
        for output in self.outputs:
            if not _have_same_results([run.kafka.output.records.get(output.topic, []) for run in self._runs]):
                return f"the clean runs share {some(self.shared_files, 1)}, and disagree on {output.topic}"
        return ""

    @property
    def doubt(self) -> str:
        """Why a missing record might not be noticed, or an empty string.

        A loss must show in the check, in an output topic or in the tree of ZooKeeper, which are tried in this order.
        """
        if self.leak and not self.may_share_state:
            do = "give the file a relative path (Kafka Streams: state.dir=state)"
            return f"{self.leak}; {do}, or pass --accept {SHARED_STATE} if it is not the cause"

        internal = self._internal_topics
        required = [reference for reference in self.references if reference.topic not in internal]

        # Not even a check makes up for these two. A topic that the check can judge has the method `BY_CHECK`, and
        # `--ordered` asks us to compare the order ourselves.
        if unjudged := [reference.topic for reference in required if not reference.method]:
            return f"the clean runs disagree on the records of {', '.join(unjudged)}"
        if self.plan.ordered and not any(reference.shows_order for reference in required):
            return "the order cannot be checked: no key has two outputs that can be told apart in one partition"

        if empty := [choice for choice in self.plan.writes if self.methods.keys().isdisjoint(choice.split(","))]:
            return f"no clean run wrote to {empty[0]}"

        if self.plan.answers_each_input and (unanswered := self._unanswered_inputs()):
            return f"{unanswered}, even without a fault; if the service drops them on purpose, pass --filter"

        if self.plan.has_check:
            return "" if self.baseline.can_check_fail else CHECK_CANNOT_FAIL

        if self._are_declared_outputs_empty:
            return f"no clean run wrote to {', '.join(sorted(self._declared_outputs))}; name each output with --writes"
        if self.outputs:
            return ""

        if self.zookeeper.tree:
            return _doubt_about_tree(self.zookeeper.tree) or _doubt_about_locks(self.zookeeper.baseline.ownership)

        if self.methods:
            return f"it wrote only to topics of its own: {', '.join(self.methods)}"
        return "it wrote no record"

    def _unanswered_inputs(self) -> str:
        """Say how many inputs lack a record in the first item of `--writes` that names the others, or return ""."""
        for choice in self.plan.writes:
            tied = [reference.tied_inputs for reference in self.references if reference.topic in choice.split(",")]
            answered = set[TopicRecord]().union(*filter(None, tied))
            if None not in tied and len(answered) < len(self.plan.inputs):
                relays = (reference for reference in self.references if reference.topic in self.consumed_topics)
                reached = [relay.topic for relay in relays if (relay.tied_inputs or answered) - answered]
                way = f" went into {some(reached)} and" if reached else ""
                return f"{plural(len(self.plan.inputs) - len(answered), 'input')}{way} got no output in {choice}"
        return ""

    @property
    def _are_declared_outputs_empty(self) -> bool:
        """True if the user has declared a topic for the results, and the program has written to no declared topic.

        Example: with `--topic invoices`, the program writes only to `audit`. That topic is no substitute. An empty
        `invoices.dlq` alone is no sign of trouble; see `Plan.expected_outputs`.
        """
        declared = self._declared_outputs
        expects_records = bool(declared & self.plan.expected_outputs)
        return expects_records and declared.isdisjoint(self.methods)

    @property
    def notes(self) -> list[str]:
        """What the user should know about the way in which the program is run and judged."""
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
        if self._runs and self.doubt:
            notes.append(f"the exploration can fail, but not pass: {self.doubt}")
        return notes + self.zookeeper.notes


def _ids(records: Sequence[TopicRecord]) -> set[str]:
    return {data.decode() for record in records for name, data in record.headers if name == ID_TAG and data}


def _have_same_results(samples: Sequence[Sequence[TopicRecord]]) -> bool:
    """Return whether runs wrote the same records, or the same last one of each key, but for times and random ids."""
    contents = {frozenset(map(masked, records)) for records in samples}
    if len(contents) == 1:
        return True
    is_keyed = all(record.key for records in samples for record in records)
    last_values = {frozenset({record.key: masked(record) for record in records}.values()) for records in samples}
    return is_keyed and len(last_values) == 1


def _doubt_about_tree(tree: TreeReference) -> str:
    """Return why the final tree of ZooKeeper cannot serve as the only evidence, or an empty string if it can."""
    if tree.unjudged:
        return f"the clean runs disagree on the znodes {some(tree.unjudged, 3)}; judge them with --check"
    if not tree.size:
        return "it left no znode and wrote no record; judge its effects with --check"
    return ""


def _doubt_about_locks(ownership: UsualOwnership) -> str:
    """Return why the final znodes cannot show that the program's lock works, or an empty string if it has none."""
    if not ownership.locks:
        return ""
    locks = some(sorted(ownership.locks), 3)
    return f"it holds a lock or a leadership at {locks}, and the tree does not show two holders; judge it with --check"


def _status_topics(run: Run) -> set[str]:
    """Return the topics that hold only status records, such as "started" or heartbeats.

    A topic counts if its number of distinct records, ignoring timestamps and random ids, is at most the number of
    records that the program wrote to it before reading any input. For example, one heartbeat before the first input and
    50 identical ones later make a status topic. One "started" followed by 12 different invoices does not.
    """
    first_input_ns = _first_input_ns(run)
    written_before_input = Counter[str]()
    for batch in run.kafka.history.writes.batches:
        if batch.first_sent_ns < first_input_ns:
            written_before_input[batch.partition.topic] += batch.records
    contents = {topic: set(map(masked, records)) for topic, records in run.kafka.output.records.items()}
    return {topic for topic in contents if 0 < len(contents[topic]) <= written_before_input[topic]}


def _first_input_ns(run: Run) -> int:
    """Return when the program got its first input, from the feed command or from a topic, or 0 if it got none."""
    accepted = run.kafka.input.offers.accepted
    # The feed command hands the input straight to the program, as with `curl`. If it writes to a topic instead, the
    # program gets the input only when it fetches it.
    if accepted and not run.kafka.input.topics:
        return accepted[0].offered_ns
    for entry in run.kafka.history.requests:
        if any(result.next_offset for result in entry.fetched):
            return entry.t_ns
    return 0
