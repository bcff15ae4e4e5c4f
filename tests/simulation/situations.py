"""Counts the rare situations that a history reaches. A check proves nothing about one that no seed has reached."""

from collections.abc import Callable, Mapping
from typing import Any

from brokerdemo.broker.core.controller.eligible_leaders import Election
from brokerdemo.broker.core.coordinator import transaction
from brokerdemo.broker.core.replication.log_discard import Discard
from brokerdemo.broker.metadata.controller_context import ControllerContext
from brokerdemo.broker.replication.log_cleaner import Cleaner
from brokerdemo.broker.storage import log_loader, power_cuts, segments
from brokerdemo.broker.storage.log_directory import read_offset
from brokerdemo.broker.storage.partition_log import PartitionLog
from brokerdemo.kafka.transaction_versions import V2

from .cluster import BrokerProcess, Observer
from .hooks import before_each_call
from .system.disk import Disk
from .system.file_seams import unobserved
from .system.kernel import kernel


def _lost_its_start(directory: Any) -> bool:
    return power_cuts.stored_end_offset(directory) < read_offset(f"{directory}/log-start-offset-checkpoint")


def _begins_before(log: PartitionLog, offset: int) -> bool:
    return any(producer.transaction_offset < offset for producer in log.producers.with_open_transaction().values())


def _has_expired(cleaner: Cleaner, record: Any, header: Any) -> bool:
    return record.is_tombstone and (header.delete_horizon_ms or 1 << 62) <= cleaner._now_ms


CALLS: dict[str, tuple[Any, str, Callable[..., object]]] = {
    "a new controller elects from its metadata": (ControllerContext, "adopt", lambda _, view: view.topics),
    "a truncation": (PartitionLog, "truncate_to", lambda log, offset: offset < log.log_end_offset),
    "a truncation below a snapshot": (
        PartitionLog,
        "truncate_to",
        lambda log, offset: offset < max(log._producers.offsets, default=0),
    ),
    "a truncation with an open transaction": (
        PartitionLog,
        "truncate_to",
        lambda log, _: log.producers.with_open_transaction(),
    ),
    "a deletion within an open transaction": (PartitionLog, "_advance_start", _begins_before),
    "a coordinator's log is compacted": (PartitionLog, "delete_after_sync", lambda log, at: at > log.first_offset),
    "a compaction merges segments": (segments.Segments, "replace", lambda _, old, _new: len(old) > 1),
    "a tombstone expires": (
        Cleaner,
        "_stays",
        lambda cleaner, *rest: _has_expired(cleaner, *rest) and cleaner.may_remove_tombstones,
    ),
    "a tombstone waits for a replica": (
        Cleaner,
        "_stays",
        lambda cleaner, *rest: _has_expired(cleaner, *rest) and not cleaner.may_remove_tombstones,
    ),
    "a kill while a compaction copies": (log_loader, "finish_replacement", lambda _, name: name.endswith(".cleaned")),
    "a kill while a compaction swaps": (log_loader, "finish_replacement", lambda _, name: name.endswith(".swap")),
    "a power cut within a compaction": (power_cuts, "finish_replacement", lambda *_: True),
    "a log ends before its start offset": (power_cuts, "stored_end_offset", _lost_its_start),
    "a producer's epochs are used up": (
        transaction.Transaction,
        "end_and_bump_epoch",
        lambda _, old, *__, **___: old.epoch + 1 == transaction.EPOCH_MAX,
    ),
    "a transaction of version 2 times out": (
        transaction.Transaction,
        "time_out",
        lambda _, _now_ms, version, _loss: version == V2,
    ),
    "a transactional id expires": (transaction.Transaction, "expire", lambda *_: True),
    "an eligible replica outside the last ISR is elected": (
        Election,
        "_led_by",
        lambda self, leader, **_: leader in set(self.state.elr or ()) - {*self.state.isr},
    ),
    "the last leader is elected after an unclean stop": (
        Election,
        "_led_by_ineligible",
        lambda election, leader: leader == election.state.last_leader,
    ),
    "a disk is full": (Disk, "fail", lambda disk, *_: disk.is_full),
}
"""The situations that a call reveals: its class or module, its name, and a condition on its arguments."""

LOG_EVENTS = {
    "committed_records_lost": "a follower truncates committed records",
    "earlier_topic_discarded": "a log of an earlier topic is found",
    "hanging_transaction_aborted": "a hanging transaction is aborted",
    "session_given_up": "a blocked broker gives way",
    "stray_log_deleted": "a stray log is deleted",
    "torn_tail_removed": "a torn tail is removed",
}
"""The situations that an entry of a broker's log reveals."""

DISCARDS = {
    reason: f"a follower discards its log: {reason}"
    for reason in Discard
    if reason not in (Discard.UNKNOWN, Discard.BEYOND_LOG_END, Discard.INSIDE_BATCH)
}
"""The situations that `log_discarded` reveals. The other reasons need another release, or a log model's history."""

DELAYED = "a request arrives during a later transaction"
LATE_MARKER = "a marker arrives after a later transaction has ended"
CONTINUES = "a producer aborts after an error and continues"


class Situations(Observer):
    """Counts the situations of one history in `kernel.situations`."""

    def __init__(self) -> None:
        count_calls(CALLS)
        kernel.situations.update(
            dict.fromkeys((*LOG_EVENTS.values(), *DISCARDS.values(), DELAYED, LATE_MARKER, CONTINUES), 0)
        )

    def emitted(self, _broker: BrokerProcess, event: dict[str, Any]) -> None:
        if event["event"] == "log_discarded" and event["reason"] in DISCARDS:
            kernel.situations[DISCARDS[event["reason"]]] += 1

    def logged(self, _broker: BrokerProcess, event: str, _fields: dict[str, Any]) -> None:
        if event in LOG_EVENTS:
            kernel.situations[LOG_EVENTS[event]] += 1


def count_calls(calls: Mapping[str, tuple[Any, str, Callable[..., object]]]) -> None:
    """Count the situations of a table like `CALLS`. Each is listed in the result, even if it never occurs."""
    for situation, (owner, name, condition) in calls.items():
        kernel.situations[situation] += 0
        before_each_call(owner, name, _counter(situation, condition))


def _counter(situation: str, condition: Callable[..., object]) -> Callable[..., None]:
    def count(*arguments: object, **options: object) -> None:
        if kernel.current is not None:  # not a check's own call
            with unobserved():
                kernel.situations[situation] += bool(condition(*arguments, **options))

    return count


def table(counts: Mapping[str, int]) -> str:
    """Return a line for each situation, the rarest first."""
    rows = sorted((count, situation) for situation, count in counts.items())
    return "\n".join(f"{count:8}  {situation}" for count, situation in rows)
