"""Finds the damage in a broker's logs, reports it, and has it repaired.

A read finds the damage that it meets. The *scrub* finds the rest: it reads all files over and over in the background,
so that a follower's damage is repaired before the leader's copy is needed. Then:

1. The suspect segments are inspected. If only an index or a checkpoint is damaged, it is rebuilt, and that is all.
2. The replica writes the missing offsets to the partition's state (`core/replication/damage.py`). If another member of
   the ISR is whole, the controller takes this one out of the ISR, and has a leader hand over.
3. The replica copies the missing batches (`log_repair.py`), withdraws its report, and joins the ISR again.

If no live replica has some batches, the report says so and the repair is retried. Consumers get CORRUPT_MESSAGE at
those offsets, until a replica with them returns or an operator gives them up with an unclean election.

Kafka counterpart: none. With `--like-kafka` there is no scrub, so that a damaged batch can reach a consumer.
"""

import errno
import os
import time
from collections.abc import Callable, Iterator
from contextlib import suppress

import trio

from brokerdemo.broker.replication.log_repair import Ask, LogRepair, TryAgain
from brokerdemo.broker.replication.replica import Replica, Replicas
from brokerdemo.broker.znodes import Damage, Repair
from brokerdemo.kafka.errors import KafkaError

# The scrub gives each log a turn in each round, in which it finishes a small log and continues with a large one.
# It pauses between rounds only if it has finished all logs.
ROUND_S = 2.0
TURN_S = 0.005
# The share of the time that the scrub may use. It works for `SLICE_S` at a time, as does an inspection.
SCRUB_SHARE = 0.01
SLICE_S = 0.001
RETRY_FIRST_S = 0.02
RETRY_MAX_S = 2.0
# After a failed repair, the next begins only after a multiple of the time that it took.
RETRY_FACTOR = 5


class LogChecker:
    """The broker's background task for damaged logs. `changed` is called when a replica's damage has changed."""

    def __init__(self, manager: Replicas, changed: Callable[[Replica], None]) -> None:
        self._manager = manager
        self._changed = changed
        self._noticed: dict[Replica, None] = {}  # as an ordered set
        self._attended: set[Replica] = set()
        self._has_noticed = trio.Event()

    def notice(self, replica: Replica) -> None:
        """Attend to a replica if it may be damaged, or must check its whole log."""
        if replica not in self._attended and _needs_attention(replica):
            self._noticed[replica] = None
            self._has_noticed.set()

    async def run(self, ask: Ask) -> None:
        """Run until cancelled. `ask` sends the requests for missing batches."""
        async with trio.open_nursery() as nursery:
            if self._manager.metadata.takes_shortcuts:
                nursery.start_soon(self._scrub)
            while True:
                await self._has_noticed.wait()
                noticed, self._noticed, self._has_noticed = self._noticed, {}, trio.Event()
                self._attended.update(noticed)
                for replica in noticed:
                    nursery.start_soon(self._attend, replica, ask)

    def _is_open(self, replica: Replica) -> bool:
        return self._manager.replicas.get(replica.where) is replica and not replica.log.files.rejection

    def _steps(self, replica: Replica, steps: Iterator[None]) -> Iterator[bool]:
        """Run `steps` for as long as the log is open and not truncated. Yield after each whether it was the last.

        A disk error stops the broker. A lack of file descriptors, which clients can cause, only ends the steps.
        """
        log = replica.log
        truncations = log.truncations
        try:
            while self._is_open(replica) and log.truncations == truncations:
                next(steps)
                yield False
        except StopIteration:
            yield True
        except OSError as error:
            if error.errno not in (errno.EMFILE, errno.ENFILE):
                log.files.failure(error)
        except KafkaError:
            pass  # the log has reported it

    # --- finding damage

    async def _scrub(self) -> None:
        unfinished: dict[Replica, Iterator[bool]] = {}
        used_s = 0.0
        while True:
            await trio.sleep(0 if unfinished else ROUND_S)
            earlier, unfinished = unfinished, {}
            for replica in [replica for replica in self._manager.replicas.values() if replica.log.log_end_offset]:
                steps = earlier.get(replica) or self._steps(replica, replica.log.verify())
                turn_s, began_s = 0.0, time.perf_counter()
                for _ in steps:
                    step_s = time.perf_counter() - began_s
                    turn_s, used_s = turn_s + step_s, used_s + step_s
                    if used_s >= SLICE_S:
                        await trio.sleep(min(used_s, TURN_S) / SCRUB_SHARE)  # a stall of the process is not work
                        used_s = 0.0
                    if turn_s >= TURN_S:
                        unfinished[replica] = steps
                        break
                    began_s = time.perf_counter()

    async def _run_steps(self, replica: Replica, steps: Iterator[None]) -> bool:
        """Run `steps` at full speed, but let the broker serve between them. Return False if they ended early."""
        began_s = time.perf_counter()
        for is_last in self._steps(replica, steps):
            if is_last:
                return True
            if time.perf_counter() - began_s > SLICE_S:
                await trio.sleep(SLICE_S / 10)
                began_s = time.perf_counter()
        return False

    # --- dealing with it

    async def _attend(self, replica: Replica, ask: Ask) -> None:
        """Check and repair a replica until its log is whole or gone."""
        log, damage = replica.log, replica.partition.damage
        pause_s, repairs = RETRY_FIRST_S, []
        while self._is_open(replica) and _needs_attention(replica):
            await self._inspect(replica)
            began_s = trio.current_time()
            if log.damaged_segments and (damage.known is None or await self._may_repair(replica)):
                repairs.append(LogRepair(self._manager, replica, ask))
                await self._repair(replica, repairs[-1])
            if log.damaged_segments or _is_due(replica):
                await self._pause(replica, max(pause_s, RETRY_FACTOR * (trio.current_time() - began_s)))
                pause_s = min(2 * pause_s, RETRY_MAX_S)
            elif damage.known is not None:
                self._note_repaired(replica, repairs)
            self._changed(replica)
            await trio.lowlevel.checkpoint()
        self._attended.discard(replica)

    async def _inspect(self, replica: Replica) -> None:
        """Find out which offsets the log lacks, and report them and the files that were rebuilt."""
        log, partition = replica.log, replica.partition
        assignment = partition.assignment
        is_checked = _is_due(replica) and await self._run_steps(replica, log.verify())
        is_checked &= await self._run_steps(replica, log.inspect())
        if not self._is_open(replica):
            return
        if rebuilt := sorted(set(log.facts.rebuilt)):
            log.facts.rebuilt.clear()
            self._emit_damaged(replica, rebuilt, [])
            self._emit_repaired(replica, rebuilt, [], [])
        missing = log.missing_offsets
        if missing and partition.damage.note(missing):
            self._emit_damaged(replica, [os.path.basename(each.path) for each in log.damaged_segments], missing)
        if is_checked:
            partition.damage.checked_under = assignment
        self._changed(replica)

    async def _may_repair(self, replica: Replica) -> bool:
        """Wait briefly until the controller has acted on the report, and return False if it has not."""
        partition = replica.partition
        return await self._manager.metadata.until(lambda: partition.damage.is_acted_on(partition.state), RETRY_MAX_S)

    async def _repair(self, replica: Replica, repair: LogRepair) -> None:
        partition = replica.partition
        with suppress(TryAgain, KafkaError), replica.log.files.storage_errors():
            if unavailable := await repair.run(gives_up=partition.damage.given_up(partition.state)):
                partition.damage.note_unavailable(unavailable)
                self._changed(replica)

    async def _pause(self, replica: Replica, pause_s: float) -> None:
        """Wait before the next attempt, unless a broker joins or leaves or the partition's state changes."""
        metadata, partition = self._manager.metadata, replica.partition
        before = dict(metadata.epochs), partition.version
        await metadata.until(lambda: (metadata.epochs, partition.version) != before, pause_s)

    def _note_repaired(self, replica: Replica, repairs: list[LogRepair]) -> None:
        replica.partition.damage.clear()
        sources = {*repair.sources for repair in repairs}
        self._emit_repaired(replica, [], sorted(sources), repairs[-1].lost if repairs else [])
        repairs.clear()

    def _emit_damaged(self, replica: Replica, files: list[str], offsets: list[range]) -> None:
        self._manager.channel.emit(
            {
                "event": "log_damaged",
                "broker": self._manager.broker_id,
                "topic": replica.topic,
                "partition": replica.number,
                "files": files,
                "offsets": list(Damage.of(offsets, Repair.PENDING).offsets) if offsets else [],
            }
        )

    def _emit_repaired(self, replica: Replica, rebuilt: list[str], sources: list[int], lost: list[range]) -> None:
        self._manager.channel.emit(
            {
                "event": "log_repaired",
                "broker": self._manager.broker_id,
                "topic": replica.topic,
                "partition": replica.number,
                "rebuilt": rebuilt,
                "sources": sources,
                "given_up": [(offsets.start, offsets[-1]) for offsets in lost],
            }
        )


def _needs_attention(replica: Replica) -> bool:
    log = replica.log
    return bool(log.damaged_segments or log.facts.rebuilt or replica.partition.damage.known or _is_due(replica))


def _is_due(replica: Replica) -> bool:
    partition = replica.partition
    return partition.damage.must_check(partition.state, partition.assignment)
