"""Tracks the ephemeral znodes of one run: who owns each, who waits for it, and who has deleted it.

No use of an ephemeral znode is wrong in every program. For example, some programs delete the znode of another session
on purpose. So a use counts as a mistake only if it never occurs in the clean runs.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from brokerdemo.explore.plan import FIRST
from brokerdemo.explore.zookeeper.tree import parent_pattern, pattern, shortened
from brokerdemo.harness.zookeeper.history import Call, Operation


@dataclass(frozen=True, slots=True)
class UsualOwnership:
    """How the clean runs use ephemeral znodes."""

    claims: frozenset[tuple[str, str]] = frozenset()
    """The path and the instance of each attempt to create an ephemeral znode that is not sequential."""
    released: frozenset[str] = frozenset()
    """The paths that an instance has deleted while it was working."""
    evictions: frozenset[str] = frozenset()
    """The patterns of the parents under which a session has deleted a znode of another live session."""
    peaks: Mapping[str, int] = field(default_factory=dict)
    """The most znodes that one session has owned at once under one parent, by the pattern of the parent."""

    def claimants(self, path: str) -> set[str]:
        return {instance for claimed, instance in self.claims if claimed == path}


class _Owner(NamedTuple):
    instance: str
    session: int


class Ownership:
    def __init__(self) -> None:
        self._owners: dict[str, _Owner] = {}
        """The last creator of each path, even if it has since deleted the znode or lost its session."""
        self._owned = defaultdict[_Owner, set[str]](set)
        """The znodes that each session has created and nobody has deleted."""
        self._refused = defaultdict[str, set[str]](set)
        """The instances that have failed to create each path since it was last created."""
        self._readers = defaultdict[str, set[str]](set)
        """The instances that have read each path since it was last created."""
        self._written: set[str] = set()
        """The paths whose data has been set. The program knows of such a znode, so it is no orphan."""
        self._claims: set[tuple[str, str]] = set()
        self._released: set[str] = set()
        self._evictions: list[tuple[str, str, str]] = []
        """The instance that deleted a znode of another live session, the path, and its owner."""
        self._peaks = Counter[str]()

    def replied(self, call: Call, live: Collection[int], connected: Collection[int]) -> None:
        """Record a request with its reply, given the ids of the `live` sessions and of the `connected` ones."""
        for operation in call.operations:
            if operation.ephemeral:
                self._claimed(call, operation)
            elif call.error:
                continue
            elif operation.verb == "delete":
                self._deleted(call, operation.path, live, connected)
            elif operation.verb == "set":
                self._written.add(operation.path)
            elif operation.verb in ("exists", "get") and operation.path in self._owners:
                self._readers[operation.path].add(call.program)

    def _claimed(self, call: Call, create: Operation) -> None:
        path, owner = create.path, _Owner(call.program, call.session)
        if not create.sequence:
            self._claims.add((path, call.program))
        if call.error == "NodeExists":
            self._refused[path].add(call.program)
        elif not call.error:
            self._owners[path] = owner
            self._owned[owner].add(path)
            self._refused[path].clear()
            self._readers[path].clear()
            siblings = _by_parent(self._owned[owner])[_parent(path)]
            self._peaks[parent_pattern(path)] = max(self._peaks[parent_pattern(path)], len(siblings))

    def _deleted(self, call: Call, path: str, live: Collection[int], connected: Collection[int]) -> None:
        owner = self._owners.get(path)
        if owner is None or path not in self._owned[owner]:
            return
        self._owned[owner].remove(path)
        self._released.add(path)
        is_own_leftover = owner.instance == call.program and owner.session not in connected
        if owner.session != call.session and owner.session in live and not is_own_leftover:
            self._evictions.append((call.program, path, owner.instance))

    def learned(self, known: UsualOwnership) -> UsualOwnership:
        """Return the known use of ephemeral znodes, extended by that of this clean run."""
        evictions = {parent_pattern(path) for _, path, _ in self._evictions}
        peaks = Counter(known.peaks) | self._peaks
        return UsualOwnership(
            known.claims | self._claims, known.released | self._released, known.evictions | evictions, dict(peaks)
        )

    def awaited(self, running: Collection[str], usual: UsualOwnership) -> list[str]:
        """Return the ephemeral znodes of instance 1, such as `/master`, that a `running` instance must take over.

        Instance 1 is kept down until that has happened. Otherwise it could create the znode again after its restart,
        and hide a standby that never acts. Two kinds of znode are left out:

        * A znode that the clean runs delete again is a lock, and the instance that waited for it may no longer need it.
        * With sequential znodes, the restarted instance 1 joins the end of the queue, so it cannot hide such a standby.
        """
        paths = []
        for path, owner in self._owners.items():
            claimants = usual.claimants(path)
            if owner.instance != FIRST or not claimants or path in usual.released:
                continue
            contenders = self._refused[path] | (self._readers[path] & claimants)
            if any(name in running and not self._has_alternative(name, path, usual) for name in contenders):
                paths.append(path)
        return paths

    def _has_alternative(self, instance: str, path: str, usual: UsualOwnership) -> bool:
        """Return whether an instance has taken a sibling of `path` instead, and so no longer waits for `path`.

        For example, it failed to create `/ids/1`, and then created `/ids/2`.
        """
        for other, owner in self._owners.items():
            is_sibling = owner.instance == instance and _parent(other) == _parent(path)
            if is_sibling and (pattern(other) == pattern(path) or len(usual.claimants(other)) > 1):
                return True
        return False

    def misuses(self, usual: UsualOwnership, ended_by_us: Collection[int]) -> Iterator[str]:
        """Describe how the instances have misused ephemeral znodes in ways that no clean run shows.

        A session must not delete the znode of another session, or keep more znodes than in the clean runs. The sessions
        in `ended_by_us` may keep more, because our fault left them no time to clean up.
        """
        for instance, path, owner_name in self._evictions:
            if parent_pattern(path) not in usual.evictions:
                yield f"{instance} deleted {shortened(path)}, which a live session of {owner_name} owned"
        for owner, owned in self._owned.items():
            if owner.session in ended_by_us:
                continue
            for parent, paths in _by_parent(owned).items():
                peak = usual.peaks.get(parent_pattern(paths[0]), 0)
                # A session may inherit the znodes that other sessions own in the clean runs, such as shards.
                is_inherited = all(usual.claimants(path) for path in paths)
                if 0 < peak < len(paths) and not is_inherited and not self._written.issuperset(paths):
                    kept = f"{owner.instance} kept {len(paths)} ephemeral znodes in {parent}/"
                    yield f"{kept}; no session of a clean run owns more than {peak}"


def _parent(path: str) -> str:
    return path.rpartition("/")[0]


def _by_parent(paths: Collection[str]) -> dict[str, list[str]]:
    children = defaultdict(list)
    for path in paths:
        children[_parent(path)].append(path)
    return children
