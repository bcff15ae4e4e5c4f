"""What the cluster must achieve by itself once the faults have stopped. Each function yields what is still missing."""

from collections.abc import Iterator

from brokerdemo.broker import znodes
from brokerdemo.broker.core.replication.partition import Role
from brokerdemo.broker.metadata.metadata_cache import topic_id_bytes
from brokerdemo.broker.replication.replica import Replica
from brokerdemo.broker.storage.log_directory import SUMMARIES
from brokerdemo.broker.storage.power_cuts import summary_paths
from tests.simulation.cluster import OUTSIDE, BrokerProcess, Cluster
from tests.simulation.stored_state import StoredPartition

from .throttle_invariants import paused_replicas

REQUEST_PARENTS = (znodes.DELETE_TOPICS, znodes.DRAINING, znodes.STOPPING, znodes.LOST_BROKERS)


def replicas_of(cluster: Cluster, partition: StoredPartition) -> dict[int, Replica]:
    """Return the replicas that the brokers have of a partition, by broker id."""
    brokers = cluster.brokers.values()
    return {broker.id: replica for broker in brokers for replica in broker.replicas if replica.key == partition.key}


def problems_of_znodes(cluster: Cluster) -> Iterator[str]:
    """Yield what keeps the stored state from being that of a healthy cluster with no operation in progress."""
    stored = cluster.stored
    if stored.broker_epochs.keys() != cluster.brokers.keys():
        yield f"the brokers {sorted(stored.broker_epochs)} are registered, instead of {sorted(cluster.brokers)}"
    if stored.master is None:
        yield "there is no controller"
    for parent in REQUEST_PARENTS:
        for child in stored.children(parent):
            yield f"{parent}/{child} still exists"
    for name, topic in stored.topics.items():
        if not topic.partitions:
            yield f"topic {name} has no partitions"
        if topic.grows_to:
            yield f"topic {name} has not grown to {topic.grows_to} replicas"
    for partition in stored.partitions.values():
        state, assignment = partition.state, partition.assignment
        if state is None or state.leader == znodes.NO_LEADER:
            yield f"{partition} has no leader: {state}"
        elif state.broker_epochs != {replica: stored.broker_epochs.get(replica) for replica in assignment.replicas}:
            yield f"{partition} has the ISR {dict(state.broker_epochs)} and the replicas {assignment.replicas}"
        elif state.handover is not None:
            yield f"{partition} is still being handed over: {state.handover}"
        elif assignment.moving:
            yield f"{partition} is still being reassigned: {assignment}"
        elif assignment.throttle is not None:
            yield f"{partition} keeps the throttle of its move: {assignment}"
        elif state.leader != assignment.replicas[0]:
            yield f"{partition} is not led by its preferred replica"


def problems_of_brokers(cluster: Cluster) -> Iterator[str]:
    """Yield the ways in which a broker's view of the cluster differs from the znodes."""
    for broker in cluster.brokers.values():
        for problem in _problems_of_broker(cluster, broker):
            yield f"{broker.name} {problem}"


def _problems_of_broker(cluster: Cluster, broker: BrokerProcess) -> Iterator[str]:
    stored, cache = cluster.stored, broker.broker.metadata
    if not broker.is_alive or not cache.complete or broker.broker._fence.fenced:
        yield "does not serve"
        return
    if cache.epochs != stored.broker_epochs:
        yield f"lists the brokers {cache.epochs} instead of {stored.broker_epochs}"
    if cache.unreachable & cache.epochs.keys():
        yield f"considers the brokers {cache.unreachable} unreachable"
    if stored.master is not None and cache.controller != stored.master.broker:
        yield f"takes broker {cache.controller} for the controller"
    topic_ids = {name: topic_id_bytes(topic.topic_id) for name, topic in stored.topics.items()}
    if {name: topic.topic_id for name, topic in cache.topics.items()} != topic_ids:
        yield "has not noticed that a topic was created or deleted"
    configs = [znodes.CONFIG_CLUSTER, *map(znodes.topic_config_path, stored.children(znodes.CONFIG_TOPICS))]
    for other, live in cache.brokers.items():
        node = stored.tree.nodes.get(znodes.broker_config_path(other))
        if node is not None and other == broker.id:
            configs.append(znodes.broker_config_path(other))
        wanted = znodes.Config.decode(node.data, "").config["advertised.listeners"] if node else f"{OUTSIDE}://outside"
        if f"{OUTSIDE}://{live.worker.endpoints[OUTSIDE][0]}" != wanted:
            yield f"advertises {live.worker.endpoints} for broker {other}, instead of {wanted}"
    if broker.broker._live.answered != {path: stored.tree.nodes[path].mzxid for path in configs}:
        yield f"applies the settings of {broker.broker._live.answered}, which are not the current ones"
    replicas = {replica.key: replica for replica in broker.replicas}
    for partition in stored.partitions.values():
        cached = cache.partition(partition.topic, partition.key[1])
        if cached is None or (cached.assignment, cached.state) != (partition.assignment, partition.state):
            yield f"has cached {cached} for {partition}"
        if broker.id in partition.assignment.replicas and partition.state is not None:
            role = Role.LEADER if partition.state.leader == broker.id else Role.FOLLOWER
            if (replica := replicas.pop(partition.key, None)) is None:
                yield f"has no replica of {partition}"
            elif (replica.partition.state, replica.partition.role) != (partition.state, role):
                yield f"is the {replica.partition.role.value} of {partition} in {replica.partition.state}"
    for replica in paused_replicas(broker):
        yield f"still throttles {replica.topic}/{replica.number}"
    for replica in replicas.values():
        yield f"keeps a replica of {replica.topic}/{replica.number} that is not assigned to it"


def problems_of_logs(cluster: Cluster) -> Iterator[str]:
    """Yield the replicas that lack records or have an open transaction, and the files that no broker needs.

    The clients must have stopped writing.
    """
    for broker in cluster.brokers.values():
        needed = {replica.log.name for replica in broker.replicas if not replica.log.has_deferred_deletion}
        # An empty directory may be a user's.
        directories = [path for path in broker.disk.path.iterdir() if path.is_dir() and any(path.iterdir())]
        for path in (*directories, *summary_paths(broker.disk.path)):
            if path.name not in (*needed, SUMMARIES) and not path.name.endswith("-delete"):
                yield f"{broker.name} keeps {path}, which it does not need"
    for partition in cluster.stored.partitions.values():
        replicas = replicas_of(cluster, partition)
        end = max((replica.log.log_end_offset for replica in replicas.values()), default=0)
        for broker_id, replica in replicas.items():
            if replica.partition.high_watermark != end:
                yield f"broker {broker_id} has committed {partition} up to {replica.partition.high_watermark} of {end}"
            elif (stable := replica.log.last_stable_offset(end)) < end:
                yield f"broker {broker_id} has an open transaction at offset {stable} of {partition}"
