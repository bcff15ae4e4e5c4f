"""The standard ZooKeeper recipes for trio programs, modelled on the ZooKeeper documentation, Curator and kazoo.

Each recipe's module keeps its decision logic in plain functions next to the class. The shared building blocks are in
`base`. docs/client.md has an example of every recipe.

docs/reference/recipes.md lists the guarantees that all recipes share, and tests/simulation/recipes has a checker for
each recipe. Two of those guarantees depend on the client's timing:

* In an ensemble, a session counts as lost after three quarters of its timeout, because a follower answers before the
  leader has renewed the session. Only a reply proves that the server still hears the client: after a one-way cut, watch
  events keep arriving although the session is about to expire.
* The client leaves a hung follower when a reply is late by a fifth of the session timeout, and at least 0.5 s. It moves
  this early only once per session timeout, because writes in flight then get a ConnectionLossError.
"""

from coordination.client.exactly_once import RetryPolicy
from coordination.errors import UnreadableError
from coordination.recipes.barrier import Barrier, DoubleBarrier
from coordination.recipes.cache import Change, ChildrenCache, ConfigWatcher, Kind, NodeCache, TreeCache, Znode
from coordination.recipes.counter import Counter
from coordination.recipes.election import Election, Stage
from coordination.recipes.lease import Lease, LeaseExpiredError
from coordination.recipes.lock import Lock, ReadWriteLock, Semaphore, SimpleLock
from coordination.recipes.master_worker import MasterWorker
from coordination.recipes.party import Partitioner, Party
from coordination.recipes.persistent_node import PersistentNode
from coordination.recipes.queue import DelayQueue, Item, LockingQueue, NoSuchElement, PriorityQueue, Queue

__all__ = [
    "Barrier",
    "Change",
    "ChildrenCache",
    "ConfigWatcher",
    "Counter",
    "DelayQueue",
    "DoubleBarrier",
    "Election",
    "Item",
    "Kind",
    "Lease",
    "LeaseExpiredError",
    "Lock",
    "LockingQueue",
    "MasterWorker",
    "NoSuchElement",
    "NodeCache",
    "Partitioner",
    "Party",
    "PersistentNode",
    "PriorityQueue",
    "Queue",
    "ReadWriteLock",
    "RetryPolicy",
    "Semaphore",
    "SimpleLock",
    "Stage",
    "TreeCache",
    "UnreadableError",
    "Znode",
]
