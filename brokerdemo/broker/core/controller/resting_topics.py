"""Remembers which topics need no write, so that a plan for one topic does not examine the partitions of all others.

This is only a cache. A topic is examined again when its znode, one of its states or any broker's registration changes.
"""

from collections.abc import Mapping

from brokerdemo.broker.core.controller import elections
from brokerdemo.broker.core.controller.model import ControllerView, Topics, TopicView
from brokerdemo.broker.znodes import PartitionState, Topic


class RestingTopics:
    """The topics that are fully created, and have no election, move or growth pending."""

    def __init__(self) -> None:
        self._live: Mapping[int, int] = {}
        self._resting: dict[str, tuple[Topic, dict[int, tuple[PartitionState, int]]]] = {}

    def active_among(self, topics: Topics, view: ControllerView) -> Topics:
        """Return those of `topics` that are not known to be at rest, in the same order."""
        if view.live != self._live or view.is_handing_over:
            # Most topics now need an election, which should not wait for the cache to be filled.
            self._live, self._resting = view.live, {}
            return topics
        active, resting = {}, {}
        for name, topic in topics.items():
            if (known := self._resting.get(name)) is not None and known == (topic.topic, topic.states):
                resting[name] = known
            elif _is_at_rest(topic, self._live):
                resting[name] = (topic.topic, dict(topic.states))  # a copy, because the view's states change in place
            else:
                active[name] = topic
        self._resting = resting
        return active


def _is_at_rest(topic: TopicView, live: Mapping[int, int]) -> bool:
    if topic.topic.request is not None or topic.topic.grows_to:
        return False
    examined = set()  # equal values are decoded to the same object, so a large topic has only a few dozen cases
    for partition, assignment in topic.topic.partitions.items():
        if partition not in topic.states:
            return False
        state, _ = topic.states[partition]
        if (case := (id(assignment), id(state))) not in examined:
            if not elections.is_at_rest(assignment, state, live):
                return False
            examined.add(case)
    return True
