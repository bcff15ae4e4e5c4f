"""The spreads that a scenario asserts see each topic, as well as the totals."""

from types import SimpleNamespace

import pytest

from brokerdemo.scenario.balance import spreads


@pytest.mark.parametrize(
    ("placed", "replicas", "leaders"),
    [
        ({"a/0": [1], "a/1": [1], "b/0": [2], "b/1": [2]}, 2, 2),
        ({"a/0": [1, 2], "a/1": [1, 2], "b/0": [2, 1], "b/1": [2, 1]}, 0, 2),
        ({"a/0": [1], "b/0": [1], "c/0": [1]}, 3, 3),
        ({"a/0": [1], "a/1": [2], "b/0": [2, 1]}, 0, 1),
    ],
    ids=["replicas of a topic", "leaders of a topic", "totals", "even"],
)
def test_a_spread_is_the_largest_in_any_topic_or_in_total(placed, replicas, leaders):
    rows = {name: {"replicas": brokers, "leader": brokers[0]} for name, brokers in placed.items()}
    view = SimpleNamespace(partitions=rows.items, live=[1, 2])
    assert spreads(view) == {"replica_spread": replicas, "leader_spread": leaders}
