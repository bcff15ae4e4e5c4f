"""Checks that no throttle holds up an in-sync replica. `recovery.py` checks that moves end and leave no limit."""

from typing import Any

from brokerdemo.broker.replication.replica import Replica
from brokerdemo.kafka.api.fetch import FETCH
from brokerdemo.kafka.server_connection import Request
from tests.simulation.cluster import BrokerProcess, Cluster, Observer
from tests.simulation.system.kernel import kernel

THROTTLED = "a throttle holds records back"


class ThrottleInvariants(Observer):
    """Compares the leaders' throttled responses, and the followers' pauses, with the stored ISRs."""

    def __init__(self, cluster: Cluster) -> None:
        self._stored = cluster.stored
        self._is_throttled = bool(cluster.parameters.throttle)
        kernel.situations[THROTTLED] += 0

    def responded(self, broker: BrokerProcess, request: Request, response: Any) -> None:
        if request.api is not FETCH:
            return
        follower = request.body.replica
        for topic in response.responses:
            for data in (data for data in topic.partitions if data.throttled_ms >= 0):
                kernel.situations[THROTTLED] += not data.records
                (replica,) = (each for each in broker.replicas if each.key == (topic.topic_id, data.partition_index))
                if not self._is_throttled:
                    kernel.fail(f"{broker.name} throttles {replica.log.name}, although no limit was ever set")
                if self._is_in_sync(replica, follower.replica_id, follower.replica_epoch):
                    kernel.fail(f"{broker.name} throttles the in-sync broker {follower.replica_id}: {replica.log.name}")

    def stepped(self, broker: BrokerProcess) -> None:
        for replica in paused_replicas(broker) if self._is_throttled else ():
            if self._is_in_sync(replica, broker.id, replica.partition.broker_epoch):
                kernel.fail(f"{broker.name} is in sync, but does not fetch {replica.log.name} because of a throttle")

    def _is_in_sync(self, replica: Replica, follower: int, broker_epoch: int) -> bool:
        partition = self._stored.partitions.get(replica.key)
        if partition is None or (state := partition.state) is None:
            return False
        return (
            state.leader_epoch == replica.partition.leader_epoch and state.broker_epochs.get(follower) == broker_epoch
        )


def paused_replicas(broker: BrokerProcess) -> list[Replica]:
    """Return the replicas that a broker leaves out of its fetches until their next turn."""
    fetchers = broker.broker.replicas._fetchers.values() if hasattr(broker.broker, "replicas") else ()
    return [
        fetcher._replicas[key]
        for fetcher in fetchers
        for key in fetcher._throttled._queued_under
        if key not in fetcher._session._asked and key not in fetcher._due
    ]
