"""Learns what a program does regularly, and decides whether it has resumed that after a fault."""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable, Iterator

from brokerdemo.common.durations import NS_PER_MS, NS_PER_S
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.testing.judge.reads import Group, Reads
from brokerdemo.testing.judge.records import Writes

ALIVE_NS = 3 * NS_PER_S
"""If a program wrote or fetched within this time before a fault, it must do so again after the fault.

It spans several idle fetches, and the writes of a program that writes every second or two.
"""
RESUMED_NS_MIN = 500 * NS_PER_MS
"""An activity must recur for this long to count as resumed. An idle fetch takes as long (`fetch.max.wait.ms`)."""
BUSY_NS = 3 * NS_PER_S
"""A group that has been committing for this long has resumed its work, even if it cannot catch up with its input.

It is longer than a client takes to drain its buffers.
"""
SIGNS_MIN = 3
"""How often an activity must occur before its usual interval counts as known. Three occurrences give two intervals."""


class Recurrence:
    """The times of a recurring activity, such as writing, and its longest pause before the first fault."""

    def __init__(self) -> None:
        self._times_ns: list[int] = []
        self.pause_ns = 0

    @property
    def is_known(self) -> bool:
        return len(self._times_ns) >= SIGNS_MIN

    @property
    def last_ns(self) -> int:
        return self._times_ns[-1] if self._times_ns else 0

    def add(self, t_ns: int, *, is_usual: bool) -> None:
        """Record one occurrence. Pass `is_usual=False` if a fault may have caused the pause before it."""
        if self._times_ns and is_usual:
            self.pause_ns = max(self.pause_ns, t_ns - self.last_ns)
        # A broker takes an entry's time before it writes the line, so the entry can be read after a later one of
        # another broker. `has_resumed` needs the list sorted.
        self._times_ns.append(max(t_ns, self.last_ns))

    def is_alive(self, now_ns: int) -> bool:
        """Return whether the activity is still going on: it has not paused for much longer than usual."""
        # The factor is a margin. It must be above 1, because a pause may be a little longer than any seen so far.
        return bool(self._times_ns) and now_ns - self.last_ns <= max(ALIVE_NS, 2 * self.pause_ns)

    def has_resumed(self, since_ns: int) -> bool:
        """Return whether the activity has recurred for longer than its usual pause since `since_ns`.

        A single burst is not enough, because a client library may still drain its buffer while the program hangs.
        """
        times_ns = self._times_ns[bisect_left(self._times_ns, since_ns) :]
        return bool(times_ns) and times_ns[-1] - times_ns[0] >= max(self.pause_ns, RESUMED_NS_MIN)


class Routine:
    """The regular writes, fetches and commits of one run of a program."""

    def __init__(self, writes: Writes, reads: Reads, start_ns: int) -> None:
        self._writes = writes
        self._reads = reads
        self.fault_ns = 0
        """When the current fault began, or 0 if there has been none since the program was last started."""
        self._run_ns = start_ns
        """When the program was last started or killed."""
        self._writing = Recurrence()
        self._fetching: defaultdict[TopicPartition, Recurrence] = defaultdict(Recurrence)
        # What the program was doing when the current fault began, and must therefore resume:
        self.expects_writes = False
        self.expected_fetches: list[TopicPartition] = []
        self._expects_commits = False

    def wrote(self, t_ns: int) -> None:
        self._writing.add(t_ns, is_usual=not self.fault_ns)

    def fetched(self, partition: TopicPartition, t_ns: int) -> None:
        self._fetching[partition].add(t_ns, is_usual=not self.fault_ns)

    def started(self, now_ns: int) -> None:
        """Reset the program's baseline after a start. Its behaviour until the next fault counts as normal."""
        self.fault_ns, self._run_ns = 0, now_ns
        self._writing = Recurrence()
        self._fetching.clear()
        self.expects_writes, self.expected_fetches, self._expects_commits = False, [], False

    def killed(self, now_ns: int) -> None:
        """Forget the groups of a killed program. Its next start must still resume the same activities."""
        self._run_ns = now_ns

    def begin(self, now_ns: int) -> None:
        """Mark the start of a fault, and note which activities the program must resume."""
        self.fault_ns = now_ns
        # A pause takes two writes. A program that has written only once, as at its start, need not write again.
        has_written_repeatedly = self._writing.pause_ns > 0
        self.expects_writes = has_written_repeatedly and self._writing.is_alive(now_ns)
        self.expected_fetches = [partition for partition, fetches in self._fetching.items() if fetches.is_alive(now_ns)]
        self._expects_commits = any(group.committed_topics for group in self.groups)

    @property
    def groups(self) -> list[Group]:
        """The consumer groups that have been active since the program was last started."""
        groups = self._reads.groups.values()
        # A group with neither members nor commits may only have had its offsets looked up, as by a lag monitor.
        return [group for group in groups if group.last_ns > self._run_ns and (group.members or group.committed_topics)]

    def is_warm(self, *, must_write: bool) -> bool:
        """Return whether the program has written, fetched and committed often enough to establish a baseline.

        `must_write` is for a program that is known to have outputs, as with `--expect`, even if it has written none.
        """
        if any(not group.committed_topics for group in self.groups):
            return False  # the first commit may take some seconds
        is_writer = must_write or self._writing.last_ns > 0
        if is_writer and not self._writing.is_known:
            return False
        if self.groups:
            return True  # a group is judged by its commits, so the interval of its fetches need not be known
        return all(fetches.is_known for fetches in self._fetching.values())

    @property
    def was_active(self) -> bool:
        """True if the program was regularly writing, fetching or committing before the fault."""
        return self.expects_writes or self._expects_commits or bool(self.expected_fetches)

    @property
    def next_write_ns(self) -> int:
        """When the next write is due at the latest, going by the program's longest usual pause."""
        return self._writing.last_ns + self._writing.pause_ns

    def is_write_overdue(self, now_ns: int) -> bool:
        """Return whether a regular writer has been silent for two of its pauses."""
        return self.expects_writes and now_ns > self.next_write_ns + self._writing.pause_ns

    def unfinished(self, since_ns: int, now_ns: int) -> list[str]:
        """List the activities from before the fault that the program has not resumed since `since_ns`.

        The items are phrases such as "to write a record" and "to read orders/0". A consumer has resumed once it commits
        a record that was written after `since_ns`. If it never commits or has no new input, it only has to fetch.
        """
        targets = {group: self._commit_targets(group, since_ns) for group in self._groups_that_must_commit()}
        with_new_input = {partition for offsets in targets.values() for partition in offsets}
        # After a kill, `groups` is empty until the new process uses a group. That must not count as nothing to commit.
        has_lost_its_groups = self._expects_commits and not targets
        lacks_commit = has_lost_its_groups or any(_is_behind(group, targets[group], since_ns) for group in targets)
        # A commit of new input proves that the program is not just draining a buffer, so one write is enough.
        has_processed_new_input = bool(with_new_input) and not lacks_commit and self._writing.last_ns > since_ns

        missing = []
        if self.expects_writes and not has_processed_new_input and not self._writing.has_resumed(since_ns):
            missing.append("to write a record")
        if lacks_commit:
            missing.append("to commit what it reads")
        missing += self._unresumed_fetches(
            [partition for partition in self.expected_fetches if partition not in with_new_input], since_ns
        )
        missing += self._unsettled_writes(since_ns, now_ns)
        return missing

    def unfinished_without_commits(self, since_ns: int, now_ns: int) -> list[str]:
        """List what the program has yet to do to show that it has followed a failover, in the words of `unfinished`.

        A program that wrote before the fault only has to write again, and any other program only has to fetch again.
        """
        missing: list[str] = []
        if not self.expects_writes:
            missing += self._unresumed_fetches(self.expected_fetches, since_ns)
        elif not self._writing.has_resumed(since_ns):
            missing.append("to write a record")
        missing += self._unsettled_writes(since_ns, now_ns)
        return missing

    def _groups_that_must_commit(self) -> list[Group]:
        """Return the groups that must commit again after the fault.

        Example: the members of `billing` left before the fault, and `audit` goes on. Only `audit` must commit. If
        `billing` is the only group, the program has stopped consuming, and `billing` must.
        """
        if not self._expects_commits:
            return []
        committing = [group for group in self.groups if group.committed_topics]
        active = [group for group in committing if not _has_ended(group, self.fault_ns)]
        return active or committing

    def _unresumed_fetches(self, partitions: Iterable[TopicPartition], since_ns: int) -> Iterator[str]:
        """Yield one phrase that names those of the partitions that are not being fetched again, if there are any."""
        if unread := [partition for partition in partitions if not self._fetching[partition].has_resumed(since_ns)]:
            yield f"to read {_names(unread)}"

    def _unsettled_writes(self, since_ns: int, now_ns: int) -> Iterator[str]:
        """Yield one phrase that names the partitions with a pending write from before `since_ns`, if there are any."""
        # Later writes do not count, because a busy producer nearly always has one in flight.
        if pending := {batch.partition for batch in self._writes.unsettled(now_ns) if batch.first_sent_ns <= since_ns}:
            yield f"to write to {_names(pending)}"

    def _commit_targets(self, group: Group, since_ns: int) -> dict[TopicPartition, int]:
        """Return the first offset written after `since_ns`, for each partition of the group that has such a record."""
        topics, targets = group.committed_topics, {}
        for partition, cursor in group.cursors.items():
            offset = self._reads.first_written_after(partition, since_ns)
            # No commit is expected for a topic that the group reads without ever committing it, nor for a partition
            # without a start: its offset was looked up, but the group has not been seen to consume it.
            if partition.topic in topics and cursor.start is not None and offset is not None:
                targets[partition] = offset
        return targets


def _has_ended(group: Group, fault_ns: int) -> bool:
    """Return whether all members of a group had left before the fault."""
    # A group whose consumers use `assign()` commits without ever having members, so it cannot be seen to end.
    return bool(group.members) and not group.has_member and group.last_ns < fault_ns


def _is_behind(group: Group, targets: dict[TopicPartition, int], since_ns: int) -> bool:
    """Return whether a group has yet to resume its work, which it shows by committing the offsets in `targets`.

    A group with a large backlog may need long to reach them. So it also counts as resumed once it has been committing
    for `BUSY_NS`, unless it has caught up on some partitions and has committed nothing on another.
    """
    # A committed offset names the next record to read, so it must be above the target to cover that record.
    behind = [partition for partition, offset in targets.items() if group.cursors[partition].committed <= offset]
    commits_ns = {
        partition: [commit.t_ns for commit in group.cursors[partition].commits if commit.t_ns > since_ns]
        for partition in targets
    }
    times_ns = [t_ns for times in commits_ns.values() for t_ns in times]
    is_busy = bool(times_ns) and max(times_ns) - min(times_ns) >= BUSY_NS
    if not is_busy:
        return bool(behind)
    # A slow consumer lags everywhere. One that catches up on some partitions and ignores others is stuck.
    has_caught_up_somewhere = len(behind) < len(targets)
    ignores_a_partition = any(not commits_ns[partition] for partition in behind)
    return has_caught_up_somewhere and ignores_a_partition


def _names(partitions: Iterable[TopicPartition]) -> str:
    """Return a text such as `orders/0, orders/1`."""
    return ", ".join(map(str, sorted(partitions)))
