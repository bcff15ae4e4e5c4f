"""Tracks the ephemeral znodes of one run: who owns each, who waits for it, and who has deleted it.

No use of an ephemeral znode is wrong in every program. For example, some programs delete the znode of another session
on purpose. So a use counts as a mistake only if it never occurs in the clean runs.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from brokerdemo.testing.explore.planning.plan import FIRST
from brokerdemo.testing.explore.zookeeper.tree import parent_pattern, pattern, shortened
from brokerdemo.testing.harness.zookeeper.history import Call, Operation


class Claim(NamedTuple):
    """An attempt to create an ephemeral znode that is not sequential."""

    path: str
    instance: str


class _Eviction(NamedTuple):
    """The deletion of a znode that belongs to another live session."""

    deleted_by: str
    path: str
    owner: str


@dataclass(frozen=True, slots=True)
class UsualOwnership:
    """How the clean runs use ephemeral znodes."""

    claims: frozenset[Claim] = frozenset()
    released: frozenset[str] = frozenset()
    """The paths that an instance has deleted while it was working."""
    evictions: frozenset[str] = frozenset()
    """The patterns of the parents under which a session has deleted a znode of another live session."""
    peaks: Mapping[str, int] = field(default_factory=dict)
    """The most znodes that one session has owned at once under one parent, by the pattern of the parent."""
    locks: frozenset[str] = frozenset()
    """The patterns of the znodes that stand for a lock or a leadership, unlike those that only register an instance."""

    def claimants(self, path: str) -> set[str]:
        """Return the instances that try to create this ephemeral znode in the clean runs."""
        return {claim.instance for claim in self.claims if claim.path == path}


class _Owner(NamedTuple):
    instance: str
    session: int


class Ownership:
    """The ephemeral znodes of one run, as the replies to its requests show them."""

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
        self._claims: set[Claim] = set()
        self._released: set[str] = set()
        self._sequential: set[str] = set()
        self._evictions: list[_Eviction] = []
        self._peaks = Counter[str]()

    def replied(self, call: Call, live: Collection[int], connected: Collection[int]) -> None:
        """Record a request with its reply, given the ids of the `live` sessions and of the `connected` ones."""
        for operation in call.operations:
            # A create that has failed counts too, because it shows who contends for the znode.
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
        """Record an attempt to create an ephemeral znode: its sender is now the owner, or waits for the owner."""
        path, owner = create.path, _Owner(call.program, call.session)
        # Each sequential create gets a path of its own, so nobody contends for it.
        if not create.sequence:
            self._claims.add(Claim(path, call.program))
        if call.error == "NodeExists":
            self._refused[path].add(call.program)
        if call.error:
            return
        if create.sequence:
            self._sequential.add(path)
        self._owners[path] = owner
        self._owned[owner].add(path)
        self._refused[path].clear()
        self._readers[path].clear()
        owned_siblings = _by_parent(self._owned[owner])[_parent(path)]
        self._peaks[parent_pattern(path)] = max(self._peaks[parent_pattern(path)], len(owned_siblings))

    def _deleted(self, call: Call, path: str, live: Collection[int], connected: Collection[int]) -> None:
        """Record a delete. It is an eviction if it takes an ephemeral znode away from another live session."""
        owner = self._owners.get(path)
        # In the second case, an earlier znode with this path was ephemeral, and has been deleted.
        if owner is None or path not in self._owned[owner]:
            return  # the znode was persistent
        self._owned[owner].remove(path)
        self._released.add(path)
        # A session stops being `live` when the proxy sees or sends its close, before the server deletes its znodes. A
        # delete in between takes nothing away from it.
        if owner.session == call.session or owner.session not in live:
            return
        # An instance that has abandoned its session may delete the `/master` of that session, and create it again.
        is_own_leftover = owner.instance == call.program and owner.session not in connected
        if not is_own_leftover:
            self._evictions.append(_Eviction(call.program, path, owner.instance))

    def _locks(self) -> set[str]:
        """Return the patterns of the znodes that several instances claim, or that stand in a queue of contenders.

        A contender deletes its sequential znode when it is done, and its successor waits for that.
        """
        claimants = Counter(claim.path for claim in self._claims)
        contested = {path for path, instances in claimants.items() if instances > 1}
        awaited = {path for path in self._sequential if self._readers[path] - {self._owners[path].instance}}
        return set(map(pattern, contested | awaited | (self._sequential & self._released)))

    def learned(self, known: UsualOwnership) -> UsualOwnership:
        """Return the known use of ephemeral znodes, extended by that of this clean run."""
        evictions = {parent_pattern(eviction.path) for eviction in self._evictions}
        peaks = Counter(known.peaks) | self._peaks
        return UsualOwnership(
            claims=known.claims | self._claims,
            released=known.released | self._released,
            evictions=known.evictions | evictions,
            peaks=dict(peaks),
            locks=known.locks | self._locks(),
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
            claimants = usual.claimants(path)  # a sequential znode has none
            if owner.instance != FIRST or not claimants or path in usual.released:
                continue
            # A standby has failed to create the znode, or has seen it exist and creates it in some clean run.
            contenders = self._refused[path] | (self._readers[path] & claimants)
            if any(name in running and not self._has_alternative(name, path, usual) for name in contenders):
                paths.append(path)
        return paths

    def _has_alternative(self, instance: str, path: str, usual: UsualOwnership) -> bool:
        """Return whether an instance has taken a sibling of `path` instead, and so no longer waits for `path`."""
        for taken, owner in self._owners.items():
            if owner.instance != instance or _parent(taken) != _parent(path):
                continue
            is_next_free_id = pattern(taken) == pattern(path)  # it failed to create `/ids/0`, and created `/ids/1`
            is_contested_too = len(usual.claimants(taken)) > 1  # it failed at the shard `/s/a`, and took `/s/b`
            if is_next_free_id or is_contested_too:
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
                if self._include_an_orphan(paths, peak, usual):
                    kept = f"{owner.instance} kept {len(paths)} ephemeral znodes in {parent}/"
                    yield f"{kept}; no session of a clean run owns more than {peak}"

    def _include_an_orphan(self, siblings: Collection[str], peak: int, usual: UsualOwnership) -> bool:
        """Return whether a session owns more `siblings` than the `peak` of the clean runs, for no good reason.

        Example: a worker creates `/members/m- (ephemeral, sequence)` again after a lost reply, and is listed twice.
        """
        if peak == 0:
            return False  # no clean run shows how many are usual under this parent
        # A session may inherit the znodes that other sessions own in the clean runs, such as shards.
        are_inherited = all(usual.claimants(path) for path in siblings)
        are_all_in_use = self._written.issuperset(siblings)
        return len(siblings) > peak and not are_inherited and not are_all_in_use


def _parent(path: str) -> str:
    return path.rpartition("/")[0]


def _by_parent(paths: Collection[str]) -> dict[str, list[str]]:
    """Group paths by the path of their parent."""
    children = defaultdict(list)
    for path in paths:
        children[_parent(path)].append(path)
    return children
