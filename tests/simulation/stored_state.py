"""The cluster's znodes, decoded, as the coordination service has committed them. Faults and checks read them here."""

from collections.abc import Callable, Iterator
from typing import NamedTuple

from brokerdemo.broker import znodes
from brokerdemo.broker.metadata.metadata_cache import topic_id_bytes
from brokerdemo.broker.znodes import Master, PartitionState, ReplicaAssignment, Topic

from .ensemble.commits import Commits
from .system.kernel import kernel

Key = tuple[bytes, int]
"""A topic id and a partition number. A recreated topic has other keys."""


class StoredPartition(NamedTuple):
    topic: str
    key: Key
    assignment: ReplicaAssignment
    state: PartitionState | None

    def __str__(self) -> str:
        return f"{self.topic}/{self.key[1]}"


class StoredState:
    """The current znodes, and every version that a topic or a partition state has had.

    `listeners` are called after each txn that changes a znode, with the topics and the partitions as they were before.
    """

    def __init__(self, commits: Commits) -> None:
        self.tree = commits.tree
        self.changed_s = kernel.now
        self.topics: dict[str, Topic] = {}
        self.topic_history = [self.topics]
        self.partitions: dict[Key, StoredPartition] = {}
        self.topic_versions: dict[tuple[bytes, int], Topic] = {}
        self.state_versions: dict[tuple[Key, int], PartitionState] = {}
        self.sessions: dict[int, int] = {}
        """The session that created each registration, by broker epoch."""
        self.listeners: list[Callable[[dict[Key, StoredPartition]], None]] = []
        commits.listeners.append(self._committed)

    def children(self, path: str) -> list[str]:
        node = self.tree.nodes.get(path)
        return sorted(node.children or ()) if node else []

    @property
    def broker_epochs(self) -> dict[int, int]:
        ids = znodes.parse_ids(self.children(znodes.WORKERS))
        return {broker_id: self.tree.nodes[znodes.worker_path(broker_id)].czxid for broker_id in ids}

    @property
    def master(self) -> Master | None:
        node = self.tree.nodes.get(znodes.MASTER)
        return Master.decode(node.data) if node else None

    def key_of(self, topic: str, number: int) -> Key:
        return topic_id_bytes(self.topics[topic].topic_id), number

    def _committed(self, paths: list[str]) -> None:
        if not paths:
            return
        tree, self.changed_s = self.tree, kernel.now
        changed = [path for path in dict.fromkeys(paths) if path in tree.nodes]
        deleted = sorted(set(paths) - tree.nodes.keys())
        for path in deleted:
            kernel.note("znode", f"{path} deleted")
        for path in changed:
            self._note_change(path)
        names = self.children(znodes.TOPICS)
        self.topics = {name: Topic.decode(tree.nodes[znodes.topic_path(name)].data) for name in names}
        self.topic_history.append(self.topics)
        before, self.partitions = self.partitions, {each.key: each for each in self._read_partitions()}
        for listener in self.listeners:
            listener(before)

    def _note_change(self, path: str) -> None:
        node = self.tree.nodes[path]
        text = (node.data or b"").decode()
        if where := znodes.partition_of_state_path(path):
            state = PartitionState.decode(node.data)
            self.state_versions[(topic_id_bytes(state.topic_id), where[1]), node.version] = state
            text = f"leader={state.leader} epoch={state.leader_epoch} isr={dict(state.broker_epochs)}"
            if state.log_ends is not None:
                text += f" log_ends={ {broker: tuple(end) for broker, end in state.log_ends.items()} }"
            if state.handover is not None:
                text += f" successors={state.handover.successors} ready={state.handover.ready}"
        elif path.rpartition("/")[0] == znodes.TOPICS:
            topic = Topic.decode(node.data)
            self.topic_versions[topic_id_bytes(topic.topic_id), node.version] = topic
            text = " ".join(f"{number}:{_describe(assignment)}" for number, assignment in topic.partitions.items())
        elif path.rpartition("/")[0] == znodes.WORKERS:
            self.sessions[node.czxid] = node.owner
            text = f"epoch={node.czxid}"
        kernel.note("znode", f"{path} v{node.version} {text}")

    def _read_partitions(self) -> Iterator[StoredPartition]:
        for name, topic in self.topics.items():
            for number, assignment in topic.partitions.items():
                node = self.tree.nodes.get(znodes.state_path(name, number))
                state = PartitionState.decode(node.data) if node else None
                yield StoredPartition(name, self.key_of(name, number), assignment, state)


def _describe(assignment: ReplicaAssignment) -> str:
    """Return the replicas in the form "1,-2,+3", where broker 2 is being removed and broker 3 is being added."""
    signs = dict.fromkeys(assignment.adding, "+") | dict.fromkeys(assignment.removing, "-")
    return ",".join(f"{signs.get(broker, '')}{broker}" for broker in assignment.replicas)
