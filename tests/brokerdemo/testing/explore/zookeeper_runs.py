"""Observations and trees of invented runs against ZooKeeper."""

from brokerdemo.testing.explore.planning.plan import FIRST, Plan
from brokerdemo.testing.explore.zookeeper.observations import ZooKeeperObservations
from brokerdemo.testing.explore.zookeeper.tree import Znode
from brokerdemo.testing.harness.zookeeper.history import Call, Operation
from brokerdemo.testing.judge.verdict import Evidence

MS, S = 10**6, 10**9
UUID = "0f8fad5bd9cb469fa16570867728950e"
STUCK = Evidence(is_triggered=True, is_finished=False, is_compared=True)


def observations(instances=1, has_check=False, **fields):
    return ZooKeeperObservations(Plan(within_ns=15 * S, instances=instances, has_check=has_check), **fields)


def is_over(run, now_ns, is_complete=True):
    return run.may_have_settled(now_ns) and (run.has_finished(now_ns, is_complete=is_complete) or run.is_stuck(now_ns))


def run_of(*requests, **fields):
    """Return a run in which instance 1 sent requests such as `create /a ephemeral -> NodeExists`, 1 ms apart."""
    run = observations(**fields)
    for index, text in enumerate(requests):
        request, _, error = text.partition(" -> ")
        verb, path, *flags = request.split()
        call = Call(FIRST, 1, [Operation(verb, path, **dict.fromkeys(flags, True))], error)
        run.history.sent(call)
        run.times_ns[call] = index * MS
    return run


def tree(*znodes):
    return [Znode(text.lstrip("~").partition("=")[0], text.partition("=")[2], text[0] == "~") for text in znodes]
