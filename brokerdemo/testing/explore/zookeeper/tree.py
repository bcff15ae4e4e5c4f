"""Compares the final tree of a run with the trees of the clean runs, wherever those agree with each other."""

import re
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

_UUID = r"[0-9a-fA-F]{8}(?:-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}|(?=[a-f]*\d)[0-9a-f]{8,}"
"""Matches a UUID with dashes, or an id of eight or more hexadecimal digits that are not all letters."""
_SEQUENCE_OR_TIME = r"(?<![0-9a-f])\d{10,}(?:\.\d+)?(?![0-9a-f])|\d{4}-\d\d-\d\d[T ][\d:.]+"
"""Matches a ten-digit sequence number or a Unix time, unless it is within a hexadecimal id; or an ISO time."""
_EVERYTHING = "(?s)^.*"
VALUE_SHOWN_MAX = 40


class Znode(NamedTuple):
    path: str
    value: str = ""
    is_ephemeral: bool = False


def pattern(path: str) -> str:
    """Replace the numbers and UUIDs in a path with `*`."""
    return re.sub(rf"(?:{_UUID}|\d+)+", "*", path)


def shortened(text: str) -> str:
    """Cut the UUIDs in a text to their first four digits."""
    return re.sub(r"([0-9a-f]{4})[0-9a-f]{4}(?:-?[0-9a-f]{4}){6}", r"\1..", text)


def parent_pattern(path: str) -> str:
    """Return the `pattern` of a path's parent, with a final slash: `/jobs/*/` for `/jobs/7/owner`."""
    return pattern(path.rpartition("/")[0]) + "/"


class Differences(NamedTuple):
    """Sentences about the znodes that differ from those of the clean runs."""

    missing: Sequence[str] = ()
    unexpected: Sequence[str] = ()
    """Surplus znodes, and wrong values."""
    vacant: Sequence[str] = ()
    """Missing ephemeral znodes: an instance has not registered again, or nobody leads."""


class _Mask(NamedTuple):
    """The regular expressions for the parts of a znode that a comparison ignores."""

    in_path: str
    in_value: str

    def apply(self, znodes: Iterable[Znode]) -> Counter[Znode]:
        """Replace the ignored parts with `*`, and count the znodes that are then equal."""
        return Counter(
            Znode(re.sub(self.in_path, "*", znode.path), re.sub(self.in_value, "*", znode.value)) for znode in znodes
        )


_STRICTEST = _Mask(_SEQUENCE_OR_TIME, _SEQUENCE_OR_TIME)


class _Group(NamedTuple):
    """The persistent znodes with one `pattern` that every clean run has left, after `mask` was applied to them."""

    mask: _Mask
    znodes: Counter[Znode]

    def differences(self, znodes: Iterable[Znode]) -> Differences:
        """Compare another run's znodes of this pattern. A surplus and a missing one of one path are a wrong value."""
        actual = self.mask.apply(znodes)
        absent = list((self.znodes - actual).elements())
        unexpected = []
        for znode in (actual - self.znodes).elements():
            counterpart = next((clean for clean in absent if clean.path == znode.path), None)
            if counterpart is None:
                unexpected.append(f"{znode.path} ({_shown(znode)}) is surplus")
            else:
                absent.remove(counterpart)
                unexpected.append(f"{znode.path} is {_shown(znode)}, not {_shown(counterpart)}")
        return Differences([f"{znode.path} ({_shown(znode)}) is missing" for znode in absent], unexpected)


class TreeReference:
    """What the trees of the clean runs have in common.

    Persistent znodes are grouped by their `pattern`, so that `/jobs/job-1` and `/jobs/job-2` both belong to
    `/jobs/job-*`. Each group is compared in the strictest of three ways in which the clean runs agree:

    1. By path and value.
    2. By path and value, ignoring UUIDs and instance numbers.
    3. By path only, ignoring the same parts.

    Sequence numbers and timestamps are always ignored. Ephemeral znodes are only counted under each parent. `changing`
    are the patterns of the paths that a service keeps writing; those znodes are not compared.
    """

    def __init__(self, trees: Sequence[Sequence[Znode]], instances: int, changing: Collection[str] = ()) -> None:
        instance_numbers = "|".join(str(number + 1) for number in range(instances))
        # An instance number must stand alone: with two instances, `worker-2` has one, but `12` and `10.0.0.1` do not.
        anonymous = rf"{_SEQUENCE_OR_TIME}|{_UUID}|(?<![\d.])(?:{instance_numbers})(?![\d.])"
        self._masks = (_STRICTEST, _Mask(anonymous, anonymous), _Mask(anonymous, _EVERYTHING))
        self._changing = changing
        self._expected: dict[str, _Group] = {}
        """The groups on which the clean runs agree in one of the three ways, by their pattern."""
        self.unjudged: list[str] = []
        """The patterns of the znodes on whose names or values the clean runs disagree."""
        samples = [_by_pattern(tree) for tree in trees]
        for name in sorted({name for sample in samples for name in sample}):
            group = None if name in changing else self._agreed([sample[name] for sample in samples])
            if group is not None:
                self._expected[name] = group
            # Under the last mask, the paths of a group are compared but its values are not, so it is listed as well.
            if group is None or group.mask.in_value == _EVERYTHING:
                self.unjudged.append(name)
        counts = [self._ephemerals(tree) for tree in trees]
        parents = (parent for count in counts for parent in count)
        self._ephemeral_counts = {parent: [count[parent] for count in counts] for parent in parents}
        """The number of ephemeral znodes in each clean run, by the pattern of their parent."""
        self.size = min(map(len, trees), default=0)
        """The number of znodes in the smallest of the trees."""

    def _agreed(self, samples: Sequence[Sequence[Znode]]) -> _Group | None:
        """Return a group under the strictest mask that makes it equal in all clean runs, or None if no mask does."""
        for mask in self._masks:
            first, *others = (mask.apply(sample) for sample in samples)
            if all(znodes == first for znodes in others):
                return _Group(mask, first)
        return None

    def _ephemerals(self, tree: Iterable[Znode]) -> Counter[str]:
        """Count the ephemeral znodes by the pattern of their parent, except those that a service keeps writing."""
        paths = (znode.path for znode in tree if znode.is_ephemeral)
        return Counter(parent_pattern(path) for path in paths if pattern(path) not in self._changing)

    def differences(self, tree: Sequence[Znode]) -> Differences:
        """Compare a tree with those of the clean runs."""
        persistent, ephemeral = self._persistent_differences(tree), self._ephemeral_differences(tree)
        return Differences(persistent.missing, [*persistent.unexpected, *ephemeral.unexpected], ephemeral.vacant)

    def _persistent_differences(self, tree: Sequence[Znode]) -> Differences:
        """Compare the persistent znodes, group by group."""
        missing: list[str] = []
        unexpected: list[str] = []
        groups = _by_pattern(tree)
        # If the clean runs disagree on the names under a parent, one more name under it shows nothing.
        varying_parents = tuple(parent_pattern(name) for name in self.unjudged if name not in self._expected)
        for name in sorted(groups.keys() | self._expected.keys()):
            if name not in self._expected and name.startswith(varying_parents):
                continue
            # No clean run has a znode of a pattern that gets the empty group, so all such znodes are surplus.
            expected = self._expected.get(name, _Group(_STRICTEST, Counter()))
            differences = expected.differences(groups[name])
            missing += differences.missing
            unexpected += differences.unexpected
        return Differences(missing, unexpected)

    def _ephemeral_differences(self, tree: Sequence[Znode]) -> Differences:
        """Compare the number of ephemeral znodes under each parent.

        Too many count only among sequential znodes, where a repeated create leaves an orphan: for example,
        `/l/a-0000000001` beside `/l/a-0000000002`.
        """
        unexpected, vacant = [], []
        counts = self._ephemerals(tree)
        parents_of_sequential = {parent_pattern(znode.path) for znode in tree if re.search(r"\d{10}$", znode.path)}
        for parent, in_clean_runs in self._ephemeral_counts.items():
            text = f"the number of ephemeral znodes in {parent} is {counts[parent]}"
            if counts[parent] < min(in_clean_runs):
                vacant.append(f"{text}, not {min(in_clean_runs)}")
            elif counts[parent] > max(in_clean_runs) and parent in parents_of_sequential:
                unexpected.append(f"{text}, not {max(in_clean_runs)}")
        return Differences(unexpected=unexpected, vacant=vacant)


def _by_pattern(tree: Iterable[Znode]) -> defaultdict[str, list[Znode]]:
    """Group the persistent znodes by the `pattern` of their paths."""
    groups = defaultdict(list)
    for znode in tree:
        if not znode.is_ephemeral:
            groups[pattern(znode.path)].append(znode)
    return groups


def _shown(znode: Znode) -> str:
    """Return the value of a znode for a message: quoted, and cut if it is long."""
    if len(znode.value) > VALUE_SHOWN_MAX:
        return repr(f"{znode.value[:VALUE_SHOWN_MAX]}...")
    return repr(znode.value)
