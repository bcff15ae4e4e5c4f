"""Decides when a program gets the next batch of its input.

Before the fault, an input batch is due when the program is done with the previous one, so that its requests have the
same numbers in every run. After the fault, the rest is due as soon as the program can be expected to work again.
"""

from math import inf

from brokerdemo.common.durations import NS_PER_MS, NS_PER_S
from brokerdemo.kafka.request_faults import Action
from brokerdemo.testing.explore.planning.time_limits import COMMIT_NS, FLUSH_NS, QUIET_NS
from brokerdemo.testing.explore.state import timed_commit
from brokerdemo.testing.explore.state.kafka_observations import KafkaObservations

FETCHING_NS = NS_PER_S
"""How long a consumer must be idle before we assume that it fetches from all of its partitions.

This is the time of two empty fetches, with the default `fetch.max.wait.ms` of 500 ms.
"""


def wants_input_before_fault(kafka: KafkaObservations, now_ns: int) -> bool:
    """Return whether the next input batch is due in a clean run, or in a run whose fault has not been triggered.

    If it is due although the previous one is not committed, record that for the baseline.
    """
    if not _can_take_input(kafka, now_ns):
        return False
    if not kafka.input.records_fed:
        return True
    if (commit_ns := timed_commit.predicted_ns(kafka)) is not None:
        return now_ns >= commit_ns - _lead_before_commit_ns(kafka)
    idle_ns = kafka.activity.idle_ns(now_ns)
    if kafka.point and kafka.point.request.endswith("Heartbeat"):
        # Heartbeats are seconds apart. Without this wait, little input would be left when the fault comes. Half
        # of `pause_ns_max` is long, but ends well before the program would count as stuck.
        return idle_ns > kafka.pause_ns_max // 2
    # No commit can show that such a program, for example an HTTP service, is done with an input batch.
    if not kafka.input.topics:
        return idle_ns > reaction_wait_ns(kafka, usual_ns=QUIET_NS)
    if kafka.input.is_committed:
        return True
    if kafka.input.is_read and idle_ns > _wait_for_missing_commit_ns(kafka):
        kafka.input.has_missed_a_commit = True
        return True
    return False


def wants_input_after_fault(kafka: KafkaObservations, now_ns: int) -> bool:
    """Return whether the rest of the input is due in a run whose fault has been triggered."""
    assert kafka.point is not None
    if not _can_take_input(kafka, now_ns):
        return False
    # The fault came before any input, as it can at the JoinGroup of a program that is fed only once it fetches.
    if not kafka.input.records_fed:
        return True
    # `disconnect=1s` closes the connection only when it has been idle for 1 s, so even a commit is too soon for input.
    if kafka.input.is_committed and kafka.point.action is not Action.DISCONNECT:
        return True
    idle_ns = _idle_since_error_ns(kafka, now_ns)
    # Without that commit, wait until the program is idle. One that has yet to fetch gets longer, but is fed well before
    # it would count as stuck at `pause_ns_max`.
    has_yet_to_fetch = bool(kafka.input.topics) and not kafka.input.positions
    if has_yet_to_fetch:  # for example, it has been restarted and is joining its group
        return idle_ns > kafka.pause_ns_max // 2
    return idle_ns > QUIET_NS


def _can_take_input(kafka: KafkaObservations, now_ns: int) -> bool:
    """Return whether input is left, the feed command is free, and the program would not skip a record."""
    if kafka.input.is_all_fed or kafka.input.is_offering:
        return False
    return not kafka.baseline.starts_at_end or _is_fetching(kafka, now_ns)


def _is_fetching(kafka: KafkaObservations, now_ns: int) -> bool:
    """Return whether the program has begun to fetch from all partitions of its input."""
    if kafka.plan.has_feed_command:  # we do not know the partitions to which it will write
        return bool(kafka.input.positions) and kafka.activity.idle_ns(now_ns) > FETCHING_NS
    return len(kafka.input.positions) >= kafka.plan.partitions


def _lead_before_commit_ns(kafka: KafkaObservations) -> int:
    """Return how long before the predicted commit the next input batch is due; see `timed_commit.py`.

    The last record has no lead, because it follows the kill. But the commit may fail to come, as when only input causes
    one. So that record is due once the commit is overdue, which is a negative lead.
    """
    leads_ns = timed_commit.leads_ns(kafka.plan, kafka.baseline, kafka.point)
    return leads_ns.get(kafka.input.next_batch.stop, -kafka.settling_ns)


def _wait_for_missing_commit_ns(kafka: KafkaObservations) -> float:
    """Return how long a service that has read an input batch without committing it must be idle to get the next."""
    expects_commit = kafka.baseline.commits_each_batch
    if kafka.point is None:
        # A clean run finds out whether the service commits each input batch, and cannot rely on `settling_ns` yet.
        return commit_wait_ns(kafka) if expects_commit else FLUSH_NS
    # A service that has committed each input batch in the clean runs must do so now, or it is stuck.
    return inf if expects_commit else kafka.settling_ns


def _idle_since_error_ns(kafka: KafkaObservations, now_ns: int) -> int:
    """Return the idle time, without the time for which an error persists.

    Example: at `NOT_ENOUGH_REPLICAS=4s` the input must come after those 4 s. A restart ends the error sooner.
    """
    point, trigger = kafka.point, kafka.history.first_trigger
    assert point is not None
    idle_ns = kafka.activity.idle_ns(now_ns)
    # There is no trigger if the fault is not at a Kafka request, but for example at ZooKeeper or the destination.
    if trigger is None or not point.error:
        return idle_ns
    was_restarted = kafka.activity.started_ns >= trigger.t_ns
    if was_restarted:
        return idle_ns
    error_ends_ns = trigger.t_ns + point.ms * NS_PER_MS
    return min(idle_ns, now_ns - error_ends_ns)


def reaction_wait_ns(kafka: KafkaObservations, usual_ns: int) -> float:
    """Return how long a program without an input topic must be idle before it counts as done with the latest input.

    This is `usual_ns` if the program has written or read a record since that input was fed. In two cases the wait is
    almost as long as the time after which the program would count as stuck:

    * The program has not reacted yet. It may have filtered the input out, or it may be slow.
    * In a clean run, the feed command has written to a topic, and the program may still begin to read that topic.

    In these cases there is no limit while the program has shown no sign of having started.
    """
    history = kafka.history
    has_reacted = history.progress.last_record_ns > kafka.input.last_feed_ns
    may_read_topic = kafka.point is None and kafka.plan.has_feed_command and bool(history.fed.ends)
    if has_reacted and not may_read_topic:
        return usual_ns
    # `startup_ns` is set without any Kafka request if the program has accepted a record from the feed command.
    has_started = bool(history.requests or kafka.activity.startup_ns)
    return kafka.longest_wait_ns if has_started else inf


def commit_wait_ns(kafka: KafkaObservations) -> int:
    """Return how long a clean run waits for a service that has read its input, and is expected to commit it."""
    has_asked_for_offsets = any(group.cursors for group in kafka.history.reads.groups.values())
    if not has_asked_for_offsets:
        return FLUSH_NS  # it stores them elsewhere, so no commit will come
    # A user whose service commits even more rarely than Kafka Streams can extend the wait with `--within`.
    return max(COMMIT_NS, kafka.plan.within_ns)
