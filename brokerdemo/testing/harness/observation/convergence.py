"""Checks that a cluster finishes its work after faults, and goes quiet, without any further command."""

from collections import Counter
from collections.abc import Container
from typing import NamedTuple

import trio

from brokerdemo.cluster.processes.host import cpu_s
from brokerdemo.common.plurals import plural
from brokerdemo.testing.harness.observation.observer import ClusterObserver
from brokerdemo.testing.harness.observation.view import View

OBSERVE_S = 1.0
# A process counts as busy if it uses this much more of a core than twice what the busiest one used before the faults.
CPU_MARGIN = 0.1


class Activity(NamedTuple):
    """The events of one observation, and the largest share of a core that a broker or the supervisor used."""

    events: list[str]
    cpu: float


async def observe(cluster: ClusterObserver) -> Activity:
    """Observe the cluster for a second."""
    status = (await cluster.refresh()).status
    pids = [pid for process in (status["supervisor"], *status["brokers"]) if (pid := process["pid"])]
    before_s, began_s = {pid: cpu_s(pid) or 0 for pid in pids}, trio.current_time()
    await trio.sleep(OBSERVE_S)
    cpu = max((cpu_s(pid) or 0) - before_s[pid] for pid in pids) / (trio.current_time() - began_s)
    events = await cluster.events(since=status["last_seq"])
    return Activity([f"{event['event']} ({event.get('source')})" for event in events], cpu)


def unfinished(view: View, emptied: Container[int] = ()) -> list[str]:
    """Describe the work that the cluster has yet to do. The brokers in `emptied` need not have replicas."""
    work = [f"waiting for {condition}" for condition in view.not_steady()] + view.status["stalls"]
    work += [f"broker {broker['id']} is being drained" for broker in view.status["brokers"] if broker["draining"]]
    for name, partition in view.partitions(internal=True):
        if partition["adding"] or partition["removing"] or partition["leader"] != partition["replicas"][0]:
            work.append(f"{name} is not led by its preferred replica, or is being reassigned")
    # Reassignments, deletions and drains shift single replicas, so only a broker far below its share counts.
    held = Counter(broker for _name, partition in view.partitions() for broker in partition["replicas"])
    share = held.total() // len(view.brokers)
    short = [broker for broker in view.live if held[broker] < share // 2 and broker not in emptied]
    return work + [
        f"broker {broker} has {plural(held[broker], 'replica')}, and its share is {share}" for broker in short
    ]


async def converged(
    cluster: ClusterObserver, before: Activity, *, emptied: Container[int] = (), within_s: float = 30
) -> None:
    """Wait until the cluster has no work left, emits no events, and uses about as much CPU time as `before`.

    Raise AssertionError with the reasons if that takes longer than `within_s`.
    """
    deadline_s = trio.current_time() + within_s
    while True:
        problems = unfinished(await cluster.refresh(), emptied)
        if problems:
            await trio.sleep(OBSERVE_S / 10)
        else:
            activity = await observe(cluster)
            problems = [f"{count} events {event}" for event, count in Counter(activity.events).items()]
            if activity.cpu > 2 * before.cpu + CPU_MARGIN:
                problems.append(f"a process uses {activity.cpu:.0%} of a core, and used {before.cpu:.0%} before")
            if not problems:
                return
        assert trio.current_time() < deadline_s, f"not converged after {within_s:g} s: {'; '.join(problems)}"
