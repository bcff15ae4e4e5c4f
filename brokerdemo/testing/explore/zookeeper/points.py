"""Derives the ZooKeeper fault points from the requests of instance 1 in the clean runs."""

import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.kafka.request_faults import Action
from brokerdemo.testing.explore.planning.plan import FIRST
from brokerdemo.testing.explore.zookeeper.observations import ZooKeeperObservations
from brokerdemo.testing.explore.zookeeper.tree import parent_pattern, pattern
from brokerdemo.testing.harness.zookeeper.history import Call
from brokerdemo.testing.harness.zookeeper.points import ZooKeeperPoint, name_and_path


class _Fault(NamedTuple):
    action: Action
    after: bool
    is_also_for_reads: bool


class _RequestKind(NamedTuple):
    """What two requests must have in common to show the same bugs."""

    name: str
    path_pattern: str
    is_ephemeral: bool
    sets_watch: bool
    is_successful_write: bool


FAULTS: Final = (
    _Fault(Action.DROP, after=True, is_also_for_reads=False),
    _Fault(Action.PAUSE_CLIENT, after=True, is_also_for_reads=True),
    _Fault(Action.EXPIRE, after=False, is_also_for_reads=True),
    _Fault(Action.KILL_CLIENT, after=True, is_also_for_reads=False),
    _Fault(Action.DROP, after=False, is_also_for_reads=True),
    _Fault(Action.KILL_CLIENT, after=False, is_also_for_reads=False),
)
"""The faults to try, with those that find the most bugs first."""
PAUSE_AFTER_MS_MIN, PAUSE_AFTER_MS_MAX = 10, 50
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
    points: dict[object, ZooKeeperPoint] = {}
    for run in sorted(runs, key=lambda run: run.winner):  # a run that instance 1 has won decides the request's number
        for purpose, point in _points(run):
            points.setdefault(purpose, point)
    order = [(fault.action, fault.after) for fault in FAULTS]
    return sorted(dict.fromkeys(points.values()), key=lambda point: order.index((point.action, point.after)))


def _points(run: ZooKeeperObservations) -> Iterator[tuple[object, ZooKeeperPoint]]:
    """Yield the points of one clean run, each after a key that is the same for its counterpart in another run.

    Reads get only the faults that are `is_also_for_reads`. A program without writes would then never be killed or lose
    a reply, so its reads get all faults. A fault after a write that has failed gets no point; see `selects`.
    """
    calls = run.history.calls[FIRST]
    only_reads = not any(call.is_write for call in calls)
    for kind, index in _first_of_each_kind(calls).items():
        call = calls[index]
        for fault in FAULTS:
            if not (call.is_write or fault.is_also_for_reads or only_reads):
                continue
            point = ZooKeeperPoint(kind.name, fault.action, fault.after, topic=_printable(kind.path_pattern))
            nth = _count(point, calls[: index + 1])
            if not point.selects(call) or nth > NTH_MAX:
                continue
            yield (kind, fault), replace(point, nth=nth)
            if fault.action is Action.PAUSE_CLIENT and (delay_ms := _delay_of_later_pause_ms(run, index)):
                # The key leaves out the delay, which is measured, and so differs between the clean runs.
                yield (kind, "later"), replace(point, nth=nth, ms=delay_ms)


def _first_of_each_kind(calls: Sequence[Call]) -> dict[_RequestKind, int]:
    """Return the index of the first request of each kind that gets points."""
    indexes: dict[_RequestKind, int] = {}
    further_siblings = _further_siblings(calls)
    for index, call in enumerate(calls):
        name, path = name_and_path(call)
        # A request has no reply if its connection or the run ended first. Its kind depends on whether it succeeds.
        has_reply = call.error is not None
        # These znodes hold none of the program's data. Curator, for example, reads one by itself when it connects.
        is_zookeepers_own = path.startswith("/zookeeper/")  # such as `/zookeeper/config`
        if not has_reply or is_zookeepers_own or pattern(path) in further_siblings:
            continue
        kind = _RequestKind(
            name,
            pattern(path),
            # This tells an ephemeral create from a persistent one. A multi that begins with a `check` counts as not
            # ephemeral, although `path` is that of its first write.
            is_ephemeral=call.requested[0].ephemeral,
            sets_watch=bool(call.watched),
            is_successful_write=call.is_write and not call.error,
        )
        indexes.setdefault(kind, index)
    return indexes


def _delay_of_later_pause_ms(run: ZooKeeperObservations, index: int) -> int | None:
    """Return half of the time from a request of instance 1 to its next one, or None if that is too short to aim at.

    The result is a multiple of 5 ms: a gap of 69 ms gives 30 ms, and one below 20 ms gives None. It is at most
    `PAUSE_AFTER_MS_MAX`, which is also the result for the last request, since no request ends its gap.
    """
    calls = run.history.calls[FIRST]
    if index == len(calls) - 1:
        return PAUSE_AFTER_MS_MAX
    gap_ms = (run.times_ns[calls[index + 1]] - run.times_ns[calls[index]]) // NS_PER_MS
    if gap_ms / 2 < PAUSE_AFTER_MS_MIN:
        return None
    return min(PAUSE_AFTER_MS_MAX, gap_ms // 10 * 5)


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
    # Trailing spaces are stripped when a point is parsed. A `*` matches any text, so the point still applies.
    return "".join(character if character.isprintable() else "*" for character in re.sub(r" +$", "*", path))


def _count(point: ZooKeeperPoint, calls: Sequence[Call]) -> int:
    """Return how many of the requests have the name and the path that a point names."""
    return sum(map(point.selects, calls))


def winner_for(point: ZooKeeperPoint, runs: Sequence[ZooKeeperObservations]) -> str:
    """Return the instance that must win the contested znodes so that instance 1 sends the request of a point.

    For example, instance 1 only watches `/master` if instance 2 has created it.
    """
    return min((run.winner for run in runs if _count(point, run.history.calls[FIRST]) >= point.nth), default=FIRST)
