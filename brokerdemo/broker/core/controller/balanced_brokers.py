"""Decides which brokers are due a share of the replicas, and of which topics.

A broker that returns gets a share of the topics that were placed or moved automatically while it was down. A broker
that is new, or had no replicas when it went down, gets a share of all topics.

The assignments alone do not reveal this: a broker that an operator has emptied must stay empty, and a restart must not
undo an operator's placement. Two records let a new controller reach the same decision as its predecessor:

* /admin/balanced_brokers lists each broker with the broker epoch in which it was last found to have its share.
* A topic's `placed_without` lists the brokers that were down when the topic was placed or moved automatically.
"""

from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field, replace

from brokerdemo.broker.core.controller.model import (
    ANY_VERSION,
    Check,
    ControllerView,
    Create,
    Multi,
    Set,
    Step,
    Topics,
    bundle,
    holders_of,
)
from brokerdemo.broker.znodes import BALANCED_BROKERS, MASTER_EPOCH, BalancedBrokers, topic_path


@dataclass(frozen=True, slots=True)
class Shares:
    """What the znodes should record about the brokers' shares of the replicas.

    Attributes:
        broker_epochs: The value for /admin/balanced_brokers. A new broker is missing from it, and a broker that has
            missed a topic keeps its old broker epoch.
        left_out: For each topic, the brokers to add to its `placed_without`.
    """

    broker_epochs: Mapping[int, int]
    left_out: Mapping[str, frozenset[int]] = field(default_factory=dict)

    @classmethod
    def of(cls, view: ControllerView) -> Shares:
        """Return the stored record, updated for the brokers that have stopped or restarted since it was written."""
        live, holders = view.live, holders_of(view.topics)
        missed_a_topic = {broker for topic in view.topics.values() for broker in topic.topic.placed_without}
        # Earlier releases did not write the znode. Their placement is left as it is.
        stored = {b: live.get(b, 0) for b in holders} if view.balanced is None else view.balanced.broker_epochs
        epochs = {}
        for broker, epoch in stored.items():
            if broker in missed_a_topic:
                epochs[broker] = epoch
            elif broker in holders or live.get(broker) == epoch:
                epochs[broker] = live.get(broker, epoch)
        return cls(epochs)

    def due_brokers(self, view: ControllerView) -> frozenset[int]:
        """Return the brokers that are due a share and may receive replicas."""
        return frozenset(b for b in view.racks if self.broker_epochs.get(b) != view.brokers[b].epoch)

    def topics_due_to(self, brokers: AbstractSet[int], topics: Topics) -> Topics:
        """Return the topics that `brokers` have missed, or all topics if one of the brokers is new."""
        if brokers - self.broker_epochs.keys():
            return topics
        return {name: topic for name, topic in topics.items() if not brokers.isdisjoint(topic.topic.placed_without)}

    def given_to(self, brokers: AbstractSet[int], view: ControllerView) -> Shares:
        """Return the record in which those of `brokers` that are live have their share."""
        given = {broker: epoch for broker, epoch in view.live.items() if broker in brokers}
        return Shares({**self.broker_epochs, **given})

    def after_rebalance(self, brokers: AbstractSet[int], shared: Topics, view: ControllerView) -> Shares:
        """Return the record for `brokers` that need no further replicas of the `shared` topics.

        The live brokers may look balanced only because another holder of such a topic is down, so its return must
        trigger another check. It is added to `placed_without` first, and `brokers` stay due until the next plan.
        """
        absent, left_out = view.absent, {}
        for name, topic in shared.items():
            if unrecorded := (absent & topic.holders).difference(topic.topic.placed_without):
                left_out[name] = unrecorded
        return Shares(self.broker_epochs, left_out) if left_out else self.given_to(brokers, view)

    def broker_multis(self, view: ControllerView) -> tuple[Multi, ...]:
        """Return the multi that updates /admin/balanced_brokers, or none if the znode is up to date."""
        if view.balanced is not None and view.balanced.broker_epochs == self.broker_epochs:
            return ()
        value = replace(view.balanced or BalancedBrokers(), broker_epochs=self.broker_epochs).encode()
        # No version check is needed: only the controller writes this znode, and the multi is fenced.
        write = Create(BALANCED_BROKERS, value) if view.balanced is None else Set(BALANCED_BROKERS, value, ANY_VERSION)
        return (Multi((Check(MASTER_EPOCH, view.master_epoch_version), write)),)

    def topic_multis(self, view: ControllerView, topics: Topics) -> tuple[Multi, ...]:
        """Return the multis that update `placed_without`. A broker leaves it once it has its share, or is removed."""
        waiting = view.absent | {b for b, epoch in view.live.items() if self.broker_epochs.get(b) != epoch}
        steps = []
        for name, topic in topics.items():
            stored = topic.topic.placed_without
            if stored or name in self.left_out:
                brokers = tuple(sorted(waiting.intersection(stored).union(self.left_out.get(name, ()))))
                if brokers != stored:
                    value = replace(topic.topic, placed_without=brokers).encode()
                    steps.append(Step((Set(topic_path(name), value, topic.version),)))
        bundled = bundle(steps, controller_epoch=0, master_epoch_version=view.master_epoch_version)
        return tuple(Multi(multi.operations) for multi in bundled)  # without events, because no assignment changes
