"""Compares the final tree of a run with the trees of the clean runs, wherever those agree with each other."""

import re
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

_UUID = r"[0-9a-fA-F]{8}(?:-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}|(?=[a-f]*\d)[0-9a-f]{8,}"
_SEQUENCE_OR_TIME = r"(?<![0-9a-f])\d{10,}(?:\.\d+)?(?![0-9a-f])|\d{4}-\d\d-\d\d[T ][\d:.]+"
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
    return pattern(path.rpartition("/")[0]) + "/"


class Differences(NamedTuple):
    """Sentences about the znodes that differ from those of the clean runs."""

    missing: Sequence[str] = ()
    unexpected: Sequence[str] = ()
    """Surplus znodes, and wrong values."""
    vacant: Sequence[str] = ()
    """Missing ephemeral znodes: an instance has not registered again, or nobody leads."""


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
        numbers = "|".join(str(number + 1) for number in range(instances))
        anonymous = rf"{_SEQUENCE_OR_TIME}|{_UUID}|(?<![\d.])(?:{numbers})(?![\d.])"
        self._masks = ((_SEQUENCE_OR_TIME, _SEQUENCE_OR_TIME), (anonymous, anonymous), (anonymous, "(?s)^.*"))
        self._changing = changing
        self._expected: dict[str, tuple[int, Counter[Znode]]] = {}
        self.unjudged: list[str] = []
        """The patterns of the znodes on whose names or values the clean runs disagree."""
        samples = [_by_pattern(tree) for tree in trees]
        for name in sorted({name for sample in samples for name in sample}):
            if name in changing:
                self.unjudged.append(name)
                continue
            for level in range(len(self._masks)):
                first, *others = (self._masked(sample[name], level) for sample in samples)
                if all(other == first for other in others):
                    self._expected[name] = level, first
                    break
            if name not in self._expected or self._expected[name][0] == len(self._masks) - 1:
                self.unjudged.append(name)
        counts = [self._ephemerals(tree) for tree in trees]
        self._ephemeral_counts = {parent: [count[parent] for count in counts] for one in counts for parent in one}
        self.size = min(map(len, trees), default=0)

    def _masked(self, znodes: Iterable[Znode], level: int) -> Counter[Znode]:
        in_path, in_value = self._masks[level]
        return Counter(Znode(re.sub(in_path, "*", one.path), re.sub(in_value, "*", one.value)) for one in znodes)

    def _ephemerals(self, tree: Iterable[Znode]) -> Counter[str]:
        paths = (one.path for one in tree if one.is_ephemeral)
        return Counter(parent_pattern(path) for path in paths if pattern(path) not in self._changing)

    def differences(self, tree: Sequence[Znode]) -> Differences:
        missing, unexpected, vacant, groups = [], [], [], _by_pattern(tree)
        varying = tuple(parent_pattern(name) for name in self.unjudged if name not in self._expected)
        for name in sorted(groups.keys() | self._expected.keys()):
            if name not in self._expected and name.startswith(varying):
                continue
            level, expected = self._expected.get(name, (0, Counter()))
            found = self._masked(groups[name], level)
            absent = list((expected - found).elements())
            for znode in (found - expected).elements():
                if clean := next((one for one in absent if one.path == znode.path), None):
                    absent.remove(clean)
                    unexpected.append(f"{znode.path} is {_shown(znode)}, not {_shown(clean)}")
                else:
                    unexpected.append(f"{znode.path} ({_shown(znode)}) is surplus")
            missing += [f"{znode.path} ({_shown(znode)}) is missing" for znode in absent]
        counts = self._ephemerals(tree)
        sequential = {parent_pattern(one.path) for one in tree if re.search(r"\d{10}$", one.path)}
        for parent, in_clean_runs in self._ephemeral_counts.items():
            text = f"the number of ephemeral znodes in {parent} is {counts[parent]}, not {min(in_clean_runs)}"
            if counts[parent] < min(in_clean_runs):
                vacant.append(text)
            elif counts[parent] > max(in_clean_runs) and parent in sequential:
                unexpected.append(text)
        return Differences(missing, unexpected, vacant)


def _by_pattern(tree: Iterable[Znode]) -> defaultdict[str, list[Znode]]:
    groups = defaultdict(list)
    for znode in tree:
        if not znode.is_ephemeral:
            groups[pattern(znode.path)].append(znode)
    return groups


def _shown(znode: Znode) -> str:
    if len(znode.value) > VALUE_SHOWN_MAX:
        return repr(f"{znode.value[:VALUE_SHOWN_MAX]}...")
    return repr(znode.value)
