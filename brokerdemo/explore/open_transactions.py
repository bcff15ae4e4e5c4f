"""Decides when to abort the transactions that a killed program has left open.

Kafka keeps them open until their timeout, and Flink relies on that: after a restart it commits the transactions that
its checkpoint names. A program with a new transactional id for each start instead waits for that timeout, which takes
minutes. So we abort a transaction only when the restarted program has left it alone and has nothing else to do.
"""

from brokerdemo.judge.history import ProgramHistory

_OPEN_A_TRANSACTION = ("AddPartitionsToTxn", "AddOffsetsToTxn", "Produce", "TxnOffsetCommit")


def left_open(history: ProgramHistory, killed_ns: int) -> set[str]:
    """Return the transactional ids that had an open transaction at `killed_ns`, and have not been used since."""
    open_ids = set()
    for entry in history.requests:
        has_ended = entry.api in ("EndTxn", "InitProducerId") and entry.asked_ns and not entry.error
        if entry.arrived_ns > killed_ns or has_ended:
            open_ids.discard(entry.transactional_id)
        elif entry.transactional_id and entry.api in _OPEN_A_TRANSACTION:
            open_ids.add(entry.transactional_id)
    return open_ids


def is_locked_out(history: ProgramHistory, killed_ns: int) -> bool:
    """Return whether an open transaction has kept the restarted program from reading its offsets."""
    return any(entry.locked_groups and entry.arrived_ns > killed_ns for entry in history.requests)


def has_had_its_chance(history: ProgramHistory, killed_ns: int, idle_since_ns: int) -> bool:
    """Return whether the restarted program had got past its recovery by `idle_since_ns`, and has been idle since.

    It has got that far if it has started a transactional producer, or has asked for offsets that are locked.
    """
    if history.advanced_ns > idle_since_ns:
        return False
    for entry in history.requests:
        has_new_producer = entry.api == "InitProducerId" and entry.transactional_id
        if (has_new_producer or entry.locked_groups) and killed_ns < entry.arrived_ns <= idle_since_ns:
            return True
    return False
