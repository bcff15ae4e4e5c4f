"""Decides when to abort the transactions that a killed program has left open.

Kafka keeps them open until their timeout, and Flink relies on that: after a restart it commits the transactions that
its checkpoint names. A program with a new transactional id for each start instead waits for that timeout, which takes
minutes. So we abort a transaction only when the restarted program has left it alone and has nothing else to do.
"""

from brokerdemo.judge.history import ProgramHistory
from brokerdemo.judge.records import RETRY_NS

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


def is_time_to_abort(
    history: ProgramHistory, killed_ns: int, now_ns: int, idle_ns: int, within_ns: int, settling_ns: int = 0
) -> bool:
    """Return whether the restarted program has had its chance to finish the transactions that were open at its death.

    How long the program must be idle before we abort them depends on its requests since the restart:

    * It has asked for its offsets and got UNSTABLE_OFFSET_COMMIT, because an open transaction has locked them. It can
      do nothing but wait, so it only gets the time for one retry.
    * It has initialised a transactional producer. Its recovery is probably over, but it may be idle for a reason of its
      own, so it gets half of `within_ns`.
    * It has done neither, so it may still be recovering, and gets all of `within_ns`.

    Args:
        history: The program's requests.
        killed_ns: When the program was killed.
        now_ns: The current time.
        idle_ns: How long the program has made no progress.
        within_ns: How long it may make no progress before it counts as stuck.
        settling_ns: How long it is usually idle before it acts on what it has read.
    """
    requests = [entry for entry in history.requests if entry.arrived_ns > killed_ns]
    wait_ns = within_ns // 2
    if any(entry.locked_groups for entry in requests):
        wait_ns = min(wait_ns, max(RETRY_NS, settling_ns))
    signs = (one for one in requests if one.locked_groups or (one.api == "InitProducerId" and one.transactional_id))
    has_recovered = any(sign.arrived_ns <= now_ns - wait_ns for sign in signs)
    return bool(requests) and (idle_ns > within_ns or (has_recovered and idle_ns >= wait_ns))
