"""Describes one failed run: its symptoms, the evidence for each, and how to reproduce it."""

import shlex
from collections import defaultdict
from collections.abc import Iterator, Sequence

from brokerdemo.common.durations import NS_PER_S
from brokerdemo.common.plurals import plural, some
from brokerdemo.common.visible_text import visible_line
from brokerdemo.kafka.request_faults import INPUT, Action
from brokerdemo.testing.explore.state.run import Run
from brokerdemo.testing.explore.state.run_states import RunState
from brokerdemo.testing.explore.state.timed_commit import is_aimed_at_commit, records_fetched_before_commit
from brokerdemo.testing.explore.verdicts.evidence import doubts, refusals_in_outage, surplus, twice
from brokerdemo.testing.explore.verdicts.long_waits import may_have_ended_too_soon
from brokerdemo.testing.explore.verdicts.outcomes import Outcome, Status
from brokerdemo.testing.judge.advice import advise_on_symptoms
from brokerdemo.testing.judge.content import VALUE_WIDTH, shortened
from brokerdemo.testing.judge.findings import Comparison, records_were
from brokerdemo.testing.judge.matching import TopicRecord, parts_of
from brokerdemo.testing.judge.outages import ProgramInOutage, advise_on_outage
from brokerdemo.testing.judge.suggestion import Advice
from brokerdemo.testing.judge.unsent_records import Downtime

RECORDS_NAMED = 3


type Lines = Iterator[tuple[str, str]]
"""Lines of text, each after its label."""


def symptoms(outcome: Outcome[Run]) -> str:
    """Return what went wrong in a few words, such as `6 records lost, the check failed`."""
    evidence = outcome.evidence
    if outcome.status is Status.WARNING:
        return "it rejects input, and loses nothing"
    texts = {
        "lost": f"{plural(evidence.lost, 'record')} lost",
        "twice": f"{plural(evidence.twice, 'record')} twice",
        "changed": f"{plural(evidence.changed, 'record')} unexpected",
        "reordered": f"{plural(evidence.reordered, 'record')} out of order",
        "check": "the check failed",
    }
    # `evidence.changed` counts these znodes too, so it is not a number of records.
    if outcome.run.wrong_znodes:
        texts["changed"] = "the tree differs"
    return ", ".join(texts.get(name, name) for name in evidence.symptoms)


def details(outcome: Outcome[Run]) -> list[str]:
    """Return the evidence for a failed run, and how to reproduce it from the shell and in a test."""
    run = outcome.run
    # The user has named this failure with `--accept`, and so knows it already.
    if outcome.status is Status.ACCEPTED:
        return []
    if outcome.status is Status.WARNING:
        lines = [*_on_rejected_input(run)]
    elif not outcome.evidence.failures:  # for example, the point was not reached or could not be judged
        lines = [("because", reason) for reason in (run.fault.skipped, *doubts(run))]
        if outcome.evidence.accepted_findings:
            lines.append(("because", "what is accepted has ended the run before its results could be compared"))
    elif outcome.repeats:
        lines = [("cause", f"the same as at {outcome.repeats}")]
    else:
        lines = [*_on_records(outcome), *_on_process(outcome), *_on_destination(run), *_on_timed_commit(outcome)]
        lines += [*_on_cause(outcome), *_on_reproduction(outcome)]
    return [f"{label + ':':<11}{visible_line(text)}" for label, text in lines if text]


def _on_records(outcome: Outcome[Run]) -> Lines:
    """Yield the lines about the records and znodes that are lost, repeated, wrong or out of order."""
    run, failures, comparisons = outcome.run, outcome.evidence.failures, outcome.run.kafka.output.findings.comparisons
    for name, records in affected(outcome):
        yield name, _named(records)
    if any(record.partition < 0 for record in run.kafka.output.findings.gone):  # it was never in a topic
        yield "note", "these inputs had been accepted: the feed command exited with 0"
    for comparison in comparisons:
        if "lost" in failures and comparison.gone and not comparison.sight.tells_outputs_apart:
            yield (
                "note",
                f"{comparison.expectation.outputs} is only counted, so the lost records may be others than these",
            )
    for text in run.wrong_znodes[:RECORDS_NAMED]:
        yield "tree", text
    # In an unfinished run these differences are no failure, because its last values are out of date.
    if "changed" in failures:
        for comparison in comparisons:
            yield from _on_wrong_content(comparison)
        yield "surplus", _named(surplus(run))
    for reordering in run.kafka.output.findings.reordered[:RECORDS_NAMED]:
        yield "order", f"{reordering.too_soon} came before {reordering.overtaken}"


def _on_wrong_content(comparison: Comparison) -> Lines:
    """Yield the fields in which the first wrong records of a topic differ, and what to do if that is harmless."""
    named = [wrong for fate in comparison.fates for wrong in fate.trace.wrong][:RECORDS_NAMED]
    if not named:
        return
    yield from (("wrong", str(wrong)) for wrong in named)
    is_json = any((record.value or b"").startswith(b"{") for record in (named[0].written, named[0].in_clean_runs))
    # `--id-field` names a JSON field, and has an effect only if outputs are matched to inputs.
    if comparison.sight.names_inputs and is_json:
        do = f"compare only an identifier with --id-field {_id_field(comparison)}"
    else:
        do = "give it a fixed value while you explore"
    field_names = dict.fromkeys(change.field_name for wrong in named for change in wrong.changes)
    agreed = some(field_names, RECORDS_NAMED) or "this content"
    yield "note", f"the clean runs agree on {agreed}; if a fault may change it, as it does a lag, {do}"


def _id_field(comparison: Comparison) -> str:
    """Return a JSON field that tells the outputs apart and repeats a word of their inputs, or else `NAME`."""
    contents: defaultdict[str, set[str]] = defaultdict(set)
    answered = [fate.trace for fate in comparison.fates if fate.trace.outputs]
    for trace in answered:
        words = {word for _, _, text in parts_of(trace.record) for word in (text, *text.split())}
        for part, name, text in parts_of(trace.outputs[0]):
            if part == "field" and text in words:
                contents[name].add(text)
    return next((name for name, texts in contents.items() if len(texts) == len(answered)), "NAME")


def _on_process(outcome: Outcome[Run]) -> Lines:
    """Yield the lines about a crash, a hang or a failed check, followed by the program's last output."""
    run, failures = outcome.run, outcome.evidence.failures
    if "crashed" in failures:
        yield "crashed", _crash(run)
    if "stuck" in failures:
        yield "stuck", _hang(run)
        if run.kafka.input.is_offering:
            yield "feed", f"input {len(run.kafka.input.offers.accepted) + 1} was not accepted"
            for line in run.kafka.input.offers.refusal.splitlines():
                yield "feed", line
    # Ephemeral znodes end with their sessions, so they explain a failed check only if the instances were running.
    has_failed_check_while_running = "check" in failures and run.state is not RunState.EXITED
    if "stuck" in failures or has_failed_check_while_running:
        for text in run.zookeeper.explain_ephemerals():
            yield "tree", text
    if "check" in failures:
        for line in run.check_failure.splitlines():
            yield "check", line
    if may_have_ended_too_soon(run, outcome.evidence):
        idle_s = run.kafka.grace.final_idle_ns / NS_PER_S
        decimals = 1 if idle_s < 10 else 0
        yield "waited", f"{idle_s:.{decimals}f} s after the program's last progress; --within allows more time"
    for line in run.last_output.splitlines():
        yield "output", line
    for line in run.second_output.splitlines():
        yield "second", line


def _on_timed_commit(outcome: Outcome[Run]) -> Lines:
    """Yield the lines about a loss at a periodic commit that covered records which were still in progress."""
    kafka = outcome.run.kafka
    if not is_aimed_at_commit(kafka) or not outcome.evidence.shows_loss:
        return
    if records := records_fetched_before_commit(kafka.history):
        interval_s = kafka.baseline.commit_interval_ns / NS_PER_S
        yield "early", f"{records_were(records)} fetched just before this commit, which comes every {interval_s:.1f} s"
        # `_on_cause` shows the judge's advice. This general one is for a run that gets none.
        if not advice(outcome):
            yield "advice", "commit or store an offset only after the work on its record has finished"


def _on_rejected_input(run: Run) -> Lines:
    """Yield the lines about a service that has refused input from the feed command during an outage."""
    refusals, trigger = refusals_in_outage(run), run.kafka.history.first_trigger
    assert trigger is not None
    first_s = (refusals[0].t_ns - trigger.t_ns) / NS_PER_S
    yield "feed", f"it failed {plural(len(refusals), 'time')}, first {first_s:.1f} s after the death of a broker"
    for line in refusals[0].output.splitlines():
        yield "feed", line
    yield "advice", "if callers must not get errors during a failover, wait longer for a write, as in flush(30)"


def _on_destination(run: Run) -> Lines:
    """Yield what a fault of the destination has shown: inputs confirmed before their write, or a batch cut short."""
    destination, point = run.destination, run.destination.point
    if point is None or destination.trigger is None:
        return
    if records := committed_in_outage(run):
        past_tense, verb = ("committed", "commit") if run.kafka.input.topics else ("accepted", "accept")
        when = "connections were refused" if point.error else "their write was held"
        yield "early", f"{past_tense} while {when}: {_named(records)}"
        yield "advice", f"{verb} an input only after the destination has confirmed its write"
    # The probe is fed alone, but the next records may be written as one batch. A lost reply (`after`) then closes
    # the connection in the middle of that batch. `probe` is 0 in a run without a probe.
    was_in_batch_after_probe = 0 < destination.probe < destination.trigger.batch_start
    if point.after and was_in_batch_after_probe:
        yield "note", "several inputs were being written; after a reconnect, repeat the whole batch"


def committed_in_outage(run: Run) -> list[TopicRecord]:
    """Return the inputs that the program committed or accepted while their data could not reach the destination.

    Example: a sink commits offset 7 while the proxy holds the INSERT for that record. `destination.py` defines the
    probe.
    """
    destination, kafka = run.destination, run.kafka
    if not destination.trigger or not destination.point or destination.point.after:
        return []  # a lost reply keeps no data from the destination
    first = destination.trigger.batch_start
    written_ns = destination.replied_before_fault_ns  # a confirmation until then may belong to an earlier write
    if len(commits_ns := kafka.history.reads.commits_between(written_ns, destination.triggered_ns)) > 1:
        # In the sequence reply, commit, commit, fault, the first commit belongs to the write that the destination had
        # just confirmed. Only the later ones can be early.
        written_ns = commits_ns[0]
    records = []
    for index, record in enumerate(kafka.input.records[first:], first):
        # The fault is within the write of the probe. Any other input may have been written before the fault.
        is_probe = destination.probe > 0 and index == destination.probe
        since_ns = 0 if is_probe else written_ns
        confirmed_ns = kafka.input.confirmed_ns(index)
        if confirmed_ns is not None and since_ns < confirmed_ns <= destination.ended_ns:
            records.append(record)
    return records


def _crash(run: Run) -> str:
    """Describe the last exit that was not allowed, such as `with exit code 1, after its restart`."""
    crashes = [crash for crash in run.crashes if not crash.is_allowed]
    if not crashes:  # so it was the second instance, whose exit is not among `run.crashes`
        return f"the second instance, with exit code {run.fault.second_exit_code}"
    crash = crashes[-1]
    if crash.is_after_restart:
        when = "after its restart"
    elif run.zookeeper.is_used:
        when = "although the fault did not end its session"
    elif run.point and run.point.request == INPUT:
        when = "at odd input"
    elif run.kafka.outage.is_planned and (trigger := run.kafka.history.first_trigger):
        when = f"{(crash.t_ns - trigger.t_ns) / NS_PER_S:.1f} s after the death of broker {trigger.broker}"
    else:
        when = "at a transient fault"
    text = f"with exit code {crash.code}, {when}"
    return f"{crash.instance} {text}" if run.zookeeper.is_used or run.plan.instances > 1 else text


def _hang(run: Run) -> str:
    """Describe how a run that counts as stuck has ended."""
    if run.timeout:
        waited = f"after {run.timeout.waited_ns / NS_PER_S:.0f} s"
        if not run.kafka.activity.has_sent_request and not run.zookeeper.is_used:
            return f"it was still starting {waited}, and had sent no request; --within allows more time"
        return f"{run.timeout.reason} {waited}; --within allows more time"
    if run.needed_restart:
        return "it fell idle, and wrote the missing records only after another start"
    if run.state is RunState.EXITED:
        return "it ended with work left"
    return "it fell idle with work left; --within allows more time"


def _on_cause(outcome: Outcome[Run]) -> Lines:
    """Yield the known client bug or else the advice, and the classic cause of a ZooKeeper failure."""
    if outcome.known_bug:
        yield "cause", outcome.known_bug
    else:
        for suggestion in advice(outcome):
            yield "advice", str(suggestion)
    yield "cause", outcome.cause
    history = outcome.run.kafka.history
    has_v2 = any(client.would_use_transactions_v2 for client in history.clients.values())
    # `expire` lets a transaction time out, unless its point is at ZooKeeper, where no Kafka request triggers it. The
    # client may react differently to that timeout in the other version of the protocol.
    if history.first_trigger and outcome.point.action is Action.EXPIRE and has_v2:
        yield "note", "this is version 1 of the transaction protocol; on Kafka 4 the client uses version 2"


def _on_reproduction(outcome: Outcome[Run]) -> Lines:
    """Yield how to run a point again, and a note if its failure is in doubt."""
    if outcome.status is Status.NOT_REPEATED:
        yield "note", f"it could not be reproduced; the run that failed is in {outcome.run.directory}"
        yield "again", f"--at {shlex.quote(str(outcome.point))}"
    elif outcome.status is Status.TREE_DIFFERS:
        yield "note", f"this may be harmless; decide with --check and --at {shlex.quote(str(outcome.point))}"
    else:
        yield "again", f"--at {shlex.quote(str(outcome.smallest))}"
        yield "in a test", outcome.smallest.as_python()
        if outcome.known_bug:
            yield "tolerate", f"--accept {shlex.quote(str(outcome.point))}"


def advice(outcome: Outcome[Run]) -> list[Advice]:
    """Return the advice on a run's symptoms or, if there is none and it has failed in an outage, on its timeouts."""
    run, kafka, trigger = outcome.run, outcome.run.kafka, outcome.run.kafka.history.first_trigger
    findings, failures = kafka.output.findings, outcome.evidence.failures
    if not failures or not kafka.outage.is_planned or trigger is None:
        return advise_on_symptoms(findings, kafka.history, failures)
    # An exit loses the records in the producer's queue without any timeout. With several instances, the history does
    # not record the exit, so it is checked here.
    downtimes = [] if run.crashes else [Downtime(trigger.broker, trigger.t_ns, kafka.outage.ended_ns)]
    if on_symptoms := advise_on_symptoms(findings, kafka.history, failures, downtimes):
        return on_symptoms
    outage = ProgramInOutage(
        history=kafka.history,
        broker=trigger.broker,
        began_ns=trigger.t_ns,
        ended_ns=kafka.outage.ended_ns,
        exited_ns=run.crashes[0].t_ns if run.crashes else None,
        output=run.last_output,
    )
    return list(filter(None, [advise_on_outage(outage)]))


def affected(outcome: Outcome[Run]) -> list[tuple[str, Sequence[TopicRecord]]]:
    """Return the lost and the repeated records, each list after its label. Empty lists are left out."""
    named = (("lost", outcome.run.kafka.output.findings.gone), ("twice", twice(outcome.run)))
    return [(name, records) for name, records in named if records]


def _named(records: Sequence[TopicRecord]) -> str:
    """Name the first few records with their values, such as `orders/0 offset 3 key 'anna' (100004)`."""
    width = VALUE_WIDTH // 2
    names = (f"{record} ({shortened(record.value, width)})" if record.value else str(record) for record in records)
    # A record is listed once for each surplus copy or missing output, but is named only once.
    return some(dict.fromkeys(names), RECORDS_NAMED)
