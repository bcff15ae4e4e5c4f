"""Names the classic cause of a failure, if the history proves it. Failures are grouped by cause.

A pattern of requests is not enough, because a correct program shows most of them too. Each cause also needs its
consequence: the znode is still there, the value was changed twice, or the program acted on what it knew before.
"""

from brokerdemo.explore.plan import FIRST
from brokerdemo.explore.run import Run
from brokerdemo.explore.run_states import State
from brokerdemo.explore.zookeeper.observations import ZooKeeperObservations
from brokerdemo.explore.zookeeper.tree import parent_pattern, pattern
from brokerdemo.harness.zookeeper.history import Call
from brokerdemo.harness.zookeeper.points import name_and_path
from brokerdemo.judge.verdict import Evidence
from brokerdemo.kafka.request_faults import SIGNALS_CLIENT, Action, Point

_STORE_AN_ID = "store an id of the change with the value, and look for it before a retry"
_CLAIM_FIRST = (
    "which is how kazoo's Queue loses an item; "
    "claim the znode with an ephemeral one, and delete it when the work is done"
)


def classic_cause(run: Run, evidence: Evidence) -> str:
    """Return a sentence that explains a failed run, or an empty string."""
    zookeeper = run.zookeeper
    if run.state is State.NOT_TAKEN_OVER:
        return "no other instance takes over when the owner of an ephemeral znode dies; watch the znode, and try again"
    if zookeeper.point is None or zookeeper.struck is None:
        return ""
    later = [call for call, t_ns in zookeeper.times_ns.items() if t_ns > zookeeper.fault_ns and call.error is not None]
    if zookeeper.point.action is Action.DROP:
        return _after_connection_loss(run, zookeeper.struck, later, evidence)
    if evidence.has_crashed or len(run.instances[FIRST].starts_ns) > 1:
        return _after_restart(zookeeper, evidence)
    if zookeeper.point.action is Action.DELAY:
        return ""
    return _after_expiry(zookeeper, later, evidence)


def _after_connection_loss(run: Run, struck: Call, later: list[Call], evidence: Evidence) -> str:
    zookeeper, point = run.zookeeper, run.zookeeper.point
    assert point is not None
    repeats = [call for call in later if _kind(call) == _kind(struck)]
    if repeats and point.after:
        effect = _effect_of_repeat(zookeeper, struck, later[later.index(repeats[0]) :], evidence)
        if effect:
            return f"{point.request} {point.path} was repeated after its reply was lost: {effect}"
    if run.gave_up and run.crashes[-1].instance == FIRST and not later:
        return "the program exits at a connection loss, although its session is alive; retry the request"
    if struck.is_write and not point.after and not repeats and not evidence.has_crashed:
        has_stand_in = any(_kind(call) == _kind(struck) and call.error == "" for call in _all_calls(zookeeper))
        if not has_stand_in:
            return f"{point.request} {point.path} was lost with its connection, and was not retried"
    return ""


def _effect_of_repeat(run: ZooKeeperObservations, struck: Call, calls: list[Call], evidence: Evidence) -> str:
    """Describe the harm that the first of `calls` has done by repeating `struck`, or return an empty string."""
    repeat, *following = calls
    if struck.is_multi or not struck.is_write:
        return ""
    original, again = struck.operations[0], repeat.operations[0]
    uses = [one for call in following for one in call.operations if one.path == original.path]
    is_same_znode = again.path == original.path
    if original.verb == "create" and original.sequence and not repeat.error:
        is_removed = any({original.path, again.path} & {*call.paths("delete")} for call in _all_calls(run))
        if not is_removed or (original.ephemeral and original.path in {znode.path for znode in run.tree}):
            return "it created a second sequential znode; before a retry, look for the first by a unique id in its name"
    elif original.verb == "create" and repeat.error == "NodeExists" and is_same_znode:
        # A program that wrongly concludes that another instance owns the znode only watches it or retries the create.
        if all(one.watch or one.verb == "create" for one in uses) and (original.ephemeral or evidence.has_crashed):
            return (
                "it failed with NodeExists, although the znode is the program's own; compare the znode's "
                "ephemeralOwner or its data with your own"
            )
    elif original.verb == "set" and is_same_znode:
        if not repeat.error and again.value != original.value and evidence.is_finished:
            return f"the change was applied twice, as kazoo's Counter does; {_STORE_AN_ID}"
        is_set_again = any(one.verb == "set" and one.value != original.value for one in uses)
        if repeat.error == "BadVersion" and (is_set_again or not uses):
            return f"it failed with BadVersion because of the program's own write; {_STORE_AN_ID}"
    elif original.verb == "delete" and evidence.is_finished and _is_queue_item(run, original.path):
        if repeat.error == "NoNode" and is_same_znode:
            return f"it failed with NoNode because of the program's own delete, {_CLAIM_FIRST}"
        if not repeat.error:
            return f"it deleted another znode, {_CLAIM_FIRST}"
    return ""


def _is_queue_item(run: ZooKeeperObservations, path: str) -> bool:
    """Return whether a znode is persistent and has been read, unlike that of a lock."""
    operations = [one for call in _all_calls(run) for one in call.operations if one.path == path]
    return any(one.verb == "get" for one in operations) and not any(one.ephemeral for one in operations)


def _after_restart(run: ZooKeeperObservations, evidence: Evidence) -> str:
    """Return the cause if a write before the crash has taken effect, and a znode that should follow it is missing."""
    has_written = any(
        call.is_write and call.error == "" and run.times_ns[call] <= run.fault_ns for call in run.times_ns
    )
    if has_written and run.differences.missing and not evidence.has_crashed:
        return "the restart did not repair a crash between two steps; use one multi, or make them safe to repeat"
    return ""


def _after_expiry(run: ZooKeeperObservations, later: list[Call], evidence: Evidence) -> str:
    is_vacant = not run.is_finite and bool(run.differences.vacant)
    if evidence.is_finished and not is_vacant:
        if run.ephemerals and run.has_acted_unaware:
            return (
                f"{FIRST} went on as the owner of {pattern(run.ephemerals[-1])} after its session had expired; "
                "no check before a write prevents that, so let the resource reject a stale fencing token"
            )
        return ""
    created = {parent_pattern(one.path) for call in later for one in call.requested if one.ephemeral}
    present = {znode.path for znode in run.tree}
    if gone := [path for path in run.ephemerals if parent_pattern(path) not in created and path not in present]:
        return (
            f"the expiry deleted {pattern(gone[-1])}, and {FIRST} did not create it again; "
            "after an expiry, register again or exit"
        )
    if not evidence.is_finished and not later and FIRST not in run.exited:
        return f"{FIRST} sent no request after the expiry, which ends all watches; start a new session, or exit"
    return ""


def may_be_harmless(point: Point, run: ZooKeeperObservations, evidence: Evidence) -> bool:
    """Return whether the only failure is a tree with surplus znodes or other values after a crash or an expiry.

    A correct program may repeat a step that was in doubt, count its leaders, or leave the znode of a dead worker.
    """
    is_interrupted = point.is_lasting or point.action in SIGNALS_CLIENT
    if not is_interrupted or evidence.failures != ["changed"] or run.misuses:
        return False
    return evidence.changed == len(run.differences.unexpected)


def _all_calls(run: ZooKeeperObservations) -> list[Call]:
    return [call for name in run.plan.names for call in run.history.calls[name]]


def _kind(call: Call) -> tuple[str, str]:
    name, path = name_and_path(call)
    return name, pattern(path)
