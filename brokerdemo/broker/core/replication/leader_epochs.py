"""A log's leader epochs, and how a follower finds where it diverges from the leader (KIP-101, KIP-279, KIP-595).

A log remembers the offset at which each leader epoch began. An epoch without records is replaced by the next one.

With every fetch, a follower sends the epoch of its last record. If the leader's log has that epoch up to the fetch
offset, both logs are equal below that offset. Otherwise the leader responds with its largest epoch up to the requested
one, and that epoch's end offset. The follower truncates to that offset or earlier, and fetches again. Each round
removes at least one epoch from the follower's log, so the process terminates.

Kafka counterpart: LeaderEpochFileCache, AbstractFetcherThread.getOffsetTruncationState, and the diverging epoch of
Partition.readRecords.
"""

from bisect import bisect_right
from collections.abc import Iterable
from typing import NamedTuple

NO_EPOCH = -1
NO_OFFSET = -1


class EpochStart(NamedTuple):
    """A leader epoch and the offset of its first record."""

    epoch: int
    start_offset: int


class LeaderEpochs:
    """A log's leader epoch cache: (epoch, start offset) pairs, strictly increasing in both."""

    def __init__(self, entries: Iterable[tuple[int, int]] = ()) -> None:
        self.entries: list[EpochStart] = []
        for epoch, start_offset in entries:
            self.assign(epoch, start_offset)

    @property
    def latest(self) -> int:
        """The epoch of the last entry, or -1."""
        return self.entries[-1].epoch if self.entries else NO_EPOCH

    def assign(self, epoch: int, start_offset: int) -> None:
        """Record that `epoch` starts at `start_offset`. Do nothing if it is already the latest epoch."""
        if epoch <= self.latest:
            assert epoch == self.latest, f"leader epoch {epoch} follows {self.latest}"
            return
        self.truncate_to(start_offset)
        self.entries.append(EpochStart(epoch, start_offset))

    def epoch_at(self, offset: int) -> int:
        """Return the epoch of the record at `offset`, or -1 if it precedes all epochs."""
        place = bisect_right(self.entries, offset, key=lambda entry: entry.start_offset)
        return self.entries[place - 1].epoch if place else NO_EPOCH

    def end_offset_for(self, epoch: int, log_end_offset: int) -> tuple[int, int]:
        """Return the largest known epoch up to `epoch` and its end offset, as OffsetForLeaderEpoch does.

        Return (-1, -1) for an epoch above the latest one. For an epoch below the first one, the end offset is the start
        of the log's first epoch.
        """
        latest = self.latest
        if epoch == NO_EPOCH or epoch > latest:
            return NO_EPOCH, NO_OFFSET
        if epoch == latest or not self.entries:
            return epoch, log_end_offset
        place = bisect_right(self.entries, epoch, key=lambda entry: entry.epoch)
        return (self.entries[place - 1].epoch if place else epoch), self.entries[place].start_offset

    def truncate_to(self, end_offset: int) -> bool:
        """Remove the epochs that start at or after `end_offset`. Return True if there were any."""
        before = len(self.entries)
        while self.entries and self.entries[-1].start_offset >= end_offset:
            self.entries.pop()
        return len(self.entries) < before

    def advance_start_to(self, log_start_offset: int) -> bool:
        """Drop the epochs of the deleted records before `log_start_offset`. Return True if an entry changed."""
        place = bisect_right(self.entries, log_start_offset, key=lambda entry: entry.start_offset)
        if place == 0 or (place == 1 and self.entries[0].start_offset == log_start_offset):
            return False
        self.entries[:place] = [EpochStart(self.entries[place - 1].epoch, log_start_offset)]
        return True


class EpochEnd(NamedTuple):
    """A leader epoch and the offset after its last record. The epoch is -1 if the log has no such epoch."""

    epoch: int
    end_offset: int


def diverging(last_fetched_epoch: int, fetch_offset: int, own: tuple[int, int]) -> EpochEnd | None:
    """Return the diverging epoch to send to a follower, or None if its log is a prefix of the leader's.

    `own` is the end of the largest epoch up to `last_fetched_epoch` in the leader's log. A follower with an empty log
    sends epoch -1 and never diverges.
    """
    epoch, end_offset = own
    if last_fetched_epoch < 0 or (epoch == last_fetched_epoch and fetch_offset <= end_offset):
        return None
    return EpochEnd(epoch, end_offset)


def truncation_offset(leader: EpochEnd, own: EpochEnd, log_end_offset: int) -> int:
    """Return the offset to which a follower must truncate its log before it fetches again.

    `leader` is the diverging epoch from the response. `own` is the end of the largest epoch up to `leader.epoch` in the
    follower's log.
    """
    return min(leader.end_offset, own.end_offset if own.epoch >= 0 else log_end_offset, log_end_offset)
