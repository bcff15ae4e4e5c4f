"""Chooses followers so that the work of a dead broker spreads over all the others.

A partition's second replica is its successor: it leads when the preferred leader dies. If broker 1 leads 12 partitions
in a cluster of five, each other broker should be the successor in three of them. The further followers are then chosen
so that all survivors would send equally many of the copies that replace a lost broker.

This is a local search that starts from a balanced placement. It never makes the balance of a topic or of the totals
worse, nor a partition's rack spread, and adds no copy. A step gives one follower's place to another broker, in one of
three ways:

    reorder    (1, 2, 3) -> (1, 3, 2)
    replace    (1, 2, 3) -> (1, 4, 3)                              if broker 2 has more replicas than broker 4
    exchange   (1, 2, 3) -> (1, 4, 3) and (5, 4, 1) -> (5, 2, 1)

Kafka counterpart: the shift of the followers in AdminUtils.assignReplicasToBrokers.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import islice
from typing import NamedTuple

from brokerdemo.broker.core.controller.model import Targets

SUCCESSOR = slice(1, 2)
FURTHER_FOLLOWERS = slice(2, None)
PRIORITY = 1 << 24  # more than any count, so that a goal with this weight outranks the next one
WAYS_BACK_MAX = 8  # trying all counterparts of each step would take quadratic time where most are of other topics
OWN_PAIR = (PRIORITY + 1) * PRIORITY  # what a partition of the search adds to `_Search._crowding`


class Loads:
    """The work that some partitions give each broker, now and after the loss of another broker.

    Attributes:
        replicas: The number of replicas on each broker.
        leaders: The number of partitions whose preferred leader each broker is.
        successions: For a leader and another broker, the partitions that the other takes over from the leader.
        copies: For a broker and a lost one, the replicas of the lost one that are copied from the first.
    """

    def __init__(self, partitions: Iterable[Sequence[int]] = ()) -> None:
        self.replicas = Counter[int]()
        self.leaders = Counter[int]()
        self.successions = Counter[tuple[int, int]]()
        self.copies = Counter[tuple[int, int]]()
        self.add(partitions)

    def add(self, partitions: Iterable[Sequence[int]]) -> None:
        """Count further partitions, each given as its list of replicas."""
        for replicas, count in Counter(map(tuple, partitions)).items():
            for broker in replicas:
                self.replicas[broker] += count
            for leader in replicas[:1]:
                self.leaders[leader] += count
                for follower in replicas[1:]:
                    self.copies[leader, follower] += count
                for successor in replicas[SUCCESSOR]:
                    self.successions[leader, successor] += count
                    self.copies[successor, leader] += count


class Layout(NamedTuple):
    """The planned replicas of a partition.

    Attributes:
        before: The brokers that hold it now. Any other broker costs a copy.
        kept: The brokers that must neither lose a replica of it nor gain one.
        keeps_order: The followers must not be reordered.
    """

    replicas: tuple[int, ...]
    before: frozenset[int] = frozenset()
    kept: frozenset[int] = frozenset()
    keeps_order: bool = False
    topic: str = ""


type Step = tuple[Layout, int, int]
"""A partition's layout, one of its followers, and the broker that takes the place of that follower."""


def spread_followers(
    layouts: Sequence[Layout],
    racks: Mapping[int, str],
    *,
    settled: Targets = frozendict(),
    others: Loads | None = None,
) -> list[tuple[int, ...]]:
    """Return the replicas of each partition, with its followers spread over the live brokers in `racks`.

    Evenness among the `layouts` and the `settled` partitions comes first, and then evenness together with the `others`.
    Only the `layouts` change.
    """
    partitions: dict[Layout, list[int]] = defaultdict(list)
    for index, layout in enumerate(layouts):
        partitions[layout].append(index)
    of_settled = Loads(settled.values())
    holders: dict[str, list[int]] = defaultdict(list)
    for (topic, _), replicas in settled.items():
        holders[topic] += replicas
    for layout in layouts:
        holders[layout.topic] += layout.replicas
    held = {topic: Counter(brokers) for topic, brokers in holders.items()}
    for places in (SUCCESSOR, FURTHER_FOLLOWERS):
        _Search(partitions, racks, of_settled, others or Loads(), places, held).run()
    placed = {index: layout.replicas for layout, indexes in partitions.items() for index in indexes}
    return [placed[index] for index in range(len(layouts))]


class _Search:
    """Evens out how often each broker has one of the `places` in the partitions of each leader."""

    def __init__(
        self,
        partitions: dict[Layout, list[int]],
        racks: Mapping[int, str],
        settled: Loads,
        others: Loads,
        places: slice,
        held: Mapping[str, Counter[int]],
    ) -> None:
        self._held = held  # the number of replicas of each topic on each broker
        self._partitions = partitions  # grouped by layout, so that the search looks at equal partitions only once
        self._racks = racks
        self._brokers = sorted(racks)
        self._others = others
        self._places = places
        self._takes_detours = False
        changing = Loads(layout.replicas for layout, indexes in partitions.items() for _ in indexes)
        self._replicas = changing.replicas + settled.replicas
        self._crowding = self._crowding_of(changing, settled)
        # The layouts by follower and then by leader. Under None are those with that follower behind the `places`.
        self._layouts: dict[int, dict[int | None, dict[Layout, None]]] = defaultdict(lambda: defaultdict(dict))
        self._receivers = {b for layout in partitions for b in layout.replicas if b not in layout.before}
        for layout in partitions:
            for group in self._groups_of(layout):
                group[layout] = None

    def _crowding_of(self, changing: Loads, settled: Loads) -> dict[int, dict[int, int]]:
        """Rank for each leader how often each other broker has a place: first in these partitions, then in all."""
        is_of_successors = self._places == SUCCESSOR
        # In a tie, the successor is the broker that leads fewer. No existing partition changes for so little.
        breaks_ties = is_of_successors and not any(layout.before for layout in self._partitions)
        led = changing.leaders + settled.leaders + self._others.leaders if breaks_ties else Counter()
        leaders = {leader for layout in self._partitions for leader in layout.replicas[:1]}
        crowding = {leader: {b: led.get(b, 0) for b in self._brokers if b != leader} for leader in leaders}
        for loads, weight in ((changing, OWN_PAIR), (settled, OWN_PAIR), (self._others, PRIORITY)):
            for (leader, broker), count in (loads.successions if is_of_successors else loads.copies).items():
                if broker in crowding.get(leader, ()):
                    crowding[leader][broker] += weight * count
        return crowding

    def run(self) -> None:
        self._descend()
        # A partition with one follower cannot be reordered, and may need an exchange among three brokers. That is slow,
        # and among different topics it would rarely keep them all even.
        is_one_topic = len({layout.topic for layout in self._partitions}) == 1
        if is_one_topic and any(len(layout.replicas) == 2 for layout in self._partitions):
            self._takes_detours = True
            self._descend()

    def _descend(self) -> None:
        has_improved = True
        while has_improved:
            has_improved = False
            pairs = [(leader, b) for b in self._brokers for leader in self._layouts.get(b, ()) if leader is not None]
            for leader, source in pairs:
                crowding = self._crowding[leader]
                if crowding[source] - min(crowding.values()) <= OWN_PAIR:
                    continue  # no target gains anything
                for target in crowding:
                    while crowding[source] - crowding[target] > OWN_PAIR and self._improve(leader, source, target):
                        has_improved = True

    def _improve(self, leader: int, source: int, target: int) -> bool:
        """Give `target` the place of `source` in one partition of `leader`, which is a gain. Return whether it can."""
        gain = self._gain(leader, source, target)
        # A step that adds a copy needs a counterpart that saves one, which takes a new replica off `target`.
        tried_copies = set() if target in self._receivers else {1}
        for layout in reversed(self._layouts[source][leader]):
            if target in layout.replicas:
                if self._places == SUCCESSOR and not layout.keeps_order:
                    self._change(layout, source, target)
                    return True
                continue
            copies = _added_copies(layout, source, target)
            if copies in tried_copies or not self._may_move(layout, source, target):
                continue
            tried_copies.add(copies)
            for way_back in islice(self._ways_back(layout, source, target, gain), WAYS_BACK_MAX):
                steps = ((layout, source, target), *way_back)
                if self._keeps_topics_even(steps) and sum(_added_copies(*step) for step in steps) <= 0:
                    for step in steps:
                        self._change(*step)
                    return True
        return False

    def _keeps_topics_even(self, steps: Sequence[Step]) -> bool:
        """Return True if the steps are an exchange within one topic, or each has a replica to spare in its own."""
        for layout, source, target in steps:
            if self._held[layout.topic][source] <= self._held[layout.topic][target]:
                return len(steps) > 1 and len({layout.topic for layout, _, _ in steps}) == 1
        return True

    def _ways_back(self, layout: Layout, source: int, target: int, gain: int) -> Iterator[tuple[Step, ...]]:
        """Yield the steps that restore the balance after a replica has moved to `target`, and leave some `gain`."""
        surplus = self._replicas[source] - self._replicas[target]
        if surplus > 0 and surplus + self._others.replicas[source] > self._others.replicas[target]:
            yield ()
        for counterpart in self._counterparts(target, source, least_gain=1 - gain):
            yield ((counterpart, target, source),)
        if self._takes_detours and len(layout.replicas) == 2 and gain > PRIORITY**2 // 2:
            half = -((gain - 1) // 2)
            for via in self._racks.keys() - {source, target}:
                for first in self._counterparts(target, via, half):
                    for second in self._counterparts(via, source, half):
                        if len({layout, first, second}) == 3:
                            yield (first, target, via), (second, via, source)

    def _counterparts(self, source: int, target: int, least_gain: int) -> Iterator[Layout]:
        """Yield the layouts in which `target` can replace `source` with at least this gain."""
        for leader, layouts in self._layouts[source].items():
            if leader is None or (leader != target and self._gain(leader, source, target) >= least_gain):
                for layout in reversed(layouts):
                    if self._may_move(layout, source, target):
                        yield layout

    def _gain(self, leader: int, source: int, target: int) -> int:
        """Return how much the sum of the squared counts falls: first among these partitions, and then among all."""
        return self._crowding[leader][source] - self._crowding[leader][target] - OWN_PAIR

    def _may_move(self, layout: Layout, source: int, target: int) -> bool:
        if source in layout.kept or target in layout.kept or target in layout.replicas:
            return False
        if self._racks[source] == self._racks[target]:
            return True
        used = [self._racks.get(broker) for broker in layout.replicas]
        return used.count(self._racks[target]) < used.count(self._racks[source])

    def _change(self, layout: Layout, source: int, target: int) -> None:
        """Swap `source` and `target` in the last partition that has this layout."""
        swapped = {source: target, target: source}
        changed = layout._replace(replicas=tuple([swapped.get(b, b) for b in layout.replicas]))
        if changed not in self._partitions:
            for group in self._groups_of(changed):
                group[changed] = None
        self._partitions[changed].append(self._partitions[layout].pop())
        if not self._partitions[layout]:
            del self._partitions[layout]
            for group in self._groups_of(layout):
                del group[layout]
        if source in layout.replicas[self._places]:
            self._crowding[layout.replicas[0]][source] -= OWN_PAIR
            self._crowding[layout.replicas[0]][target] += OWN_PAIR
        if target not in layout.replicas:
            self._replicas[source] -= 1
            self._replicas[target] += 1
            self._held[layout.topic][source] -= 1
            self._held[layout.topic][target] += 1

    def _groups_of(self, layout: Layout) -> Iterator[dict[Layout, None]]:
        in_places = layout.replicas[self._places]
        for follower in layout.replicas[self._places.start :]:
            yield self._layouts[follower][layout.replicas[0] if follower in in_places else None]


def _added_copies(layout: Layout, source: int, target: int) -> int:
    return (target not in layout.before) - (source not in layout.before)
