"""Names the classic cause of a failure, if the history proves it. Failures are grouped by cause.

A pattern of requests is not enough, because a correct program shows most of them too. Each cause also needs its
consequence: the znode is still there, the value was changed twice, or the program acted on what it knew before.

Each rule returns the sentence for its cause, or an empty string if it does not apply.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from brokerdemo.kafka.request_faults import SIGNALS_CLIENT, Action, Point
from brokerdemo.testing.explore.planning.plan import FIRST
from brokerdemo.testing.explore.state.run import Run
from brokerdemo.testing.explore.state.run_states import RunState
from brokerdemo.testing.explore.zookeeper.observations import ZooKeeperObservations
from brokerdemo.testing.explore.zookeeper.repeated_writes import harm_of_repeat
from brokerdemo.testing.explore.zookeeper.tree import parent_pattern, pattern
from brokerdemo.testing.harness.zookeeper.history import Call
from brokerdemo.testing.harness.zookeeper.points import ZooKeeperPoint, name_and_path
from brokerdemo.testing.judge.verdict import Evidence


@dataclass(frozen=True, slots=True)
class _Failure:
    """A failed run in which a ZooKeeper fault was triggered."""

    run: Run
    evidence: Evidence
    point: ZooKeeperPoint
    trigger: Call
    """The request that triggered the fault."""

    @property
    def later_calls(self) -> list[Call]:
        """The requests of instance 1 that got a reply after the fault, in the order in which it sent them."""
        zookeeper = self.run.zookeeper
        after_fault = (call for call, t_ns in zookeeper.times_ns.items() if t_ns > zookeeper.fault.began_ns)
        return [call for call in after_fault if call.error is not None]

    @property
    def retries(self) -> list[Call]:
        """The `later_calls` that are of the same kind as `trigger`."""
        return [call for call in self.later_calls if _kind(call) == _kind(self.trigger)]

    @property
    def is_back_at_work(self) -> bool:
        """True if the program has finished and, if it is a service, has as many ephemeral znodes as in a clean run."""
        zookeeper = self.run.zookeeper
        # The ephemeral znodes of a program that exits end with its sessions, so their absence shows nothing.
        has_vacant_role = not zookeeper.is_finite and bool(zookeeper.differences.vacant)
        return self.evidence.is_finished and not has_vacant_role


def classic_cause(run: Run, evidence: Evidence) -> str:
    """Return a sentence that explains a failed run, or an empty string."""
    if run.state is RunState.NOT_TAKEN_OVER:
        return "no other instance takes over when the owner of an ephemeral znode dies; watch the znode, and try again"
    if run.zookeeper.point is None or run.zookeeper.fault.trigger is None:
        return ""
    failure = _Failure(run, evidence, run.zookeeper.point, run.zookeeper.fault.trigger)
    for rule in _rules_for(failure):
        if cause := rule(failure):
            return cause
    return ""


def _rules_for(failure: _Failure) -> Sequence[Callable[[_Failure], str]]:
    """Return the rules to try, in order, by what instance 1 has lost: its connection, its process or its session."""
    if failure.point.action is Action.DROP:
        return _repeated_a_write, _exited_at_connection_loss, _did_not_retry_a_write
    if failure.evidence.has_crashed:
        return ()  # the crash explains the missing znodes
    was_restarted = len(failure.run.instances[FIRST].starts_ns) > 1
    if was_restarted:
        return (_did_not_repair_half_done_work,)
    if failure.point.action is Action.DELAY:
        return ()  # it has lost none of them
    # Every other fault has ended the session of a process that was not restarted.
    if failure.is_back_at_work:
        return (_acted_as_owner_after_expiry,)
    return _did_not_register_again, _fell_silent_after_expiry


# --- after a connection loss


def _repeated_a_write(failure: _Failure) -> str:
    """Blame the retry of a write that had taken effect. `repeated_writes.py` has the harms, with examples."""
    point, later_calls = failure.point, failure.later_calls
    # With `after`, the server has applied the request and only the reply is lost. Otherwise a retry is the first write.
    if not point.after or not failure.retries:
        return ""
    repeat = failure.retries[0]
    following = later_calls[later_calls.index(repeat) + 1 :]
    harm = harm_of_repeat(failure.run.zookeeper, repeat, following, failure.evidence)
    return f"{point.request} {point.path} was repeated after its reply was lost: {harm}" if harm else ""


def _exited_at_connection_loss(failure: _Failure) -> str:
    """Blame an exit of instance 1 that came before it had completed another request.

    Example: `get /n` fails with ConnectionLoss, and the program exits with 1. If it had repeated the request first, its
    exit could have any reason.
    """
    run = failure.run
    has_exited = run.gave_up and run.crashes[-1].instance == FIRST
    if has_exited and not failure.later_calls:
        return "the program exits at a connection loss, although its session is alive; retry the request"
    return ""


def _did_not_retry_a_write(failure: _Failure) -> str:
    """Blame a write that never reached the server, if the program went on as if it had.

    Example: `set /n` is lost with its connection. The program reconnects, and continues with `set /other`.
    """
    point, trigger = failure.point, failure.trigger
    was_write_lost = trigger.is_write and not point.after
    # A program that has crashed did not go on as if the write had succeeded.
    if not was_write_lost or failure.retries or failure.evidence.has_crashed:
        return ""
    # An earlier request, or that of another instance, may have done the same work.
    if any(_kind(call) == _kind(trigger) and call.error == "" for call in failure.run.zookeeper.calls):
        return ""
    return f"{point.request} {point.path} was lost with its connection, and was not retried"


# --- after a restart


def _did_not_repair_half_done_work(failure: _Failure) -> str:
    """Blame a restart that saw the first step of its work done, and skipped the second.

    Example: the program creates `/a` and then `/b`, and is killed in between. Its next process finds `/a`, and never
    creates `/b`.
    """
    zookeeper = failure.run.zookeeper
    before_fault = (call for call, t_ns in zookeeper.times_ns.items() if t_ns <= zookeeper.fault.began_ns)
    has_done_first_step = any(call.is_write and call.error == "" for call in before_fault)
    if has_done_first_step and zookeeper.differences.missing:
        return "the restart did not repair a crash between two steps; use one multi, or make them safe to repeat"
    return ""


# --- after the expiry of a session


def _acted_as_owner_after_expiry(failure: _Failure) -> str:
    """Blame a write outside ZooKeeper by an instance that had lost its lock or its leadership without knowing it.

    Example: the owner of `/m` is paused until its session expires. It resumes, and writes a file before it reconnects.
    """
    zookeeper = failure.run.zookeeper
    # Without an ephemeral znode at the fault, it had no lock or leadership to lose. Of several, any one is named.
    if not zookeeper.fault.ephemerals or not zookeeper.fault.has_acted_unaware:
        return ""
    return (
        f"{FIRST} went on as the owner of {pattern(zookeeper.fault.ephemerals[-1])} after its session had expired; "
        "no check before a write prevents that, so let the resource reject a stale fencing token"
    )


def _did_not_register_again(failure: _Failure) -> str:
    """Blame an ephemeral znode that the expiry has deleted, and that nobody has created again.

    Example: a worker creates `/m` only when it starts. Its client opens a new session, in which it only reads. An
    attempt to create any ephemeral sibling counts as a registration, because the name may differ in each session.
    """
    zookeeper = failure.run.zookeeper
    requested = (operation for call in failure.later_calls for operation in call.requested)
    registered_under = {parent_pattern(operation.path) for operation in requested if operation.ephemeral}
    present = {znode.path for znode in zookeeper.tree}
    deleted = [path for path in zookeeper.fault.ephemerals if path not in present]
    forgotten = [path for path in deleted if parent_pattern(path) not in registered_under]
    if not forgotten:
        return ""
    return (
        f"the expiry deleted {pattern(forgotten[-1])}, and {FIRST} did not create it again; "
        "after an expiry, register again or exit"
    )


def _fell_silent_after_expiry(failure: _Failure) -> str:
    """Blame an instance that keeps running, and still waits for a watch of its expired session.

    Example: its session expires at `exists /a`, and it never sends another request.
    """
    has_exited = FIRST in failure.run.zookeeper.exited
    # If the work is done, or instance 1 has done its part and exited, it has no need for another request.
    if failure.evidence.is_finished or failure.later_calls or has_exited:
        return ""
    return f"{FIRST} sent no request after the expiry, which ends all watches; start a new session, or exit"


def may_be_harmless(point: Point, run: ZooKeeperObservations, evidence: Evidence) -> bool:
    """Return whether the only failure is a tree with surplus znodes or other values after a crash or an expiry.

    A correct program may repeat a step that was in doubt, count its leaders, or leave the znode of a dead worker.
    """
    # `is_lasting` covers the faults at which a program may exit. At a Kafka request, that leaves out the signals.
    is_interrupted = point.is_lasting or point.action in SIGNALS_CLIENT
    if not is_interrupted or evidence.failures != ["changed"] or run.misuses:
        return False
    # `changed` also counts missing znodes and wrong records, which are never harmless.
    return evidence.changed == len(run.differences.unexpected)


def _kind(call: Call) -> tuple[str, str]:
    """Return what a request has in common with its retry, such as `("delete", "/q/*")`."""
    name, path = name_and_path(call)
    return name, pattern(path)
