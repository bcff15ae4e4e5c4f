"""Decides which brokers are due a share of the replicas, and of which topics.

A broker that returns gets a share of the topics that were placed or moved automatically while it was down. A broker
that is new, or had no replicas when it went down, gets a share of all topics.

The assignments alone do not reveal this: a broker that an operator has emptied must stay empty, and a restart must not
undo an operator's placement. Two records let a new controller reach the same decision as its predecessor:

* /admin/balanced_brokers lists each broker with the broker epoch in which it was last found to have its share.
* A topic's `placed_without` lists the brokers that were down when the topic was placed or moved automatically.
"""

from collections.abc import Iterator, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import replace

from brokerdemo.controller.model import ANY_VERSION, Check, ControllerView, Create, Multi, Set, Step, TopicView, bundle
from brokerdemo.znodes import BALANCED_BROKERS, MASTER_EPOCH, BalancedBrokers, topic_path


def current(view: ControllerView, holders: AbstractSet[int]) -> dict[int, int]:
    """Return the brokers that are not new, with their broker epochs. `holders` are those that have replicas.

    A broker that has missed a topic keeps its old broker epoch, which marks it as due a share.
    """
    live = view.live
    left_out = {broker for topic in view.topics.values() for broker in topic.topic.placed_without}
    # Earlier releases did not write the znode. Their placement is left as it is.
    stored = {b: live.get(b, 0) for b in holders} if view.balanced is None else view.balanced.broker_epochs
    return {
        broker: epoch if broker in left_out else live.get(broker, epoch)
        for broker, epoch in stored.items()
        if live.get(broker) == epoch or broker in holders or broker in left_out
    }


def shared_topics(topics: Mapping[str, TopicView], due: AbstractSet[int], balanced: Mapping[int, int]) -> set[str]:
    """Return the topics of which the `due` brokers get a share."""
    if due - balanced.keys():
        return set(topics)
    return {name for name, topic in topics.items() if not due.isdisjoint(topic.topic.placed_without)}


def multis(view: ControllerView, balanced: Mapping[int, int]) -> tuple[Multi, ...]:
    """Return the multi that stores `balanced`, or none if the znode is up to date. It reports no event."""
    if view.balanced is not None and view.balanced.broker_epochs == balanced:
        return ()
    value = replace(view.balanced or BalancedBrokers(), broker_epochs=balanced).encode()
    # No version check is needed: only the controller writes this znode, and the multi is fenced.
    write = Create(BALANCED_BROKERS, value) if view.balanced is None else Set(BALANCED_BROKERS, value, ANY_VERSION)
    return (Multi((Check(MASTER_EPOCH, view.master_epoch_version), write)),)


def unweighed_holders(view: ControllerView, shared: AbstractSet[str]) -> dict[str, frozenset[int]]:
    """Return the brokers that are down, hold replicas of a `shared` topic, and are not in its `placed_without` yet.

    The live brokers may look balanced only because these are missing, so their return must trigger another check.
    """
    absent, unweighed = view.absent, {}
    for name in shared if absent else ():
        topic = view.topics[name].topic
        holders = {broker for assignment in topic.partitions.values() for broker in assignment.target}
        if brokers := (absent & holders).difference(topic.placed_without):
            unweighed[name] = brokers
    return unweighed


def topic_multis(
    view: ControllerView,
    topics: Mapping[str, TopicView],
    balanced: Mapping[int, int],
    unweighed: Mapping[str, AbstractSet[int]],
) -> tuple[Multi, ...]:
    """Return the multis that update `placed_without`.

    They add the `unweighed` brokers of each topic, and take out those that have their share or have been removed.
    """
    waiting = view.absent | {broker for broker, epoch in view.live.items() if balanced.get(broker) != epoch}

    def steps() -> Iterator[Step]:
        for name, topic in topics.items():
            brokers = tuple(sorted(waiting.intersection(topic.topic.placed_without).union(unweighed.get(name, ()))))
            if brokers != topic.topic.placed_without:
                value = replace(topic.topic, placed_without=brokers).encode()
                yield Step((Set(topic_path(name), value, topic.version),))

    bundled = bundle(steps(), controller_epoch=0, master_epoch_version=view.master_epoch_version)
    return tuple(Multi(multi.operations) for multi in bundled)  # without events, because no assignment changes
