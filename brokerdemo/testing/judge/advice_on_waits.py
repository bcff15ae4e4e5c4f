"""Advice on the longest time for which a record has waited to be written or read."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from itertools import chain
from typing import Any, NamedTuple

from brokerdemo.common.durations import NS_PER_S
from brokerdemo.common.plurals import plural
from brokerdemo.faults.kinds import kind_of
from brokerdemo.kafka.request_log_entry import LogEntry, PartitionResult
from brokerdemo.testing.judge.history import ProgramHistory
from brokerdemo.testing.judge.reads import Member
from brokerdemo.testing.judge.records import AT_ONCE_NS
from brokerdemo.testing.judge.suggestion import Advice
from brokerdemo.testing.judge.waits import Wait

SILENCE_NS = NS_PER_S
"""Delays shorter than this, such as in finding a new leader, are too small to give advice about."""

type Event = Mapping[str, Any]


def on_wait(wait: Wait, history: ProgramHistory, events: Sequence[Event]) -> Advice | None:
    """Return the advice of the first rule that explains a wait, or None."""
    rules = chain(
        _open_transaction(wait, history),
        _dead_member(wait, history),
        _failed_read_replica(wait, history, events),
        _late_failover(wait, history, events),
    )
    return next(rules, None)


def _open_transaction(wait: Wait, history: ProgramHistory) -> Iterator[Advice]:
    """Yield advice if a consumer spent most of the wait asking for offsets that an open transaction had locked.

    Example: an instance is killed after it has sent its offsets to a transaction. Its successor has another
    `transactional.id`, and gets UNSTABLE_OFFSET_COMMIT until that transaction times out.

    This also explains a wait to write, because a service that cannot read its input has no output to send.
    """
    during_wait = [entry for entry in history.requests if wait.begin_ns < entry.t_ns <= wait.end_ns]
    for (_, group), locked_ns in _locked_times_ns(during_wait).items():
        # A consumer's own transaction locks its offsets only briefly, so a long lock is attributed to another instance.
        if locked_ns > max(SILENCE_NS, (wait.end_ns - wait.begin_ns) / 2):
            yield Advice(
                "transaction.timeout.ms",
                f"the group {group} got UNSTABLE_OFFSET_COMMIT for {locked_ns / NS_PER_S:.1f} s, because "
                "another instance had left a transaction open; reusing its transactional.id aborts that at once",
            )


def _locked_times_ns(requests: Sequence[LogEntry]) -> Counter[tuple[str, str]]:
    """Return for how long OffsetFetch kept getting UNSTABLE_OFFSET_COMMIT, for each client id and group.

    Example: a consumer is rejected at 0 s and 1 s, gets its offsets at 2 s, and is rejected again at 9 s. That is 1 s.
    Clients are counted separately, because one that does not require stable offsets, such as a lag monitor, gets them
    despite the lock.
    """
    total_ns = Counter[tuple[str, str]]()
    last_rejected_ns: dict[tuple[str, str], int] = {}
    for entry in requests:
        # A response may have the offsets of some partitions of a group, and reject the others.
        unlocked_groups = {position.group for position in entry.positions} - set(entry.locked_groups)
        for group in unlocked_groups:
            last_rejected_ns.pop((entry.client_id, group), None)
        for group in entry.locked_groups:
            consumer = entry.client_id, group
            total_ns[consumer] += entry.t_ns - last_rejected_ns.get(consumer, entry.t_ns)
            last_rejected_ns[consumer] = entry.t_ns
    return total_ns


def _dead_member(wait: Wait, history: ProgramHistory) -> Iterator[Advice]:
    """Yield advice if the wait ended when the session of a dead group member expired.

    Example: a consumer with a session of 6 s is killed. The coordinator holds its successor's JoinGroup for those 6 s.
    """
    for join in (entry for entry in history.requests if entry.step == "join"):
        overlap_ns = min(join.t_ns, wait.end_ns) - max(join.arrived_ns, wait.begin_ns)
        if overlap_ns < SILENCE_NS:
            continue
        for member in history.reads.groups[join.group].members.values():
            if _has_held_up(member, join):
                yield Advice(
                    "session.timeout.ms",
                    f"the group {join.group} waited {overlap_ns / NS_PER_S:.1f} s for a member that had ended "
                    f"without leaving it, until its session of {member.session_timeout_ns / NS_PER_S:g} s expired",
                )


def _has_held_up(member: Member, join: LogEntry) -> bool:
    """Return whether a member fell silent before a join, and the join was answered when its session expired."""
    if member.has_left or member.last_ns >= join.asked_ns:
        return False
    expired_ns = member.last_ns + member.session_timeout_ns
    # The request log does not show the expiry itself, so a response close to its computed time is the evidence.
    return abs(join.t_ns - expired_ns) < SILENCE_NS


def _failed_read_replica(wait: Wait, history: ProgramHistory, events: Sequence[Event]) -> Iterator[Advice]:
    """Yield advice if a consumer stayed with a follower that had a fault, and did not ask another broker.

    Example: a consumer reads from broker 2, which is cut from the leader. Its fetches succeed and are empty, so it
    returns to the leader only after `metadata.max.age.ms`.
    """
    if wait.verb != "read":
        return
    fetches = list(_fetches_for(wait, history))
    earlier = [(entry, fetched) for entry, fetched in fetches if entry.t_ns <= wait.begin_ns]
    if not earlier:
        return
    last, result = earlier[-1]
    follower = last.broker if result.is_from_follower else result.read_replica
    failed = {fault["broker"] for fault in _broker_faults(events) if fault["t_ns"] < wait.end_ns}
    if follower not in failed:
        return
    elsewhere = (entry for entry, _ in fetches if entry.client_id == last.client_id and entry.broker != follower)
    left_ns = next((entry.arrived_ns for entry in elsewhere if entry.t_ns > wait.begin_ns), wait.end_ns)
    if (stayed_ns := min(left_ns, wait.end_ns) - wait.begin_ns) > SILENCE_NS:
        yield Advice(
            "client.rack",
            f"the program read {wait.partition} from the follower on broker {follower}, and stayed with it for "
            f"{stayed_ns / NS_PER_S:.1f} s after it had failed; a consumer asks the leader again only after an error, "
            "a timeout, or about five minutes",
        )


def _fetches_for(wait: Wait, history: ProgramHistory) -> Iterator[tuple[LogEntry, PartitionResult]]:
    """Yield the fetches of the wait's partition by its client, or by any client if that is not known."""
    for entry in history.requests:
        if wait.client_id in (None, entry.client_id):
            yield from ((entry, fetched) for fetched in entry.fetched if fetched.topic_partition == wait.partition)


# --- a client that is slow to follow a failover


class _Failover(NamedTuple):
    """A change of leader that a client had to follow."""

    fault: Event
    """The fault of the broker that the client had been using."""
    leader: int
    begin_ns: int
    """When the new leader was ready, and the client had a record to write or to read."""
    end_ns: int
    """When the client first asked the new leader for the partition."""

    @property
    def delay_ns(self) -> int:
        assert self.begin_ns <= self.end_ns
        return self.end_ns - self.begin_ns

    def requests_during(self, requests: Sequence[LogEntry]) -> list[LogEntry]:
        return [entry for entry in requests if self.begin_ns < entry.arrived_ns <= self.end_ns]


def _late_failover(wait: Wait, history: ProgramHistory, events: Sequence[Event]) -> Iterator[Advice]:
    """Yield advice on why a client was slow to contact a partition's new leader after a failover."""
    if wait.client_id is None:
        return
    requests = [entry for entry in history.requests if entry.client_id == wait.client_id]
    if (failover := _failover_during(wait, requests, events)) is None:
        return
    # A silent broker holds up the pending request of any client. After a fault such as a kill, the client learns of
    # the failure at once, so the delay lies in how it finds the new leader.
    if kind_of(failover.fault).is_silent:
        cause = _waited_for_silent_broker(failover, events)
    elif wait.verb != "write":
        return  # a consumer may have been busy
    else:
        cause = _kept_stale_metadata(failover, requests) or _reconnected_late(failover, requests, events)
    if cause is not None:
        late_s = failover.delay_ns / NS_PER_S
        delay = f"{wait.partition} had a new leader for {late_s:.1f} s before the program asked it"
        yield Advice(cause.setting, f"{delay}: {cause.why}")


def _failover_during(wait: Wait, requests: Sequence[LogEntry], events: Sequence[Event]) -> _Failover | None:
    """Return the failover that a client waited for, or None if the broker that it was using has not failed.

    Example: a producer writes to broker 1, which is paused. Broker 2 is elected, and gets the producer's next write
    only 5 s later. The failover spans those 5 s. `requests` are those of the client that waited.
    """
    election, faults = _last_election(wait, events), _broker_faults(events)
    if election is None or not faults:
        return None
    if election["t_ns"] < faults[0]["t_ns"]:
        return None  # no fault has caused this election, such as the first one of a new topic
    new_leader, begin_ns = election["broker"], max(election["t_ns"], wait.begin_ns)

    attempts = [entry for entry in requests if _is_attempt_to_end(wait, entry)]
    old_leader = next((entry.broker for entry in reversed(attempts) if entry.t_ns < election["t_ns"]), None)
    its_faults = [fault for fault in faults if fault["broker"] == old_leader and fault["t_ns"] < begin_ns]
    if not its_faults:
        return None  # the client had not used the partition, or another broker has failed

    at_new_leader = [entry for entry in attempts if entry.broker == new_leader and entry.t_ns >= begin_ns]
    # The wait may have ended without a request to the new leader, as when the producer gave the record up.
    end_ns = min(at_new_leader[0].arrived_ns, wait.end_ns) if at_new_leader else wait.end_ns
    # A request may have arrived before `begin_ns`, and have been answered after it. The client was not late then.
    return _Failover(its_faults[-1], new_leader, begin_ns, max(begin_ns, end_ns))


def _last_election(wait: Wait, events: Sequence[Event]) -> Event | None:
    """Return the last start of a leader of the wait's partition before the wait ended."""
    for event in reversed(events):
        is_in_time = event["event"] == "leader_started" and event["t_ns"] < wait.end_ns
        if is_in_time and (event["topic"], event["partition"]) == wait.partition:
            return event
    return None


def _is_attempt_to_end(wait: Wait, entry: LogEntry) -> bool:
    """Return whether a request writes or fetches the partition that a record was waiting for."""
    if wait.verb == "write":
        return any(batch.topic_partition == wait.partition for batch in entry.batches)
    return any(fetched.topic_partition == wait.partition for fetched in entry.fetched)


def _broker_faults(events: Sequence[Event]) -> list[Event]:
    """Return the injections of the faults whose target is a broker, in order."""
    return [event for event in events if event["event"] == "fault_injected" and "broker" in event]


def _waited_for_silent_broker(failover: _Failover, events: Sequence[Event]) -> Advice | None:
    """Blame `request.timeout.ms` if the old leader stayed paused or cut off, so that only a timeout ended the wait.

    A broker that is healed after half a second responds by itself, so it does not explain a delay of 5 s.
    """
    fault = failover.fault
    healed_ns = [end["t_ns"] for end in events if end["event"] == "fault_healed" and end["fault"] == fault["fault"]]
    silent_until_ns = min(healed_ns[0], failover.end_ns) if healed_ns else failover.end_ns
    if silent_until_ns - failover.begin_ns <= SILENCE_NS:
        return None
    return Advice("request.timeout.ms", f"it waited for a response from broker {fault['broker']}, which was silent")


def _kept_stale_metadata(failover: _Failover, requests: Sequence[LogEntry]) -> Advice | None:
    """Blame `metadata.max.age.ms` if writes were rejected, and the client asked for metadata only at the very end.

    Example: a write gets NOT_LEADER_OR_FOLLOWER. The client sends Metadata after 3.95 s, and succeeds 50 ms later.
    """
    during = failover.requests_during(requests)
    rejected = [entry for entry in during if any(result.error for result in entry.produced)]
    # Example: a client takes 3 s to reconnect to the old leader. It is rejected there, and asks for metadata at once.
    if not rejected or failover.end_ns - rejected[0].t_ns <= SILENCE_NS:
        return None
    if any(entry.api == "Metadata" and entry.t_ns <= failover.end_ns - AT_ONCE_NS for entry in during):
        return None
    writes = plural(len(rejected), "write was", "writes were")
    return Advice("metadata.max.age.ms", f"{writes} rejected, and it did not ask for metadata")


def _reconnected_late(failover: _Failover, requests: Sequence[LogEntry], events: Sequence[Event]) -> Advice | None:
    """Blame `reconnect.backoff.max.ms` if the new leader had been down itself, and the client was slow to reconnect.

    Example: broker 2 is killed and restarted, and then takes over from broker 1. It hears from the client 5 s later.
    """
    leader = failover.leader
    if not any(fault["broker"] == leader and not kind_of(fault).is_silent for fault in _broker_faults(events)):
        return None
    contacts_ns = [entry.arrived_ns for entry in failover.requests_during(requests) if entry.broker == leader]
    # Any request proves a connection. Without one, the client was disconnected for the whole failover.
    if min(contacts_ns, default=failover.end_ns) - failover.begin_ns <= SILENCE_NS:
        return None
    return Advice("reconnect.backoff.max.ms", f"it had not reconnected since broker {leader} was down")
