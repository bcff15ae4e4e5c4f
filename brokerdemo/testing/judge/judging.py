"""`judge`: the one function that decides what has become of each input of a service."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from math import inf

from brokerdemo.testing.judge import failed_writes
from brokerdemo.testing.judge.accounts import Account, by_ties
from brokerdemo.testing.judge.clean_runs import by_references
from brokerdemo.testing.judge.controls import Decision, Weighing
from brokerdemo.testing.judge.custody import Custody, Hold
from brokerdemo.testing.judge.expectations import Expectation, Service, WrongExpectationError
from brokerdemo.testing.judge.fates import Fate, Kind, Ruling, Trace, fate_of
from brokerdemo.testing.judge.findings import Comparison, ControlPlan, Findings
from brokerdemo.testing.judge.history import ProgramHistory
from brokerdemo.testing.judge.matching import TopicRecord, UnknownFieldError, every_nth
from brokerdemo.testing.judge.observation import Observation, Output
from brokerdemo.testing.judge.ties import Ties

type _Stored = Mapping[TopicRecord, Output]
_NO_ID = Ruling(Kind.OMITTED, "it has no id")
_BEFORE_START = Ruling(Kind.OMITTED, "it came before the service had started")
_DELETED = Ruling(Kind.OMITTED, "its output was deleted with its topic")


def judge(observation: Observation, service: Service) -> Findings:
    """Return the fate of each input, and the writes that are lost.

    If the findings need a control, make one and call this function again. Raises `WrongExpectationError`, and for the
    inputs of our own feed `UnknownFieldError`.
    """
    lost, abandoned = failed_writes.find(observation)
    if observation.references is not None:
        accounts, may_depend_on_timing = by_references(observation, service, observation.references)
        decision = Decision(accounts, needs=ControlPlan() if may_depend_on_timing else None)
        followed = [_Followed(observation, account.ties) for account in accounts]
    else:
        # Before the program has read or written, every expectation would look like a mistake.
        has_begun = service.feed or observation.history.reads.topics or observation.history.writes.batches
        followed = [_follow(observation, service, rule) for rule in service.expectations if has_begun]
        tied = [(each.ties, each.custody) for each in followed]
        decision = Decision([by_ties(ties) for ties, _ in tied if not service.feed])
        if service.feed:
            decision = Weighing(observation, tied, [*lost, *abandoned]).decide()
    comparisons = tuple(each.compare(account) for each, account in zip(followed, decision.accounts, strict=True))
    findings = Findings(
        service=service,
        due_ns=observation.due_ns,
        comparisons=comparisons,
        needs=decision.needs,
        control=decision.control,
    )
    return failed_writes.added_to(findings, observation, lost, abandoned)


def _follow(observation: Observation, service: Service, expectation: Expectation) -> _Followed:
    """Tie the outputs of an expectation to its inputs."""
    inputs_ns, stored = observation.inputs_in(expectation.inputs), _stored_outputs(observation, expectation)
    if observation.outputs_ns is not None:
        ties = Ties.of(service, expectation, inputs_ns, observation.outputs_ns, observation.stages)
        return _Followed(observation, ties.reconsidered() if ties.lacking else ties, stored)
    _check_topics(observation, expectation)
    try:
        ties = Ties.of(service, expectation, inputs_ns, {each: output.safe_ns for each, output in stored.items()}, ())
        followed = _Followed(observation, ties, stored)
        if any(followed.custody.of(record).is_given_up for record in followed.ties.unanswered):
            followed = _Followed(observation, ties.reconsidered(), stored)
    except UnknownFieldError as error:
        raise WrongExpectationError(f"expect {expectation}: {error}") from None
    if _is_swapped(followed.ties, stored, observation.history):
        outputs_first = f"the records of {expectation.outputs} were written before those of {expectation.inputs}"
        raise WrongExpectationError(f"expect {expectation} is the wrong way round: {outputs_first}")
    return followed


def _stored_outputs(observation: Observation, expectation: Expectation) -> _Stored:
    return {
        each: output for topic in expectation.output_topics for each, output in observation.stored_in(topic).items()
    }


class _Followed:
    """The inputs of one expectation, with their outputs and their commits."""

    def __init__(self, observation: Observation, ties: Ties, stored: _Stored | None = None) -> None:
        self._observation = observation
        self._stored = stored = _stored_outputs(observation, ties.expectation) if stored is None else stored
        self.custody = Custody(observation, ties, stored)
        self._answered_earlier = set(() if ties.is_exact else self._inputs_of_old_outputs(ties))
        # Where inputs share an identifier, there must be as many safe outputs as released inputs at any time.
        self._paired = ties if ties.is_exact else replace(ties, stages=(), rank=self._time_of)
        self.ties = ties if ties.stages else self._paired

    def _time_of(self, record: TopicRecord) -> float:
        if record in self._stored:
            return self._stored[record].safe_ns
        return 0 if record in self._answered_earlier else self.custody.of(record).latest_ns

    def _inputs_of_old_outputs(self, ties: Ties) -> Iterator[TopicRecord]:
        """Yield as many inputs from before the history as have an output from that time, for each identifier."""
        for inputs, outputs in ties.matching.matches:
            old_outputs = sum(not self._stored.get(record, Output(inf)).safe_ns for record in outputs)
            old_inputs = (record for record in inputs if not ties.inputs_ns[record])
            yield from sorted(old_inputs, key=self.custody.is_before_start, reverse=True)[:old_outputs]

    def compare(self, account: Account) -> Comparison:
        ties, custody, history = self.ties, self.custody, self._observation.history
        shows_early_commits = account.sight.early_commits and self._shows_early_commits()
        traces = self._traces(account, shows_early_commits=shows_early_commits)
        fates = tuple(map(fate_of, traces if ties.is_exact else self._without_shifted_pairs(list(traces))))
        failed = [fate for fate in fates if fate.kind in (Kind.LOST, Kind.AT_RISK)]
        due = (fate.trace.record for fate in fates if fate.trace.lacks_output and fate.kind is not Kind.OMITTED)
        due_lines = set(map(ties.line_of, due))
        return Comparison(
            expectation=ties.expectation,
            method=account.method,
            fates=fates,
            sight=account.sight._replace(early_commits=shows_early_commits),
            per_input=ties.per_input,
            group=custody.group,
            rivals=tuple(custody.rivals),
            relays=tuple(custody.relays),
            regrouped=next(filter(None, (custody.regrouped_at(fate.trace.record) for fate in failed)), None),
            before_start=tuple(
                fate.record
                for fate in fates
                if self._is_passed_over(fate) and fate.trace.t_ns > history.routine.fault_ns
            ),
            commits_ns=frozenset(fate.committed_ns for fate in failed if fate.committed_ns),
            idle_lines=frozenset(ties.unanswered_lines.keys() - due_lines),
            unexpected=tuple(account.unexpected),
            reordered=tuple(account.reordered),
        )

    def _shows_early_commits(self) -> bool:
        """Return whether the requests show the commits of the inputs, and each can be paired with an output."""
        ties, history = self.ties, self._observation.history
        if ties.expectation.inputs not in history.reads.topics and not self.custody.has_copies:
            return self._observation.outputs_ns is None and self._observation.references is None
        if ties.is_exact:
            return True
        # Commits are paired with outputs by their number, so an omitted output makes the later ones look late.
        may_omit = ties.service.feed is not None and bool(ties.lacking or ties.idle_lines)
        return not may_omit and not self.custody.has_doubtful_copies

    def _traces(self, account: Account, *, shows_early_commits: bool) -> Iterator[Trace]:
        ties, stored = self.ties, self._stored
        is_risk_accepted = "at-risk" in ties.service.accepted
        stand_in_holds = self._holds_of_stand_ins(account)
        findings = (*account.missing, *account.wrong, *account.repeats, *account.doubts)
        for record in dict.fromkeys([*ties.inputs_ns, *findings]):
            is_input, outputs = record in ties.inputs_ns, ties.outputs.get(record, ())
            hold = stand_in_holds.get(record) or (self.custody.of(record) if is_input else self.custody.of_any)
            needed = account.needs.get(record) or (ties.per_input if ties.is_exact else None) or 1
            paired = sorted((stored.get(each, Output()) for each in self._paired.outputs.get(record, ())), key=_safe_ns)
            # An output in an open transaction is late if its input is committed, and otherwise not there yet.
            is_hidden = bool(paired) and paired[0].is_in_open_transaction and not hold.is_given_up
            lacks_output = record in account.missing or (is_input and (len(outputs) < needed or is_hidden))
            first_ns = min(map(ties.outputs_ns.__getitem__, outputs), default=None) if outputs else None
            yield Trace(
                record=record,
                t_ns=ties.inputs_ns.get(record, 0 if record in account.missing else inf),
                hold=hold,
                outputs=tuple(outputs),
                output=paired[:needed][-1] if paired and shows_early_commits else None,
                wait_ns=None if first_ns is None else first_ns - ties.inputs_ns[record],
                lacks_output=lacks_output,
                excuse=self._excuse(record, hold, account) if lacks_output and record not in account.missing else None,
                wrong=tuple(account.wrong.get(record, ())),
                repeats=tuple(account.repeats.get(record, ())),
                doubt=account.doubts.get(record),
                stand_in=account.missing.get(record),
                is_risk_accepted=is_risk_accepted,
            )

    def _holds_of_stand_ins(self, account: Account) -> Mapping[TopicRecord, Hold]:
        """Return the holds on the inputs that only stand for a missing output, which may be that of any input.

        As many of them are pending as the service has inputs that it has not given up.
        """
        ties, of_any = self.ties, self.custody.of_any
        stand_ins = list(account.missing)
        if ties.stages and not ties.is_exact and not account.missing:
            stand_ins = [record for record in ties.lacking if record not in account.excuses]
        held = sum(not self.custody.of(record).is_given_up for record in ties.inputs_ns) if stand_ins else 0
        first_pending = len(stand_ins) - held
        return {
            record: of_any._replace(is_given_up=of_any.is_given_up and index < first_pending)
            for index, record in enumerate(sorted(stand_ins, key=lambda record: ties.inputs_ns.get(record, 0)))
        }

    def _excuse(self, record: TopicRecord, hold: Hold, account: Account) -> Ruling | None:
        ties, history = self.ties, self._observation.history
        if record not in ties.outputs:
            return _NO_ID
        # A service may be meant to ignore what its topic held before the history began.
        is_old = self._observation.references is None and not ties.inputs_ns[record]
        if ties.is_from_start(record) or (is_old and self.custody.is_before_start(record)):
            return _BEFORE_START
        if any(hold.committed_ns < history.deleted_ns.get(topic, 0) for topic in ties.expectation.output_topics):
            return _DELETED
        return account.excuses.get(record)

    def _without_shifted_pairs(self, traces: Sequence[Trace]) -> Iterator[Trace]:
        """Keep only those late outputs of a shared identifier that no missing output explains.

        One missing output shifts the pairs, and makes all later outputs look late. So at most as many inputs are at
        risk as may still lack an output.
        """
        by_record = {trace.record: trace for trace in traces}
        for inputs, outputs in self.ties.matching.matches:
            if 1 < len(inputs) > len(outputs) and not self.ties.stages:
                its_traces = sorted((by_record[record] for record in inputs), key=lambda trace: trace.hold.latest_ns)
                unexplained = sum(trace.lacks_output and trace.hold.committed_ns == inf for trace in its_traces)
                for index, trace in enumerate(trace for trace in its_traces if trace.is_late):
                    output = trace.output if index < unexplained else None
                    by_record[trace.record] = trace._replace(output=output, is_certain=False)
        return iter(by_record.values())

    def _is_passed_over(self, fate: Fate) -> bool:
        """Return whether a group without offsets has begun after an input, as with `auto.offset.reset=latest`."""
        group, record = self.custody.group, fate.trace.record
        is_skipped = fate.trace.lacks_output and self.ties.is_exact and self.custody.is_before_start(record)
        return is_skipped and group is not None and group.cursors[record.topic_partition].had_no_offset


def _safe_ns(output: Output) -> float:
    return output.safe_ns


def _check_topics(observation: Observation, expectation: Expectation) -> None:
    """Raise `WrongExpectationError` if a topic does not exist, or if nobody has read the input."""
    logs, read = observation.logs, observation.history.reads.topics
    existing = {topic for topic, _ in logs}
    for topic in (expectation.inputs, *expectation.output_topics):
        if topic not in existing:
            raise WrongExpectationError(f"expect {expectation}: there is no topic {topic!r}")
    is_due = expectation.covers_unread and any(log.end for key, log in logs.items() if key.topic == expectation.inputs)
    if expectation.inputs not in read and not is_due:
        why = f"nobody read a record of {expectation.inputs} (read: {', '.join(sorted(read)) or 'nothing'})"
        raise WrongExpectationError(f"expect {expectation}: {why}")


def _is_swapped(ties: Ties, stored: _Stored, history: ProgramHistory) -> bool:
    """Return whether nearly all outputs were written before their inputs, so that the topics must be swapped.

    Example: the user writes `--expect orders=invoices`, and a test's consumer does read `invoices`.
    """
    if ties.matching.only_counted:
        return False  # no output is tied to an input, so there are no times to compare

    def sent_ns(record: TopicRecord) -> float:
        batch = stored[record].batch  # with acks=0 there is no acknowledgement to go by
        return batch.first_sent_ns if batch else history.reads.written_ns(record.topic_partition, record.offset)

    sample = every_nth([match for match in ties.matching.matches if match.outputs], at_most=200)
    swapped = [m for m in sample if max(map(sent_ns, m.outputs)) < min(map(ties.inputs_ns.__getitem__, m.inputs))]
    # The limit is a margin: a few matches may have the opposite order, as when an identifier agrees by chance.
    return len(swapped) > 0.9 * len(sample)
