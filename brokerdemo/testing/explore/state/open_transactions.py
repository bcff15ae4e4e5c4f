"""Decides when to abort the transactions that a killed program has left open.

Kafka keeps them open until their timeout, and Flink relies on that: after a restart it commits the transactions that
its checkpoint names. A program with a new transactional id for each start instead waits for that timeout, which takes
minutes. So we abort a transaction only when the restarted program has left it alone and has nothing else to do.
"""

from dataclasses import dataclass, field

from brokerdemo.testing.explore.state.activity import Activity
from brokerdemo.testing.explore.state.run_context import RunContext
from brokerdemo.testing.judge.history import ProgramHistory
from brokerdemo.testing.judge.records import RETRY_NS

_OPEN_A_TRANSACTION = ("AddPartitionsToTxn", "AddOffsetsToTxn", "Produce", "TxnOffsetCommit")


@dataclass(slots=True, eq=False)
class OpenTransactions:
    """The transactions that the killed process of one run has left open."""

    _context: RunContext
    _activity: Activity
    aborted: set[str] = field(default_factory=set)
    """The transactional ids whose transactions we have aborted."""

    @property
    def ids(self) -> set[str]:
        """The transactional ids whose transactions are still open."""
        history = self._context.history
        if not history.killed_ns:
            return set()
        return left_open(history, history.killed_ns) - self.aborted

    def are_due_for_abort(self, now_ns: int) -> bool:
        """Return whether there are any, and the restarted program has had its chance to finish them."""
        if not self.ids:
            return False
        context, idle_ns = self._context, self._activity.idle_ns(now_ns)
        history = context.history
        return is_time_to_abort(history, history.killed_ns, now_ns, idle_ns, context.pause_ns_max, context.settling_ns)


def left_open(history: ProgramHistory, killed_ns: int) -> set[str]:
    """Return the transactional ids that had an open transaction at `killed_ns`, and have not been used since."""
    open_ids = set()
    for entry in history.requests:
        # Only the entry of an effect or a response has `asked_ns`. A request that has merely arrived has ended nothing.
        has_ended = entry.api in ("EndTxn", "InitProducerId") and entry.asked_ns and not entry.error
        # A request after the kill shows that the id is in use again, so its transaction is left to the program.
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
    since_restart = [entry for entry in history.requests if entry.arrived_ns > killed_ns]
    if not since_restart:
        return False  # it is still starting
    if idle_ns > within_ns:
        return True
    blocked = [entry for entry in since_restart if entry.locked_groups]
    initialisations = [entry for entry in since_restart if entry.api == "InitProducerId" and entry.transactional_id]
    wait_ns = within_ns // 2
    if blocked:
        wait_ns = min(wait_ns, max(RETRY_NS, settling_ns))
    # Neither kind of request is progress, so the wait must also have passed since the first of them.
    has_waited_since_request = any(entry.arrived_ns <= now_ns - wait_ns for entry in (*blocked, *initialisations))
    return has_waited_since_request and idle_ns >= wait_ns
