"""The leader epochs of a log, and where the logs of a leader and a follower part (KIP-101, KIP-279, KIP-595).

A log remembers at which offset each leader epoch began. An epoch without a record leaves no trace: the next one
replaces its entry.

A follower names the epoch of its last record with every fetch. If the leader's log holds that epoch up to the fetch
offset, both logs are equal below it. If not, the leader answers with the largest epoch that it holds up to the one
named, and with the end of that epoch, and the follower cuts its log there or earlier and asks again. Each round removes
at least one epoch from the follower's log, so it ends.

Kafka counterpart: LeaderEpochFileCache, AbstractFetcherThread.getOffsetTruncationState, and the diverging epoch of
Partition.readRecords.
"""

from bisect import bisect_right
from collections.abc import Iterable
from typing import NamedTuple

NO_EPOCH = -1
NO_OFFSET = -1


class LeaderEpochs:
    """Pairs of (epoch, start offset), both strictly rising."""

    def __init__(self, entries: Iterable[tuple[int, int]] = ()) -> None:
        self.entries: list[tuple[int, int]] = []
        for epoch, start_offset in entries:
            self.assign(epoch, start_offset)

    @property
    def latest(self) -> int:
        """The epoch of the last entry, or -1."""
        return self.entries[-1][0] if self.entries else NO_EPOCH

    def assign(self, epoch: int, start_offset: int) -> None:
        """The next record, at `start_offset`, belongs to `epoch`. An epoch that the log has already changes nothing."""
        if epoch <= self.latest:
            assert epoch == self.latest, f"leader epoch {epoch} follows {self.latest}"
            return
        self.truncate_to(start_offset)
        self.entries.append((epoch, start_offset))

    def end_offset_for(self, epoch: int, log_end_offset: int) -> tuple[int, int]:
        """(the largest epoch up to `epoch`, the offset after its last record), as OffsetForLeaderEpoch answers.

        (-1, -1) for an epoch above the latest one, which this log cannot know. For an epoch before the first one, the
        offset at which the log's first epoch begins.
        """
        if epoch == NO_EPOCH or epoch > self.latest:
            return NO_EPOCH, NO_OFFSET
        place = bisect_right(self.entries, epoch, key=lambda entry: entry[0])
        end_offset = self.entries[place][1] if place < len(self.entries) else log_end_offset
        return (self.entries[place - 1][0] if place else epoch), end_offset

    def truncate_to(self, end_offset: int) -> bool:
        """Forget the epochs that begin at `end_offset` or after it. True if there were any."""
        before = len(self.entries)
        while self.entries and self.entries[-1][1] >= end_offset:
            self.entries.pop()
        return len(self.entries) < before

    def advance_start_to(self, log_start_offset: int) -> bool:
        """The records before `log_start_offset` were deleted: forget their epochs. True if an entry changed."""
        place = bisect_right(self.entries, log_start_offset, key=lambda entry: entry[1])
        if place == 0 or (place == 1 and self.entries[0][1] == log_start_offset):
            return False
        self.entries[:place] = [(self.entries[place - 1][0], log_start_offset)]
        return True


class EpochEnd(NamedTuple):
    """A leader epoch and the offset after its last record. Epoch -1: the log holds no such epoch."""

    epoch: int
    end_offset: int


def diverging(last_fetched_epoch: int, fetch_offset: int, own: EpochEnd) -> EpochEnd | None:
    """The leader's side: None if the follower's log is a prefix of this one, else what the follower has to be told.

    `own` is the end of the largest epoch up to `last_fetched_epoch` in the leader's log. A follower whose log is empty
    names epoch -1 and diverges from nothing.
    """
    if last_fetched_epoch < 0 or (own.epoch == last_fetched_epoch and fetch_offset <= own.end_offset):
        return None
    return own


def truncation_offset(leader: EpochEnd, own: EpochEnd, log_end_offset: int) -> int:
    """The follower's side: the offset to truncate its log to before it fetches again.

    `leader` is what the leader answered, `own` the end of the largest epoch up to `leader.epoch` in the follower's log.
    """
    return min(leader.end_offset, own.end_offset if own.epoch >= 0 else log_end_offset, log_end_offset)
