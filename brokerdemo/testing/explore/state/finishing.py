"""Decides whether a program that is still running has finished its work, or is stuck. Each kind has one rule.

The rules keep runs short, so they can be wrong about a program that is quiet before it writes, for example while it
backs off. A failure that may stem from such a mistake counts only if a run with a long wait shows it too; see
`confirmation.py`. The transcripts in tests/brokerdemo/testing/explore/transcripts show the rules at work.
"""

from brokerdemo.kafka.request_faults import Action
from brokerdemo.testing.explore.planning.plan import Kind, with_margin
from brokerdemo.testing.explore.planning.time_limits import COMMIT_NS, FLUSH_NS, QUIET_NS, STARTUP_NS
from brokerdemo.testing.explore.state.feeding import commit_wait_ns, reaction_wait_ns
from brokerdemo.testing.explore.state.kafka_observations import KafkaObservations
from brokerdemo.testing.judge.records import RETRY_NS


def seems_finished(kafka: KafkaObservations, now_ns: int, *, awaits_fault: bool) -> bool:
    """Return whether the program has got all of its input, and has finished by the rule of its kind.

    A batch job has finished when it exits, which `Run.ended` handles. But a job may wait several seconds for more input
    before it exits, so a job with input may also finish by the rule of a service. That shortcut is not taken if
    `awaits_fault` is true, that is, if the fault has not been triggered yet: the job may send the request in question,
    such as its only OffsetCommit, as it shuts down.
    """
    must_exit = kafka.baseline.kind is Kind.BATCH_JOB and (awaits_fault or not kafka.plan.inputs)
    if must_exit or not kafka.input.is_all_fed or _has_late_request(kafka, now_ns):
        return False
    rules = {Kind.SERVICE: _service_rule, Kind.FED_SERVICE: _fed_service_rule, Kind.SOURCE: _source_rule}
    return rules[kafka.input.program_kind](kafka, now_ns)


def needs_comparison(kafka: KafkaObservations, now_ns: int) -> bool:
    """Return whether to read the logs now, because a run with a fault may be over if all of its output is there."""
    if kafka.point is None or not kafka.input.is_all_fed or kafka.output.is_all_found:
        return False
    if not kafka.plan.inputs and kafka.baseline.kind is not Kind.SOURCE:
        return False  # its exit, or its ZooKeeper requests, show when it has finished
    # A program that is busy with uncommitted input is not about to finish, so its logs need not be read yet.
    return kafka.input.is_committed or kafka.activity.idle_ns(now_ns) > QUIET_NS


def is_overdue(kafka: KafkaObservations, now_ns: int) -> bool:
    """Return whether the program has made no progress for so long that it is stuck."""
    idle_ns = kafka.activity.idle_ns(now_ns)
    # A clean run has yet to show the program's usual pauses, and a process without a request may still be starting.
    if kafka.point is None or not kafka.activity.has_sent_request:
        return idle_ns > max(kafka.pause_ns_max, STARTUP_NS)
    return idle_ns > kafka.pause_ns_max


def _has_late_request(kafka: KafkaObservations, now_ns: int) -> bool:
    """Return whether a request that the fault delays has yet to take effect, or has only just done so.

    The run must not end before that. For example, a producer may time out, retry successfully and look finished, while
    its delayed first attempt is still going to be appended to the log.
    """
    point = kafka.point
    # With `after`, only the response is late, and the request has already taken effect.
    is_delayed = point is not None and point.action is Action.DELAY and not point.after
    return is_delayed and now_ns < kafka.activity.fault_end_ns + QUIET_NS


# --- a service that reads a topic


def _service_rule(kafka: KafkaObservations, now_ns: int) -> bool:
    """Return whether a service that reads a topic has finished.

    It must have committed all of its input, or have read all of it if `_must_commit` requires no commit. In both cases
    it must then have been idle for long enough.
    """
    if kafka.input.is_committed:
        return _is_quiet_after_commit(kafka, now_ns)
    if not kafka.input.is_read:
        return False
    if kafka.point is not None:
        return not _must_commit(kafka) and _is_quiet_after_fault(kafka, now_ns)
    # A clean run waits only once for a commit that does not come.
    expects_commit = kafka.baseline.commits_everything and not kafka.input.has_missed_a_commit
    return kafka.activity.idle_ns(now_ns) > (commit_wait_ns(kafka) if expects_commit else FLUSH_NS)


def _must_commit(kafka: KafkaObservations) -> bool:
    """Return whether a run with a fault must continue until the service has committed the rest of its input."""
    baseline, history = kafka.baseline, kafka.history
    if not baseline.commits:
        return False
    if not kafka.output.is_all_found:
        return True
    # All expected outputs are written. In three cases, the run does not wait for their commit.

    # 1. The service leaves some input uncommitted in the clean runs too, for example if it commits every 10 records.
    if not baseline.commits_everything:
        return False
    # 2. The next commit is far off, as with the 30 s of Kafka Streams, and the fault has left its consumer group alone.
    #    That is known only if it was injected at a Kafka request that names no group, such as a Produce.
    if _works_rarely(kafka) and history.first_trigger is not None and not history.first_trigger.group:
        return False
    # 3. Since the last input was fed, it has committed a part of it, or the fault has hit a request. For example, the
    #    fault rejected the last commit, and the service ignores that because its next commit would cover those offsets.
    has_gone_on = max(history.reads.committed_ns, history.triggered_ns) > kafka.input.last_feed_ns
    return not has_gone_on


def _is_quiet_after_commit(kafka: KafkaObservations, now_ns: int) -> bool:
    """Return whether a service that has committed all input has had the time to write any output that it buffers."""
    idle_ns = kafka.activity.idle_ns(now_ns)
    since_commit_ns = now_ns - kafka.history.reads.committed_ns
    # This limit leaves time for a flush as rare as a commit of Kafka Streams, and for the longest allowed pause.
    if since_commit_ns > max(COMMIT_NS, kafka.pause_ns_max):
        return True  # it will never be quiet, for example because it writes heartbeat records
    if kafka.point is None:
        # With a check, the results may be outside Kafka, so empty topics are no reason to wait.
        if not _has_written_results(kafka) and not kafka.plan.has_check:
            return idle_ns > COMMIT_NS  # it may flush its output as rarely as Kafka Streams commits
        # A program that has written 1 s after its commit buffers its output, so it must be idle for 2 s.
        return idle_ns > max(QUIET_NS, 2 * kafka.input.late_write_ns)
    if kafka.lacks_output:
        # A write that fails is no progress, but it shows that the program is still retrying.
        silent_ns = min(idle_ns, now_ns - kafka.history.writes.last_sent_ns)
        # Allow for one retry, and for twice the time by which writes followed the commit in the clean runs.
        return silent_ns > RETRY_NS + 2 * kafka.baseline.late_write_ns
    # Give the effects that `--check` verifies as much time after the commit as they had in a clean run.
    return since_commit_ns >= QUIET_NS or not kafka.plan.has_check


def _has_written_results(kafka: KafkaObservations) -> bool:
    """Return whether the program has written to one of its declared outputs, or to any topic if it has none.

    Example: with `--topic invoices`, a record in `audit` is no result.
    """
    # A declared topic that the program fetches from is taken for an input, such as the one of a feed command.
    declared_outputs = set(kafka.plan.topics) - {topic for topic, _ in kafka.history.progress.positions}
    # If the rest are only topics that may stay empty, such as `orders-dlq`, the results go to an undeclared topic.
    if declared_outputs & kafka.plan.expected_outputs:
        return bool(kafka.written_topics & declared_outputs)
    return bool(kafka.written_topics)


# --- a program without an input topic


def _fed_service_rule(kafka: KafkaObservations, now_ns: int) -> bool:
    """Return whether a service that has accepted all input from the feed command has no backlog, and is quiet."""
    if kafka.point is not None:
        return not _has_backlog(kafka) and _is_quiet_after_fault(kafka, now_ns)
    # Until a clean run has shown the service's usual pauses, allow for a periodic flush.
    is_first_run = not kafka.baseline.startup_ns
    usual_ns = FLUSH_NS if is_first_run else kafka.retry_wait_ns
    return kafka.activity.idle_ns(now_ns) > reaction_wait_ns(kafka, usual_ns)


def _source_rule(kafka: KafkaObservations, now_ns: int) -> bool:
    """Return whether a source has begun its work, has no backlog, and is quiet.

    The first clean run waits longest, because the program's usual pauses are not known yet.
    """
    if kafka.point is not None:
        return not _has_backlog(kafka) and _is_quiet_after_fault(kafka, now_ns)
    if not _works_without_input(kafka):
        return False
    is_first_run = not kafka.baseline.startup_ns
    if not is_first_run:
        wait_ns = kafka.retry_wait_ns
    elif kafka.plan.has_setup:  # the setup has provided its input, so a pause of a minute is not expected
        wait_ns = kafka.plan.within_ns
    else:  # it may be a batch job that pauses for up to a minute before it writes more and exits
        wait_ns = max(kafka.plan.within_ns, STARTUP_NS)
    return kafka.activity.idle_ns(now_ns) > wait_ns


def _works_without_input(kafka: KafkaObservations) -> bool:
    """Return whether the program has written or read a record, and is not waiting for a topic that nobody feeds.

    Example: a consumer that was given no `--feed` writes "started", and polls an empty topic. It is no source.
    """
    history = kafka.history
    if not history.progress.last_record_ns:
        return False
    has_read_a_record = bool(history.reads.topics)
    polls_foreign_topic = bool(kafka.fetched_topics - kafka.written_topics)
    return has_read_a_record or not polls_foreign_topic


def _has_backlog(kafka: KafkaObservations) -> bool:
    """Return whether the program has yet to read a record from a topic that it reads to the end in the clean runs.

    Example: an HTTP handler queues each order in a topic, and a consumer in the same service works it off.
    """
    return bool(kafka.baseline.followed_topics & kafka.unread_topics)


# --- any program that has not committed its input


def _is_quiet_after_fault(kafka: KafkaObservations, now_ns: int) -> bool:
    """Return whether the program has been idle for one retry or, if it lacks output, for as long as it may be."""
    idle_ns = kafka.activity.idle_ns(now_ns)
    if kafka.lacks_output:
        return idle_ns > kafka.longest_wait_ns
    wait_ns = RETRY_NS if _works_rarely(kafka) else kafka.retry_wait_ns
    if kafka.activity.is_restarting:
        wait_ns += with_margin(kafka.baseline.startup_ns)
    # With a short `--within`, these waits could otherwise last until the program counts as stuck.
    return idle_ns > min(wait_ns, kafka.longest_wait_ns)


def _works_rarely(kafka: KafkaObservations) -> bool:
    """Return whether a service's usual pause, such as a commit interval of 30 s, is too long to wait for in each run.

    The wait can be skipped only if an output topic shows instead that the input has been processed.
    """
    has_output_topic = bool(kafka.output.findings.comparisons)  # there is one element for each compared topic
    return kafka.baseline.pause_ns > kafka.plan.within_ns and bool(kafka.input.topics) and has_output_topic
