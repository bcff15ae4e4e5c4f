"""Decides which brokers are due a share of the replicas, and keeps that decision in /admin/balanced_brokers.

A broker is due a share if it is new, if it registers without replicas, or if replicas were placed or moved
automatically while it was down. The assignments alone do not reveal this: a broker that an operator has emptied must
stay empty, and a restart must not undo an operator's placement. The znode therefore lists the brokers that are *not*
due, and a new controller reaches the same decision as its predecessor.
"""

from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from dataclasses import replace

from brokerdemo.controller.model import ANY_VERSION, Check, ControllerView, Create, Multi, Set
from brokerdemo.znodes import BALANCED_BROKERS, MASTER_EPOCH, BalancedBrokers


def current(view: ControllerView, holders: AbstractSet[int], *, has_new_partitions: bool) -> dict[int, int]:
    """Return the brokers that are not due a share, with their broker epochs. `holders` are those that have replicas."""
    live = view.live
    # Earlier releases did not write the znode. Their placement is left as it is.
    stored = {b: live.get(b, 0) for b in holders} if view.balanced is None else view.balanced.broker_epochs
    return {
        broker: live.get(broker, epoch)
        for broker, epoch in stored.items()
        if live.get(broker) == epoch or (broker in holders and not has_new_partitions)
    }


def multis(view: ControllerView, balanced: Mapping[int, int]) -> tuple[Multi, ...]:
    """Return the multi that stores `balanced`, or none if the znode is up to date. It reports no event."""
    if view.balanced is not None and view.balanced.broker_epochs == balanced:
        return ()
    value = replace(view.balanced or BalancedBrokers(), broker_epochs=balanced).encode()
    # No version check is needed: only the controller writes this znode, and the multi is fenced.
    write = Create(BALANCED_BROKERS, value) if view.balanced is None else Set(BALANCED_BROKERS, value, ANY_VERSION)
    return (Multi((Check(MASTER_EPOCH, view.master_epoch_version), write)),)
