"""Names the classic cause of a failure, if the requests after the fault show it. Failures are grouped by cause."""

from brokerdemo.explore.zookeeper.run import FIRST, ZooKeeperRun
from brokerdemo.explore.zookeeper.tree import parent_pattern, pattern
from brokerdemo.harness.zookeeper_history import Call
from brokerdemo.harness.zookeeper_points import name_and_path
from brokerdemo.judge.verdict import Evidence
from brokerdemo.kafka.request_faults import SIGNALS_CLIENT, Action, Point

_AFTER_A_LOST_REPLY = {
    ("create", "NodeExists"): "it failed with NodeExists, although the znode is the program's own; compare the znode's "
    "ephemeralOwner or its data with your own",
    ("create", ""): "it created a second sequential znode; put a unique id in the name, and look for it before a retry",
    ("setData", ""): "the change was applied twice, as kazoo's Counter does; store an id of the change with the value, "
    "and look for it before a retry",
    ("setData", "BadVersion"): "it failed with BadVersion because of the program's own write; store an id of the "
    "change with the value, and look for it before a retry",
    ("delete", "NoNode"): "it failed with NoNode because of the program's own delete, which is how kazoo's Queue "
    "loses an item; claim the znode with an ephemeral one, and delete it when the work is done",
    ("delete", ""): "it deleted another znode, which is how kazoo's Queue loses an item; claim the znode with an "
    "ephemeral one, and delete it when the work is done",
}
"""What happened and what to do, by the request that was repeated and the error of the repetition."""


def classic_cause(run: ZooKeeperRun, evidence: Evidence) -> str:
    """Return a sentence that explains a failed run, or an empty string."""
    point, struck = run.point, run.struck
    if point is None or struck is None:
        return ""
    later = [call for call in run.times_ns if run.times_ns[call] > run.fault_ns and call.error is not None]
    is_vacant = not run.habits.is_finite and bool(run.differences.vacant)
    if point.action is Action.DROP:
        repeat = next((call for call in later if _kind(call) == _kind(struck)), None)
        if point.after and struck.is_write and repeat is not None:
            effect = _AFTER_A_LOST_REPLY.get((point.request, repeat.error or ""), "it had already taken effect")
            if repeat.error or not struck.paths("create") or struck.requested[0].sequence:
                return f"{point.request} {point.path} was repeated after its reply was lost: {effect}"
        if evidence.has_crashed and repeat is None:
            return "the program exits at a connection loss, although its session is alive; retry the request"
        if repeat is None and struck.is_write:
            return f"{point.request} {point.path} was not retried after a connection loss, which leaves its result open"
    elif point.action is Action.KILL_CLIENT:
        if not evidence.has_crashed and (point.after or any(call.is_write for call in run.times_ns if call != struck)):
            return "the restart did not repair a crash between two steps; use one multi, or make them safe to repeat"
    elif point.action is Action.PAUSE_CLIENT and evidence.is_finished and run.ephemerals and not is_vacant:
        return (
            f"{FIRST} went on as the owner of {pattern(run.ephemerals[-1])} after its session had expired; "
            "no check before a write prevents that, so let the resource reject a stale fencing token"
        )
    elif not evidence.has_crashed:
        created = {parent_pattern(one.path) for call in later for one in call.requested if one.ephemeral}
        if gone := [path for path in run.ephemerals if parent_pattern(path) not in created]:
            return (
                f"the expiry deleted {pattern(gone[-1])}, and {FIRST} did not create it again; "
                "after an expiry, register again or exit"
            )
        if not evidence.is_finished and not later:
            return f"{FIRST} sent no request after the expiry, which ends all watches; start a new session, or exit"
    return ""


def may_be_harmless(point: Point, run: ZooKeeperRun, evidence: Evidence) -> bool:
    """Return whether the only failure is a tree with surplus znodes or other values after a crash or an expiry.

    A correct program may repeat a step that was in doubt, count its leaders, or leave the znode of a dead worker.
    """
    is_interrupted = point.is_lasting or point.action in SIGNALS_CLIENT
    return is_interrupted and evidence.failures == ["changed"] and evidence.changed == len(run.differences.unexpected)


def _kind(call: Call) -> tuple[str, str]:
    name, path = name_and_path(call)
    return name, pattern(path)
