"""Derives the ZooKeeper fault points from the requests of instance 1 in the clean runs."""

import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import zip_longest
from typing import Final

from brokerdemo.durations import NS_PER_MS
from brokerdemo.explore.plan import FIRST
from brokerdemo.explore.zookeeper.observations import ZooKeeperObservations
from brokerdemo.explore.zookeeper.tree import parent_pattern, pattern
from brokerdemo.harness.zookeeper.history import Call
from brokerdemo.harness.zookeeper.points import ZooKeeperPoint, name_and_path
from brokerdemo.kafka.request_faults import Action

FAULTS: Final = (
    # action, after, also at reads
    (Action.DROP, True, False),
    (Action.PAUSE_CLIENT, True, True),
    (Action.EXPIRE, False, True),
    (Action.KILL_CLIENT, True, False),
    (Action.DROP, False, True),
    (Action.KILL_CLIENT, False, False),
)
"""The faults to try, with those that find the most bugs first."""
PAUSE_AFTER_MS_MIN, PAUSE_AFTER_MS_MAX = 5, 50
"""The limits for the delay of a pause that begins some time after its request.

Besides the pause right after a request, a second point pauses the program halfway to its next request. That pause can
fall between a read and a write of a resource outside ZooKeeper, such as a file that a lock protects.
"""
SIBLINGS_MAX: Final = 3
"""How many children of one znode get points, if the program sends the same types of request for all of them.

Such znodes, for example `/jobs/a` to `/jobs/z`, show the same bugs, so the first three are enough.
"""
NTH_MAX: Final = 3
"""The highest request number that a point may have.

How often a request is repeated depends on polling and on conflicts, so a run would often not reach a later one.
"""


def zookeeper_points(runs: Sequence[ZooKeeperObservations]) -> list[ZooKeeperPoint]:
    """Return the points at the first request of each kind that the clean runs have sent.

    Two requests are of one kind if they have the same name, path pattern and flags and, for writes, if both succeed or
    both fail.
    """
    found: dict[object, ZooKeeperPoint] = {}
    for run in sorted(runs, key=lambda run: run.winner):
        for kind, point in _points(run):
            found.setdefault(kind, point)
    order = [fault[:2] for fault in FAULTS]
    return sorted(dict.fromkeys(found.values()), key=lambda point: order.index((point.action, point.after)))


def _points(run: ZooKeeperObservations) -> Iterator[tuple[object, ZooKeeperPoint]]:
    calls, kinds = run.history.calls[FIRST], set()
    has_writes, skipped = any(call.is_write for call in calls), _further_siblings(calls)
    for index, (call, following) in enumerate(zip_longest(calls, calls[1:])):
        name, path = name_and_path(call)
        kind = name, pattern(path), call.requested[0].ephemeral, bool(call.watched), call.is_write and not call.error
        if kind in kinds or call.error is None or pattern(path) in skipped or path.startswith("/zookeeper/"):
            continue
        kinds.add(kind)
        for action, after, is_for_reads in FAULTS:
            point = ZooKeeperPoint(name, action, after, topic=_printable(pattern(path)))
            nth = _count(point, calls[: index + 1])
            is_applicable = call.is_write or is_for_reads or not has_writes
            if not is_applicable or not point.selects(call) or nth > NTH_MAX:
                continue
            yield (kind, action, after), replace(point, nth=nth)
            gap_ms = (run.times_ns[following] - run.times_ns[call]) // NS_PER_MS if following else 1000
            if action is Action.PAUSE_CLIENT and gap_ms >= 4 * PAUSE_AFTER_MS_MIN:
                yield (kind, "later"), replace(point, nth=nth, ms=min(PAUSE_AFTER_MS_MAX, gap_ms // 10 * 5))


def _further_siblings(calls: Sequence[Call]) -> set[str]:
    """Return the paths that get no points because the program uses other znodes of their parent in the same way.

    For example, of `/jobs/a` to `/jobs/z` only the first `SIBLINGS_MAX` get points.
    """
    requests, siblings = defaultdict[str, set[str]](set), defaultdict[object, list[str]](list)
    for name, path in map(name_and_path, calls):
        requests[pattern(path)].add(name)
    for path, names in requests.items():
        siblings[parent_pattern(path), frozenset(names)].append(path)
    return {path for paths in siblings.values() for path in paths[SIBLINGS_MAX:]}


def _printable(path: str) -> str:
    """Replace with `*` the characters of a path that would not survive being printed and pasted."""
    return "".join(character if character.isprintable() else "*" for character in re.sub(r" +$", "*", path))


def _count(point: ZooKeeperPoint, calls: Sequence[Call]) -> int:
    return sum(map(point.selects, calls))


def winner_for(point: ZooKeeperPoint, runs: Sequence[ZooKeeperObservations]) -> str:
    """Return the instance that must win the contested znodes so that instance 1 sends the request of a point.

    For example, instance 1 only watches `/master` if instance 2 has created it.
    """
    return min((run.winner for run in runs if _count(point, run.history.calls[FIRST]) >= point.nth), default=FIRST)
