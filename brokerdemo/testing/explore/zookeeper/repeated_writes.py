"""The harm that a write can do if a program repeats it because its reply was lost, although it had taken effect.

Each rule names one harm, and requires its consequence. A correct program repeats writes too.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from brokerdemo.testing.explore.zookeeper.observations import ZooKeeperObservations
from brokerdemo.testing.harness.zookeeper.history import Call, Operation
from brokerdemo.testing.judge.verdict import Evidence

_STORE_AN_ID = "store an id of the change with the value, and look for it before a retry"
_CLAIM_FIRST = (
    "which is how kazoo's Queue loses an item; "
    "claim the znode with an ephemeral one, and delete it when the work is done"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class _Retry:
    """A write that took effect without a reply, and the program's next request of the same kind."""

    original: Operation
    repeat: Operation
    error: str
    """The error with which the server responded to `repeat`, or an empty string if it succeeded."""
    later_uses: Sequence[Operation]
    """What instance 1 did to the znode of `original` after `repeat`."""
    run: ZooKeeperObservations
    evidence: Evidence

    @property
    def is_for_same_znode(self) -> bool:
        return self.repeat.path == self.original.path


def _created_second_sequential_znode(retry: _Retry) -> bool:
    """Return True if the retry created another sequential znode, and the program did not clean up.

    Example: the reply to `create /q- (sequence)` is lost. The retry succeeds too, so the queue has the item twice.
    """
    original = retry.original
    if original.verb != "create" or not original.sequence or retry.error:
        return False
    deleted = {path for call in retry.run.calls for path in call.paths("delete")}
    if original.path not in deleted and retry.repeat.path not in deleted:
        return True
    # Deleting one of two equal queue items is a repair. But a program that deletes only its second lock znode has
    # merely released the lock: the first one stays, and blocks all others for as long as its session lives.
    return original.ephemeral and any(znode.path == original.path for znode in retry.run.tree)


def _took_own_znode_for_a_rivals(retry: _Retry) -> bool:
    """Return True if the program gave up a role that its first attempt had won.

    Example: the reply to `create /master (ephemeral)` is lost. The retry gets NodeExists, so the program becomes a
    backup and watches its own znode. Nobody is the master until its session ends.
    """
    if retry.original.verb != "create" or retry.error != "NodeExists" or not retry.is_for_same_znode:
        return False
    # A program that had recognised its znode would go on to read or write it.
    has_only_waited = all(use.watch or use.verb == "create" for use in retry.later_uses)
    # A persistent znode stands for no role, so NodeExists does harm only if the program has crashed on it.
    does_harm = retry.original.ephemeral or retry.evidence.has_crashed
    return has_only_waited and does_harm


def _applied_change_twice(retry: _Retry) -> bool:
    """Return True if the retry computed a new value from the one that the first attempt had written.

    Example: the reply to `set /n=1` is lost. The program reads 1, adds 1 again, and sets `/n=2`. Writing the same value
    twice is harmless.
    """
    if retry.original.verb != "set" or retry.error or not retry.is_for_same_znode:
        return False
    # If the program has stalled or given up, that is its failure, and a wrong value does not explain it.
    return retry.repeat.value != retry.original.value and retry.evidence.is_finished


def _took_own_write_for_a_conflict(retry: _Retry) -> bool:
    """Return True if the retry got BadVersion, and the program then made the change again or gave up.

    Example: the reply to `set /n=1` is lost. The retry expects the old version and gets BadVersion, so the program
    starts over and sets `/n=2`. A program that only reads the znode afterwards may have recognised its own write.
    """
    if retry.original.verb != "set" or retry.error != "BadVersion" or not retry.is_for_same_znode:
        return False
    has_changed_it_again = any(use.verb == "set" and use.value != retry.original.value for use in retry.later_uses)
    has_given_up = not retry.later_uses
    return has_changed_it_again or has_given_up


def _took_own_delete_for_a_rivals(retry: _Retry) -> bool:
    """Return True if a consumer left a queue item to another consumer, although it had taken the item itself.

    Example: it reads `/q/1`, and the reply to `delete /q/1` is lost. The retry gets NoNode, so it skips the item.
    """
    return _has_taken_queue_item(retry) and retry.error == "NoNode" and retry.is_for_same_znode


def _deleted_next_queue_item(retry: _Retry) -> bool:
    """Return True if a consumer went on to the next queue item without processing the one that it had taken.

    Example: it reads `/q/1`, and the reply to `delete /q/1` is lost. It starts over, and deletes `/q/2`.
    """
    return _has_taken_queue_item(retry) and not retry.error


def _has_taken_queue_item(retry: _Retry) -> bool:
    """Return True if the first attempt deleted a queue item, and the program went on to finish its work.

    A queue item is persistent, and has been read. The znode of a lock is ephemeral, and deleting it twice is harmless.
    """
    # A consumer that has not finished may lack the item only because it has stopped too soon.
    if retry.original.verb != "delete" or not retry.evidence.is_finished:
        return False
    uses = _operations_on(retry.original.path, retry.run.calls)
    was_read = any(use.verb == "get" for use in uses)
    is_ephemeral = any(use.ephemeral for use in uses)
    return was_read and not is_ephemeral


_HARMS: Final = {
    _created_second_sequential_znode: (
        "it created a second sequential znode; before a retry, look for the first by a unique id in its name"
    ),
    _took_own_znode_for_a_rivals: (
        "it failed with NodeExists, although the znode is the program's own; compare the znode's "
        "ephemeralOwner or its data with your own"
    ),
    _applied_change_twice: f"the change was applied twice, as kazoo's Counter does; {_STORE_AN_ID}",
    _took_own_write_for_a_conflict: f"it failed with BadVersion because of the program's own write; {_STORE_AN_ID}",
    _took_own_delete_for_a_rivals: f"it failed with NoNode because of the program's own delete, {_CLAIM_FIRST}",
    _deleted_next_queue_item: f"it deleted another znode, {_CLAIM_FIRST}",
}
"""The harm that each rule finds. At most one applies, because they differ in the verb or in the error of the retry."""


def harm_of_repeat(run: ZooKeeperObservations, repeat: Call, following: Sequence[Call], evidence: Evidence) -> str:
    """Describe the harm that `repeat` has done, or return an empty string.

    Args:
        run: A run in which the reply to the request `run.fault.trigger` was lost.
        repeat: The next request of the same kind that got a reply.
        following: The requests of instance 1 after `repeat`.
        evidence: What the run has shown.
    """
    assert run.fault.trigger is not None
    assert repeat.error is not None
    if not run.fault.trigger.is_write:
        return ""
    if run.fault.trigger.is_multi:
        return ""  # the rules know only single operations
    original = run.fault.trigger.operations[0]
    retry = _Retry(
        original=original,
        repeat=repeat.operations[0],
        error=repeat.error,
        later_uses=_operations_on(original.path, following),
        run=run,
        evidence=evidence,
    )
    return next((harm for applies, harm in _HARMS.items() if applies(retry)), "")


def _operations_on(path: str, calls: Sequence[Call]) -> list[Operation]:
    return [operation for call in calls for operation in call.operations if operation.path == path]
