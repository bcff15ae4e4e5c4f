"""Decides whether a program that is still running has finished its work. Each kind of program has one rule.

The rules keep runs short, so they can be wrong about a program that is quiet before it writes, for example while it
backs off. A failure that may stem from such a mistake counts only if a run with a long wait shows it too; see
`confirmation.py`. The transcripts in tests/brokerdemo/explore/transcripts show the rules at work.
"""

from brokerdemo.explore.kafka_observations import COMMIT_NS, FLUSH_NS, QUIET_NS, STARTUP_NS, KafkaObservations
from brokerdemo.explore.plan import Kind, with_margin
from brokerdemo.judge.records import RETRY_NS


def seems_finished(kafka: KafkaObservations, now_ns: int, *, awaits_fault: bool) -> bool:
    """Return whether the program has got all of its input, and has finished by the rule of its kind.

    A batch job has finished when it exits, which `Run.ended` handles. But a job may wait several seconds for more input
    before it exits, so a job with input may also finish by the rule of a service. That shortcut is not taken if
    `awaits_fault` is true, that is, if the fault has not been triggered yet: the job may send the request in question,
    such as its only OffsetCommit, as it shuts down.
    """
    must_exit = kafka.baseline.kind is Kind.BATCH_JOB and (awaits_fault or not kafka.plan.inputs)
    if must_exit or not kafka.is_all_fed or kafka.has_late_request(now_ns):
        return False
    rules = {Kind.SERVICE: _service_rule, Kind.FED_SERVICE: _fed_service_rule, Kind.SOURCE: _source_rule}
    return rules[kafka.kind_by_input](kafka, now_ns)


def _service_rule(kafka: KafkaObservations, now_ns: int) -> bool:
    """Return whether a service that reads a topic has finished.

    It must have committed all of its input, or have read all of it if `_must_commit` requires no commit. In both cases
    it must then have been idle for long enough.
    """
    if kafka.is_committed:
        return _is_quiet_after_commit(kafka, now_ns)
    clean_wait_ns = kafka.commit_wait_ns(kafka.baseline.commits_everything and kafka.observed.commits_each_instalment)
    return kafka.has_read_everything and not _must_commit(kafka) and _is_quiet(kafka, now_ns, clean_wait_ns)


def _fed_service_rule(kafka: KafkaObservations, now_ns: int) -> bool:
    """Return whether a service that has accepted all input from the feed command has no backlog, and is quiet."""
    clean_wait_ns = kafka.reaction_wait_ns(kafka.retry_wait_ns if kafka.baseline.startup_ns else FLUSH_NS)
    return not kafka.has_backlog and _is_quiet(kafka, now_ns, clean_wait_ns)


def _source_rule(kafka: KafkaObservations, now_ns: int) -> bool:
    """Return whether a source has begun its work, has no backlog, and is quiet."""
    # Without a setup, the program may be a batch job that pauses for up to a minute before it writes more and exits.
    first_wait_ns = kafka.plan.within_ns if kafka.plan.has_setup else max(kafka.plan.within_ns, STARTUP_NS)
    clean_wait_ns = kafka.retry_wait_ns if kafka.baseline.startup_ns else first_wait_ns
    has_begun = kafka.point is not None or kafka.works_without_input
    return has_begun and not kafka.has_backlog and _is_quiet(kafka, now_ns, clean_wait_ns)


def _must_commit(kafka: KafkaObservations) -> bool:
    """Return whether a run with a fault must continue until the service has committed the rest of its input.

    Normally it must, if the service commits in the clean runs. But once all expected outputs are written, the run does
    not wait for the commit in three cases:

    * The service leaves some input uncommitted in the clean runs too, for example because it commits every 10 records.
    * Its commit interval is longer than `--within`, as with the 30 s of Kafka Streams, and the fault did not hit a
      request of its consumer group.
    * Since the last input was fed, it has committed a part of it, or the fault has hit a request. For example, the
      fault rejected the last commit, and the service ignores that error because its next commit would cover the same
      offsets.
    """
    baseline, history = kafka.baseline, kafka.history
    is_far_off = kafka.works_rarely and history.strike is not None and not history.strike.group
    has_gone_on = max(history.reads.committed_ns, history.struck_ns) > kafka.last_feed_ns
    is_excused = kafka.has_outputs and (not baseline.commits_everything or is_far_off or has_gone_on)
    return kafka.point is not None and baseline.commits and not is_excused


def _is_quiet_after_commit(kafka: KafkaObservations, now_ns: int) -> bool:
    """Return whether a service that has committed all input has had the time to write any output that it buffers."""
    since_commit_ns = now_ns - kafka.history.reads.committed_ns
    if since_commit_ns > max(COMMIT_NS, kafka.pause_ns_max):
        return True  # it will never be quiet, for example because it writes heartbeat records
    if kafka.point is None:
        has_results = kafka.has_written or kafka.plan.has_check
        return kafka.idle_ns(now_ns) > (max(QUIET_NS, 2 * kafka.late_write_ns) if has_results else COMMIT_NS)
    if kafka.lacks_output:
        silent_ns = min(kafka.idle_ns(now_ns), now_ns - kafka.history.writes.last_sent_ns)
        return silent_ns > RETRY_NS + 2 * kafka.baseline.late_write_ns
    # Give the effects that `--check` verifies as much time after the commit as they had in a clean run.
    return since_commit_ns >= QUIET_NS or not kafka.plan.has_check


def _is_quiet(kafka: KafkaObservations, now_ns: int, clean_wait_ns: float) -> bool:
    """Return whether a program that has not committed its input has been idle for long enough.

    A clean run waits for `clean_wait_ns`. A run with a fault waits for one retry, or for `--within` if it lacks output.
    """
    if kafka.point is None:
        return kafka.idle_ns(now_ns) > clean_wait_ns
    wait_ns = RETRY_NS if kafka.works_rarely else kafka.retry_wait_ns
    if kafka.is_restarting:
        wait_ns += with_margin(kafka.baseline.startup_ns)
    longest_ns = kafka.pause_ns_max - QUIET_NS  # just before the run would count as stuck
    return kafka.idle_ns(now_ns) > (longest_ns if kafka.lacks_output else min(wait_ns, longest_ns))
