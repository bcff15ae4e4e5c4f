"""Repairs a damaged log with batches from the other replicas.

A damaged segment is written again from its own intact batches and from copies of the missing ones, and is replaced only
once the new one is whole and synced. Any live replica can supply a batch, even one that is damaged elsewhere or out of
sync: two batches with the same offset and leader epoch are the same batch. The rest of the log is not touched, and
keeps following the leader.

Each replica compacts its own log, so a mixture of two compacted logs could have a key without its tombstone. A
compacted log is therefore copied entirely from one replica, if one is whole.

Kafka counterpart: none.
"""

from collections.abc import Awaitable, Callable
from itertools import batched, takewhile
from pathlib import Path
from typing import NamedTuple

import trio

from brokerdemo.broker.membership.data_directory import syncing
from brokerdemo.broker.replication.replica import Replica, Replicas
from brokerdemo.broker.storage.power_cuts import sync_files
from brokerdemo.broker.storage.segment import Segment
from brokerdemo.broker.storage.segment_copy import Batch, SegmentCopy
from brokerdemo.kafka.api.fetch import (
    REPAIRING_REPLICA_ID,
    FetchPartition,
    FetchRequest,
    FetchResponse,
    FetchTopic,
    PartitionData,
    ReplicaState,
)
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.record_batch import batches, check

FETCH_BYTES = 1 << 20
# How long a log may take to commit what a replica with a later log start offset has committed.
COMMIT_WAIT_S = 1.0
_BATCHES_PER_TURN = 64

type Ask = Callable[[int, FetchRequest], Awaitable[FetchResponse | None]]
"""Sends a request to a broker. It returns None if there is no response."""


class TryAgain(Exception):  # not a failure of the repair
    """The log has changed, or a replica that may have the batches has not answered."""


class _Answer(NamedTuple):
    """What a replica has from an offset on. It knows nothing more before `end_offset`, whether it has it or not."""

    end_offset: int
    batches: list[Batch] | None = None


class LogRepair:
    """One attempt to repair a replica's log. Its methods raise `TryAgain`, `KafkaError` or `OSError`.

    `sources` collects the brokers that have supplied batches, and `lost` the offsets that were given up.
    """

    def __init__(self, manager: Replicas, replica: Replica, ask: Ask) -> None:
        self.sources: set[int] = set()
        self.lost: list[range] = []
        self._manager = manager
        self._replica = replica
        self._log = replica.log
        self._ask = ask
        self._truncations = replica.log.truncations
        self._copies: list[SegmentCopy] = []
        partition = replica.partition
        live = [b for b in partition.assignment.replicas if b != manager.broker_id and b in manager.metadata.brokers]
        self._peers = sorted(live, key=lambda broker: (broker != partition.leader, broker not in partition.isr))

    async def run(self, *, gives_up: list[range]) -> list[range]:
        """Replace the damaged segments that can be made whole. Return the offsets that no live replica has.

        If they are the offsets `gives_up`, they become gaps instead.
        """
        log = self._log
        log.restore_small_files()  # the directory itself may be gone
        damaged = [segment for segment in log.inactive_segments if segment.holes]
        holes = [*segment.holes for segment in damaged]
        unavailable = [*await self._copy(hole.offsets, self._peers, None) for hole in holes]
        if unavailable == gives_up:
            self.lost, unavailable = unavailable, []
        try:
            needs_one_source = log.was_compacted and bool(log.missing_offsets) and not unavailable and not self.lost
            if not (needs_one_source and await self._copy_whole_log()):
                for segment in damaged:
                    if not any(segment.base_offset <= offsets.start < segment.end_offset for offsets in unavailable):
                        await self._patch(segment)
            if self._copies:
                await self._replace()
        finally:
            self._discard_copies()
        return unavailable

    async def _copy_whole_log(self) -> bool:
        """Copy all segments from the first replica that has them. Return False if none has."""
        self._log.roll()  # the active segment may be a copy of compacted records too
        # The damaged ones are replaced last, so that a crash leaves a log that is repaired again.
        segments = sorted(self._log.inactive_segments, key=lambda segment: segment.is_damaged)
        for peer in self._peers:
            for segment in segments:
                if await self._copy(range(segment.base_offset, segment.end_offset), [peer], self._begin(segment)):
                    self._discard_copies()
                    break
            else:
                self._log.note_cleaned(0)
                return True
        return False

    async def _patch(self, segment: Segment) -> None:
        """Write a segment again from its intact batches, and from the other replicas' batches in its holes."""
        copy, offset = self._begin(segment), segment.base_offset
        for hole in (*segment.holes, None):
            end_offset = segment.end_offset if hole is None else hole.begin.offset
            for some in batched(segment.batches_between(offset, end_offset), _BATCHES_PER_TURN, strict=False):
                copy.append(some)
                await trio.lowlevel.checkpoint()
                self._check_unchanged()
            copy.skip_to(end_offset)
            if hole is not None:
                if await self._copy(hole.offsets, self._peers, copy):
                    raise TryAgain
                offset = hole.end.offset
        if copy.lacks_records and not self._log.was_compacted:
            self._log.mark_compacted()
            if self.sources and not self.lost:
                raise TryAgain  # the other replica may have compacted its log

    def _begin(self, segment: Segment) -> SegmentCopy:
        self._check_unchanged()
        self._copies.append(SegmentCopy(segment, self._log.settings.segment_bytes))
        return self._copies[-1]

    def _discard_copies(self) -> None:
        while self._copies:
            self._copies.pop().discard()

    async def _replace(self) -> None:
        """Sync the log and the copies, as compaction does, and let the copies replace their segments."""
        files = self._log.files
        await self._flush()
        written = [part.path for copy in self._copies for part in copy.parts]
        await self._sync([*written, files.recovery_point_path, files.clean_path, files.start_path])
        self._log.replace_damaged([(copy.old, copy.parts) for copy in self._copies])

    async def _flush(self) -> None:
        flush = self._log.begin_flush()
        await self._sync(flush.paths)
        self._log.finish_flush(flush)
        self._check_unchanged()

    async def _sync(self, paths: list[str]) -> None:
        with self._log.files.no_way_back(), syncing(Path(self._log.directory).parent):
            await trio.to_thread.run_sync(sync_files, paths)
        self._check_unchanged()

    def _check_unchanged(self) -> None:
        log = self._log
        has_lost_segment = any(copy.old.base_offset < log.first_offset for copy in self._copies)
        if log.truncations != self._truncations or has_lost_segment or log.files.rejection:
            raise TryAgain

    # --- the other replicas

    async def _copy(self, offsets: range, peers: list[int], copy: SegmentCopy | None) -> list[range]:
        """Fetch the batches at `offsets` into `copy`, if there is one. Return the offsets that none of `peers` has."""
        unavailable = []
        offset = min(max(offsets.start, self._log.log_start_offset), offsets.stop)
        while offset < offsets.stop:
            answer = await self._best_answer(peers, range(offset, offsets.stop), begin=offsets.start)
            covered = range(offset, answer.end_offset)
            if answer.batches is None and covered not in self.lost:
                unavailable.append(covered)
            elif copy is not None and answer.batches is None:
                copy.give_up(covered)
            elif copy is not None:
                copy.append(answer.batches or ())
            offset = answer.end_offset
        if copy is not None:
            copy.skip_to(offsets.stop)
        return unavailable

    async def _best_answer(self, peers: list[int], offsets: range, begin: int) -> _Answer:
        """Return the first answer that has batches, or else where the first of the peers may have some again."""
        end_offset, is_answered = offsets.stop, True
        for peer in peers:
            data = await self._fetch(peer, offsets.start)
            self._check_unchanged()
            if data is not None and data.log_start_offset > offsets.start:
                await self._delete_as_peer(data)
                raise TryAgain
            answer = None if data is None else self._answer_of(data, offsets, begin)
            if answer is None:
                is_answered = False
            elif answer.batches is None:
                end_offset = min(end_offset, answer.end_offset)
            else:
                self.sources.add(peer)
                return answer
        if not is_answered:
            raise TryAgain
        return _Answer(end_offset)

    async def _fetch(self, peer: int, offset: int) -> PartitionData | None:
        asked = FetchPartition(partition=self._replica.number, fetch_offset=offset, partition_max_bytes=FETCH_BYTES)
        request = FetchRequest(
            replica_state=ReplicaState(replica_id=REPAIRING_REPLICA_ID),
            max_wait_ms=0,
            min_bytes=0,
            topics=[FetchTopic(topic_id=self._replica.topic_id, partitions=[asked])],
        )
        response = await self._ask(peer, request)
        return None if response is None or response.error_code else response.responses[0].partitions[0]

    def _answer_of(self, data: PartitionData, offsets: range, begin: int) -> _Answer | None:
        """Return what a response says about `offsets`, or None if it says nothing. No batch may precede `begin`."""
        if data.hole_end_offset > offsets.start:
            return _Answer(min(data.hole_end_offset, offsets.stop))
        if data.error_code not in (ErrorCode.NONE, ErrorCode.OFFSET_OUT_OF_RANGE):
            return None
        fetched = batches(data.records or b"")  # type: ignore[arg-type]
        same = list(takewhile(lambda batch: self._is_own(batch, data.high_watermark), fetched))
        if not same or same[0][0].base_offset < begin:
            return _Answer(offsets.stop)
        wanted: list[Batch] = [batch for batch in same if batch[0].last_offset < offsets.stop]
        if len(wanted) < len(same) and same[len(wanted)][0].base_offset < offsets.stop:
            # A batch crosses the end of the hole. Its offsets are no gap, although it cannot be copied.
            return _Answer(wanted[-1][0].last_offset + 1, wanted) if wanted else _Answer(offsets.stop)
        return _Answer(wanted[-1][0].last_offset + 1 if len(wanted) == len(same) else offsets.stop, wanted)

    def _is_own(self, batch: Batch, high_watermark: int) -> bool:
        """Return True if another replica's batch, and so everything before it, belongs to the history of this log."""
        header, data = batch
        check(header, data)
        if not self._log.is_verified:  # the epochs in the holes are unknown
            return header.last_offset < high_watermark
        is_within = header.last_offset < self._log.log_end_offset
        return is_within and header.partition_leader_epoch == self._log.leader_epochs.epoch_at(header.base_offset)

    async def _delete_as_peer(self, data: PartitionData) -> None:
        """Delete the records that another replica has deleted.

        A coordinator first copies records to the end of its log, so all that the replica has committed must be synced.
        """
        committed = max(data.high_watermark, data.log_start_offset)
        partition = self._replica.partition
        if await self._manager.metadata.until(lambda: partition.high_watermark >= committed, COMMIT_WAIT_S):
            await self._flush()
            self._log.delete_records(data.log_start_offset)
