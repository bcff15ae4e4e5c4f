"""The fault `disk corrupt`: chooses a part of a broker's log, and overwrites it.

Nothing is awaited between the search for another whole copy and the record of the fault, so two commands cannot damage
the last two copies. The files keep their sizes, because a running broker appends to them.
"""

import os
import random
import time
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from brokerdemo.broker.storage.segment import DamagedLogError, Segment
from brokerdemo.cluster.cluster_state import ClusterState
from brokerdemo.cluster.context import ClusterContext
from brokerdemo.cluster.control_socket.verbs import Targets
from brokerdemo.cluster.targets import Target, parse
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.event_types import DamagedLog, FaultCause
from brokerdemo.common.internal_topics import OWN_TOPICS
from brokerdemo.common.suggestions import suggest
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.faults.kinds import Corruption
from brokerdemo.kafka.record_batch import HEADER_BYTES, CorruptBatchError, batches
from brokerdemo.observe.model.fault import Fault

READ_BYTES_MAX: Final = 4 << 20
"""Only this much of the beginning of a segment is read and damaged, so that the supervisor is not held up."""


class _Write(NamedTuple):
    """Bytes that damage a file, and the first and the last offset of the records that they spoil."""

    path: Path
    position: int
    data: bytes
    offsets: list[tuple[int, int]]

    def is_on_disk(self) -> bool:
        with suppress(OSError), self.path.open("rb") as file:
            return os.pread(file.fileno(), len(self.data), self.position) == self.data
        return False


def corrupt(
    context: ClusterContext, fault: Corruption, texts: Targets, found: list[Target], state: ClusterState
) -> Fault:
    """Damage a log of the one broker that was `found` for the target `texts`. Raise ClusterError if that is refused."""
    if len(found) != 1 or not isinstance(broker := found[0], int):
        raise ClusterError(Code.USAGE, f"{fault.key} takes one broker", "", suggest(*fault.example))
    rng = context.rng if fault.seed is None else random.Random(fault.seed)
    named = [TopicPartition(part.topic, part.partition) for part in parse(texts) if part.topic and not part.excluded]
    held = sorted(key for key, partition in state.partitions.items() if broker in partition.replicas)
    keys = [key for key in named or held if _segments(context, broker, key)]
    if not keys:
        what = f"broker {broker} has no records of {named[0]}" if named else f"broker {broker} has no records"
        where = (named[0].topic, "-p", named[0].partition) if named else ("demo",)
        do = f"echo hello | {suggest('produce', *where)}"
        raise ClusterError(Code.CONFLICT, what, "there is nothing to damage", do)
    copies = {key: _whole_copies(context, state, key) for key in keys}
    safe = [key for key in keys if copies[key] - {broker}]
    if not safe and not fault.lose_data:
        what = f"broker {broker} may have the last whole copy of {keys[0]}; nothing was damaged"
        anyway = suggest("disk", broker, "corrupt", "--lose-data")
        do = f"{suggest('status', '--wide')}\nor to risk those records: {anyway}"
        raise ClusterError(Code.CONFLICT, what, "no other running broker has an undamaged replica in sync", do)
    # A user's topic shows more than an internal one, and an intact log more than one that is damaged already.
    rank = {key: (key in safe, broker in copies[key], key.topic not in OWN_TOPICS) for key in keys}
    key = rng.choice([key for key in keys if rank[key] == max(rank.values())])
    end_offset = None if fault.lose_data else _replicated_end(context, key, copies[key] - {broker})
    segments = _segments(context, broker, key, end_offset)
    writes = _possible_writes(rng.choice(segments), end_offset, rng) if segments else {}
    if not (choices := [what for what in writes if fault.what in ("", what)]):
        why = "an index is written when a segment is synced" if writes else "no record there has another copy yet"
        raise ClusterError(Code.CONFLICT, f"broker {broker} has no {fault.what or 'record'} of {key} to damage", why)
    write, t0_ns = writes[rng.choice(choices)], time.monotonic_ns()
    with write.path.open("r+b") as file:
        os.pwrite(file.fileno(), write.data, write.position)
    cause = FaultCause(log=DamagedLog(partition=str(key), files=[write.path.name], offsets=write.offsets))
    return context.damage_watch.record(Corruption, broker, cause, t0_ns, is_on_disk=write.is_on_disk)


def _whole_copies(context: ClusterContext, state: ClusterState, key: TopicPartition) -> set[int]:
    """Return the live members of a partition's ISR that have no known damage."""
    damaged = {fault.target for fault in context.model.unrepaired() if fault.injected["log"]["partition"] == str(key)}
    damaged.update(state.damaged[key].damaged if key in state.damaged else ())
    in_sync = set(state.partitions[key].isr) - state.stale_isr.get(key, set()) - damaged
    return {broker for broker in in_sync if context.model.state.broker(broker).state == "live"}


def _segments(context: ClusterContext, broker: int, key: TopicPartition, end_offset: int | None = None) -> list[Path]:
    """Return a log's segments that have records, and begin before `end_offset` if that is given."""
    directory = context.brokers.by_id[broker].data_dir / f"{key.topic}-{key.partition}"
    paths = []
    for path in sorted(directory.glob("[0-9]*.log")):
        with suppress(OSError, ValueError):  # retention has just deleted it, or it is no segment
            if path.stat().st_size and (end_offset is None or int(path.stem) < end_offset):
                paths.append(path)
    return paths


def _replicated_end(context: ClusterContext, key: TopicPartition, others: set[int]) -> int | None:
    """Return the offset up to which one of these replicas has the log, or None if none is on this host."""
    ends = dict.fromkeys(others & context.brokers.by_id.keys(), 0)
    for broker in ends:
        for path in _segments(context, broker, key)[-1:]:
            with suppress(OSError, DamagedLogError):
                ends[broker] = Segment(str(path.parent), int(path.stem), path.stat().st_size).stored_end_offset()
    return max(ends.values(), default=None)


def _possible_writes(segment: Path, end_offset: int | None, rng: random.Random) -> dict[str, _Write]:
    """Return a way to damage a `record`, an `index` and the `segment`, as far as a segment has these."""
    writes: dict[str, _Write] = {}
    stored, size = [], 0
    with suppress(OSError, CorruptBatchError), segment.open("rb") as file:
        for header, batch in batches(file.read(READ_BYTES_MAX)):
            if len(batch) > HEADER_BYTES and (end_offset is None or header.last_offset < end_offset):
                stored.append((size, header, batch))
            size += len(batch)
    if stored:
        position, header, batch = rng.choice(stored)
        at = rng.randrange(HEADER_BYTES, len(batch))
        flipped = bytes([batch[at] ^ 1 << rng.randrange(8)])
        writes["record"] = _Write(segment, position + at, flipped, [(header.base_offset, header.last_offset)])
        position, header, batch = stored[-1]
        writes["segment"] = _Write(segment, 0, bytes(position + len(batch)), [(int(segment.stem), header.last_offset)])
    for index in map(segment.with_suffix, rng.sample((".index", ".timeindex"), 2)):
        with suppress(OSError), index.open("rb") as file:
            if first := file.read(1):
                writes["index"] = _Write(index, 0, bytes([first[0] ^ 1 << rng.randrange(8)]), [])
    return writes
