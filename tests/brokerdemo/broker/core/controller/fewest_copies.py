"""The exact lower bound for the copies of a plan, from a flow network that shares nothing with the planner's search.

Each replica flows from its partition through a topic's load on a broker and the broker's total. A load must carry
its share rounded down, and may carry one more. Successive shortest paths then find the cheapest flow.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Collection, Mapping
from math import inf

REQUIRED = -(10**6)
"""The cost of a replica that a broker must have. It outweighs all copies."""


def fewest_copies(before: Mapping[tuple[str, int], tuple[int, ...]], brokers: Collection[int]) -> int:
    """Return the fewest copies after which the `brokers` differ by at most one replica, in each topic and in total."""
    arcs = defaultdict(list)  # each is [target, room, cost, its reverse]

    def connect(source, target, room, cost):
        forward = [target, room, cost]
        backward = [source, 0, -cost, forward]
        forward.append(backward)
        arcs[source].append(forward)
        arcs[target].append(backward)

    def share(source, target, replicas):
        least, rest = divmod(replicas, len(brokers))
        connect(source, target, least, REQUIRED)
        connect(source, target, min(rest, 1), 0)
        return least

    sizes = Counter()
    for key, replicas in before.items():
        sizes[key[0]] += len(replicas)
        connect("source", key, len(replicas), 0)
        for broker in brokers:
            connect(key, (key[0], "on", broker), 1, broker not in replicas)
    required = 0
    for broker in brokers:
        required += share(broker, "sink", sizes.total())
        required += sum(share((topic, "on", broker), broker, size) for topic, size in sizes.items())
    return sum(_augment(arcs) for _ in range(sizes.total())) - required * REQUIRED


def _augment(arcs) -> int:
    """Send one replica along the cheapest path, and return its cost."""
    distance, reached_by, queue = {"source": 0}, {}, deque(["source"])
    while queue:
        node = queue.popleft()
        for arc in arcs[node]:
            target, room, cost, _ = arc
            if room and distance[node] + cost < distance.get(target, inf):
                distance[target], reached_by[target] = distance[node] + cost, arc
                queue.append(target)
    node = "sink"
    while node != "source":
        arc = reached_by[node]
        arc[1] -= 1
        arc[3][1] += 1
        node = arc[3][0]
    return distance["sink"]
