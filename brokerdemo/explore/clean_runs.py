"""What the clean (fault-free) runs of a program have shown: its habits, and the records that every run must write."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field, replace

from brokerdemo.errors import ClusterError, Code
from brokerdemo.explore.plan import INTERNAL, Habits, Plan
from brokerdemo.explore.run import Run
from brokerdemo.explore.zookeeper.clean_runs import ZooKeeperCleanRuns
from brokerdemo.judge.content import masked
from brokerdemo.judge.matching import TopicRecord, UnknownFieldError
from brokerdemo.judge.reference import Reference
from brokerdemo.observe.events import some

_EMPTY_DIRECTORY = "it runs in an empty directory: name its files by path, or begin the command with 'cd . && '"


@dataclass(slots=True)
class CleanRuns:
    plan: Plan
    id_field: str | None = None
    habits: Habits = field(default_factory=Habits)
    references: list[Reference] = field(default_factory=list)
    zookeeper: ZooKeeperCleanRuns = field(default_factory=ZooKeeperCleanRuns)
    _runs: list[Run] = field(default_factory=list)

    def learn(self, run: Run) -> bool:
        """Learn the program's habits from a run. Return False if it was fed in the wrong way and must be repeated."""
        if not self.zookeeper.learn(run.zookeeper, check_failed=bool(run.check_failure)):
            return False
        if run.has_crashed or run.is_stuck:
            return True
        before, learned = run.habits, run.learned(self.habits)
        is_fed_right = before.starts_at_end == learned.starts_at_end and before.is_finite >= run.has_exited
        if is_fed_right or not self.plan.inputs:
            self.habits = learned
            return True
        self.habits = replace(self.habits, starts_at_end=learned.starts_at_end, is_finite=learned.is_finite)
        return False

    def problem(self, run: Run) -> ClusterError | None:
        """Return the error that makes a run unusable as a reference, or None if it is usable."""
        output = run.last_output or "it printed nothing"
        if run.has_crashed:
            crash = run.zookeeper.crash
            what = f"the program ended with exit code {crash.code if crash else run.exit_codes[0]} without any fault"
            do = _EMPTY_DIRECTORY
        elif not run.history.requests and not run.zookeeper.is_used:
            what = "the program sent no request"
            do = "give it the address with {bootstrap} or $KAFKA_BOOTSTRAP_SERVERS, {zookeeper} or $ZOOKEEPER_CONNECT"
            do = _EMPTY_DIRECTORY if "No such file" in output else do
        elif run.is_stuck and self.plan.inputs:
            what = f"the program did not read all of {self.plan.inputs[0].topic} without any fault"
            do = "name its input in the first --topic, or allow more time with --within"
        elif run.is_stuck:
            what = "the program did not end without any fault"
            do = "give a service input with --topic orders --feed 12; test an endless producer with brokerdemo certify"
        elif run.check_failure:
            what, output = "the check failed without any fault", run.check_failure
            do = "the check runs in the program's working directory, and has to exit with 0 if all is well"
        else:
            return None
        return ClusterError(Code.SCENARIO_BROKEN, what, f"{output}\nsee {run.directory}", do)

    def add(self, *runs: Run) -> None:
        """Add runs to the samples, and choose the comparison of each topic anew. Raises ClusterError (usage)."""
        self._runs += runs
        self.zookeeper.add(*(run.zookeeper for run in runs))
        if self.zookeeper.tree or self.plan.instances > 1:
            self.habits = replace(self.habits, runs_alone="--instances sets the number of instances")
        shared = set.intersection(*(set(run.history.exclusive_ids) for run in self._runs))
        if shared or self.habits.is_finite:
            reason = f"every instance uses {min(shared)}" if shared else "it exits when it has done its work"
            self.habits = replace(self.habits, runs_alone=self.habits.runs_alone or reason)
        self.references = self.references_for(self.plan.inputs)

    def references_for(self, inputs: Sequence[TopicRecord]) -> list[Reference]:
        """Return the expected records of each output topic, for inputs that may have other offsets in some runs."""
        samples = [run.findings.outputs for run in self._runs]
        topics = {topic for sample in samples for topic in sample if sample[topic]} - {one.topic for one in inputs[:1]}
        references, errors = [], []
        for topic in sorted(topics, key=lambda name: (bool(INTERNAL.search(name)), name)):
            records = [sample.get(topic, []) for sample in samples]
            try:
                references.append(Reference(topic, inputs, records, self.id_field, has_check=self.plan.has_check))
            except UnknownFieldError as error:
                errors.append(error)
                references.append(Reference(topic, inputs, records, None, has_check=self.plan.has_check))
        if errors and len(errors) == len(topics):
            raise ClusterError(Code.USAGE, f"--id-field: {errors[0]}", "", "leave it out")
        return references

    @property
    def uses_kafka(self) -> bool:
        """False once the clean runs have shown that the program uses only ZooKeeper."""
        return not self.zookeeper.tree or any(run.history.requests for run in self._runs)

    @property
    def methods(self) -> dict[str, str]:
        """The method by which each output topic is compared, or an empty string if there is none."""
        return {reference.topic: reference.method for reference in self.references}

    @property
    def doubt(self) -> str:
        """Why a missing record might not be noticed, or an empty string."""
        outputs = {topic: method for topic, method in self.methods.items() if not INTERNAL.search(topic)}
        if unjudged := [topic for topic, method in outputs.items() if not method]:
            return f"the clean runs disagree on the records of {', '.join(unjudged)}"
        if self.plan.ordered and not any(one.shows_order for one in self.references if one.topic in outputs):
            return "the order cannot be checked: no key has two outputs that can be told apart in one partition"
        own = {topic for run in self._runs for topic in _own_topics(run) if self.plan.inputs}
        declared = self.plan.outputs - {topic for run in self._runs for topic, _ in run.history.positions} - own
        if self.plan.has_check or (declared or outputs.keys() - own) & outputs.keys():
            return ""
        if declared:
            return f"no clean run wrote to {', '.join(sorted(declared))}"
        if (tree := self.zookeeper.tree) and tree.unjudged:
            return f"the clean runs disagree on the znodes {some(tree.unjudged, 3)}; judge them with --check"
        if tree:
            return "" if tree.size else "it left no znode and wrote no record; judge its effects with --check"
        return (
            f"it wrote only to topics of its own: {', '.join(self.methods)}" if self.methods else "it wrote no record"
        )

    @property
    def notes(self) -> list[str]:
        notes = {
            "the program does not commit all of its input, so a run ends when it is idle": (
                self.plan.inputs and not self.habits.commits_everything
            ),
            "the program starts at the end of its input (auto.offset.reset=latest)": self.habits.starts_at_end,
        }
        if files := sorted({file for run in self._runs for file in run.outside_files}):
            notes[
                f"warning: the program writes {files[0]}, so its state may leak from one run into the next; give it a "
                "relative path (Kafka Streams: state.dir=state)"
            ] = True
        return [note for note, applies in notes.items() if applies] + self.zookeeper.notes


def _own_topics(run: Run) -> set[str]:
    """Return the topics that are no substitute for an output.

    The program reads some of them itself, as between two stages. In the others it only repeats what it wrote before it
    had read any input, such as a status.
    """
    history, early = run.history, Counter[str]()
    reads_ns = (entry.t_ns for entry in history.requests if any(one.next_offset for one in entry.fetched))
    first_read_ns = next(reads_ns, 0)
    for batch in history.writes.batches:
        early[batch.partition[0]] += batch.records if batch.sent_ns[0] < first_read_ns else 0
    contents = {topic: set(map(masked, records)) for topic, records in run.findings.outputs.items()}
    return history.reads.topics | {topic for topic in contents if 0 < len(contents[topic]) <= early[topic]}
